//! Connects an attempt to the saved calls of its job's checkpoint.

use std::path::PathBuf;
use std::sync::Arc;

use gristmill_engine::job::{Journal, Observer};
use gristmill_engine::runner::{Attempt, Counters};
use gristmill_engine::stats::counters;
use gristmill_engine::steps::Pass;

use super::error::Error;
use crate::python::frame::{Frame, Up};
use crate::python::interpreter::file;
use crate::python::plan::{Plan, Saving, function_name};
use crate::python::saved::library::Library;
use crate::python::saved::loans::{Borrower, Loans};
use crate::python::saved::log::short_digest;
use crate::python::saved::shelf::Shelf;

/// How the counters of a function's calls begin, as in `_calls/tables.py`. The function's name follows a colon.
const MADE: &str = "gristmill calls made";
const REUSED: &str = "gristmill calls reused";
/// How the reason begins for which a Dataset has skipped a record, if a call has failed. See `_calls/attempts.py`.
const BY_FUNCTION: &str = "a function failed: ";
/// The exceptions that Python raises for a malformed record.
const RECORD_ERRORS: [&str; 12] = [
    "AssertionError",
    "AttributeError",
    "IndexError",
    "InvalidOperation",
    "JSONDecodeError",
    "KeyError",
    "OverflowError",
    "TypeError",
    "UnicodeDecodeError",
    "UnicodeEncodeError",
    "ValueError",
    "ZeroDivisionError",
];

/// An attempt of a Dataset.
pub(crate) struct Task<'t> {
    pub(crate) file: &'t file::File,
    pub(crate) plan: &'t Plan,
    pub(crate) pass: &'t Pass,
    pub(crate) attempt: &'t Attempt<'t>,
    /// See [`Borrower::claims_at_once`].
    pub(crate) claims_at_once: bool,
    /// Whether a local checkpoint saves the task's output too.
    pub(crate) saves_output: bool,
}

fn local_shelf(file: &file::File) -> Option<Shelf> {
    let saving = file.flags.plan.as_ref()?.saving.as_ref()?;
    saving.folder.clone().map(Shelf::Folder)
}

/// Whether the next run tries a record again that was skipped for this reason.
///
/// A job file saves no calls, so it repeats the record's whole task. It spares those whose records were only malformed.
pub(crate) fn is_retried(plan: Option<&Plan>, reason: &str) -> bool {
    if let Some(plan) = plan {
        let retries_failed = plan.saving.as_ref().is_some_and(|saving| saving.retries_failed);
        return retries_failed && reason.starts_with(BY_FUNCTION);
    }

    // The reason has the form "module.Class: message (file, line N)", where the module and the message are optional.
    let is_exception = reason.ends_with(')') && reason.contains(", line ");
    let qualified_name = reason.split([':', ' ']).next().unwrap_or_default();
    let class = qualified_name.rsplit('.').next().unwrap_or_default();
    is_exception && !RECORD_ERRORS.contains(&class)
}

/// Sorts the calls that a local job has made so far, so that the next job can start at once.
pub(crate) fn tidy(file: &file::File, observer: &dyn Observer) {
    let Some((library, shelf)) = file.library.get().zip(local_shelf(file)) else { return };
    if let Err(e) = library.pack_own_logs(&shelf) {
        observer.note(&format!("the calls are saved, but the next job will have to sort them: {e}"));
    }
}

impl Task<'_> {
    /// Includes the start offset, because all slices of a compressed file have the same task number.
    fn name(&self) -> String {
        let start = self.attempt.split.map_or(0, |split| split.start);
        format!("{}/{}-{start}", function_name(Some(self.pass), self.attempt.stage), self.attempt.task)
    }

    /// The file that lists the calls behind the task's saved output.
    fn list(&self) -> Option<PathBuf> {
        let checkpoint = self.file.flags.checkpoint.as_ref()?;
        Some(checkpoint.join("_lists").join(self.name().replace('/', "-")))
    }

    fn shelf(&self) -> Option<Shelf> {
        let Some(store) = self.attempt.observer.checkpoint_store() else { return local_shelf(self.file) };
        let loaded = self.file.interpreters.loaded.get()?;
        Some(Shelf::Store(store, loaded.place.files.path().into()))
    }

    /// Returns `None` if the job saves no calls.
    fn loans(&self) -> Option<Loans> {
        let Saving { run, imports, .. } = self.plan.saving.as_ref()?;
        let shelf = self.shelf()?;
        let library = self.file.library.get_or_init(|| Arc::new(Library::new(&shelf, *run, imports.clone())));
        let borrower = Borrower {
            task: short_digest(self.name().as_bytes()),
            number: self.attempt.task,
            attempt: self.attempt.id,
            journal: self.attempt.observer.journal(),
            claims_at_once: self.claims_at_once,
            list: if self.saves_output { self.list() } else { None },
        };
        Some(Loans::new(library.clone(), shelf, borrower))
    }

    /// Returns `None` if the job saves no calls.
    pub(crate) fn entries(&self) -> Option<Entries> {
        self.loans().map(|loans| Entries { loans, journal: self.attempt.observer.journal() })
    }

    /// Takes the calls behind the task's saved output, and counts them as reused. Returns `false` if the task has to run
    /// instead.
    pub(crate) fn take_calls_of_output(&self, counters: &mut Counters) -> bool {
        // After an error the task runs, and reports the error if it meets it again.
        if let Some((loans, list)) = self.loans().zip(self.list())
            && !loans.take_listed(&list).unwrap_or(false)
        {
            return false;
        }

        for (name, count) in std::mem::take(counters) {
            let function = name.strip_prefix(MADE).and_then(|rest| rest.split_once(':'));
            let name = match function {
                Some((_, function)) => format!("{REUSED}:{function}"),
                None => name,
            };
            counters::add(counters, name, count);
        }
        true
    }
}

/// The saved calls of one attempt. The attempt's actors add to them too.
pub(crate) struct Entries {
    loans: Loans,
    journal: Option<Arc<dyn Journal>>,
}

impl Entries {
    /// Answers a `Tables` or `Take` frame.
    pub(super) fn answer(&self, frame: &Frame<'_>) -> Result<Vec<u8>, Error> {
        let answer = match frame.kind {
            Up::Tables => self.loans.tables(frame.payload),
            _ => self.loans.take(frame.payload),
        };
        answer.map_err(Error::ReadCheckpoint)
    }

    pub(super) fn keep(&self) -> Result<bool, Error> {
        self.loans.keep().map_err(Error::WriteCheckpoint)
    }

    /// See [`Journal::hurry`].
    pub(super) fn hurry(&self) {
        if let Some(journal) = &self.journal {
            journal.hurry();
        }
    }

    pub(super) fn give_back(&self) {
        self.loans.give_back();
    }

    pub(super) fn take_notes(&self) -> Vec<String> {
        self.loans.library().take_notes()
    }
}

/// Saves the calls in the payload of an [`Up::Save`], if the task has a checkpoint.
pub(super) fn save(entries: Option<&Entries>, payload: &[u8]) -> Result<(), Error> {
    let (_call, calls) = payload.split_first_chunk::<8>().ok_or(Error::InvalidFrame)?;
    match entries {
        Some(entries) => entries.loans.save(calls).map_err(Error::WriteCheckpoint),
        None => Ok(()),
    }
}
