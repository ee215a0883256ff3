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
    twins: Vec<(usize, usize)>,
}

impl Header {
    fn new(table: Table, read: &Read) -> Result<Self, String> {
        let names = table.names().unwrap_or_default();
        let number = |name: &String| {
            names.iter().rposition(|own| own == name.as_bytes()).ok_or_else(|| {
                let all = Vec::from_iter(names.iter().map(|name| String::from_utf8_lossy(name))).join(", ");
                format!("the file has no column {name}; its columns are {all}")
            })
        };

        // Check the requested columns only if there is a header. An empty file has none.
        let mut numbers = Vec::from_iter(0..names.len());
        if names.iter().any(|name| !name.is_empty()) {
            read.types.keys().try_for_each(|name| number(name).map(drop))?;
            if !read.columns.is_empty() {
                numbers = read.columns.iter().map(number).collect::<Result<_, _>>()?;
            }
        }

        let spelling = |n: usize| read.types.get(&*String::from_utf8_lossy(&names[n])).cloned().unwrap_or_default();
        let columns = numbers.into_iter().map(|n| (names[n].clone(), n, spelling(n))).collect();
        let mut sorted = Vec::from_iter(names.iter().zip(0..));
        sorted.sort_unstable();
        let is_read = |name: &[u8]| read.columns.is_empty() || read.columns.iter().any(|own| own.as_bytes() == name);
        let twins = sorted.windows(2).filter(|pair| pair[0].0 == pair[1].0 && is_read(pair[0].0));
        Ok(Self { twins: twins.map(|pair| (pair[0].1, pair[1].1)).collect(), table, columns })
    }

