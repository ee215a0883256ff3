//! Splits CSV rows into cells, and removes their quotes. All apps and Python functions use this parser.

use std::borrow::Cow;
use std::collections::BTreeMap;

use super::header::without_end;
use super::written::without_apostrophe;
use super::{Csv, ONE_COLUMN, Split};

/// Iterator over the cells of a row.
#[derive(Clone, Debug)]
pub struct Cells<'r> {
    csv: Csv,
    rest: Option<&'r [u8]>,
}

impl<'r> Cells<'r> {
    /// The next cell, still quoted and escaped, but without the spaces that follow a separator. Also returns the length
    /// of the quoted section at the start of the cell, or 0 if it has none.
    pub(super) fn next_raw(&mut self) -> Option<(&'r [u8], usize)> {
        let csv = self.csv;
        let rest = self.rest?;
        let spaces = rest.iter().take_while(|byte| csv.is_padding(**byte)).count();
        let rest = &rest[spaces..];

        let quoted = csv.quoted_len(rest);
        let separator = csv.separator.unwrap_or(ONE_COLUMN);
        let unquoted_len = rest[quoted..].iter().position(|byte| *byte == separator);
        let end = unquoted_len.map(|len| quoted + len);
        self.rest = end.map(|end| &rest[end + 1..]);

        let cell = &rest[..end.unwrap_or(rest.len())];
        Some((cell, quoted))
    }
}

impl<'r> Iterator for Cells<'r> {
    type Item = Cow<'r, [u8]>;

    fn next(&mut self) -> Option<Self::Item> {
        let (cell, quoted) = self.next_raw()?;
        Some(self.csv.unquoted(cell, quoted))
    }
}

impl Csv {
    /// The cells of a row. `row` must not include its line end.
    pub(crate) fn cells(self, row: &[u8]) -> Cells<'_> {
        Cells { csv: self, rest: Some(row) }
    }

    /// Number of cells of a row.
    pub(super) fn width(self, row: &[u8]) -> usize {
        let mut cells = self.cells(row);
        std::iter::from_fn(|| cells.next_raw()).count()
    }

    /// This dialect, with `spaced` set if a space follows each separator in `header`.
    pub(crate) fn spaced_as(self, header: &[u8]) -> Self {
        let mut cells = Self { spaced: true, ..self }.cells(header);
        let mut is_spaced = false;
        loop {
            cells.next_raw();
            let Some(after_separator) = cells.rest else { break };
            is_spaced = after_separator.starts_with(b" ");
            if !is_spaced {
                break;
            }
        }
        Self { spaced: is_spaced && self.separator != Some(b' '), ..self }
    }

    /// Whether `byte` is a space that this dialect skips after a separator.
    #[inline(always)]
    pub(super) fn is_padding(self, byte: u8) -> bool {
        self.spaced && byte == b' '
    }

    /// Length of the quoted section at the start of `rest`, including the quotes; 0 if there is none.
    pub(super) fn quoted_len(self, rest: &[u8]) -> usize {
        let Some(quote) = self.quote else { return 0 };
        if rest.first() != Some(&quote) {
            return 0;
        }
        let escape = if self.backslash { b'\\' } else { quote };
        let mut position = 1;
        while let Some(unread) = rest.get(position..)
            && let Some(distance) = memchr::memchr2(quote, escape, unread)
        {
            let found = position + distance;
            let is_closing_quote = rest[found] == quote && rest.get(found + 1) != Some(&quote);
            if is_closing_quote {
                return found + 1;
            }
            position = found + 2;
        }
        rest.len()
    }

    /// Removes the quotes and escapes from a cell whose first `quoted` bytes are a quoted section.
    pub(super) fn unquoted(self, cell: &[u8], quoted: usize) -> Cow<'_, [u8]> {
        let (section, after) = cell.split_at(quoted);
        let [quote, inner @ ..] = section else { return cell.into() };
        let inner = inner.strip_suffix(&[*quote]).unwrap_or(inner);
        let inner = if self.has_apostrophes { without_apostrophe(inner) } else { inner };
        let escape = if self.backslash { b'\\' } else { *quote };
        if after.is_empty() && memchr::memchr2(*quote, escape, inner).is_none() {
            return inner.into();
        }

        let mut text = Vec::with_capacity(cell.len());
        let mut bytes = inner.iter().copied().peekable();
        while let Some(byte) = bytes.next() {
            // A backslash escapes only a quote or a backslash. Keep any other backslash, as in a Windows path.
            let is_escape = byte == *quote || byte == escape;
            let can_be_escaped = |next: &u8| next == quote || *next == byte;
            let escaped = bytes.next_if(|next| is_escape && can_be_escaped(next));
            text.push(escaped.unwrap_or(byte));
        }

        text.extend_from_slice(after);
        text.into()
    }
}

/// The columns of one CSV file, for mappers that [parse](crate::runner::Runner::parses) its rows.
#[derive(Clone, Debug)]
pub struct Table {
    csv: Csv,
    names: Option<Vec<Vec<u8>>>,
}

