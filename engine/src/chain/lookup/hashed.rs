//! A table for any pairs: a hash table with chaining. Pairs stay in the order of the dataset, so that a map over another
//! dataset in that order reads them from start to end.

use crate::chain::dataset::{self, Slice};
use crate::chain::pairs::IsValid;
use crate::data::hash::{Seed, seeded_hash};
use crate::data::prefixed;

/// The end of a bucket's list.
const NONE: u32 = u32::MAX;

pub(super) struct Hashed {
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

/// The bytes and the pairs of a dataset.
fn totals(slices: &[Slice<'_>]) -> (usize, usize) {
    slices.iter().fold((0, 0), |(bytes, pairs), slice| (bytes + slice.bytes.len(), pairs + slice.pairs))
}

impl Hashed {
    pub(super) const EMPTY: Self =
        Self { bytes: Vec::new(), entries: Vec::new(), buckets: Vec::new(), seed: Seed::STABLE };

    /// Bytes of memory for a dataset.
    pub(super) fn size(slices: &[Slice<'_>]) -> u64 {
        let (bytes, pairs) = totals(slices);
        (bytes + pairs * size_of::<Entry>() + pairs.next_power_of_two() * size_of::<u32>()) as u64
    }

    /// Reads a dataset of less than 4 GiB. `None` if it is damaged.
    pub(super) fn read(slices: &[Slice<'_>], is_valid: IsValid) -> Option<Self> {
        let (bytes, pairs) = totals(slices);
        let (mut bytes, mut entries, seed) = (Vec::with_capacity(bytes), Vec::with_capacity(pairs), Seed::random());
        for slice in slices {
            dataset::read(slice.bytes, |pair| {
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

    /// The encoded values of a key. All of it is inlined: a call would make the caller's loop keep its floats in memory.
    #[inline(always)]
    pub(super) fn all(&self, key: &[u8]) -> impl Iterator<Item = &[u8]> {
        let hash = seeded_hash(key, self.seed) as u32;
        let mut next = self.buckets.get(hash as usize & self.buckets.len().wrapping_sub(1)).copied().unwrap_or(NONE);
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

    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    /// The key and the encoded value of an entry.
    #[inline(always)]
    pub(super) fn pair(&self, n: usize) -> Option<(&[u8], &[u8])> {
        let end = self.entries.get(n + 1).map_or(self.bytes.len(), |next| next.start as usize);
        prefixed::split(&self.bytes[self.entries[n].start as usize..end])
    }
}
