//! The writers of one column in the open row group.

use std::io::{self, Write};

use arrow_array::ArrayRef;
use arrow_schema::{DataType, Field, FieldRef, Schema};
use parquet::arrow::arrow_writer::{ArrowColumnWriter, compute_leaves};
use parquet::errors::Result;
use parquet::file::properties::WriterProperties;
use parquet::file::writer::SerializedRowGroupWriter;
use parquet::schema::types::ColumnDescPtr;

use super::categories::is_categorical;
use super::chunk::{Chunk, PAGE_BYTES};
use super::float_order::drop_bounds_with_nan;
use super::{arrow_writer, levels, values};
use crate::row::parquet::dictionary::trimmed;
use crate::row::parquet::edit::size_of_cells;

/// Maximum rows that are added at once, because a page ends only between two such slices.
const SLICE_ROWS: usize = 8192;

/// A writer for each leaf of the column.
pub(super) enum ColumnWriter {
    Common(Vec<Chunk>),
    /// Those of the `parquet` crate, for decimals, maps and other rare types.
    Rare(Vec<ArrowColumnWriter>),
}

/// Whether [`Chunk`] can write all leaves of this type.
fn is_common(data_type: &DataType) -> bool {
    use DataType::*;
    match data_type {
        List(item) | LargeList(item) | FixedSizeList(item, _) => is_common(item.data_type()),
        Struct(fields) => fields.iter().all(|field| is_common(field.data_type())),
        leaf => values::is_supported(leaf),
    }
}

impl ColumnWriter {
    /// `leaves` are the column's leaves in the file's schema.
    pub(super) fn new(field: &FieldRef, leaves: &[ColumnDescPtr], properties: &WriterProperties) -> Result<Self> {
        if is_common(field.data_type()) || is_categorical(field.data_type()) {
            let chunk = |leaf: &ColumnDescPtr| Chunk::new(leaf.clone(), properties.compression(leaf.path()));
            return Ok(Self::Common(leaves.iter().map(chunk).collect()));
        }

        // The `parquet` crate creates the writers for all columns of a file at once, so take them from a dummy file
        // with only this column.
        let schema = Schema::new([field.clone()]);
        let dummy = arrow_writer(io::sink(), schema.into(), properties)?;
        let (_, factory) = dummy.into_serialized_writer()?;
        let row_group = 0;
        factory.create_column_writers(row_group).map(Self::Rare)
    }

    pub(super) fn add(&mut self, field: &Field, array: &ArrayRef) -> Result<()> {
        match self {
            Self::Common(chunks) => {
                let array = trimmed(field, array)?;
                let row_bytes = size_of_cells(&array) / array.len().max(1);
                let rows_per_page =
                    if is_categorical(field.data_type()) { SLICE_ROWS } else { PAGE_BYTES / row_bytes.max(1) };
                let slice_rows = rows_per_page.clamp(1, SLICE_ROWS);

                for start in (0..array.len()).step_by(slice_rows) {
                    let slice = array.slice(start, slice_rows.min(array.len() - start));
                    for (chunk, leaf) in chunks.iter_mut().zip(levels::leaves_of(field, &slice)?) {
                        chunk.add(&leaf, slice.len())?;
                    }
                }
            }
            Self::Rare(writers) => {
                for (writer, leaf) in writers.iter_mut().zip(compute_leaves(field, array)?) {
                    writer.write(&leaf)?;
                }
            }
        }
        Ok(())
    }

    pub(super) fn close(self, group: &mut SerializedRowGroupWriter<'_, impl Write + Send>) -> Result<()> {
        match self {
            Self::Common(chunks) => {
                for chunk in chunks {
                    chunk.close(group)?;
                }
            }
            Self::Rare(writers) => {
                for writer in writers {
                    let mut chunk = writer.close()?;
                    drop_bounds_with_nan(chunk.close_mut())?;
                    chunk.append_to_row_group(group)?;
                }
            }
        }
        Ok(())
    }

    /// An estimate of its bytes in the file.
    pub(super) fn encoded_size(&self) -> usize {
        match self {
            Self::Common(chunks) => chunks.iter().map(Chunk::size).sum(),
            Self::Rare(writers) => writers.iter().map(ArrowColumnWriter::get_estimated_total_bytes).sum(),
        }
    }
}
