//! The leader's view of the workers: leases, free slots, running attempts, and the next answer to each worker's poll.
//! Workers on which tasks keep failing are set aside for a while, which means that they get no tasks.
//!
//! The replicated record of the workers is in `control/workers`.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use gristmill_engine::knob;
use gristmill_proto::internal::v1 as wire;

use crate::control::commit::MAX_OWN_PARTS;
use crate::control::ids::{AttemptId, TaskId, tag};
use crate::control::state::Settled;
use crate::control::workers::suits;

/// Number of recently fetched input objects that are remembered for each worker.
const MAX_CACHED_OBJECTS: usize = 8;
/// Number of consecutive failures after which a worker is set aside. Either count may reach it: tasks that failed
/// through the worker's fault, or distinct jobs with any failure on the worker. The latter counts jobs rather than
/// tasks, so that one broken app, whose tasks fail everywhere, does not get healthy workers set aside.
const FAILURES_IN_A_ROW: usize = 3;
/// Maximum number of failed tasks remembered for each worker.
const MAX_FAILED_TASKS: usize = 64;
/// How long a worker is set aside the first time. The duration doubles with each repetition.
const SET_ASIDE: Duration = Duration::from_secs(60);
/// Maximum number of times that `SET_ASIDE` is doubled.
const MAX_SET_ASIDE_DOUBLINGS: u32 = 4;
/// Maximum number of times that a worker's pause is doubled. A worker is paused after each failure that it causes.
const MAX_PAUSE_DOUBLINGS: u32 = 6;

/// Maximum number of tasks that a worker may run in excess of its slots. Only small jobs can start such tasks.
const MAX_EXTRA_TASKS: usize = 2;
/// Maximum number of maps whose segments a worker is asked to upload in one answer.
pub(super) const MAX_UPLOADS: usize = 64;

/// The workers of the cluster.
#[derive(Debug, Default)]
pub(super) struct Fleet {
    workers: BTreeMap<u64, Worker>,
    /// Ids of the builds that workers offer, by app and build.
    offers: BTreeMap<(String, String), u32>,
    /// Workers with a free slot and a waiting poll, least loaded first: (load, incarnation).
    pub(super) idle: BTreeSet<(u32, u64)>,
    /// Workers that have polled since tasks were last assigned.
    pub(super) polled: BTreeSet<u64>,
    /// Workers whose waiting poll must be answered now.
    to_answer: BTreeSet<u64>,
    /// Total number of slots of all workers.
    slots: u64,
}

