//! Combines the many small segments of a reduce task into a few sorted runs.
//!
//! A job with thousands of map tasks gives each reducer thousands of segments of a few records. Merging them directly
//! would need a reader for each segment, and several passes over the disk. Instead, a single reader decodes
//! neighbouring segments into a batch, which is sorted stably and becomes one run.

use std::sync::Arc;

use super::runs::{Bytes, Runs};
use super::segment;
use crate::error::Error;
use crate::knob;
use crate::mem::prefetch::{TOUCHED, touch_starts};
use crate::mem::prefixed;
use crate::sort::radix::{Prefixed, Sorter, prefix_of};

/// Maximum size of a segment that is batched, in bytes. A merge would hold such a segment entirely in memory anyway.
const SMALL: u64 = 64 << 10;
/// If a task has at most this many segments, they are merged directly, without batching.
const FEW: usize = 16;
/// Maximum size of a batch, in bytes.
const MAX_BYTES: u64 = 8 << 20;
/// Bytes that a pair takes besides its key and value: its entry, and the sorter's two copies.
const PAIR_BYTES: usize = 3 * size_of::<Entry>();

/// The position of a pair in a batch's bytes. The value is stored right after the key.
#[derive(Clone, Copy, Default)]
struct Entry {
    prefix: u64,
    key: u32,
    value: u32,
    end: u32,
}

impl Prefixed for Entry {
    fn prefix(&self) -> u64 {
        self.prefix
    }
    fn set_prefix(&mut self, prefix: u64) {
        self.prefix = prefix;
    }
}

/// Pairs in memory. The entries are sorted when the batch is turned into a run.
#[derive(Default)]
pub(crate) struct Batch {
    bytes: Vec<u8>,
    entries: Vec<Entry>,
}

impl Batch {
    #[inline]
    fn push(&mut self, key: &[u8], value: &[u8]) {
        // Offsets fit 32 bits: a batch ends with the first pair beyond `MAX_BYTES`, and a pair has at most 1 GiB.
        let at = self.bytes.len();
        let [start, middle, end] = [at, at + key.len(), at + key.len() + value.len()].map(|offset| offset as u32);
        self.entries.push(Entry { prefix: prefix_of(key), key: start, value: middle, end });
        prefixed::append(key, &mut self.bytes);
        self.bytes.extend_from_slice(value);
    }

    fn sort(&mut self, sorter: &mut Sorter<Entry>) {
        let key = |entry: &Entry| -> *const [u8] { &self.bytes[entry.key as usize..entry.value as usize] };
        let sorted = sorter.sort(&[&self.entries], &key, 0);
        self.entries.copy_from_slice(sorted);
    }
}

/// Reads a sorted batch.
pub(crate) struct Reader {
    batch: Arc<Batch>,
    /// Number of entries read so far. `current` is the last of them.
    read: usize,
    current: Entry,
}

impl Reader {
    pub(super) fn new(batch: Arc<Batch>) -> Self {
        Self { batch, read: 0, current: Entry::default() }
    }

    /// Moves to the next pair. Returns `false` at the end.
    #[inline]
    pub(super) fn advance(&mut self) -> bool {
        let Some(entry) = self.batch.entries.get(self.read) else { return false };
        if self.read.is_multiple_of(TOUCHED) {
            self.touch();
        }
        (self.current, self.read) = (*entry, self.read + 1);
        true
    }

    #[inline(never)]
    fn touch(&self) {
        let next = self.batch.entries[self.read..].iter().take(TOUCHED);
        touch_starts(next.map(|entry| &self.batch.bytes[entry.key as usize..entry.end as usize]));
    }

    #[inline]
    pub(super) fn key(&self) -> &[u8] {
        &self.batch.bytes[self.current.key as usize..self.current.value as usize]
    }

    #[inline]
    pub(super) fn value(&self) -> &[u8] {
        &self.batch.bytes[self.current.value as usize..self.current.end as usize]
    }
}

/// Adds the segments of a part to its runs, in the order of their map tasks.
pub(crate) struct Batcher<'r> {
    runs: &'r Runs,
    /// Number of runs so far.
    added: u64,
    /// Segments up to this length are batched.
    small: u64,
    /// A batch is flushed once it reaches this many bytes.
    full: usize,
    /// Bytes of memory that are left for runs. Further runs go to scratch.
    pub(crate) room: u64,
    batch: Batch,
    sorter: Sorter<Entry>,
    reader: Option<segment::Reader<Bytes>>,
}

