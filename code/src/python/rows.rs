//! Rows on their way to and from an interpreter: frames of CSV and Parquet rows for a mapper, and the rows that a job with
//! `--output-format` returns.

use gristmill_engine::format::chunk::{Csv, Table};
use gristmill_engine::row::{Batch, MAX_DEPTH, Value};

use super::key;
use super::marshal::{Reader, mark};
use super::pickle::Pickler;

const LOST_NANOS: &str = "a Parquet input has times with nanoseconds, which Python's own types cut to microseconds; \
                          to keep them, use map_batch with batch_format = \"pyarrow\"";
const LOST_CELLS: &str = "a CSV input has cells under names that its header repeats or leaves empty, and each row keeps \
                          only the last of them; name each column once, or use --input-format csv,header=none";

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
    frame(b'C', None, &[], out, |out| {
        let mut rows = Pickler::new(out);
        let advice = |e| format!("{e}; leave its column out with --columns, or use batch_format = \"pyarrow\"");
        for row in batch.rows() {
            rows.next_row();
            rows.value(&row?).map_err(advice)?;
        }
        let note = rows.has_lost_nanos.then_some(LOST_NANOS);
        rows.finish();
        Ok(note)
    })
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

/// Turns the blocks of a CSV input into frames.
pub(super) struct CsvRows {
    csv: Csv,
    table: Option<Table>,
    /// The pairs of columns that have the same name.
    twins: Vec<(usize, usize)>,
    /// A note for the user.
    pub(super) note: Option<&'static str>,
}

impl CsvRows {
    pub(super) fn new(csv: Csv) -> Self {
        Self { csv, table: None, twins: Vec::new(), note: None }
    }

    /// Expects the header of another file.
    pub(super) fn next_input(&mut self) {
        (self.table, self.twins) = Default::default();
    }

    /// Appends the frame of a task's next record. Its length was sent before it, in four bytes.
    pub(super) fn push(&mut self, record: &[u8], out: &mut Vec<u8>) {
        let (mut content, mut offsets, mut cells) = (Vec::new(), Vec::new(), Vec::new());
        let mut rows = Pickler::new(&mut content);
        for (offset, row) in self.table.iter().flat_map(|table| table.rows(record)) {
            offsets.push(offset as u32);
            cells.clear();
            cells.extend(row);
            rows.next_row();
            write_row(self.table.as_ref().and_then(Table::names), &cells, &mut rows);
            let is_lost = |(first, later): &(usize, usize)| {
                cells.get(*first).is_some_and(|cell| !cell.is_empty() && Some(cell) != cells.get(*later))
            };
            self.note = self.note.or(self.twins.iter().any(is_lost).then_some(LOST_CELLS));
        }
        rows.finish();
        frame(b'C', Some(4 + record.len()), &offsets, out, |out| out.extend_from_slice(&content));
        if self.table.is_none() {
            let table = self.table.insert(Table::new(self.csv, record));
            let mut columns = Vec::from_iter(table.names().unwrap_or_default().iter().zip(0..));
            columns.sort_unstable();
            self.twins =
                columns.windows(2).filter(|pair| pair[0].0 == pair[1].0).map(|pair| (pair[0].1, pair[1].1)).collect();
        }
    }
}

/// A row as `csv.DictReader` gives it: missing cells are None, and further cells a list under the key None. Without names,
/// a list.
fn write_row(names: Option<&[Vec<u8>]>, cells: &[std::borrow::Cow<'_, [u8]>], to: &mut Pickler<'_>) {
    let Some(names) = names else {
        to.begin_list();
        cells.iter().for_each(|cell| to.text(cell));
        return to.end_list();
    };
    to.begin_dict();
    for (n, name) in names.iter().enumerate() {
        to.name(name);
        match cells.get(n) {
            Some(cell) => to.text(cell),
            None => to.none(),
        }
    }
    if let Some(further @ [_, ..]) = cells.get(names.len()..) {
        to.none();
        write_row(None, further, to);
    }
    to.end_dict();
}

const INVALID: &str = "its rows are invalid";

/// Appends the rows that an interpreter has sent, in their stored form.
pub(super) fn store(rows: &[u8], out: &mut Vec<u8>) -> Result<(), &'static str> {
    let (mut reader, mut buffer) = (Reader(rows), Vec::new());
    while !reader.0.is_empty() {
        let mut why = INVALID;
        value(&mut reader, 0, &mut why).ok_or(why)?.store(&mut buffer, out);
    }
    Ok(())
}

/// Reads a value that `packable` has returned. On failure, `why` may get a reason.
fn value<'m>(from: &mut Reader<'m>, depth: usize, why: &mut &'static str) -> Option<Value<'m>> {
    if depth > MAX_DEPTH {
        *why = "--output-format cannot write a record of more than 64 levels";
        return None;
    }
    Some(match from.byte()? {
        mark::NONE => Value::Null,
        kind @ (mark::TRUE | mark::FALSE) => Value::Bool(kind == mark::TRUE),
        mark::INT => Value::Int(from.number()?.into()),
        mark::LONG => {
            *why = "--output-format cannot write an integer of more than 38 digits; write it as text";
            Value::Int(key::long(from)?)
        }
        mark::FLOAT => Value::Float(f64::from_le_bytes(*from.take(8)?.first_chunk()?)),
        mark::STR => Value::text(from.sized()?),
        mark::BYTES => Value::Bytes(from.sized()?.into()),
        mark::DICT => {
            let mut fields = Vec::new();
            while let mark::STR = from.byte().filter(|kind| matches!(*kind, mark::STR | mark::NULL))? {
                fields.push((from.sized()?.into(), value(from, depth + 1, why)?));
            }
            Value::Struct(fields)
        }
        mark::TUPLE if from.0.get(4) == Some(&mark::ELLIPSIS) => {
            from.take(5)?;
            let tag = from.byte().and_then(|_| from.sized())?;
            from.0.first().filter(|kind| **kind != mark::TUPLE)?;
            tagged(tag, value(from, depth, why)?)?
        }
        kind @ (mark::LIST | mark::TUPLE) => {
            let items = (0..from.len()?).map(|_| value(from, depth + 1, why)).collect::<Option<_>>()?;
            if kind == mark::LIST { Value::List(items) } else { Value::Tuple(items) }
        }
        _ => return None,
    })
}

/// The value for a tag and a content of `gristmill_types.tagged`.
fn tagged<'m>(tag: &[u8], content: Value<'m>) -> Option<Value<'m>> {
    Some(match (tag, content) {
        (b"m", Value::Text(digits)) => Value::Decimal(String::from_utf8(digits.into()).ok()?.into()),
        (b"u", Value::Bytes(bytes)) => Value::Uuid(u128::from_be_bytes((*bytes).try_into().ok()?)),
        (b"d", Value::Int(days)) => Value::Date(days.try_into().ok()?),
        (b"t", Value::Int(nanos)) => Value::Time(nanos.try_into().ok()?),
        (b"l", Value::Int(nanos)) => Value::DateTime(nanos),
        (b"z", Value::Int(nanos)) => Value::Instant(nanos),
        (b"p", Value::Int(nanos)) => Value::Duration(nanos),
        _ => return None,
    })
}
