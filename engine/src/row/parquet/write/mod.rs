//! Writes rows and batches to a Parquet file. The boundaries of row groups depend only on the data, so the file is the
//! same on every machine.
//!
//! `column` chooses the writer of each column. For the common types, `levels` takes it apart into leaves, and `chunk`
//! writes each as `pages`, from `values`, `interner`, `runs` and `bounds`. `categories` detects when a row group must end
//! because a dictionary would outgrow its indices. `float_order` keeps files with floats readable for older tools.

mod bounds;
pub(super) mod categories;
mod chunk;
mod column;
mod float_order;
mod interner;
mod levels;
mod pages;
mod runs;
#[cfg(test)]
mod tests;
mod values;

use std::io::{self, Write};

use arrow_array::RecordBatch;
use arrow_schema::SchemaRef;
use parquet::arrow::ArrowWriter;
use parquet::arrow::arrow_writer::ArrowWriterOptions;
use parquet::basic::Compression as Codec;
use parquet::errors::ParquetError;
use parquet::file::metadata::KeyValue;
use parquet::file::properties::{DEFAULT_MAX_ROW_GROUP_ROW_COUNT as GROUP_ROWS, WriterProperties};
use parquet::file::writer::SerializedFileWriter;
use parquet::schema::types::{ColumnDescPtr, SchemaDescriptor};

use super::{Batch, Layout, annotations, partition};
use crate::codec::Compression;
use crate::row::Value;
use categories::Categories;
use column::ColumnWriter;
use float_order::Destination;

/// Buffered rows are encoded as a batch once they reach this many bytes.
const BATCH_BYTES: usize = 1 << 20;
/// A row group ends once its rows reach `GROUP_BYTES`, or its encoded batches reach `ENCODED_BYTES`. The writer holds
/// the group in memory, compressed.
const GROUP_BYTES: usize = 64 << 20;
const ENCODED_BYTES: usize = 32 << 20;
/// Once a dictionary reaches this many bytes, the rest of its column chunk uses plain encoding. A larger dictionary
/// would not fit the CPU cache.
const DICTIONARY_BYTES: usize = 256 << 10;
/// With more leaf columns than this, a row group is buffered, and then encoded one column at a time. Each column takes
/// 100 KB or more while it is encoded.
pub(super) const WIDE: usize = 256;

fn arrow_writer<W: Write + Send>(
    destination: W,
    schema: SchemaRef,
    properties: &WriterProperties,
) -> Result<ArrowWriter<W>, ParquetError> {
    let mut options = ArrowWriterOptions::new().with_properties(properties.clone());
    if let Some(annotated) = annotations::parquet_schema(&schema)? {
        options = options.with_parquet_schema(annotated);
    }
    ArrowWriter::try_new_with_options(destination, schema, options)
}

/// The leaves of each column.
fn leaves_by_column(schema: &SchemaDescriptor) -> Vec<Vec<ColumnDescPtr>> {
    let mut columns = vec![Vec::new(); schema.root_schema().get_fields().len()];
    for (n, leaf) in schema.columns().iter().enumerate() {
        columns[schema.get_column_root_idx(n)].push(leaf.clone());
    }
    columns
}

/// Writer of one file.
pub(crate) struct Writer<W: Write + Send> {
    layout: Layout,
    file: SerializedFileWriter<Destination<W>>,
    properties: WriterProperties,
    leaves: Vec<Vec<ColumnDescPtr>>,
    /// The columns of the open row group, and its number of rows.
    columns: Vec<ColumnWriter>,
    group_rows: usize,
    /// The batches of that group, if the table is [`WIDE`].
    waiting: Vec<RecordBatch>,
    /// The encoded rows that will form the next batch, and the end offset of each.
    rows: Vec<u8>,
    ends: Vec<usize>,
    /// Bytes of the rows in the open row group.
    group_bytes: usize,
    categories: Categories,
}

impl<W: Write + Send> Writer<W> {
    pub(crate) fn new(layout: Layout, compression: Option<Compression>, destination: W) -> io::Result<Self> {
        let codec = match compression {
            None => Codec::SNAPPY,
            Some(Compression::Gzip) => Codec::GZIP(Default::default()),
            Some(_) => Codec::ZSTD(Default::default()),
        };
        let properties =
            WriterProperties::builder().set_compression(codec).set_dictionary_page_size_limit(DICTIONARY_BYTES).build();
        let file = arrow_writer(Destination::new(destination), layout.schema.clone(), &properties);
        let (mut file, _) = file.and_then(ArrowWriter::into_serialized_writer).map_err(to_io_error)?;

        // The `parquet` crate stores the metadata only inside its serialised Arrow schema, which readers without Arrow
        // ignore. So also write each entry on its own.
        for (key, value) in &layout.schema.metadata {
            file.append_key_value_metadata(KeyValue::new(key.clone(), value.clone()));
        }

        Ok(Self {
            layout,
            leaves: leaves_by_column(file.schema_descr()),
            file,
            properties,
            columns: Vec::new(),
            group_rows: 0,
            waiting: Vec::new(),
            rows: Vec::new(),
            ends: Vec::new(),
            group_bytes: 0,
            categories: Categories::default(),
        })
    }

    /// Stores the file's partition values in its metadata. `row` is a batch of one row.
    pub(crate) fn set_partition(&mut self, row: &Batch) -> io::Result<()> {
        let value = partition::encoded(row).map_err(io::Error::other)?;
        self.file.append_key_value_metadata(KeyValue::new(partition::KEY.into(), value));
        Ok(())
    }

