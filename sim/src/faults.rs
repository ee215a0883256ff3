//! Carries out a plan: injects each fault at its time and ends it after its duration. At the end, [`heal`] ends the
//! faults that are still active.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use gristmill_engine::sync::lock;
use gristmill_raft::model::Faults;
use openraft_rt::AsyncRuntime as _;

use crate::cluster::{Cluster, calm};
use crate::marks::sometimes;
use crate::net::Weather;
use crate::plan::{Death, DiskFault, Fault, Plan, Target};
use crate::runtime::{NodeId, OUTSIDE, SimRuntime, now, pause, record, resume, set_drift, spawn_on};
use crate::store::StoreWeather;

/// Downtime of a master whose disk is damaged or loses writes. The damage is detected when the master starts again.
const DOWNTIME: Duration = Duration::from_millis(500);
/// How often a `SegmentsLost` fault checks whether the worker has map output to delete.
const SEGMENTS_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How often a `SnapshotCut` fault checks whether the master is storing a snapshot, which takes up to 3 ms.
const SNAPSHOT_POLL_INTERVAL: Duration = Duration::from_micros(500);
/// Timeout of an operator's request to hand over leadership.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(2);

fn ms(time: u32) -> Duration {
    Duration::from_millis(u64::from(time))
}

/// Injects the plan's faults, each at its time. Returns when the last one has begun.
pub(crate) async fn inflict(cluster: &Arc<Cluster>, plan: &Plan) {
    let begun = now();
    for timed in &plan.faults {
        let at = begun + ms(timed.at);
        SimRuntime::sleep(at.saturating_sub(now())).await;
        inject(cluster, timed.fault.clone());
    }
}

/// Begins a fault now. It runs in its own task, because faults may overlap.
pub(crate) fn inject(cluster: &Arc<Cluster>, fault: Fault) {
    let cluster = cluster.clone();
    drop(spawn_on(OUTSIDE, async move { run_fault(&cluster, fault).await }));
}

/// Ends all faults and starts all machines that are down.
pub(crate) fn heal(cluster: &Arc<Cluster>) {
    record("all faults end");
    cluster.points.disarm();
    cluster.is_healed.store(true, Relaxed);
    cluster.network.set_weather(Weather::default());
    cluster.store.set_weather(StoreWeather::default());
    cluster.network.restore_links();

    for machine in &cluster.machines {
        machine.set_scratch_full(false);
        if let Some(disk) = cluster.disk(machine.node) {
            disk.set_faults(calm());
        }
        set_drift(machine.node, 0);
        resume(machine.node);
        cluster.upgrade(machine.node);
        cluster.start(machine.node);
    }
}

/// Injects the faults that are scheduled for the start of `step`, each after its delay.
pub(crate) fn begin_step(cluster: &Arc<Cluster>, step: usize) {
    let mut waiting = lock(&cluster.in_step);
    for (_, after, fault) in waiting.extract_if(.., |(awaited_step, ..)| *awaited_step == step) {
        let cluster = cluster.clone();
        drop(spawn_on(OUTSIDE, async move {
            SimRuntime::sleep(ms(after)).await;
            if !cluster.is_healed.load(Relaxed) {
                record(format!("step {step} began {after} ms ago"));
                run_fault(&cluster, fault).await;
            }
        }));
    }
}

fn name(cluster: &Cluster, node: NodeId) -> String {
    cluster.machine(node).address.clone()
}

/// Runs one fault from its start to its end.
async fn run_fault(cluster: &Arc<Cluster>, fault: Fault) {
    let spans = cluster.causes.begin(fault.causes());
    carry_out(cluster, fault).await;
    cluster.causes.end(spans);
}

