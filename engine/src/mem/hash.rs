//! The stable hash of keys, and how it divides them among partitions.
//!
//! Version 1 never changes: the same key goes to the same part in every process and release. The hash multiplies and
//! folds 16-byte blocks, like wyhash's `mum`. It is fast, but an attacker can craft keys that collide. A hash table
//! that gets such keys switches to a random `Seed`, and then uses the stable hash only to choose the partition.

/// Version of the stable hash, as written to manifests. Any change of the function needs a new version.
pub(crate) const HASH_VERSION: u32 = 1;

/// A hash seed: two words, which are mixed into the two halves of a key's block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Seed(pub(crate) u64, pub(crate) u64);

impl Seed {
    pub(crate) const STABLE: Self = Self(0x9E37_79B9_7F4A_7C15, 0xD6E8_FEB8_6659_FD93);

    /// A seed that an attacker cannot guess.
    pub(crate) fn random() -> Self {
        let random_state = std::collections::hash_map::RandomState::new();
        let number = std::hash::BuildHasher::hash_one(&random_state, ());
        Self::of(number)
    }

    /// Derives a seed from a number. The result is the same in every process.
    pub(crate) fn of(number: u64) -> Self {
        let Self(stable_low, stable_high) = Self::STABLE;
        let low = fold(number ^ stable_low, stable_high);
        let high = fold(low, number ^ stable_high);
        Self(low | 1, high | 1)
    }
}

#[inline(always)]
fn fold(a: u64, b: u64) -> u64 {
    let product = u128::from(a) * u128::from(b);
    (product as u64) ^ ((product >> 64) as u64)
}

/// Hash of a key of at most 16 bytes, given as two little-endian words padded with zeros.
#[inline(always)]
pub(crate) fn hash_short(key: [u64; 2], seed: Seed) -> u64 {
    let [low, high] = key;
    let Seed(seed_low, seed_high) = seed;
    fold(low ^ seed_low, high ^ seed_high)
}

/// Hash of a key of more than 16 bytes.
#[inline]
pub(crate) fn hash_long(key: &[u8], seed: Seed) -> u64 {
    let Seed(seed_low, seed_high) = seed;
    let mut state = key.len() as u64 ^ seed_low;
    let (blocks, rest) = key.as_chunks::<16>();
    for block in blocks {
        let [a, b] = words(block);
        state = fold(a ^ state, b ^ seed_high);
    }

    // Hash the last 16 bytes, which may overlap the last block: cheaper than padding the rest.
    if !rest.is_empty()
        && let Some(last) = key.last_chunk::<16>()
    {
        let [a, b] = words(last);
        state = fold(a ^ state, b ^ seed_high);
    }
    fold(state ^ seed_high, seed_low)
}

#[inline(always)]
fn words(block: &[u8; 16]) -> [u64; 2] {
    let whole = u128::from_le_bytes(*block);
    [whole as u64, (whole >> 64) as u64]
}

/// Longest key that is packed into two words and kept inline, in bytes.
pub(crate) const INLINE: usize = 16;

/// Packs a key of at most 16 bytes into two little-endian words, padded with zeros. Never reads beyond the end of the
/// key.
#[inline(always)]
pub(crate) fn pack(key: &[u8]) -> [u64; 2] {
    let n = key.len();
    if let (Some(first), Some(last)) = (key.first_chunk::<8>(), key.last_chunk::<8>()) {
        let overlap_bits = 8 * (16 - n as u32);
        let high = u64::from_le_bytes(*last).checked_shr(overlap_bits).unwrap_or(0);
        return [u64::from_le_bytes(*first), high];
    }

    if let (Some(first), Some(last)) = (key.first_chunk::<4>(), key.last_chunk::<4>()) {
        let first = u64::from(u32::from_le_bytes(*first));
        let last = u64::from(u32::from_le_bytes(*last));
        let last_shift = 8 * (n - 4);
        return [first | (last << last_shift), 0];
    }

    match *key {
        [] => [0, 0],
        [a] => [u64::from(a), 0],
        [a, b] => [u64::from(a) | u64::from(b) << 8, 0],
        [a, b, c, ..] => [u64::from(a) | u64::from(b) << 8 | u64::from(c) << 16, 0],
    }
}

/// The stable hash of any key. Its top 56 bits decide the partition.
pub fn stable_hash(key: &[u8]) -> u64 {
    seeded_hash(key, Seed::STABLE)
}

#[inline]
pub(crate) fn seeded_hash(key: &[u8], seed: Seed) -> u64 {
    if key.len() <= 16 { hash_short(pack(key), seed) } else { hash_long(key, seed) }
}

