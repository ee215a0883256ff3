//! Rows and batches on their way through a task.
//!
//! `csv` parses rows, with `cells` of the types that were asked for, and `dataset` reads what an earlier step has stored. The
//! `router` sends them to the interpreter, batches perhaps as `columns`. What it returns, or need not see, goes to the `outlet`.

mod cells;
mod columns;
mod csv;
mod dataset;
mod outlet;
mod router;

use gristmill_engine::row::{Batch, Value};

use super::marshal::{Reader, mark};
use super::pickle::Pickler;
use super::tags;
pub(super) use cells::Spelling;
#[cfg(feature = "fuzz")]
pub(super) use cells::fuzz as fuzz_cells;
pub(super) use csv::CsvRows;
pub(super) use dataset::DatasetRows;
pub(super) use outlet::Outlet;
pub(super) use router::Router;

const LOST_NANOS: &str = "a Parquet input has times with nanoseconds, which Python's own types cut to microseconds; \
                          to keep them, use map_batch with batch_format = \"pyarrow\"";

/// Appends a frame of rows. It stands for `len` bytes of input, or else for its own. `content` appends the rows.
pub(super) fn frame<T>(
    kind: u8,
    len: Option<usize>,
    offsets: &[u32],
    out: &mut Vec<u8>,
    content: impl FnOnce(&mut Vec<u8>) -> T,
) -> T {
    let start = out.len();
    out.extend_from_slice(&[0, 0, 0, 0, kind, 0, 0, 0, 0]);
    out.extend([offsets.len() as u32].iter().chain(offsets).flat_map(|n| n.to_le_bytes()));
    let done = content(out);
    let whole = out.len() - start;
    out[start..][..4].copy_from_slice(&(whole as u32 - 5).to_le_bytes());
    out[start + 5..][..4].copy_from_slice(&(len.unwrap_or(whole) as u32).to_le_bytes());
    done
}

/// Appends a frame with the rows of a batch. Returns a note for the user, if there is one.
pub(super) fn of_batch(batch: &Batch, as_arrow: bool, out: &mut Vec<u8>) -> Result<Option<&'static str>, String> {
    if as_arrow {
        return frame(b'Z', None, &[], out, |out| batch.write_arrow(out)).map(|()| None);
    }
    frame(b'K', None, &[], out, |out| columns::write(batch, out)).map(|has_lost| has_lost.then_some(LOST_NANOS))
}

/// Appends each row of a batch as a list of its own, so that any of them can be put into [`frame_of_rows`].
pub(crate) fn pickle_each_row(batch: &Batch, out: &mut Vec<u8>) -> Result<(), String> {
    for row in batch.rows() {
        let mut list = Pickler::new(out);
        list.value(&row?).map_err(|e| format!("{e}; leave its column out with --columns"))?;
        list.finish();
    }
    Ok(())
}

/// The frame with these pickled lists of rows.
pub(crate) fn frame_of_rows(lists: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    frame(b'C', None, &[], &mut out, |out| out.extend_from_slice(lists));
    out
}

const INVALID: &str = "its rows are invalid";

/// The rows of an interpreter's frame. It has runs of rows with the same names: each is a tuple of these names, the number of its
/// rows, and a list of all their cells.
pub(super) fn rows_of_frame(frame: &[u8]) -> Result<Vec<Value<'_>>, &'static str> {
    let (mut from, mut rows, mut why) = (Reader(frame), Vec::new(), INVALID);
    while !from.0.is_empty() {
        read_run(&mut from, &mut rows, &mut why).ok_or(why)?;
    }
    Ok(rows)
}

fn read_run<'m>(from: &mut Reader<'m>, rows: &mut Vec<Value<'m>>, why: &mut &'static str) -> Option<()> {
    /// Most rows of a run. Those without cells take no bytes.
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
