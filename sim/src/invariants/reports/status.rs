//! Invariant 2, continued: The status of a completed job matches its output. Each task is done and counted once, no
//! matter how many attempts it took. Invariant 25: Each status agrees with the job's submission, and with itself.

use gristmill_proto::v1::job_error::Reason;
use gristmill_proto::v1::{JobSpec, JobState, JobStatus, TaskCounts};

use super::same;
use crate::apps::{CHANGING, OUTAGE, count_without, killer};
use crate::causes::Cause;
use crate::harness::Expected;
use crate::invariants::no_loss::{CHANGED, EMPTY_INPUT, UNPUBLISHED, UNREADABLE, UNSERVED};
use crate::invariants::{FinishedRun, Violation, is_one_of, violation};
use crate::store::UNREACHABLE;
use crate::workload::{AcceptedJob, CANCELLED, Phases};

/// Progress when all tasks are done, in parts per million.
const WHOLE_PPM: u64 = 1_000_000;
/// Attempts of a task, unless the job sets `max_attempts`.
const DEFAULT_MAX_ATTEMPTS: u32 = 4;

/// Returns the submitted spec `sent` with the fields that masters may fill in copied from the `reported` spec, so
/// that the two can be compared.
fn with_filled_fields(mut sent: JobSpec, reported: &JobSpec) -> JobSpec {
    if let (Some(app), Some(reported_app)) = (&mut sent.app, &reported.app) {
        app.steps.clone_from(&reported_app.steps);
        if app.build.is_empty() {
            app.build.clone_from(&reported_app.build);
        }
    }

    let inputs = if sent.inputs.is_empty() { reported.inputs.clone() } else { sent.inputs };
    let reported_then = reported.then.as_deref().unwrap_or(reported);
    let then = sent.then.map(|then| Box::new(with_filled_fields(*then, reported_then)));
    JobSpec { inputs, then, ..sent }
}

/// Checks that a status, in any state, agrees with the job's submission and with itself.
pub(crate) fn is_plausible(id: &str, job: &AcceptedJob, status: &JobStatus) -> Result<(), String> {
    let spec = status.spec.clone().unwrap_or_default();
    let sent = job.submission.spec();
    let state = status.state();
    same!((&*status.id, &status.principal, &*status.parent), (id, &job.user, ""));
    same!(spec, with_filled_fields(sent.clone(), &spec));
    same!(status.retry_of, job.submission.retry_of);
    same!((status.submitted_ms > 0, status.ended_ms > 0), (true, state >= JobState::Completed));
    same!(status.next.is_empty(), state != JobState::Completed || sent.then.is_none());
    same!(status.error.is_some(), matches!(state, JobState::Failed | JobState::Cancelled));
    if let Some(error) = &status.error {
        let reasons = [
            (CANCELLED, Reason::Cancelled),
            (UNPUBLISHED, Reason::Output),
            (CHANGED, Reason::Input),
            (EMPTY_INPUT, Reason::Input),
            (UNREADABLE, Reason::Input),
            (UNREACHABLE, Reason::Input),
            (UNSERVED, Reason::NoWorker),
            (killer::FAILURE, Reason::TaskFailed),
            (count_without::REASON, Reason::BadRecord),
        ];
        let reason = reasons.iter().find(|(text, _)| error.message.contains(text)).map(|(_, reason)| *reason);
        same!(error.reason(), reason.unwrap_or(error.reason()));
        same!((error.message.is_empty(), reason == Some(Reason::Cancelled)), (false, state == JobState::Cancelled));
        let attempts = if sent.max_attempts == 0 { DEFAULT_MAX_ATTEMPTS } else { sent.max_attempts };
        let failures = status.maps.unwrap_or_default().failures + status.reduces.unwrap_or_default().failures;
        same!(error.reason() == Reason::TaskFailed && error.message.contains(OUTAGE) && failures < attempts, false);
    }

    for tasks in status.maps.iter().chain(&status.reduces).filter(|tasks| tasks.total > 0) {
        let share = |count: u32| u64::from(count) * WHOLE_PPM / u64::from(tasks.total);
        let possible_ppm = share(tasks.done)..=share(tasks.done + tasks.running);
        let is_between = possible_ppm.contains(&tasks.progress_ppm.into());
        same!(
            (tasks, is_between && tasks.done + tasks.running <= tasks.total && tasks.backups <= tasks.running),
            (tasks, true)
        );
    }

    same!(status.shuffle_ppm >= status.reduces.unwrap_or_default().progress_ppm, true);
    let submission = &job.submission;
    let first = job.submission.first_test();
    let reads_inputs = submission.phases != Phases::Reduce && std::ptr::eq(first, &*submission.test);
    let is_fixed = !first.inputs.contains_key(CHANGING) && sent.only_new.is_empty() && submission.care.is_none();
    if state == JobState::Completed && reads_inputs && is_fixed {
        same!(status.input_bytes, first.bytes());
    }

    let is_single_pass = submission.phases == Phases::Both && status.steps.is_empty();
    if state == JobState::Completed && is_single_pass && sent.reducers > 0 {
        let reduces = status.reduces.unwrap_or_default().total;
        same!(reduces, if reduces == 0 { 0 } else { sent.reducers });
    }
    Ok(())
}

