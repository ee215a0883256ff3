//! The replicated log in real processes on the loopback interface: nodes are killed, restarted, wiped and added during
//! writes.
//!
//! `nodes` starts and kills the processes, and `writers` records the acknowledged writes. `processes` tests crashes and
//! changes of the members, `snapshot` transfers a large snapshot, `failover` measures the time without a leader, and
//! `commands` tests `gristmill raft`.

mod commands;
mod failover;
mod nodes;
mod processes;
mod snapshot;
mod writers;

use crate::program::long;
