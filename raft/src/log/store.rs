//! Implements openraft's log storage. Appended entries can be read from memory at once, and the writer reports when
//! they are durable.
//!
//! The *tail* is an in-memory cache of the newest entries. It includes every entry that is not in the database yet.
//! Entries older than the tail are read from the database. All changes go through the writer's queue, in the order in
//! which openraft makes them.

use std::collections::VecDeque;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures_util::{Stream, TryStreamExt as _, stream};
use gristmill_knob::knob;
use openraft::entry::RaftEntry as _;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use openraft::type_config::TypeConfigExt as _;
use openraft::type_config::alias::WatchReceiverOf;
use openraft_rt::{AsyncRuntime, MpscSender as _, OptionalSend};

use super::Error;
use super::frame::{self, Frame, MAX_PAYLOAD_BYTES, NO_HASH, Tip};
use super::head::Head;
use super::read::Reader;
use super::writer::{Done, Queue, Write};
use crate::disk::Kv;
use crate::message;
use crate::types::{Entry, LogId, Types, Vote};

/// Size limit of the in-memory tail, in bytes. The tail exceeds it if necessary to hold entries that are not in the
/// database yet. Replication to followers and the state machine both read from the tail.
const MAX_TAIL_BYTES: usize = 16 << 20;

/// Approximate limit in bytes for reads that are allowed to return fewer entries than requested.
const MAX_SHORT_READ_BYTES: usize = 1 << 20;

/// Handle to the log, used by both openraft and the node.
pub(crate) struct Store<Rt: AsyncRuntime, K> {
    kv: K,
    pub(super) shared: Arc<Shared>,
    queue: Queue<Rt>,
    /// Becomes true if the writer fails while no write waits for its result.
    has_failed_unnoticed: WatchReceiverOf<Types<Rt>, bool>,
}

impl<Rt: AsyncRuntime, K: Clone> Clone for Store<Rt, K> {
    fn clone(&self) -> Self {
        Self {
            kv: self.kv.clone(),
            shared: self.shared.clone(),
            queue: self.queue.clone(),
            has_failed_unnoticed: self.has_failed_unnoticed.clone(),
        }
    }
}

/// State that store, readers and writer share.
#[derive(Debug)]
pub(crate) struct Shared {
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    /// The head after all of openraft's changes, including those that are not written yet.
    head: Head,
    /// The most recent durable head.
    synced: Head,
    /// The newest entries, without gaps, ending with the last entry of the log.
    tail: VecDeque<TailEntry>,
    tail_bytes: usize,
    /// Entries before this index are in the database.
    written: u64,
    /// Incremented by each truncation or purge. A failed read is retried if this changed while it ran.
    epoch: u64,
    ended: Option<String>,
    /// Bytes of the frames in the database.
    used: u64,
    /// Number of rebuilds of the database.
    rebuilds: u64,
    /// Whether the first entry of an empty log may have any index, which is then stored in `gap_until`. Only openraft's
    /// test suite needs this: in production it would mean that entries are missing.
    gap_allowed: bool,
    gap_until: u64,
}

#[derive(Debug, Clone)]
struct TailEntry {
    entry: Entry,
    tip: Tip,
    bytes: usize,
}

impl Shared {
    pub(crate) fn new(head: Head) -> Self {
        let written = head.next_index();
        let synced = head.clone();
        let state = State {
            head,
            synced,
            tail: VecDeque::new(),
            tail_bytes: 0,
            written,
            epoch: 0,
            ended: None,
            used: 0,
            rebuilds: 0,
            gap_allowed: false,
            gap_until: 0,
        };
        Self { state: Mutex::new(state) }
    }

    #[cfg(test)]
    pub(super) fn allow_gap_at_start(&self) {
        self.lock().gap_allowed = true;
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn committed(&self) -> Option<LogId> {
        self.lock().head.committed
    }

    /// Records that all entries before `next` are in the database.
    pub(crate) fn written(&self, next: u64) {
        let mut state = self.lock();
        state.written = next;
        state.shorten_tail();
    }

    /// Records that `head` is durable.
    pub(crate) fn synced(&self, head: &Head) {
        self.lock().synced = head.clone();
    }

    /// Records the size of all frames in the database.
    pub(crate) fn used(&self, bytes: u64) {
        self.lock().used = bytes;
    }

    /// Counts a rebuild of the database.
    pub(crate) fn rebuilt(&self) {
        self.lock().rebuilds += 1;
    }

    pub(crate) fn end(&self, why: &str) {
        self.lock().ended = Some(why.to_string());
    }
}

impl State {
    fn check_usable(&self) -> Result<(), Error> {
        match &self.ended {
            Some(why) => Err(Error::Ended(why.clone())),
            None => Ok(()),
        }
    }

