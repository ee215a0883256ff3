//! Parses the blocks of a CSV input into rows.

use std::borrow::Cow;

use gristmill_engine::format::chunk::{Csv, Table};
use gristmill_engine::row::{Batch, Value, calendar};
use gristmill_engine::runner::BadRecord;

use super::router::Router;
use super::rows::frame;
use crate::python::codec::cells::Spelling;
use crate::python::codec::pickle::{Pickler, with_surrogates};
use crate::python::frame::Down;
use crate::python::plan::Read;

const LOST_CELLS: &str = "a CSV input has cells under names that its header repeats or leaves empty, and each row keeps \
                          only the last of them; name each column once, or use --input-format csv,header=none";

/// Turns the blocks of a task into frames.
pub(crate) struct CsvRows {
    csv: Csv,
    read: Read,
    header: Option<Header>,
    /// Number of bad rows that may be skipped. One more fails the job, so reading stops there.
    skip: u64,
    /// Total size in bytes of the records that the task has read so far.
    bytes_read: usize,
    pub(crate) bad: Vec<BadRecord>,
    /// A note for the user.
    pub(crate) note: Option<&'static str>,
}

/// The parsed header of a file.
struct Header {
    table: Table,
    /// For each column to read: its name, its index in the file, and its type and format. Empty if the file has no
    /// column names.
    columns: Vec<(Vec<u8>, usize, Spelling)>,
    /// The pairs of columns that have the same name.
    duplicates: Vec<(usize, usize)>,
}

impl Header {
    fn new(table: Table, read: &Read) -> Result<Self, String> {
        let names = table.names().unwrap_or_default();
        let number = |name: &String| {
            names.iter().rposition(|column| column == name.as_bytes()).ok_or_else(|| {
                let shown: Vec<_> = names.iter().map(|name| String::from_utf8_lossy(name)).collect();
                let listed = shown.join(", ");
                format!("the file has no column {name}; its columns are {listed}")
            })
        };

        // Check the requested columns only if there is a header. An empty file has none.
        let mut numbers: Vec<_> = (0..names.len()).collect();
        if names.iter().any(|name| !name.is_empty()) {
            for name in read.types.keys() {
                number(name)?;
            }
            if !read.columns.is_empty() {
                numbers = read.columns.iter().map(number).collect::<Result<_, _>>()?;
            }
        }

        let spelling = |n: usize| {
            let name = String::from_utf8_lossy(&names[n]);
            read.types.get(&*name).cloned().unwrap_or_default()
        };
        let columns = numbers.into_iter().map(|n| (names[n].clone(), n, spelling(n))).collect();

        let mut sorted: Vec<_> = names.iter().zip(0..).collect();
        sorted.sort_unstable();
        let is_read =
            |name: &[u8]| read.columns.is_empty() || read.columns.iter().any(|column| column.as_bytes() == name);
        let mut duplicates = Vec::new();
        for ((name, first), (next_name, later)) in sorted.iter().zip(sorted.iter().skip(1)) {
            if name == next_name && is_read(name) {
                duplicates.push((*first, *later));
            }
        }
        Ok(Self { duplicates, table, columns })
    }

    /// Builds a row as `csv.DictReader` does: missing cells are `None`. Without column names, the row is a list.
    fn row<'b>(&'b self, cells: &mut [Cow<'b, [u8]>], nulls: &[String]) -> Result<Value<'b>, String> {
        if self.table.names().is_none() {
            let texts = cells.iter_mut().map(std::mem::take).map(Value::Text);
            return Ok(Value::List(texts.collect()));
        }

        let mut fields = Vec::with_capacity(self.columns.len());
        for (name, n, spelling) in &self.columns {
            let is_null = |cell: &[u8]| nulls.iter().any(|null| null.as_bytes() == cell.trim_ascii());
            let in_column = |reason: String| format!("column {}: {reason}", String::from_utf8_lossy(name));

            let value = match cells.get_mut(*n) {
                Some(cell) if !is_null(cell) => {
                    let text = std::mem::take(cell);
                    spelling.value(text).map_err(in_column)?
                }
                _ => Value::Null,
            };
            if let Value::Instant(nanos) = value {
                calendar(nanos).map_err(in_column)?;
            }
            fields.push((name.into(), value));
        }
        Ok(Value::Struct(fields))
    }

    /// A row with a value of each column's declared type. Without column names, a row that has no fields.
    fn example(&self) -> Value<'_> {
        let mut fields = Vec::new();
        for (name, _, spelling) in &self.columns {
            let name = with_surrogates(name);
            let is_repeated = !self.duplicates.is_empty() && fields.iter().any(|(earlier, _)| *earlier == name);
            if !is_repeated {
                fields.push((name, spelling.example()));
            }
        }
        Value::Struct(fields)
    }

