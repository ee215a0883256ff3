//! The apps that run a chain's shuffling passes. `Grouping` groups mapped pairs, `Sorting` sorts datasets without
//! mapping them, and `Folding` folds values.

use std::fmt::Display;
use std::marker::PhantomData;
use std::sync::Arc;

use super::dataset::{self, Pair};
use super::group::{self, Group};
use super::lookup::Table;
use super::pairs::{Destination, IsValid, Out, Sink, Writer};
use super::short_bytes::ShortBytes;
use crate::app::{App, ByteSet, Bytes, Chunk, Emit, Fixed, Format, Output, Shuffle, Value, Values};
use crate::format::records::{self, DAMAGED};
use crate::mem::hash::{Seed, partition_of, seeded_hash};
use crate::steps::{Pass, Writes};

/// A map function. It also gets a table in which it may look up keys.
pub(super) type Map = Arc<dyn Fn(&Chunk<'_>, &Table, Out<'_>) + Send + Sync>;
/// A reduce function. It gets the values of both sides of a join; in other steps the second group is empty.
pub(super) type Reduce = Arc<dyn Fn(&[u8], [Group<'_, Bytes>; 2], Out<'_>) + Send + Sync>;
/// The reduce function of a step that folds.
pub(super) type Finish<V> = Arc<dyn Fn(&[u8], V, Out<'_>) + Send + Sync>;

/// Turns the chunks of a pass into pairs.
pub(super) struct Mapper {
    pass: Pass,
    /// Seed of the hash that divides keys among parts.
    seed: Seed,
    /// The map function, or `None` if the pass forwards the pairs of its datasets unchanged.
    pub(super) map: Option<Map>,
    table: Table,
    /// For each dataset whose pairs are forwarded unchanged: its side of the join (0 or 1), and the function that
    /// validates its encoded values.
    pub(super) sides: Vec<(usize, IsValid)>,
    pub(super) takes_batches: bool,
}

impl Mapper {
    pub(super) fn new(pass: &Pass, table: Table) -> Self {
        let seed = match pass.writes {
            Writes::Dataset => {
                let step_bits = (pass.step as u64) << 40;
                let work_bits = (pass.work as u64) << 32;
                Seed::of(step_bits | work_bits | pass.round)
            }
            Writes::Kept | Writes::Output => Seed::STABLE,
        };
        Self { pass: pass.clone(), seed, map: None, table, sides: Vec::new(), takes_batches: false }
    }

    pub(super) fn format(&self) -> Format {
        if self.pass.reads.is_empty() { Format::Lines } else { records::FORMAT }
    }

    /// Assigns a key to a part. Each pass uses its own hash seed. Otherwise the keys of one part would all have similar
    /// hashes in the pass that reads the part, and would crowd into one range of its hash table.
    #[inline(always)]
    fn partition(&self, key: &[u8], parts: u32) -> u32 {
        if parts == 1 { 0 } else { partition_of(seeded_hash(key, self.seed), parts) }
    }

    /// Calls `f` with each pair in a chunk of a dataset, and with the dataset's side of the join. Returns `None` if the
    /// chunk is damaged.
    #[inline(always)]
    fn read(&self, chunk: &Chunk<'_>, mut f: impl FnMut(Pair<'_>, usize)) -> Option<()> {
        let dataset = self.pass.dataset_of(chunk.input_name())?;
        let (side, is_valid) = *self.sides.get(dataset)?;
        dataset::read(chunk.bytes(), |pair| {
            if !is_valid(pair.value()) {
                return None;
            }

            f(pair, side);
            Some(())
        })
    }

    pub(super) fn map(&self, chunk: &Chunk<'_>, mut out: Out<'_>) {
        if let Some(map) = &self.map {
            map(chunk, &self.table, out);
            return;
        }

        let read = self.read(chunk, |pair, _| out.destination.emit(pair.key, pair.value()));
        if read.is_none() {
            out.destination.sink.bad_record(chunk.bytes(), &DAMAGED);
        }
    }

    fn shuffle<V: Value>(&self, chunk: &Chunk<'_>, emit: &mut impl Emit<V>) {
        let destination = Destination { sink: &mut Shuffled(emit, PhantomData), dataset: None };
        self.map(chunk, Out { destination, buffer: &mut Vec::new() });
    }
}

/// Passes pairs to a shuffle with values of type `V`.
struct Shuffled<'s, E, V>(&'s mut E, PhantomData<fn(V)>);

impl<V: Value, E: Emit<V>> Sink for Shuffled<'_, E, V> {
    fn emit(&mut self, key: &[u8], value: &[u8]) {
        if let Some(value) = V::decode(value) {
            self.0.emit(key, value);
        }
    }
    fn emit_tokens(&mut self, chunk: &Chunk<'_>, set: &ByteSet, value: &[u8]) {
        if let Some(value) = V::decode(value) {
            self.0.emit_tokens(chunk, set, value);
        }
    }
    fn count(&mut self, counter: &'static str, n: u64) {
        self.0.count(counter, n);
    }
    fn bad_record(&mut self, record: &[u8], reason: &dyn Display) {
        self.0.bad_record(record, reason);
    }
}

/// The map, reduce and output functions of a pass that groups or sorts.
pub(super) struct Functions {
    pub(super) mapper: Mapper,
    pub(super) reduce: Reduce,
    pub(super) writer: Writer,
}

