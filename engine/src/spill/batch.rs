//! Combines the many small segments of a reduce task into a few sorted runs.
//!
//! A job with thousands of map tasks gives each reducer thousands of segments of a few records. Merging them directly
//! would need a reader for each segment, and several passes over the disk. Instead, a single reader decodes
//! neighbouring segments into a batch, which is sorted stably and becomes one run. It also takes the
//! maps of [merged segments](merged), each in its turn.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::runs::{Bytes, Runs};
use super::segment::{self, merged};
use crate::error::Error;
use crate::knob;
use crate::mem::prefetch::{TOUCHED, touch_starts};
use crate::mem::prefix::prefix_of;
use crate::mem::prefixed;
use crate::sort::radix::{Prefixed, Sorter};

/// Maximum size of a segment that is batched, in bytes. A merge would hold such a segment entirely in memory anyway.
const SMALL: u64 = 64 << 10;
/// If a task has at most this many segments, they are merged directly, without batching.
const FEW: usize = 16;
/// Minimum size of a full batch, in bytes.
const MIN_BYTES: u64 = 4 << 10;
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
        let key_start = self.bytes.len();
        let value_start = key_start + key.len();
        let end = value_start + value.len();
        self.entries.push(Entry {
            prefix: prefix_of(key),
            key: key_start as u32,
            value: value_start as u32,
            end: end as u32,
        });
        prefixed::append(key, &mut self.bytes);
        self.bytes.extend_from_slice(value);
    }

    fn sort(&mut self, sorter: &mut Sorter<Entry>) {
        let key = |entry: &Entry| -> *const [u8] { &self.bytes[entry.key as usize..entry.value as usize] };
        let common_prefix_len = 0;
        let sorted = sorter.sort(&[&self.entries], &key, common_prefix_len);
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
        self.current = *entry;
        self.read += 1;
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
    max_segment_len: u64,
    /// A batch is flushed once it reaches this many bytes.
    max_batch_bytes: usize,
    /// Bytes of memory that are left for runs. Further runs go to scratch.
    pub(crate) room: u64,
    batch: Batch,
    sorter: Sorter<Entry>,
    reader: Option<segment::Reader<Bytes>>,
    /// Number of maps added so far.
    maps: u32,
    /// The merged segments that are not read to their end, by their next map.
    merged: BTreeMap<u32, Box<merged::Maps<Bytes>>>,
}

impl<'r> Batcher<'r> {
    /// Creates a batcher for `segments` segments. All runs together may use `room` bytes of memory, and a single batch
    /// may use a quarter of that.
    pub(crate) fn new(runs: &'r Runs, segments: usize, room: u64) -> Self {
        let max_segment_len = if segments > knob!(FEW, 0, 2) { knob!(SMALL, input / 64) } else { 0 };
        let max_batch_bytes = (room / 4).clamp(MIN_BYTES, MAX_BYTES) as usize;
        Self {
            runs,
            added: 0,
            max_segment_len,
            max_batch_bytes,
            room,
            batch: Batch::default(),
            sorter: Sorter::default(),
            reader: None,
            maps: 0,
            merged: BTreeMap::new(),
        }
    }

    /// Adds the segment of the next map, which has `len` bytes.
    pub(crate) fn add(&mut self, segment: Bytes, len: u64, name: Arc<str>) -> Result<(), Error> {
        // An empty segment consists of just a footer. Anything shorter is damaged, and the reader rejects it.
        if len == segment::FOOTER_LEN as u64 {
            return self.next_map();
        }

        if len > self.max_segment_len {
            self.flush()?;
            let order = (self.added, 0);
            let offset = 0;
            self.runs.add(order, segment, offset, len, name);
            self.added += 1;
            return self.next_map();
        }

        let mut reader = match self.reader.take() {
            Some(reader) => reader.reopen(segment, len, name)?,
            None => segment::Reader::open(segment, 0, len, name)?,
        };
        while reader.next()? {
            self.push(reader.key(), reader.value())?;
        }

        self.reader = Some(reader);
        self.next_map()
    }

