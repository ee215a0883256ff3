//! Masters and workers as simulated machines: starts, kills, pauses and replaces their processes.
//!
//! The processes run the production code of the engine and of raft. This module simulates the machines and their
//! operator. The operator restarts processes that exit. If a master rejects its data folder, the operator gives it an
//! empty folder and replaces its raft member.

mod disk;
mod machine;
mod pods;
mod points;
mod scratch;
pub(crate) mod settings;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use gristmill_cluster::control::limits::{LEVEL, PREVIOUS_LEVEL};
use gristmill_cluster::node::env::Apps;
use gristmill_cluster::node::master::MasterNode;
use gristmill_cluster::node::worker::{self, Worker};
use gristmill_cluster::store::Publish;
use gristmill_engine::scratch::{Memory, Scratch};
use gristmill_engine::sync::lock;
use gristmill_proto::internal::v1 as wire;
use gristmill_raft::model::Disk;
use gristmill_raft::net::Peer;
use gristmill_raft::node::Disks;
use openraft_rt::AsyncRuntime as _;

use crate::apps::calls;
use crate::causes::{Cause, Causes};
use crate::marks::{sometimes, uses};
use crate::moments::Moments;
use crate::net::{Network, Process, Weather};
use crate::observation::Observation;
use crate::plan::{Death, Fault, Plan, Target};
use crate::points::Points;
use crate::runtime::{NodeId, OUTSIDE, SimRuntime, in_node, is_alive, kill, now, record, revive, spawn_on};
use crate::store::{Change, SharedStore, StoreWeather};
use crate::workload::Workload;
use crate::world::{Inner, World};
use machine::{FIRST_WORKER, Kind};
use pods::Kubernetes;
use scratch::Watched;

pub(crate) use disk::Numbered;
pub(crate) use machine::{Machine, calm};
pub(crate) use pods::{POOL, REASONS};

pub(crate) const CLUSTER: u64 = 0x6715_7311;
/// A worker capability that jobs can require. Every second worker has it or, if workers are pods, the second pool.
pub(crate) const LARGE: &str = "large";
/// Initial password of the first user.
pub(crate) const FIRST_PASSWORD: &str = "the first password";
/// Substrings of the errors of a master whose folder has lost acknowledged data or its identity.
const DATA_LOSS_ERRORS: [&str; 2] = ["with it again: move the folder away", "'identity' is damaged"];
/// Timeout of an operator's request to a master.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval at which the operator checks processes and members.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Delay before the operator restarts a process that ended by itself.
const RESTART: Duration = Duration::from_millis(300);

/// All machines of a simulated cluster, their network and their store.
pub(crate) struct Cluster {
    seed: u64,
    pub(crate) slots: u32,
    /// Concurrent tasks per user; 0: unlimited.
    pub(crate) cores: u32,
    speed: u32,
    age: u16,
    piece: usize,
    pub(crate) network: Network,
    pub(crate) store: SharedStore,
    pub(crate) points: Points,
    pub(crate) moments: Moments,
    pub(crate) causes: Causes,
    /// Whether the service is down that a step of the app `random-steps` may call.
    pub(crate) is_service_down: AtomicBool,
    /// The names of the steps of each app that has steps.
    pub(crate) step_names: BTreeMap<String, Vec<String>>,
    /// When the cluster was initialized.
    ready: Mutex<Duration>,
    pub(crate) machines: Vec<Machine>,
    old_apps: ReleaseApps,
    new_apps: ReleaseApps,
    /// The feature level with which the cluster began.
    pub(crate) first_level: u32,
    /// The simulated Kubernetes, in runs whose workers are pods.
    pub(crate) kubernetes: Option<Arc<Kubernetes>>,
    /// Faults to inject when a step begins: the step's number, the delay in milliseconds, and the fault.
    pub(crate) in_step: Mutex<Vec<(usize, u32, Fault)>>,
    /// Set once all faults have been healed. Faults that are still waiting for their delay are then dropped.
    pub(crate) is_healed: AtomicBool,
    /// Masters that may have lost data and have not recovered yet, each with its number of ongoing disk faults. While
    /// one is listed, no other master may lose data.
    losing_data: Mutex<BTreeMap<NodeId, u32>>,
    /// Errors of masters that rejected their folder although no fault had damaged it.
    pub(crate) unexplained_rejections: Mutex<Vec<String>>,
    restarts: AtomicU32,
}

/// The apps of one release.
struct ReleaseApps {
    with_programs: Arc<Apps>,
    /// Lacks the `python` app.
    without_programs: Arc<Apps>,
}

