//! Ends running attempts, in both the scheduler and the fleet: when the state has settled their results, or when the
//! leader abandons them.

use std::time::Duration;

use gristmill_proto::internal::v1 as wire;
use gristmill_proto::internal::v1::task_change::What;

use super::Now;
use super::fleet::Fleet;
use super::outbox::Outbox;
use super::scheduler::Scheduler;
use crate::control::ids::{AttemptId, TaskId};
use crate::control::state::{Settled, State};

/// Ends running attempts.
pub(super) struct Attempts<'m> {
    pub(super) now: Now,
    pub(super) state: &'m State,
    pub(super) fleet: &'m mut Fleet,
    pub(super) scheduler: &'m mut Scheduler,
    pub(super) outbox: &'m mut Outbox,
}

impl Attempts<'_> {
    /// Handles a task whose record changed: cancels or acknowledges its attempts, and queues it if necessary.
    pub(super) fn sync_task(&mut self, task: TaskId) {
        let Some(job) = self.scheduler.job(task.job) else { return };
        for attempt in job.attempts_of(task).to_vec() {
            self.sync_attempt(attempt);
        }
        self.scheduler.requeue(task, self.now.mono);
    }

    /// Ends an attempt if the state has accepted or rejected its result, or can no longer accept it.
    pub(super) fn sync_attempt(&mut self, attempt: AttemptId) {
        let Some(running) = self.scheduler.attempt(attempt) else { return };
        let worker = running.worker;
        let settled = self.state.settled(running.task, attempt, running.epoch);
        if settled == Settled::Open {
            return;
        }

        if running.reported {
            if settled == Settled::Accepted {
                self.scheduler.record_duration(attempt, self.now.mono);
            }
            self.fleet.acknowledge(worker, attempt, settled);
        } else {
            self.fleet.cancel(worker, attempt);
        }
        self.end_attempt(attempt);
    }

    /// Cancels some reducers of a job if its maps have waited for `max_wait` while its reducers hold the slots.
    pub(super) fn cancel_starving_reducers(&mut self, job: u64, max_wait: Duration) {
        for attempt in self.scheduler.reducers_to_cancel(job, max_wait, self.now.mono) {
            let Some(worker) = self.scheduler.attempt(attempt).map(|running| running.worker) else { continue };
            self.fleet.cancel(worker, attempt);
            self.give_up(attempt, "its slot was needed for maps of the job");
        }
    }

    /// Abandons an attempt for a reason outside of the task, such as a lost worker. Records `why` in the job's history,
    /// and queues the task again if necessary.
    pub(super) fn give_up(&mut self, attempt: AttemptId, why: &str) {
        if let Some(running) = self.scheduler.attempt(attempt) {
            let task = running.task.write(attempt, running.epoch);
            let id = running.worker;
            let worker = self.fleet.get(id).map(|worker| worker.name.clone()).unwrap_or_default();
            let gone = wire::Gone { why: why.into(), worker };
            let change = self.scheduler.task_change(task, id, What::Gone(gone));
            self.outbox.add_change(change);
        }
        self.end_and_requeue(attempt);
    }

    /// Removes an attempt that has ended, and queues its task if the task must run again.
    pub(super) fn end_and_requeue(&mut self, attempt: AttemptId) {
        let Some(task) = self.scheduler.attempt(attempt).map(|running| running.task) else { return };
        self.end_attempt(attempt);
        self.scheduler.requeue(task, self.now.mono);
    }

    /// Removes an attempt that has ended. Does not queue its task again.
    fn end_attempt(&mut self, attempt: AttemptId) {
        if let Some(ended) = self.scheduler.end(attempt, self.state.access(), self.now.mono) {
            self.fleet.end_attempt(ended.worker, attempt);
        }
    }
}
