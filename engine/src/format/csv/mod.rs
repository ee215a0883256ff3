//! Rows of CSV files (RFC 4180): lines, except that quoted cells may contain line ends.
//!
//! As in Python's `csv` module, a quote starts a quoted cell only at the beginning of a cell, and is an ordinary
//! character elsewhere. Rows end with LF, CR LF or CR. Empty lines are not rows. `dialect` has the variants of the
//! format, `header` detects the variant of a file, `guess` finds its header, `checks` refuses an unclear one,
//! and `cells` splits rows. `split` finds rows and cells at once. `written` has the rules by which cells are written.
//!
//! A chunk that starts in the middle of a file must find out whether it starts inside a quoted cell. To do so, it scans
//! some of the preceding text twice: once assuming that the scan starts inside a quoted cell, and once assuming that it
//! does not. The two scans usually agree after a few cells. If they do not, a scan that finds an overlong cell is
//! discarded. If neither finds such a cell, both scans restart further back.

mod cells;
mod checks;
mod dialect;
mod guess;
mod header;
mod split;
pub(crate) mod written;

use std::ops::Range;

use super::BYTE_ORDER_MARK;
pub use cells::{Cells, Table};
pub(crate) use checks::{FirstHeader, HeaderError};
pub use dialect::Csv;
pub(crate) use header::{Doubt, Header, SEARCH_BYTES};
pub use split::Split;

/// Maximum length of a quoted cell in bytes. Bounds how much text before a chunk is scanned to find its first row.
pub(crate) const LONGEST_CELL: usize = 16 << 20;
/// Number of bytes before a chunk that the first scan covers. Each further scan covers four times as many.
const FIRST_LOOKBACK: usize = 64 << 10;
/// The separators that can be detected. If several split a header into equally many cells, the last one in this list
/// wins. The comma is first because it is the most likely to occur inside a column name.
const SEPARATORS: &[u8] = b",;\t";
/// A dummy separator (ASCII's unit separator) for a table with one column, so that its cells may contain any of the
/// usual separators.
const ONE_COLUMN: u8 = 0x1f;

/// Why a quoted cell is malformed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BadQuote {
    /// The cell has no closing quote.
    Unclosed,
    /// Text follows the closing quote, which no CSV writer produces.
    TextAfter,
}

impl Csv {
    /// Whether the quote at `offset` starts a quoted cell, assuming that `offset` is not inside one.
    fn opens_cell(self, text: &[u8], offset: usize) -> bool {
        let spaces = text[..offset].iter().rev().take_while(|byte| self.is_padding(**byte)).count();
        let before = &text[..offset - spaces];
        if before.last().is_some_and(|byte| self.may_separate(*byte)) {
            return true;
        }

        let row = before.strip_suffix(BYTE_ORDER_MARK).unwrap_or(before);
        matches!(row.last(), None | Some(b'\n' | b'\r'))
    }

    /// Whether `byte` is the separator or, if that is not detected yet, one of the possible separators.
    #[inline(always)]
    fn may_separate(self, byte: u8) -> bool {
        match self.separator {
            Some(separator) => byte == separator,
            None => SEPARATORS.contains(&byte),
        }
    }

    /// Scans a range for quoted cells. If the range starts inside a quoted cell, `open` is the offset of that cell's
    /// opening quote. Returns the same information for the end of the range. The range must not end within an escape
    /// sequence.
    ///
    /// # Errors
    /// Fails with the offset of the opening quote if a cell is longer than [`LONGEST_CELL`].
    fn scan_quotes(self, text: &[u8], range: Range<usize>, open: Option<usize>) -> Result<Option<usize>, usize> {
        self.scan_quoted_cells(text, range, open, |_| {})
    }

