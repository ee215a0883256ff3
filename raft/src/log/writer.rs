//! The only writer of a log. It commits waiting writes in groups.
//!
//! It takes all waiting writes, writes them as one batch, makes the batch durable, updates the mark, and only then
//! reports success, in order. A failed write or sync ends the writer for good: the content of the disk is unknown then,
//! and a successful retry would not prove that the data is durable (Rebello et al., "Can applications recover from
//! fsync failures?", ATC 2020).

use std::future::Future;
use std::sync::Arc;

use gristmill_knob::knob;
use openraft::storage::IOFlushed;
use openraft::type_config::TypeConfigExt as _;
use openraft::type_config::alias::{MpscReceiverOf, MpscSenderOf, OneshotSenderOf, WatchSenderOf};
use openraft_rt::{AsyncRuntime, MpscReceiver as _, OneshotSender as _, TryRecvError, WatchSender as _};

use super::Error;
use super::frame::{self, Tip};
use super::head::{self, Head};
use super::mark::Mark;
use super::store::{Shared, Store};
use crate::disk::{Batch, Files, Kv, Pair};
use crate::types::{Types, Vote};

/// Largest number of queued writes; beyond it, openraft waits.
pub(crate) const MAX_WAITING_WRITES: usize = 1024;

/// A group of writes is closed once its frames reach this many bytes. A single write may be larger.
const MAX_GROUP_BYTES: usize = 4 << 20;

/// Number of keys of purged entries to delete per batch, kept small so that deletion does not delay commits for long.
/// Large batches delete more keys, so that deletion keeps up with appends.
const KEYS_REMOVED_AT_A_TIME: usize = 256;

/// The database is rebuilt only when its size on disk exceeds this multiple of its live data. A rebuild then copies
/// only a fraction of the bytes that were written since the previous rebuild.
const REBUILD_FACTOR: u64 = 4;

fn keys_removed_at_a_time() -> usize {
    knob!(KEYS_REMOVED_AT_A_TIME, 2, 8)
}

/// A request to the writer. Requests are carried out in order.
pub(crate) enum Write<Rt: AsyncRuntime> {
    Append {
        frames: Vec<(Tip, Vec<u8>)>,
        done: IOFlushed<Types<Rt>>,
    },
    Vote {
        vote: Vote,
        done: Done<Rt>,
    },
    /// Removes all entries after `last`.
    Truncate {
        last: Option<Tip>,
        done: Done<Rt>,
    },
    /// Removes all entries up to `upto`. The log then ends at `last`.
    Purge {
        upto: Tip,
        last: Tip,
    },
    /// Writes everything that is queued and closes the database.
    Stop {
        done: Done<Rt>,
    },
}

pub(crate) type Done<Rt> = OneshotSenderOf<Types<Rt>, Result<(), Error>>;
pub(crate) type Queue<Rt> = MpscSenderOf<Types<Rt>, Write<Rt>>;

/// A caller to notify when its group is durable.
enum Waiting<Rt: AsyncRuntime> {
    Flushed(IOFlushed<Types<Rt>>),
    Done(Done<Rt>),
}

impl<Rt: AsyncRuntime> Waiting<Rt> {
    fn notify(self, result: Result<(), Error>) {
        match self {
            Self::Flushed(flushed) => flushed.io_completed(result.map_err(Into::into)),
            // If the caller has stopped waiting, it does not need the result.
            Self::Done(done) => drop(done.send(result)),
        }
    }
}

pub(crate) struct Writer<Rt: AsyncRuntime, K, F> {
    queue: MpscReceiverOf<Types<Rt>, Write<Rt>>,
    kv: K,
    mark: Mark<F>,
    shared: Arc<Shared>,
    /// The head as of the batch being built.
    head: Head,
    batch: Batch,
    batch_bytes: usize,
    waiting: Vec<Waiting<Rt>>,
    /// Whether purged entries may still be in the database.
    has_leftovers: bool,
    /// The last purged entry in the durable head. Entries after it must survive a crash, so they must not be removed
    /// yet.
    purged: Option<Tip>,
    stopping: bool,
    size: Size,
}

/// Sizes that determine when a rebuild of the database pays off.
#[derive(Debug)]
pub(crate) struct Size {
    /// Bytes of the frames in the database.
    used: u64,
    /// The database is not rebuilt while it is smaller than this.
    floor: u64,
    /// Size of the database after the last rebuild.
    rebuilt: u64,
}

impl Size {
    pub(crate) fn new(used: u64, floor: u64) -> Self {
        Self { used, floor, rebuilt: 0 }
    }

