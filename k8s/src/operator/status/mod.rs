//! Translates the state of a job into the status and conditions of its MapReduceJob. No I/O.

use gristmill_proto::v1::job_error::Reason;
use gristmill_proto::v1::{JobState, JobStatus, Phase as SpecPhase, TaskCounts};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use k8s_openapi::jiff::Timestamp;

use super::Refused;
use crate::crd::{MapReduceJobStatus, Phase, Tasks};

/// Reason that the operator gives when it cancels a job. The reason ends up in the job's error, which lets the operator
/// tell its own cancellations from a user's. These texts must not change, because jobs from earlier releases contain
/// them.
pub(super) const SUSPENDED: &str = "its MapReduceJob was suspended";
/// See [`SUSPENDED`].
pub(super) const DEADLINE: &str = "its MapReduceJob's activeDeadlineSeconds are over";
/// See [`SUSPENDED`].
pub(super) const DELETED: &str = "its MapReduceJob was deleted";

/// Maximum number of bytes in a message.
const MESSAGE_BYTES: usize = 1_000;
/// Maximum number of bytes in a condition's reason.
const REASON_BYTES: usize = 100;
/// Maximum number of notices that are copied from a job.
const MAX_NOTICES: usize = 16;
/// One percent in parts per million.
const PERCENT_PPM: u32 = 10_000;

