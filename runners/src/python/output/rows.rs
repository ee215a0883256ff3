//! Reads the rows that an interpreter has sent for an output format.

use gristmill_engine::row::Value;

use crate::python::codec::marshal::{Reader, mark};
use crate::python::codec::tags;

pub(super) const INVALID: &str = "its rows are invalid";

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

/// Reads a type mark, which must be `kind`, and the length or number that follows it.
fn read_len(reader: &mut Reader<'_>, kind: u8) -> Option<usize> {
    if reader.byte()? == kind { reader.len() } else { None }
}

fn read_run<'m>(reader: &mut Reader<'m>, rows: &mut Vec<Value<'m>>, reason: &mut &'static str) -> Option<()> {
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

    let cell_depth = 1;
    for _ in 0..row_count {
        let mut fields = Vec::with_capacity(names.len());
        for name in &names {
            let cell = tags::read(reader, cell_depth, reason)?;
            fields.push(((*name).into(), cell));
        }
        rows.push(Value::Struct(fields));
    }
    Some(())
}
