//! What the leader knows about a running attempt.

use std::time::Duration;

use gristmill_engine::stats::functions::Figures;
use gristmill_proto::internal::v1 as wire;

use super::time_left::{Forecast, Pace, RunningTask};
use crate::control::ids::{Stage, TaskId};
use crate::control::limits::{FETCHED_PPM, MAPPED_PPM, REDUCED_PPM};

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
    /// Whether an earlier leader assigned it, so that it began before `since`.
    pub(crate) adopted: bool,
    /// When it was assigned, by the clock of the leader that assigned it, in milliseconds since 1970; 0: unknown.
    pub(crate) given_ms: u64,
    /// Whether it was assigned while another attempt of the task was running.
    pub(crate) backup: bool,
    /// This attempt's share of its job's `concurrency`; 0 if it needs none.
    pub(crate) share: u32,
    /// Values of the app's counters so far.
    pub(crate) counters: Vec<wire::Counter>,
    /// Like `progress_ppm`, but only for the input with which its code has finished, if the code says so.
    pub(crate) processed_ppm: Option<u32>,
    /// What the functions of a Dataset have done so far.
    pub(crate) functions: Figures,
    pub(crate) pace: Pace,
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
            adopted: false,
            backup: false,
            share: 0,
            counters: Vec::new(),
            processed_ppm: None,
            functions: Figures::default(),
            pace: Pace::default(),
        }
    }

    /// Whether it is a reducer that still needs segments.
    pub(crate) fn is_fetching(&self) -> bool {
        self.task.stage == Stage::Reduce && !self.fetched && !self.reported
    }

    /// Its progress in mapping or reducing, which leaves out the fetching of segments.
    pub(super) fn worked_ppm(&self) -> u32 {
        let ppm = self.processed_ppm.unwrap_or(self.progress_ppm);
        if self.task.stage == Stage::Reduce { ppm.saturating_sub(FETCHED_PPM) } else { ppm }
    }

    /// The attempt as an estimate of the time left sees it.
    pub(super) fn as_running_task(&self, now: Duration) -> RunningTask {
        RunningTask { forecast: self.forecast(now), worked: self.working_time(now).unwrap_or_default() }
    }

    /// For an attempt that has just succeeded: how long its task takes without waiting, if that is known.
    pub(super) fn time_for_whole_task(&self, now: Duration) -> Option<Duration> {
        self.working_time(now).or_else(|| Some(self.forecast(now)?.whole))
    }

    /// `None` if it has waited for maps, or began before this leader.
    fn working_time(&self, now: Duration) -> Option<Duration> {
        if self.early || self.adopted { None } else { Some(now.saturating_sub(self.since)) }
    }

    fn forecast(&self, now: Duration) -> Option<Forecast> {
        let end_ppm = if self.task.stage == Stage::Reduce { REDUCED_PPM - FETCHED_PPM } else { MAPPED_PPM };
        self.pace.forecast(end_ppm, now)
    }
}
