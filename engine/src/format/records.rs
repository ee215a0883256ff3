//! The file format of intermediate datasets: records of arbitrary bytes, each terminated by the byte F5.
//!
//! Within a record, F5 is escaped as F6 00, and F6 as F6 01. So a reader can find the next record from any offset, as
//! with lines. Neither byte occurs in UTF-8, so text needs no escapes. This module does not interpret the content of
//! records.

use std::mem::MaybeUninit;
use std::ops::Range;

use super::Format;
use super::delimiter::Delimiter;
use super::separators::Separators;
use crate::mem::hash::pack;

const END: u8 = 0xf5;
const ESCAPE: u8 = 0xf6;
/// The byte that an escape stands for, indexed by the code that follows [`ESCAPE`].
const ESCAPED_BYTES: [u8; 2] = [END, ESCAPE];
/// Longest record in bytes, with its escapes.
const LONGEST: usize = 1 << 30;

/// The format in which jobs read such a dataset.
pub const FORMAT: Format = Format::Delimited(Delimiter::of_byte(END));

/// The error message for a dataset that cannot be decoded.
pub(crate) const DAMAGED: &str = "the result of an earlier step is damaged, or was written by another program";

/// Number of bytes that are copied, and checked for bytes to escape, at once.
const BLOCK: usize = 16;
/// Records of at least this many bytes are escaped while they are copied, because most of them need escapes.
const LONG: usize = 1 << 10;

/// Sets the top bit of each byte of `word` that is [`END`] or [`ESCAPE`]. Bytes above a real match may be set falsely,
/// but the result is zero only if there is no match.
#[inline(always)]
fn specials(word: u64) -> u64 {
    const ONES: u64 = 0x0101_0101_0101_0101;
    const TOP_BITS: u64 = ONES << 7;
    // Subtracting 1 from a zero byte sets its top bit.
    let zeros = |word: u64| word.wrapping_sub(ONES) & !word & TOP_BITS;
    let ends = ONES * u64::from(END);
    let escapes = ONES * u64::from(ESCAPE);
    zeros(word ^ ends) | zeros(word ^ escapes)
}

/// Appends a record.
pub fn write(record: &[u8], out: &mut Vec<u8>) {
    write_fields([record, &[], &[], &[]], out);
}

/// Appends a record that consists of these fields.
#[inline(always)]
pub(crate) fn write_fields([a, b, c, d]: [&[u8]; 4], out: &mut Vec<u8>) {
    let start = out.len();
    let len = a.len() + b.len() + c.len() + d.len();
    if len >= LONG {
        return write_long([a, b, c, d], out);
    }

    out.reserve(len + BLOCK + 1);
    let room = out.spare_capacity_mut();
    let mut has_special = copy(a, room);
    has_special |= copy(b, &mut room[a.len()..]);
    has_special |= copy(c, &mut room[a.len() + b.len()..]);
    has_special |= copy(d, &mut room[len - d.len()..]);
    room[len].write(END);

    // SAFETY: the fields and the terminator were written contiguously, so all of these bytes are initialised.
    unsafe { out.set_len(start + len + 1) };
    if has_special {
        escape(out, start..start + len);
    }
}

/// Room for a record of `len` bytes. In random bytes, one of 128 needs an escape. This allows for twice as many.
pub(crate) fn escaped_size(len: usize) -> usize {
    len + len / 64 + 1
}

/// Like [`write_fields`], in a single pass.
#[inline(never)]
fn write_long(fields: [&[u8]; 4], out: &mut Vec<u8>) {
    for field in fields {
        out.reserve(escaped_size(field.len()));

        let mut specials = Separators::of([END, ESCAPE], field);
        let mut start = 0;
        while let Some(offset) = specials.next() {
            out.extend_from_slice(&field[start..offset]);
            out.extend_from_slice(&[ESCAPE, field[offset] - END]);
            start = offset + 1;
        }
        out.extend_from_slice(&field[start..]);
    }
    out.push(END);
}

