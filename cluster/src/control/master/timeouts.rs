//! Finds the jobs that have waited too long: streams whose reader is gone, and jobs that no worker can run.

use gristmill_proto::internal::v1 as wire;
use gristmill_proto::internal::v1::command::Action;
use gristmill_proto::v1::{JobError, job_error::Reason};

use super::fleet::Fleet;
use super::notices::Explainer;
use super::outbox::{Outbox, Proposal};
use super::pool::Notices;
use super::remotes;
use super::scheduler::Scheduler;
use super::{Config, Now};
use crate::control::message::job_error;
use crate::control::state::State;

/// Finds the jobs that have waited too long.
pub(super) struct Watchdog<'m> {
    pub(super) config: &'m Config,
    pub(super) now: Now,
    pub(super) state: &'m State,
    pub(super) fleet: &'m Fleet,
    pub(super) pool_notices: &'m [Notices],
    pub(super) scheduler: &'m mut Scheduler,
    pub(super) outbox: &'m mut Outbox,
}

impl Watchdog<'_> {
    /// Returns an error for a stream whose reader is gone. Otherwise the job would keep its segments and count towards
    /// its user's quota forever.
    pub(super) fn check_reader(&mut self, id: u64) -> Result<(), JobError> {
        let Some(job) = self.scheduler.job_mut(id).filter(|job| job.record.is_stream()) else { return Ok(()) };
        let read_at = *job.read_at.get_or_insert(self.now.mono);
        if self.now.mono >= read_at + self.config.outage {
            let message = format!("nobody has read the stream for {} minutes", self.config.outage.as_secs() / 60);
            let next_step = "keep its reader running and connected, or store the result before you read it";
            return Err(job_error(Reason::Output, message, next_step));
        }
        Ok(())
    }

    /// Handles a job that no worker can run. Waits for one lease, since a worker may be restarting, and then restarts
    /// the job on another build if there is one. Returns an error after `Config::unserved`.
    pub(super) fn check_served(&mut self, id: u64) -> Result<(), JobError> {
        let is_served = self.is_served(id);
        let Some(job) = self.scheduler.job_mut(id) else { return Ok(()) };
        let now = self.now.mono;
        let record = job.record.clone();
        if is_served {
            job.unserved_since = None;
            return Ok(());
        }

        let since = *job.unserved_since.get_or_insert(now);
        let restart_at = since.max(job.restart_proposed_at) + self.config.lease;
        let submitted_id = record.parent().unwrap_or(id);
        if now >= restart_at
            && let Some(submitted_job) = self.state.job(submitted_id)
            && let Some(build) = self.state.workers.other_build(self.state.level(), submitted_job)
        {
            job.restart_proposed_at = now;
            let restart = wire::RestartJob { job: submitted_job.id, from: record.build().into(), to: build };
            self.outbox.propose(self.now, Proposal::Restart, Action::RestartJob(restart));
            return Ok(());
        }

        if now < since + self.config.unserved {
            return Ok(());
        }

        let app = record.spec.app.clone().unwrap_or_default();
        // Add the reason why suitable workers are missing, if it is known.
        let mut notices = self.explainer().notices_of_workers(id);
        notices.extend(self.explainer().missing_capabilities(id));
        let why = notices.first().map(|why| format!("; {why}")).unwrap_or_default();
        let message = format!(
            "no worker has offered build {} of app {:?} for {:?}{why}",
            app.build, app.name, self.config.unserved
        );
        let next_step = "start workers that have it, or retry the job with an available build".to_string();
        Err(job_error(Reason::NoWorker, message, next_step))
    }

    /// Whether a worker could start tasks of a job, or a draining one still finishes some. The remote functions
    /// for which they wait must have a worker too, which reaches them.
    fn is_served(&self, id: u64) -> bool {
        let Some(job) = self.scheduler.job(id) else { return false };
        if remotes::unreached(job, self.state, self.fleet).is_some() {
            return false;
        }
        if remotes::awaited(job, self.fleet).iter().any(|requires| !self.fleet.is_offered(job.offer, requires)) {
            return false;
        }
        if self.fleet.is_offered(job.offer, &job.record.spec.requires) {
            return true;
        }
        self.fleet.iter().any(|(_, worker)| worker.draining && self.scheduler.jobs_of(&worker.attempts).contains(&id))
    }

    fn explainer(&self) -> Explainer<'_> {
        Explainer { state: self.state, fleet: self.fleet, scheduler: self.scheduler, pool_notices: self.pool_notices }
    }
}
