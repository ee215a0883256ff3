//! The cells of rows without their quotes, as Python's module csv reads them, and checks of a table's header.

use std::borrow::Cow;

use super::{Csv, ONE_COLUMN, after_cell};
use crate::format::warnings::InputWarning;

/// Splits the rows of one table into cells.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Columns {
    separator: u8,
    /// Whether spaces follow each separator, as they do in the header. They are not part of the cells.
    spaced: bool,
}

impl Columns {
    /// The columns of a table with this header, which may be empty.
    pub(crate) fn new(csv: Csv, header: &[u8]) -> Self {
        let plain = Self { separator: csv.separator.unwrap_or(ONE_COLUMN), spaced: false };
        let mut names = plain.cells(header).skip(1).peekable();
        Self { spaced: names.peek().is_some() && names.all(|name| name.starts_with(b" ")), ..plain }
    }

    /// The cells of a row.
    pub(crate) fn cells(self, row: &[u8]) -> impl Iterator<Item = Cow<'_, [u8]>> {
        let mut left = Some(row);
        std::iter::from_fn(move || {
            let rest = left?;
            let rest = &rest[rest.iter().take_while(|byte| self.spaced && **byte == b' ').count()..];
            let quoted = if rest.starts_with(b"\"") { after_cell(rest, 0) } else { 0 };
            let end = rest[quoted..].iter().position(|byte| *byte == self.separator).map(|n| quoted + n);
            left = end.map(|end| &rest[end + 1..]);
            Some(unquoted(&rest[..end.unwrap_or(rest.len())], quoted))
        })
    }

    /// A sign that `header` does not name the cells of `row`, the row after it.
    pub(crate) fn warning(self, header: &[u8], row: &[u8]) -> Option<InputWarning> {
        if self.separator == ONE_COLUMN {
            return header.contains(&b'|').then_some(InputWarning::PipeInHeader);
        }
        let mut names = self.filled(header);
        let n = names.len();
        names.sort_unstable();
        names.dedup();
        (names.len() < n || self.filled(row).len() > n).then_some(InputWarning::OddHeader)
    }

    /// The cells of a row without spaces around them, up to the last cell that has text.
    fn filled(self, row: &[u8]) -> Vec<Vec<u8>> {
        let mut cells: Vec<_> = self.cells(row).map(|cell| cell.trim_ascii().to_vec()).collect();
        while cells.pop_if(|last| last.is_empty()).is_some() {}
        cells
    }
}

/// The text of a cell whose first `quoted` bytes are in quotes.
fn unquoted(cell: &[u8], quoted: usize) -> Cow<'_, [u8]> {
    let ([_, inner @ ..], after) = cell.split_at(quoted) else { return cell.into() };
    let inner = inner.strip_suffix(b"\"").unwrap_or(inner);
    if after.is_empty() && !inner.contains(&b'"') {
        return inner.into();
    }
    // Two quotes stand for one.
    let mut odd = false;
    let single = inner.iter().filter(|byte| {
        odd = **byte == b'"' && !odd;
        !odd
    });
    single.chain(after).copied().collect()
}
