//! Invariant 15: Scratch files and temporary objects of ended jobs are deleted in bounded time.

use gristmill_engine::scratch::Scratch as _;

use super::{FinishedRun, Violation, objects, violation};

pub(super) fn check(run: &FinishedRun<'_>) -> Vec<Violation> {
    // Jobs that have not ended still have temporaries. Invariant 1 reports such jobs.
    if run.users.ledger().busy > 0 {
        return Vec::new();
    }
    left(run).into_iter().map(|what| violation(15, format!("{what} was not deleted"))).collect()
}

/// Files and objects of ended jobs that should have been deleted, in the store and on the workers' scratch. Outputs,
/// histories, logs, backups, apps, the workers' caches, and what a failed job keeps for a retry may stay.
pub(super) fn left(run: &FinishedRun<'_>) -> Vec<String> {
    let root = format!("{}/", gristmill_cluster::control::commit::ROOT);
    let names = Vec::from_iter(objects(run.store(), &root).into_keys());
    let kept = Vec::from_iter(names.iter().filter_map(|name| name.strip_suffix("resumable")));
    let is_left = |name: &&String| is_temporary(name) && !kept.iter().any(|folder| name.starts_with(folder));
    let stored = names.iter().filter(is_left).cloned();
    let scratch = run.cluster.workers().filter_map(|machine| Some((machine, machine.scratch()?)));
    let files = scratch.flat_map(|(machine, scratch)| {
        let files = scratch.list("").unwrap_or_default().into_iter().map(|(name, _)| name);
        files
            .filter(|name| !name.starts_with("apps/") && !machine.has_cached(name))
            .map(move |name| format!("{name} on {}", machine.address))
    });
    stored.chain(files).collect()
}

/// Whether an object below the cluster's root is useless once its job has ended.
fn is_temporary(name: &str) -> bool {
    !name.split('/').any(|part| ["history", "logs", "audit", "backups", "restored", "apps"].contains(&part))
}

#[cfg(test)]
mod tests {
    use gristmill_cluster::control::{commit, ids::AttemptId};

    use super::*;

    #[test]
    fn histories_are_not_temporaries() {
        let attempt = AttemptId { term: 1, counter: 2 };
        assert!(is_temporary(&commit::segments(1, 7, 0, attempt)));
        assert!(!is_temporary(&commit::history(1, 7)));
    }
}
