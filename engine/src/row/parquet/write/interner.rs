//! The dictionary of a column chunk: numbers its distinct values in the order of their first occurrence.

use crate::mem::hash::{INLINE, Seed, hash_long, hash_short, pack};
use crate::mem::prefixed;

const FREE: u32 = u32::MAX;
const MIN_SLOTS: usize = 64;
/// A table of up to this many slots is kept an eighth full, which avoids most collisions. A larger one is half full.
const SPARSE_SLOTS: usize = 8 << 10;
/// The second word of a text that is too long for two words. The first is its hash.
const LONG: u64 = u64::MAX;
/// Bytes of the length that precedes a text in Parquet's plain encoding.
pub(super) const LENGTH_BYTES: usize = 4;

/// Stands for a value: its bits, or a short text with its length in the last byte.
type Words = [u64; 2];

pub(super) struct Interner {
    /// The values in Parquet's plain encoding, and where each ends.
    plain: Vec<u8>,
    ends: Vec<usize>,
    words: Vec<Words>,
    /// A hash table of indices, with linear probing.
    slots: Vec<u32>,
    seed: Seed,
}

/// Appends a text in Parquet's plain encoding.
#[inline(always)]
pub(super) fn write_text(text: &[u8], out: &mut Vec<u8>) {
    out.extend_from_slice(&(text.len() as u32).to_le_bytes());
    prefixed::append(text, out);
}

impl Interner {
    pub(super) fn new() -> Self {
        let slots = vec![FREE; MIN_SLOTS];
        Self { plain: Vec::new(), ends: Vec::new(), words: Vec::new(), slots, seed: Seed::random() }
    }

    pub(super) fn len(&self) -> usize {
        self.words.len()
    }

    /// All values in Parquet's plain encoding.
    pub(super) fn plain(&self) -> &[u8] {
        &self.plain
    }

    /// One value in Parquet's plain encoding.
    pub(super) fn get(&self, index: u32) -> &[u8] {
        let index = index as usize;
        let start = if index == 0 { 0 } else { self.ends[index - 1] };
        &self.plain[start..self.ends[index]]
    }

    /// The index of a number whose plain encoding is the lowest `width` bytes of `bits`.
    #[inline(always)]
    pub(super) fn number(&mut self, bits: u64, width: usize) -> u32 {
        let words = [bits, 0];
        self.find(words, |_| true).unwrap_or_else(|slot| {
            self.plain.extend_from_slice(&bits.to_le_bytes()[..width]);
            self.insert(words, slot)
        })
    }

    /// The index of a text.
    #[inline(always)]
    pub(super) fn text(&mut self, text: &[u8]) -> u32 {
        let is_short = text.len() < INLINE;
        let words = if is_short {
            let [low, high] = pack(text);
            [low, high | (text.len() as u64) << 56]
        } else {
            [hash_long(text, self.seed), LONG]
        };

        let is_same = |index| is_short || self.get(index)[LENGTH_BYTES..] == *text;
        self.find(words, is_same).unwrap_or_else(|slot| {
            write_text(text, &mut self.plain);
            self.insert(words, slot)
        })
    }

    /// The index of a value, or else the free slot in which it belongs.
    #[inline(always)]
    fn find(&self, words: Words, is_same: impl Fn(u32) -> bool) -> Result<u32, usize> {
        let mask = self.slots.len() - 1;
        let mut slot = hash_short(words, self.seed) as usize & mask;
        loop {
            let index = self.slots[slot];
            match self.words.get(index as usize) {
                Some(known) if *known == words && is_same(index) => return Ok(index),
                Some(_) => slot = (slot + 1) & mask,
                None => return Err(slot),
            }
        }
    }

    /// Registers the value that was just appended to `plain`.
    #[inline(never)]
    fn insert(&mut self, words: Words, slot: usize) -> u32 {
        let index = self.len() as u32;
        self.slots[slot] = index;
        self.words.push(words);
        self.ends.push(self.plain.len());

        let slots_per_value = if self.slots.len() < SPARSE_SLOTS { 8 } else { 2 };
        if self.len() * slots_per_value > self.slots.len() {
            self.grow();
        }
        index
    }

    fn grow(&mut self) {
        self.slots = vec![FREE; 4 * self.slots.len()];
        for index in 0..self.len() {
            if let Err(slot) = self.find(self.words[index], |_| false) {
                self.slots[slot] = index as u32;
            }
        }
    }
}
