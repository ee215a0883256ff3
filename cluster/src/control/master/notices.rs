//! Explains why a job waits. The notices appear in the job's status, and in its error if it waits too long.

use std::time::Duration;

use gristmill_engine::knob;

use super::fleet::Fleet;
use super::lifecycle::Lifecycle;
use super::pool::Notices;
use super::scheduler::{ActiveJob, Scheduler};
use crate::control::state::State;
use crate::control::workers::{can_serve, suits};

/// Maximum number of notices that are shown for a job.
const MAX_NOTICES: usize = 16;

/// Explains why jobs wait.
pub(super) struct Explainer<'m> {
    pub(super) state: &'m State,
    pub(super) fleet: &'m Fleet,
    pub(super) scheduler: &'m Scheduler,
    pub(super) pool_notices: &'m [Notices],
}

impl Explainer<'_> {
    /// Messages that explain why a job is waiting, such as the error of an operation or task that is being retried, or
    /// the reason why workers are missing.
    pub(super) fn notices(&self, job: u64, lifecycle: Option<&Lifecycle>) -> Vec<String> {
        let of_operation = lifecycle.and_then(Lifecycle::waits_for);
        let retried = of_operation.into_iter().chain(self.scheduler.job(job).and_then(ActiveJob::waits_for));
        let reader = self.state.job(job).filter(|job| job.is_open() && job.waits_for_reader());
        retried
            .chain(self.notices_of_workers(job))
            .chain(self.missing_worker(job))
            .chain(reader.map(|job| format!("its reader is at part {}", job.parts_read)))
            .take(knob!(MAX_NOTICES, 1, 2))
            .collect()
    }

    /// Describes the kind of worker that a job needs, if the cluster has no such worker.
    fn missing_worker(&self, id: u64) -> Option<String> {
        let job = self.scheduler.job(id).filter(|job| job.unserved_since.is_some())?;
        let app = job.record.spec.app.as_ref()?;
        let requires = &job.record.spec.requires;
        let with = if requires.is_empty() { String::new() } else { format!(" with {}", requires.join(", ")) };
        Some(format!("no worker{with} has build {} of app {:?}", app.build, app.name))
    }

    pub(super) fn notices_of_workers(&self, id: u64) -> Vec<String> {
        let Some(job) = self.scheduler.job(id) else { return Vec::new() };
        let leaving = self.fleet.iter().filter_map(|(_, worker)| {
            let why = worker.leave_reason.as_ref().filter(|_| self.scheduler.jobs_on(worker).contains(&id))?;
            Some(format!("worker {} leaves: {why}", worker.name))
        });
        let waits = job.is_runnable(Duration::MAX);
        let app = job.record.spec.app.clone().unwrap_or_default();
        let requires = &job.record.spec.requires;
        let serves = |of: &Notices| match self.state.pool(&of.pool) {
            Some(pool) => can_serve(pool, (&app.name, &app.build), requires),
            None => of.general || suits(&of.capabilities, requires),
        };

        let of_pools = self.pool_notices.iter().filter(|notices| waits && serves(notices));
        leaving.chain(of_pools.flat_map(|pool| pool.lines.iter().cloned())).take(knob!(MAX_NOTICES, 1, 2)).collect()
    }
}
