//! Numbers the distinct keys of rows, in order of their first occurrence.

use super::{Order, unordered};
use crate::mem::hash::{Seed, seeded_hash};
use crate::mem::prefetch::prefetch;
use crate::mem::prefixed;
use crate::row::Value;

const MIN_SLOTS: usize = 1 << 10;
/// The number of keys by which the fetching of slots runs ahead.
const AHEAD: usize = 16;

/// Byte strings, one after the other.
#[derive(Default)]
pub(super) struct Strings {
    /// The finished strings, and then the beginning of the next one.
    pub(super) bytes: Vec<u8>,
    ends: Vec<usize>,
}

impl Strings {
    /// Finishes the string whose bytes were appended.
    #[inline(always)]
    pub(super) fn end(&mut self) {
        self.ends.push(self.bytes.len());
    }

    #[inline(always)]
    pub(super) fn get(&self, n: usize) -> &[u8] {
        let start = if n == 0 { 0 } else { self.ends[n - 1] };
        &self.bytes[start..self.ends[n]]
    }

    pub(super) fn len(&self) -> usize {
        self.ends.len()
    }

    pub(super) fn size(&self) -> usize {
        self.bytes.len() + size_of_val(&self.ends[..])
    }

    pub(super) fn clear(&mut self) {
        self.bytes.clear();
        self.ends.clear();
    }
}

#[derive(Clone, Copy, Default)]
struct Slot {
    hash: u32,
    /// The number of the key plus one, or zero in a free slot.
    entry: u32,
}

/// A set of keys. A key is the bytes of its cells in their [`Order`].
pub struct Keys {
    order: Order,
    seed: Seed,
    known: Strings,
    /// A hash table with linear probing, which is at most half full.
    slots: Vec<Slot>,
    /// The keys of the current rows, with their hashes.
    current: Strings,
    hashes: Vec<u32>,
}

impl Keys {
    pub fn new(order: Order) -> Self {
        let slots = vec![Slot::default(); MIN_SLOTS];
        let current = Strings::default();
        Self { order, seed: Seed::random(), known: Strings::default(), slots, current, hashes: Vec::new() }
    }

    /// The number of keys.
    pub(super) fn len(&self) -> usize {
        self.known.len()
    }

    pub(super) fn get(&self, number: usize) -> &[u8] {
        self.known.get(number)
    }

    /// Appends the bytes of one cell of a key.
    pub(super) fn encode(&self, cell: &Value<'_>, out: &mut Vec<u8>) -> Result<(), String> {
        (self.order)(cell, out).ok_or_else(|| unordered(cell))
    }

    /// Estimated bytes of memory.
    pub fn bytes(&self) -> usize {
        self.known.size() + size_of_val(&self.slots[..])
    }

    pub fn clear(&mut self) {
        self.known.clear();
        self.slots.clear();
        self.slots.resize(MIN_SLOTS, Slot::default());
    }

    /// Adds the keys of `rows` rows with these columns. Returns the number of each row's key, and the rows whose key is
    /// new.
    ///
    /// # Errors
    /// Fails if a cell has no order.
    pub fn add(&mut self, columns: &[&[Value<'_>]], rows: usize) -> Result<(Vec<u32>, Vec<u32>), String> {
        self.current.clear();
        for row in 0..rows {
            for column in columns {
                let cell = &column[row];
                (self.order)(cell, &mut self.current.bytes).ok_or_else(|| unordered(cell))?;
            }
            self.current.end();
        }

        self.hashes.clear();
        self.hashes.extend((0..rows).map(|row| seeded_hash(self.current.get(row), self.seed) as u32));
        self.reserve(rows);

        let mut numbers = Vec::with_capacity(rows);
        let mut new_rows = Vec::new();
        for row in 0..rows {
            if let Some(hash) = self.hashes.get(row + AHEAD) {
                let slot = &self.slots[*hash as usize & (self.slots.len() - 1)];
                prefetch(std::ptr::from_ref(slot).addr());
            }

            let known_before = self.len();
            let number = self.find_or_insert(row);
            if number as usize == known_before {
                new_rows.push(row as u32);
            }
            numbers.push(number);
        }
        Ok((numbers, new_rows))
    }

    #[inline(always)]
    fn find_or_insert(&mut self, row: usize) -> u32 {
        let key = self.current.get(row);
        let hash = self.hashes[row];
        let mask = self.slots.len() - 1;

        let mut index = hash as usize & mask;
        loop {
            let slot = self.slots[index];
            let Some(number) = slot.entry.checked_sub(1) else { break };
            if slot.hash == hash && self.known.get(number as usize) == key {
                return number;
            }
            index = (index + 1) & mask;
        }

        let number = self.known.len() as u32;
        self.slots[index] = Slot { hash, entry: number + 1 };
        prefixed::append(key, &mut self.known.bytes);
        self.known.end();
        number
    }

    /// Makes room for this many new keys.
    fn reserve(&mut self, more: usize) {
        let slot_count = (2 * (self.len() + more)).next_power_of_two();
        if slot_count <= self.slots.len() {
            return;
        }

        let old_slots = std::mem::replace(&mut self.slots, vec![Slot::default(); slot_count]);
        let mask = slot_count - 1;
        for slot in old_slots.into_iter().filter(|slot| slot.entry != 0) {
            let mut index = slot.hash as usize & mask;
            while self.slots[index].entry != 0 {
                index = (index + 1) & mask;
            }
            self.slots[index] = slot;
        }
    }
}
