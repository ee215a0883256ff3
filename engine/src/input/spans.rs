//! Assigns units of input to threads. Each thread works through a span of consecutive units; a thread that is done
//! steals the second half of the longest span left.
//!
//! Spans are disjoint, and the units of a span are in input order. Sorting the spans' results by their first unit
//! therefore restores input order, so no value needs to store its position.

use std::ops::Range;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::sync::lock;

/// The units of a job, divided among threads.
pub(crate) struct Spans {
    /// The unclaimed units of each thread's span.
    remaining: Mutex<Vec<Range<u64>>>,
    units: u64,
    claimed: AtomicU64,
}

/// A unit to map.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Claim {
    pub(crate) unit: u64,
    /// Whether the unit begins a new span.
    pub(crate) fresh: bool,
}

impl Spans {
    pub(crate) fn new(units: u64, threads: usize) -> Self {
        let threads = threads.max(1) as u64;
        let start = |i: u64| (u128::from(units) * u128::from(i) / u128::from(threads)) as u64;
        let remaining = (0..threads).map(|i| start(i)..start(i + 1)).collect();
        Self { remaining: Mutex::new(remaining), units, claimed: AtomicU64::new(0) }
    }

    /// The next unit for a thread; `None` when all are taken. Set `first` on the thread's first call. A new span begins
    /// with that call, and whenever the thread steals units.
    pub(crate) fn claim(&self, thread: usize, first: bool) -> Option<Claim> {
        let mut remaining = lock(&self.remaining);
        let mut fresh = first;
        if remaining[thread].is_empty() {
            let units_left = |thread: &usize| remaining[*thread].end - remaining[*thread].start;
            let victim = (0..remaining.len()).max_by_key(units_left)?;
            let Range { start, end } = remaining[victim];
            if start == end {
                return None;
            }

            let middle = start + (end - start) / 2;
            remaining[victim].end = middle;
            remaining[thread] = middle..end;
            fresh = true;
        }

        let unit = remaining[thread].start;
        remaining[thread].start += 1;
        self.claimed.fetch_add(1, Ordering::Relaxed);
        Some(Claim { unit, fresh })
    }

    /// Estimates the share of the input that has been processed, 0 to 1. The unit claimed last is assumed to be a
    /// quarter done: it may be a whole compressed file that has only just been opened.
    pub(crate) fn done(&self) -> f64 {
        const LAST_UNIT_UNDONE: f64 = 0.75;

        let claimed = self.claimed.load(Ordering::Relaxed) as f64;
        let processed = (claimed - LAST_UNIT_UNDONE).max(0.0);
        processed / self.units.max(1) as f64
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn every_unit_is_claimed_once_and_spans_are_in_order(
            units in 0u64..200, threads in 1usize..6, turns in prop::collection::vec(0usize..6, 0..400),
        ) {
            let spans = Spans::new(units, threads);
            let mut seen: Vec<(u64, Vec<u64>)> = Vec::new();
            let mut own = vec![None; threads];
            let rest = (0..threads).flat_map(|t| std::iter::repeat_n(t, units as usize + 1));
            for thread in turns.into_iter().filter(|t| *t < threads).chain(rest) {
                let Some(claim) = spans.claim(thread, own[thread].is_none()) else { continue };
                if claim.fresh {
                    own[thread] = Some(seen.len());
                    seen.push((claim.unit, Vec::new()));
                }
                seen[own[thread].unwrap()].1.push(claim.unit);
            }
            seen.sort();
            let all: Vec<u64> = seen.into_iter().flat_map(|(_, units)| units).collect();
            prop_assert_eq!(all, (0..units).collect::<Vec<_>>());
        }
    }
}
