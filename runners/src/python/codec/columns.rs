//! The frame that holds a batch column by column. Python builds dictionaries from it faster than from pickled rows.
//!
//! The frame is a pickled list with an entry for each column: its name, its form (the encoding of its cells), its
//! cells, and the indexes of its null rows. `_codec/columns.py` lists the forms.

use gristmill_engine::error::{Advice, Message};
use gristmill_engine::row::{Batch, Column, Value, calendar};

use super::marshal::{Reader, begin, mark};
use super::objects;
use super::pickle::Pickler;

/// Appends a batch as one pair of an action's result: its number of rows, and its columns.
pub(crate) fn write_pair(batch: &Batch, out: &mut Vec<u8>) -> Result<(), Message> {
    let mut columns = Vec::new();
    write(batch, &mut columns)?;
    if i32::try_from(columns.len()).is_err() {
        return Err("a batch of its result has more than 2 GiB".into());
    }

    begin(mark::INT, batch.len(), out);
    begin(mark::BYTES, columns.len(), out);
    out.extend_from_slice(&columns);
    Ok(())
}

/// The number of rows in a pair of an action's result, given its first bytes.
pub(crate) fn rows_of_pair(head: &[u8]) -> u64 {
    let mut reader = Reader(head);
    let is_batch = reader.byte() == Some(mark::INT);
    match reader.len() {
        Some(rows) if is_batch => rows as u64,
        _ => 1,
    }
}

/// Appends the columns of a batch.
pub(crate) fn write(batch: &Batch, out: &mut Vec<u8>) -> Result<(), Message> {
    out.extend_from_slice(&(batch.len() as u32).to_le_bytes());
    let mut pickler = Pickler::new(out);
    let mut bytes = Vec::new();
    for (n, name) in batch.names().into_iter().enumerate() {
        if let Some(cells) = batch.objects(n) {
            // The list itself holds `None` for the null rows.
            bytes.clear();
            objects::write_list(&cells, &mut bytes);
            write_without_nulls(name, b'o', &bytes, &mut pickler);
            continue;
        }

        bytes.clear();
        if let Some(form) = batch.plain_column(n).and_then(|column| compact_plain(&column, &mut bytes)) {
            write_without_nulls(name, form, &bytes, &mut pickler);
            continue;
        }

        let (cells, places) = match batch.unscaled(n) {
            Some((cells, places)) => (cells, Some(places)),
            None => (batch.cells(n)?, None),
        };
        pickler.begin_list();
        pickler.text(name.as_bytes());

        bytes.clear();
        let form = compact(&cells, &mut bytes);
        match (form, places) {
            (None, _) => pickler.text(b""),
            (Some(_), Some(places)) => pickler.text(places.to_string().as_bytes()),
            (Some(b'Z'), None) => pickler.text(format!("Z{}", zone_name(&cells)).as_bytes()),
            (Some(letter), None) => pickler.text(&[letter]),
        }

        if form.is_some() {
            pickler.bytes(&bytes);
        } else {
            pickler.begin_list();
            let advice =
                |e: String| Message::advised(e, Advice::LeaveItsColumnOut) + ", or use batch_format = \"pyarrow\"";
            for cell in &cells {
                pickler.value(cell).map_err(advice)?;
            }
            pickler.end_list();
        }

        pickler.begin_list();
        if form.is_some() {
            for (row, cell) in (0..).zip(&cells) {
                if matches!(cell, Value::Null) {
                    pickler.int(row);
                }
            }
        }
        pickler.end_list();

        pickler.end_list();
    }

    pickler.finish();
    Ok(())
}

/// Appends the entry of a column that lists no rows as null.
fn write_without_nulls(name: &str, form: u8, cells: &[u8], pickler: &mut Pickler<'_>) {
    pickler.begin_list();
    pickler.text(name.as_bytes());
    pickler.text(&[form]);
    pickler.bytes(cells);

    pickler.begin_list();
    pickler.end_list();
    pickler.end_list();
}

