//! The messages that sweeps number, and the mishaps that can befall each.

use std::future::pending;

use bytes::Bytes;
use gristmill_cluster::node::rpc::Method;
use gristmill_raft::promise;

use crate::cluster::Cluster;
use crate::moments::Mishap::{self, Crash, Damage, Delay, Error, Loss, LostAnswer, NewLeader, Partition, Race};
use crate::moments::{self, Layer};
use crate::runtime::{NodeId, here};

pub(super) fn name_of(method: Method) -> &'static str {
    match method {
        Method::Register => "Workers/Register",
        Method::Poll => "Workers/Poll",
        Method::Fetch => "Segments/Fetch",
        Method::Help => "Segments/Help",
        Method::Level => "Masters/Level",
        Method::ReadIndex => "Masters/ReadIndex",
        Method::Audit => "Masters/Audit",
    }
}

/// The name of a request between members of the log; `None` if it is not numbered.
pub(super) fn name_of_log_request(to: NodeId, request: &Bytes) -> Option<&'static str> {
    if !moments::covers_log_request(to, request) {
        return None;
    }

    Some(match promise::request(request) {
        Some(asked) if asked.is_vote => "Log/Vote",
        Some(_) => "Log/Append",
        None => "Log/PreVote",
    })
}

/// Numbers a request of the current node. Returns the mishap that concerns the request itself, if any.
pub(super) fn reach_request(name: &str, to: NodeId) -> Option<Mishap> {
    let cluster = Cluster::current()?;
    let is_to_worker = cluster.disk(to).is_none();
    let mishaps: &[Mishap] =
        if is_to_worker { &[Error, Delay, Crash, Partition, Race] } else { &[Error, Delay, Crash, NewLeader, Race] };

    let mishap =
        moments::reach(here(), Layer::Network, mishaps, || format!("sends {name} to {}", cluster.name_of(to)))?;
    match mishap {
        NewLeader => None,
        Partition => {
            moments::partition(here(), to);
            None
        }
        _ => Some(mishap),
    }
}

/// Numbers the answer of the node `from`.
pub(super) fn reach_answer(name: &str, from: NodeId) -> Option<Mishap> {
    moments::reach(from, Layer::Network, &[LostAnswer, Delay, Crash, Race], || format!("answers {name}"))
}

/// Numbers a piece of a stream that has checksums. Returns the piece as it is sent, and never returns if it is lost.
pub(super) async fn strike_piece(stream: &str, piece: Bytes) -> Bytes {
    let describe = || format!("sends {} bytes of {stream}", piece.len());
    let mishap = moments::reach(here(), Layer::Network, &[LostAnswer, Delay, Damage, Crash, Loss], describe);
    strike(mishap, piece).await
}

/// Like [`strike_piece`], for the work that a task hands to a helper.
pub(super) async fn strike_work(piece: Bytes) -> Bytes {
    let mishap = reach_answer(name_of(Method::Help), here());
    strike(mishap, piece).await
}

async fn strike(mishap: Option<Mishap>, piece: Bytes) -> Bytes {
    moments::hold(mishap).await;
    match mishap {
        Some(LostAnswer) => pending().await,
        Some(Damage) => moments::damaged(&piece).into(),
        _ => piece,
    }
}
