//! Applies the task changes that workers and the leader report, such as a completion, a failure or lost output.
//!
//! The first completed attempt of a task wins. An attempt is accepted only for its own job, epoch and partition, while
//! its worker's incarnation is alive, and only if it has not failed before. Its term does not matter: attempts that an
//! earlier leader assigned are equally valid.

use std::sync::Arc;

use gristmill_engine::error::{Advice, Message, Place as FailurePlace};
use gristmill_proto::internal::v1 as wire;
use gristmill_proto::internal::v1::failure::Cause;
use gristmill_proto::internal::v1::reply::Outcome;
use gristmill_proto::internal::v1::task_change::What;
use gristmill_proto::v1::{JobError, job_error::Reason};

use super::{ApplyContext, Change};
use crate::control::ids::{AttemptId, Stage, TaskId, job_name, tag};
use crate::control::job::{Job, JobState};
use crate::control::jobs::Jobs;
use crate::control::task::{self, AttemptInfo, Failed, Place};
use crate::control::workers::Workers;
use crate::control::{history, limits, message};
use wire::Verdict;
use wire::incident::Kind as Incident;

impl Jobs {
    pub(super) fn change_tasks(
        &mut self,
        cx: &mut ApplyContext,
        workers: &Workers,
        changes: wire::TaskChanges,
    ) -> Outcome {
        let changes = changes.changes.into_iter().take(limits::CHANGES);
        let mut verdicts = Vec::with_capacity(changes.len());
        for change in changes {
            let verdict = self.change_task(cx, workers, change);
            verdicts.push(verdict.into());
        }
        Outcome::Changes(wire::ChangesCounted { verdicts })
    }

    fn change_task(&mut self, cx: &mut ApplyContext, workers: &Workers, change: wire::TaskChange) -> Verdict {
        let Some((task, attempt, epoch)) = change.task.as_ref().and_then(TaskId::read) else { return Verdict::Invalid };
        let Some(what) = change.what else { return Verdict::Invalid };
        let Some(job) = self.unarchived.get(&task.job) else { return Verdict::Late };
        let Some(record) = job.task(task.stage, task.partition) else {
            return if job.plan.is_some() { Verdict::Invalid } else { Verdict::Late };
        };

        if matches!(what, What::Done(_)) && record.has_accepted(attempt) {
            return Verdict::Repeated;
        }
        if !job.is_open() {
            return Verdict::Late;
        }
        // Maps too: the new output of one lost map may start a new epoch, and then another lost map must run again.
        if epoch != job.epoch {
            return Verdict::Epoch;
        }

        let needs_no_worker = matches!(what, What::Lost(_) | What::Gone(_));
        let worker = match workers.name_of(change.worker) {
            Some(name) => name,
            None if needs_no_worker => Arc::default(),
            None => return Verdict::Dead,
        };
        let info = AttemptInfo { worker, given_ms: change.given_ms, ended_ms: cx.now_ms, backup: change.backup };
        let state_before = job.state;
        let is_wanted = !record.is_done() && !record.has_failed(attempt);
        let Some(job) = self.get_mut(task.job) else { return Verdict::Late };

        // Check the counter limits again. The leader checked them before proposing, but could not include other results
        // that were still waiting to be applied.
        let needs_check = is_wanted && cx.level >= limits::COUNTERS_LEVEL;
        if needs_check
            && let What::Done(done) = &what
            && let Err(error) = job.check_result(task, done)
        {
            self.end(cx, task.job, JobState::Failed, Some(error));
            return Verdict::Late;
        }

        let verdict = match what {
            What::Done(done) => {
                let verdict = job.task_done(cx, task, attempt, change.worker, info, done);
                if verdict == Verdict::Counted
                    && let Some(rival) = change.beside
                {
                    job.attempt_stopped(cx, task, workers.name_of(rival.worker), rival);
                }
                verdict
            }
            What::Failure(failure) => match job.task_failed(cx, task, attempt, info, failure) {
                Ok(None) => Verdict::Counted,
                Ok(Some(error)) => {
                    self.end(cx, task.job, JobState::Failed, Some(error));
                    Verdict::Counted
                }
                Err(verdict) => verdict,
            },
            What::Lost(_) => job.segments_lost(cx, task, attempt),
            What::Moved(_) => job.segments_moved(task, attempt, change.worker, info),
            What::Fetched(_) => job.segments_fetched(task),
            What::Gone(gone) => job.attempt_gone(cx, task, attempt, info, gone),
        };

        if verdict == Verdict::Counted {
            cx.changes.push(Change::Task(task));
        }
        if self.unarchived.get(&task.job).is_some_and(|job| job.state != state_before) {
            cx.changes.push(Change::Job(task.job));
        }
        verdict
    }
}

