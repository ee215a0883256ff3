//! Plans a commit: which parts go, which come, and what the next manifest says. All kinds of change go through here.

use std::collections::{BTreeMap, BTreeSet};

use super::append::Removal;
use super::conflicts::{check_corrected, check_merged, check_reread, check_skipped, partition_column};
use super::history::{self, Record};
use super::intent::Intent;
use super::ledger::{Known, Ledger, UNTRACED, Upstream};
use super::listed::{TAG_LEN, folder_of, is_bad_list, is_within, partition_in, respelled, versioned};
use super::log::Log;
use super::{Action, Addition, Append, Dropped, MAX_MANIFEST, Schema, Summary, Table};
use super::{bad_records_of, encoded, hex_digest, with_records};
use crate::error::Advice;
use crate::output::PartSummary;
use crate::output::commit::{Manifest, PartEntry, SUCCESS, part_name};
use crate::row::OutputFormat;

/// Maximum number of parts in a table. The same limit applies separately to the input files that it records.
const MAX_ENTRIES: usize = 1_000_000;
/// Number of recent job ids that a table remembers, so that a job which retries its commit does not append its parts
/// twice.
const KEPT_JOBS: usize = 10_000;

/// One attempt to commit an [`Addition`].
#[derive(Debug)]
#[non_exhaustive]
pub struct Commit {
    /// Name and content of the intent, which must be stored first.
    pub intent: (String, Vec<u8>),
    /// The position of each new part in the job's manifest, and its name in the table.
    pub parts: Vec<(usize, String)>,
    /// Name and content of a part without rows, if the table would otherwise have no part.
    pub empty_part: Option<(String, Vec<u8>)>,
    /// The parts whose schemas must pass [`Commit::check`] before anything is stored.
    pub unchecked: Vec<String>,
    /// The new content of `_SUCCESS`.
    pub manifest: Vec<u8>,
    /// The table after the commit.
    pub table: Table,
    /// The columns of 64-bit integers that become floats.
    rounded_columns: Vec<String>,
}

impl Commit {
    /// Checks that an earlier part loses nothing in the table's new types.
    ///
    /// # Errors
    /// Fails, with the reason, if it does.
    pub fn check(&self, part: &Schema) -> Result<(), String> {
        match self.rounded_columns.iter().find(|column| part.has_large_integers(column)) {
            Some(column) => Err(format!(
                "its column {column} has integers that a float cannot hold, but the job writes floats; convert that column"
            )),
            None => Ok(()),
        }
    }
}

/// The parts of a table and of a job, sorted by what a commit does with them.
struct Parts<'p> {
    kept: Vec<&'p PartEntry>,
    removed: Vec<&'p PartEntry>,
    /// The job's parts that the table takes, with their positions in the job's manifest.
    taken: Vec<(usize, &'p PartEntry)>,
}

