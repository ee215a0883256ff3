//! Holds keys that were drained (moved out) from a folding table, so that the table need not grow.
//!
//! If most keys occur only once, as in `distinct`, a large table combines little, and each of its probes misses the
//! cache. So the table stays small, which still lets it combine frequent keys, and is drained whenever it is full.
//! Equal keys from different drains are combined after the sort, just like equal keys from different threads. If
//! drained keys recur too often, the table grows instead.

use std::collections::BTreeSet;

use super::key_sort::Item;
use super::table::Table;
use crate::mem::hash::{HASH_BITS, hash_range};
use crate::mem::huge_pages::Pages;

/// A table is drained only once it has this many homes, and shrinks to this size after a drain. This size fits in the
/// L3 cache.
pub(crate) const DRAINED_HOMES: usize = 1 << 18;
/// A table with more homes than this is never drained. The margin lets a table that grew during a stretch of input with
/// few new keys go back to draining.
pub(crate) const MAX_DRAINED_HOMES: usize = 1 << 20;
/// A table is drained only if at least one in this many emitted pairs added a new key.
const PAIRS_PER_KEY: u64 = 4;
/// Keys whose hash is below this value (one in 256) are sampled, to estimate how often drained keys recur.
const SAMPLED: u64 = 1 << (HASH_BITS - 8);

/// The drained keys of one table, with their accumulators. Long keys stay in the table's arena or in the input.
pub(crate) struct Drained<S> {
    /// For each drain: its items, ordered by part, and the start index of each part, followed by the total number of
    /// items.
    drains: Vec<(Pages<Item<S>>, Vec<u32>)>,
    len: usize,
    bytes: usize,
    /// Number of pairs added to the table since the last drain.
    pub(crate) pairs: u64,
    /// The hashes of the sampled keys. `repeats` counts how often one of these keys was drained again.
    sample: BTreeSet<u64>,
    repeats: usize,
}

impl<S: Copy> Drained<S> {
    pub(crate) fn new() -> Self {
        Self { drains: Vec::new(), len: 0, bytes: 0, pairs: 0, sample: BTreeSet::new(), repeats: 0 }
    }

    /// Number of items.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Bytes of memory, including the copy that sorting the items will need.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether a full table should be drained rather than grown.
    pub(crate) fn pays(&self, table: &Table<S>) -> bool {
        let has_drainable_size = (DRAINED_HOMES..=MAX_DRAINED_HOMES).contains(&table.homes());
        if !has_drainable_size || table.is_reseeded() {
            return false;
        }

        let combines_little = self.pairs <= PAIRS_PER_KEY * table.used as u64;
        let repeats_are_rare = 2 * self.repeats <= self.sample.len();
        combines_little && repeats_are_rare
    }

    /// Drains all keys from `table`, which must use the stable seed.
    pub(crate) fn take(&mut self, table: &mut Table<S>, parts: usize) {
        table.each_in(0..SAMPLED, |entry| {
            let is_new = self.sample.insert(entry.key.hash());
            if !is_new {
                self.repeats += 1;
            }
        });
        let mut items = Pages::zeroed(table.homes() / 2);
        let mut starts = vec![0];
        let mut len = 0;

        for part in 0..parts {
            table.each_in(hash_range(part, parts), |entry| {
                items[len].write(Item::of(entry));
                len += 1;
            });
            starts.push(len as u32);
        }

        table.empty(DRAINED_HOMES);
        self.bytes += 2 * items.bytes() + size_of_val(&starts[..]);
        self.len += len;
        self.pairs = 0;
        self.drains.push((items, starts));
    }

    /// Every `step`th item.
    pub(crate) fn sample(&self, step: usize) -> impl Iterator<Item = &Item<S>> {
        let items = self.drains.iter().flat_map(|(items, starts)| {
            let len = starts[starts.len() - 1] as usize;
            // SAFETY: `take` wrote the items of all parts.
            unsafe { items[..len].assume_init_ref() }
        });
        items.step_by(step)
    }

    /// The items of a part, drain by drain.
    pub(crate) fn of_part(&self, part: usize) -> impl Iterator<Item = &[Item<S>]> {
        self.drains.iter().map(move |(items, starts)| {
            let range = starts[part] as usize..starts[part + 1] as usize;
            // SAFETY: `take` wrote the items of all parts.
            unsafe { items[range].assume_init_ref() }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::app::{App, Chunk, Emit, Format, Output, Shuffle, Values};
    use crate::combine::emit::{Mapper, Spill};
    use crate::combine::slots::Fold;
    use crate::error::Error;
    use crate::mem::isa::Isa;
    use crate::value::Stable;

    /// Number of keys that fill the table once.
    const FULL: usize = DRAINED_HOMES / 2;

    struct Lines;

    impl App for Lines {
        type Value = u64;
        const SHUFFLE: Shuffle = Shuffle::Fold;

        fn map<E: Emit<u64>>(&self, chunk: &Chunk<'_>, out: &mut E) {
            chunk.records().for_each(|line| out.emit(line, 1));
        }
        fn reduce<V: Values<u64>>(&self, _: &[u8], _: &mut V, _: &mut Output<'_>) {}
    }

    struct Never;

    impl Spill<Fold<'_, Lines>> for Never {
        fn spill(&mut self, _: &Table<u64>, _: &Drained<u64>, _: &Fold<'_, Lines>) -> Result<(), Error> {
            unreachable!("memory is ample")
        }
    }

    /// Maps one line for each number. Returns the number of drains, the table's number of homes, and the bytes of its
    /// copied keys. If `stays` is true, the input outlives the table, so keys need no copy.
    fn map(numbers: impl Iterator<Item = usize>, stays: bool) -> (usize, usize, usize) {
        let text: Vec<u8> = numbers.flat_map(|n| format!("{n:020}\n").into_bytes()).collect();
        let app = Lines;
        let mut mapper = Mapper::new(&app, Fold(&app), Isa::best(), 3, 1 << 30, Box::new(Never));
        mapper.map(&Chunk::new(&text, Format::Lines, 0, ""), if stays { Stable::of(&text) } else { Stable::NONE });
        (mapper.drained.drains.len(), mapper.table.homes(), mapper.table.keys.bytes())
    }

    #[test]
    fn a_table_of_new_keys_stays_small_and_copies_none_that_stay() {
        assert_eq!(map(0..FULL * 5 / 2, true), (2, DRAINED_HOMES, 0));
    }

    #[test]
    fn a_table_that_combines_much_grows() {
        let (drains, homes, _) = map((0..FULL * 6).map(|n| n / 5), false);
        assert_eq!((drains, homes), (0, 2 * DRAINED_HOMES));
    }

    #[test]
    fn a_table_that_has_grown_is_drained_again_once_most_keys_are_new() {
        let (new, repeated) = (|from: usize| (from..).take(FULL * 3 / 2), (0..FULL * 4).map(|n| n % 9));
        let (drains, homes, _) = map(new(0).chain(repeated).chain(new(1 << 30)).chain(new(1 << 31)), true);
        assert_eq!((drains, homes), (3, DRAINED_HOMES));
    }

    #[test]
    fn a_table_grows_once_drained_keys_come_back() {
        let (drains, homes, _) = map((0..FULL * 6).map(|n| n % (FULL * 5 / 4)), false);
        assert_eq!((drains, homes), (2, 2 * DRAINED_HOMES));
    }
}
