//! A stable sort for entries that store eight bytes of their key (the *prefix*) and point to the rest. Entries are
//! ordered by prefix, starting with a radix sort. The next eight bytes of a key are read only to break ties.

use std::hint::select_unpredictable;

use crate::mem::prefix::prefix_of;

/// An entry that holds eight bytes of its key.
pub(crate) trait Prefixed {
    fn prefix(&self) -> u64;
    fn set_prefix(&mut self, prefix: u64);
}

/// Maximum number of times that ties are broken with the next eight key bytes, before the sort falls back to comparing
/// whole keys. Bounds the recursion for long common prefixes.
const MAX_ROUNDS: usize = 6;
/// Maximum number of entries that are sorted by insertion.
const MAX_INSERTION_SORT: usize = 20;
/// Maximum number of bits in a digit of the radix sort, so that its counts fit the L1 cache.
const DIGIT_BITS: u32 = 11;
/// Up to `2^INDEX_BITS` entries are sorted by two digits. Their indexes are packed into this many bits.
const INDEX_BITS: u32 = 17;

/// Sorts the entries of a range. Its buffers are reused.
pub(crate) struct Sorter<E> {
    unsorted: Vec<E>,
    /// Indexes into `unsorted`. `by_low` is sorted by the low digit, and stores the high digit in the bits above each
    /// index. `by_both` is sorted by both digits.
    by_low: Vec<u32>,
    by_both: Vec<u32>,
    sorted: Vec<E>,
}

impl<E> Default for Sorter<E> {
    fn default() -> Self {
        Self { unsorted: Vec::new(), by_low: Vec::new(), by_both: Vec::new(), sorted: Vec::new() }
    }
}

impl<E: Prefixed + Copy> Sorter<E> {
    /// Sorts the entries of `blocks`, fewer than 2^32, stably by the raw bytes of their keys. The first `from` bytes of
    /// all keys must be equal, and each prefix must hold the eight bytes after them, big-endian, padded with zeros. The
    /// sort overwrites the prefixes: afterwards, two entries have the same prefix if and only if their keys are equal.
    pub(crate) fn sort<K: Fn(&E) -> *const [u8]>(&mut self, blocks: &[&[E]], key: &K, from: usize) -> &mut [E] {
        let first_round = 0;
        let n: usize = blocks.iter().map(|b| b.len()).sum();
        let entries = || blocks.iter().copied().flatten();
        let prefixes = entries().map(Prefixed::prefix);
        let (low, high) = prefixes.fold((u64::MAX, 0), |(low, high), prefix| (low.min(prefix), high.max(prefix)));
        if n <= MAX_INSERTION_SORT || low == high {
            concat(blocks, n, &mut self.sorted);
            sort_from(&mut self.sorted, key, from, first_round);
            return &mut self.sorted;
        }

        // Radix sort by the leading bits in which the prefixes differ. Text uses only a few of the 256 byte values, so
        // separating most entries takes far more than log2(n) bits.
        let bits = (n.ilog2() / 2 + 4).min(DIGIT_BITS);
        let shift = (high - low).leading_zeros();
        let leading_bits = |e: &E, bits: u32| {
            let adjusted = (e.prefix() - low) << shift;
            (adjusted >> (64 - bits)) as u32
        };
        let sorted_bits = if n <= 1 << INDEX_BITS {
            // Move indexes instead of entries, because the indexes fit the cache.
            concat(blocks, n, &mut self.unsorted);
            let digits = || self.unsorted.iter().zip(0..).map(|(e, index)| (leading_bits(e, 2 * bits), index));
            let pack_high_digit = |both_digits: u32, index: u32| ((both_digits >> bits) << INDEX_BITS) | index;
            let low_digits = || digits().map(|(both_digits, index)| (both_digits, pack_high_digit(both_digits, index)));
            distribute(low_digits, bits, &mut self.by_low);

            let unpack = |packed: &u32| (packed >> INDEX_BITS, packed % (1 << INDEX_BITS));
            let high_digits = || self.by_low.iter().map(unpack);
            distribute(high_digits, bits, &mut self.by_both);
            self.sorted.clear();
            self.sorted.extend(self.by_both.iter().map(|index| self.unsorted[*index as usize]));
            2 * bits
        } else {
            let digits = || entries().map(|e| (leading_bits(e, bits), *e));
            distribute(digits, bits, &mut self.sorted);
            bits
        };

        for run in self.sorted.chunk_by_mut(|a, b| leading_bits(a, sorted_bits) == leading_bits(b, sorted_bits)) {
            if run.len() == 1 { mark_equal(run) } else { sort_from(run, key, from, first_round) }
        }
        &mut self.sorted
    }
}

