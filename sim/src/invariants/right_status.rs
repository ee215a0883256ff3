//! Invariant 2, continued: The status of a completed job matches its output. Each task is done and counted once, no
//! matter how many attempts it took.

use gristmill_proto::v1::{JobState, JobStatus, TaskCounts};

use super::{FinishedRun, Violation, is_one_of, violation};
use crate::harness::Expected;

pub(super) fn check(run: &FinishedRun<'_>) -> Vec<Violation> {
    let ledger = run.users.ledger();
    let wrong = ledger.jobs.iter().filter(|(_, job)| job.state == JobState::Completed).filter_map(|(id, job)| {
        let (status, submission) = (&job.status, &job.submission);
        let why = is_one_of(&run.users.inputs.expected(submission), |expected| agrees(status, expected)).err()?;
        Some(violation(2, format!("job {id} ({submission}) completed with a wrong status: {why}")))
    });
    wrong.collect()
}

fn agrees(status: &JobStatus, expected: &Expected) -> Result<(), String> {
    let open = |tasks: &Option<TaskCounts>| tasks.as_ref().is_some_and(|tasks| tasks.done != tasks.total);
    if open(&status.maps) || open(&status.reduces) {
        return Err(format!("not all tasks are done: maps {:?}, reduces {:?}", status.maps, status.reduces));
    }
    let (counted, records) = (status.all_counters(), status.output_records as i64);
    let counters = expected.counters.iter().map(|(name, n)| (*name, counted.get(*name).copied().unwrap_or(0), *n));
    let all = [
        ("output records", records, expected.lines.as_ref().map_or(records, |lines| lines.len() as i64)),
        ("bad records", status.bad_records as i64, expected.bad_records as i64),
    ];
    match all.into_iter().chain(counters).find(|(_, reported, expected)| reported != expected) {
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
