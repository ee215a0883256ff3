//! The sources of a chain's steps: inputs of the job and results of earlier steps, optionally passed through a map
//! function.

use std::marker::PhantomData;
use std::sync::Arc;

use super::apps::Map;
use super::dataset;
use super::lookup::Lookup;
use super::pairs::{self, IsValid, Pairs};
use crate::app::{Bytes, Chunk, Value};
use crate::format::records::{self, DAMAGED};

/// An input of the job: files, which a function maps to pairs.
#[derive(Clone, Copy, Debug)]
pub struct Input(pub(super) usize);

impl Input {
    /// Returns a source that maps each chunk of this input to pairs. `map` may delegate to
    /// [`App::map`](crate::app::App::map).
    pub fn map<V: Value>(self, map: impl Fn(&Chunk<'_>, &mut Pairs<'_, V>) + Send + Sync + 'static) -> Source<V> {
        let map: Map = Arc::new(move |chunk, _, out| map(chunk, &mut out.typed()));
        Source::new(Origin::Input(self.0), Some(map), None)
    }
}

/// The result of a step: pairs with values of type `V`. A key may occur several times.
pub struct Dataset<V> {
    pub(super) step: usize,
    values: PhantomData<fn() -> V>,
}

impl<V> Clone for Dataset<V> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<V> Copy for Dataset<V> {}

impl<V: Value> Dataset<V> {
    pub(super) fn new(step: usize) -> Self {
        Self { step, values: PhantomData }
    }

    /// Returns a source that passes each pair of this dataset through `map`.
    pub fn map<W: Value>(
        self,
        map: impl Fn(&[u8], V::Ref<'_>, &mut Pairs<'_, W>) + Send + Sync + 'static,
    ) -> Source<W> {
        let map: Map = Arc::new(move |chunk, _, out| pairs::map_dataset::<V, W>(chunk, out, &map));
        Source::new(Origin::Step(self.step), Some(map), None)
    }

