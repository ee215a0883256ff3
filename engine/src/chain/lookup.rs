//! A dataset in memory, in which map functions look up keys: the small side of a broadcast join.

use std::marker::PhantomData;

use super::dataset;
use crate::app::Value;
use crate::data::hash::{Seed, seeded_hash};
use crate::data::prefixed;

/// Most bytes of a table, whose offsets have 32 bits.
pub(super) const MOST_BYTES: u64 = u32::MAX as u64;
/// The end of a bucket's list.
const NONE: u32 = u32::MAX;

/// The pairs of a dataset by their keys, with values of type `V`.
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
    #[inline]
    pub fn get(self, key: &[u8]) -> Option<V::Ref<'l>> {
        self.all(key).next()
    }

    /// All values of a key, in the order of the dataset.
    #[inline]
    pub fn all(self, key: &[u8]) -> impl Iterator<Item = V::Ref<'l>> {
        let Table { entries, buckets, seed, .. } = self.table;
        let hash = seeded_hash(key, *seed) as u32;
        let entry = |n: u32| entries.get(n as usize).map(|entry| (n as usize, entry));
        let first = buckets.get(hash as usize & buckets.len().wrapping_sub(1)).copied().and_then(entry);
        let bucket = std::iter::successors(first, move |(_, before)| entry(before.next));
        let pairs = bucket.filter(move |(_, entry)| entry.hash == hash).filter_map(move |(n, _)| self.table.pair(n));
        pairs.filter(move |(found, _)| *found == key).filter_map(|(_, value)| V::decode(value))
    }

    /// All pairs, in the order of the dataset.
    pub fn iter(self) -> impl Iterator<Item = (&'l [u8], V::Ref<'l>)> {
        let pairs = (0..self.len()).filter_map(move |n| self.table.pair(n));
        pairs.filter_map(|(key, value)| Some((key, V::decode(value)?)))
    }

    /// Number of pairs.
    pub fn len(self) -> usize {
        self.table.entries.len()
    }

    /// Whether the dataset has no pairs.
    pub fn is_empty(self) -> bool {
        self.table.entries.is_empty()
    }
}

/// A [`Lookup`] without its type: a hash table with chaining. Pairs stay in the order of the dataset, so that a map over
/// another dataset in that order reads them from start to end.
pub(crate) struct Table {
    /// The pairs: each key with its length before it, and then its value.
    bytes: Vec<u8>,
    entries: Vec<Entry>,
    /// The first entry of each bucket. The number of buckets is a power of two, or 0.
    buckets: Vec<u32>,
    seed: Seed,
}

struct Entry {
    /// Offset of the pair. It ends where the next begins.
    start: u32,
    hash: u32,
    /// The next entry of its bucket.
    next: u32,
}

impl Table {
    pub(super) const EMPTY: Self =
        Self { bytes: Vec::new(), entries: Vec::new(), buckets: Vec::new(), seed: Seed::STABLE };

    /// Bytes of memory for a dataset with this many bytes and pairs.
    pub(super) fn size(bytes: u64, pairs: u64) -> u64 {
        bytes + pairs * size_of::<Entry>() as u64 + pairs.next_power_of_two() * size_of::<u32>() as u64
    }

    /// Reads the parts of a dataset with this many pairs, and at most [`MOST_BYTES`]. `None` if they are damaged.
    pub(crate) fn read(parts: &[&[u8]], pairs: usize, is_valid: fn(&[u8]) -> bool) -> Option<Self> {
        let mut bytes = Vec::with_capacity(parts.iter().map(|part| part.len()).sum());
        let (mut entries, seed) = (Vec::with_capacity(pairs), Seed::random());
        for part in parts {
            dataset::read(part, |pair| {
                let (key, value) = (pair.key, pair.value());
                let (start, hash) = (u32::try_from(bytes.len()).ok()?, seeded_hash(key, seed) as u32);
                entries.push(Entry { start, hash, next: NONE });
                prefixed::put(key, &mut bytes);
                bytes.extend_from_slice(value);
                is_valid(value).then_some(())
            })?;
        }
        let mut buckets = vec![NONE; entries.len().next_power_of_two()];
        let mask = buckets.len() - 1;
        // From the last to the first, so that each list is in order.
        for (n, entry) in entries.iter_mut().enumerate().rev() {
            entry.next = std::mem::replace(&mut buckets[entry.hash as usize & mask], n as u32);
        }
        Some(Self { bytes, entries, buckets, seed })
    }

    pub(crate) fn typed<V>(&self) -> Lookup<'_, V> {
        Lookup { table: self, values: PhantomData }
    }

    /// The key and the encoded value of an entry.
    #[inline]
    fn pair(&self, n: usize) -> Option<(&[u8], &[u8])> {
        let end = self.entries.get(n + 1).map_or(self.bytes.len(), |next| next.start as usize);
        prefixed::split(&self.bytes[self.entries[n].start as usize..end])
    }
}
