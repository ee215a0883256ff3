//! Invariant 12, continued: A rejected submission has no effect. Each job that has an output or a history, or is in the masters' list,
//! must have been submitted and accepted.

use std::collections::BTreeSet;

use gristmill_cluster::control::commit::{ROOT, history};
use gristmill_proto::internal::v1::HistoryFile;
use prost::Message as _;

use super::{FinishedRun, Violation, objects, published, violation};
use crate::cluster::CLUSTER;

pub(super) fn check(run: &FinishedRun<'_>) -> Option<Violation> {
    let ledger = run.users.ledger();
    // Skip the check if users may not know all their jobs: some are still busy, or submission keys may have expired.
    if ledger.busy > 0 || !run.users.keys_are_unexpired() {
        return None;
    }

    // Attribute the history of a pass to its parent job.
    let histories = objects(run.store(), &format!("{ROOT}/")).into_iter().filter_map(|(name, bytes)| {
        let job = job_of_history(&name)?;
        let status = HistoryFile::decode(&bytes[..]).ok()?.status?;
        Some(if status.parent.is_empty() { job } else { status.parent })
    });
    let known: BTreeSet<&str> = ledger.jobs.keys().map(String::as_str).collect();
    let existing = published(run.store()).chain(histories).chain(ledger.listed.keys().cloned());
    judge(existing, &known, ledger.max_unknown_jobs)
}

/// Returns a violation if more jobs are unknown to the users than lost answers can explain. `max_unknown_jobs` is the
/// number of jobs that the submissions whose answer was lost may have created.
fn judge(existing: impl Iterator<Item = String>, known: &BTreeSet<&str>, max_unknown_jobs: usize) -> Option<Violation> {
    let unknown: BTreeSet<String> = existing.filter(|job| !known.contains(job.as_str())).collect();
    if unknown.len() <= max_unknown_jobs {
        return None;
    }

    let what = format!("no user got the ids of jobs {unknown:?}, but lost answers explain only {max_unknown_jobs}");
    Some(violation(12, what))
}

/// The id of the job whose history is stored under this object name, if the object is a history.
fn job_of_history(name: &str) -> Option<String> {
    number_of_history(name).map(|number| format!("{CLUSTER:016x}-{number}"))
}

/// The number of the job whose history is stored under this object name, if the object is a history.
pub(crate) fn number_of_history(name: &str) -> Option<u64> {
    let (_, file) = name.rsplit_once('/')?;
    let number: u64 = file.parse().ok()?;
    (name == history(CLUSTER, number)).then_some(number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jobs_unknown_to_users_come_from_lost_answers() {
        let existing = || ["j-1", "j-2"].map(String::from).into_iter();
        assert_eq!(judge(existing(), &["j-1", "j-2", "j-3"].into(), 0), None);
        assert_eq!(judge(existing(), &["j-1"].into(), 1), None, "the answer to the submission of j-2 may be lost");
        assert_eq!(judge(existing(), &["j-1"].into(), 0).map(|found| found.invariant), Some(12));
        assert_eq!(job_of_history(&history(CLUSTER, 7)), Some(format!("{CLUSTER:016x}-7")));
        assert_eq!(job_of_history("history/seven"), None);
    }
}
