//! Tracks which precautions (slower but safer ways to run a task) a pass needs. They cost time, so a precaution is
//! enabled only after a task has failed without it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;

use gristmill_engine::runner::{Attempt, Stage};
use gristmill_engine::sync::lock;

use crate::python::interpreter::reports::Precaution;

/// A task's stage, its number, and the start offset of its input.
type TaskKey = (Stage, u32, u64);

fn key_of(attempt: &Attempt<'_>) -> TaskKey {
    (attempt.stage, attempt.task, attempt.split.map_or(0, |split| split.start))
}

#[derive(Default)]
pub(crate) struct Precautions {
    taken: Mutex<BTreeSet<Precaution>>,
    /// The tasks whose last attempt failed for lack of a precaution, with that precaution.
    lacked: Mutex<BTreeMap<TaskKey, Precaution>>,
}

impl Precautions {
    /// Returns the precautions that are currently enabled, for a new attempt.
    pub(crate) fn guard(&self, attempt: &Attempt<'_>, may_need_actors: bool) -> Guard<'_> {
        Guard { precautions: self, task: key_of(attempt), taken: lock(&self.taken).clone(), may_need_actors }
    }

    /// See [`Runner::precaution`](gristmill_engine::runner::Runner::precaution).
    pub(crate) fn after(&self, attempt: &Attempt<'_>) -> Option<&'static str> {
        Some(match lock(&self.lacked).remove(&key_of(attempt))? {
            Precaution::NoHelpers => "without helpers",
            Precaution::Actors => "in interpreters of their own",
            Precaution::Claims => "from the checkpoint",
        })
    }
}

/// The precautions of one attempt.
pub(crate) struct Guard<'g> {
    precautions: &'g Precautions,
    task: TaskKey,
    taken: BTreeSet<Precaution>,
    may_need_actors: bool,
}

impl Guard<'_> {
    pub(crate) fn has(&self, precaution: Precaution) -> bool {
        self.taken.contains(&precaution)
    }

    /// Enables a precaution so that the task restarts with it. Returns `false` if this attempt had it already.
    pub(super) fn take(&self, precaution: Precaution) -> bool {
        if self.has(precaution) {
            return false;
        }

        lock(&self.precautions.taken).insert(precaution);
        lock(&self.precautions.lacked).insert(self.task, precaution);
        true
    }

    pub(super) fn after_crash(&self) {
        if self.may_need_actors {
            self.take(Precaution::Actors);
        }
    }
}
