//! Writes rows and batches to a Parquet file. Row groups end by their content alone, so the file does not depend on the machine.

use std::io::{self, Write};

use arrow_array::RecordBatch;
use parquet::arrow::ArrowWriter;
use parquet::arrow::arrow_writer::{ArrowColumnWriter, ArrowRowGroupWriterFactory, compute_leaves};
use parquet::basic::Compression as Codec;
use parquet::errors::ParquetError;
use parquet::file::metadata::KeyValue;
use parquet::file::properties::{DEFAULT_MAX_ROW_GROUP_ROW_COUNT as GROUP_ROWS, WriterProperties};
use parquet::file::writer::SerializedFileWriter;

use super::categories::{Categories, narrow_limit};
use super::chunk::DictionaryChunk;
use super::dictionary::trimmed;
use super::{Batch, Layout, partition};
use crate::codec::Compression;
use crate::row::Value;

/// Bytes of rows from which a batch is encoded.
const BATCH_BYTES: usize = 1 << 20;
/// Bytes of rows, and encoded bytes of batches, from which a row group ends. The writer holds it in memory, compressed.
const GROUP_BYTES: usize = 64 << 20;
const ENCODED_BYTES: usize = 32 << 20;
/// Bytes of a dictionary from which the rest of its column is written plainly. A larger one leaves the processor's cache.
const DICTIONARY_BYTES: usize = 256 << 10;

/// The open chunk of a column without others inside.
enum Chunk {
    Plain(Box<ArrowColumnWriter>),
    Dictionary(DictionaryChunk),
}

/// Writer of one file.
pub(crate) struct Writer<W: Write + Send> {
    layout: Layout,
    file: SerializedFileWriter<W>,
    codec: Codec,
    factory: ArrowRowGroupWriterFactory,
    /// The chunks of the open row group, and its number of rows.
    chunks: Vec<Chunk>,
    group_rows: usize,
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
        let file = ArrowWriter::try_new(to, layout.schema.clone(), Some(properties));
        let (mut file, factory) = file.and_then(ArrowWriter::into_serialized_writer).map_err(failed)?;
        // The crate has them only within its own entry, which readers without Arrow ignore.
        for (key, value) in &layout.schema.metadata {
            file.append_key_value_metadata(KeyValue::new(key.clone(), value.clone()));
        }
        let (chunks, group_rows, rows, ends, group, categories) = Default::default();
        Ok(Self { layout, file, codec, factory, chunks, group_rows, rows, ends, group, categories })
    }

    /// Records the values that the file's folders stand for, as a batch of one row.
    pub(crate) fn set_partition(&mut self, row: &Batch) -> io::Result<()> {
        let value = partition::encoded(row).map_err(io::Error::other)?;
        self.file.append_key_value_metadata(KeyValue::new(partition::KEY.into(), value));
        Ok(())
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
        let size = |chunk: &Chunk| match chunk {
            Chunk::Plain(writer) => writer.get_estimated_total_bytes(),
            Chunk::Dictionary(chunk) => chunk.size(),
        };
        if self.chunks.iter().map(size).sum::<usize>() >= ENCODED_BYTES { self.end_group() } else { Ok(()) }
    }

    /// Adds a batch to the open row group, or to new ones if it has too many other categories.
    fn encode(&mut self, batch: &RecordBatch) -> io::Result<()> {
        if self.group_rows + batch.num_rows() > GROUP_ROWS {
            self.end_group()?;
        }
        let Err(full) = self.categories.add(batch) else { return self.append(batch).map_err(failed) };
        let (was_empty, half) = (self.group_rows == 0, batch.num_rows() / 2);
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

    fn append(&mut self, batch: &RecordBatch) -> Result<(), ParquetError> {
        let fields = self.layout.schema.fields();
        if self.chunks.is_empty() {
            let writers = self.factory.create_column_writers(self.file.flushed_row_groups().len())?;
            let chunk = |(leaf, writer)| match fields[self.file.schema_descr().get_column_root_idx(leaf)].data_type() {
                of if DictionaryChunk::takes(of) => Chunk::Dictionary(DictionaryChunk::default()),
                _ => Chunk::Plain(Box::new(writer)),
            };
            self.chunks = writers.into_iter().enumerate().map(chunk).collect();
        }
        let mut chunks = &mut self.chunks[..];
        for (field, array) in fields.iter().zip(batch.columns()) {
            if let [Chunk::Dictionary(chunk), ..] = chunks {
                let limit = narrow_limit(field.data_type());
                chunk.add(field, &trimmed(field, array)?, limit.unwrap_or(usize::MAX))?;
                chunks.split_off_first_mut();
                continue;
            }
            for leaf in compute_leaves(field, array)? {
                let Some(Chunk::Plain(writer)) = chunks.split_off_first_mut() else {
                    return Err(ParquetError::General(format!("column {} has an unexpected type", field.name())));
                };
                writer.write(&leaf)?;
            }
        }
        self.group_rows += batch.num_rows();
        Ok(())
    }

    fn write_rows(&mut self) -> io::Result<()> {
        if self.ends.is_empty() {
            return Ok(());
        }
        let ranges = std::iter::once(&0).chain(&self.ends).zip(&self.ends);
        let rows = Vec::from_iter(ranges.filter_map(|(start, end)| Value::decode(&self.rows[*start..*end])));
        self.encode(&self.layout.batch(&rows).map_err(io::Error::other)?)?;
        self.group += self.rows.len();
        self.rows.clear();
        self.ends.clear();
        if self.group >= GROUP_BYTES { self.end_group() } else { Ok(()) }
    }

    fn end_group(&mut self) -> io::Result<()> {
        (self.group, self.group_rows, self.categories) = Default::default();
        if self.chunks.is_empty() {
            return Ok(());
        }
        let columns = self.file.schema_descr().columns().to_vec();
        let mut group = self.file.next_row_group().map_err(failed)?;
        let closed = self.chunks.drain(..).zip(columns).try_for_each(|(chunk, column)| match chunk {
            Chunk::Plain(writer) => writer.close()?.append_to_row_group(&mut group),
            Chunk::Dictionary(chunk) => chunk.close(column, self.codec, &mut group),
        });
        closed.and_then(|()| group.close()).map(drop).map_err(failed)
    }

    pub(crate) fn finish(mut self) -> io::Result<W> {
        self.write_rows().and_then(|()| self.end_group())?;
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
