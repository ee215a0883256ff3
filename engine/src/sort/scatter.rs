//! A parallel, stable counting sort of items into buckets. The items come from several sequences, the *scans*. Each
//! scan first counts its items per bucket, then writes every item straight to its final position.
//!
//! The parts can be processed in batches that reuse one buffer, because touching fresh memory is expensive.

use std::ops::Range;
use std::sync::Mutex;

use crate::exec::{Exec, in_order};
use crate::mem::huge_pages::Pages;
use crate::sync::lock;

/// A sequence of items that can be scanned twice with the same result.
pub(crate) trait Scan: Sync {
    type Item: Copy + Send + Sync;

    /// The part that all its items belong to.
    fn part(&self) -> usize;

    fn scan(&self, visit: impl FnMut(Self::Item));
}

/// Computes the final position of every item. Items are ordered by part, then by bucket, then by scan.
pub(crate) struct Scatter<S, B> {
    scans: Vec<S>,
    bucket: B,
    buckets: usize,
    /// For each scan and bucket, the place of the next item.
    places: Vec<Mutex<Vec<u32>>>,
    /// The start of each bucket of each part, and the end of the last.
    starts: Vec<usize>,
}

/// The items of consecutive parts in their final order.
pub(crate) struct Scattered<T> {
    /// The items, possibly followed by unused space.
    items: Pages<T>,
    first_part: usize,
    /// The start of each bucket of each part, and the end of the last.
    starts: Vec<usize>,
    buckets: usize,
}

/// Consecutive buckets of one part.
pub(crate) struct Group<'s, T> {
    pub(crate) part: usize,
    pub(crate) items: &'s mut [T],
    /// The end of each bucket, as an index into `items`.
    pub(crate) ends: Vec<usize>,
}

impl<S: Scan, B: Fn(&S::Item) -> usize + Sync> Scatter<S, B> {
    /// Counts the items of all scans, which must be fewer than 2^32. `bucket` returns a number below `buckets`.
    pub(crate) fn new(exec: &dyn Exec, scans: Vec<S>, parts: usize, buckets: usize, bucket: B) -> Self {
        let counts: Vec<Mutex<Vec<u32>>> = scans.iter().map(|_| Mutex::default()).collect();
        in_order(exec, scans.len(), &|i| {
            let mut count = vec![0u32; buckets];
            scans[i].scan(|item| count[bucket(&item)] += 1);
            *lock(&counts[i]) = count;
        });
        let unlock = |count: Mutex<Vec<u32>>| count.into_inner().unwrap_or_else(std::sync::PoisonError::into_inner);
        let mut counts: Vec<Vec<u32>> = counts.into_iter().map(unlock).collect();
        let starts = places(&scans, &mut counts, parts, buckets);
        Self { scans, bucket, buckets, places: counts.into_iter().map(Mutex::new).collect(), starts }
    }

    fn start(&self, part: usize) -> usize {
        self.starts[part * self.buckets]
    }

    fn parts(&self) -> usize {
        (self.starts.len() - 1) / self.buckets
    }

    /// For each part, the number of groups that it is divided into, at about `target_len` items per group.
    pub(crate) fn groups(&self, target_len: usize) -> Vec<usize> {
        let group_count = |part| {
            let starts = of_part(&self.starts, part, self.buckets);
            cut(starts, target_len).count()
        };
        (0..self.parts()).map(group_count).collect()
    }

    /// Divides the parts into batches of at least `min_parts` parts and `min_items` items each; the last may be
    /// smaller.
    pub(crate) fn batches(&self, min_parts: usize, min_items: usize) -> Vec<Range<usize>> {
        let mut batches = Vec::new();
        let mut first = 0;
        while first < self.parts() {
            let min_end = first + min_parts.max(1);
            let has_enough_items = |end: &usize| self.start(*end) - self.start(first) >= min_items;
            let end = (min_end..self.parts()).find(has_enough_items).unwrap_or(self.parts());
            batches.push(first..end);
            first = end;
        }
        batches
    }

    /// Allocates a buffer for the largest of these batches.
    pub(crate) fn room(&self, batches: &[Range<usize>]) -> Pages<S::Item> {
        let items = batches.iter().map(|parts| self.start(parts.end) - self.start(parts.start));
        Pages::zeroed(items.max().unwrap_or(0))
    }

