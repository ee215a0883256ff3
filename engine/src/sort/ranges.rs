//! Key ranges fitted to a sample. A sorting job groups its entries by range as they are emitted, so that each range can
//! be sorted and reduced separately.
//!
//! Ranges affect only speed. They are independent of the output's parts, whose boundaries are sampled keys that may lie
//! anywhere in a range. If the sample does not represent the input, some ranges are larger than others, but the order
//! is still correct.

use super::buckets::Buckets;
use crate::mem::hash::{INLINE, pack};
use crate::mem::prefix::prefix_of;

/// Longest common prefix of keys that is skipped, in bytes.
const LONGEST_COMMON: usize = 256;

/// A division of all keys into ranges, numbered in the order of keys.
pub(crate) struct Ranges {
    /// The common prefix of the sampled keys.
    common: Vec<u8>,
    /// Assigns each key that begins with `common` to a bucket, by its next eight bytes.
    buckets: Buckets,
}

impl Ranges {
    /// Puts all keys into one range. Used if there is no sample.
    pub(crate) fn one() -> Self {
        let keys = 0;
        let keys_per_bucket = 1;
        Self { common: Vec::new(), buckets: Buckets::fit(&[], keys, keys_per_bucket) }
    }

    /// Fits ranges to the sorted `sample`, which was drawn from `n` keys. Aims at about `keys_per_range`.
    pub(crate) fn fit(sample: &[Vec<u8>], n: usize, keys_per_range: usize) -> Self {
        let (Some(first), Some(last)) = (sample.first(), sample.last()) else { return Self::one() };
        let equal_bytes = first.iter().zip(last).take_while(|(a, b)| a == b);
        let common_len = equal_bytes.count().min(LONGEST_COMMON);
        let prefixes: Vec<u64> = sample.iter().map(|key| prefix_of(&key[common_len..])).collect();
        Self { common: first[..common_len].to_vec(), buckets: Buckets::fit(&prefixes, n, keys_per_range) }
    }

    /// Number of ranges.
    pub(crate) fn count(&self) -> usize {
        // One more range on each side, for keys without the common prefix.
        self.buckets.count() + 2
    }

    /// A key's prefix and range. The prefix is the eight key bytes from offset [`Ranges::skip`] on, which order keys
    /// within a range.
    #[inline(always)]
    pub(crate) fn of(&self, key: &[u8]) -> (u64, usize) {
        if self.common.is_empty() {
            let prefix = prefix_of(key);
            return (prefix, self.buckets.of(prefix) + 1);
        }
        self.of_rest(key)
    }

    fn of_rest(&self, key: &[u8]) -> (u64, usize) {
        match key.split_at_checked(self.common.len()) {
            Some((start, rest)) if self.is_common(start) => {
                let prefix = prefix_of(rest);
                (prefix, self.buckets.of(prefix) + 1)
            }
            _ if key < self.common.as_slice() => (prefix_of(key), 0),
            _ => (prefix_of(key), self.count() - 1),
        }
    }

    /// Whether `start` equals the common prefix. Avoids calling `memcmp` for short prefixes.
    #[inline(always)]
    fn is_common(&self, start: &[u8]) -> bool {
        if start.len() <= INLINE { pack(start) == pack(&self.common) } else { start == self.common }
    }

    /// Length of the prefix that all keys of a range are known to have in common, in bytes.
    pub(crate) fn skip(&self, range: usize) -> usize {
        let is_outer = range == 0 || range == self.count() - 1;
        if is_outer { 0 } else { self.common.len() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn key() -> impl Strategy<Value = Vec<u8>> {
        prop::collection::vec(prop_oneof![Just(b'a'), Just(b'b'), any::<u8>()], 0..12)
    }

    proptest! {
        #[test]
        fn ranges_are_in_the_order_of_keys(
            common in key(), sample in prop::collection::vec(key(), 0..40),
            with in prop::collection::vec(key(), 0..40), without in prop::collection::vec(key(), 0..40),
        ) {
            let lead = |k: Vec<u8>| [common.clone(), k].concat();
            let mut sample: Vec<Vec<u8>> = sample.into_iter().map(lead).collect();
            sample.sort();
            let ranges = Ranges::fit(&sample, 1 << 20, 100);
            let mut keys: Vec<Vec<u8>> = with.into_iter().map(lead).chain(without).collect();
            keys.sort();
            let places: Vec<(usize, u64)> = keys.iter().map(|k| ranges.of(k)).map(|(p, r)| (r, p)).collect();
            prop_assert!(places.is_sorted());
            for (key, (range, prefix)) in keys.iter().zip(places) {
                prop_assert!(range < ranges.count());
                prop_assert_eq!(prefix, prefix_of(&key[ranges.skip(range)..]));
            }
        }
    }
}
