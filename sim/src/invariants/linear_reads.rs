//! Invariant 12: Status reads that promise freshness are linearizable. A read that begins after another one was
//! answered never shows an earlier state, and an acknowledged job is always found.

use std::collections::BTreeMap;
use std::time::Duration;

use gristmill_proto::v1::JobState;

use super::{FinishedRun, Violation, violation};
use crate::workload::StatusRead;

pub(super) fn check(run: &FinishedRun<'_>) -> Vec<Violation> {
    let ledger = run.users.ledger();
    let mut by_job = BTreeMap::<&str, Vec<&StatusRead>>::new();
    for read in &ledger.status_reads {
        by_job.entry(&read.job).or_default().push(read);
    }
    by_job.into_iter().filter_map(|(job, status_reads)| check_job(job, status_reads)).collect()
}

fn check_job(job: &str, mut status_reads: Vec<&StatusRead>) -> Option<Violation> {
    if let Some(read) = status_reads.iter().find(|read| read.state.is_none()) {
        return Some(violation(12, format!("job {job} was accepted, but was not found at {:?}", read.asked)));
    }

    // Go through the reads in the order in which they began. `newest` is the most advanced state among the reads that
    // were answered before the current one began.
    let mut answered: Vec<(Duration, JobState)> =
        status_reads.iter().filter_map(|read| Some((read.answered, read.state?))).collect();
    answered.sort_unstable();
    status_reads.sort_by_key(|read| read.asked);
    let mut newest = JobState::Unspecified;
    let mut before = answered.into_iter().peekable();

    for read in status_reads {
        while let Some((_, state)) = before.next_if(|(at, _)| *at < read.asked) {
            newest = newest.max(state);
        }

        let state = read.state.unwrap_or_default();
        if state < newest {
            let what = format!("job {job} was {newest:?}, but a later read at {:?} shows {state:?}", read.asked);
            return Some(violation(12, what));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(asked: u64, answered: u64, state: JobState) -> StatusRead {
        let ms = Duration::from_millis;
        StatusRead { job: "j".into(), asked: ms(asked), answered: ms(answered), state: Some(state) }
    }

    #[test]
    fn only_overlapping_reads_may_show_an_earlier_state() {
        let (queued, mapping) = (JobState::Queued, JobState::Mapping);
        let both = [read(0, 10, mapping), read(5, 15, queued)];
        assert_eq!(check_job("j", both.iter().collect()), None);
        let back = [read(0, 10, mapping), read(11, 15, queued)];
        assert_eq!(check_job("j", back.iter().collect()).unwrap().invariant, 12);
        let lost = [StatusRead { state: None, ..read(0, 1, queued) }];
        assert_eq!(check_job("j", lost.iter().collect()).unwrap().invariant, 12);
    }
}
