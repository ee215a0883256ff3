//! The pass of `sort_by`, `shuffle`, `group_by`, and `distinct` by columns: the engine's sort, with Python's keys.

use gristmill_engine::error::Message;
use gristmill_engine::order::{self, Keying, Ties};
use gristmill_engine::row::Column;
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

/// Reverses the order of the key from `start` on. It must be a tuple, whose end mark makes its encoding prefix-free.
fn invert(start: usize, out: &mut [u8]) {
    for byte in &mut out[start..] {
        *byte = !*byte;
    }
}

impl Descends {
    /// Appends the sort bytes of a key. `tuple` is a scratch buffer.
    fn encode(&self, plain: &[u8], tuple: &mut Vec<u8>, out: &mut Vec<u8>) -> Option<()> {
        let mut encode_item = |item: &[u8], descends: bool| {
            let start = out.len();
            tuple.clear();
            begin(mark::TUPLE, 1, tuple);
            tuple.extend_from_slice(item);
            key::encode(tuple, out)?;
            if descends {
                invert(start, out);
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

    /// Like [`Descends::encode`], for the tuple of a row's cells.
    #[inline]
    fn encode_cells(&self, columns: &[Column<'_>], row: usize, out: &mut Vec<u8>) -> Option<()> {
        let start = out.len();
        match self {
            Self::Whole(false) => key::encode_cells(columns, row, out)?,
            Self::Whole(true) => {
                key::encode_single(out, |out| key::encode_cells(columns, row, out))?;
                invert(start, out);
            }
            Self::Items(directions) => {
                for (n, descends) in directions.iter().enumerate() {
                    let start = out.len();
                    key::encode_cells(columns.get(n..=n)?, row, out)?;
                    if *descends {
                        invert(start, out);
                    }
                }
            }
        }
        Some(())
    }
}

/// A step that sorts.
#[derive(Clone, Debug)]
pub(crate) struct Sort {
    pub(super) descends: Descends,
    pub(crate) ties: Ties,
}

impl Sort {
    pub(super) fn job(&self) -> RunnerJob {
        order::job(self.keys(), self.ties)
    }

    pub(crate) fn keys(&self) -> SortKeys {
        SortKeys::new(self.descends.clone(), self.ties)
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
        self.shorten(start, sorted);
        Ok(())
    }

    /// Like [`SortKeys::encode`], for the tuple of a row's cells.
    #[inline]
    pub(crate) fn encode_cells(&self, columns: &[Column<'_>], row: usize, sorted: &mut Vec<u8>) -> Result<(), Message> {
        let start = sorted.len();
        self.descends.encode_cells(columns, row, sorted).ok_or(pairs::TOO_LARGE)?;
        self.shorten(start, sorted);
        Ok(())
    }

    /// `distinct` promises no order. Its key is often a whole document, which would double the bytes of each row.
    #[inline]
    fn shorten(&self, start: usize, sorted: &mut Vec<u8>) {
        let end = start + MAX_DISTINCT_BYTES;
        if self.ties == Ties::First && sorted.len() > end {
            let digest = Sha256::digest(&sorted[end..]);
            sorted.truncate(end);
            sorted.extend_from_slice(&digest);
        }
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

#[cfg(test)]
mod tests {
    use gristmill_engine::row::Value;
    use proptest::prelude::*;

    use super::*;
    use crate::python::codec::tags;

    fn cells() -> impl Strategy<Value = Value<'static>> {
        prop_oneof![
            Just(Value::Null),
            any::<bool>().prop_map(Value::Bool),
            any::<i128>().prop_map(|n| Value::Int(n >> (n as u32 % 128))),
            prop::num::f64::ANY.prop_map(Value::Float),
            (-400..400).prop_map(|n| Value::Float(f64::from(n) / 8.0)),
            "[a\\x00é]{0,70}".prop_map(|text| Value::Text(text.into_bytes().into())),
            (-700_000..2_000_000).prop_map(Value::Date),
            any::<i64>().prop_map(|n| Value::DateTime(n.into())),
            any::<i64>().prop_map(|n| Value::Instant(n.into())),
            any::<i64>().prop_map(|n| Value::Duration(n.into())),
            any::<u128>().prop_map(Value::Uuid),
            "-?[1-9][0-9]\\.[0-9]{2}".prop_map(|digits| Value::Decimal(digits.into())),
        ]
    }

    proptest! {
        /// A sort may get some rows in batches, and others from an interpreter.
        #[test]
        fn cells_sort_as_their_marshalled_tuple(
            cells in [cells(), cells()],
            whole: Option<bool>,
            items: [bool; 2],
            keeps_first: bool,
        ) {
            let descends = whole.map_or(Descends::Items(items.into()), Descends::Whole);
            let mut keys = SortKeys::new(descends, if keeps_first { Ties::First } else { Ties::Keep });
            let mut marshalled = Vec::new();
            tags::write(&Value::Tuple(cells.to_vec()), mark::TUPLE, &mut marshalled);
            let mut expected = Vec::new();
            keys.encode(&marshalled, &mut expected).unwrap();

            let mut found = Vec::new();
            keys.encode_cells(&cells.map(|cell| Column::Values(vec![cell])), 0, &mut found).unwrap();
            prop_assert_eq!(found, expected);
        }
    }
}
