//! Scales one pool: decides how many workers it should have, which pods to create, and which workers to remove.
//! `decide` calls this for each pool in turn, with the demand that earlier pools could not serve.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use gristmill_engine::knob;
use gristmill_proto::internal::v1 as wire;

use super::action::Action;
use super::memory::{Memory, Pause};
use super::{Pod, Pool, Reason, Seat};
use crate::control::master::pool::{Demand, PodWorker};
use crate::control::workers::can_serve;

/// Idle time after which a worker of an older generation is removed, unless the pool's own limit is shorter. The worker
/// is not removed at once, because it may be the only one with the build that submitted jobs need.
const OUTDATED_IDLE: Duration = Duration::from_secs(10);
/// Maximum number of notices that are shown for a pool.
const MAX_NOTICES: usize = 16;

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

/// Sorts pools by descending priority. Among equal priorities, pools with fewer capabilities come first, which keeps
/// more capable workers free for the jobs that need them.
pub(super) fn by_preference(pools: &[Pool]) -> Vec<&Pool> {
    let mut sorted: Vec<&Pool> = pools.iter().collect();
    sorted.sort_by_key(|pool| (std::cmp::Reverse(pool.priority), pool.capabilities.len(), &pool.name));
    sorted
}

impl Pool {
    /// The pool's status, ignoring its pods: the settings from its file, with the users' overrides applied.
    pub(crate) fn limits(&self, record: Option<&wire::PoolRecord>) -> PoolStatus {
        status(self, record, &[])
    }
}

pub(super) fn status(pool: &Pool, record: Option<&wire::PoolRecord>, pods: &[PodAndWorker<'_>]) -> PoolStatus {
    let idle = record.and_then(|record| record.idle_ms).map(Duration::from_millis);
    let min_override = record.and_then(|record| record.min);
    let max_override = record.and_then(|record| record.max);
    let default_max = pool.max.max(min_override.unwrap_or(0));
    let max = max_override.unwrap_or(default_max);
    let ready = pods.iter().filter(|member| member.worker.is_some()).count() as u32;
    PoolStatus {
        name: pool.name.clone(),
        min: min_override.unwrap_or(pool.min).min(max),
        max,
        idle: idle.unwrap_or(pool.idle),
        decided: min_override.is_some() || max_override.is_some() || idle.is_some(),
        wanted: 0,
        pending: pods.len() as u32 - ready,
        ready,
        ending: 0,
        slots: pool.slots.max(1),
        capabilities: pool.capabilities.clone(),
        notices: Vec::new(),
    }
}

/// Number of workers that a pool should have. Subtracts from `unmet` the demand that the pool can serve within its
/// maximum.
pub(super) fn wanted(
    pool: &Pool,
    status: &PoolStatus,
    record: Option<&wire::PoolRecord>,
    pods: &[PodAndWorker<'_>],
    demand: &[Demand],
    unmet: &mut [u64],
) -> u32 {
    let slots = u64::from(status.slots);
    let busy: u64 = pods.iter().filter_map(|member| member.worker).map(|worker| u64::from(worker.busy)).sum();
    let mut free_slots = (u64::from(status.max) * slots).saturating_sub(busy);
    let mut taken = 0;
    let apps = record.map(|record| record.apps.clone()).unwrap_or_default();
    let known = wire::PoolRecord { apps, capabilities: pool.capabilities.clone(), ..Default::default() };

    for (demand, unmet) in demand.iter().zip(unmet) {
        let (app, build) = &demand.app;
        if pool.may_offer(app) && can_serve(&known, app, build, &demand.requires) {
            let served = free_slots.min(*unmet);
            free_slots -= served;
            taken += served;
            *unmet -= served;
        }
    }

    let workers = (busy + taken).div_ceil(slots);
    u32::try_from(workers).unwrap_or(u32::MAX).clamp(status.min, status.max)
}

/// A pool and its pods.
pub(super) struct Plan<'p> {
    pub(super) pool: &'p Pool,
    pub(super) status: &'p PoolStatus,
    pub(super) pods: &'p [PodAndWorker<'p>],
    /// Number of workers of the pool that are draining.
    pub(super) draining: u32,
    pub(super) taken: &'p BTreeSet<&'p Seat>,
    pub(super) now: Duration,
}

