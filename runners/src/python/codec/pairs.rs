//! The key-value pairs that one step of a job passes to the next. Each pair is one record of a dataset: the key, then
//! the value, both in marshal's format. A value of type `bytes` is a pickled list that wraps the real value.

use gristmill_engine::format::records;

use gristmill_engine::row::Value;

use super::marshal::{Reader, begin, mark};

/// Error for pairs that exceed a limit.
pub(crate) const TOO_LARGE: &str =
    "its pairs exceed a limit: 16 KiB for integers in keys, 100 levels of tuples, 1 GiB for a key with its values";
/// Error for invalid records. Only this program writes these records, so an invalid one must have been corrupted.
pub(crate) const DAMAGED: &str = "the stored copy of its input is damaged";
/// The pair `(True, None)`. After a sort for `map_groups`, an interpreter gets it before the pairs of each key.
pub(crate) const KEY_MARK: &[u8] = &[mark::TRUE, mark::NONE];

/// Iterates over a marshalled list of alternating keys and values. Calls `visit` with the bytes of each pair and the
/// length of its key. Returns `None` if the list is malformed.
pub(crate) fn each(list: &[u8], mut visit: impl FnMut(&[u8], usize) -> Option<()>) -> Option<()> {
    let mut reader = Reader(list.strip_prefix(&[mark::LIST])?);
    for _ in 0..reader.len()? / 2 {
        let start = reader.0;
        let key_len = reader.value()?.len();
        let value_len = reader.value()?.len();
        visit(&start[..key_len + value_len], key_len)?;
    }
    if reader.is_empty() { Some(()) } else { None }
}

/// The number of pairs in such a list.
pub(crate) fn count(list: &[u8]) -> Option<usize> {
    let items = Reader(list.strip_prefix(&[mark::LIST])?).len()?;
    Some(items / 2)
}

/// The keys and values of such a list, without its header.
pub(crate) fn items(list: &[u8]) -> Option<&[u8]> {
    let mut reader = Reader(list.strip_prefix(&[mark::LIST])?);
    reader.len()?;
    Some(reader.take_rest())
}

/// Appends the tuple of these cells of a marshalled dictionary. `None` unless all its names are strings, and each of the
/// cells is an integer, a string or `None`. An interpreter encodes only such keys as they are.
pub(crate) fn write_plain_key(row: &[u8], names: &[String], out: &mut Vec<u8>) -> Option<()> {
    begin(mark::TUPLE, names.len(), out);
    for name in names {
        let cell = cell_of(row, name)?;
        if !matches!(*cell.first()?, mark::INT | mark::LONG | mark::STR | mark::NONE) {
            return None;
        }
        out.extend_from_slice(cell);
    }
    Some(())
}

fn cell_of<'r>(row: &'r [u8], name: &str) -> Option<&'r [u8]> {
    let mut fields = Reader(row.strip_prefix(&[mark::DICT])?);
    let mut found = None;
    loop {
        match fields.byte()? {
            mark::STR => {}
            mark::NULL => return found,
            _ => return None,
        }

        let is_wanted = fields.sized()? == name.as_bytes();
        let cell = fields.value()?;
        if is_wanted {
            found = Some(cell);
        }
    }
}

/// Appends one record for each pair in `list` whose key is needed.
pub(crate) fn write(list: &[u8], mut is_needed: impl FnMut(&[u8]) -> bool, out: &mut Vec<u8>) -> Option<()> {
    each(list, |pair, key_len| {
        if is_needed(&pair[..key_len]) {
            records::write(pair, out);
        }
        Some(())
    })
}

/// The key and the value of a record; `None` unless it consists of exactly these two.
pub(crate) fn split(record: &[u8]) -> Option<(&[u8], &[u8])> {
    let mut reader = Reader(record);
    let key = reader.value()?;
    let value = reader.value()?;
    if reader.is_empty() { Some((key, value)) } else { None }
}

/// The values of some pairs as rows. `None` unless all pairs lack a key, and all values are dictionaries of cells.
pub(crate) fn rows(pairs: &[u8]) -> Option<Vec<Value<'_>>> {
    let mut reader = Reader(pairs);
    let mut rows = Vec::new();
    while let Some(key) = reader.byte() {
        match super::tags::read_value(&mut reader) {
            Some(row @ Value::Struct(_)) if key == mark::NONE => rows.push(row),
            _ => return None,
        }
    }
    Some(rows)
}
