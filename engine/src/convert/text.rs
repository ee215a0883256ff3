//! Writes stored rows and batches as one file of CSV or JSON Lines.

use std::io::{self, Write};

use super::bounds::Rest;
use super::stored::Record;
use super::table::{Rows, Table};
use crate::error::{Error, Message};
use crate::format::records::DAMAGED;
use crate::row::lines::{CsvLines, JsonLines};
use crate::row::text::csv_row;
use crate::row::{Batch, OutputFormat, Value};

/// Flush threshold of the lines, in bytes.
const FLUSH_BYTES: usize = 256 << 10;

/// Writes a file as [`Table::write`] describes. Returns its number of rows, and the first row that did not fit.
pub(super) fn write(
    table: &Table<'_>,
    rows: Rows<'_>,
    mut skipped: usize,
    file: &mut dyn Write,
) -> io::Result<(u64, Option<Rest>)> {
    let mut writer = Writer { table, file, lines: Vec::new(), flushed_bytes: 0, rows: 0 };
    if table.format == OutputFormat::Csv {
        writer.add_header()?;
    }

    let rest = table.fill(rows, |record, _| match record {
        Record::Row(row) => writer.add_row(&row),
        Record::Batch(batch) if batch.is_empty() => Ok(None),
        Record::Batch(batch) => writer.add_batch(&batch, std::mem::take(&mut skipped)),
        Record::File(_) | Record::Ending(_) => Err(io::Error::other(DAMAGED)),
    })?;

    writer.flush()?;
    Ok((writer.rows, rest))
}

struct Writer<'w> {
    table: &'w Table<'w>,
    file: &'w mut dyn Write,
    /// The lines that the file does not have yet.
    lines: Vec<u8>,
    flushed_bytes: u64,
    rows: u64,
}

impl Writer<'_> {
    fn add_header(&mut self) -> io::Result<()> {
        let names: Vec<_> = self.table.columns.fields.all.iter().map(|(name, _)| Value::text(name)).collect();
        let cells: Vec<_> = names.iter().collect();
        let unfit = |why| io::Error::other(Error::Unfit { format: "csv", row: "of names".into(), why });
        csv_row(&cells, self.table.escapes_formulas, &mut self.lines).map_err(unfit)
    }

    /// Returns row 0 if the file is full.
    fn add_row(&mut self, row: &Value<'_>) -> io::Result<Option<usize>> {
        let table = self.table;
        let start = self.lines.len();
        if table.format == OutputFormat::Csv {
            let cells = table.columns.fields.arrange(row).map_err(|why| table.unfit(row, why))?;
            csv_row(&cells, table.escapes_formulas, &mut self.lines).map_err(|why| table.unfit(row, why))?;
        } else {
            row.json(&mut self.lines).map_err(|why| table.unfit(row, why))?;
            self.lines.push(b'\n');
        }

        let has_fitted = self.end_line(start)?;
        Ok(if has_fitted { None } else { Some(0) })
    }

    /// Adds the rows of a batch from `first` on. Returns the first row that does not fit.
    fn add_batch(&mut self, batch: &Batch, first: usize) -> io::Result<Option<usize>> {
        let table = self.table;
        let unfit = |why| table.unfit(&batch.row(first).unwrap_or(Value::Null), why);
        if table.format == OutputFormat::Csv {
            let lines = CsvLines::new(batch, &table.columns.fields, table.escapes_formulas).map_err(unfit)?;
            self.add_lines(batch, first, |row, out| lines.write(row, out))
        } else {
            let lines = JsonLines::new(batch).map_err(unfit)?;
            self.add_lines(batch, first, |row, out| lines.write(row, out))
        }
    }

    fn add_lines(
        &mut self,
        batch: &Batch,
        first: usize,
        write_line: impl Fn(usize, &mut Vec<u8>) -> Result<(), Message>,
    ) -> io::Result<Option<usize>> {
        for row in first..batch.len() {
            let start = self.lines.len();
            if let Err(why) = write_line(row, &mut self.lines) {
                return Err(self.table.unfit(&batch.row(row).unwrap_or(Value::Null), why));
            }

            let has_fitted = self.end_line(start)?;
            if !has_fitted {
                return Ok(Some(row));
            }
        }
        Ok(None)
    }

    /// Counts the line that begins at offset `start` of `lines`. Removes it and returns `false` if the file is full.
    #[inline]
    fn end_line(&mut self, start: usize) -> io::Result<bool> {
        let bounds = self.table.bounds;
        let bytes_before = || self.flushed_bytes + start as u64;
        if bounds.are_set() && bounds.room(self.rows, bytes_before, self.lines.len() - start) == 0 {
            self.lines.truncate(start);
            return Ok(false);
        }

        self.rows += 1;
        if self.lines.len() >= FLUSH_BYTES {
            self.flush()?;
        }
        Ok(true)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.write_all(&self.lines)?;
        self.flushed_bytes += self.lines.len() as u64;
        self.lines.clear();
        Ok(())
    }
}