/// Replaces the contents of `out` by the `n` entries of `blocks`.
fn concat<E: Copy>(blocks: &[&[E]], n: usize, out: &mut Vec<E>) {
    out.clear();
    out.reserve(n);
    for block in blocks {
        out.extend_from_slice(block);
    }
}

/// Counting sort: replaces the contents of `out` with the items, sorted stably by the lowest `bits` bits of their
/// numbers. `numbered` is called twice, and must yield the same sequence both times.
#[inline(always)]
fn distribute<T, I: Iterator<Item = (u32, T)>>(numbered: impl Fn() -> I, bits: u32, out: &mut Vec<T>) {
    let mut places = [0_u32; 1 << DIGIT_BITS];
    let mask = (1 << bits.min(DIGIT_BITS)) - 1;
    // Unlike `for`, `for_each` runs a flattened iterator as nested loops.
    numbered().for_each(|(number, _)| places[number as usize & mask] += 1);

    let mut n = 0;
    for place in &mut places[..=mask] {
        let count = *place;
        *place = n;
        n += count;
    }

    out.clear();
    out.reserve(n as usize);
    let room = out.spare_capacity_mut();
    numbered().for_each(|(number, item)| {
        let place = &mut places[number as usize & mask];
        room[*place as usize].write(item);
        *place += 1;
    });

    // SAFETY: every item was written to a different place below `n`, so all `n` are initialised.
    unsafe { out.set_len(n as usize) };
}

/// Marks a run of equal keys: sets their prefixes to the run's address, which no other run has.
#[inline(always)]
fn mark_equal<E: Prefixed>(entries: &mut [E]) {
    let mark = entries.as_ptr().addr() as u64;
    for e in entries {
        e.set_prefix(mark);
    }
}

/// Sorts entries whose prefixes hold the eight key bytes at offset `from`. `round` is the recursion depth: how many
/// earlier prefixes were all equal.
fn sort_from<E: Prefixed + Copy, K: Fn(&E) -> *const [u8]>(entries: &mut [E], key: &K, from: usize, round: usize) {
    if entries.len() <= MAX_INSERTION_SORT {
        insertion_sort(entries);
    } else {
        entries.sort_by_key(Prefixed::prefix);
    }
    for ties in entries.chunk_by_mut(|a, b| a.prefix() == b.prefix()) {
        if ties.len() == 1 { mark_equal(ties) } else { break_ties(ties, key, from + 8, round + 1) }
    }
}

/// Stable insertion sort by prefix. Fast if each entry is close to its final position.
#[inline]
fn insertion_sort<E: Prefixed + Copy>(entries: &mut [E]) {
    let Some(mut greatest) = entries.first().copied() else { return };
    for i in 1..entries.len() {
        // Most entries move by at most one place. Handle that case without a branch.
        let is_less = entries[i].prefix() < greatest.prefix();
        let entry = select_unpredictable(is_less, entries[i], greatest);
        greatest = select_unpredictable(is_less, greatest, entries[i]);
        let mut hole = i - 1;
        while hole > 0 && entries[hole - 1].prefix() > entry.prefix() {
            entries[hole] = entries[hole - 1];
            hole -= 1;
        }
        entries[hole] = entry;
    }
    entries[entries.len() - 1] = greatest;
}

