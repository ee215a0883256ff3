//! Creates the folder of a node whose cluster starts with an existing state, such as a backup.
//!
//! The folder looks like that of a node that received a snapshot of the state and no entries after it. The snapshot's
//! membership has only this node: it elects itself, and others join it as in any cluster. The caller must choose a term
//! and an index far enough beyond those of every earlier cluster with this state.

use std::collections::{BTreeMap, BTreeSet};

use openraft_rt::AsyncRuntime;
use rand::Rng as _;

use super::{Disks, Error};
use crate::disk::{Files, Kv};
use crate::identity::Identity;
use crate::log::open;
use crate::message;
use crate::snapshot::{self, Kind, Unfinished};
use crate::types::{LogId, Member, Membership, SnapshotMeta, StoredMembership, Vote};

/// Settings of a cluster that starts with an existing state.
#[derive(Debug, Clone)]
pub struct Beginning {
    /// Id of the new cluster. It must never have been used by another cluster.
    pub cluster: u64,
    /// Address at which other members reach the node.
    pub address: String,
    /// Term assigned to the last command in the initial state. All leaders of the new cluster have higher terms.
    pub term: u64,
    /// Log index assigned to the last command in the initial state, below 2^63. All new commands get higher indexes.
    pub index: u64,
}

/// Initializes an empty folder for the first node of a cluster that starts from `state`, the chunks of a state
/// machine's snapshot. The node can then be started from the folder as usual. The identity is written last, so an
/// interrupted call leaves a folder without one. Such a folder must be emptied before it is used.
///
/// # Errors
///
/// [`Error::Refused`] if the folder already belongs to a node or the index is too high; otherwise the disk's error.
pub async fn begin<Rt: AsyncRuntime, K: Kv, F: Files>(
    disks: &Disks<K, F>,
    beginning: &Beginning,
    state: &mut (dyn Iterator<Item = Vec<u8>> + Send),
) -> Result<Identity, Error> {
    if let Some(identity) = Identity::read(&disks.files)? {
        let message = format!("the folder already belongs to {}", super::id(identity.node));
        return Err(Error::Refused(message));
    }

    let &Beginning { cluster, term, index, .. } = beginning;
    message::check_index(index).map_err(|e| Error::Refused(crate::chain(&e)))?;

    // 0 is excluded, so that a message without an id matches no node.
    let identity = Identity { node: Rt::thread_rng().next_u64().max(1), cluster };
    let node = Some(identity.node);
    let in_snapshot = |source| Error::Snapshot { node, source };
    snapshot::remove_unfinished(&disks.files).await.map_err(in_snapshot)?;

    // Record a vote in the state's term. Otherwise the node would stand for election in an earlier term.
    let vote = Some(Vote::new(term, identity.node));
    let created = open::create_voted(&disks.kv, &disks.files, identity.node, vote).await;
    created.map_err(|source| Error::Log { node, source })?;

    let last = LogId::new_term_index(term, index);
    let members = BTreeMap::from([(identity.node, Member { address: beginning.address.clone() })]);
    let membership = Membership::new(vec![BTreeSet::from([identity.node])], members);
    let membership = membership.map_err(|e| Error::Refused(e.to_string()))?;
    let last_membership = StoredMembership::new(Some(last), membership);
    let meta = SnapshotMeta { last_log_id: Some(last), last_membership };
    let unfinished = Unfinished::begin(disks.files.clone(), Kind::Built).await.map_err(in_snapshot)?;
    unfinished.write(&meta, state).await.map_err(in_snapshot)?;
    identity.write(&disks.files).await?;
    Ok(identity)
}