async fn carry_out(cluster: &Arc<Cluster>, fault: Fault) {
    match fault {
        Fault::Kill { who, death, down } => {
            let Some(node) = cluster.find(who) else { return };
            record(format!("{} is down for {down} ms ({death:?})", name(cluster, node)));
            cluster.stop(node, death);
            SimRuntime::sleep(ms(down)).await;
            cluster.start(node);
        }
        Fault::KillMasters { death, down } => {
            record(format!("all masters are down for {down} ms ({death:?})"));
            let masters: Vec<NodeId> = cluster.masters().map(|machine| machine.node).collect();
            for node in &masters {
                cluster.stop(*node, death);
            }
            SimRuntime::sleep(ms(down)).await;
            for node in &masters {
                cluster.start(*node);
            }
        }
        Fault::KillRack { odd, down } => {
            record(format!("workers {} lose power for {down} ms", if odd { "w2, w4, ..." } else { "w1, w3, ..." }));
            let first = if odd { 1 } else { 0 };
            let workers: Vec<NodeId> = cluster.workers().skip(first).step_by(2).map(|machine| machine.node).collect();
            for node in &workers {
                cluster.stop(*node, Death::Power);
            }

            SimRuntime::sleep(ms(down)).await;
            for node in &workers {
                cluster.start(*node);
            }
        }
        Fault::Point { point, after } => {
            record(format!("the fault at point '{point}' waits for {after} nodes to pass"));
            cluster.points.arm(&point, after);
        }
        Fault::Pause { who, time } => {
            let Some(node) = cluster.find(who) else { return };
            record(format!("{} is paused for {time} ms", name(cluster, node)));
            pause(node);
            SimRuntime::sleep(ms(time)).await;
            resume(node);
        }
        Fault::Cut { from, to, both, time } => {
            let (Some(from), Some(to)) = (cluster.find(from), cluster.find(to)) else { return };
            let way = if both { " and back" } else { "" };
            record(format!("the link from {} to {}{way} is cut for {time} ms", name(cluster, from), name(cluster, to)));
            cluster.network.set_cut(from, to, true);
            if both {
                cluster.network.set_cut(to, from, true);
            }

            SimRuntime::sleep(ms(time)).await;
            cluster.network.set_cut(from, to, false);
            cluster.network.set_cut(to, from, false);
        }
        Fault::Isolate { who, out, into, time } => {
            let Some(node) = cluster.find(who) else { return };
            record(format!("{} is isolated for {time} ms (outgoing: {out}, incoming: {into})", name(cluster, node)));
            let nodes = cluster.machines.iter().map(|machine| machine.node).chain([OUTSIDE]);
            let others: Vec<NodeId> = nodes.filter(|other| *other != node).collect();
            let set_isolated = |is_cut| {
                for other in &others {
                    if out {
                        cluster.network.set_cut(node, *other, is_cut);
                    }
                    if into {
                        cluster.network.set_cut(*other, node, is_cut);
                    }
                }
            };

            set_isolated(true);
            SimRuntime::sleep(ms(time)).await;
            set_isolated(false);
        }
        Fault::Weather { weather, time } => {
            record(format!("the network changes for {time} ms: {weather:?}"));
            cluster.network.set_weather(weather);
            SimRuntime::sleep(ms(time)).await;
            cluster.network.set_weather(Weather::default());
        }
        Fault::Store { weather, time } => {
            record(format!("the store changes for {time} ms: {weather:?}"));
            cluster.store.set_weather(weather);
            SimRuntime::sleep(ms(time)).await;
            cluster.store.set_weather(StoreWeather::default());
        }
        Fault::Drift { who, millionths } => {
            let Some(node) = cluster.find(who) else { return };
            record(format!("the clock of {} drifts by {millionths} ppm", name(cluster, node)));
            set_drift(node, millionths);
        }
        Fault::WallStep { who, by } => {
            let Some(node) = cluster.find(who) else { return };
            record(format!("the wall clock of {} jumps by {by} ms", name(cluster, node)));
            cluster.machine(node).step_wall(i64::from(by));
        }
        Fault::Disk { master, fault, time } => disk(cluster, master, fault, ms(time)).await,
        Fault::Wipe { who, down } => wipe(cluster, who, down).await,
        Fault::SnapshotCut { master, time } => {
            let Some(node) = cluster.find(Target::M(master)) else { return };
            let until = now() + ms(time);
            while !cluster.disk(node).is_some_and(|disk| disk.is_sealing()) {
                if now() >= until {
                    return;
                }
                SimRuntime::sleep(SNAPSHOT_POLL_INTERVAL).await;
            }

            sometimes("a master loses power while it stores a snapshot");
            record(format!("{} loses power while it stores a snapshot", name(cluster, node)));
            cluster.stop(node, Death::Power);
            SimRuntime::sleep(DOWNTIME).await;
            cluster.start(node);
        }
        Fault::ScratchFull { worker, time } => {
            let Some(node) = cluster.find(Target::W(worker)) else { return };
            record(format!("the scratch of {} is full for {time} ms", name(cluster, node)));
            sometimes("a worker's disk is full");
            cluster.machine(node).set_scratch_full(true);
            SimRuntime::sleep(ms(time)).await;
            cluster.machine(node).set_scratch_full(false);
        }
        Fault::SegmentsLost { worker, rots, time } => {
            let Some(node) = cluster.find(Target::W(worker)) else { return };
            let until = now() + ms(time);
            loop {
                let is_lost = cluster.lose_segments(node, rots.map(u64::from));
                if is_lost || now() >= until {
                    break;
                }
                SimRuntime::sleep(SEGMENTS_POLL_INTERVAL).await;
            }
        }
        Fault::Upgrade { who } => {
            if let Some(node) = cluster.find(who) {
                cluster.upgrade(node);
            }
        }
        Fault::InStep { step, after, fault } => lock(&cluster.in_step).push((step, after, *fault)),
        Fault::Transfer => {
            let Some(leader) = cluster.leader() else { return };
            record(format!("{} is asked to transfer its leadership", name(cluster, leader)));
            let answer = cluster.network.ask(leader, HANDOVER_TIMEOUT, |master| async move {
                let Some(heir) = master.log().best_successor() else { return Ok(()) };
                let done = master.log().transfer_leadership(heir.id, HANDOVER_TIMEOUT).await;
                if done.is_ok() {
                    sometimes("leadership is transferred");
                }
                done
            });
            let _ = answer.await;
        }
        Fault::Drain { worker, outage } => {
            let Some(node) = cluster.find(Target::W(worker)) else { return };
            cluster.drain(node);
            if outage > 0 {
                record(format!("all calls of the store fail for {outage} ms"));
                cluster.store.set_weather(StoreWeather { failed: 1_000, ..StoreWeather::default() });
                SimRuntime::sleep(ms(outage)).await;
                cluster.store.set_weather(StoreWeather::default());
            }
        }
    }
}

