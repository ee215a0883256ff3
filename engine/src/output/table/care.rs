//! The care of a table: the jobs that merge its small parts or drop its partitions. This file decides which parts they
//! remove. `convert/merge.rs` writes the merged ones.

use std::collections::{BTreeMap, BTreeSet};

use super::append::Removal;
use super::listed::{file_of, folder_of, is_within, partition_in, version_of};
use super::{Action, Append, Choices, Table, with_records};

/// What a job does to a table that it gives no new rows.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Care {
    /// Merges small parts into parts of about this many bytes.
    Compact(u64),
    /// Removes the partitions in and below these folders of the table.
    Drop(Vec<String>),
}

impl Care {
    /// Starts the job. `sizes` has the size of each file of the table, by its path in the table.
    ///
    /// # Errors
    /// Fails, with the reason, if there is no such table or partition.
    pub fn begin(
        &self,
        table: Option<&Table>,
        sizes: &BTreeMap<&str, u64>,
        choices: &Choices,
    ) -> Result<Append, String> {
        let table = table.ok_or("there is no such table")?;
        let mut append = Append::begin(Some(table), choices);
        append.removal = match self {
            Self::Compact(bytes) => Removal::Merged(parts_to_merge(table, sizes, *bytes)),
            Self::Drop(folders) => Removal::Partitions(existing(table, folders)?),
        };
        Ok(append)
    }
}

impl Append {
    /// Whether the job merges the part at this path of its table.
    pub fn merges(&self, part: &str) -> bool {
        matches!(&self.removal, Removal::Merged(parts) if parts.contains(part))
    }
}

/// The folder of a part, and the end of its name. Only parts of one kind can be merged.
pub(crate) fn kind_of(part: &str) -> (&str, &str) {
    let file = file_of(part);
    let ending = file.find("-empty-").or_else(|| file.find('.')).unwrap_or(file.len());
    (folder_of(part), &file[ending..])
}

/// The small parts that have a partner, and the parts whose types are narrower than the table's.
fn parts_to_merge(table: &Table, sizes: &BTreeMap<&str, u64>, target_bytes: u64) -> BTreeSet<String> {
    let version = |part: &str| version_of(part).unwrap_or(0);
    let is_narrow = |part: &str| version(part) < table.log.widened_at;
    let mut kinds: BTreeMap<_, Vec<&str>> = BTreeMap::new();
    for part in with_records(&table.manifest.parts) {
        let name = part.name.as_str();
        let Some(size) = sizes.get(name) else { continue };
        if *size < target_bytes / 2 || is_narrow(name) {
            kinds.entry(kind_of(name)).or_default().push(name);
        }
    }

    let summaries = table.log.history.iter().map(|record| &record.summary);
    let compactions: BTreeSet<u64> =
        summaries.filter(|commit| commit.action == Action::Compact).map(|commit| commit.version).collect();

    let mut chosen = BTreeSet::new();
    for parts in kinds.into_values() {
        // What one compaction has left apart cannot be merged, such as CSV with different headers.
        let first_version = version(parts[0]);
        let were_left_apart =
            compactions.contains(&first_version) && parts.iter().all(|part| version(part) == first_version);
        let can_shrink = parts.len() > 1 && !were_left_apart;
        if can_shrink || parts.iter().any(|part| is_narrow(part)) {
            chosen.extend(parts.into_iter().map(String::from));
        }
    }
    chosen
}

/// Checks that each folder has rows, or was dropped before, so that a drop can be repeated.
fn existing(table: &Table, folders: &[String]) -> Result<Vec<String>, String> {
    let present: BTreeSet<&str> = with_records(&table.manifest.parts).map(|part| folder_of(&part.name)).collect();
    let dropped = table.log.ledger.dropped.iter().map(String::as_str);
    let known: Vec<_> = present.iter().copied().chain(dropped).map(partition_in).collect();

    let mut checked = Vec::new();
    for folder in folders {
        let folder = folder.trim_end_matches('/');
        let wanted = partition_in(folder);
        if !folder.is_empty() && known.iter().any(|partition| is_within(partition, &wanted)) {
            checked.push(folder.to_string());
            continue;
        }

        return Err(match present.last() {
            Some(example) if !example.is_empty() => {
                format!("it has no partition '{folder}'; its partitions have names such as {example}")
            }
            _ => "it has no partitions".into(),
        });
    }
    Ok(checked)
}
