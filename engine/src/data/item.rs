//! Keys taken out of the tables to be reduced, and the sort that puts them in order.
//!
//! An item holds 16 bytes of its key, which usually decide the order. Where the 16 bytes of long keys are equal, their
//! next 16 bytes replace them, and so on. Most long keys are therefore read from the arena only once.

use std::hint::select_unpredictable;

use super::arena::KeyPtr;
use super::prefetch::{LINE, Untouched, touch};
use super::table::{INLINE, Key, LONG};

/// Rounds of 16 bytes before plain comparison takes over. Bounds the recursion for long common prefixes.
const ROUNDS: usize = 6;
const _: () = assert!((ROUNDS + 1) * INLINE < 255, "the length in an item tells whether its key has ended");
/// Maximum number of items that are sorted by insertion.
const FEW: usize = 20;

/// A key from a table, with the data that the reducer needs from its slot.
pub(crate) struct Item<K> {
    /// Sixteen bytes of the key, big-endian, padded with zeros. Initially the key's first 16 bytes; sorting replaces
    /// them by later bytes in long keys.
    words: [u64; 2],
    /// For an inline key, its length + 1. For a long key, from the low bits up: `LONG`, its address in 48 bits,
    /// and from [`fill_in`] on its length, or 255 if it is longer.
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
    /// Takes only the first eight bytes of a long key, which are in the table. [`fill_in`] reads more from the arena.
    #[inline(always)]
    pub(crate) fn new(key: &Key, kept: K) -> Self {
        let words = [first_bytes(key), if key.is_long() { 0 } else { key.words[1].swap_bytes() }];
        let tag = if key.is_long() { key.words[0] << 8 | LONG } else { key.tag & 0xff };
        Self { words, tag, kept }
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
    fn address(&self) -> u64 {
        self.tag << 8 >> 16
    }

    #[inline(always)]
    fn number(&self) -> u128 {
        u128::from(self.words[0]) << 64 | u128::from(self.words[1])
    }

    /// # Safety
    /// It must be a long key, and its arena alive for `'a`.
    #[inline(always)]
    unsafe fn long<'a>(&self) -> &'a [u8] {
        // SAFETY: passed on to the caller.
        unsafe { KeyPtr(self.address()).key() }
    }

    /// The key's bytes. Those of an inline key are copied to `inline`.
    ///
    /// # Safety
    /// The arena of a long key must be alive for `'a`.
    #[inline(always)]
    pub(crate) unsafe fn bytes<'a>(&self, inline: &'a mut [u8; INLINE]) -> &'a [u8] {
        if self.is_long() {
            // SAFETY: passed on to the caller.
            return unsafe { self.long() };
        }
        *inline = self.number().to_be_bytes();
        &inline[..self.len_inline()]
    }

    fn len_inline(&self) -> usize {
        ((self.tag & 0xff) as usize).saturating_sub(1).min(INLINE)
    }

    /// The key's length, or 255 if it is longer.
    #[inline(always)]
    fn len(&self) -> usize {
        if self.is_long() { (self.tag >> 56) as usize } else { self.len_inline() }
    }

    /// Whether two items of one sorted slice have the same key.
    ///
    /// # Safety
    /// The arenas of long keys must be alive.
    #[inline(always)]
    pub(crate) unsafe fn same(&self, other: &Self) -> bool {
        // SAFETY: passed on to the caller.
        self.words == other.words && unsafe { self.same_rest(other) }
    }

    /// # Safety
    /// As above.
    #[inline(never)]
    unsafe fn same_rest(&self, other: &Self) -> bool {
        if self.is_long() && other.is_long() {
            // SAFETY: passed on to the caller.
            unsafe { self.long() == other.long() }
        } else {
            self.tag & 0xff == other.tag & 0xff
        }
    }
}

/// Touches the long keys among `items`: at most the first two cache lines of each.
///
/// # Safety
/// The arenas of long keys must be alive.
#[inline]
pub(crate) unsafe fn touch_keys<K: Copy>(items: &[Item<K>]) {
    for item in items {
        // Without a branch: an item with an inline key stands in for the key.
        let key = std::ptr::with_exposed_provenance::<u8>(item.address() as usize);
        let start = select_unpredictable(item.is_long(), key, std::ptr::from_ref(&item.words).cast());
        let last = select_unpredictable(item.is_long(), ((item.tag >> 56) as usize).clamp(INLINE, LINE), 0);
        // SAFETY: a long key follows its length in the arena, and has at least as many bytes as the tag says.
        unsafe {
            touch(&*start);
            touch(&*start.add(last));
        }
    }
}

/// The first eight bytes of a key, as a number with the same sort order.
#[inline(always)]
pub(crate) fn first_bytes(key: &Key) -> u64 {
    key.words[usize::from(key.is_long())].swap_bytes()
}

/// Prepares items for sorting: reads the first 16 bytes of long keys from the arena.
///
/// # Safety
/// The arenas of long keys must be alive.
pub(crate) unsafe fn fill_in<K: Copy>(items: &mut [Item<K>]) {
    // SAFETY: passed on to the caller.
    unsafe { take_words(items, 0) }
}

/// Loads 16 bytes of each long key from byte `done` on. Each must have more than `done` bytes.
///
/// # Safety
/// As above.
unsafe fn take_words<K: Copy>(items: &mut [Item<K>], done: usize) {
    let mut untouched = Untouched::default();
    for i in 0..items.len() {
        if let Some(next) = untouched.at(items, i) {
            // SAFETY: passed on to the caller.
            unsafe { touch_keys(next) };
        }
        let item = &mut items[i];
        if item.is_long() {
            // SAFETY: passed on to the caller.
            let key = unsafe { item.long() };
            let number = number_at(key, done);
            item.tag |= (key.len().min(255) as u64) << 56;
            item.words = [(number >> 64) as u64, number as u64];
        }
    }
}

