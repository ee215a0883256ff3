//! Calls between nodes: a method with a request and a response, or a stream of responses. Messages are encoded with
//! prost, in the simulator too.
//!
//! Implementations only transport the messages and map status codes to [`CallError`]. Setting deadlines, retrying and
//! finding the leader are up to the callers.

use std::future::Future;
use std::time::Duration;

use bytes::Bytes;
use gristmill_raft::net::BoxStream;

/// Maximum size of a message, in bytes.
pub const MAX_MESSAGE_BYTES: usize = 4 << 20;

/// A method of a service, as gRPC names it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Method {
    /// Registers a worker with the leader.
    Register,
    /// A worker's long poll.
    Poll,
    /// Streams segments from a worker.
    Fetch,
    /// Asks a master for the highest feature level that it understands.
    Level,
    /// Asks the leader up to which index a master must apply the log to serve a read.
    ReadIndex,
    /// Sends a master's audit events to the leader.
    Audit,
    /// Sent by a helper to the worker that runs a slow attempt, to fetch a piece of work and return the previous
    /// result.
    Help,
}

impl Method {
    /// The path of the method's HTTP/2 request.
    pub const fn path(self) -> &'static str {
        match self {
            Self::Register => "/gristmill.internal.v1.Workers/Register",
            Self::Poll => "/gristmill.internal.v1.Workers/Poll",
            Self::Fetch => "/gristmill.internal.v1.Segments/Fetch",
            Self::Help => "/gristmill.internal.v1.Segments/Help",
            Self::Level => "/gristmill.internal.v1.Masters/Level",
            Self::ReadIndex => "/gristmill.internal.v1.Masters/ReadIndex",
            Self::Audit => "/gristmill.internal.v1.Masters/Audit",
        }
    }
}

/// Why a call failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The request was not sent.
    #[error("the request was not sent: {0}")]
    NotSent(String),
    /// The request may have been carried out.
    #[error("no answer, so the request may have been carried out: {0}")]
    Unknown(String),
    /// The called node does not lead, and did not carry out the request.
    #[error(
        "the called master is not the leader{}",
        leader.as_ref().map(|at| format!("; the leader is {at}")).unwrap_or_default()
    )]
    NotLeader {
        /// The leader's address, if the other node knows it.
        leader: Option<String>,
    },
    /// The other node rejected the request.
    #[error("the request was rejected: {0}")]
    Refused(String),
}

/// Reaches other nodes by their addresses, `host:port`.
pub trait Net: Clone + Send + Sync + 'static {
    /// Sends a request and returns the response, or fails after `within`.
    fn call(
        &self,
        to: &str,
        method: Method,
        request: Bytes,
        within: Duration,
    ) -> impl Future<Output = Result<Bytes, CallError>> + Send + 'static + use<Self>;

    /// Sends a request and returns a stream of responses, with backpressure. `stall` is the longest wait for one
    /// response.
    fn fetch(
        &self,
        to: &str,
        method: Method,
        request: Bytes,
        stall: Duration,
    ) -> BoxStream<'static, Result<Bytes, CallError>>;
}
