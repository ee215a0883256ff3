//! Stores a task's output rows and batches as records, which the conversion step reads later.
//!
//! For Parquet, a task encodes its part right away, with the columns that it has seen so far. If all tasks end up with
//! the same columns, the last pass only copies these files. A task that encounters new columns starts another file.
//! After `MAX_FILES` files, it falls back to storing unencoded rows and batches.

use super::bounds::Bounds;
use super::folders;
use super::stored::{Ending, FileRecords};
use crate::codec::Compression;
use crate::error::Message;
use crate::format::records;
use crate::row::columns::Columns;
use crate::row::parquet::{Layout, Writer};
use crate::row::{Batch, OutputFormat, Value};

/// Maximum number of Parquet files per task.
const MAX_FILES: usize = 4;
/// Flush threshold of gathered batches, in bytes.
const GATHERED_BYTES: usize = 8 << 20;

/// Turns the rows and batches of one task into the records that the conversion reads.
pub struct Encoder {
    format: OutputFormat,
    compress: Option<Compression>,
    partition_by: Vec<String>,
    /// The open Parquet file, and its number of rows. `columns` holds the merged columns of all files so far.
    file: Option<(Writer<FileRecords>, u64)>,
    columns: Columns,
    /// Number of files that the task may still begin.
    files_left: usize,
    /// The first empty batch. If the task has no rows at all, this batch is stored so that its columns are known.
    empty: Option<Batch>,
    /// Number of rows so far.
    written: u64,
    /// The batches that have only metadata.
    metadata: Vec<Batch>,
    /// Whether batches are divided among folders together. Unsorted rows would otherwise make many tiny batches.
    pub(super) gathers: bool,
    gathered: Vec<Batch>,
    gathered_bytes: usize,
    buffer: Vec<u8>,
}

impl Encoder {
    pub(super) fn new(
        format: OutputFormat,
        compress: Option<Compression>,
        partition_by: Vec<String>,
        bounds: Bounds,
    ) -> Self {
        let is_one_file = partition_by.is_empty() && !bounds.are_set();
        let files_left = if format == OutputFormat::Parquet && is_one_file { MAX_FILES } else { 0 };
        Self {
            format,
            compress,
            partition_by,
            file: None,
            columns: Columns::default(),
            files_left,
            empty: None,
            written: 0,
            metadata: Vec::new(),
            gathers: false,
            gathered: Vec::new(),
            gathered_bytes: 0,
            buffer: Vec::new(),
        }
    }

    /// Whether rows keep their own set of fields when stored, so that a missing field stays missing. False for Parquet,
    /// which merges the columns of all rows.
    pub fn shows_missing_fields(&self) -> bool {
        self.format != OutputFormat::Parquet
    }

    /// Number of rows that it has taken.
    pub fn written(&self) -> u64 {
        self.written
    }

    /// Whether the task still writes Parquet files, instead of storing its rows and batches.
    pub fn may_encode(&self) -> bool {
        self.files_left > 0 || self.file.is_some()
    }

