//! Extracts durability promises from Raft messages, so that tests and simulators can check that nodes keep them.
//!
//! By granting a vote or accepting entries, a node promises that the vote or the entries are on its disk and will
//! survive any crash (Ongaro and Ousterhout, "In search of an understandable consensus algorithm", 2014, Figure 2,
//! "updated on stable storage before responding").

use prost::Message as _;

use crate::log::head::Head;
use crate::message::Vote;
use crate::message::wire::{Answer, Request, RequestBody, Response, SnapshotHead};

/// A vote of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ballot {
    pub term: u64,
    /// The candidate's id.
    pub node: u64,
    /// Whether a quorum granted it.
    pub committed: bool,
}

impl Ballot {
    /// Whether a node may change its vote from `before` to this one. Within a term, it may only switch to another
    /// candidate if that candidate has won the election.
    pub fn may_follow(self, before: Self) -> bool {
        if self.term != before.term {
            return self.term > before.term;
        }

        if self.committed != before.committed {
            return self.committed;
        }
        self.node == before.node
    }
}

/// Term and index of an entry.
pub type EntryId = (u64, u64);

/// The vote and the last entry that a node has promised to keep, or that are on its disk.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Promise {
    pub vote: Option<Ballot>,
    /// The last entry of its log.
    pub last: Option<EntryId>,
}

/// The fields of a request that determine what the recipient promises by accepting it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PromiseRequest {
    /// The recipient's node id.
    pub node: u64,
    /// The sender's vote. A leader of a later term may make the node truncate entries that it had promised to an
    /// earlier one.
    pub vote: Ballot,
    /// For an append: the last entry in the request or, if it has none, the entry that it follows.
    last: Option<EntryId>,
    /// Whether the request asks for a vote. Otherwise it sends entries.
    pub is_vote: bool,
}

impl From<&Vote> for Ballot {
    fn from(vote: &Vote) -> Self {
        Self { term: vote.term, node: vote.node, committed: vote.committed }
    }
}

/// Parses a request. Returns `None` if it is invalid, or if answering it promises nothing, as with a pre-vote.
pub fn request(request: &[u8]) -> Option<PromiseRequest> {
    let request = Request::decode(request).ok()?;
    let node = request.to;
    match request.ask? {
        RequestBody::Append(append) => {
            let (vote, last) = append.claims()?;
            Some(PromiseRequest { node, vote: vote.into(), last, is_vote: false })
        }
        RequestBody::Vote(ballot) => {
            Some(PromiseRequest { node, vote: ballot.vote.as_ref()?.into(), last: None, is_vote: true })
        }
        RequestBody::PreVote(_) | RequestBody::Transfer(_) => None,
    }
}

/// Reads the first chunk of a snapshot stream.
pub fn snapshot_request(head: &[u8]) -> Option<PromiseRequest> {
    let head = SnapshotHead::decode(head).ok()?;
    Some(PromiseRequest { node: head.to, vote: head.vote.as_ref()?.into(), last: None, is_vote: false })
}

/// The promise that an answer to a request makes; `None` if it makes none.
pub fn promised(request: &PromiseRequest, answer: &[u8]) -> Option<Promise> {
    let vote = Some(request.vote);
    match Response::decode(answer).ok()?.answer? {
        Answer::Vote(voted) if request.is_vote && voted.granted => Some(Promise { vote, last: None }),
        Answer::Append(appended) if !request.is_vote && appended.is_success() => {
            Some(Promise { vote, last: request.last })
        }
        _ => None,
    }
}

impl From<&Head> for Promise {
    fn from(head: &Head) -> Self {
        let vote = head.vote.as_ref().map(|vote| Ballot::from(&Vote::from(vote)));
        let last = head.last.as_ref().map(|tip| (tip.id.committed_leader_id().term, tip.id.index()));
        Self { vote, last }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_vote_changes_within_a_term_only_to_the_winner() {
        let ballot = |term, node, committed| Ballot { term, node, committed };
        assert!(ballot(2, 1, false).may_follow(ballot(1, 2, true)), "a later term");
        assert!(!ballot(1, 1, true).may_follow(ballot(2, 1, false)), "an earlier term");
        assert!(!ballot(1, 1, false).may_follow(ballot(1, 2, false)), "two votes in one term");
        assert!(ballot(1, 1, true).may_follow(ballot(1, 2, false)), "a quorum elected the other node");
        assert!(!ballot(1, 1, true).may_follow(ballot(1, 2, true)), "a term has one leader");
        assert!(!ballot(1, 1, false).may_follow(ballot(1, 1, true)), "an election cannot be undone");
    }
}
