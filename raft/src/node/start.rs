//! Starts a node: reads its identity, checks its folder, and starts the log, the state machine and openraft.

use std::marker::PhantomData;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use gristmill_knob::knob;
use openraft::type_config::TypeConfigExt as _;
use openraft::{Config, SnapshotPolicy};
use openraft_rt::{AsyncRuntime, WatchReceiver as _};
use rand::Rng as _;

use super::{Env, Error, Inner, Node, Raft};
use crate::disk::{Files, Kv};
use crate::identity::Identity;
use crate::log::{self, open};
use crate::machine::{Machine, StateMachine};
use crate::peer::{Addresses, Factory, Peers};
use crate::snapshot;
use crate::types::Types;

/// A snapshot is written after this many entries, whatever their size, to bound the duration of a restart.
const SNAPSHOT_AFTER_ENTRIES: u64 = 100_000;

/// Largest number of entries in one message to a follower.
const MAX_ENTRIES_IN_A_MESSAGE: u64 = 512;

/// Largest number of queued commands; beyond it, proposals wait.
const MAX_WAITING_COMMANDS: u64 = 16_384;

/// Settings of a node.
#[derive(Debug, Clone)]
pub struct Options {
    /// The cluster that the folder belongs to, or will belong to if it is new.
    pub cluster: u64,
    /// Interval between a leader's heartbeats.
    pub heartbeat: Duration,
    /// Shortest time without a heartbeat after which a follower stands for election. At least three heartbeats.
    pub election_min: Duration,
    /// Longest time without a heartbeat after which a follower stands for election.
    pub election_max: Duration,
    /// Bytes of commands after which a snapshot is written.
    pub snapshot_bytes: u64,
    /// Number of entries to keep in the log after a snapshot covers them, so that a follower that was briefly
    /// unreachable can catch up without a snapshot.
    pub kept_entries: u64,
    /// The log's database is rebuilt once its size on disk exceeds both this many bytes and four times its live data.
    /// (sled's file grows and does not shrink by itself.)
    pub rebuild_above_bytes: u64,
}

impl Options {
    /// The defaults for a cluster on dedicated machines: a heartbeat of 20 ms, an election after 100 to 150 ms, a
    /// snapshot after 64 MiB.
    pub fn new(cluster: u64) -> Self {
        Self {
            cluster,
            heartbeat: Duration::from_millis(20),
            election_min: Duration::from_millis(100),
            election_max: Duration::from_millis(150),
            snapshot_bytes: 64 << 20,
            kept_entries: 1000,
            rebuild_above_bytes: 64 << 20,
        }
    }

    fn config(&self) -> Result<Config, Error> {
        let ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let heartbeat = ms(self.heartbeat);
        let config = Config {
            cluster_name: format!("{:016x}", self.cluster),
            heartbeat_interval: heartbeat,
            election_timeout_min: ms(self.election_min),
            election_timeout_max: ms(self.election_max),
            // Enough for the other node to store and restore the whole snapshot. The stall timeout of `Net::stream` is
            // derived from it.
            install_snapshot_timeout: ms(self.election_max) * 20,
            max_payload_entries: knob!(MAX_ENTRIES_IN_A_MESSAGE, 2, 8),
            replication_lag_threshold: self.kept_entries.max(knob!(SNAPSHOT_AFTER_ENTRIES, 20, 100)) * 2,
            snapshot_policy: SnapshotPolicy::LogsSinceLast(knob!(SNAPSHOT_AFTER_ENTRIES, 20, 100)),
            max_in_snapshot_log_to_keep: self.kept_entries,
            purge_batch_size: (self.kept_entries / 4).clamp(1, 256),
            api_channel_size: Some(knob!(MAX_WAITING_COMMANDS, 1, 8)),
            enable_pre_vote: Some(true),
            enable_leader_restore: Some(false),
            // Retry soon, because an unreachable peer may be back any moment.
            backoff: Some(format!("{}ms {}ms ..{}ms", heartbeat.div_ceil(4), heartbeat.div_ceil(2), heartbeat * 2)),
            ..Config::default()
        };
        config.validate().map_err(|e| Error::Refused(format!("invalid heartbeat or election timeouts: {e}")))
    }
}

/// The database and the files of a node.
#[derive(Debug, Clone)]
pub struct Disks<K, F> {
    /// The database of the log.
    pub kv: K,
    /// The node's folder, for the files outside the database.
    pub files: F,
}

/// Reads the folder's identity. If the folder is new, creates an identity and an empty log.
async fn identify<Rt: AsyncRuntime, K: Kv, F: Files>(disks: &Disks<K, F>, cluster: u64) -> Result<Identity, Error> {
    if let Some(identity) = Identity::read(&disks.files)? {
        return Ok(identity.check(cluster)?);
    }
    // 0 is excluded, so that a message without an id matches no node.
    let identity = Identity { node: Rt::thread_rng().next_u64().max(1), cluster };
    let created = open::create(&disks.kv, &disks.files, identity.node).await;
    created.map_err(|source| Error::Log { node: None, source })?;
    identity.write(&disks.files).await?;
    Ok(identity)
}

/// Fails unless a snapshot covers all entries that were purged from the log.
pub(crate) fn check_coverage(
    purged: Option<crate::types::LogId>,
    snapshot: Option<crate::types::LogId>,
) -> Result<(), log::Error> {
    if purged <= snapshot {
        return Ok(());
    }
    let name = |id: Option<crate::types::LogId>| id.map_or("no snapshot".to_string(), |id| format!("one up to {id}"));
    let expected = format!("a snapshot of the purged entries, {} or later", name(purged));
    Err(log::Error::loss(expected, name(snapshot)))
}

