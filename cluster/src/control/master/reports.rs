//! Reads what a worker reports in a poll: running attempts, ended attempts, and segments that it cannot fetch. Turns
//! the reports into task changes for the log, and adopts the attempts that an earlier leader assigned.

use std::collections::{BTreeMap, BTreeSet};

use gristmill_proto::internal::v1 as wire;
use gristmill_proto::internal::v1::failure::Cause;
use gristmill_proto::internal::v1::task_change::What;
use gristmill_proto::internal::v1::task_report::End;

use super::attempts::Attempts;
use super::fleet::Fleet;
use super::lifecycle::{Lifecycle, Operations};
use super::missing_segments::MissingSegments;
use super::outbox::Outbox;
use super::scheduler::{RunningAttempt, Scheduler};
use super::{Config, Leadership, Now};
use crate::control::ids::{AttemptId, Digest, Stage, TaskId};
use crate::control::job::JobState;
use crate::control::state::{Settled, State};
use crate::control::task::{Place, bounded, bounded_done};

/// Maximum number of entries of each kind that are read from a poll.
pub(super) const MAX_REPORTS: usize = 1_024;
/// Maximum number of concurrent attempts of one task.
const MAX_CONCURRENT_ATTEMPTS: usize = 2;

/// Reads the reports in a poll.
pub(super) struct Reports<'m> {
    pub(super) config: &'m Config,
    pub(super) leadership: Leadership,
    pub(super) now: Now,
    pub(super) state: &'m State,
    pub(super) fleet: &'m mut Fleet,
    pub(super) scheduler: &'m mut Scheduler,
    pub(super) lifecycles: &'m mut BTreeMap<u64, Lifecycle>,
    pub(super) missing_segments: &'m mut MissingSegments,
    pub(super) outbox: &'m mut Outbox,
}

