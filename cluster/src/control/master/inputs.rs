//! The inputs that concern several subjects: applied commands, polls, news of pools, and ticks. Each function lists the
//! order in which the handlers see the input.

use std::collections::BTreeSet;
use std::time::Duration;

use gristmill_proto::internal::v1 as wire;

use super::deaths::{CRASH, SILENCE};
use super::helpers::call_helpers;
use super::pool::News;
use super::remotes;
use super::{Effect, Master};
use crate::control::apply::Change;
use crate::control::ids::Stage;
use crate::control::state::State;

impl Master {
    pub(super) fn applied(&mut self, state: State, changes: &[Change]) {
        self.state = state;
        for change in changes {
            if let Change::Job(job) = change {
                self.save_interrupted(*job);
            }
        }

        let mut jobs = BTreeSet::new();
        let mut jobs_with_changed_maps = BTreeSet::new();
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
                    self.attempts().sync_task(*task);
                    if matches!(task.stage, Stage::Survey | Stage::Map) {
                        jobs_with_changed_maps.insert(task.job);
                    }
                }
            }
        }

        for job in jobs_with_changed_maps {
            self.job_sync().sync_maps(job);
        }

        for job in jobs {
            self.job_sync().sync_job(job);
        }
    }

    pub(super) fn sync_worker(&mut self, id: u64) {
        if let Some(record) = self.state.worker(id) {
            self.fleet.put(record, self.now.mono + self.config.lease);
            // A draining worker takes no tasks, so refresh its entry in the idle set.
            self.fleet.refresh_idle(id, self.now.mono);
            let worker_asks = false;
            return self.drainer().handle_draining(id, worker_asks);
        }

        let Some(worker) = self.fleet.get(id) else { return };
        let why = match &worker.leave_reason {
            Some(why) => format!("its worker is gone: {why}"),
            None => "its worker is gone".to_string(),
        };
        let attempts: Vec<_> = worker.attempts.iter().copied().collect();
        let reason = worker.leave_reason.clone();
        let has_crashed = worker.has_crashed;
        let was_draining = worker.draining;

        self.blamer().note_departure(id, &attempts);
        for attempt in attempts {
            self.attempts().give_up(attempt, &why);
        }

        match reason {
            Some(reason) if has_crashed => self.blamer().explain_departure(id, &reason, CRASH),
            None if !was_draining => self.blamer().blame(id, "it stopped answering", SILENCE),
            _ => {}
        }

        let Some(worker) = self.fleet.remove(id) else { return };
        if worker.waiting_since.is_some() {
            self.polls().answer_removed_worker(id, worker.sequence);
        }
    }

    pub(super) fn poll(&mut self, poll: &wire::Poll) {
        let id = poll.incarnation;
        let Some(cancelled) = self.polls().open(poll) else { return };

        let lost = self.reports().read_attempts(poll, &cancelled);
        if poll.draining {
            self.blamer().note_departure(id, &lost);
        }
        let why = if poll.draining { "its worker is ending" } else { "the worker does not run it" };
        for attempt in lost {
            self.attempts().give_up(attempt, why);
        }
        self.reports().read_missing(poll);

        self.polls().hold(poll);
        self.drainer().handle_draining(id, poll.draining);
        call_helpers(&self.state, &self.scheduler, &mut self.fleet, id, &poll.slow_jobs);
        remotes::call_workers(&self.state, &self.scheduler, &mut self.fleet, id);
        if self.polls().has_new_segments(id) {
            self.fleet.answer_now(id);
        }
        self.fleet.polled.insert(id);
    }

    /// Handles news from the code that manages the pods of workers.
    pub(super) fn pool_news(&mut self, news: News) {
        match news {
            News::Gone { incarnation, why, out_of_memory: has_crashed } => {
                if self.fleet.get(incarnation).is_some() {
                    self.drainer().pod_ended(incarnation, why, has_crashed);
                } else {
                    let blame = if has_crashed { CRASH } else { 0 };
                    self.blamer().explain_departure(incarnation, &why, blame);
                }
            }
            News::Leaves { incarnation, why } => self.drainer().pod_leaves(incarnation, why),
            News::Retire { incarnation } => self.drainer().retire(incarnation),
            News::Notices(notices) => self.pool_notices = notices,
        }
    }

    pub(super) fn tick(&mut self) {
        let now = self.now.mono;
        let workers: Vec<u64> = self.fleet.iter().map(|(id, _)| id).collect();
        for id in workers {
            self.drainer().check_worker(id);
            self.polls().answer_if_due(id);

            // The worker's pause or set-aside period may have expired, so refresh its entry in the idle set.
            self.fleet.refresh_idle(id, now);
        }

        for id in self.fleet.note_idle(now) {
            self.drainer().propose_drain(id);
        }

        self.missing_segments.forget_old(now, self.config.lease);
        self.departures.forget_old(now);

        let all_have_polled = self.fleet.iter().all(|(_, worker)| worker.has_polled);
        for id in self.scheduler.job_ids() {
            self.tick_job(id, all_have_polled);
        }

        let jobs: Vec<u64> = self.lifecycles.keys().copied().collect();
        for job in jobs {
            self.operations().run_next_step(job);
        }

        if self.swept_at.is_none_or(|swept_at| now >= swept_at + self.config.sweep) {
            self.swept_at = Some(now);
            let keep = self.state.jobs().map(|job| job.id).collect();
            self.outbox.add(Effect::Sweep { upto: self.state.applied(), keep });
        }
        self.scheduler.check_all_workers();
    }

    fn tick_job(&mut self, id: u64, all_have_polled: bool) {
        let now = self.now.mono;
        if all_have_polled && let Some(job) = self.scheduler.job_mut(id) {
            job.held_until = Duration::ZERO;
        }

        self.scheduler.find_stragglers(id, &self.config.backups, now);
        let max_wait = self.config.tick * 2;
        self.attempts().cancel_starving_reducers(id, max_wait);

        if let Err(error) = self.watchdog().check_served(id) {
            self.operations().fail(id, error);
        }
        if let Err(error) = self.watchdog().check_reader(id) {
            self.operations().fail(id, error);
        }
        self.scheduler.update_runnable(id, now);
    }
}
