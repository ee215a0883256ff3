//! Updates the leader's view after a change of the state: queues tasks, cancels attempts, opens and closes jobs.
//!
//! Each function compares the view with the current state and corrects it, so extra calls are harmless.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::attempts::Attempts;
use super::fleet::Fleet;
use super::lifecycle::{Lifecycle, Operations};
use super::missing_segments::MissingSegments;
use super::outbox::Outbox;
use super::scheduler::{ActiveJob, Scheduler};
use super::{Config, Leadership, Now};
use crate::control::ids::AttemptId;
use crate::control::job::Job;
use crate::control::state::State;

/// Updates the active jobs to match the state.
pub(super) struct JobSync<'m> {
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

impl JobSync<'_> {
    /// Handles a change to a job's maps or survey. Tasks that depend on them may have become runnable, and reducers may
    /// be waiting for the last segment locations.
    pub(super) fn sync_maps(&mut self, id: u64) {
        self.scheduler.update_runnable(id, self.now.mono);
        if self.scheduler.job(id).is_some_and(|job| job.record.has_too_many_bad_records()) {
            return self.operations().run_next_step(id);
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
        self.operations().run_next_step(id);
    }

    fn sync_open_job(&mut self, record: &Arc<Job>) {
        let id = record.id;
        let app = record.spec.app.as_ref().map_or("", |app| &app.name);
        let offer = self.fleet.offer(app, record.build());
        if self.scheduler.job(id).is_none() {
            let list = self.leadership.first_list();
            let slow_start = self.config.slow_start_percent;
            let job = ActiveJob::new(self.state.cluster(), record.clone(), offer, list, slow_start);
            self.scheduler.add_job(job);
        }

        let Some(job) = self.scheduler.job_mut(id) else { return };
        job.update(record, offer);
        let mut affects_all_tasks = job.epoch != Some(record.epoch);
        job.epoch = Some(record.epoch);
        if job.plan.is_none() && record.plan.is_some() {
            let plan = self.lifecycles.get_mut(&id).and_then(|lifecycle| lifecycle.plan.take());
            let has_plan_now = job.attach_plan(plan);
            affects_all_tasks |= has_plan_now;
        }

        if affects_all_tasks {
            for task in job.tasks() {
                self.attempts().sync_task(task);
            }
            self.scheduler.update_runnable(id, self.now.mono);
        }
    }

    /// Closes a job whose tasks cannot run, because it has ended, is committing, or is not planned yet.
    fn close(&mut self, id: u64) {
        let Some(job) = self.scheduler.job(id) else { return };
        let attempts: Vec<AttemptId> = job.all_attempts().collect();
        for attempt in attempts {
            self.attempts().sync_attempt(attempt);
        }
        self.scheduler.remove_job(id);
        self.missing_segments.forget_job(id);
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
