//! The pass that determines the output's columns from all rows. It writes the columns as a single record.

use super::stored::{Record, after_file};
use crate::app::{App, Bytes, Chunk, Emit, Format, Output, Shuffle, Values};
use crate::format::records;
use crate::row::Value;
use crate::row::columns::Columns;
use crate::row::schema::Fields;

pub(super) struct FindColumns {
    /// Whether the output format has typed columns. If not, only the column names are collected.
    pub(super) has_types: bool,
}

impl App for FindColumns {
    type Value = Bytes;
    // `Group` delivers the columns of the chunks to the reducer in input order. This fixes the order of the output's
    // columns.
    const SHUFFLE: Shuffle = Shuffle::Group;

    fn map<E: Emit<Bytes>>(&self, chunk: &Chunk<'_>, out: &mut E) {
        let mut columns = Columns::default();
        let mut row_fields = Fields::default();
        let mut encoded = Vec::new();

        // Ignore damaged records here. The pass that writes the rows reports them.
        let _ = records::read(after_file(chunk.bytes()), |record| {
            let later = match Record::of(record)? {
                Record::Row(row) => {
                    row_fields.add(&row, self.has_types);
                    return Some(());
                }
                Record::File(_) => return Some(()),
                Record::Batch(batch) if !self.has_types && !batch.is_empty() => {
                    row_fields.add_names(&batch);
                    return Some(());
                }
                Record::Batch(batch) => batch.columns(),
                Record::Ending(ending) => ending.columns,
            };

            let earlier_fields = std::mem::take(&mut row_fields);
            columns.merge(&Columns::of_rows(earlier_fields));
            columns.merge(&later);
            Some(())
        });

        columns.merge(&Columns::of_rows(row_fields));
        columns.to_value().encode(&mut encoded);
        out.emit(b"", &encoded);
    }

    fn reduce<V: Values<Bytes>>(&self, _: &[u8], values: &mut V, out: &mut Output<'_>) {
        let mut columns = Columns::default();
        while let Some(encoded) = values.next() {
            if let Some(value) = Value::decode(encoded)
                && let Some(later) = Columns::of_value(&value)
            {
                columns.merge(&later);
            }
        }
        columns.to_value().store(&mut Vec::new(), &mut out.buf);
        out.end();
    }

    fn format(&self) -> Format {
        records::FORMAT
    }

    /// Forces a single part, which holds the pass's only record.
    fn top(&self) -> Option<usize> {
        Some(1)
    }
}
