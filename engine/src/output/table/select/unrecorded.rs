//! Rows that a job without `--only-new` has written. Nobody knows which files they came from, so the user must say
//! whether a later job would add them again.

use super::Selection;
use crate::error::{Advice, Message};
use crate::output::table::ledger::{Known, UNTRACED};
use crate::output::table::listed::split_extension;
use crate::output::table::{Action, Summary, Table, with_records};

/// The files whose rows a table may have without a record of them.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Unrecorded {
    Nothing,
    /// Those of sources that it does not know. A job that reads other files [notes them](Selection::finish_unrecorded).
    NewSources,
    AnyFile,
}

impl Unrecorded {
    pub(super) fn of(table: &Table) -> Self {
        let has_rows = with_records(&table.manifest.parts).next().is_some();
        if !has_rows {
            return Self::Nothing;
        }

        let commits = table.log.history.iter().map(|record| &record.summary);
        let only_marks = |commit: &Summary| !commit.mark.is_empty() && commit.added_rows == 0;
        let is_care = |commit: &Summary| matches!(commit.action, Action::Compact | Action::Drop);
        let commits: Vec<_> = commits.filter(|commit| !is_care(commit) && !only_marks(commit)).collect();
        if !table.has_inputs() && commits.iter().all(|commit| commit.inputs == 0) {
            return Self::AnyFile;
        }
        let Some(latest) = commits.last() else { return Self::Nothing };

        // A job that replaces partitions records its own inputs, and says nothing about those of other partitions.
        let has_first_output = with_records(&table.manifest.parts).any(|part| !was_appended(&part.name));
        let was_only_replaced = commits.iter().all(|commit| commit.action == Action::Replace);
        if has_first_output && was_only_replaced && commits[0].version == 1 {
            return Self::AnyFile;
        }

        let adds_rows =
            matches!(latest.action, Action::Append | Action::Replace | Action::Redo) && latest.added_rows > 0;
        if adds_rows && latest.inputs == 0 { Self::NewSources } else { Self::Nothing }
    }
}

impl Selection<'_> {
    /// Settles whether the table already has the rows of the new files, as the user has chosen.
    pub(super) fn settle_unrecorded(&mut self) -> Result<(), Message> {
        if self.unrecorded == Unrecorded::Nothing || self.choices.already_added == Some(false) {
            return Ok(());
        }

        let mut unclear = Vec::new();
        for (name, known, file) in self.side_by_side() {
            let (None, Some(file)) = (known, file) else { continue };
            let has_known_source = self.source_of(name).is_some_and(|source| self.ledger.knows(source));
            if self.unrecorded == Unrecorded::NewSources && has_known_source {
                continue;
            }

            if self.choices.already_added.is_none() {
                return Err(Message::advised(
                    format!("it has rows whose inputs were not recorded, so it may already have those of {name}"),
                    Advice::SayIfAdded,
                ));
            }
            let known =
                Known { stamp: file.stamp.clone(), digest: file.digest, content: file.content, batch: UNTRACED };
            unclear.push((name.to_string(), known));
        }

        self.is_revised |= !unclear.is_empty();
        self.ledger.inputs.extend(unclear);
        Ok(())
    }
}

/// Whether a commit has added the rows of this part. Its name keeps that mark if it is rewritten.
fn was_appended(part: &str) -> bool {
    let (stem, _) = split_extension(part);
    stem.starts_with("part-v")
}