impl Job {
    /// Returns the error with which the job must fail instead of accepting this result.
    fn check_result(&self, task: TaskId, done: &wire::Done) -> Result<(), JobError> {
        self.check_counters(&done.counters)?;
        self.check_stream(task, done)
    }

    fn task_done(
        &mut self,
        cx: &mut ApplyContext,
        id: TaskId,
        attempt: AttemptId,
        worker: u64,
        info: AttemptInfo,
        mut done: wire::Done,
    ) -> Verdict {
        let Some(record) = self.task(id.stage, id.partition) else { return Verdict::Invalid };
        if record.has_failed(attempt) {
            return Verdict::Dead;
        }
        if record.is_done() {
            return Verdict::Late;
        }

        let surveyed = self.survey.as_ref().is_none_or(|survey| survey.is_done());
        let ready = match id.stage {
            Stage::Survey => true,
            Stage::Map => surveyed,
            Stage::Reduce | Stage::Unspecified => self.maps_undone == 0,
        };
        if !ready {
            return Verdict::Invalid;
        }
        let Ok(digest) = <[u8; 16]>::try_from(&*done.digest) else { return Verdict::Invalid };

        let before = record.result.clone();
        let reported_counters = std::mem::take(&mut done.counters);
        let counters = self.intern(cx.level, reported_counters);
        let heaviest = std::mem::take(&mut done.heaviest);
        let functions = std::mem::take(&mut done.functions);
        if cx.level >= limits::FIGURES_LEVEL && before.is_none() && !functions.is_empty() {
            Arc::make_mut(&mut self.functions).add(&crate::control::figures::summed(&functions));
        }
        done.digest = bytes::Bytes::new();

        let on_worker = id.stage == Stage::Map && !self.ends_with_maps();
        let place = if on_worker { Place::Worker(worker) } else { Place::Store };
        let mut result = task::Result { attempt, epoch: self.epoch, place, digest, done, counters, info };
        match &before {
            // The map ran again and produced the same output, so reducers that read the earlier output remain valid.
            Some(before) if before.digest == digest => {
                result = task::Result { attempt, place, info: result.info, ..task::Result::clone(before) };
            }
            Some(_) => {
                self.raise_epoch();
                result.epoch = self.epoch;
                let detail = format!("epoch {}", self.epoch);
                self.add_incident(wire::Incident { detail, ..incident(Incident::Epoch, id, attempt, &result.info) });
                cx.changes.push(Change::Job(id.job));
            }
            None => {}
        }

        let bad_records = result.done.bad_records;
        let Some(record) = self.task_mut(id) else { return Verdict::Invalid };
        record.result = Some(Arc::new(result));
        match id.stage {
            Stage::Map => {
                self.maps_missing -= 1;
                if on_worker {
                    self.on_workers.insert((worker, id.partition));
                }
                if before.is_none() {
                    self.maps_undone -= 1;
                }

                let bad_records_before = before.as_ref().map_or(0, |before| before.done.bad_records);
                self.bad_records = self.bad_records.saturating_sub(bad_records_before).saturating_add(bad_records);
            }
            Stage::Reduce => {
                self.reduces_open -= 1;
                self.add_heaviest(id.partition, heaviest);
                self.set_state(JobState::Reducing);
            }
            Stage::Survey | Stage::Unspecified => {}
        }
        self.advance(cx.now_ms);
        Verdict::Counted
    }

