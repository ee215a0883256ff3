//! Writes rows and batches to a Parquet file. Row groups end by their content alone, so the file does not depend on the machine.

use std::io::{self, Write};

use arrow_array::RecordBatch;
use parquet::arrow::ArrowWriter;
use parquet::basic::Compression as Codec;
use parquet::errors::ParquetError;
use parquet::file::properties::WriterProperties;

use super::categories::Categories;
use super::{Batch, Layout};
use crate::codec::Compression;
use crate::row::Value;

/// Bytes of rows from which a batch is encoded.
const BATCH_BYTES: usize = 1 << 20;
/// Bytes of rows, and encoded bytes of batches, from which a row group ends. The writer holds it in memory, compressed.
const GROUP_BYTES: usize = 64 << 20;
const ENCODED_BYTES: usize = 32 << 20;
/// Bytes of a dictionary from which the rest of its column is written plainly. A larger one leaves the processor's cache.
const DICTIONARY_BYTES: usize = 256 << 10;

/// Writer of one file.
pub(crate) struct Writer<W: Write + Send> {
    layout: Layout,
    file: ArrowWriter<W>,
    /// The stored rows of the next batch, and the end of each.
    rows: Vec<u8>,
    ends: Vec<usize>,
    /// Bytes of the rows in the open row group.
    group: usize,
    categories: Categories,
}

impl<W: Write + Send> Writer<W> {
    pub(crate) fn new(layout: Layout, compression: Option<Compression>, to: W) -> io::Result<Self> {
        let codec = match compression {
            None => Codec::SNAPPY,
            Some(Compression::Gzip) => Codec::GZIP(Default::default()),
            Some(_) => Codec::ZSTD(Default::default()),
        };
        let properties =
            WriterProperties::builder().set_compression(codec).set_dictionary_page_size_limit(DICTIONARY_BYTES).build();
        let file = ArrowWriter::try_new(to, layout.schema.clone(), Some(properties)).map_err(failed)?;
        Ok(Self { layout, file, rows: Vec::new(), ends: Vec::new(), group: 0, categories: Categories::default() })
    }

    pub(crate) fn layout(&self) -> &Layout {
        &self.layout
    }

    /// The destination. Bytes may be taken out of it.
    pub(crate) fn destination(&mut self) -> &mut W {
        self.file.inner_mut()
    }

    /// Adds a stored row that has passed [`Layout::check`].
    pub(crate) fn push(&mut self, row: &[u8]) -> io::Result<()> {
        self.rows.extend_from_slice(row);
        self.ends.push(self.rows.len());
        if self.rows.len() >= BATCH_BYTES || self.ends.len() >= self.layout.most_rows {
            self.write_rows()
        } else {
            Ok(())
        }
    }

    /// Adds a batch that [`Layout::fit`] has returned.
    pub(crate) fn write(&mut self, batch: &Batch) -> io::Result<()> {
        self.write_rows()?;
        self.encode(&batch.0)?;
        if self.file.in_progress_size() >= ENCODED_BYTES { self.end_group() } else { Ok(()) }
    }

    /// Adds a batch to the open row group, or to new ones if it has too many other categories.
    fn encode(&mut self, batch: &RecordBatch) -> io::Result<()> {
        let Err(full) = self.categories.add(batch) else { return self.file.write(batch).map_err(failed) };
        let (was_empty, half) = (self.file.in_progress_rows() == 0, batch.num_rows() / 2);
        self.end_group()?;
        match (was_empty, half) {
            (false, _) => self.encode(batch),
            (true, 0) => Err(io::Error::other(full)),
            (true, _) => {
                self.encode(&batch.slice(0, half))?;
                self.encode(&batch.slice(half, batch.num_rows() - half))
            }
        }
    }

    fn write_rows(&mut self) -> io::Result<()> {
        if self.ends.is_empty() {
            return Ok(());
        }
        let ranges = std::iter::once(&0).chain(&self.ends).zip(&self.ends);
        let rows = Vec::from_iter(ranges.filter_map(|(start, end)| Value::decode(&self.rows[*start..*end])));
        self.file.write(&self.layout.batch(&rows).map_err(io::Error::other)?).map_err(failed)?;
        self.group += self.rows.len();
        self.rows.clear();
        self.ends.clear();
        if self.group >= GROUP_BYTES { self.end_group() } else { Ok(()) }
    }

    fn end_group(&mut self) -> io::Result<()> {
        (self.group, self.categories) = Default::default();
        self.file.flush().map_err(failed)
    }

    pub(crate) fn finish(mut self) -> io::Result<W> {
        self.write_rows()?;
        self.file.into_inner().map_err(failed)
    }
}

/// The error of the file, if it was one.
fn failed(e: ParquetError) -> io::Error {
    match e {
        ParquetError::External(cause) => cause.downcast().map_or_else(io::Error::other, |e| *e),
        e => io::Error::other(e),
    }
}
