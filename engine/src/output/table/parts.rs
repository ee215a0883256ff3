//! Decides which rows of a table a commit removes, and which parts of its job it takes.

use std::collections::{BTreeMap, BTreeSet};

use super::append::Removal;
use super::conflicts::{check_corrected, check_emptied, check_merged, check_new_partitions, check_skipped};
use super::ledger::Ledger;
use super::listed::{is_within, partition_in, partition_of};
use super::origins::Traced;
use super::replace::Replacement;
use super::{Action, Addition, Dropped, Table};
use crate::error::{Advice, Message};
use crate::output::commit::PartEntry;

/// The parts of a table and of a job, sorted by what a commit does with them.
#[derive(Default)]
pub(super) struct Parts<'p> {
    /// The parts that keep all of their rows.
    pub(super) kept: Vec<&'p PartEntry>,
    /// The parts that keep some rows, each with the batches that it loses.
    pub(super) cut: Vec<(&'p PartEntry, BTreeSet<u64>)>,
    pub(super) removed: Vec<&'p PartEntry>,
    /// The batches that lose rows.
    pub(super) lost: BTreeSet<u64>,
    /// The job's parts that the table takes, with their positions in the job's manifest.
    pub(super) taken: Vec<(usize, &'p PartEntry)>,
    /// Set if the job replaces partitions.
    pub(super) replacement: Option<Replacement<'p>>,
}

impl<'p> Parts<'p> {
    /// The parts that lose rows, or are removed.
    pub(super) fn changed(&self) -> Vec<&'p PartEntry> {
        self.removed.iter().copied().chain(self.cut.iter().map(|(part, _)| *part)).collect()
    }

    /// The parts that keep rows, each with a batch of these rows.
    pub(super) fn remaining(&self, ledger: &Ledger) -> Vec<(&'p PartEntry, u64)> {
        let nothing = BTreeSet::new();
        let kept = self.kept.iter().map(|part| (*part, &nothing));
        let cut = self.cut.iter().map(|(part, lost)| (*part, lost));

        let mut remaining = Vec::new();
        for (part, lost) in kept.chain(cut) {
            let ranges = ledger.ranges_of(part);
            remaining.extend(ranges.batches().filter(|batch| !lost.contains(batch)).map(|batch| (part, batch)));
        }
        remaining
    }

    /// Sorts parts by the rows that they lose.
    fn divide(&mut self, parts: &'p [PartEntry], ledger: &Ledger, loses: impl Fn(&PartEntry, u64) -> bool) {
        for part in parts {
            let mut batches: BTreeSet<u64> = ledger.ranges_of(part).batches().collect();
            let lost: BTreeSet<u64> = batches.extract_if(.., |batch| loses(part, *batch)).collect();
            self.lost.extend(&lost);

            let has_no_rows = lost.is_empty() && batches.is_empty();
            if has_no_rows && loses(part, ledger.batch_of(&part.name)) {
                self.removed.push(part);
            } else if lost.is_empty() {
                self.kept.push(part);
            } else if batches.is_empty() {
                self.removed.push(part);
            } else {
                self.cut.push((part, lost));
            }
        }
    }
}

impl Table {
    /// Decides which parts stay, go and come, and checks that this is allowed. Notes dropped partitions in `ledger`.
    pub(super) fn sort_parts<'p>(
        &'p self,
        addition: &'p Addition<'_>,
        traced: &Traced<'_>,
        ledger: &mut Ledger,
    ) -> Result<Parts<'p>, Message> {
        let Addition { append, manifest: added, .. } = *addition;
        let mut parts = Parts { taken: taken_parts(addition, ledger)?, ..Parts::default() };
        let taken: Vec<&PartEntry> = parts.taken.iter().map(|(_, part)| *part).collect();
        if !append.reads_nothing() && append.removal != Removal::Everything {
            self.check_layout(added)?;
        }

        let all = &self.manifest.parts;
        match &append.removal {
            Removal::Nothing if append.replaces_partitions => {
                let folders: BTreeSet<_> = taken.iter().map(|part| partition_of(&part.name)).collect();
                let written: BTreeSet<&str> = folders.iter().map(|folder| &**folder).collect();
                self.check_spelling(&written)?;
                self.check_removals(append, &written)?;

                let replacement = Replacement::new(append, ledger, traced, &taken);
                parts.divide(all, ledger, |part, batch| replacement.replaces(part, batch));
                parts.replacement = Some(replacement);
            }
            Removal::Nothing => parts.kept.extend(all),
            Removal::Everything => parts.removed.extend(all),
            Removal::Batches(batches) | Removal::Inputs(batches) => {
                parts.divide(all, ledger, |_, batch| batches.contains(&batch));
            }
            Removal::Merged(names) => {
                (parts.removed, parts.kept) = all.iter().partition(|part| names.contains(&part.name))
            }
            Removal::Partitions(folders) => {
                let folders: Vec<_> = folders.iter().map(|folder| partition_in(folder)).collect();
                let is_dropped = |part: &&PartEntry| {
                    let partition = partition_in(&partition_of(&part.name));
                    folders.iter().any(|folder| is_within(&partition, folder))
                };
                (parts.removed, parts.kept) = all.iter().partition(is_dropped);
                ledger.dropped.extend(parts.removed.iter().map(|part| partition_of(&part.name).into_owned()));
            }
        }

        let changed = parts.changed();
        self.check_conflicts(append, &changed)?;
        if let Some(replacement) = &parts.replacement {
            replacement.check(ledger, all)?;
            check_corrected(append, &parts.remaining(ledger))?;
        }
        match append.action() {
            Action::Compact => check_merged(&changed, &taken)?,
            Action::Redo | Action::Rebuild if append.dropped == Some(Dropped::Skip) => check_skipped(ledger, &changed)?,
            _ => {}
        }
        check_emptied(append, traced, &parts.lost)?;
        if append.needs_new_partitions {
            check_new_partitions(&parts.remaining(ledger), &taken)?;
        }

        // A table has a part without rows only while it has no others, so that readers find a file.
        let has_only_empty_parts = parts.kept.iter().all(|part| part.summary.records == 0);
        if has_only_empty_parts && !taken.is_empty() {
            parts.removed.append(&mut parts.kept);
        }
        if parts.kept.is_empty() && parts.cut.is_empty() && taken.is_empty() && !append.reads_nothing() {
            parts.taken.extend(added.parts.iter().enumerate().find(|(_, part)| part.summary.records == 0));
        }
        Ok(parts)
    }
}

/// The job's parts with rows, without those of dropped partitions that it skips.
fn taken_parts<'p>(addition: &'p Addition<'_>, ledger: &mut Ledger) -> Result<Vec<(usize, &'p PartEntry)>, Message> {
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

        match (dropped.get(&partition_in(&partition_of(&part.name))), append.dropped) {
            (Some(_), Some(Dropped::Skip)) => continue,
            // Other batches may still lack their rows of this partition after a redo.
            (Some(folder), Some(Dropped::Restore)) if rereads && action != Action::Redo => {
                ledger.dropped.remove(folder);
            }
            (Some(folder), None) if rereads => {
                return Err(Message::advised(
                    format!("its partition {folder} was dropped, but the job writes it again"),
                    Advice::SkipOrRestore,
                ));
            }
            _ => {}
        }
        taken.push((index, part));
    }
    Ok(taken)
}
