//! Records what was running when a job failed or was cancelled. Only the leader knows that, so it follows the job's end
//! in a command of its own (`master/interrupted.rs`).

use std::sync::Arc;

use gristmill_proto::internal::v1 as wire;
use gristmill_proto::internal::v1::refused::Code;
use gristmill_proto::internal::v1::reply::Outcome;

use super::{ACCEPTED, ALREADY, ApplyContext, Change};
use crate::control::ids::AttemptId;
use crate::control::job::{Job, JobState};
use crate::control::jobs::Jobs;
use crate::control::refusal::{Decision, no_job, refused};
use crate::control::task::truncate;
use crate::control::{figures, limits};

impl Jobs {
    pub(super) fn note_interrupted(
        &mut self,
        cx: &mut ApplyContext,
        note: &wire::NoteInterrupted,
    ) -> Decision<Outcome> {
        let job = self.get_mut(note.job).ok_or_else(|| no_job(note.job))?;
        if !job.has_ended_early() {
            return Err(refused(Code::State, format!("job {} has neither failed nor been cancelled", note.job), ""));
        }
        if job.has_recorded(note) {
            return Ok(ALREADY);
        }

        job.record_interrupted(note);
        cx.changes.push(Change::Job(note.job));

        // A job with steps has a copy of the status of its last pass.
        let job = job.clone();
        self.propagate_end(cx, &job);
        Ok(ACCEPTED)
    }
}

impl Job {
    /// Whether the job has failed or was cancelled.
    pub(in crate::control) fn has_ended_early(&self) -> bool {
        matches!(self.state, JobState::Failed | JobState::Cancelled)
    }

    /// Whether an incident is about this attempt.
    pub(in crate::control) fn has_incident_of(&self, attempt: AttemptId) -> bool {
        self.incidents.iter().any(|incident| incident.attempt == Some(attempt.into()))
    }

    /// Whether `note` has been applied. Checks only its last attempt, because the history may have dropped the others.
    pub(in crate::control) fn has_recorded(&self, note: &wire::NoteInterrupted) -> bool {
        let last_attempt = note.attempts.last().and_then(|incident| incident.attempt);
        let has_attempts = last_attempt.is_none_or(|attempt| self.has_incident_of(attempt.into()));
        has_attempts && *self.functions == figures::summed(&note.functions)
    }

    /// Adds the attempts of `note` to the history, and replaces the figures of the job's functions.
    pub(in crate::control) fn record_interrupted(&mut self, note: &wire::NoteInterrupted) {
        self.functions = Arc::new(figures::summed(&note.functions));
        for attempt in note.attempts.iter().take(limits::INTERRUPTED) {
            self.add_incident(wire::Incident {
                at_ms: self.ended_ms,
                kind: wire::incident::Kind::Interrupted.into(),
                worker: truncate(attempt.worker.clone(), limits::LONG_NAME_BYTES),
                ..attempt.clone()
            });
        }
    }
}
