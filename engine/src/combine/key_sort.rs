//! Sorts the keys of the hash tables before they are reduced. Each key is copied out of its table as an `Item`.
//!
//! An item holds 16 bytes of its key, which usually decide the order. If long keys tie on these bytes, their items load
//! the next 16 bytes and are compared again. Long keys are scattered all over memory, so items are processed in small
//! windows. The keys of the next window are prefetched while the current window is sorted and reduced.

use std::hint::select_unpredictable;
use std::ops::Range;

use super::table::{Entry, Key, LONG};
use crate::mem::arena::KeyPtr;
use crate::mem::hash::INLINE;
use crate::mem::prefetch::{LINE, TOUCHED, prefetch, touch_bytes};
use crate::sort::compact;

/// Maximum number of rounds that compare 16 bytes each. After that, the rest of the keys is compared directly. This
/// bounds the recursion depth for long common prefixes.
const MAX_ROUNDS: usize = 6;
const _: () =
    assert!((MAX_ROUNDS + 1) * INLINE < KeyPtr::VERY_LONG, "an item's length tells whether its key has ended");
/// Maximum number of items that are sorted by insertion.
const MAX_INSERTION_SORT: usize = 20;
/// Target number of items in a window. A window is extended to the end of its last run.
const WINDOW: usize = 32;
/// Maximum number of items whose keys fit in the cache, and whose pages fit in the TLB, while they are sorted. Smaller
/// in tests, so that small inputs also exercise the code for large runs.
const CACHED: usize = if cfg!(test) { 30 } else { 1024 };

/// A key from a table, with the data that the reducer needs from its slot.
pub(crate) struct Item<K> {
    /// Sixteen bytes of the key, big-endian, padded with zeros. Initially these are the key's first 16 bytes. For a
    /// long key, sorting replaces them with later bytes.
    words: [u64; 2],
    /// For an inline key, its length + 1. For a long key, `LONG` in the low byte and its [`KeyPtr`] in the higher bits.
    tag: u64,
    pub(crate) kept: K,
}

impl<K: Copy> Clone for Item<K> {
    fn clone(&self) -> Self {
        *self
    }
}
impl<K: Copy> Copy for Item<K> {}

impl<K: Copy> Item<K> {
    /// For a long key, this copies only the first eight bytes, because the table entry holds no more.
    #[inline(always)]
    fn new(key: &Key, kept: K) -> Self {
        let first_word = first_bytes(key);
        let second_word = if key.is_long() { 0 } else { key.words[1].swap_bytes() };
        let KeyPtr(pointer) = key.pointer();
        let tag = if key.is_long() { (pointer << 8) | LONG } else { key.tag & 0xff };
        Self { words: [first_word, second_word], tag, kept }
    }

    /// The key and slot of a table entry, which must be in use.
    #[inline(always)]
    pub(crate) fn of(entry: &Entry<K>) -> Self {
        assert!(!entry.is_empty(), "tables show only entries in use");
        // SAFETY: an entry in use has a slot.
        Self::new(&entry.key, unsafe { entry.slot.assume_init() })
    }

    /// The same key with `kept` replaced.
    #[inline(always)]
    pub(crate) fn with<L>(&self, kept: L) -> Item<L> {
        Item { words: self.words, tag: self.tag, kept }
    }

    /// The key's first eight bytes. Valid only until items are sorted.
    #[inline(always)]
    pub(crate) fn first_bytes(&self) -> u64 {
        self.words[0]
    }

    #[inline(always)]
    fn is_long(&self) -> bool {
        self.tag & 0xff == LONG
    }

    #[inline(always)]
    fn pointer(&self) -> KeyPtr {
        KeyPtr(self.tag >> 8)
    }

    /// The address of a long key's bytes. To avoid a branch, an inline key is treated as a key of length 0 at the
    /// item's own address.
    #[inline(always)]
    fn key_start(&self) -> *const u8 {
        select_unpredictable(self.is_long(), self.pointer().start(), self.words.as_ptr().cast())
    }

    #[inline(always)]
    fn number(&self) -> u128 {
        u128::from(self.words[0]) << 64 | u128::from(self.words[1])
    }

    /// # Safety
    /// The key must be long, and its bytes must be alive for `'a`.
    #[inline(always)]
    unsafe fn long<'a>(&self) -> &'a [u8] {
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
        *inline = self.number().to_be_bytes();
        &inline[..self.len_inline()]
    }

    fn len_inline(&self) -> usize {
        let len_plus_one = (self.tag & 0xff) as usize;
        len_plus_one.saturating_sub(1).min(INLINE)
    }

    /// The key's length, capped at [`KeyPtr::VERY_LONG`].
    #[inline(always)]
    fn len(&self) -> usize {
        if self.is_long() { self.pointer().capped_len() } else { self.len_inline() }
    }