    /// Records a failed attempt. Returns the error that ends the job if the task must not be retried.
    fn task_failed(
        &mut self,
        cx: &ApplyContext,
        id: TaskId,
        attempt: AttemptId,
        info: AttemptInfo,
        failure: wire::Failure,
    ) -> Result<Option<JobError>, Verdict> {
        let worker = tag(&[info.worker.as_bytes()]);
        let name = job_name(cx.cluster, id.job);
        let max_attempts = self.max_attempts();
        let record = self.task_mut(id).ok_or(Verdict::Invalid)?;
        if record.has_accepted(attempt) {
            return Err(Verdict::Late);
        }
        if record.has_failed(attempt) {
            return Err(Verdict::Repeated);
        }

        let mut failure = task::bounded(failure);
        failure.fields = message::replicated(cx.level, &failure.message, failure.fields);
        let cause = failure.cause();
        let charged = matches!(cause, Cause::App | Cause::Record | Cause::Limit) && !record.is_done();
        let bad_record = match cause {
            Cause::Record => Some(tag(&[failure.input.as_bytes(), &failure.offset.to_be_bytes()])),
            _ => None,
        };
        record.failed.push(Failed { attempt, charged, worker, record: bad_record.unwrap_or(0) });

        let is_record_bad =
            bad_record.is_some_and(|tag| record.workers_of_record(tag) >= limits::WORKERS_OF_A_BAD_RECORD);
        let is_exhausted = record.charged() >= max_attempts || record.failed.len() >= limits::FAILURES;
        let reason = match cause {
            Cause::InputChanged => Some(Reason::Input),
            _ if is_record_bad => Some(Reason::BadRecord),
            _ if is_exhausted => Some(Reason::TaskFailed),
            _ => None,
        };
        let error = match reason {
            Some(reason) if !record.is_done() => {
                Some(explain(&name, id, attempt, reason, record.failed.len(), &failure))
            }
            _ => None,
        };

        let detail = failure.message.clone();
        // Only the history needs the fields, and they would make the records of a snapshot too large.
        let fields = failure.fields.take();
        let cause = failure.cause;
        record.failure = Some(Arc::new(failure));
        self.add_incident(wire::Incident { detail, fields, cause, ..incident(Incident::Failed, id, attempt, &info) });
        Ok(error)
    }

    fn segments_lost(&mut self, cx: &mut ApplyContext, id: TaskId, attempt: AttemptId) -> Verdict {
        let Some(record) = self.task(id.stage, id.partition) else { return Verdict::Late };
        if id.stage != Stage::Map {
            return Verdict::Invalid;
        }
        if !record.has_accepted(attempt) {
            return Verdict::Late;
        }
        if record.is_lost() {
            return Verdict::Repeated;
        }

        let info = record.result.as_ref().map(|result| result.info.clone()).unwrap_or_default();
        self.lose_segments(cx, id.partition);
        self.add_incident(wire::Incident { at_ms: cx.now_ms, ..incident(Incident::Lost, id, attempt, &info) });
        Verdict::Counted
    }

    /// Marks a finished map's segments as lost.
    pub(super) fn lose_segments(&mut self, cx: &mut ApplyContext, partition: u32) {
        let task = TaskId { job: self.id, stage: Stage::Map, partition };
        let Some(result) = self.task_mut(task).and_then(|record| record.result.as_mut()) else { return };
        let old_place = result.place;
        Arc::make_mut(result).place = Place::Lost;
        if let Place::Worker(worker) = old_place {
            self.on_workers.remove(&(worker, partition));
        }
        self.maps_missing += 1;
        cx.changes.push(Change::Task(task));
    }

    fn segments_moved(&mut self, id: TaskId, attempt: AttemptId, worker: u64, info: AttemptInfo) -> Verdict {
        let Some(result) = self.task_mut(id).and_then(|record| record.result.as_mut()) else { return Verdict::Late };
        if result.attempt != attempt {
            return Verdict::Late;
        }
        match result.place {
            Place::Store => Verdict::Repeated,
            Place::Worker(holder) if holder == worker => {
                Arc::make_mut(result).place = Place::Store;
                self.on_workers.remove(&(worker, id.partition));
                self.add_incident(incident(Incident::Moved, id, attempt, &info));
                Verdict::Counted
            }
            Place::Worker(_) | Place::Lost => Verdict::Late,
        }
    }

