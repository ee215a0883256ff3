//! Read-ahead for jobs without a cluster: downloads the next parts of the inputs while the job's threads work.
//!
//! Objects are divided into blocks. A read waits for its own block and prefetches the following blocks, across object
//! boundaries. Prefetching stops at the first block that has already been read completely. At the memory limit,
//! completely read blocks are evicted first, then the least recently used. An evicted block is downloaded again if it
//! is needed.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use gristmill_cluster::store::{Error, Kind};
use gristmill_engine::sync::lock;
use tokio::runtime::Handle;

/// Size of a block in bytes.
const BLOCK: u64 = 4 << 20;
/// Minimum weight of a block, in bytes. Charging small blocks this much against the memory limit bounds the number of
/// blocks.
const MIN_WEIGHT: u64 = 64 << 10;
/// Size of a slice in bytes. Each block is divided into 64 slices, to track which parts of it have been read.
const SLICE: u64 = BLOCK / 64;
/// Maximum number of blocks that one read requests: the block that it needs, plus prefetched blocks.
const MAX_CONCURRENT: usize = 32;
/// Maximum blocks in memory for each reader: the current one, the previous one, and six that are read ahead.
const BLOCKS: u64 = 8;
/// Interval between checks of `stop`.
const STOP_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Settings for the reads of a job that runs without a cluster.
#[derive(Clone, Copy, Debug)]
pub struct Readers {
    /// Number of threads that read at the same time.
    pub threads: usize,
    /// Memory of the job in bytes. Downloaded blocks take at most a quarter of it, plus one block for each thread.
    pub memory: u64,
    /// When set, reads that wait for a download fail.
    pub stop: &'static AtomicBool,
}

impl Readers {
    /// Maximum total weight of the blocks in memory, in bytes. A block that a reader is waiting for is downloaded even
    /// if it exceeds the limit.
    fn limit(&self) -> u64 {
        // Allow at least one block per reader. With less, readers would evict each other's blocks, and download them
        // again on every read.
        let minimum = self.threads as u64 * BLOCK;
        let maximum = minimum * BLOCKS;
        let memory_share = self.memory / 4;
        memory_share.max(minimum).min(maximum)
    }
}

/// A list of objects that can be downloaded by index.
pub(super) trait Download: Send + Sync + 'static {
    /// Length of an object in bytes; `None` after the last one.
    fn length(&self, object: usize) -> Option<u64>;

    /// Downloads all bytes of a range of an object.
    fn download(&self, object: usize, range: Range<u64>) -> impl Future<Output = Result<Bytes, Error>> + Send;
}

/// Identifies a block, as (object index, block index within the object).
type Key = (usize, u64);

/// The objects of a job, and the cache of their blocks.
pub(super) struct ReadAhead<D> {
    objects: D,
    readers: Readers,
    /// Whether all objects together fit into [`Readers::limit`].
    fits_in_memory: bool,
    runtime: Handle,
    blocks: Mutex<Blocks>,
    /// Notified when a download ends.
    arrived: Condvar,
}

#[derive(Default)]
struct Blocks {
    by_key: BTreeMap<Key, Block>,
    /// Blocks that have been read completely.
    finished: BTreeSet<Key>,
    /// Sum of the blocks' weights.
    weight: u64,
    /// Number of block requests so far: a logical clock for [`Block::last_used`].
    clock: u64,
}

struct Block {
    weight: u64,
    /// Value of [`Blocks::clock`] at the last read that requested the block.
    last_used: u64,
    /// Bitmap of the unread slices. A slice's bit is cleared when its middle byte is read.
    unread: u64,
    /// Number of readers that wait for the block.
    waiters: usize,
    /// `None` during the download.
    content: Option<Result<Bytes, Error>>,
}