/// An incarnation of a worker.
#[derive(Debug)]
pub(super) struct Worker {
    pub(super) name: String,
    /// 8-byte digest of the worker's name (`ids::tag`).
    pub(super) tag: u64,
    pub(super) slots: u32,
    pub(super) free: u32,
    /// Ids of the builds that the worker offers.
    offers: BTreeSet<u32>,
    capabilities: Vec<String>,
    /// UID of the worker's pod; empty if the worker runs outside of a pod.
    pub(super) uid: String,
    /// When the worker became idle; `None` while it runs tasks.
    pub(super) idle_since: Option<Duration>,
    pub(super) lease_until: Duration,
    /// Whether the worker has polled this leader.
    pub(super) has_polled: bool,
    /// Sequence number of the worker's latest poll.
    pub(super) sequence: u64,
    /// When the worker's pending poll arrived; `None` if no poll is waiting for an answer.
    pub(super) waiting_since: Option<Duration>,
    /// Attempts that are running on the worker, or whose end it has reported but the leader has not acknowledged yet.
    pub(super) attempts: BTreeSet<AttemptId>,
    /// The answer that is being built for the worker's current poll.
    pub(super) answer: wire::PollAnswer,
    /// How far the worker's reducers have read the list of map outputs, by job.
    pub(super) lists_read: BTreeMap<u64, wire::SegmentsKnown>,
    /// Digests (`ids::tag`) of the input objects that the worker has cached, last fetched first.
    pub(super) cached_objects: VecDeque<u64>,
    /// Name digests (`ids::tag`) of the dataset parts that the worker has written, most recently used first.
    pub(super) own_parts: VecDeque<u64>,
    pub(super) draining: bool,
    /// When a draining worker must hand back the tasks that it has not finished.
    pub(super) finish_by: Option<Duration>,
    /// Jobs that had tasks running on the worker when it first asked to drain.
    pub(super) jobs_before_drain: BTreeSet<u64>,
    /// Whether the worker gets no new tasks, and drains when its last task has ended.
    pub(super) retiring: bool,
    /// Why the worker is leaving or has ended, as reported by the code that manages its pod.
    pub(super) leave_reason: Option<String>,
    /// Whether the worker ended in a way that its tasks may have caused, such as running out of memory.
    pub(super) has_crashed: bool,
    /// Whether the worker began to drain without an order from the leader, as it does after a signal.
    pub(super) was_signalled: bool,
    /// The latest attempt that was assigned to run alone on this worker (see `deaths`).
    pub(super) suspect: Option<AttemptId>,
    /// Segments that the leader asked the worker to upload: (job, map).
    pub(super) uploading: BTreeSet<(u64, u32)>,
    /// Attempts that were listed in the worker's last poll, and that the leader has asked it to cancel.
    pub(super) cancelling: BTreeSet<AttemptId>,
    /// Earliest time at which the leader may propose the next command about this worker.
    pub(super) next_proposal_at: Duration,
    /// The load in the worker's latest poll.
    pub(super) load: Option<gristmill_proto::v1::WorkerLoad>,
    /// The remote functions whose calls wait on the worker, and those that it runs, as of its latest poll.
    pub(super) backlogs: Vec<wire::RemoteBacklog>,
    pub(super) services: Vec<wire::RemoteService>,
    /// Number of attempts that succeeded on the worker under this leader.
    pub(super) done: u64,
    /// Number of attempts that failed on the worker under this leader.
    pub(super) failed: u64,
    /// Tasks that failed on the worker since its last success, and whether the worker itself was at fault.
    failed_tasks: BTreeMap<TaskId, bool>,
    set_aside_until: Duration,
    times_set_aside: u32,
    /// Number of failures that the worker itself has caused since its last success.
    own_failures: u32,
    paused_until: Duration,
}

impl Worker {
    /// Whether the worker gets no tasks for now, because too many tasks failed on it.
    pub(super) fn is_set_aside(&self, now: Duration) -> bool {
        now < self.set_aside_until
    }

    /// Whether the worker offers a build and has all required capabilities.
    pub(super) fn can_run(&self, offer: u32, requires: &[String]) -> bool {
        self.offers.contains(&offer) && self.suits(requires)
    }

    /// Whether its capabilities suit a job with these requirements.
    pub(super) fn suits(&self, requires: &[String]) -> bool {
        suits(&self.capabilities, requires)
    }

    /// Whether the worker can start another task now.
    pub(super) fn takes_tasks(&self, now: Duration) -> bool {
        self.free > 0 && self.is_available(now)
    }

    /// Whether the worker could start a task beyond its slots now.
    pub(super) fn takes_extra_task(&self, now: Duration) -> bool {
        self.is_available(now) && self.attempts.len() < self.slots as usize + knob!(MAX_EXTRA_TASKS, 0, 1)
    }

    pub(super) fn stays(&self) -> bool {
        !self.draining && !self.retiring
    }

    fn is_available(&self, now: Duration) -> bool {
        let stays = self.stays();
        let is_trusted = !self.is_set_aside(now) && now >= self.paused_until;
        self.waiting_since.is_some() && stays && is_trusted && !self.runs_suspect()
    }

    pub(super) fn runs_suspect(&self) -> bool {
        self.suspect.is_some_and(|attempt| self.attempts.contains(&attempt))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.free == self.slots
    }

    /// Whether it runs a task or a remote function.
    fn has_work(&self) -> bool {
        !self.attempts.is_empty() || !self.services.is_empty()
    }

