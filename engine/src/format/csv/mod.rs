//! Rows of CSV files (RFC 4180): lines, except that quoted cells may contain line ends.
//!
//! As in Python's module csv, a quote opens a cell only where a cell begins, and is an ordinary character elsewhere.
//! Rows end with LF, CR LF or CR. Empty lines are not rows.
//!
//! Whether a line end in the middle of a file ends a row depends on the quotes before it. So the text before it is
//! scanned twice from one offset: as if a quoted cell were open there, and as if none were. Both scans usually agree
//! after a few cells. If not, a scan with an overlong cell is wrong, or both start again further back.

mod cells;

use std::fmt;
use std::ops::Range;
use std::str::FromStr;

use super::MARK;
pub(crate) use cells::Columns;

/// Longest cell with quotes, in bytes. Bounds how much text before a chunk is scanned to find its first row.
const LONGEST_CELL: usize = 16 << 20;
/// Bytes before a chunk that are scanned first. Each further scan covers four times as many.
const NEAR: usize = 64 << 10;
/// Bytes at the start of a file in which the header begins.
const START: usize = 64 << 10;
/// Rows at the start of a file among which the header is searched. Bounds the time for tables of one column.
const FIRST_ROWS: usize = 50;
/// Detected separators. If several give a header equally many cells, the last one wins: names may contain commas.
const SEPARATORS: &[u8] = b",;\t";
/// Separator of a table with one column, whose cells may contain all of the others: the unit separator of ASCII.
const ONE_COLUMN: u8 = 0x1f;

/// The separator of the cells in CSV files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Csv {
    separator: Option<u8>,
}

/// The header of a file.
pub(crate) struct Header {
    /// The separator of the file's cells.
    pub(crate) csv: Csv,
    /// The header row with its line end. Rows before it are titles.
    pub(crate) row: Range<usize>,
}

impl Csv {
    /// Cells with this separator, an ASCII character other than a quote or a line end.
    ///
    /// # Errors
    /// Fails for other bytes.
    pub fn separated_by(separator: u8) -> Result<Self, String> {
        match separator {
            b'"' | b'\n' | b'\r' | 0 | 0x80.. => Err("cells are separated by one ASCII character, as in csv:;".into()),
            separator => Ok(Self { separator: Some(separator) }),
        }
    }

    /// The separator. `None`: each file's header shows whether it is a comma, a semicolon or a TAB.
    pub fn separator(self) -> Option<u8> {
        self.separator
    }

    /// Whether a quote at `at` opens a cell, if no cell is open there.
    fn opens(self, text: &[u8], at: usize) -> bool {
        let before = &text[..at];
        let row = before.strip_suffix(MARK).unwrap_or(before);
        match before.last() {
            Some(byte) if self.separator.map_or(SEPARATORS.contains(byte), |separator| separator == *byte) => true,
            _ => matches!(row.last(), None | Some(b'\n' | b'\r')),
        }
    }

    /// Follows the quotes of a range. `open` is the offset of the quote that is open at its start; returns that of the
    /// quote that is open at its end. The range must not end between two quotes.
    ///
    /// # Errors
    /// Returns the offset of a quote whose cell is longer than [`LONGEST_CELL`].
    fn follow(
        self,
        text: &[u8],
        Range { start: mut at, end }: Range<usize>,
        mut open: Option<usize>,
    ) -> Result<Option<usize>, usize> {
        loop {
            let most = open.map_or(end, |quote| end.min(quote + LONGEST_CELL));
            let found = text.get(at..most).and_then(|rest| memchr::memchr(b'"', rest));
            let Some(quote) = found.map(|n| at + n) else {
                return match open {
                    Some(quote) if quote + LONGEST_CELL <= end => Err(quote),
                    open => Ok(open),
                };
            };
            at = quote + 1;
            match open {
                // In a quoted cell, two quotes stand for one.
                Some(_) if text.get(at) == Some(&b'"') => at += 1,
                Some(_) => open = None,
                None => open = self.opens(text, quote).then_some(quote),
            }
        }
    }

