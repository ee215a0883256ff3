//! Invariant 23, continued: A task runs again only if its earlier attempts have failed or were lost, or as the single
//! backup of a slow attempt.

use crate::causes::LEADER_FAULTS;
use crate::cluster::{Cluster, settings};
use crate::timeline::{Attempt, SAME_INSTANT, Timeline};

/// Describes the first redundant attempt.
pub(super) fn check(cluster: &Cluster, timeline: &Timeline) -> Option<String> {
    // Minimum age of an attempt before it gets a backup, less 15% because the leader's clock may run fast.
    let before_backup = settings::leader().backups.min_running * 85 / 100;

    for new in timeline.attempts.values() {
        let is_rival = |old: &&Attempt| is_live_predecessor(old, new) && is_known(cluster, timeline, old, new);
        let rivals: Vec<&Attempt> = timeline.of_task(new.task).filter(is_rival).collect();
        let why = match rivals[..] {
            [] => continue,
            [old] if old.accepted < new.assigned => "its result is intact",
            [_] if new.spec.no_backups => "its job wants no backups",
            [old] if old.worker == new.worker => "it still runs on the same worker",
            [old] if new.assigned < old.assigned + before_backup => "it has just begun",
            [_] => continue,
            _ => "it has two attempts",
        };
        return Some(format!("{new} at {:?}: {why}", new.assigned));
    }
    None
}

/// Whether the leader that assigned `new` must have known that `old` was running, or had an intact result.
fn is_known(cluster: &Cluster, timeline: &Timeline, old: &Attempt, new: &Attempt) -> bool {
    if !cluster.causes.touch(&LEADER_FAULTS, old.assigned, new.assigned) {
        return true;
    }
    if old.accepted < new.assigned {
        return timeline.has_worker_beside(old, new, cluster);
    }
    timeline.is_running_beside(old, new, cluster)
}

/// Whether `old` is an earlier attempt at the same work, and was neither failed nor void when `new` was assigned.
fn is_live_predecessor(old: &Attempt, new: &Attempt) -> bool {
    let is_predecessor = old.id < new.id && old.has_same_work(new);
    let had_failed = old.failure().is_some() && old.reported <= new.assigned;
    let was_void = old.void <= new.assigned + SAME_INSTANT;
    is_predecessor && !had_failed && !was_void
}