/// Copies `bytes` to the start of `room`, which must be at least [`BLOCK`] bytes longer. Returns whether any byte must
/// be escaped. The check reads the source during the copy. Reading the destination afterwards would stall the CPU,
/// because one load would span several recent stores.
#[inline(always)]
fn copy(bytes: &[u8], room: &mut [MaybeUninit<u8>]) -> bool {
    let Some(last) = bytes.last_chunk::<BLOCK>() else {
        let words = pack(bytes);
        let block = words.map(u64::to_le_bytes);
        room[..BLOCK].write_copy_of_slice(block.as_flattened());
        let matches = specials(words[0]) | specials(words[1]);
        return matches != 0;
    };
    let mut copy_at = |offset: usize, block: &[u8; BLOCK]| {
        room[offset..][..BLOCK].write_copy_of_slice(block);
        block.iter().fold(false, |any, byte| any | matches!(*byte, END | ESCAPE))
    };

    let (blocks, _) = bytes.as_chunks();
    let mut has_special = false;
    for (index, block) in blocks.iter().enumerate() {
        has_special |= copy_at(index * BLOCK, block);
    }
    has_special |= copy_at(bytes.len() - BLOCK, last);
    has_special
}

/// Escapes the last record of `out` in place. The record lies in this range, and its terminator must follow it.
#[inline(never)]
fn escape(out: &mut Vec<u8>, record: Range<usize>) {
    let Range { start, mut end } = record;
    let mut extra = out[start..end].iter().filter(|byte| matches!(**byte, END | ESCAPE)).count();
    out.resize(end + 1 + extra, END);

    // Work backwards, so that each byte moves only once.
    while extra > 0
        && let Some(distance) = memchr::memrchr2(END, ESCAPE, &out[start..end])
    {
        let offset = start + distance;
        let code = out[offset] - END;
        out.copy_within(offset + 1..end, offset + 1 + extra);
        let escape_start = offset + extra - 1;
        out[escape_start..][..2].copy_from_slice(&[ESCAPE, code]);
        end = offset;
        extra -= 1;
    }
}

/// Number of record terminators in `bytes`.
pub fn count(bytes: &[u8]) -> u64 {
    memchr::memchr_iter(END, bytes).count() as u64
}

/// Returns the number of rows in a record, given its first eight bytes.
pub type RowsOf = fn(&[u8]) -> u64;

/// Counts the rows of records that arrive in blocks.
pub(crate) struct RowCounter {
    rows_of: RowsOf,
    /// The first bytes of the current record, still escaped.
    head: Vec<u8>,
}

impl RowCounter {
    /// Enough for eight bytes with escapes.
    const HEAD: usize = 16;

    pub(crate) fn new(rows_of: RowsOf) -> Self {
        Self { rows_of, head: Vec::new() }
    }

    /// The number of rows in the records that end in this block.
    pub(crate) fn push(&mut self, block: &[u8]) -> u64 {
        let mut rows = 0;
        let mut start = 0;
        for end in memchr::memchr_iter(END, block) {
            self.extend(&block[start..end]);
            start = end + 1;

            self.head.pop_if(|last| *last == ESCAPE);
            self.head.push(END);
            read(&self.head, |head| {
                rows += (self.rows_of)(head);
                Some(())
            });
            self.head.clear();
        }

        self.extend(&block[start..]);
        rows
    }

    fn extend(&mut self, bytes: &[u8]) {
        let len = bytes.len().min(Self::HEAD - self.head.len());
        self.head.extend_from_slice(&bytes[..len]);
    }
}

/// The first record with its terminator, or all of `bytes` if there is no terminator.
pub fn first(bytes: &[u8]) -> &[u8] {
    memchr::memchr(END, bytes).map_or(bytes, |end| &bytes[..=end])
}

/// The last record of `bytes`, with its terminator.
pub(crate) fn last(bytes: &[u8]) -> &[u8] {
    let before_terminator = &bytes[..bytes.len().saturating_sub(1)];
    memchr::memrchr(END, before_terminator).map_or(bytes, |end| &bytes[end + 1..])
}

/// Calls `f` with each record of `bytes`. Returns `None` if the bytes are damaged or truncated, or if `f` returns
/// `None`.
#[inline(always)]
pub(crate) fn read(bytes: &[u8], mut f: impl FnMut(&[u8]) -> Option<()>) -> Option<()> {
    let mut specials = Separators::of([END, ESCAPE], bytes);
    let mut start = 0;
    let mut unescaped = Vec::new();

    while let Some(offset) = specials.next() {
        let mut record = bytes.get(start..offset)?;
        start = offset + 1;
        if bytes[offset] == ESCAPE {
            unescaped.extend_from_slice(record);
            let code = *bytes.get(start)?;
            let byte = *ESCAPED_BYTES.get(usize::from(code))?;
            unescaped.push(byte);
            start += 1;
            continue;
        }

        if !unescaped.is_empty() {
            unescaped.extend_from_slice(record);
            record = &unescaped;
        }

        f(record)?;
        unescaped.clear();
    }
    if start != bytes.len() || !unescaped.is_empty() {
        return None;
    }
    Some(())
}

