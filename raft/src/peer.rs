//! Connects openraft to other nodes: sends its calls as messages over [`Net`].

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable};
use openraft::network::{RPCOption, RPCTypes, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse, VoteRequest,
    VoteResponse,
};
use openraft_rt::{AsyncRuntime, OptionalSend, Select2};
use prost::Message as _;

use crate::disk::Files;
use crate::identity::Identity;
use crate::message::wire::{self, Answer, RequestBody};
use crate::message::{Invalid, Vote};
use crate::net::{self, Net, Peer};
use crate::snapshot::Sealed;
use crate::types::{Member, StoredMembership, Types};

/// Addresses of all members in the newest membership that this node knows. Connections look up the address here for
/// each call, because openraft keeps a connection even if the member's address changes.
#[derive(Clone, Default)]
pub(crate) struct Addresses(Arc<Mutex<BTreeMap<u64, String>>>);

impl Addresses {
    /// Replaces all addresses by those of a membership.
    pub(crate) fn set(&self, membership: &StoredMembership) {
        let addresses = membership.nodes().map(|(id, member)| (*id, member.address.clone()));
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = addresses.collect();
    }

    fn address_of(&self, id: u64) -> Option<String> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).get(&id).cloned()
    }
}

/// Creates connections to peers.
#[derive(Clone)]
pub(crate) struct Peers<N> {
    pub(crate) net: N,
    pub(crate) identity: Identity,
    pub(crate) addresses: Addresses,
    /// Timeout for a message that carries entries. openraft's own timeout is less than a heartbeat interval, which is
    /// too short because the follower must sync the entries to disk.
    pub(crate) append_within: Duration,
}

/// A connection from this node to one peer.
pub(crate) struct Connection<Rt, N, F> {
    peers: Peers<N>,
    peer: Peer,
    types: std::marker::PhantomData<fn() -> (Rt, F)>,
}

/// Wraps [`Peers`] with the runtime and file types that openraft's network factory needs.
pub(crate) struct Factory<Rt, N, F> {
    pub(crate) peers: Peers<N>,
    pub(crate) types: std::marker::PhantomData<fn() -> (Rt, F)>,
}

impl<Rt: AsyncRuntime, N: Net, F: Files> RaftNetworkFactory<Types<Rt>> for Factory<Rt, N, F> {
    type Network = Connection<Rt, N, F>;

    async fn new_client(&mut self, target: u64, node: &Member) -> Self::Network {
        let peer = Peer { id: target, address: node.address.clone() };
        Connection { peers: self.peers.clone(), peer, types: std::marker::PhantomData }
    }
}

type Rpc<Rt, T> = Result<T, RPCError<Types<Rt>>>;

impl<Rt: AsyncRuntime, N: Net, F: Files> Connection<Rt, N, F> {
    /// The peer with its current address.
    fn peer(&self) -> Peer {
        let address = self.peers.addresses.address_of(self.peer.id).unwrap_or_else(|| self.peer.address.clone());
        Peer { id: self.peer.id, address }
    }

    async fn call(&self, kind: RPCTypes, ask: RequestBody, option: &RPCOption) -> Rpc<Rt, Answer> {
        let Identity { cluster, node: me } = self.peers.identity;
        let has_entries = matches!(&ask, RequestBody::Append(append) if !append.entries.is_empty());
        let within = if has_entries { self.peers.append_within } else { option.soft_ttl() };
        let request = wire::Request { cluster, from: me, to: self.peer.id, ask: Some(ask) };
        let sent = self.peers.net.call(&self.peer(), request.encode_to_vec().into(), within);
        let Ok(answer) = Rt::timeout(within, sent).await else {
            let timeout = Timeout { action: kind, id: me, target: self.peer.id, timeout: within };
            return Err(RPCError::Timeout(timeout));
        };
        let answer = answer.map_err(|error| match error {
            net::Error::NotSent(_) => RPCError::Unreachable(Unreachable::new(&error)),
            _ => RPCError::Network(NetworkError::new(&error)),
        })?;

        let response = wire::Response::decode(answer).map_err(|e| invalid(&e.into()))?;
        response.answer.ok_or_else(|| invalid(&Invalid::Missing("the answer")))
    }
}

fn invalid<Rt: AsyncRuntime>(error: &Invalid) -> RPCError<Types<Rt>> {
    RPCError::Network(NetworkError::new(error))
}

