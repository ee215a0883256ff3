//! Maps the first eight bytes of a key to one of many small buckets, and preserves the order of keys.
//!
//! The mapping is a two-level table that is fitted to a sample. The leading bits that all sampled keys share are
//! dropped. The next 12 bits select a row, and a row with many sampled keys is divided into several buckets by the
//! following bits. Each bucket is then small enough to be sorted in the cache. If the sample is not representative,
//! some buckets are larger, but the order is still correct.

/// Maximum number of bits that select a row, so that the rows fit the L1 cache.
const ROW_BITS: u32 = 12;
/// Maximum number of bits that select a bucket within a row.
const DIVIDE_BITS: u32 = 18;

/// The fitted map from prefixes to buckets.
pub(crate) struct Buckets {
    low: u64,
    high: u64,
    shift: u32,
    row_shift: u32,
    /// The first bucket of each row, and the number of bits that select a bucket within the row.
    rows: Vec<(u32, u32)>,
    count: usize,
}

impl Buckets {
    /// Fits the map to `sample`, which was drawn from `keys` keys. Aims at about `keys_per_bucket`.
    pub(crate) fn fit(sample: &[u64], keys: usize, keys_per_bucket: usize) -> Self {
        let low = sample.iter().copied().min().unwrap_or(0);
        let high = sample.iter().copied().max().unwrap_or(0);
        let shift = (high - low).leading_zeros().min(63);

        // Use few rows for few keys, because every row has a cost.
        let wanted_buckets = keys / keys_per_bucket.max(1);
        let row_bits = wanted_buckets.max(2).ilog2().min(ROW_BITS);
        let row_shift = 64 - row_bits;
        let mut samples_by_row = vec![0u32; 1 << row_bits];
        for prefix in sample {
            let adjusted = (prefix - low) << shift;
            let row = (adjusted >> row_shift) as usize;
            samples_by_row[row] += 1;
        }

        let mut count = 0;
        let keys_per_sample = keys as f64 / sample.len().max(1) as f64;
        let buckets_per_sample = keys_per_sample / keys_per_bucket as f64;
        let mut rows = Vec::with_capacity(samples_by_row.len());
        for &samples in &samples_by_row {
            let wanted = f64::from(samples) * buckets_per_sample;
            let wanted_bits = if wanted <= 1.0 { 0 } else { wanted.log2().ceil() as u32 };
            let bits = wanted_bits.min(DIVIDE_BITS);
            rows.push((count, bits));
            count += 1 << bits;
        }
        Self { low, high, shift, row_shift, rows, count: count as usize }
    }

    pub(crate) fn count(&self) -> usize {
        self.count
    }

    /// The bucket of a prefix. A greater prefix never gets a lower bucket.
    #[inline(always)]
    pub(crate) fn of(&self, prefix: u64) -> usize {
        let adjusted = (prefix.clamp(self.low, self.high) - self.low) << self.shift;
        let row = (adjusted >> self.row_shift) as usize;
        // SAFETY: there are `1 << (64 - row_shift)` rows.
        let (first, bits) = unsafe { *self.rows.get_unchecked(row) };
        let below = adjusted << (64 - self.row_shift);
        // Shift twice: `bits` may be zero, and a single shift by 64 would overflow.
        let bucket_in_row = (below >> 1) >> (63 - bits);
        first as usize + bucket_in_row as usize
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn order_is_preserved_for_any_sample(
            sample in prop::collection::vec(any::<u64>(), 0..50),
            mut keys in prop::collection::vec(any::<u64>(), 0..200),
            common in 0u32..64, n in 0usize..1_000_000, each in 1usize..300,
        ) {
            let narrow = |k: u64| (k >> common) | 0x5a << 56;
            let sample: Vec<u64> = sample.into_iter().map(narrow).collect();
            let buckets = Buckets::fit(&sample, n, each);
            keys.extend(keys.clone().into_iter().map(narrow));
            keys.extend([0, u64::MAX]);
            keys.sort_unstable();
            let placed: Vec<usize> = keys.iter().map(|k| buckets.of(*k)).collect();
            prop_assert!(placed.is_sorted());
            prop_assert!(placed.iter().all(|b| *b < buckets.count()));
        }
    }

    #[test]
    fn a_common_prefix_does_not_crowd_the_buckets() {
        let keys: Vec<u64> = (0..100_000u64).map(|i| 0x2f75_7372_0000_0000 | (i * 40_000)).collect();
        let sample: Vec<u64> = keys.iter().copied().step_by(10).collect();
        let buckets = Buckets::fit(&sample, keys.len(), 64);
        let mut fill = vec![0; buckets.count()];
        for key in &keys {
            fill[buckets.of(*key)] += 1;
        }
        assert!(fill.iter().max() < Some(&1000), "{:?}", fill.iter().max());
    }
}
