//! The interface to the system that starts workers. On Kubernetes, each worker is a pod in a pool. The leader decides
//! which pods should exist (`node/master/pools/`, with `control/pools/`). An implementation only lists the existing
//! pods, and creates or deletes one pod per call. It makes no decisions, keeps no state and does not retry.

use std::time::Duration;

use futures_util::future::BoxFuture;

pub use crate::control::pools::{Phase, Pod, Pool, Reason, Seat};

/// Why a pod was not created or deleted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Refusal {
    /// A temporary failure: a quota, a rate limit, a server that is down. Includes the time to wait, if the server
    /// sent it.
    Later(Reason, Option<Duration>),
    /// A permanent failure: the pool's file is invalid, or the master lacks a permission.
    Never(Reason),
}

impl Refusal {
    pub fn reason(&self) -> &Reason {
        match self {
            Self::Later(reason, _) | Self::Never(reason) => reason,
        }
    }
}

/// Lists, creates and deletes the pods of workers.
pub trait Pods: Send + Sync + 'static {
    /// The pools, sorted by name. Changed pool files are reloaded.
    ///
    /// # Errors
    /// Fails if a pool file is invalid and no valid version has been read yet.
    fn pools(&self) -> Result<Vec<Pool>, Reason>;

    /// The error in the pool files, if there is one. Until it is corrected, the last valid version applies.
    fn trouble(&self) -> Option<Reason>;

    /// All pods of this cluster's pools, as last observed.
    ///
    /// # Errors
    /// Fails if the pods have not been observed yet, or if the last observation may be out of date.
    fn pods(&self) -> Result<Vec<Pod>, Reason>;

    /// Waits until the result of [`Pods::pools`] or [`Pods::pods`] may have changed since the last call.
    fn changed(&self) -> BoxFuture<'_, ()>;

    /// Starts to watch the pods of `cluster` when this node begins to lead in `term`, and stops when `term` is `None`.
    fn lead(&self, cluster: u64, term: Option<u64>);

    /// Creates a pod unless it exists.
    fn make<'s>(&'s self, seat: &'s Seat, term: u64) -> BoxFuture<'s, Result<(), Refusal>>;

    /// Deletes the pod with this name and UID. Succeeds if it is already gone. The pod gets its normal grace period.
    fn delete<'s>(&'s self, name: &'s str, uid: &'s str) -> BoxFuture<'s, Result<(), Refusal>>;

    /// The end of a pod's output, at most `bytes` bytes; empty if it is not available.
    fn last_output<'s>(&'s self, name: &'s str, uid: &'s str, bytes: u32) -> BoxFuture<'s, String>;

    /// Publishes an event about a pod or about the pools, for example as a Kubernetes event.
    fn publish_event<'s>(&'s self, what: &'s Event) -> BoxFuture<'s, ()>;
}

impl std::fmt::Debug for dyn Pods {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Pods")
    }
}

/// An event about a pod or about the pools, for example a Kubernetes event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    /// Name and UID of the pod; `None` if the event is about the pools as a whole.
    pub pod: Option<(String, String)>,
    /// A word in CamelCase, as in "ScaledUp".
    pub reason: String,
    /// Description of the event, in one line.
    pub text: String,
    pub warning: bool,
}