    /// Size on disk, in bytes, above which the database is rebuilt. Checked after purged entries have been removed.
    fn bound(&self) -> u64 {
        let by_live_data = self.used * knob!(REBUILD_FACTOR, 1, 2);
        // At least twice the size after the last rebuild. Otherwise a database with much overhead per key would be
        // rebuilt again and again.
        let by_last_rebuild = self.rebuilt * 2;
        self.floor.max(by_live_data).max(by_last_rebuild)
    }
}

impl<Rt: AsyncRuntime, K: Kv, F: Files> Writer<Rt, K, F> {
    /// Starts the writer of a checked log.
    pub(crate) fn start(kv: K, mark: Mark<F>, head: Head, size: Size) -> Store<Rt, K> {
        let (send, queue) = Types::<Rt>::mpsc(knob!(MAX_WAITING_WRITES, 1, 4));
        let shared = Arc::new(Shared::new(head.clone()));
        shared.used(size.used);
        let (failure_sender, failure_receiver) = Types::<Rt>::watch_channel(false);
        let store = Store::new(kv.clone(), shared.clone(), send, failure_receiver);
        let purged = head.purged.clone();
        let writer = Self {
            queue,
            kv,
            mark,
            shared,
            head,
            purged,
            batch: Batch::default(),
            batch_bytes: 0,
            waiting: Vec::new(),
            has_leftovers: false,
            stopping: false,
            size,
        };
        drop(Rt::spawn(writer.run(failure_sender)));
        store
    }

    async fn run(mut self, has_failed_unnoticed: WatchSenderOf<Types<Rt>, bool>) {
        let ended = loop {
            let first = match self.next().await {
                Ok(first) => first,
                Err(Disconnected) => break Ok(()),
            };
            match self.commit(first).await {
                Ok(()) if self.stopping => break Ok(()),
                Ok(()) => {}
                Err(error) => break Err(error),
            }
        };

        if let Err(error) = &ended {
            self.shared.end(&crate::chain(error));
        }
        self.kv.close().await;
        if ended.is_err() && self.waiting.is_empty() {
            let _ = has_failed_unnoticed.send(true);
        }
        self.notify(&ended);
        // All later writes get the same error.
        let error = ended.err().unwrap_or_else(|| Error::Ended("the node was stopped".to_string()));
        while let Some(write) = self.queue.recv().await {
            if let Some(waiting) = write.into_waiting() {
                self.waiting.push(waiting);
            }
            self.notify(&Err(error.clone()));
        }
    }

    /// Waits for the next write. If purged entries still need to be removed, returns `None` instead of waiting.
    async fn next(&mut self) -> Result<Option<Write<Rt>>, Disconnected> {
        if !self.has_leftovers {
            return self.queue.recv().await.map(Some).ok_or(Disconnected);
        }
        match self.queue.try_recv() {
            Ok(write) => Ok(Some(write)),
            Err(TryRecvError::Empty) => Ok(None),
            Err(TryRecvError::Disconnected) => Err(Disconnected),
        }
    }

    /// Writes `first` and everything queued behind it as one group.
    async fn commit(&mut self, first: Option<Write<Rt>>) -> Result<(), Error> {
        let mut next = first;
        while let Some(write) = next {
            self.add(write).await?;
            let full = self.stopping || self.batch_bytes >= knob!(MAX_GROUP_BYTES, 1, 512);
            next = if full { None } else { self.queue.try_recv().ok() };
        }

        let mut all_removed = false;
        if self.has_leftovers {
            all_removed = self.remove_leftovers()?;
        }

        self.finish_group().await?;
        if all_removed {
            self.bound_size().await?;
        }
        Ok(())
    }

    /// Writes the batch. If a caller is waiting for it, or if it records a new purge, also syncs it and notifies the
    /// callers. A purge needs the sync because its entries can only be removed once it is durable.
    async fn finish_group(&mut self) -> Result<(), Error> {
        let written = self.write();
        let has_new_purge = self.purged != self.head.purged;
        let needs_sync = has_new_purge || !self.waiting.is_empty();
        if !needs_sync {
            return written.await;
        }

        // Queue the barrier without waiting for the write. The disk carries them out in order.
        let synced = self.kv.barrier();
        written.await?;
        synced.await?;
        self.mark.write(&self.head).await?;
        self.shared.synced(&self.head);
        self.purged = self.head.purged.clone();
        if !self.stopping {
            self.notify(&Ok(()));
        }
        Ok(())
    }

    /// Rebuilds the database if it is too large. Called right after old entries were removed, when there is the least
    /// to copy. Commits wait during a rebuild.
    async fn bound_size(&mut self) -> Result<(), Error> {
        if self.kv.bytes_on_disk()? > self.size.bound() {
            self.kv.rebuild().await?;
            self.size.rebuilt = self.kv.bytes_on_disk()?;
            self.shared.rebuilt();
        }
        Ok(())
    }

