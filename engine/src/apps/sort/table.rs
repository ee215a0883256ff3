//! Sorts CSV rows by their cells. Also warns if an input that is read as plain lines looks like CSV.

use std::borrow::Cow;

use super::{Part, Separator, SortBy};
use crate::app::{Bytes, Chunk, Csv, Emit, Format};
use crate::format::chunk::Cells;
use crate::format::warnings::InputWarning;
use crate::row::Value;

/// Number of bytes at the start of each chunk of lines that are searched for CSV quotes.
const SEARCHED: usize = 64 << 10;
/// Number of lines per chunk that are checked for quoted fields, and for numbers that would be misread. Checking more
/// lines would slow down plain sorts.
const EXAMINED: usize = 32;

impl SortBy {
    /// Maps CSV rows. With `--header`, any title rows above the header are dropped.
    #[inline(never)]
    pub(super) fn map_rows<E: Emit<Bytes>>(&self, csv: Csv, chunk: &Chunk<'_>, out: &mut E) {
        let columns = self.columns(csv, chunk);
        let mut sort_key = Vec::new();
        let mut number = Vec::new();
        let mut missing = 0;
        let mut check_numbers = chunk.may_raise(InputWarning::OddNumbers);
        if self.header
            && let Err(error) = chunk.check_positions()
        {
            return chunk.refuse(error);
        }

        let names = if self.header && chunk.is_for_rows {
            Some(columns.names(chunk.header()).unwrap_or_default())
        } else {
            None
        };

        let mut encoded = Vec::new();
        for row in chunk.records() {
            if self.header && !chunk.follows_header(row) {
                if chunk.is_header(row) && names.is_none() {
                    out.emit(b"", row);
                }
                continue;
            }

            sort_key.clear();
            for (part, order) in &self.keys {
                let key = match part {
                    Part::Field(n) if self.separator != Separator::Blanks => columns.cells(row).nth(*n),
                    _ => self.part(*part, row).map(Cow::Borrowed),
                };
                if key.is_none() {
                    missing += 1;
                }

                let key = key.unwrap_or_default();
                let key = self.with_plain_number(*order, &key, &mut number);
                let is_checked = check_numbers && matches!(part, Part::Field(_));
                if is_checked && order.misreads(key) {
                    chunk.raise(InputWarning::OddNumbers);
                    check_numbers = false;
                }
                order.encode(key, &mut sort_key);
            }

            match &names {
                None => out.emit(&sort_key, row),
                Some(_) if columns.is_blank(row) => {}
                Some(names) if is_shifted(names, columns.cells(row)) => {
                    let cells = columns.cells(row).count();
                    out.bad_record(row, format_args!("it has {cells} cells, but the header has {}", names.len()));
                }
                Some(names) => {
                    let named_row = encode(names, columns.cells(row), &mut encoded);
                    out.emit(&sort_key, named_row);
                }
            }
        }

        if missing > 0 {
            out.count("missing fields", missing);
        }
    }

    /// The CSV dialect of a chunk, from `--separator` or else from the header. A chunk that is read for sampling has no
    /// header, so its separator is detected from its rows.
    fn columns(&self, csv: Csv, chunk: &Chunk<'_>) -> Csv {
        if let Separator::Byte(byte) = self.separator
            && self.separator != Separator::default()
            && let Ok(dialect) = csv.with_separator(byte)
        {
            return dialect.spaced_as(chunk.header());
        }
        if csv.separator().is_some() { csv } else { csv.header(chunk.bytes()).csv }
    }

    /// Checks some lines of a chunk, and raises a warning if a sort field is quoted as in CSV or holds a number that
    /// would be misread.
    #[inline(never)]
    pub(super) fn check_lines(&self, chunk: &Chunk<'_>) {
        let Separator::Byte(separator @ (b',' | b';' | b'\t' | b'|')) = self.separator else { return };
        if chunk.format() != Format::Lines {
            return;
        }
        let Ok(columns) = Csv::separated_by(separator) else { return };
        let fields = || {
            self.keys.iter().filter_map(|(part, order)| match part {
                Part::Field(n) => Some((*n, *order)),
                Part::Bytes(..) => None,
            })
        };

        if fields().next().is_none() {
            return;
        }

        let is_quoted = |line: &[u8]| {
            fields().any(|(n, _)| {
                let as_csv = columns.cells(line).nth(n);
                let as_plain_text = self.separator.field(line, n);
                as_csv.as_deref() != as_plain_text
            })
        };
        let searched_len = chunk.bytes().len().min(SEARCHED);
        let quotes = memchr::memchr_iter(b'"', &chunk.bytes()[..searched_len]).take(2 * EXAMINED);
        let mut lines_with_quotes = quotes.map(|quote| line_around(chunk.bytes(), quote));
        if chunk.may_raise(InputWarning::QuotedFields) && lines_with_quotes.any(is_quoted) {
            return chunk.raise(InputWarning::QuotedFields);
        }

        let mut number = Vec::new();
        let has_odd_number = |line: &[u8]| {
            fields().any(|(n, order)| {
                let key = self.separator.field(line, n).unwrap_or_default();
                order.misreads(self.with_plain_number(order, key, &mut number))
            })
        };
        let header_lines = if self.header && chunk.begins_input() { 1 } else { 0 };
        let lines = chunk.records().skip(header_lines);
        if chunk.may_raise(InputWarning::OddNumbers) && lines.take(EXAMINED).any(has_odd_number) {
            chunk.raise(InputWarning::OddNumbers);
        }
    }
}

/// Whether a row has values beyond its header. A chunk that is read for sampling has no header.
fn is_shifted(names: &[Vec<u8>], cells: Cells<'_>) -> bool {
    names.iter().any(|name| !name.is_empty()) && cells.skip(names.len()).any(|cell| !cell.is_empty())
}

/// Encodes a row as a struct of named cells, which [`Output::record`](crate::app::Output::record) expects with
/// `--output-format`. A cell whose name is missing or empty is named by its column number.
fn encode<'b>(names: &[Vec<u8>], cells: Cells<'_>, buffer: &'b mut Vec<u8>) -> &'b [u8] {
    let name = |n: usize| match names.get(n) {
        Some(name) if !name.is_empty() => Cow::from(name),
        _ => format!("column{}", n + 1).into_bytes().into(),
    };
    let fields = cells.enumerate().map(|(n, cell)| (name(n), Value::Text(cell))).collect();

    buffer.clear();
    Value::Struct(fields).encode(buffer);
    buffer
}

/// The line that contains the byte at `offset`, without its line end.
fn line_around(text: &[u8], offset: usize) -> &[u8] {
    let start = memchr::memrchr(b'\n', &text[..offset]).map_or(0, |end| end + 1);
    let end = memchr::memchr(b'\n', &text[offset..]).map_or(text.len(), |n| offset + n);
    let line = &text[start..end];
    line.strip_suffix(b"\r").unwrap_or(line)
}