impl ReleaseApps {
    fn new(workload: &Workload, build: &'static str) -> Self {
        let entries = || workload.tests().map(|test| test.entry.clone());
        let without_programs = Apps::new(entries().filter(|entry| entry.name() != calls::NAME), build);
        let with_programs = Apps::new(entries(), build);
        Self {
            without_programs: Arc::new(without_programs.with_secrets(settings::secrets())),
            with_programs: Arc::new(with_programs.with_secrets(settings::secrets())),
        }
    }
}

thread_local!(static CURRENT: RefCell<Weak<Cluster>> = RefCell::default());

impl Cluster {
    /// Creates the machines, but starts no processes. `changed` is called for each attempted change of the store, with
    /// a flag that says whether it succeeded.
    pub(crate) fn new(
        seed: u64,
        plan: &Plan,
        workload: &Workload,
        changed: impl Fn(&Change, bool) + Send + Sync + 'static,
    ) -> Arc<Self> {
        let chunk_bytes = 4 * plan.piece.max(1) as usize;
        let network = Network::new(seed, Weather::default(), chunk_bytes);
        let publish = if plan.copies { Publish::Copy } else { Publish::Rename };
        let masters = (0..u32::from(plan.masters)).map(|n| Machine::master(seed, n));
        let causes = Causes::default();
        let points = Points::new(causes.clone());
        let kubernetes = if plan.pool {
            let is_varied = !workload.is_calm;
            Some(Arc::new(Kubernetes::new(seed, plan, is_varied, points.clone())))
        } else {
            None
        };
        let workers = match &kubernetes {
            Some(kubernetes) => kubernetes.machines(),
            None => workload.workers.unwrap_or(plan.workers.max(1).into()),
        };

        let machines: Vec<Machine> = masters.chain((0..workers).map(Machine::worker)).collect();
        for machine in &machines {
            network.place(&machine.address, machine.node);
            machine.is_old.store(plan.is_old, Relaxed);
        }

        if plan.pool {
            causes.add(Cause::Pool);
            for worker in &machines[usize::from(plan.masters)..] {
                causes.allow_exit(worker.node);
            }
        }

        let cluster = Arc::new(Self {
            seed,
            slots: u32::from(plan.slots.max(1)),
            cores: plan.cores.into(),
            speed: plan.speed.max(1),
            age: plan.age,
            piece: plan.piece.max(1) as usize,
            network,
            store: SharedStore::new(publish, StoreWeather::default(), points.clone(), changed),
            points,
            moments: workload.story.as_ref().map(|story| story.moments.clone()).unwrap_or_default(),
            causes,
            is_service_down: AtomicBool::new(false),
            step_names: workload.step_names(),
            ready: Duration::MAX.into(),
            machines,
            old_apps: ReleaseApps::new(workload, "old"),
            new_apps: ReleaseApps::new(workload, "new"),
            first_level: if plan.is_old { PREVIOUS_LEVEL } else { LEVEL },
            kubernetes,
            in_step: Mutex::default(),
            is_healed: AtomicBool::new(false),
            losing_data: Mutex::default(),
            unexplained_rejections: Mutex::default(),
            restarts: AtomicU32::new(0),
        });

        CURRENT.set(Arc::downgrade(&cluster));
        cluster
    }

    /// The cluster that this thread simulates. Test apps have no other way to reach it.
    pub(crate) fn current() -> Option<Arc<Self>> {
        CURRENT.with_borrow(Weak::upgrade)
    }

    pub(crate) fn masters(&self) -> impl Iterator<Item = &Machine> {
        self.machines.iter().take_while(|machine| matches!(machine.kind, Kind::Master { .. }))
    }

    pub(crate) fn workers(&self) -> impl Iterator<Item = &Machine> {
        self.machines.iter().filter(|machine| matches!(machine.kind, Kind::Worker { .. }))
    }

    pub(crate) fn machine(&self, node: NodeId) -> &Machine {
        let index = self.machines.binary_search_by_key(&node, |machine| machine.node).expect("a node of this cluster");
        &self.machines[index]
    }

    /// Resolves the target of a fault to a node. Returns `None` if the target is the leader and there is none.
    pub(crate) fn find(&self, who: Target) -> Option<NodeId> {
        let masters = self.masters().count();
        let workers = self.workers().count();
        match who {
            Target::M(n) => self.masters().nth(usize::from(n) % masters).map(|master| master.node),
            Target::W(n) => self.workers().nth(usize::from(n) % workers).map(|worker| worker.node),
            Target::Leader => self.leader(),
        }
    }

