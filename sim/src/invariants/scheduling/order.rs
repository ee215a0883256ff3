//! Invariant 24, continued: No map waits while a slot is free, and none is overtaken by a job or user that should be
//! served later. Reducers begin once the maps are done, and a straggler gets a backup. These rules hold until the first
//! fault or failed attempt.

use std::time::Duration;

use gristmill_proto::internal::v1::Stage;

use super::{SAME_INSTANT, stride, suits};
use crate::cluster::{Cluster, settings};
use crate::marks::sometimes;
use crate::timeline::{Attempt, NEVER, Timeline};

/// Longest time that a task may wait while a slot is free: two ticks of the leader, with a margin.
const MAX_WAIT: Duration = Duration::from_millis(250);
/// Number of concurrent backup attempts that a stage is always allowed, however few tasks it has.
const BACKUPS: usize = 4;
/// Minimum progress, in parts per million, that the leader assumes when it estimates a task's duration.
const NO_PROGRESS_PPM: u32 = 50_000;

/// Returns the rule that the first attempt of a task breaks, if any. Considers only the time before `calm`, when the
/// first fault or failure happened.
pub(super) fn check(cluster: &Cluster, timeline: &Timeline, new: &Attempt, calm: Duration) -> Option<String> {
    let is_limited = new.spec.max_running_tasks > 0 || new.spec.concurrency > 0 || new.spec.read_ahead > 0;
    if !is_first(timeline, new) || is_limited || new.assigned >= calm {
        return None;
    }

    let idle = |from: Duration, except: u64| {
        let mut others =
            timeline.workers.iter().filter(|(id, _)| **id != except && suits(cluster, timeline, **id, new));
        others.any(|(_, worker)| worker.was_free(from, from + MAX_WAIT))
    };
    let maps = || timeline.of_job(new.task.0).filter(|other| other.task.1 == Stage::Map);
    let waits_since = match new.task.1 {
        Stage::Map => maps().map(|map| map.assigned).min(),
        Stage::Reduce => maps().filter(|map| map.accepted < NEVER).map(|map| map.accepted).max(),
        _ => None,
    }?;

    // Look for a free slot only just before the assignment. Before that, the task may have had an unobserved attempt,
    // assigned in the answer to a poll that its worker had abandoned.
    if new.assigned > waits_since + MAX_WAIT + SAME_INSTANT && idle(new.assigned - MAX_WAIT - SAME_INSTANT, 0) {
        return Some("it had waited beside a free slot".into());
    }
    if new.task.1 != Stage::Map {
        return None;
    }

    let due = backup_due(timeline, new).filter(|due| *due + MAX_WAIT < calm.min(new.ran_until()));
    let lacks_backup =
        |due| timeline.of_task(new.task).all(|other| other.id == new.id || other.assigned > due + MAX_WAIT);
    if let Some(due) = due {
        sometimes("a straggler needs a backup");
        if lacks_backup(due) && idle(due, new.worker) {
            return Some("it got no backup, although it was slow and a slot was free".into());
        }
    }

    let between =
        |other: &&Attempt| other.assigned > waits_since + SAME_INSTANT && other.spec.requires == new.spec.requires;
    let earlier = timeline.attempts.range(..new.id).map(|(_, other)| other);
    earlier
        .filter(between)
        .step_by(stride(timeline.attempts.len()))
        .find_map(|other| has_overtaken(timeline, other, new))
}

/// Whether this is certainly the first attempt of its task. A gap in the observed attempt ids could hide an earlier
/// attempt, assigned in the answer to an abandoned poll.
fn is_first(timeline: &Timeline, new: &Attempt) -> bool {
    let first = timeline.of_job(new.task.0).map(|attempt| attempt.id).min().unwrap_or(new.id);
    let sees_all = timeline.attempts.range(first..new.id).count() as u64 == new.id.1.saturating_sub(first.1);
    sees_all && timeline.of_task(new.task).all(|other| other.id >= new.id)
}

/// The time at which a running map should get a backup: once it has run for longer than each finished map, and no map
/// is waiting.
fn backup_due(timeline: &Timeline, slow: &Attempt) -> Option<Duration> {
    let maps = Vec::from_iter(timeline.of_job(slow.task.0).filter(|other| other.task.1 == Stage::Map));
    let done = || maps.iter().filter(|other| other.task != slow.task && other.accepted < slow.ran_until());
    let longest = done().map(|other| other.accepted - other.assigned).max()?;
    let last_assigned = maps.iter().filter(|other| other.task != slow.task).map(|other| other.assigned).max()?;
    let first_done = done().map(|other| other.accepted).min()?;
    let tasks = timeline.tasks.keys().filter(|task| (task.0, task.1) == (slow.task.0, Stage::Map)).count();
    let is_eligible = !slow.spec.no_backups && slow.progress_ppm() < NO_PROGRESS_PPM && maps.len() < tasks + BACKUPS;

    // Minimum age of an attempt before it gets a backup, plus 17% because the leader's clock may run slow.
    let before_backup = settings::leader().backups.min_running * 117 / 100;
    let due = (slow.assigned + longest.max(before_backup)).max(last_assigned).max(first_done);
    if is_eligible && tasks == slow.assignment.maps as usize { Some(due) } else { None }
}

/// Returns why `other` should not have been assigned ahead of the task of `waiting`, if there is a reason.
fn has_overtaken(timeline: &Timeline, other: &Attempt, waiting: &Attempt) -> Option<String> {
    let rank = |attempt: &Attempt| (-attempt.spec.priority, attempt.task.0);
    if other.assignment.principal == waiting.assignment.principal {
        if rank(other) > rank(waiting) {
            return Some(format!("{:?} of a later job ran before it", other.task));
        }
        return None;
    }

    let earlier = |like: &'_ Attempt| {
        let all = timeline.attempts.range(..other.id).map(|(_, attempt)| attempt);
        Vec::from_iter(all.filter(|attempt| attempt.assignment.principal == like.assignment.principal))
    };
    let at_least = earlier(other).iter().filter(|attempt| attempt.ran_until() > other.assigned + SAME_INSTANT).count();
    let at_most =
        earlier(waiting).iter().filter(|attempt| attempt.accepted.min(attempt.void) >= other.assigned).count();
    if at_least > at_most {
        return Some(format!("{:?} ran before it, whose user had more running tasks", other.task));
    }
    None
}
