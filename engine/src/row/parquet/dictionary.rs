//! Dictionary arrays: builds them from plain arrays, and drops their unused values.
//!
//! The values of an ordered dictionary are its *categories*. They are part of its type, so they are never dropped.

use std::sync::Arc;

use arrow_array::cast::AsArray as _;
use arrow_array::types::ArrowDictionaryKeyType;
use arrow_array::{Array, ArrayRef, DictionaryArray, PrimitiveArray, UInt32Array, downcast_integer};
use arrow_buffer::ArrowNativeType as _;
use arrow_row::{RowConverter, Rows, SortField};
use arrow_schema::{ArrowError, DataType, Field};
use arrow_select::concat::concat;
use arrow_select::dictionary::garbage_collect_any_dictionary;
use arrow_select::take::take;

use super::Batch;
use crate::mem::hash::{Seed, seeded_hash};

/// A dictionary of up to this many bytes keeps its unused values.
const SMALL: usize = 64 << 10;

fn converter<'t>(types: impl Iterator<Item = &'t DataType>) -> Result<RowConverter, ArrowError> {
    RowConverter::new(types.cloned().map(SortField::new).collect())
}

/// The rows of these columns in the format of the crate `arrow-row`.
pub(super) fn rows_of(columns: &[ArrayRef]) -> Result<Rows, ArrowError> {
    let converter = converter(columns.iter().map(Array::data_type))?;
    converter.convert_columns(columns)
}

/// Reverses [`rows_of`]. Dictionaries come back as plain arrays.
pub(super) fn columns_of<'c>(
    types: &[&DataType],
    cells: impl Iterator<Item = &'c [u8]>,
) -> Result<Vec<ArrayRef>, ArrowError> {
    let converter = converter(types.iter().copied())?;
    let parser = converter.parser();
    converter.convert_rows(cells.map(|row| parser.parse(row)))
}

/// Assigns ids to the distinct rows of these columns, in order of first occurrence. Returns the id of each row, and the
/// first row with each id.
pub(super) fn numbered(columns: &[ArrayRef]) -> Result<(Vec<u32>, Vec<u32>), ArrowError> {
    const FREE: u32 = u32::MAX;

    let rows = rows_of(columns)?;
    let seed = Seed::random();
    let mut firsts: Vec<u32> = Vec::new();
    let mut slots = vec![FREE; (2 * rows.num_rows()).next_power_of_two()];
    let mask = slots.len() - 1;

    let mut numbers = Vec::with_capacity(rows.num_rows());
    for (position, row) in (0u32..).zip(&rows) {
        let mut slot = seeded_hash(row.data(), seed) as usize & mask;
        while slots[slot] != FREE {
            let number = slots[slot] as usize;
            let first = firsts[number] as usize;
            if rows.row(first) == row {
                break;
            }
            slot = (slot + 1) & mask;
        }

        if slots[slot] == FREE {
            slots[slot] = firsts.len() as u32;
            firsts.push(position);
        }
        numbers.push(slots[slot]);
    }
    Ok((numbers, firsts))
}

/// The categories of a column, if it is an ordered dictionary.
pub(super) fn categories<'a>(field: &Field, array: &'a dyn Array) -> Option<&'a ArrayRef> {
    if field.dict_is_ordered() != Some(true) {
        return None;
    }
    Some(array.as_any_dictionary_opt()?.values())
}

impl Batch {
    /// The name of the first column whose categories are not in the natural order of their values.
    pub fn column_with_own_order(&self) -> Option<&str> {
        let is_sorted = |values: &ArrayRef| {
            let rows = rows_of(std::slice::from_ref(values));
            rows.is_ok_and(|rows| rows.iter().is_sorted())
        };

        for (field, array) in self.fields_and_arrays() {
            if let Some(values) = categories(field, array)
                && !is_sorted(values)
            {
                return Some(field.name());
            }
        }
        None
    }
}

/// Dictionary-encodes `plain`, with indices of type `index`. The dictionary begins with the `known` values.
pub(super) fn encoded(plain: &ArrayRef, index: &DataType, known: Option<&ArrayRef>) -> Result<ArrayRef, ArrowError> {
    fn dictionary_array<K: ArrowDictionaryKeyType>(
        indices: impl Iterator<Item = Option<u32>>,
        values: ArrayRef,
    ) -> Result<ArrayRef, ArrowError> {
        let last_index = values.len().saturating_sub(1);
        if K::Native::from_usize(last_index).is_none() {
            return Err(ArrowError::DictionaryKeyOverflowError);
        }

        let keys: PrimitiveArray<K> = indices.map(|index| K::Native::from_usize(index? as usize)).collect();
        Ok(Arc::new(DictionaryArray::try_new(keys, values)?))
    }

    let combined = match known {
        Some(known) => concat(&[&**known, &**plain])?,
        None => plain.clone(),
    };
    let (numbers, mut firsts) = numbered(std::slice::from_ref(&combined))?;

    // Null gets no dictionary entry.
    let mut null_number = u32::MAX;
    if let Some(number) = firsts.iter().position(|row| combined.is_null(*row as usize)) {
        firsts.remove(number);
        null_number = number as u32;
    }

    let index_of = |&number: &u32| {
        if number == null_number {
            return None;
        }
        Some(if number > null_number { number - 1 } else { number })
    };
    let known_len = combined.len() - plain.len();
    let indices = numbers[known_len..].iter().map(index_of);
    let values = take(&combined, &UInt32Array::from(firsts), None)?;
    macro_rules! with_keys {
        ($keys:ty) => {
            dictionary_array::<$keys>(indices, values)
        };
    }
    downcast_integer!(index => (with_keys), _ => Err(ArrowError::DictionaryKeyOverflowError))
}

/// Drops the unused values of a large, unordered dictionary. Otherwise every batch of a row group would store the whole
/// dictionary.
pub(super) fn trimmed(field: &Field, array: &ArrayRef) -> Result<ArrayRef, ArrowError> {
    let is_unordered = field.dict_is_ordered() == Some(false);
    if is_unordered
        && let Some(dictionary) = array.as_any_dictionary_opt()
        && dictionary.values().get_buffer_memory_size() > SMALL
    {
        return garbage_collect_any_dictionary(dictionary);
    }
    Ok(array.clone())
}

/// Concatenates arrays. If all have the same dictionary, it is kept whole; Arrow's `concat` would drop its unused
/// values.
pub(super) fn concatenated(arrays: &[&dyn Array]) -> Result<ArrayRef, ArrowError> {
    let mut dictionaries = arrays
        .iter()
        .filter_map(|array| array.as_any_dictionary_opt())
        .filter(|dictionary| !dictionary.values().is_empty());
    let Some(first) = dictionaries.next() else { return concat(arrays) };
    if !dictionaries.all(|other| other.values() == first.values()) {
        return concat(arrays);
    }

    let keys: Vec<_> = arrays.iter().map(|array| array.as_any_dictionary().keys()).collect();
    let keys = concat(&keys)?;
    let builder = keys.into_data().into_builder();
    let values = first.values().to_data();
    let data = builder.data_type(first.data_type().clone()).child_data(vec![values]).build()?;
    Ok(arrow_array::make_array(data))
}
