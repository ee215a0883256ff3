//! The leader's interface to the code that manages worker pods. The leader tells that code how many tasks are waiting
//! and which workers are idle. In return, it is told why workers are leaving or could not be started.

use std::time::Duration;

/// Tasks of a job that wait for a slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Demand {
    /// The app's name and build.
    pub app: (String, String),
    /// Capabilities that workers must have.
    pub requires: Vec<String>,
    /// Number of additional slots that the job could use at once.
    pub waiting: u64,
}

/// A worker that runs in a pod.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PodWorker {
    pub incarnation: u64,
    pub name: String,
    /// UID of the worker's pod.
    pub uid: String,
    /// Maximum concurrent tasks.
    pub slots: u32,
    /// Number of running tasks.
    pub busy: u32,
    /// Whether the worker is draining, or will drain when its last task has ended.
    pub draining: bool,
    /// How long the worker has been idle; `None` while it runs a task.
    pub idle: Option<Duration>,
}

/// News from the code that manages the pods of workers.
#[derive(Clone, Debug)]
pub enum News {
    /// A worker's pod has ended, so the worker will not come back. The worker may already have been removed from the
    /// cluster.
    Gone {
        incarnation: u64,
        /// Why, in at most 256 bytes.
        why: String,
        /// Whether the pod ran out of memory, or ended in another way that its tasks may have caused.
        out_of_memory: bool,
    },
    /// A worker will end soon, for a reason that the leader does not control.
    Leaves {
        incarnation: u64,
        /// Why, in at most 256 bytes.
        why: String,
    },
    /// A worker must get no more tasks, finish its running ones, and drain.
    Retire { incarnation: u64 },
    /// The current problems of all pools. Replaces the previous list.
    Notices(Vec<Notices>),
}

/// Problems of a pool.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Notices {
    /// Whether the problems affect all pools.
    pub general: bool,
    /// Name of the pool.
    pub pool: String,
    /// Capabilities of the pool's workers.
    pub capabilities: Vec<String>,
    /// The problems, one line each.
    pub lines: Vec<String>,
}
