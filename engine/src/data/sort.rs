//! A stable sort of entries that hold eight bytes of a key and refer to the rest. It compares these eight bytes, and
//! reads the next eight from the key only to break ties. [`Sorter`] sorts the many entries of a key range.

use std::hint::select_unpredictable;

/// An entry that holds eight bytes of its key.
pub(crate) trait Prefixed {
    fn prefix(&self) -> u64;
    fn set_prefix(&mut self, prefix: u64);
}

/// Rounds of eight bytes before plain comparison takes over. Bounds the recursion for long common prefixes.
const ROUNDS: usize = 6;
/// Average number of entries in a bucket.
const EACH: usize = 1;
/// Maximum number of entries that are sorted by insertion.
const FEW: usize = 20;
/// Maximum number of bits in a bucket's number, so that the histogram fits the L2 cache beside the entries.
const BUCKET_BITS: u32 = 14;

/// Sorts the entries of a range. Its buffers are reused.
pub(crate) struct Sorter<E> {
    sorted: Vec<E>,
    ends: Vec<u32>,
}

impl<E> Default for Sorter<E> {
    fn default() -> Self {
        Self { sorted: Vec::new(), ends: Vec::new() }
    }
}

impl<E: Prefixed + Copy> Sorter<E> {
    /// Sorts the entries of `blocks`, fewer than 2^32, as [`sort`] does. First distributes them over small buckets by
    /// the bits in which their prefixes differ.
    pub(crate) fn sort<K: Fn(&E) -> *const [u8]>(&mut self, blocks: &[&[E]], key: &K, from: usize) -> &mut [E] {
        let n: usize = blocks.iter().map(|b| b.len()).sum();
        let all = || blocks.iter().copied().flatten();
        self.sorted.clear();
        self.sorted.reserve(n);
        let bits = (n / EACH).max(1).ilog2().min(BUCKET_BITS);
        let (low, high) = all().map(Prefixed::prefix).fold((u64::MAX, 0), |(l, h), p| (l.min(p), h.max(p)));
        if bits < 2 || low == high {
            blocks.iter().for_each(|b| self.sorted.extend_from_slice(b));
            sort(&mut self.sorted, key, from);
            return &mut self.sorted;
        }
        let shift = (high - low).leading_zeros();
        let bucket = |e: &E| ((e.prefix() - low) << shift >> (64 - bits)) as usize;
        self.ends.clear();
        self.ends.resize(1 << bits, 0);
        let ends = &mut self.ends[..1 << bits];
        all().for_each(|e| ends[bucket(e)] += 1);
        let mut at = 0;
        // `ends` holds the start of each bucket first, and its end once the bucket is filled.
        ends.iter_mut().for_each(|end| at += std::mem::replace(end, at));
        let room = self.sorted.spare_capacity_mut();
        for e in all() {
            let at = &mut ends[bucket(e)];
            room[*at as usize].write(*e);
            *at += 1;
        }
        // SAFETY: every entry was written to a different place below `n`, so all `n` are initialised.
        unsafe { self.sorted.set_len(n) };
        let mut start = 0;
        for end in ends.iter().map(|end| *end as usize) {
            if end - start > FEW {
                self.sorted[start..end].sort_by_key(Prefixed::prefix);
            }
            start = end;
        }
        // One pass sorts all small buckets, without a branch for each.
        insert(&mut self.sorted);
        resolve_all(&mut self.sorted, key, from, 0);
        &mut self.sorted
    }
}

/// Sorts `entries` by the raw bytes of their keys, stably. The first `from` bytes of all keys must be equal, and each
/// prefix must hold the eight bytes after them, big-endian, padded with zeros. Afterwards, prefixes no longer hold key
/// bytes; they only show that entries with different prefixes have different keys.
pub(crate) fn sort<E: Prefixed + Copy, K>(entries: &mut [E], key: &K, from: usize)
where
    K: Fn(&E) -> *const [u8],
{
    sort_from(entries, key, from, 0)
}

fn sort_from<E: Prefixed + Copy, K>(entries: &mut [E], key: &K, from: usize, round: usize)
where
    K: Fn(&E) -> *const [u8],
{
    if entries.len() <= FEW {
        insert(entries);
    } else {
        entries.sort_by_key(Prefixed::prefix);
    }
    resolve_all(entries, key, from, round);
}