    /// Adds a merged segment. Its first map must be the one that follows those added so far.
    pub(crate) fn add_merged(&mut self, segment: Bytes, len: u64, name: Arc<str>) -> Result<(), Error> {
        let mut maps = Box::new(merged::Maps::open(segment, len, name)?);
        match maps.advance()? {
            Some(first) if first == self.maps => self.add_current(maps)?,
            first => return Err(maps.misplaced(first.unwrap_or(self.maps)).into()),
        }
        self.next_map()
    }

    /// Moves on to the next map. While that map is in a merged segment that was added earlier, adds its pairs too.
    fn next_map(&mut self) -> Result<(), Error> {
        self.maps += 1;
        while let Some(maps) = self.merged.remove(&self.maps) {
            self.add_current(maps)?;
            self.maps += 1;
        }
        Ok(())
    }

    /// Adds the current map of a merged segment, and keeps the segment for its next map.
    fn add_current(&mut self, mut maps: Box<merged::Maps<Bytes>>) -> Result<(), Error> {
        maps.for_each(|key, value| self.push(key, value))?;
        let Some(next) = maps.advance()? else { return Ok(()) };
        let duplicate = self.merged.insert(next, maps);
        match duplicate {
            Some(other) => Err(other.misplaced(next).into()),
            None => Ok(()),
        }
    }

    #[inline]
    fn push(&mut self, key: &[u8], value: &[u8]) -> Result<(), Error> {
        if self.batch.entries.is_empty() {
            self.batch.bytes.reserve(self.max_batch_bytes);
        }
        self.batch.push(key, value);

        let batch_bytes = self.batch.bytes.len() + self.batch.entries.len() * PAIR_BYTES;
        if batch_bytes >= self.max_batch_bytes {
            self.flush()?;
        }
        Ok(())
    }

    /// Adds what is left. Call it after the last segment.
    pub(crate) fn finish(&mut self) -> Result<(), Error> {
        match self.merged.first_key_value() {
            Some((map, maps)) => Err(maps.misplaced(*map).into()),
            None => self.flush(),
        }
    }

