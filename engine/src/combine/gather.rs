//! Gathers equal keys from the tables of all spans, sorts them, and reduces them into pieces of parts.
//!
//! A partition is a range of every table. Its entries are scattered into buckets by the first bytes of their keys and
//! sorted there while they are in the cache. Equal keys of different tables become neighbours, in input order. Nothing
//! is serialised. If memory runs short, the tables are spilled and merged from `runs` instead.
//!
//! Tables are not merged into one hash table: sorting is as fast, and serves folded and grouped values alike.

use super::emit::Mapper;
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
const EACH: usize = 8;
/// Number of sampled keys that the buckets are fitted to.
const SAMPLE: usize = 1 << 14;

/// Passes the values in the slots of a table to the reducer. Each kind of table has an implementation.
pub(crate) trait Gather<A: App>: Slots<Value = Stored<A>, Slot: Send + Sync> + Sync {
    type Kept: Copy + Send + Sync;

    fn keep(slot: &Self::Slot, table: usize) -> Self::Kept;
    /// Number of the slot's table, if the order of tables matters; otherwise 0.
    fn table(kept: &Self::Kept) -> usize;
    /// The slot that was kept.
    fn slot(kept: &Self::Kept) -> &Self::Slot;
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
    fn keep(slot: &Stored<A>, _: usize) -> Stored<A> {
        *slot
    }
    #[inline(always)]
    fn table(_: &Stored<A>) -> usize {
        0
    }
    #[inline(always)]
    fn slot(kept: &Stored<A>) -> &Stored<A> {
        kept
    }
    #[inline(always)]
    fn reduce(
        app: &A,
        reduce: impl Reduce<A>,
        key: &[u8],
        items: &[Item<Stored<A>>],
        _: &[&Self],
        out: &mut Output<'_>,
    ) {
        let mut values = items.iter().map(|i| i.kept);
        let Some(mut total) = values.next() else { return };
        for value in values {
            app.combine(&mut total, value);
        }
        reduce.reduce(key, &mut StoredValues::<A, _> { values: Some(total).into_iter(), current: total }, out);
    }
}

/// A list of values and the number of its table.
#[derive(Clone, Copy)]
pub(crate) struct KeptList<V> {
    list: List<V>,
    table: u32,
}

impl<A: App> Gather<A> for Group<'_, A> {
    type Kept = KeptList<Stored<A>>;

    #[inline(always)]
    fn keep(slot: &List<Stored<A>>, table: usize) -> Self::Kept {
        KeptList { list: *slot, table: table as u32 }
    }
    #[inline(always)]
    fn table(kept: &Self::Kept) -> usize {
        kept.table as usize
    }
    #[inline(always)]
    fn slot(kept: &Self::Kept) -> &List<Stored<A>> {
        &kept.list
    }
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
        let mut others = others.iter().map(|i| tables[i.kept.table as usize].values(&i.kept.list));
        let mut list = tables[first.kept.table as usize].values(&first.kept.list);
        // Not `flat_map`, which takes a call for each value.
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
        reduce.reduce(key, &mut StoredValues::<A, _> { values: lists, current }, out);
        out.heaviest.see(key, items.iter().map(|i| i.kept.list.len()).sum());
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

/// One partition of one table.
pub(crate) struct PartOf<'t, A: App, M: Gather<A>> {
    table: &'t Table<M::Slot>,
    drained: &'t Drained<M::Slot>,
    number: usize,
    part: usize,
    parts: usize,
    app: std::marker::PhantomData<fn(A)>,
}

impl<A: App, M: Gather<A>> Scan for PartOf<'_, A, M> {
    type Item = Item<M::Kept>;

    fn part(&self) -> usize {
        self.part
    }

    fn scan(&self, mut visit: impl FnMut(Self::Item)) {
        let mut keep = |item: &Item<M::Slot>| visit(item.with(M::keep(&item.kept, self.number)));
        self.drained.of_part(self.part).for_each(|items| items.iter().for_each(&mut keep));
        self.table.each_in(hash_range(self.part, self.parts), |entry| keep(&Item::of(entry)));
    }
}

/// Prepares to scatter the entries of all tables by part and by the first bytes of their keys.
#[expect(clippy::type_complexity, reason = "the type of a closure cannot be named")]
pub(crate) fn scatter_tables<'t, A: App, M: Gather<A> + Send>(
    exec: &dyn Exec,
    mappers: &'t [Mapper<'_, A, M>],
    parts: usize,
) -> Scatter<PartOf<'t, A, M>, impl Fn(&Item<M::Kept>) -> usize + Sync> {
    let used: usize = mappers.iter().map(Mapper::keys).sum();
    let step = (used / SAMPLE).max(1);
    let sampled = mappers.iter().flat_map(|m| m.table.sample(step));
    let mut sample: Vec<u64> = sampled.map(|e| first_bytes(&e.key)).collect();
    sample.extend(mappers.iter().flat_map(|m| m.drained.sample(step)).map(Item::first_bytes));
    let fitted = Buckets::fit(&sample, used / parts, EACH);
    let scans: Vec<PartOf<'_, A, M>> = (0..parts)
        .flat_map(|part| {
            mappers.iter().enumerate().map(move |(number, m)| PartOf {
                table: &m.table,
                drained: &m.drained,
                number,
                part,
                parts,
                app: std::marker::PhantomData,
            })
        })
        .collect();
    let buckets = fitted.count();
    Scatter::new(exec, scans, parts, buckets, move |item: &Item<M::Kept>| fitted.of(item.first_bytes()))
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
    let mut visit = |window: &[Item<M::Kept>]| {
        window.iter().for_each(|item| slots[M::table(&item.kept)].touch(M::slot(&item.kept)));
        // SAFETY: tables are alive with their arenas and input.
        for same in window.chunk_by(|a, b| unsafe { a.same(b) }) {
            // SAFETY: as above.
            M::reduce(app, reduce, unsafe { same[0].bytes(&mut inline) }, same, slots, out);
        }
    };
    // SAFETY: as above.
    unsafe { Sort { place: &M::table, visit: &mut visit }.buckets(group.items, &group.ends) }
}
