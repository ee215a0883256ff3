//! Invariant 20: An output name belongs to one job at a time. A job holds its own output name and the names of its follow-up jobs until
//! it has ended. A completed job holds its own name until its history is stored.

use std::collections::BTreeMap;
use std::time::Duration;

use gristmill_proto::v1::JobState;

use super::{FinishedRun, Violation, number_of, violation};
use crate::workload::{AcceptedJob, Ledger};

/// `histories` has the time at which each job's history was stored. A completed job holds its output name until then.
pub(super) fn check(run: &FinishedRun<'_>, histories: &BTreeMap<u64, Duration>) -> Vec<Violation> {
    judge(&run.users.ledger(), histories)
}

fn judge(ledger: &Ledger, histories: &BTreeMap<u64, Duration>) -> Vec<Violation> {
    let mut held = Vec::new();
    for (id, accepted) in &ledger.jobs {
        let Some(number) = number_of(id) else { continue };
        let open = ledger.open_until(id).unwrap_or_default();
        let own_until = match histories.get(&number) {
            Some(stored) if accepted.state == JobState::Completed => open.max(*stored),
            _ => open,
        };

        for (index, name) in accepted.submission.claims().enumerate() {
            let until = if index == 0 { own_until } else { open };
            held.push((name, number, until));
        }
    }

    let mut found = Vec::new();
    for (name, number, until) in held {
        let is_later = |(id, _): &(&String, &AcceptedJob)| number_of(id).is_some_and(|other| other > number);
        let rival = ledger.jobs.iter().filter(is_later).find(|(_, other)| {
            let is_same = other.submission.claims().any(|wanted| wanted == name);
            is_same && other.since < until
        });

        if let Some((id, other)) = rival {
            let since = other.since;
            let what =
                format!("job {id} got the output name {name} at {since:?}, but job {number} held it until {until:?}");
            found.push(violation(20, what));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::refusals::tests::{S, ledger};

    #[test]
    fn an_output_name_is_free_once_the_history_is_stored() {
        let _simulation = crate::runtime::Simulation::new(0);
        let (mut two, _) = ledger(0, &[(1, 5, JobState::Completed), (7, 9, JobState::Completed)]);
        two.jobs.values_mut().for_each(|job| job.state = JobState::Completed);
        let found = |stored| judge(&two, &[(0, S(stored))].into()).len();
        assert_eq!((found(6), found(8)), (0, 1));
        let (both, _) = ledger(0, &[(1, 9, JobState::Completed), (7, 9, JobState::Completed)]);
        assert_eq!(judge(&both, &BTreeMap::new()).len(), 1, "the first job had not ended");
    }
}
