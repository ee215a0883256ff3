//! Masters and workers as simulated machines: starts, kills, pauses and replaces their processes.
//!
//! The processes run the production code of the engine and of raft. This module plays the machines and the operator: it
//! restarts processes that ended, and if a master rejects its folder, it replaces the folder and the raft member.

mod machine;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use gristmill_cluster::auth::password::Cost;
use gristmill_cluster::control::master::Config;
use gristmill_cluster::control::rights::Principal;
use gristmill_cluster::node::env::Apps;
use gristmill_cluster::node::master::{Accounts, MasterNode, Options};
use gristmill_cluster::node::worker::{self, Worker};
use gristmill_cluster::store::Publish;
use gristmill_engine::sync::lock;
use gristmill_engine::{apps, scratch};
use gristmill_proto::internal::v1 as wire;
use gristmill_proto::v1 as api;
use gristmill_raft::model::Disk;
use gristmill_raft::net::Peer;
use gristmill_raft::node::Disks;
use openraft_rt::AsyncRuntime as _;

use crate::marks::sometimes;
use crate::net::{Network, Offer, Weather};
use crate::observation::Observation;
use crate::plan::{Death, Plan, Target};
use crate::points::{
    ENTRIES_TAKEN, NUMBERING, PIECE_SENT, Points, SEGMENTS_DAMAGED, SEGMENTS_GONE, SUBMITTING, VOTE_GRANTED,
};
use crate::runtime::{NodeId, OUTSIDE, SimRuntime, in_node, is_alive, kill, now, record, revive, spawn_on};
use crate::store::{Change, SharedStore, StoreWeather};
use crate::world::{Inner, World};
use crate::{count_without, run_ids};
use machine::Kind;

pub(crate) use machine::{Machine, calm};

pub(crate) const CLUSTER: u64 = 0x6715_7311;
/// Initial password of the first user.
pub(crate) const FIRST_PASSWORD: &str = "the first password";
/// Part of the error message of a master whose folder lacks data that it had acknowledged.
const FORGOT: &str = "with it again: move the folder away";
/// Timeout of an operator's request to a master.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval at which the operator checks processes and members.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long a leader is partitioned while it accepts a job: long enough for a new election, short enough that the
/// client still waits.
const CUT_OFF: Duration = Duration::from_millis(1_500);
/// Maximum number of empty log entries written to give a job a chosen number, which is the index of its log entry.
const MAX_EMPTY_ENTRIES: u64 = 1_000;
/// Number of empty entries written concurrently.
const MAX_CONCURRENT: u64 = 50;
/// Delay before the operator restarts a process that ended by itself.
const RESTART: Duration = Duration::from_millis(300);

/// All machines of a simulated cluster, their network and their store.
pub(crate) struct Cluster {
    seed: u64,
    slots: u32,
    speed: u32,
    age: u16,
    piece: usize,
    pub(crate) network: Network,
    pub(crate) store: SharedStore,
    pub(crate) points: Points,
    pub(crate) machines: Vec<Machine>,
    apps: Arc<Apps>,
    /// Masters that may have lost data, with the number of disk faults in progress. No other master may lose data at
    /// the same time.
    forgetful: Mutex<BTreeMap<NodeId, u32>>,
    /// Errors of masters that rejected their folder although no fault had damaged it.
    pub(crate) surprises: Mutex<Vec<String>>,
    restarts: AtomicU32,
}

fn leader_config() -> Config {
    let ms = Duration::from_millis;
    // Leases take only seconds, so that some expire within a short run. Reducers start early enough to overlap maps in
    // small clusters.
    let (lease, poll_wait, tick, retry, sweep) = (ms(2_000), ms(600), ms(100), ms(200), ms(10_000));
    Config { lease, poll_wait, tick, retry, sweep, early_percent: 60, ..Config::default() }
}