impl Table {
    /// Creates the table from the first record that a task's mapper receives. That record consists of the separator
    /// byte, followed by the header row.
    pub fn new(csv: Csv, record: &[u8]) -> Self {
        let header = record.get(1..).unwrap_or_default();
        let csv = Csv { separator: record.first().copied(), ..csv }.spaced_as(without_end(header));
        let csv = csv.with_apostrophes_of(header);
        Self { csv, names: csv.names(header) }
    }

    /// The names of the columns, unless the file has no header.
    pub fn names(&self) -> Option<&[Vec<u8>]> {
        self.names.as_deref()
    }

    /// The separator of the file's cells.
    pub fn separator(&self) -> Option<u8> {
        self.csv.separator
    }

    /// Like [`Table::rows`], but quicker if all cells are needed.
    pub fn split<'b>(&self, block: &'b [u8]) -> Split<'b> {
        Split::new(self.csv, block)
    }

    /// The rows of a block, each with its offset in the block.
    pub fn rows<'b>(&self, block: &'b [u8]) -> impl Iterator<Item = (usize, Cells<'b>)> + use<'b> {
        let csv = self.csv;
        let mut rest = block;
        let rows = std::iter::from_fn(move || csv.next(&mut rest)).filter(move |row| !csv.is_blank(row));
        rows.map(move |row| (row.as_ptr().addr() - block.as_ptr().addr(), csv.cells(row)))
    }
}

impl Csv {
    /// The column names in a header, trimmed of whitespace, and all distinct. `None` if the dialect has no header.
    pub(crate) fn names(self, header: &[u8]) -> Option<Vec<Vec<u8>>> {
        let trimmed = |name: Cow<'_, [u8]>| match str::from_utf8(&name) {
            Ok(text) => text.trim().into(),
            Err(_) => name.trim_ascii().to_vec(),
        };
        if !self.has_names() {
            return None;
        }
        let cells = self.cells(without_end(header));
        Some(distinct_names(cells.map(trimmed).collect()))
    }

    /// Whether a row has only white space, or only separators, which is how spreadsheets write empty rows. A row with a
    /// quoted empty cell (`""`) is not blank.
    pub(crate) fn is_blank(self, row: &[u8]) -> bool {
        let is_filler = |byte: &u8| Some(*byte) == self.separator || self.is_padding(*byte);
        row.trim_ascii().is_empty() || row.iter().all(is_filler)
    }
}

/// Renames each repetition of a name: a second `id` becomes `id_1`, as in DuckDB. A column whose empty name repeats is
/// named by its number, as in `column3`.
fn distinct_names(mut names: Vec<Vec<u8>>) -> Vec<Vec<u8>> {
    // For each name of the header, the last suffix that was tried. `None` until its first column is reached.
    let mut suffixes: BTreeMap<_, Option<usize>> = names.iter().map(|name| (name.clone(), None)).collect();
    for (position, name) in names.iter_mut().enumerate() {
        let Some(mut suffix) = suffixes.get(name).copied().flatten() else {
            suffixes.insert(name.clone(), Some(0));
            continue;
        };

        let stem = if name.is_empty() { format!("column{}", position + 1).into_bytes() } else { name.clone() };
        let mut renamed = stem.clone();
        while suffixes.contains_key(&renamed) {
            suffix += 1;
            renamed = [&stem, format!("_{suffix}").as_bytes()].concat();
        }

        suffixes.insert(name.clone(), Some(suffix));
        suffixes.insert(renamed.clone(), Some(0));
        *name = renamed;
    }
    names
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn written_cells_are_read_back(
            rows in vec(vec("[a\"'\\\\, \n]{1,5}", 2..5), 1..5),
            (backslash, single, spaced) in any::<(bool, bool, bool)>(),
        ) {
            let (quote, separator) = (if single { "'" } else { "\"" }, if spaced { ", " } else { "," });
            let written = |cell: &String| match backslash {
                true => format!("{quote}{}{quote}", cell.replace('\\', "\\\\").replace(quote, &format!("\\{quote}"))),
                false => format!("{quote}{}{quote}", cell.replace(quote, &quote.repeat(2))),
            };
            let text: String = rows.iter().map(|row| Vec::from_iter(row.iter().map(written)).join(separator) + "\n").collect();
            let csv = Csv { backslash, quote: quote.bytes().next(), ..Csv::default() };
            let table = Table::new(csv, format!(",a{separator}b\r\n").as_bytes());
            prop_assert_eq!(table.csv.bad_quote(text.as_bytes()), None);
            let text_of = |cells: Cells<'_>| Vec::from_iter(cells.map(|cell| String::from_utf8(cell.into()).unwrap()));
            prop_assert_eq!(Vec::from_iter(table.rows(text.as_bytes()).map(|(_, cells)| text_of(cells))), rows);
        }
    }
}
