//! The status of a node: its view of the leadership, and its metrics.

use std::collections::BTreeMap;
use std::sync::PoisonError;
use std::time::Duration;

use openraft::ServerState;
use openraft::metrics::RaftServerMetrics;
use openraft::type_config::alias::WatchReceiverOf;
use openraft_rt::{AsyncRuntime, Instant as _, WatchReceiver as _};

use super::{Env, Node};
use crate::machine::StateMachine;
use crate::net::Peer;
use crate::promise::Promise;
use crate::types::{LogId, StoredMembership, Types};

/// The leader, as far as a node knows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Leadership {
    /// The term, which only grows. One term has at most one leader.
    pub term: u64,
    /// The leader, if one is known.
    pub leader: Option<Peer>,
    /// Whether this node is the leader.
    pub here: bool,
}

/// The role of a node in the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// Receives the log but has no vote.
    Learner,
    /// Follows a leader.
    Follower,
    /// Stands for election.
    Candidate,
    /// Leads the cluster.
    Leader,
    /// The node has stopped.
    Ended,
}

/// Metrics of a node.
#[derive(Debug, Clone)]
pub struct Metrics {
    pub role: Role,
    pub leadership: Leadership,
    /// The index of the last entry in its log.
    pub last: Option<u64>,
    /// Index of the last entry that the node knows to be committed.
    pub committed: Option<u64>,
    /// Index of the last entry that was applied to the state machine.
    pub applied: Option<u64>,
    /// Index of the last entry that the newest snapshot covers.
    pub snapshot: Option<u64>,
    /// Bytes of the newest snapshot.
    pub snapshot_bytes: u64,
    /// Entries in the log that the newest snapshot does not cover.
    pub log_entries: u64,
    /// The index of the last entry that was purged.
    pub purged: Option<u64>,
    /// The members that vote, by id.
    pub voters: Vec<Peer>,
    /// The members without a vote.
    pub learners: Vec<Peer>,
    /// On a leader: the last index that each member is known to have replicated, by node id. Members that have not
    /// answered yet are left out.
    pub matched: BTreeMap<u64, u64>,
    /// Size of the log's database in bytes; 0 if it cannot be read.
    pub log_bytes: u64,
    /// Bytes of the entries in the database.
    pub log_used_bytes: u64,
    /// Rebuilds of the database since the start. A rebuild frees the space of removed entries.
    pub log_rebuilds: u64,
    /// Batches made durable since the folder was created.
    pub writes: u64,
}

/// Waits for changes of leadership.
pub struct Watch<Rt: AsyncRuntime> {
    /// Updated only when vote, role or membership change; openraft's other metrics are updated at each of its ticks.
    server: WatchReceiverOf<Types<Rt>, RaftServerMetrics<Types<Rt>>>,
    me: u64,
    seen: Option<Leadership>,
}

impl<Rt: AsyncRuntime> Watch<Rt> {
    /// The leadership as this node knows it at the moment.
    pub fn now(&self) -> Leadership {
        let server = self.server.borrow_watched();
        leadership_of(&server, self.me)
    }

    /// Waits until the leadership differs from the last result of [`Watch::changed`]. Returns `None` when the node has
    /// ended. Changes in quick succession may be reported as one.
    pub async fn changed(&mut self) -> Option<Leadership> {
        loop {
            let now = leadership_of(&self.server.borrow_and_update(), self.me);
            if self.seen.as_ref() != Some(&now) {
                self.seen = Some(now.clone());
                return Some(now);
            }
            self.server.changed().await.ok()?;
        }
    }
}

fn peer(members: &StoredMembership, id: u64) -> Peer {
    let member = members.get_node(&id);
    Peer { id, address: member.map(|member| member.address.clone()).unwrap_or_default() }
}

/// Derives the leadership from openraft's metrics. A leader is known once a committed vote for it is on this node's
/// disk and openraft also reports it as the leader. The vote alone is not enough: a restarted former leader still has a
/// committed vote for itself.
fn leadership_of<Rt: AsyncRuntime>(server: &RaftServerMetrics<Types<Rt>>, me: u64) -> Leadership {
    let candidate = server.vote.leader_id.voted_for;
    let is_elected = server.vote.committed && server.current_leader == Some(candidate);
    let leader = if is_elected { Some(candidate) } else { None };
    let here = server.state == ServerState::Leader && leader == Some(me);
    let leader = leader.map(|id| peer(&server.membership_config, id));
    Leadership { term: server.vote.leader_id.term, leader, here }
}

/// The index after `index`; 0 for an empty log.
fn next_index(index: Option<u64>) -> u64 {
    index.map_or(0, |index| index + 1)
}