    /// The slots that its pool counts as busy. A remote function may use the whole worker.
    pub(super) fn busy_slots(&self) -> u32 {
        let attempts = u32::try_from(self.attempts.len()).unwrap_or(u32::MAX);
        if self.services.is_empty() { attempts } else { attempts.max(self.slots) }
    }

    /// How long the worker has been idle; `None` while it has work.
    pub(super) fn idle_time(&self, now: Duration) -> Option<Duration> {
        if self.has_work() {
            return None;
        }
        self.idle_since.map(|since| now.saturating_sub(since))
    }

    /// Number of occupied slots.
    fn load(&self) -> u32 {
        self.slots.saturating_sub(self.free)
    }
}

/// Moves or inserts `tag` at the front of `tags`, and truncates the list to `limit` entries.
fn remember(tags: &mut VecDeque<u64>, tag: u64, limit: usize) {
    tags.retain(|other| *other != tag);
    tags.push_front(tag);
    tags.truncate(limit);
}

impl Fleet {
    pub(super) fn get(&self, incarnation: u64) -> Option<&Worker> {
        self.workers.get(&incarnation)
    }

    /// Mutable access to a worker. Use `update` instead if the change can affect whether the worker takes tasks.
    pub(super) fn get_mut(&mut self, incarnation: u64) -> Option<&mut Worker> {
        self.workers.get_mut(&incarnation)
    }

    /// All workers, by incarnation.
    pub(super) fn iter(&self) -> impl Iterator<Item = (u64, &Worker)> {
        self.workers.iter().map(|(incarnation, worker)| (*incarnation, worker))
    }

    pub(super) fn len(&self) -> usize {
        self.workers.len()
    }

    /// Total number of slots of all workers.
    pub(super) fn slots(&self) -> u64 {
        self.slots
    }

    /// Maximum number of early reducers in the cluster, if they may take `percent` of the slots. A reducer is early if
    /// it starts before all maps of its job are done.
    pub(super) fn max_early_reducers(&self, percent: u64) -> u64 {
        self.slots * percent / 100
    }

    /// Adds a newly registered worker. If the worker is already known, only updates its `draining` flag.
    pub(super) fn put(&mut self, record: &wire::WorkerRecord, lease_until: Duration) {
        if let Some(worker) = self.workers.get_mut(&record.incarnation) {
            worker.draining = record.draining;
            return;
        }

        let info = record.info.clone().unwrap_or_default();
        let worker = Worker {
            tag: tag(&[info.name.as_bytes()]),
            slots: info.slots,
            free: 0,
            offers: info.apps.iter().map(|app| self.offer(&app.name, &app.build)).collect(),
            name: info.name,
            capabilities: info.capabilities,
            uid: info.uid,
            idle_since: None,
            lease_until,
            has_polled: false,
            sequence: 0,
            waiting_since: None,
            attempts: BTreeSet::new(),
            answer: wire::PollAnswer::default(),
            lists_read: BTreeMap::new(),
            cached_objects: VecDeque::new(),
            own_parts: VecDeque::new(),
            draining: record.draining,
            finish_by: None,
            jobs_before_drain: BTreeSet::new(),
            retiring: false,
            leave_reason: None,
            has_crashed: false,
            was_signalled: false,
            suspect: None,
            uploading: BTreeSet::new(),
            cancelling: BTreeSet::new(),
            next_proposal_at: Duration::ZERO,
            load: None,
            backlogs: Vec::new(),
            services: Vec::new(),
            done: 0,
            failed: 0,
            failed_tasks: BTreeMap::new(),
            set_aside_until: Duration::ZERO,
            times_set_aside: 0,
            own_failures: 0,
            paused_until: Duration::ZERO,
        };

        self.slots += u64::from(info.slots);
        self.workers.insert(record.incarnation, worker);
    }

