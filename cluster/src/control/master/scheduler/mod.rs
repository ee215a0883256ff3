//! The scheduler: jobs whose tasks can run, their running attempts, and the choice of the next task for a worker.
//!
//! Users share the slots evenly, and the jobs of a user are ordered by priority, then by age (`shares`). Within a job,
//! the survey comes first, then maps, then reduces, then backup attempts (`active_job`). Everything here is derived
//! from the state and the polls of the workers, so a new leader rebuilds it.

mod active_job;
mod assignment;
mod backups;
mod map_outputs;
mod map_queue;
mod progress;
mod room;
mod running_attempt;
mod shares;
mod suspects;
mod time_left;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use gristmill_engine::knob;
use gristmill_proto::internal::v1 as wire;
use gristmill_proto::internal::v1::task_change::What;

use super::fleet::Worker;
use super::pool::Demand;
use crate::control::accounts::Access;
use crate::control::figures;
use crate::control::ids::{AttemptId, Stage, TaskId};
use crate::control::job::Job;
use crate::control::limits::WHOLE_PPM;
use crate::control::task::bounded_counters;
use shares::Shares;

pub use active_job::Plan;
pub(super) use active_job::{ActiveJob, Rules};
pub use backups::Backups;
pub(super) use running_attempt::RunningAttempt;

/// A job has a backlog if it has more than this many waiting tasks per slot.
const BACKLOG: u64 = 32;
/// A job is small if its input has at most this many bytes.
const SMALL_BYTES: u64 = 16 << 20;
/// Maximum number of users who can get an extra slot for a small job in one round of assignments.
const MAX_STARVING: usize = 16;

/// All jobs that are mapping, shuffling or reducing.
#[derive(Debug, Default)]
pub(super) struct Scheduler {
    jobs: BTreeMap<u64, ActiveJob>,
    attempts: BTreeMap<AttemptId, RunningAttempt>,
    shares: Shares,
    /// Tasks that should run alone (`deaths`).
    pub(super) suspects: BTreeSet<TaskId>,
    /// Number of running reducers that started before all maps of their job were done.
    early_reducers: u64,
    /// Whether tasks may have become runnable, so that all idle workers must be checked, not only those that polled.
    has_new_tasks: bool,
}

impl Scheduler {
    pub(super) fn job(&self, id: u64) -> Option<&ActiveJob> {
        self.jobs.get(&id)
    }

    pub(super) fn job_mut(&mut self, id: u64) -> Option<&mut ActiveJob> {
        self.jobs.get_mut(&id)
    }

    /// Ids of all active jobs.
    pub(super) fn job_ids(&self) -> Vec<u64> {
        self.jobs.keys().copied().collect()
    }

    pub(super) fn attempt(&self, id: AttemptId) -> Option<&RunningAttempt> {
        self.attempts.get(&id)
    }

    pub(super) fn attempts(&self) -> impl Iterator<Item = (AttemptId, &RunningAttempt)> {
        self.attempts.iter().map(|(id, running)| (*id, running))
    }

    /// Jobs to which these attempts belong.
    pub(super) fn jobs_of(&self, attempts: &BTreeSet<AttemptId>) -> BTreeSet<u64> {
        attempts.iter().filter_map(|id| self.attempts.get(id)).map(|running| running.task.job).collect()
    }

    /// Jobs that have tasks running on a worker, or had when the worker began to drain.
    pub(super) fn jobs_on(&self, worker: &Worker) -> BTreeSet<u64> {
        let running = self.jobs_of(&worker.attempts);
        running.union(&worker.jobs_before_drain).copied().collect()
    }

    /// The jobs that have a reducer among `attempts` which is still fetching segments. Ignores reducers that have
    /// reported their end: sending segment updates for them would make the worker poll in a busy loop until the report
    /// is acknowledged.
    pub(super) fn jobs_fetching(&self, attempts: &BTreeSet<AttemptId>) -> BTreeSet<u64> {
        let running = attempts.iter().filter_map(|id| self.attempts.get(id));
        running.filter(|running| running.is_fetching()).map(|running| running.task.job).collect()
    }

    pub(super) fn add_job(&mut self, job: ActiveJob) {
        self.jobs.insert(job.record.id, job);
    }

    /// Removes a job. Its attempts must have been ended.
    pub(super) fn remove_job(&mut self, id: u64) {
        self.suspects.retain(|task| task.job != id);
        if let Some(job) = self.jobs.remove(&id) {
            let runnable = false;
            self.shares.set(&job.record.principal, job.record.spec.priority, id, runnable);
        }
    }

