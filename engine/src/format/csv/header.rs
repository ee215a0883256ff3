//! Finds the header of a CSV file, and detects the file's dialect from it: the separator, and whether spaces follow it.

use std::ops::Range;

use super::dialect::HeaderRow;
use super::{BYTE_ORDER_MARK, Csv, ONE_COLUMN, SEPARATORS};
use crate::format::warnings::InputWarning;

/// A guessed header must begin within this many bytes of the file's start.
const SEARCH_BYTES: usize = 64 << 10;
/// Maximum number of rows that are searched for the header. In a table with one column no row qualifies, so the search
/// needs a limit.
const FIRST_ROWS: usize = 50;

/// The header of a file.
pub(crate) struct Header {
    /// The file's dialect.
    pub(crate) csv: Csv,
    /// The header row with its line end, or the first row of a file without a header. Rows before it are titles.
    pub(crate) row: Range<usize>,
}

impl Csv {
    /// Finds the header at the start of a file. A first line such as `sep=;` sets the separator, as it does in
    /// spreadsheet programs.
    pub(crate) fn header(mut self, start: &[u8]) -> Header {
        let mut offset = if start.starts_with(BYTE_ORDER_MARK) { BYTE_ORDER_MARK.len() } else { 0 };
        let mut row_number = 1;
        if let [b's', b'e', b'p', b'=', separator, b'\r' | b'\n', ..] = start[offset..]
            && let Ok(named) = Self::separated_by(self.separator.unwrap_or(separator))
        {
            self.separator = named.separator;
            offset = self.row_at(start, offset).end;
            row_number += 1;
        }

        match self.header {
            HeaderRow::Guessed => return self.guess(start, offset),
            HeaderRow::Number(n) => {
                for _ in row_number..n {
                    offset = self.row_at(start, offset).end;
                }
            }
            HeaderRow::None => {}
        }

        offset += start[offset..].iter().take_while(|byte| matches!(byte, b'\n' | b'\r')).count();
        let row = self.row_at(start, offset);
        let csv = self.detect(&start[row]);
        Header { csv, row: csv.row_at(start, offset) }
    }

    /// The row that begins at `offset`, with its line end.
    fn row_at(self, text: &[u8], offset: usize) -> Range<usize> {
        offset..self.end(text, offset, None).unwrap_or(text.len())
    }

    /// Guesses which row is the header. A candidate is a row with text in a cell other than the first. If rows precede
    /// it, they are skipped as titles, but only if most of the file's first rows have as many cells as the candidate.
    /// If no row qualifies, the first row is the header.
    fn guess(self, start: &[u8], mut offset: usize) -> Header {
        let text = &start[..start.len().min(SEARCH_BYTES)];
        let mut first: Option<Header> = None;
        let mut rows = 0;
        let mut after_empty = false;

        while offset < text.len() && rows < FIRST_ROWS {
            let end = self.row_at(text, offset).end;
            let row = without_end(&text[offset..end]);
            if row.is_empty() {
                offset = end;
                after_empty = true;
                continue;
            }

            let csv = self.detect(row);
            let candidate = || Header { csv, row: csv.row_at(start, offset) };
            let has_names = csv.cells(row).skip(1).any(|cell| !cell.trim_ascii().is_empty());

            // Most rows must have as many cells as this row. After an empty line, exactly half suffices, so that a
            // title followed by a header without data rows is recognised.
            let min_balance = if after_empty { 0 } else { 1 };
            let sampled_rows = 2 * rows + FIRST_ROWS;
            let has_usual_width = || csv.balance(text, sampled_rows, csv.width(row)) >= min_balance;
            let is_numeric = || csv.cells(row).all(|cell| is_number(&cell));
            let follows_titles = || has_usual_width() && !is_numeric();

            let is_comment = csv.is_comment(row, &text[end..]);
            let is_candidate = has_names && !is_comment;
            let is_first_row = first.is_none();
            if is_candidate && is_first_row {
                return candidate();
            }
            if is_candidate && follows_titles() {
                return candidate();
            }

            first.get_or_insert_with(candidate);
            offset = end;
            rows += 1;
            after_empty = false;
        }
        first.unwrap_or(Header { csv: self.detect(b""), row: offset..offset })
    }

    /// Whether a row is a comment. A row that starts with a comment mark (`#`) may still be the header, if it has as
    /// many cells as the data row after it. NumPy's `savetxt` writes such headers.
    fn is_comment(self, row: &[u8], mut after: &[u8]) -> bool {
        if !has_comment_mark(row) {
            return false;
        }

        let Some(next) = self.next(&mut after) else { return false };
        has_comment_mark(next) || self.width(next) != self.width(row)
    }