/// Uses cheap password hashes to save CPU time. The simulator does not test resistance to guessing.
fn accounts() -> Accounts {
    let cost = Cost { memory_kib: 8, passes: 1 };
    Accounts { cost, first: true, password: Some(FIRST_PASSWORD.to_string().into()), reset: None }
}

fn log_options() -> gristmill_raft::Options {
    let ms = Duration::from_millis;
    let (heartbeat, election_min, election_max) = (ms(50), ms(200), ms(400));
    let options = gristmill_raft::Options::new(CLUSTER);
    // Small limits, so that each run takes snapshots and purges its log.
    gristmill_raft::Options {
        heartbeat,
        election_min,
        election_max,
        snapshot_bytes: 4 << 10,
        kept_entries: 10,
        ..options
    }
}

impl Cluster {
    /// Creates machines without processes. `changed` is called for each attempted change of the store, with whether it
    /// happened.
    pub(crate) fn new(seed: u64, plan: &Plan, changed: impl Fn(&Change, bool) + Send + Sync + 'static) -> Arc<Self> {
        let network = Network::new(seed, Weather::default());
        let publish = if plan.copies { Publish::Copy } else { Publish::Rename };
        let masters = (0..u32::from(plan.masters)).map(|n| Machine::master(seed, n));
        let machines: Vec<Machine> = masters.chain((0..u32::from(plan.workers.max(1))).map(Machine::worker)).collect();
        machines.iter().for_each(|machine| network.place(&machine.address, machine.node));
        let points = Points::default();
        Arc::new(Self {
            seed,
            slots: u32::from(plan.slots.max(1)),
            speed: plan.speed.max(1),
            age: plan.age,
            piece: plan.piece.max(1) as usize,
            network,
            store: SharedStore::new(publish, StoreWeather::default(), points.clone(), changed),
            points,
            machines,
            apps: Arc::new(Apps::new(
                apps::all().into_iter().chain([run_ids::entry(), count_without::entry(), crate::word_chain::entry()]),
                "simulated",
            )),
            forgetful: Mutex::default(),
            surprises: Mutex::default(),
            restarts: AtomicU32::new(0),
        })
    }

    pub(crate) fn masters(&self) -> impl Iterator<Item = &Machine> {
        self.machines.iter().filter(|machine| matches!(machine.kind, Kind::Master { .. }))
    }

    pub(crate) fn workers(&self) -> impl Iterator<Item = &Machine> {
        self.machines.iter().filter(|machine| matches!(machine.kind, Kind::Worker { .. }))
    }

    pub(crate) fn machine(&self, node: NodeId) -> &Machine {
        self.machines.iter().find(|machine| machine.node == node).expect("a node of this cluster")
    }

    /// The node that a plan refers to. `None` if there is no leader.
    pub(crate) fn find(&self, who: Target) -> Option<NodeId> {
        let (masters, workers) = (self.masters().count(), self.workers().count());
        match who {
            Target::M(n) => self.masters().nth(usize::from(n) % masters).map(|m| m.node),
            Target::W(n) => self.workers().nth(usize::from(n) % workers).map(|m| m.node),
            Target::Leader => self.leader(),
        }
    }

    /// The master that considers itself the leader.
    pub(crate) fn leader(&self) -> Option<NodeId> {
        self.masters().map(|m| m.node).find(|node| self.handle(*node).is_some_and(|m| m.log().leadership().here))
    }

    /// The handle of a master's process.
    pub(crate) fn handle(&self, node: NodeId) -> Option<MasterNode<World>> {
        match self.network.offer_of(node) {
            Some(Offer::Master(master)) if is_alive(node) => Some(master),
            _ => None,
        }
    }