/// Number of hash bits that tables store and that determine the partition.
pub(crate) const HASH_BITS: u32 = 56;

/// The partition of a hash. The hash space is divided into `partitions` equal ranges, numbered in ascending order.
#[inline(always)]
pub(crate) fn partition_of(hash: u64, partitions: u32) -> u32 {
    let top_bits = hash >> (u64::BITS - HASH_BITS);
    let scaled = u128::from(top_bits) * u128::from(partitions);
    (scaled >> HASH_BITS) as u32
}

/// The first hash of range `i` when the 56-bit hashes are divided into `ranges` equal ranges. [`partition_of`] is its
/// inverse.
fn range_start(i: usize, ranges: usize) -> u64 {
    let scaled = (i as u128) << HASH_BITS;
    scaled.div_ceil(ranges as u128) as u64
}

/// The hashes of a part.
pub(crate) fn hash_range(part: usize, parts: usize) -> std::ops::Range<u64> {
    range_start(part, parts)..range_start(part + 1, parts)
}

/// Supports apps with a custom partitioner, by scaling a key's hash into the hash range of the part that the app chose.
/// Each partition then occupies a contiguous range of every table, just as with the default partitioner. Scaling
/// preserves the hash order of the keys within a part.
pub(crate) struct Placing {
    /// The start of each part's range, and the end of the last.
    starts: Vec<u64>,
}

impl Placing {
    pub(crate) fn new(parts: u32) -> Self {
        Self { starts: (0..=parts as usize).map(|part| range_start(part, parts as usize)).collect() }
    }

    /// Maps a key's hash into the range of `part`. A number beyond the last part is treated as the last part.
    #[inline(always)]
    pub(crate) fn within(&self, part: u32, hash: u64) -> u64 {
        let parts = self.starts.len() - 1;
        let part = (part as usize).min(parts - 1);
        let start = self.starts[part];
        let end = self.starts[part + 1];
        let offset = (u128::from(hash) * u128::from(end - start)) >> u64::BITS;
        (start + offset as u64) << (u64::BITS - HASH_BITS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hash_version_1_never_changes() {
        // The expected values come from an independent implementation of the description above, in another language.
        let vectors: &[(&[u8], u64)] = &[
            (b"", 0xc9d8_74ca_57d9_e055),
            (b"a", 0x8952_ed58_5372_fb36),
            (b"gristmill", 0xf24b_30d1_02f5_6f35),
            (b"sixteen bytes ok", 0x3d48_4a28_b447_c447),
            (b"more than sixteen bytes", 0x5b09_270e_1618_6cbe),
        ];
        let got: Vec<String> = vectors.iter().map(|(k, _)| format!("{:#x}", stable_hash(k))).collect();
        let want: Vec<String> = vectors.iter().map(|(_, h)| format!("{h:#x}")).collect();
        assert_eq!(got, want);
    }

    #[test]
    fn packing_pads_with_zeros() {
        let key: Vec<u8> = (1..=16).collect();
        for n in 0..=16 {
            let mut padded = [0u8; 16];
            padded[..n].copy_from_slice(&key[..n]);
            assert_eq!(pack(&key[..n]), words(&padded), "{n}");
        }
    }

    #[test]
    fn every_byte_of_a_long_key_changes_the_hash() {
        let key = vec![7u8; 45];
        for i in 0..key.len() {
            let mut other = key.clone();
            other[i] ^= 1;
            assert_ne!(stable_hash(&key), stable_hash(&other), "byte {i}");
        }
        assert_ne!(stable_hash(&key), stable_hash(&key[1..]));
    }

    #[test]
    fn partitions_are_ranges_of_the_hash() {
        for partitions in [1u32, 2, 3, 7, 1000] {
            for i in 0..partitions {
                let start = range_start(i as usize, partitions as usize);
                assert_eq!(partition_of(start << 8, partitions), i);
                if i > 0 {
                    assert_eq!(partition_of((start - 1) << 8, partitions), i - 1);
                }
            }
        }
    }

    #[test]
    fn hashes_are_mapped_into_the_range_of_their_part() {
        for parts in [1u32, 2, 3, 7, 1000] {
            let placing = Placing::new(parts);
            for part in 0..parts {
                for hash in [0, 1, u64::MAX / 3, u64::MAX - 1, u64::MAX] {
                    assert_eq!(partition_of(placing.within(part, hash), parts), part, "{hash:#x} of {parts}");
                }
            }
            assert_eq!(partition_of(placing.within(parts + 5, 7), parts), parts - 1);
            assert!(placing.within(0, 1 << 40) < placing.within(0, u64::MAX));
        }
    }
}