    pub(crate) fn layout(&self) -> &Layout {
        &self.layout
    }

    /// The underlying writer. The caller may drain the bytes written so far.
    pub(crate) fn destination(&mut self) -> &mut W {
        &mut self.file.inner_mut().inner
    }

    /// An estimate of the file's size in bytes. It is an overestimate, because unfinished pages are counted
    /// uncompressed.
    pub(crate) fn size(&self) -> u64 {
        (self.file.bytes_written() + self.unwritten_size()) as u64
    }

    /// The share of [`Writer::size`] that the destination has not got yet.
    pub(crate) fn unwritten_size(&self) -> usize {
        let encoded: usize = self.columns.iter().map(ColumnWriter::encoded_size).sum();
        let waiting = if self.waiting.is_empty() { 0 } else { self.group_bytes };
        encoded + waiting + self.rows.len()
    }

    /// Adds an encoded row that has passed [`Layout::check`].
    pub(crate) fn push(&mut self, row: &[u8]) -> io::Result<()> {
        self.rows.extend_from_slice(row);
        self.ends.push(self.rows.len());
        if self.rows.len() >= BATCH_BYTES || self.ends.len() >= self.layout.max_rows {
            self.write_rows()?;
        }
        Ok(())
    }

    /// Adds a batch that [`Layout::fit`] has returned.
    pub(crate) fn write(&mut self, batch: &Batch) -> io::Result<()> {
        self.write_rows()?;
        self.encode(&batch.arrow)?;
        let encoded: usize = self.columns.iter().map(ColumnWriter::encoded_size).sum();
        if encoded >= ENCODED_BYTES || self.group_bytes >= GROUP_BYTES {
            self.end_group()?;
        }
        Ok(())
    }

    /// Adds a batch to the open row group. If a dictionary would overflow, starts a new group, and splits the batch if
    /// necessary.
    fn encode(&mut self, batch: &RecordBatch) -> io::Result<()> {
        if self.group_rows + batch.num_rows() > GROUP_ROWS {
            self.end_group()?;
        }

        let counted = self.categories.add(batch);
        let Err(full) = counted else { return self.append(batch).map_err(to_io_error) };
        let was_empty = self.group_rows == 0;
        let half = batch.num_rows() / 2;
        self.end_group()?;
        if !was_empty {
            return self.encode(batch);
        }
        if half == 0 {
            return Err(io::Error::other(full));
        }

        self.encode(&batch.slice(0, half))?;
        self.encode(&batch.slice(half, batch.num_rows() - half))
    }

    fn append(&mut self, batch: &RecordBatch) -> Result<(), ParquetError> {
        let fields = self.layout.schema.fields();
        self.group_rows += batch.num_rows();
        if self.file.schema_descr().num_columns() > WIDE {
            self.group_bytes += Batch::new(batch.clone()).size();
            self.waiting.push(batch.clone());
            return Ok(());
        }

        if self.columns.is_empty() {
            for (field, leaves) in fields.iter().zip(&self.leaves) {
                self.columns.push(ColumnWriter::new(field, leaves, &self.properties)?);
            }
        }

        for ((column, field), array) in self.columns.iter_mut().zip(fields).zip(batch.columns()) {
            column.add(field, array)?;
        }
        Ok(())
    }

    /// Encodes the rows that were pushed.
    pub(crate) fn write_rows(&mut self) -> io::Result<()> {
        if self.ends.is_empty() {
            return Ok(());
        }

        let starts = std::iter::once(&0).chain(&self.ends);
        let ranges = starts.zip(&self.ends);
        let rows: Vec<_> = ranges.filter_map(|(start, end)| Value::decode(&self.rows[*start..*end])).collect();
        let batch = self.layout.batch(&rows).map_err(io::Error::other)?;
        self.encode(&batch)?;
        self.group_bytes += self.rows.len();
        self.rows.clear();
        self.ends.clear();
        if self.group_bytes >= GROUP_BYTES {
            self.end_group()?;
        }
        Ok(())
    }

    fn end_group(&mut self) -> io::Result<()> {
        self.group_bytes = 0;
        self.categories = Categories::default();
        if self.group_rows == 0 {
            return Ok(());
        }
        self.group_rows = 0;

        let mut open = self.columns.drain(..);
        let waiting = std::mem::take(&mut self.waiting);
        let mut group = self.file.next_row_group().map_err(to_io_error)?;
        for (n, field) in self.layout.schema.fields().iter().enumerate() {
            let mut column = match open.next() {
                Some(column) => column,
                None => ColumnWriter::new(field, &self.leaves[n], &self.properties).map_err(to_io_error)?,
            };
            for batch in &waiting {
                column.add(field, batch.column(n)).map_err(to_io_error)?;
            }
            column.close(&mut group).map_err(to_io_error)?;
        }

        group.close().map_err(to_io_error)?;
        Ok(())
    }

    pub(crate) fn finish(mut self) -> io::Result<W> {
        self.write_rows()?;
        self.end_group()?;

        let columns = self.file.schema_descr().num_columns();
        self.file.inner_mut().begin_footer();
        let destination = self.file.into_inner().map_err(to_io_error)?;
        destination.finish(columns)
    }
}

/// Converts a Parquet error, and unwraps the underlying I/O error if there is one.
fn to_io_error(e: ParquetError) -> io::Error {
    match e {
        ParquetError::External(cause) => cause.downcast().map_or_else(io::Error::other, |e| *e),
        e => io::Error::other(e),
    }
}
