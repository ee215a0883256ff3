//! Invariant 19: A submission is rejected only for a valid reason, and no user exceeds the quota.

use std::time::Duration;

use gristmill_cluster::node::master::Code;
use gristmill_proto::v1::JobState;

use super::{FinishedRun, Violation, violation};
use crate::workload::{AcceptedJob, Ledger, Refusal};

pub(super) fn check(run: &FinishedRun<'_>) -> Vec<Violation> {
    let ledger = run.users.ledger();
    let unfounded = ledger.refusals.iter().filter(|refusal| !has_reason(refusal, &ledger)).map(|refusal| {
        let Refusal { user, submission, asked, why, code, .. } = refusal;
        violation(
            19,
            format!("{user} submitted {submission} at {asked:?}, which was rejected without reason ({code:?}): {why}"),
        )
    });
    unfounded.chain(beyond_quota(&ledger)).collect()
}

fn has_reason(refusal: &Refusal, ledger: &Ledger) -> bool {
    let state_if_ended = |id: &str| {
        let (ended_at, state) = ledger.ended(id)?;
        if ended_at <= refusal.asked { Some(state) } else { None }
    };
    let accepted_then = |accepted: &AcceptedJob| {
        // The answer to a submission from another session may have been on its way.
        let is_other = accepted.submission.output != refusal.submission.output;
        accepted.since <= refusal.answered || is_other && accepted.submission.asked <= refusal.answered
    };
    match refusal.code {
        // Invariant 16 checks tokens.
        Code::Unauthenticated => true,
        // A submission whose key was accepted before must return the existing job, and must never be rejected.
        _ if refusal.is_taken => false,
        Code::NotFound => refusal.submission.lacks_input(),
        // A submission whose answer was lost may have created a job that holds the output name or uses up the quota.
        Code::Limit | Code::Conflict | Code::Output if ledger.max_unknown_jobs > 0 => true,
        Code::Output if refusal.submission.is_obstructed => true,
        Code::Limit if refusal.why.contains("a minute") => {
            ledger.rate > 0 && ledger.submitted(&refusal.user) >= ledger.rate
        }
        Code::Limit => {
            let mine =
                ledger.jobs.iter().filter(|(_, accepted)| accepted.user == refusal.user && accepted_then(accepted));
            let open = mine.filter(|(id, _)| state_if_ended(id).is_none()).count();
            ledger.quota > 0 && open >= ledger.quota
        }
        // Any job with the same output name justifies the refusal, unless it has failed or was cancelled. A completed
        // job holds the name until it is archived, and from then on its output is in the way.
        Code::Conflict | Code::Output => ledger.jobs.iter().any(|(id, accepted)| {
            let has_released = matches!(state_if_ended(id), Some(JobState::Failed | JobState::Cancelled));
            let is_wanted = |name: &str| refusal.submission.claims().any(|wanted| name == wanted);
            !has_released && accepted.submission.claims().any(is_wanted)
        }),
        _ => false,
    }
}

/// Returns a violation if a user had more concurrent jobs than the quota allows.
fn beyond_quota(ledger: &Ledger) -> Option<Violation> {
    let quota = ledger.quota;
    if quota == 0 {
        return None;
    }

    let is_open = |id: &str, at| ledger.open_until(id).is_some_and(|until| until >= at);
    ledger.jobs.iter().find_map(|(id, accepted)| {
        let at: Duration = accepted.since;
        let beside = ledger.jobs.iter().filter(|(_, other)| other.user == accepted.user && other.since <= at);
        let beside: Vec<&String> = beside.filter(|(id, _)| is_open(id, at)).map(|(id, _)| id).collect();
        if beside.len() <= quota || !is_open(id, at) {
            return None;
        }

        let what =
            format!("{} has a quota of {quota}, but {beside:?} ran when {id} was accepted at {at:?}", accepted.user);
        Some(violation(19, what))
    })
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::harness::Test;
    use crate::workload::{StatusRead, Submission};

    pub(in crate::invariants) const S: fn(u64) -> Duration = Duration::from_secs;

    /// Builds a ledger with one user's jobs. Each job is given as its submission time, the time at which it was seen to
    /// have ended (both in seconds), and its final state.
    pub(in crate::invariants) fn ledger(quota: usize, jobs: &[(u64, u64, JobState)]) -> (Ledger, Submission) {
        let submission = Submission::new(&Test::new(gristmill_engine::apps::all().remove(0)).into(), "out/ann".into());
        let mut ledger = Ledger::default();
        ledger.quota = quota;
        for (n, (since, end, state)) in jobs.iter().enumerate() {
            let job = format!("j-{n}");
            let accepted = AcceptedJob { since: S(*since), ..AcceptedJob::new("ann", submission.clone()) };
            ledger.jobs.insert(job.clone(), accepted);
            let open = StatusRead { job, asked: S(end - 1), answered: S(end - 1), state: Some(JobState::Mapping) };
            let ended = StatusRead { asked: S(*end), answered: S(*end), state: Some(*state), ..open.clone() };
            ledger.status_reads.extend([open, ended]);
        }
        (ledger, submission)
    }

    #[test]
    fn submissions_are_rejected_only_for_valid_reasons() {
        let _simulation = crate::runtime::Simulation::new(0);
        let has = |quota, code, jobs: &[_]| {
            let (ledger, submission) = ledger(quota, jobs);
            let (user, why) = Default::default();
            let refusal = Refusal { user, submission, asked: S(10), answered: S(11), code, why, is_taken: false };
            has_reason(&Refusal { user: "ann".into(), ..refusal }, &ledger)
        };
        let (open, ended) = ((1, 12, JobState::Completed), (1, 9, JobState::Completed));
        assert!(has(1, Code::Limit, &[open]));
        assert!(!has(2, Code::Limit, &[open]), "the quota has room");
        assert!(!has(1, Code::Limit, &[ended]), "the other job has ended");
        assert!(!has(0, Code::Limit, &[open]), "there is no quota");
        assert!(has(0, Code::Conflict, &[ended]), "the output name may still be held");
        assert!(!has(0, Code::Conflict, &[(1, 9, JobState::Cancelled)]), "a cancelled job releases its output name");
        assert!(has(0, Code::Output, &[ended]) && !has(0, Code::Output, &[]), "only a published output may exist");
        assert!(!has(0, Code::NotFound, &[ended]), "the input exists");
        assert!(!has(0, Code::Invalid, &[open]));
    }

    #[test]
    fn no_user_exceeds_the_quota() {
        let _simulation = crate::runtime::Simulation::new(0);
        let of = |jobs: &[_]| beyond_quota(&ledger(1, jobs).0).map(|found| found.invariant);
        assert_eq!(of(&[(1, 9, JobState::Completed), (9, 12, JobState::Completed)]), None);
        assert_eq!(of(&[(1, 9, JobState::Completed), (5, 12, JobState::Completed)]), Some(19));
    }
}
