//! Commands that complete, fail, cancel and archive jobs.
//!
//! Once a job is committing, its output is decided: the list of objects to publish is final. The job can no longer be
//! cancelled, and fails only if the output cannot be published. So a commit never races with an abort.

use std::sync::Arc;

use gristmill_engine::knob;
use gristmill_proto::internal::v1 as wire;
use gristmill_proto::internal::v1::refused::Code;
use gristmill_proto::internal::v1::reply::Outcome;
use gristmill_proto::v1::{JobError, job_error::Reason};

use super::{ACCEPTED, ALREADY, ApplyContext, Change};
use crate::control::ids::Digest;
use crate::control::job::{Job, JobState};
use crate::control::jobs::Jobs;
use crate::control::limits;
use crate::control::message::{job_error, replicated};
use crate::control::refusal::{Decision, no_job, refused};
use crate::control::task::truncate;

impl Jobs {
    pub(super) fn cancel(&mut self, cx: &mut ApplyContext, cancel: wire::CancelJob) -> Decision<Outcome> {
        let id = cancel.job;
        let job = self.unarchived.get(&id).ok_or_else(|| no_job(id))?;
        match job.state {
            JobState::Cancelled => return Ok(ALREADY),
            _ if self.is_committing(job) => {
                let message = format!("the output of job {id} is being published");
                return Err(refused(Code::State, message, "wait until the job has ended"));
            }
            _ if job.has_ended() => {
                return Err(refused(Code::State, format!("job {id} has ended"), ""));
            }
            _ => {}
        }

        let cancelled_by = format!("cancelled by {}", cx.principal);
        let reason = truncate(cancel.reason, limits::NEXT_STEP_BYTES);
        let message = if reason.is_empty() { cancelled_by } else { format!("{cancelled_by}: {reason}") };
        let error = job_error(Reason::Cancelled, message, "");
        self.end(cx, id, JobState::Cancelled, Some(error));
        Ok(ACCEPTED)
    }

    pub(super) fn published(&mut self, cx: &mut ApplyContext, id: u64) -> Decision<Outcome> {
        let job = self.unarchived.get(&id).ok_or_else(|| no_job(id))?;
        match job.state {
            JobState::Completed => Ok(ALREADY),
            JobState::Committing => {
                self.end(cx, id, JobState::Completed, None);
                Ok(ACCEPTED)
            }
            _ => Err(refused(Code::State, format!("the output of job {id} is not decided yet"), "")),
        }
    }

    pub(super) fn fail(&mut self, cx: &mut ApplyContext, fail: wire::FailJob) -> Decision<Outcome> {
        let job = self.unarchived.get(&fail.job).ok_or_else(|| no_job(fail.job))?;
        if job.has_ended() {
            return Ok(ALREADY);
        }
        if self.is_committing(job) && !fail.unpublishable {
            return Err(refused(Code::State, format!("the output of job {} is already decided", fail.job), ""));
        }
        self.end(cx, fail.job, JobState::Failed, Some(fail.error.unwrap_or_default()));
        Ok(ACCEPTED)
    }

    /// Ends a job, and also updates or ends its running pass or its parent job.
    pub(super) fn end(&mut self, cx: &mut ApplyContext, id: u64, state: JobState, error: Option<JobError>) {
        let ended = self.end_alone(cx, id, state, error);
        if let Some(job) = ended {
            self.propagate_end(cx, &job);
        }
    }

    /// Ends a job without affecting its pass or parent. Releases the output names that it claimed, and starts the next
    /// job of the sequence if this job completed. A completed job keeps the claim on its own output until it is
    /// archived, because until then a delayed publisher may still find the source objects and write that output again.
    pub(super) fn end_alone(
        &mut self,
        cx: &mut ApplyContext,
        id: u64,
        state: JobState,
        error: Option<JobError>,
    ) -> Option<Job> {
        let job = self.get_mut(id)?;
        job.set_state(state);
        job.ended_ms = cx.now_ms;
        job.error = error.map(|error| Arc::new(bounded(cx.level, error)));
        if state == JobState::Completed && job.spec.then.is_some() {
            job.next = cx.index;
        }

        let job: Job = job.clone();
        cx.changes.push(Change::Job(id));
        self.leave(&job);
        if state == JobState::Completed {
            self.hold_output(&job);
            self.begin_next(cx, &job);
        }
        Some(job)
    }

    pub(super) fn archive_job(&mut self, cx: &mut ApplyContext, archive: &wire::ArchiveJob) -> Decision<Outcome> {
        if self.archive.contains_key(&archive.job) {
            return Ok(ALREADY);
        }

        let job = self.unarchived.get(&archive.job).ok_or_else(|| no_job(archive.job))?;
        let is_finished = job.has_ended() && self.pass_of(job).is_none();
        let has_history = archive.history.len() == size_of::<Digest>();
        if !is_finished || !has_history {
            return Err(refused(Code::State, format!("job {} cannot be archived yet", job.id), ""));
        }

        let row = wire::ArchiveRecord {
            id: job.id,
            principal: job.principal.to_string(),
            app: job.app_name().to_string(),
            state: job.state.into(),
            submitted_ms: job.submitted_ms,
            ended_ms: job.ended_ms,
            history: archive.history.clone(),
            reason: job.error.as_ref().map_or(0, |error| error.reason),
        };

        match job.parent() {
            Some(parent) => cx.changes.push(Change::Job(parent)),
            None => self.keep_row(row),
        }

        self.remove(archive.job);
        cx.changes.push(Change::Job(archive.job));
        Ok(ACCEPTED)
    }

    /// Adds a job's summary row to the archive. Drops the oldest rows if the archive is full.
    pub(super) fn keep_row(&mut self, row: wire::ArchiveRecord) {
        self.archive.insert(row.id, Arc::new(row));
        while self.archive.len() > knob!(limits::ARCHIVE, 1, 4) {
            let Some(oldest) = self.archive.get_min().map(|(id, _)| *id) else { break };
            self.archive.remove(&oldest);
        }
    }
}

fn bounded(level: u32, error: JobError) -> JobError {
    let message = truncate(error.message, limits::ERROR_BYTES);
    let next_step = truncate(error.next_step, limits::NEXT_STEP_BYTES);
    let fields = replicated(level, &message, error.fields);
    let next_step_fields = replicated(level, &next_step, error.next_step_fields);
    JobError { reason: error.reason, message, next_step, fields, next_step_fields }
}
