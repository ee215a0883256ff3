//! Buffered reads of a Parquet file. The decoder alternates between the pages of all columns, so each column of a row
//! group has its own read buffer, a *window*. Requests to a bucket are then few and large, and memory does not grow
//! with the row group.

use std::io::{self, Read};
use std::ops::Range;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use parquet::errors::{ParquetError, Result};
use parquet::file::reader::{ChunkReader, Length};

use crate::row::ReadAt;
use crate::sync::lock;

/// Total size of all windows, and the minimum and maximum size of one, in bytes.
const WINDOWS: u64 = 32 << 20;
const MIN_WINDOW: u64 = 16 << 10;
const MAX_WINDOW: u64 = 8 << 20;

/// A Parquet file, with a read buffer for each column chunk that will be decoded.
#[derive(Clone)]
pub(super) struct Windows(Arc<Shared>);

/// A read buffer: its file offset, and its bytes.
type Window = (u64, Bytes);

struct Shared {
    read: ReadAt,
    len: u64,
    /// The column chunks in the order of the file, each with its window.
    columns: Vec<(Range<u64>, Mutex<Window>)>,
    /// The error of a failed read. The decoder does not distinguish I/O errors from corrupt data, so the I/O error is
    /// kept here, to avoid reporting it as damage.
    failed: Mutex<Option<io::Error>>,
}

impl Windows {
    pub(super) fn new(read: ReadAt, len: u64, mut columns: Vec<Range<u64>>) -> Self {
        columns.sort_by_key(|column| column.start);
        let columns = columns.into_iter().map(|column| (column, Mutex::default())).collect();
        Self(Arc::new(Shared { read, len, columns, failed: Mutex::default() }))
    }

    pub(super) fn take_failure(&self) -> Option<io::Error> {
        lock(&self.0.failed).take()
    }

    /// Records an I/O error, which must not be reported as damage to the file.
    pub(super) fn fail(&self, e: io::Error) -> ParquetError {
        *lock(&self.0.failed) = Some(e);
        ParquetError::General("the file cannot be read".into())
    }

    /// Frees the windows.
    pub(super) fn release(&self) {
        for (_, window) in &self.0.columns {
            *lock(window) = Window::default();
        }
    }

    fn fetch(&self, range: Range<u64>) -> Result<Bytes> {
        let mut bytes = vec![0; (range.end - range.start) as usize];
        (self.0.read)(&mut bytes, range.start).map_err(|e| self.fail(e))?;
        Ok(bytes.into())
    }
}

impl Length for Windows {
    fn len(&self) -> u64 {
        self.0.len
    }
}

impl ChunkReader for Windows {
    type T = SequentialReader;

    fn get_read(&self, start: u64) -> Result<SequentialReader> {
        Ok(SequentialReader { file: self.clone(), offset: start })
    }

    fn get_bytes(&self, start: u64, len: usize) -> Result<Bytes> {
        let Shared { columns, len: file_len, .. } = &*self.0;
        let end = start.checked_add(len as u64).filter(|end| end <= file_len);
        let end = end.ok_or_else(|| ParquetError::EOF(format!("it needs {len} bytes from byte {start} on")))?;

        let begun = columns.partition_point(|(column, _)| column.start <= start);
        let column = columns[..begun].last();
        let Some((column, window)) = column else { return self.fetch(start..end) };

        let (offset, bytes) = &mut *lock(window);
        let is_buffered = start >= *offset && end <= *offset + bytes.len() as u64;
        if !is_buffered {
            let size = (WINDOWS / columns.len() as u64).clamp(MIN_WINDOW, MAX_WINDOW);
            let column_end = column.end.min(*file_len);
            let read_ahead_end = column_end.min(start + size);
            let window_end = read_ahead_end.max(end);
            *bytes = self.fetch(start..window_end)?;
            *offset = start;
        }

        let skipped = (start - *offset) as usize;
        Ok(bytes.slice(skipped..skipped + len))
    }
}

/// Reads the file sequentially, starting at an offset.
pub(super) struct SequentialReader {
    file: Windows,
    offset: u64,
}

impl Read for SequentialReader {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let remaining = self.file.len().saturating_sub(self.offset);
        let n = remaining.min(out.len() as u64) as usize;
        let bytes = self.file.get_bytes(self.offset, n)?;
        out[..n].copy_from_slice(&bytes);
        self.offset += n as u64;
        Ok(n)
    }
}
