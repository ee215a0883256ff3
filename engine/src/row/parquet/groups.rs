//! Groups the rows of a batch by the values of some columns.

use arrow_array::cast::AsArray as _;
use arrow_array::{Array, ArrayRef};
use arrow_schema::{ArrowError, DataType, Field};

use super::Batch;
use super::batch::{assembled, guarded};
use super::dictionary::{columns_of, concatenated, numbered, rows_of};
use super::template::{agreed_categories, categories_in, restored};

impl Batch {
    /// Whether both batches have the same columns, with the same dictionaries.
    pub fn is_like(&self, other: &Self) -> bool {
        let has_same_values = |(a, b): (&ArrayRef, &ArrayRef)| {
            let Some(dictionary) = a.as_any_dictionary_opt() else { return true };
            dictionary.values() == b.as_any_dictionary().values()
        };
        let mut column_pairs = self.arrow.columns().iter().zip(other.arrow.columns());
        self.has_template_of(other) && column_pairs.all(has_same_values)
    }

    /// Whether its rows may share values, as in a dictionary or a column of views. A slice then has more than its own.
    pub fn shares_values(&self) -> bool {
        let is_shared = |field: &Field| {
            matches!(field.data_type(), DataType::Dictionary(..) | DataType::Utf8View | DataType::BinaryView)
        };
        self.arrow.schema_ref().flattened_fields().into_iter().any(is_shared)
    }

    /// Concatenates batches with the same schema. `None` if the result would overflow a column's type.
    pub fn concatenated(batches: &[Self]) -> Option<Self> {
        let first = batches.first()?;
        let column = |n| {
            let arrays: Vec<_> = batches.iter().map(|batch| batch.arrow.column(n)).collect();
            concatenated_column(&first.fields()[n], &arrays)
        };
        let whole = || {
            let arrays = (0..first.arrow.num_columns()).map(column).collect::<Result<_, _>>()?;
            assembled(first.arrow.schema(), arrays, batches.iter().map(Self::len).sum())
        };
        guarded(whole).ok().map(Self::new)
    }

    /// Splits the batch into one batch per combination of values in the columns `names`, in order of first occurrence.
    /// `None` if there are more than `max_groups` groups, or if one of the columns is missing or cannot be compared.
    pub fn groups(&self, names: &[String], max_groups: usize) -> Option<Vec<Self>> {
        let keys = self.select(names)?;
        let (numbers, firsts) = numbered(keys.arrow.columns()).ok()?;
        if firsts.len() > max_groups {
            return None;
        }

        if numbers.is_sorted() {
            let starts = firsts.iter().map(|row| *row as usize);
            let ends = starts.clone().skip(1).chain([self.len()]);
            let slices = starts.zip(ends).map(|(start, end)| self.slice(start, end - start));
            return Some(slices.collect());
        }

        let mut groups = vec![Vec::new(); firsts.len()];
        for (row, number) in (0..).zip(numbers) {
            groups[number as usize].push(row);
        }

        let sorted = self.take(&groups.concat()).ok()?;
        let mut batches = Vec::with_capacity(groups.len());
        let mut start = 0;
        for rows in &groups {
            batches.push(sorted.slice(start, rows.len()));
            start += rows.len();
        }
        Some(batches)
    }
}

fn concatenated_column(field: &Field, arrays: &[&ArrayRef]) -> Result<ArrayRef, ArrowError> {
    let categories = arrays.iter().map(|array| categories_in(field, array));
    let categories = categories.reduce(|earlier, later| agreed_categories(&earlier, &later)).unwrap_or_default();
    let has_inner_categories = field.data_type().is_nested() && categories.iter().any(Option::is_some);
    if !has_inner_categories {
        return concatenated(&Vec::from_iter(arrays.iter().map(|array| &***array as &dyn Array)));
    }

    // Arrow's `concat` would put inner categories into another order.
    let rows = arrays.iter().map(|array| rows_of(std::slice::from_ref(*array))).collect::<Result<Vec<_>, _>>()?;
    let cells = rows.iter().flatten().map(|row| row.data());
    let plain = columns_of(&[field.data_type()], cells)?.remove(0);
    let (_, array) = restored(field, &categories, plain);
    Ok(array)
}
