//! A hash table for words of at most 16 bytes, with linear probing, on huge pages.
//!
//! Keys are inline in 32-byte entries, so a probe usually touches one cache line. The slot comes from the hash's top
//! bits, so a table is nearly in hash order and a merge walks through it sequentially.

use crate::memory::{Pages, prefetch};
use crate::tokenizer::{Key, hash};

/// Probes do not wrap around: they run into these slots after the last regular one.
pub const SPARE_SLOTS: usize = 4096;

/// # Safety
/// Zero bytes must be a valid value, and that value must be vacant.
pub unsafe trait Value: Copy {
    fn is_vacant(&self) -> bool;
}

// SAFETY: Zero is a valid integer.
unsafe impl Value for u64 {
    fn is_vacant(&self) -> bool {
        *self == 0
    }
}

#[derive(Clone, Copy)]
#[repr(C, align(32))]
pub struct Entry<V> {
    pub key: Key,
    pub value: V,
}

pub struct Table<V> {
    pub entries: Pages<Entry<V>>,
    /// The number of occupied entries.
    pub used: usize,
    /// A power of two, without the spare slots.
    slots: usize,
    shift: u32,
}

impl<V: Value> Table<V> {
    pub fn new(slots: usize, spare_slots: usize) -> Self {
        // SAFETY: Zero bytes are a valid key and a valid `Value`.
        let entries = unsafe { Pages::zeroed(slots + spare_slots) };
        Self { entries, used: 0, slots, shift: 64 - slots.ilog2() }
    }

    #[inline(always)]
    pub fn home_slot(&self, hash: u64) -> usize {
        (hash >> self.shift) as usize
    }

    #[inline(always)]
    pub fn prefetch(&self, hash: u64) {
        prefetch(self.entries.as_ptr().wrapping_add(self.home_slot(hash)));
    }

    /// Calls `update` with the value of `key`, or inserts `initial` if the key is new.
    ///
    /// # Safety
    /// The probe has no bounds check. It relies on a table that is about half empty and on keys that were not crafted
    /// to fill the spare slots.
    #[inline(always)]
    pub unsafe fn upsert(&mut self, key: Key, hash: u64, initial: V, update: impl FnOnce(&mut V)) {
        // SAFETY: The probe meets a vacant entry before the end, as the caller guarantees.
        unsafe {
            let mut entry = self.entries.start().add(self.home_slot(hash));
            while (*entry).key != key {
                if (*entry).value.is_vacant() {
                    ((*entry).key, (*entry).value) = (key, initial);
                    self.used += 1;
                    return;
                }
                entry = entry.add(1);
            }
            update(&mut (*entry).value);
        }
    }

    /// Multiplies the slots by `growth` until `additional` keys would leave half of them vacant.
    #[inline(always)]
    pub fn reserve(&mut self, additional: usize, growth: usize) {
        while self.used + additional > self.slots / 2 {
            self.grow(growth);
        }
    }

    #[cold]
    #[inline(never)]
    fn grow(&mut self, growth: usize) {
        let mut grown = Self::new(self.slots * growth, SPARE_SLOTS);
        for entry in self.entries.iter().filter(|entry| !entry.value.is_vacant()) {
            // SAFETY: The new table is larger than the old one, which was half empty.
            unsafe { grown.upsert(entry.key, hash(entry.key), entry.value, |_| ()) };
        }
        *self = grown;
    }
}