    /// Moves the items of a batch to their places in `room`.
    pub(crate) fn place(&self, exec: &dyn Exec, parts: Range<usize>, room: Pages<S::Item>) -> Scattered<S::Item> {
        let batch_start = self.start(parts.start);
        let batch_buckets = parts.start * self.buckets..=parts.end * self.buckets;
        let starts: Vec<usize> = self.starts[batch_buckets].iter().map(|start| start - batch_start).collect();
        let len = self.start(parts.end) - batch_start;
        assert!(len <= room.len(), "the buffer has room for the largest batch");

        let is_in_batch = |scan: &usize| parts.contains(&self.scans[*scan].part());
        let scans: Vec<usize> = (0..self.scans.len()).filter(is_in_batch).collect();
        in_order(exec, scans.len(), &|i| {
            let scan = scans[i];
            let mut places = lock(&self.places[scan]);
            self.scans[scan].scan(|item| {
                let bucket = (self.bucket)(&item);
                let next = &mut places[bucket];
                let index = (*next as usize).wrapping_sub(batch_start);
                assert!(index < len, "both scans return the same items");
                // SAFETY: the place is within `room`, and no two scans write to the same place.
                unsafe { room.as_ptr().add(index).write(item) };
                *next += 1;
            });
        });
        Scattered { items: room, first_part: parts.start, starts, buckets: self.buckets }
    }

    /// Moves all items to their places.
    pub(crate) fn place_all(&self, exec: &dyn Exec) -> Scattered<S::Item> {
        let all_parts = 0..self.parts();
        let room = self.room(std::slice::from_ref(&all_parts));
        self.place(exec, all_parts, room)
    }
}

/// Replaces each scan's count per bucket with the position of the scan's first item in that bucket. Returns the start
/// of every bucket.
fn places<S: Scan>(scans: &[S], counts: &mut [Vec<u32>], parts: usize, buckets: usize) -> Vec<usize> {
    let mut scans_by_part = vec![Vec::new(); parts];
    for (i, scan) in scans.iter().enumerate() {
        scans_by_part[scan.part()].push(i);
    }

    let mut starts = Vec::with_capacity(parts * buckets + 1);
    let mut position = 0u32;
    for scans in &scans_by_part {
        #[expect(clippy::needless_range_loop, reason = "the loop indexes several arrays")]
        for bucket in 0..buckets {
            starts.push(position as usize);
            for i in scans {
                let count = std::mem::replace(&mut counts[*i][bucket], position);
                position += count;
            }
        }
    }

    starts.push(position as usize);
    starts
}

/// The start of each bucket of a part, and the end of the last.
fn of_part(starts: &[usize], part: usize, buckets: usize) -> &[usize] {
    &starts[part * buckets..=(part + 1) * buckets]
}

/// Groups consecutive buckets, which begin at `starts`, into runs of about `target_len` items. Empty runs are omitted.
fn cut(starts: &[usize], target_len: usize) -> impl Iterator<Item = Range<usize>> {
    let mut first = 0;
    let last = starts.len() - 1;
    let runs = std::iter::from_fn(move || {
        if first >= last {
            return None;
        }

        let limit = starts[first] + target_len;
        let end = starts.partition_point(|start| *start < limit).clamp(first + 1, last);
        let run = first..end;
        first = end;
        Some(run)
    });
    runs.filter(|run| starts[run.start] < starts[run.end])
}

impl<T: Copy> Scattered<T> {
    fn len(&self) -> usize {
        self.starts.last().copied().unwrap_or(0)
    }

    pub(crate) fn items(&self) -> &[T] {
        // SAFETY: `place` wrote every item.
        unsafe { self.items[..self.len()].assume_init_ref() }
    }

    /// Cuts the items, which must belong to one part, into slices of about `target_len` items. Slices end at bucket
    /// borders; each comes with its range of buckets.
    pub(crate) fn slices(&self, target_len: usize) -> Vec<(Range<usize>, &[T])> {
        let items = self.items();
        let mut slices = Vec::new();
        for buckets in cut(&self.starts, target_len) {
            let start = self.starts[buckets.start];
            let end = self.starts[buckets.end];
            slices.push((buckets, &items[start..end]));
        }
        slices
    }