/// Reads records that arrive in blocks.
#[derive(Debug, Default)]
pub struct Reader {
    /// The incomplete record at the end of the previous block, still escaped.
    incomplete: Vec<u8>,
}

impl Reader {
    /// Calls `f` with each record that ends in this block. Returns `None` if the bytes are damaged, or if `f` returns
    /// `None`.
    pub fn push(&mut self, mut block: &[u8], mut f: impl FnMut(&[u8]) -> Option<()>) -> Option<()> {
        let complete = memchr::memrchr(END, block).map_or(0, |end| end + 1);
        let incomplete = block.split_off(complete..)?;
        if !self.incomplete.is_empty() && !block.is_empty() {
            let first_end = memchr::memchr(END, block)?;
            let remainder = block.split_off(..=first_end)?;
            self.incomplete.extend_from_slice(remainder);
            read(&self.incomplete, &mut f)?;
            self.incomplete.clear();
        }

        read(block, &mut f)?;
        self.incomplete.extend_from_slice(incomplete);
        if self.incomplete.len() > LONGEST {
            return None;
        }
        Some(())
    }

    /// Whether the bytes so far end with a whole record.
    pub fn is_complete(&self) -> bool {
        self.incomplete.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn records_of<'b>(blocks: impl IntoIterator<Item = &'b [u8]>) -> Option<Vec<Vec<u8>>> {
        let (mut reader, mut all) = (Reader::default(), Vec::new());
        for block in blocks {
            reader.push(block, |record| {
                all.push(record.to_vec());
                Some(())
            })?;
        }
        reader.is_complete().then_some(all)
    }

    #[test]
    fn damaged_and_truncated_records_are_rejected() {
        assert_eq!(records_of([&b"a\xf6\x00\xf6\x01\xf5"[..]]), Some(vec![b"a\xf5\xf6".to_vec()]));
        for bytes in [&b"a"[..], b"\xf6", b"\xf6\x02\xf5", b"\xf6\xf5"] {
            assert_eq!(records_of([bytes]), None, "{bytes:?}");
        }
    }

    proptest! {
        #[test]
        fn a_long_record_is_escaped_like_its_short_pieces(
            record in vec(prop_oneof![Just(END), Just(ESCAPE), any::<u8>()], LONG..2 * LONG),
            cut in 0..LONG,
        ) {
            let mut expected = Vec::new();
            for piece in record.chunks(LONG / 2) {
                write(piece, &mut expected);
                expected.pop();
            }
            expected.push(END);

            let mut bytes = Vec::new();
            write_fields([&record[..cut], &[], &record[cut..], &[]], &mut bytes);
            prop_assert_eq!(bytes, expected);
        }

        #[test]
        fn records_survive_any_cut(
            records in vec(vec(prop_oneof![Just(END), Just(ESCAPE), 0..3u8, 0xf3..0xf9u8, any::<u8>()], 0..9), 0..9),
            (long, at) in (0..80usize, 0..80usize),
            size in 1..20usize,
        ) {
            let (mut bytes, mut records) = (Vec::new(), records);
            records.push(Vec::from_iter((0..long).map(|n| if n == at { END } else { END - 1 })));
            records.iter().for_each(|record| write(record, &mut bytes));
            prop_assert_eq!(count(&bytes), records.len() as u64);
            prop_assert_eq!(records_of(bytes.chunks(size)), Some(records.clone()));
            let rows_of = |head: &[u8]| head.iter().take(8).map(|byte| u64::from(*byte)).sum();
            let mut counter = RowCounter::new(rows_of);
            let rows: u64 = bytes.chunks(size).map(|block| counter.push(block)).sum();
            prop_assert_eq!(rows, records.iter().map(|record| rows_of(record)).sum::<u64>());
            let chunk = |start| records_of([&bytes[FORMAT.cut(&bytes, start, start + size)]]).unwrap();
            prop_assert_eq!(Vec::from_iter((0..bytes.len()).step_by(size).flat_map(chunk)), records);
        }
    }
}
