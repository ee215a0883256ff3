//! The actions on pods and workers that `decide` and `plan` choose, and that the node carries out.

use super::{Reason, Seat};

/// An action to take.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Create this pod.
    Make(Seat),
    /// Delete this pod: its worker has ended, never registered, or has drained.
    Delete {
        name: String,
        /// UID of the pod, so that a newer pod with the same name is not deleted by mistake.
        uid: String,
        /// The reason, in one line.
        why: String,
        /// Whether the pod failed to start or ended by itself. If so, its last log lines are saved.
        failed: bool,
        /// Delete it only if it still has no worker, as a worker may register in the meantime.
        unused: bool,
    },
    /// Let a worker finish its tasks, then drain it.
    Retire { incarnation: u64 },
    /// A worker's pod has ended.
    Gone {
        incarnation: u64,
        why: Reason,
        /// Name and UID of the pod.
        pod: (String, String),
    },
    /// Somebody else is deleting a worker's pod. The worker is still running, and has a grace period in which to drain.
    Leaves { incarnation: u64, why: Reason },
}
