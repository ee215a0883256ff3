//! Answers requests of other nodes, and receives snapshots from the leader.

use std::future::Future;
use std::sync::PoisonError;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use gristmill_knob::knob;
use openraft::errors::Fatal;
use openraft::raft::AppendEntriesRequest;
use openraft::type_config::TypeConfigExt as _;
use openraft_rt::{AsyncRuntime, BoxFuture, BoxStream};
use prost::Message as _;

use super::{Env, Node, id};
use crate::machine::StateMachine;
use crate::message::wire::{self, Answer, RequestBody};
use crate::message::{self, Invalid};
use crate::net::{Error, Service};
use crate::snapshot::{Kind, Unfinished};
use crate::types::Types;

/// How long to wait for the next chunk of an incoming snapshot, as a multiple of the longest election timeout.
const STALL: u32 = 20;

fn refused(error: &dyn std::error::Error) -> Error {
    Error::Refused(crate::chain(error))
}

fn invalid(error: Invalid) -> Error {
    refused(&error)
}

impl<E: Env, S: StateMachine> Node<E, S> {
    /// Answers a request from another node. The caller must have authenticated the sender.
    ///
    /// # Errors
    ///
    /// [`Error::Refused`] if the request is invalid or not for this node, or if the node has ended.
    pub async fn handle(&self, request: Bytes) -> Result<Bytes, Error> {
        let request = wire::Request::decode(request).map_err(|e| invalid(e.into()))?;
        self.check_address(request.cluster, request.to)?;
        let raft = &self.inner.raft;
        let body = request.ask.ok_or_else(|| invalid(Invalid::Missing("the content of the request")))?;
        let answer = match body {
            RequestBody::Append(append) => {
                let append: AppendEntriesRequest<Types<E::Rt>> = append.try_into().map_err(invalid)?;
                let last = append.last_log_id();
                let result = raft.append_entries(append).await.map_err(|e| refused(&e))?;
                let answer = wire::Appended::new(result, last);
                if answer.is_success() {
                    let now = Types::<E::Rt>::now();
                    *self.inner.replicated_at.lock().unwrap_or_else(PoisonError::into_inner) = Some(now);
                }
                Answer::Append(answer)
            }
            RequestBody::Vote(ballot) => {
                let ballot = ballot.try_into().map_err(invalid)?;
                let response = raft.vote(ballot).await.map_err(|e| refused(&e))?;
                Answer::Vote(response.into())
            }
            RequestBody::PreVote(ballot) => {
                let ballot = ballot.try_into().map_err(invalid)?;
                let response = raft.pre_vote(ballot).await.map_err(|e| refused(&e))?;
                Answer::Vote(response.into())
            }
            RequestBody::Transfer(transfer) => {
                let transfer = transfer.try_into().map_err(invalid)?;
                let response = raft.handle_transfer_leader(transfer).await.map_err(|e| refused(&e))?;
                Answer::Transfer(wire::from_transferred(response))
            }
        };
        Ok(wire::Response { answer: Some(answer) }.encode_to_vec().into())
    }

    fn check_address(&self, cluster: u64, to: u64) -> Result<(), Error> {
        let me = self.inner.identity;
        if cluster != me.cluster {
            return Err(Error::Refused(format!(
                "this node belongs to cluster {:016x}, not to {cluster:016x}",
                me.cluster
            )));
        }

        if to != me.node {
            return Err(Error::Refused(format!("this is {}, not {}", id(me.node), id(to))));
        }
        Ok(())
    }