    /// Replaces the replicated record of a job by the current one.
    pub(super) fn refresh(&mut self, record: &Arc<Job>) {
        if let Some(job) = self.jobs.get_mut(&record.id) {
            job.record = record.clone();
        }
    }

    /// Updates whether a job has tasks that can run.
    pub(super) fn update_runnable(&mut self, id: u64, now: Duration) {
        let Some(job) = self.jobs.get(&id) else { return };
        let runnable = job.is_runnable(now);
        let has_changed = self.shares.set(&job.record.principal, job.record.spec.priority, id, runnable);
        self.has_new_tasks |= has_changed && runnable;
    }

    /// Queues a task if it must run, else removes it from its queue.
    pub(super) fn requeue(&mut self, task: TaskId, now: Duration) {
        let Some(job) = self.jobs.get_mut(&task.job) else { return };
        let Some(waits) = job.requeue(task, now) else { return };
        self.has_new_tasks |= waits;
        self.update_runnable(task.job, now);
    }

    /// Queues or dequeues a job's lost maps. They must run again unless every unfinished reduce task has already
    /// fetched all segments.
    fn requeue_lost_maps(&mut self, id: u64, now: Duration) {
        let Some(job) = self.jobs.get(&id) else { return };
        let lost: Vec<u32> = job.lost_maps.iter().copied().collect();
        for partition in lost {
            self.requeue(TaskId { job: id, stage: Stage::Map, partition }, now);
        }
    }

    /// Handles a change to a job's maps or to its survey. If all maps are done, returns the workers that run the job's
    /// reducers. The caller then sends them the last segment locations immediately instead of at the next tick.
    pub(super) fn maps_changed(&mut self, id: u64) -> Vec<u64> {
        let Some(job) = self.jobs.get(&id).filter(|job| job.record.maps_missing() == 0) else { return Vec::new() };
        self.has_new_tasks |= job.has_waiting_reduces();
        job.reducers().filter_map(|id| self.attempts.get(&id)).map(|running| running.worker).collect()
    }

    /// Makes the next assignment of tasks check all idle workers.
    pub(super) fn check_all_workers(&mut self) {
        self.has_new_tasks = true;
    }

    /// Returns whether to check all idle workers, and resets the flag.
    pub(super) fn take_has_new_tasks(&mut self) -> bool {
        std::mem::take(&mut self.has_new_tasks)
    }

