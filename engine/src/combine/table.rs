//! The hash table that combines values by key. It uses open addressing and huge pages. Each span of input has its own
//! table, which one thread fills.
//!
//! An entry holds a key, a tag and a slot. The tag has 56 bits of the key's hash, and the key's length. The slot is the
//! key's accumulator or list of values. Keys of at most 16 bytes are inline; longer keys are in the arena or in pinned
//! input. A key's *home* is the entry where its probe starts. The top bits of the hash select the home, so entries are
//! roughly in hash order and each partition is a contiguous range of the table. The fast path for probing is in `emit`.

use crate::mem::arena::{Arena, KeyPtr};
use crate::mem::hash::{INLINE, Seed, hash_long, hash_short};
use crate::mem::huge_pages::Pages;
use crate::mem::prefetch::{AHEAD, prefetch};
use crate::value::Stable;
use std::mem::MaybeUninit;

/// Low byte of the tag of a key that is not inline.
pub(crate) const LONG: u64 = 0xff;
/// Extra entries after the last home, so that a probe never wraps around.
const SLACK: usize = 1024;
/// A probe longer than this means that keys were crafted to collide, so the table is reseeded. For comparison, the
/// longest expected probe in a full table with 2^26 keys is about 190 entries.
const HOSTILE_PROBE: usize = 512;
const MIN_HOMES: usize = 1 << 12;
/// Tables with at least this many homes get a higher load factor.
const HUGE_HOMES: usize = 1 << 24;

/// A key as the table stores it.
#[derive(Clone, Copy, PartialEq, Eq)]
#[repr(C)]
pub(crate) struct Key {
    /// For an inline key, its bytes, little-endian and padded with zeros. For a long key, its [`KeyPtr`] and its first
    /// eight bytes.
    pub(crate) words: [u64; 2],
    /// The top 56 bits of the hash. The low byte is the length + 1 for an inline key, or [`LONG`]. The tag of an empty
    /// entry is 0.
    pub(crate) tag: u64,
}

#[repr(C)]
pub(crate) struct Entry<S> {
    pub(crate) key: Key,
    pub(crate) slot: MaybeUninit<S>,
}

impl<S> Entry<S> {
    #[inline(always)]
    pub(crate) fn is_empty(&self) -> bool {
        self.key.tag == 0
    }
}

impl Key {
    #[inline(always)]
    pub(crate) fn short(words: [u64; 2], len: usize, hash: u64) -> Self {
        Self { words, tag: (hash & !0xff) | (len as u64 + 1) }
    }

    #[inline(always)]
    pub(crate) fn is_long(&self) -> bool {
        self.tag & 0xff == LONG
    }

    /// Meaningful only for a long key.
    #[inline(always)]
    pub(crate) fn pointer(&self) -> KeyPtr {
        KeyPtr(self.words[0])
    }

    /// The 56 bits of the hash.
    #[inline(always)]
    pub(crate) fn hash(&self) -> u64 {
        self.tag >> 8
    }

    /// # Safety
    /// The bytes of a long key must be alive for `'a`.
    #[inline(always)]
    pub(crate) unsafe fn long<'a>(&self) -> &'a [u8] {
        // SAFETY: guaranteed by the caller.
        unsafe { self.pointer().key() }
    }

    /// The key's bytes. An inline key is copied into the buffer `inline`.
    ///
    /// # Safety
    /// The bytes of a long key must be alive for `'a`.
    #[inline(always)]
    pub(crate) unsafe fn bytes<'a>(&self, inline: &'a mut [u8; INLINE]) -> &'a [u8] {
        if self.is_long() {
            // SAFETY: guaranteed by the caller.
            return unsafe { self.long() };
        }
        inline[..8].copy_from_slice(&self.words[0].to_le_bytes());
        inline[8..].copy_from_slice(&self.words[1].to_le_bytes());
        let len_plus_one = (self.tag & 0xff) as usize;
        let len = len_plus_one.saturating_sub(1).min(INLINE);
        &inline[..len]
    }
}

/// Stores the values of each key, as one accumulator or as a list.
pub(crate) trait Slots {
    type Value: Copy;
    type Slot: Copy;

