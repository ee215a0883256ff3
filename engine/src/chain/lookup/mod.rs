//! A dataset in memory, in which map functions look up keys: the small side of a broadcast join.

mod dense;

use std::marker::PhantomData;

use super::dataset::{self, Slice};
use super::pairs::IsValid;
use crate::app::Value;
use crate::exec::Exec;
use crate::mem::multimap::{Builder, Multimap};
use dense::Dense;

/// Maximum size of a table in bytes, because its offsets have 32 bits.
pub(super) const MAX_BYTES: u64 = u32::MAX as u64;

/// An in-memory index of a dataset's pairs by key, with values of type `V`.
///
/// Lookups are quickest if the keys are distinct big-endian numbers with few gaps, and all values have the same size.
pub struct Lookup<'l, V> {
    table: &'l Table,
    values: PhantomData<fn() -> V>,
}

impl<V> Clone for Lookup<'_, V> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<V> Copy for Lookup<'_, V> {}

impl<'l, V: Value> Lookup<'l, V> {
    /// The first value of a key.
    #[inline(always)]
    pub fn get(self, key: &[u8]) -> Option<V::Ref<'l>> {
        match self.table {
            Table::Dense(table) => V::decode(table.get(key)?),
            Table::Hashed(table) => V::decode(table.values_of(key).next()?),
        }
    }

    /// All values of a key, in the order of the dataset.
    #[inline]
    pub fn all(self, key: &[u8]) -> impl Iterator<Item = V::Ref<'l>> {
        // Both kinds of table must yield one type of iterator.
        let (dense_value, hashed_values) = match self.table {
            Table::Dense(table) => (table.get(key), None),
            Table::Hashed(table) => (None, Some(table.values_of(key))),
        };
        let hashed_values = hashed_values.into_iter().flatten();
        let encoded = dense_value.into_iter().chain(hashed_values);
        encoded.filter_map(V::decode)
    }

    /// All pairs, in the order of the dataset.
    pub fn iter(self) -> impl Iterator<Item = (&'l [u8], V::Ref<'l>)> {
        let pairs = (0..self.len()).filter_map(move |n| match self.table {
            Table::Dense(table) => table.pair(n),
            Table::Hashed(table) => table.pair(n),
        });
        pairs.filter_map(|(key, value)| Some((key, V::decode(value)?)))
    }

    /// Number of pairs.
    pub fn len(self) -> usize {
        match self.table {
            Table::Dense(table) => table.len(),
            Table::Hashed(table) => table.len(),
        }
    }

    /// Whether the dataset has no pairs.
    pub fn is_empty(self) -> bool {
        self.len() == 0
    }
}

/// The storage behind a [`Lookup`], with the value type erased.
#[expect(private_interfaces, reason = "only fuzz targets name the table outside of chains")]
pub(crate) enum Table {
    Dense(Dense),
    Hashed(Multimap),
}

impl Table {
    pub(super) const EMPTY: Self = Self::Hashed(Multimap::EMPTY);

    /// Upper bound on the memory of a dataset's table, in bytes.
    pub(super) fn size(slices: &[Slice<'_>]) -> u64 {
        let (pairs, bytes) = totals(slices);
        Multimap::size(pairs as u64, bytes as u64)
    }

    /// Reads a dataset of at most [`MAX_BYTES`]. `None` if it is damaged.
    pub(crate) fn read(slices: &[Slice<'_>], is_valid: IsValid, exec: &dyn Exec) -> Option<Self> {
        match Dense::read(slices, is_valid, Self::size(slices), exec) {
            Some(dense) => Some(Self::Dense(dense)),
            None => hashed(slices, is_valid).map(Self::Hashed),
        }
    }

    pub(crate) fn typed<V>(&self) -> Lookup<'_, V> {
        Lookup { table: self, values: PhantomData }
    }
}

/// The number of pairs in a dataset, and its size in bytes.
fn totals(slices: &[Slice<'_>]) -> (usize, usize) {
    let pairs = slices.iter().map(|slice| slice.pairs).sum();
    let bytes = slices.iter().map(|slice| slice.bytes.len()).sum();
    (pairs, bytes)
}

/// Builds a hash table, which works for any dataset. `None` if the dataset is damaged.
fn hashed(slices: &[Slice<'_>], is_valid: IsValid) -> Option<Multimap> {
    let (pairs, bytes) = totals(slices);
    let mut table = Builder::with_capacity(pairs, bytes);
    for slice in slices {
        dataset::read(slice.bytes, |pair| {
            table.push(pair.key, pair.value())?;
            if is_valid(pair.value()) { Some(()) } else { None }
        })?;
    }
    Some(table.finish())
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::app::Bytes;
    use crate::exec::Inline;

    fn table(pairs: &[(Vec<u8>, Vec<u8>)]) -> Table {
        let mut parts = [Vec::new(), Vec::new(), Vec::new()];
        for (n, (key, value)) in pairs.iter().enumerate() {
            dataset::write(key, value, &mut parts[n * 3 / pairs.len()]);
        }
        Table::read(&dataset::slices(&parts.each_ref().map(Vec::as_slice)), |_| true, &Inline).unwrap()
    }

    #[test]
    fn only_distinct_numbers_with_few_gaps_index_an_array() {
        let is_dense = |keys: &[u32]| {
            let pairs = Vec::from_iter(keys.iter().map(|key| (key.to_be_bytes().to_vec(), vec![7; 8])));
            matches!(table(&pairs), Table::Dense(_))
        };
        assert!(is_dense(&[u32::MAX, u32::MAX - 3, u32::MAX - 1]));
        assert!(!is_dense(&[1, 2, 1]) && !is_dense(&[1, 2, 30]) && !is_dense(&[]));
    }

    proptest! {
        #[test]
        fn a_lookup_finds_what_a_search_finds(
            (first, key_len, value_len) in (prop_oneof![Just(0), Just(u64::MAX - 40), any::<u64>()], prop_oneof![0..10usize, Just(4)], prop_oneof![0..3usize, Just(8)]),
            offsets in prop_oneof![vec(0..40u64, 0..9), Just(Vec::from_iter(0..40)), Just(Vec::from_iter(0..40)).prop_shuffle()],
            (kept, odd) in (0..41usize, 0..200usize),
        ) {
            let key = |offset: u64| u128::from(first.wrapping_add(offset)).to_be_bytes()[16 - key_len..].to_vec();
            let value = |n: usize| vec![0xf0 + n as u8 % 9; value_len + usize::from(n == odd)];
            let pairs = Vec::from_iter(offsets.iter().take(kept).enumerate().map(|(n, offset)| (key(*offset), value(n))));
            let table = table(&pairs);
            let lookup = table.typed::<Bytes>();
            prop_assert_eq!(&Vec::from_iter(lookup.iter().map(|(key, value)| (key.to_vec(), value.to_vec()))), &pairs);
            for key in (0..140).map(|n: u64| key(n.wrapping_sub(2))).flat_map(|key| [[&[0], &key[..]].concat(), key]) {
                let want = Vec::from_iter(pairs.iter().filter(|pair| pair.0 == key).map(|pair| &pair.1[..]));
                prop_assert_eq!(lookup.get(&key), want.first().copied());
                prop_assert_eq!(Vec::from_iter(lookup.all(&key)), want);
            }
        }
    }
}