    /// Encodes rows, and appends the resulting records to `out`.
    ///
    /// # Errors
    /// This and the other methods fail for a type that cannot be written. Rows with incompatible types do not fail
    /// here; the conversion step reports them.
    pub fn rows(&mut self, rows: &[Value<'_>], out: &mut Vec<u8>) -> Result<(), String> {
        if rows.is_empty() {
            return Ok(());
        }

        self.flush(out)?;
        self.written += rows.len() as u64;
        if self.may_encode()
            && let Some(batch) = Batch::of_rows(rows)
        {
            let is_encoded = self.encode(&batch, out)?;
            if is_encoded {
                return Ok(());
            }
        }

        self.stop_encoding(out)?;
        for row in rows {
            row.store(&mut self.buffer, out);
        }
        Ok(())
    }

    /// Encodes rows that [`Batch::of_cells`] has built. Returns false if they must go to [`Encoder::rows`] instead.
    pub fn built_rows(&mut self, batch: &Batch, out: &mut Vec<u8>) -> Result<bool, String> {
        if batch.is_empty() {
            return Ok(false);
        }

        let is_encoded = self.encode(batch, out)?;
        if is_encoded {
            self.written += batch.len() as u64;
        }
        Ok(is_encoded)
    }

    /// Encodes a batch, and appends the resulting records to `out`.
    pub fn batch(&mut self, batch: &Batch, out: &mut Vec<u8>) -> Result<(), Message> {
        if batch.is_only_metadata() {
            if self.format == OutputFormat::Parquet {
                self.metadata.push(batch.clone());
            }
            return Ok(());
        }

        if batch.is_empty() {
            self.empty.get_or_insert_with(|| batch.clone());
            return Ok(());
        }

        self.written += batch.len() as u64;
        let is_encoded = self.encode(batch, out)?;
        if is_encoded {
            return Ok(());
        }

        self.stop_encoding(out)?;
        if !self.gathers {
            return self.store(batch, out);
        }

        let has_other_columns = self.gathered.first().is_some_and(|first| !first.is_like(batch));
        if has_other_columns || self.gathered_bytes >= GATHERED_BYTES {
            self.flush(out)?;
        }
        self.gathered_bytes += batch.size();
        self.gathered.push(batch.clone());
        Ok(())
    }

    /// Appends the gathered batches to `out`, so that no record has both earlier and later rows.
    pub fn flush(&mut self, out: &mut Vec<u8>) -> Result<(), Message> {
        let batches = std::mem::take(&mut self.gathered);
        self.gathered_bytes = 0;
        if let Some(whole) = Batch::concatenated(&batches) {
            return self.store(&whole, out);
        }

        for batch in &batches {
            self.store(batch, out)?;
        }
        Ok(())
    }

    /// Stores a batch as one record for each folder, or else for each row.
    fn store(&mut self, batch: &Batch, out: &mut Vec<u8>) -> Result<(), Message> {
        if let Some(batches) = folders::divide(batch, &self.partition_by) {
            for batch in &batches {
                batch.store(&mut self.buffer, out)?;
            }
        } else {
            for row in batch.rows() {
                row?.store(&mut self.buffer, out);
            }
        }
        Ok(())
    }

    /// Closes the open file, if any, and appends all remaining records to `out`.
    pub fn finish(&mut self, out: &mut Vec<u8>) -> Result<(), String> {
        let empty = self.empty.take();
        self.flush(out)?;
        self.close(out)?;

        let needs_columns = self.written == 0 && self.format != OutputFormat::Jsonl;
        if needs_columns && let Some(empty) = empty {
            empty.store(&mut self.buffer, out)?;
        }
        for batch in &self.metadata {
            batch.store(&mut self.buffer, out)?;
        }
        Ok(())
    }

    /// Appends a batch to the open Parquet file, or to a new one. Returns false if that is not possible.
    fn encode(&mut self, batch: &Batch, out: &mut Vec<u8>) -> Result<bool, String> {
        if !self.may_encode() {
            return Ok(false);
        }

        let mut columns = self.columns.clone();
        columns.merge(&batch.columns());
        let is_same = columns == self.columns;
        let has_columns = !columns.fields.all.is_empty();
        let layout = if is_same && let Some((file, _)) = &self.file {
            file.layout().clone()
        } else if has_columns && columns.survive_parquet() {
            Layout::of(&columns)?
        } else {
            return Ok(false);
        };

        let Ok(fitted) = layout.fit(batch) else { return Ok(false) };
        let needs_new_file = self.file.as_ref().is_none_or(|(file, _)| *file.layout() != layout);
        if needs_new_file {
            self.close(out)?;
            if self.files_left == 0 {
                return Ok(false);
            }

            self.files_left -= 1;
            let writer = Writer::new(layout, self.compress, FileRecords::default()).map_err(|e| e.to_string())?;
            self.file = Some((writer, 0));
        }

        self.columns = columns;
        if let Some((file, rows)) = &mut self.file {
            file.destination().borrow_from(out);
            let written = file.write(&fitted);
            file.destination().give_back(out);
            written.map_err(|e| e.to_string())?;
            *rows += batch.len() as u64;
        }
        Ok(true)
    }

    /// Stops writing Parquet files. Once a part has any unencoded rows, the conversion encodes the whole part again, so
    /// more files would be wasted work.
    fn stop_encoding(&mut self, out: &mut Vec<u8>) -> Result<(), String> {
        self.files_left = 0;
        self.close(out)
    }

    fn close(&mut self, out: &mut Vec<u8>) -> Result<(), String> {
        if let Some((mut file, rows)) = self.file.take() {
            // Growing it step by step would copy the last row group again.
            out.reserve(records::escaped_size(file.unwritten_size()));
            file.destination().borrow_from(out);
            let mut destination = file.finish().map_err(|e| e.to_string())?;
            destination.give_back(out);
            Ending { columns: self.columns.clone(), rows, compress: self.compress }.write(out);
        }
        Ok(())
    }
}
