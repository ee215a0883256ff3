//! Sorted runs in scratch space: map output that is spilled when memory is used up, and the merge that reads it back.
//!
//! A run is one unnamed file with a segment for each partition; the system deletes it when the process ends, even by a
//! crash. Runs record where their data was in the input, so that a merge returns the values of a key in input order.
//! Segments that a reduce task fetched from map tasks are added as runs too, and so are its sorted batches in memory.

use std::io::BufWriter;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use super::batch::{self, Batch};
use super::merge::{Cursor, Merge};
use super::segment;
use crate::error::Error;
use crate::knob;
use crate::scratch::ReadAt;
use crate::scratch::{self, Scratch, Temporary};
use crate::sort::compact;
use crate::sync::lock;

/// Maximum number of runs that one merge reads. More runs take several passes.
const FAN_IN: usize = 1024;
/// Minimum number of runs of small records that one merge may read, even if memory is short.
const MIN_FAN_IN: usize = 8;
/// Bytes that a merge holds for each run: two blocks.
const OPEN_RUN: usize = 128 << 10;
/// Size of the write buffer of a run, in bytes. Without it, each block of 64 KiB takes up to two system calls.
const WRITE_BUFFER: usize = 512 << 10;

/// Position of a run's data in the input: the first unit of its span, and the number of the spill within the span.
pub(crate) type Order = (u64, u64);

/// Storage that segments are read from.
pub(crate) type Bytes = Arc<dyn ReadAt + Send + Sync>;

struct Run {
    order: Order,
    pairs: Pairs,
}

enum Pairs {
    /// A file, its name, and the offset and length of each partition's segment.
    Segments(Bytes, Arc<str>, Vec<(u64, u64)>),
    Batch(Arc<Batch>),
}

/// Reads one partition of a run.
#[expect(clippy::large_enum_variant, reason = "most runs are segments")]
pub(crate) enum RunReader {
    Segment(segment::Reader<Bytes>),
    Batch(batch::Reader),
}

impl Cursor for RunReader {
    type Error = segment::Error;

    #[inline(always)]
    fn advance(&mut self) -> Result<bool, Self::Error> {
        match self {
            Self::Segment(reader) => reader.next(),
            Self::Batch(reader) => Ok(reader.advance()),
        }
    }

    #[inline(always)]
    fn key(&self) -> &[u8] {
        match self {
            Self::Segment(reader) => reader.key(),
            Self::Batch(reader) => reader.key(),
        }
    }

    #[inline(always)]
    fn value(&self) -> &[u8] {
        match self {
            Self::Segment(reader) => reader.value(),
            Self::Batch(reader) => reader.value(),
        }
    }
}

/// The runs of a job.
pub(crate) struct Runs {
    pub(crate) scratch: Arc<dyn Scratch>,
    partitions: u32,
    list: Mutex<Vec<Run>>,
    written: AtomicU64,
    count: AtomicU64,
    /// Bytes of the longest record that was spilled.
    longest_record: AtomicUsize,
}

/// A run being written, partition after partition.
pub(crate) struct RunWriter<'r> {
    runs: &'r Runs,
    order: Order,
    name: Arc<str>,
    /// `None` only after an error.
    segment: Option<segment::Writer<BufWriter<Box<dyn Temporary>>>>,
    partition: u32,
    offset: u64,
    segments: Vec<(u64, u64)>,
    longest_record: usize,
}

pub(crate) type Merged = Merge<RunReader>;

