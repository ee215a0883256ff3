//! Sums numbers by key within a task, so that the task emits one pair for each key instead of one for each occurrence.
//! An app that counts holds a [`Sums`] and adds to it in its map.

use crate::Pairs;

/// Bytes of a key that are stored in its slot.
const INLINE: usize = 16;
/// Number of keys that are looked up together.
const LOOKUP_BATCH: usize = 128;

/// A table entry. `head` holds a whole short key, padded with zeros, or the prefix of a long key.
#[derive(Clone, Copy, Default)]
#[repr(align(32))]
struct Slot {
    head: [u64; 2],
    /// The key's sum; 0 if the slot is empty.
    sum: u64,
    len: u32,
    /// Offset of a long key in `Sums::long_keys`.
    offset: u32,
}

#[derive(Clone, Copy, Default)]
struct Lookup {
    head: [u64; 2],
    len: u32,
    /// The slot at which probing starts.
    home: u32,
    n: u64,
}

/// Sums of numbers by key. Call [`Sums::flush`] at the end of the map: sums that are still held then are lost.
///
/// The table uses open addressing, with 32 bytes per slot, and is at most half full. Short keys are looked up in
/// batches, so that their cache misses overlap.
pub struct Sums {
    slots: Vec<Slot>,
    shift: u32,
    used: usize,
    /// The concatenated bytes of all long keys.
    long_keys: Vec<u8>,
    pending: [Lookup; LOOKUP_BATCH],
    pending_len: usize,
}

/// Masks for the first `n` of 16 bytes, for each `n`.
const MASKS: [[u64; 2]; INLINE + 1] = {
    let mut masks = [[u64::MAX; 2]; INLINE + 1];
    let mut n = 0;
    while n < INLINE {
        masks[n] = if n < 8 { [(1 << (8 * n)) - 1, 0] } else { [u64::MAX, (1 << (8 * (n - 8))) - 1] };
        n += 1;
    }
    masks
};

fn read_u64(bytes: &[u8]) -> u64 {
    bytes.first_chunk().map_or(0, |chunk| u64::from_le_bytes(*chunk))
}

impl Sums {
    /// Creates a table for about `keys` keys, using 64 to 128 bytes per key. When the table is full, it
    /// emits all sums and is cleared.
    pub fn new(keys: usize) -> Self {
        let slots = (2 * keys).clamp(1 << 10, 1 << 26).next_power_of_two();
        let shift = u64::BITS - slots.trailing_zeros();
        let slots = vec![Slot::default(); slots];
        let long_keys = Vec::new();
        Self { slots, shift, used: 0, long_keys, pending: [Lookup::default(); LOOKUP_BATCH], pending_len: 0 }
    }

    /// Adds `n`, which is at least 1, to the sum of the key `bytes[start..end]`. Fastest if `bytes` has at least 16
    /// bytes from `start` on.
    pub fn add(&mut self, bytes: &[u8], (start, end): (usize, usize), n: u64, out: &mut Pairs) {
        let key = &bytes[start..end];
        let mask = MASKS[key.len().min(INLINE)];
        let head = match bytes.get(start..start + INLINE) {
            Some(bytes) => [read_u64(bytes) & mask[0], read_u64(&bytes[8..]) & mask[1]],
            None => {
                let mut padded = [0; INLINE];
                let head_len = key.len().min(INLINE);
                padded[..head_len].copy_from_slice(&key[..head_len]);
                [read_u64(&padded), read_u64(&padded[8..])]
            }
        };

        let hash = head[0].wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ head[1].wrapping_mul(0xc2b2_ae3d_27d4_eb4f);
        let hash = (hash ^ (hash >> 32)).wrapping_mul(0x9fb2_1c65_1e98_df25);
        let len = key.len() as u32;
        let home = (hash >> self.shift) as u32;
        if key.len() > INLINE {
            return self.find(&Lookup { head, len, home, n }, key, out);
        }

        self.pending[self.pending_len] = Lookup { head, len, home, n };
        self.pending_len = (self.pending_len + 1) % LOOKUP_BATCH;
        if self.pending_len == 0 {
            self.find_all(LOOKUP_BATCH, out);
        }
    }