/// Injects a disk fault at a master. Faults that may lose data hit one master at a time, because the cluster survives
/// the loss of only one.
async fn disk(cluster: &Arc<Cluster>, master: u8, fault: DiskFault, time: Duration) {
    let Some(node) = cluster.find(Target::M(master)) else { return };
    let Some(disk) = cluster.disk(node) else { return };
    let loses_data = matches!(fault, DiskFault::Rot | DiskFault::RolledBack(_) | DiskFault::Misdirected);
    if loses_data && !cluster.may_lose_data(node) {
        return;
    }

    record(format!("the disk of {} has a fault for {time:?}: {fault:?}", name(cluster, node)));
    if fault.is_fatal() {
        cluster.causes.allow_exit(node);
    }

    let faulty = match fault {
        DiskFault::Full => {
            sometimes("a master's disk is full");
            Faults { capacity_bytes: Some(0), ..calm() }
        }
        DiskFault::Broken => Faults { sync_error: Some(std::io::ErrorKind::Other), ..calm() },
        DiskFault::Slow(up_to) => Faults { sync_max: ms(u32::from(up_to)), ..calm() },
        DiskFault::Rot | DiskFault::RolledBack(_) | DiskFault::Misdirected => {
            cluster.begin_data_loss(node);
            cluster.stop(node, Death::Process);
            match fault {
                DiskFault::RolledBack(barriers) => disk.roll_back(usize::from(barriers)),
                DiskFault::Misdirected => drop(disk.misdirect()),
                _ => drop(disk.rot()),
            }

            SimRuntime::sleep(DOWNTIME).await;
            cluster.start(node);
            cluster.await_recovery(node).await;
            cluster.end_data_loss(node);
            return;
        }
    };

    disk.set_faults(faulty);
    SimRuntime::sleep(time).await;
    disk.set_faults(calm());
}

async fn wipe(cluster: &Arc<Cluster>, who: Target, down: u32) {
    let Some(node) = cluster.find(who) else { return };
    if cluster.disk(node).is_none() {
        record(format!("{} loses its disk", name(cluster, node)));
        cluster.stop(node, Death::Power);
        cluster.machine(node).wipe_scratch();
        SimRuntime::sleep(ms(down)).await;
        return cluster.start(node);
    }

    if !cluster.may_lose_data(node) {
        return;
    }

    cluster.begin_data_loss(node);
    record(format!("{} loses its disk", name(cluster, node)));
    cluster.stop(node, Death::Power);
    SimRuntime::sleep(ms(down)).await;

    // `heal` may have restarted the master meanwhile.
    cluster.stop(node, Death::Power);
    cluster.clone().replace(node).await;
    cluster.end_data_loss(node);
}
