//! Plans a commit: which files go, which come, and what the next manifest says. All kinds of change go through here.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::append::Removal;
use super::care::kind_of;
use super::conflicts::partition_column;
use super::history::{self, Record};
use super::intent::Intent;
use super::ledger::{Known, Ledger, Upstream};
use super::listed::{TAG_LEN, folder_of, is_bad_list, partition_in, respelled, rewritten, versioned};
use super::log::Log;
use super::origins::Traced;
use super::parts::Parts;
use super::ranges::{Ranges, len_of};
use super::{Action, Addition, Append, MAX_MANIFEST, Original, Rewrite, Schema, Summary, Table};
use super::{bad_records_of, encoded, hex_digest, with_records};
use crate::error::Message;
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
pub struct Commit {
    /// Name and content of the intent, which must be stored first.
    pub intent: (String, Vec<u8>),
    /// The position of each new part in the job's manifest, and its name in the table.
    pub parts: Vec<(usize, String)>,
    /// Name and content of a part without rows, if the table would otherwise have no part.
    pub empty_part: Option<(String, Vec<u8>)>,
    /// Further new files. If there are any, the caller must write them outside of the table, and then call
    /// [`Commit::complete`].
    pub rewrites: Vec<Rewrite>,
    /// The new content of `_SUCCESS`.
    pub manifest: Vec<u8>,
    /// The table after the commit.
    pub table: Table,
}

impl Commit {
    /// Updates the manifest with the summary of each of the `rewrites`, in their order.
    ///
    /// # Errors
    /// Fails, with the reason, if the manifest becomes too large.
    pub fn complete(&mut self, summaries: &[PartSummary]) -> Result<(), String> {
        if self.rewrites.is_empty() {
            return Ok(());
        }

        let Table { manifest, log, .. } = &mut self.table;
        for (rewrite, summary) in self.rewrites.iter().zip(summaries) {
            let Ok(index) = manifest.parts.binary_search_by(|part| part.name.cmp(&rewrite.name)) else { continue };
            manifest.parts[index].summary = *summary;
            if let Some(record) = log.history.last_mut() {
                let removed_rows = rewrite.records.saturating_sub(summary.records);
                record.summary.removed_rows = record.summary.removed_rows.saturating_add(removed_rows);
            }
        }

        let totals = Manifest::new("", std::mem::take(&mut manifest.parts), BTreeMap::new(), 0);
        manifest.records = totals.records;
        manifest.bytes = totals.bytes;
        manifest.parts = totals.parts;

        self.manifest = bounded(encoded(manifest, log))?;
        self.table.digest = hex_digest(&self.manifest);
        Ok(())
    }
}

/// The next version of a table, while it is planned.
struct Draft<'d> {
    version: u64,
    tag: &'d str,
    schema: Arc<Schema>,
    ledger: Ledger,
    /// All parts of that version. Those that are rewritten have the summaries of their originals.
    parts: Vec<PartEntry>,
    rewrites: Vec<Rewrite>,
    /// The files that the commit adds to the table, without the job's list of bad records, and those that it removes.
    adds: Vec<String>,
    removes: Vec<String>,
}

