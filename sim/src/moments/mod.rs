//! Numbers the operations of a run, and lets a mishap befall the chosen ones. [Sweeps](crate::sweep) are built on it.
//!
//! The store, the network and the disks call [`reach`] for each operation, and carry out the mishaps that concern only
//! this operation, such as an error. This module carries out those that concern a whole node, as faults of a plan.
//! Nothing is numbered in a random run.

mod mishap;

use std::collections::BTreeSet;
use std::future::pending;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_channel::oneshot;
use futures_util::FutureExt as _;
use futures_util::future::Shared;
use gristmill_engine::sync::lock;
use openraft_rt::AsyncRuntime as _;

pub use mishap::{Mishap, Operation, Strike};

use crate::causes::Cause;
use crate::cluster::Cluster;
use crate::faults;
use crate::plan::{Death, Fault};
use crate::runtime::{NodeId, OUTSIDE, SimRuntime, now, pause, record};

/// How long a delayed operation waits: longer than a worker's lease, and than the timeout of a user's request.
pub(crate) const DELAY: Duration = Duration::from_millis(3_200);
/// How long a call of the store keeps failing: longer than the retries of its caller.
const FAILING: Duration = Duration::from_millis(400);
/// Longest wait for the second user, whose action may depend on the operation that waits.
const MAX_RACE: Duration = Duration::from_millis(1_500);
/// How long a crashed node is down, in milliseconds: long enough for an election.
const DOWN_MS: u32 = 600;
/// Duration of a fault that only the end of the story ends, in milliseconds.
const FOR_GOOD_MS: u32 = 3_600_000;
/// How long a deposed leader is cut off, in milliseconds: longer than a revoked token may be accepted after an election.
const CUT_OFF_MS: u32 = 2_500;

/// Where an operation happens.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Layer {
    Store,
    Network,
    MasterDisk,
    WorkerDisk,
    /// A computation of a task.
    Task,
    Kubernetes,
}

impl Layer {
    fn cause(self) -> Option<Cause> {
        match self {
            Self::Store => Some(Cause::Store),
            Self::Network => Some(Cause::Silence),
            Self::MasterDisk => Some(Cause::Master),
            Self::WorkerDisk => Some(Cause::Scratch),
            Self::Kubernetes => Some(Cause::Drain),
            // A slow task excuses nothing.
            Self::Task => None,
        }
    }
}

/// The numbered operations of one run, and the strikes that await them. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Moments(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    strikes: Vec<Strike>,
    is_numbering: bool,
    /// Whether each message and disk operation of the replicated log is numbered, and not only the leader's commits.
    covers_log: bool,
    operations: Vec<Operation>,
    /// The log's requests so far, with their receivers.
    log_requests: BTreeSet<(NodeId, Bytes)>,
    /// The calls of the store that keep failing, and until when.
    failing: Vec<(String, Duration)>,
    /// The second user begins when this is dropped.
    rival_start: Option<oneshot::Sender<()>>,
    /// Resolves when the second user is done.
    rival_end: Option<Shared<oneshot::Receiver<()>>>,
    /// When the last delayed operation takes effect.
    delayed_until: Duration,
}

impl Moments {
    pub(crate) fn new(strikes: &[Strike]) -> Self {
        Self(Arc::new(Mutex::new(State { strikes: strikes.into(), ..State::default() })))
    }

    /// Numbers all operations from now on.
    pub(crate) fn begin(&self, covers_log: bool) {
        let mut state = lock(&self.0);
        state.is_numbering = true;
        state.covers_log = covers_log;
    }

    pub(crate) fn end(&self) {
        lock(&self.0).is_numbering = false;
    }

    pub(crate) fn operations(&self) -> Vec<Operation> {
        lock(&self.0).operations.clone()
    }

    pub(crate) fn delayed_until(&self) -> Duration {
        lock(&self.0).delayed_until
    }

    /// Lets a [`Mishap::Race`] start a second user, by dropping `start`. `end` resolves when that user is done.
    pub(crate) fn expect_rival(&self, start: oneshot::Sender<()>, end: oneshot::Receiver<()>) {
        let mut state = lock(&self.0);
        state.rival_start = Some(start);
        state.rival_end = Some(end.shared());
    }

    /// Starts the second user, unless a race has.
    pub(crate) fn start_rival(&self) {
        lock(&self.0).rival_start = None;
    }
}

impl State {
    /// Gives an operation its number. Returns the strike that awaits it.
    fn number(&mut self, cluster: &Cluster, node: NodeId, what: String, mishaps: &[Mishap]) -> Option<Strike> {
        let is_possible = |mishap: &Mishap| match mishap {
            Mishap::Crash => node != OUTSIDE,
            Mishap::Loss => cluster.can_do_without(node),
            Mishap::Race => self.rival_start.is_some(),
            _ => true,
        };
        let mishaps: Vec<Mishap> = mishaps.iter().copied().filter(is_possible).collect();

        let number = self.operations.len();
        let applies = |strike: &Strike| strike.operation == number && mishaps.contains(&strike.mishap);
        let strike = self.strikes.iter().copied().find(applies);
        self.operations.push(Operation { what, mishaps });
        strike
    }

