//! The record limit of `--limit` or `take`. Counts the records that each task took, so that later tasks can stop early.

use std::collections::BTreeMap;
use std::sync::Mutex;

use gristmill_engine::runner::{Attempt, Stage};
use gristmill_engine::sync::lock;

pub(crate) struct Limit {
    max_records: u64,
    /// The stage to which the limit applies.
    pub(crate) stage: Stage,
    /// By task number.
    progress: Mutex<BTreeMap<u32, Progress>>,
}

struct Progress {
    /// The records that the task has taken so far.
    taken: u64,
    has_ended: bool,
}

/// One task's share of a [`Limit`].
#[derive(Clone, Copy)]
pub(crate) struct Limited<'l> {
    limit: &'l Limit,
    task: u32,
    /// The number of records that the task needed when it started. `remaining` is how many it still needs.
    pub(crate) room: u64,
    pub(super) remaining: u64,
    /// Whether all earlier tasks had ended when this one started. Otherwise `room` is only an upper bound.
    pub(crate) is_exact: bool,
}

impl Limit {
    pub(crate) fn new(max_records: u64, stage: Stage) -> Self {
        Self { max_records, stage, progress: Mutex::default() }
    }

    pub(crate) fn of(&self, attempt: &Attempt<'_>) -> Option<Limited<'_>> {
        if attempt.stage != self.stage {
            return None;
        }

        let task = attempt.task;
        let mut room = self.max_records;
        let mut ended_tasks = 0;
        for (_, earlier) in lock(&self.progress).range(..task) {
            room = room.saturating_sub(earlier.taken);
            if earlier.has_ended {
                ended_tasks += 1;
            }
        }

        let is_exact = ended_tasks == task;
        Some(Limited { limit: self, task, room, remaining: room, is_exact })
    }
}

impl Limited<'_> {
    /// The whole limit, unless earlier tasks have already reached it. A result that is needed then does not depend on
    /// how far those tasks had come.
    pub(crate) fn all_or_nothing(self) -> Self {
        let room = if self.room == 0 { 0 } else { self.limit.max_records };
        Self { room, remaining: room, ..self }
    }

    pub(super) fn report_progress(&self) {
        self.report(Progress { taken: self.taken(), has_ended: false });
    }

    pub(super) fn report_end(&self) {
        self.report(Progress { taken: self.taken(), has_ended: true });
    }

    fn taken(&self) -> u64 {
        self.room.saturating_sub(self.remaining)
    }

    fn report(&self, progress: Progress) {
        lock(&self.limit.progress).insert(self.task, progress);
    }
}