impl Reports<'_> {
    /// Handles the running and the ended attempts of a poll. Returns the worker's attempts that it no longer has.
    /// `cancelled` holds the attempts that the worker was already asked to cancel.
    pub(super) fn read_attempts(&mut self, poll: &wire::Poll, cancelled: &BTreeSet<AttemptId>) -> Vec<AttemptId> {
        let id = poll.incarnation;
        let mut alive = BTreeSet::new();
        for running in poll.running.iter().take(MAX_REPORTS) {
            if let Some(attempt) = self.handle_running(id, running, cancelled) {
                alive.insert(attempt);
            }
        }
        for report in poll.reports.iter().take(MAX_REPORTS) {
            if let Some(attempt) = self.handle_report(id, report) {
                alive.insert(attempt);
            }
        }

        let Some(worker) = self.fleet.get(id) else { return Vec::new() };
        worker.attempts.difference(&alive).copied().collect()
    }

    /// Handles the segments that a poll reports as missing.
    pub(super) fn read_missing(&mut self, poll: &wire::Poll) {
        for missing in poll.missing.iter().take(MAX_REPORTS) {
            self.handle_missing(poll.incarnation, missing);
        }
    }

    /// Handles an attempt that a worker runs. Returns the attempt if it may continue. `cancelled` holds the attempts
    /// that the worker was already asked to cancel.
    fn handle_running(
        &mut self,
        id: u64,
        report: &wire::Running,
        cancelled: &BTreeSet<AttemptId>,
    ) -> Option<AttemptId> {
        let (task, attempt, epoch) = TaskId::read(report.task.as_ref()?)?;
        let may_continue = self.adopt(id, task, attempt, epoch, report.given_ms, report.share);
        if !may_continue {
            let worker = self.fleet.get_mut(id)?;
            worker.cancelling.insert(attempt);
            // Repeat the cancellation in every answer, because an answer may be lost. But answer immediately only the
            // first time. Otherwise a task that is slow to stop would make the worker poll in a busy loop.
            worker.answer.cancel.push(attempt.into());
            if !cancelled.contains(&attempt) {
                self.fleet.answer_now(id);
            }
            return None;
        }

        let has_fetched = self.scheduler.record_progress(attempt, report, self.now.mono);
        if has_fetched && self.state.job(task.job).is_some_and(|job| job.state == JobState::Shuffling) {
            self.add_change(task.write(attempt, epoch), id, What::Fetched(wire::Fetched {}));
        }
        Some(attempt)
    }

    /// Returns whether the attempt may continue. If an earlier leader assigned the attempt, this leader starts tracking
    /// it.
    fn adopt(&mut self, id: u64, task: TaskId, attempt: AttemptId, epoch: u32, given_ms: u64, share: u32) -> bool {
        if let Some(running) = self.scheduler.attempt(attempt) {
            return running.worker == id && running.task == task && running.epoch == epoch;
        }

        // Adopt an unknown attempt only if its id is from an earlier leadership. Otherwise this leader has abandoned
        // the attempt, or it was never assigned.
        let is_earlier = (attempt.term, attempt.counter) <= (self.leadership.term, self.leadership.assigned_before);
        if !is_earlier || self.state.settled(task, attempt, epoch) != Settled::Open {
            return false;
        }

        let Some(job) = self.scheduler.job(task.job) else { return false };
        if job.attempts_of(task).len() >= MAX_CONCURRENT_ATTEMPTS {
            return false;
        }

        let running = RunningAttempt::new(task, epoch, id, self.now.mono, given_ms);
        self.fleet.begin_attempt(id, attempt);
        self.scheduler.begin(attempt, RunningAttempt { share, adopted: true, ..running }, self.now.mono);
        true
    }

    /// Handles a worker's report that an attempt has ended. Returns the attempt if the state has not yet accepted or
    /// rejected its result.
    pub(super) fn handle_report(&mut self, id: u64, report: &wire::TaskReport) -> Option<AttemptId> {
        let (task, attempt, epoch) = TaskId::read(report.task.as_ref()?)?;
        let end = report.end.as_ref()?;
        if matches!(end, End::Moved(_)) {
            self.handle_moved(id, task, attempt, epoch);
            return None;
        }

        let settled = self.state.settled(task, attempt, epoch);
        if settled != Settled::Open {
            self.attempts().end_and_requeue(attempt);
            self.fleet.acknowledge(id, attempt, settled);
            return None;
        }

        let share = 0; // An attempt that has ended needs no share of the job's concurrency.
        let is_tracked = self.adopt(id, task, attempt, epoch, report.given_ms, share);
        if is_tracked {
            let is_first_report = self.scheduler.record_report(attempt);
            if is_first_report {
                self.count_outcome(id, task, end);
            }
        }

        if let End::Done(done) = end
            && let Some(job) = self.state.job(task.job)
            && let Err(error) = job.check_counters(&done.counters)
        {
            self.operations().fail(task.job, error);
            return Some(attempt);
        }

        // Truncate the report so that it fits into a command. Turn a success with an invalid digest into a failure:
        // `apply` would ignore it as invalid, so the worker would repeat the report forever.
        let what = match end.clone() {
            End::Done(done) if done.digest.len() == size_of::<Digest>() => What::Done(bounded_done(done)),
            End::Done(_) => What::Failure(wire::Failure {
                cause: Cause::Worker.into(),
                message: "the worker reported a result without a valid digest".into(),
                ..wire::Failure::default()
            }),
            End::Failure(failure) => What::Failure(bounded(failure)),
            End::Moved(_) => return None,
        };
        let change = self.scheduler.task_change(task.write(attempt, epoch), id, what);
        self.outbox.add_change(change);
        Some(attempt)
    }

    /// Counts the end of an attempt as a success or a failure of its worker.
    fn count_outcome(&mut self, id: u64, task: TaskId, end: &End) {
        let now = self.now.mono;
        match end {
            End::Failure(failure) if failure.cause() == Cause::Returned => {}
            End::Failure(failure) => {
                let at_fault = failure.cause() == Cause::Worker;
                self.fleet.task_failed(id, task, at_fault, now, self.config.retry);
            }
            _ => self.fleet.task_succeeded(id, now),
        }
    }

    /// Handles the report that a worker has uploaded the segments of a map.
    fn handle_moved(&mut self, id: u64, task: TaskId, attempt: AttemptId, epoch: u32) {
        let job = self.state.job(task.job).filter(|job| job.is_open() && job.epoch == epoch);
        let result = job.and_then(|job| job.task(task.stage, task.partition)?.result.as_ref());
        let is_on_worker = result.is_some_and(|result| result.attempt == attempt && result.place == Place::Worker(id));
        if is_on_worker {
            self.add_change(task.write(attempt, epoch), id, What::Moved(wire::Moved {}));
        } else {
            self.fleet.add_to_answer(id, |answer| answer.settled.push(attempt.into()));
        }
    }

    fn handle_missing(&mut self, id: u64, missing: &wire::Missing) {
        let Some(attempt) = missing.attempt.map(AttemptId::from) else { return };
        let job = self.state.job(missing.job).filter(|job| job.is_open() && job.epoch == missing.epoch);
        let Some(job) = job else { return };
        let result = job.task(Stage::Map, missing.map).and_then(|record| record.result.as_ref());
        let Some(result) = result.filter(|result| result.attempt == attempt) else { return };

        let map = (missing.job, missing.map);
        let is_lost = self.missing_segments.report(id, map, attempt, result.place, self.now.mono, self.config.lease);
        let task = TaskId { job: missing.job, stage: Stage::Map, partition: missing.map }.write(attempt, missing.epoch);
        if is_lost {
            self.add_change(task, id, What::Lost(wire::Lost {}));
        } else if let Place::Worker(holder) = result.place
            && holder != id
        {
            self.fleet.ask_for_upload(holder, task);
        }
    }

    fn add_change(&mut self, task: wire::Task, worker: u64, what: What) {
        let change = self.scheduler.task_change(task, worker, what);
        self.outbox.add_change(change);
    }

    fn attempts(&mut self) -> Attempts<'_> {
        Attempts { now: self.now, state: self.state, fleet: self.fleet, scheduler: self.scheduler, outbox: self.outbox }
    }

    fn operations(&mut self) -> Operations<'_> {
        Operations {
            config: self.config,
            now: self.now,
            state: self.state,
            scheduler: self.scheduler,
            lifecycles: self.lifecycles,
            outbox: self.outbox,
        }
    }
}
