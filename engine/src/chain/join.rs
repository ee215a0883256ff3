//! Inner and left joins. Each join has two implementations: a reduce over sorted groups, and a map that looks up keys
//! in the smaller source. The code that runs the steps chooses between them, based on the sizes of the sources.

use std::sync::Arc;

use super::source::looking_up;
use super::{Chain, Code, Dataset, Pairs, Show, Source};
use crate::app::Value;
use crate::steps::Join;

impl Chain {
    /// Adds a step that calls `join` with every pair of a left and a right value that have the same key.
    ///
    /// If the smaller source takes at most 64 MiB, it is loaded into memory and nothing is sorted. `join` is then
    /// called in the order of the other source. Otherwise the step runs as a [`Chain::join`], and `join` is called in
    /// key order. If the join is the last step of a job with `--reducers`, it always sorts.
    pub fn inner_join<L: Value, R: Value, W: Show>(
        &mut self,
        name: &str,
        left: impl Into<Source<L>>,
        right: impl Into<Source<R>>,
        join: impl Fn(&[u8], L::Ref<'_>, R::Ref<'_>, &mut Pairs<'_, W>) + Send + Sync + 'static,
    ) -> Dataset<W> {
        let sorted = Arc::new(join);
        let left_probe = sorted.clone();
        let right_probe = sorted.clone();
        let joined = self.join::<L, R, W>(name, left, right, move |key, lefts, rights, out| {
            for left in lefts {
                for right in rights {
                    sorted(key, left, right, out);
                }
            }
        });

        self.steps[joined.step].probes = vec![
            looking_up::<L, R, W>(move |key, left, rights, out| {
                rights.all(key).for_each(|right| left_probe(key, left, right, out));
            }),
            looking_up::<R, L, W>(move |key, right, lefts, out| {
                lefts.all(key).for_each(|left| right_probe(key, left, right, out));
            }),
        ];
        joined
    }

    /// Like [`Chain::inner_join`], and also calls `join` with each left value that has no match. Only the right source can
    /// be held in memory.
    pub fn left_join<L: Value, R: Value, W: Show>(
        &mut self,
        name: &str,
        left: impl Into<Source<L>>,
        right: impl Into<Source<R>>,
        join: impl Fn(&[u8], L::Ref<'_>, Option<R::Ref<'_>>, &mut Pairs<'_, W>) + Send + Sync + 'static,
    ) -> Dataset<W> {
        let sorted = Arc::new(join);
        let left_probe = sorted.clone();
        let joined = self.join::<L, R, W>(name, left, right, move |key, lefts, rights, out| {
            for left in lefts {
                for right in or_none(rights.iter()) {
                    sorted(key, left, right, out);
                }
            }
        });

        self.steps[joined.step].probes = vec![looking_up::<L, R, W>(move |key, left, rights, out| {
            or_none(rights.all(key)).for_each(|right| left_probe(key, left, right, out));
        })];
        joined
    }
}

/// Yields each match as `Some`, or a single `None` if there are no matches.
pub(crate) fn or_none<T>(mut matches: impl Iterator<Item = T>) -> impl Iterator<Item = Option<T>> {
    let first = matches.next();
    std::iter::once(first).chain(matches.map(Some))
}

impl Code {
    /// The kind of join. A repeated step may swap its sources ([`Code::reads`]), which turns a left join into a right one.
    pub(super) fn join(&self) -> Option<Join> {
        match self.probes.len() {
            0 => None,
            1 => {
                let (first_side, _) = self.sides()[0];
                let is_swapped = first_side != 0;
                if is_swapped { Some(Join::Right) } else { Some(Join::Left) }
            }
            _ => Some(Join::Inner),
        }
    }
}
