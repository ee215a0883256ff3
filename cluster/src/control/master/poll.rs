//! Handles the polls of workers: reads their reports, and answers when there is news. Answers may be lost, so workers
//! repeat each report until the leader acknowledges it, and the leader repeats requests until the workers comply.

use std::collections::BTreeSet;

use gristmill_engine::knob;
use gristmill_proto::internal::v1 as wire;
use gristmill_proto::internal::v1::failure::Cause;
use gristmill_proto::internal::v1::task_change::What;
use gristmill_proto::internal::v1::task_report::End;

use super::scheduler::RunningAttempt;
use super::{Effect, Master};
use crate::control::ids::{AttemptId, Stage, TaskId};
use crate::control::job::JobState;
use crate::control::state::Settled;
use crate::control::task::{Place, bounded, bounded_done};

/// Maximum number of entries of each kind that are read from a poll.
const MAX_REPORTS: usize = 1_024;
/// Maximum number of entries that are read from a poll's `scratch_jobs`, the jobs that have files on the worker's disk.
const MAX_SCRATCH: usize = 10_000;
/// Maximum number of segment locations in one update.
const MAX_PLACES: usize = 4_096;
/// Maximum number of concurrent attempts of one task.
const MAX_CONCURRENT_ATTEMPTS: usize = 2;

impl Master {
    pub(super) fn poll(&mut self, poll: wire::Poll) {
        let (id, sequence, now) = (poll.incarnation, poll.sequence, self.now.mono);
        let Some(worker) = self.fleet.get_mut(id) else { return self.answer_removed_worker(id, sequence) };
        if sequence <= worker.sequence {
            return self.answer(id, wire::PollAnswer { sequence, ..Default::default() });
        }
        let unanswered = worker.waiting_since.take().map(|_| worker.sequence);
        worker.sequence = sequence;
        worker.lease_until = now + self.config.lease;
        worker.has_polled = true;
        worker.was_signalled |= poll.draining && !worker.draining;
        if poll.draining && worker.jobs_before_drain.is_empty() {
            // The worker is handing back its attempts. The reason for the drain may be reported later, so remember
            // which jobs' histories should record it.
            worker.jobs_before_drain = self.scheduler.jobs_of(&worker.attempts);
        }
        // Discard any unsent answer, because its content is recomputed. If it assigned attempts, the worker never
        // received them. They are missing from this poll, so the code below abandons them.
        worker.answer = wire::PollAnswer::default();
        let cancelled = std::mem::take(&mut worker.cancelling);
        worker.lists_read = poll.known.iter().take(MAX_REPORTS).map(|read| (read.job, *read)).collect();
        if let Some(sequence) = unanswered {
            self.answer(id, wire::PollAnswer { sequence, ..Default::default() });
        }
        let mut alive = BTreeSet::new();
        for running in poll.running.iter().take(MAX_REPORTS) {
            alive.extend(self.handle_running(id, running, &cancelled));
        }
        for report in poll.reports.iter().take(MAX_REPORTS) {
            alive.extend(self.handle_report(id, report));
        }
        let attempts = self.fleet.get(id).map(|worker| &worker.attempts);
        let lost: Vec<AttemptId> = attempts.into_iter().flatten().filter(|a| !alive.contains(a)).copied().collect();
        if poll.draining {
            self.note_departure(id, &lost);
        }
        let why = if poll.draining { "its worker is ending" } else { "the worker does not run it" };
        lost.into_iter().for_each(|attempt| self.give_up(attempt, why));
        poll.missing.iter().take(MAX_REPORTS).for_each(|missing| self.handle_missing(id, missing));
        self.fleet.update(id, now, |worker| {
            worker.free = poll.free_slots.min(worker.slots);
            worker.waiting_since = Some(now);
        });
        let has_ended = |job: &u64| self.state.job(*job).is_none_or(|job| job.has_ended());
        let drop_jobs: Vec<u64> =
            poll.scratch_jobs.into_iter().take(knob!(MAX_SCRATCH, 2, 4)).filter(has_ended).collect();
        if !drop_jobs.is_empty() {
            self.fleet.add_to_answer(id, |answer| answer.drop_jobs = drop_jobs);
        }
        self.handle_draining(id, poll.draining);
        self.call_helpers(id, &poll.slow_jobs);
        if self.has_new_segments(id) {
            self.fleet.answer_now(id);
        }
        self.fleet.polled.insert(id);
    }

    pub(super) fn poll_closed(&mut self, id: u64, sequence: u64) {
        self.fleet.update(id, self.now.mono, |worker| {
            if worker.sequence == sequence {
                worker.waiting_since = None;
            }
        });
    }

    /// Answers a poll of a worker whose incarnation has ended.
    pub(super) fn answer_removed_worker(&mut self, id: u64, sequence: u64) {
        let drained = self.state.has_drained(id);
        let fenced = if drained { "" } else { "this worker's lease expired, or another process replaced it" };
        self.answer(id, wire::PollAnswer { sequence, fenced: fenced.into(), drained, ..Default::default() });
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
        if !self.adopt(id, task, attempt, epoch, (report.given_ms, report.share)) {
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
            self.propose_change(task.write(attempt, epoch), id, What::Fetched(wire::Fetched {}));
        }
        Some(attempt)
    }