/// Sorts entries whose first `done` key bytes are equal when padded with zeros.
fn break_ties<E: Prefixed + Copy, K: Fn(&E) -> *const [u8]>(ties: &mut [E], key: &K, compared: usize, round: usize) {
    // SAFETY: `key` gives slices that live as long as the entries.
    let key_of = |e: &E| unsafe { &*key(e) };

    // Keys that end within the compared bytes differ only in length: shorter ones are prefixes of longer ones.
    let capped_len = |e: &E| key_of(e).len().min(compared + 1);
    let first_len = capped_len(&ties[0]);
    let mut longer = ties;
    if longer.iter().any(|e| capped_len(e) != first_len) {
        longer.sort_by_key(capped_len);
        let ended_len = longer.partition_point(|e| capped_len(e) <= compared);
        let (ended, rest) = longer.split_at_mut(ended_len);
        for equal in ended.chunk_by_mut(|a, b| capped_len(a) == capped_len(b)) {
            mark_equal(equal);
        }
        longer = rest;
    } else if first_len <= compared {
        return mark_equal(longer);
    }

    if round > MAX_ROUNDS {
        longer.sort_by(|a, b| key_of(a)[compared..].cmp(&key_of(b)[compared..]));
        for equal in longer.chunk_by_mut(|a, b| key_of(a)[compared..] == key_of(b)[compared..]) {
            mark_equal(equal);
        }
        return;
    }

    for e in longer.iter_mut() {
        e.set_prefix(prefix_of(&key_of(e)[compared..]));
    }
    sort_from(longer, key, compared, round);
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[derive(Clone, Copy)]
    struct Entry<'a>(u64, &'a [u8], usize);
    impl Prefixed for Entry<'_> {
        fn prefix(&self) -> u64 {
            self.0
        }
        fn set_prefix(&mut self, prefix: u64) {
            self.0 = prefix;
        }
    }

    /// Sorts keys whose first `from` bytes are equal, in blocks.
    fn check(keys: &[Vec<u8>], from: usize) {
        let entry = |(i, k)| -> Entry<'_> {
            let k: &Vec<u8> = k;
            Entry(prefix_of(&k[from..]), k, i)
        };
        let entries: Vec<Entry<'_>> = keys.iter().enumerate().map(entry).collect();
        let mut want = entries.clone();
        want.sort_by_key(|e| e.1);
        let mut sorter = Sorter::default();
        let got = sorter.sort(&Vec::from_iter(entries.chunks(7)), &|e| e.1, from);
        assert!(got.iter().map(|e| e.2).eq(want.iter().map(|e| e.2)));
        for pair in got.windows(2) {
            assert_eq!(pair[0].0 == pair[1].0, pair[0].1 == pair[1].1, "{:?}", (pair[0].1, pair[1].1));
        }
    }

    proptest! {
        #[test]
        fn matches_a_standard_stable_sort(
            keys in prop::collection::vec((0usize..100, prop::collection::vec(prop_oneof![Just(0), Just(1), Just(0xff)], 0..6)), 0..200)
        ) {
            // Long common prefixes of zeros, where padding and lengths matter.
            let keys: Vec<Vec<u8>> = keys.into_iter().map(|(n, tail)| [vec![0; n], tail].concat()).collect();
            check(&keys, 0);
            let keys: Vec<Vec<u8>> = keys.iter().map(|k| [b"common", &k[..]].concat()).collect();
            check(&keys, 6);
        }
    }

    #[test]
    fn ranges_of_one_digit_and_of_two_are_sorted() {
        for n in [1 << INDEX_BITS, (1 << INDEX_BITS) + 1] {
            check(&Vec::from_iter((0..n).map(|i| (i * 7919 % 100_003).to_string().into_bytes())), 0);
        }
    }

    #[test]
    fn equal_keys_of_a_mebibyte_are_sorted() {
        check(&[vec![7; 1 << 20], vec![7; (1 << 20) - 1], vec![7; 1 << 20]], 0);
    }
}
