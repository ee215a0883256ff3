//! Sorts pairs by a custom [`Order`] of their keys, for key types that the engine's bytewise sort would order wrongly.
//!
//! Each chunk of a step's result is sorted into a run, on all cores. All runs are emitted as values of the same key, so
//! a single reduce call merges them.

use std::cmp::Ordering;
use std::collections::BinaryHeap;

use super::plan::{Operation, Planner, Stage, Step};
use super::types::{Key, Order};
use crate::app::Bytes;
use crate::chain::{Lookup, Pairs, Source};
use crate::mem::prefixed;

/// An encoded key and its value.
pub(super) type Pair<'p> = (&'p [u8], &'p [u8]);

impl Planner {
    /// Adds a step that calls `f` with all pairs of `step`, in key order, and in input order where keys are equal. Each
    /// pair comes with a flag that is true if its key differs from the previous key.
    pub(super) fn merged(
        &mut self,
        operation: Operation,
        order: Order,
        step: Step,
        f: impl for<'p> Fn(&mut dyn Iterator<Item = (Pair<'p>, bool)>, &mut Pairs<'_, Bytes>) + Send + Sync + 'static,
    ) -> Step {
        let keeps_values = true;
        let source = runs(step, order, keeps_values);
        self.add(operation, |chain, name| {
            chain.reduce::<Bytes, _>(name, source, move |_, runs, out| {
                let mut sorted = merge(&mut runs.iter(), order);
                f(&mut sorted, out);
            })
        })
    }

    /// Adds a step that sorts the pairs, and stores each under its index in the sorted order. This allows binary
    /// search.
    pub(super) fn ranked(&mut self, operation: Operation, order: Order, pairs: Step) -> Step {
        self.merged(operation, order, pairs, |pairs, out| {
            let mut entry = Vec::new();
            let pairs = pairs.map(|(pair, _is_new)| pair);
            for (rank, (key, value)) in (0_u64..).zip(pairs) {
                entry.clear();
                prefixed::put(key, &mut entry);
                entry.extend_from_slice(value);
                out.emit(&rank.to_be_bytes(), &entry);
            }
        })
    }

    /// Rewrites the keys of two steps so that equal keys have the same encoding.
    pub(super) fn with_one_encoding(&mut self, operation: Operation, order: Order, sides: [Step; 2]) -> [Step; 2] {
        let keeps_values = false;
        let [left, right] = sides.map(|side| runs(side, order, keeps_values));
        let table = self.add(operation, |chain, name| {
            chain.join::<Bytes, Bytes, Bytes>(name, left, right, move |_, lefts, rights, out| {
                let mut sorted = merge(&mut lefts.iter().chain(rights.iter()), order);
                each_group(&mut sorted, &mut |key, group| {
                    group.sort_unstable();
                    group.dedup();
                    for (other, _) in group.iter().filter(|(other, _)| *other != key) {
                        out.emit(other, key);
                    }
                });
            })
        });

        sides.map(|side| {
            let source = side.map_with(table, |key, value, table, out: &mut Pairs<'_, Bytes>| {
                out.emit(table.get(key).unwrap_or(key), value);
            });
            self.step(operation, Stage::Source(source))
        })
    }
}

/// Finds the first value of `key` by binary search, in a table that [`Planner::ranked`] built.
pub(super) fn search<'t>(table: &Lookup<'t, Bytes>, order: Order, key: &[u8]) -> Option<&'t [u8]> {
    let key = (order.decode)(key);
    let mut ranks = 0..table.len() as u64;
    let mut found = None;
    while !ranks.is_empty() {
        let middle = ranks.start.midpoint(ranks.end);
        let entry = table.get(&middle.to_be_bytes())?;
        let (encoded_key, value) = prefixed::split(entry)?;
        let middle_key = (order.decode)(encoded_key);
        match order.compare(&key, &middle_key) {
            Ordering::Less => ranks.end = middle,
            Ordering::Equal => {
                found = Some(value);
                ranks.end = middle;
            }
            Ordering::Greater => ranks.start = middle + 1,
        }
    }
    found
}

/// Calls `f` for each group of equal keys, with the smallest encoding of the key and the group's pairs.
pub(super) fn each_group<'p>(
    pairs: &mut dyn Iterator<Item = (Pair<'p>, bool)>,
    f: &mut dyn FnMut(&'p [u8], &mut Vec<Pair<'p>>),
) {
    let mut group: Vec<Pair<'p>> = Vec::new();
    let mut flush = |group: &mut Vec<Pair<'p>>| {
        if let Some(key) = group.iter().map(|(key, _)| *key).min() {
            f(key, group);
            group.clear();
        }
    };

    for (pair, is_new) in pairs {
        if is_new {
            flush(&mut group);
        }
        group.push(pair);
    }
    flush(&mut group);
}

/// Sorts each chunk into a run. A run alternates between keys and values, each with a length prefix.
fn runs(step: Step, order: Order, keeps_values: bool) -> Source<Bytes> {
    step.map_chunks(move |pairs, out| {
        let keys: Vec<_> = pairs.iter().map(|(key, _)| (order.decode)(key)).collect();
        let mut sorted: Vec<_> = (0..pairs.len()).collect();
        sorted.sort_by(|a, b| order.compare(&keys[*a], &keys[*b]));
        if !keeps_values {
            sorted.dedup_by_key(|index| {
                let (encoded_key, _) = pairs[*index];
                encoded_key
            });
        }

        let mut run = Vec::new();
        for (key, value) in sorted.into_iter().map(|n| pairs[n]) {
            prefixed::put(key, &mut run);
            let kept_value = if keeps_values { value } else { &[] };
            prefixed::put(kept_value, &mut run);
        }
        out.emit(&[], &run);
    })
}

fn merge<'p>(
    runs: &mut dyn Iterator<Item = &'p [u8]>,
    order: Order,
) -> impl Iterator<Item = (Pair<'p>, bool)> + use<'p> {
    let mut heads: BinaryHeap<_> =
        runs.enumerate().filter_map(|(number, run)| Head::first_in(run, number, order)).collect();
    let mut last: Option<Key> = None;
    std::iter::from_fn(move || {
        let Head { key, pair, rest, number, .. } = heads.pop()?;
        if let Some(next) = Head::first_in(rest, number, order) {
            heads.push(next);
        }

        let is_new = last.as_ref().is_none_or(|last| order.compare(last, &key).is_ne());
        last = Some(key);
        Some((pair, is_new))
    })
}

/// The next pair of a run. Its `Ord` is reversed, so that the max-heap pops the least pair first.
struct Head<'p> {
    key: Key,
    pair: Pair<'p>,
    rest: &'p [u8],
    /// The number of the run, in input order.
    number: usize,
    order: Order,
}

impl<'p> Head<'p> {
    fn first_in(run: &'p [u8], number: usize, order: Order) -> Option<Self> {
        let (key, rest) = prefixed::split(run)?;
        let (value, rest) = prefixed::split(rest)?;
        Some(Self { key: (order.decode)(key), pair: (key, value), rest, number, order })
    }
}

impl Ord for Head<'_> {
    fn cmp(&self, other: &Self) -> Ordering {
        self.order.compare(&other.key, &self.key).then(other.number.cmp(&self.number))
    }
}

impl PartialOrd for Head<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Head<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Head<'_> {}