    /// Returns whether the attempt may continue. If an earlier leader assigned the attempt, this leader starts tracking
    /// it.
    fn adopt(&mut self, id: u64, task: TaskId, attempt: AttemptId, epoch: u32, (given_ms, share): (u64, u32)) -> bool {
        if let Some(running) = self.scheduler.attempt(attempt) {
            return running.worker == id && running.task == task && running.epoch == epoch;
        }
        // Adopt an unknown attempt only if its id is from an earlier leadership. Otherwise this leader has abandoned
        // the attempt, or it was never assigned.
        let is_earlier = (attempt.term, attempt.counter) <= (self.leadership.term, self.leadership.assigned_before);
        if !is_earlier || self.state.settled(task, attempt, epoch) != Settled::Open {
            return false;
        }
        match self.scheduler.job(task.job) {
            Some(job) if job.attempts_of(task).len() < MAX_CONCURRENT_ATTEMPTS => {}
            _ => return false,
        }
        self.begin_attempt(
            attempt,
            RunningAttempt { share, ..RunningAttempt::new(task, epoch, id, self.now.mono, given_ms) },
        );
        true
    }

    /// Handles a worker's report that an attempt has ended. Returns the attempt if the state has not yet accepted or
    /// rejected its result.
    fn handle_report(&mut self, id: u64, report: &wire::TaskReport) -> Option<AttemptId> {
        let (task, attempt, epoch) = TaskId::read(report.task.as_ref()?)?;
        let end = report.end.as_ref()?;
        if matches!(end, End::Moved(_)) {
            self.handle_moved(id, task, attempt, epoch);
            return None;
        }
        match self.state.settled(task, attempt, epoch) {
            Settled::Open => {}
            settled => {
                self.end_and_requeue(attempt);
                self.fleet.acknowledge(id, attempt, settled);
                return None;
            }
        }
        if self.adopt(id, task, attempt, epoch, (report.given_ms, 0)) && self.scheduler.record_report(attempt) {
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
        if let (End::Done(done), Some(job)) = (end, self.state.job(task.job))
            && let Err(error) = job.check_counters(self.state.level(), &done.counters)
        {
            self.fail(task.job, error, false);
            return Some(attempt);
        }
        // Truncate the report so that it fits into a command. Turn a success with an invalid digest into a failure:
        // `apply` would ignore it as invalid, so the worker would repeat the report forever.
        let what = match end.clone() {
            End::Done(done) if done.digest.len() == 16 => What::Done(bounded_done(done)),
            End::Done(_) => What::Failure(wire::Failure {
                cause: Cause::Worker.into(),
                message: "the worker reported a result without a valid digest".into(),
                ..wire::Failure::default()
            }),
            End::Failure(failure) => What::Failure(bounded(failure)),
            End::Moved(_) => return None,
        };
        self.propose_change(task.write(attempt, epoch), id, what);
        Some(attempt)
    }

    /// Handles the report that a draining worker has uploaded the segments of a map.
    fn handle_moved(&mut self, id: u64, task: TaskId, attempt: AttemptId, epoch: u32) {
        let job = self.state.job(task.job).filter(|job| job.is_open() && job.epoch == epoch);
        let result = job.and_then(|job| job.task(task.stage, task.partition)?.result.as_ref());
        if result.is_some_and(|result| result.attempt == attempt && result.place == Place::Worker(id)) {
            self.propose_change(task.write(attempt, epoch), id, What::Moved(wire::Moved {}));
        } else {
            self.fleet.add_to_answer(id, |answer| answer.settled.push(attempt.into()));
        }
    }

    fn handle_missing(&mut self, id: u64, missing: &wire::Missing) {
        let Some(attempt) = missing.attempt.map(AttemptId::from) else { return };
        let job = self.state.job(missing.job).filter(|job| job.is_open() && job.epoch == missing.epoch);
        let Some(job) = job else { return };
        let result = job.task(Stage::Map, missing.map).and_then(|record| record.result.as_ref());
        let Some(place) = result.filter(|result| result.attempt == attempt).map(|result| result.place) else { return };
        let (map, lease) = ((missing.job, missing.map), self.config.lease);
        if self.missing_segments.report(id, map, (attempt, place), self.now.mono, lease) {
            let task = TaskId { job: missing.job, stage: Stage::Map, partition: missing.map };
            self.propose_change(task.write(attempt, missing.epoch), id, What::Lost(wire::Lost {}));
        }
    }

    /// New segments for the worker's reducers, with at most `max` locations for each job.
    fn new_segments(&self, id: u64, max: usize) -> impl Iterator<Item = wire::SegmentUpdate> + '_ {
        let worker = self.fleet.get(id);
        let jobs = worker.map(|worker| self.scheduler.jobs_fetching(&worker.attempts)).unwrap_or_default();
        jobs.into_iter().filter_map(move |id| {
            let (job, read) = (self.scheduler.job(id)?, worker?.lists_read.get(&id));
            job.outputs.after(read, max, &job.record, &self.state)
        })
    }

    /// Whether there are new segments for the worker's reducers.
    pub(super) fn has_new_segments(&self, id: u64) -> bool {
        self.new_segments(id, 1).next().is_some()
    }

    /// Answers the waiting polls of all workers for which there is news.
    pub(super) fn send_answers(&mut self) {
        for id in self.fleet.take_to_answer() {
            if self.fleet.get(id).is_none_or(|worker| worker.waiting_since.is_none()) {
                continue;
            }
            let segments = self.new_segments(id, knob!(MAX_PLACES, 1, 4)).collect();
            if let Some(answer) = self.fleet.take_answer(id, self.now.mono) {
                self.answer(id, wire::PollAnswer { segments, ..answer });
            }
        }
    }

    fn answer(&mut self, incarnation: u64, answer: wire::PollAnswer) {
        self.outbox.add(Effect::Answer { incarnation, answer });
    }
}