    fn first(&mut self, value: Self::Value) -> Self::Slot;
    fn add(&mut self, slot: &mut Self::Slot, value: Self::Value);
    /// Bytes of memory held outside the table.
    fn bytes(&self) -> usize;
    /// Drops all values, after the table was spilled.
    fn clear(&mut self);
    /// The values of a slot, in the order in which they were added.
    fn values<'s>(&'s self, slot: &'s Self::Slot) -> impl Iterator<Item = Self::Value> + 's;
    /// Prefetches the memory where the slot's next value will be stored. The slot's bytes are zero if its entry is
    /// empty.
    fn prefetch_end(&self, _: &MaybeUninit<Self::Slot>) {}
    /// Loads the first values of a slot into the cache, because they will be read soon.
    fn touch(&self, _: &Self::Slot) {}
    /// Whether the storage for values may lack room for another batch.
    fn is_full(&self) -> bool {
        false
    }
}

pub(crate) struct Table<S> {
    entries: Pages<Entry<S>>,
    /// Number of entries that can be a key's home, a power of two. Excludes the slack.
    homes: usize,
    slack: usize,
    shift: u32,
    pub(crate) used: usize,
    pub(crate) keys: Arena,
    pub(crate) seed: Seed,
}

// SAFETY: the entries are plain data (`Slots::Slot` is `Copy`). They only point into memory that is owned together with
// the table.
unsafe impl<S: Copy> Send for Table<S> {}
// SAFETY: as above; shared access only reads.
unsafe impl<S: Copy> Sync for Table<S> {}

impl<S: Copy> Table<S> {
    pub(crate) fn new() -> Self {
        Self::with(MIN_HOMES, SLACK, Seed::STABLE)
    }

    fn with(homes: usize, slack: usize, seed: Seed) -> Self {
        let homes = homes.max(MIN_HOMES).next_power_of_two();
        let mut entries = Pages::zeroed(homes + slack);
        entries.touch();
        let shift = u64::BITS - homes.trailing_zeros();
        Self { entries, homes, slack, shift, used: 0, keys: Arena::default(), seed }
    }

    /// Bytes of memory of a table with `homes` homes, without long keys.
    pub(crate) fn bytes_at(homes: usize) -> usize {
        (homes + SLACK) * size_of::<Entry<S>>()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.entries.bytes() + self.keys.bytes()
    }

    pub(crate) fn homes(&self) -> usize {
        self.homes
    }

    /// Whether the table has switched to a random seed, after it detected keys crafted to collide.
    pub(crate) fn is_reseeded(&self) -> bool {
        self.seed != Seed::STABLE
    }

    /// Whether `n` more keys fit within the maximum load factor. That is 1/2, or 5/8 for a huge table, where saving
    /// memory matters more than short probes.
    #[inline(always)]
    pub(crate) fn has_room(&self, n: usize) -> bool {
        let eighths = if self.homes < HUGE_HOMES { 4 } else { 5 };
        self.used + n <= self.homes / 8 * eighths
    }

    /// Removes all keys.
    pub(crate) fn clear(&mut self) {
        self.entries.clear();
        self.used = 0;
        self.keys = Arena::default();
    }

    /// Removes all entries, but keeps the arena with the bytes of their long keys. Resizes the table to `homes` homes.
    pub(crate) fn empty(&mut self, homes: usize) {
        if homes != self.homes {
            let keys = std::mem::take(&mut self.keys);
            *self = Self { keys, ..Self::with(homes, self.slack, self.seed) };
            return;
        }
        // SAFETY: zeroed memory is an empty entry.
        unsafe { self.entries.as_ptr().write_bytes(0, self.entries.len()) };
        self.used = 0;
    }

    #[inline(always)]
    pub(crate) fn home(&self, tag: u64) -> *mut Entry<S> {
        // SAFETY: the top bits of the tag are below `homes`.
        unsafe { self.entries.as_ptr().add((tag >> self.shift) as usize) }
    }

    /// Returns an address to prefetch before a long key is compared. If an entry at or just after the key's home has
    /// the same tag, this is the address of that entry's key. Otherwise it is the address of the home.
    #[inline(always)]
    pub(crate) fn likely_equal(&self, tag: u64) -> usize {
        // SAFETY: the slack follows the last home, and zeroed memory is an empty entry.
        let near = unsafe { &*self.home(tag).cast::<[Entry<S>; 3]>() };
        let mut address = near.as_ptr().addr();
        for entry in near {
            let key_address = entry.key.pointer().start().addr();
            address = std::hint::select_unpredictable(entry.key.tag == tag, key_address, address);
        }
        address
    }

