//! Public wrappers around the hot paths inside of the engine, for the workspace's benches. Needs the feature `bench`.
//!
//! Each function runs one phase of a job on bytes in memory, with the same code as a real job. It returns a number that
//! depends on all of the work, so that the compiler cannot optimise the work away. Files, memory limits and spilling
//! are left out. This module is not part of the public interface: it changes with the engine.

use std::marker::PhantomData;

use crate::app::{App, Chunk, Format, Output, Shuffle, Stored};
use crate::combine::emit::{Mapper, Spill};
use crate::combine::gather::{Gather, reduce_group, scatter_tables};
use crate::combine::overflow::Drained;
use crate::combine::slots::{Fold, Group};
use crate::combine::table::{Slots, Table};
use crate::error::Error;
use crate::exec::Exec;
use crate::mem::hash::{partition_of, stable_hash};
use crate::mem::isa::Isa;
use crate::reduce::Reducer;
use crate::scratch::Memory;
use crate::sort::buffer::{Entry, ShapeTable, Shapes, SortBuffer, SortBufferEmitter};
use crate::sort::radix::Sorter;
use crate::sort::ranges::Ranges;
use crate::sort::scatter::Scattered;
use crate::sort::work::Division;
use crate::spill::reduce::reduce_entries;
use crate::stats::Tally;
use crate::value::Stable;

/// Chunk size in bytes; the same as a job's default.
const CHUNK: usize = 1 << 20;
/// Bytes of address space reserved for the value lists of a grouping table. Pages are committed only as lists grow.
const LISTS: usize = 1 << 30;
/// Number of keys that are reduced at a time.
const PIECE: usize = 1 << 14;

/// Cuts `input` into chunks of about `size` bytes, as a job does, and returns their ranges.
fn cuts(format: Format, input: &[u8], size: usize) -> impl Iterator<Item = std::ops::Range<usize>> {
    let starts = (0..input.len()).step_by(size);
    let ranges = starts.map(move |start| format.cut(input, start, start.saturating_add(size)));
    ranges.filter(|range| !range.is_empty())
}

/// Cuts `input` into chunks of about `size` bytes and returns how many there are.
pub fn cut(format: Format, input: &[u8], size: usize) -> usize {
    cuts(format, input, size).count()
}

/// Computes the partition number of each key, and returns the sum of these numbers.
pub fn partition(keys: &[&[u8]], partitions: u32) -> u64 {
    keys.iter().map(|key| u64::from(partition_of(stable_hash(key), partitions))).sum()
}

/// Hash tables filled by the map function of a folding or grouping app.
pub struct Tables<'j, A: App>(Kind<'j, A>);

enum Kind<'j, A: App> {
    Fold(Vec<Mapper<'j, A, Fold<'j, A>>>),
    Group(Vec<Mapper<'j, A, Group<'j, A>>>),
}

impl<'j, A: App> Tables<'j, A> {
    /// Maps the lines of each input into a separate table, using the instruction set `isa`.
    pub fn map(app: &'j A, inputs: &[&[u8]], isa: Isa) -> Self {
        match A::SHUFFLE {
            Shuffle::Fold => Self(Kind::Fold(map(app, inputs, isa, || Fold(app)))),
            Shuffle::Group | Shuffle::Sort => Self(Kind::Group(map(app, inputs, isa, || Group::new(app, LISTS)))),
        }
    }

    /// Number of keys in the tables, plus the app's counters.
    pub fn found(&self) -> u64 {
        match &self.0 {
            Kind::Fold(mappers) => mappers.iter().map(found).sum(),
            Kind::Group(mappers) => mappers.iter().map(found).sum(),
        }
    }

    /// Gathers, sorts and reduces all keys into `parts` parts. Returns the size of the output in bytes.
    pub fn reduce(&self, app: &A, exec: &dyn Exec, parts: usize) -> u64 {
        match &self.0 {
            Kind::Fold(mappers) => reduce(app, exec, mappers, parts),
            Kind::Group(mappers) => reduce(app, exec, mappers, parts),
        }
    }
}

/// A placeholder spill target. Benchmark tables must never fill up, so spilling is an error.
struct Never;

impl<M: Slots> Spill<M> for Never {
    fn spill(&mut self, _: &Table<M::Slot>, _: &Drained<M::Slot>, _: &M) -> Result<(), Error> {
        Err(Error::Usage("the benchmark has more data than a table can hold".into()))
    }
}

