//! The state machine of the replicated log. It applies commands to the state, and collects the changes, so that the
//! leader need not scan the whole state after each command.

use std::io;
use std::sync::{Arc, Mutex, PoisonError};

use gristmill_engine::knob;
use gristmill_raft::StateMachine;
use gristmill_raft::runtime::AsyncRuntime;
use prost::Message as _;

use super::signal::Signal;
use crate::control::apply::Change;
use crate::control::snapshot::View;
use crate::control::state::State;

/// Maximum number of changes kept for the leader. If there are more, the leader scans the whole state.
const MAX_CHANGES: usize = 100_000;

/// Changes applied since the last [`ChangeQueue::take`].
pub(crate) struct ChangeQueue<Rt: AsyncRuntime> {
    changes: Mutex<PendingChanges>,
    pub(crate) signal: Signal<Rt>,
}

#[derive(Default)]
struct PendingChanges {
    changes: Vec<Change>,
    /// Set if the list of changes is incomplete, so that any part of the state may have changed.
    is_incomplete: bool,
}

impl<Rt: AsyncRuntime> Default for ChangeQueue<Rt> {
    fn default() -> Self {
        Self { changes: Mutex::default(), signal: Signal::default() }
    }
}

impl<Rt: AsyncRuntime> ChangeQueue<Rt> {
    /// Changes since the last call; `None` if any part of the state may have changed.
    pub(crate) fn take(&self) -> Option<Vec<Change>> {
        let mut pending = self.changes.lock().unwrap_or_else(PoisonError::into_inner);
        let PendingChanges { changes, is_incomplete } = std::mem::take(&mut *pending);
        if is_incomplete { None } else { Some(changes) }
    }

    fn add(&self, changes: Vec<Change>) {
        let mut pending = self.changes.lock().unwrap_or_else(PoisonError::into_inner);
        if pending.changes.len() + changes.len() > knob!(MAX_CHANGES, 1, 8) {
            *pending = PendingChanges { changes: Vec::new(), is_incomplete: true };
        } else {
            pending.changes.extend(changes);
        }
        drop(pending);
        self.signal.raise();
    }

    fn mark_all_changed(&self) {
        *self.changes.lock().unwrap_or_else(PoisonError::into_inner) =
            PendingChanges { changes: Vec::new(), is_incomplete: true };
        self.signal.raise();
    }
}

/// The state on one node.
pub struct Replica<Rt: AsyncRuntime> {
    pub(crate) state: State,
    changes: Arc<ChangeQueue<Rt>>,
}

impl<Rt: AsyncRuntime> Replica<Rt> {
    /// `level` is the highest feature level whose commands this build understands.
    pub(crate) fn new(changes: Arc<ChangeQueue<Rt>>, level: u32) -> Self {
        Self { state: State::understanding(level), changes }
    }
}

impl<Rt: AsyncRuntime> StateMachine for Replica<Rt> {
    type View = View;

    fn apply(&mut self, index: u64, command: &[u8]) -> io::Result<Vec<u8>> {
        let applied = self.state.apply(index, command).map_err(io::Error::other)?;
        self.changes.add(applied.changes);
        Ok(applied.reply.encode_to_vec())
    }

    fn snapshot(&self) -> View {
        self.state.snapshot()
    }

    fn restore(&mut self, snapshot: &mut dyn io::Read) -> io::Result<()> {
        self.state = self.state.restored(snapshot).map_err(io::Error::other)?;
        self.changes.mark_all_changed();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use gristmill_raft::tokio::TokioRuntime;

    use super::*;

    #[test]
    fn changes_are_listed_up_to_their_bound() {
        let queue = ChangeQueue::<TokioRuntime>::default();
        for (count, listed) in [(1, Some(1)), (MAX_CHANGES, Some(MAX_CHANGES)), (MAX_CHANGES + 1, None), (1, Some(1))] {
            queue.add(vec![Change::Pools; count]);
            assert_eq!(queue.take().map(|changes| changes.len()), listed);
        }
    }
}