pub(super) fn check(run: &FinishedRun<'_>) -> Vec<Violation> {
    let ledger = run.users.ledger();
    let mut found = Vec::new();
    for (id, job) in ledger.jobs.iter().filter(|(_, job)| job.state == JobState::Completed) {
        let status = &job.status;
        let submission = &job.submission;

        let mut checked = is_one_of(&run.users.inputs.expected(submission), |expected| agrees(status, expected));
        if checked.is_ok() && !run.cluster.causes.touch_now(&[Cause::Clock]) {
            checked = has_true_times(status);
        }
        if let Err(why) = checked {
            found.push(violation(2, format!("job {id} ({submission}) completed with a wrong status: {why}")));
        }
    }
    found
}

/// Checks that each step has a duration, and that the durations add up to no more than the job's. Retries are exempt
/// from the sum, because they inherit earlier steps.
fn has_true_times(status: &JobStatus) -> Result<(), String> {
    let steps_ms: u64 = status.steps.iter().map(|step| step.duration_ms).sum();
    same!(status.steps.iter().find(|step| step.duration_ms == 0), None);
    same!(steps_ms <= status.ended_ms - status.submitted_ms || !status.retry_of.is_empty(), true);
    same!(status.started_ms == 0 || (status.submitted_ms..=status.ended_ms).contains(&status.started_ms), true);
    Ok(())
}

fn agrees(status: &JobStatus, expected: &Expected) -> Result<(), String> {
    let open = |tasks: &Option<TaskCounts>| tasks.as_ref().is_some_and(|tasks| tasks.done != tasks.total);
    if open(&status.maps) || open(&status.reduces) {
        return Err(format!("not all tasks are done: maps {:?}, reduces {:?}", status.maps, status.reduces));
    }

    same!(status.steps.iter().find(|step| !step.done || step.rounds == 0 || step.description.is_empty()), None);
    for (name, lines) in &expected.steps {
        let step = status.steps.iter().find(|step| step.name == *name);
        same!(step.map(|step| (step.records, step.bytes > 0)), Some((lines.len() as u64, !lines.is_empty())));
    }

    same!(status.steps.iter().flat_map(|step| &step.sources).find(|source| source.bytes.is_none()), None);
    same!(status.heaviest.is_sorted_by(|a, b| a.values >= b.values), true);
    if expected.most_values.is_some() && expected.lines.is_some() {
        same!(status.heaviest.first().map(|key| key.values), expected.most_values);
    }

    let counted = status.all_counters();
    let records = status.output_records as i64;
    let counters = expected.counters.iter().map(|(name, n)| (*name, counted.get(*name).copied().unwrap_or(0), *n));
    let totals = [
        ("output records", records, expected.lines.as_ref().map_or(records, |lines| lines.len() as i64)),
        ("bad records", status.bad_records as i64, expected.bad_records as i64),
    ];
    match totals.into_iter().chain(counters).find(|(_, reported, expected)| reported != expected) {
        Some((what, reported, expected)) => Err(format!("{reported} {what} instead of {expected}")),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_status_must_match_the_output() {
        let counters = [("accepted".to_string(), 7)].into();
        let status = JobStatus { output_records: 3, bad_records: 1, counters, ..JobStatus::default() };
        let expected = |records: Option<usize>, bad_records, accepted| {
            let (lines, counters) = (records.map(|n| vec![String::new(); n]), [("accepted", accepted)].into());
            Expected { lines, bad_records, counters, ..Expected::default() }
        };
        assert_eq!(agrees(&status, &expected(Some(3), 1, 7)), Ok(()));
        assert_eq!(agrees(&status, &expected(None, 1, 7)), Ok(()), "the reference cannot predict the records");
        assert!(agrees(&status, &expected(Some(2), 1, 7)).unwrap_err().contains("3 output records instead of 2"));
        assert!(agrees(&status, &expected(Some(3), 2, 7)).unwrap_err().contains("1 bad records"));
        assert!(agrees(&status, &expected(Some(3), 1, 8)).unwrap_err().contains("7 accepted"));
        let reduces = Some(TaskCounts { total: 3, done: 2, ..TaskCounts::default() });
        assert!(
            agrees(&JobStatus { reduces, ..status }, &expected(Some(3), 1, 7)).is_err(),
            "a reduce task is not done"
        );
    }
}
