//! A table whose keys are numbers close to each other, and index an array of values: a perfect hash join. A lookup takes
//! one load, and those of a loop overlap.

use memmap2::MmapMut;

use crate::chain::dataset;
use crate::data::prefixed;

/// Pairs with distinct keys of one length, up to eight bytes, and values of one length.
pub(super) struct Dense {
    /// The keys in the order of the dataset.
    keys: Vec<u8>,
    key_len: usize,
    /// The lowest key, as a big-endian number.
    first: u64,
    /// A bit for each number from `first` on: whether it is a key.
    present: Vec<u64>,
    /// The value of each such number.
    values: MmapMut,
    value_len: usize,
}

#[inline(always)]
fn number(key: &[u8]) -> u64 {
    match *key {
        [a, b, c, d] => u32::from_be_bytes([a, b, c, d]).into(),
        _ => key.iter().fold(0, |number, byte| number << 8 | u64::from(*byte)),
    }
}

impl Dense {
    /// Reads the parts of a dataset with this many pairs, within `most` bytes of memory. `None` if its pairs are not of this kind, or damaged.
    pub(super) fn read(parts: &[&[u8]], pairs: usize, is_valid: fn(&[u8]) -> bool, most: u64) -> Option<Self> {
        let (mut keys, mut ordered, mut lengths) =
            (Vec::with_capacity(8 * pairs), Vec::with_capacity(parts.iter().map(|part| part.len()).sum()), None);
        let (mut first, mut last) = (u64::MAX, 0);
        for part in parts {
            dataset::read(part, |pair| {
                let (key, value) = (pair.key, pair.value());
                let is_like_first = *lengths.get_or_insert((key.len(), value.len())) == (key.len(), value.len());
                (first, last) = (first.min(number(key)), last.max(number(key)));
                prefixed::append(key, &mut keys);
                prefixed::append(value, &mut ordered);
                (is_like_first && (1..=8).contains(&key.len()) && last - first < most && is_valid(value)).then_some(())
            })?;
        }
        let ((key_len, value_len), range) = (lengths?, usize::try_from(last - first + 1).ok()?);
        let bytes = range.checked_mul(value_len)?;
        if bytes.saturating_add(range / 8 + keys.len() + ordered.len()) as u64 > most {
            return None;
        }
        let (mut present, mut values) = (vec![0; range.div_ceil(64)], MmapMut::map_anon(bytes).ok()?);
        // If the kernel ignores the advice, only speed suffers.
        #[cfg(target_os = "linux")]
        let _ = values.advise(memmap2::Advice::HugePage);
        for (n, key) in keys.chunks_exact(key_len).enumerate() {
            let at = (number(key) - first) as usize;
            if present[at / 64] >> (at % 64) & 1 == 1 {
                return None;
            }
            present[at / 64] |= 1 << (at % 64);
            values[at * value_len..][..value_len].copy_from_slice(&ordered[n * value_len..][..value_len]);
        }
        Some(Self { keys, key_len, first, present, values, value_len })
    }

    /// The encoded value of a key.
    #[inline(always)]
    pub(super) fn get(&self, key: &[u8]) -> Option<&[u8]> {
        let at = usize::try_from(number(key).wrapping_sub(self.first)).ok().filter(|_| key.len() == self.key_len)?;
        let is_present = self.present.get(at / 64)? >> (at % 64) & 1 == 1;
        is_present.then(|| &self.values[at * self.value_len..][..self.value_len])
    }

    pub(super) fn len(&self) -> usize {
        self.keys.len() / self.key_len
    }

    /// The key and the encoded value of pair number `n`.
    pub(super) fn pair(&self, n: usize) -> Option<(&[u8], &[u8])> {
        let key = self.keys.chunks_exact(self.key_len).nth(n)?;
        Some((key, self.get(key)?))
    }
}