    /// How a plan's faults refer to this node.
    pub(crate) fn target_of(&self, node: NodeId) -> Target {
        match node.0.checked_sub(FIRST_WORKER) {
            Some(worker) => Target::W(worker as u8),
            None => Target::M(node.0 as u8 - 1),
        }
    }

    /// Whether this node is a worker whose tasks another can run. Only the first lacks a capability of the second.
    pub(crate) fn can_do_without(&self, node: NodeId) -> bool {
        node == NodeId(FIRST_WORKER) && self.workers().count() > 1
    }

    pub(crate) fn name_of(&self, node: NodeId) -> &str {
        if node == OUTSIDE { "a user" } else { &self.machine(node).address }
    }

    /// The master that considers itself the leader.
    pub(crate) fn leader(&self) -> Option<NodeId> {
        let leads = |node: &NodeId| self.handle(*node).is_some_and(|master| master.log().leadership().here);
        self.masters().map(|machine| machine.node).find(leads)
    }

    /// The handle of a master's process.
    pub(crate) fn handle(&self, node: NodeId) -> Option<MasterNode<World>> {
        match self.network.process_of(node) {
            Some(Process::Master(master)) if is_alive(node) => Some(master),
            _ => None,
        }
    }

    pub(crate) fn ready(&self) -> Duration {
        *lock(&self.ready)
    }

    /// The capabilities of a worker. Without pools, the fourth worker is reserved for jobs that require a capability.
    pub(crate) fn capabilities(&self, node: NodeId) -> Vec<String> {
        match (&self.kubernetes, node.0 - FIRST_WORKER) {
            (Some(pools), _) => pools.pool_of(node).capabilities,
            (_, 3) => vec![LARGE.into(), "reserved".into()],
            (_, number) if number % 2 == 1 => vec![LARGE.into()],
            _ => Vec::new(),
        }
    }

    pub(crate) fn world(&self, machine: &Machine, scratch: Arc<dyn Scratch>) -> World {
        let is_old = machine.is_old.load(Relaxed);
        let runs_programs =
            self.kubernetes_of(machine.node).is_none_or(|pools| pools.pool_of(machine.node).runs_programs);
        let release = if is_old { &self.old_apps } else { &self.new_apps };
        let apps = if runs_programs { &release.with_programs } else { &release.without_programs };

        World(Arc::new(Inner {
            node: machine.node,
            network: self.network.clone(),
            store: self.store.seen_by(self.seed, machine.node),
            scratch,
            apps: apps.clone(),
            level: if is_old { PREVIOUS_LEVEL } else { LEVEL },
            speed: self.speed,
            piece: self.piece,
            points: self.points.clone(),
            causes: self.causes.clone(),
            death: machine.death_cause(),
            wall_offset_ms: machine.wall_offset_ms.clone(),
            intact_incarnation: machine.intact_incarnation.clone(),
        }))
    }

    /// The simulated Kubernetes if this node is a worker pod, otherwise `None`.
    fn kubernetes_of(&self, node: NodeId) -> Option<&Arc<Kubernetes>> {
        let kubernetes = self.kubernetes.as_ref()?;
        if self.disk(node).is_some() {
            return None;
        }
        Some(kubernetes)
    }

    /// Starts the machine's process, unless it is already running. Does nothing for pods, which only Kubernetes starts.
    pub(crate) fn start(self: &Arc<Self>, node: NodeId) {
        if !is_alive(node) && self.kubernetes_of(node).is_none() {
            self.boot(node);
        }
    }

    /// Stops a process of the earlier release, so that the operator restarts it with the new one. All pods are upgraded
    /// together.
    pub(crate) fn upgrade(self: &Arc<Self>, node: NodeId) {
        let was_old = self.machine(node).is_old.swap(false, Relaxed);
        if !was_old {
            return;
        }

        record(format!("{} is upgraded", self.machine(node).address));
        self.causes.add(self.machine(node).death_cause());
        self.causes.allow_exit(node);
        if let Some(kubernetes) = self.kubernetes_of(node) {
            for worker in self.workers() {
                worker.is_old.store(false, Relaxed);
            }
            kubernetes.change_pools();
        } else if let Some(master) = self.handle(node) {
            drop(spawn_on(node, async move { master.stop().await }));
        } else if let Some(worker) = self.worker(node)
            && is_alive(node)
        {
            in_node(node, || worker.stop());
        } else if is_alive(node) {
            self.end(node, Death::Process);
        }
    }