impl Table {
    /// Plans the commit that creates the table's next version. Writes nothing.
    ///
    /// # Errors
    /// Fails, with the reason, if the addition does not match the table, or conflicts with a commit made since its job
    /// began.
    pub fn commit(&self, addition: &Addition<'_>) -> Result<Commit, String> {
        let Addition { append, job, manifest: added, .. } = *addition;
        let mut ledger = append.revision.as_ref().unwrap_or(&self.log.ledger).clone();
        let Parts { kept, removed, taken } = self.sort_parts(addition, &mut ledger)?;
        let schema = self.next_schema(addition, &taken)?;
        let widened = self.widened_columns(append, &schema)?;

        let version = self.log.version.saturating_add(1);
        let attempt = hex_digest(format!("{job} {}", self.digest).as_bytes());
        let tag = &attempt[..TAG_LEN];
        let example = kept.first().map_or("", |part| part.name.as_str());
        let in_table = |part: &PartEntry| PartEntry {
            name: versioned(&respelled(&part.name, example), version, tag),
            summary: part.summary,
        };
        let mut new_parts: Vec<PartEntry> = taken.iter().map(|(_, part)| in_table(part)).collect();
        let parts = taken.iter().map(|(index, part)| (*index, in_table(part).name)).collect();

        let mut empty_part = None;
        if kept.is_empty()
            && new_parts.is_empty()
            && let Some(last) = removed.last()
        {
            let (part, bytes) = part_without_rows(&last.name, &schema)?;
            let part = in_table(&part);
            empty_part = Some((part.name.clone(), bytes));
            new_parts.push(part);
        }

        let mut all_parts: Vec<PartEntry> = kept.iter().copied().chain(&new_parts).cloned().collect();
        all_parts.sort_by(|a, b| a.name.cmp(&b.name));

        let bad_list = if added.bad_records > 0 { Some(bad_records_of(job)) } else { None };
        let removed_lists = remove_bad_lists(&mut ledger, &append.removal);
        record_inputs(&mut ledger, append, version);
        ledger.batches.extend(bad_list.map(|name| (name, version)));
        trace_parts(&mut ledger, append, version, Traced { removed: &removed, new: &new_parts, all: &all_parts });
        if all_parts.len().max(ledger.inputs.len()) > MAX_ENTRIES {
            return Err(format!("it would have more than {MAX_ENTRIES} parts or recorded inputs; start a new table"));
        }

        let forgotten_jobs = self.log.jobs.len().saturating_sub(KEPT_JOBS - 1);
        let mut jobs = self.log.jobs[forgotten_jobs..].to_vec();
        jobs.push(job.to_string());
        let log = Log {
            version,
            id: if self.log.id.is_empty() { attempt.clone() } else { self.log.id.clone() },
            schema,
            jobs,
            ledger,
            history: history::extended(&self.log.history, record_of(addition, version, &removed, &new_parts)),
            revised_at: if append.revision.is_some() { version } else { self.log.revised_at },
            widened_at: if widened.is_empty() { self.log.widened_at } else { version },
        };

        let manifest = Manifest::new(&added.app, all_parts, added.counters.clone(), added.bad_records);
        let manifest = Manifest { job: Some(job.to_string()), ..manifest };
        let bytes = encoded(&manifest, &log);
        if bytes.len() as u64 > MAX_MANIFEST {
            return Err(format!("its {SUCCESS} would have more than {} MiB; start a new table", MAX_MANIFEST >> 20));
        }

        let intent = Intent {
            base: self.digest.clone(),
            version,
            job: job.into(),
            adds: new_parts.into_iter().map(|part| part.name).collect(),
            removes: removed.iter().map(|part| part.name.clone()).chain(removed_lists).collect(),
            adds_bad_list: added.bad_records > 0,
        };

        let rounded_columns: Vec<String> =
            widened.into_iter().filter(|column| column.may_round).map(|column| column.path).collect();
        let mut unchecked = Vec::new();
        if !rounded_columns.is_empty() {
            unchecked.extend(kept.iter().map(|part| part.name.clone()));
        }

        let table = Self { digest: hex_digest(&bytes), manifest, log };
        Ok(Commit { intent: intent.stored(tag), parts, empty_part, unchecked, manifest: bytes, table, rounded_columns })
    }