/// Sorts entries by their prefixes, stably. Quick if each is only a few places from its own.
#[inline]
fn insert<E: Prefixed + Copy>(entries: &mut [E]) {
    let Some(mut greatest) = entries.first().copied() else { return };
    for i in 1..entries.len() {
        // Most entries move by at most one place, which takes no branch.
        let is_less = entries[i].prefix() < greatest.prefix();
        let entry = select_unpredictable(is_less, entries[i], greatest);
        greatest = select_unpredictable(is_less, greatest, entries[i]);
        let mut at = i - 1;
        while at > 0 && entries[at - 1].prefix() > entry.prefix() {
            entries[at] = entries[at - 1];
            at -= 1;
        }
        entries[at] = entry;
    }
    entries[entries.len() - 1] = greatest;
}

/// Finishes the sort of entries that are in the order of their prefixes.
fn resolve_all<E: Prefixed + Copy, K: Fn(&E) -> *const [u8]>(entries: &mut [E], key: &K, from: usize, round: usize) {
    for ties in entries.chunk_by_mut(|a, b| a.prefix() == b.prefix()).filter(|ties| ties.len() > 1) {
        resolve(ties, key, from + 8, round + 1);
    }
}

/// Sorts entries whose first `done` key bytes are equal when padded with zeros.
fn resolve<E: Prefixed + Copy, K: Fn(&E) -> *const [u8]>(ties: &mut [E], key: &K, done: usize, round: usize) {
    // SAFETY: `key` gives slices that live as long as the entries.
    let bytes = |e: &E| unsafe { &*key(e) };
    // Keys that end within the compared bytes differ only in length: shorter ones are prefixes of longer ones.
    let class = |e: &E| bytes(e).len().min(done + 1);
    if !ties.iter().map(class).is_sorted() {
        ties.sort_by_key(class);
    }
    let ended = ties.iter().position(|e| class(e) > done).unwrap_or(ties.len());
    // These keys differ only by length, so the length becomes the prefix.
    for e in &mut ties[..ended] {
        e.set_prefix(bytes(e).len() as u64);
    }
    let longer = &mut ties[ended..];
    if round > ROUNDS {
        longer.sort_by(|a, b| bytes(a)[done..].cmp(&bytes(b)[done..]));
        // Equal prefixes make the reader compare whole keys.
        for e in longer {
            e.set_prefix(u64::MAX);
        }
        return;
    }
    for e in longer.iter_mut() {
        e.set_prefix(prefix_of(&bytes(e)[done..]));
    }
    sort_from(longer, key, done, round);
}

/// The first eight bytes of a key, as a number with the same sort order.
#[inline(always)]
pub(crate) fn prefix_of(key: &[u8]) -> u64 {
    match key.first_chunk::<8>() {
        Some(first) => u64::from_be_bytes(*first),
        None => {
            let mut padded = [0; 8];
            padded[..key.len()].copy_from_slice(key);
            u64::from_be_bytes(padded)
        }
    }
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

    /// Sorts keys whose first `from` bytes are equal, both as one slice and in blocks.
    fn check(keys: &[Vec<u8>], from: usize) {
        let entry = |(i, k)| -> Entry<'_> {
            let k: &Vec<u8> = k;
            Entry(prefix_of(&k[from..]), k, i)
        };
        let mut entries: Vec<Entry<'_>> = keys.iter().enumerate().map(entry).collect();
        let mut want = entries.clone();
        want.sort_by_key(|e| e.1);
        let blocks: Vec<&[Entry<'_>]> = entries.chunks(7).collect();
        let mut sorter = Sorter::default();
        let sorted = sorter.sort(&blocks, &|e| e.1, from).to_vec();
        sort(&mut entries, &|e| e.1, from);
        let places = |entries: &[Entry<'_>]| entries.iter().map(|e| e.2).collect::<Vec<_>>();
        for got in [entries, sorted] {
            assert_eq!(places(&got), places(&want));
            for pair in got.windows(2) {
                assert!(pair[0].0 == pair[1].0 || pair[0].1 != pair[1].1, "{:?}", (pair[0].1, pair[1].1));
            }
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
    fn equal_keys_of_a_mebibyte_are_sorted() {
        check(&[vec![7; 1 << 20], vec![7; (1 << 20) - 1], vec![7; 1 << 20]], 0);
    }
}
