//! Fault points: named places in the code at which a plan can inject a fault. At the points that the engine defines,
//! the node dies. The points defined here have other effects, such as a power loss, lost messages or files, or a slow
//! store.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::causes::{Causes, cause_of_point};

/// A master loses power while it sends an answer that grants a vote.
pub(crate) const VOTE_GRANTED: &str = "vote-granted";
/// A master loses power while it sends an answer that accepts entries.
pub(crate) const ENTRIES_TAKEN: &str = "entries-taken";
/// While a user submits a job, the leader is cut off from the other masters.
pub(crate) const SUBMITTING: &str = "submitting";
/// When a reducer requests segments, the leader briefly stops receiving messages from the other masters. It steps down,
/// and then resumes leading in the same term.
pub(crate) const SHUFFLING: &str = "shuffling";
/// When a job is submitted, it gets a number that starts with the digits of a running job's number (210 for job 21).
/// This exposes code that matches jobs by prefix.
pub(crate) const NUMBERING: &str = "numbering";
/// When a reducer requests segments from a worker, all finished map output on that worker is deleted.
pub(crate) const SEGMENTS_GONE: &str = "segments-gone";
/// When a reducer requests segments from a worker, all finished map output on that worker is corrupted.
pub(crate) const SEGMENTS_DAMAGED: &str = "segments-damaged";
/// When a task has written its output, all finished output on its worker is corrupted.
pub(crate) const OUTPUT_DAMAGED: &str = "output-damaged";
/// When a reducer requests segments from a worker, that worker begins to drain.
pub(crate) const SEGMENTS_MOVED: &str = "segments-moved";
/// A worker's process dies right after it has sent a piece of a segment.
pub(crate) const PIECE_SENT: &str = "piece-sent";
/// A worker stalls between finishing a task and reporting it, long enough for a backup attempt to finish or for its
/// lease to expire.
pub(crate) const FINISHED: &str = "finished";
/// A master dies while it copies an output part to its published name. The store carries on with the copy, which takes
/// a second.
pub(crate) const COPYING: &str = "copying";
/// Storing the history of an ended job takes an extra second.
pub(crate) const ARCHIVING: &str = "archiving";
/// Kubernetes rejects the leader's request to create a pod.
pub(crate) const POD_CREATED: &str = "pod-created";

/// The armed points, each with the number of times that it must still be reached before its fault fires.
#[derive(Clone)]
pub(crate) struct Points {
    armed: Arc<Mutex<Vec<(String, u8)>>>,
    causes: Causes,
}

impl Points {
    pub(crate) fn new(causes: Causes) -> Self {
        Self { armed: Arc::default(), causes }
    }

    /// Arms a point. It can be reached `after` times without effect, and its fault fires the next time.
    pub(crate) fn arm(&self, point: &str, after: u8) {
        self.lock().push((point.to_string(), after));
    }

    pub(crate) fn disarm(&self) {
        self.lock().clear();
    }

    fn lock(&self) -> MutexGuard<'_, Vec<(String, u8)>> {
        self.armed.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Called by a node at a point. Returns whether the fault happens there.
    pub(crate) fn fires(&self, point: &str) -> bool {
        let mut armed = self.lock();
        let Some(index) = armed.iter().position(|(name, _)| name == point) else { return false };
        let (_, remaining) = &mut armed[index];
        if *remaining > 0 {
            *remaining -= 1;
            return false;
        }

        armed.remove(index);
        if let Some(cause) = cause_of_point(point) {
            self.causes.add(cause);
        }
        true
    }
}
