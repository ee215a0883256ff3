//! Refuses a rebuild that would lose rows for good, because their input files were deleted.

use std::collections::BTreeSet;

use super::renames::original_name;
use super::{Selection, prefixes};
use crate::error::{Advice, Message};
use crate::output::table::ledger::UNTRACED;

/// Number of the inputs that a rebuild leaves out, and that are looked up. Any further ones count as deleted.
const MAX_LOOKUPS: usize = 10_000;

impl Selection<'_> {
    /// Fails if the table has rows of an input that the rebuild does not read, and that no longer exists.
    pub(super) fn check_rebuild(&mut self) -> Result<(), Message> {
        self.follow_renames()?;

        let is_deleted = |name: &&str| self.is_in_place(name, &self.ledger.inputs[*name]) != Some(true);
        let deleted: Vec<&str> = self.unread_inputs().into_iter().filter(is_deleted).map(original_name).collect();
        let inputs = match deleted[..] {
            [] => return Ok(()),
            [name] => format!("its input {name}, which is gone"),
            [name, ..] => format!("{} inputs that are gone, such as {name}", deleted.len()),
        };
        Err(Message::advised(format!("the rebuild would lose the rows of {inputs}"), Advice::RestoreOrDropDeleted))
    }

    /// The inputs that [`Self::check_rebuild`] asks about.
    pub(super) fn left_out_of_rebuild(&self) -> impl Iterator<Item = &str> {
        self.unread_inputs().into_iter().take(MAX_LOOKUPS)
    }

    /// The recorded inputs whose rows a rebuild removes without permission, and does not write again.
    fn unread_inputs(&self) -> Vec<&str> {
        if !self.choices.rebuilds || self.choices.drops_deleted {
            return Vec::new();
        }

        let batches_with_rows = self.batches_that_may_have_rows();
        let mut unread = Vec::new();
        for (name, known, file) in self.side_by_side() {
            let (Some(known), None) = (known, file) else { continue };
            let has_rows = !known.is_empty() && batches_with_rows.contains(&known.batch);

            // A table that is read has its rows in other parts by now, or has removed them on purpose.
            let is_part = || prefixes(name).any(|folder| self.upstreams.contains_key(folder));
            if has_rows && !is_part() {
                unread.push(name);
            }
        }
        unread
    }

    pub(super) fn batches_that_may_have_rows(&self) -> BTreeSet<u64> {
        let mut batches = self.ledger.batches_with_rows(self.parts);
        if self.parts.iter().any(|part| part.summary.records > 0) {
            batches.insert(UNTRACED);
        }
        batches
    }
}
