//! Writes the rows of a batch as lines of CSV or JSON, straight from its columns. `text` writes the cells.

use super::schema::Fields;
use super::text::{write_csv_row, write_string};
use super::{Batch, Column};
use crate::error::Message;

/// The rows of a batch as CSV.
pub(crate) struct CsvLines<'b> {
    /// For each column of the output, that of the batch, if it has one.
    columns: Vec<Option<Column<'b>>>,
    escapes_formulas: bool,
}

impl<'b> CsvLines<'b> {
    /// `fields` are the columns of the output.
    pub(crate) fn new(batch: &'b Batch, fields: &Fields, escapes_formulas: bool) -> Result<Self, Message> {
        let mut columns = vec![None; fields.all.len()];
        for (position, name) in batch.names().into_iter().enumerate() {
            let index = fields.index_of(name.as_bytes(), position)?;
            columns[index] = Some(batch.column(position)?);
        }
        Ok(Self { columns, escapes_formulas })
    }

    pub(crate) fn write(&self, row: usize, out: &mut Vec<u8>) -> Result<(), Message> {
        write_csv_row(&self.columns, out, |column, out| match column {
            Some(column) => column.with_cell(row, |cell| cell.cell(self.escapes_formulas, out)),
            None => Ok(()),
        })
    }
}

/// The rows of a batch as JSON Lines.
pub(crate) struct JsonLines<'b> {
    /// Each column, with the text that precedes its cells.
    columns: Vec<(Vec<u8>, Column<'b>)>,
}

impl<'b> JsonLines<'b> {
    pub(crate) fn new(batch: &'b Batch) -> Result<Self, Message> {
        let mut columns = Vec::new();
        for (position, name) in batch.names().into_iter().enumerate() {
            let mut label = if position == 0 { Vec::new() } else { vec![b','] };
            write_string(name.as_bytes(), &mut label)?;
            label.push(b':');
            columns.push((label, batch.column(position)?));
        }
        Ok(Self { columns })
    }

    pub(crate) fn write(&self, row: usize, out: &mut Vec<u8>) -> Result<(), Message> {
        out.push(b'{');
        for (label, column) in &self.columns {
            out.extend_from_slice(label);
            column.with_cell(row, |cell| cell.json(out))?;
        }
        out.extend_from_slice(b"}\n");
        Ok(())
    }
}
