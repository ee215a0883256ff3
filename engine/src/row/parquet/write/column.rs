//! The writers of one column in the open row group.

use std::io::{self, Write};

use arrow_array::ArrayRef;
use arrow_schema::{Field, FieldRef, Schema};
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
use crate::row::parquet::leaves::with_leaves;

/// Maximum rows that are added at once, because a page ends only between two such slices.
const SLICE_ROWS: usize = 8192;

/// A writer for each leaf of the column.
pub(super) struct ColumnWriter {
    leaves: Vec<LeafWriter>,
    has_categories: bool,
}

enum LeafWriter {
    Common(Box<Chunk>),
    /// The writer of the `parquet` crate, for decimals and other rare types.
    Rare(Box<ArrowColumnWriter>),
}

/// The fields that are stored as columns of their own. `None` if [`levels`] cannot take one of them apart.
fn leaf_fields(field: &FieldRef) -> Option<Vec<Field>> {
    let mut leaves = Vec::new();
    with_leaves(std::slice::from_ref(field), &mut |leaf| leaves.push_mut(leaf.clone()).clone());
    if leaves.iter().any(|leaf| leaf.data_type().is_nested()) { None } else { Some(leaves) }
}

fn rare_writers(field: &FieldRef, properties: &WriterProperties) -> Result<Vec<ArrowColumnWriter>> {
    // The `parquet` crate creates the writers for all columns of a file at once, so take them from a dummy file with
    // only this column.
    let schema = Schema::new([field.clone()]);
    let dummy = arrow_writer(io::sink(), schema.into(), properties)?;
    let (_, factory) = dummy.into_serialized_writer()?;
    let row_group = 0;
    factory.create_column_writers(row_group)
}

impl ColumnWriter {
    /// `stored` are the column's leaves in the file's schema.
    pub(super) fn new(field: &FieldRef, stored: &[ColumnDescPtr], properties: &WriterProperties) -> Result<Self> {
        // An inner dictionary is not trimmed, so only an ordered one is worth writing whole.
        let keeps_categories = |leaf: &Field| {
            is_categorical(leaf.data_type()) && (leaf.dict_is_ordered() == Some(true) || !field.data_type().is_nested())
        };
        let fields = leaf_fields(field).unwrap_or_default();
        let is_common = |n: usize| {
            fields.get(n).is_some_and(|leaf| values::is_supported(leaf.data_type()) || keeps_categories(leaf))
        };

        let are_all_common = (0..stored.len()).all(is_common);
        let rare = if are_all_common { Vec::new() } else { rare_writers(field, properties)? };
        let mut rare = rare.into_iter();
        let writer = |(n, leaf): (usize, &ColumnDescPtr)| match rare.next() {
            Some(writer) if !is_common(n) => LeafWriter::Rare(writer.into()),
            _ => LeafWriter::Common(Chunk::new(leaf.clone(), properties.compression(leaf.path())).into()),
        };

        let leaves = stored.iter().enumerate().map(writer).collect();
        Ok(Self { leaves, has_categories: fields.iter().any(keeps_categories) })
    }

    pub(super) fn add(&mut self, field: &Field, array: &ArrayRef) -> Result<()> {
        if self.leaves.iter().any(|writer| matches!(writer, LeafWriter::Rare(_))) {
            for (writer, leaf) in self.leaves.iter_mut().zip(compute_leaves(field, array)?) {
                if let LeafWriter::Rare(writer) = writer {
                    writer.write(&leaf)?;
                }
            }
        }
        if self.leaves.iter().any(|writer| matches!(writer, LeafWriter::Common(_))) {
            self.add_common(field, &trimmed(field, array)?)?;
        }
        Ok(())
    }

    fn add_common(&mut self, field: &Field, array: &ArrayRef) -> Result<()> {
        let row_bytes = size_of_cells(array) / array.len().max(1);
        let rows_per_page = if self.has_categories { SLICE_ROWS } else { PAGE_BYTES / row_bytes.max(1) };
        let slice_rows = rows_per_page.clamp(1, SLICE_ROWS);

        for start in (0..array.len()).step_by(slice_rows) {
            let slice = array.slice(start, slice_rows.min(array.len() - start));
            for (writer, leaf) in self.leaves.iter_mut().zip(levels::leaves_of(field, &slice)?) {
                if let LeafWriter::Common(chunk) = writer {
                    chunk.add(&leaf, slice.len())?;
                }
            }
        }
        Ok(())
    }

    pub(super) fn close(self, group: &mut SerializedRowGroupWriter<'_, impl Write + Send>) -> Result<()> {
        for writer in self.leaves {
            match writer {
                LeafWriter::Common(chunk) => chunk.close(group)?,
                LeafWriter::Rare(writer) => {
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
        let size = |writer: &LeafWriter| match writer {
            LeafWriter::Common(chunk) => chunk.size(),
            LeafWriter::Rare(writer) => writer.get_estimated_total_bytes(),
        };
        self.leaves.iter().map(size).sum()
    }
}
