//! Simulates Kubernetes for up to three pools. Each pod that the leader creates starts on a free machine of its pool,
//! with an empty disk.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use gristmill_cluster::control::pools::RESERVED;
use gristmill_cluster::control::pools::decide::OUT_OF_MEMORY;
use gristmill_cluster::node::pods::{Event, Phase, Pod, Pods, Pool, Reason, Refusal, Seat};
use gristmill_engine::sync::lock;
use openraft_rt::AsyncRuntime as _;

use super::{Cluster, FIRST_WORKER, LARGE, Machine, settings};
use crate::marks::{sometimes, uses};
use crate::moments::{self, Layer, Mishap};
use crate::plan::Plan;
use crate::points::{POD_CREATED, Points};
use crate::random::{Stream, below, stream};
use crate::runtime::{NodeId, SimRuntime, here, in_node, is_alive, record};
use crate::world::true_ms;

/// The default pool, which every cluster with pods has.
pub(crate) const POOL: &str = "pool";
/// A second pool, with the capability [`LARGE`].
const SPECIAL: &str = "special";
/// A pool with the highest priority, which never gets a worker.
const SPOT: &str = "spot";
/// The reasons that this model of Kubernetes reports for pods that wait, end or are refused.
pub(crate) const REASONS: [&str; 5] = ["Unschedulable", "Forbidden", "Error", "Terminated", OUT_OF_MEMORY];
/// Number of machines that a pool has beyond its maximum size: one for the worker that the auditor adds, and one for
/// the pod that replaces an outdated pod. Without a free machine for the replacement, an upgrade stalls.
const SPARE_MACHINES: u32 = 2;
/// Duration of an API call, and the interval at which the leader is notified of changes.
const LATENCY: Duration = Duration::from_millis(100);

/// Why [`SPOT`] gets no workers.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Shortage {
    /// Its pods are not scheduled.
    Nodes,
    /// Requests to create its pods are refused.
    Quota,
    /// Its pods crash at once.
    Image,
}

pub(crate) struct Kubernetes {
    pools: Mutex<Vec<Pool>>,
    shortage: Shortage,
    /// Each pod, and the machine on which it runs.
    pods: Mutex<Vec<(Pod, Option<NodeId>)>>,
    created: AtomicU64,
    points: Points,
}

fn reason(word: &str) -> Reason {
    Reason { word: word.into(), text: String::new() }
}

/// Numbers a call of the leader, and waits or fails if a mishap befalls it.
async fn reach(describe: impl FnOnce() -> String) -> Result<(), Refusal> {
    let mishaps = [Mishap::Error, Mishap::Delay, Mishap::Crash, Mishap::NewLeader, Mishap::Race];
    let mishap = moments::reach(here(), Layer::Kubernetes, &mishaps, describe);
    moments::hold(mishap).await;
    if mishap == Some(Mishap::Error) {
        return Err(Refusal::Later(reason("Forbidden"), None));
    }
    Ok(())
}

impl Kubernetes {
    /// Randomly chooses the pools of a run. If `is_varied` is false, the only pool is [`POOL`].
    pub(super) fn new(seed: u64, plan: &Plan, is_varied: bool, points: Points) -> Self {
        let random = &mut stream(seed, Stream::Pools, 0);
        let mut roll = |n: u32| below(random, n.into()) as u32;
        let pool =
            |name: &str, max| Pool { name: name.into(), max, slots: plan.slots.max(1).into(), ..settings::pool() };
        let max = u32::from(plan.workers.max(1));
        let mut pools = vec![Pool { min: max % 2, ..pool(POOL, max) }];

        let has_special_pool = is_varied && roll(3) > 0;
        if has_special_pool {
            let is_reserved = roll(3) == 0;
            let mut capabilities = vec![LARGE.to_string()];
            if is_reserved {
                capabilities.push(RESERVED.to_string());
            }

            let priority = roll(3) as i32 - 1;
            let max = 1 + roll(2);
            pools.push(Pool { capabilities, priority, ..pool(SPECIAL, max) });
            pools[0].runs_programs = is_reserved || roll(2) == 0;
        }

        // Add the `SPOT` pool only if knobs shorten the timeouts. Otherwise the leader would wait minutes for its
        // workers.
        let may_have_spot_pool = is_varied && plan.knobs && !plan.is_old;
        if may_have_spot_pool && roll(2) == 0 {
            pools.push(Pool { priority: 2, ..pool(SPOT, 100) });
        }

        for pool in &pools {
            uses::settings("pool", pool);
        }

        let shortage = [Shortage::Nodes, Shortage::Quota, Shortage::Image][roll(3) as usize];
        Self { pools: pools.into(), shortage, pods: Mutex::default(), created: AtomicU64::new(0), points }
    }

    /// Number of machines for all pools.
    pub(super) fn machines(&self) -> u32 {
        lock(&self.pools).iter().filter(|pool| pool.name != SPOT).map(|pool| pool.max + SPARE_MACHINES).sum()
    }

    /// The pool whose pods run on a machine.
    pub(crate) fn pool_of(&self, node: NodeId) -> Pool {
        let pools = lock(&self.pools);
        let machine_number = node.0 - FIRST_WORKER;
        let first_pool_machines = pools[0].max + SPARE_MACHINES;
        let index = if machine_number < first_pool_machines { 0 } else { 1 };
        pools[index].clone()
    }

