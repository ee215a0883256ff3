//! Numbers the distinct keys of rows, in order of their first occurrence.
//!
//! Keys are compared by their *identity*: bytes that are equal for equal cells, and quick to build for the common types.
//! An identity of up to 16 bytes is kept in two words.

use super::strings::Strings;
use super::{AHEAD, Order, put_ordered};
use crate::mem::hash::{INLINE, Seed, hash_long, hash_short, pack};
use crate::mem::huge_pages::reserve_for_random_access;
use crate::mem::prefetch::prefetch;
use crate::mem::prefixed;
use crate::row::{Column, Value};

/// A slot holds the number of its key plus one in these bits, and some bits of its hash in the others.
const NUMBER_MASK: u32 = (1 << 24) - 1;
const FREE: u32 = 0;
const MIN_SLOTS: usize = 1 << 10;
/// Up to this many keys stay in the processor's cache, and need no prefetching.
const CACHED_KEYS: usize = 1 << 13;

/// The first byte of a cell's identity. A smaller byte is the length of a text.
mod tag {
    pub(super) const LONG_TEXT: u8 = 0x80;
    pub(super) const NULL: u8 = 0x81;
    /// The bytes of the cell's order follow, with their length.
    pub(super) const OTHER: u8 = 0x82;
    /// Begins the words of a key whose identity is too long for them.
    pub(super) const LONG_KEY: u8 = 0x83;
    /// To each of these, the number of the following bytes is added.
    pub(super) const INT: u8 = 0x90;
    pub(super) const DATE: u8 = 0xa0;
    pub(super) const DATE_TIME: u8 = 0xb0;
    pub(super) const INSTANT: u8 = 0xc0;
}

/// A short identity, padded with zeros. For a long one: [`tag::LONG_KEY`] with its index among the long ones, and its
/// hash.
type Words = [u64; 2];

/// A set of fewer than 16 million keys.
pub struct Keys {
    order: Order,
    seed: Seed,
    /// The words of each key, and the long identities.
    known: Vec<Words>,
    long: Strings,
    /// A hash table with linear probing, which is at most half full.
    slots: Vec<u32>,
    /// The identities of the current rows, and their words and hashes.
    current: Strings,
    hashed: Vec<(Words, u64)>,
}

#[inline(always)]
fn is_long(words: Words) -> bool {
    words[0] as u8 == tag::LONG_KEY
}

#[inline(always)]
fn hash_of(words: Words, seed: Seed) -> u64 {
    if is_long(words) { words[1] } else { hash_short(words, seed) }
}

/// The bits of a hash that a slot holds.
#[inline(always)]
fn hash_bits(hash: u64) -> u32 {
    (hash >> 32) as u32 & !NUMBER_MASK
}

/// The words of a first byte that is followed by at most 15 others.
#[inline(always)]
fn after_byte(first: u8, [low, high]: Words) -> Words {
    [low << 8 | u64::from(first), high << 8 | low >> 56]
}

/// The number of bytes that a number needs.
#[inline(always)]
fn byte_count(n: i64) -> u8 {
    8 - n.leading_zeros() as u8 / 8
}

#[inline(always)]
fn words_of_number(tag: u8, n: i64) -> Words {
    after_byte(tag + byte_count(n), [n as u64, 0])
}

#[inline(always)]
fn put_number(tag: u8, n: i64, out: &mut Vec<u8>) {
    let end = out.len() + 1 + usize::from(byte_count(n));
    out.extend_from_slice(words_of_number(tag, n).map(u64::to_le_bytes).as_flattened());
    out.truncate(end);
}

/// The words of the most common keys of one cell, without the detour through their bytes.
#[inline(always)]
fn direct_words(cell: &Value<'_>) -> Option<Words> {
    match cell {
        Value::Int(n) => Some(words_of_number(tag::INT, i64::try_from(*n).ok()?)),
        Value::Text(text) if text.len() < INLINE => Some(after_byte(text.len() as u8, pack(text))),
        Value::Null => Some([tag::NULL.into(), 0]),
        _ => None,
    }
}

