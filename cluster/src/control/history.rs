//! The history of a job, derived from the state: the job's timestamps, its finished tasks, and its incidents. There is
//! no separate event log that could miss an event, and a new leader derives the same history. The history is written to
//! the store before the job is removed from the state.
//!
//! Running attempts are not in the state. The leader adds their events itself.

use gristmill_proto::internal::v1 as wire;
use gristmill_proto::internal::v1::failure::Cause;
use gristmill_proto::internal::v1::incident::Kind as Incident;
use gristmill_proto::v1::JobEvent;
use gristmill_proto::v1::job_event::{self, Kind};

use super::ids::{AttemptId, Stage, job_name};
use super::job::{Job, JobState};
use super::task::{AttemptInfo, Result as TaskResult, TaskRecord};

/// Display name of a task, such as "map 12".
pub fn task_name(stage: Stage, partition: u32) -> String {
    match stage {
        Stage::Survey => "survey".into(),
        Stage::Map => format!("map {partition}"),
        Stage::Reduce | Stage::Unspecified => format!("reduce {partition}"),
    }
}

/// Display name of an attempt: "TERM.COUNTER".
pub fn attempt_name(attempt: AttemptId) -> String {
    format!("{}.{}", attempt.term, attempt.counter)
}

/// Returns the job's events from `from_ms` (milliseconds since 1970) on, oldest first; 0 returns all events. Watching
/// clients call this frequently and a job may have 100,000 tasks, so older results are filtered out before any events
/// are built.
pub fn events(cluster: u64, job: &Job, from_ms: u64) -> Vec<JobEvent> {
    let is_new = |given_ms: u64, ended_ms: u64| given_ms.max(ended_ms) >= from_ms;
    let mut events = vec![submitted(cluster, job)];
    if job.incidents_left_out > 0 {
        let what = format!("earlier events left out: {}", job.incidents_left_out);
        events.push(event(job.submitted_ms, Kind::LeftOut, what));
    }

    if let Some(plan) = &job.plan {
        let detail = format!("map tasks: {}, parts: {}, bytes of input: {}", plan.maps, plan.reduces, plan.input_bytes);
        events.push(JobEvent { detail, ..event(job.started_ms, Kind::Planned, "planned") });
    }

    let mut add_task = |stage: Stage, partition: u32, task: &TaskRecord| {
        let Some(result) = &task.result else { return };
        if is_new(result.info.given_ms, result.info.ended_ms) {
            events.extend(done_events(stage, partition, result));
        }
    };
    if let Some(survey) = &job.survey {
        add_task(Stage::Survey, 0, survey);
    }
    for (partition, task) in (0..).zip(&job.maps) {
        add_task(Stage::Map, partition, task);
    }
    for (partition, task) in (0..).zip(&job.reduces) {
        add_task(Stage::Reduce, partition, task);
    }

    for incident in &job.incidents {
        if is_new(incident.given_ms, incident.at_ms) {
            events.extend(incident_events(cluster, incident));
        }
    }

    if job.decided_ms > 0 {
        events.push(event(job.decided_ms, Kind::Committed, "committed"));
    }

    if let Some(end) = ended(cluster, job) {
        events.push(end);
    }

    // An attempt that ended after `from_ms` may still have produced an assignment event before `from_ms`. Drop those.
    events.retain(|event| event.time_ms >= from_ms);

    // The sort is stable: events with the same time stay in causal order.
    events.sort_by_key(|event| event.time_ms);
    events
}

/// The event that assigned an attempt to a worker; `None` if the time is unknown.
pub(crate) fn assigned(stage: Stage, partition: u32, attempt: AttemptId, info: &AttemptInfo) -> Option<JobEvent> {
    if info.given_ms == 0 {
        return None;
    }

    let shared = attempt_fields(stage, partition, attempt, info);
    let as_backup = if info.backup { " as a backup" } else { "" };
    let what = format!("{} assigned{as_backup}", shared.task);
    Some(JobEvent { time_ms: info.given_ms, kind: Kind::Given.into(), what, ..shared })
}

fn event(time_ms: u64, kind: Kind, what: impl Into<String>) -> JobEvent {
    JobEvent { time_ms, kind: kind.into(), what: what.into(), ..JobEvent::default() }
}

/// The fields that all events of an attempt share.
fn attempt_fields(stage: Stage, partition: u32, attempt: AttemptId, info: &AttemptInfo) -> JobEvent {
    JobEvent {
        worker: info.worker.to_string(),
        attempt: attempt_name(attempt),
        task: task_name(stage, partition),
        given_ms: info.given_ms,
        backup: info.backup,
        ..JobEvent::default()
    }
}

fn submitted(cluster: u64, job: &Job) -> JobEvent {
    let mut detail = format!("by {}", job.principal);
    if job.retry_of != 0 {
        detail += &format!(", a retry of {}", job_name(cluster, job.retry_of));
    }
    JobEvent { detail, ..event(job.submitted_ms, Kind::Submitted, "submitted") }
}