    fn world(&self, machine: &Machine) -> World {
        let scratch: Arc<dyn scratch::Scratch> = match &machine.kind {
            Kind::Worker { scratch, .. } => Arc::new(scratch.clone()),
            Kind::Master { .. } => Arc::new(scratch::Memory::default()),
        };
        World(Arc::new(Inner {
            node: machine.node,
            network: self.network.clone(),
            store: self.store.seen_by(self.seed, machine.node),
            scratch,
            apps: self.apps.clone(),
            speed: self.speed,
            piece: self.piece,
            points: self.points.clone(),
            wall_offset_ms: machine.wall_offset_ms.clone(),
            intact: machine.intact.clone(),
        }))
    }

    /// Starts the machine's process, unless it is running already.
    pub(crate) fn start(self: &Arc<Self>, node: NodeId) {
        if is_alive(node) {
            return;
        }
        let machine = self.machine(node);
        machine.is_wanted.store(true, Relaxed);
        revive(node);
        let (cluster, world) = (self.clone(), self.world(machine));
        drop(spawn_on(node, async move {
            let machine = cluster.machine(node);
            match &machine.kind {
                Kind::Master { .. } => cluster.run_master(machine, world).await,
                Kind::Worker { handle, .. } => {
                    let worker = Worker::new(world, cluster.worker_options(machine));
                    *lock(handle) = Some(worker.clone());
                    cluster.network.offer(node, Offer::Worker(worker.clone()));
                    worker.run().await;
                    record("has exited");
                }
            }
            cluster.end(node, Death::Process);
        }));
    }

    fn worker_options(&self, machine: &Machine) -> worker::Options {
        worker::Options {
            name: machine.address.clone(),
            address: machine.address.clone(),
            slots: self.slots,
            masters: self.masters().map(|master| master.address.clone()).collect(),
            task_memory: 16 << 20,
            uid: String::new(),
            capabilities: Vec::new(),
            input_cache: 1 << 20,
            folder: u64::from(machine.node.0),
            master_timeout: worker::MASTER_TIMEOUT,
        }
    }

    async fn run_master(&self, machine: &Machine, world: World) {
        let Kind::Master { disk, member, refused, .. } = &machine.kind else { return };
        let (kv, files) = disk.boot();
        let options = Options { log: log_options(), leader: leader_config(), accounts: accounts(), pods: None };
        let network = self.network.clone();
        match MasterNode::start(world, options, Disks { kv, files }, |_| network).await {
            Ok(master) => {
                let id = master.log().identity().node;
                self.network.observe(|| Observation::Start(id, master.log().holds()));
                *lock(member) = Some(id);
                self.network.offer(machine.node, Offer::Master(master.clone()));
                let why = master.run().await;
                record(format!("has exited: {why}"));
            }
            Err(e) => {
                let causes = std::iter::successors(std::error::Error::source(&e), |cause| cause.source());
                let e = causes.fold(e.to_string(), |text, cause| format!("{text}: {cause}"));
                record(format!("cannot start: {e}"));
                // Other errors may be temporary: the operator restarts the process.
                if e.contains(FORGOT) {
                    sometimes("a master rejects its folder");
                    *lock(refused) = Some(e.clone());
                    if !lock(&self.forgetful).contains_key(&machine.node) {
                        lock(&self.surprises).push(format!("{}: {e}", machine.address));
                    }
                }
            }
        }
    }

    /// Kills the process of a node. Does not return if it is called by a task of that node.
    pub(crate) fn end(&self, node: NodeId, death: Death) {
        self.machine(node).intact.store(0, Relaxed);
        if let Kind::Master { disk, .. } = &self.machine(node).kind {
            match death {
                Death::Process => disk.kill(),
                Death::Power => disk.crash(),
            }
        }
        // Drop the handle in the node's context, so that tasks spawned by destructors die with the node.
        let offer = self.network.withdraw(node);
        in_node(node, || drop(offer));
        kill(node);
    }

