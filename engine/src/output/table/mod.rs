//! Appendable outputs. A *table* is an output to which later jobs add parts. A job commits its parts by replacing the
//! table's `_SUCCESS`.
//!
//! A `commit` stores an `intent`, puts the new parts in place, and then replaces the manifest unless another job has
//! changed it (`conflicts`). Each attempt gives its parts unique names, and readers ignore them until the manifest lists
//! them (`listed`). An [`Append`] is what a job means to do. A [`Selection`] makes one for a job that reads only new
//! files, and [`Care`] for one that merges parts or drops partitions. The manifest's `log` has the table's [`Schema`], the
//! `ledger` of its inputs, and its `history`.
//!
//! The ledger knows which input gave which `ranges` of each part, from the `origins` that a job reports. `parts` and
//! `replace` decide which rows a commit removes, and a [`Rewrite`] copies a part without them.
//!
//! Only [`folder`] does I/O. Tables in buckets and in a cluster's store are written by `cluster/src/publish/append.rs`.

mod append;
mod care;
mod commit;
mod conflicts;
pub mod folder;
mod history;
mod intent;
mod ledger;
mod listed;
mod log;
mod origins;
mod parts;
mod ranges;
mod replace;
mod rewrite;
mod schema;
mod select;
mod state;
pub(crate) mod stored;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::commit::{BAD_RECORDS, Manifest, PartEntry, SUCCESS};
use crate::mem::digest::Digest;
use crate::row::OutputFormat;
use listed::folder_of;
use log::Log;

pub use append::{Append, Changed, Choices, Dropped, Mirror};
pub use care::Care;
pub(crate) use care::kind_of;
pub use commit::Commit;
pub use history::{Action, Summary};
pub use intent::{Garbage, INTENTS};
pub use listed::{Listed, is_part, is_versioned};
pub(crate) use origins::Origins;
pub use origins::is_origins;
pub(crate) use ranges::{Cursor, Ranges};
pub use rewrite::{Original, Rewrite};
pub use schema::Schema;
pub use select::{Examined, Examiner, File, MAX_DIGESTED_BYTES, Selection, source_of};
pub use state::{Partition, State};

/// Maximum size of a table's manifest, in bytes.
pub const MAX_MANIFEST: u64 = 256 << 20;

/// A table at one version, as its `_SUCCESS` describes it. Any output of a job is a table at version 0.
#[derive(Debug)]
pub struct Table {
    manifest: Manifest,
    log: Log,
    /// Digest of `_SUCCESS`, in hexadecimal.
    digest: String,
    /// The parts that [`Table::check_part`] has found to lack some of the table's columns or types.
    outdated: BTreeSet<String>,
}

/// The finished output of a job, ready to be appended to a table.
#[derive(Debug)]
pub struct Addition<'a> {
    append: &'a Append,
    job: &'a str,
    manifest: &'a Manifest,
    schema: Schema,
    origins: Vec<Origins>,
    /// The input of each bad record that the job lists.
    bad_inputs: Vec<String>,
}

/// The path, within a table, of the file that lists the bad records skipped by this job.
pub fn bad_records_of(job: &str) -> String {
    format!("_bad/{job}.jsonl")
}

/// If `folder` is where an output lists its bad records, that output. The folder is missing if there are none.
pub fn output_of_bad_records(folder: &str) -> Option<&str> {
    folder.trim_end_matches('/').strip_suffix("/_bad")
}

/// The part from which the schema of an output can be read. Plain text has none.
pub fn sample(manifest: &Manifest) -> Option<&PartEntry> {
    let part = with_records(&manifest.parts).next()?;
    OutputFormat::of_part(&part.name).map(|_| part)
}

fn with_records(parts: &[PartEntry]) -> impl Iterator<Item = &PartEntry> {
    parts.iter().filter(|part| part.summary.records > 0)
}

fn hex_digest(bytes: &[u8]) -> String {
    let Digest(digest) = Digest::of(bytes);
    format!("{:032x}", u128::from_be_bytes(digest))
}

impl<'a> Addition<'a> {
    /// Describes the output of the job with the id `job`. `schema` is read from the part that [`sample`] returns.
    /// `files` lists the output's files other than its parts.
    ///
    /// # Errors
    /// Fails, with the reason, if this output cannot be added to any table.
    pub fn from_output<'f>(
        append: &'a Append,
        job: &'a str,
        manifest: &'a Manifest,
        schema: Schema,
        files: impl IntoIterator<Item = &'f str>,
    ) -> Result<Self, String> {
        let misnamed_part = manifest.parts.iter().map(|part| part.name.as_str()).find(|name| !is_part(name));
        let extra_file = files.into_iter().find(|file| ![SUCCESS, BAD_RECORDS].contains(file) && !is_origins(file));
        if let Some(file) = extra_file.or(misnamed_part) {
            return Err(format!("the job also writes the file {file}, but a table takes only parts"));
        }

        let is_unpartitioned = |part: &PartEntry| folder_of(&part.name).is_empty();
        if append.replaces_partitions && with_records(&manifest.parts).any(is_unpartitioned) {
            return Err("--replace-partitions needs --partition-by".into());
        }
        Ok(Self { append, job, manifest, schema, origins: Vec::new(), bad_inputs: Vec::new() })
    }

    /// Whether the job has rows, and has not merged them from the table's own.
    fn adds_rows(&self) -> bool {
        self.manifest.records > 0 && self.append.action() != Action::Compact
    }

    /// The folders of the partitions that the job has written records to.
    pub fn partitions(&self) -> BTreeSet<&'a str> {
        let folders = with_records(&self.manifest.parts).map(|part| folder_of(&part.name));
        folders.filter(|folder| !folder.is_empty()).collect()
    }

    /// Those of [`Addition::partitions`] that the job replaces. The files in them must pass [`check_replaced`].
    pub fn replaced_partitions(&self) -> BTreeSet<&'a str> {
        if self.append.replaces_partitions { self.partitions() } else { BTreeSet::new() }
    }
}

