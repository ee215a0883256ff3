//! Changes the members of the cluster, and hands over its leadership.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft::ChangeMembers;
use openraft::errors::{InitializeError, RaftError};
use openraft_rt::{AsyncRuntime, Instant as _, WatchReceiver as _};

use super::{Env, Error, Node, id};
use crate::machine::StateMachine;
use crate::net::Peer;
use crate::types::Member;

// Values of openraft's `retain` argument, which decides what becomes of removed voters.
const KEEP_AS_LEARNERS: bool = true;
const REMOVE_ENTIRELY: bool = false;

impl<E: Env, S: StateMachine> Node<E, S> {
    /// Creates a new cluster from `members`, which must include this node. The caller must ensure that this is called
    /// once, on one node, while all members are reachable and have empty logs.
    ///
    /// # Errors
    ///
    /// [`Error::Refused`] if this node already belongs to a cluster or is not among them.
    pub async fn initialize(&self, members: &[Peer]) -> Result<(), Error> {
        let members: BTreeMap<u64, Member> =
            members.iter().map(|peer| (peer.id, Member { address: peer.address.clone() })).collect();
        self.inner.raft.initialize(members).await.map_err(|error| match error {
            RaftError::APIError(InitializeError::NotAllowed(_)) => {
                Error::Refused("this node already belongs to a cluster".to_string())
            }
            RaftError::APIError(error) => Error::Refused(error.to_string()),
            RaftError::Fatal(fatal) => Error::Unknown(self.why_ended(&fatal)),
        })
    }

    /// Adds a node: first as a learner, until it has caught up with the log, then as a voter. If it is a member
    /// already, updates its address. Repeating the call does no harm.
    ///
    /// # Errors
    ///
    /// The errors of [`Node::propose`]; [`Error::Refused`] while another change is going on.
    pub async fn add_member(&self, peer: &Peer) -> Result<(), Error> {
        self.add_learner(peer).await?;
        if self.is_voter(peer.id) {
            return Ok(());
        }
        let voters = ChangeMembers::AddVoterIds(BTreeSet::from([peer.id]));
        let changed = self.inner.raft.change_membership(voters, KEEP_AS_LEARNERS).await;
        changed.map(drop).map_err(|error| self.write_error(error))
    }

    /// Adds a learner, which receives the log but does not vote, and waits until it has caught up.
    ///
    /// # Errors
    ///
    /// The errors of [`Node::add_member`]; [`Error::NotLeader`] also if leadership is lost meanwhile. In this case,
    /// repeat the call.
    pub(crate) async fn add_learner(&self, peer: &Peer) -> Result<(), Error> {
        let member = Member { address: peer.address.clone() };
        let known = self.member(peer.id);
        let added = if known.as_ref().is_some_and(|known| *known != member) {
            // The node is already a member, with another address. Update the address without changing whether it votes.
            let moved = ChangeMembers::SetNodes(BTreeMap::from([(peer.id, member)]));
            self.inner.raft.change_membership(moved, KEEP_AS_LEARNERS).await
        } else {
            let blocking = false;
            self.inner.raft.add_learner(peer.id, member, blocking).await
        };

        let added = added.map_err(|error| self.write_error(error))?;
        if peer.id == self.inner.identity.node {
            return Ok(());
        }
        self.caught_up(peer.id, added.log_id.index()).await
    }

    /// A node's entry in the newest membership.
    fn member(&self, id: u64) -> Option<Member> {
        let receiver = self.inner.raft.metrics();
        let metrics = receiver.borrow_watched();
        metrics.membership_config.membership().get_node(&id).cloned()
    }

    fn is_voter(&self, id: u64) -> bool {
        let receiver = self.inner.raft.metrics();
        let metrics = receiver.borrow_watched();
        metrics.membership_config.voter_ids().any(|voter| voter == id)
    }

