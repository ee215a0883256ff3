//! Appendable outputs. A *table* is an output to which later jobs add parts. A job commits its parts by replacing the
//! table's `_SUCCESS`.
//!
//! A commit stores an `intent`, puts the new parts in place, and then replaces the manifest unless another job has
//! changed it. Each commit attempt gives its parts unique names, and readers ignore them until the manifest lists them
//! (`listed`). An [`Append`] is the state that a job reads from the table when it begins, and a [`Schema`] has the
//! table's columns. Only [`folder`] does I/O. Tables in buckets and in a cluster's store are written by
//! `cluster/src/publish/append.rs`.

mod append;
pub mod folder;
mod intent;
mod listed;
mod schema;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::commit::{BAD_RECORDS, Manifest, PartEntry, SUCCESS};
use crate::mem::digest::Digest;
use crate::row::OutputFormat;
use intent::Intent;
use listed::{folder_of, partition_in, version_of, versioned};

pub use append::Append;
pub use intent::{Garbage, INTENTS};
pub use listed::{Listed, is_part, is_versioned};
pub use schema::Schema;

/// Maximum number of parts in a table. The same limit applies separately to the input files that it records.
const MAX_ENTRIES: usize = 1_000_000;
/// Maximum size of a table's manifest, in bytes.
pub const MAX_MANIFEST: u64 = 256 << 20;
/// Number of recent job ids that a table remembers, so that a job which retries its commit does not append its parts
/// twice.
const KEPT_JOBS: usize = 10_000;

/// A table at one version, as its `_SUCCESS` describes it. Any output of a job is a table at version 0.
#[derive(Debug)]
pub struct Table {
    manifest: Manifest,
    log: Log,
    /// Digest of `_SUCCESS`, in hexadecimal.
    digest: String,
}

/// The field `table` of the manifest.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Log {
    /// Number of commits since the output was created.
    version: u64,
    #[serde(flatten)]
    schema: Schema,
    /// The jobs of the latest commits, oldest first.
    jobs: Vec<String>,
    /// The stamp (length and version) of each file that a job with `--only-new` has read.
    inputs: BTreeMap<String, String>,
}

/// The finished output of a job, ready to be appended to a table.
#[derive(Debug)]
pub struct Addition<'a> {
    append: &'a Append,
    job: &'a str,
    manifest: &'a Manifest,
    schema: Schema,
}

/// One attempt to commit an [`Addition`].
#[derive(Debug)]
#[non_exhaustive]
pub struct Commit {
    /// Name and content of the intent, which must be stored first.
    pub intent: (String, Vec<u8>),
    /// The position of each new part in the job's manifest, and its name in the table.
    pub parts: Vec<(usize, String)>,
    /// The new content of `_SUCCESS`.
    pub manifest: Vec<u8>,
    /// The table after the commit.
    pub table: Table,
}

/// The path, within a table, of the file that lists the bad records skipped by this job.
pub fn bad_records_of(job: &str) -> String {
    format!("_bad/{job}.jsonl")
}

