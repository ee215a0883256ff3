//! Counts the distinct values that dictionary columns have in a row group.
//!
//! A row group has one dictionary per column, and readers index it with the column's index type. pandas uses 8-bit
//! indices for a column with few categories, and these indices can overflow if rows from several such inputs are
//! written to one row group.

use std::collections::BTreeSet;
use std::ops::Range;

use arrow_array::cast::AsArray as _;
use arrow_array::{Array, RecordBatch};
use arrow_buffer::ArrowNativeType;
use arrow_schema::{DataType, Field};

use super::values::holds_bytes;
use crate::row::parquet::values;

/// For each dictionary with 8-bit or 16-bit indices, in schema order, the set of its values so far, encoded.
#[derive(Default)]
pub(super) struct Categories(Vec<BTreeSet<Vec<u8>>>);

impl Categories {
    /// Adds the values of a batch. Fails, naming the column, if a dictionary outgrows its index type.
    pub(super) fn add(&mut self, batch: &RecordBatch) -> Result<(), String> {
        let mut position = 0;
        for (column, array) in batch.schema_ref().fields().iter().zip(batch.columns()) {
            visit_narrow_dictionaries(column, array, &mut |field, array, limit| {
                if position == self.0.len() {
                    self.0.push(BTreeSet::new());
                }
                let seen = &mut self.0[position];
                position += 1;

                // The writer keeps a dictionary's unused values if the index type can address them all. In
                // that case count them too.
                let is_whole = is_categorical(field.data_type()) && array.as_any_dictionary().values().len() <= limit;
                add_values(field, array, is_whole, seen)?;
                if seen.len() > limit {
                    return Err(format!("column {} has more than {limit} categories in one row", column.name()));
                }
                Ok(())
            })?;
        }
        Ok(())
    }
}

/// Adds the values of a dictionary array to `seen`: all of them if `is_whole`, otherwise only those that rows use.
fn add_values(field: &Field, array: &dyn Array, is_whole: bool, seen: &mut BTreeSet<Vec<u8>>) -> Result<(), String> {
    let dictionary = array.as_any_dictionary();
    if dictionary.values().is_empty() {
        return Ok(());
    }

    let mut is_added = vec![is_whole; dictionary.values().len()];
    for (row, index) in dictionary.normalized_keys().into_iter().enumerate() {
        if array.is_valid(row) {
            is_added[index] = true;
        }
    }

    for index in (0..is_added.len()).filter(|index| is_added[*index]) {
        let mut encoded = Vec::new();
        let value = values::cell(field, &**dictionary.values(), index, values::COLUMN_DEPTH)?;
        value.encode(&mut encoded);
        seen.insert(encoded);
    }
    Ok(())
}

/// The maximum number of values in a dictionary with 8-bit or 16-bit indices; `None` for other types.
///
/// The `parquet` crate requires that the count itself fits the index type: see `set_dict` in
/// `byte_array_dictionary.rs`.
pub(crate) fn narrow_limit(data_type: &DataType) -> Option<usize> {
    let DataType::Dictionary(index, _) = data_type else { return None };
    match **index {
        DataType::Int8 => Some(i8::MAX as usize),
        DataType::UInt8 => Some(u8::MAX.into()),
        DataType::Int16 => Some(i16::MAX as usize),
        DataType::UInt16 => Some(u16::MAX.into()),
        _ => None,
    }
}

/// A callback that receives a field, its dictionary array, and the maximum number of values for its index type.
type Visit<'v> = dyn FnMut(&Field, &dyn Array, usize) -> Result<(), String> + 'v;

/// Visits the dictionaries in an array whose indices have 8 or 16 bits.
fn visit_narrow_dictionaries(field: &Field, array: &dyn Array, visit: &mut Visit<'_>) -> Result<(), String> {
    fn span<T: ArrowNativeType>(offsets: &[T]) -> Range<usize> {
        offsets[0].as_usize()..offsets[offsets.len() - 1].as_usize()
    }

    let mut visit_items = |item: &Field, elements: &dyn Array, used: Range<usize>| {
        visit_narrow_dictionaries(item, &elements.slice(used.start, used.len()), visit)
    };
    match array.data_type() {
        data_type if let Some(limit) = narrow_limit(data_type) => visit(field, array, limit),
        DataType::List(item) => {
            let list = array.as_list::<i32>();
            visit_items(item, list.values(), span(list.offsets()))
        }
        DataType::LargeList(item) => {
            let list = array.as_list::<i64>();
            visit_items(item, list.values(), span(list.offsets()))
        }
        DataType::Map(entry, _) => {
            let map = array.as_map();
            visit_items(entry, map.entries(), span(map.offsets()))
        }
        DataType::FixedSizeList(item, _) => visit_narrow_dictionaries(item, array.as_fixed_size_list().values(), visit),
        DataType::Struct(fields) => {
            for (field, column) in fields.iter().zip(array.as_struct().columns()) {
                visit_narrow_dictionaries(field, column, visit)?;
            }
            Ok(())
        }
        _ => Ok(()),
    }
}

/// Whether this is a dictionary of text or bytes, whose order and unused values a file keeps.
pub(crate) fn is_categorical(data_type: &DataType) -> bool {
    matches!(data_type, DataType::Dictionary(_, categories) if holds_bytes(categories))
}
