//! A job that is mapping, shuffling or reducing: its waiting tasks, running attempts, the usual duration of its tasks,
//! and the outputs of its finished maps.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use gristmill_engine::knob;
use gristmill_proto::internal::v1 as wire;

use super::map_outputs::MapOutputs;
use super::map_queue::MapQueue;
use super::suspects::Deaths;
use super::time_left::Durations;
use crate::control::history;
use crate::control::ids::{AttemptId, Digest, Stage, TaskId, job_name, tag};
use crate::control::job::Job;
use crate::control::master::fleet::Worker;

/// Maximum number of queued reduce tasks to examine when choosing one for a worker.
const MAX_SEARCHED: usize = 64;
/// How long a suspect task (see `deaths`) waits for a worker that has no other tasks. Such a worker should appear soon,
/// because the worker that died is replaced by an empty one.
const ISOLATION_WAIT: Duration = Duration::from_secs(60);

/// How a job is split into tasks. The plan is in the store, under its digest.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Plan {
    /// Digest of the plan's object.
    pub digest: Digest,
    /// The input ranges of each map task.
    pub maps: Vec<Vec<wire::InputRange>>,
    /// Number of reduce tasks, and so of parts, up to 10,000. If 0, each map task writes a part.
    pub reduces: u32,
    /// Whether the output is partitioned by key range. If so, a survey task must first sample the input to choose the
    /// ranges.
    pub survey: bool,
    /// Bytes of all inputs, before decompression.
    pub input_bytes: u64,
}

/// Settings of the leader that affect the choice of a task.
#[derive(Clone, Copy)]
pub(crate) struct Rules {
    /// How long a failed task is kept away from the workers on which it failed.
    pub(crate) avoid: Duration,
    /// Whether another reducer may start before all maps of its job are done.
    pub(crate) early_reducers: bool,
    pub(crate) now: Duration,
}

/// A job that is mapping, shuffling or reducing.
#[derive(Debug)]
pub(crate) struct ActiveJob {
    /// The replicated record.
    pub(crate) record: Arc<Job>,
    /// Id that `Fleet` assigned to the app's build; workers that offer the build list it in `offers`.
    pub(crate) offer: u32,
    pub(super) cluster: u64,
    pub(super) name: String,
    /// The encoded spec, which is sent with each task.
    pub(crate) spec: Bytes,
    /// Percentage of maps that must be done before reducers may start.
    slow_start_percent: u32,
    /// `None` until the plan is created or loaded.
    pub(crate) plan: Option<Arc<Plan>>,
    /// The job's epoch when its running attempts were last checked. If the epoch changes, they are all checked again.
    pub(crate) epoch: Option<u32>,
    /// No task starts before this time, unless all workers have polled by then. A new leader sets this, so that it
    /// learns of the running attempts before it assigns tasks.
    pub(crate) held_until: Duration,
    pub(super) survey_waits: bool,
    pub(super) maps_wait: MapQueue,
    pub(super) reduces_wait: BTreeSet<u32>,
    /// Tasks that should get a backup attempt.
    pub(super) stragglers: BTreeSet<TaskId>,
    /// Running attempts of each task.
    pub(super) attempts: BTreeMap<(Stage, u32), Vec<AttemptId>>,
    /// Total number of running attempts.
    pub(super) running: u64,
    /// Units of the job's `concurrency` that the running attempts hold (see `room`).
    pub(super) held_units: u64,
    /// Reduce tasks that have a running attempt which has fetched all segments.
    pub(super) fetched: BTreeSet<u32>,
    /// Maps that were done but whose segments are lost.
    pub(super) lost_maps: BTreeSet<u32>,
    /// When each failed task began to wait for its retry.
    failed_at: BTreeMap<(Stage, u32), Duration>,
    /// Number and total duration of accepted attempts, by stage.
    durations: BTreeMap<Stage, (u32, Duration)>,
    /// The same without the time in which attempts waited for maps or for a leader, for estimates of the time left.
    pub(super) working_times: BTreeMap<Stage, Durations>,
    pub(crate) outputs: MapOutputs,
    /// For each task, the deaths of the workers that were running it.
    pub(in crate::control::master) deaths: BTreeMap<(Stage, u32), Deaths>,
    /// When maps began to wait while reducers of the same job held slots.
    pub(super) starved_since: Option<Duration>,
    /// When the leader noticed that no worker has the build and the capabilities that the job needs.
    pub(crate) unserved_since: Option<Duration>,
    /// When the leader last proposed to restart the job on another build.
    pub(crate) restart_proposed_at: Duration,
    /// When the reader of a stream last requested a part. Initially, when this leader first checked the job.
    pub(crate) read_at: Option<Duration>,
}