    /// Like [`Csv::scan_quotes`], but also calls `closed` with the range of each quoted cell that ends, including its
    /// quotes.
    #[inline(always)]
    fn scan_quoted_cells(
        self,
        text: &[u8],
        range: Range<usize>,
        mut open: Option<usize>,
        mut closed: impl FnMut(Range<usize>),
    ) -> Result<Option<usize>, usize> {
        let Some(quote) = self.quote else { return Ok(None) };
        let mut offset = range.start;
        let end = range.end;
        loop {
            let limit = open.map_or(end, |opening| end.min(opening + LONGEST_CELL));
            let distance = text.get(offset..limit).and_then(|rest| match open {
                Some(_) if self.backslash => memchr::memchr2(quote, b'\\', rest),
                _ => memchr::memchr(quote, rest),
            });
            let Some(distance) = distance else {
                return match open {
                    Some(opening) if opening + LONGEST_CELL <= end => Err(opening),
                    open => Ok(open),
                };
            };

            let found = offset + distance;
            offset = found + 1;
            match open {
                // Skip an escape sequence in a quoted cell: a doubled quote, or a backslash and the next byte.
                Some(_) if text[found] != quote || text.get(offset) == Some(&quote) => offset += 1,
                Some(opening) => {
                    closed(opening..offset);
                    open = None;
                }
                None if self.opens_cell(text, found) => open = Some(found),
                None => {}
            }
        }
    }

    /// The last offset up to `offset` that does not directly follow a quote or an escaping backslash, and so is not
    /// inside an escape sequence.
    fn between_escapes(self, text: &[u8], offset: usize) -> usize {
        let is_backslash = |byte: &u8| self.backslash && *byte == b'\\';
        let escapes = |byte: &u8| Some(*byte) == self.quote || is_backslash(byte);
        let last_plain = text[..offset].iter().rposition(|byte| !escapes(byte));
        last_plain.map_or(0, |last| last + 1)
    }

    /// If `offset` is inside a quoted cell, finds the offset of its opening quote. Scans as little of the preceding
    /// text as possible. Also returns whether the answer is certain even if `text` is not the start of the file.
    fn open_at(self, text: &[u8], offset: usize) -> (Option<usize>, bool) {
        // Without any quote, the two scans would never agree, and would each cover this text more than once.
        let earliest = offset.saturating_sub(LONGEST_CELL);
        if let Some(quote) = self.quote
            && memchr::memrchr(quote, &text[earliest..offset]).is_none()
        {
            return (None, earliest > 0);
        }

        let mut size = FIRST_LOOKBACK;
        loop {
            let from = self.between_escapes(text, offset.saturating_sub(size));
            let outside = self.scan_quotes(text, from..offset, None);
            if from == 0 {
                return (outside.unwrap_or_default(), false);
            }

            let inside = self.scan_quotes(text, from..offset, Some(from));
            match (outside, inside) {
                (Ok(open), Err(_)) | (Err(_), Ok(open)) => return (open, true),
                (Ok(open), Ok(same)) if open.is_some() == same.is_some() => return (open, true),
                (Err(_), Err(_)) => return (None, true),
                _ => size = size.saturating_mul(4),
            }
        }
    }

    /// Whether the rows from `start` on can be found reliably, given that `text` is a window that lacks the start of
    /// the file.
    pub(crate) fn is_clear(self, text: &[u8], start: usize) -> bool {
        if start == 0 {
            return false;
        }

        let before = self.between_escapes(text, start - 1);
        let (_, is_certain) = self.open_at(text, before);
        is_certain
    }

    /// The end of the row that contains `offset`, with its line end. `None` if the row does not end.
    fn end(self, text: &[u8], mut offset: usize, mut open: Option<usize>) -> Option<usize> {
        loop {
            let rest = text.get(offset..)?;
            let end = offset + memchr::memchr2(b'\n', b'\r', rest)?;
            open = self.scan_quotes(text, offset..end, open).ok()?;
            offset = if text[end..].starts_with(b"\r\n") { end + 2 } else { end + 1 };
            if open.is_none() {
                return Some(offset);
            }
        }
    }