/// Appends the identity of a cell.
#[inline(always)]
fn put_identity(cell: &Value<'_>, order: Order, out: &mut Vec<u8>) -> Result<(), String> {
    match cell {
        Value::Int(n) if let Ok(n) = i64::try_from(*n) => put_number(tag::INT, n, out),
        Value::Text(text) if text.len() < usize::from(tag::LONG_TEXT) => {
            out.push(text.len() as u8);
            prefixed::append(text, out);
        }
        _ => return put_other_identity(cell, order, out),
    }
    Ok(())
}

fn put_other_identity(cell: &Value<'_>, order: Order, out: &mut Vec<u8>) -> Result<(), String> {
    match cell {
        Value::Null => out.push(tag::NULL),
        Value::Text(text) => {
            out.push(tag::LONG_TEXT);
            prefixed::put(text, out);
        }
        Value::Date(days) => put_number(tag::DATE, (*days).into(), out),
        Value::DateTime(nanos) if let Ok(n) = i64::try_from(*nanos) => put_number(tag::DATE_TIME, n, out),
        Value::Instant(nanos) | Value::Zoned(nanos, _) if let Ok(n) = i64::try_from(*nanos) => {
            put_number(tag::INSTANT, n, out)
        }
        _ if let Some(n) = equal_integer(cell) => put_number(tag::INT, n, out),
        _ => {
            out.push(tag::OTHER);
            let mut result = Ok(());
            prefixed::put_with(out, |out| result = put_ordered(cell, order, out));
            return result;
        }
    }
    Ok(())
}

/// The integer of 64 bits that a cell of another type equals.
pub(super) fn equal_integer(cell: &Value<'_>) -> Option<i64> {
    match cell {
        Value::Bool(flag) => Some((*flag).into()),
        Value::Float(x) if (*x as i128) as f64 == *x => i64::try_from(*x as i128).ok(),
        Value::Decimal(digits) => {
            let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
            if fraction.bytes().all(|digit| digit == b'0') { whole.parse().ok() } else { None }
        }
        _ => None,
    }
}

impl Keys {
    pub fn new(order: Order) -> Self {
        Self {
            order,
            seed: Seed::random(),
            known: Vec::new(),
            long: Strings::default(),
            slots: vec![FREE; MIN_SLOTS],
            current: Strings::default(),
            hashed: Vec::new(),
        }
    }

    /// The number of keys.
    pub(super) fn len(&self) -> usize {
        self.known.len()
    }

    /// Estimated bytes of memory.
    pub fn bytes(&self) -> usize {
        size_of_val(&self.known[..]) + self.long.size() + size_of_val(&self.slots[..])
    }

    /// Forgets the keys. It keeps enough slots for as many again, because growing would move each of them.
    pub fn clear(&mut self) {
        self.slots.truncate((2 * self.len()).next_power_of_two().max(MIN_SLOTS));
        self.slots.fill(FREE);
        self.known.clear();
        self.long.clear();
    }