    /// Like [`Dataset::map`], but `map` can also look up keys in `other`. This joins two datasets without sorting them.
    ///
    /// Each machine holds all of `other` in memory, plus 20 bytes per pair. The job fails if that exceeds 4 GiB or a
    /// third of the pass's memory. A pass gets the job's memory minus the memory of stored datasets, so a third of that
    /// is at least a quarter of the job's memory.
    pub fn map_with<L: Value, W: Value>(
        self,
        other: Dataset<L>,
        map: impl Fn(&[u8], V::Ref<'_>, Lookup<'_, L>, &mut Pairs<'_, W>) + Send + Sync + 'static,
    ) -> Source<W> {
        Source::new(Origin::Step(self.step), Some(looking_up::<V, L, W>(map)), Some(other.step))
    }
}

impl Dataset<Bytes> {
    /// Like [`Dataset::map`], but `map` gets all pairs of a chunk at once.
    pub(crate) fn map_chunks(
        self,
        map: impl Fn(&[(&[u8], &[u8])], &mut Pairs<'_, Bytes>) + Send + Sync + 'static,
    ) -> Source<Bytes> {
        let map: Map = Arc::new(move |chunk, _, out| {
            let mut out = out.typed();
            let mut bytes = Vec::new();
            let mut ends = vec![0];
            let read = dataset::read(chunk.bytes(), |pair| {
                for part in [pair.key, pair.value()] {
                    bytes.extend_from_slice(part);
                    ends.push(bytes.len());
                }
                Some(())
            });

            let pair_at = |bounds: &[usize]| {
                let key = &bytes[bounds[0]..bounds[1]];
                let value = &bytes[bounds[1]..bounds[2]];
                (key, value)
            };
            let pairs: Vec<_> = ends.windows(3).step_by(2).map(pair_at).collect();
            map(&pairs, &mut out);
            if read.is_none() {
                out.bad_record(chunk.bytes(), DAMAGED);
            }
        });
        Source::new(Origin::Step(self.step), Some(map), None)
    }

    /// Like [`Dataset::map`], but `map` gets each pair's position instead of its key: its part number and its offset.
    pub(crate) fn map_places(
        self,
        map: impl Fn([u64; 2], &[u8], &mut Pairs<'_, Bytes>) + Send + Sync + 'static,
    ) -> Source<Bytes> {
        let map: Map = Arc::new(move |chunk, _, out| {
            let mut out = out.typed();
            let mut offset = 0;
            loop {
                let record = records::first(&chunk.bytes()[offset..]);
                if record.is_empty() {
                    break;
                }

                let read = dataset::read(record, |pair| {
                    let place = [chunk.input().into(), chunk.offset() + offset as u64];
                    map(place, pair.value(), &mut out);
                    Some(())
                });
                if read.is_none() {
                    out.bad_record(record, DAMAGED);
                }
                offset += record.len();
            }
        });
        Source::new(Origin::Step(self.step), Some(map), None)
    }

    /// Like [`Dataset::map_with`], but `map` gets several values at a time, without their keys.
    pub(crate) fn map_batches_with(
        self,
        other: Self,
        map: impl Fn(&[&[u8]], Lookup<'_, Bytes>, &mut Pairs<'_, Bytes>) + Send + Sync + 'static,
    ) -> Source<Bytes> {
        /// Number of values in a batch. Small enough for everything computed from them to stay in the L1 cache.
        const BATCH: usize = 64;
        let map: Map = Arc::new(move |chunk, table, out| {
            let mut out = out.typed();
            let mut bytes = Vec::new();
            let mut ends = vec![0];
            let mut flush = |bytes: &mut Vec<u8>, ends: &mut Vec<usize>| {
                let values: Vec<_> = ends.windows(2).map(|ends| &bytes[ends[0]..ends[1]]).collect();
                map(&values, table.typed(), &mut out);
                bytes.clear();
                ends.truncate(1);
            };

            let read = dataset::read(chunk.bytes(), |pair| {
                bytes.extend_from_slice(pair.value());
                ends.push(bytes.len());
                if ends.len() > BATCH {
                    flush(&mut bytes, &mut ends);
                }
                Some(())
            });

            flush(&mut bytes, &mut ends);
            if read.is_none() {
                out.bad_record(chunk.bytes(), DAMAGED);
            }
        });
        Source::new(Origin::Step(self.step), Some(map), Some(other.step))
    }
}

/// Builds a map function that reads a dataset with values of type `V`, and looks up keys in another dataset with values
/// of type `L`.
pub(super) fn looking_up<V: Value, L: Value, W: Value>(
    map: impl Fn(&[u8], V::Ref<'_>, Lookup<'_, L>, &mut Pairs<'_, W>) + Send + Sync + 'static,
) -> Map {
    Arc::new(move |chunk, table, out| {
        pairs::map_dataset::<V, W>(chunk, out, |key, value, out| map(key, value, table.typed(), out));
    })
}

/// The pairs that a step reads, with values of type `V`.
#[must_use = "pass it to a step of the chain"]
pub struct Source<V> {
    pub(super) untyped: Untyped,
    values: PhantomData<fn() -> V>,
}

impl<V: Value> Source<V> {
    fn new(origin: Origin, map: Option<Map>, lookup: Option<usize>) -> Self {
        Self {
            untyped: Untyped { origin, map, lookup, is_valid: pairs::is_valid::<V>, takes_batches: false },
            values: PhantomData,
        }
    }

    /// Reinterprets the encoded values as values of type `W`.
    pub(crate) fn retyped<W: Value>(self) -> Source<W> {
        Source { untyped: Untyped { is_valid: pairs::is_valid::<W>, ..self.untyped }, values: PhantomData }
    }

    /// Sets whether the map function takes the typed rows of Parquet files.
    pub(crate) fn taking_batches(mut self, takes_batches: bool) -> Self {
        self.untyped.takes_batches = takes_batches;
        self
    }
}

/// Uses a dataset as a source, without a map function.
impl<V: Value> From<Dataset<V>> for Source<V> {
    fn from(dataset: Dataset<V>) -> Self {
        Self::new(Origin::Step(dataset.step), None, None)
    }
}

/// An input or a step, by its number in the chain.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    Input(usize),
    Step(usize),
}

/// A [`Source`] with the value type erased.
pub(super) struct Untyped {
    pub(super) origin: Origin,
    pub(super) map: Option<Map>,
    /// The step whose result `map` uses as its lookup table.
    pub(super) lookup: Option<usize>,
    /// Checks the encoding of the values that reach the step, after `map`.
    pub(super) is_valid: IsValid,
    pub(super) takes_batches: bool,
}