impl Runs {
    pub(crate) fn new(scratch: Arc<dyn Scratch>, partitions: u32) -> Self {
        Self {
            scratch,
            partitions,
            list: Mutex::default(),
            written: AtomicU64::new(0),
            count: AtomicU64::new(0),
            longest_record: AtomicUsize::new(0),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        lock(&self.list).is_empty()
    }

    /// Number of runs written so far, and their bytes.
    pub(crate) fn spilled(&self) -> (u64, u64) {
        (self.count.load(Ordering::Relaxed), self.written.load(Ordering::Relaxed))
    }

    pub(crate) fn create(&self, order: Order) -> Result<RunWriter<'_>, Error> {
        let file = BufWriter::with_capacity(WRITE_BUFFER, self.scratch.temporary()?);
        let (unit, spill_number) = order;
        let name = format!("run {unit}.{spill_number} in {}", self.scratch.place("").display()).into();
        let segment = Some(segment::Writer::local(file));
        Ok(RunWriter {
            runs: self,
            order,
            name,
            segment,
            partition: 0,
            offset: 0,
            segments: Vec::new(),
            longest_record: 0,
        })
    }

    /// Adds a segment of `len` bytes as a run. For jobs with a single partition.
    pub(crate) fn add(&self, order: Order, file: Bytes, offset: u64, len: u64, name: Arc<str>) {
        let pairs = Pairs::Segments(file, name, vec![(offset, len)]);
        lock(&self.list).push(Run { order, pairs });
    }

    /// Like [`Runs::add`], for a batch that stays in memory.
    pub(super) fn add_batch(&self, order: Order, batch: Batch) {
        lock(&self.list).push(Run { order, pairs: Pairs::Batch(Arc::new(batch)) });
    }

    /// Merges neighbouring runs until so few are left that the final merge needs at most `memory` bytes. Fails if the
    /// job is stopped.
    pub(crate) fn reduce_to_fan_in(&self, memory: usize, stopped: &dyn Fn() -> bool) -> Result<(), Error> {
        // A block holds at least one record, however long that is.
        let run_bytes = OPEN_RUN.max(2 * self.longest_record.load(Ordering::Relaxed));
        let fitting_runs = memory.max(MIN_FAN_IN * OPEN_RUN) / run_bytes;
        let fan_in = fitting_runs.max(2).min(knob!(FAN_IN, 2, 4));
        loop {
            let mut runs = std::mem::take(&mut *lock(&self.list));
            compact::sort_by(&mut runs, |a, b| a.order.cmp(&b.order));
            let mut excess = runs.len().saturating_sub(fan_in);
            if excess == 0 {
                *lock(&self.list) = runs;
                return Ok(());
            }

            // Merge as few runs as possible, so that most data is not copied again.
            while excess > 0 && runs.len() > 1 {
                let count = fan_in.min(excess + 1).min(runs.len());
                let group: Vec<Run> = runs.drain(..count).collect();
                self.merge_into_one(&group, stopped)?;
                excess -= group.len() - 1;
            }
            lock(&self.list).extend(runs);
        }
    }

    fn merge_into_one(&self, group: &[Run], stopped: &dyn Fn() -> bool) -> Result<(), Error> {
        let mut writer = self.create(group[0].order)?;
        for partition in 0..self.partitions {
            let mut merge = self.merge_of(group, partition)?;
            while merge.advance()? {
                if stopped() {
                    return Err(Error::Interrupted);
                }
                writer.push(partition, merge.key(), merge.value())?;
            }
        }
        writer.finish()
    }

    fn write_error(&self) -> impl FnOnce(std::io::Error) -> Error {
        let failed = scratch::Error::at("write a run in", self.scratch.place(""));
        move |e| failed(e).into()
    }

    /// All records of a partition, in order. Call [`Runs::reduce_to_fan_in`] first.
    pub(crate) fn merge(&self, partition: u32) -> Result<Merged, Error> {
        let runs = lock(&self.list);
        self.merge_of(&runs, partition)
    }

    fn merge_of(&self, runs: &[Run], partition: u32) -> Result<Merged, Error> {
        let open = |run: &Run| match &run.pairs {
            Pairs::Segments(file, name, segments) => {
                let (offset, len) = segments[partition as usize];
                segment::Reader::open(file.clone(), offset, len, name.clone()).map(RunReader::Segment)
            }
            Pairs::Batch(batch) => Ok(RunReader::Batch(batch::Reader::new(batch.clone()))),
        };
        let readers = runs.iter().map(open).collect::<Result<Vec<_>, _>>()?;
        Ok(Merge::new(readers)?)
    }
}

