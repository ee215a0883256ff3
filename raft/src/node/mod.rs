//! A node: one member of the cluster, with its folder.
//!
//! It combines the log, the state machine and the network. `start` starts a node, `begin` creates the folder of a node
//! that has an initial state, `serve` answers other nodes, `members` changes the membership, and `status` reports
//! leadership and metrics.

mod begin;
mod members;
mod serve;
mod start;
mod status;

pub use begin::{Beginning, begin};
pub(crate) use start::check_coverage;
pub use start::{Disks, Options};
pub use status::{Leadership, Metrics, Role, Watch};

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use openraft::ReadPolicy;
use openraft::errors::{ClientWriteError, ForwardToLeader, LinearizableReadError, RaftError};
use openraft_rt::{AsyncRuntime, WatchReceiver as _};

use crate::disk::{self, Files, Kv};
use crate::log::store::Store;
use crate::machine::{Machine, StateMachine};
use crate::net::{Net, Peer};
use crate::types::{Command, Reply, Types};
use crate::{identity, log, snapshot};

/// Largest command, in bytes. An entry must fit into one message between nodes.
pub const MAX_COMMAND_BYTES: usize = 1 << 20;

/// The environment of a node.
pub trait Env: Send + Sync + 'static {
    /// Clock, tasks, channels, randomness.
    type Rt: AsyncRuntime;
    /// Connection to other nodes.
    type Net: Net;
    /// The database of the log.
    type Kv: Kv;
    /// The node's folder, for the files outside the database.
    type Files: Files;
}