    fn segments_fetched(&mut self, id: TaskId) -> Verdict {
        match self.state {
            JobState::Shuffling if id.stage == Stage::Reduce => {
                self.set_state(JobState::Reducing);
                Verdict::Counted
            }
            JobState::Reducing => Verdict::Repeated,
            _ => Verdict::Invalid,
        }
    }

    /// Records in the history that an attempt was stopped because another attempt of the same task finished first.
    fn attempt_stopped(&mut self, cx: &ApplyContext, id: TaskId, worker: Option<Arc<str>>, rival: wire::Rival) {
        let wire::Rival { given_ms, backup, .. } = rival;
        let info = AttemptInfo { worker: worker.unwrap_or_default(), given_ms, ended_ms: cx.now_ms, backup };
        let attempt = rival.attempt.unwrap_or_default().into();
        self.add_incident(incident(Incident::Stopped, id, attempt, &info));
    }

    fn attempt_gone(
        &mut self,
        cx: &ApplyContext,
        id: TaskId,
        attempt: AttemptId,
        mut info: AttemptInfo,
        gone: wire::Gone,
    ) -> Verdict {
        let is_about_attempt = |seen: &Arc<wire::Incident>| seen.attempt == Some(attempt.into());
        if let Some(index) = self.incidents.iter().rposition(is_about_attempt) {
            // The attempt is already in the history. Kubernetes may report later why its worker ended, so update the
            // reason in the existing incident.
            let known = &mut self.incidents[index];
            let why = task::truncate(gone.why, limits::INCIDENT_BYTES);
            let has_new_reason = known.kind() == Incident::Gone && known.detail != why;
            if cx.level < limits::TEAMS_LEVEL || !has_new_reason {
                return Verdict::Repeated;
            }
            Arc::make_mut(known).detail = why;
            return Verdict::Counted;
        }

        if info.worker.is_empty() {
            info.worker = task::truncate(gone.worker, limits::LONG_NAME_BYTES).into();
        }
        self.add_incident(wire::Incident { detail: gone.why, ..incident(Incident::Gone, id, attempt, &info) });
        Verdict::Counted
    }
}

/// An entry for the job's history about an attempt.
fn incident(kind: Incident, task: TaskId, attempt: AttemptId, info: &AttemptInfo) -> wire::Incident {
    wire::Incident {
        at_ms: info.ended_ms,
        kind: kind.into(),
        stage: task.stage.into(),
        partition: task.partition,
        attempt: Some(attempt.into()),
        worker: info.worker.to_string(),
        given_ms: info.given_ms,
        backup: info.backup,
        ..wire::Incident::default()
    }
}

fn explain(
    job: &str,
    task: TaskId,
    attempt: AttemptId,
    reason: Reason,
    attempts: usize,
    failure: &wire::Failure,
) -> JobError {
    let stage = match task.stage {
        Stage::Survey => "survey".to_string(),
        Stage::Map => format!("map {}", task.partition),
        Stage::Reduce | Stage::Unspecified => format!("part {}", task.partition),
    };
    let (summary, next_step) = match reason {
        Reason::BadRecord => (
            format!("{stage} fails at a bad record in {} at byte {} on every worker", failure.input, failure.offset),
            Message::from(Advice::CorrectOrSkip),
        ),
        Reason::Input => (format!("{stage} cannot read its input as planned"), "submit the job again".into()),
        _ => {
            let kind = if task.stage == Stage::Map { "map" } else { "reduce" };
            let command = format!("gristmill debug-task {job} {kind} {}", task.partition);
            (
                format!("{stage} failed (attempts: {attempts}), last error"),
                Message::from("correct the cause and ")
                    + Advice::RetryJob
                    + "; to repeat this task on one machine: "
                    + command,
            )
        }
    };

    let place = FailurePlace {
        task: Some(history::task_name(task.stage, task.partition)),
        attempt: Some(history::attempt_name(attempt)),
        ..FailurePlace::default()
    };
    let last_error = message::read(&failure.message, &failure.fields);
    message::job_error(reason, Message::from(summary).at(place) + ": " + last_error, next_step)
}
