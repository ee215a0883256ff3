//! Points in the code at which a plan can inject a fault. At the engine's own points the node dies. At the points
//! defined here, power, messages or files are lost, or the store is slow.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::causes::{Causes, of_point};

/// A master loses power while it sends an answer that grants a vote.
pub(crate) const VOTE_GRANTED: &str = "vote-granted";
/// A master loses power while it sends an answer that accepts entries.
pub(crate) const ENTRIES_TAKEN: &str = "entries-taken";
/// While a user submits a job, the leader is cut off from the other masters.
pub(crate) const SUBMITTING: &str = "submitting";
/// A reducer requests segments: the leader briefly receives nothing from the other masters. It steps down, and then
/// leads the same term again.
pub(crate) const SHUFFLING: &str = "shuffling";
/// On submission, the new job gets a number that starts with that of a running job (213 and 21), to find code that
/// matches jobs by prefix.
pub(crate) const NUMBERING: &str = "numbering";
/// A reducer requests segments from a worker: the output of all finished maps there is deleted.
pub(crate) const SEGMENTS_GONE: &str = "segments-gone";
/// A reducer requests segments from a worker: the output of all finished maps there is damaged.
pub(crate) const SEGMENTS_DAMAGED: &str = "segments-damaged";
/// A task has written its output: all finished output on its worker is damaged.
pub(crate) const OUTPUT_DAMAGED: &str = "output-damaged";
/// A reducer requests segments from a worker: the worker begins to drain.
pub(crate) const SEGMENTS_MOVED: &str = "segments-moved";
/// A worker has sent a piece of a segment: its process dies.
pub(crate) const PIECE_SENT: &str = "piece-sent";
/// A worker has finished a task: it stalls before reporting it, long enough for a backup attempt to finish or for its
/// lease to expire.
pub(crate) const FINISHED: &str = "finished";
/// A master copies an output part to its published name: the store continues the copy for a second, but the master
/// dies.
pub(crate) const COPYING: &str = "copying";
/// A master stores the history of an ended job: the store takes a second longer.
pub(crate) const ARCHIVING: &str = "archiving";
/// The leader creates a pod: Kubernetes refuses it.
pub(crate) const POD_CREATED: &str = "pod-created";

/// Points whose fault is pending, each with the number of nodes that pass it unharmed first.
#[derive(Clone)]
pub(crate) struct Points(Arc<Mutex<Vec<(String, u8)>>>, Causes);

impl Points {
    pub(crate) fn new(causes: Causes) -> Self {
        Self(Arc::default(), causes)
    }

    /// Schedules the fault of a point for the next node that reaches it after `after` others.
    pub(crate) fn arm(&self, point: &str, after: u8) {
        self.lock().push((point.to_string(), after));
    }

    pub(crate) fn disarm(&self) {
        self.lock().clear();
    }

    fn lock(&self) -> MutexGuard<'_, Vec<(String, u8)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Called by a node at a point. Returns whether the fault happens there.
    pub(crate) fn reached(&self, point: &str) -> bool {
        let mut armed = self.lock();
        let Some(at) = armed.iter().position(|(name, _)| name == point) else { return false };
        match armed[at].1 {
            0 => {
                armed.remove(at);
                of_point(point).into_iter().for_each(|cause| self.1.add(cause));
                true
            }
            _ => {
                armed[at].1 -= 1;
                false
            }
        }
    }
}