impl Blocks {
    /// Evicts idle blocks last used before `now` until there is room for `weight`: finished blocks first, then the
    /// least recently used. Returns whether there is room.
    fn make_room(&mut self, weight: u64, limit: u64, now: u64) -> bool {
        while self.weight + weight > limit {
            let is_idle = |block: &Block| block.content.is_some() && block.waiters == 0 && block.last_used < now;
            let idle = self.by_key.iter().filter(|(_, block)| is_idle(block));
            let victim = idle.min_by_key(|(_, block)| {
                let is_unfinished = block.unread != 0;
                (is_unfinished, block.last_used)
            });
            let Some((&key, _)) = victim else { return false };
            self.remove(key);
        }
        true
    }

    /// Records that a range of a block was read.
    fn mark_read(&mut self, key: Key, range: Range<u64>, len: u64) {
        let Some(block) = self.by_key.get_mut(&key) else { return };
        let mut unread = 0;
        for slice in 0..len.div_ceil(SLICE) {
            let slice_start = slice * SLICE;
            let slice_end = len.min(slice_start + SLICE);
            let middle = (slice_start + slice_end) / 2;
            if !range.contains(&middle) {
                unread |= 1 << slice;
            }
        }

        block.unread &= unread;
        if block.unread == 0 {
            self.finished.insert(key);
        }
    }

    fn remove(&mut self, key: Key) {
        if let Some(block) = self.by_key.remove(&key) {
            self.weight -= block.weight;
        }
    }

    fn is_loading(&self, key: Key) -> bool {
        self.by_key.get(&key).is_some_and(|block| block.content.is_none())
    }

    /// Ends a reader's wait for a block. The last waiter removes a failed block, so that a later read retries it.
    fn end_wait(&mut self, key: Key) -> Option<Result<Bytes, Error>> {
        let block = self.by_key.get_mut(&key)?;
        block.waiters -= 1;
        let content = block.content.clone();
        if block.waiters == 0 && matches!(content, Some(Err(_))) {
            self.remove(key);
        }
        content
    }
}

/// Whether all objects together have at most `limit` bytes.
fn all_fit(objects: &impl Download, limit: u64) -> bool {
    let mut total = 0;
    for len in (0..).map_while(|object| objects.length(object)) {
        total += len;
        if total > limit {
            return false;
        }
    }
    true
}

impl<D: Download> ReadAhead<D> {
    pub(super) fn new(objects: D, readers: Readers, runtime: Handle) -> Arc<Self> {
        let fits_in_memory = all_fit(&objects, readers.limit());
        Arc::new(Self { objects, readers, fits_in_memory, runtime, blocks: Mutex::default(), arrived: Condvar::new() })
    }

    /// Reads from an object at `offset`, and returns the number of bytes read. Returns 0 only at the end of the object.
    pub(super) fn read_at(self: &Arc<Self>, object: usize, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        if buf.is_empty() || self.objects.length(object).is_none_or(|len| offset >= len) {
            return Ok(0);
        }

        let key = (object, offset / BLOCK);
        let start = offset % BLOCK;
        let end = BLOCK.min(start + buf.len() as u64);
        let is_evicted = |blocks: &Blocks| blocks.finished.contains(&key) && !blocks.by_key.contains_key(&key);

        // Adjacent chunks of different threads overlap by a few bytes, so a small read at the edge of a block may come
        // after that block was finished and evicted. Download just these bytes instead of the whole block.
        let is_at_edge = end <= SLICE / 2 || start >= BLOCK - SLICE / 2;
        if is_at_edge && is_evicted(&lock(&self.blocks)) {
            return self.download_at(object, &mut buf[..(end - start) as usize], offset);
        }

        let block = self.block(key)?;
        let rest = &block[start as usize..];
        let n = buf.len().min(rest.len());
        buf[..n].copy_from_slice(&rest[..n]);
        lock(&self.blocks).mark_read(key, start..start + n as u64, block.len() as u64);
        Ok(n)
    }