    /// Whether two items of one sorted slice have the same key.
    ///
    /// # Safety
    /// The bytes of long keys must be alive.
    #[inline(always)]
    pub(crate) unsafe fn same(&self, other: &Self) -> bool {
        // SAFETY: guaranteed by the caller.
        self.words == other.words && unsafe { self.same_rest(other) }
    }

    /// # Safety
    /// As above.
    #[inline(never)]
    unsafe fn same_rest(&self, other: &Self) -> bool {
        if self.is_long() && other.is_long() {
            // SAFETY: guaranteed by the caller.
            unsafe { self.long() == other.long() }
        } else {
            // The low byte of a tag encodes the length of an inline key.
            self.tag as u8 == other.tag as u8
        }
    }
}

/// For each long key, loads the first and the last byte of the range `bytes` into the cache. Offsets beyond the end of
/// a key are clamped to its last byte.
///
/// # Safety
/// The bytes of long keys must be alive.
#[inline]
unsafe fn touch_keys<K: Copy>(items: &[Item<K>], bytes: Range<usize>) {
    touch_bytes(items.iter().map(|item| {
        let start = item.key_start();
        let last = item.pointer().capped_len().saturating_sub(1);
        // SAFETY: guaranteed by the caller.
        [bytes.start, bytes.end - 1].map(|offset| unsafe { &*start.add(last.min(offset)) })
    }));
}

/// Prefetches the first cache lines of the long keys among `items`.
#[inline]
fn prefetch_keys<K: Copy>(items: &[Item<K>]) {
    for item in items {
        let start = item.key_start().addr();
        let last = item.pointer().capped_len().saturating_sub(1);
        for offset in [0, LINE, 2 * LINE] {
            prefetch(start + last.min(offset));
        }
    }
}

/// The first eight bytes of a key, as a number with the same sort order.
#[inline(always)]
pub(crate) fn first_bytes(key: &Key) -> u64 {
    // A long key has its pointer in word 0, and its first bytes in word 1. Indexing avoids a branch.
    let word = usize::from(key.is_long());
    key.words[word].swap_bytes()
}

/// Loads the 16 bytes at offset `compared` of each long key into its item. Each long key must be longer than
/// `compared`.
///
/// # Safety
/// The bytes of long keys must be alive.
unsafe fn load_words<K: Copy>(items: &mut [Item<K>], compared: usize) {
    for item in items.iter_mut().filter(|item| item.is_long()) {
        // SAFETY: guaranteed by the caller.
        let number = number_at(unsafe { item.long() }, compared);
        item.words = [(number >> 64) as u64, number as u64];
    }
}

/// The 16 bytes at offset `compared` of a long key, padded with zeros, as a number with the same sort order.
#[inline(always)]
fn number_at(key: &[u8], compared: usize) -> u128 {
    if let Some(bytes) = key.get(compared..).and_then(<[u8]>::first_chunk) {
        return u128::from_be_bytes(*bytes);
    }
    let last = key.last_chunk().map_or(0, |last| u128::from_be_bytes(*last));
    let padding_bytes = (INLINE + compared).saturating_sub(key.len()) as u32;
    last.checked_shl(8 * padding_bytes).unwrap_or(0)
}

/// Sorts items by key, and items with equal keys by `place`.
pub(crate) struct Sort<'s, K> {
    pub(crate) place: &'s dyn Fn(&K) -> usize,
    /// Called with all items in order, a window at a time. Equal keys are in the same window.
    pub(crate) visit: &'s mut dyn FnMut(&[Item<K>]),
}

