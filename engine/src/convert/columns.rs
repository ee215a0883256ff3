//! The pass that finds the columns of all rows. It writes one row: an example of each column's type.

use crate::app::{App, Bytes, Chunk, Emit, Format, Output, Shuffle, Values};
use crate::format::records;
use crate::row::Value;
use crate::row::schema::Fields;

pub(super) struct Columns {
    /// Whether the format has types. Otherwise only names are collected.
    pub(super) has_types: bool,
}

impl App for Columns {
    type Value = Bytes;
    // Examples arrive in the order of the input, which gives the columns theirs.
    const SHUFFLE: Shuffle = Shuffle::Group;

    fn map<E: Emit<Bytes>>(&self, chunk: &Chunk<'_>, out: &mut E) {
        let (mut columns, mut example) = (Fields::default(), Vec::new());
        // The pass that writes the rows reports damaged ones.
        let _ = records::read(chunk.bytes(), |row| Value::decode(row).map(|row| columns.add(&row, self.has_types)));
        columns.example().encode(&mut example);
        out.emit(b"", &example);
    }

    fn reduce<V: Values<Bytes>>(&self, _: &[u8], examples: &mut V, out: &mut Output<'_>) {
        let mut columns = Fields::default();
        while let Some(example) = examples.next() {
            Value::decode(example).iter().for_each(|example| columns.add(example, true));
        }
        columns.example().store(&mut Vec::new(), &mut out.buf);
        out.end();
    }

    fn format(&self) -> Format {
        records::FORMAT
    }

    /// There is one record, and so one part.
    fn top(&self) -> Option<usize> {
        Some(1)
    }
}