    fn tail_start(&self) -> u64 {
        self.tail.front().map_or(self.head.next_index(), |kept| kept.tip.id.index())
    }

    fn pop_front(&mut self) {
        if let Some(kept) = self.tail.pop_front() {
            self.tail_bytes -= kept.bytes;
        }
    }

    fn pop_back(&mut self) {
        if let Some(kept) = self.tail.pop_back() {
            self.tail_bytes -= kept.bytes;
        }
    }

    /// Drops the oldest entries of the tail while it is too large, but only if they are in the database.
    fn shorten_tail(&mut self) {
        while self.tail_bytes > knob!(MAX_TAIL_BYTES, 0, 2048) && self.tail_start() < self.written {
            self.pop_front();
        }
    }

    fn can_append(&self, id: &LogId) -> bool {
        let is_after_last = self.head.last.as_ref().is_none_or(|last| *id > last.id);
        id.index() == self.head.next_index() && is_after_last
    }

    /// The entry at `index`, if it is in the tail.
    fn tail_entry(&self, index: u64) -> Option<&TailEntry> {
        let position = index.checked_sub(self.tail_start())?;
        self.tail.get(usize::try_from(position).ok()?)
    }

    /// Copies the entries in `start..end` that are in the tail.
    fn copy_tail(&self, start: u64, end: u64) -> Vec<TailEntry> {
        let tail_start = self.tail_start();
        let first = start.max(tail_start);
        let skipped = usize::try_from(first - tail_start).unwrap_or(usize::MAX);
        let count = usize::try_from(end.saturating_sub(first)).unwrap_or(usize::MAX);
        self.tail.iter().skip(skipped).take(count).cloned().collect()
    }

    fn append(&mut self, entry: Entry) -> Result<(Tip, Vec<u8>), Error> {
        let id = entry.log_id();
        let starts_after_gap = self.gap_allowed && self.head.last.is_none();
        if starts_after_gap {
            self.gap_until = id.index();
        } else if !self.can_append(&id) {
            return Err(Error::Misuse(format!("entry {id} cannot follow {}", self.head)));
        }

        let payload = message::encode_payload(&entry.payload);
        if payload.len() > MAX_PAYLOAD_BYTES {
            return Err(Error::Misuse(format!(
                "an entry of {} bytes exceeds the limit of {MAX_PAYLOAD_BYTES}",
                payload.len()
            )));
        }

        let (frame, tip) = frame::encode(&id, &self.head.last_hash(), &payload);
        self.head.last = Some(tip.clone());
        self.tail_bytes += frame.len();
        self.tail.push_back(TailEntry { entry, tip: tip.clone(), bytes: frame.len() });
        Ok((tip, frame))
    }
}

impl<Rt: AsyncRuntime, K: Kv> Store<Rt, K> {
    pub(crate) fn new(
        kv: K,
        shared: Arc<Shared>,
        queue: Queue<Rt>,
        has_failed_unnoticed: WatchReceiverOf<Types<Rt>, bool>,
    ) -> Self {
        Self { kv, shared, queue, has_failed_unnoticed }
    }

    /// Watches for a failure that openraft does not hear of, because it does not wait for purges and rebuilds.
    pub(crate) fn watch_unnoticed_failure(&self) -> WatchReceiverOf<Types<Rt>, bool> {
        self.has_failed_unnoticed.clone()
    }

    /// Size of the database on disk, in bytes.
    pub(crate) fn bytes_on_disk(&self) -> Result<u64, Error> {
        Ok(self.kv.bytes_on_disk()?)
    }

    /// Bytes of the entries in the database, and how often it was rebuilt since the start.
    pub(crate) fn used(&self) -> (u64, u64) {
        let state = self.shared.lock();
        (state.used, state.rebuilds)
    }

    /// Number of durable batches.
    pub(crate) fn writes(&self) -> u64 {
        self.shared.lock().synced.write
    }

    /// The most recent durable head.
    pub(crate) fn synced(&self) -> Head {
        self.shared.lock().synced.clone()
    }

