//! Creates a log, or checks one and opens it.
//!
//! A log that is missing any acknowledged data is rejected, because a node that forgets a vote or an entry could make
//! the cluster lose committed entries (Ongaro, "Consensus: bridging theory and practice", 2014, §3.8).

use openraft_rt::AsyncRuntime;

use super::Error;
use super::frame::{self, HEADER_BYTES, NO_HASH, Tip};
use super::head::{self, Head};
use super::mark::Mark;
use super::read::Reader;
use super::store::Store;
use super::writer::{Size, Writer};
use crate::disk::{Batch, Files, Kv};
use crate::message;
use crate::node::id;
use crate::types::{Payload, StoredMembership, Vote};

/// Result of checking a log.
#[derive(Debug, Clone)]
pub(crate) struct Checked {
    pub(crate) head: Head,
    pub(crate) mark: Head,
    pub(crate) entries: u64,
    pub(crate) payload_bytes: u64,
    /// The newest membership among the entries.
    pub(crate) membership: Option<StoredMembership>,
}

/// Writes an empty log of `node` to an empty database.
pub(crate) async fn create<K: Kv, F: Files>(kv: &K, files: &F, node: u64) -> Result<(), Error> {
    create_voted(kv, files, node, None).await
}

/// Like [`create`], for a node that has already voted.
pub(crate) async fn create_voted<K: Kv, F: Files>(
    kv: &K,
    files: &F,
    node: u64,
    vote: Option<Vote>,
) -> Result<(), Error> {
    if !is_new(kv, files)? {
        return Err(Error::loss("an empty folder for a new log", "a log without an identity"));
    }

    let (mut mark, _) = Mark::open(files.clone())?;
    let head = Head { node, write: 1, vote, ..Head::default() };
    let mut batch = Batch::default();
    batch.put(head::KEY, head.encode());
    kv.write(batch).await?;
    kv.barrier().await?;
    mark.write(&head).await
}

/// Whether the folder is empty or has only the remains of an interrupted creation. Anything else may be a node's log.
pub(crate) fn is_new<K: Kv, F: Files>(kv: &K, files: &F) -> Result<bool, Error> {
    let (_, marked) = Mark::open(files.clone())?;
    let found = kv.get(head::KEY)?.map(|bytes| Head::decode(&bytes));
    let is_first_write = |head: &Head| head.write <= 1;
    let entries = kv.range(&frame::key(0, 0), frame::END_OF_KEYS, 1)?;
    if !entries.is_empty() {
        return Ok(false);
    }

    Ok(match (&marked, &found) {
        (None, None) => true,
        (None, Some(Ok(head))) => is_first_write(head),
        (Some(mark), Some(Ok(head))) => is_first_write(mark) && is_first_write(head),
        _ => false,
    })
}

/// Reads and checks the whole log and compares it with the mark. Writes nothing. Rejects a folder that combines files
/// of two nodes, because one node's files do not record the votes and entries that the other acknowledged.
pub(crate) fn check<K: Kv, F: Files>(kv: &K, files: &F, node: u64) -> Result<Checked, Error> {
    let (_, marked) = Mark::open(files.clone())?;
    let found = match kv.get(head::KEY)? {
        Some(bytes) => Head::decode(&bytes),
        None => Err("no head in the database".to_string()),
    };
    let (mark, head) = match (marked, found) {
        (Some(mark), Ok(head)) => (mark, head),
        (Some(mark), Err(problem)) => return Err(Error::loss(format!("{mark} (recorded in the mark)"), problem)),
        (None, Ok(head)) => return Err(Error::loss("a mark", format!("only {head} (in the database)"))),
        (None, Err(problem)) => return Err(Error::loss("a mark and a head", format!("no mark and {problem}"))),
    };
    head.check_against(&mark)?;
    if head.node != node {
        return Err(Error::loss(format!("the log of {}", id(node)), format!("the log of {}", id(head.node))));
    }

    let previous_hash = head.purged.as_ref().map_or(NO_HASH, |tip| tip.hash);
    let mut reader = Reader::new(kv, head.first_index(), head.next_index(), Some(previous_hash));
    let mut last = head.purged.clone();
    let mut entries = 0;
    let mut payload_bytes = 0;
    let mut membership = None;
    while let Some(frame) = reader.next()? {
        entries += 1;
        payload_bytes += frame.payload.len() as u64;
        let index = frame.tip.id.index();
        if last.as_ref().is_some_and(|last| last.id > frame.tip.id) {
            return Err(Error::loss(
                "ascending terms",
                format!("entry {index} with an earlier term than the entry before"),
            ));
        }

        let payload = message::decode_payload(frame.payload)
            .map_err(|e| Error::loss(format!("a readable entry {index}"), crate::chain(&e)))?;
        if let Payload::Membership(members) = payload {
            membership = Some(StoredMembership::new(Some(frame.tip.id), members));
        }
        last = Some(frame.tip);
    }

    if last != head.last {
        return Err(Error::loss(head.to_string(), describe(last.as_ref())));
    }
    if let Some(committed) = head.committed
        && last.as_ref().is_none_or(|tip| committed > tip.id)
    {
        return Err(Error::loss(format!("all committed entries, up to {committed}"), describe(last.as_ref())));
    }
    Ok(Checked { head, mark, entries, payload_bytes, membership })
}

fn describe(last: Option<&Tip>) -> String {
    last.map_or("no entries".to_string(), |tip| format!("a log that ends with a different entry, {}", tip.id))
}

/// The node that owns the logs in these tests.
#[cfg(test)]
pub(super) const NODE: u64 = 5;

/// Checks a log and starts its writer.
#[cfg(test)]
pub(crate) async fn open<Rt: AsyncRuntime, K: Kv, F: Files>(
    kv: K,
    files: F,
    rebuild_above_bytes: u64,
) -> Result<Store<Rt, K>, Error> {
    let checked = check(&kv, &files, NODE)?;
    start(kv, files, checked, rebuild_above_bytes).await
}

/// Starts the writer of a log that [`check`] accepted. Its database is not rebuilt while it is smaller than
/// `rebuild_above_bytes`.
pub(crate) async fn start<Rt: AsyncRuntime, K: Kv, F: Files>(
    kv: K,
    files: F,
    checked: Checked,
    rebuild_above_bytes: u64,
) -> Result<Store<Rt, K>, Error> {
    let Checked { head, entries, payload_bytes, .. } = checked;
    remove_leftovers(&kv, &head).await?;
    // The previous process may have been killed between a write and its sync. The check above has read these writes,
    // and this node's answers will rely on them, so make them durable now.
    kv.barrier().await?;

    let (mut mark, marked) = Mark::open(files)?;
    if let Some(marked) = marked {
        mark.settle(&marked).await?;
    }
    mark.write(&head).await?;

    let used = payload_bytes + entries * HEADER_BYTES as u64;
    Ok(Writer::start(kv, mark, head, Size::new(used, rebuild_above_bytes)))
}

/// Removes entries that were purged or truncated, but that a crash left in the database.
async fn remove_leftovers<K: Kv>(kv: &K, head: &Head) -> Result<(), Error> {
    let purged = (frame::key(0, 0).to_vec(), frame::key(head.first_index(), 0).to_vec());
    let truncated = (frame::key(head.next_index(), 0).to_vec(), frame::END_OF_KEYS.to_vec());
    for (from, to) in [purged, truncated] {
        let mut may_have_more = true;
        while may_have_more {
            may_have_more = super::writer::delete_some(kv, &from, &to).await?;
        }
    }
    Ok(())
}
