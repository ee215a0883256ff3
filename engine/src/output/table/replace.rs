//! Decides which rows a job with `--replace-partitions` replaces in the partitions that it writes.
//!
//! A file may have a late row for another day. So a job that reads recorded files again replaces only their rows, and
//! those that no recorded file has given. It is refused if that does not settle what its owner means.

use std::collections::{BTreeMap, BTreeSet};

use super::Append;
use super::ledger::{FIRST_NUMBERED, Ledger, PARTLY_READ, UNTRACED};
use super::listed::{partition_in, partition_of};
use super::origins::Traced;
use super::ranges::len_of;
use crate::error::{Advice, Message};
use crate::output::commit::PartEntry;

/// What a job writes to one partition.
#[derive(Default)]
struct Written {
    len: u64,
    /// Whether some of these rows may come from a file that the table has not had.
    has_new_input: bool,
}

pub(super) struct Replacement<'r> {
    append: &'r Append,
    written: BTreeMap<Vec<Vec<u8>>, Written>,
    /// The batches of the recorded files that the job reads.
    reread: BTreeSet<u64>,
    /// The batches of those that it does not read, each with the name of one of them.
    unread: BTreeMap<u64, String>,
}

impl<'r> Replacement<'r> {
    /// `taken` are the job's parts that the table takes.
    pub(super) fn new(append: &'r Append, ledger: &Ledger, traced: &Traced<'_>, taken: &[&PartEntry]) -> Self {
        let new_inputs = traced.inputs.iter().filter(|(name, _)| !append.earlier.contains_key(**name));
        let new_batches: BTreeSet<u64> = new_inputs.map(|(_, batch)| *batch).collect();

        let mut written: BTreeMap<_, Written> = BTreeMap::new();
        for part in taken {
            let partition = written.entry(partition_in(&partition_of(&part.name))).or_default();
            partition.len = partition.len.saturating_add(len_of(part));
            let mut batches = traced.parts.get(part.name.as_str()).into_iter().flat_map(|ranges| ranges.batches());
            partition.has_new_input |= batches.any(|batch| new_batches.contains(&batch));
        }

        // A job that reads no file of the table's sources means whole partitions.
        let reads_sources = append.inputs.is_some() || append.revision.is_some() || !append.earlier.is_empty();
        let mut unread = BTreeMap::new();
        for (name, known) in &ledger.inputs {
            if reads_sources && !append.earlier.contains_key(name) && known.stamp != PARTLY_READ {
                unread.entry(known.batch).or_insert_with(|| name.clone());
            }
        }

        let reread = append.reread.iter().chain(append.earlier.values()).copied().collect();
        Self { append, written, reread, unread }
    }

    /// Whether the job replaces the rows of a batch in this part.
    pub(super) fn replaces(&self, part: &PartEntry, batch: u64) -> bool {
        let is_of_other_input = batch != UNTRACED && self.unread.contains_key(&batch) && !self.reread.contains(&batch);
        !is_of_other_input && self.written.contains_key(&partition_in(&partition_of(&part.name)))
    }

    /// Rejects a job that could lose rows of files that it does not read, or double them.
    pub(super) fn check(&self, ledger: &Ledger, parts: &[PartEntry]) -> Result<(), Message> {
        let mut unclear_lens: BTreeMap<_, u64> = BTreeMap::new();
        for part in parts {
            let folder = partition_of(&part.name);
            let partition = partition_in(&folder);
            let Some(written) = self.written.get(&partition) else { continue };

            for (batch, len) in ledger.ranges_of(part).iter() {
                let Some(input) = self.unread_input(batch) else { continue };
                let is_allowed = if !self.replaces(part, batch) {
                    // The rows of a new file may be late ones, or may be meant to replace these.
                    self.append.inputs.is_some() && !written.has_new_input
                } else if batch >= FIRST_NUMBERED && self.unread.contains_key(&batch) {
                    false
                } else {
                    // Earlier releases did not record which of a night's files have rows here, and let a job replace
                    // them. That stays allowed unless it shrinks the partition.
                    let unclear_len = unclear_lens.entry(partition.clone()).or_default();
                    *unclear_len = unclear_len.saturating_add(len);
                    *unclear_len <= written.len
                };

                if !is_allowed {
                    return Err(self.refusal(&folder, input));
                }
            }
        }
        Ok(())
    }

    /// A file that the job does not read, and that may have given the rows of this batch.
    fn unread_input(&self, batch: u64) -> Option<&String> {
        match self.unread.get(&batch) {
            None if !self.reread.contains(&batch) => self.unread.get(&UNTRACED),
            input => input,
        }
    }

    fn refusal(&self, partition: &str, input: &str) -> Message {
        let way_out = match self.append.inputs {
            Some(_) => Message::from(Advice::ReadOrDrop),
            None => "read them too, or drop that partition first".into(),
        };
        let problem = format!(
            "the job would replace {partition}, but does not read the files that its rows came from, which were added \
             with {input}; "
        );
        Message::from(problem) + way_out
    }

    /// Updates the batches of the inputs after the commit. `parts` are all that the table then has, and `lost` are the
    /// batches that have lost rows.
    pub(super) fn settle(&self, ledger: &mut Ledger, traced: &Traced<'_>, parts: &[PartEntry], lost: &BTreeSet<u64>) {
        if self.append.inputs.is_none() {
            // Nobody knows which of the new rows stand for those of an input.
            for known in ledger.inputs.values_mut().filter(|known| lost.contains(&known.batch)) {
                known.batch = UNTRACED;
            }
            return;
        }

        let with_rows = ledger.batches_with_rows(parts);
        let recorded = ledger.traced_batches();
        let is_untraced =
            |batch: &u64| *batch == UNTRACED || !(recorded.contains(batch) || self.reread.contains(batch));
        let has_untraced_rows = with_rows.iter().any(is_untraced);

        // An input keeps its earlier rows in the partitions that the job has not written.
        let mut joins = Vec::new();
        for (name, earlier) in &self.append.earlier {
            let Some(known) = ledger.inputs.get_mut(name) else { continue };
            if *earlier == UNTRACED && has_untraced_rows {
                known.batch = UNTRACED;
            } else if *earlier != UNTRACED && (with_rows.contains(earlier) || self.unread.contains_key(earlier)) {
                joins.push(BTreeSet::from([*earlier, known.batch]));
            }
        }

        // A table that the job follows has merged these inputs, so any of the job's inputs may have their rows.
        let offered: BTreeSet<u64> = self.append.earlier.values().copied().collect();
        let mut merged: BTreeSet<u64> = self.reread.difference(&offered).copied().collect();
        merged.retain(|batch| with_rows.contains(batch));
        if !merged.is_empty() {
            merged.extend(traced.inputs.values());
            joins.push(merged);
        }
        ledger.join(&joins, parts);
    }

    /// Whether the job reads all inputs of this batch, and so lists their bad records again.
    pub(super) fn rereads(&self, batch: u64) -> bool {
        self.append.inputs.is_some() && self.reread.contains(&batch) && !self.unread.contains_key(&batch)
    }
}