    /// Decides which parts stay, go and come, and checks that this is allowed. Notes dropped partitions in `ledger`.
    fn sort_parts<'p>(&'p self, addition: &'p Addition<'_>, ledger: &mut Ledger) -> Result<Parts<'p>, String> {
        let Addition { append, manifest: added, .. } = *addition;
        let mut taken = taken_parts(addition, ledger)?;
        let written: BTreeSet<&str> = taken.iter().map(|(_, part)| folder_of(&part.name)).collect();
        if !append.reads_nothing() && append.removal != Removal::Everything {
            self.check_layout(added)?;
        }

        let mut cleared = Vec::new();
        if append.replaces_partitions {
            self.check_spelling(&written)?;
            self.check_removals(append, &written)?;
            cleared.extend(written.iter().copied().map(partition_in));
        }
        if let Removal::Partitions(folders) = &append.removal {
            cleared.extend(folders.iter().map(|folder| partition_in(folder)));
        }

        let cleared: BTreeSet<_> = cleared.into_iter().collect();
        let is_removed = |part: &&PartEntry| match &append.removal {
            Removal::Everything => true,
            Removal::Batches(batches) => batches.contains(&ledger.batch_of(&part.name)),
            Removal::Merged(names) => names.contains(&part.name),
            Removal::Nothing => !cleared.is_empty() && cleared.contains(&partition_in(folder_of(&part.name))),
            Removal::Partitions(_) => {
                let partition = partition_in(folder_of(&part.name));
                cleared.iter().any(|folder| is_within(&partition, folder))
            }
        };
        let (mut removed, mut kept): (Vec<_>, Vec<_>) = self.manifest.parts.iter().partition(is_removed);
        self.check_conflicts(append, &removed)?;

        match append.action() {
            Action::Compact => check_merged(&removed, &Vec::from_iter(taken.iter().map(|(_, part)| *part)))?,
            Action::Replace if append.inputs.is_some() => {
                check_reread(ledger, append, &removed)?;
                check_corrected(ledger, append, &kept)?;
            }
            Action::Redo | Action::Rebuild if append.dropped == Some(Dropped::Skip) => check_skipped(ledger, &removed)?,
            Action::Drop => ledger.dropped.extend(removed.iter().map(|part| folder_of(&part.name).to_string())),
            _ => {}
        }

        // A table has a part without rows only while it has no others, so that readers find a file.
        let has_only_empty_parts = kept.iter().all(|part| part.summary.records == 0);
        if has_only_empty_parts && !taken.is_empty() {
            removed.append(&mut kept);
        }
        if kept.is_empty() && taken.is_empty() && !append.reads_nothing() {
            taken.extend(added.parts.iter().enumerate().find(|(_, part)| part.summary.records == 0));
        }
        Ok(Parts { kept, removed, taken })
    }

    fn next_schema(&self, addition: &Addition<'_>, taken: &[(usize, &PartEntry)]) -> Result<Schema, String> {
        match addition.append.removal {
            Removal::Everything => Ok(addition.schema.clone()),
            Removal::Merged(_) => Ok(self.log.schema.clone()),
            _ if taken.is_empty() => Ok(self.log.schema.clone()),
            _ => self.log.schema.with(&addition.schema),
        }
    }

    /// The columns whose types are wider in `next`. A partition column keeps its type, because its values name folders.
    fn widened_columns(&self, append: &Append, next: &Schema) -> Result<Vec<crate::row::Widened>, String> {
        if append.removal == Removal::Everything {
            return Ok(Vec::new());
        }

        let widened = self.log.schema.widened_in(next)?;
        let Some(part) = with_records(&self.manifest.parts).next() else { return Ok(widened) };
        for folder in partition_in(folder_of(&part.name)) {
            let folder = String::from_utf8_lossy(&folder);
            let name = partition_column(&folder);
            if folder.contains('=') && widened.iter().any(|column| column.path == name) {
                return Err(format!(
                    "its column {name} names its folders, and cannot get another type; convert that column"
                ));
            }
        }
        Ok(widened)
    }
}

/// The job's parts with rows, without those of dropped partitions that it skips.
fn taken_parts<'p>(addition: &'p Addition<'_>, ledger: &mut Ledger) -> Result<Vec<(usize, &'p PartEntry)>, String> {
    let append = addition.append;
    if append.reads_nothing() {
        return Ok(Vec::new());
    }

    let dropped: BTreeMap<_, _> = ledger.dropped.iter().map(|folder| (partition_in(folder), folder.clone())).collect();
    let action = append.action();
    let rereads = append.inputs.is_some() && action != Action::Append;
    let mut taken = Vec::new();
    for (index, part) in addition.manifest.parts.iter().enumerate() {
        if part.summary.records == 0 {
            continue;
        }

        match (dropped.get(&partition_in(folder_of(&part.name))), append.dropped) {
            (Some(_), Some(Dropped::Skip)) => continue,
            // Other batches may still lack their rows of this partition after a redo.
            (Some(folder), Some(Dropped::Restore)) if rereads && action != Action::Redo => {
                ledger.dropped.remove(folder);
            }
            (Some(folder), None) if rereads => {
                return Err(format!(
                    "its partition {folder} was dropped, but the job writes it again; {}",
                    Advice::SkipOrRestore
                ));
            }
            _ => {}
        }
        taken.push((index, part));
    }
    Ok(taken)
}