/// Checks a file in a partition that a job replaces.
///
/// # Errors
/// Fails if another tool has put it there. Jobs read such a file, but a commit would leave it.
pub fn check_replaced(partition: &str, file: &str) -> Result<(), String> {
    if file.starts_with(['_', '.']) || listed::is_named_by_job(file) {
        return Ok(());
    }
    Err(format!(
        "its partition {partition} has the file {file}, which no job has written; move that file out of the table"
    ))
}

/// The error message for a partition folder that has its own manifest, and so is a separate output. The table could
/// neither list nor replace the parts in that folder.
pub fn separate_output(partition: &str) -> String {
    format!("its folder {partition} is the output of another job; move that folder out of the table")
}

impl Table {
    /// The content of `_SUCCESS` of a table without parts. A new table starts with this manifest, because readers need
    /// a manifest to ignore uncommitted parts.
    pub fn empty() -> Vec<u8> {
        let app = "";
        let bad_records = 0;
        let manifest = Manifest::new(app, Vec::new(), BTreeMap::new(), bad_records);
        encoded(&manifest, &Log::default())
    }

    /// Parses the content of `_SUCCESS`.
    ///
    /// # Errors
    /// Fails, with the reason, if no job can append to this output.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, String> {
        #[derive(Deserialize)]
        struct OnlyLog {
            table: Option<log::Stored>,
        }

        if bytes.is_empty() {
            return Err(format!(
                "its {SUCCESS} is empty, so another tool has written it; copy its rows to a new table"
            ));
        }

        let damaged = |e: &dyn std::fmt::Display| format!("its {SUCCESS} cannot be read: {e}");
        let manifest = Manifest::from_bytes(bytes).map_err(|e| damaged(&e))?;
        if manifest.segments {
            return Err("it holds the segments of --phase map".into());
        }
        if let Some(part) = manifest.parts.iter().find(|part| !is_part(&part.name)) {
            return Err(damaged(&format!("'{}' is not a valid part name", part.name)));
        }

        let stored: OnlyLog = serde_json::from_slice(bytes).map_err(|e| damaged(&e))?;
        let log = match stored.table {
            Some(stored) => stored.into(),
            None => Log { jobs: manifest.job.iter().cloned().collect(), ..Log::default() },
        };
        Ok(Self { manifest, log, digest: hex_digest(bytes), outdated: BTreeSet::new() })
    }

    /// For an output that no job has added to, the part from which the caller must read the schema for [`Table::set_schema`].
    pub fn sample(&self) -> Option<&PartEntry> {
        if self.log.version == 0 { sample(&self.manifest) } else { None }
    }

    /// Sets the schema that was read from the part that [`Table::sample`] returns.
    pub fn set_schema(&mut self, schema: Schema) {
        self.log.schema = schema;
    }

    /// The parts whose schemas the caller must pass to [`Table::check_part`] before it commits `addition`. Earlier
    /// releases gave new columns and types only to new parts.
    pub fn unchecked_parts(&self, addition: &Addition<'_>) -> Vec<String> {
        let keeps_parts = addition.append.action() != Action::Rebuild;
        if self.is_uniform() || !addition.adds_rows() || !keeps_parts || self.log.schema.names().is_empty() {
            return Vec::new();
        }
        with_records(&self.manifest.parts).map(|part| part.name.clone()).collect()
    }

    /// Lets the next commit rewrite a part, unless its schema is the table's.
    pub fn check_part(&mut self, name: String, schema: &Schema) {
        if schema.outdates_parts(&self.log.schema) {
            self.outdated.insert(name);
        }
    }

    /// Whether all parts are known to have the table's columns and types.
    fn is_uniform(&self) -> bool {
        self.log.is_uniform || self.log.version == 0
    }

    /// Whether this job has written the table, or added to it.
    pub fn has_job(&self, job: &str) -> bool {
        self.log.jobs.iter().any(|known| known == job)
    }

    /// Whether both tables were parsed from identical `_SUCCESS` files.
    pub fn is_same(&self, other: &Self) -> bool {
        self.digest == other.digest
    }
}

fn encoded(manifest: &Manifest, log: &Log) -> Vec<u8> {
    #[derive(Serialize)]
    struct Stored<'s> {
        #[serde(flatten)]
        manifest: &'s Manifest,
        table: log::Stored,
    }
    json(&Stored { manifest, table: log.into() })
}

/// Serialises a value as one line of JSON.
fn json(value: &impl Serialize) -> Vec<u8> {
    let mut bytes = serde_json::to_vec(value).expect("all maps have text as their keys");
    bytes.push(b'\n');
    bytes
}
