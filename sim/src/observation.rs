//! Messages and events between nodes, as invariants and fault points observe them.

use gristmill_cluster::node::env::Note;
use gristmill_proto::internal::v1 as wire;
use gristmill_raft::promise::{Promise, PromiseRequest};

use crate::runtime::NodeId;

/// An observed event. Requests are recorded when they arrive, and answers when they are sent, so an answer may still be
/// lost.
#[derive(Debug, Clone)]
pub(crate) enum Observation {
    /// A worker has registered. Holds its new incarnation and the apps that it offers.
    Registered(u64, Vec<wire::AppOffer>),
    /// A worker polls the leader.
    Poll(wire::Poll),
    /// The leader answers a poll. The number is the worker's incarnation.
    Answer(u64, wire::PollAnswer),
    /// A raft member receives a request.
    Request(PromiseRequest),
    /// A raft member answers a request with this promise.
    Promised(PromiseRequest, Promise),
    /// A leader has committed a command.
    Committed,
    /// A reducer asks this worker for segments.
    Fetch(NodeId),
    /// This worker has sent a piece of a segment.
    Piece(NodeId),
    /// A raft member has started with this vote and last entry on its disk.
    Start(u64, Promise),
    /// A node reports an event to its operator.
    Note(NodeId, Note),
    /// A process has ended by itself, or could not start, for this reason.
    Exit(NodeId, String),
    /// An event in a call of user code on the current node.
    Call(Call, CallEvent),
}

/// The call of a user's function for one line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Call {
    pub(crate) job: u64,
    pub(crate) map: u32,
    /// The counter in the id of the attempt that needs the result.
    pub(crate) attempt: u32,
    pub(crate) line: String,
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum CallEvent {
    /// The attempt has read the call's line, and holds it until the result is kept.
    IsSubmitted,
    Begins {
        is_helper: bool,
    },
    Ends {
        is_helper: bool,
    },
    /// The attempt has received the result, and has appended it to its journal.
    IsKept,
}
