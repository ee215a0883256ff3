//! Decides what to do about pools: which pods to create or delete, which workers to drain, and which problems to
//! report.
//!
//! [`decide`] is level-triggered: it compares the existing pods with the pods that should exist, so the next call
//! corrects lost or repeated actions. Its [`Memory`] is only used for pauses and delays, and a new leader starts with
//! an empty one.
//!
//! A worker is never stopped while it is running tasks. To remove a worker, the leader gives it no new tasks and lets
//! it finish its running ones and upload the segments that other workers need. Only then is its pod deleted. Pods
//! without a worker are deleted immediately.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use gristmill_engine::knob;
use gristmill_proto::internal::v1 as wire;

use super::plan::{Plan, by_preference, notices, status, wanted};
use super::{Phase, Pod, Pool, Reason, Seat};
use crate::control::master::pool::{Demand, PodWorker};
use crate::control::task::cut;

/// A worker that ends within this time after its start is treated as a failed start.
const MIN_UPTIME: Duration = Duration::from_secs(30);
/// A pool's failures are forgotten this long after its pause ends, unless more pods fail. They are forgotten sooner if
/// a new worker stays up for `MIN_UPTIME`.
const FORGET_AFTER: Duration = Duration::from_secs(600);
/// A pool without workers counts as stuck after this long, if its pods keep failing or a pod stays pending with a
/// reason such as "Unschedulable".
const STUCK: Duration = Duration::from_secs(120);
/// Maximum length of a reason's text, in bytes.
const MAX_TEXT_BYTES: usize = 256;
/// Reason that Kubernetes gives for a container that ran out of memory (`ContainerStateTerminated.reason`).
pub const OUT_OF_MEMORY: &str = "OOMKilled";

/// The input of [`decide`].
#[derive(Clone, Copy, Debug)]
pub struct View<'v> {
    /// Settings from the pools' files.
    pub pools: &'v [Pool],
    /// Settings that override the files, and the leader's knowledge about the pools' workers.
    pub decided: &'v dyn PoolRecords,
    /// All pods of this cluster.
    pub pods: &'v [Pod],
    /// Workers that run in pods.
    pub workers: &'v [PodWorker],
    /// Tasks that wait for slots.
    pub demand: &'v [Demand],
    /// UIDs of pods whose workers have drained.
    pub drained: &'v BTreeSet<&'v str>,
    /// Monotonic time.
    pub now: Duration,
}

/// Looks up the replicated record of a pool.
pub trait PoolRecords: std::fmt::Debug {
    /// The record of the pool with this name.
    fn record(&self, pool: &str) -> Option<&wire::PoolRecord>;
}

/// An action to take.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Create this pod.
    Make(Seat),
    /// Delete this pod: its worker has ended, never registered, or has drained.
    Delete {
        name: String,
        /// UID of the pod, so that a newer pod with the same name is not deleted by mistake.
        uid: String,
        /// The reason, in one line.
        why: String,
        /// Whether the pod failed to start or ended by itself. If so, its last log lines are saved.
        failed: bool,
        /// Delete it only if it still has no worker, as a worker may register in the meantime.
        unused: bool,
    },
    /// Let a worker finish its tasks, then drain it.
    Retire { incarnation: u64 },
    /// A worker's pod has ended.
    Gone {
        incarnation: u64,
        why: Reason,
        /// Name and UID of the pod.
        pod: (String, String),
    },
    /// Somebody else is deleting a worker's pod. The worker is still running, and has a grace period in which to drain.
    Leaves { incarnation: u64, why: Reason },
}

/// Status of a pool.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PoolStatus {
    pub name: String,
    /// Minimum number of workers, after applying overrides.
    pub min: u32,
    /// Maximum number of workers, after applying overrides.
    pub max: u32,
    /// How long a worker beyond the minimum may be idle before it is drained.
    pub idle: Duration,
    /// Whether a user's settings override any of `min`, `max` and `idle`.
    pub decided: bool,
    /// Number of workers that the pool should have.
    pub wanted: u32,
    /// Pods whose workers have not registered yet.
    pub pending: u32,
    /// Workers that take tasks.
    pub ready: u32,
    /// Workers and pods that are ending.
    pub ending: u32,
    /// Maximum concurrent tasks of one worker.
    pub slots: u32,
    /// Capabilities of its workers.
    pub capabilities: Vec<String>,
    /// Problems of the pool, one line each.
    pub notices: Vec<String>,
}