/// State of the job that belongs to an object.
#[derive(Debug)]
pub(super) enum LinkedJob<'a> {
    /// The cluster rejected the submission temporarily. The operator retries it.
    Waits(&'a Refused),
    /// The cluster rejected the submission permanently.
    Refused(&'a Refused),
    /// The object is suspended and has no job.
    Suspended,
    /// The job exists and has this status.
    Job(&'a JobStatus),
    /// The job was submitted, but the cluster does not know it any more.
    Gone,
}

/// Computes an object's new status from its previous status, `old`, and the state of its job.
pub(super) fn next_status(
    old: &MapReduceJobStatus,
    linked_job: &LinkedJob<'_>,
    generation: Option<i64>,
    term: i64,
    now: Timestamp,
) -> MapReduceJobStatus {
    let mut new = MapReduceJobStatus { observed_generation: generation, term, ..old.clone() };
    let (phase, reason, message) = match linked_job {
        LinkedJob::Waits(refused) => (Phase::Pending, valid_reason(&refused.reason), refused.message.clone()),
        LinkedJob::Refused(refused) => (Phase::Failed, valid_reason(&refused.reason), refused.message.clone()),
        LinkedJob::Suspended => clear_job(&mut new),
        LinkedJob::Gone => (
            Phase::Failed,
            "JobUnknown".into(),
            "the cluster no longer knows the job; delete this object and apply it again".into(),
        ),
        LinkedJob::Job(job) => {
            let (phase, reason, message) = describe(job);
            if new.job_id.as_deref() != Some(&job.id) {
                new.job_id = Some(job.id.clone());
                new.submissions = new.submissions.saturating_add(1);
            }
            if phase == Phase::Suspended {
                clear_job(&mut new)
            } else {
                copy_job(&mut new, job, phase);
                (phase, reason, message)
            }
        }
    };

    let message = cut(message, MESSAGE_BYTES);
    if phase.has_ended() && new.completion_time.is_none() {
        new.completion_time = Some(Time(whole_seconds(now)));
    }
    if phase != Phase::Pending && phase != Phase::Running {
        new.notices.clear();
    }

    new.phase = Some(phase);
    new.message = Some(message.clone()).filter(|message| !message.is_empty());

    let mut set = |kind: &str, holds: bool, reason: &str, message: &str| {
        let condition = Condition {
            last_transition_time: Time(whole_seconds(now)),
            message: message.into(),
            observed_generation: generation,
            reason: reason.into(),
            status: if holds { "True".into() } else { "False".into() },
            type_: kind.into(),
        };
        put_condition(&mut new.conditions, condition);
    };

    match linked_job {
        LinkedJob::Waits(_) | LinkedJob::Refused(_) => set("Accepted", false, &reason, &message),
        LinkedJob::Job(_) => set("Accepted", true, "Submitted", ""),
        LinkedJob::Suspended | LinkedJob::Gone => {}
    }

    let completed = phase == Phase::Completed;
    let failed = matches!(phase, Phase::Failed | Phase::Cancelled);
    set("Running", phase == Phase::Running, &reason, &message);
    set("Complete", completed, &reason, if completed { &message } else { "" });
    set("Failed", failed, &reason, if failed { &message } else { "" });

    let was_suspended = old.conditions.iter().any(|condition| condition.type_ == "Suspended");
    if phase == Phase::Suspended {
        set("Suspended", true, "Suspended", &message);
    } else if was_suspended {
        set("Suspended", false, "Resumed", "");
    }
    new
}

/// Whether two statuses differ only in the job's progress.
pub(super) fn differ_in_progress_alone(old: &MapReduceJobStatus, new: &MapReduceJobStatus) -> bool {
    let MapReduceJobStatus { progress, maps, reduces, .. } = new.clone();
    MapReduceJobStatus { progress, maps, reduces, ..old.clone() } == *new
}

/// Clears the fields of a suspended object's status that describe its cancelled job.
fn clear_job(new: &mut MapReduceJobStatus) -> (Phase, String, String) {
    new.job_id = None;
    new.progress = None;
    new.start_time = None;
    new.maps = None;
    new.reduces = None;
    (Phase::Suspended, "Suspended".into(), "the job is submitted once spec.suspend is false".into())
}

/// Copies times, progress, task counts and notices from the job.
fn copy_job(new: &mut MapReduceJobStatus, job: &JobStatus, phase: Phase) {
    if let Some(submitted) = time(job.submitted_ms) {
        new.start_time = Some(submitted);
    }
    new.completion_time = if phase.has_ended() { time(job.ended_ms) } else { None };
    new.progress = Some(progress(job));
    new.maps = job.maps.as_ref().map(tasks);
    new.reduces = job.reduces.as_ref().map(tasks);
    new.notices = job.notices.iter().take(MAX_NOTICES).map(|notice| cut(notice.clone(), MESSAGE_BYTES)).collect();
}

/// The phase of a job, with a reason and a message. A job that the operator cancelled to suspend it is `Suspended`.
fn describe(job: &JobStatus) -> (Phase, String, String) {
    let error = job.error.clone().unwrap_or_default();
    let line = if error.next_step.is_empty() {
        error.message.clone()
    } else if error.message.is_empty() {
        error.next_step.clone()
    } else {
        format!("{}; {}", error.message, error.next_step)
    };
    let waits = match job.state() {
        JobState::Unspecified | JobState::Queued => true,
        JobState::Mapping | JobState::Shuffling | JobState::Reducing => !has_workers(job),
        _ => false,
    };

    if waits {
        return match job.notices.first() {
            None => (Phase::Pending, "Queued".into(), String::new()),
            Some(notice) => (Phase::Pending, "WaitingForWorkers".into(), notice.clone()),
        };
    }

    match job.state() {
        JobState::Completed => {
            let counted = |n: u64, thing: &str| format!("{n} {thing}{}", if n == 1 { "" } else { "s" });
            let records = counted(job.output_records, "record");
            let bytes = counted(job.output_bytes, "byte");
            let line = format!("{records}, {bytes} before compression");
            (Phase::Completed, "Completed".into(), line)
        }
        JobState::Failed => (Phase::Failed, failure_reason(error.reason()).into(), line),
        JobState::Cancelled if error.message.contains(SUSPENDED) => (Phase::Suspended, String::new(), String::new()),
        JobState::Cancelled if error.message.contains(DEADLINE) => (Phase::Failed, "DeadlineExceeded".into(), line),
        JobState::Cancelled => (Phase::Cancelled, "Cancelled".into(), line),
        state => {
            let word = match state {
                JobState::Mapping => "Mapping",
                JobState::Shuffling => "Shuffling",
                JobState::Reducing => "Reducing",
                _ => "Committing",
            };
            (Phase::Running, word.into(), job.notices.first().cloned().unwrap_or_default())
        }
    }
}

/// Whether a job whose tasks are planned has workers. True if a task is running, or if some tasks have ended and the
/// job has no notice about waiting.
fn has_workers(job: &JobStatus) -> bool {
    let task_counts = || job.maps.iter().chain(&job.reduces);
    if task_counts().any(|counts| counts.running > 0) {
        return true;
    }

    let has_ended_tasks = task_counts().any(|counts| counts.done > 0 || counts.failures > 0);
    let has_run_steps = job.steps.iter().any(|step| step.rounds > 0);
    let has_begun = has_ended_tasks || has_run_steps;
    has_begun && job.notices.is_empty()
}

fn failure_reason(reason: Reason) -> &'static str {
    match reason {
        Reason::Unspecified => "JobFailed",
        Reason::TaskFailed => "TaskFailed",
        Reason::BadRecord => "BadRecord",
        Reason::Input => "InputUnusable",
        Reason::Output => "OutputTaken",
        Reason::Arguments => "ArgumentsWrong",
        Reason::NoWorker => "NoWorker",
        Reason::Cancelled => "Cancelled",
    }
}

/// The progress as text, such as "map 45% reduce 0%". A job with a single phase shows only that phase. A job with steps
/// shows how many steps are done.
fn progress(job: &JobStatus) -> String {
    if !job.steps.is_empty() {
        let done = job.steps.iter().filter(|step| step.done).count();
        return format!("steps {done}/{}", job.steps.len());
    }

    let percent = |counts: Option<&TaskCounts>| {
        if job.state() == JobState::Completed {
            return 100;
        }
        counts.map_or(0, |counts| counts.progress_ppm / PERCENT_PPM).min(100)
    };

    let map = percent(job.maps.as_ref());
    let reduce = percent(job.reduces.as_ref());

    match job.spec.as_ref().map(|spec| spec.phase()) {
        Some(SpecPhase::Map) => format!("map {map}%"),
        Some(SpecPhase::Reduce) => format!("reduce {reduce}%"),
        _ => format!("map {map}% reduce {reduce}%"),
    }
}

fn tasks(counts: &TaskCounts) -> Tasks {
    let signed = |number: u32| number.try_into().unwrap_or(i32::MAX);
    Tasks {
        total: signed(counts.total),
        done: signed(counts.done),
        running: signed(counts.running),
        failures: signed(counts.failures),
    }
}

/// Adds or updates a condition. Its transition time changes only if its `status` changes.
fn put_condition(conditions: &mut Vec<Condition>, mut condition: Condition) {
    let Some(old) = conditions.iter_mut().find(|old| old.type_ == condition.type_) else {
        conditions.push(condition);
        return;
    };

    if old.status == condition.status {
        condition.last_transition_time = old.last_transition_time.clone();
    }
    *old = condition;
}

/// Converts milliseconds since the epoch to whole seconds, as Kubernetes writes times. `None` for 0, which means "not
/// yet".
fn time(ms: u64) -> Option<Time> {
    let second = i64::try_from(ms / 1_000).ok().filter(|second| *second > 0)?;
    Timestamp::from_second(second).ok().map(Time)
}

fn whole_seconds(time: Timestamp) -> Timestamp {
    Timestamp::from_second(time.as_second()).unwrap_or(time)
}

/// Returns the reason if it is valid in a condition (one alphanumeric word), otherwise "Refused".
fn valid_reason(reason: &str) -> String {
    let is_valid = reason.starts_with(|c: char| c.is_ascii_alphabetic())
        && reason.len() <= REASON_BYTES
        && reason.chars().all(|c| c.is_ascii_alphanumeric());
    if is_valid { reason.into() } else { "Refused".into() }
}

/// Truncates a text to at most `bytes` bytes, at a character boundary. A truncated text ends with "…".
pub(super) fn cut(mut text: String, bytes: usize) -> String {
    if text.len() > bytes {
        let room = bytes.saturating_sub("…".len());
        text.truncate(text.floor_char_boundary(room));
        text.push('…');
    }
    text
}

#[cfg(test)]
mod tests;
