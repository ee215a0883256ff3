//! A lookup table for keys that are numbers in a dense range (a perfect hash join). The key is used directly as an
//! index into an array of values. A lookup is a single memory load, so the CPU can overlap consecutive lookups.

use std::mem::MaybeUninit;
use std::sync::Mutex;

use crate::chain::dataset::{self, Pair, Slice};
use crate::chain::pairs::IsValid;
use crate::exec::{Exec, in_order};
use crate::mem::huge_pages::Pages;
use crate::sync::lock;

/// A table whose keys are distinct and all have the same length, at most eight bytes. All values have the same length
/// too.
pub(super) struct Dense {
    /// The keys in the order of the dataset.
    keys: Pages<u8>,
    len: usize,
    key_len: usize,
    /// The lowest key, as a big-endian number.
    first: u64,
    /// A bitmap in which bit `i` is set if the key `first + i` exists.
    present: Vec<u64>,
    /// The values. Slot `i` belongs to the key `first + i`.
    values: Pages<u8>,
    value_len: usize,
}

#[inline(always)]
fn number(key: &[u8]) -> u64 {
    match *key {
        [a, b, c, d] => u32::from_be_bytes([a, b, c, d]).into(),
        _ => key.iter().fold(0, |number, byte| number << 8 | u64::from(*byte)),
    }
}

/// The region of the table's key and value arrays that one slice of the dataset is copied into.
struct Region<'r> {
    keys: &'r mut [MaybeUninit<u8>],
    values: &'r mut [MaybeUninit<u8>],
    /// The expected next key; `None` once the keys are not consecutive.
    next: Option<u64>,
    is_full: bool,
}

impl Region<'_> {
    /// Copies the pairs of a slice into this region. Sets `is_full` only if all pairs are valid, have the given key and
    /// value lengths, and fill the region exactly.
    #[inline(always)]
    fn fill(&mut self, slice: &[u8], key_len: usize, value_len: usize, is_valid: IsValid) {
        let mut keys = &mut *self.keys;
        let mut values = &mut *self.values;
        let mut next = self.next;
        let read = dataset::read(
            slice,
            #[inline(always)]
            |pair| {
                let key = pair.key;
                let value = pair.value();
                let has_other_lengths = key.len() != key_len || value.len() != value_len;
                if has_other_lengths || !is_valid(value) {
                    return None;
                }

                keys.split_off_mut(..key_len)?.write_copy_of_slice(key);
                values.split_off_mut(..value_len)?.write_copy_of_slice(value);
                next = match next {
                    Some(expected) if expected == number(key) => expected.checked_add(1),
                    _ => None,
                };
                Some(())
            },
        );
        self.is_full = read.is_some() && keys.is_empty();
        self.next = next;
    }
}

