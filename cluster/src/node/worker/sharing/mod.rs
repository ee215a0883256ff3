//! Shares the work of slow attempts with idle slots, on this worker or on others. The engine's `job::sharing` defines
//! the pieces of work.
//!
//! A worker that runs a slow attempt, the `owner`, requests help in its poll. The leader forwards the request to idle
//! workers. Each of them runs a `helper` in every free slot, which fetches pieces of work from the owner. The owner can
//! always compute a piece itself, so nothing here is retried.
//!
//! The pieces of a remote function go the same way, but to a `service` on a worker with its capabilities. Their owner
//! cannot compute them, so it keeps asking the leader for a service.

mod helper;
mod owner;
mod service;

use std::time::Duration;

pub(super) use helper::Helpers;
pub(super) use owner::{Owners, allowed_helpers};
pub(super) use service::Services;

use crate::node::rpc::MAX_MESSAGE_BYTES;

/// Maximum bytes of a piece, or of a result, in one message. If either is larger, the owner computes the piece itself.
/// Those of a remote function take several messages.
const MAX_BYTES: usize = MAX_MESSAGE_BYTES - 1024;
/// Interval of a helper's heartbeats while it computes. Also the maximum time that a request waits for a piece.
const HEARTBEAT: Duration = Duration::from_secs(1);
/// If a helper sends no request for this long, the owner takes its piece back.
const LEASE: Duration = Duration::from_secs(10);
