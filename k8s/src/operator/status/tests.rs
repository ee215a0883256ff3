//! Tables of job states and the expected status.

use gristmill_proto::v1::{JobError, JobSpec};

use super::*;

const T: i64 = 1_700_000_000;

fn at(second: i64) -> Timestamp {
    Timestamp::from_second(T + second).unwrap()
}

fn ms(second: i64) -> u64 {
    u64::try_from((T + second) * 1_000).unwrap() + 7
}

fn job(state: JobState) -> JobStatus {
    let maps = Some(TaskCounts { running: 1, ..TaskCounts::default() });
    JobStatus { id: "c-1".into(), state: state.into(), submitted_ms: ms(1), maps, ..JobStatus::default() }
}

fn ended(state: JobState, reason: Reason, message: &str, next_step: &str) -> JobStatus {
    let error =
        JobError { reason: reason.into(), message: message.into(), next_step: next_step.into(), ..Default::default() };
    JobStatus { error: Some(error), ended_ms: ms(9), ..job(state) }
}

fn status_of(job: &JobStatus) -> MapReduceJobStatus {
    next_status(&MapReduceJobStatus::default(), &LinkedJob::Job(job), Some(3), 7, at(20))
}

fn condition<'s>(status: &'s MapReduceJobStatus, kind: &str) -> (&'s str, &'s str) {
    let found = status.conditions.iter().find(|one| one.type_ == kind);
    found.map_or(("", ""), |one| (one.status.as_str(), one.reason.as_str()))
}

#[test]
fn each_job_state_has_a_phase_and_four_conditions() {
    use Phase::{Cancelled, Completed, Failed, Pending, Running, Suspended};
    let noticed = JobStatus { notices: vec!["quota".into()], ..job(JobState::Queued) };
    let failed = |reason| ended(JobState::Failed, reason, "map 3 failed", "look at its logs");
    let by = |why: &str| ended(JobState::Cancelled, Reason::Cancelled, &format!("cancelled by ann: {why}"), "");
    // Columns: the job; the expected phase; the status (T or F) of the conditions Accepted, Running, Complete and
    // Failed; the reason of the last three conditions; the message.
    let table = [
        (job(JobState::Queued), Pending, "TFFF", "Queued", ""),
        (noticed, Pending, "TFFF", "WaitingForWorkers", "quota"),
        (job(JobState::Mapping), Running, "TTFF", "Mapping", ""),
        (job(JobState::Shuffling), Running, "TTFF", "Shuffling", ""),
        (job(JobState::Reducing), Running, "TTFF", "Reducing", ""),
        (job(JobState::Committing), Running, "TTFF", "Committing", ""),
        (job(JobState::Completed), Completed, "TFTF", "Completed", "0 records, 0 bytes before compression"),
        (failed(Reason::TaskFailed), Failed, "TFFT", "TaskFailed", "map 3 failed; look at its logs"),
        (failed(Reason::Output), Failed, "TFFT", "OutputTaken", "map 3 failed; look at its logs"),
        (by("enough"), Cancelled, "TFFT", "Cancelled", "cancelled by ann: enough"),
        (by(DEADLINE), Failed, "TFFT", "DeadlineExceeded", &format!("cancelled by ann: {DEADLINE}")),
        (by(SUSPENDED), Suspended, "TFFF", "Suspended", "the job is submitted once spec.suspend is false"),
    ];
    for (job, phase, marks, reason, message) in table {
        let status = status_of(&job);
        let mark = |kind: &str| condition(&status, kind).0.chars().next().unwrap_or('-');
        let conditions: String = ["Accepted", "Running", "Complete", "Failed"].map(mark).iter().collect();
        assert_eq!((status.phase, conditions.as_str()), (Some(phase), marks), "{job:?}");
        assert_eq!(condition(&status, "Failed").1, reason);
        assert_eq!(status.message.as_deref().unwrap_or_default(), message);
        assert_eq!((status.observed_generation, status.term, status.submissions), (Some(3), 7, 1));
        assert_eq!(status.completion_time.is_some(), phase.has_ended(), "{job:?}");
        assert!(status.conditions.iter().all(|one| one.observed_generation == Some(3)));
    }
}

