//! Invariant 2, continued: The status of a completed job matches its output. Each task is done and counted once, no
//! matter how many attempts it took.

use gristmill_proto::v1::{JobStatus, TaskCounts};

use super::{FinishedRun, Violation, violation};
use crate::count_without;
use crate::reference::App;
use crate::workload::Phases;

/// Counts that a job's status must show, computed by the reference.
#[derive(Default)]
struct ExpectedCounts {
    /// `None` if the reference cannot predict it.
    records: Option<u64>,
    bad_records: u64,
    /// Expected value of the app's own counter.
    accepted: u64,
}

pub(super) fn check(run: &FinishedRun<'_>) -> Vec<Violation> {
    let ledger = run.users.ledger();
    let mut found = Vec::new();
    for (id, job) in &ledger.jobs {
        let Some(status) = &job.completed else { continue };
        let (submission, expected) = (&job.submission, run.users.expected(&job.submission));
        let lines = &expected.lines;
        let accepted = match (&submission.app, submission.phases) {
            // `CountWithout` reducers have no counters.
            (App::CountWithout(_), Phases::Both | Phases::Map) => lines.iter().filter_map(|line| count_of(line)).sum(),
            _ => 0,
        };
        let counts = ExpectedCounts {
            records: submission.is_predictable().then_some(lines.len() as u64),
            bad_records: expected.bad_records as u64,
            accepted,
        };
        if let Err(why) = agrees(status, &counts) {
            found.push(violation(2, format!("job {id} ({submission}) completed with a wrong status: {why}")));
        }
    }
    found
}

/// The count after the last tab of a reference line.
fn count_of(line: &str) -> Option<u64> {
    line.rsplit_once('\t')?.1.parse().ok()
}

fn agrees(status: &JobStatus, expected: &ExpectedCounts) -> Result<(), String> {
    let open = |tasks: &Option<TaskCounts>| tasks.as_ref().is_some_and(|tasks| tasks.done != tasks.total);
    if open(&status.maps) || open(&status.reduces) {
        return Err(format!("not all tasks are done: maps {:?}, reduces {:?}", status.maps, status.reduces));
    }
    let accepted = status.counters.get(count_without::ACCEPTED).copied().unwrap_or(0);
    let all = [
        ("output records", status.output_records, expected.records.unwrap_or(status.output_records)),
        ("bad records", status.bad_records, expected.bad_records),
        ("records in the counter of its maps", accepted, expected.accepted),
    ];
    match all.into_iter().find(|(_, reported, expected)| reported != expected) {
        Some((what, reported, expected)) => Err(format!("{reported} {what} instead of {expected}")),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_status_must_match_the_output() {
        let counted = |n| [(count_without::ACCEPTED.to_string(), n)].into();
        let status = JobStatus { output_records: 3, bad_records: 1, counters: counted(7), ..JobStatus::default() };
        let expected = |records, bad_records, accepted| ExpectedCounts { records, bad_records, accepted };
        assert_eq!(agrees(&status, &expected(Some(3), 1, 7)), Ok(()));
        assert_eq!(agrees(&status, &expected(None, 1, 7)), Ok(()), "the reference cannot predict the records");
        assert!(agrees(&status, &expected(Some(2), 1, 7)).unwrap_err().contains("3 output records instead of 2"));
        assert!(agrees(&status, &expected(Some(3), 2, 7)).unwrap_err().contains("1 bad records"));
        assert!(agrees(&status, &expected(Some(3), 1, 8)).unwrap_err().contains("7 records in the counter"));
        let reduces = Some(TaskCounts { total: 3, done: 2, ..TaskCounts::default() });
        assert!(
            agrees(&JobStatus { reduces, ..status }, &expected(Some(3), 1, 7)).is_err(),
            "a reduce task is not done"
        );
        assert_eq!(count_of("a\tb\t12"), Some(12));
    }
}