impl Plan<'_> {
    pub(super) fn actions(&self, memory: &Memory) -> Vec<Action> {
        let outdated = |member: &&PodAndWorker<'_>| member.seat.generation != self.pool.generation;
        let count = self.pods.len() as u32;

        // Pods of an older generation are replaced one at a time, so allow one extra pod for the replacement.
        let has_outdated = self.pods.iter().any(|member| outdated(&member));
        let spare = if has_outdated { 1 } else { 0 };
        let goal = if self.status.wanted == 0 { 0 } else { self.status.wanted + spare };
        if count < goal {
            return self.create_pods(goal - count, memory);
        }

        let successors_ready =
            self.pods.iter().filter(|member| !outdated(member)).all(|member| member.worker.is_some());

        // Do not count the replacement pod as surplus until its worker has registered. That keeps the outdated pod
        // running in the meantime.
        let starting_spare = if successors_ready { 0 } else { spare };
        let mut surplus = (count - self.status.wanted).saturating_sub(starting_spare);
        let above_max = count.saturating_sub(self.status.max + spare);
        let mut actions = Vec::new();

        // Remove pods without a worker first, then outdated ones, then the newest.
        let mut pods: Vec<&PodAndWorker<'_>> = self.pods.iter().collect();
        pods.sort_by_key(|member| (member.worker.is_some(), !outdated(member), std::cmp::Reverse(member.seat.index)));
        for member in pods {
            if surplus == 0 {
                break;
            }

            let removed = actions.len() as u32;
            let is_above_max = removed < above_max;
            let should_go = is_above_max || outdated(&member);
            // Keep the replacement pod while the outdated pod still exists. If it were removed, the next round would
            // just create it again.
            if !should_go && count - removed <= goal {
                continue;
            }

            let idle_limit = if outdated(&member) {
                self.status.idle.min(knob!(OUTDATED_IDLE, 100, 1500))
            } else {
                self.status.idle
            };
            let has_idled_too_long = member.idle().is_some_and(|idle| idle >= idle_limit);
            let action = match member.worker {
                None if should_go || member.age >= self.status.idle => Action::Delete {
                    name: member.pod.name.clone(),
                    uid: member.pod.uid.clone(),
                    why: "it is not needed any more".into(),
                    failed: false,
                    unused: true,
                },
                Some(worker) if is_above_max || has_idled_too_long => {
                    Action::Retire { incarnation: worker.incarnation }
                }
                _ => continue,
            };

            actions.push(action);
            surplus -= 1;
        }
        actions
    }

    fn create_pods(&self, missing: u32, memory: &Memory) -> Vec<Action> {
        if memory.pauses.get(&self.pool.name).is_some_and(|pause| self.now < pause.until) {
            return Vec::new();
        }

        // Draining workers count towards the maximum too. But draining may take long while tasks wait, so allow some
        // pods above the maximum.
        let allowance = 1 + self.status.max / 4;
        let existing = self.pods.len() as u32 + self.draining;
        let room_in_pool = (self.status.max + allowance).saturating_sub(existing);
        let room_for_pending = self.pool.pending.max(1).saturating_sub(self.status.pending);
        let room = room_for_pending.min(room_in_pool);
        let seat = |index| Seat { pool: self.pool.name.clone(), generation: self.pool.generation, index };
        let free = (0..).map(seat).filter(|seat| !self.taken.contains(seat));
        free.take(missing.min(room) as usize).map(Action::Make).collect()
    }
}

/// The problems of a pool, one line each.
pub(super) fn notices(pool: &str, pods: &[PodAndWorker<'_>], pause: Option<&Pause>, now: Duration) -> Vec<String> {
    let mut waiting = BTreeMap::<&Reason, u32>::new();
    let pending = pods.iter().filter(|member| member.worker.is_none());
    for reason in pending.filter_map(|member| member.pod.reason.as_ref()) {
        *waiting.entry(reason).or_default() += 1;
    }

    let waiting = waiting.into_iter().map(|(reason, pods)| {
        let pods = if pods == 1 { "a pod waits".to_string() } else { format!("{pods} pods wait") };
        format!("pool {pool}: {pods}: {reason}")
    });
    let paused = pause.map(|pause| {
        let seconds = pause.until.saturating_sub(now).as_secs_f64().ceil();
        let next = if seconds > 0.0 { format!("; next attempt in {seconds} s") } else { String::new() };
        format!("pool {pool}: the last attempt to start a worker failed: {}{next}", pause.why)
    });
    paused.into_iter().chain(waiting).take(knob!(MAX_NOTICES, 1, 2)).collect()
}
