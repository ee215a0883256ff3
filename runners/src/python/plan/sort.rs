//! The pass of `sort_by`, `shuffle`, `group_by`, and `distinct` by columns: the engine's sort, with Python's keys.

use gristmill_engine::error::Message;
use gristmill_engine::order::{self, Keying, Ties};
use gristmill_engine::runner::RunnerJob;
use serde::Deserialize;
use sha2::{Digest as _, Sha256};

use crate::python::codec::key;
use crate::python::codec::marshal::{Reader, begin, mark};
use crate::python::codec::pairs::{self, DAMAGED};

/// `distinct` keeps this many bytes of a key, and replaces the rest with their SHA-256 digest.
const MAX_DISTINCT_BYTES: usize = 96;

/// Whether a sort is in descending order: for whole keys, or for each item of keys that are tuples.
#[derive(Clone, Debug, Deserialize)]
#[serde(untagged)]
pub(crate) enum Descends {
    Whole(bool),
    Items(Vec<bool>),
}

impl Descends {
    /// Appends the sort bytes of a key. `tuple` is a scratch buffer.
    fn encode(&self, plain: &[u8], tuple: &mut Vec<u8>, out: &mut Vec<u8>) -> Option<()> {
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

/// A step that sorts.
#[derive(Clone, Debug)]
pub(super) struct Sort {
    pub(super) descends: Descends,
    pub(super) ties: Ties,
}

impl Sort {
    pub(super) fn job(&self) -> RunnerJob {
        order::job(SortKeys::new(self.descends.clone(), self.ties), self.ties)
    }
}

/// Encodes marshalled keys for a sort.
#[derive(Clone)]
pub(crate) struct SortKeys {
    descends: Descends,
    ties: Ties,
    tuple: Vec<u8>,
}

impl SortKeys {
    pub(crate) fn new(descends: Descends, ties: Ties) -> Self {
        Self { descends, ties, tuple: Vec::new() }
    }

    /// Whether the first item of a key descends.
    pub(crate) fn descends_at_first(&self) -> bool {
        match &self.descends {
            Descends::Whole(descends) => *descends,
            Descends::Items(directions) => directions.first() == Some(&true),
        }
    }

    /// Converts a marshalled key to bytes that compare in the sort's order, and appends them to `sorted`.
    pub(crate) fn encode(&mut self, key: &[u8], sorted: &mut Vec<u8>) -> Result<(), Message> {
        let start = sorted.len();
        self.descends.encode(key::without_original(key), &mut self.tuple, sorted).ok_or(pairs::TOO_LARGE)?;

        // `distinct` promises no order. Its key is often a whole document, which would double the bytes of each row.
        let end = start + MAX_DISTINCT_BYTES;
        if self.ties == Ties::First && sorted.len() > end {
            let digest = Sha256::digest(&sorted[end..]);
            sorted.truncate(end);
            sorted.extend_from_slice(&digest);
        }
        Ok(())
    }
}

impl Keying for SortKeys {
    /// The result has no keys, except for those that are instances of a class: `Sorted` in `_operators/each.py` needs
    /// them to check the result against the class's own ordering.
    fn split(&mut self, pair: &[u8], sorted: &mut Vec<u8>, kept: &mut Vec<u8>) -> Result<(), Message> {
        let (key, value) = pairs::split(pair).ok_or(DAMAGED)?;
        self.encode(key, sorted)?;

        let is_instance = key::without_original(key).len() < key.len();
        let keeps_key = is_instance && self.ties != Ties::Mark;
        kept.extend_from_slice(if keeps_key { key } else { &[mark::NONE] });
        kept.extend_from_slice(value);
        Ok(())
    }
}