impl<E: Env, S: StateMachine> Node<E, S> {
    /// Starts a node. In an empty folder it creates an identity and an empty log; otherwise it checks everything in the
    /// folder first. `state` is the state before the first command. `connect` creates the node's network for its
    /// identity.
    ///
    /// # Errors
    ///
    /// If the folder belongs to another cluster, or lost anything that was acknowledged: the message says what was
    /// expected, what was found and how to rejoin.
    pub async fn start(
        disks: Disks<E::Kv, E::Files>,
        connect: impl FnOnce(Identity) -> E::Net,
        state: S,
        options: &Options,
    ) -> Result<Self, Error> {
        let config = Arc::new(options.config()?);
        let identity = identify::<E::Rt, _, _>(&disks, options.cluster).await?;
        let node = Some(identity.node);
        let in_log = |source| Error::Log { node, source };
        let in_snapshot = |source| Error::Snapshot { node, source };
        snapshot::remove_unfinished(&disks.files).await.map_err(in_snapshot)?;
        let checked = open::check(&disks.kv, &disks.files, identity.node).map_err(in_log)?;
        let (unsaved_sender, unsaved) = Types::<E::Rt>::watch_channel(0);
        let machine = Machine::open(state, disks.files.clone(), unsaved_sender).map_err(in_snapshot)?;
        let covered = machine.snapshot().and_then(|(last, _)| last);
        let purged = checked.head.purged.as_ref().map(|tip| tip.id);
        check_coverage(purged, covered).map_err(in_log)?;

        let store = open::start::<E::Rt, _, _>(disks.kv, disks.files.clone(), checked, options.rebuild_above_bytes);
        let store = store.await.map_err(in_log)?;

        let addresses = Addresses::default();
        let net = connect(identity);
        let append_within = options.election_max;
        let peers = Peers { net, identity, addresses: addresses.clone(), append_within };
        let network = Factory { peers, types: PhantomData };
        let raft = openraft::Raft::new(identity.node, config, network, store.clone(), machine.clone()).await;
        let raft = match raft {
            Ok(raft) => raft,
            Err(fatal) => {
                let _ = store.stop().await;
                return Err(Error::Ended(store.ended().unwrap_or_else(|| crate::chain(&fatal))));
            }
        };

        drop(E::Rt::spawn(snapshot_by_size::<E, S>(raft.clone(), unsaved, options.snapshot_bytes)));
        drop(E::Rt::spawn(end_with_log::<E, S>(raft.clone(), store.watch_unnoticed_failure())));
        drop(E::Rt::spawn(follow_addresses::<E, S>(raft.clone(), addresses)));
        let inner = Inner {
            raft,
            store,
            machine,
            files: disks.files,
            identity,
            election_max: options.election_max,
            replicated_at: Mutex::default(),
            receiving: std::sync::atomic::AtomicBool::new(false),
        };
        Ok(Self { inner: Arc::new(inner) })
    }
}

/// Starts a snapshot whenever `limit` bytes of commands were applied since the last one.
async fn snapshot_by_size<E: Env, S: StateMachine>(
    raft: Raft<E, S>,
    mut unsaved: openraft::type_config::alias::WatchReceiverOf<Types<E::Rt>, u64>,
    limit: u64,
) {
    let mut server = raft.server_metrics();
    loop {
        let limit_reached = unsaved.wait_until(|bytes| *bytes >= limit);
        // Completes only when the node has ended.
        let ended = server.wait_until(|_| false);
        let openraft_rt::Select2::First(Ok(_)) = E::Rt::select2(Box::pin(limit_reached), Box::pin(ended)).await else {
            return;
        };

        let triggered = raft.trigger().snapshot().await;
        if triggered.is_err() {
            return;
        }

        // The new snapshot resets the byte count. Wait for the count to change, so that its old value does not trigger
        // another snapshot.
        if unsaved.changed().await.is_err() {
            return;
        }
    }
}

/// Ends the node if its log fails in a purge or a rebuild. It would otherwise go on until its next write, and as a
/// leader keep followers waiting for entries that it cannot read.
async fn end_with_log<E: Env, S: StateMachine>(
    raft: Raft<E, S>,
    mut has_failed: openraft::type_config::alias::WatchReceiverOf<Types<E::Rt>, bool>,
) {
    let mut server = raft.server_metrics();
    let failed = has_failed.wait_until(|has_failed| *has_failed);
    // Completes only when the node has ended.
    let ended = server.wait_until(|_| false);
    if let openraft_rt::Select2::First(Ok(_)) = E::Rt::select2(Box::pin(failed), Box::pin(ended)).await {
        let _ = raft.shutdown().await;
    }
}

/// Updates the members' addresses after each change of the membership, until the node ends.
async fn follow_addresses<E: Env, S: StateMachine>(raft: Raft<E, S>, addresses: Addresses) {
    let mut server = raft.server_metrics();
    let mut known = None;
    loop {
        let changed = server.wait_until(|metrics| Some(metrics.membership_config.log_id()) != known.as_ref());
        // Fails when the node has ended.
        let Ok(metrics) = changed.await else { return };
        addresses.set(&metrics.membership_config);
        known = Some(*metrics.membership_config.log_id());
    }
}