    #[inline(always)]
    pub(crate) fn shift(&self) -> u32 {
        self.shift
    }

    pub(crate) fn start(&self) -> *mut Entry<S> {
        self.entries.as_ptr()
    }

    /// All entries in use, in the order of their hashes' top bits.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Entry<S>> {
        self.all().iter().filter(|e| !e.is_empty())
    }

    /// A sample of the keys: looks at every `step`th entry, and skips the empty ones.
    pub(crate) fn sample(&self, step: usize) -> impl Iterator<Item = &Entry<S>> {
        self.all().iter().step_by(step).filter(|e| !e.is_empty())
    }

    fn all(&self) -> &[Entry<S>] {
        // SAFETY: zeroed memory is an empty entry.
        unsafe { self.entries.assume_init_ref() }
    }

    /// Calls `visit` with the entries whose 56-bit hash is in `hashes`, roughly in that order. Only for tables with
    /// the stable seed.
    #[inline]
    pub(crate) fn each_in<'t>(&'t self, hashes: std::ops::Range<u64>, visit: impl FnMut(&'t Entry<S>)) {
        let first_tag = hashes.start << 8;
        let last_tag = (hashes.end << 8).wrapping_sub(1);
        let first_home = (first_tag >> self.shift) as usize;
        let last_home = (last_tag >> self.shift) as usize;

        // Collisions may have pushed keys of the range past its last home, so scan on to the first empty entry.
        let beyond = &self.all()[last_home + 1..];
        let displaced = beyond.iter().take_while(|entry| !entry.is_empty()).count();
        let end = last_home + 1 + displaced;

        // `&` instead of `&&` avoids an unpredictable branch.
        let is_in_range = |entry: &Entry<S>| !entry.is_empty() & hashes.contains(&entry.key.hash());
        each_where(&self.all()[first_home..end], is_in_range, visit);
    }

    /// Moves all entries to a table of at least `homes` homes.
    #[cold]
    #[inline(never)]
    pub(crate) fn grow(&mut self, homes: usize) {
        self.rebuild(homes, self.slack, self.seed);
    }

    /// Rebuilds the table with a secret random seed, as a defence against keys chosen to collide.
    #[cold]
    #[inline(never)]
    fn reseed(&mut self) {
        self.rebuild(self.homes, self.slack, Seed::random());
    }

    fn rebuild(&mut self, homes: usize, slack: usize, seed: Seed) {
        let mut table = Self::with(homes, slack, seed);
        let mut has_overflowed = false;
        each_where(
            self.all(),
            |entry| !entry.is_empty(),
            |entry| {
                let key = if seed == self.seed { entry.key } else { rehashed(&entry.key, seed) };
                let mut target = table.home(key.tag);
                let end = table.last();

                // SAFETY: `target` never passes `last`, which is within the new table.
                unsafe {
                    while !(*target).is_empty() && target < end {
                        target = target.add(1);
                    }
                    has_overflowed |= target == end;
                    std::ptr::copy_nonoverlapping(entry, target, 1);
                    (*target).key = key;
                }
            },
        );
        if has_overflowed {
            // The keys cluster at the end of the table and overflow the slack, so retry with a larger slack.
            return self.rebuild(homes, slack * 4, seed);
        }

        table.used = self.used;
        table.keys = std::mem::take(&mut self.keys);
        let old_entries = std::mem::replace(self, table).entries;

        // If long keys use much memory, their arena will soon have to grow too. Give it the old table's memory.
        if self.keys.bytes() > old_entries.bytes() / 2 {
            self.keys.take_over(old_entries.into_bytes());
        }
    }

    /// The last entry. It stays empty and ends every probe.
    #[inline(always)]
    pub(crate) fn last(&self) -> *mut Entry<S> {
        // SAFETY: the table has `homes + slack` entries.
        unsafe { self.entries.as_ptr().add(self.homes + self.slack - 1) }
    }

    /// Rehashes a key if the table was reseeded after the key was hashed.
    fn with_current_seed(&self, key: &Key, long: &[u8]) -> Key {
        if !self.is_reseeded() {
            return *key;
        }
        if key.is_long() {
            return Key { words: key.words, tag: hash_long(long, self.seed) | LONG };
        }
        rehashed(key, self.seed)
    }

    /// Adds a value to a key. For a long key, `long` holds its bytes, and this function sets `key.words[0]` to their
    /// final address. The bytes are copied unless they lie in `stable`, which must outlive the table.
    ///
    /// This is the slow path. It also handles probes that reach the end of the slack, and keys crafted to collide.
    /// `key_seed` is the seed that the key was hashed with.
    #[inline]
    pub(crate) fn add<M: Slots<Slot = S>>(
        &mut self,
        key: Key,
        key_seed: Seed,
        long: &[u8],
        stable: Stable,
        value: M::Value,
        slots: &mut M,
    ) {
        let key = if key_seed == self.seed { key } else { self.with_current_seed(&key, long) };
        let mut cursor = self.home(key.tag);
        let end = self.last();
        let mut steps = 0;

        loop {
            // SAFETY: `cursor` is at most `last`.
            let entry = unsafe { &mut *cursor };
            if entry.is_empty() && cursor != end {
                entry.key = key;
                if key.is_long() {
                    let pointer = match KeyPtr::in_place(long) {
                        Some(pointer) if stable.holds(long) => pointer,
                        _ => self.keys.put_key(long),
                    };
                    entry.key.words[0] = pointer.0;
                }

                entry.slot.write(slots.first(value));
                self.used += 1;
                if steps > HOSTILE_PROBE && !self.is_reseeded() {
                    self.reseed();
                }
                return;
            }

            // SAFETY: long keys of the table are in its own arena, or in input that outlives it.
            if entry.key.tag == key.tag && unsafe { same(entry, &key, long) } {
                // SAFETY: an entry in use has a slot.
                slots.add(unsafe { entry.slot.assume_init_mut() }, value);
                return;
            }

            if cursor == end {
                self.rebuild(self.homes, self.slack * 4, self.seed);
                return self.add(key, self.seed, long, stable, value, slots);
            }

            // SAFETY: `cursor` is below `last`, so the next entry exists.
            cursor = unsafe { cursor.add(1) };
            steps += 1;
        }
    }
}