/// A part without rows in the format of the part `example`, and its content.
fn part_without_rows(example: &str, schema: &Schema) -> Result<(PartEntry, Vec<u8>), String> {
    let mut name = part_name(0, None);
    let mut bytes = Vec::new();
    if let Some(format) = OutputFormat::of_part(example) {
        name = format!("{name}.{}", format.name());
        bytes = schema.file_without_rows(format)?;
    }

    let summary = PartSummary { records: 0, bytes: bytes.len() as u64, crc32c: crc32c::crc32c(&bytes) };
    Ok((PartEntry { name, summary }, bytes))
}

/// Forgets the lists of bad records whose inputs the job reads again, and returns their names.
fn remove_bad_lists(ledger: &mut Ledger, removal: &Removal) -> Vec<String> {
    let is_reread = |batch: &u64| match removal {
        Removal::Everything => true,
        Removal::Batches(batches) => batches.contains(batch),
        _ => false,
    };
    let removed = ledger.batches.extract_if(.., |name, batch| is_bad_list(name) && is_reread(batch));
    removed.map(|(name, _)| name).collect()
}

fn record_inputs(ledger: &mut Ledger, append: &Append, version: u64) {
    if append.inputs.is_some() {
        ledger.home.clone_from(&append.home);
    }

    for (name, stamp) in append.inputs.iter().flatten() {
        let digest = append.digests.get(name).copied();
        ledger.inputs.insert(name.clone(), Known { stamp: stamp.clone(), digest, batch: version });
    }

    for (folder, id) in &append.upstreams {
        ledger.upstreams.insert(folder.clone(), Upstream { id: id.clone(), read_at: version });
    }
}

/// The parts that a commit removes and adds, and all that the table then has.
struct Traced<'p> {
    removed: &'p [&'p PartEntry],
    new: &'p [PartEntry],
    all: &'p [PartEntry],
}

/// Joins the batches whose rows a commit has mixed, and forgets those of the removed parts.
fn trace_parts(ledger: &mut Ledger, append: &Append, version: u64, parts: Traced<'_>) {
    let action = append.action();
    if matches!(action, Action::Compact | Action::Replace) && !ledger.inputs.is_empty() {
        let mut traced = ledger.traced_batches();
        traced.extend(&append.reread);
        let or_untraced = |batch: u64| if traced.contains(&batch) { batch } else { UNTRACED };

        let mut sets: BTreeMap<&str, BTreeSet<u64>> = BTreeMap::new();
        for part in parts.removed.iter().filter(|part| part.summary.records > 0) {
            let batch = or_untraced(ledger.batch_of(&part.name));
            sets.entry(folder_of(&part.name)).or_default().insert(batch);
        }

        if action == Action::Compact {
            for part in parts.new {
                let batch = sets.get(folder_of(&part.name)).and_then(BTreeSet::first);
                ledger.batches.insert(part.name.clone(), batch.copied().unwrap_or(UNTRACED));
            }
        } else {
            let mut all: BTreeSet<u64> = std::mem::take(&mut sets).into_values().flatten().collect();
            all.extend(&append.reread);
            all.insert(or_untraced(version));
            sets.insert("", all);
        }
        ledger.join(&Vec::from_iter(sets.into_values()), parts.all);
    }

    for part in parts.removed {
        ledger.batches.remove(&part.name);
    }
}

fn record_of(addition: &Addition<'_>, version: u64, removed: &[&PartEntry], new: &[PartEntry]) -> Record {
    let append = addition.append;
    let mut record = Record {
        summary: Summary {
            version,
            action: append.action(),
            job: addition.job.into(),
            time_ms: append.time_ms,
            inputs: append.inputs.as_ref().map_or(0, BTreeMap::len),
            added_rows: new.iter().map(|part| part.summary.records).fold(0, u64::saturating_add),
            removed_rows: removed.iter().map(|part| part.summary.records).fold(0, u64::saturating_add),
        },
        removed: Vec::new(),
        removed_empty: Vec::new(),
    };

    for part in removed {
        let names = if part.summary.records > 0 { &mut record.removed } else { &mut record.removed_empty };
        names.push(part.name.clone());
    }
    record
}
