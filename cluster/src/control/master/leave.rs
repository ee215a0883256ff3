//! Handles workers that leave the cluster because they drain, retire, lose their lease, or their pod ends.
//!
//! A draining worker gets no new tasks, finishes its running ones, and uploads the segments that other workers need. Then
//! it may exit. It hands its tasks back instead after a signal, when its pod is about to end, or after `Config::drain`.
//! A worker that its pool no longer needs retires: it begins to drain only when its last task has ended.

use std::collections::BTreeSet;

use gristmill_engine::knob;
use gristmill_proto::internal::v1 as wire;
use gristmill_proto::internal::v1::command::Action;

use super::fleet::{Fleet, MAX_UPLOADS};
use super::outbox::{Outbox, Proposal};
use super::scheduler::Scheduler;
use super::{Config, Now};
use crate::control::ids::{Stage, TaskId};
use crate::control::limits;
use crate::control::state::State;

/// Drains and removes workers.
pub(super) struct Drainer<'m> {
    pub(super) config: &'m Config,
    pub(super) now: Now,
    pub(super) state: &'m State,
    pub(super) scheduler: &'m Scheduler,
    pub(super) fleet: &'m mut Fleet,
    pub(super) outbox: &'m mut Outbox,
}

impl Drainer<'_> {
    /// Continues a worker's drain if it is draining, and proposes to remove it if its lease has expired.
    pub(super) fn check_worker(&mut self, id: u64) {
        let Some(worker) = self.fleet.get(id) else { return };
        let is_dead = self.now.mono >= worker.lease_until;
        let is_draining = worker.draining;

        if is_draining {
            let worker_asks = true;
            self.handle_draining(id, worker_asks);
        }
        if is_dead {
            self.propose_remove(id);
        }
    }

    /// Proposes to remove a worker whose pod has ended.
    pub(super) fn pod_ended(&mut self, id: u64, why: String, has_crashed: bool) {
        let Some(worker) = self.fleet.get_mut(id) else { return };
        worker.leave_reason = Some(why);
        worker.has_crashed = has_crashed;
        self.propose_remove(id);
    }

    /// Proposes to drain a worker whose pod will end soon.
    pub(super) fn pod_leaves(&mut self, id: u64, why: String) {
        let Some(worker) = self.fleet.get_mut(id) else { return };
        worker.leave_reason = Some(why);

        // Propose the drain at once, even if the worker is already draining, to record the reason in the histories of
        // its jobs.
        let drain = self.drain_command(id);
        self.outbox.propose(self.now, Proposal::Worker, drain);
    }

    /// Stops giving tasks to a worker, and drains it when its last task has ended. This way no task has to run again,
    /// even if it was assigned after the worker was chosen for removal.
    pub(super) fn retire(&mut self, id: u64) {
        self.fleet.update(id, self.now.mono, |worker| worker.retiring = true);
        if self.fleet.get(id).is_some_and(|worker| worker.attempts.is_empty() && !worker.draining) {
            self.propose_drain(id);
        }
    }

    /// Tells a draining worker which segments to upload, and proposes its removal once none are left.
    ///
    /// `worker_asks` is set if the worker's own poll asked to drain, and for the periodic check at each tick. If it is
    /// not set, and the worker has no task left that it may finish, the next answer also orders it to drain.
    pub(super) fn handle_draining(&mut self, id: u64, worker_asks: bool) {
        let now = self.now.mono;
        let Some(worker) = self.fleet.get_mut(id) else { return };
        if !worker.draining {
            if worker_asks {
                self.propose_drain(id);
            }
            return;
        }

        // A new leader learns of a worker's tasks only from its first poll.
        let awaits_poll = !worker.has_polled && now < worker.lease_until;
        let has_tasks = awaits_poll || !worker.attempts.is_empty();
        let finish_by = *worker.finish_by.get_or_insert(now + self.config.drain);
        let is_finishing = has_tasks && now < finish_by && worker.leave_reason.is_none();
        if !worker_asks && !is_finishing {
            self.fleet.add_to_answer(id, |answer| answer.drain = true);
        }

        let mut needed = BTreeSet::new();
        for job in self.state.jobs() {
            needed.extend(job.maps_on(id).map(|map| (job.id, map)));
        }

        // A remote function takes no further calls on a worker that drains, but finishes those that it has.
        let Some(worker) = self.fleet.get_mut(id) else { return };
        let has_calls = !worker.services.is_empty() && now < finish_by;
        if needed.is_empty() && !has_tasks && !has_calls {
            let drained = Action::WorkerDrained(wire::WorkerDrained { incarnation: id });
            return self.propose_about(id, drained);
        }

        // The next poll discards an answer that no poll waits for, and must find its uploads new.
        if worker.waiting_since.is_none() {
            return;
        }

        // List the pending uploads in every answer, because an answer may be lost. But answer the poll immediately only
        // if the list has new entries.
        let uploads: BTreeSet<(u64, u32)> = needed.into_iter().take(knob!(MAX_UPLOADS, 1, 2)).collect();
        let finished_map = |&(job_id, partition): &(u64, u32)| {
            let job = self.state.job(job_id)?;
            let result = job.task(Stage::Map, partition)?.result.as_ref()?;
            let task = TaskId { job: job.id, stage: Stage::Map, partition };
            Some(task.write(result.attempt, job.epoch))
        };
        worker.answer.upload = uploads.iter().filter_map(finished_map).collect();
        let has_new = !uploads.is_subset(&worker.uploading);
        worker.uploading = uploads;
        if has_new {
            self.fleet.answer_now(id);
        }
    }

    /// Proposes a command about a worker, at most once per `config.retry` for each worker.
    fn propose_about(&mut self, id: u64, action: Action) {
        let now = self.now.mono;
        let Some(worker) = self.fleet.get_mut(id).filter(|worker| now >= worker.next_proposal_at) else { return };
        worker.next_proposal_at = now + self.config.retry;
        self.outbox.propose(self.now, Proposal::Worker, action);
    }

    /// Proposes to remove a worker whose lease has expired or whose pod has ended.
    fn propose_remove(&mut self, incarnation: u64) {
        let reason = self.fleet.get(incarnation).and_then(|worker| worker.leave_reason.clone());
        let why = reason.unwrap_or_else(|| "its lease expired".to_string());
        self.propose_about(incarnation, Action::RemoveWorker(wire::RemoveWorker { incarnation, why }));
    }

    pub(super) fn propose_drain(&mut self, incarnation: u64) {
        let drain = self.drain_command(incarnation);
        self.propose_about(incarnation, drain);
    }

    /// Builds the command that drains a worker. It includes the reason, and the jobs whose histories should record the
    /// drain.
    fn drain_command(&self, incarnation: u64) -> Action {
        let worker = self.fleet.get(incarnation);
        let why = worker.and_then(|worker| worker.leave_reason.clone()).unwrap_or_default();
        let affected = worker.map(|worker| self.scheduler.jobs_on(worker)).unwrap_or_default();
        let jobs = affected.into_iter().take(limits::DRAINED_JOBS).collect();
        Action::DrainWorker(wire::DrainWorker { incarnation, why, jobs })
    }
}