#[test]
fn a_planned_job_without_workers_is_pending() {
    let counts = |running, done| Some(TaskCounts { total: 9, running, done, ..TaskCounts::default() });
    let quota = || vec!["quota".to_string()];
    for (running, done, notices, phase, reason) in [
        (0, 0, vec![], Phase::Pending, "Queued"),
        (0, 0, quota(), Phase::Pending, "WaitingForWorkers"),
        (1, 0, quota(), Phase::Running, "Reducing"),
        // The job is still Running in the gap between two tasks.
        (0, 1, vec![], Phase::Running, "Reducing"),
        (0, 1, quota(), Phase::Pending, "WaitingForWorkers"),
    ] {
        let status = status_of(&JobStatus {
            maps: counts(0, 0),
            reduces: counts(running, done),
            notices,
            ..job(JobState::Reducing)
        });
        assert_eq!(
            (status.phase, condition(&status, "Running").1),
            (Some(phase), reason),
            "{running} running, {done} done"
        );
    }
}

#[test]
fn progress_shows_only_the_phases_that_the_job_has() {
    let counts = |ppm| Some(TaskCounts { total: 4, done: 1, progress_ppm: ppm, ..TaskCounts::default() });
    let of = |half: SpecPhase, maps, reduces, state| {
        let spec = Some(JobSpec { phase: half.into(), ..JobSpec::default() });
        status_of(&JobStatus { spec, maps, reduces, ..job(state) }).progress.unwrap()
    };
    let running = JobState::Mapping;
    assert_eq!(of(SpecPhase::Unspecified, counts(459_999), counts(0), running), "map 45% reduce 0%");
    assert_eq!(of(SpecPhase::Unspecified, None, None, JobState::Queued), "map 0% reduce 0%");
    assert_eq!(of(SpecPhase::Map, counts(999_999), None, running), "map 99%");
    assert_eq!(of(SpecPhase::Reduce, None, counts(200_000), JobState::Reducing), "reduce 20%");
    assert_eq!(of(SpecPhase::Unspecified, counts(5), counts(5), JobState::Completed), "map 100% reduce 100%");
}

#[test]
fn transition_times_change_only_with_the_condition() {
    let queued = status_of(&job(JobState::Queued));
    assert_eq!(queued.start_time, Some(Time(at(1))));
    let time = |status: &MapReduceJobStatus, kind: &str| {
        status.conditions.iter().find(|one| one.type_ == kind).unwrap().last_transition_time.0
    };
    let running = next_status(&queued, &LinkedJob::Job(&job(JobState::Mapping)), Some(4), 7, at(30));
    assert_eq!((time(&running, "Accepted"), time(&running, "Running")), (at(20), at(30)));
    let done = JobStatus { ended_ms: ms(33), ..job(JobState::Completed) };
    let done = next_status(&running, &LinkedJob::Job(&done), Some(4), 7, at(40));
    assert_eq!((time(&done, "Accepted"), time(&done, "Running"), time(&done, "Complete")), (at(20), at(40), at(40)));
    assert_eq!(done.completion_time, Some(Time(at(33))));
    // Applying the same job state again changes nothing. A new leader changes only the term.
    let again = JobStatus { ended_ms: ms(33), ..job(JobState::Completed) };
    assert_eq!(next_status(&done, &LinkedJob::Job(&again), Some(4), 7, at(50)), done);
    let later = next_status(&done, &LinkedJob::Job(&again), Some(4), 8, at(50));
    assert_eq!(later, MapReduceJobStatus { term: 8, ..done });
    // A status survives serialization.
    let read: MapReduceJobStatus = serde_json::from_value(serde_json::to_value(&later).unwrap()).unwrap();
    assert_eq!(read, later);
}

