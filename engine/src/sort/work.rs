//! Divides the entries of all sort buffers into tasks, each sorted and reduced by one thread. Usually a task is one key
//! range.
//!
//! A range can be far too large for one task, if the sample was misleading or there was none. Such a range is first
//! subdivided in parallel, using a new sample of its entries.

use std::ops::RangeInclusive;

use super::buckets::Buckets;
use super::buffer::{Entry, SortBuffer};
use super::radix::Prefixed;
use super::ranges::Ranges;
use super::scatter::{Scan, Scatter, Scattered};
use crate::exec::Exec;
use crate::knob;

/// A range with more entries than this is divided into several tasks.
const HEAVY: usize = 1 << 17;
/// Average number of entries in a task of a divided range.
const SLICE: usize = 1 << 13;
/// Average number of entries in a bucket of a divided range. A task takes several buckets.
const BUCKET_ENTRIES: usize = 384;
/// Approximate number of entries that are sampled to divide a range.
const SAMPLE_ENTRIES: usize = 1 << 16;

/// Neighbouring keys that one thread sorts and reduces.
pub(crate) struct Task<'l> {
    /// The entries, in input order.
    pub(crate) blocks: Vec<&'l [Entry]>,
    /// Length of the prefix that all their keys have in common, in bytes.
    pub(crate) skip: usize,
    /// The parts that the keys may belong to.
    pub(crate) parts: RangeInclusive<usize>,
}

/// The entries of all sort buffers by key range. Large ranges are divided further.
pub(crate) struct Division<'l> {
    ranges: Vec<(Vec<&'l [Entry]>, Option<Divided>)>,
}

struct Divided {
    scattered: Scattered<Entry>,
    fitted: Buckets,
}

impl<'l> Division<'l> {
    /// Groups the entries of the sort buffers by range. The buffers must be in input order and have the same
    /// ranges.
    pub(crate) fn new(exec: &dyn Exec, buffers: impl Iterator<Item = &'l SortBuffer>) -> Self {
        let mut ranges: Vec<Vec<&[Entry]>> = Vec::new();
        for buffer in buffers {
            let buffer_ranges = buffer.ranges();
            ranges.resize(buffer_ranges.len(), Vec::new());
            for (range, blocks) in ranges.iter_mut().zip(buffer_ranges) {
                range.extend(blocks);
            }
        }

        let divide = |blocks: Vec<&'l [Entry]>| {
            let n: usize = blocks.iter().map(|b| b.len()).sum();
            let divided = if n > knob!(HEAVY, 256, 4096) { Some(Divided::new(exec, &blocks, n)) } else { None };
            (blocks, divided)
        };
        Self { ranges: ranges.into_iter().map(divide).collect() }
    }

    /// The tasks, in the order of their keys. `splitters` holds the first key of each part except the first.
    pub(crate) fn tasks(&self, ranges: &Ranges, splitters: &[Vec<u8>]) -> Vec<Task<'_>> {
        let placed: Vec<(u64, usize)> = splitters.iter().map(|splitter| ranges.of(splitter)).collect();
        let mut tasks = Vec::new();
        for (range, (blocks, divided)) in self.ranges.iter().enumerate() {
            let first_part = placed.partition_point(|&(_, splitter_range)| splitter_range < range);
            let splitter_count = placed[first_part..].partition_point(|&(_, splitter_range)| splitter_range == range);
            let range_splitters = &placed[first_part..][..splitter_count];
            let skip = ranges.skip(range);
            match divided {
                None if blocks.is_empty() => {}
                None => tasks.push(Task {
                    blocks: blocks.clone(),
                    skip,
                    parts: first_part..=first_part + range_splitters.len(),
                }),
                Some(Divided { scattered, fitted }) => {
                    let part_at = |bucket| {
                        let earlier_splitters =
                            range_splitters.partition_point(|&(prefix, _)| fitted.of(prefix) < bucket);
                        first_part + earlier_splitters
                    };
                    let slices = scattered.slices(knob!(SLICE, 64, 1024));
                    for (buckets, entries) in slices {
                        let parts = part_at(buckets.start)..=part_at(buckets.end);
                        tasks.push(Task { blocks: vec![entries], skip, parts });
                    }
                }
            }
        }
        tasks
    }
}