    fn boot(self: &Arc<Self>, node: NodeId) {
        let machine = self.machine(node);
        machine.is_wanted.store(true, Relaxed);

        // A process that was killed at a fault point is still registered with the network. Drop its handle, or an
        // upgrade would stop the dead process instead of the new one.
        let stale = self.network.withdraw(node);
        in_node(node, || drop(stale));
        revive(node);
        let files = machine.scratch().cloned().unwrap_or_else(Memory::default);
        let scratch = Arc::new(Watched::new(files));
        let cluster = self.clone();
        let world = self.world(machine, scratch.clone());
        drop(spawn_on(node, async move {
            let machine = cluster.machine(node);
            let why = match &machine.kind {
                Kind::Master { .. } => cluster.run_master(machine, world).await,
                Kind::Worker { process, .. } => {
                    let worker = Worker::new(world, cluster.worker_options(machine));
                    *lock(process) = Some((worker.clone(), scratch));
                    cluster.network.expose(node, Process::Worker(worker.clone()));
                    worker.run().await;
                    "has exited".into()
                }
            };

            record(&why);
            cluster.network.observe(|| Observation::Exit(node, why));
            cluster.end(node, Death::Process);
        }));
    }

    fn worker_options(&self, machine: &Machine) -> worker::Options {
        let options = worker::Options {
            name: machine.address.clone(),
            address: machine.address.clone(),
            slots: self.slots,
            masters: self.masters().map(|master| master.address.clone()).collect(),
            uid: self.kubernetes.as_ref().map(|kubernetes| kubernetes.uid_on(machine.node)).unwrap_or_default(),
            capabilities: self.capabilities(machine.node),
            folder: u64::from(machine.node.0),
            ..settings::worker()
        };

        uses::settings("worker", &options);
        options
    }

    /// Runs a master. Returns a description of how its process ended.
    async fn run_master(&self, machine: &Machine, world: World) -> String {
        let Kind::Master { disk, member, refused, .. } = &machine.kind else { return String::new() };
        let (kv, files) = disk.boot();
        let pods = self.kubernetes.clone().map(|kubernetes| kubernetes as _);
        let level = world.0.level;
        let options = settings::master(level, pods);
        uses::settings("master", &options);
        let network = self.network.clone();
        let disks = Disks { kv: Numbered(kv), files: Numbered(files) };
        match MasterNode::start(world, options, disks, |_| network).await {
            Ok(master) => {
                master.set_retention(settings::RETENTION);
                let id = master.log().identity().node;
                self.network.observe(|| Observation::Start(id, master.log().durable_promise()));
                *lock(member) = Some(id);
                self.network.expose(machine.node, Process::Master(master.clone()));
                self.network.set_level(machine.node, level);
                let exit = master.run().await;
                format!("has exited: {exit}")
            }
            Err(e) => {
                let causes = std::iter::successors(std::error::Error::source(&e), |cause| cause.source());
                let e = causes.fold(e.to_string(), |text, cause| format!("{text}: {cause}"));

                // Other errors may be temporary: the operator restarts the process.
                if DATA_LOSS_ERRORS.iter().any(|part| e.contains(part)) {
                    sometimes("a master rejects its folder");
                    *lock(refused) = Some(e.clone());
                    if !lock(&self.losing_data).contains_key(&machine.node) {
                        lock(&self.unexplained_rejections).push(format!("{}: {e}", machine.address));
                    }
                }
                format!("cannot start: {e}")
            }
        }
    }

