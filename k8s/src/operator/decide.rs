//! Decides the operator's next step for an object from its spec and status. No I/O.

use k8s_openapi::jiff::{SignedDuration, Timestamp};

use crate::crd::{MapReduceJobSpec, MapReduceJobStatus, Phase};

/// The next step for an object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Step {
    /// Do nothing: a leader with a higher Raft term has written the status, and is responsible for the object.
    Yield,
    /// Do nothing: the job has ended. Contains the time at which the object is to be deleted, if it has a TTL.
    Keep(Option<Timestamp>),
    /// Delete the object: its TTL has passed.
    Delete,
    /// Suspend: cancel the job, if there is one.
    Suspend,
    /// Submit the job.
    Submit,
    /// Update the status from the job with this id.
    Follow(String),
}

/// Chooses the next step for an object that is not being deleted.
pub(super) fn next(spec: &MapReduceJobSpec, status: &MapReduceJobStatus, term: i64, now: Timestamp) -> Step {
    if status.term > term {
        return Step::Yield;
    }

    if status.phase.is_some_and(Phase::has_ended) {
        // The TTL starts at the completion time. Without one, the object is kept.
        let (Some(completed), Some(ttl)) = (&status.completion_time, spec.ttl_seconds_after_finished) else {
            return Step::Keep(None);
        };
        let expires = after(completed.0, ttl);
        if expires <= now {
            return Step::Delete;
        }
        return Step::Keep(Some(expires));
    }

    if spec.suspend {
        return Step::Suspend;
    }

    match &status.job_id {
        None => Step::Submit,
        Some(job) => Step::Follow(job.clone()),
    }
}

/// The time by which the job must have ended. `None` if it has no deadline or has not started.
pub(super) fn deadline(spec: &MapReduceJobSpec, status: &MapReduceJobStatus) -> Option<Timestamp> {
    let started = status.start_time.as_ref()?;
    let seconds = spec.active_deadline_seconds?;
    Some(after(started.0, seconds))
}

/// Adds seconds to a time; an overflow gives the latest possible time.
fn after(time: Timestamp, seconds: i64) -> Timestamp {
    time.saturating_add(SignedDuration::from_secs(seconds)).unwrap_or(Timestamp::MAX)
}

#[cfg(test)]
mod tests {
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    fn spec(suspend: bool, deadline: Option<i64>, ttl: Option<i64>) -> MapReduceJobSpec {
        MapReduceJobSpec {
            suspend,
            active_deadline_seconds: deadline,
            ttl_seconds_after_finished: ttl,
            ..MapReduceJobSpec::default()
        }
    }

    fn status(phase: Option<Phase>, job: Option<&str>, ended: Option<i64>) -> MapReduceJobStatus {
        MapReduceJobStatus {
            phase,
            job_id: job.map(String::from),
            completion_time: ended.map(|second| Time(at(second))),
            term: 5,
            ..MapReduceJobStatus::default()
        }
    }

    #[test]
    fn the_next_step_follows_from_spec_and_status() {
        use Phase::{Cancelled, Completed, Failed, Pending, Running, Suspended};
        let (now, follow) = (100, || Step::Follow("j".into()));
        let table = [
            ("new", spec(false, None, None), status(None, None, None), Step::Submit),
            ("new and suspended", spec(true, None, None), status(None, None, None), Step::Suspend),
            ("rejected for now", spec(false, None, None), status(Some(Pending), None, None), Step::Submit),
            ("queued", spec(false, None, None), status(Some(Pending), Some("j"), None), follow()),
            ("running", spec(false, None, Some(1)), status(Some(Running), Some("j"), None), follow()),
            ("running, but suspended", spec(true, None, None), status(Some(Running), Some("j"), None), Step::Suspend),
            ("held", spec(true, None, None), status(Some(Suspended), None, None), Step::Suspend),
            ("no longer suspended", spec(false, None, None), status(Some(Suspended), None, None), Step::Submit),
            ("ended", spec(false, None, None), status(Some(Completed), Some("j"), Some(90)), Step::Keep(None)),
            ("ended, suspended", spec(true, None, None), status(Some(Failed), Some("j"), Some(90)), Step::Keep(None)),
            ("kept", spec(false, None, Some(20)), status(Some(Failed), None, Some(90)), Step::Keep(Some(at(110)))),
            (
                "its TTL has expired",
                spec(false, None, Some(10)),
                status(Some(Cancelled), Some("j"), Some(90)),
                Step::Delete,
            ),
            ("its TTL is 0", spec(false, None, Some(0)), status(Some(Completed), Some("j"), Some(100)), Step::Delete),
            (
                "ended at an unknown time",
                spec(false, None, Some(0)),
                status(Some(Failed), None, None),
                Step::Keep(None),
            ),
        ];
        for (what, spec, status, wanted) in table {
            assert_eq!(next(&spec, &status, 5, at(now)), wanted, "{what}");
            assert_eq!(next(&spec, &status, 6, at(now)), wanted, "{what}, a later term");
            assert_eq!(next(&spec, &status, 4, at(now)), Step::Yield, "{what}, an earlier term");
        }
    }

    #[test]
    fn a_deadline_counts_from_the_start_time() {
        let begun = MapReduceJobStatus { start_time: Some(Time(at(100))), ..MapReduceJobStatus::default() };
        assert_eq!(deadline(&spec(false, Some(7), None), &begun), Some(at(107)));
        assert_eq!(deadline(&spec(false, None, None), &begun), None);
        assert_eq!(deadline(&spec(false, Some(7), None), &MapReduceJobStatus::default()), None);
        assert_eq!(deadline(&spec(false, Some(i64::MAX), None), &begun), Some(Timestamp::MAX));
    }
}