fn matched<Rt: AsyncRuntime>(metrics: &openraft::RaftMetrics<Types<Rt>>) -> BTreeMap<u64, u64> {
    let known = metrics.replication.iter().flatten();
    known.filter_map(|(id, last)| last.map(|last| (*id, last.index()))).collect()
}

impl<E: Env, S: StateMachine> Node<E, S> {
    /// Returns a watcher for changes of leadership.
    pub fn watch(&self) -> Watch<E::Rt> {
        Watch { server: self.inner.raft.server_metrics(), me: self.inner.identity.node, seen: None }
    }

    /// Waits until a leader is known, for at most `within`. An election takes up to twice the longest election timeout.
    pub async fn wait_for_leader(&self, within: Duration) {
        // Wait for the address too: in a new cluster, a follower can learn the leader's id before it receives the
        // membership entry with the leader's address.
        let is_known = |m: &openraft::RaftMetrics<Types<E::Rt>>| {
            m.current_leader.is_some_and(|id| m.membership_config.get_node(&id).is_some())
        };
        let mut metrics = self.inner.raft.metrics();
        if is_known(&metrics.borrow_watched()) {
            return;
        }

        let led = async move { metrics.wait_until(|m| is_known(m) || m.running_state.is_err()).await };
        // If there is still no leader, the caller's next request fails and says so.
        let _ = E::Rt::timeout(within, led).await;
    }

    /// Whether this node leads and a quorum has confirmed that within twice the longest election timeout. After that
    /// time, another node may lead. This only reads metrics and asks no other node, so it guarantees less than
    /// [`Node::read`].
    pub fn has_quorum(&self) -> bool {
        let receiver = self.inner.raft.metrics();
        let metrics = receiver.borrow_watched();
        let is_only_voter = || metrics.membership_config.voter_ids().eq([self.inner.identity.node]);
        let is_confirmed =
            || metrics.last_quorum_acked.is_some_and(|time| time.elapsed() < self.inner.election_max * 2);
        self.leadership().here && (is_confirmed() || is_only_voter())
    }

    /// Whether this node has a quorum as the leader, or a leader has replicated to it within twice the longest election
    /// timeout. Knowing a leader is not enough: a restarted node remembers its leader, but that leader may be unable to
    /// reach it.
    pub fn is_replicated(&self) -> bool {
        let replicated_at = *self.inner.replicated_at.lock().unwrap_or_else(PoisonError::into_inner);
        self.has_quorum() || replicated_at.is_some_and(|time| time.elapsed() < self.inner.election_max * 2)
    }

    /// The vote and the last entry that are on this node's disk.
    pub fn durable_promise(&self) -> Promise {
        Promise::from(&self.inner.store.synced())
    }

    /// The leadership, as far as this node knows.
    pub fn leadership(&self) -> Leadership {
        leadership_of(&self.inner.raft.server_metrics().borrow_watched(), self.inner.identity.node)
    }

    /// The current metrics. Some of them are read from the disk, so do not call this for every request.
    pub fn metrics(&self) -> Metrics {
        let receiver = self.inner.raft.metrics();
        let metrics = receiver.borrow_watched();
        let index = |id: &Option<LogId>| id.as_ref().map(openraft::LogId::index);
        let membership = metrics.membership_config.membership();
        let snapshot = self.inner.machine.snapshot();
        let covered = snapshot.as_ref().and_then(|(last, _)| index(last));
        let (log_used_bytes, log_rebuilds) = self.inner.store.used();
        Metrics {
            role: match metrics.state {
                ServerState::Learner => Role::Learner,
                ServerState::Follower => Role::Follower,
                ServerState::Candidate => Role::Candidate,
                ServerState::Leader => Role::Leader,
                ServerState::Shutdown => Role::Ended,
            },
            leadership: self.leadership(),
            last: metrics.last_log_index,
            committed: index(&metrics.local_committed),
            applied: index(&metrics.last_applied),
            snapshot: covered,
            snapshot_bytes: snapshot.map_or(0, |(_, bytes)| bytes),
            log_entries: next_index(metrics.last_log_index).saturating_sub(next_index(covered)),
            purged: index(&metrics.purged),
            voters: membership.voter_ids().map(|id| peer(&metrics.membership_config, id)).collect(),
            learners: membership.non_write_voter_ids().map(|id| peer(&metrics.membership_config, id)).collect(),
            matched: matched(&metrics),
            log_bytes: self.inner.store.bytes_on_disk().unwrap_or(0),
            log_used_bytes,
            log_rebuilds,
            writes: self.inner.store.writes(),
        }
    }
}
