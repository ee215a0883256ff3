//! The format of datasets that hold typed pairs: records of any bytes, each followed by the byte F5.
//!
//! Within a record, F5 is written as F6 00, and F6 as F6 01. So a part can be divided at any offset, like lines. Neither
//! byte occurs in UTF-8. Only the code that writes and reads a record knows its meaning.

use std::ops::Range;

use crate::app::{Delimiter, Format};

const END: u8 = 0xf5;
const ESCAPE: u8 = 0xf6;
/// Longest record in bytes.
const LONGEST: usize = 1 << 30;

/// The format in which jobs read such a dataset.
pub(crate) const FORMAT: Format = Format::Delimited(Delimiter::of_byte(END));

/// Words at the start of a search that are tested one by one. For short records that is quicker than a call of `memchr`.
const NEAR_WORDS: usize = 4;

/// The top bit of each byte of a word that is [`END`] or [`ESCAPE`], and maybe of bytes above such a byte.
#[inline(always)]
fn specials(word: u64) -> u64 {
    const ONES: u64 = u64::MAX / 0xff;
    let zeros = |word: u64| word.wrapping_sub(ONES) & !word & (ONES << 7);
    zeros(word ^ (ONES * u64::from(END))) | zeros(word ^ (ONES * u64::from(ESCAPE)))
}

/// Offset of the first [`END`] or [`ESCAPE`].
#[inline(always)]
fn find_special(bytes: &[u8]) -> Option<usize> {
    let mut at = 0;
    for word in bytes.as_chunks().0.iter().take(NEAR_WORDS) {
        match specials(u64::from_le_bytes(*word)) {
            0 => at += word.len(),
            found => return Some(at + found.trailing_zeros() as usize / 8),
        }
    }
    memchr::memchr2(END, ESCAPE, &bytes[at..]).map(|far| at + far)
}

/// Appends a record.
pub fn write(record: &[u8], out: &mut Vec<u8>) {
    write_with(out, |out| out.extend_from_slice(record));
}

/// Appends the record that `write` appends.
#[inline(always)]
pub(crate) fn write_with(out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
    let start = out.len();
    write(out);
    let end = out.len();
    // With more bytes after it, the search tests whole words.
    out.extend_from_slice(&[END; 8]);
    match find_special(&out[start..]).map(|at| start + at) {
        Some(first) if first < end => escape(out, first..end),
        _ => out.truncate(end + 1),
    }
}

/// Escapes the end of a record, and ends it.
fn escape(out: &mut Vec<u8>, Range { mut start, end }: Range<usize>) {
    let (first, escaped) = (start, out.len());
    while let Some(at) = find_special(&out[start..escaped]).map(|at| start + at).filter(|at| *at < end) {
        out.extend_from_within(start..at);
        out.extend_from_slice(&[ESCAPE, out[at] - END]);
        start = at + 1;
    }
    out.extend_from_within(start..=end);
    out.drain(first..escaped);
}

/// Number of records that end in these bytes.
pub(crate) fn count(bytes: &[u8]) -> u64 {
    memchr::memchr_iter(END, bytes).count() as u64
}

/// Reads records that arrive in blocks.
#[derive(Debug, Default)]
pub struct Reader {
    /// The current record so far.
    record: Vec<u8>,
    /// Whether the last block ended within an escape.
    is_escaped: bool,
}

impl Reader {
    /// Calls `f` with each record that ends in this block. Returns `None` if the bytes are damaged, or `f` does.
    #[inline]
    pub fn push(&mut self, mut block: &[u8], mut f: impl FnMut(&[u8]) -> Option<()>) -> Option<()> {
        while let Some((&first, rest)) = block.split_first() {
            if std::mem::take(&mut self.is_escaped) {
                self.record.push(*[END, ESCAPE].get(usize::from(first))?);
                block = rest;
            }
            let (plain, rest) = block.split_at(find_special(block).unwrap_or(block.len()));
            if self.record.len() + plain.len() > LONGEST {
                return None;
            }
            match rest.first() {
                // Most records are passed on without a copy.
                Some(&END) if self.record.is_empty() => f(plain)?,
                Some(&END) => {
                    self.record.extend_from_slice(plain);
                    f(&self.record)?;
                    self.record.clear();
                }
                other => {
                    self.record.extend_from_slice(plain);
                    self.is_escaped = other.is_some();
                }
            }
            block = rest.get(1..).unwrap_or_default();
        }
        Some(())
    }

    /// Whether the bytes so far end with a whole record.
    pub fn is_complete(&self) -> bool {
        self.record.is_empty() && !self.is_escaped
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn read<'b>(blocks: impl IntoIterator<Item = &'b [u8]>) -> Option<Vec<Vec<u8>>> {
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
        assert_eq!(read([&b"a\xf6\x00\xf6\x01\xf5"[..]]), Some(vec![b"a\xf5\xf6".to_vec()]));
        for bytes in [&b"a"[..], b"\xf6", b"\xf6\x02\xf5", b"\xf6\xf5"] {
            assert_eq!(read([bytes]), None, "{bytes:?}");
        }
    }

    proptest! {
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
            prop_assert_eq!(read(bytes.chunks(size)), Some(records.clone()));
            let chunk = |start| read([&bytes[FORMAT.cut(&bytes, start, start + size)]]).unwrap();
            prop_assert_eq!(Vec::from_iter((0..bytes.len()).step_by(size).flat_map(chunk)), records);
        }
    }
}
