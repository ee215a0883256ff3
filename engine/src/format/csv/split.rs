//! Splits a block of CSV into rows and cells in a single pass. [`Table::rows`](super::Table::rows) gives the same cells, but first scans
//! each row for its end.

use std::borrow::Cow;

use super::{Csv, ONE_COLUMN};
use crate::format::BYTE_ORDER_MARK;

/// The rows of a block, from [`Table::split`](super::Table::split).
#[derive(Clone, Debug)]
pub struct Split<'b> {
    csv: Csv,
    block: &'b [u8],
    rest: &'b [u8],
}

impl<'b> Split<'b> {
    pub(super) fn new(csv: Csv, block: &'b [u8]) -> Self {
        Self { csv, block, rest: block }
    }

    /// Replaces `cells` by those of the next row, and returns that row's offset in the block.
    pub fn next_row(&mut self, cells: &mut Vec<Cow<'b, [u8]>>) -> Option<usize> {
        loop {
            cells.clear();
            let row = match self.usual_row(cells) {
                Some(row) => row,
                None => {
                    let row = self.csv.next(&mut self.rest)?;
                    cells.clear();
                    cells.extend(self.csv.cells(row));
                    row
                }
            };

            if !self.csv.is_blank(row) {
                return Some(row.as_ptr().addr() - self.block.as_ptr().addr());
            }
        }
    }

    /// Takes the next row, and appends its cells. Takes nothing if the row begins with a byte order mark, or if it
    /// may end within the last eight bytes of the block.
    #[inline]
    fn usual_row(&mut self, cells: &mut Vec<Cow<'b, [u8]>>) -> Option<&'b [u8]> {
        let csv = self.csv;
        let separator = csv.separator.unwrap_or(ONE_COLUMN);
        let mut rest = self.rest;
        if rest.starts_with(BYTE_ORDER_MARK) {
            return None;
        }

        loop {
            while csv.is_padding(*rest.first()?) {
                rest = &rest[1..];
            }

            // Each branch pushes its own cell. A shared `push` would copy it through the stack, and stall the CPU.
            let after = if rest.first().copied() == csv.quote {
                push_quoted(csv, rest, separator, cells)?
            } else {
                let (cell, after) = rest.split_at(find_cell_end(rest, separator)?);
                cells.push(Cow::Borrowed(cell));
                after
            };

            rest = &after[1..];
            if after[0] != separator {
                let row = &self.rest[..self.rest.len() - after.len()];
                self.rest = rest.strip_prefix(b"\n").unwrap_or(rest);
                return Some(row);
            }
        }
    }
}

/// Appends the quoted cell at the start of `text`, and returns the text from its separator or line end on.
#[inline(never)]
fn push_quoted<'b>(csv: Csv, text: &'b [u8], separator: u8, cells: &mut Vec<Cow<'b, [u8]>>) -> Option<&'b [u8]> {
    let quoted = csv.quoted_len(text);
    let unquoted = find_cell_end(&text[quoted..], separator)?;
    let (cell, after) = text.split_at(quoted + unquoted);
    cells.push(csv.unquoted(cell, quoted));
    Some(after)
}

/// The offset of the first separator or line end. It looks at eight bytes at a time, and ignores a shorter remainder.
/// Most cells are too short for `memchr` to repay its call.
#[inline]
fn find_cell_end(text: &[u8], separator: u8) -> Option<usize> {
    let (words, _) = text.as_chunks();
    for (n, word) in words.iter().enumerate() {
        let word = u64::from_le_bytes(*word);
        let matches = first_match(word, separator) | first_match(word, b'\n') | first_match(word, b'\r');
        if matches != 0 {
            return Some(8 * n + matches.trailing_zeros() as usize / 8);
        }
    }
    None
}

/// A word whose lowest set bit lies in the first byte of `word` that equals `byte`; 0 if there is none.
#[inline]
fn first_match(word: u64, byte: u8) -> u64 {
    const ONES: u64 = u64::from_le_bytes([1; 8]);

    let difference = word ^ (ONES * u64::from(byte));
    difference.wrapping_sub(ONES) & !difference & (ONES << 7)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::super::Table;
    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { cases: 2000, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]
        #[test]
        fn one_pass_gives_the_cells_of_two(
            text in "([a\"'\\\\, \r\n\u{feff}]|,\"|abcdefg){0,40}",
            backslash in any::<bool>(),
            quote in prop::sample::select(vec![None, Some(b'"'), Some(b'\'')]),
            header in prop::sample::select(vec![",a,b\n", ",a, b\n", " a b\n"]),
        ) {
            let table = Table::new(Csv { backslash, quote, ..Csv::default() }, header.as_bytes());
            let mut split = table.split(text.as_bytes());
            let mut cells = Vec::new();
            for (offset, expected) in table.rows(text.as_bytes()) {
                prop_assert_eq!(split.next_row(&mut cells), Some(offset));
                prop_assert_eq!(&cells, &Vec::from_iter(expected));
            }
            prop_assert_eq!(split.next_row(&mut cells), None);
        }
    }
}