    /// Among the first `rows` rows, the number that have `width` cells minus the number that do not. Comments are
    /// ignored.
    fn balance(self, mut text: &[u8], rows: usize, width: usize) -> isize {
        let mut balance = 0;
        for _ in 0..rows {
            let Some(row) = self.next(&mut text) else { break };
            if has_comment_mark(row) {
                continue;
            }
            balance += if self.width(row) == width { 1 } else { -1 };
        }
        balance
    }

    /// A prefix of the file that is long enough for [`Csv::header`] to find the same header as in the whole file.
    pub(crate) fn header_prefix(self, file: &[u8]) -> &[u8] {
        let header_end = self.header(file).row.end;
        let needed = header_end.max(SEARCH_BYTES);
        &file[..needed.min(file.len())]
    }

    /// Whether the first bytes of a stream, `start`, are enough to find its whole header.
    pub(crate) fn has_header(self, start: &[u8]) -> bool {
        start.len() >= SEARCH_BYTES && self.header(start).row.end < start.len()
    }

    /// Picks the separator that splits `row` into the most cells, unless one is already set. Falls back to
    /// [`ONE_COLUMN`] if no separator splits it.
    fn detect(self, row: &[u8]) -> Self {
        let row = without_end(row);
        let dialect_with = |separator: &u8| Self { separator: Some(*separator), ..self }.spaced_as(row);
        let separators = self.separator.as_ref().map_or(SEPARATORS, std::slice::from_ref);
        // Of several maxima, `max_by_key` returns the last.
        let widest = separators.iter().map(dialect_with).max_by_key(|csv| csv.width(row));
        match widest {
            Some(best) if self.separator.is_some() || best.width(row) > 1 => best,
            _ => Self { separator: Some(ONE_COLUMN), ..self },
        }
    }

    /// Returns a warning if `header` does not look like the header for `row`, the row after it.
    pub(crate) fn warning(self, header: &[u8], row: &[u8]) -> Option<InputWarning> {
        let header = without_end(header);
        if self.separator == Some(ONE_COLUMN) && header.contains(&b'|') {
            return Some(InputWarning::PipeInHeader);
        }

        let mut names = self.trimmed_cells(header);
        if self.header == HeaderRow::Guessed && names.iter().any(|name| is_number(name)) {
            return Some(InputWarning::NumbersInHeader);
        }

        if !self.has_names() {
            return None;
        }

        let width = names.len();
        names.sort_unstable();
        names.dedup();
        let has_duplicates = names.len() < width;
        if has_duplicates || self.trimmed_cells(row).len() > width {
            return Some(InputWarning::OddHeader);
        }
        None
    }

    /// The cells of a row, trimmed of white space, without any trailing empty cells.
    pub(crate) fn trimmed_cells(self, row: &[u8]) -> Vec<Vec<u8>> {
        let row = without_end(row);
        let mut cells: Vec<_> = self.cells(row).map(|cell| cell.trim_ascii().to_vec()).collect();
        while cells.last().is_some_and(Vec::is_empty) {
            cells.pop();
        }
        cells
    }
}

/// Whether a row begins with a comment mark.
fn has_comment_mark(row: &[u8]) -> bool {
    row.starts_with(b"# ") || row.starts_with(b"##")
}

fn is_number(cell: &[u8]) -> bool {
    let cell = cell.trim_ascii();
    let ends_with_digit = cell.last().is_some_and(u8::is_ascii_digit);
    ends_with_digit && str::from_utf8(cell).is_ok_and(|text| text.parse::<f64>().is_ok())
}

/// A row without its line end.
pub(super) fn without_end(row: &[u8]) -> &[u8] {
    let last_text = row.iter().rposition(|byte| !matches!(byte, b'\n' | b'\r'));
    let len = last_text.map_or(0, |last| last + 1);
    &row[..len]
}

#[cfg(test)]
mod tests {
    use super::*;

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
            // Comments, a comment that names the columns, and rows of numbers, which are not taken as the header.
            ("# Mill 2, east\n# in kg\nday,rye,oats\n1,2,3\n", "day,rye,oats\n", ','),
            ("# x,y\n1,2\n", "# x,y\n", ','),
            ("n,,\n1,2,3\n4,5,6\n", "n,,\n", ','),
        ] {
            let found = Csv::default().header(text.as_bytes());
            assert_eq!((&text[found.row], found.csv.separator()), (header, Some(separator as u8)), "{text:?}");
        }
        let wide = format!("{}\n1\n", "name,".repeat(50_000));
        assert_eq!(Csv::default().header(wide.as_bytes()).row, 0..wide.len() - 2);
    }

    #[test]
    fn options_set_the_header() {
        for (options, header) in [(",header=none", "a,b\n"), (",header=1", "a,b\n"), (",header=3", "c;d\n")] {
            let text = "a,b\n\nc;d\ne;f\n";
            assert_eq!(&text[options.parse::<Csv>().unwrap().header(text.as_bytes()).row], header, "{options}");
        }
    }
}