impl Draft<'_> {
    fn add(&mut self, part: PartEntry, ranges: Ranges) {
        self.ledger.set_ranges(&part.name, ranges);
        self.adds.push(part.name.clone());
        self.parts.push(part);
    }

    fn remove(&mut self, name: &str) {
        self.ledger.forget_file(name);
        self.removes.push(name.into());
    }

    /// Plans the file `name`. Returns its ranges, which are those of its original without the `lost` batches.
    fn plan_rewrite(
        &mut self,
        original: Original,
        name: &str,
        ranges: Ranges,
        lost: BTreeSet<u64>,
        records: u64,
    ) -> Ranges {
        let kept = ranges.iter().filter(|(batch, _)| !lost.contains(batch)).collect();
        self.rewrites.push(Rewrite { original, name: name.into(), ranges, lost, records, schema: self.schema.clone() });
        kept
    }

    /// Replaces a part of the table with a copy that has the table's columns, and lacks the `lost` batches.
    fn rewrite_part(&mut self, part: &PartEntry, lost: BTreeSet<u64>) {
        let name = rewritten(&part.name, self.version, self.tag);
        let original = Original::InTable(part.name.clone());
        let ranges = self.ledger.ranges_of(part);
        let kept = self.plan_rewrite(original, &name, ranges, lost, part.summary.records);
        self.add(PartEntry { name, summary: part.summary }, kept);
        self.remove(&part.name);
    }

    /// Removes the bad records of the batches that are `lost`.
    fn cut_bad_lists(&mut self, is_lost: impl Fn(u64) -> bool) {
        let lists: Vec<String> = self.ledger.batches.keys().filter(|name| is_bad_list(name)).cloned().collect();
        for list in lists {
            let whole = || Ranges::whole(self.ledger.batch_of(&list), 1);
            let ranges = self.ledger.ranges.get(&list).cloned().unwrap_or_else(whole);
            let lost: BTreeSet<u64> = ranges.batches().filter(|batch| is_lost(*batch)).collect();
            if lost.is_empty() {
                continue;
            }

            if ranges.batches().any(|batch| !lost.contains(&batch)) {
                let name = rewritten(&list, self.version, self.tag);
                let records = ranges.total();
                let kept = self.plan_rewrite(Original::InTable(list.clone()), &name, ranges, lost, records);
                self.ledger.set_ranges(&name, kept);
                self.adds.push(name);
            }
            self.remove(&list);
        }
    }
}

impl Table {
    /// Plans the commit that creates the table's next version. Writes nothing.
    ///
    /// # Errors
    /// Fails, with the reason, if the addition does not match the table, or conflicts with a commit made since its job
    /// began.
    pub fn commit(&self, addition: &Addition<'_>) -> Result<Commit, Message> {
        let Addition { append, job, manifest: added, .. } = *addition;
        let version = self.log.version.saturating_add(1);
        let attempt = hex_digest(format!("{job} {}", self.digest).as_bytes());
        let tag = &attempt[..TAG_LEN];

        let mut ledger = append.revision.as_ref().unwrap_or(&self.log.ledger).clone();
        let mut traced = addition.trace(&self.log.ledger, version);
        let parts = self.sort_parts(addition, &traced, &mut ledger)?;
        let may_be_undone = self.log.history.iter().any(|record| !record.summary.mark.is_empty());
        if matches!(append.removal, Removal::Merged(_)) && (may_be_undone || !ledger.inputs.is_empty()) {
            trace_merged(&ledger, &parts, &mut traced);
        }

        let schema = Arc::new(self.next_schema(addition, &parts.taken)?);
        self.check_partition_types(append, &schema)?;
        let mut draft =
            Draft { version, tag, schema, ledger, parts: vec![], rewrites: vec![], adds: vec![], removes: vec![] };

        let mut record = record_of(addition, version, &parts);
        record.renamed = self.carry_over(&parts, &mut draft);
        if !record.renamed.is_empty() {
            record.tag = tag.into();
        }

        let moved = take_parts(addition, &parts, &traced, &mut draft);
        let empty_part = add_empty_part(&parts, &mut draft)?;
        draft.parts.sort_by(|a, b| a.name.cmp(&b.name));

        match (&append.removal, &parts.replacement) {
            (Removal::Everything, _) => draft.cut_bad_lists(|_| true),
            (Removal::Batches(lost) | Removal::Inputs(lost), _) => draft.cut_bad_lists(|batch| lost.contains(&batch)),
            (_, Some(replacement)) => draft.cut_bad_lists(|batch| replacement.rereads(batch)),
            _ => {}
        }

        let Draft { schema, mut ledger, parts: all_parts, rewrites, adds, removes, .. } = draft;
        record_inputs(&mut ledger, append, &traced, version);
        ledger.set_ranges(&bad_records_of(job), traced.bad_list.clone());
        if let Some(replacement) = &parts.replacement {
            replacement.settle(&mut ledger, &traced, &all_parts, &parts.lost);
        }
        if all_parts.len().max(ledger.inputs.len()) > MAX_ENTRIES {
            return Err(
                format!("it would have more than {MAX_ENTRIES} parts or recorded inputs; start a new table").into()
            );
        }

        let is_uniform = self.is_uniform() || addition.adds_rows();
        let forgotten_jobs = self.log.jobs.len().saturating_sub(KEPT_JOBS - 1);
        let mut jobs = self.log.jobs[forgotten_jobs..].to_vec();
        jobs.push(job.to_string());
        let log = Log {
            version,
            id: if self.log.id.is_empty() { attempt.clone() } else { self.log.id.clone() },
            schema: Schema::clone(&schema),
            jobs,
            ledger,
            history: history::extended(&self.log.history, record),
            revised_at: if append.revision.is_some() { version } else { self.log.revised_at },
            widened_at: if is_uniform { 0 } else { self.log.widened_at },
            is_uniform,
            recipe: if append.action() == Action::Compact { self.log.recipe } else { append.recipe },
        };

        let manifest = Manifest::new(&added.app, all_parts, added.counters.clone(), added.bad_records);
        let manifest = Manifest { job: Some(job.to_string()), ..manifest };
        let bytes = bounded(encoded(&manifest, &log))?;

        let adds_bad_list = added.bad_records > 0;
        let intent = Intent { base: self.digest.clone(), version, job: job.into(), adds, removes, adds_bad_list };
        let table = Self { digest: hex_digest(&bytes), manifest, log, outdated: BTreeSet::new() };
        Ok(Commit { intent: intent.stored(tag), parts: moved, empty_part, rewrites, manifest: bytes, table })
    }

