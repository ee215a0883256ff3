//! What a table has, for people and their scripts.

use std::collections::BTreeMap;

use serde::Serialize;

use super::listed::{is_versioned, partition_of, version_of};
use super::{Summary, Table, with_records};
use crate::output::commit::PartEntry;
use crate::row::OutputFormat;

/// A table at one version.
#[derive(Clone, Debug, Serialize)]
pub struct State {
    /// Number of its commits.
    pub version: u64,
    /// `parquet`, `csv`, `jsonl` or `text`.
    pub format: &'static str,
    /// Empty for JSON Lines and text.
    pub columns: Vec<String>,
    /// Number of its rows.
    pub rows: u64,
    /// Number of its files.
    pub parts: usize,
    /// Their size. Compressed text counts with its full size.
    pub bytes: u64,
    /// Number of the input files that it has recorded.
    pub inputs: usize,
    /// In the order of their names.
    pub partitions: Vec<Partition>,
    /// The names of the partitions that were dropped.
    pub dropped: Vec<String>,
    /// The latest commits, oldest first.
    pub commits: Vec<Summary>,
    /// The [mark](crate::output::commit::Manifest::mark) of a plain output. A table has marks in its commits.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub mark: String,
}

/// A folder of a table's parts.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Partition {
    /// Its path in the table, such as `year=2026/month=1`.
    pub name: String,
    /// Number of its rows.
    pub rows: u64,
    /// Number of its files.
    pub parts: usize,
    /// Their size, as in [`State::bytes`].
    pub bytes: u64,
}

impl Table {
    /// The name and the type of each column that the table has recorded. Only Parquet has types.
    pub fn column_types(&self) -> Vec<(String, String)> {
        self.log.schema.types()
    }

    /// For JSON Lines, the keys that the table has seen in the first rows of its commits.
    pub fn recorded_keys(&self) -> impl Iterator<Item = &str> {
        self.log.schema.keys().iter().map(String::as_str)
    }

    /// The parts that its manifest lists, in order.
    pub fn parts(&self) -> &[PartEntry] {
        &self.manifest.parts
    }

    /// The listed part that has this path in the table.
    pub fn part(&self, path: &str) -> Option<&PartEntry> {
        self.parts().iter().find(|part| part.name == path)
    }

    /// The listed parts in and below a folder of the table. `folder` ends with a slash.
    pub fn parts_below(&self, folder: &str) -> impl Iterator<Item = &PartEntry> {
        self.parts().iter().filter(move |part| part.name.starts_with(folder))
    }

    /// Whether the file at this path is a part of a later version, which a commit may be about to list.
    pub fn may_list_later(&self, path: &str) -> bool {
        is_versioned(path) && version_of(path).is_some_and(|version| version > self.log.version)
    }

    /// Describes the table.
    pub fn state(&self) -> State {
        let mut partitions: BTreeMap<_, Partition> = BTreeMap::new();
        for part in with_records(&self.manifest.parts) {
            let entry = partitions.entry(partition_of(&part.name));
            let partition = entry.or_insert_with_key(|name| Partition { name: name.to_string(), ..Default::default() });
            partition.rows = partition.rows.saturating_add(part.summary.records);
            partition.parts += 1;
            partition.bytes = partition.bytes.saturating_add(part.summary.bytes);
        }
        // The table's own folder is no partition.
        partitions.remove("");

        let format = self.manifest.parts.first().and_then(|part| OutputFormat::of_part(&part.name));
        State {
            version: self.log.version,
            format: format.map_or("text", OutputFormat::name),
            columns: self.log.schema.names().to_vec(),
            rows: self.manifest.records,
            parts: self.manifest.parts.len(),
            bytes: self.manifest.bytes,
            inputs: self.log.ledger.inputs.len(),
            partitions: partitions.into_values().collect(),
            dropped: self.log.ledger.dropped.iter().cloned().collect(),
            commits: self.log.history.iter().map(|record| record.summary.clone()).collect(),
            mark: self.manifest.mark.clone(),
        }
    }
}