    pub(super) fn remove(&mut self, incarnation: u64) -> Option<Worker> {
        let worker = self.workers.remove(&incarnation)?;
        self.slots -= u64::from(worker.slots);
        self.idle.remove(&(worker.load(), incarnation));
        Some(worker)
    }

    /// The id of an app's build. A new build gets the next free id.
    pub(super) fn offer(&mut self, app: &str, build: &str) -> u32 {
        let next_id = u32::try_from(self.offers.len()).unwrap_or(u32::MAX);
        let key = (app.to_string(), build.to_string());
        *self.offers.entry(key).or_insert(next_id)
    }

    /// Whether a worker that is not draining offers a build and has all required capabilities.
    pub(super) fn is_offered(&self, offer: u32, requires: &[String]) -> bool {
        self.workers.values().any(|worker| !worker.draining && worker.can_run(offer, requires))
    }

    /// Changes a worker and updates its position among the idle workers.
    pub(super) fn update<T>(&mut self, id: u64, now: Duration, change: impl FnOnce(&mut Worker) -> T) -> Option<T> {
        let worker = self.workers.get_mut(&id)?;
        let old_load = worker.load();
        let result = change(worker);
        let new_load = worker.load();
        let is_idle = worker.takes_tasks(now);

        self.idle.remove(&(old_load, id));
        if is_idle {
            self.idle.insert((new_load, id));
        }
        Some(result)
    }

    /// Updates a worker's position among the idle workers.
    pub(super) fn refresh_idle(&mut self, id: u64, now: Duration) {
        self.update(id, now, |_| {});
    }

    /// Adds an assignment to a worker's next answer. `reads` and `writes` are the digests (`ids::tag`) of the task's
    /// input object and of the dataset part that it writes.
    pub(super) fn assign(
        &mut self,
        id: u64,
        assignment: wire::Assignment,
        reads: Option<u64>,
        writes: Option<u64>,
        now: Duration,
    ) {
        self.update(id, now, |worker| {
            worker.free = worker.free.saturating_sub(1);
            match reads {
                Some(part) if worker.own_parts.contains(&part) => {
                    remember(&mut worker.own_parts, part, knob!(MAX_OWN_PARTS, 1, 4))
                }
                Some(object) => remember(&mut worker.cached_objects, object, knob!(MAX_CACHED_OBJECTS, 1, 2)),
                None => {}
            }

            if let Some(part) = writes {
                remember(&mut worker.own_parts, part, knob!(MAX_OWN_PARTS, 1, 4));
            }
            worker.answer.assignments.push(assignment);
        });
        self.answer_now(id);
    }

    /// Records that an attempt runs on a worker.
    pub(super) fn begin_attempt(&mut self, id: u64, attempt: AttemptId) {
        if let Some(worker) = self.workers.get_mut(&id) {
            worker.attempts.insert(attempt);
            worker.idle_since = None;
        }
    }

    pub(super) fn end_attempt(&mut self, id: u64, attempt: AttemptId) {
        if let Some(worker) = self.workers.get_mut(&id) {
            worker.attempts.remove(&attempt);
        }
    }

    /// Answers the worker's waiting poll as soon as the current input is handled.
    pub(super) fn answer_now(&mut self, id: u64) {
        self.to_answer.insert(id);
    }

    /// Changes a worker's next answer, and marks it to be sent.
    pub(super) fn add_to_answer(&mut self, id: u64, add: impl FnOnce(&mut wire::PollAnswer)) {
        if let Some(worker) = self.workers.get_mut(&id) {
            add(&mut worker.answer);
            self.to_answer.insert(id);
        }
    }

    /// Asks a worker to cancel an attempt.
    pub(super) fn cancel(&mut self, id: u64, attempt: AttemptId) {
        self.add_to_answer(id, |answer| answer.cancel.push(attempt.into()));
    }