/// Like [`compact`], without a value for each cell.
fn compact_plain(column: &Column<'_>, out: &mut Vec<u8>) -> Option<u8> {
    match column {
        Column::Ints(ints) => {
            out.extend(ints.iter().flat_map(|n| n.to_ne_bytes()));
            Some(b'q')
        }
        Column::Floats(floats) => {
            out.extend(floats.iter().flat_map(|x| x.to_ne_bytes()));
            Some(b'f')
        }
        Column::Texts(bytes, offsets) => {
            let used = &bytes[*offsets.first()? as usize..*offsets.last()? as usize];
            if memchr::memchr(0, used).is_some() {
                return None;
            }

            out.reserve(used.len() + offsets.len());
            for ends in offsets.windows(2) {
                out.extend_from_slice(&bytes[ends[0] as usize..ends[1] as usize]);
                out.push(0);
            }
            Some(b's')
        }
        Column::Values(_) => None,
    }
}

/// Appends a column whose cells all have the same type, as numbers, as times or as NUL-terminated strings. Each null is
/// written as a copy of the first non-null cell. Returns the letter that identifies the form, or `None` if no compact
/// form fits.
fn compact(cells: &[Value<'_>], out: &mut Vec<u8>) -> Option<u8> {
    let first = cells.iter().find(|cell| !matches!(cell, Value::Null))?;
    let mut filled = cells.iter().map(|cell| if matches!(cell, Value::Null) { first } else { cell });

    macro_rules! packed {
        ($form:literal, $pattern:pat => $bytes:expr) => {
            filled
                .try_for_each(|cell| {
                    let $pattern = cell else { return None };
                    out.extend_from_slice(&$bytes);
                    Some(())
                })
                .map(|()| $form)
        };
    }

    match first {
        Value::Int(_) => packed!(b'q', Value::Int(n) => i64::try_from(*n).ok()?.to_ne_bytes()),
        Value::Float(_) => packed!(b'f', Value::Float(x) => x.to_ne_bytes()),
        Value::DateTime(_) => packed!(b'l', Value::DateTime(nanos) => pickled_state(*nanos)?),
        Value::Instant(_) => packed!(b'z', Value::Instant(nanos) => pickled_state(*nanos)?),
        Value::Zoned(..) => packed!(b'Z', Value::Zoned(nanos, _) => micros(nanos)?.to_ne_bytes()),
        Value::Date(_) => packed!(b'd', Value::Date(days) => ordinal(*days)?.to_ne_bytes()),
        Value::Text(_) => {
            for cell in filled {
                let Value::Text(text) = cell else { return None };
                out.extend_from_slice(text);
                out.push(0);
            }
            let has_nul_in_text = memchr::memchr_iter(0, out).count() != cells.len();
            if has_nul_in_text { None } else { Some(b's') }
        }
        _ => None,
    }
}

/// The name of the zone that the times of a column share.
fn zone_name<'c>(cells: &'c [Value<'_>]) -> &'c str {
    let name = cells.iter().find_map(|cell| match cell {
        Value::Zoned(_, zone) => Some(zone.name()),
        _ => None,
    });
    name.unwrap_or("UTC")
}

/// A time in microseconds. `None` if that would lose digits, or the time is outside of Python's range.
#[inline]
fn micros(nanos: &i128) -> Option<i64> {
    if nanos % 1000 != 0 || calendar(*nanos).is_err() {
        return None;
    }
    Some((nanos / 1000) as i64)
}

/// The bytes by which Python pickles a `datetime`, and from which it builds one most quickly. `None` as for [`micros`].
#[inline]
fn pickled_state(nanos: i128) -> Option<[u8; 10]> {
    let [year, month, day, hour, minute, second, nano] = calendar(nanos).ok()?;
    if nano % 1000 != 0 {
        return None;
    }

    let mut state = [0; 10];
    state[..2].copy_from_slice(&(year as u16).to_be_bytes());
    state[2..7].copy_from_slice(&[month, day, hour, minute, second].map(|field| field as u8));
    state[7..].copy_from_slice(&(nano / 1000).to_be_bytes()[1..]);
    Some(state)
}

/// The result of Python's `date.toordinal`. `None` if the date is outside of Python's range.
fn ordinal(days: i32) -> Option<i64> {
    const EPOCH: i64 = 719_163;
    const LAST: i64 = 3_652_059;
    let ordinal = i64::from(days) + EPOCH;
    if (1..=LAST).contains(&ordinal) { Some(ordinal) } else { None }
}
