//! Reads the rows that an interpreter has sent for an output format.

use gristmill_engine::row::Value;

use crate::python::codec::marshal::{Reader, mark};
use crate::python::codec::tags;

pub(super) const INVALID: &str = "its rows are invalid";

/// Parses an interpreter's frame of rows. The frame holds runs of rows with the same field names. Each run is a tuple
/// of these names, the number of rows, and a list of all cells.
pub(crate) fn rows_of_frame(frame: &[u8]) -> Result<Vec<Value<'_>>, &'static str> {
    let mut from = Reader(frame);
    let mut rows = Vec::new();
    let mut why = INVALID;
    while !from.0.is_empty() {
        read_run(&mut from, &mut rows, &mut why).ok_or(why)?;
    }
    Ok(rows)
}

fn read_run<'m>(from: &mut Reader<'m>, rows: &mut Vec<Value<'m>>, why: &mut &'static str) -> Option<()> {
    /// Maximum number of rows in a run. The frame's size limit is not enough, because rows without cells take no bytes.
    const MAX_ROWS: usize = 1 << 16;
    let len = |from: &mut Reader<'_>, kind| from.byte().filter(|own| *own == kind).and_then(|_| from.len());
    len(from, mark::TUPLE)?;
    let name = |from: &mut Reader<'m>| len(from, mark::STR).and_then(|len| from.take(len));
    let names = (0..len(from, mark::TUPLE)?).map(|_| name(from)).collect::<Option<Vec<_>>>()?;
    let n = len(from, mark::INT).filter(|n| *n <= MAX_ROWS)?;
    len(from, mark::LIST).filter(|cells| *cells == n * names.len())?;

    for _ in 0..n {
        let mut fields = Vec::with_capacity(names.len());
        for name in &names {
            fields.push(((*name).into(), tags::read(from, 1, why)?));
        }
        rows.push(Value::Struct(fields));
    }
    Some(())
}