    /// Waits until `node` has replicated the log up to `index`. openraft's own check for an up-to-date node passes much
    /// earlier. It could let a node become a voter while it still needs a snapshot, and the cluster might then have to
    /// wait for that snapshot.
    async fn caught_up(&self, node: u64, index: u64) -> Result<(), Error> {
        let mut metrics = self.inner.raft.metrics();
        let seen = metrics.wait_until(|m| match &m.replication {
            Some(matched) => {
                let replicated = matched.get(&node).copied().flatten();
                replicated.is_some_and(|last| last.index() >= index)
            }
            // This node has lost its leadership.
            None => true,
        });
        let seen = seen.await.map_err(|_| Error::Ended(self.ended().unwrap_or_default()))?;
        match seen.replication {
            Some(_) => Ok(()),
            None => Err(Error::NotLeader { leader: self.watch().now().leader }),
        }
    }

    /// Removes a node, voter or learner. Its id is never used again. A leader that removes itself leads until another
    /// is elected.
    ///
    /// # Errors
    ///
    /// The errors of [`Node::add_member`]; [`Error::Refused`] for the last voter.
    pub async fn remove_member(&self, node: u64) -> Result<(), Error> {
        let (voters, is_member) = {
            let metrics = self.inner.raft.metrics();
            let metrics = metrics.borrow_watched();
            let membership = metrics.membership_config.membership();
            (membership.voter_ids().collect::<BTreeSet<_>>(), membership.get_node(&node).is_some())
        };
        if voters.contains(&node) {
            let change = ChangeMembers::RemoveVoters(BTreeSet::from([node]));
            let changed = self.inner.raft.change_membership(change, REMOVE_ENTIRELY).await;
            changed.map_err(|error| self.write_error(error))?;
        } else if is_member {
            let change = ChangeMembers::RemoveNodes(BTreeSet::from([node]));
            let changed = self.inner.raft.change_membership(change, REMOVE_ENTIRELY).await;
            changed.map_err(|error| self.write_error(error))?;
        }
        Ok(())
    }

    /// The best successor to this leader: of the voters heard from within twice the longest election timeout, the one
    /// with the longest log. `None` if there is no such voter, or if this node does not lead.
    pub fn best_successor(&self) -> Option<Peer> {
        let receiver = self.inner.raft.metrics();
        let metrics = receiver.borrow_watched();
        let heard = metrics.heartbeat.as_ref()?;
        let matched = metrics.replication.as_ref()?;
        let is_live = |id: &u64| {
            let heard_at = heard.get(id).copied().flatten();
            let is_other_node = *id != self.inner.identity.node;
            is_other_node && heard_at.is_some_and(|time| time.elapsed() < self.inner.election_max * 2)
        };

        let voters = metrics.membership_config.voter_ids().filter(is_live);
        let last_index = |id: &u64| {
            let last = matched.get(id).copied().flatten();
            last.map(|last| last.index())
        };
        let id = voters.max_by_key(last_index)?;
        let member = metrics.membership_config.membership().get_node(&id)?;
        Some(Peer { id, address: member.address.clone() })
    }

    /// Hands leadership to another voter and waits until it leads.
    ///
    /// # Errors
    ///
    /// [`Error::NotLeader`] if this node does not lead; [`Error::Refused`] if `to` is not a voter; [`Error::Unknown`]
    /// if `to` does not lead after `within`.
    pub async fn transfer_leadership(&self, to: u64, within: Duration) -> Result<(), Error> {
        // openraft's `as_leader` reads metrics that are published after those of `Node::watch` (`report_metrics` in
        // its raft_core.rs). It could deny a leadership that the caller has just seen.
        let leadership = self.leadership();
        if !leadership.here {
            let leader = leadership.leader.filter(|leader| leader.id != self.inner.identity.node);
            return Err(Error::NotLeader { leader });
        }
        if !self.inner.raft.voter_ids().any(|voter| voter == to) {
            return Err(Error::Refused(format!("{} is not a voting member", id(to))));
        }

        let mut metrics = self.inner.raft.metrics();
        let asked = self.inner.raft.trigger().transfer_leader(to).await;
        asked.map_err(|fatal| Error::Ended(self.why_ended(&fatal)))?;
        let leads = async move { metrics.wait_until(|m| m.current_leader == Some(to)).await };
        match E::Rt::timeout(within, leads).await {
            Ok(Ok(_)) => Ok(()),
            _ => Err(Error::Unknown(format!("{} did not become the leader within {within:?}", id(to)))),
        }
    }
}
