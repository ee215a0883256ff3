//! Updates the leader's view after a change of the state: queues tasks, cancels attempts, opens and closes jobs.
//!
//! Each function compares the view with the current state and corrects it, so extra calls are harmless.

use std::collections::BTreeSet;
use std::sync::Arc;

use gristmill_proto::internal::v1 as wire;
use gristmill_proto::internal::v1::task_change::What;

use super::Master;
use super::deaths::{CRASH, SILENCE};
use super::scheduler::ActiveJob;
use crate::control::apply::Change;
use crate::control::ids::{AttemptId, Stage, TaskId};
use crate::control::job::Job;
use crate::control::state::{Settled, State};

impl Master {
    pub(super) fn applied(&mut self, state: State, changes: &[Change]) {
        self.state = state;
        let mut jobs = BTreeSet::new();
        let mut mapping = BTreeSet::new();
        for change in changes {
            match change {
                Change::Job(job) => {
                    jobs.insert(*job);
                }
                Change::Worker(worker) => self.sync_worker(*worker),
                // Nothing to update: the code that manages pods reads the pool records directly from the state.
                Change::Pools => {}
                Change::Task(task) => {
                    if let Some(job) = self.state.job(task.job) {
                        self.scheduler.refresh(job);
                    }
                    self.sync_task(*task);
                    mapping.extend(matches!(task.stage, Stage::Survey | Stage::Map).then_some(task.job));
                }
            }
        }

        for job in mapping {
            self.sync_maps(job);
        }

        for job in jobs {
            self.sync_job(job);
        }
    }

    /// Handles a change to a job's maps or survey. Tasks that depend on them may have become runnable, and reducers may
    /// be waiting for the last segment locations.
    fn sync_maps(&mut self, id: u64) {
        self.scheduler.update_runnable(id, self.now.mono);
        if self.scheduler.job(id).is_some_and(|job| job.record.is_spoilt()) {
            return self.run_next_step(id);
        }
        for worker in self.scheduler.maps_changed(id) {
            self.fleet.answer_now(worker);
        }
    }

    pub(super) fn sync_job(&mut self, id: u64) {
        match self.state.job(id).filter(|job| job.is_open()).cloned() {
            Some(job) => self.sync_open_job(&job),
            None => self.close(id),
        }
        self.run_next_step(id);
    }

    fn sync_open_job(&mut self, record: &Arc<Job>) {
        let id = record.id;
        let offer = self.fleet.offer(record.spec.app.as_ref().map_or("", |app| &app.name), record.build());
        if self.scheduler.job(id).is_none() {
            let list = self.leadership.first_list();
            let slow_start = self.config.slow_start_percent;
            self.scheduler.add_job(ActiveJob::new(self.state.cluster(), record.clone(), offer, list, slow_start));
        }

        let Some(job) = self.scheduler.job_mut(id) else { return };
        job.update(record, offer);
        let mut changes_all = job.epoch.replace(record.epoch) != Some(record.epoch);
        if job.plan.is_none() && record.plan.is_some() {
            let plan = self.lifecycles.get_mut(&id).and_then(|lifecycle| lifecycle.plan.take());
            changes_all |= job.attach_plan(plan);
        }

        if changes_all {
            for task in job.tasks() {
                self.sync_task(task);
            }
            self.scheduler.update_runnable(id, self.now.mono);
        }
    }

    /// Closes a job whose tasks cannot run, because it has ended, is committing, or is not planned yet.
    fn close(&mut self, id: u64) {
        let Some(job) = self.scheduler.job(id) else { return };
        let attempts: Vec<AttemptId> = job.all_attempts().collect();
        for attempt in attempts {
            self.sync_attempt(attempt);
        }
        self.scheduler.remove_job(id);
        self.missing_segments.forget_job(id);
    }

    /// Handles a task whose record changed: cancels or acknowledges its attempts, and queues it if necessary.
    fn sync_task(&mut self, task: TaskId) {
        let Some(job) = self.scheduler.job(task.job) else { return };
        for attempt in job.attempts_of(task).to_vec() {
            self.sync_attempt(attempt);
        }
        self.scheduler.requeue(task, self.now.mono);
    }

    /// Ends an attempt if the state has accepted or rejected its result, or can no longer accept it.
    fn sync_attempt(&mut self, attempt: AttemptId) {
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

    /// Abandons an attempt for a reason outside of the task, such as a lost worker. Records `why` in the job's history,
    /// and queues the task again if necessary.
    pub(super) fn give_up(&mut self, attempt: AttemptId, why: &str) {
        if let Some(running) = self.scheduler.attempt(attempt) {
            let task = running.task.write(attempt, running.epoch);
            let id = running.worker;
            let worker = self.fleet.get(id).map(|worker| worker.name.clone()).unwrap_or_default();
            self.propose_change(task, id, What::Gone(wire::Gone { why: why.into(), worker }));
        }
        self.end_and_requeue(attempt);
    }

    /// Removes an attempt that has ended, and queues its task if the task must run again.
    pub(super) fn end_and_requeue(&mut self, attempt: AttemptId) {
        let Some(task) = self.scheduler.attempt(attempt).map(|running| running.task) else { return };
        self.end_attempt(attempt);
        self.scheduler.requeue(task, self.now.mono);
    }

    /// Adds a change of a task to the next proposal.
    pub(super) fn propose_change(&mut self, task: wire::Task, worker: u64, what: What) {
        self.outbox.add_change(self.scheduler.task_change(task, worker, what));
    }

    pub(super) fn sync_worker(&mut self, id: u64) {
        if let Some(record) = self.state.worker(id) {
            self.fleet.put(record, self.now.mono + self.config.lease);
            // A draining worker takes no tasks, so refresh its entry in the idle set.
            self.fleet.update(id, self.now.mono, |_| {});
            return self.handle_draining(id, false);
        }

        let Some(worker) = self.fleet.get(id) else { return };
        let why = match &worker.leave_reason {
            Some(why) => format!("its worker is gone: {why}"),
            None => "its worker is gone".to_string(),
        };
        let attempts = Vec::from_iter(worker.attempts.iter().copied());
        let reason = worker.leave_reason.clone();
        let has_crashed = worker.has_crashed;
        let was_draining = worker.draining;
        self.note_departure(id, &attempts);
        for attempt in attempts {
            self.give_up(attempt, &why);
        }

        match reason {
            Some(reason) if has_crashed => self.explain_departure(id, &reason, CRASH),
            None if !was_draining => self.blame(id, "it stopped answering", SILENCE),
            _ => {}
        }

        let Some(worker) = self.fleet.remove(id) else { return };
        if worker.waiting_since.is_some() {
            self.answer_removed_worker(id, worker.sequence);
        }
    }
}