    /// Offset of the first row that begins at `offset` or later, or the length of the text if there is none. `row` is
    /// the offset of an earlier row, if one is known.
    fn row_from(self, text: &[u8], offset: usize, row: Option<usize>) -> usize {
        if offset == 0 {
            return 0;
        }

        let before = self.between_escapes(text, offset - 1);
        let (from, open) = match row {
            Some(row) if row >= before => (row, None),
            Some(row) => match self.scan_quotes(text, row..before, None) {
                Ok(open) => (before, open),
                Err(overlong) => (before, Some(overlong)),
            },
            None => {
                let (open, _) = self.open_at(text, before);
                (before, open)
            }
        };
        self.end(text, from, open).unwrap_or(text.len())
    }

    /// See [`Format::cut`](super::Format::cut). `row` is the offset of the first row that begins at `start` or later,
    /// if known. Even an empty result ends where the next chunk begins, so the caller can pass its end as the next
    /// `row`.
    pub(crate) fn cut(self, text: &[u8], start: usize, end: usize, row: Option<usize>) -> Range<usize> {
        let end = end.min(text.len());
        let from = row.unwrap_or_else(|| self.row_from(text, start, None));
        if from >= end {
            return from..from;
        }
        from..self.row_from(text, end, Some(from))
    }

    /// See [`Format::complete_len`](super::Format::complete_len).
    pub(crate) fn complete_len(self, bytes: &[u8]) -> usize {
        let mut whole = 0;
        while let Some(end) = self.end(bytes, whole, None) {
            whole = end;
        }
        whole
    }

    /// Length of the first row with its line end, or 0 if it has none.
    pub(crate) fn first(self, bytes: &[u8]) -> usize {
        self.end(bytes, 0, None).unwrap_or(0)
    }

    /// Length of the shortest prefix of whole rows that has at least `min_len` bytes. If there is none, the length of
    /// all rows.
    pub(crate) fn rows_len(self, bytes: &[u8], min_len: usize) -> usize {
        self.row_from(bytes, min_len.min(bytes.len()), Some(0))
    }