    /// Like [`ReadAhead::read_at`], but downloads only the requested bytes, unless all objects fit in memory.
    pub(super) fn peek_at(self: &Arc<Self>, object: usize, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        if self.fits_in_memory { self.read_at(object, buf, offset) } else { self.download_at(object, buf, offset) }
    }

    /// Like [`ReadAhead::read_at`], but always downloads only the requested bytes.
    pub(super) fn download_at(&self, object: usize, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        let len = self.objects.length(object).unwrap_or(0);
        let end = len.min(offset + buf.len() as u64);
        if offset >= end {
            return Ok(0);
        }

        let download = self.objects.download(object, offset..end);
        let bytes = self.runtime.block_on(unless_stopped(self.readers.stop, download));
        let bytes = bytes.unwrap_or_else(|| Err(stopped())).map_err(io_error)?;
        buf[..bytes.len()].copy_from_slice(&bytes);
        Ok(bytes.len())
    }

    /// Returns a block, once it is downloaded.
    fn block(self: &Arc<Self>, key: Key) -> io::Result<Bytes> {
        let mut blocks = lock(&self.blocks);
        self.request(&mut blocks, key);
        while blocks.is_loading(key) && !self.readers.stop.load(Ordering::Relaxed) {
            let waited = self.arrived.wait_timeout(blocks, STOP_CHECK_INTERVAL);
            (blocks, _) = waited.unwrap_or_else(PoisonError::into_inner);
        }
        let content = blocks.end_wait(key).unwrap_or_else(|| Err(stopped()));
        content.map_err(io_error)
    }

    /// Registers a reader as waiting for a block. Starts to download that block and the following ones, unless they are
    /// in memory.
    fn request(self: &Arc<Self>, blocks: &mut Blocks, wanted: Key) {
        blocks.clock += 1;
        let now = blocks.clock;
        let limit = self.readers.limit();

        // If a finished and evicted block is needed again, the reader has begun a second pass. Forget that this block
        // and the later ones were finished, so that prefetching resumes.
        let is_second_pass = !blocks.by_key.contains_key(&wanted) && blocks.finished.contains(&wanted);
        if is_second_pass {
            blocks.finished.split_off(&wanted);
        }

        let bytes_per_reader = limit / self.readers.threads as u64;
        let mut ahead = bytes_per_reader.saturating_sub(BLOCK);
        for (n, (key, range)) in self.following(wanted).take(MAX_CONCURRENT).enumerate() {
            let is_wanted = n == 0;
            let weight = (range.end - range.start).max(MIN_WEIGHT);
            if !is_wanted {
                let ends_prefetching = ahead < weight || blocks.finished.contains(&key);
                if ends_prefetching {
                    return;
                }
            }

            ahead = ahead.saturating_sub(weight);
            if let Some(block) = blocks.by_key.get_mut(&key) {
                block.last_used = now;
                if is_wanted {
                    block.waiters += 1;
                }
                continue;
            }

            let has_room = blocks.make_room(weight, limit, now);
            if !has_room && !is_wanted {
                return;
            }

            let waiters = if is_wanted { 1 } else { 0 };
            blocks.weight += weight;
            blocks.by_key.insert(key, Block { weight, last_used: now, unread: u64::MAX, waiters, content: None });
            self.runtime.spawn(self.clone().fetch(key, range));
        }
    }

    /// Iterates over the block `first` and all later blocks, including those of later objects, with their byte ranges.
    fn following(&self, first: Key) -> impl Iterator<Item = (Key, Range<u64>)> {
        let locate = |key: Key| {
            let (object, number) = key;
            let len = self.objects.length(object)?;
            let start = number * BLOCK;
            let end = len.min(start + BLOCK);
            Some((key, start..end))
        };

        std::iter::successors(locate(first), move |(key, _)| {
            let (object, number) = *key;
            let next_in_object = locate((object, number + 1)).filter(|(_, range)| !range.is_empty());
            next_in_object.or_else(|| locate((object + 1, 0)))
        })
    }