    /// The quote that is open at `at`, found from as little of the text before it as possible.
    fn open_at(self, text: &[u8], at: usize) -> Option<usize> {
        let mut size = NEAR;
        loop {
            let from = between_quotes(text, at.saturating_sub(size));
            let outside = self.follow(text, from..at, None);
            if from == 0 {
                return outside.unwrap_or_default();
            }
            match (outside, self.follow(text, from..at, Some(from))) {
                (Ok(open), Err(_)) | (Err(_), Ok(open)) => return open,
                (Ok(open), Ok(same)) if open.is_some() == same.is_some() => return open,
                (Err(_), Err(_)) => return None,
                _ => size = size.saturating_mul(4),
            }
        }
    }

    /// The end of the row that contains `at`, with its line end. `None` if the row does not end.
    fn end(self, text: &[u8], mut at: usize, mut open: Option<usize>) -> Option<usize> {
        loop {
            let end = at + memchr::memchr2(b'\n', b'\r', text.get(at..)?)?;
            open = self.follow(text, at..end, open).ok()?;
            at = if text[end..].starts_with(b"\r\n") { end + 2 } else { end + 1 };
            if open.is_none() {
                return Some(at);
            }
        }
    }

    /// Offset of the first row that begins at `at` or later, or the length of the text if there is none. `row` is the
    /// offset of an earlier row, if one is known.
    fn row_from(self, text: &[u8], at: usize, row: Option<usize>) -> usize {
        if at == 0 {
            return 0;
        }
        let before = between_quotes(text, at - 1);
        let (from, open) = match row {
            Some(row) if row >= before => (row, None),
            Some(row) => (before, self.follow(text, row..before, None).unwrap_or_else(Some)),
            None => (before, self.open_at(text, before)),
        };
        self.end(text, from, open).unwrap_or(text.len())
    }

    /// See [`Format::cut`](super::Format::cut). `row` is the first row that begins at `start` or later, if it
    /// is known. The range ends where the next chunk begins, even if it is empty.
    pub(crate) fn cut(self, text: &[u8], start: usize, end: usize, row: Option<usize>) -> Range<usize> {
        let end = end.min(text.len());
        let from = row.unwrap_or_else(|| self.row_from(text, start, None));
        from..if from < end { self.row_from(text, end, Some(from)) } else { from }
    }

