//! The interface to other nodes: calls and streams of opaque bytes.
//!
//! Production implements it with gRPC, the simulator with its own network. [`Switchboard`] connects nodes of one
//! process for tests. The caller is responsible for deadlines and retries.

mod switchboard;

pub use switchboard::Switchboard;

use std::future::Future;
use std::time::Duration;

use bytes::Bytes;
pub use openraft_rt::BoxStream;

/// Maximum size of a message or chunk, in bytes. A read of log entries stops once it has passed 1 MiB, and its last
/// entry can add another 1 MiB.
pub const MAX_MESSAGE_BYTES: usize = (2 << 20) + (64 << 10);

/// Another node: its id and its address.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Peer {
    /// The node's id.
    pub id: u64,
    /// The node's address, as recorded in the cluster's membership.
    pub address: String,
}

/// Why a request has no answer. The variants tell callers whether repeating the request could carry it out twice.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// Nothing was sent.
    #[error("not sent: {0}")]
    NotSent(String),
    /// The request may have been carried out.
    #[error("no answer, the request may have been carried out: {0}")]
    Unknown(String),
    /// The other node rejected the request.
    #[error("refused: {0}")]
    Refused(String),
}

/// Sends messages to other nodes.
pub trait Net: Clone + Send + Sync + 'static {
    /// Sends `request` and returns the answer of [`crate::Node::handle`] on the other node. Waits for at most `within`.
    ///
    /// # Errors
    ///
    /// [`Error::NotSent`] is only allowed if nothing was sent.
    fn call(
        &self,
        to: &Peer,
        request: Bytes,
        within: Duration,
    ) -> impl Future<Output = Result<Bytes, Error>> + Send + 'static + use<Self>;

    /// Sends chunks no faster than the other node accepts them, and returns the answer of [`crate::Node::receive`]
    /// there. Fails if the other node accepts no chunk within `stall`.
    ///
    /// # Errors
    ///
    /// As for [`Net::call`].
    fn stream(
        &self,
        to: &Peer,
        chunks: BoxStream<'static, Bytes>,
        stall: Duration,
    ) -> impl Future<Output = Result<Bytes, Error>> + Send + 'static + use<Self>;

    /// Maximum bytes in a chunk of a stream, at least 1. More than 1 MiB has no effect.
    fn chunk_bytes(&self) -> usize {
        crate::snapshot::CHUNK_BYTES
    }
}

/// The server side of a node. It is a trait so that one network can connect nodes of different concrete types.
pub trait Service: Send + Sync + 'static {
    /// Answers a call.
    fn handle(&self, request: Bytes) -> openraft_rt::BoxFuture<'static, Result<Bytes, Error>>;

    /// Receives a stream.
    fn receive(&self, chunks: BoxStream<'static, Bytes>) -> openraft_rt::BoxFuture<'static, Result<Bytes, Error>>;
}
