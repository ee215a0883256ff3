//! The record limit of `--limit` or `take`. Counts the records that each task took, so that later tasks can stop early.
//!
//! A task whose calls may cost money makes none before it knows how many records it needs. On one machine it waits for
//! its turn. On a cluster such tasks run one at a time, and leave their counts in the store.

use std::collections::BTreeMap;
use std::sync::Mutex;

use gristmill_engine::job::Observer;
use gristmill_engine::mem::digest::Digest;
use gristmill_engine::runner::{Attempt, Stage};
use gristmill_engine::sync::lock;

use crate::python::plan::Take;

pub(crate) struct Limit {
    max_records: u64,
    /// The stage to which the limit applies.
    pub(crate) stage: Stage,
    /// See [`Take`] for these two.
    is_branch: bool,
    notes: Option<String>,
    /// By task number.
    progress: Mutex<BTreeMap<u32, Progress>>,
}

#[derive(Default)]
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
    /// See [`Attempt::job`].
    job: &'l str,
    observer: &'l dyn Observer,
    /// The number of records that the task needed when it started. `remaining` is how many it still needs.
    pub(crate) room: u64,
    pub(super) remaining: u64,
    /// Whether all earlier tasks had ended when this one started. Otherwise `room` is only an upper bound.
    pub(crate) is_exact: bool,
}

impl Limit {
    pub(crate) fn new(max_records: u64, stage: Stage) -> Self {
        Self { max_records, stage, is_branch: false, notes: None, progress: Mutex::default() }
    }

    pub(crate) fn of_plan(take: Take) -> Self {
        let Take { max_records, stage, is_branch, notes } = take;
        Self { is_branch, notes, ..Self::new(max_records, stage) }
    }

    pub(crate) fn of<'l>(&'l self, attempt: &Attempt<'l>) -> Option<Limited<'l>> {
        if attempt.stage != self.stage {
            return None;
        }

        let Attempt { task, job, observer, .. } = *attempt;
        lock(&self.progress).entry(task).or_default();
        self.read_notes(attempt);

        let Earlier { room, ended, .. } = self.earlier_than(task);
        let is_exact = ended == task && !self.is_branch;
        Some(Limited { limit: self, task, job, observer, room, remaining: room, is_exact })
    }

    fn earlier_than(&self, task: u32) -> Earlier {
        let mut earlier = Earlier { room: self.max_records, started: 0, ended: 0 };
        for (_, progress) in lock(&self.progress).range(..task) {
            earlier.room = earlier.room.saturating_sub(progress.taken);
            earlier.started += 1;
            if progress.has_ended {
                earlier.ended += 1;
            }
        }
        earlier
    }

    /// How the names of a job's notes begin. Each goes on with a task's number and its count, as in `3-100`.
    fn prefix_of_notes(&self, job: &str) -> Option<String> {
        let folder = self.notes.as_ref()?;
        Some(format!("{folder}{}/", Digest::of(job.as_bytes())))
    }

    /// Adopts the counts that other workers have left. Without them, the task only takes more records than it needs.
    fn read_notes(&self, attempt: &Attempt<'_>) -> Option<()> {
        let prefix = self.prefix_of_notes(attempt.job)?;
        let names = attempt.observer.checkpoint_store()?.list(&prefix).ok()?;

        // A task that has run twice may have two notes. The lower count is the safe one.
        let mut counts = BTreeMap::new();
        for name in names {
            let (task, taken) = name.strip_prefix(&prefix)?.split_once('-')?;
            let task: u32 = task.parse().ok()?;
            let taken: u64 = taken.parse().ok()?;
            let count = counts.entry(task).or_insert(taken);
            *count = taken.min(*count);
        }

        let mut progress = lock(&self.progress);
        for (task, taken) in counts {
            progress.insert(task, Progress { taken, has_ended: true });
        }
        Some(())
    }
}

/// The state of the tasks before one.
struct Earlier {
    /// The records that they have left for it so far.
    room: u64,
    started: u32,
    ended: u32,
}

impl Limited<'_> {
    /// The whole limit, unless earlier tasks have already reached it. A result that is needed then does not depend on
    /// how far those tasks had come.
    pub(crate) fn all_or_nothing(self) -> Self {
        let room = if self.room == 0 { 0 } else { self.limit.max_records };
        Self { room, remaining: room, ..self }
    }

    /// Returns `false` while an earlier task may still take records that this one would compute in vain. Otherwise
    /// lowers `remaining` by what those tasks have taken.
    ///
    /// It never waits for a task that has not started, which might need this one's thread, or for one of a cluster.
    pub(super) fn take_turn(&mut self) -> bool {
        let Earlier { room, started, ended } = self.limit.earlier_than(self.task);
        let taken = self.taken();
        let is_local = self.job.is_empty();
        if is_local && room > taken && ended < started {
            return false;
        }

        self.room = room.clamp(taken, self.room);
        self.remaining = self.room - taken;
        true
    }

    pub(super) fn report_progress(&self) {
        self.report(Progress { taken: self.taken(), has_ended: false });
    }

    pub(super) fn report_end(&self) {
        let taken = self.taken();
        self.report(Progress { taken, has_ended: true });

        if taken > 0
            && let Some(prefix) = self.limit.prefix_of_notes(self.job)
            && let Some(store) = self.observer.checkpoint_store()
        {
            // Without the note, later tasks only take more records than they need.
            let _ = store.create(&format!("{prefix}{}-{taken}", self.task), Vec::new());
        }
    }

    fn taken(&self) -> u64 {
        self.room.saturating_sub(self.remaining)
    }

    fn report(&self, progress: Progress) {
        lock(&self.limit.progress).insert(self.task, progress);
    }
}
