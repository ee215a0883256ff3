//! The pass of `sort_by`, `shuffle`, `group_by`, and `distinct` by columns: sorts the pairs of a dataset into sampled
//! key ranges, without an interpreter.

use gristmill_engine::app::{App, Bytes, Chunk, Emit, Format, Output, Shuffle, Values};
use gristmill_engine::format::records;
use gristmill_engine::mem::hash::stable_hash;
use gristmill_engine::row::Batch;
use serde::Deserialize;

use crate::python::codec::key;
use crate::python::codec::marshal::{Reader, begin, mark};
use crate::python::codec::pairs::{self, DAMAGED};

/// Whether a sort is in descending order: for whole keys, or for each item of keys that are tuples.
#[derive(Clone, Debug, Deserialize)]
#[serde(untagged)]
pub(crate) enum Descends {
    Whole(bool),
    Items(Vec<bool>),
}

impl Descends {
    /// Whether the first item of a key descends.
    pub(crate) fn at_first(&self) -> bool {
        match self {
            Self::Whole(descends) => *descends,
            Self::Items(directions) => directions.first() == Some(&true),
        }
    }

    /// Appends the sort bytes of a key. `tuple` is a scratch buffer.
    pub(crate) fn encode(&self, plain: &[u8], tuple: &mut Vec<u8>, out: &mut Vec<u8>) -> Option<()> {
        // Encode the item as a 1-tuple. The tuple's end mark makes the encoding prefix-free, so inverting its bytes
        // reverses the order.
        let mut encode_item = |item: &[u8], descends: bool| {
            let start = out.len();
            tuple.clear();
            begin(mark::TUPLE, 1, tuple);
            tuple.extend_from_slice(item);
            key::encode(tuple, out)?;
            if descends {
                for byte in &mut out[start..] {
                    *byte = !*byte;
                }
            }
            Some(())
        };

        match (self, plain.strip_prefix(&[mark::TUPLE]).map(Reader)) {
            (Self::Whole(true), _) => encode_item(plain, true),
            (Self::Items(directions), Some(mut items)) => {
                items.len()?;
                for descends in directions {
                    encode_item(items.value()?, *descends)?;
                }
                Some(())
            }
            _ => key::encode(plain, out).map(drop),
        }
    }
}

/// The sort job. It drops the keys from its output, except for keys that are instances of a class: `Sorted` in
/// `_operators/each.py` needs those to check the result against the class's own ordering.
#[derive(Clone, Debug)]
pub(super) struct Sort {
    pub(super) descends: Descends,
    /// Whether only the first pair of each key is written.
    pub(super) keeps_first: bool,
    /// Whether to write [`pairs::KEY_MARK`] before the pairs of each key.
    pub(super) marks_keys: bool,
}

/// Key prefix of a metadata-only batch. It sorts first, so that a limit does not drop the batch.
const METADATA: u8 = 0;

impl App for Sort {
    type Value = Bytes;
    const SHUFFLE: Shuffle = Shuffle::Sort;

    fn map<E: Emit<Bytes>>(&self, chunk: &Chunk<'_>, out: &mut E) {
        let mut reader = records::Reader::default();
        let mut tuple = Vec::new();
        let mut sorted = Vec::new();
        let mut pair = Vec::new();
        let read = reader.push(chunk.bytes(), |record| {
            if Batch::is_stored(record) {
                let hash = stable_hash(record).to_le_bytes();
                let key = [&[METADATA][..], &hash].concat();
                out.emit(&key, record);
                return Some(());
            }

            let (original, value) = pairs::split(record)?;
            let plain = key::without_original(original);
            sorted.clear();
            pair.clear();
            let encoded = self.descends.encode(plain, &mut tuple, &mut sorted);
            if encoded.is_none() {
                let start_of_chunk = &chunk.bytes()[..0];
                out.bad_record(start_of_chunk, pairs::TOO_LARGE);
                return Some(());
            }

            pair.push(mark::NONE);
            pair.extend_from_slice(value);
            let is_instance = plain.len() < original.len();
            let keeps_key = is_instance && !self.marks_keys;
            out.emit(&sorted, if keeps_key { record } else { &pair });
            Some(())
        });

        if read.is_none() || !reader.is_complete() {
            out.bad_record(chunk.bytes(), DAMAGED);
        }
    }

    fn reduce<V: Values<Bytes>>(&self, key: &[u8], pairs: &mut V, out: &mut Output<'_>) {
        if self.marks_keys {
            out.stored(pairs::KEY_MARK);
        }
        while let Some(pair) = pairs.next() {
            out.stored(pair);
            if self.keeps_first || key.starts_with(&[METADATA]) {
                break;
            }
        }
    }

    fn format(&self) -> Format {
        records::FORMAT
    }

    fn has_small_parts(&self) -> bool {
        // A part with groups is never divided among tasks.
        self.marks_keys
    }
}
