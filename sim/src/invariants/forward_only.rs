//! Invariant 11: Job ids are unique, and job states only move forward. A job ends once and keeps its final state.

use std::collections::BTreeMap;

use gristmill_proto::v1::JobState;

use super::{FinishedRun, Violation, violation};

pub(super) fn check(run: &FinishedRun<'_>) -> Vec<Violation> {
    let ledger = run.users.ledger();
    let mut found: Vec<Violation> =
        ledger.contradictions.iter().map(|(invariant, what)| violation(*invariant, what.clone())).collect();
    let mut ends = BTreeMap::<&str, JobState>::new();

    for read in &ledger.status_reads {
        let Some(state) = read.state.filter(|state| *state >= JobState::Completed) else { continue };
        let first = *ends.entry(&read.job).or_insert(state);
        if first != state {
            found.push(violation(11, format!("job {} ended as {first:?}, but is now {state:?}", read.job)));
        }
    }
    found
}