impl ActiveJob {
    /// `list` is the initial version number of the job's list of map outputs.
    pub(crate) fn new(cluster: u64, record: Arc<Job>, offer: u32, list: u64, slow_start_percent: u32) -> Self {
        Self {
            offer,
            cluster,
            name: job_name(cluster, record.id),
            spec: record.encoded_spec(),
            slow_start_percent: slow_start_percent.min(100),
            plan: None,
            held_until: Duration::ZERO,
            epoch: None,
            survey_waits: false,
            maps_wait: MapQueue::default(),
            reduces_wait: BTreeSet::new(),
            stragglers: BTreeSet::new(),
            attempts: BTreeMap::new(),
            running: 0,
            held_units: 0,
            fetched: BTreeSet::new(),
            lost_maps: BTreeSet::new(),
            failed_at: BTreeMap::new(),
            durations: BTreeMap::new(),
            working_times: BTreeMap::new(),
            outputs: MapOutputs::new(list),
            deaths: BTreeMap::new(),
            starved_since: None,
            unserved_since: None,
            restart_proposed_at: Duration::ZERO,
            read_at: None,
            record,
        }
    }

    /// Updates the job's record and its build id (`offer`). The build id changes when the job restarts on another
    /// build.
    pub(crate) fn update(&mut self, record: &Arc<Job>, offer: u32) {
        if self.offer != offer {
            self.offer = offer;
            self.spec = record.encoded_spec();
            self.unserved_since = None;
        }
        self.record = record.clone();
    }

    /// Attaches a created or loaded plan if it has the digest that the state records. A job without maps needs no
    /// stored plan. Returns whether the job has a plan now.
    pub(crate) fn attach_plan(&mut self, plan: Option<Arc<Plan>>) -> bool {
        let Some(agreed) = &self.record.plan else { return false };
        let is_agreed = |plan: &Arc<Plan>| plan.digest == *agreed.plan && plan.maps.len() == self.record.maps.len();
        let plan = match plan.filter(is_agreed) {
            Some(plan) => plan,
            None if agreed.maps == 0 => {
                let digest = <[u8; 16]>::try_from(&*agreed.plan).unwrap_or_default();
                Arc::new(Plan { digest, reduces: agreed.reduces, ..Plan::default() })
            }
            None => return false,
        };

        let tag_of_first_input = |inputs: &Vec<wire::InputRange>| match inputs.first() {
            Some(input) => tag(&[input.name.as_bytes()]),
            None => 0,
        };
        self.maps_wait = MapQueue::new(plan.maps.iter().map(tag_of_first_input));
        self.plan = Some(plan);
        true
    }

    pub(crate) fn tasks(&self) -> impl Iterator<Item = TaskId> + use<> {
        let job = self.record.id;
        let to_u32 = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
        let surveys = u32::from(self.record.survey.is_some());
        let maps = to_u32(self.record.maps.len());
        let reduces = to_u32(self.record.reduces.len());

        let tasks_of = |stage, count| (0..count).map(move |partition| TaskId { job, stage, partition });
        tasks_of(Stage::Survey, surveys).chain(tasks_of(Stage::Map, maps)).chain(tasks_of(Stage::Reduce, reduces))
    }

    pub(super) fn is_surveyed(&self) -> bool {
        self.record.survey.as_ref().is_none_or(|survey| survey.is_done())
    }

    pub(super) fn may_start_maps(&self) -> bool {
        self.is_surveyed() && self.has_free_units()
    }

    /// Whether enough maps are done for reducers to start fetching.
    pub(super) fn may_start_reducers(&self) -> bool {
        if self.record.maps_missing() == 0 {
            return true;
        }

        let maps = self.record.maps.len() as u64;
        let done = maps - u64::from(self.record.maps_missing());
        // If the job limits its running tasks or its concurrency, early reducers would take capacity from its maps.
        let may_be_early = self.record.spec.max_running_tasks == 0 && self.record.spec.concurrency == 0;
        may_be_early && done * 100 >= maps * u64::from(self.slow_start_percent)
    }

    /// Whether every unfinished reduce task has fetched all segments. If so, lost maps need not run again.
    fn all_fetched(&self) -> bool {
        !self.record.reduces.is_empty() && self.fetched.len() as u64 >= u64::from(self.record.reduces_open())
    }

    /// Number of maps that wait for a slot, including the survey.
    pub(super) fn waiting_maps(&self) -> usize {
        self.maps_wait.len() + usize::from(self.survey_waits)
    }