    /// Why the log has ended, if it has.
    pub(crate) fn ended(&self) -> Option<String> {
        self.shared.lock().ended.clone()
    }

    /// Writes everything that is queued and closes the database.
    pub(crate) async fn stop(&self) -> Result<(), Error> {
        self.send_and_wait(|done| Write::Stop { done }).await
    }

    async fn send(&self, write: Write<Rt>) -> Result<(), Error> {
        self.queue.send(write).await.map_err(|_| Error::Ended("its writer has stopped".to_string()))
    }

    /// Sends a write and waits until it is durable.
    async fn send_and_wait(&self, write: impl FnOnce(Done<Rt>) -> Write<Rt>) -> Result<(), Error> {
        let (done, stored) = Types::<Rt>::oneshot();
        self.send(write(done)).await?;
        stored.await.unwrap_or_else(|_| Err(Error::Ended("its writer has stopped".to_string())))
    }

    /// The log id and hash of the entry at `index`, which must be in the log or be the last purged entry.
    fn tip_at(&self, index: u64) -> Result<Tip, Error> {
        let state = self.shared.lock();
        if let Some(purged) = state.head.purged.as_ref().filter(|tip| tip.id.index() == index) {
            return Ok(purged.clone());
        }

        if let Some(kept) = state.tail_entry(index) {
            return Ok(kept.tip.clone());
        }

        drop(state);
        let mut reader = Reader::new(&self.kv, index, index + 1, None);
        match reader.next()? {
            Some(frame) => Ok(frame.tip),
            None => Err(Error::loss(format!("entry {index}"), "no entry")),
        }
    }

    /// Reads the entries in `start..end` that the log has, until they exceed `max_bytes`. Returns no entries if the
    /// first one is in memory and larger than `max_bytes`.
    fn read(&self, start: u64, end: u64, max_bytes: usize) -> Result<Vec<Entry>, Error> {
        loop {
            let (from_disk, from_tail, epoch) = {
                let state = self.shared.lock();
                state.check_usable()?;
                let first = state.head.first_index().max(state.gap_until);
                let start = start.max(first);
                let end = end.min(state.head.next_index());
                let disk_end = end.min(state.tail_start());
                (start..disk_end, state.copy_tail(start, end), state.epoch)
            };

            let (mut entries, bytes) = match self.read_disk(from_disk.start, from_disk.end, max_bytes) {
                Ok(read) => read,
                Err(error) if self.shared.lock().epoch == epoch => return Err(error),
                // The log was truncated or purged during the read, so entries may be gone: try again.
                Err(_) => continue,
            };

            let wanted_from_disk = from_disk.end.saturating_sub(from_disk.start);
            if entries.len() as u64 != wanted_from_disk {
                return Ok(entries);
            }

            let mut room = max_bytes.saturating_sub(bytes);
            entries.reserve(from_tail.len());
            for kept in from_tail {
                if kept.bytes > room {
                    break;
                }
                room -= kept.bytes;
                entries.push(kept.entry);
            }
            return Ok(entries);
        }
    }

    /// Reads the first entries in `start..end`: about 1 MiB of them, but at least one.
    fn read_some(&self, start: u64, end: u64) -> Result<Vec<Entry>, Error> {
        let entries = self.read(start, end, knob!(MAX_SHORT_READ_BYTES, 1, 512))?;
        let is_first_too_large = entries.is_empty() && start < end;
        if is_first_too_large {
            return self.read(start, start + 1, usize::MAX);
        }
        Ok(entries)
    }

    fn read_disk(&self, start: u64, end: u64, max_bytes: usize) -> Result<(Vec<Entry>, usize), Error> {
        let mut reader = Reader::new(&self.kv, start, end, None);
        let mut entries = Vec::new();
        let mut bytes = 0;
        while bytes < max_bytes
            && let Some(frame) = reader.next()?
        {
            bytes += frame.payload.len();
            entries.push(to_entry(frame)?);
        }
        Ok((entries, bytes))
    }
}

/// Converts a range to its first index and the index after its last one.
fn bounds(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let start = match range.start_bound() {
        Bound::Included(start) => *start,
        Bound::Excluded(before) => before.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(last) => last.saturating_add(1),
        Bound::Excluded(end) => *end,
        Bound::Unbounded => u64::MAX,
    };
    (start, end)
}

fn to_entry(frame: Frame) -> Result<Entry, Error> {
    let id = frame.tip.id;
    let payload = message::decode_payload(frame.payload)
        .map_err(|e| Error::loss(format!("a readable entry {id}"), crate::chain(&e)))?;
    Ok(Entry { log_id: id, payload })
}

impl<Rt: AsyncRuntime, K: Kv> RaftLogReader<Types<Rt>> for Store<Rt, K> {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, io::Error> {
        let (start, end) = bounds(&range);
        Ok(self.read(start, end, usize::MAX)?)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<Entry>, io::Error> {
        Ok(self.read_some(start, end)?)
    }