    /// Called when a master has answered a vote or an append request. The plan may cut its power here.
    pub(crate) fn has_promised(self: &Arc<Self>, node: NodeId, is_vote: bool) {
        if !self.points.reached(if is_vote { VOTE_GRANTED } else { ENTRIES_TAKEN }) {
            return;
        }
        match is_vote {
            true => sometimes("a master that voted loses power"),
            false => sometimes("a master that accepted entries loses power"),
        }
        let cluster = self.clone();
        drop(spawn_on(OUTSIDE, async move {
            record(format!("{} loses power right after an answer", cluster.machine(node).address));
            cluster.end(node, Death::Power);
        }));
    }

    /// Called when a reducer requests segments from a worker. The plan may delete or damage them here.
    pub(crate) fn is_asked_for_segments(&self, worker: NodeId) {
        if self.points.reached(SEGMENTS_GONE) {
            self.lose_segments(worker, None);
        }
        if self.points.reached(SEGMENTS_DAMAGED) {
            self.lose_segments(worker, Some(now().as_micros() as u64));
        }
    }

    /// Deletes the output of finished maps on a worker, or flips a bit in each file. Returns whether there was any.
    pub(crate) fn lose_segments(&self, worker: NodeId, damages: Option<u64>) -> bool {
        let machine = self.machine(worker);
        let is_lost = machine.lose_segments(damages);
        if is_lost {
            sometimes("a worker loses map output");
            let how = if damages.is_some() { "damaged" } else { "deleted" };
            record(format!("the map output on {} is {how}", machine.address));
        }
        is_lost
    }

    /// Called when a worker has sent a piece of a segment. The plan may kill its process here.
    pub(crate) fn has_sent_piece(self: &Arc<Self>, worker: NodeId) {
        if !self.points.reached(PIECE_SENT) {
            return;
        }
        sometimes("a worker dies while it sends a segment");
        let cluster = self.clone();
        drop(spawn_on(OUTSIDE, async move {
            record(format!("{} dies while it sends a segment", cluster.machine(worker).address));
            cluster.end(worker, Death::Process);
        }));
    }

    /// Called when a user submits a job. The plan may partition the leader from the other masters once `after` has
    /// passed.
    pub(crate) fn submitting(self: &Arc<Self>, after: Duration) {
        if !self.points.reached(SUBMITTING) {
            return;
        }
        let cluster = self.clone();
        drop(spawn_on(OUTSIDE, async move {
            SimRuntime::sleep(after).await;
            let Some(leader) = cluster.leader() else { return };
            sometimes("a leader is cut off while it accepts a job");
            record(format!("{} is cut off from the other masters", cluster.machine(leader).address));
            let cut = |is_cut| {
                for other in cluster.masters().filter(|other| other.node != leader) {
                    cluster.network.cut(leader, other.node, is_cut);
                    cluster.network.cut(other.node, leader, is_cut);
                }
            };
            cut(true);
            SimRuntime::sleep(CUT_OFF).await;
            cut(false);
        }));
    }

    /// Called before each submission. The plan may ask for a job number that starts with that of a running job, such as
    /// 213 and 21, to find code that matches jobs by prefix. This then fills the log until the next index is that number.
    pub(crate) async fn numbering(&self) {
        if !self.points.reached(NUMBERING) {
            return;
        }
        let Some(leader) = self.leader() else { return };
        let listed = self.network.ask(leader, CALL_TIMEOUT, |master| async move {
            let open =
                api::ListJobsRequest { states: (1..api::JobState::Completed as i32).collect(), ..Default::default() };
            master.jobs(&Principal::system(), &open).await
        });
        let Some(Ok(listed)) = listed.await else { return };
        let last = || self.handle(leader)?.log().metrics().last;
        let number = |job: api::JobStatus| job.id.rsplit_once('-')?.1.parse::<u64>().ok();
        let wanted = listed.jobs.into_iter().filter_map(number).map(|number| number * 10);
        let Some(wanted) =
            wanted.filter(|from| last().is_some_and(|last| (last..last + MAX_EMPTY_ENTRIES).contains(from))).min()
        else {
            return;
        };
        sometimes("a job's number starts with that of another job");
        for _ in 0..MAX_EMPTY_ENTRIES {
            let Some(missing) = last().and_then(|last| wanted.checked_sub(last + 1)).filter(|missing| *missing > 0)
            else {
                break;
            };
            join_all((0..missing.min(MAX_CONCURRENT)).map(|_| self.write_nothing())).await;
        }
    }

