//! Closes instances on a worker. A worker does not know when a pass is over, and may be lost once a task is reported as
//! done. So a task ends only after all instances that may hold its records are closed, and fails if one could not be.
//! Later records go to new instances.
//!
//! Time is divided into rounds: a task that has had its last result ends the current round, and an instance that was
//! built in an earlier round takes no more calls.

use std::collections::BTreeMap;

/// How far the instances that a task has used are closed.
pub(crate) enum Closed {
    Yes,
    NotYet,
    /// Holds the payload of the failure.
    Failed(Vec<u8>),
}

/// The instances of one function, and the rounds.
#[derive(Default)]
pub(super) struct Closing {
    round: u64,
    /// The round in which each open instance was built, by actor number.
    open: BTreeMap<usize, u64>,
    /// Number of instances that have ended without being closed, and the error of the last.
    failures: u64,
    failure: Option<Vec<u8>>,
}

/// A task's use of the instances of one function.
pub(super) struct Use {
    /// The number of failures before the task's first item.
    earlier_failures: u64,
    /// The round that the task has ended.
    last_round: Option<u64>,
}

impl Closing {
    pub(super) fn open(&mut self, actor: usize) {
        self.open.insert(actor, self.round);
    }

    /// Whether a task waits for this actor's instance to be closed.
    pub(super) fn is_due(&self, actor: usize) -> bool {
        self.open.get(&actor).is_some_and(|round| *round < self.round)
    }

    /// Records the end of an actor's instance. `failure` is set if records may have been lost with it.
    pub(super) fn end(&mut self, actor: usize, failure: Option<Vec<u8>>) {
        self.open.remove(&actor);
        if failure.is_some() {
            self.failures += 1;
            self.failure = failure;
        }
    }

    pub(super) fn begin_use(&self) -> Use {
        Use { earlier_failures: self.failures, last_round: None }
    }

    /// Makes all open instances due, unless this task has already done so.
    pub(super) fn end_use(&mut self, used: &mut Use) {
        if used.last_round.is_none() {
            used.last_round = Some(self.round);
            self.round += 1;
        }
    }

    /// Whether all instances that a task may have used have ended.
    pub(super) fn has_ended(&self, used: &Use) -> bool {
        used.last_round.is_some_and(|last| self.open.values().all(|round| *round > last))
    }

    /// The error of an instance that may have held the task's records.
    pub(super) fn failure(&self, used: &Use) -> Option<Vec<u8>> {
        if self.failures > used.earlier_failures { self.failure.clone() } else { None }
    }
}