#[test]
fn suspending_clears_the_job_id_and_counts_the_submission() {
    let stop = ended(JobState::Cancelled, Reason::Cancelled, &format!("cancelled by op: {SUSPENDED}"), "");
    let running = status_of(&job(JobState::Mapping));
    let held = next_status(&running, &LinkedJob::Job(&stop), Some(4), 7, at(30));
    assert_eq!((held.job_id.as_deref(), held.submissions, &held.start_time), (None, 1, &None));
    assert_eq!(condition(&held, "Suspended"), ("True", "Suspended"));
    // This job's id was never written to the status. The submission must still be counted, or the next submission would
    // reuse its idempotency key.
    assert_eq!(status_of(&stop).submissions, 1);
    let next = JobStatus { id: "c-2".into(), submitted_ms: ms(50), ..job(JobState::Queued) };
    let resumed = next_status(&held, &LinkedJob::Job(&next), Some(5), 7, at(60));
    assert_eq!((resumed.job_id.as_deref(), resumed.submissions), (Some("c-2"), 2));
    assert_eq!(resumed.start_time, Some(Time(at(50))));
    assert_eq!(condition(&resumed, "Suspended"), ("False", "Resumed"));
    assert_eq!(condition(&running, "Suspended"), ("", ""));
}

#[test]
fn rejected_submissions_report_the_reason() {
    let refused = |reason: &str| Refused { retry: true, reason: reason.into(), message: "no room".into() };
    let none = MapReduceJobStatus::default();
    let waits = next_status(&none, &LinkedJob::Waits(&refused("TooManyJobs")), Some(1), 7, at(0));
    assert_eq!((waits.phase, waits.message.as_deref()), (Some(Phase::Pending), Some("no room")));
    assert_eq!(condition(&waits, "Accepted"), ("False", "TooManyJobs"));
    assert_eq!(waits.completion_time, None);
    let never = next_status(&none, &LinkedJob::Refused(&refused("Output taken!")), Some(1), 7, at(0));
    assert_eq!((never.phase, never.completion_time.clone()), (Some(Phase::Failed), Some(Time(at(0)))));
    assert_eq!(condition(&never, "Failed"), ("True", "Refused"), "a reason that is not one word must be replaced");
    let gone = next_status(&status_of(&job(JobState::Mapping)), &LinkedJob::Gone, Some(1), 7, at(0));
    assert_eq!((gone.phase, condition(&gone, "Failed")), (Some(Phase::Failed), ("True", "JobUnknown")));
    let held = next_status(&none, &LinkedJob::Suspended, Some(1), 7, at(0));
    assert_eq!((held.phase, condition(&held, "Suspended").0, held.submissions), (Some(Phase::Suspended), "True", 0));
}

#[test]
fn the_status_has_a_maximum_size() {
    let many = JobStatus { notices: vec!["ö".repeat(5_000); 100], ..job(JobState::Queued) };
    let status = status_of(&many);
    assert_eq!(status.notices.len(), 16);
    assert!(serde_json::to_string(&status).unwrap().len() < 24 << 10);
    assert_eq!((cut("äöü".into(), 6), cut("äöü".into(), 5)), ("äöü".into(), "ä…".into()));
}

#[test]
fn differences_in_progress_alone_are_recognised() {
    let counts = |done| Some(TaskCounts { total: 4, done, progress_ppm: done * 1_000, ..TaskCounts::default() });
    let at_one = status_of(&JobStatus { maps: counts(1), ..job(JobState::Mapping) });
    let at_two = next_status(
        &at_one,
        &LinkedJob::Job(&JobStatus { maps: counts(2), ..job(JobState::Mapping) }),
        Some(3),
        7,
        at(21),
    );
    assert!(at_one != at_two && differ_in_progress_alone(&at_one, &at_two));
    let reducing = next_status(&at_one, &LinkedJob::Job(&job(JobState::Reducing)), Some(3), 7, at(21));
    assert!(!differ_in_progress_alone(&at_one, &reducing));
}