    /// See [`Format::complete`](super::Format::complete).
    pub(crate) fn complete(self, bytes: &[u8]) -> usize {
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

    /// Length of the fewest whole rows that have at least `least` bytes together, or of all rows.
    pub(crate) fn rows(self, bytes: &[u8], least: usize) -> usize {
        self.row_from(bytes, least.min(bytes.len()), Some(0))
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

    /// Offset of a quote in whole rows that no other quote closes.
    pub(crate) fn unclosed(self, rows: &[u8]) -> Option<usize> {
        self.follow(rows, 0..rows.len(), None).unwrap_or_else(Some)
    }

    /// Whether rows have a cell that is too long, because no quote closes it.
    pub(crate) fn is_broken(self, rows: &[u8]) -> bool {
        self.follow(rows, 0..rows.len(), None).is_err()
    }

    /// Finds the header at the start of a file: the first row with text in a cell after the first. Rows before it are
    /// titles, but only if most of the first rows have as many cells as it. Without such a row, the first row is the
    /// header. A first line such as `sep=;` names the separator, as it does for spreadsheets.
    pub(crate) fn header(self, start: &[u8]) -> Header {
        let text = &start[..start.len().min(START)];
        let at = if text.starts_with(MARK) { MARK.len() } else { 0 };
        if let [b's', b'e', b'p', b'=', separator, b'\r' | b'\n', ..] = text[at..]
            && let Ok(named) = Self::separated_by(self.separator.unwrap_or(separator))
        {
            return named.header_from(start, at + b"sep=;".len());
        }
        self.header_from(start, at)
    }

    fn header_from(self, start: &[u8], mut at: usize) -> Header {
        let text = &start[..start.len().min(START)];
        let mut first: Option<Header> = None;
        let (mut rows, mut after_empty) = (0, false);
        while at < text.len() && rows < FIRST_ROWS {
            let end = self.end(text, at, None).unwrap_or(text.len());
            let row = &text[at..end];
            if row.iter().all(|byte| matches!(byte, b'\n' | b'\r')) {
                (at, after_empty) = (end, true);
                continue;
            }
            let (csv, cells) = self.detect(row);
            let whole = || Header { csv, row: at..csv.end(start, at, None).unwrap_or(start.len()) };
            // After an empty line, half of the rows are enough: the table may have only its header.
            let usual = || csv.balance(text, 2 * rows + FIRST_ROWS, cells.n) + isize::from(after_empty) > 0;
            if cells.has_text && (first.is_none() || usual()) {
                return whole();
            }
            first.get_or_insert_with(whole);
            (at, rows, after_empty) = (end, rows + 1, false);
        }
        first.unwrap_or(Header { csv: self.detect(b"").0, row: at..at })
    }

    /// Number of the first `rows` rows that have `n` cells, minus the number of those that do not.
    fn balance(self, mut text: &[u8], rows: usize, n: usize) -> isize {
        let first = std::iter::from_fn(|| self.next(&mut text)).take(rows);
        first.map(|row| if self.cells(row).n == n { 1 } else { -1 }).sum()
    }

    /// As much of a file's start as [`Csv::header`] needs to find the same header.
    pub(crate) fn start(self, file: &[u8]) -> &[u8] {
        &file[..self.header(file).row.end.max(START).min(file.len())]
    }

    /// Whether the start of a stream has the whole header.
    pub(crate) fn has_header(self, start: &[u8]) -> bool {
        start.len() >= START && self.header(start).row.end < start.len()
    }

    /// The separator that gives a row the most cells, or [`ONE_COLUMN`].
    fn detect(self, row: &[u8]) -> (Self, Cells) {
        let with = |separator: &u8| Self { separator: Some(*separator) };
        let all = self.separator.as_ref().map_or(SEPARATORS, std::slice::from_ref).iter().map(with);
        // Of several maxima, `max_by_key` returns the last.
        let best = all.map(|csv| (csv, csv.cells(row))).max_by_key(|(_, cells)| cells.n);
        match best {
            Some((csv, cells)) if cells.n > 1 || self.separator.is_some() => (csv, cells),
            _ => (Self { separator: Some(ONE_COLUMN) }, Cells { n: 1, has_text: false }),
        }
    }

    fn cells(self, row: &[u8]) -> Cells {
        let mut cells = Cells { n: 1, has_text: false };
        let mut at = 0;
        while at < row.len() {
            if row[at] == b'"' && self.opens(row, at) {
                let after = after_cell(row, at);
                cells.has_text |= cells.n > 1 && after > at + 2;
                at = after;
                continue;
            }
            if Some(row[at]) == self.separator {
                cells.n += 1;
            } else {
                cells.has_text |= cells.n > 1 && !row[at].is_ascii_whitespace();
            }
            at += 1;
        }
        cells
    }
}

/// The cells of a row.
struct Cells {
    n: usize,
    /// Whether a cell after the first has text. Titles have only one cell with text, the first.
    has_text: bool,
}

/// The last offset up to `at` that does not follow a quote, and so does not split two quotes that stand for one.
fn between_quotes(text: &[u8], at: usize) -> usize {
    text[..at].iter().rposition(|byte| *byte != b'"').map_or(0, |last| last + 1)
}

/// Offset after the cell that the quote at `at` opens.
fn after_cell(row: &[u8], mut at: usize) -> usize {
    while let Some(n) = memchr::memchr(b'"', &row[at + 1..]) {
        at += n + 2;
        if row.get(at) != Some(&b'"') {
            return at;
        }
    }
    row.len()
}

impl FromStr for Csv {
    type Err = String;

    /// Parses the text after `csv`: nothing, or a colon and the separator.
    fn from_str(text: &str) -> Result<Self, String> {
        match text.as_bytes() {
            [] => Ok(Self::default()),
            b":\\t" => Self::separated_by(b'\t'),
            [b':', separator] => Self::separated_by(*separator),
            _ => Self::separated_by(0),
        }
    }
}

impl fmt::Display for Csv {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.separator {
            None => f.write_str("csv"),
            Some(b'\t') => f.write_str("csv:\\t"),
            Some(separator) => write!(f, "csv:{}", char::from(separator)),
        }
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
    fn the_header_follows_titles_and_shows_the_separator() {
        for (text, header, separator) in [
            ("a,b\n1,2\n", "a,b\n", ','),
            ("\u{feff}a;b,c;d\r\n1;2;3\r\n", "a;b,c;d\r\n", ';'),
            ("\r\n\"a\n,\"\tb", "\"a\n,\"\tb", '\t'),
            ("sep=;\na;b\n1;2", "a;b\n", ';'),
            ("sep=|\r\na|b,c\r\n", "a|b,c\r\n", '|'),
            ("Sales, north;;\n;;\ndate;region;sum\n1;2;3\n", "date;region;sum\n", ';'),
            ("Sales of 2024\n\ndate,sum\n", "date,sum\n", ','),
            ("Sales\nNorth\ndate,sum\n1,2\n3,4\n", "date,sum\n", ','),
            // Tables of one column, and one whose first column has no name.
            ("text\n\"a, b\"\nc, d\ne\n", "text\n", '\x1f'),
            ("text\ne\na; b\nc; d\ne\n", "text\n", '\x1f'),
            ("text\ne\na; b\n", "text\n", '\x1f'),
            (",n\n0,5\n", ",n\n", ','),
            ("id;\n1;\n", "id;\n", ';'),
            ("name;town, country\n", "name;town, country\n", ';'),
            ("", "", '\x1f'),
        ] {
            let found = Csv::default().header(text.as_bytes());
            assert_eq!((&text[found.row], found.csv.separator()), (header, Some(separator as u8)), "{text:?}");
        }
        let wide = format!("{}\n1\n", "name,".repeat(50_000));
        assert_eq!(Csv::default().header(wide.as_bytes()).row, 0..wide.len() - 2);
    }

    #[test]
    fn quotes_that_are_not_closed_are_found() {
        let comma = Csv::separated_by(b',').unwrap();
        assert_eq!(comma.unclosed(b"a,\"b\"\n5\",\"\"\"\"\n"), None);
        assert_eq!(comma.unclosed(b"a,\"b\"\n\"c,d\ne\n"), Some(6));
        let cell = |len: usize| [b"x\n\"", &b"y\n".repeat(len / 2)[..], b"\"\nz\n"].concat();
        let (longest, longer) = (cell(LONGEST_CELL - 2), cell(LONGEST_CELL));
        assert_eq!((comma.unclosed(&longest), comma.unclosed(&longer)), (None, Some(2)));
        // No chunk within the cell has a row.
        let border = LONGEST_CELL - 100;
        assert_eq!(comma.cut(&longest, border, border + 50, None).len(), 0);
        assert_eq!(&longest[comma.cut(&longest, border, longest.len(), None)], b"z\n");
    }

    /// Text in which many line ends are in quotes, and quotes are at all kinds of places.
    fn text() -> impl Strategy<Value = Vec<u8>> {
        let piece = prop::sample::select(&["\"", "\"", ",", "\n", "\r\n", "\r", "a", "\"b\n\"", "\"\",", "c,"][..]);
        prop::collection::vec(piece, 0..60).prop_map(|pieces| pieces.concat().into_bytes())
    }

    proptest! {
        #[test]
        fn chunks_of_any_size_have_the_rows_of_the_whole_text(text in text(), size in 1usize..40, known in any::<bool>()) {
            let comma = Csv::separated_by(b',').unwrap();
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

        /// With more text before a chunk than the first search reads.
        #[test]
        fn rows_are_found_from_the_text_near_a_chunk(text in text(), quotes in any::<bool>(), at in 0usize..200) {
            let comma = Csv::separated_by(b',').unwrap();
            let line: &[u8] = if quotes { b"\"some, text\",and more\n" } else { b"some text,and more\n" };
            let all = [&line.repeat(3 * NEAR / line.len()), &text[..], &line.repeat(10)].concat();
            let border = all.len() - at;
            let known = comma.row_from(&all, border, Some(0));
            prop_assert_eq!(comma.row_from(&all, border, None), known);
        }
    }
}