    /// Builds a batch from `rows`, in which each all-null column gets its declared type. `None` if no column is all
    /// null.
    fn with_empty_columns<'b>(&'b self, rows: &[Value<'b>]) -> Option<Batch> {
        let is_null = |row: &Value<'_>, n: usize| row.fields().get(n).is_none_or(|(_, cell)| *cell == Value::Null);
        let is_empty = |n: usize| rows.iter().all(|row| is_null(row, n));
        let mut named_columns = self.columns.iter().enumerate().filter(|(_, (name, ..))| !name.is_empty());
        if !named_columns.any(|(n, _)| is_empty(n)) {
            return None;
        }

        let mut fields = Vec::with_capacity(self.columns.len());
        for (n, (name, _, spelling)) in self.columns.iter().enumerate() {
            let cell = if is_empty(n) { spelling.example() } else { Value::Null };
            fields.push((name.into(), cell));
        }

        let example = Value::Struct(fields);
        let batch = Batch::of_rows(&[rows, &[example]].concat())?;
        let without_example: Vec<_> = (0..rows.len() as u32).collect();
        batch.only(&without_example).ok()
    }
}

impl CsvRows {
    pub(crate) fn new(csv: Csv, read: Read, skip: u64) -> Self {
        Self { csv, read, header: None, skip, bytes_read: 0, bad: Vec::new(), note: None }
    }

    /// Starts another file, whose first record is its header.
    pub(crate) fn next_input(&mut self) {
        self.header = None;
    }

    /// Parses the first record of a file, which takes `len` bytes of the input.
    fn push_header(&mut self, record: &[u8], len: usize, router: &mut Router, out: &mut Vec<u8>) -> Result<(), String> {
        let table = Table::new(self.csv, record);
        let header = self.header.insert(Header::new(table, &self.read)?);

        let has_header = !header.table.names().is_some_and(|names| names.iter().all(Vec::is_empty));
        if has_header && let Some(census) = router.census() {
            census.rows(&[header.example()]);
        }

        // Pass on the header's columns, so that the output has them even if no row follows.
        let may_pass_columns = router.is_direct() && router.merges();
        if may_pass_columns && let Some(batch) = header.with_empty_columns(&[]) {
            let is_routed = router.parsed(&batch, len, out)?;
            if is_routed {
                return Ok(());
            }
        }

        router.skip(len);
        Ok(())
    }