impl<K: Copy> Sort<'_, K> {
    /// Sorts the items within each bucket. The buckets must already be in order, and end at the indices `ends`.
    ///
    /// # Safety
    /// The bytes of long keys must be alive.
    pub(crate) unsafe fn buckets(&mut self, items: &mut [Item<K>], ends: &[usize]) {
        let first_round = 0;
        let mut ends = ends.iter().copied();
        let bucket_end = |items: &[Item<K>], start: usize| ends.find(|end| *end > start).unwrap_or(items.len());
        // SAFETY: guaranteed by the caller.
        unsafe { self.sort_runs(items, first_round, bucket_end) }
    }

    /// Sorts the items within each run. A run is a range of items whose keys share their first `round * 16` bytes, when
    /// padded with zeros. The runs themselves must already be in order. `end_of` returns the end of the run that begins
    /// at an index.
    ///
    /// # Safety
    /// As above.
    unsafe fn sort_runs(
        &mut self,
        items: &mut [Item<K>],
        round: usize,
        mut end_of: impl FnMut(&[Item<K>], usize) -> usize,
    ) {
        let mut position = 0;
        let mut fetched = 0;
        let mut unsorted = Vec::with_capacity(WINDOW);
        while position < items.len() {
            let start = position;
            let mut large_end = None;
            let min_window_end = items.len().min(start + WINDOW);
            while position < min_window_end {
                let end = end_of(items, position);
                let run_len = end - position;
                if run_len > CACHED {
                    large_end = Some(end);
                    break;
                }

                if run_len > 1 {
                    unsorted.push(position..end);
                }
                position = end;
            }

            let ahead = if large_end.is_some() { position } else { items.len().min(position + WINDOW) };
            let unfetched = items.get(start.max(fetched)..ahead).unwrap_or_default();
            prefetch_keys(unfetched);
            fetched = ahead;

            // SAFETY: guaranteed by the caller.
            unsafe {
                if round == 0 {
                    load_words(&mut items[start..position], 0);
                    for run in unsorted.drain(..) {
                        self.sort_by_words(&mut items[run], round);
                    }
                }

                for run in unsorted.drain(..) {
                    self.break_ties(&mut items[run], round);
                }

                (self.visit)(&items[start..position]);
                if let Some(end) = large_end {
                    self.sort_large_run(&mut items[position..end], round);
                    position = end;
                }
            }
        }
    }

    /// Sorts a run whose keys do not fit the cache.
    ///
    /// # Safety
    /// As above.
    unsafe fn sort_large_run(&mut self, run: &mut [Item<K>], round: usize) {
        let (ended, longer) = self.split_ended(run, round);
        (self.visit)(ended);

        // SAFETY: guaranteed by the caller.
        unsafe {
            if round > MAX_ROUNDS {
                self.break_ties(longer, round);
                return (self.visit)(longer);
            }

            for batch in longer.chunks_mut(TOUCHED) {
                touch_keys(batch, round * INLINE..(round + 1) * INLINE);
                load_words(batch, round * INLINE);
            }

            longer.sort_unstable_by_key(Item::number);
            self.sort_runs(longer, round + 1, |items, start| start + count_ties(&items[start..]));
        }
    }

    /// Sorts items by the 16 key bytes that they currently hold. Their keys must be equal in all earlier bytes.
    ///
    /// # Safety
    /// As above.
    unsafe fn sort_by_words(&self, items: &mut [Item<K>], round: usize) {
        if items.len() <= MAX_INSERTION_SORT {
            let has_ties = insertion_sort(items, Item::number);
            if !has_ties {
                return;
            }
        } else {
            items.sort_unstable_by_key(Item::number);
        }

        let mut rest = items;
        while !rest.is_empty() {
            let (ties, others) = rest.split_at_mut(count_ties(rest));
            if ties.len() > 1 {
                // SAFETY: guaranteed by the caller.
                unsafe { self.break_ties(ties, round + 1) };
            }
            rest = others;
        }
    }

    /// Sorts items whose keys are equal in the first `round * 16` bytes, when padded with zeros. `round` is not 0.
    ///
    /// # Safety
    /// As above.
    unsafe fn break_ties(&self, ties: &mut [Item<K>], round: usize) {
        let compared = round * INLINE;
        let (_, longer) = self.split_ended(ties, round);
        if longer.len() < 2 {
            return;
        }

        // SAFETY: guaranteed by the caller; an inline key has no more than `INLINE` bytes, so these are long.
        unsafe {
            if round > MAX_ROUNDS {
                let place = |item: &Item<K>| (self.place)(&item.kept);
                compact::sort_by(longer, |a, b| {
                    let by_key = a.long()[compared..].cmp(&b.long()[compared..]);
                    by_key.then_with(|| place(a).cmp(&place(b)))
                });
            } else {
                load_words(longer, compared);
                self.sort_by_words(longer, round);
            }
        }
    }

    /// Splits tied items into two slices: the keys that end within the bytes compared so far, and the longer keys. The
    /// first slice is sorted by length, which suffices because each of its keys is a prefix of any longer one.
    fn split_ended<'i>(&self, ties: &'i mut [Item<K>], round: usize) -> (&'i mut [Item<K>], &'i mut [Item<K>]) {
        let mut ended = 0;
        for i in 0..ties.len() {
            if ties[i].len() <= round * INLINE {
                ties.swap(ended, i);
                ended += 1;
            }
        }

        let order = |item: &Item<K>| (item.len(), (self.place)(&item.kept));
        if ended <= MAX_INSERTION_SORT {
            insertion_sort(&mut ties[..ended], order);
        } else {
            compact::sort_by(&mut ties[..ended], |a, b| order(a).cmp(&order(b)));
        }
        ties.split_at_mut(ended)
    }
}

