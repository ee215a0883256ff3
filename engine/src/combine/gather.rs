//! Collects the keys from the hash tables of all spans of input, sorts them, and reduces them. Each group of keys
//! produces one piece of an output part.
//!
//! A partition is a contiguous range of every table. Its entries are scattered into buckets by the first bytes of their
//! keys, and each bucket is sorted while it is in the cache. Equal keys from different tables end up adjacent, in input
//! order. Nothing is serialised. If memory runs short, the tables are spilled as sorted runs and merged instead.
//!
//! The tables are not merged into one hash table, because sorting is just as fast, and works for both folded and
//! grouped values.

use super::key_sort::{Item, Sort, first_bytes};
use super::overflow::Drained;
use super::slots::{Fold, Group, List};
use super::table::{Slots, Table};
use crate::app::{App, Stored, Values};
use crate::exec::Exec;
use crate::mem::hash::{INLINE, hash_range};
use crate::output::Output;
use crate::reduce::Reduce;
use crate::sort::buckets::Buckets;
use crate::sort::scatter::{Scan, Scatter};
use crate::value::Value;

/// Average number of keys in a bucket: few enough for insertion sort.
const BUCKET_KEYS: usize = 8;
/// Number of keys that are sampled to choose the bucket boundaries.
const SAMPLE: usize = 1 << 14;

/// The data that is copied out of a table's slot `S` along with the key, for use by the reducer.
pub(crate) trait Kept<S>: Copy + Send + Sync {
    fn keep(slot: &S, table: usize) -> Self;
    /// Index of the table that the slot came from, used to keep values in input order. 0 if their order does not
    /// matter.
    fn table(&self) -> usize;
    fn slot(&self) -> &S;
}

/// For a folding table, the accumulator itself is copied.
impl<S: Copy + Send + Sync> Kept<S> for S {
    #[inline(always)]
    fn keep(slot: &S, _: usize) -> S {
        *slot
    }
    #[inline(always)]
    fn table(&self) -> usize {
        0
    }
    #[inline(always)]
    fn slot(&self) -> &S {
        self
    }
}

/// Passes the values in the slots of a table to the reducer. Each kind of table has an implementation.
pub(crate) trait Gather<A: App>: Slots<Value = Stored<A>, Slot: Send + Sync> + Sync {
    type Kept: Kept<Self::Slot>;

    /// Reduces a key with its values from all tables.
    fn reduce(
        app: &A,
        reduce: impl Reduce<A>,
        key: &[u8],
        items: &[Item<Self::Kept>],
        tables: &[&Self],
        out: &mut Output<'_>,
    );
}

impl<A: App> Gather<A> for Fold<'_, A> {
    type Kept = Stored<A>;

    #[inline(always)]
    fn reduce(
        app: &A,
        reduce: impl Reduce<A>,
        key: &[u8],
        items: &[Item<Stored<A>>],
        _: &[&Self],
        out: &mut Output<'_>,
    ) {
        let mut values = items.iter().map(|item| item.kept);
        let Some(mut total) = values.next() else { return };
        for value in values {
            app.combine(&mut total, value);
        }
        let mut values = StoredValues::<A, _> { values: Some(total).into_iter(), current: total };
        reduce.reduce(key, &mut values, out);
    }
}

/// A list of values and the number of its table.
#[derive(Clone, Copy)]
pub(crate) struct KeptList<V> {
    list: List<V>,
    table: u32,
}

impl<V: Copy + Send + Sync> Kept<List<V>> for KeptList<V> {
    #[inline(always)]
    fn keep(slot: &List<V>, table: usize) -> Self {
        Self { list: *slot, table: table as u32 }
    }
    #[inline(always)]
    fn table(&self) -> usize {
        self.table as usize
    }
    #[inline(always)]
    fn slot(&self) -> &List<V> {
        &self.list
    }
}

impl<A: App> Gather<A> for Group<'_, A> {
    type Kept = KeptList<Stored<A>>;

    #[inline(always)]
    fn reduce(
        _: &A,
        reduce: impl Reduce<A>,
        key: &[u8],
        items: &[Item<Self::Kept>],
        tables: &[&Self],
        out: &mut Output<'_>,
    ) {
        let Some((first, others)) = items.split_first() else { return };
        let mut others = others.iter().map(|item| tables[item.kept.table as usize].values(&item.kept.list));
        let mut list = tables[first.kept.table as usize].values(&first.kept.list);

        // `flat_map` would cost a function call for each value.
        let lists = std::iter::from_fn(
            #[inline(always)]
            || loop {
                match list.next() {
                    None => list = others.next()?,
                    value => return value,
                }
            },
        );
        let current = first.kept.list.last;
        let mut values = StoredValues::<A, _> { values: lists, current };
        reduce.reduce(key, &mut values, out);

        let value_count = items.iter().map(|item| item.kept.list.len()).sum();
        out.heaviest.record(key, value_count);
    }
}

