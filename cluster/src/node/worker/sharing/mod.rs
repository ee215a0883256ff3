//! Shares the work of slow attempts with idle slots, on this worker or on others. The engine's `job::sharing` defines
//! the pieces of work.
//!
//! A worker requests help for its attempts in its poll, and the leader passes the call on to idle workers. They run a `helper`
//! for each free slot, which fetches pieces from the `owner`. No result depends on a helper, so nothing here is retried.

mod helper;
mod owner;

use std::time::Duration;

pub(super) use helper::Helpers;
pub(super) use owner::{Owners, allowed_helpers};

use crate::node::rpc::MAX_MESSAGE_BYTES;

/// Maximum size of a piece, and of its result, in bytes. An attempt computes larger pieces itself.
const MAX_BYTES: usize = MAX_MESSAGE_BYTES - 1024;
/// Interval of a helper's heartbeats while it computes. Also the maximum time that a request waits for a piece.
const HEARTBEAT: Duration = Duration::from_secs(1);
/// A helper that is silent for this long loses its piece.
const LEASE: Duration = Duration::from_secs(10);