    /// Asks a worker to upload the segments of a finished map. If the answer is lost, the next report of the segments as
    /// missing repeats the request.
    pub(super) fn ask_for_upload(&mut self, id: u64, map: wire::Task) {
        self.add_to_answer(id, |answer| {
            if answer.upload.len() < knob!(MAX_UPLOADS, 1, 2) && !answer.upload.contains(&map) {
                answer.upload.push(map);
            }
        });
    }

    /// Acknowledges the reported end of an attempt, whose result was accepted or rejected.
    pub(super) fn acknowledge(&mut self, id: u64, attempt: AttemptId, settled: Settled) {
        self.add_to_answer(id, |answer| {
            answer.settled.push(attempt.into());
            if settled == Settled::Rejected {
                answer.discard.push(attempt.into());
            }
        });
    }

    /// Takes the workers whose waiting poll must be answered now.
    pub(super) fn take_to_answer(&mut self) -> impl Iterator<Item = u64> + use<> {
        std::mem::take(&mut self.to_answer).into_iter()
    }

    /// Takes the answer to a worker's waiting poll.
    pub(super) fn take_answer(&mut self, id: u64, now: Duration) -> Option<wire::PollAnswer> {
        self.update(id, now, |worker| {
            worker.waiting_since = None;
            worker.answer.sequence = worker.sequence;
            std::mem::take(&mut worker.answer)
        })
    }

    /// Records that a task succeeded on a worker, and clears its failures.
    pub(super) fn task_succeeded(&mut self, id: u64, now: Duration) {
        self.update(id, now, |worker| {
            worker.failed_tasks.clear();
            worker.times_set_aside = 0;
            worker.own_failures = 0;
            worker.paused_until = Duration::ZERO;
            worker.done += 1;
        });
    }

    /// Records that a task failed on a worker. If the worker itself was at fault, it gets no tasks for `retry`. This
    /// pause doubles with each such failure, up to 64 times `retry`.
    pub(super) fn task_failed(&mut self, id: u64, task: TaskId, at_fault: bool, now: Duration, retry: Duration) {
        let set_aside = self.workers.values().filter(|worker| worker.is_set_aside(now)).count();
        // Set aside at most a third of the workers, so that enough remain to do the work.
        let may_set_aside = set_aside < self.workers.len() / 3;
        self.update(id, now, |worker| {
            worker.failed += 1;
            if at_fault {
                // Pause the worker only briefly: the cause, such as a full disk or an unreachable store, may clear
                // soon, and there may be no other worker.
                let doublings = worker.own_failures.min(knob!(MAX_PAUSE_DOUBLINGS, 3, 5));
                worker.paused_until = now + retry * (1 << doublings);
                worker.own_failures += 1;
            }

            if worker.failed_tasks.len() < knob!(MAX_FAILED_TASKS, 1, 3) {
                let was_at_fault = worker.failed_tasks.entry(task).or_default();
                *was_at_fault |= at_fault;
            }

            let own_faults = worker.failed_tasks.values().filter(|at_fault| **at_fault).count();
            let jobs: BTreeSet<u64> = worker.failed_tasks.keys().map(|task| task.job).collect();
            let failures_in_a_row = own_faults.max(jobs.len());
            if may_set_aside && failures_in_a_row >= knob!(FAILURES_IN_A_ROW, 1, 2) {
                worker.failed_tasks.clear();
                let first_period = knob!(SET_ASIDE, 500, 2000);
                let doublings = worker.times_set_aside.min(knob!(MAX_SET_ASIDE_DOUBLINGS, 0, 2));
                worker.set_aside_until = now + first_period * (1 << doublings);
                worker.times_set_aside += 1;
            }
        });
    }

    /// Records which workers are idle. Returns the retiring workers that have become idle, and so must be drained.
    pub(super) fn note_idle(&mut self, now: Duration) -> Vec<u64> {
        let mut retired = Vec::new();
        for (id, worker) in &mut self.workers {
            if worker.has_work() {
                worker.idle_since = None;
                continue;
            }
            worker.idle_since.get_or_insert(now);
            if worker.retiring && !worker.draining {
                retired.push(*id);
            }
        }
        retired
    }
}
