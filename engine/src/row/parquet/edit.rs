//! Builds batches from the rows and columns of other batches, and from arrays of numbers.

use std::sync::Arc;

use arrow_array::cast::AsArray as _;
use arrow_array::types::*;
use arrow_array::{
    Array, ArrayRef, ArrowPrimitiveType, BooleanArray, FixedSizeListArray, ListArray, PrimitiveArray, UInt32Array,
    new_null_array,
};
use arrow_buffer::{BooleanBuffer, BooleanBufferBuilder, Buffer, NullBuffer, OffsetBuffer};
use arrow_schema::{ArrowError, DataType, Field, FieldRef, Schema};
use arrow_select::filter::filter_record_batch;
use arrow_select::take::take;

use super::batch::{MAX_ROWS, assembled, guarded};
use super::{Batch, NULLABLE, class_labels};
use crate::row::Level;

fn invalid() -> ArrowError {
    ArrowError::InvalidArgumentError("the parts of a column do not fit together".into())
}

/// A bitmap of `len` bits, with ones at the ascending positions in `set`.
fn bits(len: usize, set: &[u32]) -> Result<BooleanBuffer, ArrowError> {
    let is_ascending = set.is_sorted_by(|a, b| a < b);
    let is_in_range = set.last().is_none_or(|last| (*last as usize) < len);
    let are_valid = is_ascending && is_in_range;
    if len > MAX_ROWS || !are_valid {
        return Err(invalid());
    }
    let mut bits = BooleanBufferBuilder::new(len);
    bits.append_n(len, false);
    for n in set {
        bits.set_bit(*n as usize, true);
    }
    Ok(bits.finish())
}

fn numbers<T: ArrowPrimitiveType>(bytes: &[u8], nulls: Option<NullBuffer>) -> Result<ArrayRef, ArrowError> {
    if !bytes.len().is_multiple_of(size_of::<T::Native>()) {
        return Err(invalid());
    }
    let buffer = Buffer::from(bytes);
    let array = PrimitiveArray::<T>::try_new(buffer.into(), nulls)?;
    Ok(Arc::new(array))
}

fn nested(kind: &str, bytes: &[u8], levels: &[Level], nulls: Option<NullBuffer>) -> Result<ArrayRef, ArrowError> {
    let Some((level, inner)) = levels.split_first() else {
        let build_array = match kind {
            "i1" => numbers::<Int8Type>,
            "i2" => numbers::<Int16Type>,
            "i4" => numbers::<Int32Type>,
            "i8" => numbers::<Int64Type>,
            "u1" => numbers::<UInt8Type>,
            "u2" => numbers::<UInt16Type>,
            "u4" => numbers::<UInt32Type>,
            "u8" => numbers::<UInt64Type>,
            "f2" => numbers::<Float16Type>,
            "f4" => numbers::<Float32Type>,
            "f8" => numbers::<Float64Type>,
            _ => return Err(invalid()),
        };
        return build_array(bytes, nulls);
    };

    let items = nested(kind, bytes, inner, None)?;
    let item = Arc::new(Field::new_list_field(items.data_type().clone(), NULLABLE));
    Ok(match level {
        Level::Fixed(len) => {
            // Arrow rejects a negative length, and so reports one that is too large.
            let len = i32::try_from(*len).unwrap_or(-1);
            Arc::new(FixedSizeListArray::try_new(item, len, items, nulls)?)
        }
        Level::Lengths(lengths) => {
            let total: u64 = lengths.iter().map(|len| u64::from(*len)).sum();
            if total != items.len() as u64 {
                return Err(invalid());
            }
            let offsets = OffsetBuffer::from_lengths(lengths.iter().map(|len| *len as usize));
            Arc::new(ListArray::try_new(item, offsets, items, nulls)?)
        }
    })
}

pub(super) fn size_of_cells(array: &dyn Array) -> usize {
    array.to_data().get_slice_memory_size().unwrap_or(0)
}

impl Batch {
    /// Size of its cells in bytes.
    pub fn size(&self) -> usize {
        self.arrow.columns().iter().map(|array| size_of_cells(array)).sum()
    }

    /// Estimates the additional bytes needed if its dictionary columns were expanded to one value per row.
    pub fn decoded_size(&self) -> usize {
        let mut size = 0;
        for array in self.arrow.columns() {
            let Some(dictionary) = array.as_any_dictionary_opt() else { continue };
            let values = dictionary.values();
            let mean_size = size_of_cells(values) / values.len().max(1);
            size += mean_size * self.len();
        }
        size
    }

    /// Whether any column has a type other than Arrow's `Null`.
    pub fn has_types(&self) -> bool {
        self.arrow.columns().iter().any(|array| *array.data_type() != DataType::Null)
    }

    /// Whether column `n` has a null.
    pub(crate) fn has_nulls(&self, n: usize) -> bool {
        self.arrow.column(n).logical_null_count() > 0
    }

    /// The same batch with all columns marked as nullable.
    ///
    /// # Errors
    /// Fails only if it is damaged.
    pub fn nullable(&self) -> Result<Self, String> {
        let Schema { fields, metadata } = &**self.arrow.schema_ref();
        let fields: Vec<_> = fields.iter().map(|field| Field::clone(field).with_nullable(true)).collect();
        let schema = Schema::new_with_metadata(fields, metadata.clone());
        guarded(|| assembled(schema.into(), self.arrow.columns().into(), self.len())).map(Self::new)
    }