    /// Builds a row as `csv.DictReader` does: missing cells are `None`. Without column names, the row is a list.
    fn row<'b>(&'b self, cells: &mut [Cow<'b, [u8]>], nulls: &[String]) -> Result<Value<'b>, String> {
        if self.table.names().is_none() {
            return Ok(Value::List(cells.iter_mut().map(|cell| Value::Text(std::mem::take(cell))).collect()));
        }

        let mut fields = Vec::with_capacity(self.columns.len());
        for (name, n, spelling) in &self.columns {
            let cell = cells.get_mut(*n).filter(|cell| !nulls.iter().any(|null| null.as_bytes() == cell.trim_ascii()));
            let cell = cell.map_or(Ok(Value::Null), |cell| spelling.value(std::mem::take(cell)));
            let cell =
                cell.and_then(
                    |cell| if let Value::Instant(nanos) = cell { calendar(nanos).map(|_| cell) } else { Ok(cell) },
                );
            fields.push((name.into(), cell.map_err(|why| format!("column {}: {why}", String::from_utf8_lossy(name)))?));
        }
        Ok(Value::Struct(fields))
    }

    /// Builds a batch from `rows`, in which each all-null column gets its declared type. `None` if no column is all
    /// null.
    fn with_empty_columns<'b>(&'b self, rows: &[Value<'b>]) -> Option<Batch> {
        let is_empty =
            |n: usize| rows.iter().all(|row| row.fields().get(n).is_none_or(|(_, cell)| *cell == Value::Null));
        self.columns.iter().enumerate().any(|(n, (name, ..))| !name.is_empty() && is_empty(n)).then_some(())?;
        let example = |(n, (name, _, spelling)): (usize, &'b (Vec<u8>, _, Spelling))| {
            (name.into(), if is_empty(n) { spelling.example() } else { Value::Null })
        };
        let example = Value::Struct(self.columns.iter().enumerate().map(example).collect());
        Batch::of_rows(&[rows, &[example]].concat())?.only(&Vec::from_iter(0..rows.len() as u32)).ok()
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
    pub(crate) fn push(&mut self, record: &[u8], to: &mut Router, out: &mut Vec<u8>) -> Result<(), String> {
        let len = 4 + record.len();
        let before = self.before;
        self.before += len;
        let Some(header) = &self.header else {
            let header = self.header.insert(Header::new(Table::new(self.csv, record), &self.read)?);
            // Pass on the header's columns, so that the output has them even if no row follows.
            let columns = (to.is_direct() && to.merges()).then(|| header.with_empty_columns(&[])).flatten();
            if !columns.map_or(Ok(false), |batch| to.parsed(&batch, len, out))? {
                to.skip(len);
            }
            return Ok(());
        };

        // If the router may accept typed rows, buffer the rows and their surplus cells. Otherwise pickle each row
        // immediately.
        let mut rows = Vec::new();
        let mut held_further = Vec::new();
        let mut cells = Vec::new();
        let mut offsets = Vec::new();
        let mut content = Vec::new();
        let mut pickled = Pickler::new(&mut content);
        let width = header.table.names().map_or(usize::MAX, <[_]>::len);
        let is_strict =
            !(self.read.columns.is_empty() && self.read.types.is_empty() && self.read.null_values.is_empty());
        let as_text = header.table.names().filter(|_| !is_strict && !to.takes_values());

        for (offset, row) in header.table.rows(record) {
            if self.bad.len() as u64 > self.skip {
                break;
            }

            cells.clear();
            cells.extend(row);
            let is_lost = |(first, later): &(usize, usize)| {
                cells.get(*first).is_some_and(|cell| !cell.is_empty() && Some(cell) != cells.get(*later))
            };
            self.note = self.note.or(header.twins.iter().any(is_lost).then_some(LOST_CELLS));
            if let Some(names) = as_text.filter(|names| names.len() == cells.len()) {
                offsets.push(offset as u32);
                pickle_texts(names, &cells, &mut pickled);
                continue;
            }

            let further = cells.split_off(width.min(cells.len()));
            // Reject surplus cells: an unquoted separator shifts all later cells into the wrong columns.
            let row = match is_strict && further.iter().any(|cell| !cell.is_empty()) {
                true => Err(format!("it has {} cells, but the header has {width}", width + further.len())),
                false => header.row(&mut cells, &self.read.null_values),
            };
            match row {
                Ok(row) => {
                    offsets.push(offset as u32);
                    let further = if is_strict { Vec::new() } else { further };
                    if to.takes_values() {
                        rows.push(row);
                        held_further.push(further);
                    } else {
                        pickle(&row, &further, &mut pickled)?;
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

        let are_plain = width < usize::MAX && header.twins.is_empty() && held_further.iter().all(Vec::is_empty);
        let is_text =
            || str::from_utf8(record).is_ok() && header.columns.iter().all(|(name, ..)| str::from_utf8(name).is_ok());
        if to.takes_values() && are_plain && is_text() {
            let typed = (to.merges() && !rows.is_empty()).then(|| header.with_empty_columns(&rows)).flatten();
            if typed.map_or(Ok(false), |batch| to.parsed(&batch, len, out))? || to.rows(&rows, len, out)? {
                return Ok(());
            }
        }

        rows.iter().zip(&held_further).try_for_each(|(row, further)| pickle(row, further, &mut pickled))?;
        pickled.finish();
        frame(Down::Rows, Some(len), &offsets, to.for_code(), |out| out.extend_from_slice(&content));
        Ok(())
    }
}

/// Fast path for a row with exactly one text cell per name: pickles it without building a `Value`.
fn pickle_texts(names: &[Vec<u8>], cells: &[Cow<'_, [u8]>], to: &mut Pickler<'_>) {
    to.next_row();
    to.begin_dict();
    for (name, cell) in names.iter().zip(cells) {
        to.name(name);
        to.text(cell);
    }
    to.end_dict();
}

/// Appends a row. As with `csv.DictReader`, surplus cells form a list under the key `None`.
fn pickle(row: &Value<'_>, further: &[Cow<'_, [u8]>], to: &mut Pickler<'_>) -> Result<(), String> {
    to.next_row();
    to.value(row)?;
    if !further.is_empty() {
        to.none();
        to.value(&Value::List(further.iter().map(|cell| Value::text(cell)).collect()))?;
        to.set_item();
    }
    Ok(())
}