    pub(super) fn collection_sizes(&self) -> [(&'static str, usize); 5] {
        [
            ("active jobs", self.jobs.len()),
            ("running attempts", self.attempts.len()),
            ("shares", self.shares.users()),
            ("suspects", self.suspects.len()),
            ("early reducers", self.early_reducers as usize),
        ]
    }

    /// Whether any job has tasks that can run.
    pub(super) fn has_tasks(&self) -> bool {
        !self.shares.is_empty()
    }

    /// Whether any job has enough waiting tasks to keep `slots` slots busy for a while.
    pub(super) fn has_backlog(&self, slots: u64, now: Duration) -> bool {
        let mut early_allowance = 0;
        self.jobs.values().any(|job| job.waiting_tasks(now, &mut early_allowance) > knob!(BACKLOG, 0, 1) * slots)
    }

    /// Number of running reducers that started before all maps of their job were done.
    pub(super) fn early_reducers(&self) -> u64 {
        self.early_reducers
    }

    /// Takes the next task for worker `id` out of its queue; `None` if no task suits the worker.
    pub(super) fn take_task(&mut self, id: u64, worker: &Worker, access: &Access, rules: Rules) -> Option<TaskId> {
        let runnable_jobs = || self.shares.jobs(|user| access.quota(user).cores);
        // A task that may have killed workers needs a worker to itself. Empty workers are rare, so such tasks go first.
        if worker.is_empty() {
            for task in &self.suspects {
                let suits = self.jobs.get(&task.job).is_some_and(|job| job.may_run_alone(*task, worker));
                if suits && runnable_jobs().any(|job| job == task.job) {
                    return Some(*task);
                }
            }
        }

        runnable_jobs().find_map(|job_id| {
            let job = self.jobs.get_mut(&job_id)?;
            take_from(job, &self.attempts, id, worker, rules)
        })
    }

    /// Like [`Scheduler::take_task`], for one job.
    pub(super) fn take_task_of(&mut self, job: u64, id: u64, worker: &Worker, rules: Rules) -> Option<TaskId> {
        take_from(self.jobs.get_mut(&job)?, &self.attempts, id, worker, rules)
    }

    /// The first small job of each user who has no running attempt.
    pub(super) fn starving(&self) -> Vec<u64> {
        let is_small = |job: &u64| {
            let plan = self.jobs.get(job).and_then(|job| job.plan.as_ref());
            plan.is_some_and(|plan| plan.input_bytes <= knob!(SMALL_BYTES, 0, 0))
        };
        let small_jobs = self.shares.starving().filter_map(|mut jobs_of_user| jobs_of_user.find(is_small));
        small_jobs.take(knob!(MAX_STARVING, 1, 2)).collect()
    }

    /// Records a running attempt: either a newly assigned one, or one adopted from an earlier leader.
    pub(super) fn begin(&mut self, attempt: AttemptId, running: RunningAttempt, now: Duration) {
        let id = running.task.job;
        let Some(job) = self.jobs.get_mut(&id) else { return };
        job.begin(attempt, running.task);
        job.held_units += u64::from(running.share);
        self.shares.began(&job.record.principal);
        if running.early {
            self.early_reducers += 1;
        }
        self.attempts.insert(attempt, running);
        self.update_runnable(id, now);
    }

    /// Removes an attempt that has ended. Does not queue its task again.
    pub(super) fn end(&mut self, attempt: AttemptId, access: &Access, now: Duration) -> Option<RunningAttempt> {
        let ended = self.attempts.remove(&attempt)?;
        if ended.early {
            self.early_reducers -= 1;
        }

        let task = ended.task;
        let Some(job) = self.jobs.get_mut(&task.job) else { return Some(ended) };
        self.shares.ended(&job.record.principal);

        // A user with a quota may have been at the limit. If so, another of their tasks can start, on any worker.
        self.has_new_tasks |= access.quota(&job.record.principal).cores > 0;

        // If the user has no running attempt left, a small job of theirs may start a task even if all slots are taken.
        self.has_new_tasks |= self.shares.running(&job.record.principal) == 0;
        // The units of concurrency that the attempt held are free for other maps.
        self.has_new_tasks |= ended.share > 0;
        job.held_units -= u64::from(ended.share);
        job.end(attempt, task);

        let has_fetched = |other: &AttemptId| self.attempts.get(other).is_some_and(|running| running.fetched);
        let other_has_fetched = job.attempts_of(task).iter().any(has_fetched);
        if ended.fetched && !other_has_fetched {
            job.fetched.remove(&task.partition);
            self.requeue_lost_maps(task.job, now);
        }

        self.update_runnable(task.job, now);
        Some(ended)
    }

    /// Records how long an accepted attempt took.
    pub(super) fn record_duration(&mut self, attempt: AttemptId, now: Duration) {
        let Some(running) = self.attempts.get(&attempt) else { return };
        if let Some(job) = self.jobs.get_mut(&running.task.job) {
            let stage = running.task.stage;
            job.record_duration(stage, now.saturating_sub(running.since));
            if let Some(took) = running.time_for_whole_task(now) {
                job.working_times.entry(stage).or_default().add(took);
            }
        }
    }

    /// Records that the worker has reported the end of an attempt. Returns whether this is the first report.
    pub(super) fn record_report(&mut self, attempt: AttemptId) -> bool {
        let Some(running) = self.attempts.get_mut(&attempt) else { return false };
        let is_first = !running.reported;
        running.reported = true;
        is_first
    }

    /// Records the progress of an attempt. Returns whether it is a reducer that has now fetched all segments.
    pub(super) fn record_progress(&mut self, attempt: AttemptId, report: &wire::Running, now: Duration) -> bool {
        let Some(running) = self.attempts.get_mut(&attempt) else { return false };
        running.progress_ppm = report.progress_ppm.min(WHOLE_PPM);
        running.counters = bounded_counters(report.counters.clone());
        running.processed_ppm = report.processed_ppm.map(|ppm| ppm.min(WHOLE_PPM));
        running.functions = figures::summed(&report.functions);
        running.pace.record(now, running.worked_ppm());
        let is_newly_fetched = report.fetched && !running.fetched;
        let has_fetched = is_newly_fetched && running.task.stage == Stage::Reduce;
        if has_fetched {
            running.fetched = true;
            let task = running.task;
            if let Some(job) = self.jobs.get_mut(&task.job) {
                job.fetched.insert(task.partition);
            }
            self.requeue_lost_maps(task.job, now);
        }
        has_fetched
    }

    /// Updates which tasks of a job should get a backup attempt.
    pub(super) fn find_stragglers(&mut self, id: u64, rules: &Backups, now: Duration) {
        let Some(job) = self.jobs.get(&id).filter(|job| !job.record.spec.no_backups) else { return };
        let stragglers = backups::stragglers(job, &self.attempts, rules, now);
        if let Some(job) = self.jobs.get_mut(&id) {
            job.stragglers = stragglers;
        }
    }

    /// Chooses reducers to cancel so that maps of the same job get slots, once these maps have waited for `max_wait`.
    /// Otherwise the job could deadlock: a lost map would wait for a slot, while the reducers that hold the slots wait
    /// for that map.
    ///
    /// Chooses at most a tenth of the reducers, because a cancelled reducer loses all segments that it has fetched.
    /// That is enough: if many maps were lost, so were their workers, and these usually come back and add free slots.
    pub(super) fn reducers_to_cancel(&mut self, id: u64, max_wait: Duration, now: Duration) -> Vec<AttemptId> {
        let Some(job) = self.jobs.get_mut(&id) else { return Vec::new() };
        let is_fetching = |id: &AttemptId| self.attempts.get(id).is_some_and(RunningAttempt::is_fetching);
        let waiting = job.waiting_maps();
        let is_starved = waiting > 0 && job.reducers().any(|attempt| is_fetching(&attempt));
        if !is_starved {
            job.starved_since = None;
            return Vec::new();
        }

        let starved_since = *job.starved_since.get_or_insert(now);
        if now < starved_since + max_wait {
            return Vec::new();
        }

        job.starved_since = None;
        let mut newest: Vec<AttemptId> = job.reducers().filter(is_fetching).collect();
        newest.sort_unstable_by(|a, b| b.cmp(a));
        let a_tenth = newest.len().div_ceil(10);
        let wanted_slots = waiting.min(a_tenth);
        newest.truncate(wanted_slots.saturating_sub(job.running_maps()));
        newest
    }

    /// Tasks that wait for slots, by job. Tasks beyond a user's quota of running tasks are left out.
    pub(super) fn demand(&self, access: &Access, max_early_reducers: u64, now: Duration) -> Vec<Demand> {
        let mut free_cores_of_user = BTreeMap::<Arc<str>, u64>::new();
        let mut demand = Vec::new();
        let mut early_allowance = max_early_reducers.saturating_sub(self.early_reducers);
        for job in self.jobs.values() {
            let waiting = job.waiting_tasks(now, &mut early_allowance);
            let user = &job.record.principal;
            let free_cores = free_cores_of_user.entry(user.clone()).or_insert_with(|| self.free_cores(access, user));
            let waiting = waiting.min(*free_cores);
            *free_cores -= waiting;
            if waiting > 0 {
                let app = job.record.spec.app.clone().unwrap_or_default();
                let requires = job.record.spec.requires.clone();
                demand.push(Demand { app: (app.name, app.build), requires, waiting });
            }
        }
        demand
    }

    /// Number of further attempts that a user's quota allows.
    fn free_cores(&self, access: &Access, user: &str) -> u64 {
        match access.quota(user).cores {
            0 => u64::MAX,
            cores => u64::from(cores).saturating_sub(self.shares.running(user) as u64),
        }
    }

    /// Builds a `TaskChange` to propose. Includes when the attempt was assigned, and whether it is a backup. If the
    /// attempt finished its task, also includes the task's other running attempt, if any.
    pub(super) fn task_change(&self, task: wire::Task, worker: u64, what: What) -> wire::TaskChange {
        let attempt = task.attempt.map(AttemptId::from);
        let running = attempt.and_then(|attempt| self.attempts.get(&attempt));
        let given_ms = running.map_or(0, |running| running.given_ms);
        let backup = running.is_some_and(|running| running.backup);

        // When one attempt finishes, the other is stopped. Include it, so that the history can record this.
        let beside = match what {
            What::Done(_) => attempt.and_then(|attempt| self.rival_of(attempt)),
            _ => None,
        };
        wire::TaskChange { task: Some(task), worker, given_ms, backup, beside, what: Some(what) }
    }

    /// The other running attempt of the same task.
    fn rival_of(&self, attempt: AttemptId) -> Option<wire::Rival> {
        let task = self.attempts.get(&attempt)?.task;
        let attempts = self.jobs.get(&task.job)?.attempts_of(task);
        let other = *attempts.iter().find(|other| **other != attempt)?;
        let &RunningAttempt { worker, given_ms, backup, .. } = self.attempts.get(&other)?;
        Some(wire::Rival { attempt: Some(other.into()), worker, given_ms, backup })
    }
}

fn take_from(
    job: &mut ActiveJob,
    attempts: &BTreeMap<AttemptId, RunningAttempt>,
    id: u64,
    worker: &Worker,
    rules: Rules,
) -> Option<TaskId> {
    if !worker.can_run(job.offer, &job.record.spec.requires) {
        return None;
    }

    let runs_elsewhere = |attempt: AttemptId| attempts.get(&attempt).is_some_and(|running| running.worker != id);
    job.take_task(worker, rules, runs_elsewhere)
}