    /// Receives a snapshot from the leader: a header chunk, followed by the bytes of the snapshot file.
    ///
    /// # Errors
    ///
    /// As for [`Node::handle`], and if the snapshot is incomplete or another one is being received.
    pub async fn receive(&self, mut chunks: BoxStream<'static, Bytes>) -> Result<Bytes, Error> {
        let first = chunks.next().await.ok_or_else(|| invalid(Invalid::Missing("the head of the snapshot")))?;
        let head = wire::SnapshotHead::decode(first).map_err(|e| invalid(e.into()))?;
        self.check_address(head.cluster, head.to)?;
        let _turn = Turn::take(&self.inner.receiving)
            .ok_or_else(|| Error::Refused("another snapshot is being received; try again later".to_string()))?;
        let vote = head.vote.ok_or_else(|| invalid(Invalid::Missing("the vote")))?.into();

        let file = Unfinished::begin(self.inner.files.clone(), Kind::Received).await;
        let mut file = file.map_err(|e| refused(&e))?;
        let stall = self.inner.election_max * knob!(STALL, 5, 10);
        if let Err(error) = fill::<E::Rt, _>(&mut file, &mut chunks, head.bytes, stall).await {
            file.discard().await;
            return Err(error);
        }

        let sealed = file.into_sealed();
        let meta = sealed.check_in_turns().await.map_err(|e| refused(&e))?;
        let snapshot = openraft::Snapshot { meta, snapshot: sealed };
        let installed: Result<_, Fatal<Types<E::Rt>>> = self.inner.raft.install_full_snapshot(vote, snapshot).await;
        let vote = installed.map_err(|e| refused(&e))?.vote;
        let taken = wire::SnapshotTaken { vote: Some(message::Vote::from(&vote)) };
        Ok(taken.encode_to_vec().into())
    }
}

/// Writes chunks to the file as they arrive. Gives up if none arrives for `stall`, because a stalled transfer blocks
/// all other incoming snapshots.
async fn fill<Rt: AsyncRuntime, F: crate::disk::Files>(
    file: &mut Unfinished<F>,
    chunks: &mut BoxStream<'static, Bytes>,
    expected: u64,
    stall: Duration,
) -> Result<(), Error> {
    let mut found = 0;
    loop {
        let chunk = Rt::timeout(stall, chunks.next()).await;
        let chunk =
            chunk.map_err(|_| Error::Refused(format!("the leader sent no more of the snapshot for {stall:?}")))?;
        let Some(chunk) = chunk else { break };
        found += chunk.len() as u64;
        if found > expected {
            break;
        }
        file.add(chunk.into()).await.map_err(|e| refused(&e))?;
    }

    if found == expected {
        return Ok(());
    }
    Err(Error::Refused(format!("received {found} bytes of a snapshot of {expected} bytes")))
}

/// Guard that limits a node to one incoming snapshot at a time. Dropping it allows the next transfer.
struct Turn<'a>(&'a std::sync::atomic::AtomicBool);

impl<'a> Turn<'a> {
    fn take(taken: &'a std::sync::atomic::AtomicBool) -> Option<Self> {
        let was_taken = taken.swap(true, std::sync::atomic::Ordering::Acquire);
        // Build the guard only if the turn is free: dropping an unused one would end the running transfer's turn.
        if was_taken { None } else { Some(Self(taken)) }
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.0.store(false, std::sync::atomic::Ordering::Release);
    }
}

impl<E: Env, S: StateMachine> Service for Node<E, S> {
    fn handle(&self, request: Bytes) -> BoxFuture<'static, Result<Bytes, Error>> {
        let node = self.clone();
        in_its_own_task::<E::Rt>(async move { node.handle(request).await })
    }

    fn receive(&self, chunks: BoxStream<'static, Bytes>) -> BoxFuture<'static, Result<Bytes, Error>> {
        let node = self.clone();
        in_its_own_task::<E::Rt>(async move { node.receive(chunks).await })
    }
}

/// Runs the work in a separate task, so that it continues if the caller stops waiting.
fn in_its_own_task<Rt: AsyncRuntime>(
    work: impl Future<Output = Result<Bytes, Error>> + Send + 'static,
) -> BoxFuture<'static, Result<Bytes, Error>> {
    let task = Rt::spawn(work);
    Box::pin(async move { task.await.unwrap_or_else(|e| Err(Error::Unknown(e.to_string()))) })
}

#[cfg(test)]
mod tests {
    use super::Turn;

    #[test]
    fn a_refused_transfer_leaves_the_turn_taken() {
        let taken = false.into();
        let first = Turn::take(&taken);
        assert!(first.is_some());
        assert!(Turn::take(&taken).is_none());
        assert!(Turn::take(&taken).is_none());
        drop(first);
        assert!(Turn::take(&taken).is_some());
    }
}