/// State that is kept between calls of [`decide`].
#[derive(Debug)]
pub struct Memory {
    /// Length of a pool's pause after its first failure.
    pause: Duration,
    /// When each pod was first seen.
    first_seen: BTreeMap<String, Duration>,
    /// When each pod's worker was first and last seen.
    worker_seen: BTreeMap<String, (Duration, Duration)>,
    /// Pods that still exist after an attempt to delete them: number of attempts, and earliest time of the next one.
    deleted: BTreeMap<String, (u32, Duration)>,
    pub(super) pauses: BTreeMap<String, Pause>,
    /// Pods whose failure was already counted.
    counted: BTreeSet<String>,
}

/// A period in which a pool creates no pods, because some of its pods failed.
#[derive(Debug)]
pub(super) struct Pause {
    in_a_row: u32,
    /// Time of the first failure. `since` is the time of the latest one.
    began: Duration,
    since: Duration,
    pub(super) until: Duration,
    pub(super) why: Reason,
}

impl Memory {
    /// An empty memory. `pause` is [`Config::pool_pause`](crate::control::master::Config).
    pub fn new(pause: Duration) -> Self {
        let (first_seen, worker_seen, deleted, pauses, counted) = Default::default();
        Self { pause, first_seen, worker_seen, deleted, pauses, counted }
    }

    /// Records that a pod of this pool failed or could not be created, and pauses the pool.
    pub fn failed(&mut self, pool: &str, why: Reason, now: Duration, at_least: Option<Duration>) {
        let new = Pause { in_a_row: 0, began: now, since: now, until: now, why: why.clone() };
        let pause = self.pauses.entry(pool.into()).or_insert(new);
        pause.since = now;

        // Pods that were created together tend to fail together, so failures during a pause do not lengthen it.
        if now >= pause.until {
            let doubled = self.pause * (1 << pause.in_a_row.min(5));
            pause.until = now + doubled.max(at_least.unwrap_or_default());
            pause.in_a_row += 1;
        }
        pause.why = why;
    }

    /// Appends a failed pod's last log line to the reason for the pool's pause, since the line may be more precise than
    /// the reason from Kubernetes. If several pods failed together, keeps the line of the first.
    pub fn add_last_output(&mut self, pool: &str, line: &str) {
        const PREFIX: &str = "its last log line: ";
        if let Some(pause) = self.pauses.get_mut(pool).filter(|pause| !pause.why.text.contains(PREFIX)) {
            let text = &mut pause.why.text;
            let between = if text.is_empty() { "" } else { "; " };
            *text = cut(format!("{text}{between}{PREFIX}{line}"), knob!(MAX_TEXT_BYTES, 16, 64));
        }
    }
}

impl Memory {
    /// Whether to carry out an action now. If a pod still exists after being deleted, the deletion is repeated with
    /// exponential backoff. Only the first deletion keeps the `failed` flag.
    fn is_due(&mut self, action: &mut Action, now: Duration) -> bool {
        let Action::Delete { uid, failed, .. } = action else { return true };
        let (times, next) = self.deleted.entry(uid.clone()).or_insert((0, now));
        let due = now >= *next;
        if due {
            *next = now + self.pause * (1 << (*times).min(5));
            *failed &= *times == 0;
            *times += 1;
        }
        due
    }
}

/// A pod and its worker, if one has registered.
pub(super) struct PodAndWorker<'v> {
    pub(super) pod: &'v Pod,
    pub(super) seat: &'v Seat,
    pub(super) worker: Option<&'v PodWorker>,
    pub(super) age: Duration,
}

impl PodAndWorker<'_> {
    pub(super) fn idle(&self) -> Option<Duration> {
        self.worker.and_then(|worker| worker.idle)
    }
}