/// Number of leading items whose `words` equal those of the first item.
#[inline(always)]
fn count_ties<K: Copy>(items: &[Item<K>]) -> usize {
    items.iter().position(|item| item.words != items[0].words).unwrap_or(items.len())
}

/// Sorts a few items by insertion. Returns whether any two compare equal.
#[inline]
fn insertion_sort<K: Copy, O: Ord>(items: &mut [Item<K>], order: impl Fn(&Item<K>) -> O) -> bool {
    let mut ties = false;
    for i in 1..items.len() {
        let item = items[i];
        let rank = order(&item);
        let mut hole = i;
        while hole > 0 {
            let before = order(&items[hole - 1]);
            if before <= rank {
                ties |= before == rank;
                break;
            }
            items[hole] = items[hole - 1];
            hole -= 1;
        }
        items[hole] = item;
    }
    ties
}

#[cfg(test)]
mod tests {
    use super::super::table::first_word;
    use super::*;
    use crate::mem::arena::Arena;
    use crate::mem::hash::{Seed, hash_short, pack};
    use proptest::prelude::*;

    fn key_of(bytes: &[u8], arena: &mut Arena) -> Key {
        if bytes.len() <= INLINE {
            let words = pack(bytes);
            return Key::short(words, bytes.len(), hash_short(words, Seed::STABLE));
        }
        Key { words: [arena.put_key(bytes).0, first_word(bytes)], tag: LONG }
    }

    /// Checks the result against a standard sort. `place` decreases along the input, so the sort must reverse items
    /// with equal keys.
    fn check(keys: &[Vec<u8>]) {
        let mut arena = Arena::default();
        let item = |(i, bytes): (usize, &Vec<u8>)| Item::new(&key_of(bytes, &mut arena), i);
        let mut items: Vec<Item<usize>> = keys.iter().enumerate().map(item).collect();
        let mut want: Vec<(&[u8], usize)> = keys.iter().enumerate().map(|(i, k)| (&k[..], keys.len() - i)).collect();
        want.sort();
        // Buckets by the first byte; some are empty.
        let bucket = |item: &Item<usize>| item.first_bytes() >> 56;
        items.sort_by_key(bucket);
        let ends: Vec<usize> = (0..256).map(|b| items.partition_point(|item| bucket(item) <= b)).collect();
        let (mut got, mut inline) = (Vec::<(Vec<u8>, usize)>::new(), [0; INLINE]);
        let mut visit = |window: &[Item<usize>]| {
            for (i, item) in window.iter().enumerate() {
                // SAFETY: the arena is alive.
                let (key, is_same) = unsafe { (item.bytes(&mut inline), i > 0 && item.same(&window[i - 1])) };
                assert_eq!(is_same, got.last().is_some_and(|(last, _)| last == key), "{key:?}");
                got.push((key.to_vec(), keys.len() - item.kept));
            }
        };
        // SAFETY: as above.
        unsafe { Sort { place: &|i| keys.len() - i, visit: &mut visit }.buckets(&mut items, &ends) };
        assert!(got.iter().map(|(k, p)| (&k[..], *p)).eq(want.iter().copied()), "{got:?}");
    }

    proptest! {
        #[test]
        fn matches_a_standard_sort(
            keys in prop::collection::vec((0usize..200, prop::collection::vec(prop_oneof![Just(0), Just(1), Just(0xff)], 0..6)), 0..200)
        ) {
            // Use long common prefixes of zeros, which the sort must not confuse with padding.
            let keys: Vec<Vec<u8>> = keys.into_iter().map(|(n, tail)| [vec![0; n], tail].concat()).collect();
            check(&keys);
        }
    }

    #[test]
    fn keys_that_are_prefixes_of_each_other_are_sorted_by_length() {
        let keys: Vec<Vec<u8>> = (0..300).rev().flat_map(|n| [vec![b'a'; n], vec![b'a'; n], vec![0; n]]).collect();
        check(&keys);
    }

    #[test]
    fn a_key_of_many_tables_keeps_their_order() {
        for len in [3, 40, 200] {
            check(&vec![vec![b'k'; len]; 5 * MAX_INSERTION_SORT]);
        }
    }

    #[test]
    fn many_small_buckets_are_sorted() {
        let key = |n: u32| [&n.wrapping_mul(2_654_435_761).to_be_bytes()[..], &[7; 20][..n as usize % 20]].concat();
        check(&(0..1500).map(|n| key(n % 1000)).collect::<Vec<_>>());
    }

    #[test]
    fn equal_keys_of_a_mebibyte_are_sorted() {
        check(&[vec![7; 1 << 20], vec![7; (1 << 20) - 1], vec![7; 1 << 20]]);
    }
}