fn other_answer<Rt: AsyncRuntime>() -> RPCError<Types<Rt>> {
    invalid(&Invalid::Missing("an answer to this request"))
}

impl<Rt: AsyncRuntime, N: Net, F: Files> RaftNetworkV2<Types<Rt>> for Connection<Rt, N, F> {
    type SnapshotData = Sealed<F>;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<Types<Rt>>,
        option: RPCOption,
    ) -> Rpc<Rt, AppendResult<Types<Rt>>> {
        let body = RequestBody::Append((&rpc).into());
        match self.call(RPCTypes::AppendEntries, body, &option).await? {
            Answer::Append(answer) => answer.result_of(&rpc).map_err(|e| invalid(&e)),
            _ => Err(other_answer()),
        }
    }

    async fn vote(&mut self, rpc: VoteRequest<Types<Rt>>, option: RPCOption) -> Rpc<Rt, VoteResponse<Types<Rt>>> {
        let body = RequestBody::Vote((&rpc).into());
        match self.call(RPCTypes::Vote, body, &option).await? {
            Answer::Vote(answer) => answer.try_into().map_err(|e| invalid(&e)),
            _ => Err(other_answer()),
        }
    }

    async fn pre_vote(&mut self, rpc: VoteRequest<Types<Rt>>, option: RPCOption) -> Rpc<Rt, VoteResponse<Types<Rt>>> {
        let body = RequestBody::PreVote((&rpc).into());
        match self.call(RPCTypes::Vote, body, &option).await? {
            Answer::Vote(answer) => answer.try_into().map_err(|e| invalid(&e)),
            _ => Err(other_answer()),
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types<Rt>>,
        option: RPCOption,
    ) -> Rpc<Rt, TransferLeaderResponse<Types<Rt>>> {
        let body = RequestBody::Transfer((&request).into());
        match self.call(RPCTypes::TransferLeader, body, &option).await? {
            Answer::Transfer(answer) => wire::to_transferred(answer).map_err(|e| invalid(&e)),
            _ => Err(other_answer()),
        }
    }

    async fn full_snapshot(
        &mut self,
        vote: crate::types::Vote,
        snapshot: openraft::alias::SnapshotOf<Types<Rt>, Sealed<F>>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<Types<Rt>>, StreamingError<Types<Rt>>> {
        let head = wire::SnapshotHead {
            cluster: self.peers.identity.cluster,
            from: self.peers.identity.node,
            to: self.peer.id,
            vote: Some((&vote).into()),
            bytes: snapshot.snapshot.bytes,
        };
        let first = futures_util::stream::iter([Bytes::from(head.encode_to_vec())]);
        let chunks = first.chain(chunks_of(snapshot.snapshot, self.peers.net.chunk_bytes()));
        let sent = self.peers.net.stream(&self.peer(), Box::pin(chunks), option.soft_ttl());
        let answer = match Rt::select2(Box::pin(cancel), Box::pin(sent)).await {
            Select2::First(closed) => return Err(closed.into()),
            Select2::Second(answer) => answer.map_err(|error| match error {
                net::Error::NotSent(_) => StreamingError::Unreachable(Unreachable::new(&error)),
                _ => StreamingError::Network(NetworkError::new(&error)),
            })?,
        };

        let taken = wire::SnapshotTaken::decode(answer).map_err(|e| NetworkError::new(&Invalid::from(e)))?;
        let vote: Vote = taken.vote.ok_or_else(|| NetworkError::new(&Invalid::Missing("the vote")))?;
        Ok(SnapshotResponse::new(vote.into()))
    }
}

/// The bytes of a snapshot's file. The stream ends early if the disk fails; the receiver then notices the missing
/// bytes.
fn chunks_of<F: Files>(sealed: Sealed<F>, max_bytes: usize) -> impl futures_util::Stream<Item = Bytes> + Send {
    futures_util::stream::unfold((sealed, 0), move |(sealed, offset)| async move {
        if offset >= sealed.bytes {
            return None;
        }

        let mut chunk = sealed.chunk(offset).ok()?;
        chunk.truncate(max_bytes);
        if chunk.is_empty() {
            return None;
        }

        let next = offset + chunk.len() as u64;
        Some((Bytes::from(chunk), (sealed, next)))
    })
}