/// Calls `visit` with the wanted entries. Builds a bit mask for 64 entries at a time, because a branch per entry would
/// be unpredictable.
#[inline(always)]
fn each_where<'t, S>(entries: &'t [Entry<S>], wanted: impl Fn(&Entry<S>) -> bool, mut visit: impl FnMut(&'t Entry<S>)) {
    for block in entries.chunks(u64::BITS as usize) {
        let mut marks = 0u64;
        for entry in block.iter().rev() {
            prefetch(std::ptr::from_ref(entry).addr() + 2 * AHEAD);
            marks = (marks << 1) | u64::from(wanted(entry));
        }
        while marks != 0 {
            let lowest = marks.trailing_zeros() as usize;
            visit(&block[lowest]);
            // Clears the lowest mark.
            marks &= marks - 1;
        }
    }
}

/// # Safety
/// The arena of `entry` must be alive.
#[inline(always)]
pub(crate) unsafe fn same<S>(entry: &Entry<S>, key: &Key, long: &[u8]) -> bool {
    if key.is_long() {
        // SAFETY: guaranteed by the caller. The tags are equal, so the entry's key is long too.
        entry.key.words[1] == key.words[1] && unsafe { entry.key.long() } == long
    } else {
        entry.key.words == key.words
    }
}

fn rehashed(key: &Key, seed: Seed) -> Key {
    let hash = if key.is_long() {
        // SAFETY: keys are rehashed only while their arena is alive.
        hash_long(unsafe { key.long() }, seed)
    } else {
        hash_short(key.words, seed)
    };
    Key { words: key.words, tag: (hash & !0xff) | (key.tag & 0xff) }
}