    /// Puts what remains of the table's parts into the draft. Returns the parts that are rewritten with all their rows.
    fn carry_over(&self, parts: &Parts<'_>, draft: &mut Draft<'_>) -> Vec<String> {
        let has_new_columns = self.log.schema.outdates_parts(&draft.schema);
        let mut renamed = Vec::new();
        for part in &parts.kept {
            if has_new_columns || self.outdated.contains(&part.name) {
                draft.rewrite_part(part, BTreeSet::new());
                renamed.push(part.name.clone());
            } else {
                draft.parts.push(PartEntry::clone(part));
            }
        }

        for (part, lost) in &parts.cut {
            draft.rewrite_part(part, lost.clone());
        }
        for part in &parts.removed {
            draft.remove(&part.name);
        }
        renamed
    }

    fn next_schema(&self, addition: &Addition<'_>, taken: &[(usize, &PartEntry)]) -> Result<Schema, String> {
        match addition.append.removal {
            Removal::Everything => Ok(addition.schema.clone()),
            Removal::Merged(_) => Ok(self.log.schema.clone()),
            _ if taken.iter().all(|(_, part)| part.summary.records == 0) => Ok(self.log.schema.clone()),
            _ => self.log.schema.with(&addition.schema),
        }
    }

    /// A partition column keeps its type, because its values name folders.
    fn check_partition_types(&self, append: &Append, next: &Schema) -> Result<(), String> {
        if append.removal == Removal::Everything {
            return Ok(());
        }

        let widened = self.log.schema.widened_in(next)?;
        let Some(part) = with_records(&self.manifest.parts).next() else { return Ok(()) };
        for folder in partition_in(folder_of(&part.name)) {
            let folder = String::from_utf8_lossy(&folder);
            let name = partition_column(&folder);
            if folder.contains('=') && widened.iter().any(|column| column.path == name) {
                return Err(format!(
                    "its column {name} names its folders, and cannot get another type; convert that column"
                ));
            }
        }
        Ok(())
    }
}

/// Puts the job's parts into the draft. Returns those that need no rewriting, as in [`Commit::parts`].
fn take_parts(
    addition: &Addition<'_>,
    parts: &Parts<'_>,
    traced: &Traced<'_>,
    draft: &mut Draft<'_>,
) -> Vec<(usize, String)> {
    let example = draft.parts.first().map(|part| part.name.clone()).unwrap_or_default();
    // Another job may have changed the columns since this one began.
    let lacks_columns = addition.adds_rows() && addition.schema.outdates_parts(&draft.schema);

    let mut moved = Vec::new();
    for (index, part) in &parts.taken {
        let name = versioned(&respelled(&part.name, &example), draft.version, draft.tag);
        let ranges = traced.parts.get(part.name.as_str()).cloned().unwrap_or_default();
        if lacks_columns {
            draft.plan_rewrite(Original::OfJob(*index), &name, ranges.clone(), BTreeSet::new(), part.summary.records);
        } else {
            moved.push((*index, name.clone()));
        }
        draft.add(PartEntry { name, summary: part.summary }, ranges);
    }
    moved
}

