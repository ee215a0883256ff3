//! One pass of a parallel radix sort. It leaves small buckets, which callers sort within the cache.
//!
//! The threads count their items first. Each then owns a range of every bucket and writes without locks.

use crate::memory::Pages;
use crate::threads::{THREADS, parallel};

pub struct Buckets<T> {
    items: Pages<T>,
    /// The offset of each bucket in `items`, and then the number of items.
    starts: Vec<u32>,
}

/// Adjacent buckets, for one thread to sort.
pub struct Group<'a, T> {
    pub items: &'a mut [T],
    starts: &'a [u32],
}

impl<T: Copy + Send + Sync> Buckets<T> {
    /// `items_of(thread)` yields that thread's items as `(bucket, item)` pairs.
    ///
    /// # Safety
    /// It must yield exactly `counts[thread][bucket]` items for each bucket. Zero bytes must be a valid `T`.
    pub unsafe fn scatter<I>(counts: [&[u32]; THREADS], items_of: impl Fn(usize) -> I + Sync) -> Self
    where
        I: Iterator<Item = (usize, T)>,
    {
        let buckets = counts[0].len();
        let mut cursors = [(); THREADS].map(|()| vec![0; buckets]);
        let mut starts = vec![0; buckets + 1];
        let mut total = 0;
        for bucket in 0..buckets {
            for thread in 0..THREADS {
                cursors[thread][bucket] = total;
                total += counts[thread][bucket];
            }
            starts[bucket + 1] = total;
        }
        // SAFETY: The caller guarantees that zero bytes are valid.
        let items = unsafe { Pages::<T>::zeroed(total as usize) };
        parallel(cursors.into_iter().enumerate(), |(thread, mut cursors)| {
            let start = items.start();
            for (bucket, item) in items_of(thread) {
                // SAFETY: The counts are exact, so the cursor stays in this thread's range of the bucket.
                unsafe {
                    let cursor = cursors.get_unchecked_mut(bucket);
                    start.add(*cursor as usize).write(item);
                    *cursor += 1;
                }
            }
        });
        Self { items, starts }
    }

    /// Splits the buckets into `groups` groups with about equal numbers of items.
    pub fn split(&mut self, groups: usize) -> impl Iterator<Item = Group<'_, T>> {
        let (total, starts) = (self.items.len(), &self.starts);
        let first_bucket = move |group| starts.partition_point(|&start| (start as usize) < total * group / groups);
        let mut rest = &mut self.items[..];
        (0..groups).map(move |group| {
            let (first, end) = (first_bucket(group), first_bucket(group + 1));
            let items = rest.split_off_mut(..(starts[end] - starts[first]) as usize).unwrap();
            Group { items, starts: &starts[first..=end] }
        })
    }
}

impl<T> Group<'_, T> {
    /// Skips empty buckets.
    pub fn buckets(&mut self) -> impl Iterator<Item = &mut [T]> {
        let mut rest = &mut self.items[..];
        let sizes = self.starts.windows(2).map(|bounds| (bounds[1] - bounds[0]) as usize);
        sizes.filter(|&size| size > 0).map(move |size| rest.split_off_mut(..size).unwrap())
    }
}
