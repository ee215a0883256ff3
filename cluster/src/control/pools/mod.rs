//! Settings and pods of worker pools. The leader scales each pool with the load.
//!
//! Each worker of a pool runs in a pod. The pod's name is derived from its pool, generation and index, so creating the
//! same pod twice has no effect, even if two masters both believe that they lead. A pod records the term of the leader
//! that created it. `decide` chooses the actions for all pools, and calls `plan` for each pool. Neither has side
//! effects: `node/master/pools/` carries the actions out, through the interface in `node/pods.rs`.

mod action;
pub mod decide;
mod memory;
mod plan;

use std::time::Duration;

pub use super::workers::RESERVED;

/// Reason that Kubernetes gives for a container that ran out of memory (`ContainerStateTerminated.reason`).
pub const OUT_OF_MEMORY: &str = "OOMKilled";
/// The apps that a worker offers only with `--processes`.
const PROGRAMS: [&str; 3] = ["mrjob", "python", "streaming"];

/// Settings of a pool, as read from its file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pool {
    /// Name: at most 32 bytes of `a-z`, `0-9` and `-`.
    pub name: String,
    /// Minimum number of workers, which are kept even without work.
    pub min: u32,
    /// Maximum number of workers: at least `min`, at most 10,000.
    pub max: u32,
    /// How long a worker beyond the minimum may be idle before it is drained.
    pub idle: Duration,
    /// Maximum number of pods whose workers have not registered yet.
    pub pending: u32,
    /// Time limit for a worker to register. After it, the pod is deleted.
    pub start_within: Duration,
    /// Maximum concurrent tasks of a worker.
    pub slots: u32,
    /// Capabilities of its workers.
    pub capabilities: Vec<String>,
    /// Identifies the version of the pod configuration in the pool's file. Idle pods of another generation are
    /// replaced.
    pub generation: u32,
    /// Of the pools that can run a task, the one with the highest priority grows first.
    pub priority: i32,
    /// Whether the pool's workers may run user code in subprocesses (`--processes`).
    pub runs_programs: bool,
}

impl Pool {
    /// Whether the pool's workers are allowed to offer this app.
    pub(crate) fn may_offer(&self, app: &str) -> bool {
        self.runs_programs || !is_program(app)
    }
}

pub(crate) fn is_program(app: &str) -> bool {
    PROGRAMS.contains(&app)
}

/// A position for one pod in a pool. At most one pod occupies a seat at a time.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Seat {
    pub pool: String,
    /// Generation of the pool's file.
    pub generation: u32,
    /// Number of the pod in its generation, from 0. Reused once the pod is gone.
    pub index: u32,
}

/// A pod, as Kubernetes last reported it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pod {
    /// Name of the pod, unique among the existing pods.
    pub name: String,
    /// UID of the pod. Kubernetes never reuses it.
    pub uid: String,
    /// Its pool, generation and index; `None` if it belongs to this cluster but to no pool.
    pub seat: Option<Seat>,
    /// Term of the leader that created it.
    pub term: u64,
    /// When it was created, in milliseconds since 1970 by the clock of Kubernetes.
    pub created_ms: u64,
    pub phase: Phase,
    /// Whether it is being deleted or is about to be.
    pub leaving: bool,
    /// Why the pod is pending, is being deleted or has ended, if known.
    pub reason: Option<Reason>,
}

/// State of a pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    /// The pod's worker has not been started.
    Pending,
    /// The pod's worker has been started.
    Running,
    /// The pod has ended and is not restarted.
    Ended,
}

impl Pod {
    /// Whether the pod's status gives no reason besides an exit code. This can hide an eviction for disk usage. If the
    /// evicted worker exited with 0, the status never shows the eviction
    /// (<https://github.com/kubernetes/kubernetes/issues/120182>). If the worker was killed, the status shows it after
    /// a short delay.
    pub(crate) fn has_only_exited(&self) -> bool {
        !self.leaving && self.reason.as_ref().is_some_and(|reason| matches!(&*reason.word, "Completed" | "Error"))
    }

    /// Whether the worker's tasks may have caused the pod to end. Container runtimes report crashes under different
    /// reasons, so this lists the reasons that are not crashes.
    pub(crate) fn has_crashed(&self) -> bool {
        match self.reason.as_ref().map_or("", |reason| &reason.word) {
            OUT_OF_MEMORY | "Evicted" => true,
            "Completed" | "DeadlineExceeded" | "NodeLost" | "NodeShutdown" | "Preempting" | "Shutdown"
            | "Terminated" => false,
            _ => !self.leaving,
        }
    }
}

/// Why a pod does not run, or will soon end.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Reason {
    /// One word, as Kubernetes reports it: "OOMKilled", "Evicted", "ImagePullBackOff", "Unschedulable". At most 64
    /// bytes.
    pub word: String,
    /// Details in one line of at most 256 bytes.
    pub text: String,
}

impl std::fmt::Display for Reason {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.text.as_str() {
            "" => write!(f, "{}", self.word),
            text => write!(f, "{}: {text}", self.word),
        }
    }
}