/// Returns the actions to take and the status of each pool.
pub fn decide(view: View<'_>, memory: &mut Memory) -> (Vec<Action>, Vec<PoolStatus>) {
    let mut actions = Vec::new();
    remember(view, memory);
    let workers: BTreeMap<&str, &PodWorker> = view.workers.iter().map(|worker| (worker.uid.as_str(), worker)).collect();
    let mut live = BTreeMap::<&str, Vec<PodAndWorker<'_>>>::new();
    let mut taken = BTreeSet::new();
    let mut ending = BTreeMap::<&str, (u32, u32)>::new();
    let limits: BTreeMap<&str, &Pool> = view.pools.iter().map(|pool| (pool.name.as_str(), pool)).collect();

    for pod in view.pods {
        let worker = workers.get(pod.uid.as_str()).copied();
        let age = view.now.saturating_sub(memory.first_seen.get(&pod.uid).copied().unwrap_or(view.now));
        let silent = memory.worker_seen.get(&pod.uid).map(|(_, last)| view.now.saturating_sub(*last));
        let pool = pod.seat.as_ref().and_then(|seat| limits.get(seat.pool.as_str()).copied());
        taken.extend(pod.seat.as_ref());
        if let Some(fate) = fate(pod, worker, pool, (age, silent), view.drained) {
            if let (Some(pool), Fate::Failed(why) | Fate::TooLate(why)) = (pool, &fate)
                && memory.counted.insert(pod.uid.clone())
                && memory
                    .worker_seen
                    .get(&pod.uid)
                    .is_none_or(|(began, _)| view.now < *began + knob!(MIN_UPTIME, 500, 5000))
            {
                memory.failed(&pool.name, why.clone(), view.now, None);
            }

            if let Some(pool) = pool {
                let (ending, draining) = ending.entry(pool.name.as_str()).or_default();
                *ending += 1;
                *draining += u32::from(matches!(fate, Fate::Draining));
            }
            actions.extend(fate.actions(pod, worker));
        } else if let (Some(seat), Some(_)) = (&pod.seat, pool) {
            live.entry(seat.pool.as_str()).or_default().push(PodAndWorker { pod, seat, worker, age });
        }
    }

    let mut unmet: Vec<u64> = view.demand.iter().map(|demand| demand.waiting).collect();
    let mut statuses = Vec::new();
    for pool in by_preference(view.pools) {
        let pods = live.remove(pool.name.as_str()).unwrap_or_default();
        let decided = view.decided.record(&pool.name);
        let mut status = status(pool, decided, &pods);
        let (all, draining) = ending.get(pool.name.as_str()).copied().unwrap_or_default();
        status.ending += all;

        // If a pool is stuck, for example because spot nodes are sold out, its demand also goes to the next pool.
        let waits = pods.iter().filter(|member| member.pod.reason.is_some()).map(|member| member.age);
        let fails = memory.pauses.get(&pool.name).map(|pause| view.now.saturating_sub(pause.began));
        let is_stuck = status.ready == 0 && waits.chain(fails).any(|time| time >= knob!(STUCK, 500, 6000));
        let mut left = unmet.clone();
        status.wanted =
            wanted((pool, &status), decided, &pods, view.demand, if is_stuck { &mut left } else { &mut unmet });
        let plan = Plan { pool, status: &status, pods: &pods, draining, taken: &taken, now: view.now };
        actions.extend(plan.actions(memory));
        status.notices = notices(&pool.name, &pods, memory.pauses.get(&pool.name), view.now);
        statuses.push(status);
    }

    statuses.sort_by(|a, b| a.name.cmp(&b.name));
    actions.retain_mut(|action| memory.is_due(action, view.now));
    (actions, statuses)
}

/// Adds new pods and workers to the memory, and removes those that no longer exist.
fn remember(view: View<'_>, memory: &mut Memory) {
    let existing: BTreeSet<&str> = view.pods.iter().map(|pod| pod.uid.as_str()).collect();
    memory.first_seen.retain(|uid, _| existing.contains(uid.as_str()));
    memory.worker_seen.retain(|uid, _| existing.contains(uid.as_str()));
    memory.counted.retain(|uid| existing.contains(uid.as_str()));
    for pod in view.pods {
        memory.first_seen.entry(pod.uid.clone()).or_insert(view.now);
    }

    memory.deleted.retain(|uid, _| existing.contains(uid.as_str()));
    memory.pauses.retain(|_, pause| view.now < pause.until + knob!(FORGET_AFTER, 10_000, 20_000));
    let pools: BTreeMap<&str, &str> =
        view.pods.iter().filter_map(|pod| Some((pod.uid.as_str(), pod.seat.as_ref()?.pool.as_str()))).collect();

    for worker in view.workers.iter().filter(|worker| existing.contains(worker.uid.as_str())) {
        let (began, last) = memory.worker_seen.entry(worker.uid.clone()).or_insert((view.now, view.now));
        *last = view.now;
        let stays = view.now >= *began + knob!(MIN_UPTIME, 500, 5000);

        // A pool has recovered when a worker that started after the last failure has run for `MIN_UPTIME`.
        if let Some(pool) = pools.get(worker.uid.as_str())
            && stays
            && memory.pauses.get(*pool).is_some_and(|pause| *began > pause.since)
        {
            memory.pauses.remove(*pool);
        }
    }
}

