//! Counts the workers that died under a task. A task under which several have died is a suspect, and runs alone on a
//! worker. `master/deaths` raises the counts.

use std::time::Duration;

/// Number of worker deaths after which a task must run alone on a worker.
const SUSPECT: u32 = 2;

/// Statistics on the workers that died while running a given task.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Deaths {
    pub(crate) count: u32,
    /// Total blame score from the deaths that occurred while the task ran alone.
    pub(crate) blame: u32,
    pub(crate) last: Duration,
}

impl Deaths {
    pub(crate) fn is_suspect(&self) -> bool {
        self.count >= SUSPECT
    }
}
