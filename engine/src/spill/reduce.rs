//! Spills tables and sort buffers as sorted runs, and reduces the merged runs. Also reduces the sorted entries of sort
//! buffers that fit in memory.

use super::runs::{Merged, Order, Runs};
use crate::app::{App, Stored, Values};
use crate::combine::emit::Spill;
use crate::combine::key_sort::{Item, Sort};
use crate::combine::overflow::Drained;
use crate::combine::table::{Slots, Table};
use crate::error::Error;
use crate::mem::hash::{INLINE, hash_range, partition_of, stable_hash};
use crate::mem::prefetch::Untouched;
use crate::output::Output;
use crate::reduce::Reduce;
use crate::sort::buffer::{Entry as BufferEntry, ShapeTable, SortBuffer};
use crate::sort::radix::{Prefixed, Sorter};
use crate::sort::ranges::Ranges;
use crate::value::Value;

/// Number of keys that `reduce_merge` reduces between two calls of its `check`.
const UNCHECKED_KEYS: u64 = 16;

/// Spills the hash tables of one span (a thread's range of input units) as sorted runs.
pub(crate) struct TableSpill<'j, A> {
    pub(crate) runs: &'j Runs,
    pub(crate) parts: u32,
    /// The first unit of the span, and the number of its next spill.
    pub(crate) order: Order,
    pub(crate) app: &'j A,
}

impl<A: App, M: Slots<Value = Stored<A>>> Spill<M> for TableSpill<'_, A> {
    fn spill(&mut self, table: &Table<M::Slot>, drained: &Drained<M::Slot>, slots: &M) -> Result<(), Error> {
        let mut run = self.runs.create(self.order)?;
        let (_, spill_number) = &mut self.order;
        *spill_number += 1;
        let mut value_bytes = Vec::new();
        let mut inline = [0; INLINE];
        let mut by_part = if table.is_reseeded() { items_by_part(self.app, table, self.parts) } else { Vec::new() };

        for part in 0..self.parts {
            let mut items = match by_part.get_mut(part as usize) {
                Some(items) => std::mem::take(items),
                None => Vec::new(),
            };

            let drained_len = drained.of_part(part as usize).map(|items| items.len()).sum();
            items.reserve(drained_len);
            for drained_items in drained.of_part(part as usize) {
                items.extend_from_slice(drained_items);
            }

            if !table.is_reseeded() {
                let hashes = hash_range(part as usize, self.parts as usize);
                table.each_in(hashes, |entry| items.push(Item::of(entry)));
            }

            let mut pushed = Ok(());
            let mut push = |item: &Item<M::Slot>| {
                // SAFETY: the table and what its keys and values refer to are alive.
                unsafe {
                    let key = item.bytes(&mut inline);
                    for value in slots.values(&item.kept) {
                        value_bytes.clear();
                        A::Value::encode(A::Value::load(&value), &mut value_bytes);
                        run.push(part, key, &value_bytes)?;
                    }
                }
                Ok::<(), Error>(())
            };

            let mut visit = |window: &[Item<M::Slot>]| {
                if pushed.is_ok() {
                    for item in window {
                        slots.touch(&item.kept);
                    }
                    pushed = window.iter().try_for_each(&mut push);
                }
            };

            // Only folding tables are drained, so the order of equal keys does not matter.
            let mut sort = Sort { place: &|_| 0, visit: &mut visit };
            let bucket_ends = [];
            // SAFETY: as above.
            unsafe { sort.buckets(&mut items, &bucket_ends) };
            pushed?;
        }
        run.finish()
    }
}

/// Groups a table's entries by part. Needed once the table hashes with a secret seed, because the keys of a part are
/// then scattered over all slots.
fn items_by_part<A: App, S: Copy>(app: &A, table: &Table<S>, parts: u32) -> Vec<Vec<Item<S>>> {
    let mut by_part = vec![Vec::new(); parts as usize];
    let mut inline = [0; INLINE];
    for entry in table.iter() {
        // SAFETY: the table is alive.
        let key = unsafe { entry.key.bytes(&mut inline) };
        let part = if A::PARTITIONS {
            app.partition(key, parts).min(parts - 1)
        } else {
            partition_of(stable_hash(key), parts)
        };
        by_part[part as usize].push(Item::of(entry));
    }
    by_part
}

/// Writes a sort buffer as a sorted run. `splitters` holds the first key of each part except the first.
pub(crate) fn spill_sort_buffer(
    buffer: &SortBuffer,
    ranges: &Ranges,
    shapes: &ShapeTable,
    splitters: &[Vec<u8>],
    runs: &Runs,
    order: Order,
) -> Result<(), Error> {
    let mut run = runs.create(order)?;
    let mut sorter = Sorter::default();
    let mut part = 0;
    for (range, blocks) in buffer.ranges().iter().enumerate() {
        // SAFETY: the sort buffer and its input are alive.
        let sorted = unsafe { shapes.sort(&mut sorter, blocks, ranges.skip(range)) };
        let mut untouched = Untouched::default();
        for (i, entry) in sorted.iter().enumerate() {
            if let Some(next) = untouched.next_batch(sorted, i) {
                // SAFETY: as above.
                unsafe { shapes.touch(next) };
            }
            // SAFETY: as above.
            let (key, value) = unsafe { shapes.pair(entry) };
            // A splitter is the first key of its part.
            let passed_splitters = splitters[part..].iter().take_while(|splitter| splitter.as_slice() <= key);
            part += passed_splitters.count();
            run.push(part as u32, key, value)?;
        }
    }
    run.finish()
}