impl Dense {
    /// Reads a dataset into at most `max_bytes` bytes of memory. `None` if the dataset is unsuitable for a dense table
    /// or is damaged.
    pub(super) fn read(slices: &[Slice<'_>], is_valid: IsValid, max_bytes: u64, exec: &dyn Exec) -> Option<Self> {
        let layout = |pair: Pair<'_>| (number(pair.key), pair.key.len(), pair.value().len());
        let (first, key_len, value_len) = slices.iter().find_map(|slice| dataset::first(slice.bytes, layout))?;
        let pairs: usize = slices.iter().map(|slice| slice.pairs).sum();
        let bytes = pairs.checked_mul(key_len + value_len)?;
        if !(1..=8).contains(&key_len) || bytes as u64 > max_bytes {
            return None;
        }

        let mut keys = Pages::zeroed(pairs * key_len);
        let mut values = Pages::zeroed(pairs * value_len);
        let mut keys_left = &mut keys[..];
        let mut values_left = &mut values[..];
        let mut pairs_before = 0;
        let mut regions = Vec::new();

        for slice in slices {
            let keys = keys_left.split_off_mut(..slice.pairs * key_len)?;
            let values = values_left.split_off_mut(..slice.pairs * value_len)?;
            let region = Region { keys, values, next: first.checked_add(pairs_before), is_full: false };
            regions.push(Mutex::new(region));
            pairs_before += slice.pairs as u64;
        }

        in_order(exec, slices.len(), &|i| match (key_len, value_len) {
            // With constant lengths, 32-bit keys and 64-bit values are copied without a call of `memcpy`.
            (4, 8) => lock(&regions[i]).fill(slices[i].bytes, 4, 8, is_valid),
            _ => lock(&regions[i]).fill(slices[i].bytes, key_len, value_len, is_valid),
        });

        if !regions.iter().all(|region| lock(region).is_full) {
            return None;
        }

        let is_consecutive = regions.iter().all(|region| lock(region).next.is_some());
        let full_word = |first_slot: usize| {
            let unused_bits = (first_slot + 64).saturating_sub(pairs);
            u64::MAX >> unused_bits
        };
        let present = (0..pairs).step_by(64).map(full_word).collect();
        let in_order = Self { keys, len: pairs, key_len, first, present, values, value_len };
        if is_consecutive { Some(in_order) } else { in_order.indexed(max_bytes - bytes as u64) }
    }

    /// For keys that are not consecutive: moves each value from its position in the dataset to the slot of its key.
    /// Returns `None` if a key is repeated, or if this needs more than `max_bytes` extra bytes.
    fn indexed(self, max_bytes: u64) -> Option<Self> {
        let numbers = || self.keys().chunks_exact(self.key_len).map(number);
        let (first, last) = numbers().fold((u64::MAX, 0), |(first, last), key| (first.min(key), last.max(key)));
        let slots = (last - first).checked_add(1)?;
        let slots = usize::try_from(slots).ok()?;
        let bytes = slots.checked_mul(self.value_len)?;
        let bitmap_bytes = slots / 8;
        if bytes.saturating_add(bitmap_bytes) as u64 > max_bytes {
            return None;
        }

        let mut present = vec![0; slots.div_ceil(64)];
        let mut values = Pages::zeroed(bytes);

        for (n, key) in numbers().enumerate() {
            let slot = (key - first) as usize;
            let word = &mut present[slot / 64];
            let bit = 1 << (slot % 64);
            let is_repeated = *word & bit != 0;
            if is_repeated {
                return None;
            }
            *word |= bit;

            let region = &mut values[slot * self.value_len..];
            let value = self.value(n)?;
            if value.len() == 8 {
                // A constant length avoids a call to `memcpy`.
                region[..8].write_copy_of_slice(value);
            } else {
                region[..value.len()].write_copy_of_slice(value);
            }
        }
        Some(Self { first, present, values, ..self })
    }

    fn keys(&self) -> &[u8] {
        // SAFETY: `read` wrote this many keys.
        unsafe { self.keys[..self.len * self.key_len].assume_init_ref() }
    }

    /// The value at index `slot`, if present.
    #[inline(always)]
    fn value(&self, slot: usize) -> Option<&[u8]> {
        let word = self.present.get(slot / 64)?;
        let is_present = (word >> (slot % 64)) & 1 == 1;
        if !is_present {
            return None;
        }

        let start = slot * self.value_len;
        // SAFETY: a value was written at each index whose `present` bit is set.
        Some(unsafe { self.values.get_unchecked(start..start + self.value_len).assume_init_ref() })
    }

    /// The encoded value of a key.
    #[inline(always)]
    pub(super) fn get(&self, key: &[u8]) -> Option<&[u8]> {
        let distance = number(key).wrapping_sub(self.first);
        let slot = usize::try_from(distance).ok()?;
        if key.len() != self.key_len {
            return None;
        }
        self.value(slot)
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// The key and the encoded value of pair number `n`.
    pub(super) fn pair(&self, n: usize) -> Option<(&[u8], &[u8])> {
        let key = self.keys().chunks_exact(self.key_len).nth(n)?;
        Some((key, self.get(key)?))
    }
}