    /// Entries for the state machine. After a restart there may be very many, so they are read in pieces.
    async fn entries_stream<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = Result<Entry, io::Error>> + OptionalSend {
        let (start, end) = bounds(&range);
        let store = self.clone();
        let pieces = stream::try_unfold((store, start), move |(store, next)| async move {
            let entries = if next < end { store.read_some(next, end)? } else { Vec::new() };
            let Some(last) = entries.last() else { return Ok::<_, io::Error>(None) };
            let next = last.log_id.index() + 1;
            let piece = stream::iter(entries.into_iter().map(Ok));
            Ok(Some((piece, (store, next))))
        });
        pieces.try_flatten()
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(self.shared.lock().head.vote)
    }
}

impl<Rt: AsyncRuntime, K: Kv> RaftLogStorage<Types<Rt>> for Store<Rt, K> {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<Types<Rt>>, io::Error> {
        let state = self.shared.lock();
        let id = |tip: &Option<Tip>| tip.as_ref().map(|tip| tip.id);
        Ok(LogState { last_purged_log_id: id(&state.head.purged), last_log_id: id(&state.head.last) })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        self.send_and_wait(|done| Write::Vote { vote: *vote, done }).await?;
        self.shared.lock().head.vote = Some(*vote);
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        // The commit index is written with the next batch. It only speeds up the next start; safety does not depend on
        // it.
        self.shared.lock().head.committed = committed;
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        Ok(self.shared.lock().head.committed)
    }

    async fn append<I>(&mut self, entries: I, done: IOFlushed<Types<Rt>>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut frames = Vec::new();
        {
            let mut state = self.shared.lock();
            state.check_usable()?;
            for entry in entries {
                let frame = state.append(entry)?;
                frames.push(frame);
            }
        }
        Ok(self.send(Write::Append { frames, done }).await?)
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> Result<(), io::Error> {
        if last.is_some_and(|id| id.index() >= self.shared.lock().head.next_index()) {
            return Ok(());
        }

        let last = last.map(|id| self.tip_at(id.index())).transpose()?;
        {
            let mut state = self.shared.lock();
            state.check_usable()?;
            state.head.last = last.clone();
            let next = state.head.next_index();
            while state.tail.back().is_some_and(|kept| kept.tip.id.index() >= next) {
                state.pop_back();
            }
            state.written = state.written.min(next);
            state.epoch += 1;
        }
        Ok(self.send_and_wait(|done| Write::Truncate { last, done }).await?)
    }

    async fn purge(&mut self, upto: LogId) -> Result<(), io::Error> {
        let (next_index, gap_until) = {
            let state = self.shared.lock();
            (state.head.next_index(), state.gap_until)
        };

        // A snapshot may end after the last entry of the log. The log then continues after it, with a new chain of
        // hashes.
        let is_beyond_log = upto.index() >= next_index;
        let has_no_frame = is_beyond_log || upto.index() < gap_until;
        let upto = if has_no_frame { Tip { id: upto, hash: NO_HASH } } else { self.tip_at(upto.index())? };
        let last = {
            let mut state = self.shared.lock();
            state.check_usable()?;
            if upto.id.index() < state.head.first_index() {
                return Ok(());
            }

            state.head.purged = Some(upto.clone());
            if is_beyond_log {
                state.head.last = Some(upto.clone());
            }

            while state.tail_start() <= upto.id.index() && !state.tail.is_empty() {
                state.pop_front();
            }

            state.written = state.written.max(upto.id.index() + 1);
            state.epoch += 1;
            state.head.last.clone()
        };

        let last = last.unwrap_or_else(|| upto.clone());
        Ok(self.send(Write::Purge { upto, last }).await?)
    }
}
