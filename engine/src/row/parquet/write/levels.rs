//! Takes a column apart into its leaves, each with the levels that say where its values belong.
//!
//! A leaf has an entry for each value, and for each missing value or empty list above it. The entry's *definition
//! level* counts the optional fields and lists on its path that are present. Its *repetition level* is the depth of the
//! list that it continues, or 0 if it begins a row.
//!
//! Source: "Nested Encoding" in the README of the Parquet format.

use std::iter::repeat_n;

use arrow_array::cast::AsArray as _;
use arrow_array::{Array, ArrayRef, BooleanArray, GenericListArray, ListArray, OffsetSizeTrait};
use arrow_schema::{DataType, Field};
use arrow_select::filter::filter;
use parquet::errors::{ParquetError, Result};

/// Stands for the definition level of an entry that has been present so far.
const PRESENT: u8 = u8::MAX;

/// Some rows of a leaf.
pub(super) struct Leaf {
    /// The values, none of which is null.
    pub(super) values: ArrayRef,
    pub(super) levels: Levels,
}

#[derive(Clone)]
pub(super) struct Levels {
    len: usize,
    /// Empty if all entries are present.
    definitions: Vec<u8>,
    /// Empty outside of lists.
    repetitions: Vec<u8>,
    /// The levels that an entry has if it is present, and if it continues the innermost list.
    max_definition: u8,
    max_repetition: u8,
}

/// The leaves of a column, in the order of a file.
pub(super) fn leaves_of(field: &Field, array: &ArrayRef) -> Result<Vec<Leaf>> {
    let len = array.len();
    let levels = Levels { len, definitions: Vec::new(), repetitions: Vec::new(), max_definition: 0, max_repetition: 0 };
    let mut leaves = Vec::new();
    descend(field, array.clone(), levels, &mut leaves)?;
    Ok(leaves)
}

/// `array` has a cell for each entry that is present.
fn descend(field: &Field, mut array: ArrayRef, mut levels: Levels, leaves: &mut Vec<Leaf>) -> Result<()> {
    if let Some(nulls) = array.logical_nulls()
        && nulls.null_count() > 0
    {
        if !field.is_nullable() {
            let name = field.name();
            return Err(ParquetError::General(format!("column {name} has a missing value, but is not nullable")));
        }
        levels.end_missing(nulls.iter());
        array = if nulls.null_count() == array.len() {
            // An empty result of `filter` would lack the categories.
            array.slice(0, 0)
        } else {
            filter(&array, &BooleanArray::new(nulls.into_inner(), None))?
        };
    }
    levels.max_definition += u8::from(field.is_nullable());

    match array.data_type() {
        DataType::Struct(children) => {
            for (child, cells) in children.iter().zip(array.as_struct().columns()) {
                descend(child, cells.clone(), levels.clone(), leaves)?;
            }
            Ok(())
        }
        DataType::List(item) => descend_lists(item, array.as_list::<i32>(), &levels, leaves),
        DataType::LargeList(item) => descend_lists(item, array.as_list::<i64>(), &levels, leaves),
        DataType::Map(entry, _) => descend_lists(entry, &ListArray::from(array.as_map().clone()), &levels, leaves),
        DataType::FixedSizeList(item, len) => {
            let len = *len as usize;
            let items = array.as_fixed_size_list().values().slice(0, len * array.len());
            let levels = levels.of_items(repeat_n(len, array.len()), items.len());
            descend(item, items, levels, leaves)
        }
        _ => {
            leaves.push(Leaf { values: array, levels });
            Ok(())
        }
    }
}

fn descend_lists<O: OffsetSizeTrait>(
    item: &Field,
    lists: &GenericListArray<O>,
    levels: &Levels,
    leaves: &mut Vec<Leaf>,
) -> Result<()> {
    let offsets = lists.offsets();
    let start = offsets[0].as_usize();
    let end = offsets[lists.len()].as_usize();
    let items = lists.values().slice(start, end - start);
    let levels = levels.of_items(offsets.lengths(), items.len());
    descend(item, items, levels, leaves)
}

impl Levels {
    /// The number of entries.
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn repetitions(&self) -> &[u8] {
        &self.repetitions
    }

    pub(super) fn append_definitions(&self, out: &mut Vec<u8>) {
        if self.definitions.is_empty() {
            out.extend(repeat_n(self.max_definition, self.len));
        } else {
            out.extend(self.definitions.iter().map(|level| self.max_definition.min(*level)));
        }
    }

    /// Gives its final level to each present entry whose cell is missing.
    fn end_missing(&mut self, validity: impl Iterator<Item = bool>) {
        self.definitions.resize(self.len, PRESENT);
        let present = self.definitions.iter_mut().filter(|level| **level == PRESENT);
        for (level, is_valid) in present.zip(validity) {
            *level = if is_valid { PRESENT } else { self.max_definition };
        }
    }

    /// The levels of the items, if each present entry is a list with one of these lengths.
    fn of_items(&self, mut lengths: impl Iterator<Item = usize>, item_count: usize) -> Self {
        let max_repetition = self.max_repetition + 1;
        let mut repetitions = vec![max_repetition; self.len + item_count];
        let mut definitions = Vec::new();
        let mut len = 0;

        for entry in 0..self.len {
            repetitions[len] = self.repetitions.get(entry).copied().unwrap_or(0);
            let definition = self.definitions.get(entry).copied().unwrap_or(PRESENT);
            let items = if definition == PRESENT { lengths.next().unwrap_or(0) } else { 0 };
            if items == 0 {
                definitions.resize(repetitions.len(), PRESENT);
                definitions[len] = definition.min(self.max_definition);
            }
            len += items.max(1);
        }

        repetitions.truncate(len);
        definitions.truncate(len);
        Self { len, definitions, repetitions, max_definition: self.max_definition + 1, max_repetition }
    }
}