    /// Takes the first row from `rest`, without its line end.
    pub(crate) fn next<'b>(self, rest: &mut &'b [u8]) -> Option<&'b [u8]> {
        while !rest.is_empty() {
            let Some(end) = self.end(rest, 0, None) else { return Some(std::mem::take(rest)) };
            let row = &rest[..end];
            *rest = &rest[end..];
            let row = row.strip_suffix(b"\n").unwrap_or(row);
            let row = row.strip_suffix(b"\r").unwrap_or(row);
            if !row.is_empty() {
                return Some(row);
            }
        }
        None
    }

    /// Finds the first malformed quoted cell. Returns the offset of its opening quote, and what is wrong. `rows` must
    /// be whole rows.
    pub(crate) fn bad_quote(self, rows: &[u8]) -> Option<(usize, BadQuote)> {
        let is_separator = |byte: u8| self.separator == Some(byte);
        let is_blank = |byte: u8| matches!(byte, b' ' | b'\t') && !is_separator(byte);
        let ends_cell = |byte: u8| is_separator(byte) || matches!(byte, b'\n' | b'\r');

        let mut stray = None;
        let open = self.scan_quoted_cells(rows, 0..rows.len(), None, |cell| {
            let next = rows[cell.end..].iter().find(|byte| !is_blank(**byte));
            if next.is_some_and(|byte| !ends_cell(*byte)) {
                stray.get_or_insert((cell.start, BadQuote::TextAfter));
            }
        });
        let unclosed = match open {
            Ok(open) => open,
            Err(quote) => Some(quote),
        };
        stray.or(unclosed.map(|quote| (quote, BadQuote::Unclosed)))
    }

    /// Whether `rows` contains a quoted cell that exceeds the maximum length, which suggests a missing closing quote.
    pub(crate) fn is_broken(self, rows: &[u8]) -> bool {
        self.scan_quotes(rows, 0..rows.len(), None).is_err()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn rows(csv: Csv, mut text: &[u8]) -> Vec<String> {
        std::iter::from_fn(|| csv.next(&mut text)).map(|row| row.escape_ascii().to_string()).collect()
    }

    #[test]
    fn rows_end_outside_of_quotes() {
        let comma = Csv::separated_by(b',').unwrap();
        for (text, want) in [
            ("a,b\nc,d", &["a,b", "c,d"][..]),
            ("a,\"b\nc\"\r\nd\r\r\n\ne", &["a,\\\"b\\nc\\\"", "d", "e"]),
            ("\"a\"\"\n\",b\n\"\"\n", &["\\\"a\\\"\\\"\\n\\\",b", "\\\"\\\""]),
            // Quotes within cells are ordinary characters.
            ("5\" pipe,x\n y,\"z\" \"\nw", &["5\\\" pipe,x", " y,\\\"z\\\" \\\"", "w"]),
        ] {
            assert_eq!(rows(comma, text.as_bytes()), want, "{text}");
        }
        assert_eq!(rows(Csv::separated_by(b';').unwrap(), b"a,\"b\n;\"c\n\""), ["a,\\\"b", ";\\\"c\\n\\\""]);
    }

    #[test]
    fn quotes_that_begin_no_valid_cell_are_found() {
        let comma = Csv::separated_by(b',').unwrap();
        assert_eq!(comma.bad_quote(b"a,\"b\" \n5\",\"\"\"\"\n"), None);
        assert_eq!(comma.bad_quote(b"a,\"b\"\n\"c,d\ne\n"), Some((6, BadQuote::Unclosed)));
        assert_eq!(comma.bad_quote(b"a,\"b\" c\n"), Some((2, BadQuote::TextAfter)));
        let cell = |len: usize| [b"x\n\"", &b"y\n".repeat(len / 2)[..], b"\"\nz\n"].concat();
        let (longest, longer) = (cell(LONGEST_CELL - 2), cell(LONGEST_CELL));
        assert_eq!((comma.bad_quote(&longest), comma.bad_quote(&longer)), (None, Some((2, BadQuote::Unclosed))));
        // A chunk that lies inside the cell has no rows.
        let border = LONGEST_CELL - 100;
        assert_eq!(comma.cut(&longest, border, border + 50, None).len(), 0);
        assert_eq!(&longest[comma.cut(&longest, border, longest.len(), None)], b"z\n");
    }

    /// Generates text with quotes in many positions, and many line ends inside quotes.
    fn text() -> impl Strategy<Value = Vec<u8>> {
        let piece =
            prop::sample::select(&["\"", "\"", ",", "\n", "\r\n", "\r", "a", "\"b\n\"", "\"\",", "c,", "\\", " "][..]);
        prop::collection::vec(piece, 0..60).prop_map(|pieces| pieces.concat().into_bytes())
    }

    fn dialects() -> impl Strategy<Value = Csv> {
        let comma = Csv::separated_by(b',').unwrap();
        any::<(bool, bool)>().prop_map(move |(backslash, spaced)| Csv { backslash, spaced, ..comma })
    }

    proptest! {
        #[test]
        fn chunks_of_any_size_have_the_rows_of_the_whole_text(
            comma in dialects(), text in text(), size in 1usize..40, known in any::<bool>(),
        ) {
            let (mut all, mut end, mut row) = (Vec::new(), 0, None);
            for start in (0..text.len()).step_by(size) {
                let range = comma.cut(&text, start, start + size, row.filter(|_| known));
                if !range.is_empty() {
                    prop_assert_eq!(range.start, end);
                    all.extend(rows(comma, &text[range.clone()]));
                    end = range.end;
                }
                row = Some(range.end);
            }
            prop_assert_eq!(end, text.len());
            prop_assert_eq!(all, rows(comma, &text));
        }

        /// Uses a text in which more than `FIRST_LOOKBACK` bytes precede the chunk, so that the first scan does not
        /// reach the start.
        #[test]
        fn rows_are_found_from_the_text_near_a_chunk(
            comma in dialects(), text in text(), quotes in any::<bool>(), at in 0usize..200,
        ) {
            let line: &[u8] = if quotes { b"\"some, text\",and more\n" } else { b"some text,and more\n" };
            let all = [&line.repeat(3 * FIRST_LOOKBACK / line.len()), &text[..], &line.repeat(10)].concat();
            let border = all.len() - at;
            let known = comma.row_from(&all, border, Some(0));
            prop_assert_eq!(comma.row_from(&all, border, None), known);
        }
    }
}
