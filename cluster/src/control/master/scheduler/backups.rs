//! Backup attempts: near the end of a stage, tasks that would take much longer than usual get a second attempt on
//! another worker. The attempt that finishes first is accepted.
//!
//! The duration of a task is estimated from its own rate of progress, as LATE does (Zaharia et al., OSDI 2008). So a
//! task that is nearly done gets no backup, even if it was slow.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::active_job::ActiveJob;
use super::running_attempt::RunningAttempt;
use crate::control::ids::{AttemptId, Stage, TaskId};
use crate::control::limits::WHOLE_PPM;

/// A stage may always have this many concurrent backup attempts, however few tasks it has. That is enough to back up
/// all tasks of one slow worker. Backups start only when no task of the stage is waiting for a slot.
const MIN_ALLOWED: usize = 4;

/// Rules for backup attempts.
#[derive(Clone, Debug)]
pub struct Backups {
    /// A task gets a backup only after it has run for at least this long, and for at least the usual duration of a
    /// task.
    pub min_running: Duration,
    /// A task gets a backup only if its expected duration exceeds this percentage of the usual duration.
    pub slower_percent: u32,
    /// Maximum percentage of a stage's tasks that have a backup attempt at the same time. Four backups are always
    /// allowed.
    pub share_percent: u32,
}

impl Default for Backups {
    fn default() -> Self {
        Self { min_running: Duration::from_millis(300), slower_percent: 150, share_percent: 10 }
    }
}

/// The tasks that should get a backup attempt now. If there are more candidates than the limit allows, prefers those
/// with the longest estimated remaining time.
pub(super) fn stragglers(
    job: &ActiveJob,
    attempts: &BTreeMap<AttemptId, RunningAttempt>,
    rules: &Backups,
    now: Duration,
) -> BTreeSet<TaskId> {
    let mut found = BTreeSet::new();
    for stage in [Stage::Survey, Stage::Map, Stage::Reduce] {
        let waits = match stage {
            Stage::Map => !job.maps_wait.is_empty(),
            Stage::Reduce => !job.reduces_wait.is_empty() || job.record.maps_missing() > 0,
            Stage::Survey | Stage::Unspecified => false,
        };
        if !waits {
            found.extend(stragglers_of_stage(job, attempts, rules, stage, now));
        }
    }
    found
}

/// A task that may get a backup. Ordered by its remaining time first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Candidate {
    remaining: Duration,
    total: Duration,
    task: TaskId,
}

fn stragglers_of_stage(
    job: &ActiveJob,
    attempts: &BTreeMap<AttemptId, RunningAttempt>,
    rules: &Backups,
    stage: Stage,
    now: Duration,
) -> impl Iterator<Item = TaskId> {
    let mut backups = 0;
    let mut slow = Vec::new();
    let mut expected = Vec::new();
    for (_, attempts_of_task) in job.attempts.range((stage, 0)..=(stage, u32::MAX)) {
        let [attempt] = attempts_of_task.as_slice() else {
            backups += 1;
            continue;
        };
        let Some(running) = attempts.get(attempt).filter(|running| !running.reported) else { continue };
        let elapsed = now.saturating_sub(running.since);
        let total = expected_duration(elapsed, running.progress_ppm);
        expected.push(total);
        if elapsed >= rules.min_running {
            slow.push(Candidate { remaining: total.saturating_sub(elapsed), total, task: running.task });
        }
    }

    let usual = usual_duration(job, stage, &mut expected);
    let slow_threshold = usual.unwrap_or(Duration::MAX).saturating_mul(rules.slower_percent) / 100;
    let tasks = match stage {
        Stage::Map => job.record.maps.len(),
        Stage::Reduce => job.record.reduces.len(),
        Stage::Survey | Stage::Unspecified => 1,
    };
    let max_backups = (tasks * rules.share_percent as usize / 100).max(MIN_ALLOWED);

    let usual = usual.unwrap_or_default();
    slow.retain(|candidate| {
        let is_slow = candidate.total > slow_threshold;
        let is_far_from_done = candidate.remaining > usual / 4;
        let elapsed = candidate.total - candidate.remaining;
        is_slow && is_far_from_done && elapsed >= usual
    });
    slow.sort_unstable_by(|a, b| b.cmp(a));

    let new_backups = max_backups.saturating_sub(backups);
    slow.into_iter().map(|candidate| candidate.task).take(new_backups)
}

/// Estimates a task's total duration from its progress. Progress below 5% counts as 5%, so the estimate is at most
/// twenty times the elapsed time, even if the task reports no progress.
fn expected_duration(elapsed: Duration, progress_ppm: u32) -> Duration {
    let min_ppm = 50_000;
    let ppm = u64::from(progress_ppm.clamp(min_ppm, WHOLE_PPM));
    let elapsed_us = u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX);
    Duration::from_micros(elapsed_us.saturating_mul(WHOLE_PPM.into()) / ppm)
}

/// The usual duration of a task in this stage: the mean of the finished tasks or, if none has finished, the median
/// estimate of the running tasks.
fn usual_duration(job: &ActiveJob, stage: Stage, expected: &mut [Duration]) -> Option<Duration> {
    if let Some(mean) = job.mean_duration(stage) {
        return Some(mean);
    }
    if expected.len() <= 2 {
        return None;
    }

    expected.sort_unstable();
    Some(expected[expected.len() / 2])
}