    /// Increments the generation of each pool, as a new container image would.
    pub(super) fn change_pools(&self) {
        for pool in &mut *lock(&self.pools) {
            pool.generation += 1;
            uses::settings("pool", pool);
        }
    }

    /// Removes the pool that gets no workers, as if its configuration file were deleted.
    pub(crate) fn remove_spot(&self) {
        lock(&self.pools).retain(|pool| pool.name != SPOT);
    }

    pub(super) fn uid_on(&self, node: NodeId) -> String {
        lock(&self.pods)
            .iter()
            .find(|(_, host)| *host == Some(node))
            .map(|(pod, _)| pod.uid.clone())
            .unwrap_or_default()
    }

    /// Starts new pods, drains deleted ones, and notices those that have ended.
    pub(super) fn run_pods(&self, cluster: &Arc<Cluster>) {
        let mut pods = lock(&self.pods);
        let is_free = |machine: &&Machine| pods.iter().all(|(_, host)| *host != Some(machine.node));
        let mut free: Vec<_> = cluster.workers().filter(is_free).collect();

        for (pod, host) in pods.iter_mut() {
            let pool = pod.seat.as_ref().map_or("", |seat| &seat.pool);
            let suits = |machine: &mut &Machine| self.pool_of(machine.node).name == pool;
            match (*host, pod.phase) {
                (Some(node), _) if !is_alive(node) => {
                    cluster.machine(node).wipe_scratch();
                    let crash = if pod.created_ms.is_multiple_of(2) { OUT_OF_MEMORY } else { "Error" };
                    let has_lost_power = cluster.machine(node).has_lost_power.swap(false, Relaxed);
                    let word = if has_lost_power { "Terminated" } else { crash };
                    *host = None;
                    pod.phase = Phase::Ended;
                    pod.reason = Some(reason(word));
                }
                (Some(node), _) if pod.leaving => {
                    if let Some(worker) = cluster.worker(node) {
                        in_node(node, || worker.drain());
                    }
                }
                (None, Phase::Pending) if pool == SPOT && self.shortage == Shortage::Image => {
                    pod.phase = Phase::Ended;
                    pod.reason = Some(reason("Error"));
                }
                (None, Phase::Pending) if !pod.leaving => {
                    let machine = free.extract_if(.., suits).next();
                    let Some(machine) = machine else {
                        pod.reason = Some(reason("Unschedulable"));
                        continue;
                    };

                    sometimes("a pod starts");
                    record(format!("pod {} starts on {}", pod.name, machine.address));
                    *host = Some(machine.node);
                    pod.phase = Phase::Running;
                    pod.reason = None;
                    cluster.boot(machine.node);
                }
                _ => {}
            }
        }
        pods.retain(|(pod, host)| !pod.leaving || host.is_some());
    }
}

impl Pods for Kubernetes {
    fn pools(&self) -> Result<Vec<Pool>, Reason> {
        Ok(lock(&self.pools).clone())
    }

    fn trouble(&self) -> Option<Reason> {
        None
    }

    fn pods(&self) -> Result<Vec<Pod>, Reason> {
        Ok(lock(&self.pods).iter().map(|(pod, _)| pod.clone()).collect())
    }

    fn changed(&self) -> BoxFuture<'_, ()> {
        SimRuntime::sleep(LATENCY).boxed()
    }

    fn lead(&self, _: u64, _: Option<u64>) {}

    fn make<'s>(&'s self, seat: &'s Seat, term: u64) -> BoxFuture<'s, Result<(), Refusal>> {
        Box::pin(async move {
            SimRuntime::sleep(LATENCY).await;
            match &*seat.pool {
                SPECIAL => sometimes("a second pool grows"),
                POOL if seat.index > 0 && lock(&self.pools).iter().any(|pool| pool.name == SPOT) => {
                    sometimes("a pool grows because another gets no workers");
                }
                _ => {}
            }

            reach(|| format!("creates pod {} of {}", seat.index, seat.pool)).await?;
            let lacks_quota = seat.pool == SPOT && self.shortage == Shortage::Quota;
            if lacks_quota || self.points.fires(POD_CREATED) {
                return Err(Refusal::Later(reason("Forbidden"), None));
            }

            let mut pods = lock(&self.pods);
            let name = format!("{}-{}-{}", seat.pool, seat.generation, seat.index);
            if pods.iter().all(|(pod, _)| pod.name != name) {
                let uid = format!("uid-{}", self.created.fetch_add(1, Relaxed));
                let seat = Some(seat.clone());
                let created_ms = true_ms();
                let phase = Phase::Pending;
                let pod = Pod { name, uid, seat, term, created_ms, phase, leaving: false, reason: None };
                pods.push((pod, None));
            }
            Ok(())
        })
    }

    fn delete<'s>(&'s self, _: &'s str, uid: &'s str) -> BoxFuture<'s, Result<(), Refusal>> {
        Box::pin(async move {
            SimRuntime::sleep(LATENCY).await;
            reach(|| format!("deletes pod {uid}")).await?;
            for (pod, _) in lock(&self.pods).iter_mut() {
                if pod.uid == uid {
                    pod.leaving = true;
                }
            }
            Ok(())
        })
    }

    fn last_output<'s>(&'s self, name: &'s str, _: &'s str, _: u32) -> BoxFuture<'s, String> {
        Box::pin(async move { format!("{name} has ended\n") })
    }

    fn publish_event<'s>(&'s self, event: &'s Event) -> BoxFuture<'s, ()> {
        Box::pin(async move { record(format!("{}: {}", event.reason, event.text)) })
    }
}
