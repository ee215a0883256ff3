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
    with_records(&manifest.parts).next().filter(|part| OutputFormat::of_part(&part.name).is_some_and(has_schema))
}

fn with_records(parts: &[PartEntry]) -> impl Iterator<Item = &PartEntry> {
    parts.iter().filter(|part| part.summary.records > 0)
}

fn hex(bytes: &[u8]) -> String {
    format!("{:032x}", u128::from_be_bytes(Digest::of(bytes).0))
}

impl<'a> Addition<'a> {
    /// Describes the output of the job with the id `job`. `schema` is read from the part that [`sample`] returns.
    /// `files` lists the output's files other than its parts.
    ///
    /// # Errors
    /// Fails, with the reason, if this output cannot be added to any table.
    pub fn new<'f>(
        (append, job): (&'a Append, &'a str),
        manifest: &'a Manifest,
        schema: Schema,
        files: impl IntoIterator<Item = &'f str>,
    ) -> Result<Self, String> {
        let others = manifest.parts.iter().map(|part| part.name.as_str()).find(|name| !is_part(name));
        if let Some(file) = files.into_iter().find(|file| ![SUCCESS, BAD_RECORDS].contains(file)).or(others) {
            return Err(format!("the job also writes the file {file}, but a table takes only parts"));
        }
        if append.replaces_partitions && with_records(&manifest.parts).any(|part| folder_of(&part.name).is_empty()) {
            return Err("--replace-partitions needs --partition-by".into());
        }
        Ok(Self { append, job, manifest, schema })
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
        encoded(&Manifest::new("", Vec::new(), BTreeMap::new(), 0), &Log::default())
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

        let log = serde_json::from_slice::<OnlyLog>(bytes).map_err(|e| damaged(&e))?.table;
        let log = log.unwrap_or_else(|| Log { jobs: Vec::from_iter(manifest.job.clone()), ..Log::default() });
        Ok(Self { manifest, log, digest: hex(bytes) })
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
        let tag = &hex(format!("{job} {}", self.digest).as_bytes())[..16];

        // Drop parts without records: they have no columns or partitions to check. If the table would then have no
        // parts at all, keep one empty part, so that readers find a file.
        let has_records = |part: &PartEntry| part.summary.records > 0;
        let mut new: Vec<_> = added.parts.iter().enumerate().filter(|(_, part)| has_records(part)).collect();
        let was_empty = !self.manifest.parts.iter().any(has_records);
        let is_removed = |part: &&PartEntry| (was_empty && !new.is_empty()) || is_replaced(&part.name);
        let (removed, kept): (Vec<_>, Vec<_>) = self.manifest.parts.iter().partition(is_removed);
        if kept.is_empty()
            && new.is_empty()
            && let Some(first) = added.parts.first()
        {
            new.push((0, first));
        }

        let parts: Vec<_> = new.iter().map(|(n, part)| (*n, versioned(&part.name, version, tag))).collect();
        let entries = parts.iter().map(|(n, name)| PartEntry { name: name.clone(), ..added.parts[*n] });
        let mut all_parts: Vec<_> = kept.into_iter().cloned().chain(entries).collect();
        all_parts.sort_by(|a, b| a.name.cmp(&b.name));

        let mut inputs = self.log.inputs.clone();
        inputs.extend(append.inputs.clone().unwrap_or_default());
        if all_parts.len().max(inputs.len()) > MAX_ENTRIES {
            return Err(format!("it would have more than {MAX_ENTRIES} parts or recorded inputs; start a new table"));
        }

        let earlier = &self.log.jobs[self.log.jobs.len().saturating_sub(KEPT_JOBS - 1)..];
        let jobs = earlier.iter().cloned().chain([job.to_string()]).collect();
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
        let table = Self { digest: hex(&bytes), manifest, log };
        Ok(Commit { intent: intent.stored(tag), parts, manifest: bytes, table })
    }

    /// Rejects parts whose format or partition columns differ from the table's.
    fn check_layout(&self, added: &Manifest) -> Result<(), String> {
        let layout = |manifest: &Manifest| {
            let name = &with_records(&manifest.parts).next()?.name;
            let format = OutputFormat::of_part(name).map_or("text", OutputFormat::name);
            let folders = name.split('/').rev().skip(1);
            let mut columns: Vec<_> =
                folders.map(|folder| folder.split_once('=').map_or("key", |(name, _)| name)).collect();
            columns.reverse();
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

        let is_newer = |name: &str| self.log.version < append.version || version_of(name) > Some(append.version);
        let mut names = self.manifest.parts.iter().map(|part| part.name.as_str());
        match names.find(|name| is_newer(name) && is_replaced(name)) {
            Some(name) => Err(format!("another job has written to {} meanwhile; run this job again", folder_of(name))),
            None => Ok(()),
        }
    }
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