fn done_events(stage: Stage, partition: u32, result: &TaskResult) -> impl Iterator<Item = JobEvent> {
    let shared = attempt_fields(stage, partition, result.attempt, &result.info);
    let what = format!("{} done", shared.task);
    let wire::Done { input_bytes, output_records, output_bytes, length, .. } = result.done;
    let wire::Done { spilled_bytes, fetched_after_ms, .. } = result.done;
    let output_bytes = if stage == Stage::Reduce { output_bytes } else { length };
    let time_ms = result.info.ended_ms;
    let kind = Kind::Done.into();
    let done = JobEvent { time_ms, kind, what, input_bytes, output_records, output_bytes, ..shared };
    let done = JobEvent { spilled_bytes, fetched_after_ms, ..done };
    assigned(stage, partition, result.attempt, &result.info).into_iter().chain([done])
}

fn incident_events(cluster: u64, incident: &wire::Incident) -> impl Iterator<Item = JobEvent> + use<> {
    let wire::Incident { at_ms, given_ms, backup, partition, .. } = *incident;
    let info = AttemptInfo { worker: incident.worker.as_str().into(), given_ms, ended_ms: at_ms, backup };
    let attempt = incident.attempt.map(AttemptId::from);
    let shared = match attempt {
        Some(attempt) => attempt_fields(incident.stage(), partition, attempt, &info),
        None => JobEvent { worker: incident.worker.clone(), ..JobEvent::default() },
    };

    let task = &shared.task;
    let (kind, what) = match incident.kind() {
        Incident::Failed => (Kind::Failed, format!("{task} failed{}", uncounted_reason(incident.cause()))),
        Incident::Stopped => (Kind::Stopped, format!("{task} stopped: another attempt finished first")),
        Incident::Interrupted => (Kind::Stopped, format!("{task} stopped: the job has ended")),
        Incident::Gone => (Kind::Gone, format!("{task} was abandoned")),
        Incident::Lost => (Kind::Lost, format!("the segments of {task} are lost")),
        Incident::Moved => (Kind::Moved, format!("the segments of {task} are in the store")),
        Incident::Epoch => (Kind::Epoch, format!("{task} produced different output than before: reducers start again")),
        Incident::WorkerLost => (Kind::WorkerLost, format!("worker lost; its finished map tasks: {}", incident.tasks)),
        Incident::WorkerLeaves => (Kind::WorkerLeaves, "worker leaves".into()),
        Incident::Pass => (Kind::Pass, incident.detail.clone()),
        Incident::Restarted => (Kind::Restarted, "began again".into()),
        Incident::Unspecified => (Kind::Unspecified, "an event of a later release".into()),
    };

    // Add an assignment event only for attempts that did not finish. Incidents about segments and epochs refer to
    // finished attempts, whose assignment is listed together with their `Done` event.
    let is_unfinished = matches!(kind, Kind::Failed | Kind::Stopped | Kind::Gone);
    let assigned_event = match attempt {
        Some(attempt) if is_unfinished => assigned(incident.stage(), partition, attempt, &info),
        _ => None,
    };
    let detail = if kind == Kind::Pass { job_name(cluster, incident.pass) } else { incident.detail.clone() };
    let cause = public_cause(incident.cause()).into();
    let event =
        JobEvent { time_ms: at_ms, kind: kind.into(), what, detail, cause, fields: incident.fields.clone(), ..shared };
    assigned_event.into_iter().chain([event])
}

fn public_cause(cause: Cause) -> job_event::Cause {
    match cause {
        Cause::Unspecified => job_event::Cause::Unspecified,
        Cause::App => job_event::Cause::App,
        Cause::Record => job_event::Cause::Record,
        Cause::Limit => job_event::Cause::Limit,
        Cause::Worker => job_event::Cause::Worker,
        Cause::Returned => job_event::Cause::Returned,
        Cause::InputChanged => job_event::Cause::InputChanged,
    }
}

/// Text that explains why a failure does not count towards the task's maximum attempts; empty if it does count.
fn uncounted_reason(cause: Cause) -> &'static str {
    match cause {
        Cause::Worker => ", not counted as an attempt: the worker is at fault",
        Cause::Returned => ", not counted as an attempt: the worker returned it",
        _ => "",
    }
}

fn ended(cluster: u64, job: &Job) -> Option<JobEvent> {
    let error = job.error.as_deref();
    let (kind, what) = match job.state {
        JobState::Completed => (Kind::Completed, "completed"),
        JobState::Failed => (Kind::FailedJob, "failed"),
        JobState::Cancelled => (Kind::Cancelled, "cancelled"),
        _ => return None,
    };
    let detail = match error {
        Some(error) => error.message.clone(),
        None if job.next == 0 => String::new(),
        None => format!("{} follows", job_name(cluster, job.next)),
    };
    let fields = error.and_then(|error| error.fields.clone());
    Some(JobEvent { detail, fields, ..event(job.ended_ms, kind, what) })
}