impl<'r> Batcher<'r> {
    /// Creates a batcher for `segments` segments. All runs together may use `room` bytes of memory, and a single batch
    /// may use a quarter of that.
    pub(crate) fn new(runs: &'r Runs, segments: usize, room: u64) -> Self {
        let small = if segments > knob!(FEW, 0, 2) { knob!(SMALL, input / 64) } else { 0 };
        let full = MAX_BYTES.min(room / 4).max(4 << 10) as usize;
        let (batch, sorter, reader) = Default::default();
        Self { runs, added: 0, small, full, room, batch, sorter, reader }
    }

    /// Adds the next segment, which has `len` bytes.
    pub(crate) fn add(&mut self, segment: Bytes, len: u64, name: Arc<str>) -> Result<(), Error> {
        if len > self.small {
            self.flush()?;
            self.runs.add((self.added, 0), segment, (0, len), name);
            self.added += 1;
            return Ok(());
        }
        let mut reader = match self.reader.take() {
            Some(reader) => reader.reopen(segment, len, name)?,
            None => segment::Reader::open(segment, 0, len, name)?,
        };
        if self.batch.bytes.is_empty() {
            self.batch.bytes.reserve(self.full);
        }
        while reader.next()? {
            self.batch.push(reader.key(), reader.value());
            if self.batch.bytes.len() + self.batch.entries.len() * PAIR_BYTES >= self.full {
                self.flush()?;
            }
        }
        self.reader = Some(reader);
        Ok(())
    }

    /// Turns the batch into a run. Call it after the last segment.
    pub(crate) fn flush(&mut self) -> Result<(), Error> {
        if self.batch.entries.is_empty() {
            return Ok(());
        }
        let (order, mut batch) = ((self.added, 0), std::mem::take(&mut self.batch));
        self.added += 1;
        batch.sort(&mut self.sorter);
        if let Some(left) = self.room.checked_sub((batch.bytes.len() + size_of_val(&*batch.entries)) as u64) {
            self.room = left;
            batch.bytes.shrink_to_fit();
            batch.entries.shrink_to_fit();
            self.runs.add_batch(order, batch);
            return Ok(());
        }
        let (mut pairs, mut run) = (Reader::new(Arc::new(batch)), self.runs.create(order)?);
        while pairs.advance() {
            run.push(0, pairs.key(), pairs.value())?;
        }
        run.finish()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::segment::Writer;
    use super::*;
    use crate::scratch;

    type Pair = (Vec<u8>, Vec<u8>);

    /// The merged pairs of these segments, the number of runs, and how many of them went to scratch.
    fn merged(segments: &[Vec<Pair>], room: u64) -> (Vec<Pair>, u64, u64) {
        let runs = Runs::new(Arc::new(scratch::Memory::default()), 1);
        let mut batcher = Batcher::new(&runs, segments.len(), room);
        for pairs in segments {
            let mut writer = Writer::plain(Vec::new());
            pairs.iter().for_each(|(key, value)| writer.push(key, value).unwrap());
            let (bytes, summary) = writer.finish().unwrap();
            batcher.add(Arc::new(bytes), summary.bytes, "segment".into()).unwrap();
        }
        batcher.flush().unwrap();
        runs.reduce_to_fan_in(usize::MAX, &|| false).unwrap();
        let (mut merge, mut all) = (runs.merge(0).unwrap(), Vec::new());
        while merge.advance().unwrap() {
            all.push((merge.key().to_vec(), merge.value().to_vec()));
        }
        (all, batcher.added, runs.spilled().0)
    }

    #[test]
    fn thousands_of_small_segments_become_one_run_in_memory() {
        let segments = Vec::from_iter((0..5000u32).map(|n| vec![(vec![n as u8], n.to_be_bytes().to_vec())]));
        let (pairs, runs, spilled) = merged(&segments, 64 << 20);
        assert_eq!((pairs.len(), runs, spilled), (5000, 1, 0));
    }

    proptest! {
        #[test]
        fn batches_keep_the_order_of_a_stable_sort(
            keys in prop::collection::vec(prop::collection::vec("(a{9})?[ab\0]{0,3}", 0..40), 0..60),
            large in 0usize..60, room in prop_oneof![Just(0), Just(20_000), Just(u64::MAX)],
        ) {
            let segment = |(n, mut keys): (usize, Vec<String>)| {
                keys.sort();
                let padding = if n == large { SMALL as usize } else { 0 };
                let value = |i: usize| [vec![n as u8, i as u8], vec![0; padding]].concat();
                Vec::from_iter(keys.into_iter().enumerate().map(|(i, key)| (key.into_bytes(), value(i))))
            };
            let segments = Vec::from_iter(keys.into_iter().enumerate().map(segment));
            let mut want = segments.concat();
            want.sort_by(|a, b| a.0.cmp(&b.0));
            prop_assert!(merged(&segments, room).0 == want);
        }
    }
}