/// Sixteen bytes of a long key from byte `done` on, padded with zeros, as a number with the same sort order.
#[inline(always)]
fn number_at(key: &[u8], done: usize) -> u128 {
    if let Some(bytes) = key.get(done..).and_then(<[u8]>::first_chunk) {
        return u128::from_be_bytes(*bytes);
    }
    let last = key.last_chunk().map_or(0, |last| u128::from_be_bytes(*last));
    last.checked_shl(8 * (INLINE + done).saturating_sub(key.len()) as u32).unwrap_or(0)
}

/// Sorts items by key, and items with equal keys by `place`. Call [`fill_in`] first.
///
/// # Safety
/// The arenas of long keys must be alive.
pub(crate) unsafe fn sort<K: Copy>(items: &mut [Item<K>], place: &dyn Fn(&K) -> usize) {
    // SAFETY: passed on to the caller.
    unsafe { sort_from(items, place, 0) }
}

/// Sorts items whose keys are equal in all bytes before the 16 bytes that each item holds.
///
/// # Safety
/// As above.
unsafe fn sort_from<K: Copy>(items: &mut [Item<K>], place: &dyn Fn(&K) -> usize, round: usize) {
    if items.len() <= FEW {
        if !insert(items) {
            return;
        }
    } else {
        items.sort_unstable_by_key(Item::number);
    }
    let mut rest = items;
    while let Some(first) = rest.first() {
        let words = first.words;
        let n = rest.iter().position(|i| i.words != words).unwrap_or(rest.len());
        let (ties, others) = rest.split_at_mut(n);
        if n > 1 {
            // SAFETY: passed on to the caller.
            unsafe { resolve(ties, place, round + 1) };
        }
        rest = others;
    }
}

/// Sorts a few items by their words. Returns whether any two have equal words.
#[inline]
fn insert<K: Copy>(items: &mut [Item<K>]) -> bool {
    let mut ties = false;
    for i in 1..items.len() {
        let item = items[i];
        let number = item.number();
        let mut at = i;
        while at > 0 {
            let before = items[at - 1].number();
            if before <= number {
                ties |= before == number;
                break;
            }
            items[at] = items[at - 1];
            at -= 1;
        }
        items[at] = item;
    }
    ties
}

/// Sorts items whose keys are the same in the first `round * 16` bytes, when padded with zeros.
///
/// # Safety
/// As above.
unsafe fn resolve<K: Copy>(ties: &mut [Item<K>], place: &dyn Fn(&K) -> usize, round: usize) {
    let done = round * INLINE;
    // Keys that end within the compared bytes differ only in length: shorter ones are prefixes of longer ones.
    let mut ended = 0;
    for i in 0..ties.len() {
        if ties[i].len() <= done {
            ties.swap(ended, i);
            ended += 1;
        }
    }
    ties[..ended].sort_unstable_by_key(|i| (i.len(), place(&i.kept)));
    let longer = &mut ties[ended..];
    if longer.len() < 2 {
        return;
    }
    // SAFETY: passed on to the caller; an inline key has no more than `INLINE` bytes, so these are long.
    unsafe {
        if round > ROUNDS {
            longer.sort_unstable_by(|a, b| {
                a.long()[done..].cmp(&b.long()[done..]).then_with(|| place(&a.kept).cmp(&place(&b.kept)))
            });
        } else {
            take_words(longer, done);
            sort_from(longer, place, round);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::arena::Arena;
    use super::super::hash::{Seed, hash_short, pack};
    use super::super::table::first_word;
    use super::*;
    use proptest::prelude::*;

    fn key_of(bytes: &[u8], arena: &mut Arena) -> Key {
        if bytes.len() <= INLINE {
            let words = pack(bytes);
            return Key::short(words, bytes.len(), hash_short(words, Seed::STABLE));
        }
        Key { words: [arena.put_key(bytes).0, first_word(bytes)], tag: LONG }
    }

    /// Compares with a standard sort. Places count down, so that items with equal keys must be reversed.
    fn check(keys: &[Vec<u8>]) {
        let mut arena = Arena::default();
        let item = |(i, bytes): (usize, &Vec<u8>)| Item::new(&key_of(bytes, &mut arena), i);
        let mut items: Vec<Item<usize>> = keys.iter().enumerate().map(item).collect();
        let mut want: Vec<(&[u8], usize)> = keys.iter().enumerate().map(|(i, k)| (&k[..], keys.len() - i)).collect();
        want.sort();
        let mut inline = [0; INLINE];
        // SAFETY: the arena is alive.
        unsafe {
            fill_in(&mut items);
            sort(&mut items, &|i| keys.len() - i);
            let got: Vec<_> = items.iter().map(|i| (i.bytes(&mut inline).to_vec(), keys.len() - i.kept)).collect();
            assert!(got.iter().map(|(k, p)| (&k[..], *p)).eq(want.iter().copied()), "{got:?}");
            for (items, keys) in items.windows(2).zip(got.windows(2)) {
                assert_eq!(items[0].same(&items[1]), keys[0].0 == keys[1].0, "{keys:?}");
            }
        }
    }

    proptest! {
        #[test]
        fn matches_a_standard_sort(
            keys in prop::collection::vec((0usize..200, prop::collection::vec(prop_oneof![Just(0), Just(1), Just(0xff)], 0..6)), 0..200)
        ) {
            // Long common prefixes of zeros, where padding and lengths matter.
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
    fn equal_keys_of_a_mebibyte_are_sorted() {
        check(&[vec![7; 1 << 20], vec![7; (1 << 20) - 1], vec![7; 1 << 20]]);
    }
}
