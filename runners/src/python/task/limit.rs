//! The record limit of `--limit` or `take`. Counts the records that each task took, so that later tasks can stop early.

use std::collections::BTreeMap;
use std::sync::Mutex;

use gristmill_engine::runner::{Attempt, Stage};
use gristmill_engine::sync::lock;

pub(crate) struct Limit {
    max_records: u64,
    /// The stage to which the limit applies.
    pub(crate) stage: Stage,
    /// By task number: the records taken so far, and whether the task has ended.
    taken: Mutex<BTreeMap<u32, (u64, bool)>>,
}

/// One task's share of a [`Limit`].
#[derive(Clone, Copy)]
pub(crate) struct Limited<'l> {
    limit: &'l Limit,
    task: u32,
    /// The number of records that the task needed when it started. `left` is how many it still needs.
    pub(crate) room: u64,
    pub(super) left: u64,
    /// Whether all earlier tasks had ended when this one started. Otherwise `room` is only an upper bound.
    pub(crate) is_exact: bool,
}

impl Limit {
    pub(crate) fn new(max_records: u64, stage: Stage) -> Self {
        Self { max_records, stage, taken: Mutex::default() }
    }

    pub(crate) fn of(&self, attempt: &Attempt<'_>) -> Option<Limited<'_>> {
        if attempt.stage != self.stage {
            return None;
        }

        let task = attempt.task;
        let taken = lock(&self.taken);
        let room = taken.range(..task).fold(self.max_records, |room, (_, (taken, _))| room.saturating_sub(*taken));
        let is_exact = taken.range(..task).filter(|(_, (_, has_ended))| *has_ended).count() == task as usize;
        Some(Limited { limit: self, task, room, left: room, is_exact })
    }
}

impl Limited<'_> {
    pub(super) fn report(&self, has_ended: bool) {
        lock(&self.limit.taken).insert(self.task, (self.room.saturating_sub(self.left), has_ended));
    }
}