    /// Like [`Cluster::end`], but the operator does not restart the process before [`Cluster::start`].
    pub(crate) fn stop(&self, node: NodeId, death: Death) {
        self.machine(node).is_wanted.store(false, Relaxed);
        if is_alive(node) {
            self.end(node, death);
        }
    }

    /// Restarts processes that ended by themselves and replaces rejected folders. Never returns.
    pub(crate) async fn operate(self: Arc<Self>) {
        loop {
            SimRuntime::sleep(POLL_INTERVAL).await;
            for machine in &self.machines {
                if is_alive(machine.node) || !machine.is_wanted.load(Relaxed) {
                    continue;
                }
                let refused = match &machine.kind {
                    Kind::Master { refused, .. } => lock(refused).take(),
                    Kind::Worker { .. } => None,
                };
                machine.is_wanted.store(false, Relaxed);
                let cluster = self.clone();
                let node = machine.node;
                self.restarts.fetch_add(1, Relaxed);
                drop(spawn_on(OUTSIDE, async move {
                    SimRuntime::sleep(RESTART).await;
                    match refused {
                        // Another task may have restarted the master in the meantime.
                        Some(_) if !is_alive(node) => cluster.replace(node).await,
                        _ => cluster.start(node),
                    }
                }));
            }
        }
    }

    /// Restarts a master with an empty folder and a new member id, as the manual tells operators to do. The old member
    /// is removed first, because a dead member still counts towards the quorum.
    pub(crate) async fn replace(self: Arc<Self>, node: NodeId) {
        let machine = self.machine(node);
        let Kind::Master { disk, member, gone, refused } = &machine.kind else { return self.start(node) };
        let is_first = {
            let mut gone = lock(gone);
            gone.extend(lock(member).take());
            !machine.is_replaced.swap(true, Relaxed)
        };
        if is_first {
            self.forgetting(node);
        }
        disk.wipe();
        // The error was about the old folder.
        lock(refused).take();
        record(format!("{} gets an empty folder", machine.address));
        self.start(node);
        if !is_first {
            // The call in progress adds this member too.
            return;
        }
        // Retry until a leader accepts the change. Members of folders that were replaced in the meantime are removed
        // too.
        loop {
            SimRuntime::sleep(POLL_INTERVAL * 4).await;
            let (Some(new), Some(leader)) = (*lock(member), self.leader()) else { continue };
            let old = lock(gone).clone();
            let peer = Peer { id: new, address: machine.address.clone() };
            let removed = old.clone();
            let answer = self.network.ask(leader, Duration::from_secs(20), move |master| {
                let (old, peer) = (old.clone(), peer.clone());
                async move {
                    for old in old {
                        master.log().remove_member(old).await?;
                    }
                    master.log().add_member(&peer).await
                }
            });
            match answer.await {
                Some(Ok(())) => {
                    lock(gone).retain(|id| !removed.contains(id));
                    if *lock(member) == Some(new) {
                        break;
                    }
                }
                Some(Err(e)) => record(format!("{} cannot be added as a member yet: {e}", machine.address)),
                None => {}
            }
        }
        machine.is_replaced.store(false, Relaxed);
        sometimes("a master's folder is replaced");
        record(format!("{} is a member again", machine.address));
        self.forgot_nothing(node);
    }

