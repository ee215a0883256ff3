//! Holds the polls of workers open, and answers them when there is news. Answers may be lost, so workers
//! repeat each report until the leader acknowledges it, and the leader repeats requests until the workers comply.

use std::collections::BTreeSet;

use gristmill_engine::knob;
use gristmill_proto::internal::v1 as wire;

use super::fleet::Fleet;
use super::outbox::Outbox;
use super::reports::MAX_REPORTS;
use super::scheduler::Scheduler;
use super::{Config, Effect, Now};
use crate::control::ids::AttemptId;
use crate::control::limits::SERVICES;
use crate::control::state::State;

/// Maximum number of entries that are read from a poll's `scratch_jobs`, the jobs that have files on the worker's disk.
const MAX_SCRATCH: usize = 10_000;
/// Maximum number of segment locations in one update.
const MAX_PLACES: usize = 4_096;

/// Holds polls open, and answers them.
pub(super) struct Polls<'m> {
    pub(super) config: &'m Config,
    pub(super) now: Now,
    pub(super) state: &'m State,
    pub(super) scheduler: &'m Scheduler,
    pub(super) fleet: &'m mut Fleet,
    pub(super) outbox: &'m mut Outbox,
}

impl Polls<'_> {
    /// Accepts a poll and renews the worker's lease. Returns the attempts that the worker was already asked to cancel.
    /// Returns `None` if the poll is stale or its worker was removed; such a poll is answered at once.
    pub(super) fn open(&mut self, poll: &wire::Poll) -> Option<BTreeSet<AttemptId>> {
        let id = poll.incarnation;
        let sequence = poll.sequence;
        let Some(worker) = self.fleet.get_mut(id) else {
            self.answer_removed_worker(id, sequence);
            return None;
        };
        if sequence <= worker.sequence {
            self.answer(id, wire::PollAnswer { sequence, ..Default::default() });
            return None;
        }

        let was_waiting = worker.waiting_since.is_some();
        let previous_sequence = worker.sequence;
        worker.waiting_since = None;
        worker.sequence = sequence;
        worker.lease_until = self.now.mono + self.config.lease;
        worker.has_polled = true;
        worker.load = poll.load;
        worker.backlogs = poll.backlogs.iter().take(SERVICES).copied().collect();
        worker.services = poll.services.iter().take(SERVICES).cloned().collect();

        let drains_without_order = poll.draining && !worker.draining;
        worker.was_signalled |= drains_without_order;
        if poll.draining && worker.jobs_before_drain.is_empty() {
            // The worker is handing back its attempts. The reason for the drain may be reported later, so remember
            // which jobs' histories should record it.
            worker.jobs_before_drain = self.scheduler.jobs_of(&worker.attempts);
        }

        // Discard any unsent answer, because its content is recomputed. If it assigned attempts, the worker never
        // received them. They are missing from this poll, so the caller abandons them.
        worker.answer = wire::PollAnswer::default();
        let cancelled = std::mem::take(&mut worker.cancelling);
        worker.lists_read = poll.known.iter().take(MAX_REPORTS).map(|read| (read.job, *read)).collect();

        if was_waiting {
            self.answer(id, wire::PollAnswer { sequence: previous_sequence, ..Default::default() });
        }
        Some(cancelled)
    }

    /// Lets a poll wait for news, now that its reports are read. Tells the worker which jobs' files it may delete.
    pub(super) fn hold(&mut self, poll: &wire::Poll) {
        let id = poll.incarnation;
        let now = self.now.mono;
        self.fleet.update(id, now, |worker| {
            worker.free = poll.free_slots.min(worker.slots);
            worker.waiting_since = Some(now);
        });

        let has_ended = |job: &u64| self.state.job(*job).is_none_or(|job| job.has_ended());
        let scratch_jobs = poll.scratch_jobs.iter().take(knob!(MAX_SCRATCH, 2, 4));
        let drop_jobs: Vec<u64> = scratch_jobs.copied().filter(has_ended).collect();
        if !drop_jobs.is_empty() {
            self.fleet.add_to_answer(id, |answer| answer.drop_jobs = drop_jobs);
        }
    }

    /// Answers a worker's waiting poll if it has waited long enough, or if there are new segments for its reducers.
    pub(super) fn answer_if_due(&mut self, id: u64) {
        let Some(since) = self.fleet.get(id).and_then(|worker| worker.waiting_since) else { return };
        if self.now.mono >= since + self.config.poll_wait || self.has_new_segments(id) {
            self.fleet.answer_now(id);
        }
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

    /// New segments for the worker's reducers, with at most `max` locations for each job.
    fn new_segments(&self, id: u64, max: usize) -> impl Iterator<Item = wire::SegmentUpdate> + '_ {
        let worker = self.fleet.get(id);
        let jobs = worker.map(|worker| self.scheduler.jobs_fetching(&worker.attempts)).unwrap_or_default();
        jobs.into_iter().filter_map(move |job_id| {
            let job = self.scheduler.job(job_id)?;
            let read = worker?.lists_read.get(&job_id);
            job.outputs.after(read, max, &job.record, self.state)
        })
    }

    /// Whether there are new segments for the worker's reducers.
    pub(super) fn has_new_segments(&self, id: u64) -> bool {
        self.new_segments(id, 1).next().is_some()
    }

    /// Answers the waiting polls of all workers for which there is news.
    pub(super) fn send_answers(&mut self) {
        for id in self.fleet.take_to_answer() {
            let is_waiting = self.fleet.get(id).is_some_and(|worker| worker.waiting_since.is_some());
            if !is_waiting {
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
