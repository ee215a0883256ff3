//! Invariant 23, continued: A task runs again only if its earlier attempts have failed or were lost, or as the single
//! backup of a slow attempt.

use std::time::Duration;

use crate::cluster::settings;
use crate::invariants::scheduling::SAME_INSTANT;
use crate::timeline::{Attempt, Timeline};

/// Describes the first redundant attempt that was assigned before `until`.
pub(super) fn check(timeline: &Timeline, until: Duration) -> Option<String> {
    // Minimum age of an attempt before it gets a backup, less 15% because the leader's clock may run fast.
    let before_backup = settings::leader().backups.min_running * 85 / 100;
    timeline.attempts.values().filter(|attempt| attempt.assigned < until).find_map(|new| {
        let counts = |old: &&Attempt| {
            let has_failed = old.failure().is_some() && old.reported <= new.assigned;
            let is_same = (old.epoch, &old.assignment.spec) == (new.epoch, &new.assignment.spec);
            old.id < new.id && is_same && !has_failed && old.void > new.assigned + SAME_INSTANT
        };
        let why = match Vec::from_iter(timeline.of_task(new.task).filter(counts))[..] {
            [] => return None,
            [old] if old.accepted < new.assigned => "its result is intact",
            [_] if new.spec.no_backups => "its job wants no backups",
            [old] if old.worker == new.worker => "it still runs on the same worker",
            [old] if new.assigned < old.assigned + before_backup => "it has just begun",
            [_] => return None,
            _ => "it has two attempts",
        };
        Some(format!("attempt {:?} of {:?} at {:?}: {why}", new.id, new.task, new.assigned))
    })
}