    /// Turns the batch into a run.
    fn flush(&mut self) -> Result<(), Error> {
        if self.batch.entries.is_empty() {
            return Ok(());
        }

        let order = (self.added, 0);
        let mut batch = std::mem::take(&mut self.batch);
        self.added += 1;
        batch.sort(&mut self.sorter);

        let batch_bytes = (batch.bytes.len() + size_of_val(&*batch.entries)) as u64;
        if batch_bytes <= self.room {
            self.room -= batch_bytes;
            batch.bytes.shrink_to_fit();
            batch.entries.shrink_to_fit();
            self.runs.add_batch(order, batch);
            return Ok(());
        }

        let mut pairs = Reader::new(Arc::new(batch));
        let mut run = self.runs.create(order)?;
        let partition = 0;
        while pairs.advance() {
            run.push(partition, pairs.key(), pairs.value())?;
        }
        run.finish()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::merged::{Merger, Small};
    use super::segment::Writer;
    use super::*;
    use crate::scratch;

    type Pair = (Vec<u8>, Vec<u8>);

    fn segment(pairs: &[Pair]) -> Vec<u8> {
        let mut writer = Writer::plain(Vec::new());
        pairs.iter().for_each(|(key, value)| writer.push(key, value).unwrap());
        writer.finish().unwrap().0
    }

    fn merged<'s>(segments: impl IntoIterator<Item = (u32, &'s Vec<u8>)>) -> Vec<u8> {
        let mut merger = Merger::default();
        segments.into_iter().for_each(|(map, bytes)| merger.push(map, Small::of(bytes).unwrap()).unwrap());
        merger.finish().unwrap()
    }

    /// The sorted pairs of these segments, the number of runs, and how many of them went to scratch.
    fn sorted(segments: Vec<Vec<u8>>, room: u64) -> Result<(Vec<Pair>, u64, u64), Error> {
        let runs = Runs::new(Arc::new(scratch::Memory::default()), 1);
        let mut batcher = Batcher::new(&runs, segments.len(), room);
        for bytes in segments {
            let len = bytes.len() as u64;
            let add = if merged::is_merged(&bytes) { Batcher::add_merged } else { Batcher::add };
            add(&mut batcher, Arc::new(bytes), len, "segment".into())?;
        }
        batcher.finish()?;
        runs.reduce_to_fan_in(usize::MAX, &|| false)?;
        let (mut merge, mut all) = (runs.merge(0)?, Vec::new());
        while merge.advance()? {
            all.push((merge.key().to_vec(), merge.value().to_vec()));
        }
        Ok((all, batcher.added, runs.spilled().0))
    }

    #[test]
    fn thousands_of_small_segments_become_one_run_in_memory() {
        let segments = Vec::from_iter((0..5000u32).map(|n| segment(&[(vec![n as u8], n.to_be_bytes().to_vec())])));
        let of_worker = |worker| merged((0..).zip(&segments).skip(worker).step_by(20));
        for segments in [Vec::from_iter((0..20).map(of_worker)), segments.clone()] {
            let (pairs, runs, spilled) = sorted(segments, 64 << 20).unwrap();
            assert_eq!((pairs.len(), runs, spilled), (5000, 1, 0));
        }
    }

    #[test]
    fn merged_segments_with_a_missing_or_repeated_map_are_rejected() {
        let one = segment(&[(b"key".to_vec(), Vec::new())]);
        for (groups, map) in [(&[&[1][..]][..], 1), (&[&[0, 2]], 2), (&[&[0, 2], &[1, 2]], 2), (&[&[0, 0], &[1]], 0)] {
            let segments = groups.iter().map(|maps| merged(maps.iter().map(|map| (*map, &one))));
            let error = sorted(segments.collect(), u64::MAX).unwrap_err().to_string();
            assert!(error.contains(&format!("map {map} is out of place")), "{groups:?}: {error}");
        }
    }

    proptest! {
        #[test]
        fn batches_keep_the_order_of_a_stable_sort(
            maps in prop::collection::vec(
                (prop::collection::vec("(a{9})?[ab\0]{0,3}", 0..40), prop::option::of(0u8..3)), 0..60),
            large in 0usize..60, room in prop_oneof![Just(0), Just(20_000), Just(u64::MAX)],
        ) {
            let (keys, workers): (Vec<_>, Vec<_>) = maps.into_iter().unzip();
            let pairs = |(n, mut keys): (usize, Vec<String>)| {
                keys.sort();
                let padding = if n == large { SMALL as usize } else { 0 };
                let value = |i: usize| [vec![n as u8, i as u8], vec![0; padding]].concat();
                Vec::from_iter(keys.into_iter().enumerate().map(|(i, key)| (key.into_bytes(), value(i))))
            };
            let pairs = Vec::from_iter(keys.into_iter().enumerate().map(pairs));
            let plain = Vec::from_iter(pairs.iter().map(|pairs| segment(pairs)));
            // Each worker merges its small segments. The others stay as they are.
            let worker = |map: u32| workers[map as usize].filter(|_| Small::of(&plain[map as usize]).is_some());
            let arriving = (0..).zip(&plain).filter_map(|(map, bytes)| match worker(map) {
                None => Some(bytes.clone()),
                own if (0..map).any(|earlier| worker(earlier) == own) => None,
                own => Some(merged((0..).zip(&plain).filter(|(map, _)| worker(*map) == own))),
            });
            let mut want = pairs.concat();
            want.sort_by(|a, b| a.0.cmp(&b.0));
            prop_assert!(sorted(arriving.collect(), room).unwrap().0 == want);
            prop_assert!(sorted(plain, room).unwrap().0 == want);
        }

        #[test]
        fn any_records_in_a_merged_segment_are_read_or_rejected(raw in prop::collection::vec(0u8..6, 0..40)) {
            let bytes = [segment(&[(vec![0; 4], raw.clone())]), b"GRISTMRG".to_vec()].concat();
            match sorted(vec![bytes], u64::MAX) {
                Ok((pairs, ..)) => prop_assert!(pairs.iter().map(|pair| 3 + pair.1.len()).sum::<usize>() <= raw.len()),
                Err(e) => prop_assert!(e.to_string().contains("malformed record"), "{e}"),
            }
        }
    }
}
