//! Assigns tasks to workers with a free slot, least loaded worker first. The scheduler chooses the task.

use std::time::Duration;

use gristmill_engine::knob;
use gristmill_proto::internal::v1 as wire;

use super::fleet::{Fleet, Worker};
use super::scheduler::{ActiveJob, Rules, RunningAttempt, Scheduler};
use super::{Config, Leadership, Now};
use crate::control::ids::{AttemptId, Stage, TaskId};
use crate::control::state::State;

/// Maximum number of assignments in one poll answer. Each contains a job spec of up to 64 KiB, so this keeps the answer
/// below the message limit of 4 MiB.
const MAX_ASSIGNMENTS: usize = 48;

/// Assigns tasks to workers.
pub(super) struct Assigner<'m> {
    pub(super) config: &'m Config,
    pub(super) leadership: Leadership,
    pub(super) now: Now,
    pub(super) state: &'m State,
    pub(super) last_attempt: &'m mut u64,
    pub(super) fleet: &'m mut Fleet,
    pub(super) scheduler: &'m mut Scheduler,
}

impl Assigner<'_> {
    /// Assigns waiting tasks to idle workers.
    pub(super) fn assign_tasks(&mut self) {
        let polled = std::mem::take(&mut self.fleet.polled);
        let has_new_tasks = self.scheduler.take_has_new_tasks();
        if !has_new_tasks {
            for id in polled {
                self.fill_worker(id);
            }
            return;
        }

        // Give each worker one task in turn, to spread the tasks. Workers for which no task is suitable go back into
        // the idle set afterwards.
        let mut unsuitable = Vec::new();
        while self.scheduler.has_tasks() {
            let Some((load, id)) = self.fleet.idle.pop_first() else { break };
            let is_assigned = self.assign_one(id);
            if !is_assigned {
                unsuitable.push((load, id));
            }
        }
        self.fleet.idle.extend(unsuitable);

        for job in self.scheduler.starving() {
            self.assign_extra(job);
        }
    }

    /// Assigns tasks to one worker until it is full or no task suits it.
    fn fill_worker(&mut self, id: u64) {
        while self.scheduler.has_tasks() {
            let is_assigned = self.assign_one(id);
            if !is_assigned {
                break;
            }
        }
    }

    /// Lets a small job start a task although all slots are taken, so that it does not wait for the long tasks of
    /// other users.
    fn assign_extra(&mut self, job: u64) {
        let now = self.now.mono;
        let rules = self.rules();
        let mut workers: Vec<_> = self.fleet.iter().filter(|(_, worker)| worker.takes_extra_task(now)).collect();
        workers.retain(|(_, worker)| worker.free == 0 && worker.answer.assignments.len() < MAX_ASSIGNMENTS);
        workers.sort_by_key(|(_, worker)| worker.attempts.len().saturating_sub(worker.slots as usize));

        for (id, worker) in workers {
            if let Some(task) = self.scheduler.take_task_of(job, id, worker, rules) {
                self.assign(id, task);
                return;
            }
        }
    }

    fn rules(&self) -> Rules {
        // With a single worker, a failed task must be retried on the same worker.
        let avoid = if self.fleet.len() > 1 { self.config.avoid } else { Duration::ZERO };
        let max_early_reducers = self.fleet.max_early_reducers(self.config.early_percent);
        let early_reducers = self.scheduler.early_reducers() < max_early_reducers;
        Rules { avoid, early_reducers, now: self.now.mono }
    }

    /// Assigns one task to a worker. Returns `false` if no task suits it.
    fn assign_one(&mut self, id: u64) -> bool {
        let now = self.now.mono;
        let Some(worker) = self.fleet.get(id).filter(|worker| worker.takes_tasks(now)) else { return false };
        if worker.answer.assignments.len() >= knob!(MAX_ASSIGNMENTS, 1, 2) {
            return false;
        }
        let rules = self.rules();
        let task = self.scheduler.take_task(id, worker, self.state.access(), rules);
        let Some(task) = task else { return false };
        self.assign(id, task);
        true
    }

    fn assign(&mut self, id: u64, task: TaskId) {
        *self.last_attempt += 1;
        let attempt = AttemptId { term: self.leadership.term, counter: *self.last_attempt };
        let now = self.now.mono;
        let given_ms = self.now.wall_ms;

        let Some(job) = self.scheduler.job(task.job) else { return };
        let early = task.stage == Stage::Reduce && job.record.maps_missing() > 0;
        let backup = !job.attempts_of(task).is_empty();
        let is_limited = task.stage == Stage::Map && job.record.spec.concurrency > 0;
        let share = if is_limited { job.next_share(self.slots_of(job)) } else { 0 };

        let running = RunningAttempt::new(task, job.record.epoch, id, now, given_ms);
        let assignment = job.assignment(task, attempt, given_ms, self.state.level());
        let is_alone = job.is_suspect(task) && self.fleet.get(id).is_some_and(Worker::is_empty);
        let (reads, writes) = job.objects_of(task);

        let assignment = wire::Assignment { alone: is_alone, share, ..assignment };
        self.fleet.assign(id, assignment, reads, writes, now);
        self.fleet.begin_attempt(id, attempt);
        self.scheduler.begin(attempt, RunningAttempt { early, backup, share, ..running }, now);
        if is_alone {
            self.fleet.update(id, now, |worker| worker.suspect = Some(attempt));
        }
    }

    /// Number of slots that a job could use: all slots of suitable workers, limited by its user's quota.
    fn slots_of(&self, job: &ActiveJob) -> u64 {
        let suits = |worker: &&Worker| !worker.draining && worker.can_run(job.offer, &job.record.spec.requires);
        let suitable = self.fleet.iter().map(|(_, worker)| worker).filter(suits);
        let slots = suitable.map(|worker| u64::from(worker.slots)).sum();
        match self.state.access().quota(&job.record.principal).cores {
            0 => slots,
            quota => u64::from(quota).min(slots),
        }
    }
}