/// The values of a key, read from memory.
struct StoredValues<A: App, I> {
    values: I,
    current: Stored<A>,
}

impl<A: App, I: Iterator<Item = Stored<A>>> Values<A::Value> for StoredValues<A, I> {
    #[inline(always)]
    fn next(&mut self) -> Option<<A::Value as Value>::Ref<'_>> {
        self.current = self.values.next()?;
        // SAFETY: tables, arenas and pinned input are alive while values are reduced.
        Some(unsafe { A::Value::load(&self.current) })
    }
}

/// The keys of one span: its table, and the keys that were drained from it.
pub(crate) type Keys<'t, S> = (&'t Table<S>, &'t Drained<S>);

/// One partition of one table.
pub(crate) struct PartOf<'t, S, K> {
    keys: Keys<'t, S>,
    number: usize,
    part: usize,
    parts: usize,
    kept: std::marker::PhantomData<K>,
}

impl<S: Copy + Send + Sync, K: Kept<S>> Scan for PartOf<'_, S, K> {
    type Item = Item<K>;

    fn part(&self) -> usize {
        self.part
    }

    fn scan(&self, mut visit: impl FnMut(Self::Item)) {
        let (table, drained) = self.keys;
        let mut keep = |item: &Item<S>| {
            let kept = K::keep(&item.kept, self.number);
            visit(item.with(kept));
        };
        for items in drained.of_part(self.part) {
            for item in items {
                keep(item);
            }
        }
        let hashes = hash_range(self.part, self.parts);
        table.each_in(hashes, |entry| keep(&Item::of(entry)));
    }
}

/// Prepares to scatter the entries of all tables by part and by the first bytes of their keys.
pub(crate) fn scatter_tables<'t, S: Copy + Send + Sync, K: Kept<S>>(
    exec: &dyn Exec,
    tables: &[Keys<'t, S>],
    parts: usize,
) -> Scatter<PartOf<'t, S, K>, impl Fn(&Item<K>) -> usize + Sync> {
    let used: usize = tables.iter().map(|(table, drained)| table.used + drained.len()).sum();
    let step = (used / SAMPLE).max(1);
    let sampled = tables.iter().flat_map(|(table, _)| table.sample(step));
    let mut sample: Vec<u64> = sampled.map(|e| first_bytes(&e.key)).collect();
    for (_, drained) in tables {
        sample.extend(drained.sample(step).map(Item::first_bytes));
    }
    let fitted = Buckets::fit(&sample, used / parts, BUCKET_KEYS);
    let of_part = |part| {
        let kept = std::marker::PhantomData;
        tables.iter().enumerate().map(move |(number, &keys)| PartOf { keys, number, part, parts, kept })
    };

    let buckets = fitted.count();
    let scans = (0..parts).flat_map(of_part).collect();
    Scatter::new(exec, scans, parts, buckets, move |item: &Item<K>| fitted.of(item.first_bytes()))
}

/// Sorts the buckets of a group and reduces its keys.
pub(crate) fn reduce_group<A: App, M: Gather<A>>(
    app: &A,
    reduce: impl Reduce<A>,
    group: &mut crate::sort::scatter::Group<'_, Item<M::Kept>>,
    slots: &[&M],
    out: &mut Output<'_>,
) {
    let mut inline = [0; INLINE];
    let table_of = <M::Kept as Kept<M::Slot>>::table;
    let mut visit = |window: &[Item<M::Kept>]| {
        for item in window {
            let table = table_of(&item.kept);
            slots[table].touch(item.kept.slot());
        }
        // SAFETY: tables are alive with their arenas and input.
        for equal_keys in window.chunk_by(|a, b| unsafe { a.same(b) }) {
            // SAFETY: as above.
            let key = unsafe { equal_keys[0].bytes(&mut inline) };
            M::reduce(app, reduce, key, equal_keys, slots, out);
        }
    };

    let mut sort = Sort { place: &table_of, visit: &mut visit };
    // SAFETY: as above.
    unsafe { sort.buckets(group.items, &group.ends) }
}