impl Divided {
    fn new(exec: &dyn Exec, blocks: &[&[Entry]], n: usize) -> Self {
        let step = (n / SAMPLE_ENTRIES).max(1);
        let entries = blocks.iter().copied().flatten();
        let sample: Vec<u64> = entries.step_by(step).map(Prefixed::prefix).collect();
        let fitted = Buckets::fit(&sample, n, BUCKET_ENTRIES);
        // Use one scan per thread instead of one per block, because each scan allocates its own histogram.
        let blocks_per_scan = blocks.len().div_ceil(exec.threads()).max(1);
        let scans: Vec<Blocks<'_>> = blocks.chunks(blocks_per_scan).map(Blocks).collect();
        let parts = 1;
        let scatter = Scatter::new(exec, scans, parts, fitted.count(), |e: &Entry| fitted.of(e.prefix()));
        Self { scattered: scatter.place_all(exec), fitted }
    }
}

/// Consecutive blocks of sort buffers, scanned together.
struct Blocks<'b>(&'b [&'b [Entry]]);

impl Scan for Blocks<'_> {
    type Item = Entry;
    fn part(&self) -> usize {
        0
    }
    fn scan(&self, mut visit: impl FnMut(Entry)) {
        for block in self.0 {
            for entry in *block {
                visit(*entry);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::app::{Chunk, Emit, Format};
    use crate::exec::Threads;
    use crate::sort::buffer::{Shapes, SortBufferEmitter};
    use crate::sort::radix::Sorter;
    use crate::stats::Tally;
    use crate::value::Stable;

    /// Sorts records of eight bytes task by task, and compares with a standard sort.
    fn check(input: &[u8], ranges: &Ranges, splitters: &[Vec<u8>], tasks_at_least: usize) {
        let chunk = Chunk::new(input, Format::Fixed(8), 0, "");
        let (mut buffer, mut tally, shapes) = (SortBuffer::new(ranges), Tally::default(), Shapes::default());
        let mut emitter = SortBufferEmitter::new(&mut buffer, &mut tally, ranges, &shapes, &chunk, Stable::of(input));
        chunk.records().for_each(|record| Emit::<()>::emit(&mut emitter, record, ()));
        drop(emitter);
        let known = shapes.known();
        let exec = Threads::new(2).unwrap();
        let division = Division::new(&exec, std::iter::once(&buffer));
        let tasks = division.tasks(ranges, splitters);
        assert!(tasks.len() >= tasks_at_least, "{} tasks", tasks.len());
        let (mut got, mut sorter, mut part) = (Vec::new(), Sorter::default(), 0);
        for task in tasks {
            assert!(*task.parts.start() >= part, "tasks are in the order of their parts");
            part = *task.parts.end();
            // SAFETY: sort buffer and input are alive.
            for entry in unsafe { known.sort(&mut sorter, &task.blocks, task.skip) } {
                // SAFETY: as above.
                let key = unsafe { known.key(entry) };
                assert!(task.parts.contains(&splitters.partition_point(|s| s.as_slice() <= key)));
                got.push(key);
            }
        }
        let mut want: Vec<&[u8]> = input.chunks(8).collect();
        want.sort();
        assert!(got == want);
    }

    fn numbers(n: u64, of: impl Fn(u64) -> u64) -> Vec<u8> {
        (0..n).flat_map(|i| of(i).to_be_bytes()).collect()
    }

    fn scrambled(i: u64) -> u64 {
        i.wrapping_mul(0x9e37_79b9_7f4a_7c15)
    }

    fn keys_of(input: &[u8], every: usize) -> Vec<Vec<u8>> {
        let mut keys: Vec<Vec<u8>> = input.chunks(8).step_by(every).map(<[u8]>::to_vec).collect();
        keys.sort();
        keys
    }

    #[test]
    fn fitted_ranges_become_tasks() {
        let input = numbers(100_000, scrambled);
        let sample = keys_of(&input, 100);
        let splitters = [200, 500, 900].map(|i| sample[i].clone());
        check(&input, &Ranges::fit(&sample, 100_000, 1000), &splitters, 50);
    }

    #[test]
    fn a_heavy_range_is_divided() {
        let input = numbers(2 * HEAVY as u64, scrambled);
        let splitters = keys_of(&input, HEAVY / 2);
        check(&input, &Ranges::one(), &splitters[1..], 16);
    }

    #[test]
    fn a_misleading_sample_does_not_break_the_order() {
        let input = numbers(HEAVY as u64 + 5000, |i| scrambled(i) >> 20);
        let sample = keys_of(&numbers(1000, |i| i), 1);
        check(&input, &Ranges::fit(&sample, 1 << 20, 1000), &[vec![], vec![0], vec![0, 0, 1]], 2);
    }

    #[test]
    fn records_that_all_equal_the_splitters_are_sorted() {
        let input = numbers(HEAVY as u64 + 1, |_| 7);
        let key = input[..8].to_vec();
        check(&input, &Ranges::one(), &[key.clone(), key.clone(), key], 1);
    }
}
