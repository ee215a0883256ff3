//! Invariant 15: All resources of ended jobs are released in bounded time: store objects, scratch files, memory
//! mappings, async tasks, and the entries and memory of the nodes' in-memory tables.

pub(super) mod datasets;
pub(super) mod quiet;

use gristmill_engine::scratch::Scratch as _;

use super::{FinishedRun, Violation, names, violation};
use crate::cluster::Machine;
use crate::runtime::{is_alive, tasks_of};
use crate::timeline::Timeline;

/// Number of background tasks that a master always has. They maintain the accounts, their copy in the store, and the
/// pools.
const LASTING_TASKS: usize = 3;

pub(super) fn check(run: &FinishedRun<'_>, timeline: &Timeline, quiet: &quiet::Watch) -> Vec<Violation> {
    let ledger = run.users.ledger();
    // Jobs that have not ended still hold resources. Invariant 1 reports such jobs.
    if ledger.busy > 0 || ledger.has_rested {
        return Vec::new();
    }

    let held = leftovers(run, timeline);
    if !held.is_empty() {
        return held.iter().map(|what| violation(15, format!("{what} was not given back"))).collect();
    }

    if let Some(activity) = quiet.activity()
        && ledger.wrong_census.is_none()
    {
        return vec![violation(15, format!("the cluster has no work, but still {activity}"))];
    }

    let census = ledger.wrong_census.as_deref().unwrap_or("no leader answers, or it lists a job that has not ended");
    vec![violation(25, format!("the cluster does not come to rest: {census}"))]
}

/// Describes everything that jobs still hold.
pub(super) fn leftovers(run: &FinishedRun<'_>, timeline: &Timeline) -> Vec<String> {
    let mut held = Vec::new();
    for machine in run.cluster.machines.iter().filter(|machine| is_alive(machine.node)) {
        for resource in in_process(run, machine, timeline) {
            held.push(format!("{resource} on {}", machine.address));
        }
    }

    if held.is_empty() { files(run) } else { held }
}

fn in_process(run: &FinishedRun<'_>, machine: &Machine, timeline: &Timeline) -> Vec<String> {
    let master = run.cluster.handle(machine.node);
    let worker = run.cluster.worker(machine.node);

    let mut tables = Vec::new();
    if let Some(master) = &master {
        tables.extend(master.collection_sizes());
    }
    if let Some(worker) = &worker {
        tables.extend(worker.collection_sizes());
    }
    if let Some((_, seen)) = timeline.workers.iter().find(|(incarnation, _)| machine.is_intact(**incarnation)) {
        let poll = &seen.poll;
        tables.push(("attempts in polls", poll.running.len() + poll.reports.len() + poll.missing.len()));
        tables.push(("jobs in polls", poll.known.len() + poll.scratch_jobs.len()));
    }

    let mut held = Vec::new();
    for (name, entries) in tables {
        if entries > 0 {
            held.push(format!("{name} ({entries})"));
        }
    }

    for name in machine.mappings() {
        if !may_stay(machine, &name) {
            held.push(format!("the mapping of {name}"));
        }
    }

    let tasks: Vec<_> =
        tasks_of(machine.node).into_iter().filter(|origin| origin.file().contains("cluster/src/node")).collect();
    let lasting_tasks = if master.is_some() { LASTING_TASKS } else { 0 };
    if tasks.len() > lasting_tasks {
        held.extend(tasks.iter().map(|origin| format!("a task from {origin}")));
    }
    held
}

/// Whether a worker's file belongs to one of its caches.
fn may_stay(machine: &Machine, file: &str) -> bool {
    file.starts_with("apps/") || machine.has_cached(file)
}

/// Files and objects of ended jobs that should have been deleted, in the store and on the workers' scratch. Outputs,
/// histories, logs, backups, apps, the workers' caches, and the data that a failed job keeps for a retry may stay.
fn files(run: &FinishedRun<'_>) -> Vec<String> {
    let root = format!("{}/", gristmill_cluster::control::commit::ROOT);
    let (names, others): (Vec<_>, Vec<_>) = names(run.store()).into_iter().partition(|name| name.starts_with(&root));
    let resumable_folders: Vec<&str> = names.iter().filter_map(|name| name.strip_suffix("resumable")).collect();
    let is_leftover = |name: &&String| {
        let is_kept_for_retry = resumable_folders.iter().any(|folder| name.starts_with(folder));
        let is_garbage = is_temporary(name) && !is_kept_for_retry;
        run.users.is_overdue(name) || is_garbage
    };

    let mut files: Vec<String> = names.iter().filter(is_leftover).cloned().collect();
    files.extend(others.into_iter().filter(|name| !run.users.may_stay(name)));

    for machine in run.cluster.workers() {
        let Some(scratch) = machine.scratch() else { continue };
        for (name, _) in scratch.list("").unwrap_or_default() {
            if !may_stay(machine, &name) {
                files.push(format!("{name} on {}", machine.address));
            }
        }
    }
    files
}

/// Whether an object below the cluster's root is useless once its job has ended.
fn is_temporary(name: &str) -> bool {
    !name.split('/').any(|part| ["history", "logs", "audit", "backups", "accounts", "restored", "apps"].contains(&part))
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
