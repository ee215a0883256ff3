//! What the leader knows about a running attempt.

use std::time::Duration;

use gristmill_engine::stats::functions::Figures;
use gristmill_proto::internal::v1 as wire;

use crate::control::ids::{Stage, TaskId};

/// An attempt on a worker.
#[derive(Clone, Debug)]
pub(crate) struct RunningAttempt {
    pub(crate) task: TaskId,
    pub(crate) epoch: u32,
    pub(crate) worker: u64,
    pub(crate) since: Duration,
    pub(crate) progress_ppm: u32,
    /// For a reduce: whether it has fetched all segments.
    pub(crate) fetched: bool,
    /// Whether the worker has reported that the attempt ended. The state has not yet accepted or rejected that report.
    pub(crate) reported: bool,
    /// Whether it is a reducer that started before all maps were done.
    pub(crate) early: bool,
    /// When it was assigned, by the clock of the leader that assigned it, in milliseconds since 1970; 0: unknown.
    pub(crate) given_ms: u64,
    /// Whether it was assigned while another attempt of the task was running.
    pub(crate) backup: bool,
    /// This attempt's share of its job's `concurrency`; 0 if it needs none.
    pub(crate) share: u32,
    /// Values of the app's counters so far.
    pub(crate) counters: Vec<wire::Counter>,
    /// For a map: the part of its input with which its code has finished, if the code says so.
    pub(crate) processed_ppm: Option<u32>,
    /// What the functions of a Dataset have done so far.
    pub(crate) functions: Figures,
}

impl RunningAttempt {
    /// A new attempt, with no progress reported yet.
    pub(crate) fn new(task: TaskId, epoch: u32, worker: u64, since: Duration, given_ms: u64) -> Self {
        Self {
            task,
            epoch,
            worker,
            since,
            given_ms,
            progress_ppm: 0,
            fetched: false,
            reported: false,
            early: false,
            backup: false,
            share: 0,
            counters: Vec::new(),
            processed_ppm: None,
            functions: Figures::default(),
        }
    }

    /// Whether it is a reducer that still needs segments.
    pub(crate) fn is_fetching(&self) -> bool {
        self.task.stage == Stage::Reduce && !self.fetched && !self.reported
    }
}
