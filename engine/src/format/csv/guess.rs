//! Guesses which row of a CSV file is the header, if the user has not said so.
//!
//! The header is the first row, unless the rows above it are plainly titles or comments. A guess that might lose a row
//! carries a [`Doubt`], for which `checks` refuses the file.

use super::Csv;
use super::header::{Doubt, Header, SEARCH_BYTES, without_end};

/// Maximum number of rows that are searched for the header. In a table with one column no row qualifies, so the search
/// needs a limit.
const FIRST_ROWS: usize = 50;
/// Maximum number of rows with which a header's cells are compared.
const COMPARED_ROWS: usize = 20;

/// What a cell looks like.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Shape {
    Empty,
    Text,
    Year,
    Number,
    /// Digits with marks between them, as in a date, a time or a range.
    Digits,
}

/// What the cells below a row say about it.
#[derive(Default)]
struct Evidence {
    /// In some column, the cells below are values, and the row's cell is of another kind.
    has_name: bool,
    /// In some column, the row's cell is a value like those below.
    has_value: bool,
}

impl Csv {
    /// Finds the header among the rows from `offset` on.
    pub(super) fn guess(self, start: &[u8], mut offset: usize) -> Header {
        let text = &start[..start.len().min(SEARCH_BYTES)];
        let mut first: Option<Header> = None;
        let mut rows = 0;
        let mut has_titles = false;
        let mut follows_gap = false;

        while offset < text.len() && rows < FIRST_ROWS {
            let end = self.row_at(text, offset).end;
            let row = without_end(&text[offset..end]);
            let below = &text[end..];
            let csv = if first.is_none() { self.detect_in(row, &text[offset..]) } else { self.detect(row) };
            if csv.is_blank(row) {
                offset = end;
                follows_gap = true;
                continue;
            }

            let header = Header { csv, row: csv.row_at(start, offset), doubt: None };
            let is_comment = csv.is_comment(row, below);
            let is_candidate = csv.trimmed_cells(row).len() > 1 && !is_comment;
            if is_candidate && first.is_none() && !self.is_title_of_wider_rows(row, below) {
                if csv.may_group_names(row, below) {
                    return Header { doubt: Some(Doubt::Title), ..header };
                }
                return header.doubting_values(text);
            }

            // Most rows must have as many cells as this row. After an empty line, exactly half suffices, so that a
            // title followed by a header without data rows is recognised.
            let min_balance = if follows_gap { 0 } else { 1 };
            if is_candidate
                && let Some(top) = &first
                && csv.balance(text, 2 * rows + FIRST_ROWS, csv.width(row)) >= min_balance
            {
                let evidence = csv.evidence(row, below);
                let is_set_apart = follows_gap && !csv.begins_with_gap(below);
                let is_plain_header = !evidence.has_value && (evidence.has_name || is_set_apart);
                if is_plain_header || !has_titles {
                    return header.doubting_values(text);
                }
                if csv.cells(row).all(|cell| matches!(shape_of(&cell), Shape::Year | Shape::Number)) {
                    break;
                }
                return Header { doubt: Some(Doubt::Title), ..top.clone() };
            }

            first.get_or_insert(header);
            has_titles |= !is_comment;
            offset = end;
            rows += 1;
            follows_gap = false;
        }

        match first {
            Some(header) => header.doubting_values(text),
            None => Header { csv: self.detect(b""), row: offset..offset, doubt: None },
        }
    }

    /// Whether a row is a comment. A row that starts with a comment mark (`#`) may still be the header, if it has as
    /// many cells as the data row after it. NumPy's `savetxt` writes such headers.
    fn is_comment(self, row: &[u8], mut below: &[u8]) -> bool {
        if !has_comment_mark(row) {
            return false;
        }

        let Some(next) = self.next(&mut below) else { return false };
        if has_comment_mark(next) || self.detect_again(next).width(next) != self.width(row) {
            return true;
        }
        let evidence = self.evidence(next, below);
        evidence.has_name && !evidence.has_value && self.width(row) > 1
    }

    /// The dialect of another row, if this one's row has shown no separator.
    fn detect_again(self, row: &[u8]) -> Self {
        if self.separator == Some(super::ONE_COLUMN) { Self { separator: None, ..self }.detect(row) } else { self }
    }