/// First eight bytes of a long key, little-endian.
#[inline(always)]
pub(crate) fn first_word(key: &[u8]) -> u64 {
    key.first_chunk().map_or(0, |c| u64::from_le_bytes(*c))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mem::hash::{hash_range, pack, partition_of};
    use std::collections::BTreeMap;

    struct Sum;
    impl Slots for Sum {
        type Value = u64;
        type Slot = u64;
        fn first(&mut self, value: u64) -> u64 {
            value
        }
        fn add(&mut self, slot: &mut u64, value: u64) {
            *slot += value;
        }
        fn bytes(&self) -> usize {
            0
        }
        fn clear(&mut self) {}
        fn values<'s>(&'s self, slot: &'s u64) -> impl Iterator<Item = u64> + 's {
            std::iter::once(*slot)
        }
    }

    fn key_of(bytes: &[u8], seed: Seed) -> Key {
        if bytes.len() <= INLINE {
            let words = pack(bytes);
            Key::short(words, bytes.len(), hash_short(words, seed))
        } else {
            Key { words: [0, first_word(bytes)], tag: hash_long(bytes, seed) | LONG }
        }
    }

    fn fill(table: &mut Table<u64>, keys: &[Vec<u8>]) -> BTreeMap<Vec<u8>, u64> {
        let mut want = BTreeMap::new();
        for (i, bytes) in keys.iter().enumerate() {
            if !table.has_room(1) {
                table.grow(table.homes() * 2);
            }
            table.add(key_of(bytes, Seed::STABLE), Seed::STABLE, bytes, Stable::NONE, i as u64, &mut Sum);
            *want.entry(bytes.clone()).or_default() += i as u64;
        }
        want
    }

    fn content<'a>(entries: impl Iterator<Item = &'a Entry<u64>>) -> BTreeMap<Vec<u8>, u64> {
        let mut inline = [0; INLINE];
        // SAFETY: the entries are in use, and the arena is alive.
        entries.map(|e| unsafe { (e.key.bytes(&mut inline).to_vec(), e.slot.assume_init()) }).collect()
    }

    #[test]
    fn keys_of_all_lengths_with_nul_bytes_are_distinct() {
        let keys: Vec<Vec<u8>> = (0..40).flat_map(|n| [vec![0; n], vec![b'a'; n], vec![0; n]]).collect();
        let mut table = Table::new();
        let want = fill(&mut table, &keys);
        assert_eq!(content(table.iter()), want);
        assert_eq!(table.used, want.len());
    }

    #[test]
    fn a_rebuild_leaves_the_last_entry_empty() {
        let mut table = Table::new();
        let has_last_home = |key: &Vec<u8>| key_of(key, Seed::STABLE).tag >> table.shift == table.homes as u64 - 1;
        let keys = Vec::from_iter((0_u32..).map(|n| n.to_le_bytes().to_vec()).filter(has_last_home).take(3));
        let want = fill(&mut table, &keys);
        // These keys would fill the last home and both entries of the slack.
        table.rebuild(table.homes, 2, Seed::STABLE);
        assert!(table.all().last().unwrap().is_empty());
        assert_eq!(content(table.iter()), want);
    }

    #[test]
    fn growth_and_ranges_keep_every_key() {
        let keys: Vec<Vec<u8>> =
            (0..20_000u32).map(|i| format!("{:0w$}", i % 7000, w = i as usize % 24).into_bytes()).collect();
        let mut table = Table::new();
        let want = fill(&mut table, &keys);
        assert_eq!(content(table.iter()), want);
        let mut all = BTreeMap::new();
        for p in 0..7 {
            let mut entries = Vec::new();
            table.each_in(hash_range(p, 7), |entry| entries.push(entry));
            let part = content(entries.into_iter());
            for key in part.keys() {
                assert_eq!(partition_of(crate::mem::hash::stable_hash(key), 7), p as u32);
            }
            all.extend(part);
        }
        assert_eq!(all, want);
    }

    #[test]
    fn hostile_keys_are_placed_by_a_random_hash() {
        // An inline key whose first word equals the seed hashes to zero, so all of these keys collide.
        let keys: Vec<Vec<u8>> =
            (0..2000u64).map(|i| [Seed::STABLE.0.to_le_bytes(), (i + (1 << 60)).to_le_bytes()].concat()).collect();
        let mut table = Table::new();
        let want = fill(&mut table, &keys);
        assert!(table.is_reseeded());
        assert_eq!(content(table.iter()), want);
    }
}
