//! The cells of a column of [objects](Batch::objects). Each is a value in marshal's format, with tags. One that only
//! `pickle` can store has the tag `o`. The other side is `_codec/objects.py`.

use gristmill_engine::error::Message;
use gristmill_engine::order::Items;
use gristmill_engine::row::{Batch, Value};

use super::marshal::{Reader, begin, mark};
use super::tags;

const NONE: &[u8] = &[mark::NONE];

/// Builds a batch of one column from a marshalled list. `None` if that is damaged.
pub(crate) fn column_of(list: &[u8]) -> Option<Batch> {
    let mut reader = Reader(list.strip_prefix(&[mark::LIST])?);
    let objects: Vec<_> = (0..reader.len()?).map(|_| reader.value()).collect::<Option<_>>()?;
    Batch::of_objects(&objects).ok()
}

/// Appends the cells of a column as a marshalled list.
pub(crate) fn write_list(objects: &[Option<&[u8]>], out: &mut Vec<u8>) {
    begin(mark::LIST, objects.len(), out);
    for object in objects {
        out.extend_from_slice(object.unwrap_or(NONE));
    }
}

/// The name and the marshalled cell of each field of a marshalled dictionary. `None` for any other value, and for a key
/// that is no string.
pub(crate) fn fields_of(row: &[u8]) -> Option<Vec<(&[u8], &[u8])>> {
    let mut reader = Reader(row.strip_prefix(&[mark::DICT])?);
    let mut fields = Vec::new();
    loop {
        match reader.byte()? {
            mark::STR => fields.push((reader.sized()?, reader.value()?)),
            mark::NULL => return Some(fields),
            _ => return None,
        }
    }
}

/// Builds a column of objects for each field of some marshalled dictionaries. `None` unless all have the same keys.
pub(crate) fn batch_of(rows: &Items) -> Option<Batch> {
    let rows: Vec<_> = rows.iter().map(fields_of).collect::<Option<_>>()?;
    let first = rows.first()?;
    if !rows.iter().all(|row| row.iter().map(|(name, _)| name).eq(first.iter().map(|(name, _)| name))) {
        return None;
    }

    let mut columns = Vec::new();
    for (position, (name, _)) in first.iter().enumerate() {
        let cells: Vec<_> = rows.iter().map(|row| row[position].1).collect();
        columns.push((str::from_utf8(name).ok()?, Batch::of_objects(&cells).ok()?));
    }

    let columns: Vec<_> = columns.iter().map(|(name, column)| (*name, column, 0)).collect();
    Batch::of_columns(rows.len(), &columns).ok()
}

/// Each row of a batch as a marshalled dictionary.
pub(crate) fn rows_of(batch: &Batch) -> Result<Items, Message> {
    enum Cells<'b> {
        Objects(Vec<Option<&'b [u8]>>),
        Values(Vec<Value<'b>>),
    }

    let mut columns = Vec::new();
    for (n, name) in batch.names().into_iter().enumerate() {
        let cells = match batch.objects(n) {
            Some(objects) => Cells::Objects(objects),
            None => Cells::Values(batch.cells(n)?),
        };
        columns.push((Value::text(name.as_bytes()), cells));
    }

    let mut rows = Items::default();
    for row in 0..batch.len() {
        rows.push_with(|out| {
            out.push(mark::DICT);
            for (name, cells) in &columns {
                tags::write(name, mark::LIST, out);
                match cells {
                    Cells::Objects(objects) => out.extend_from_slice(objects[row].unwrap_or(NONE)),
                    Cells::Values(values) => tags::write(&values[row], mark::LIST, out),
                }
            }
            out.push(mark::NULL);
        });
    }
    Ok(rows)
}
