//! Reads the rows that an interpreter has sent for an output format.

use gristmill_engine::row::{Batch, Cells, Value};

use crate::python::codec::marshal::{Reader, mark};
use crate::python::codec::tags;

pub(super) const INVALID: &str = "its rows are invalid";
/// The nesting depth of a row's cells.
const CELL_DEPTH: usize = 1;

/// Parses an interpreter's frame of rows. The frame holds runs of rows with the same field names. Each run is a tuple
/// of these names, the number of rows, and a list of all cells.
pub(crate) fn rows_of_frame(frame: &[u8]) -> Result<Vec<Value<'_>>, &'static str> {
    let mut reader = Reader(frame);
    let mut rows = Vec::new();
    let mut reason = INVALID;
    while !reader.is_empty() {
        read_run(&mut reader, &mut rows, &mut reason).ok_or(reason)?;
    }
    Ok(rows)
}

/// Builds the batch that [`Batch::of_rows`] gives for [`rows_of_frame`], without a struct for each row. `None` if there
/// is no such batch, or if the rows differ in their field names.
pub(crate) fn batch_of_frame(frame: &[u8]) -> Option<Batch> {
    let first_run = read_header(&mut Reader(frame))?;
    let mut columns = vec![Cells::Nulls(0); first_run.names.len()];
    let mut row_count = 0;

    let mut reader = Reader(frame);
    while !reader.is_empty() {
        let run = read_header(&mut reader)?;
        if run.names != first_run.names {
            return None;
        }

        for _ in 0..run.row_count {
            for column in &mut columns {
                read_cell(&mut reader, column)?;
            }
        }
        row_count += run.row_count;
    }
    Batch::of_cells(&first_run.names, &columns, row_count)
}

/// Appends the next cell to its column. A cell of the column's type is read without building a [`Value`].
#[inline]
fn read_cell<'m>(reader: &mut Reader<'m>, column: &mut Cells<'m>) -> Option<()> {
    let unread = reader.0;
    match (&mut *column, unread) {
        (Cells::Ints(ints), [mark::INT, content @ ..]) => {
            reader.0 = content;
            let number = reader.number()?;
            ints.push(Some(i64::from(number)));
        }
        (Cells::Floats(floats), [mark::FLOAT, content @ ..]) => {
            reader.0 = content;
            let number = reader.float()?;
            floats.push(Some(number));
        }
        (Cells::Texts(texts), [mark::STR, content @ ..]) => {
            reader.0 = content;
            let text = reader.sized()?;
            texts.push(Some(text));
        }
        (Cells::Dates(dates), _) if let Some([b'd', mark::INT, content @ ..]) = unread.strip_prefix(tags::TAGGED) => {
            reader.0 = content;
            let days = reader.number()?;
            dates.push(Some(days));
        }
        _ => {
            let mut ignored_reason = "";
            let cell = tags::read(reader, CELL_DEPTH, &mut ignored_reason)?;
            column.push(cell);
        }
    }
    Some(())
}

/// Reads a type mark, which must be `kind`, and the length or number that follows it.
fn read_len(reader: &mut Reader<'_>, kind: u8) -> Option<usize> {
    if reader.byte()? == kind { reader.len() } else { None }
}

/// The part of a run that precedes its cells.
struct Header<'m> {
    names: Vec<&'m [u8]>,
    row_count: usize,
}

fn read_header<'m>(reader: &mut Reader<'m>) -> Option<Header<'m>> {
    /// Maximum number of rows in a run. The frame's size limit is not enough, because rows without cells take no bytes.
    const MAX_ROWS: usize = 1 << 16;

    let _run_len = read_len(reader, mark::TUPLE)?;
    let mut names = Vec::new();
    for _ in 0..read_len(reader, mark::TUPLE)? {
        let name_len = read_len(reader, mark::STR)?;
        names.push(reader.take(name_len)?);
    }

    let row_count = read_len(reader, mark::INT)?;
    if row_count > MAX_ROWS {
        return None;
    }
    let cell_count = read_len(reader, mark::LIST)?;
    if cell_count != row_count * names.len() {
        return None;
    }
    Some(Header { names, row_count })
}

fn read_run<'m>(reader: &mut Reader<'m>, rows: &mut Vec<Value<'m>>, reason: &mut &'static str) -> Option<()> {
    let Header { names, row_count } = read_header(reader)?;
    for _ in 0..row_count {
        let mut fields = Vec::with_capacity(names.len());
        for name in &names {
            let cell = tags::read(reader, CELL_DEPTH, reason)?;
            fields.push(((*name).into(), cell));
        }
        rows.push(Value::Struct(fields));
    }
    Some(())
}
