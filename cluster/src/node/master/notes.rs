//! Creates the notes (log events for operators) that the leader emits about jobs, attempts and workers.
//!
//! Notes are derived by comparing the state before and after commands, so the commands need not record them. Notes are
//! informational and may be lost. The complete history of a job is in `control::history`.

use std::collections::BTreeSet;
use std::time::Duration;

use gristmill_proto::internal::v1 as wire;
use gristmill_proto::internal::v1::incident::Kind;
use gristmill_proto::v1::job_error::Reason;

use crate::control::apply::Change;
use crate::control::ids::{AttemptId, job_name};
use crate::control::job::{Job, JobState};
use crate::control::state::State;
use crate::node::env::{Leaving, Note};

/// Jobs that have had a task assigned, so that only the first assignment of each job produces a note.
#[derive(Debug)]
pub(super) struct StartedJobs(BTreeSet<u64>);

impl StartedJobs {
    /// The initial set of a new leader. It contains every planned job, because an earlier leader may have assigned its
    /// tasks.
    pub(super) fn of(state: &State) -> Self {
        Self(state.jobs().filter(|job| job.state != JobState::Queued).map(|job| job.id).collect())
    }

    /// Returns a note for each job that gets its first task assignment in this poll answer.
    pub(super) fn started_by(&mut self, state: &State, answer: &wire::PollAnswer) -> Vec<Note> {
        let mut notes = Vec::new();
        for assignment in &answer.assignments {
            let Some(job) = assignment.task.and_then(|task| state.job(task.job)) else { continue };
            let job = job.parent().and_then(|parent| state.job(parent)).unwrap_or(job);
            let is_first_task = self.0.insert(job.id);
            if is_first_task {
                let waited = Duration::from_millis(assignment.given_ms.saturating_sub(job.submitted_ms));
                notes.push(Note::JobBegun { job: job_name(state.cluster(), job.id), waited });
            }
        }
        notes
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// Removes the jobs in `changes` that have ended.
    pub(super) fn forget_ended(&mut self, state: &State, changes: &[Change]) {
        for change in changes {
            if let Change::Job(job) = change
                && state.job(*job).is_none_or(|job| job.has_ended())
            {
                self.0.remove(job);
            }
        }
    }
}

/// Notes about the differences between two states. `changes` lists everything that may have changed.
pub(super) fn between(before: &State, after: &State, changes: &[Change]) -> Vec<Note> {
    let job_of = |change: &Change| match change {
        Change::Job(job) => Some(*job),
        Change::Task(task) => Some(task.job),
        Change::Worker(_) | Change::Pools => None,
    };
    let jobs: BTreeSet<u64> = changes.iter().filter_map(job_of).collect();

    let mut notes = Vec::new();
    for job in jobs {
        if let Some(record) = after.job(job) {
            add_job_notes(after.cluster(), before.job(job).map(AsRef::as_ref), record, &mut notes);
        }
    }

    for change in changes {
        if let Change::Worker(worker) = change
            && let Some(note) = worker_note(before, after, *worker)
        {
            notes.push(note);
        }
    }
    notes
}

fn add_job_notes(cluster: u64, before: Option<&Job>, after: &Job, notes: &mut Vec<Note>) {
    let name = || job_name(cluster, after.id);
    if before.is_none() && after.pass.is_none() {
        notes.push(Note::JobSubmitted {
            job: name(),
            user: after.principal.clone(),
            app: after.app_name().to_string(),
        });
    }

    let total = |job: &Job| job.incidents_left_out + job.incidents.len() as u64;
    let new_count = total(after).saturating_sub(before.map_or(0, total));
    let new_count = usize::try_from(new_count).unwrap_or(usize::MAX);
    let old_count = after.incidents.len().saturating_sub(new_count);
    let new_incidents = after.incidents.iter().skip(old_count);
    for incident in new_incidents.filter(|incident| incident.kind() == Kind::Failed) {
        notes.push(Note::AttemptFailed {
            job: name(),
            stage: incident.stage(),
            partition: incident.partition,
            attempt: AttemptId::from(incident.attempt.unwrap_or_default()),
            worker: incident.worker.clone(),
            cause: incident.cause(),
        });
    }

    let has_just_ended = after.has_ended() && !before.is_some_and(Job::has_ended);
    if has_just_ended && after.pass.is_none() {
        let reason = after.error.as_ref().map_or(Reason::Unspecified, |error| error.reason());
        let took = Duration::from_millis(after.ended_ms.saturating_sub(after.submitted_ms));
        notes.push(Note::JobEnded { job: name(), state: after.state, reason, took });
    }
}

fn worker_note(before: &State, after: &State, worker: u64) -> Option<Note> {
    let info = |state: &State| state.worker(worker).and_then(|worker| worker.info.clone());
    match (info(before), info(after)) {
        (None, Some(new)) => Some(Note::WorkerJoined { worker: new.name, slots: new.slots }),
        (Some(gone), None) => {
            let how = if after.has_drained(worker) {
                Leaving::Drained
            } else if after.worker_named(&gone.name).is_some() {
                Leaving::Replaced
            } else {
                Leaving::Lost
            };
            Some(Note::WorkerLeft { worker: gone.name, how })
        }
        _ => None,
    }
}
