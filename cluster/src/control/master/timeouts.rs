//! Handles everything that depends on time: expires leases, answers polls without news, finds stragglers for backup
//! attempts, takes slots from reducers that wait for maps, and retries failed operations.

use std::time::Duration;

use gristmill_proto::v1::{JobError, job_error::Reason};

use super::{Effect, Master};

impl Master {
    pub(super) fn tick(&mut self) {
        let now = self.now.mono;
        let workers: Vec<u64> = self.fleet.iter().map(|(id, _)| id).collect();
        workers.into_iter().for_each(|id| self.tick_worker(id));
        self.fleet.note_idle(now).into_iter().for_each(|id| self.propose_drain(id));
        self.missing_segments.forget_old(now, self.config.lease);
        let all_have_polled = self.fleet.iter().all(|(_, worker)| worker.has_polled);
        for id in self.scheduler.job_ids() {
            if let Some(job) = self.scheduler.job_mut(id).filter(|_| all_have_polled) {
                job.held_until = Duration::ZERO;
            }
            self.scheduler.find_stragglers(id, &self.config.backups, now);
            self.cancel_starving_reducers(id);
            self.fail_if_unserved(id);
            self.scheduler.update_runnable(id, now);
        }
        let jobs: Vec<u64> = self.lifecycles.keys().copied().collect();
        jobs.into_iter().for_each(|job| self.run_next_step(job));
        if self.swept_at.is_none_or(|swept_at| now >= swept_at + self.config.sweep) {
            self.swept_at = Some(now);
            let keep = self.state.jobs().map(|job| job.id).collect();
            self.outbox.add(Effect::Sweep { upto: self.state.applied(), keep });
        }
        self.scheduler.check_all_workers();
    }

    fn tick_worker(&mut self, id: u64) {
        let now = self.now.mono;
        let Some(worker) = self.fleet.get(id) else { return };
        let (is_dead, is_draining) = (now >= worker.lease_until, worker.draining);
        let waiting_since = worker.waiting_since;
        if is_dead {
            self.propose_remove(id);
        }
        if is_draining {
            self.handle_draining(id, true);
        }
        if waiting_since.is_some_and(|since| now >= since + self.config.poll_wait || self.has_new_segments(id)) {
            self.fleet.answer_now(id);
        }
        // The pause of a worker that was set aside may be over, so update whether it is idle.
        self.fleet.update(id, now, |_| {});
    }

    /// Cancels some reducers of a job if its maps wait while its reducers hold the slots.
    fn cancel_starving_reducers(&mut self, job: u64) {
        for attempt in self.scheduler.reducers_to_cancel(job, self.config.tick * 2, self.now.mono) {
            let Some(worker) = self.scheduler.attempt(attempt).map(|running| running.worker) else { continue };
            self.fleet.cancel(worker, attempt);
            self.give_up(attempt, "its slot was needed for maps of the job");
        }
    }

    /// Fails a job if no worker has been able to run it for `Config::unserved`.
    fn fail_if_unserved(&mut self, id: u64) {
        let Some(job) = self.scheduler.job_mut(id) else { return };
        let is_served = self.fleet.is_offered(job.offer, &job.record.spec.requires);
        if !job.is_unserved(is_served, self.config.unserved, self.now.mono) {
            return;
        }
        let app = job.record.spec.app.clone().unwrap_or_default();
        // Add the reason why suitable workers are missing, if it is known.
        let why = self.notices(id).into_iter().next().map(|why| format!("; {why}")).unwrap_or_default();
        let message = format!(
            "no worker has offered build {} of app {:?} for {:?}{why}",
            app.build, app.name, self.config.unserved
        );
        let next_step = "start workers that have it, or retry the job with an available build".to_string();
        self.fail(id, JobError { reason: Reason::NoWorker.into(), message, next_step }, false);
    }
}