    /// Starts all machines and initializes the cluster.
    pub(crate) async fn begin(self: &Arc<Self>) {
        self.machines.iter().for_each(|machine| self.start(machine.node));
        let members: Vec<Peer> = loop {
            let peer = |machine: &Machine| match &machine.kind {
                Kind::Master { member, .. } => Some(Peer { id: (*lock(member))?, address: machine.address.clone() }),
                Kind::Worker { .. } => None,
            };
            let known: Vec<Peer> = self.masters().filter_map(peer).collect();
            if known.len() == self.masters().count() {
                break known;
            }
            SimRuntime::sleep(POLL_INTERVAL).await;
        };
        let first = self.machines[0].node;
        let made = self.network.ask(first, CALL_TIMEOUT, move |master| {
            let members = members.clone();
            async move { master.log().initialize(&members).await }
        });
        made.await.expect("the network has no faults yet").expect("the masters have no cluster yet");
        loop {
            SimRuntime::sleep(POLL_INTERVAL).await;
            let Some(leader) = self.leader() else { continue };
            if let Some(Ok(())) =
                self.network.ask(leader, CALL_TIMEOUT, |master| async move { master.init(CLUSTER).await }).await
            {
                break;
            }
        }
        self.grow_old().await;
        drop(spawn_on(OUTSIDE, self.clone().operate()));
        record(format!("the cluster is ready after {:?}", now()));
    }

    /// Appends `age` audit entries that change nothing, so that the run begins with a used log.
    async fn grow_old(&self) {
        for _ in 0..self.age {
            self.write_nothing().await;
        }
    }

    async fn write_nothing(&self) {
        let Some(leader) = self.leader() else { return };
        let nothing = |master: MasterNode<World>| async move { master.note_audit(wire::NoteAudit::default()).await };
        self.network.ask(leader, CALL_TIMEOUT, nothing).await;
    }

    /// Whether a master may lose data: one master at a time, and only if there are at least three.
    pub(crate) fn may_forget(&self, node: NodeId) -> bool {
        let forgetful = lock(&self.forgetful);
        self.masters().count() > 2 && forgetful.keys().all(|other| *other == node)
    }

    /// Records one more fault that may make this master lose data.
    pub(crate) fn forgetting(&self, node: NodeId) {
        *lock(&self.forgetful).entry(node).or_default() += 1;
    }

    /// Records the end of such a fault.
    pub(crate) fn forgot_nothing(&self, node: NodeId) {
        let mut forgetful = lock(&self.forgetful);
        let left = forgetful.get(&node).map_or(0, |reasons| reasons - 1);
        match left {
            0 => forgetful.remove(&node),
            _ => forgetful.insert(node, left),
        };
    }

    /// Waits until a master is a voter and has applied everything that was committed when the wait began.
    pub(crate) async fn remembers(&self, node: NodeId) {
        let committed = loop {
            SimRuntime::sleep(POLL_INTERVAL).await;
            let leader =
                self.leader().and_then(|leader| self.handle(leader)).filter(|leader| leader.log().has_quorum());
            if let Some(leader) = leader {
                break leader.log().metrics().committed;
            }
        };
        loop {
            SimRuntime::sleep(POLL_INTERVAL).await;
            let Some(master) = self.handle(node) else { continue };
            let (metrics, id) = (master.log().metrics(), master.log().identity().node);
            if metrics.applied >= committed && metrics.voters.iter().any(|voter| voter.id == id) {
                break;
            }
        }
    }

    pub(crate) fn disk(&self, node: NodeId) -> Option<&Disk<SimRuntime>> {
        match &self.machine(node).kind {
            Kind::Master { disk, .. } => Some(disk),
            Kind::Worker { .. } => None,
        }
    }

    pub(crate) fn worker(&self, node: NodeId) -> Option<Worker<World>> {
        match &self.machine(node).kind {
            Kind::Worker { handle, .. } => lock(handle).clone(),
            Kind::Master { .. } => None,
        }
    }

    /// Number of processes restarted after they ended by themselves.
    pub(crate) fn restarts(&self) -> u32 {
        self.restarts.load(Relaxed)
    }
}
