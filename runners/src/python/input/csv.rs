//! Parses the blocks of a CSV input into rows.

use std::borrow::Cow;

use gristmill_engine::format::chunk::{Csv, Table};
use gristmill_engine::row::{Batch, Value, calendar};
use gristmill_engine::runner::Bad;

use super::router::Router;
use super::rows::frame;
use crate::python::codec::cells::Spelling;
use crate::python::codec::pickle::Pickler;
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
    before: usize,
    pub(crate) bad: Vec<Bad>,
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
                let listed = Vec::from_iter(names.iter().map(|name| String::from_utf8_lossy(name))).join(", ");
                format!("the file has no column {name}; its columns are {listed}")
            })
        };

        // Check the requested columns only if there is a header. An empty file has none.
        let mut numbers = Vec::from_iter(0..names.len());
        if names.iter().any(|name| !name.is_empty()) {
            for name in read.types.keys() {
                number(name)?;
            }
            if !read.columns.is_empty() {
                numbers = read.columns.iter().map(number).collect::<Result<_, _>>()?;
            }
        }

        let spelling = |n: usize| read.types.get(&*String::from_utf8_lossy(&names[n])).cloned().unwrap_or_default();
        let columns = numbers.into_iter().map(|n| (names[n].clone(), n, spelling(n))).collect();

        let mut sorted: Vec<_> = names.iter().zip(0..).collect();
        sorted.sort_unstable();
        let is_read =
            |name: &[u8]| read.columns.is_empty() || read.columns.iter().any(|column| column.as_bytes() == name);
        let duplicates = sorted.windows(2).filter(|pair| pair[0].0 == pair[1].0 && is_read(pair[0].0));
        Ok(Self { duplicates: duplicates.map(|pair| (pair[0].1, pair[1].1)).collect(), table, columns })
    }

    /// Builds a row as `csv.DictReader` does: missing cells are `None`. Without column names, the row is a list.
    fn row<'b>(&'b self, cells: &mut [Cow<'b, [u8]>], nulls: &[String]) -> Result<Value<'b>, String> {
        if self.table.names().is_none() {
            return Ok(Value::List(cells.iter_mut().map(|cell| Value::Text(std::mem::take(cell))).collect()));
        }

        let mut fields = Vec::with_capacity(self.columns.len());
        for (name, n, spelling) in &self.columns {
            let is_null = |cell: &[u8]| nulls.iter().any(|null| null.as_bytes() == cell.trim_ascii());
            let in_column = |reason: String| format!("column {}: {reason}", String::from_utf8_lossy(name));

            let value = match cells.get_mut(*n) {
                Some(cell) if !is_null(cell) => spelling.value(std::mem::take(cell)).map_err(in_column)?,
                _ => Value::Null,
            };
            if let Value::Instant(nanos) = value {
                calendar(nanos).map_err(in_column)?;
            }
            fields.push((name.into(), value));
        }
        Ok(Value::Struct(fields))
    }

    /// Builds a batch from `rows`, in which each all-null column gets its declared type. `None` if no column is all
    /// null.
    fn with_empty_columns<'b>(&'b self, rows: &[Value<'b>]) -> Option<Batch> {
        let is_empty =
            |n: usize| rows.iter().all(|row| row.fields().get(n).is_none_or(|(_, cell)| *cell == Value::Null));
        if !self.columns.iter().enumerate().any(|(n, (name, ..))| !name.is_empty() && is_empty(n)) {
            return None;
        }

        let example = |(n, (name, _, spelling)): (usize, &'b (Vec<u8>, _, Spelling))| {
            (name.into(), if is_empty(n) { spelling.example() } else { Value::Null })
        };
        let example = Value::Struct(self.columns.iter().enumerate().map(example).collect());
        let batch = Batch::of_rows(&[rows, &[example]].concat())?;
        let without_example: Vec<_> = (0..rows.len() as u32).collect();
        batch.only(&without_example).ok()
    }
}

impl CsvRows {
    pub(crate) fn new(csv: Csv, read: Read, skip: u64) -> Self {
        Self { csv, read, header: None, skip, before: 0, bad: Vec::new(), note: None }
    }

    /// Starts another file, whose first record is its header.
    pub(crate) fn next_input(&mut self) {
        self.header = None;
    }

    /// Parses the task's next record and routes its rows. `record` excludes the length prefix of 4 bytes.
    pub(crate) fn push(&mut self, record: &[u8], router: &mut Router, out: &mut Vec<u8>) -> Result<(), String> {
        let len = 4 + record.len();
        let before = self.before;
        self.before += len;
        let Some(header) = &self.header else {
            let header = self.header.insert(Header::new(Table::new(self.csv, record), &self.read)?);
            // Pass on the header's columns, so that the output has them even if no row follows.
            if router.is_direct()
                && router.merges()
                && let Some(batch) = header.with_empty_columns(&[])
                && router.parsed(&batch, len, out)?
            {
                return Ok(());
            }
            router.skip(len);
            return Ok(());
        };

        // If the router may accept typed rows, buffer the rows and their surplus cells. Otherwise pickle each row
        // immediately.
        let mut rows = Vec::new();
        let mut held_surplus = Vec::new();
        let mut cells = Vec::new();
        let mut offsets = Vec::new();
        let mut content = Vec::new();
        let mut pickled = Pickler::new(&mut content);
        let width = header.table.names().map_or(usize::MAX, <[_]>::len);
        let is_strict =
            !(self.read.columns.is_empty() && self.read.types.is_empty() && self.read.null_values.is_empty());
        let as_text = if is_strict || router.takes_values() { None } else { header.table.names() };

        for (offset, row) in header.table.rows(record) {
            if self.bad.len() as u64 > self.skip {
                break;
            }

            cells.clear();
            cells.extend(row);
            let is_lost = |(first, later): &(usize, usize)| {
                cells.get(*first).is_some_and(|cell| !cell.is_empty() && Some(cell) != cells.get(*later))
            };
            if header.duplicates.iter().any(is_lost) {
                self.note.get_or_insert(LOST_CELLS);
            }

            if let Some(names) = as_text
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
                    let end = header.table.rows(&record[offset..]).nth(1).map_or(record.len(), |(len, _)| offset + len);
                    self.bad.push(Bad {
                        at: before + offset,
                        reason,
                        record: record[offset..end].trim_ascii_end().into(),
                    });
                }
            }
        }

        let are_plain = width < usize::MAX && header.duplicates.is_empty() && held_surplus.iter().all(Vec::is_empty);
        let is_text =
            || str::from_utf8(record).is_ok() && header.columns.iter().all(|(name, ..)| str::from_utf8(name).is_ok());
        if router.takes_values() && are_plain && is_text() {
            if router.merges()
                && !rows.is_empty()
                && let Some(batch) = header.with_empty_columns(&rows)
                && router.parsed(&batch, len, out)?
            {
                return Ok(());
            }
            if router.rows(&rows, len, out)? {
                return Ok(());
            }
        }

        for (row, surplus) in rows.iter().zip(&held_surplus) {
            pickle(row, surplus, &mut pickled)?;
        }
        pickled.finish();
        frame(Down::Rows, Some(len), &offsets, router.for_code(), |out| out.extend_from_slice(&content));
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
        pickler.value(&Value::List(surplus.iter().map(|cell| Value::text(cell)).collect()))?;
        pickler.set_item();
    }
    Ok(())
}
