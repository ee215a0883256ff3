//! Starts the passes of a job with steps. The job ends when its last pass completes, or when any pass fails. The leader
//! chooses the passes (`control/passes.rs`), so a later release can change how passes are chosen without needing a new
//! feature level.

use std::sync::Arc;

use gristmill_engine::error::{Advice, Message};
use gristmill_proto::internal::v1 as wire;
use gristmill_proto::internal::v1::refused::Code;
use gristmill_proto::internal::v1::reply::Outcome;
use gristmill_proto::v1::{JobSpec, JobStatus, job_error::Reason};

use super::{ACCEPTED, ALREADY, ApplyContext, Change};
use crate::control::ids::job_name;
use crate::control::job::{Job, JobState};
use crate::control::jobs::Jobs;
use crate::control::message::{job_error, of_job_error};
use crate::control::refusal::{Decision, no_job, refused};
use crate::control::spec;

impl Jobs {
    /// The latest pass of a job with steps; `None` once that pass is archived.
    pub(in crate::control) fn pass_of(&self, job: &Job) -> Option<&Arc<Job>> {
        self.unarchived.get(&job.passes.as_ref()?.latest)
    }

    /// Whether the output of a job is decided, and being published.
    pub(super) fn is_committing(&self, job: &Job) -> bool {
        let last_pass = self.pass_of(job).filter(|pass| pass.is_last_pass());
        let state = last_pass.map_or(job.state, |pass| pass.state);
        state == JobState::Committing
    }

    pub(super) fn start_pass(&mut self, cx: &mut ApplyContext, start: wire::StartPass) -> Decision<Outcome> {
        let pass = start.pass.unwrap_or_default();
        let spec = start.spec.unwrap_or_default();
        let id = pass.parent;
        let parent = self.unarchived.get(&id).ok_or_else(|| no_job(id))?;
        let is_plain = spec::steps(&spec).is_none() && spec.then.is_none();
        let before = match &parent.passes {
            Some(passes) if is_plain => passes.clone(),
            _ => return Err(refused(Code::Invalid, format!("the pass of job {id} is invalid"), "")),
        };
        let is_next_pass = start.number == before.started + 1 && self.pass_of(parent).is_none();
        if parent.has_ended() || !is_next_pass {
            return Ok(ALREADY);
        }

        let principal = parent.principal.clone();
        if let Err((reason, wire::Refused { message, next_step, .. })) = self.check_pass(&pass, &spec) {
            let error = job_error(reason, format!("{}: {message}", pass.label), next_step);
            self.end(cx, id, JobState::Failed, Some(error));
            return Ok(ACCEPTED);
        }

        let Some(parent) = self.get_mut(id) else { return Err(no_job(id)) };
        let latest = cx.index;
        parent.add_incident(wire::Incident {
            at_ms: cx.now_ms,
            kind: wire::incident::Kind::Pass.into(),
            detail: pass.label.clone(),
            pass: latest,
            ..Default::default()
        });
        parent.passes = Some(Arc::new(wire::Passes {
            started: start.number,
            latest,
            label: pass.label.clone(),
            progress: start.progress,
            ended: None,
            restarts: before.restarts,
        }));
        if parent.state == JobState::Queued {
            parent.started_ms = cx.now_ms;
            parent.set_state(JobState::Mapping);
        }

        cx.changes.push(Change::Job(id));
        let mut job = Job::new(latest, principal, Arc::new(spec), cx.now_ms);
        job.pass = Some(Arc::new(pass));
        self.enter(&job);
        self.insert(cx, job);
        Ok(ACCEPTED)
    }

    fn check_pass(&self, pass: &wire::Pass, spec: &JobSpec) -> Result<(), (Reason, wire::Refused)> {
        spec::check(spec).map_err(|refused| (Reason::Arguments, refused))?;
        // Skip the check for the last pass: it writes the parent's output, which the parent has already claimed.
        if pass.is_last {
            return Ok(());
        }
        self.check_unclaimed(spec).map_err(|refused| (Reason::Output, refused))
    }

    /// Propagates the end of a job: from a pass to its parent, and from a job with steps to its pass.
    pub(super) fn propagate_end(&mut self, cx: &mut ApplyContext, job: &Job) {
        // A committing pass is not cancelled, because its output is decided.
        if let Some(pass) = self.pass_of(job).filter(|pass| pass.state < JobState::Committing) {
            return self.end(cx, pass.id, JobState::Cancelled, job.error.as_deref().cloned());
        }

        let Some(pass) = &job.pass else { return };
        let Some(parent) = self.get_mut(pass.parent) else { return };
        let Some(passes) = &mut parent.passes else { return };
        Arc::make_mut(passes).ended = Some(JobStatus { spec: None, ..job.marked_status(cx.cluster) });
        cx.changes.push(Change::Job(pass.parent));
        let has_next_pass = job.state == JobState::Completed && !pass.is_last;
        if parent.has_ended() || has_next_pass {
            return;
        }

        parent.decided_ms = if pass.is_last { job.decided_ms } else { 0 };
        let mut error = job.error.as_deref().cloned();
        if job.state == JobState::Failed
            && let Some(error) = &mut error
        {
            let (message, mut next_step) = of_job_error(error);
            // These errors normally advise debugging the task or skipping bad records. That advice does not apply to a
            // pass, so replace it.
            if matches!(error.reason(), Reason::TaskFailed | Reason::BadRecord) {
                let logs = format!("see `gristmill job logs {}`", job_name(cx.cluster, pass.parent));
                let retry = Message::from("correct the cause and ") + Advice::RetryJob;
                next_step = retry + "; " + Advice::SeeLogs.with_text(logs);
            }
            *error = job_error(error.reason(), Message::from(format!("{}: ", pass.label)) + message, next_step);
        }
        self.end(cx, pass.parent, job.state, error);
    }

    /// Makes a job that was restored from a backup restart from its first step, unless the job has ended or has an
    /// unfinished pass. If the backup was taken between two passes, the old cluster may since have deleted the datasets
    /// that the next pass would read.
    pub(super) fn restart_passes(&mut self, id: u64) {
        let Some(job) = self.unarchived.get(&id) else { return };
        let has_unfinished_pass = self.pass_of(job).is_some_and(|pass| !pass.has_ended());
        if job.has_ended() || has_unfinished_pass {
            return;
        }

        let Some(wire::Passes { started, latest, restarts, .. }) = job.passes.as_deref().cloned() else { return };
        let passes = wire::Passes { started, restarts: restarts.saturating_add(1), ..Default::default() };
        if let Some(job) = self.get_mut(id) {
            job.passes = Some(Arc::new(passes));
        }
        self.remove(latest);
    }
}