    /// Whether an empty row follows `row`, and then a row with more cells. A title may contain a separator.
    fn is_title_of_wider_rows(self, row: &[u8], mut below: &[u8]) -> bool {
        if !self.detect(row).begins_with_gap(below) {
            return false;
        }

        let filled_cells = |row: &[u8]| self.detect(row).trimmed_cells(row).len();
        let rows = std::iter::from_fn(|| self.next(&mut below)).take(FIRST_ROWS);
        let next_width = rows.map(filled_cells).find(|cells| *cells > 0);
        next_width.is_some_and(|cells| cells > self.detect(row).width(row))
    }

    /// Whether `row` may be the upper row of a header with merged cells: it has an empty cell after a filled one, and the
    /// next row has only names, some of them above values.
    fn may_group_names(self, row: &[u8], mut below: &[u8]) -> bool {
        let shapes = self.cells(row).map(|cell| shape_of(&cell));
        let has_merged_cell = shapes.skip_while(|shape| *shape == Shape::Empty).any(|shape| shape == Shape::Empty);
        if !has_merged_cell {
            return false;
        }

        let Some(next) = self.next(&mut below) else { return false };
        let has_only_names = self.cells(next).all(|cell| shape_of(&cell) == Shape::Text);
        has_only_names && self.evidence(next, below).has_name
    }

    fn begins_with_gap(self, text: &[u8]) -> bool {
        !text.is_empty() && self.is_blank(without_end(&text[self.row_at(text, 0)]))
    }

    /// Among the first `rows` rows, the number that have `width` cells minus the number that do not. Comments are
    /// ignored.
    pub(super) fn balance(self, mut text: &[u8], rows: usize, width: usize) -> isize {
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

    /// Compares the cells of a row with those of the first rows below it.
    fn evidence(self, row: &[u8], mut below: &[u8]) -> Evidence {
        let mut columns: Vec<_> = self.cells(row).map(|cell| (shape_of(&cell), Vec::new())).collect();
        for _ in 0..COMPARED_ROWS {
            let Some(row) = self.next(&mut below) else { break };
            for ((_, shapes), cell) in columns.iter_mut().zip(self.cells(row)) {
                let shape = shape_of(&cell);
                if shape != Shape::Empty {
                    shapes.push(shape);
                }
            }
        }

        let mut evidence = Evidence::default();
        for (top, shapes) in columns {
            let values = shapes.iter().filter(|shape| **shape != Shape::Text).count();
            let has_only_values = values > 0 && values == shapes.len();
            match top {
                Shape::Empty => {}
                Shape::Text => evidence.has_name |= has_only_values,
                Shape::Year | Shape::Digits if has_only_values && !shapes.contains(&top) => evidence.has_name = true,
                _ => evidence.has_value |= values > 0 || shapes.is_empty(),
            }
        }
        evidence
    }
}

impl Header {
    /// Doubts a header that looks like the rows below it. `text` is the start of its file.
    fn doubting_values(self, text: &[u8]) -> Self {
        let Some(row) = text.get(self.row.clone()) else { return self };
        let row = without_end(row);
        if self.csv.cells(row).all(|cell| matches!(shape_of(&cell), Shape::Empty | Shape::Text)) {
            return self;
        }

        let evidence = self.csv.evidence(row, &text[self.row.end..]);
        if evidence.has_value && !evidence.has_name { Self { doubt: Some(Doubt::Values), ..self } } else { self }
    }
}

fn has_comment_mark(row: &[u8]) -> bool {
    row.starts_with(b"# ") || row.starts_with(b"##")
}

fn shape_of(cell: &[u8]) -> Shape {
    let cell = cell.trim_ascii();
    let magnitude = match cell {
        [] => return Shape::Empty,
        [b'1', b'8' | b'9', b'0'..=b'9', b'0'..=b'9'] | [b'2', b'0', b'0'..=b'9', b'0'..=b'9'] => return Shape::Year,
        [b'+' | b'-', magnitude @ ..] | magnitude => magnitude,
    };

    let has_only = |marks: &[u8]| magnitude.iter().all(|byte| byte.is_ascii_digit() || marks.contains(byte));
    let is_float = || str::from_utf8(cell).is_ok_and(|text| text.parse::<f64>().is_ok());
    if !magnitude.iter().any(u8::is_ascii_digit) {
        Shape::Text
    } else if has_only(b".,") || is_float() {
        Shape::Number
    } else if magnitude[0].is_ascii_digit() && has_only(b".,+-/: TZ") {
        Shape::Digits
    } else {
        Shape::Text
    }
}
