//! Invariant 1: An acknowledged job is never lost, and every job ends after the last fault heals. It completes unless
//! it was cancelled or cannot complete, for example because its input is missing.

use std::sync::Arc;

use gristmill_proto::v1::{JobState, JobStatus};

use super::{FinishedRun, Violation, number_of, violation};
use crate::causes::Cause;
use crate::harness::Expected;
use crate::workload::{AcceptedJob, Growth, Ledger, OUTDATED, OVERTAKEN, REVISED};

/// Error text of a job whose output name was taken.
pub(super) const UNPUBLISHED: &str = "the output cannot be published";
/// Error text of a job whose input was replaced.
pub(super) const CHANGED: &str = "has changed since the job was planned";
/// Error text of a job whose build no worker offers.
pub(crate) const UNSERVED: &str = "no worker has offered build old";
/// Error texts of a stream that nobody read, and of a stream whose map gave a different result when it ran again.
const UNREAD: &str = "nobody has read the stream";
const BROKEN: &str = "was different when it ran again";
/// Error texts of a job whose empty input would replace rows, and of one that has skipped all records.
pub(super) const EMPTY_INPUT: &str = "an input has no records";
pub(super) const UNREADABLE: &str = "all records of an input or a step were skipped";

pub(super) fn check(run: &FinishedRun<'_>) -> Vec<Violation> {
    let keys_are_unexpired = run.users.keys_are_unexpired();
    let ledger = run.users.ledger();
    let mut found = Vec::new();
    if ledger.busy > 0 {
        found.push(violation(1, format!("{} users still wait for their jobs at the end of the run", ledger.busy)));
    }

    for (id, job) in &ledger.jobs {
        let submission = &job.submission;
        let expected = run.users.inputs.expected(&job.submission);
        let must_fail = |expected: &Arc<Expected>| submission.lacks_input() || expected.bad_records > submission.skip;
        let is_hopeless = expected.iter().all(must_fail);
        let may_be_taken = !keys_are_unexpired || submission.is_obstructed || is_taken(&ledger, id, job);
        let may_give_nothing = expected.iter().any(|expected| expected.lines.as_ref().is_none_or(Vec::is_empty));
        let may_read_nothing = submission.has_empty_input() || (submission.follows() && may_give_nothing);
        let may_skip = expected.iter().any(|expected| expected.bad_records > 0);
        let may_skip_all = may_skip && (may_give_nothing || submission.has_steps);
        let excuses = [
            (!submission.allows_empty && submission.overwrite && may_read_nothing, EMPTY_INPUT),
            (!submission.allows_empty && may_skip_all, UNREADABLE),
            (may_be_taken, UNPUBLISHED),
            (run.users.inputs.have_changed(submission), CHANGED),
            (submission.build == "old", UNSERVED),
            (submission.growth == Some(Growth::OnlyNew), OVERTAKEN),
            (run.cluster.causes.touch_now(&[Cause::Rival]), OUTDATED),
            (run.cluster.causes.touch_now(&[Cause::Rival]), REVISED),
            (submission.read_ahead > 0, UNREAD),
            (submission.read_ahead > 0, BROKEN),
        ];
        let has_excuse = excuses.iter().any(|(applies, text)| *applies && job.error.contains(text));
        let app_has_excuse = expected[0].excuse.is_some_and(|text| job.error.contains(text));
        let excused = expected.iter().any(must_fail) || has_excuse || app_has_excuse;

        match job.state {
            JobState::Completed => {}
            // A repeated submission created this duplicate job because its key had expired. The user follows only the
            // original job, so this one's state is unknown.
            JobState::Unspecified if !keys_are_unexpired => {}
            JobState::Cancelled if job.cancel_asked => {}
            JobState::Failed if excused => {}
            JobState::Failed => found.push(violation(1, format!("job {id} has failed: {}", job.error))),
            state => {
                let JobStatus { maps, reduces, notices, .. } = &*job.status;
                let what = format!("job {id} is {state:?} at the end of the run: {maps:?}, {reduces:?}, {notices:?}");
                found.push(violation(1, what));
            }
        }

        if is_hopeless && job.state == JobState::Completed {
            let what = format!("job {id} completed, but its input is missing or has too many bad records");
            found.push(violation(1, what));
        }
    }
    found
}

/// Whether an earlier job published to the same output.
fn is_taken(ledger: &Ledger, id: &str, job: &AcceptedJob) -> bool {
    let earlier = ledger.jobs.iter().filter(|(other, _)| number_of(other) < number_of(id));
    let mut published = earlier.filter(|(_, other)| other.state == JobState::Completed);
    ledger.max_unknown_jobs > 0 || published.any(|(_, other)| other.submission.output == job.submission.output)
}