impl Functions {
    #[inline(always)]
    fn reduce<V: for<'v> Value<Ref<'v> = &'v [u8]>>(
        &self,
        key: &[u8],
        values: &mut impl Values<V>,
        unmarked: impl Fn(&[u8]) -> (usize, &[u8]),
        out: &mut Output<'_>,
    ) {
        if out.failed.is_some() {
            return;
        }

        let mut buffer = out.buffers.pop().unwrap_or_default();
        let gathered = group::gather(values, unmarked, &mut buffer, out.scratch, |groups| {
            self.writer.write(out, None, |out| (self.reduce)(key, groups, out));
        });
        out.buffers.push(buffer);
        if let Err(e) = gathered {
            out.failed = Some(e.into());
        }
    }
}

/// The app that maps its input, and groups the resulting pairs by key.
pub(super) struct Grouping(pub(super) Functions);

impl App for Grouping {
    type Value = ShortBytes;
    const SHUFFLE: Shuffle = Shuffle::Group;
    const PARTITIONS: bool = true;

    fn map<E: Emit<ShortBytes>>(&self, chunk: &Chunk<'_>, emit: &mut E) {
        self.0.mapper.shuffle(chunk, emit);
    }

    fn has_own_parts(&self) -> bool {
        self.0.mapper.seed != Seed::STABLE
    }

    #[inline(always)]
    fn partition(&self, key: &[u8], parts: u32) -> u32 {
        self.0.mapper.partition(key, parts)
    }

    fn reduce<V: Values<ShortBytes>>(&self, key: &[u8], values: &mut V, out: &mut Output<'_>) {
        const ONLY_SIDE: usize = 0;
        self.0.reduce(key, values, |value| (ONLY_SIDE, value), out);
    }

    fn format(&self) -> Format {
        self.0.mapper.format()
    }

    fn takes_batches(&self) -> bool {
        self.0.mapper.takes_batches
    }
}

/// The app that sorts the pairs of a dataset, or of both sides of a join. The pairs are not copied out of their files,
/// so each needs only 16 bytes of memory.
pub(super) struct Sorting(pub(super) Functions);

impl App for Sorting {
    type Value = Bytes;
    const SHUFFLE: Shuffle = Shuffle::Sort;

    fn map<E: Emit<Bytes>>(&self, chunk: &Chunk<'_>, emit: &mut E) {
        let read = self.0.mapper.read(chunk, |pair, side| emit.emit(pair.key, pair.marked(side)));
        if read.is_none() {
            emit.bad_record(chunk.bytes(), DAMAGED);
        }
    }

    fn reduce<V: Values<Bytes>>(&self, key: &[u8], values: &mut V, out: &mut Output<'_>) {
        self.0.reduce(key, values, dataset::unmarked, out);
    }

    fn format(&self) -> Format {
        records::FORMAT
    }
}

/// Folds values of type `V` with a function of type `C`.
pub(super) struct Folding<V, C> {
    pub(super) mapper: Mapper,
    pub(super) combine: Arc<C>,
    pub(super) reduce: Finish<V>,
    pub(super) writer: Writer,
}

impl<V: Fixed, C: Fn(&mut V, V) + Send + Sync + 'static> App for Folding<V, C> {
    type Value = V;
    const SHUFFLE: Shuffle = Shuffle::Fold;
    const PARTITIONS: bool = true;

    fn map<E: Emit<V>>(&self, chunk: &Chunk<'_>, emit: &mut E) {
        self.mapper.shuffle(chunk, emit);
    }

    #[inline(always)]
    fn combine(&self, total: &mut V, value: V) -> bool {
        (self.combine)(total, value);
        true
    }

    fn has_own_parts(&self) -> bool {
        self.mapper.seed != Seed::STABLE
    }

    #[inline(always)]
    fn partition(&self, key: &[u8], parts: u32) -> u32 {
        self.mapper.partition(key, parts)
    }

    fn reduce<S: Values<V>>(&self, key: &[u8], values: &mut S, out: &mut Output<'_>) {
        let Some(mut total) = values.next() else { return };
        for value in values.iter() {
            (self.combine)(&mut total, value);
        }
        self.writer.write(out, None, |out| (self.reduce)(key, total, out));
    }

    fn format(&self) -> Format {
        self.mapper.format()
    }

    fn takes_batches(&self) -> bool {
        self.mapper.takes_batches
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::mem::hash::stable_hash;
    use crate::steps::Work;

    #[test]
    fn the_keys_of_a_datasets_part_spread_over_all_parts_of_its_reader() {
        let mapper = |step, round, writes| {
            let pass = Pass { step, round, work: Work::MapReduce, source: 0, reads: Vec::new(), writes, graph: None };
            Mapper::new(&pass, Table::EMPTY)
        };
        let (writer, output) = (mapper(1, 1, Writes::Dataset), mapper(2, 1, Writes::Output));
        let keys = (0..1000).map(|n| n.to_string().into_bytes());
        let of_part = Vec::from_iter(keys.filter(|key| writer.partition(key, 8) == 0));
        assert!(of_part.iter().all(|key| output.partition(key, 8) == partition_of(stable_hash(key), 8)));
        for reader in [mapper(1, 2, Writes::Dataset), mapper(2, 1, Writes::Dataset), output] {
            assert_eq!(BTreeSet::from_iter(of_part.iter().map(|key| reader.partition(key, 8))).len(), 8);
        }
    }
}