    /// Adds a write to the batch.
    async fn add(&mut self, write: Write<Rt>) -> Result<(), Error> {
        match write {
            Write::Append { frames, done } => {
                self.waiting.push(Waiting::Flushed(done));
                for (tip, frame) in frames {
                    frame::put(&mut self.batch, tip.id.index(), &frame);
                    self.batch_bytes += frame.len();
                    self.size.used += frame.len() as u64;
                    self.head.last = Some(tip);
                }
            }
            Write::Vote { vote, done } => {
                self.waiting.push(Waiting::Done(done));
                self.head.vote = Some(vote);
            }
            Write::Truncate { last, done } => {
                self.waiting.push(Waiting::Done(done));
                self.truncate(last).await?;
            }
            Write::Purge { upto, last } => {
                self.head.purged = Some(upto);
                self.head.last = Some(last);
                self.has_leftovers = true;
            }
            Write::Stop { done } => {
                self.waiting.push(Waiting::Done(done));
                self.stopping = true;
            }
        }
        Ok(())
    }

    /// Removes all entries after `last`, once the head that records this is durable. Otherwise a batch torn by a crash
    /// could leave a head that refers to removed entries.
    async fn truncate(&mut self, last: Option<Tip>) -> Result<(), Error> {
        // Write the pending batch first. Otherwise its keys would not be found below.
        self.write().await?;
        self.head.last = last;
        self.write().await?;
        self.kv.barrier().await?;

        let mut from = frame::key(self.head.next_index(), 0).to_vec();
        loop {
            let pairs = self.kv.range(&from, frame::END_OF_KEYS, keys_removed_at_a_time())?;
            let Some((key, _)) = pairs.last() else { return Ok(()) };
            from = frame::key_after(key);
            self.delete(pairs);
        }
    }

    /// Adds deletions of some purged entries to the batch. Only deletes entries that the durable head records as
    /// purged. Returns `true` if no such entries remain.
    fn remove_leftovers(&mut self) -> Result<bool, Error> {
        let first_kept = head::next(self.purged.as_ref());
        let to = frame::key(first_kept, 0);
        let is_durable = self.purged == self.head.purged;
        // Delete keys faster than the batch adds them.
        let wanted = self.batch.ops.len() * 2;
        let mut from = frame::key(0, 0).to_vec();
        let mut removed = 0;
        loop {
            let pairs = self.kv.range(&from, &to, keys_removed_at_a_time())?;
            removed += pairs.len();
            let more = pairs.len() == keys_removed_at_a_time();
            self.has_leftovers = more || !is_durable;
            if let Some((key, _)) = pairs.last() {
                from = frame::key_after(key);
            }
            self.delete(pairs);
            if !more || removed >= wanted {
                return Ok(!more);
            }
        }
    }

    fn delete(&mut self, pairs: Vec<Pair>) {
        for (key, value) in pairs {
            self.size.used = self.size.used.saturating_sub(value.len() as u64);
            self.batch.delete(key);
        }
    }

    /// Writes the batch with its head, but does not make it durable. The write starts immediately, before the future is
    /// polled.
    fn write(&mut self) -> impl Future<Output = Result<(), Error>> + Send + use<Rt, K, F> {
        self.head.write += 1;
        // Cap the commit index at the last entry: a commit index without its entries would make the next start fail.
        let last_id = self.head.last.as_ref().map(|tip| tip.id);
        self.head.committed = self.shared.committed().min(last_id);

        let mut batch = std::mem::take(&mut self.batch);
        self.batch_bytes = 0;
        self.shared.used(self.size.used);
        batch.put(head::KEY, self.head.encode());
        let written = self.kv.write(batch);
        let shared = self.shared.clone();
        let next_index = self.head.next_index();
        async move {
            written.await?;
            shared.written(next_index);
            Ok(())
        }
    }

    fn notify(&mut self, result: &Result<(), Error>) {
        for waiting in self.waiting.drain(..) {
            waiting.notify(result.clone());
        }
    }
}

/// The store was dropped.
struct Disconnected;

impl<Rt: AsyncRuntime> Write<Rt> {
    fn into_waiting(self) -> Option<Waiting<Rt>> {
        match self {
            Self::Append { done, .. } => Some(Waiting::Flushed(done)),
            Self::Vote { done, .. } | Self::Truncate { done, .. } | Self::Stop { done } => Some(Waiting::Done(done)),
            Self::Purge { .. } => None,
        }
    }
}

/// Removes some of the keys in a range. Returns whether there may be more.
pub(crate) async fn delete_some<K: Kv>(kv: &K, from: &[u8], to: &[u8]) -> Result<bool, Error> {
    let pairs = kv.range(from, to, keys_removed_at_a_time())?;
    if pairs.is_empty() {
        return Ok(false);
    }

    let mut batch = Batch::default();
    for (key, _) in pairs {
        batch.delete(key);
    }
    kv.write(batch).await?;
    Ok(true)
}