    /// Kills the process of a node. Does not return if it is called by a task of that node.
    pub(crate) fn end(&self, node: NodeId, death: Death) {
        self.machine(node).intact_incarnation.store(0, Relaxed);
        if let Kind::Master { disk, .. } = &self.machine(node).kind {
            match death {
                Death::Process => disk.kill(),
                Death::Power => disk.crash(),
            }
        }

        self.machine(node).has_lost_power.store(death == Death::Power, Relaxed);
        // Drop the handle in the node's context, so that tasks spawned by destructors die with the node.
        let process = self.network.withdraw(node);
        in_node(node, || drop(process));
        kill(node);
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
            if let Some(kubernetes) = &self.kubernetes {
                kubernetes.run_pods(&self);
            }

            for machine in self.machines.iter().filter(|machine| self.kubernetes_of(machine.node).is_none()) {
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
        let Kind::Master { disk, member, stale_members, refused } = &machine.kind else { return self.start(node) };
        let was_replaced = {
            let mut stale_members = lock(stale_members);
            if let Some(id) = lock(member).take() {
                stale_members.push(id);
            }
            machine.is_replaced.swap(true, Relaxed)
        };
        let is_first = !was_replaced;
        if is_first {
            self.begin_data_loss(node);
        }

        self.causes.allow_exit(node);
        disk.wipe();

        // Upgrade the master too: the feature level may rise beyond its old release while it is not a member.
        machine.is_old.store(false, Relaxed);

        // Clear the recorded start error, which concerned the old folder.
        lock(refused).take();
        record(format!("{} gets an empty folder", machine.address));
        self.start(node);
        if !is_first {
            // An earlier call of `replace` for this node is still running, and will add the new member.
            return;
        }

        // Retry until a leader accepts the change. If the folder is replaced again in the meantime, also remove the
        // member id that it had.
        loop {
            SimRuntime::sleep(POLL_INTERVAL * 4).await;
            let (Some(new), Some(leader)) = (*lock(member), self.leader()) else { continue };
            let old = lock(stale_members).clone();
            let peer = Peer { id: new, address: machine.address.clone() };
            let removed = old.clone();
            let answer = self.network.ask(leader, Duration::from_secs(20), move |master| {
                let old = old.clone();
                let peer = peer.clone();
                async move {
                    for id in old {
                        master.log().remove_member(id).await?;
                    }
                    master.log().add_member(&peer).await
                }
            });

            match answer.await {
                Some(Ok(())) => {
                    lock(stale_members).retain(|id| !removed.contains(id));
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
        self.end_data_loss(node);
    }

    /// Starts all machines and initializes the cluster.
    pub(crate) async fn begin(self: &Arc<Self>) {
        for machine in &self.machines {
            self.start(machine.node);
        }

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
        let initialized = self.network.ask(first, CALL_TIMEOUT, move |master| {
            let members = members.clone();
            async move { master.log().initialize(&members).await }
        });
        initialized.await.expect("the network has no faults yet").expect("the masters have no cluster yet");

        loop {
            SimRuntime::sleep(POLL_INTERVAL).await;
            let Some(leader) = self.leader() else { continue };
            let answer = self.network.ask(leader, CALL_TIMEOUT, |master| async move { master.init(CLUSTER).await });
            if let Some(Ok(())) = answer.await {
                break;
            }
        }

        self.prefill_log().await;
        drop(spawn_on(OUTSIDE, self.clone().operate()));
        *lock(&self.ready) = now();
        record(format!("the cluster is ready after {:?}", now()));
    }

    /// Appends `age` no-op entries, so that the run does not begin with an almost empty log.
    async fn prefill_log(&self) {
        for _ in 0..self.age {
            self.write_noop().await;
        }
    }

    async fn write_noop(&self) {
        let Some(leader) = self.leader() else { return };
        self.propose_noop(leader).await;
    }

    /// Asks a master to append an entry that changes nothing.
    pub(crate) async fn propose_noop(&self, master: NodeId) {
        let nothing = |master: MasterNode<World>| async move { master.note_audit(wire::NoteAudit::default()).await };
        self.network.ask(master, CALL_TIMEOUT, nothing).await;
    }

    /// Whether a fault that loses data may be injected into this master. That requires at least three masters, and that
    /// no other master is still recovering from such a fault.
    pub(crate) fn may_lose_data(&self, node: NodeId) -> bool {
        let losing_data = lock(&self.losing_data);
        self.masters().count() > 2 && losing_data.keys().all(|other| *other == node)
    }

    /// Records the start of a fault that may make this master lose data.
    pub(crate) fn begin_data_loss(&self, node: NodeId) {
        *lock(&self.losing_data).entry(node).or_default() += 1;
    }

    /// Records the end of a fault that may have made this master lose data.
    pub(crate) fn end_data_loss(&self, node: NodeId) {
        let mut losing_data = lock(&self.losing_data);
        let remaining = losing_data.get(&node).map_or(0, |faults| faults - 1);
        if remaining == 0 {
            losing_data.remove(&node);
        } else {
            losing_data.insert(node, remaining);
        }
    }

    /// Waits until a master is a voter and has applied everything that was committed when the wait began.
    pub(crate) async fn await_recovery(&self, node: NodeId) {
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
            let metrics = master.log().metrics();
            let id = master.log().identity().node;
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
            Kind::Worker { process, .. } => lock(process).as_ref().map(|(worker, _)| worker.clone()),
            Kind::Master { .. } => None,
        }
    }

    /// Signals a worker to drain.
    pub(crate) fn drain(&self, node: NodeId) {
        let Some(worker) = self.worker(node) else { return };
        record(format!("{} begins to drain", self.machine(node).address));
        self.causes.allow_exit(node);
        in_node(node, || worker.drain());
    }

    /// Number of processes restarted after they ended by themselves.
    pub(crate) fn restarts(&self) -> u32 {
        self.restarts.load(Relaxed)
    }
}