/// Adds a part without rows if the draft has no part. Returns its name and content.
fn add_empty_part(parts: &Parts<'_>, draft: &mut Draft<'_>) -> Result<Option<(String, Vec<u8>)>, String> {
    let Some(example) = parts.removed.last() else { return Ok(None) };
    if !draft.parts.is_empty() {
        return Ok(None);
    }

    let mut name = part_name(0, None);
    let mut bytes = Vec::new();
    if let Some(format) = OutputFormat::of_part(&example.name) {
        name = format!("{name}.{}", format.name());
        bytes = draft.schema.file_without_rows(format)?;
    }

    let name = versioned(&name, draft.version, draft.tag);
    let summary = PartSummary { records: 0, bytes: bytes.len() as u64, crc32c: crc32c::crc32c(&bytes) };
    draft.add(PartEntry { name: name.clone(), summary }, Ranges::default());
    Ok(Some((name, bytes)))
}

/// Gives merged parts the ranges of their originals. The parts of each kind were merged in the order of their names.
fn trace_merged<'a>(ledger: &Ledger, parts: &Parts<'a>, traced: &mut Traced<'a>) {
    let originals: BTreeMap<&str, &PartEntry> = parts.removed.iter().map(|part| (part.name.as_str(), *part)).collect();
    let mut kinds: BTreeMap<_, Ranges> = BTreeMap::new();
    for (name, part) in originals {
        let ranges = kinds.entry(kind_of(name)).or_default();
        for (batch, len) in ledger.ranges_of(part).iter() {
            ranges.push(batch, len);
        }
    }

    let mut cursors: BTreeMap<_, _> = kinds.into_iter().map(|(kind, ranges)| (kind, ranges.cursor())).collect();
    for (_, part) in &parts.taken {
        if let Some(cursor) = cursors.get_mut(&kind_of(&part.name)) {
            traced.parts.insert(&part.name, cursor.take(len_of(part)));
        }
    }
}

fn record_inputs(ledger: &mut Ledger, append: &Append, traced: &Traced<'_>, version: u64) {
    if append.inputs.is_some() {
        ledger.home.clone_from(&append.home);
    }

    for ((name, stamp), batch) in append.inputs.iter().flatten().zip(traced.inputs.values()) {
        let digest = append.digests.get(name).copied();
        let content = append.contents.get(name).copied();
        ledger.inputs.insert(name.clone(), Known { stamp: stamp.clone(), digest, content, batch: *batch });
    }

    for (folder, id) in &append.upstreams {
        ledger.upstreams.insert(folder.clone(), Upstream { id: id.clone(), read_at: version });
    }
}

fn record_of(addition: &Addition<'_>, version: u64, parts: &Parts<'_>) -> Record {
    let append = addition.append;
    let mut record = Record {
        summary: Summary {
            version,
            action: append.action(),
            job: addition.job.into(),
            time_ms: append.time_ms,
            inputs: append.inputs.as_ref().map_or(0, BTreeMap::len),
            added_rows: parts.taken.iter().map(|(_, part)| part.summary.records).fold(0, u64::saturating_add),
            removed_rows: parts.removed.iter().map(|part| part.summary.records).fold(0, u64::saturating_add),
            mark: addition.manifest.mark.clone(),
        },
        removed: Vec::new(),
        removed_empty: Vec::new(),
        renamed: Vec::new(),
        tag: String::new(),
    };

    for part in parts.changed() {
        let names = if part.summary.records > 0 { &mut record.removed } else { &mut record.removed_empty };
        names.push(part.name.clone());
    }
    record
}

/// Passes the content of a manifest on, unless it is too large.
fn bounded(manifest: Vec<u8>) -> Result<Vec<u8>, String> {
    if manifest.len() as u64 > MAX_MANIFEST {
        return Err(format!("its {SUCCESS} would have more than {} MiB; start a new table", MAX_MANIFEST >> 20));
    }
    Ok(manifest)
}
