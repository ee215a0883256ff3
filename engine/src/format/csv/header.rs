//! Finds the header of a CSV file, and detects the file's dialect from it: the separator, and whether spaces follow it.

use std::ops::Range;

use super::dialect::HeaderRow;
use super::{BYTE_ORDER_MARK, Csv, ONE_COLUMN, SEPARATORS};

/// A guessed header must begin within this many bytes of the file's start.
pub(crate) const SEARCH_BYTES: usize = 64 << 10;
/// Number of rows that must mostly agree with their header for `|` to be the separator.
const PIPE_ROWS: usize = 50;

/// The header of a file.
#[derive(Clone)]
pub(crate) struct Header {
    /// The file's dialect.
    pub(crate) csv: Csv,
    /// The header row with its line end, or the first row of a file without a header. Rows before it are titles.
    pub(crate) row: Range<usize>,
    pub(crate) doubt: Option<Doubt>,
}

/// Why a guessed header may be wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Doubt {
    /// It may be a title above the real header.
    Title,
    /// Its cells are values like those below it.
    Values,
    /// It has no name in common with the header of the job's first input.
    Unrelated,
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

        let header = match self.header {
            HeaderRow::Guessed => self.guess(start, offset),
            HeaderRow::Number(n) => {
                for _ in row_number..n {
                    offset = self.row_at(start, offset).end;
                }
                self.header_at(start, offset)
            }
            HeaderRow::None => self.header_at(start, offset),
        };
        Header { csv: header.csv.with_apostrophes_of(&start[header.row.clone()]), ..header }
    }

    /// Takes the first row from `offset` on that is not empty for the header.
    fn header_at(self, start: &[u8], mut offset: usize) -> Header {
        offset += start[offset..].iter().take_while(|byte| matches!(byte, b'\n' | b'\r')).count();
        let row = self.row_at(start, offset);
        let searched = offset..row.end.max(SEARCH_BYTES).min(start.len());
        let csv = self.detect_in(&start[row], &start[searched]);
        Header { csv, row: csv.row_at(start, offset), doubt: None }
    }

    /// The row that begins at `offset`, with its line end.
    pub(super) fn row_at(self, text: &[u8], offset: usize) -> Range<usize> {
        offset..self.end(text, offset, None).unwrap_or(text.len())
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
    pub(super) fn detect(self, row: &[u8]) -> Self {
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

    /// Like [`Csv::detect`] for the first of `rows`. If no usual separator splits it, `|` may: if it splits most of the
    /// rows alike.
    pub(super) fn detect_in(self, row: &[u8], rows: &[u8]) -> Self {
        let csv = self.detect(row);
        if csv.separator != Some(ONE_COLUMN) || self.separator.is_some() {
            return csv;
        }

        let piped = Self { separator: Some(b'|'), ..self }.spaced_as(without_end(row));
        let width = piped.width(without_end(row));
        if width > 1 && piped.balance(rows, PIPE_ROWS, width) > 0 { piped } else { csv }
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
            ("a,,n\nx,y,1\nx,y,2\n", "a,,n\n", ','),
            ("name;town, country\n", "name;town, country\n", ';'),
            ("", "", '\x1f'),
            // Comments, a comment that names the columns, and rows of numbers, which are not taken as the header.
            ("# Mill 2, east\n# in kg\nday,rye,oats\n1,2,3\n", "day,rye,oats\n", ','),
            ("# x,y\n1,2\n", "# x,y\n", ','),
            ("n,,\n1,2,3\n4,5,6\n", "n,,\n", ','),
            ("# Mill 2, east\nday,rye\n1,2\n", "day,rye\n", ','),
            ("Sales, north\n\nday;rye;oats\n1;2;3\n", "day;rye;oats\n", ';'),
            ("a|b\nx, y|2\n", "a|b\n", '|'),
            ("land,2025,2026\nPeru,5,6\n", "land,2025,2026\n", ','),
        ] {
            let found = Csv::default().header(text.as_bytes());
            assert_eq!(found.doubt, None, "{text:?}");
            assert_eq!((&text[found.row], found.csv.separator()), (header, Some(separator as u8)), "{text:?}");
        }
        let wide = format!("{}\n1\n", "name,".repeat(50_000));
        assert_eq!(Csv::default().header(wide.as_bytes()).row, 0..wide.len() - 2);
    }

    #[test]
    fn unclear_headers_are_doubted() {
        for (text, doubt) in [
            ("tags\nred;green\nblue;pink\n", Doubt::Title),
            ("id,,\n1,ann,Oslo\n2,bo,Lima\n", Doubt::Title),
            ("Who,,Sums,\nname,city,rye,oats\nann,Oslo,1,2\n", Doubt::Title),
            ("cy,7\ndee,9\n", Doubt::Values),
            ("ann,1990\nbo,1985\n", Doubt::Values),
            ("# no names\n2026-03-01,rye\n2026-03-02,oats\n", Doubt::Values),
        ] {
            assert_eq!(Csv::default().header(text.as_bytes()).doubt, Some(doubt), "{text:?}");
        }
    }

    #[test]
    fn options_set_the_header() {
        for (options, header) in [(",header=none", "a,b\n"), (",header=1", "a,b\n"), (",header=3", "c;d\n")] {
            let text = "a,b\n\nc;d\ne;f\n";
            assert_eq!(&text[options.parse::<Csv>().unwrap().header(text.as_bytes()).row], header, "{options}");
        }
    }
}