    pub(super) fn has_waiting_reduces(&self) -> bool {
        !self.reduces_wait.is_empty()
    }

    /// Running attempts of reduce tasks.
    pub(super) fn reducers(&self) -> impl Iterator<Item = AttemptId> + '_ {
        let reduce_tasks = self.attempts.range((Stage::Reduce, 0)..);
        reduce_tasks.flat_map(|(_, attempts)| attempts).copied()
    }

    /// Number of running attempts of maps, including the survey.
    pub(super) fn running_maps(&self) -> usize {
        let tasks_before_reduces = self.attempts.range(..(Stage::Reduce, 0));
        tasks_before_reduces.map(|(_, attempts)| attempts.len()).sum()
    }

    pub(crate) fn attempts_of(&self, task: TaskId) -> &[AttemptId] {
        self.attempts.get(&(task.stage, task.partition)).map_or(&[], Vec::as_slice)
    }

    /// All running attempts.
    pub(crate) fn all_attempts(&self) -> impl Iterator<Item = AttemptId> + '_ {
        self.attempts.values().flatten().copied()
    }

    pub(super) fn begin(&mut self, attempt: AttemptId, task: TaskId) {
        self.attempts.entry((task.stage, task.partition)).or_default().push(attempt);
        self.running += 1;
        self.stragglers.remove(&task);

        // If the last failure was a worker's fault, clear `failed_at`, so that the next backoff is measured from the
        // next failure. Otherwise keep it, so that further failures do not extend the time for which the task avoids
        // workers.
        let record = self.record.task(task.stage, task.partition);
        if record.is_some_and(|record| record.workers_failure().is_some()) {
            self.failed_at.remove(&(task.stage, task.partition));
        }
        self.dequeue(task);
    }

    pub(super) fn end(&mut self, attempt: AttemptId, task: TaskId) {
        let key = (task.stage, task.partition);
        let Some(attempts) = self.attempts.get_mut(&key) else { return };
        let count_before = attempts.len();
        attempts.retain(|other| *other != attempt);
        self.running -= (count_before - attempts.len()) as u64;
        if attempts.is_empty() {
            self.attempts.remove(&key);
        }
    }

    fn enqueue(&mut self, task: TaskId) {
        match task.stage {
            Stage::Survey => self.survey_waits = true,
            Stage::Map => self.maps_wait.insert(task.partition),
            _ => {
                self.reduces_wait.insert(task.partition);
            }
        }
    }

    fn dequeue(&mut self, task: TaskId) {
        match task.stage {
            Stage::Survey => self.survey_waits = false,
            Stage::Map => self.maps_wait.remove(task.partition),
            _ => {
                self.reduces_wait.remove(&task.partition);
            }
        }
    }

    /// Queues a task if it must run, and otherwise removes it from its queue. Returns whether the task is queued, or
    /// `None` if there is no such task.
    pub(super) fn requeue(&mut self, task: TaskId, now: Duration) -> Option<bool> {
        let record = self.record.task(task.stage, task.partition)?;
        let done = record.is_done();
        let lost = record.is_lost();
        let failed = !record.failed.is_empty();
        if task.stage == Stage::Map {
            self.outputs.update(task.partition, &self.record);
            if lost {
                self.lost_maps.insert(task.partition);
            } else {
                self.lost_maps.remove(&task.partition);
            }
        }

        let is_unneeded = lost && self.all_fetched();
        let is_spared = is_unneeded || self.record.holds_back(task);
        let must_run = !done && !is_spared;
        let waits = must_run && self.attempts_of(task).is_empty();
        if failed && waits {
            self.failed_at.entry((task.stage, task.partition)).or_insert(now);
        } else {
            self.failed_at.remove(&(task.stage, task.partition));
        }

        if waits {
            self.enqueue(task);
        } else {
            self.dequeue(task);
        }
        Some(waits)
    }

    pub(crate) fn is_suspect(&self, task: TaskId) -> bool {
        self.deaths.get(&(task.stage, task.partition)).is_some_and(Deaths::is_suspect)
    }

    /// Whether a suspect task is queued and can run alone on this worker. A task that waits for a retry after a failure
    /// is excluded: it is scheduled in the normal order.
    pub(super) fn may_run_alone(&self, task: TaskId, worker: &Worker) -> bool {
        let waits = match task.stage {
            Stage::Survey => self.survey_waits,
            Stage::Map => self.may_start_maps() && self.maps_wait.contains(task.partition),
            _ => self.record.maps_missing() == 0 && self.reduces_wait.contains(&task.partition),
        };
        let has_failed = self.failed_at.contains_key(&(task.stage, task.partition));
        waits && !has_failed && worker.can_run(self.offer, &self.record.spec.requires)
    }

    /// Whether to keep a task off this worker for now: because the task should run alone, because it failed on this
    /// worker before, or because its backoff has not expired.
    fn avoids(&self, stage: Stage, partition: u32, worker: &Worker, rules: Rules) -> bool {
        if let Some(deaths) = self.deaths.get(&(stage, partition)).filter(|deaths| deaths.is_suspect()) {
            let is_early = stage == Stage::Reduce && self.record.maps_missing() > 0;
            if is_early {
                return true;
            }
            let waits_for_empty_worker =
                !worker.is_empty() && rules.now < deaths.last + knob!(ISOLATION_WAIT, 2000, 5000);
            if waits_for_empty_worker {
                return true;
            }
        }

        let Some(failed_at) = self.failed_at.get(&(stage, partition)) else { return false };
        let Some(record) = self.record.task(stage, partition) else { return false };
        let failed_here = record.failed.iter().any(|failed| failed.worker == worker.tag);
        let avoid = if failed_here { rules.avoid } else { Duration::ZERO };
        rules.now < *failed_at + record.backoff().max(avoid)
    }

    /// Why a task is being retried, if its worker caused the failure, for example because its disk was full or it could
    /// not reach the store.
    pub(crate) fn waits_for(&self) -> Option<String> {
        let mut failed_or_running = self.failed_at.keys().chain(self.attempts.keys());
        failed_or_running.find_map(|&(stage, partition)| {
            let failure = self.record.task(stage, partition)?.workers_failure()?;
            Some(format!("retrying {}: {}", history::task_name(stage, partition), failure.message))
        })
    }

    /// Takes the next task for a worker out of its queue. `runs_elsewhere` tells whether an attempt runs on a different
    /// worker, since a backup attempt must not share a worker with the first attempt.
    pub(super) fn take_task(
        &mut self,
        worker: &Worker,
        rules: Rules,
        runs_elsewhere: impl Fn(AttemptId) -> bool,
    ) -> Option<TaskId> {
        let job = self.record.id;
        let task = |stage, partition| TaskId { job, stage, partition };
        if self.survey_waits {
            if self.avoids(Stage::Survey, 0, worker, rules) {
                return None;
            }
            return Some(task(Stage::Survey, 0));
        }

        if self.may_start_maps() && !self.maps_wait.is_empty() {
            let mut waiting = std::mem::take(&mut self.maps_wait);
            let may_run = |map| !self.avoids(Stage::Map, map, worker, rules);
            let maps_write_stream = self.record.is_stream() && self.record.is_map_only();
            let map = if maps_write_stream {
                self.record.window().find(|map| waiting.contains(*map) && may_run(*map))
            } else if self.record.spec.concurrency == 1 {
                // Maps that run one at a time do so in order, so that a limit can spare the later ones their work.
                (0..).take(self.record.maps.len()).find(|map| waiting.contains(*map) && may_run(*map))
            } else {
                let cached = worker.own_parts.iter().chain(&worker.cached_objects).copied();
                waiting.take(cached, may_run)
            };
            self.maps_wait = waiting;
            if let Some(map) = map {
                return Some(task(Stage::Map, map));
            }
        }

        let are_maps_done = self.record.maps_missing() == 0;
        let may_start_early = rules.early_reducers && self.may_start_reducers();
        if are_maps_done || may_start_early {
            let may_run = |part: &u32| !self.avoids(Stage::Reduce, *part, worker, rules);
            let mut searched = self.reduces_wait.iter().copied().take(knob!(MAX_SEARCHED, 1, 2));
            if let Some(part) = searched.find(may_run) {
                return Some(task(Stage::Reduce, part));
            }
        }

        for &task in &self.stragglers {
            if task.stage == Stage::Map && !self.has_free_units() {
                continue;
            }
            if let [first] = self.attempts_of(task)
                && runs_elsewhere(*first)
                && !self.is_suspect(task)
            {
                return Some(task);
            }
        }
        None
    }

    pub(super) fn record_duration(&mut self, stage: Stage, took: Duration) {
        let (tasks, total) = self.durations.entry(stage).or_default();
        *tasks += 1;
        *total += took;
    }

    /// Mean duration of a stage's accepted attempts.
    pub(super) fn mean_duration(&self, stage: Stage) -> Option<Duration> {
        self.durations.get(&stage).map(|(tasks, total)| *total / *tasks)
    }
}
