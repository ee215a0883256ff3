//! A fast path for apps whose reducer is the identity: writes sorted records of equal length without calling the
//! reducer.
//!
//! Such a sort is bound by memory latency, because it reads its records in random order. The copy loop here is short
//! enough that the processor can copy some records while later ones are still being loaded.

use super::buffer::{Entry, ShapeTable};
use super::radix::Prefixed;
use crate::mem::prefetch::{LINE, TOUCHED, prefetch};
use crate::output::{Output, copy};

/// Maximum record length for the fast path, in bytes. For longer records, copying takes more time than the cache
/// misses.
const LONGEST: usize = 3 * LINE;
/// Prefetch distance, in records.
const AHEAD: usize = 24;

/// A fast path that replaces `reduce_entries` if [`App::is_identity`](crate::app::App::is_identity) holds. Returns
/// `false`, and writes nothing, unless all records are short and have the same length.
///
/// # Safety
/// As for [`ShapeTable::key`].
pub(crate) unsafe fn copy_entries(entries: &[Entry], shapes: &ShapeTable, out: &mut Output<'_>) -> bool {
    let Some(len @ 1..=LONGEST) = shapes.common_len(entries) else { return false };
    for equal_keys in entries.chunk_by(|a, b| a.prefix() == b.prefix()) {
        if out.heaviest.would_keep(equal_keys.len() as u64) {
            // SAFETY: passed on to the caller.
            let key = unsafe { shapes.key(&equal_keys[0]) };
            out.heaviest.record(key, equal_keys.len() as u64);
        }
    }

    for (number, batch) in entries.chunks(TOUCHED).enumerate() {
        let from_batch = &entries[number * TOUCHED..];
        let later = from_batch.get(AHEAD..AHEAD + batch.len()).unwrap_or(batch);
        // SAFETY: each entry has `len` bytes at its address.
        unsafe { copy_records(batch, later, len, out) };
    }
    true
}

/// Writes the records of `entries`, and prefetches one record of `later` for each.
///
/// # Safety
/// Each of `entries` must have `len` readable bytes at its address.
#[inline(never)]
unsafe fn copy_records(entries: &[Entry], later: &[Entry], len: usize, out: &mut Output<'_>) {
    let separator = out.separator().unwrap_or(0);
    let step = if out.separator().is_some() { len + 1 } else { len };
    out.reserve(entries.len() * step + 1);
    let start = out.buf.as_mut_ptr();
    let mut end = out.buf.len();

    // SAFETY: there is room for the records and a byte after them. If there is no separator, the next record overwrites
    // the extra byte.
    unsafe {
        for (entry, later) in entries.iter().zip(later) {
            for offset in [0, len / 2, len - 1] {
                prefetch(later.address().addr() + offset);
            }
            copy(entry.address(), start.add(end), len);
            start.add(end + len).write(separator);
            end += step;
        }
        out.buf.set_len(end);
    }
    out.records += entries.len() as u64;
}

#[cfg(test)]
mod tests {
    use super::super::ranges::Ranges;
    use super::*;
    use crate::app::{Bytes, Chunk, Emit, Format};
    use crate::scratch::Memory;
    use crate::sort::buffer::{Shapes, SortBuffer, SortBufferEmitter};
    use crate::sort::radix::Sorter;
    use crate::stats::Tally;
    use crate::value::Stable;

    /// Sorts slices of `input` by their first bytes. Returns the output, or `None` if the fast path does not apply.
    fn copied(input: &[u8], records: &[&[u8]], separator: Option<u8>) -> Option<Vec<u8>> {
        let (chunk, ranges, scratch) = (Chunk::new(input, Format::Lines, 0, ""), Ranges::one(), Memory::default());
        let (mut log, mut tally, shapes) = (SortBuffer::new(&ranges), Tally::default(), Shapes::default());
        let mut emitter = SortBufferEmitter::new(&mut log, &mut tally, &ranges, &shapes, &chunk, Stable::of(input));
        records.iter().for_each(|record| Emit::<Bytes>::emit(&mut emitter, &record[..1], record));
        drop(emitter);
        let (known, mut sorter, mut out) =
            (shapes.known(), Sorter::default(), Output::new(&[], separator, None, &scratch));
        // SAFETY: the records and the sort buffer are alive.
        let is_copied = unsafe { copy_entries(known.sort(&mut sorter, &log.ranges().concat(), 0), &known, &mut out) };
        assert_eq!(out.records, if is_copied { records.len() as u64 } else { 0 });
        is_copied.then_some(out.buf)
    }

    #[test]
    fn records_of_one_length_are_copied_in_order() {
        let input: Vec<u8> = (0..300 * LONGEST).map(|n| (n * n % 251) as u8).collect();
        for (len, n) in (1..=LONGEST).zip([1, AHEAD, TOUCHED, TOUCHED + AHEAD, 300].into_iter().cycle()) {
            let records: Vec<&[u8]> = input.chunks(len).take(n).collect();
            let mut sorted = records.clone();
            sorted.sort_by_key(|record| record[0]);
            assert_eq!(copied(&input, &records, None), Some(sorted.concat()));
            assert_eq!(copied(&input, &records, Some(b'\n')), Some([sorted.join(&b'\n'), vec![b'\n']].concat()));
        }
    }

    #[test]
    fn other_records_are_left_to_the_reducer() {
        let (input, elsewhere) = ([7; LONGEST + 1], [7; 2]);
        for records in [&[&input[..2], &input[..3]][..], &[&input[..2], &elsewhere], &[&elsewhere], &[&input], &[]] {
            assert_eq!(copied(&input, records, None), None);
        }
    }
}