    /// Parses the task's next record and routes its rows. `record` excludes the length prefix of 4 bytes.
    pub(crate) fn push(&mut self, record: &[u8], router: &mut Router, out: &mut Vec<u8>) -> Result<(), String> {
        let len = 4 + record.len();
        let bytes_read = self.bytes_read;
        self.bytes_read += len;
        let Some(header) = &self.header else {
            return self.push_header(record, len, router, out);
        };

        // If the router may accept typed rows, buffer the rows and their surplus cells. Otherwise pickle each row
        // immediately.
        let mut rows = Vec::new();
        let mut held_surplus = Vec::new();
        let mut cells = Vec::new();
        let mut offsets = Vec::new();
        let mut content = Vec::new();
        let mut pickled = Pickler::new(&mut content);

        let has_names = header.table.names().is_some();
        let width = header.table.names().map_or(usize::MAX, <[_]>::len);
        let is_strict = self.read.has_column_options();
        let text_columns = if is_strict || router.takes_values() { None } else { header.table.names() };

        for (offset, row) in header.table.rows(record) {
            if self.bad.len() as u64 > self.skip {
                break;
            }

            cells.clear();
            cells.extend(row);
            let is_lost = |(first, later): &(usize, usize)| {
                let Some(cell) = cells.get(*first) else { return false };
                !cell.is_empty() && cells.get(*later) != Some(cell)
            };
            if header.duplicates.iter().any(is_lost) {
                self.note.get_or_insert(LOST_CELLS);
            }

            if let Some(names) = text_columns
                && names.len() == cells.len()
            {
                offsets.push(offset as u32);
                pickle_texts(names, &cells, &mut pickled);
                continue;
            }

            let surplus = cells.split_off(width.min(cells.len()));
            // Reject surplus cells: an unquoted separator shifts all later cells into the wrong columns.
            let row = if is_strict && surplus.iter().any(|cell| !cell.is_empty()) {
                Err(format!("it has {} cells, but the header has {width}", width + surplus.len()))
            } else {
                header.row(&mut cells, &self.read.null_values)
            };
            match row {
                Ok(row) => {
                    offsets.push(offset as u32);
                    let surplus = if is_strict { Vec::new() } else { surplus };
                    if router.takes_values() {
                        rows.push(row);
                        held_surplus.push(surplus);
                    } else {
                        pickle(&row, &surplus, &mut pickled)?;
                    }
                }
                Err(reason) => {
                    let next_row = header.table.rows(&record[offset..]).nth(1);
                    let end = next_row.map_or(record.len(), |(row_len, _)| offset + row_len);
                    self.bad.push(BadRecord {
                        at: bytes_read + offset,
                        reason,
                        record: record[offset..end].trim_ascii_end().into(),
                    });
                }
            }
        }

        let has_surplus = held_surplus.iter().any(|surplus| !surplus.is_empty());
        let fit_the_header = has_names && header.duplicates.is_empty() && !has_surplus;
        let is_text =
            || str::from_utf8(record).is_ok() && header.columns.iter().all(|(name, ..)| str::from_utf8(name).is_ok());
        if router.takes_values() && fit_the_header && is_text() {
            if router.merges()
                && !rows.is_empty()
                && let Some(batch) = header.with_empty_columns(&rows)
            {
                let is_routed = router.parsed(&batch, len, out)?;
                if is_routed {
                    return Ok(());
                }
            }

            let is_routed = router.rows(&rows, len, out)?;
            if is_routed {
                return Ok(());
            }
        }

        for (row, surplus) in rows.iter().zip(&held_surplus) {
            pickle(row, surplus, &mut pickled)?;
        }
        pickled.finish();
        frame(Down::Rows, Some(len), &offsets, router.frames_for_interpreter(), |out| out.extend_from_slice(&content));
        Ok(())
    }
}

/// Fast path for a row with exactly one text cell per name: pickles it without building a `Value`.
fn pickle_texts(names: &[Vec<u8>], cells: &[Cow<'_, [u8]>], pickler: &mut Pickler<'_>) {
    pickler.next_row();
    pickler.begin_dict();
    for (name, cell) in names.iter().zip(cells) {
        pickler.name(name);
        pickler.text(cell);
    }
    pickler.end_dict();
}

/// Appends a row. As with `csv.DictReader`, surplus cells form a list under the key `None`.
fn pickle(row: &Value<'_>, surplus: &[Cow<'_, [u8]>], pickler: &mut Pickler<'_>) -> Result<(), String> {
    pickler.next_row();
    pickler.value(row)?;
    if !surplus.is_empty() {
        pickler.none();
        let texts = surplus.iter().map(|cell| Value::text(cell)).collect();
        pickler.value(&Value::List(texts))?;
        pickler.set_item();
    }
    Ok(())
}
