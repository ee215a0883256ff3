//! Handles everything that depends on time: expires leases, answers polls that have waited too long, finds stragglers
//! for backup attempts, preempts reducers that block maps, and retries failed operations.

use std::time::Duration;

use gristmill_proto::internal::v1 as wire;
use gristmill_proto::internal::v1::command::Action;
use gristmill_proto::v1::{JobError, job_error::Reason};

use super::outbox::Proposal;
use super::{Effect, Master};
use crate::control::limits::RESTART_LEVEL;

impl Master {
    pub(super) fn tick(&mut self) {
        let now = self.now.mono;
        let workers: Vec<u64> = self.fleet.iter().map(|(id, _)| id).collect();
        for id in workers {
            self.tick_worker(id);
        }

        for id in self.fleet.note_idle(now) {
            self.propose_drain(id);
        }

        self.missing_segments.forget_old(now, self.config.lease);
        self.forget_old_departures();
        let all_have_polled = self.fleet.iter().all(|(_, worker)| worker.has_polled);
        for id in self.scheduler.job_ids() {
            if let Some(job) = self.scheduler.job_mut(id).filter(|_| all_have_polled) {
                job.held_until = Duration::ZERO;
            }
            self.scheduler.find_stragglers(id, &self.config.backups, now);
            self.cancel_starving_reducers(id);
            self.check_served(id);
            self.check_reader(id);
            self.scheduler.update_runnable(id, now);
        }

        let jobs: Vec<u64> = self.lifecycles.keys().copied().collect();
        for job in jobs {
            self.run_next_step(job);
        }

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
        let is_dead = now >= worker.lease_until;
        let is_draining = worker.draining;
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

        // The worker's pause or set-aside period may have expired, so refresh its entry in the idle set.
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

    /// Records that the reader of a stream has asked for a part of this job.
    pub(crate) fn reader_asked(&mut self, job: u64) {
        for job in self.scheduler.job_mut(job) {
            job.read_at = Some(self.now.mono);
        }
    }

    /// Fails a stream whose reader is gone. Otherwise the job would keep its segments and count towards its user's
    /// quota forever.
    fn check_reader(&mut self, id: u64) {
        let Some(job) = self.scheduler.job_mut(id).filter(|job| job.record.is_stream()) else { return };
        if self.now.mono >= *job.read_at.get_or_insert(self.now.mono) + self.config.outage {
            let message = format!("nobody has read the stream for {} minutes", self.config.outage.as_secs() / 60);
            let next_step = "keep its reader running and connected, or store the result before you read it".into();
            self.fail(id, JobError { reason: Reason::Output.into(), message, next_step }, false);
        }
    }

    /// Handles a job that no worker can run. Waits for one lease, since a worker may be restarting, and then restarts
    /// the job on another build if there is one. Fails the job after `Config::unserved`.
    fn check_served(&mut self, id: u64) {
        let Some(job) = self.scheduler.job_mut(id) else { return };
        let now = self.now.mono;
        let record = job.record.clone();
        let is_served = self.fleet.is_offered(job.offer, &record.spec.requires);
        job.unserved_since = (!is_served).then(|| job.unserved_since.unwrap_or(now));
        let Some(since) = job.unserved_since else { return };
        if now >= since.max(job.restart_proposed_at) + self.config.lease
            && self.state.level() >= RESTART_LEVEL
            && let Some(whole) = self.state.job(record.parent().unwrap_or(id))
            && let Some(to) = self.state.workers.other_build(self.state.level(), whole)
        {
            job.restart_proposed_at = now;
            let restart = wire::RestartJob { job: whole.id, from: record.build().into(), to };
            return self.outbox.propose(self.now, Proposal::Restart, Action::RestartJob(restart));
        }

        if now < since + self.config.unserved {
            return;
        }

        let app = record.spec.app.clone().unwrap_or_default();
        // Add the reason why suitable workers are missing, if it is known.
        let why = self.notices_of_workers(id).into_iter().next().map(|why| format!("; {why}")).unwrap_or_default();
        let message = format!(
            "no worker has offered build {} of app {:?} for {:?}{why}",
            app.build, app.name, self.config.unserved
        );
        let next_step = "start workers that have it, or retry the job with an available build".to_string();
        self.fail(id, JobError { reason: Reason::NoWorker.into(), message, next_step }, false);
    }
}
