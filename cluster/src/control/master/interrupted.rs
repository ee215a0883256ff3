//! Saves what was running when a job failed or was cancelled: the attempts, and the figures of their functions.
//!
//! The job's `lifecycle` proposes them before it stores the history. If the leader is deposed first, the history has
//! only the attempts that had ended.

use std::sync::Arc;

use gristmill_proto::internal::v1 as wire;

use super::Master;
use crate::control::ids::AttemptId;
use crate::control::job::Job;
use crate::control::limits;

impl Master {
    /// If this job has just ended early, keeps what the scheduler knows about it. Must be called before the scheduler
    /// cancels the job's attempts.
    pub(super) fn save_interrupted(&mut self, id: u64) {
        let Some(job) = self.state.job(id).filter(|job| job.has_ended_early()) else { return };
        let Some(active_job) = self.scheduler.job(id) else { return };
        if self.state.level() < limits::INTERRUPTED_LEVEL {
            return;
        }

        let attempts = active_job.all_attempts().filter_map(|attempt| self.interruption(job, attempt));
        let attempts = attempts.take(limits::INTERRUPTED).collect();
        let mut status = job.status(self.state.cluster());
        self.scheduler.add_progress(job, self.now.wall_ms, &mut status);

        let note = wire::NoteInterrupted { job: id, attempts, functions: status.functions };
        self.lifecycles.entry(id).or_default().interrupted = Some(note);
    }

    /// The incident of an attempt that the job's end has stopped. `None` if the history has another end for it, or if it
    /// was assigned while the job's end was being replicated.
    fn interruption(&self, job: &Job, attempt: AttemptId) -> Option<wire::Incident> {
        let running = self.scheduler.attempt(attempt)?;
        let task = running.task;
        let record = job.task(task.stage, task.partition)?;
        let has_ended = record.has_accepted(attempt) || record.has_failed(attempt) || job.has_incident_of(attempt);
        if has_ended || running.given_ms > job.ended_ms {
            return None;
        }

        Some(wire::Incident {
            kind: wire::incident::Kind::Interrupted.into(),
            stage: task.stage.into(),
            partition: task.partition,
            attempt: Some(attempt.into()),
            worker: self.fleet.get(running.worker)?.name.clone(),
            given_ms: running.given_ms,
            backup: running.backup,
            ..wire::Incident::default()
        })
    }

    /// The record of a job, including interrupted attempts that are still on their way into the log. So a client that
    /// sees the job's end also sees them.
    pub fn job(&self, id: u64) -> Option<Arc<Job>> {
        let mut job = self.state.job(id)?.clone();
        if let Some(note) = self.lifecycles.get(&id).and_then(|lifecycle| lifecycle.unrecorded(&job)) {
            Arc::make_mut(&mut job).record_interrupted(note);
        }
        Some(job)
    }
}
