//! The pass of `sort_by`, `shuffle`, and `distinct` by columns: sorts the pairs of a dataset into sampled ranges of keys, without an interpreter.

use gristmill_engine::app::{App, Bytes, Chunk, Emit, Format, Output, Shuffle, Values};
use gristmill_engine::format::records;

use crate::python::codec::key;
use crate::python::codec::marshal::{begin, mark};
use crate::python::codec::pairs::{self, DAMAGED};

/// A sorted pair keeps its key only if that has a class, whose own order `Sorted` in `_operators/each.py` checks.
pub(super) struct Sort {
    pub(super) descends: bool,
    /// Whether only the first pair of each key is written.
    pub(super) keeps_first: bool,
}

impl App for Sort {
    type Value = Bytes;
    const SHUFFLE: Shuffle = Shuffle::Sort;

    fn map<E: Emit<Bytes>>(&self, chunk: &Chunk<'_>, out: &mut E) {
        let (mut reader, mut tuple, mut sorted, mut pair) =
            (records::Reader::default(), Vec::new(), Vec::new(), Vec::new());
        let read = reader.push(chunk.bytes(), |record| {
            let (own, value) = pairs::split(record)?;
            let plain = key::without_original(own);
            [&mut tuple, &mut sorted, &mut pair].into_iter().for_each(Vec::clear);
            if self.descends {
                // The encoding of a tuple has an end mark, so its complement sorts in reverse.
                begin(mark::TUPLE, 1, &mut tuple);
                tuple.extend_from_slice(plain);
            }
            if key::encode(if self.descends { &tuple } else { plain }, &mut sorted).is_none() {
                out.bad_record(&chunk.bytes()[..0], pairs::TOO_LARGE);
                return Some(());
            }
            sorted.iter_mut().filter(|_| self.descends).for_each(|byte| *byte = !*byte);
            pair.push(mark::NONE);
            pair.extend_from_slice(value);
            out.emit(&sorted, if plain.len() < own.len() { record } else { &pair });
            Some(())
        });
        if read.is_none() || !reader.is_complete() {
            out.bad_record(chunk.bytes(), DAMAGED);
        }
    }

    fn reduce<V: Values<Bytes>>(&self, _: &[u8], pairs: &mut V, out: &mut Output<'_>) {
        while let Some(pair) = pairs.next() {
            out.stored(pair);
            if self.keeps_first {
                break;
            }
        }
    }

    fn format(&self) -> Format {
        records::FORMAT
    }
}