/// The part from which the schema of an output can be read, if its format has a schema.
pub fn sample(manifest: &Manifest) -> Option<&PartEntry> {
    let has_schema = |format| matches!(format, OutputFormat::Parquet | OutputFormat::Csv);
    let part = with_records(&manifest.parts).next()?;
    let format = OutputFormat::of_part(&part.name)?;
    if has_schema(format) { Some(part) } else { None }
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
        let extra_file = files.into_iter().find(|file| ![SUCCESS, BAD_RECORDS].contains(file));
        if let Some(file) = extra_file.or(misnamed_part) {
            return Err(format!("the job also writes the file {file}, but a table takes only parts"));
        }

        let is_unpartitioned = |part: &PartEntry| folder_of(&part.name).is_empty();
        if append.replaces_partitions && with_records(&manifest.parts).any(is_unpartitioned) {
            return Err("--replace-partitions needs --partition-by".into());
        }
        Ok(Self { append, job, manifest, schema })
    }

    #[doc(hidden)]
    pub fn new<'f>(
        (append, job): (&'a Append, &'a str),
        manifest: &'a Manifest,
        schema: Schema,
        files: impl IntoIterator<Item = &'f str>,
    ) -> Result<Self, String> {
        Self::from_output(append, job, manifest, schema, files)
    }

    /// The folders of the partitions that the job has written records to.
    pub fn partitions(&self) -> BTreeSet<&'a str> {
        let folders = with_records(&self.manifest.parts).map(|part| folder_of(&part.name));
        folders.filter(|folder| !folder.is_empty()).collect()
    }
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
            table: Option<Log>,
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
            Some(log) => log,
            None => Log { jobs: manifest.job.iter().cloned().collect(), ..Log::default() },
        };
        Ok(Self { manifest, log, digest: hex_digest(bytes) })
    }

    /// If the manifest has no schema, the part from which the caller must read the schema for [`Table::set_schema`].
    pub fn sample(&self) -> Option<&PartEntry> {
        if self.log.schema.is_empty() { sample(&self.manifest) } else { None }
    }

    /// Sets the schema that was read from the part that [`Table::sample`] returns.
    pub fn set_schema(&mut self, schema: Schema) {
        self.log.schema = schema;
    }

    /// Whether this job has written the table, or added to it.
    pub fn has_job(&self, job: &str) -> bool {
        self.log.jobs.iter().any(|known| known == job)
    }

    /// Whether both tables were parsed from identical `_SUCCESS` files.
    pub fn is_same(&self, other: &Self) -> bool {
        self.digest == other.digest
    }

    /// Plans the commit that creates the table's next version. Writes nothing.
    ///
    /// # Errors
    /// Fails, with the reason, if the addition does not match the table, or conflicts with a commit made since its job
    /// began.
    pub fn commit(&self, addition: &Addition<'_>) -> Result<Commit, String> {
        let Addition { append, job, manifest: added, schema } = addition;
        let folders = if append.replaces_partitions { addition.partitions() } else { BTreeSet::new() };
        let replaced: BTreeSet<_> = folders.into_iter().map(partition_in).collect();
        let is_replaced = |part: &str| !replaced.is_empty() && replaced.contains(&partition_in(folder_of(part)));

        self.check_layout(added)?;
        self.check_conflicts(append, is_replaced)?;

        let version = self.log.version.saturating_add(1);
        let attempt = format!("{job} {}", self.digest);
        let attempt_digest = hex_digest(attempt.as_bytes());
        let tag = &attempt_digest[..listed::TAG_LEN];

        // Drop parts without records: they have no columns or partitions to check. If the table would then have no
        // parts at all, keep one empty part, so that readers find a file.
        let has_records = |part: &PartEntry| part.summary.records > 0;
        let mut new_parts: Vec<_> = added.parts.iter().enumerate().filter(|(_, part)| has_records(part)).collect();
        let was_empty = !self.manifest.parts.iter().any(has_records);
        let gets_first_records = was_empty && !new_parts.is_empty();
        let is_removed = |part: &&PartEntry| gets_first_records || is_replaced(&part.name);
        let (removed, kept): (Vec<_>, Vec<_>) = self.manifest.parts.iter().partition(is_removed);
        let would_have_no_parts = kept.is_empty() && new_parts.is_empty();
        if would_have_no_parts && let Some(first) = added.parts.first() {
            new_parts.push((0, first));
        }

        let mut parts = Vec::new();
        let mut all_parts: Vec<_> = kept.into_iter().cloned().collect();
        for (index, part) in new_parts {
            let name = versioned(&part.name, version, tag);
            all_parts.push(PartEntry { name: name.clone(), summary: part.summary });
            parts.push((index, name));
        }
        all_parts.sort_by(|a, b| a.name.cmp(&b.name));

        let mut inputs = self.log.inputs.clone();
        inputs.extend(append.inputs.clone().unwrap_or_default());
        if all_parts.len().max(inputs.len()) > MAX_ENTRIES {
            return Err(format!("it would have more than {MAX_ENTRIES} parts or recorded inputs; start a new table"));
        }

        let forgotten_jobs = self.log.jobs.len().saturating_sub(KEPT_JOBS - 1);
        let mut jobs = self.log.jobs[forgotten_jobs..].to_vec();
        jobs.push(job.to_string());
        let log = Log { version, schema: self.log.schema.with(schema)?, jobs, inputs };
        let manifest = Manifest::new(&added.app, all_parts, added.counters.clone(), added.bad_records);
        let manifest = Manifest { job: Some(job.to_string()), ..manifest };
        let bytes = encoded(&manifest, &log);
        if bytes.len() as u64 > MAX_MANIFEST {
            return Err(format!("its {SUCCESS} would have more than {} MiB; start a new table", MAX_MANIFEST >> 20));
        }

        let intent = Intent {
            base: self.digest.clone(),
            version,
            adds: parts.iter().map(|(_, name)| name.clone()).collect(),
            removes: removed.iter().map(|part| part.name.clone()).collect(),
        };
        let table = Self { digest: hex_digest(&bytes), manifest, log };
        Ok(Commit { intent: intent.stored(tag), parts, manifest: bytes, table })
    }

    /// Rejects parts whose format or partition columns differ from the table's.
    fn check_layout(&self, added: &Manifest) -> Result<(), String> {
        let layout = |manifest: &Manifest| {
            let name = &with_records(&manifest.parts).next()?.name;
            let format = OutputFormat::of_part(name).map_or("text", OutputFormat::name);
            let mut folders: Vec<_> = name.split('/').collect();
            folders.pop();
            let columns: Vec<_> = folders.into_iter().map(partition_column).collect();
            Some(match &columns[..] {
                [] => format!("{format} without partitions"),
                columns => format!("{format} partitioned by {}", columns.join(", ")),
            })
        };

        if let Some(existing) = layout(&self.manifest)
            && let Some(written) = layout(added)
            && existing != written
        {
            return Err(format!("it has {existing}, but the job writes {written}"));
        }
        Ok(())
    }

    /// Rejects a commit that would duplicate or drop data that another job has committed meanwhile.
    fn check_conflicts(&self, append: &Append, is_replaced: impl Fn(&str) -> bool) -> Result<(), String> {
        let mut inputs = append.inputs.iter().flat_map(BTreeMap::keys);
        if let Some(input) = inputs.find(|input| self.log.inputs.contains_key(*input)) {
            return Err(format!("another job has added {input} meanwhile; run this job again"));
        }

        let was_recreated = self.log.version < append.version;
        let is_newer = |name: &str| was_recreated || version_of(name) > Some(append.version);
        let mut names = self.manifest.parts.iter().map(|part| part.name.as_str());
        match names.find(|name| is_newer(name) && is_replaced(name)) {
            Some(name) => Err(format!("another job has written to {} meanwhile; run this job again", folder_of(name))),
            None => Ok(()),
        }
    }
}

/// The column that a folder of parts is named after.
fn partition_column(folder: &str) -> &str {
    folder.split_once('=').map_or("key", |(column, _)| column)
}

fn encoded(manifest: &Manifest, table: &Log) -> Vec<u8> {
    #[derive(Serialize)]
    struct Stored<'s> {
        #[serde(flatten)]
        manifest: &'s Manifest,
        table: &'s Log,
    }
    json(&Stored { manifest, table })
}

/// Serialises a value as one line of JSON.
fn json(value: &impl Serialize) -> Vec<u8> {
    let mut bytes = serde_json::to_vec(value).expect("all maps have text as their keys");
    bytes.push(b'\n');
    bytes
}
