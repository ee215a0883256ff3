//! Messages that interpreters send besides their output: the functions of a file, notes, warnings and failures.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Mutex;

use gristmill_engine::error::{Advice, Message, Place};
use gristmill_engine::job::Observer;
use gristmill_engine::runner::{Counters, Failed};
use gristmill_engine::stats::counters;
use gristmill_engine::steps::Graph;
use gristmill_engine::sync::lock;
use serde::{Deserialize, Serialize};

use super::opened::{self, OpenedLog};
use crate::python::plan::Plan;
use crate::trial::Function;

/// The definitions in a job's file. An interpreter reports them after loading the file.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Defined {
    /// The file's steps, not validated yet.
    pub(crate) graph: Option<Graph>,
    /// Whether the file takes Arrow batches.
    pub(crate) arrow: bool,
    /// The fields that a job file's map functions provably read, by `function_name`.
    pub(crate) reads: BTreeMap<String, Vec<String>>,
    /// For a checkpoint, a digest of each function. The key is `STEP/SOURCE` for the map function of a source, or
    /// `STEP/reduce`.
    pub(crate) fingerprints: BTreeMap<String, String>,
    /// For a checkpoint, a digest of each dependency of the functions, keyed by the name that the user sees.
    pub(crate) dependencies: BTreeMap<String, String>,
    /// For a checkpoint, the new content of the [`OpenedLog`].
    pub(crate) opened: String,
    /// For a check, the file's functions.
    pub(crate) functions: Vec<Function>,
}

impl Defined {
    pub(crate) fn of_plan(Plan { graph, fingerprints, dependencies, .. }: Plan) -> Self {
        Self { graph: Some(graph), fingerprints, dependencies, ..Self::default() }
    }
}

/// The notes that a job's tasks have issued on this machine, kept to suppress duplicates.
#[derive(Default)]
pub(crate) struct Notes {
    issued: Mutex<BTreeSet<String>>,
    /// Gets the notes that are lines for it, if a job file has a checkpoint.
    pub(super) opened: Option<OpenedLog>,
}

impl Notes {
    pub(super) fn new(opened: Option<OpenedLog>) -> Self {
        Self { issued: Mutex::default(), opened }
    }

    /// Forwards a note to the observer, unless it is a duplicate.
    pub(crate) fn add(&self, note: &str, observer: &dyn Observer) {
        if let Some(log) = &self.opened
            && let Some(line) = note.strip_prefix(opened::MARK)
        {
            return log.append(line, observer);
        }

        let is_new = lock(&self.issued).insert(note.into());
        if is_new {
            observer.note(note);
        }
    }

    /// Like [`Notes::add`], for a warning. `warning` is a line of text followed by JSON data.
    pub(crate) fn add_warning(&self, warning: &str, observer: &dyn Observer) {
        let Some((text, data)) = warning.split_once('\n') else { return };
        let is_new = lock(&self.issued).insert(warning.into());
        if is_new {
            observer.warning(text, data);
        }
    }
}

/// A slower but safer way to run a task, which few jobs need.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Precaution {
    /// Use no helpers, because a function would return different results in a helper.
    NoHelpers,
    /// Run all functions that have options in actors. The task then survives a crash, and sees a call's results only
    /// after the call has succeeded.
    Actors,
    /// On a cluster, claim each saved call before it is used, and not only at the end of the task.
    Claims,
}

/// A failure that the code reported.
pub(crate) struct ReportedFailure {
    pub(crate) what: Message,
    /// The lines of the traceback.
    pub(crate) words: Vec<String>,
    /// Bytes of input processed before the failure.
    pub(crate) done: u64,
    /// The serialized exception, which the Python program that started the job raises again.
    pub(crate) exception: Option<String>,
    /// The precaution that would have avoided the failure.
    pub(crate) precaution: Option<Precaution>,
}

/// `Failure` in python/gristmill/_script/failures.py.
#[derive(Default, Deserialize)]
struct SentFailure {
    what: String,
    /// Only in a failure of this program that an interpreter hands back.
    #[serde(default)]
    advice: Vec<(Advice, Range<usize>)>,
    #[serde(default)]
    place: Place,
    words: Vec<String>,
    done: u64,
    exception: Option<String>,
    precaution: Option<Precaution>,
}

impl ReportedFailure {
    pub(crate) fn of(payload: &[u8]) -> Self {
        let sent = serde_json::from_slice(payload).unwrap_or_else(|e| SentFailure {
            what: format!("it failed, and its error message is invalid: {e}"),
            ..SentFailure::default()
        });
        let SentFailure { what, advice, place, words, done, exception, precaution } = sent;
        Self { what: Message::with_advice(what, advice).at(place), words, done, exception, precaution }
    }
}

pub(crate) fn failed(what: impl Into<Message>) -> Failed {
    Failed { what: what.into(), words: Vec::new() }
}

/// Counters and messages from a helper or an actor, to be passed to the task that it works for.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Reported {
    pub(crate) counters: Counters,
    pub(crate) notes: Vec<String>,
    pub(crate) warnings: Vec<String>,
    pub(crate) lines: Vec<String>,
}

impl Reported {
    pub(crate) fn add(&mut self, other: Self) {
        for (name, n) in other.counters {
            counters::add(&mut self.counters, name, n);
        }
        self.notes.extend(other.notes);
        self.warnings.extend(other.warnings);
        self.lines.extend(other.lines);
    }

    /// Forwards everything but the counters: notes and warnings to the job's observer, and lines to the observer of task `name`.
    pub(crate) fn forward(&self, notes: &Notes, job_observer: &dyn Observer, task_observer: &dyn Observer, name: &str) {
        for note in &self.notes {
            notes.add(note, job_observer);
        }
        for warning in &self.warnings {
            notes.add_warning(warning, job_observer);
        }
        for line in &self.lines {
            task_observer.log(name, line);
        }
    }
}