fn map<'j, A: App, M: Slots<Value = Stored<A>> + 'j>(
    app: &'j A,
    inputs: &[&[u8]],
    isa: Isa,
    slots: impl Fn() -> M,
) -> Vec<Mapper<'j, A, M>> {
    let map_one = |(number, input): (usize, &&[u8])| {
        let mut mapper = Mapper::new(app, slots(), isa, 1, usize::MAX / 4, Box::new(Never));
        for range in cuts(Format::Lines, input, CHUNK) {
            mapper.done = range.start as f64 / input.len() as f64;
            let chunk = Chunk::new_with(&input[range.clone()], Format::Lines, number as u32, "", isa);
            mapper.map(&chunk.at(range.start as u64), Stable::NONE);
        }
        assert!(mapper.error.is_none(), "{:?}", mapper.error);
        mapper
    };
    inputs.iter().enumerate().map(map_one).collect()
}

fn found<A: App, M: Slots<Value = Stored<A>>>(mapper: &Mapper<'_, A, M>) -> u64 {
    let counted: u64 = mapper.tally.counters.iter().map(|(_, n)| n).sum();
    mapper.keys() as u64 + counted
}

fn reduce<A: App, M: Gather<A> + Send>(app: &A, exec: &dyn Exec, mappers: &[Mapper<'_, A, M>], parts: usize) -> u64 {
    let tables: Vec<_> = mappers.iter().map(|mapper| (&mapper.table, &mapper.drained)).collect();
    let slots: Vec<&M> = mappers.iter().map(|mapper| &mapper.slots).collect();
    let scattered = scatter_tables(exec, &tables, parts).place_all(exec);
    each_group(scattered, PIECE, |group, out| reduce_group(app, Reducer(app), group, &slots, out))
}

/// Reduces the key groups of all parts sequentially. Returns the size of the output in bytes.
fn each_group<T: Copy>(
    mut scattered: Scattered<T>,
    group_size: usize,
    reduce: impl Fn(&mut crate::sort::scatter::Group<'_, T>, &mut Output<'_>),
) -> u64 {
    let scratch = Memory::default();
    let mut out = Output::new(&[], Some(b'\n'), None, &scratch);
    let mut bytes = 0;
    for mut group in scattered.groups(group_size) {
        reduce(&mut group, &mut out);
        bytes += out.buf.len() as u64;
        out.buf.clear();
    }
    bytes
}

/// Target number of entries per key range of a sort buffer.
const RANGE: usize = 1 << 12;
/// One in this many keys is sampled to choose the key ranges.
const SAMPLE_STEP: usize = 64;

/// The sort buffer of a sorting app. Its entries point into the input.
pub struct Logged<'i> {
    log: SortBuffer,
    ranges: Ranges,
    known: ShapeTable,
    input: PhantomData<&'i [u8]>,
}

impl<'i> Logged<'i> {
    /// Maps all of `input` into a sort buffer. The buffer's key ranges are chosen from a sample of the keys.
    pub fn map<A: App>(app: &A, format: Format, input: &'i [u8]) -> Self {
        let unsplit = Self::in_ranges(app, format, input, Ranges::one());
        let sampled = unsplit.log.entries().step_by(SAMPLE_STEP);
        // SAFETY: sort buffer and input are alive.
        let keys = sampled.map(|entry| unsafe { unsplit.known.key(entry) }.to_vec());
        let mut sample: Vec<Vec<u8>> = keys.collect();
        sample.sort_unstable();
        Self::in_ranges(app, format, input, Ranges::fit(&sample, unsplit.found() as usize, RANGE))
    }

    fn in_ranges<A: App>(app: &A, format: Format, input: &'i [u8], ranges: Ranges) -> Self {
        let mut log = SortBuffer::new(&ranges);
        let mut tally = Tally::default();
        let shapes = Shapes::default();
        for range in cuts(format, input, CHUNK) {
            let chunk = Chunk::new(&input[range.clone()], format, 0, "").at(range.start as u64);
            let mut emitter = SortBufferEmitter::new(&mut log, &mut tally, &ranges, &shapes, &chunk, Stable::of(input));
            app.map(&chunk, &mut emitter);
        }
        Self { log, ranges, known: shapes.known(), input: PhantomData }
    }

    /// Number of references in the sort buffer.
    pub fn found(&self) -> u64 {
        self.log.entries().count() as u64
    }

    /// Sorts and reduces the records, one key range at a time. Returns the size of the output in bytes.
    pub fn reduce<A: App>(&self, app: &A, exec: &dyn Exec) -> u64 {
        let division = Division::new(exec, std::iter::once(&self.log));
        // SAFETY: sort buffer and input are alive: `self` owns the buffer and borrows the input.
        let key = |e: &Entry| -> *const [u8] { unsafe { self.known.key(e) } };
        let scratch = Memory::default();
        let mut sorter = Sorter::default();
        let mut out = Output::new(&[], Some(b'\n'), None, &scratch);
        let mut bytes = 0;

        for task in division.tasks(&self.ranges, &[]) {
            let sorted = sorter.sort(&task.blocks, &key, task.skip);
            reduce_entries(Reducer(app), sorted, &self.known, &mut out);
            bytes += out.buf.len() as u64;
            out.buf.clear();
        }
        bytes
    }
}