    /// A batch of `rows` all-null rows, with the columns and metadata of all batches in `like`. Each column gets the
    /// first type other than `Null` that it has in these batches.
    ///
    /// # Errors
    /// Fails if a type cannot have missing values.
    pub fn blank(like: &[Self], rows: usize) -> Result<Self, String> {
        let mut columns = Vec::<(&FieldRef, &ArrayRef)>::new();
        let mut numbers = std::collections::BTreeMap::<&String, usize>::new();
        for (field, array) in like.iter().flat_map(Self::fields_and_arrays) {
            let Some(&number) = numbers.get(field.name()) else {
                numbers.insert(field.name(), columns.len());
                columns.push((field, array));
                continue;
            };

            let (known_field, _) = columns[number];
            if *known_field.data_type() == DataType::Null {
                columns[number] = (field, array);
            }
        }

        let blank = |(field, array): &(&FieldRef, &ArrayRef)| match field.data_type() {
            // Use `take` with null indices instead of `new_null_array`, so that the column keeps its categories.
            DataType::Dictionary(..) => take(array, &UInt32Array::new_null(rows), None),
            data_type => Ok(new_null_array(data_type, rows)),
        };
        let fields: Vec<_> = columns.iter().map(|(field, _)| Field::clone(field).with_nullable(true)).collect();
        let metadata = like.iter().rev().filter(|batch| !batch.is_only_metadata()).flat_map(Self::metadata);
        let schema = Schema::new_with_metadata(fields, metadata.collect::<arrow_schema::Metadata>());
        guarded(|| {
            let arrays = columns.iter().map(blank).collect::<Result<_, _>>()?;
            assembled(schema.into(), arrays, rows).map(Self::new)
        })
    }

    /// The rows with these numbers.
    ///
    /// # Errors
    /// Fails unless the row numbers are strictly ascending and in range.
    pub fn only(&self, rows: &[u32]) -> Result<Self, String> {
        guarded(|| {
            let mask = BooleanArray::new(bits(self.len(), rows)?, None);
            filter_record_batch(&self.arrow, &mask).map(Self::new)
        })
    }

    /// Assembles a batch of `rows` rows from columns of other batches. Each entry of `columns` is the new name, the
    /// source batch, and the column's index in that batch. The metadata of all sources is merged; on a conflict, the
    /// first source wins.
    ///
    /// # Errors
    /// Fails if a column is missing, or does not have `rows` rows.
    pub fn of_columns(rows: usize, columns: &[(&str, &Self, usize)]) -> Result<Self, String> {
        let column = |(name, source, n): &(&str, &Self, usize)| {
            let field = source.fields().get(*n)?;
            Some((Field::clone(field).with_name(*name), source.arrow.column(*n).clone()))
        };
        guarded(|| {
            if rows > MAX_ROWS {
                return Err(invalid());
            }
            let found: Option<(Vec<_>, Vec<_>)> = columns.iter().map(column).collect();
            let (fields, arrays) = found.ok_or_else(invalid)?;

            let mut sources: Vec<&Self> = columns.iter().map(|(_, source, _)| *source).collect();
            sources.dedup_by(|a, b| std::ptr::eq(*a, *b));
            let entries = sources.iter().rev().flat_map(|source| source.arrow.schema_ref().metadata.clone());
            let mut metadata: arrow_schema::Metadata = entries.collect();
            class_labels::follow_columns(&mut metadata, columns);
            let schema = Schema::new_with_metadata(fields, metadata);
            assembled(schema.into(), arrays, rows).map(Self::new)
        })
    }

    /// Replaces some columns, and keeps their names and the batch's metadata. Each entry of `columns` is a position, and
    /// a batch of one column.
    ///
    /// # Errors
    /// Fails if a column is missing, or has another number of rows.
    pub fn with_columns_replaced(&self, columns: &[(usize, Self)]) -> Result<Self, String> {
        guarded(|| {
            let mut fields = self.fields().to_vec();
            let mut arrays = self.arrow.columns().to_vec();
            for (position, source) in columns {
                let (field, new_field) = fields.get_mut(*position).zip(source.fields().first()).ok_or_else(invalid)?;
                *field = Field::clone(new_field).with_name(field.name()).into();
                arrays[*position] = source.arrow.column(0).clone();
            }

            let schema = Schema::new_with_metadata(fields, self.arrow.schema_ref().metadata.clone());
            assembled(schema.into(), arrays, self.len()).map(Self::new)
        })
    }

    /// Builds a batch with one column of numbers, nested in lists as `levels` describes. The rows listed in `missing`
    /// are null.
    ///
    /// `kind` is NumPy's code for the number type, such as `f4`. `bytes` holds all numbers, in native byte order.
    ///
    /// # Errors
    /// Fails if the arguments are inconsistent.
    pub fn of_numbers(
        rows: usize,
        kind: &str,
        bytes: &[u8],
        levels: &[Level],
        missing: &[u32],
    ) -> Result<Self, String> {
        guarded(|| {
            if levels.len() >= crate::row::MAX_DEPTH {
                return Err(invalid());
            }

            let is_missing = bits(rows, missing)?;
            let nulls = if missing.is_empty() { None } else { Some(NullBuffer::new(!&is_missing)) };
            let array = nested(kind, bytes, levels, nulls)?;
            let field = Field::new("", array.data_type().clone(), NULLABLE);
            let schema = Schema::new(vec![field]);
            assembled(schema.into(), vec![array], rows).map(Self::new)
        })
    }
}