/// The values of one key, read from a merge.
pub(crate) struct MergedValues<'m> {
    merge: &'m mut Merged,
    key: &'m [u8],
    /// Whether the merge's current value has not been returned yet.
    pending: bool,
    /// Number of values visited.
    count: u64,
    /// `None` while more values of this key may follow. Afterwards, whether the merge is at the first record of the
    /// next key.
    has_next_key: Option<bool>,
    failed: &'m mut Option<Error>,
}

impl MergedValues<'_> {
    /// Moves to the next value of the key. Returns false after the last value.
    #[inline]
    fn step(&mut self) -> bool {
        if self.pending {
            self.pending = false;
            self.count += 1;
            return true;
        }

        if self.has_next_key.is_some() || self.failed.is_some() {
            return false;
        }

        match self.merge.advance() {
            Ok(true) if is_same_key(self.merge.key(), self.key) => {
                self.count += 1;
                true
            }
            Ok(more) => {
                self.has_next_key = Some(more);
                false
            }
            Err(e) => {
                *self.failed = Some(e.into());
                false
            }
        }
    }
}

/// Neighbouring keys usually differ in their last byte, so checking it first often avoids a full comparison.
#[inline(always)]
fn is_same_key(a: &[u8], b: &[u8]) -> bool {
    a.last() == b.last() && a == b
}

impl<V: Value> Values<V> for MergedValues<'_> {
    fn next(&mut self) -> Option<V::Ref<'_>> {
        let has_value = self.step();
        if !has_value {
            return None;
        }
        let value = V::decode(self.merge.value());
        if value.is_none() {
            *self.failed = Some(Error::Usage("a sorted run contains a value that the app's type cannot decode".into()));
        }
        value
    }
}

/// Reduces one key of a merge.
type ReduceKey<'f> = dyn Fn(&[u8], &mut MergedValues<'_>, &mut Output<'_>) + 'f;

/// Reduces all keys of a merge. Calls `check` periodically, and stops if it returns an error.
pub(crate) fn reduce_merge(
    reduce: &ReduceKey<'_>,
    mut merge: Merged,
    out: &mut Output<'_>,
    check: &mut dyn FnMut() -> Result<(), Error>,
) -> Result<(), Error> {
    let mut key = Vec::new();
    let mut keys = 0;
    let mut more = merge.advance()?;
    while more {
        key.clear();
        key.extend_from_slice(merge.key());
        let mut failed = None;
        let mut values = MergedValues {
            merge: &mut merge,
            key: &key,
            pending: true,
            count: 0,
            has_next_key: None,
            failed: &mut failed,
        };
        reduce(&key, &mut values, out);

        // Skip the values that the app did not read.
        while values.step() {}
        more = values.has_next_key.unwrap_or(false);
        let count = values.count;
        if let Some(e) = failed {
            return Err(e);
        }

        out.heaviest.record(&key, count);
        keys += 1;
        if keys % UNCHECKED_KEYS == 0 {
            check()?;
        }
    }
    Ok(())
}

/// Reduces the sorted entries of a sort buffer.
pub(crate) fn reduce_entries<A: App>(
    reduce: impl Reduce<A>,
    entries: &[BufferEntry],
    shapes: &ShapeTable,
    out: &mut Output<'_>,
) {
    let mut values = EntryValues { entries, position: 0, end: 0, shapes, untouched: Untouched::default() };
    while values.end < entries.len() {
        let start = values.end;
        // SAFETY: the sort buffer and its input are alive.
        let key = unsafe { shapes.key(&entries[start]) };
        // The sort has given equal keys, and only those, the same prefix.
        let prefix = entries[start].prefix();
        let equal_keys = entries[start + 1..].iter().take_while(|entry| entry.prefix() == prefix);
        let count = 1 + equal_keys.count();

        values.position = start;
        values.end = start + count;
        reduce.reduce(key, &mut values, out);
        out.heaviest.record(key, count as u64);
    }
}

struct EntryValues<'l> {
    entries: &'l [BufferEntry],
    position: usize,
    end: usize,
    shapes: &'l ShapeTable,
    untouched: Untouched,
}

impl<V: Value> Values<V> for EntryValues<'_> {
    #[inline(always)]
    fn next(&mut self) -> Option<V::Ref<'_>> {
        if self.position == self.end {
            return None;
        }

        if let Some(next) = self.untouched.next_batch(self.entries, self.position) {
            // SAFETY: the sort buffer and its input are alive.
            unsafe { self.shapes.touch(next) };
        }

        // SAFETY: the sort buffer and its input are alive.
        let (_, value) = unsafe { self.shapes.pair(&self.entries[self.position]) };
        self.position += 1;
        V::decode(value)
    }
}
