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
    type T = Onward;

    fn get_read(&self, start: u64) -> Result<Onward> {
        Ok(Onward(self.clone(), start))
    }

    fn get_bytes(&self, start: u64, len: usize) -> Result<Bytes> {
        let Shared { columns, len: file_len, .. } = &*self.0;
        let end = start.checked_add(len as u64).filter(|end| end <= file_len);
        let end = end.ok_or_else(|| ParquetError::EOF(format!("it needs {len} bytes from byte {start} on")))?;

        let column = columns[..columns.partition_point(|(column, _)| column.start <= start)].last();
        let Some((column, window)) = column else { return self.fetch(start..end) };

        let (offset, bytes) = &mut *lock(window);
        if start < *offset || end > *offset + bytes.len() as u64 {
            let size = (WINDOWS / columns.len() as u64).clamp(MIN_WINDOW, MAX_WINDOW);
            let window_end = (start + size).min(column.end).min(*file_len).max(end);
            *bytes = self.fetch(start..window_end)?;
            *offset = start;
        }
        Ok(bytes.slice((start - *offset) as usize..(end - *offset) as usize))
    }
}

/// Reads the file sequentially, starting at an offset.
pub(super) struct Onward(Windows, u64);

impl Read for Onward {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let n = self.0.len().saturating_sub(self.1).min(out.len() as u64) as usize;
        out[..n].copy_from_slice(&self.0.get_bytes(self.1, n)?);
        self.1 += n as u64;
        Ok(n)
    }
}
