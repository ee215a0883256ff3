//! Shares slow attempts with idle slots, of this worker or of others. The engine's `job::sharing` has the pieces of work.
//!
//! A worker whose attempts want help says so in its poll, and the leader calls idle workers. These run a `helper` for each
//! free slot, which fetches pieces from their `owner`. No result depends on a helper, so nothing here is retried.

mod helper;
mod owner;

use std::time::Duration;

pub(super) use helper::Helpers;
pub(super) use owner::{Owners, allowed_helpers};

use crate::node::rpc::MAX_MESSAGE_BYTES;

/// Maximum bytes of a piece, and of its result. An attempt computes larger ones itself.
const MAX_BYTES: usize = MAX_MESSAGE_BYTES - 1024;
/// Interval of a helper's requests while it computes, and longest wait of a request for a piece.
const HEARTBEAT: Duration = Duration::from_secs(1);
/// A helper that is silent for this long loses its piece.
const LEASE: Duration = Duration::from_secs(10);
