//! An unstable sort that leaves equal items where Hadoop's `QuickSort` leaves them. `ties` decides when it is used.
//!
//! The method is the three-way quicksort of Bentley and McIlroy ("Engineering a Sort Function", 1993), with a heapsort
//! for ranges that partition badly. The order of equal items depends on every constant and on the order of all swaps,
//! so none of these may change.

use std::cmp::Ordering;

/// Ranges of up to this many items are sorted stably.
const FEW: usize = 12;

/// Sorts `items` in ascending order.
pub(super) fn sort<T>(items: &mut [T], compare: &impl Fn(&T, &T) -> Ordering) {
    let balanced_levels = items.len().next_power_of_two().ilog2();
    let max_levels = 4 * balanced_levels;
    sort_range(items, max_levels, compare);
}

/// Sorts a range. After `levels` more levels of partitioning, falls back to heapsort.
fn sort_range<T>(items: &mut [T], levels: u32, compare: &impl Fn(&T, &T) -> Ordering) {
    if items.len() <= FEW {
        items.sort_by(compare);
    } else if levels == 0 {
        heapsort(items, compare);
    } else {
        let (less, greater) = divide(items, compare);
        sort_range(&mut items[..less], levels - 1, compare);
        sort_range(&mut items[greater..], levels - 1, compare);
    }
}

/// Partitions the items into those less than, equal to and greater than a pivot. Returns the start and the end of the
/// equal items.
fn divide<T>(items: &mut [T], compare: &impl Fn(&T, &T) -> Ordering) -> (usize, usize) {
    // The pivot is the median of three items. It stays in front until the end.
    let middle = items.len() / 2;
    let last = items.len() - 1;
    for (low, high) in [(middle, 0), (middle, last), (0, last)] {
        if compare(&items[low], &items[high]).is_gt() {
            items.swap(low, high);
        }
    }

    // Layout: equal | `front`: lesser | `left`: unseen | `right`: greater | `back`: equal.
    let mut front = 1;
    let mut left = 1;
    let mut right = items.len();
    let mut back = items.len();

    while left < right {
        let order = compare(&items[left], &items[0]);
        if order.is_eq() {
            items.swap(front, left);
            front += 1;
        }

        if order.is_le() {
            left += 1;
            continue;
        }

        // The item at `left` is greater: exchange it for the last lesser item, if there is one.
        right -= 1;
        while left < right {
            match compare(&items[right], &items[0]) {
                Ordering::Less => {
                    items.swap(left, right);
                    left += 1;
                    break;
                }
                Ordering::Equal => {
                    back -= 1;
                    items.swap(back, right);
                }
                Ordering::Greater => {}
            }
            right -= 1;
        }
    }

    for n in 1..=front {
        items.swap(front - n, left - n);
    }

    let behind = items.len() - back;
    for n in 0..behind {
        items.swap(back + n, left + n);
    }
    (left - front, left + behind)
}

fn heapsort<T>(items: &mut [T], compare: &impl Fn(&T, &T) -> Ordering) {
    let above = |a: &T, b: &T| compare(a, b).is_gt();
    for parent in (0..items.len() / 2).rev() {
        sink(items, parent, above);
    }
    for end in (1..items.len()).rev() {
        items.swap(0, end);
        sink(&mut items[..end], 0, above);
    }
}

/// Moves an item of a binary heap down while a child belongs above it. If both children are equal, the first is moved
/// up.
fn sink<T>(heap: &mut [T], mut parent: usize, above: impl Fn(&T, &T) -> bool) {
    loop {
        let first_child = 2 * parent + 1;
        let second_child = first_child + 1;
        let Some(first) = heap.get(first_child) else { break };
        let second_is_above = heap.get(second_child).is_some_and(|second| above(second, first));
        let child = if second_is_above { second_child } else { first_child };
        if !above(&heap[child], &heap[parent]) {
            break;
        }
        heap.swap(parent, child);
        parent = child;
    }
}