    /// Divides each part into groups of about `target_len` items. Groups end at bucket borders.
    pub(crate) fn groups(&mut self, target_len: usize) -> Vec<Group<'_, T>> {
        let n = self.len();
        // SAFETY: as above.
        let mut rest = unsafe { self.items[..n].assume_init_mut() };
        let mut groups = Vec::new();

        let parts = (self.starts.len() - 1) / self.buckets;
        for part in 0..parts {
            let starts = of_part(&self.starts, part, self.buckets);
            for run in cut(starts, target_len) {
                let group_start = starts[run.start];
                let (items, others) = rest.split_at_mut(starts[run.end] - group_start);
                rest = others;

                let bucket_ends = &starts[run.start + 1..=run.end];
                let ends = bucket_ends.iter().map(|end| end - group_start).collect();
                groups.push(Group { part: self.first_part + part, items, ends });
            }
        }
        groups
    }

    /// Gives back the buffer, so that the next batch can reuse it.
    pub(crate) fn into_room(self) -> Pages<T> {
        self.items
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::exec::Threads;

    struct Numbers(usize, Vec<u32>);
    impl Scan for Numbers {
        type Item = u32;
        fn part(&self) -> usize {
            self.0
        }
        fn scan(&self, visit: impl FnMut(u32)) {
            self.1.iter().copied().for_each(visit);
        }
    }

    #[test]
    fn items_are_in_their_buckets_in_scan_order() {
        let exec = Threads::new(2).unwrap();
        // The bits above the low byte select one of 7 buckets. The low byte is the number of the scan.
        let scans = || {
            vec![
                Numbers(1, (0..100).map(|i| (i % 7) << 8).collect()),
                Numbers(0, (0..30).map(|i| (i % 3) << 8 | 1).collect()),
                Numbers(1, (0..50).map(|i| (i % 5) << 8 | 2).collect()),
            ]
        };
        let mut want = vec![Vec::new(); 3];
        scans().iter().for_each(|s| want[s.0].extend(&s.1));
        want.iter_mut().for_each(|part| part.sort_by_key(|n: &u32| n >> 8));
        let scatter = || Scatter::new(&exec, scans(), 3, 7, |n: &u32| (n >> 8) as usize);
        let all = scatter().place_all(&exec);
        assert_eq!(all.items(), want.concat());
        assert_eq!([0, 7, 14, 21].map(|b| all.starts[b]), [0, 30, 180, 180]);
        for (min_parts, items) in [(1, 1), (1, 100), (2, 1), (3, 1), (1, 1000)] {
            let scatter = scatter();
            let batches = scatter.batches(min_parts, items);
            assert!(batches.iter().all(|b| b.len() >= min_parts || b.end == 3), "{batches:?}");
            let mut room = scatter.room(&batches);
            let (mut got, mut groups) = (vec![Vec::new(); 3], vec![0; 3]);
            for parts in batches {
                let mut scattered = scatter.place(&exec, parts, room);
                for group in scattered.groups(20) {
                    let part = group.part;
                    groups[part] += 1;
                    for (start, end) in [0].iter().chain(&group.ends).zip(&group.ends) {
                        let bucket = &group.items[*start..*end];
                        assert!(bucket.iter().all(|n| n >> 8 == bucket[0] >> 8));
                        got[part].extend_from_slice(bucket);
                    }
                }
                room = scattered.into_room();
            }
            assert_eq!(got, want);
            assert_eq!(groups, scatter.groups(20));
        }
    }

    #[test]
    fn batches_have_enough_parts_and_items() {
        let exec = Threads::new(1).unwrap();
        let scans = (0..4).map(|part| Numbers(part, vec![0; 10])).collect();
        let scatter = Scatter::new(&exec, scans, 4, 1, |_: &u32| 0);
        assert_eq!(scatter.batches(1, 20), [0..2, 2..4]);
        assert_eq!(scatter.batches(3, 1), [0..3, 3..4]);
        assert_eq!(scatter.batches(9, 1).first(), Some(&(0..4)));
    }
}
