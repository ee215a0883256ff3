//! Invariant 25, continued: Notes for operators are accurate. Each note about a job or a worker appears exactly
//! once, unless a fault has hit the leader at that time.

use std::time::Duration;

use gristmill_cluster::node::env::{AttemptEnd, Leaving, Note};
use gristmill_proto::v1::JobState;

use super::same;
use crate::causes::LEADER_FAULTS;
use crate::invariants::{FinishedRun, number_of};
use crate::timeline::{Attempt, Timeline};
use crate::workload::AcceptedJob;

pub(super) fn check(run: &FinishedRun<'_>, timeline: &Timeline) -> Result<(), String> {
    let ledger = run.users.ledger();
    let is_untouched = |from, to| !run.cluster.causes.touch(&LEADER_FAULTS, from, to);
    if ledger.busy > 0 {
        return Ok(());
    }

    for (id, job) in ledger.jobs.iter().filter(|(_, job)| job.state >= JobState::Completed) {
        let (from, to) = ledger.lifetime(id);
        check_job(timeline, id, job, is_untouched(from, to))
            .map_err(|why| format!("the notes about job {id} are wrong: {why}"))?;
    }

    check_workers(timeline, run.cluster.ready(), |at| is_untouched(at, at))
        .map_err(|why| format!("the notes about workers are wrong: {why}"))
}

fn count(timeline: &Timeline, matches: impl Fn(&Note) -> bool) -> usize {
    timeline.notes.iter().filter(|(.., note)| matches(note)).count()
}

fn check_job(timeline: &Timeline, id: &str, accepted: &AcceptedJob, is_complete: bool) -> Result<(), String> {
    let status = &accepted.status;
    let mut submitted = 0;
    let mut begun = 0;
    let mut ended = 0;
    let mut failed = 0;

    for (.., note) in &timeline.notes {
        match note {
            Note::JobSubmitted { job, user, app } if job == id => {
                let sent = accepted.submission.spec().app.unwrap_or_default();
                same!((&**user, app.split('@').next()), (&*accepted.user, Some(&*sent.name)));
                submitted += 1;
            }
            Note::JobBegun { job, .. } if job == id => begun += 1,
            Note::JobEnded { job, state, reason, took } if job == id => {
                same!((*state, *reason), (accepted.state, status.error.clone().unwrap_or_default().reason()));
                same!(took.as_millis() as u64, status.ended_ms.saturating_sub(status.submitted_ms));
                ended += 1;
            }
            Note::AttemptFailed { job, stage, partition, attempt, cause, .. } if job == id => {
                let known = timeline.attempts.get(&(attempt.term, attempt.counter));
                let right = known.and_then(|known| Some((known.stage(), known.partition(), known.failure()?.cause())));
                same!(Some((*stage, *partition, *cause)), right);
                failed += 1;
            }
            _ => {}
        }
    }

    if is_complete {
        let number = number_of(id).unwrap_or_default();
        let belongs_to_job = |attempt: &Attempt| attempt.job() == number || attempt.assignment.parent == number;
        let has_begun = timeline.attempts.values().any(belongs_to_job);
        let failures = timeline.of_job(number).filter(|attempt| attempt.has_accepted_failure()).count();

        same!((submitted, ended, begun <= 1), (1, 1, true));
        same!((begun == 1 || !has_begun, failed > 0 || failures == 0), (true, true));
    }
    Ok(())
}

/// `is_untouched` says whether the leader was free of faults at a time.
fn check_workers(timeline: &Timeline, ready: Duration, is_untouched: impl Fn(Duration) -> bool) -> Result<(), String> {
    let reported = timeline.attempts.values().filter(|attempt| attempt.done().is_some()).count();
    let done = count(timeline, |note| matches!(note, Note::AttemptEnded { end: AttemptEnd::Done, .. }));
    same!(done >= reported, true);

    // Skip registrations that were applied just before the first leader started. They are answered after its start, but
    // get no `WorkerJoined` note.
    let leads = timeline.notes.iter().find(|(.., note)| matches!(note, Note::Leads { .. }));
    let ready = leads.map_or(ready, |(at, ..)| ready.max(*at + Duration::from_millis(10)));
    let registrations = timeline.notes.iter().filter(|(.., note)| matches!(note, Note::Registered { .. }));
    let registered = registrations.filter(|(at, ..)| *at > ready && is_untouched(*at)).count();
    let joined = count(timeline, |note| matches!(note, Note::WorkerJoined { .. }));
    same!(joined >= registered, true);

    let drains = timeline.workers.values().filter_map(|worker| worker.drained);
    let drained = drains.filter(|at| is_untouched(*at)).count();
    let left = count(timeline, |note| matches!(note, Note::WorkerLeft { how: Leaving::Drained, .. }));
    same!(left >= drained, true);
    Ok(())
}
