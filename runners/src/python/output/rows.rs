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
    while !reader.0.is_empty() {
        read_run(&mut reader, &mut rows, &mut reason).ok_or(reason)?;
    }
    Ok(rows)
}

fn read_run<'m>(reader: &mut Reader<'m>, rows: &mut Vec<Value<'m>>, reason: &mut &'static str) -> Option<()> {
    /// Maximum number of rows in a run. The frame's size limit is not enough, because rows without cells take no bytes.
    const MAX_ROWS: usize = 1 << 16;
    let len = |reader: &mut Reader<'_>, kind| if reader.byte()? == kind { reader.len() } else { None };
    let name = |reader: &mut Reader<'m>| len(reader, mark::STR).and_then(|len| reader.take(len));

    len(reader, mark::TUPLE)?;
    let names = (0..len(reader, mark::TUPLE)?).map(|_| name(reader)).collect::<Option<Vec<_>>>()?;
    let n = len(reader, mark::INT).filter(|n| *n <= MAX_ROWS)?;
    if len(reader, mark::LIST)? != n * names.len() {
        return None;
    }

    for _ in 0..n {
        let mut fields = Vec::with_capacity(names.len());
        for name in &names {
            fields.push(((*name).into(), tags::read(reader, 1, reason)?));
        }
        rows.push(Value::Struct(fields));
    }
    Some(())
}