/// Why a pod no longer counts towards its pool.
enum Fate {
    /// Its worker has drained.
    Drained,
    /// The pod has ended.
    Failed(Reason),
    /// Its worker has not registered in time, or has been silent for too long.
    TooLate(Reason),
    /// It is being deleted, or is about to be.
    Leaving(Option<Reason>),
    /// Its pool no longer exists, or it never had one.
    Stray,
    /// Its worker is draining.
    Draining,
}

fn fate(
    pod: &Pod,
    worker: Option<&PodWorker>,
    pool: Option<&Pool>,
    (age, silent): (Duration, Option<Duration>),
    drained: &BTreeSet<&str>,
) -> Option<Fate> {
    let ended = || Reason { word: "Ended".into(), text: "the pod has ended".into() };
    if drained.contains(pod.uid.as_str()) {
        return Some(Fate::Drained);
    }
    if pod.phase == Phase::Ended {
        return Some(Fate::Failed(pod.reason.clone().unwrap_or_else(ended)));
    }
    if pod.leaving {
        return Some(Fate::Leaving(pod.reason.clone()));
    }

    let Some(pool) = pool else { return Some(Fate::Stray) };
    if worker.is_some_and(|worker| worker.draining) {
        return Some(Fate::Draining);
    }

    // If the pod once had a registered worker, the worker may only be disconnected for a while. Measure the timeout
    // from when the worker was last seen, instead of from the pod's start.
    if worker.is_none() && silent.unwrap_or(age) >= pool.start_within {
        let why = pod.reason.as_ref().map_or_else(|| "unknown reason".to_string(), Reason::to_string);
        let seconds = pool.start_within.as_secs();
        let (word, text) = match silent {
            Some(_) => ("WorkerSilent", format!("its worker has not polled for {seconds} s: {why}")),
            None => ("StartTooSlow", format!("its worker did not register within {seconds} s: {why}")),
        };
        return Some(Fate::TooLate(Reason { word: word.into(), text }));
    }
    None
}

impl Fate {
    fn actions(self, pod: &Pod, worker: Option<&PodWorker>) -> Vec<Action> {
        let delete = |why: String, failed, unused| {
            let name = pod.name.clone();
            let uid = pod.uid.clone();
            Action::Delete { name, uid, why, failed, unused }
        };
        match (self, worker) {
            // The pod is already being deleted.
            (Self::Drained, _) if pod.leaving => Vec::new(),
            (Self::Drained, _) => vec![delete("its worker has drained".into(), false, false)],
            (Self::Failed(why), worker) => {
                let end = (!pod.leaving).then(|| delete(why.to_string(), true, false));
                let pod = (pod.name.clone(), pod.uid.clone());
                let gone = worker.map(|worker| Action::Gone { incarnation: worker.incarnation, why, pod });
                gone.into_iter().chain(end).collect()
            }
            (Self::TooLate(why), _) => vec![delete(why.to_string(), true, true)],
            (Self::Leaving(why), Some(worker)) => {
                let unknown = Reason { word: "Deleted".into(), text: "somebody deleted its pod".into() };
                vec![Action::Leaves { incarnation: worker.incarnation, why: why.unwrap_or(unknown) }]
            }
            (Self::Stray, Some(worker)) if !worker.draining => vec![Action::Retire { incarnation: worker.incarnation }],
            (Self::Stray, None) => vec![delete("it belongs to no pool".into(), false, true)],
            _ => Vec::new(),
        }
    }
}