    /// Looks up the first `n` pending keys.
    fn find_all(&mut self, n: usize, out: &mut Pairs) {
        let pending = self.pending;
        let slots = &self.slots[..];
        // Entries after the first `n` are left over from an earlier group, and loading them is harmless.
        let sums = pending.iter().map(|lookup| slots[lookup.home as usize & (slots.len() - 1)].sum);
        // The total is unused; computing it prefetches all the slots into the cache.
        std::hint::black_box(sums.fold(0, u64::wrapping_add));
        for lookup in &pending[..n] {
            self.find(lookup, &[], out);
        }
    }

    /// Adds to a key's sum, inserting the key if it is new. `key` holds a long key's bytes, and is
    /// empty for short keys.
    fn find(&mut self, lookup: &Lookup, key: &[u8], out: &mut Pairs) {
        let mask = self.slots.len() - 1;
        let mut index = lookup.home as usize & mask;
        loop {
            let slot = &mut self.slots[index];
            if slot.sum == 0 {
                break;
            }

            let has_same_head = slot.head == lookup.head && slot.len == lookup.len;
            let is_same_key =
                has_same_head && (key.is_empty() || self.long_keys[slot.offset as usize..].starts_with(key));
            if is_same_key {
                slot.sum = slot.sum.saturating_add(lookup.n);
                return;
            }
            index = (index + 1) & mask;
        }

        let slots_are_full = self.used >= self.slots.len() / 2;
        if slots_are_full || self.long_keys.len() > size_of_val(self.slots.as_slice()) {
            self.emit_slots(out);
            index = lookup.home as usize & mask;
        }

        let Lookup { head, len, n, .. } = *lookup;
        self.slots[index] = Slot { head, sum: n.max(1), len, offset: self.long_keys.len() as u32 };
        self.long_keys.extend_from_slice(key);
        self.used += 1;
    }

    /// Emits all keys with their sums (64 bits, little-endian), and empties the table.
    pub fn flush(&mut self, out: &mut Pairs) {
        let pending_len = std::mem::take(&mut self.pending_len);
        self.find_all(pending_len, out);
        self.emit_slots(out);
    }

    fn emit_slots(&mut self, out: &mut Pairs) {
        let mut short = [0; INLINE];
        for slot in self.slots.iter_mut().filter(|slot| slot.sum > 0) {
            let len = slot.len as usize;
            let key = if len > INLINE {
                &self.long_keys[slot.offset as usize..][..len]
            } else {
                short[..8].copy_from_slice(&slot.head[0].to_le_bytes());
                short[8..].copy_from_slice(&slot.head[1].to_le_bytes());
                &short[..len]
            };

            out.push(key, &slot.sum.to_le_bytes());
            slot.sum = 0;
        }

        self.long_keys.clear();
        self.used = 0;
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn sums_equal_those_of_a_map() {
        let text: String = (0..40_000u64).map(|n| format!("{:0w$} ", n * n % 3000, w = n as usize % 40)).collect();
        for room in [1, 600, 100_000] {
            let (mut sums, mut out, mut want) = (Sums::new(room), Pairs::default(), BTreeMap::new());
            let mut start = 0;
            for key in text.split_inclusive(' ') {
                let end = start + key.len() - 1;
                sums.add(text.as_bytes(), (start, end), key.len() as u64, &mut out);
                *want.entry(key.as_bytes()[..key.len() - 1].to_vec()).or_insert(0) += key.len() as u64;
                start += key.len();
            }
            sums.flush(&mut out);
            let mut got: BTreeMap<Vec<u8>, u64> = BTreeMap::new();
            let mut bytes = &out.0[..];
            while let Some(((key, value), rest)) = crate::pairs::first(bytes) {
                *got.entry(key.to_vec()).or_insert(0) += u64::from_le_bytes(value.try_into().unwrap());
                bytes = rest;
            }
            assert_eq!(got, want, "a table for {room} keys");
        }
    }
}
