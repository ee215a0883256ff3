//! The two apps that run the passes of a chain with a shuffle: one groups values, one folds them.

use std::fmt::Display;
use std::marker::PhantomData;
use std::sync::Arc;

use super::group::{self, Group, Sided};
use super::lookup::Table;
use super::pairs::{DAMAGED, IsValid, Out, Sink, Writer, read_dataset};
use crate::app::{App, Bytes, Chunk, Emit, Fixed, Format, Output, Shuffle, Value, Values};
use crate::steps::{Pass, records};

/// A map function, with the table that it may look into.
pub(super) type Map = Arc<dyn Fn(&Chunk<'_>, &Table, Out<'_>) + Send + Sync>;
/// A reduce function, with the values of both sides. Without a join, the second has none.
pub(super) type Reduce = Arc<dyn Fn(&[u8], [Group<'_, Bytes>; 2], Out<'_>) + Send + Sync>;
/// The reduce function of a step that folds.
pub(super) type Finish<V> = Arc<dyn Fn(&[u8], V, Out<'_>) + Send + Sync>;

/// Turns the chunks of a pass into pairs.
pub(super) struct Mapper {
    pub(super) pass: Pass,
    /// `None` if the pairs of datasets are passed on as they are.
    pub(super) map: Option<Map>,
    pub(super) table: Table,
    /// For each dataset whose pairs are passed on: its side in the reduce function, and the check of its values.
    pub(super) sides: Vec<(u8, IsValid)>,
}

impl Mapper {
    pub(super) fn format(&self) -> Format {
        if self.pass.reads.is_empty() { Format::Lines } else { records::FORMAT }
    }

    fn side(&self, chunk: &Chunk<'_>) -> Option<(u8, IsValid)> {
        self.sides.get(self.pass.dataset_of(chunk.input_name())?).copied()
    }

    fn shuffle<V: Shuffles>(&self, chunk: &Chunk<'_>, emit: &mut impl Emit<V>) {
        let side = self.side(chunk).map_or(0, |(side, _)| side);
        self.map(chunk, Out { sink: &mut Shuffled { emit, side, values: PhantomData }, buffer: &mut Vec::new() });
    }

    pub(super) fn map(&self, chunk: &Chunk<'_>, out: Out<'_>) {
        if let Some(map) = &self.map {
            return map(chunk, &self.table, out);
        }
        let pass_on = |(_, is_valid): (u8, IsValid)| {
            read_dataset(chunk.bytes(), |key, value| is_valid(value).then(|| out.sink.emit(key, value)))
        };
        if self.side(chunk).and_then(pass_on).is_none() {
            out.sink.bad_record(chunk.bytes(), &DAMAGED);
        }
    }
}

/// Passes pairs to a shuffle with values of type `V`.
struct Shuffled<'s, E, V> {
    emit: &'s mut E,
    /// The side of the join that they belong to.
    side: u8,
    values: PhantomData<fn(V)>,
}

/// The type of the values in a shuffle.
trait Shuffles: Value {
    /// The value for an encoded one, which is valid.
    fn of(side: u8, encoded: &[u8]) -> Self::Ref<'_>;
}

impl Shuffles for Sided {
    #[inline(always)]
    fn of(side: u8, encoded: &[u8]) -> (u8, &[u8]) {
        (side, encoded)
    }
}

impl<V: Fixed> Shuffles for V {
    #[inline(always)]
    fn of(_: u8, encoded: &[u8]) -> V {
        V::read(&encoded[..V::SIZE])
    }
}

impl<V: Shuffles, E: Emit<V>> Sink for Shuffled<'_, E, V> {
    fn emit(&mut self, key: &[u8], value: &[u8]) {
        self.emit.emit(key, V::of(self.side, value));
    }
    fn count(&mut self, counter: &'static str, n: u64) {
        self.emit.count(counter, n);
    }
    fn bad_record(&mut self, record: &[u8], reason: &dyn Display) {
        self.emit.bad_record(record, reason);
    }
}

/// Groups the values of one source, or of the two sides of a join.
pub(super) struct Grouping {
    pub(super) mapper: Mapper,
    pub(super) reduce: Reduce,
    pub(super) writer: Writer,
}

impl App for Grouping {
    type Value = Sided;
    const SHUFFLE: Shuffle = Shuffle::Group;

    fn map<E: Emit<Sided>>(&self, chunk: &Chunk<'_>, emit: &mut E) {
        self.mapper.shuffle(chunk, emit);
    }

    fn reduce<V: Values<Sided>>(&self, key: &[u8], values: &mut V, out: &mut Output<'_>) {
        if out.failed.is_some() {
            return;
        }
        let mut buffer = out.buffers.pop().unwrap_or_default();
        let gathered = group::gather(values, (&mut buffer, out.scratch), |groups| {
            self.writer.write(out, None, |out| (self.reduce)(key, groups, out));
        });
        out.buffers.push(buffer);
        if let Err(e) = gathered {
            out.failed = Some(e.into());
        }
    }

    fn format(&self) -> Format {
        self.mapper.format()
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

    fn map<E: Emit<V>>(&self, chunk: &Chunk<'_>, emit: &mut E) {
        self.mapper.shuffle(chunk, emit);
    }

    #[inline(always)]
    fn combine(&self, total: &mut V, value: V) -> bool {
        (self.combine)(total, value);
        true
    }

    fn reduce<S: Values<V>>(&self, key: &[u8], values: &mut S, out: &mut Output<'_>) {
        let Some(mut total) = values.next() else { return };
        values.iter().for_each(|value| (self.combine)(&mut total, value));
        self.writer.write(out, None, |out| (self.reduce)(key, total, out));
    }

    fn format(&self) -> Format {
        self.mapper.format()
    }
}
