//! The reasons for which a table refuses a commit: the job's parts do not fit it, or another job has committed something
//! that this one should have seen.

use std::collections::{BTreeMap, BTreeSet};

use percent_encoding::percent_decode_str;

use super::append::Removal;
use super::history::Record;
use super::ledger::Ledger;
use super::listed::{folder_of, partition_in, partition_of, version_of};
use super::origins::Traced;
use super::ranges::len_of;
use super::{Action, Append, Table, with_records};
use crate::error::{Advice, Message};
use crate::output::commit::{Manifest, PartEntry};
use crate::row::OutputFormat;

const CHANGED: &str = "another job has changed it meanwhile; run this job again";

impl Table {
    /// Rejects parts whose format or partition columns differ from the table's.
    pub(super) fn check_layout(&self, added: &Manifest) -> Result<(), String> {
        let layout = |manifest: &Manifest| {
            let name = &with_records(&manifest.parts).next()?.name;
            let format = OutputFormat::of_part(name).map_or("text", OutputFormat::name);
            let mut folders: Vec<_> = name.split('/').collect();
            folders.pop();
            let decoded = |folder| percent_decode_str(partition_column(folder)).decode_utf8_lossy();
            let columns: Vec<_> = folders.into_iter().map(decoded).collect();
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

    /// Rejects a job that would replace `year=2026`, and leave the same year in `year=2026.0`, or the reverse.
    pub(super) fn check_spelling(&self, written: &BTreeSet<&str>) -> Result<(), String> {
        let as_integers = |folder: &str| format!("{folder}/").replace(".0/", "/");
        let folders: BTreeSet<&str> = self.manifest.parts.iter().map(|part| folder_of(&part.name)).collect();
        let existing: BTreeMap<String, &str> = folders.iter().map(|folder| (as_integers(folder), *folder)).collect();

        for folder in written.difference(&folders) {
            if let Some(other) = existing.get(&as_integers(folder)) {
                return Err(format!("it has the partition {other}, but the job writes {folder}; convert that column"));
            }
        }
        Ok(())
    }

    /// Rejects a commit that would duplicate or drop rows that another job has committed meanwhile. It removes the
    /// parts in `removed`.
    pub(super) fn check_conflicts(&self, append: &Append, removed: &[&PartEntry]) -> Result<(), String> {
        let has_other_id = !append.table_id.is_empty() && append.table_id != self.log.id;
        let was_recreated = self.log.version < append.version || has_other_id;
        if append.revision.is_some() || append.recipe.is_some() || matches!(append.removal, Removal::Inputs(_)) {
            let is_unchanged = self.log.version == append.version && !was_recreated;
            return if is_unchanged { Ok(()) } else { Err(CHANGED.into()) };
        }

        if let Some(inputs) = &append.inputs {
            let ledger = &self.log.ledger;
            if let Some(input) = inputs.keys().find(|input| ledger.inputs.contains_key(*input)) {
                return Err(format!("another job has added {input} meanwhile; run this job again"));
            }

            // The other job may have had the same rows under other names.
            let is_read_meanwhile = |folder| ledger.upstreams.get(folder).is_some_and(|up| up.read_at > append.version);
            if was_recreated || self.log.revised_at > append.version || append.upstreams.keys().any(is_read_meanwhile) {
                return Err(CHANGED.into());
            }
        }

        // The job that is undone may have been running, and have completed its set.
        let is_undo = append.inputs.is_none() && matches!(append.removal, Removal::Batches(_));
        let is_later_mark =
            |record: &Record| record.summary.version > append.version && !record.summary.mark.is_empty();
        if is_undo && (was_recreated || self.log.history.iter().any(is_later_mark)) {
            return Err(CHANGED.into());
        }

        if let Removal::Merged(parts) = &append.removal {
            let are_all_there = removed.len() == parts.len() && !was_recreated;
            return if are_all_there { Ok(()) } else { Err(CHANGED.into()) };
        }

        let is_newer = |part: &&&PartEntry| was_recreated || version_of(&part.name) > Some(append.version);
        if let Some(part) = removed.iter().find(is_newer) {
            return Err(format!("another job has written to {} meanwhile; run this job again", folder_of(&part.name)));
        }
        Ok(())
    }

    /// Rejects a job that would bring back the rows of a partition that was emptied after the job had read it.
    pub(super) fn check_removals(&self, append: &Append, written: &BTreeSet<&str>) -> Result<(), String> {
        for record in &self.log.history {
            if record.summary.version <= append.version || record.summary.action == Action::Compact {
                continue;
            }
            if let Some(part) = record.removed.iter().find(|part| written.contains(&*partition_of(part))) {
                return Err(format!("another job has written to {} meanwhile; run this job again", folder_of(part)));
            }
        }
        Ok(())
    }
}

/// Rejects a job that replaces partitions with a changed file, and would keep earlier rows of that file's batch.
pub(super) fn check_corrected(append: &Append, remaining: &[(&PartEntry, u64)]) -> Result<(), Message> {
    for (part, batch) in remaining {
        if let Some(input) = append.corrected.get(batch) {
            let partition = partition_of(&part.name);
            return Err(Message::advised(
                format!("its input {input} has changed, and the job would keep earlier rows in {partition}"),
                Advice::RedoByAppend,
            ));
        }
    }
    Ok(())
}

/// Rejects a correction that only removes rows, because its file may have been truncated. `lost` are the batches that
/// lose rows.
pub(super) fn check_emptied(append: &Append, traced: &Traced<'_>, lost: &BTreeSet<u64>) -> Result<(), Message> {
    if append.allows_empty || append.corrected.is_empty() {
        return Ok(());
    }

    let with_rows: BTreeSet<u64> = traced.parts.values().flat_map(|ranges| ranges.batches()).collect();
    let inputs_with_rows = traced.inputs.iter().filter(|(_, batch)| with_rows.contains(*batch));
    let refilled: BTreeSet<&u64> = inputs_with_rows.filter_map(|(name, _)| append.earlier.get(*name)).collect();
    for (batch, input) in &append.corrected {
        if append.records(input) && lost.contains(batch) && !refilled.contains(batch) {
            return Err(Message::advised(
                format!("its input {input} had rows, and now gives none"),
                Advice::AllowEmpty,
            ));
        }
    }
    Ok(())
}

/// Rejects a job that has computed each partition as a whole, and would add to one that keeps other rows.
pub(super) fn check_new_partitions(remaining: &[(&PartEntry, u64)], taken: &[&PartEntry]) -> Result<(), Message> {
    let written: BTreeSet<_> = taken.iter().map(|part| partition_in(&partition_of(&part.name))).collect();
    for (part, _) in remaining {
        let partition = partition_of(&part.name);
        if written.contains(&partition_in(&partition)) {
            return Err(Message::advised(
                format!(
                    "its partition {partition} has rows of earlier runs, which the job's totals or distinct rows do not take \
                 into account"
                ),
                Advice::RebuildOrPerRun,
            ));
        }
    }
    Ok(())
}

/// Rejects a job that skips dropped partitions, and would thereby remove rows that have come after the drop.
pub(super) fn check_skipped(ledger: &Ledger, removed: &[&PartEntry]) -> Result<(), Message> {
    let dropped: BTreeSet<_> = ledger.dropped.iter().map(|folder| partition_in(folder)).collect();
    for part in removed.iter().filter(|part| part.summary.records > 0) {
        let partition = partition_of(&part.name);
        if dropped.contains(&partition_in(&partition)) {
            return Err(Message::advised(
                format!("its partition {partition} has got rows since it was dropped, which skipping it would remove"),
                Advice::DropOrRestore,
            ));
        }
    }
    Ok(())
}

/// Rejects merged parts that lack something of the parts that they replace.
pub(super) fn check_merged(removed: &[&PartEntry], merged: &[&PartEntry]) -> Result<(), String> {
    let totals = |parts: &[&PartEntry]| {
        let mut totals: BTreeMap<String, u64> = BTreeMap::new();
        for part in parts {
            let total = totals.entry(partition_of(&part.name).into()).or_default();
            *total = total.saturating_add(len_of(part));
        }
        totals
    };

    if totals(removed) != totals(merged) {
        return Err("its parts do not have the rows that its _SUCCESS records; restore them, or rebuild it".into());
    }
    Ok(())
}

/// The column that a folder of parts is named after.
pub(super) fn partition_column(folder: &str) -> &str {
    folder.split_once('=').map_or("key", |(column, _)| column)
}