    /// Adds the keys of `rows` rows with these columns. Returns the number of each row's key, and the rows whose key is
    /// new.
    ///
    /// # Errors
    /// Fails if a cell has no order, or if there are too many keys.
    pub fn add(&mut self, columns: &[&Column<'_>], rows: usize) -> Result<(Vec<u32>, Vec<u32>), String> {
        if self.len() + rows >= NUMBER_MASK as usize {
            return Err("a table of groups is full".into());
        }
        if !self.hash_directly(columns, rows) {
            self.hash(columns, rows)?;
        }
        self.reserve(rows);

        let is_cached = self.len() < CACHED_KEYS;
        let mut numbers = vec![0; rows];
        let mut new_rows = Vec::new();
        for (row, number) in numbers.iter_mut().enumerate() {
            if !is_cached {
                self.prefetch_after(row);
            }
            *number = self.find(row).unwrap_or_else(|free_slot| {
                new_rows.push(row as u32);
                self.insert(row, free_slot)
            });
        }
        Ok((numbers, new_rows))
    }

    /// Fills `hashed`, if all keys have [`direct_words`]. Returns whether they have.
    fn hash_directly(&mut self, columns: &[&Column<'_>], rows: usize) -> bool {
        let [column] = columns else { return false };
        let seed = self.seed;
        self.hashed.resize(rows, Default::default());
        let hashed = column.zip(
            self.hashed.iter_mut(),
            #[inline(always)]
            |cell, entry| {
                let words = direct_words(cell).ok_or(())?;
                *entry = (words, hash_short(words, seed));
                Ok::<_, ()>(())
            },
        );
        hashed.is_ok()
    }

    /// Fills `current` and `hashed`.
    fn hash(&mut self, columns: &[&Column<'_>], rows: usize) -> Result<(), String> {
        let Self { order, seed, current, hashed, .. } = self;
        current.clear();
        for row in 0..rows {
            for column in columns {
                column.with_cell(
                    row,
                    #[inline(always)]
                    |cell| put_identity(cell, *order, &mut current.bytes),
                )?;
            }
            current.end();
        }

        hashed.clear();
        hashed.extend((0..rows).map(|row| {
            let identity = current.get(row);
            let words = if identity.len() <= INLINE {
                pack(identity)
            } else {
                [tag::LONG_KEY.into(), hash_long(identity, *seed)]
            };
            (words, hash_of(words, *seed))
        }));
        Ok(())
    }

    /// Fetches the slot of a later row, and the key of a row whose slot was fetched before.
    #[inline(always)]
    fn prefetch_after(&self, row: usize) {
        let slot_of = |row: usize| {
            let (_, hash) = self.hashed.get(row)?;
            self.slots.get(*hash as usize & (self.slots.len() - 1))
        };
        if let Some(slot) = slot_of(row + 2 * AHEAD) {
            prefetch(std::ptr::from_ref(slot).addr());
        }
        if let Some(slot) = slot_of(row + AHEAD) {
            let number = (slot & NUMBER_MASK).saturating_sub(1);
            prefetch(self.known.as_ptr().wrapping_add(number as usize).addr());
        }
    }

    /// The number of a current row's key, or else the index of the free slot in which it belongs.
    #[inline(always)]
    fn find(&self, row: usize) -> Result<u32, usize> {
        let (words, hash) = self.hashed[row];
        let is_same = |known: Words| {
            if is_long(words) {
                is_long(known) && known[1] == hash && self.long.get((known[0] >> 8) as usize) == self.current.get(row)
            } else {
                known == words
            }
        };

        let mask = self.slots.len() - 1;
        let mut index = hash as usize & mask;
        while self.slots[index] != FREE {
            let slot = self.slots[index];
            let number = (slot & NUMBER_MASK) - 1;
            if slot & !NUMBER_MASK == hash_bits(hash) && is_same(self.known[number as usize]) {
                return Ok(number);
            }
            index = (index + 1) & mask;
        }
        Err(index)
    }

    fn insert(&mut self, row: usize, free_slot: usize) -> u32 {
        let (mut words, hash) = self.hashed[row];
        if is_long(words) {
            words[0] |= (self.long.len() as u64) << 8;
            self.long.bytes.extend_from_slice(self.current.get(row));
            self.long.end();
        }

        let number = self.len() as u32;
        self.known.push(words);
        self.slots[free_slot] = hash_bits(hash) | (number + 1);
        number
    }

    /// Makes room for this many new keys.
    fn reserve(&mut self, more: usize) {
        let key_count = self.len() + more;
        reserve_for_random_access(&mut self.known, key_count);
        let slot_count = (2 * key_count).next_power_of_two();
        if slot_count <= self.slots.len() {
            return;
        }

        self.slots.clear();
        reserve_for_random_access(&mut self.slots, slot_count);
        self.slots.resize(slot_count, FREE);
        let mask = slot_count - 1;
        for (number, words) in (0..).zip(&self.known) {
            let hash = hash_of(*words, self.seed);
            let mut index = hash as usize & mask;
            while self.slots[index] != FREE {
                index = (index + 1) & mask;
            }
            self.slots[index] = hash_bits(hash) | (number + 1);
        }
    }
}
