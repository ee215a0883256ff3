//! A stable sort for places where speed does not matter. The standard library compiles its sorts anew for each type and
//! closure, about 10 KB of code each. This sort orders indexes through a `dyn` comparison, so all callers share one
//! copy of the code.

use std::cmp::Ordering;

/// Like `slice::sort_by`.
pub(crate) fn sort_by<T>(items: &mut [T], compare: impl Fn(&T, &T) -> Ordering) {
    let mut sources = sorted_positions(items.len(), &|a, b| compare(&items[a], &items[b]));
    // Apply the permutation cycle by cycle. A finished position is marked by making it its own source.
    for first in 0..items.len() {
        let mut position = first;
        while sources[position] != first {
            let source = sources[position];
            items.swap(position, source);
            sources[position] = position;
            position = source;
        }
        sources[position] = position;
    }
}

#[inline(never)]
fn sorted_positions(len: usize, compare: &dyn Fn(usize, usize) -> Ordering) -> Vec<usize> {
    let mut positions: Vec<usize> = (0..len).collect();
    positions.sort_by(|a, b| compare(*a, *b));
    positions
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn matches_the_standard_sort(mut items in prop::collection::vec((0u8..20, any::<u32>()), 0..200)) {
            let mut want = items.clone();
            want.sort_by_key(|item| item.0);
            super::sort_by(&mut items, |a, b| a.0.cmp(&b.0));
            prop_assert_eq!(items, want);
        }
    }
}
