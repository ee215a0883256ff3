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

use super::plan::{Plan, PodAndWorker, by_preference, notices, status, wanted};
use super::{Phase, Pod, Pool, Reason};
use crate::control::master::pool::{Demand, PodWorker};

pub use super::OUT_OF_MEMORY;
pub use super::action::Action;
pub use super::memory::Memory;
pub use super::plan::PoolStatus;

/// A pool without workers counts as stuck after this long, if its pods keep failing or a pod stays pending with a
/// reason such as "Unschedulable".
const STUCK: Duration = Duration::from_secs(120);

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

/// Returns the actions to take and the status of each pool.
pub fn decide(view: View<'_>, memory: &mut Memory) -> (Vec<Action>, Vec<PoolStatus>) {
    let mut actions = Vec::new();
    memory.update(view.pods, view.workers, view.now);
    let workers: BTreeMap<&str, &PodWorker> = view.workers.iter().map(|worker| (worker.uid.as_str(), worker)).collect();
    let mut live = BTreeMap::<&str, Vec<PodAndWorker<'_>>>::new();
    let mut taken = BTreeSet::new();
    let mut ending = BTreeMap::<&str, Ending>::new();
    let pools: BTreeMap<&str, &Pool> = view.pools.iter().map(|pool| (pool.name.as_str(), pool)).collect();

    for pod in view.pods {
        let worker = workers.get(pod.uid.as_str()).copied();
        let first_seen = memory.first_seen.get(&pod.uid).copied().unwrap_or(view.now);
        let age = view.now.saturating_sub(first_seen);
        let silent = memory.worker_seen.get(&pod.uid).map(|seen| view.now.saturating_sub(seen.last));
        let pool = pod.seat.as_ref().and_then(|seat| pools.get(seat.pool.as_str()).copied());
        if let Some(seat) = &pod.seat {
            taken.insert(seat);
        }

        if let Some(fate) = fate(pod, worker, pool, age, silent, view.drained) {
            if let Some(pool) = pool {
                if let Fate::Failed(why) | Fate::TooLate(why) = &fate {
                    memory.pod_failed(&pool.name, &pod.uid, why, view.now);
                }

                let counts = ending.entry(pool.name.as_str()).or_default();
                counts.pods += 1;
                if matches!(fate, Fate::Draining) {
                    counts.draining += 1;
                }
            }
            actions.extend(fate.actions(pod, worker));
        } else if let Some(seat) = &pod.seat
            && pool.is_some()
        {
            let pods_of_pool = live.entry(seat.pool.as_str()).or_default();
            pods_of_pool.push(PodAndWorker { pod, seat, worker, age });
        }
    }

    let mut unmet: Vec<u64> = view.demand.iter().map(|demand| demand.waiting).collect();
    let mut statuses = Vec::new();
    for pool in by_preference(view.pools) {
        let pods = live.remove(pool.name.as_str()).unwrap_or_default();
        let record = view.decided.record(&pool.name);
        let mut status = status(pool, record, &pods);
        let Ending { pods: ending_pods, draining } = ending.get(pool.name.as_str()).copied().unwrap_or_default();
        status.ending += ending_pods;

        // If a pool is stuck, for example because spot nodes are sold out, its demand also goes to the next pool.
        let pending_times = pods.iter().filter(|member| member.pod.reason.is_some()).map(|member| member.age);
        let failing_time = memory.pauses.get(&pool.name).map(|pause| view.now.saturating_sub(pause.began));
        let is_too_long = |time: Duration| time >= knob!(STUCK, 500, 6000);
        let is_stuck = status.ready == 0 && pending_times.chain(failing_time).any(is_too_long);
        let mut unmet_copy = unmet.clone();
        let unmet = if is_stuck { &mut unmet_copy } else { &mut unmet };
        status.wanted = wanted(pool, &status, record, &pods, view.demand, unmet);

        let plan = Plan { pool, status: &status, pods: &pods, draining, taken: &taken, now: view.now };
        actions.extend(plan.actions(memory));
        status.notices = notices(&pool.name, &pods, memory.pauses.get(&pool.name), view.now);
        statuses.push(status);
    }

    statuses.sort_by(|a, b| a.name.cmp(&b.name));
    actions.retain_mut(|action| memory.is_due(action, view.now));
    (actions, statuses)
}

/// Numbers of a pool's pods that no longer count towards it.
#[derive(Clone, Copy, Default)]
struct Ending {
    pods: u32,
    /// The pods among them whose workers are draining.
    draining: u32,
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
    age: Duration,
    silent: Option<Duration>,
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
        let failed = matches!(self, Self::Failed(_) | Self::TooLate(_));
        let unused = matches!(self, Self::TooLate(_) | Self::Stray);
        let delete = |why: String| Action::Delete { name: pod.name.clone(), uid: pod.uid.clone(), why, failed, unused };
        match (self, worker) {
            // The pod is already being deleted.
            (Self::Drained, _) if pod.leaving => Vec::new(),
            (Self::Drained, _) => vec![delete("its worker has drained".into())],
            (Self::Failed(why), worker) => {
                let mut actions = Vec::new();
                if let Some(worker) = worker {
                    let pod = (pod.name.clone(), pod.uid.clone());
                    actions.push(Action::Gone { incarnation: worker.incarnation, why: why.clone(), pod });
                }
                if !pod.leaving {
                    actions.push(delete(why.to_string()));
                }
                actions
            }
            (Self::TooLate(why), _) => vec![delete(why.to_string())],
            (Self::Leaving(why), Some(worker)) => {
                let unknown = Reason { word: "Deleted".into(), text: "somebody deleted its pod".into() };
                vec![Action::Leaves { incarnation: worker.incarnation, why: why.unwrap_or(unknown) }]
            }
            (Self::Stray, Some(worker)) if !worker.draining => vec![Action::Retire { incarnation: worker.incarnation }],
            (Self::Stray, None) => vec![delete("it belongs to no pool".into())],
            _ => Vec::new(),
        }
    }
}