    fn keeps_failing(&self, what: &str) -> bool {
        self.failing.iter().any(|(call, until)| call == what && now() < *until)
    }
}

/// Numbers an operation of `node` that these `mishaps` can befall. Returns the one that does. `describe` completes a
/// sentence that begins with the node's name.
pub(crate) fn reach(
    node: NodeId,
    layer: Layer,
    mishaps: &[Mishap],
    describe: impl FnOnce() -> String,
) -> Option<Mishap> {
    let cluster = Cluster::current()?;
    let mut state = lock(&cluster.moments.0);
    if !state.is_numbering {
        return None;
    }

    let what = format!("{} {}", cluster.name_of(node), describe());
    if state.keeps_failing(&what) {
        return Some(Mishap::Error);
    }

    let strike = state.number(&cluster, node, what.clone(), mishaps)?;
    record(format!("fault {strike}, as {what}"));
    if strike.mishap == Mishap::Error && layer == Layer::Store {
        state.failing.push((what, now() + FAILING));
    }
    drop(state);

    befall(&cluster, node, layer, strike.mishap);
    Some(strike.mishap)
}

/// Begins the effects of a mishap on the cluster, and records its cause.
fn befall(cluster: &Arc<Cluster>, node: NodeId, layer: Layer, mishap: Mishap) {
    if let Some(cause) = layer.cause()
        && !matches!(mishap, Mishap::Crash | Mishap::Loss)
    {
        cluster.causes.add(cause);
    }

    match mishap {
        // A process that dies at its disk loses no write. `TornWrite` is the power loss there.
        Mishap::Crash if layer == Layer::MasterDisk => crash(cluster, node, Death::Process, DOWN_MS),
        Mishap::Crash | Mishap::TornWrite => crash(cluster, node, Death::Power, DOWN_MS),
        Mishap::Loss => crash(cluster, node, Death::Power, FOR_GOOD_MS),
        Mishap::Blackout => {
            pause(node);
            faults::inject(cluster, Fault::KillMasters { death: Death::Power, down: DOWN_MS });
        }
        Mishap::NewLeader => depose_leader(cluster),
        Mishap::Race => cluster.moments.start_rival(),
        Mishap::Error | Mishap::LostAnswer | Mishap::Delay | Mishap::Damage | Mishap::Partition => {}
    }
}

fn crash(cluster: &Arc<Cluster>, node: NodeId, death: Death, down: u32) {
    // The caller may be a task of this node and hold its locks, so another task kills it. No other task of the node
    // runs until then.
    pause(node);
    cluster.causes.add(cluster.machine(node).death_cause());
    faults::inject(cluster, Fault::Kill { who: cluster.target_of(node), death, down });
}

/// Carries out a [`Mishap::Partition`].
pub(crate) fn partition(from: NodeId, to: NodeId) {
    let Some(cluster) = Cluster::current() else { return };
    let from = cluster.target_of(from);
    let to = cluster.target_of(to);
    faults::inject(&cluster, Fault::Cut { from, to, both: false, time: FOR_GOOD_MS });
}

fn depose_leader(cluster: &Arc<Cluster>) {
    let Some(leader) = cluster.leader() else { return };
    let from = cluster.target_of(leader);
    for follower in cluster.masters().filter(|master| master.node != leader) {
        let to = cluster.target_of(follower.node);
        faults::inject(cluster, Fault::Cut { from, to, both: true, time: CUT_OFF_MS });
    }
}

/// Waits for as long as a mishap holds up its operation.
pub(crate) async fn hold(mishap: Option<Mishap>) {
    let Some(mishap) = mishap else { return };
    let Some(moments) = Cluster::current().map(|cluster| cluster.moments.clone()) else { return };
    match mishap {
        Mishap::Delay | Mishap::NewLeader => {
            lock(&moments.0).delayed_until = now() + DELAY;
            SimRuntime::sleep(DELAY).await;
        }
        Mishap::Race => {
            let rival_end = lock(&moments.0).rival_end.clone();
            if let Some(rival_end) = rival_end {
                let _ = SimRuntime::timeout(MAX_RACE, rival_end).await;
            }
        }
        Mishap::Crash | Mishap::Loss | Mishap::TornWrite | Mishap::Blackout => pending().await,
        Mishap::Error | Mishap::LostAnswer | Mishap::Damage | Mishap::Partition => {}
    }
}

/// Whether the messages and disk operations of the replicated log are numbered.
pub(crate) fn covers_log() -> bool {
    Cluster::current().is_some_and(|cluster| lock(&cluster.moments.0).covers_log)
}

/// Whether a request of the log is numbered. Repetitions are not, because idle masters repeat their heartbeats.
pub(crate) fn covers_log_request(to: NodeId, request: &Bytes) -> bool {
    let Some(cluster) = Cluster::current() else { return false };
    let mut state = lock(&cluster.moments.0);
    state.covers_log && state.log_requests.insert((to, request.clone()))
}

/// These bytes with a flipped bit in their middle.
pub(crate) fn damaged(bytes: &[u8]) -> Vec<u8> {
    let mut damaged = bytes.to_vec();
    if let Some(byte) = damaged.get_mut(bytes.len() / 2) {
        *byte ^= 1;
    }
    damaged
}
