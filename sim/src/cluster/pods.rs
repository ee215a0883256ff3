//! Plays Kubernetes for one pool: places each pod that the leader creates on a free worker machine, with an empty disk.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use gristmill_cluster::control::pools::decide::OUT_OF_MEMORY;
use gristmill_cluster::node::pods::{Event, Phase, Pod, Pods, Pool, Reason, Refusal, Seat};
use gristmill_engine::sync::lock;
use openraft_rt::AsyncRuntime as _;

use super::Cluster;
use crate::marks::sometimes;
use crate::plan::Plan;
use crate::points::{POD_CREATED, Points};
use crate::runtime::{NodeId, SimRuntime, in_node, is_alive, record};
use crate::world::true_ms;

/// Name of the pool.
pub(crate) const POOL: &str = "pool";
/// How long its workers stay without a task.
pub(crate) const IDLE: Duration = Duration::from_secs(2);
/// Machines beyond the pool's maximum: for the worker that the auditor adds, and for the successor of an outdated pod. Without
/// room for that, an upgrade waits.
pub(super) const SPARE_MACHINES: u32 = 2;
/// Duration of a call, and the interval at which the leader hears of changes.
const LATENCY: Duration = Duration::from_millis(100);

pub(super) struct Kubernetes {
    pool: Mutex<Pool>,
    /// Each pod, and the machine on which it runs.
    pods: Mutex<Vec<(Pod, Option<NodeId>)>>,
    created: AtomicU64,
    points: Points,
}

fn reason(word: &str) -> Reason {
    Reason { word: word.into(), text: String::new() }
}

impl Kubernetes {
    pub(super) fn new(plan: &Plan, points: Points) -> Self {
        let (max, slots) = (u32::from(plan.workers.max(1)), u32::from(plan.slots.max(1)));
        let (idle, start_within) = (IDLE, Duration::from_secs(5));
        let (name, capabilities) = (POOL.into(), Vec::new());
        let pool = Pool {
            name,
            min: max % 2,
            max,
            idle,
            pending: 2,
            start_within,
            slots,
            capabilities,
            generation: 1,
            priority: 0,
            runs_programs: true,
        };
        Self { pool: pool.into(), pods: Mutex::default(), created: AtomicU64::new(0), points }
    }

    /// Gives the pool a new generation, as a new image does.
    pub(super) fn change_pool(&self) {
        lock(&self.pool).generation += 1;
    }

    pub(super) fn uid_on(&self, node: NodeId) -> String {
        lock(&self.pods).iter().find(|(_, on)| *on == Some(node)).map(|(pod, _)| pod.uid.clone()).unwrap_or_default()
    }

    /// Starts new pods, drains deleted ones, and notices those that have ended.
    pub(super) fn run_pods(&self, cluster: &Arc<Cluster>) {
        let mut pods = lock(&self.pods);
        let mut free =
            Vec::from_iter(cluster.workers().filter(|machine| pods.iter().all(|(_, on)| *on != Some(machine.node))));
        for (pod, on) in pods.iter_mut() {
            match (*on, pod.phase) {
                (Some(node), _) if !is_alive(node) => {
                    cluster.machine(node).wipe_scratch();
                    let crash = if pod.created_ms.is_multiple_of(2) { OUT_OF_MEMORY } else { "Error" };
                    let word =
                        if cluster.machine(node).has_lost_power.swap(false, Relaxed) { "Terminated" } else { crash };
                    (*on, pod.phase, pod.reason) = (None, Phase::Ended, Some(reason(word)));
                }
                (Some(node), _) if pod.leaving => {
                    cluster.worker(node).iter().for_each(|worker| in_node(node, || worker.drain()))
                }
                (None, Phase::Pending) if !pod.leaving => match free.pop() {
                    Some(machine) => {
                        sometimes("a pod starts");
                        record(format!("pod {} starts on {}", pod.name, machine.address));
                        (*on, pod.phase, pod.reason) = (Some(machine.node), Phase::Running, None);
                        cluster.boot(machine.node);
                    }
                    None => pod.reason = Some(reason("Unschedulable")),
                },
                _ => {}
            }
        }
        pods.retain(|(pod, on)| !pod.leaving || on.is_some());
    }
}

impl Pods for Kubernetes {
    fn pools(&self) -> Result<Vec<Pool>, Reason> {
        Ok(vec![lock(&self.pool).clone()])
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
            if self.points.reached(POD_CREATED) {
                return Err(Refusal::Later(reason("Forbidden"), None));
            }
            let (mut pods, name) = (lock(&self.pods), format!("{}-{}-{}", seat.pool, seat.generation, seat.index));
            if pods.iter().all(|(pod, _)| pod.name != name) {
                let (uid, seat) = (format!("uid-{}", self.created.fetch_add(1, Relaxed)), Some(seat.clone()));
                let (created_ms, phase) = (true_ms(), Phase::Pending);
                pods.push((Pod { name, uid, seat, term, created_ms, phase, leaving: false, reason: None }, None));
            }
            Ok(())
        })
    }

    fn delete<'s>(&'s self, _: &'s str, uid: &'s str) -> BoxFuture<'s, Result<(), Refusal>> {
        Box::pin(async move {
            SimRuntime::sleep(LATENCY).await;
            lock(&self.pods).iter_mut().for_each(|(pod, _)| pod.leaving |= pod.uid == uid);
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