impl RunWriter<'_> {
    /// Adds a record. Partitions must come in ascending order, and keys in ascending order within each.
    #[inline]
    pub(crate) fn push(&mut self, partition: u32, key: &[u8], value: &[u8]) -> Result<(), Error> {
        while self.partition < partition {
            self.next_segment()?;
        }
        self.longest_record = self.longest_record.max(key.len() + value.len());
        match &mut self.segment {
            // Call `write_error` only after a failure: it allocates a path, which is too slow to do for every record.
            Some(segment) => segment.push(key, value).map_err(|e| self.runs.write_error()(e)),
            None => Ok(()),
        }
    }

    fn next_segment(&mut self) -> Result<(), Error> {
        if let Some(segment) = self.segment.take() {
            let (file, summary) = segment.finish().map_err(self.runs.write_error())?;
            self.segments.push((self.offset, summary.bytes));
            self.offset += summary.bytes;
            self.segment = Some(segment::Writer::local(file));
        }
        self.partition += 1;
        Ok(())
    }

    /// Finishes the run and adds it to the job's runs.
    pub(crate) fn finish(mut self) -> Result<(), Error> {
        let partitions = self.runs.partitions;
        while self.partition + 1 < partitions {
            self.next_segment()?;
        }

        let Some(segment) = self.segment else { return Ok(()) };
        let (file, summary) = segment.finish().map_err(self.runs.write_error())?;
        self.segments.push((self.offset, summary.bytes));
        self.offset += summary.bytes;
        let file = file.into_inner().map_err(|e| self.runs.write_error()(e.into_error()))?;
        self.runs.written.fetch_add(self.offset, Ordering::Relaxed);
        self.runs.count.fetch_add(1, Ordering::Relaxed);
        self.runs.longest_record.fetch_max(self.longest_record, Ordering::Relaxed);
        let run = Run { order: self.order, pairs: Pairs::Segments(Arc::new(file), self.name, self.segments) };
        lock(&self.runs.list).push(run);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_runs_are_merged_in_the_order_of_the_input() {
        let list = 3 * FAN_IN as u64 + 5;
        let runs = Runs::new(Arc::new(scratch::Memory::default()), 2);
        // Write the runs in a different order than the input, as threads would.
        for n in (0..list).rev() {
            let mut writer = runs.create((n, 0)).unwrap();
            writer.push(0, b"everywhere", &n.to_be_bytes()).unwrap();
            writer.push(1, n.to_string().as_bytes(), b"").unwrap();
            writer.finish().unwrap();
        }
        for (memory, left) in [(usize::MAX, FAN_IN), (5 << 20, 40), (0, MIN_FAN_IN)] {
            runs.reduce_to_fan_in(memory, &|| false).unwrap();
            assert_eq!(lock(&runs.list).len(), left);
        }
        let mut merge = runs.merge(0).unwrap();
        for n in 0..list {
            assert!(merge.advance().unwrap());
            assert_eq!((merge.key(), merge.value()), (&b"everywhere"[..], &n.to_be_bytes()[..]));
        }
        assert!(!merge.advance().unwrap());
        let mut keys = 0;
        let mut merge = runs.merge(1).unwrap();
        while merge.advance().unwrap() {
            keys += 1;
        }
        assert_eq!(keys, list);
    }

    #[test]
    fn merging_excess_runs_stops_with_the_job() {
        let runs = Runs::new(Arc::new(scratch::Memory::default()), 1);
        for n in 0..=FAN_IN as u64 {
            let mut writer = runs.create((n, 0)).unwrap();
            (0..100u8).for_each(|key| writer.push(0, &[key], b"").unwrap());
            writer.finish().unwrap();
        }
        let asked = AtomicU64::new(0);
        let stopped = || asked.fetch_add(1, Ordering::Relaxed) == 50;
        assert!(matches!(runs.reduce_to_fan_in(usize::MAX, &stopped), Err(Error::Interrupted)));
        assert_eq!(asked.into_inner(), 51);
    }
}
