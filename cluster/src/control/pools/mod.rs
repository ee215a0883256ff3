//! Pools of workers, which the leader scales with the load: their settings and their pods.
//!
//! Each worker of a pool runs in a pod. The pod's name is derived from pool, generation and index. So creating the same
//! pod twice has no effect, and two masters that both believe they lead create no more pods than one. A pod records the
//! term of the leader that created it. `decide` and, for one pool, `plan` choose the actions, without side effects.
//! `node/master/pools/` carries them out, through the interface in `node/pods.rs`.

pub mod decide;
mod plan;

use std::time::Duration;

/// A worker with this capability runs only jobs that require some capability.
pub const RESERVED: &str = "reserved";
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
    /// Changes whenever other settings in the file change. Idle pods of another generation are replaced.
    pub generation: u32,
    /// Of the pools that can run a task, the one with the highest priority grows first.
    pub priority: i32,
    /// Whether its workers may run the programs of jobs.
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

/// Identifies a pod of a pool. There is at most one such pod at a time.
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
    /// Why it waits, leaves or has ended, if known.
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
    /// Whether the pod's status gives no reason besides an exit code. A pod that was evicted for its disk usage can
    /// look like this: permanently if the worker exited with 0
    /// (<https://github.com/kubernetes/kubernetes/issues/120182>), and briefly if the worker was killed.
    pub(crate) fn has_only_exited(&self) -> bool {
        !self.leaving && self.reason.as_ref().is_some_and(|reason| matches!(&*reason.word, "Completed" | "Error"))
    }

    /// Whether the worker's tasks may have caused the pod to end. Container runtimes report crashes under different
    /// reasons, so this lists the reasons that are not crashes.
    pub(crate) fn has_crashed(&self) -> bool {
        match self.reason.as_ref().map_or("", |reason| &reason.word) {
            decide::OUT_OF_MEMORY | "Evicted" => true,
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
