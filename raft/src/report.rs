//! Checks a node's folder and reports its content, for operators and before the node starts.

use std::fmt;

use crate::disk::{Files, Kv};
use crate::identity::{self, Identity};
use crate::log::open::{self, Checked};
use crate::net::Peer;
use crate::node::{Error, check_coverage, id};
use crate::snapshot;
use crate::types::{LogId, StoredMembership};

/// Term and index of an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EntryPosition {
    /// The term of the leader that made the entry.
    pub term: u64,
    /// The index of the entry.
    pub index: u64,
}

impl EntryPosition {
    fn of(id: &LogId) -> Self {
        Self { term: id.committed_leader_id().term, index: id.index() }
    }
}

impl fmt::Display for EntryPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of term {}", self.index, self.term)
    }
}

/// The content of a folder that passed every check: all acknowledged data is there.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Report {
    /// The node and the cluster that the folder belongs to.
    pub identity: Identity,
    /// Entries in the log.
    pub entries: u64,
    /// Total size of the entries' payloads, in bytes.
    pub payload_bytes: u64,
    /// The last entry that was purged.
    pub purged: Option<EntryPosition>,
    /// The last entry.
    pub last: Option<EntryPosition>,
    /// The hash of the last entry. It covers all entries before it.
    pub chain: [u8; 16],
    /// An entry that is known to be committed, as are all before it. Later ones may be committed too.
    pub committed: Option<EntryPosition>,
    /// Term and candidate of the last vote, and whether a quorum granted it.
    pub vote: Option<(u64, u64, bool)>,
    /// Number of batches written to the database.
    pub write: u64,
    /// Number of the last batch according to the high-water mark, which is kept outside the database. At most `write`.
    pub marked_write: u64,
    /// Members with a vote, from the newest membership in the log or snapshot.
    pub voters: Vec<Peer>,
    /// Members without a vote.
    pub learners: Vec<Peer>,
    /// The last entry that the newest snapshot covers, and the snapshot's size in bytes.
    pub snapshot: Option<(Option<EntryPosition>, u64)>,
    /// Bytes of the database.
    pub log_bytes: u64,
    /// Bytes of the other files.
    pub file_bytes: u64,
}

/// Reads and checks everything in a folder. Writes nothing through [`Kv`] and [`Files`].
///
/// # Errors
///
/// The errors of [`crate::Node::start`].
pub fn check<K: Kv, F: Files>(kv: &K, files: &F) -> Result<Report, Error> {
    let identity = Identity::read(files)?.ok_or(identity::Error::None)?;
    let node = Some(identity.node);
    let checked = open::check(kv, files, identity.node).map_err(|source| Error::Log { node, source })?;
    let snapshot = snapshot::newest(files).map_err(|source| Error::Snapshot { node, source })?;
    let covered = snapshot.as_ref().and_then(|(meta, _)| meta.last_log_id);
    let purged = checked.head.purged.as_ref().map(|tip| tip.id);
    check_coverage(purged, covered).map_err(|source| Error::Log { node, source })?;
    let Checked { head, mark, entries, payload_bytes, membership } = checked;
    let membership = membership.or_else(|| snapshot.as_ref().map(|(meta, _)| meta.last_membership.clone()));
    let (voters, learners) = members(&membership.unwrap_or_default());
    Ok(Report {
        identity,
        entries,
        payload_bytes,
        purged: head.purged.as_ref().map(|tip| EntryPosition::of(&tip.id)),
        last: head.last.as_ref().map(|tip| EntryPosition::of(&tip.id)),
        chain: head.last_hash(),
        committed: head.committed.as_ref().map(EntryPosition::of),
        vote: head.vote.map(|vote| (vote.leader_id.term, vote.leader_id.voted_for, vote.committed)),
        write: head.write,
        marked_write: mark.write,
        voters,
        learners,
        snapshot: snapshot.map(|(meta, sealed)| (meta.last_log_id.as_ref().map(EntryPosition::of), sealed.bytes)),
        log_bytes: kv.bytes_on_disk()?,
        file_bytes: files.list()?.iter().map(|file| file.bytes).sum(),
    })
}

fn members(stored: &StoredMembership) -> (Vec<Peer>, Vec<Peer>) {
    let peer = |id: u64| {
        let address = stored.get_node(&id).map(|member| member.address.clone());
        Peer { id, address: address.unwrap_or_default() }
    };
    let voters = stored.membership().voter_ids().map(peer).collect();
    let learners = stored.membership().non_write_voter_ids().map(peer).collect();
    (voters, learners)
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let place = |place: &Option<EntryPosition>| place.map_or("none".to_string(), |place| format!("entry {place}"));
        writeln!(f, "{} of cluster {:016x}", id(self.identity.node), self.identity.cluster)?;
        match self.vote {
            Some((term, node, quorum)) => {
                let granted = if quorum { ", granted by a quorum" } else { "" };
                writeln!(f, "vote       term {term} for {}{granted}", id(node))?;
            }
            None => writeln!(f, "vote       none")?,
        }

        let chain = hex::encode(self.chain);
        writeln!(f, "log        {} entries, {} bytes, up to {}", self.entries, self.payload_bytes, place(&self.last))?;
        writeln!(f, "chain      {chain}")?;
        writeln!(f, "purged     up to {}", place(&self.purged))?;
        writeln!(f, "committed  at least {}", place(&self.committed))?;
        match &self.snapshot {
            Some((last, bytes)) => writeln!(f, "snapshot   up to {}, {bytes} bytes", place(last))?,
            None => writeln!(f, "snapshot   none")?,
        }

        for (role, peers) in [("voter", &self.voters), ("learner", &self.learners)] {
            for peer in peers {
                writeln!(f, "{role:<10} {} at {}", id(peer.id), peer.address)?;
            }
        }

        writeln!(f, "writes     {}, {} recorded in the mark", self.write, self.marked_write)?;
        write!(f, "size       {} bytes in the database, {} in other files", self.log_bytes, self.file_bytes)
    }
}
