//! Explains why a job waits. The notices appear in the job's status, and in its error if it waits too long.

use std::time::Duration;

use gristmill_engine::knob;

use super::fleet::Fleet;
use super::lifecycle::Lifecycle;
use super::pool::Notices;
use super::remotes;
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
        let mut notices = Vec::new();
        if let Some(retry) = lifecycle.and_then(Lifecycle::waits_for) {
            notices.push(retry);
        }
        if let Some(retry) = self.scheduler.job(job).and_then(ActiveJob::waits_for) {
            notices.push(retry);
        }

        notices.extend(self.notices_of_workers(job));
        if let Some(missing) = self.missing_worker(job) {
            notices.push(missing);
        }
        if let Some(job) = self.state.job(job)
            && job.is_open()
            && job.waits_for_reader()
        {
            notices.push(format!("its reader is at part {}", job.parts_read));
        }

        notices.truncate(knob!(MAX_NOTICES, 1, 2));
        notices
    }

    /// Describes the kind of worker that a job needs, if the cluster has no such worker.
    fn missing_worker(&self, id: u64) -> Option<String> {
        let job = self.scheduler.job(id).filter(|job| job.unserved_since.is_some())?;
        if let Some(missing) = self.missing_capabilities(id) {
            return Some(missing);
        }
        if remotes::unreached(job, self.state, self.fleet).is_some() {
            return None;
        }

        let app = job.record.spec.app.as_ref()?;
        let requires = &job.record.spec.requires;
        let with_capabilities =
            if requires.is_empty() { String::new() } else { format!(" with {}", requires.join(", ")) };
        Some(format!("no worker{with_capabilities} has build {} of app {:?}", app.build, app.name))
    }

    /// Names the capabilities that a job requires, if no worker has them all.
    pub(super) fn missing_capabilities(&self, id: u64) -> Option<String> {
        let job = self.scheduler.job(id)?;
        let is_missing =
            |requires: &&[String]| !requires.is_empty() && !self.fleet.iter().any(|(_, worker)| worker.suits(requires));
        let mut needed = std::iter::once(&job.record.spec.requires[..]).chain(remotes::awaited(job, self.fleet));
        let requires = needed.find(is_missing)?;
        Some(format!("the job needs a worker with {}, and there is none", requires.join(", ")))
    }

    pub(super) fn notices_of_workers(&self, id: u64) -> Vec<String> {
        let Some(job) = self.scheduler.job(id) else { return Vec::new() };
        let mut notices = Vec::new();
        if let Some(name) = remotes::unreached(job, self.state, self.fleet) {
            notices.push(format!("the workers of a function cannot reach worker {name}, whose tasks call it"));
        }
        for (_, worker) in self.fleet.iter() {
            if let Some(why) = &worker.leave_reason
                && self.scheduler.jobs_on(worker).contains(&id)
            {
                notices.push(format!("worker {} leaves: {why}", worker.name));
            }
        }

        // A job that a new leader holds back waits for workers too.
        let after_any_hold = Duration::MAX;
        let mut awaited = remotes::awaited(job, self.fleet);
        if job.is_runnable(after_any_hold) {
            awaited.push(&job.record.spec.requires);
        }

        let app = job.record.spec.app.clone().unwrap_or_default();
        let serves = |problems: &Notices, requires: &[String]| match self.state.pool(&problems.pool) {
            Some(pool) => can_serve(pool, &app.name, &app.build, requires),
            None => problems.general || suits(&problems.capabilities, requires),
        };

        for problems in self.pool_notices {
            if awaited.iter().any(|requires| serves(problems, requires)) {
                notices.extend_from_slice(&problems.lines);
            }
        }

        notices.truncate(knob!(MAX_NOTICES, 1, 2));
        notices
    }
}