/// Why a request to a node failed, or may have failed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum Error {
    /// This node is not the leader. Nothing happened.
    #[error("this node is not the leader{}", ask_leader(.leader.as_ref()))]
    NotLeader {
        /// The leader, if it is known.
        leader: Option<Peer>,
    },
    /// The request may have been carried out, or may still be. Repeating it may do it twice: the state machine must
    /// detect that.
    #[error("the outcome is unknown: {0}")]
    Unknown(String),
    /// The request was rejected for good. Nothing happened.
    #[error("refused: {0}")]
    Refused(String),
    /// The request did not complete in time.
    #[error("no quorum within {0:?}")]
    NoQuorum(Duration),
    /// The node has ended.
    #[error("the node has stopped: {0}")]
    Ended(String),
    /// The log of the node's folder cannot be used.
    #[error("the node's folder cannot be used{}", next_step(.node, matches!(.source, log::Error::Disk(_))))]
    Log {
        /// The node's id, if it could be read from the folder.
        node: Option<u64>,
        #[source]
        source: log::Error,
    },
    /// A snapshot in the node's folder cannot be used.
    #[error("the node's folder cannot be used{}", next_step(.node, matches!(.source, snapshot::Error::Disk(_))))]
    Snapshot {
        /// The node's id.
        node: Option<u64>,
        #[source]
        source: snapshot::Error,
    },
    /// The folder's identity is missing, damaged or that of another cluster.
    #[error("the node's folder cannot be used")]
    Identity(#[from] identity::Error),
    /// An error that a check in a child process reported.
    #[error("{0}")]
    Checked(String),
    /// The disk failed.
    #[error("the node's folder cannot be used")]
    Disk(#[from] disk::Error),
}

/// Formats a node's id for human-readable messages.
pub(crate) fn id(node: u64) -> String {
    format!("node {node:016x}")
}

fn ask_leader(leader: Option<&Peer>) -> String {
    match leader {
        Some(peer) => format!("; ask {} at {}", id(peer.id), peer.address),
        None => String::new(),
    }
}

/// Tells operators how to recover from a failed disk or a folder that lost data.
fn next_step(node: &Option<u64>, disk_failed: bool) -> String {
    if disk_failed {
        return "; no data is known to be lost: repair the disk or free space on it, then start the node again"
            .to_string();
    }

    let Some(node) = node else {
        return "; do not start a node with it again: move the folder away, start with an empty one, then remove the \
                folder's old id if `gristmill raft members` lists one"
            .to_string();
    };
    format!(
        "; do not start {} with it again: move the folder away, start with an empty one (the node joins under a new \
         id), then run `gristmill raft remove {node:016x} --at ADDRESS` with the address of a running node",
        id(*node)
    )
}

type Raft<E, S> = openraft::Raft<Types<<E as Env>::Rt>, Machine<<E as Env>::Rt, S, <E as Env>::Files>>;

/// A member of the cluster. Clones are handles to the same node.
pub struct Node<E: Env, S: StateMachine> {
    inner: Arc<Inner<E, S>>,
}

struct Inner<E: Env, S: StateMachine> {
    raft: Raft<E, S>,
    store: Store<E::Rt, E::Kv>,
    machine: Machine<E::Rt, S, E::Files>,
    files: E::Files,
    identity: identity::Identity,
    election_max: Duration,
    /// When this node last accepted entries or a heartbeat from a leader.
    replicated_at: Mutex<Option<<E::Rt as AsyncRuntime>::Instant>>,
    /// Whether a snapshot is being received. A node receives one at a time.
    receiving: std::sync::atomic::AtomicBool,
}

impl<E: Env, S: StateMachine> Clone for Node<E, S> {
    fn clone(&self) -> Self {
        Self { inner: self.inner.clone() }
    }
}

impl<E: Env, S: StateMachine> Node<E, S> {
    /// Ids of this node and of its cluster.
    pub fn identity(&self) -> identity::Identity {
        self.inner.identity
    }

    /// Proposes a command and returns the state machine's reply once the command is committed and applied here.
    ///
    /// # Errors
    ///
    /// [`Error::NotLeader`] and [`Error::Refused`]: the command is not in the log and never will be.
    /// [`Error::Unknown`]: the command may be in the log, now or later. There is no time limit: without a quorum the
    /// call waits, and a caller that stops waiting does not know the outcome.
    pub async fn propose(&self, command: impl Into<Bytes>) -> Result<Bytes, Error> {
        let command = command.into();
        if command.len() > MAX_COMMAND_BYTES {
            return Err(Error::Refused(format!(
                "a command of {} bytes exceeds the limit of {MAX_COMMAND_BYTES}",
                command.len()
            )));
        }
        let written = self.inner.raft.client_write(Command(command));
        let response = written.await.map_err(|error| self.write_error(error))?;
        let Reply(reply) = response.data;
        Ok(reply)
    }

    fn write_error(&self, error: RaftError<Types<E::Rt>, ClientWriteError<Types<E::Rt>>>) -> Error {
        match error {
            RaftError::APIError(ClientWriteError::ForwardToLeader(forward)) => not_leader(forward),
            RaftError::APIError(ClientWriteError::LogEntryDiscarded(_)) => {
                Error::Unknown("leadership changed while the command was being replicated".to_string())
            }
            RaftError::APIError(refused) => Error::Refused(refused.to_string()),
            // The node may have stopped before or after it wrote and sent the entry, so the outcome is unknown.
            RaftError::Fatal(fatal) => Error::Unknown(self.why_ended(&fatal)),
        }
    }

    /// Reads the state linearizably: it reflects every proposal that had succeeded on any node before this call
    /// (ReadIndex; Ongaro's thesis §6.4). Only the leader can do this, after a quorum has confirmed its leadership.
    ///
    /// # Errors
    ///
    /// [`Error::NotLeader`], or [`Error::NoQuorum`] if no quorum confirmed the leader within an election timeout.
    pub async fn read<T>(&self, look: impl FnOnce(&S) -> T) -> Result<T, Error> {
        let confirmed = self.inner.raft.ensure_linearizable(ReadPolicy::ReadIndex).await;
        confirmed.map_err(|error| match error {
            RaftError::APIError(LinearizableReadError::ForwardToLeader(forward)) => not_leader(forward),
            RaftError::APIError(LinearizableReadError::QuorumNotEnough(_)) => Error::NoQuorum(self.inner.election_max),
            RaftError::Fatal(fatal) => Error::Ended(self.why_ended(&fatal)),
        })?;
        Ok(self.inner.machine.look(look))
    }

    /// Reads the local state, which may be stale.
    pub fn read_stale<T>(&self, look: impl FnOnce(&S) -> T) -> T {
        self.inner.machine.look(look)
    }

    /// Waits until this node's state is at least as recent as any state that it may have served before a restart. Await
    /// this before serving anything from [`Node::read_stale`].
    ///
    /// # Errors
    ///
    /// [`Error::NoQuorum`] after `within`.
    pub async fn recovered(&self, within: Duration) -> Result<(), Error> {
        let waited = self.inner.raft.wait_for_recovery(Some(within)).await;
        waited.map(drop).map_err(|_| Error::NoQuorum(within))
    }

    /// Writes a snapshot now, while commands continue, and waits for it.
    ///
    /// # Errors
    ///
    /// [`Error::NoQuorum`] if it is not complete after `within`.
    pub async fn snapshot(&self, within: Duration) -> Result<(), Error> {
        let mut metrics = self.inner.raft.metrics();
        let target = metrics.borrow_watched().last_applied;
        let triggered = self.inner.raft.trigger().snapshot().await;
        triggered.map_err(|fatal| Error::Ended(self.why_ended(&fatal)))?;
        let waited = E::Rt::timeout(within, async move {
            metrics.wait_until(|m| m.snapshot >= target || m.running_state.is_err()).await
        });
        match waited.await {
            Ok(Ok(now)) if now.snapshot >= target => Ok(()),
            Ok(_) => Err(Error::Ended(self.ended().unwrap_or_default())),
            Err(_) => Err(Error::NoQuorum(within)),
        }
    }

    /// Why the node has ended, or `None` if it is running.
    pub fn ended(&self) -> Option<String> {
        let state = self.inner.raft.metrics().borrow_watched().running_state.clone();
        state.err().map(|fatal| self.why_ended(&fatal))
    }

    /// Describes why the node has stopped. Prefers the log's own error, which is more specific than openraft's.
    fn why_ended(&self, fatal: &openraft::errors::Fatal<Types<E::Rt>>) -> String {
        self.inner.store.ended().unwrap_or_else(|| crate::chain(fatal))
    }

    /// Stops the node: it rejects all further requests, writes all appended entries, and releases the folder.
    pub async fn stop(&self) {
        // Ignore errors: openraft and the log may have stopped already.
        let _ = self.inner.raft.shutdown().await;
        let _ = self.inner.store.stop().await;
        self.inner.files.close().await;
    }
}

fn not_leader<Rt: AsyncRuntime>(forward: ForwardToLeader<Types<Rt>>) -> Error {
    let Some(id) = forward.leader_id else { return Error::NotLeader { leader: None } };
    let address = forward.leader_node.map(|member| member.address).unwrap_or_default();
    Error::NotLeader { leader: Some(Peer { id, address }) }
}
