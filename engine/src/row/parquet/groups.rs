//! Groups the rows of a batch by the values of some columns.

use arrow_array::cast::AsArray as _;
use arrow_array::{Array, ArrayRef};

use super::Batch;
use super::batch::{assembled, guarded};
use super::dictionary::{concatenated, numbered};

impl Batch {
    /// Whether both batches have the same columns, with the same dictionaries.
    pub fn is_like(&self, other: &Self) -> bool {
        let has_same_values = |(a, b): (&ArrayRef, &ArrayRef)| {
            a.as_any_dictionary_opt().is_none_or(|own| own.values() == b.as_any_dictionary().values())
        };
        self.0.schema_ref() == other.0.schema_ref()
            && self.0.columns().iter().zip(other.0.columns()).all(has_same_values)
    }

    /// Concatenates batches with the same schema. `None` if the result would overflow a column's type.
    pub fn concatenated(all: &[Self]) -> Option<Self> {
        let first = all.first()?;
        let column = |n| concatenated(&Vec::from_iter(all.iter().map(|batch| &**batch.0.column(n) as &dyn Array)));
        let whole = || {
            let arrays = (0..first.0.num_columns()).map(column).collect::<Result<_, _>>()?;
            assembled(first.0.schema(), arrays, all.iter().map(Self::len).sum())
        };
        guarded(whole).ok().map(Self::new)
    }

    /// Splits the batch into one batch per combination of values in the columns `names`, in order of first occurrence.
    /// `None` if there are more than `most` groups, or if one of the columns is missing or cannot be compared.
    pub fn groups(&self, names: &[String], most: usize) -> Option<Vec<Self>> {
        let (numbers, firsts) = numbered(self.select(names)?.0.columns()).ok().filter(|own| own.1.len() <= most)?;
        if numbers.is_sorted() {
            let ends = firsts.iter().skip(1).map(|row| *row as usize).chain([self.len()]);
            return Some(
                firsts
                    .iter()
                    .zip(ends)
                    .map(|(start, end)| self.slice(*start as usize, end - *start as usize))
                    .collect(),
            );
        }

        let mut groups = vec![Vec::new(); firsts.len()];
        for (row, number) in (0..).zip(numbers) {
            groups[number as usize].push(row);
        }

        let sorted = self.take(&groups.concat()).ok()?;
        let mut end = 0;
        let group = |rows: &Vec<u32>| {
            end += rows.len();
            sorted.slice(end - rows.len(), rows.len())
        };
        Some(groups.iter().map(group).collect())
    }
}