    async fn fetch(self: Arc<Self>, key: Key, range: Range<u64>) {
        let (object, _) = key;
        let content = self.objects.download(object, range).await;
        if let Some(block) = lock(&self.blocks).by_key.get_mut(&key) {
            block.content = Some(content);
        }
        self.arrived.notify_all();
    }
}

pub(super) fn stopped() -> Error {
    Error::new(Kind::Retryable, "interrupted")
}

/// Runs `work`. If `stop` is set before the end, drops it and returns `None`.
pub(super) async fn unless_stopped<T>(stop: &AtomicBool, work: impl Future<Output = T>) -> Option<T> {
    let stops = async {
        while !stop.load(Ordering::Relaxed) {
            tokio::time::sleep(STOP_CHECK_INTERVAL).await;
        }
    };
    tokio::select! {
        biased;
        () = stops => None,
        done = work => Some(done),
    }
}

pub(super) fn io_error(e: Error) -> io::Error {
    let kind = match e.kind {
        Kind::NotFound => io::ErrorKind::NotFound,
        Kind::Denied => io::ErrorKind::PermissionDenied,
        _ => io::ErrorKind::Other,
    };
    io::Error::new(kind, e.text)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;

    use super::*;

    static NEVER: AtomicBool = AtomicBool::new(false);

    /// Fake objects with these lengths. The value of each byte is the index of its block.
    struct Lengths {
        all: Vec<u64>,
        /// Counters: downloads currently running, the peak of that number, and total bytes downloaded.
        running: AtomicUsize,
        most: AtomicUsize,
        bytes: AtomicUsize,
        /// The object whose downloads fail.
        fails: Option<usize>,
    }

    impl Lengths {
        fn of(all: &[u64]) -> Self {
            let (running, most, bytes) = Default::default();
            Self { all: all.to_vec(), running, most, bytes, fails: None }
        }
    }

    impl Download for Lengths {
        fn length(&self, object: usize) -> Option<u64> {
            self.all.get(object).copied()
        }

        async fn download(&self, object: usize, range: Range<u64>) -> Result<Bytes, Error> {
            let running = self.running.fetch_add(1, Ordering::SeqCst) + 1;
            self.most.fetch_max(running, Ordering::SeqCst);
            self.bytes.fetch_add((range.end - range.start) as usize, Ordering::SeqCst);
            tokio::time::sleep(Duration::from_millis(2)).await;
            self.running.fetch_sub(1, Ordering::SeqCst);
            match self.fails {
                Some(bad) if bad == object => Err(Error::new(Kind::Denied, "not for you")),
                _ => Ok(vec![(range.start / BLOCK) as u8; (range.end - range.start) as usize].into()),
            }
        }
    }

    fn runtime() -> tokio::runtime::Runtime {
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap()
    }

    fn readers(threads: usize, memory: u64) -> Readers {
        Readers { threads, memory, stop: &NEVER }
    }

    /// Reads a range of an object, and checks its bytes.
    fn check(all: &Arc<ReadAhead<Lengths>>, object: usize, range: Range<u64>) {
        let mut buf = vec![0; 700_000];
        let mut at = range.start;
        while at < range.end {
            let most = buf.len().min((range.end - at) as usize);
            let n = all.read_at(object, &mut buf[..most], at).unwrap();
            assert!(n > 0 && [buf[0], buf[n - 1]] == [(at / BLOCK) as u8; 2]);
            at += n as u64;
        }
    }

    #[test]
    fn objects_are_downloaded_once_and_several_blocks_at_a_time() {
        let runtime = runtime();
        let lengths = [3 * BLOCK + 5, 0, 10, 10, 9 * BLOCK];
        let all = ReadAhead::new(Lengths::of(&lengths), readers(2, 1 << 30), runtime.handle().clone());
        std::thread::scope(|scope| {
            scope.spawn(|| (0..4).for_each(|object| check(&all, object, 0..lengths[object])));
            scope.spawn(|| check(&all, 4, 0..lengths[4]));
        });
        assert_eq!(all.read_at(0, &mut [0], lengths[0]).unwrap(), 0);
        assert_eq!(all.objects.bytes.load(Ordering::SeqCst) as u64, lengths.iter().sum::<u64>());
        assert!(all.objects.most.load(Ordering::SeqCst) > 1);
    }

    #[test]
    fn blocks_stay_within_the_limit_and_readers_continue_without_room() {
        let runtime = runtime();
        for (memory, most) in [(64 << 20, 4 * BLOCK), (0, 2 * BLOCK)] {
            let objects = Lengths::of(&[6 * BLOCK, 6 * BLOCK]);
            let all = ReadAhead::new(objects, readers(2, memory), runtime.handle().clone());
            std::thread::scope(|scope| {
                scope.spawn(|| check(&all, 0, 0..6 * BLOCK));
                scope.spawn(|| check(&all, 1, 0..6 * BLOCK));
            });
            assert!(lock(&all.blocks).weight <= most);
        }
    }

    #[test]
    fn readers_keep_their_blocks_with_little_memory() {
        let runtime = runtime();
        let objects = Lengths::of(&[2 * BLOCK, 2 * BLOCK]);
        let all = ReadAhead::new(objects, readers(2, 0), runtime.handle().clone());
        for from in (0..2 * BLOCK).step_by(1 << 20) {
            (0..2).for_each(|object| check(&all, object, from..from + (1 << 20)));
        }
        assert_eq!(all.objects.bytes.load(Ordering::SeqCst) as u64, 4 * BLOCK);
    }

    #[test]
    fn a_reader_does_not_download_what_another_has_read() {
        let runtime = runtime();
        let all = ReadAhead::new(Lengths::of(&[60 * BLOCK]), readers(2, 1 << 30), runtime.handle().clone());
        check(&all, 0, 20 * BLOCK..60 * BLOCK);
        check(&all, 0, 0..20 * BLOCK);
        assert_eq!(all.read_at(0, &mut [0; 100], 20 * BLOCK).unwrap(), 100);
        assert_eq!(all.objects.bytes.load(Ordering::SeqCst) as u64, 60 * BLOCK + 100);
    }

    #[test]
    fn peeking_downloads_only_what_is_read() {
        let runtime = runtime();
        let all = ReadAhead::new(Lengths::of(&[100 * BLOCK]), readers(1, 64 << 20), runtime.handle().clone());
        let mut buf = [0; 4];
        assert_eq!(all.peek_at(0, &mut buf, 9 * BLOCK).unwrap(), 4);
        assert_eq!((buf, all.objects.bytes.load(Ordering::SeqCst)), ([9; 4], 4));
        assert_eq!(all.peek_at(0, &mut buf, 100 * BLOCK - 1).unwrap(), 1);
        assert_eq!(all.peek_at(0, &mut buf, 100 * BLOCK).unwrap(), 0);
    }

    #[test]
    fn failed_downloads_and_stopped_jobs_end_a_read() {
        static STOP: AtomicBool = AtomicBool::new(false);
        let runtime = runtime();
        let failing = Lengths { fails: Some(1), ..Lengths::of(&[10, 10]) };
        let all = ReadAhead::new(failing, readers(1, 64 << 20), runtime.handle().clone());
        check(&all, 0, 0..10);
        let e = all.read_at(1, &mut [0], 0).unwrap_err();
        assert_eq!((e.kind(), e.to_string()), (io::ErrorKind::PermissionDenied, "not for you".into()));
        let stopping = Readers { stop: &STOP, ..readers(1, 64 << 20) };
        let all = ReadAhead::new(Lengths::of(&[10]), stopping, runtime.handle().clone());
        STOP.store(true, Ordering::Relaxed);
        assert_eq!(all.read_at(0, &mut [0], 0).unwrap_err().to_string(), "interrupted");
    }
}
