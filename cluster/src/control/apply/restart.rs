//! Restarts a job on another build when no worker offers the job's current build.
//!
//! Results of different builds are never mixed, because builds may encode or order keys differently. So all task
//! results are discarded, and a job with steps restarts from its first step. The job keeps its id, its claim on the
//! output, and its plan.

use std::sync::Arc;

use gristmill_proto::internal::v1 as wire;
use gristmill_proto::internal::v1::refused::Code;
use gristmill_proto::internal::v1::reply::Outcome;
use gristmill_proto::v1::{JobError, job_error::Reason};

use super::{ACCEPTED, ALREADY, ApplyContext, Change};
use crate::control::job::{Job, JobState};
use crate::control::jobs::Jobs;
use crate::control::limits;
use crate::control::refusal::{Decision, no_job, refused};

impl Jobs {
    pub(super) fn restart(&mut self, cx: &mut ApplyContext, restart: wire::RestartJob) -> Decision<Outcome> {
        let wire::RestartJob { job: id, from, to } = restart;
        let job = self.unarchived.get(&id).ok_or_else(|| no_job(id))?;
        let may_restart = job.pass.is_none() && !job.keeps_build;
        if !may_restart || to.len() > limits::SHORT_NAME_BYTES {
            return Err(refused(Code::Invalid, format!("job {id} cannot begin again on this build"), ""));
        }

        let pass = self.pass_of(job).filter(|pass| !pass.has_ended());
        // A committing job or pass needs no workers, so there is no reason to restart it.
        let is_committing = pass.unwrap_or(job).state == JobState::Committing;
        let needs_workers = !job.has_ended() && !is_committing;
        if job.build() != from || !needs_workers {
            return Ok(ALREADY);
        }

        let detail = format!("no worker has build {from} any more; the job runs on build {to}");
        if let Some(pass) = pass.map(|pass| pass.id) {
            let error = JobError { reason: Reason::Cancelled.into(), message: detail.clone(), ..Default::default() };
            self.end_alone(cx, pass, JobState::Cancelled, Some(error));
        }

        let job = self.get_mut(id).ok_or_else(|| no_job(id))?;
        let spec = Arc::make_mut(&mut job.spec);
        let app = spec.app.get_or_insert_default();
        app.build = to;
        job.forget_results();
        let kind = wire::incident::Kind::Restarted.into();
        job.add_incident(wire::Incident { at_ms: cx.now_ms, kind, detail, ..Default::default() });
        cx.changes.push(Change::Job(id));
        Ok(ACCEPTED)
    }
}

impl Job {
    fn forget_results(&mut self) {
        if let Some(passes) = self.passes.as_mut().map(Arc::make_mut) {
            passes.progress = String::new();
            passes.ended = None;
            passes.restarts = passes.restarts.saturating_add(1);
        }
        for task in self.survey.iter_mut().chain(&mut self.maps) {
            task.result = None;
        }
        self.functions = Arc::default();
        self.raise_epoch();
    }
}
