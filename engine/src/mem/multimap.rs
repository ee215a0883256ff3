//! An in-memory multimap of byte strings, for broadcast joins: a hash table with chaining. Pairs are stored in
//! insertion order, so that lookups in that order read memory sequentially.

use super::hash::{Seed, seeded_hash};
use super::prefetch::{TOUCHED, touch};
use super::prefixed;

/// Marks the end of a bucket's list.
const NONE: u32 = u32::MAX;

/// A map in which a key may have several values. The total size of all pairs is less than 4 GiB.
pub struct Multimap {
    /// The pairs, each stored as a length-prefixed key followed by its value.
    bytes: Vec<u8>,
    entries: Vec<Entry>,
    /// The first entry of each bucket. The number of buckets is a power of two, or 0.
    buckets: Vec<u32>,
    seed: Seed,
}

struct Entry {
    /// Offset of the pair in `bytes`. The pair ends where the next pair begins.
    start: u32,
    hash: u32,
    /// Index of the next entry in the same bucket.
    next: u32,
}

/// Collects the pairs of a [`Multimap`].
pub struct Builder(Multimap);

impl Builder {
    /// Creates a builder with capacity for `pairs` pairs that have `bytes` bytes in total.
    pub fn with_capacity(pairs: usize, bytes: usize) -> Self {
        let bytes = Vec::with_capacity(bytes);
        let entries = Vec::with_capacity(pairs);
        Self(Multimap { bytes, entries, buckets: Vec::new(), seed: Seed::random() })
    }

    /// Adds a pair. `None` if the table is full.
    #[inline]
    pub fn push(&mut self, key: &[u8], value: &[u8]) -> Option<()> {
        let Multimap { bytes, entries, seed, .. } = &mut self.0;
        let start = u32::try_from(bytes.len()).ok()?;
        let hash = seeded_hash(key, *seed) as u32;
        entries.push(Entry { start, hash, next: NONE });
        prefixed::put(key, bytes);
        bytes.extend_from_slice(value);
        Some(())
    }

    /// Builds the hash index over the pairs, and returns the map.
    pub fn finish(mut self) -> Multimap {
        let mut buckets = vec![NONE; self.0.entries.len().next_power_of_two()];
        let mask = buckets.len() - 1;
        // Insert in reverse, so that each bucket's list is in insertion order.
        for (n, entry) in self.0.entries.iter_mut().enumerate().rev() {
            let head = &mut buckets[entry.hash as usize & mask];
            entry.next = *head;
            *head = n as u32;
        }
        Multimap { buckets, ..self.0 }
    }
}

impl Multimap {
    pub(crate) const EMPTY: Self =
        Self { bytes: Vec::new(), entries: Vec::new(), buckets: Vec::new(), seed: Seed::STABLE };

    /// Upper bound of the memory in bytes for `pairs` pairs that have `bytes` bytes in total. There are at most two
    /// buckets per pair.
    pub(crate) fn size(pairs: u64, bytes: u64) -> u64 {
        let overhead_per_pair = size_of::<Entry>() + 2 * size_of::<u32>();
        pairs.saturating_mul(overhead_per_pair as u64).saturating_add(bytes)
    }

    /// Iterates over the values of a key. The iterator is inlined, because a function call would force the caller's
    /// loop to spill its floating-point registers.
    #[inline(always)]
    pub fn values_of(&self, key: &[u8]) -> impl Iterator<Item = &[u8]> {
        let hash = seeded_hash(key, self.seed) as u32;
        let mask = self.buckets.len().wrapping_sub(1);
        let bucket = hash as usize & mask;
        let mut next = self.buckets.get(bucket).copied().unwrap_or(NONE);
        std::iter::from_fn(
            #[inline(always)]
            move || loop {
                let n = next as usize;
                let entry = self.entries.get(n)?;
                next = entry.next;
                if entry.hash == hash
                    && let Some((found, value)) = self.pair(n)
                    && found == key
                {
                    return Some(value);
                }
            },
        )
    }

    /// Loads the entries of the first 128 keys into the cache. This is faster than letting each lookup miss the cache,
    /// because the misses of this batch overlap.
    pub fn prefetch<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) {
        // Each slot first holds the index of a key's bucket, and then the index of that bucket's first entry.
        let mut slots = [NONE; TOUCHED];
        let mask = self.buckets.len().wrapping_sub(1);
        for (slot, key) in slots.iter_mut().zip(keys) {
            let bucket = seeded_hash(key, self.seed) as usize & mask;
            *slot = bucket as u32;
        }

        for slot in &mut slots {
            let bucket = *slot as usize;
            *slot = self.buckets.get(bucket).copied().unwrap_or(NONE);
        }

        let entries = slots.map(|index| {
            let entry = self.entries.get(index as usize)?;
            Some((entry.start, entry.next))
        });
        for (start, next) in entries.into_iter().flatten() {
            if let Some(byte) = self.bytes.get(start as usize) {
                touch(byte);
            }
            if let Some(entry) = self.entries.get(next as usize) {
                touch(&entry.hash);
            }
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    /// The key and the value of an entry.
    #[inline(always)]
    pub(crate) fn pair(&self, n: usize) -> Option<(&[u8], &[u8])> {
        let end = self.entries.get(n + 1).map_or(self.bytes.len(), |next| next.start as usize);
        let start = self.entries[n].start as usize;
        prefixed::split(&self.bytes[start..end])
    }
}
