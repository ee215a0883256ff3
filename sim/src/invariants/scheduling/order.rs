//! Invariant 24, continued: No map waits while a slot is free, and none is overtaken by a job or user that should be
//! served later. Reducers begin once the maps are done, and a straggler gets a backup. These rules hold until the first
//! failed attempt, for the jobs that no fault has touched.

use std::time::Duration;

use gristmill_proto::internal::v1::Stage;

use super::{stride, suits};
use crate::causes::MACHINE_FAULTS;
use crate::cluster::{Cluster, settings};
use crate::marks::sometimes;
use crate::timeline::{Attempt, SAME_INSTANT, Timeline, Worker};

/// Longest time that a task may wait while a slot is free: two ticks of the leader, with a margin.
const MAX_WAIT: Duration = Duration::from_millis(250);
/// No worker has this incarnation.
const NO_WORKER: u64 = 0;
/// Number of concurrent backup attempts that a stage is always allowed, however few tasks it has.
const BACKUPS: usize = 4;
/// Minimum progress, in parts per million, that the leader assumes when it estimates a task's duration.
const NO_PROGRESS_PPM: u32 = 50_000;

/// Returns the rule that the first attempt of a task breaks, if any. Considers only the time before `calm_until`, when
/// the first attempt failed.
pub(super) fn check(cluster: &Cluster, timeline: &Timeline, new: &Attempt, calm_until: Duration) -> Option<String> {
    let is_limited = new.spec.max_running_tasks > 0 || new.spec.concurrency > 0 || new.spec.read_ahead > 0;
    if !is_first(timeline, new) || is_limited || new.assigned >= calm_until {
        return None;
    }

    let job_began = timeline.of_job(new.job()).map(|attempt| attempt.assigned).min()?;
    let is_calm_until = |at: Duration| at < calm_until && !cluster.causes.touch(&MACHINE_FAULTS, job_began, at);
    if !is_calm_until(new.assigned) {
        return None;
    }

    let had_free_slot = |from: Duration, excluded_worker: u64| {
        let is_candidate = |id: u64| id != excluded_worker && suits(cluster, timeline, id, new);
        let mut candidates = timeline.workers.iter().filter(|(id, _)| is_candidate(**id));
        let was_alive = |worker: &Worker| from < worker.polled;
        candidates.any(|(_, worker)| was_alive(worker) && worker.was_free(from, from + MAX_WAIT))
    };
    let maps = || timeline.of_job(new.job()).filter(|other| other.stage() == Stage::Map);
    let waits_since = match new.stage() {
        Stage::Map => maps().map(|map| map.assigned).min(),
        Stage::Reduce => maps().filter(|map| map.is_accepted()).map(|map| map.accepted).max(),
        _ => None,
    }?;

    // Look for a free slot only just before the assignment. Before that, the task may have had an unobserved attempt,
    // assigned in the answer to a poll that its worker had abandoned.
    let tolerance = MAX_WAIT + SAME_INSTANT;
    let has_waited = new.assigned > waits_since + tolerance;
    if has_waited && had_free_slot(new.assigned - tolerance, NO_WORKER) {
        return Some("it had waited beside a free slot".into());
    }
    if new.stage() != Stage::Map {
        return None;
    }

    let is_overdue = |due: &Duration| *due + MAX_WAIT < new.ran_until() && is_calm_until(*due + MAX_WAIT);
    let due = backup_due(timeline, new).filter(is_overdue);
    let lacks_backup =
        |due| timeline.of_task(new.task).all(|other| other.id == new.id || other.assigned > due + MAX_WAIT);
    if let Some(due) = due {
        sometimes("a straggler needs a backup");
        if lacks_backup(due) && had_free_slot(due, new.worker) {
            return Some("it got no backup, although it was slow and a slot was free".into());
        }
    }

    let between =
        |other: &&Attempt| other.assigned > waits_since + SAME_INSTANT && other.spec.requires == new.spec.requires;
    let competitors = timeline.attempts_before(new).filter(between);
    let mut sample = competitors.step_by(stride(timeline.attempts.len()));
    sample.find_map(|other| has_overtaken(cluster, timeline, other, new))
}

/// Whether this is certainly the first attempt of its task. A gap in the observed attempt ids could hide an earlier
/// attempt, assigned in the answer to an abandoned poll.
fn is_first(timeline: &Timeline, new: &Attempt) -> bool {
    let first = timeline.of_job(new.job()).map(|attempt| attempt.id).min().unwrap_or(new.id);
    let (_, first_counter) = first;
    let observed = timeline.attempts.range(first..new.id).count() as u64;
    let sees_all = observed == new.counter().saturating_sub(first_counter);
    sees_all && timeline.of_task(new.task).all(|other| other.id >= new.id)
}

/// The time at which a running map should get a backup: once it has run for longer than each finished map, and no map
/// is waiting.
fn backup_due(timeline: &Timeline, slow: &Attempt) -> Option<Duration> {
    let maps = Vec::from_iter(timeline.of_job(slow.job()).filter(|other| other.stage() == Stage::Map));
    let done = || maps.iter().filter(|other| other.task != slow.task && other.accepted < slow.ran_until());
    let longest = done().map(|other| other.accepted - other.assigned).max()?;
    let last_assigned = maps.iter().filter(|other| other.task != slow.task).map(|other| other.assigned).max()?;
    let first_done = done().map(|other| other.accepted).min()?;
    let tasks = timeline.tasks.keys().filter(|(job, stage, _)| *job == slow.job() && *stage == Stage::Map).count();
    let has_room_for_backup = maps.len() < tasks + BACKUPS;
    let is_stuck = slow.progress_ppm() < NO_PROGRESS_PPM;
    let is_eligible = !slow.spec.no_backups && is_stuck && has_room_for_backup;

    // Minimum age of an attempt before it gets a backup, plus 17% because the leader's clock may run slow.
    let before_backup = settings::leader().backups.min_running * 117 / 100;
    let overdue_at = slow.assigned + longest.max(before_backup);
    let due = overdue_at.max(last_assigned).max(first_done);
    if is_eligible && tasks == slow.assignment.maps as usize { Some(due) } else { None }
}

/// Returns why `other` should not have been assigned ahead of the task of `waiting`, if there is a reason.
fn has_overtaken(cluster: &Cluster, timeline: &Timeline, other: &Attempt, waiting: &Attempt) -> Option<String> {
    let rank = |attempt: &Attempt| (-attempt.spec.priority, attempt.job());
    if other.assignment.principal == waiting.assignment.principal {
        if rank(other) > rank(waiting) {
            return Some(format!("{other}, of a later job, ran before it"));
        }
        return None;
    }

    let earlier_of = |user: &str| -> Vec<&Attempt> {
        timeline.attempts_before(other).filter(|attempt| attempt.assignment.principal == user).collect()
    };
    let surely_ran = |attempt: &&Attempt| timeline.is_running_beside(attempt, other, cluster);
    let may_have_run = |attempt: &&Attempt| attempt.accepted.min(attempt.void) >= other.assigned;
    let min_of_other_user = earlier_of(&other.assignment.principal).into_iter().filter(surely_ran).count();
    let max_of_waiting_user = earlier_of(&waiting.assignment.principal).into_iter().filter(may_have_run).count();
    if min_of_other_user > max_of_waiting_user {
        return Some(format!("{other} ran before it, whose user had more running tasks"));
    }
    None
}
