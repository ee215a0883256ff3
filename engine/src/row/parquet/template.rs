//! A *template* is an empty batch. It has the schema of other batches, and the categories of their ordered dictionaries
//! at any depth, which are part of a type although a schema lacks them.

use arrow_array::cast::AsArray as _;
use arrow_array::{Array, ArrayRef, new_empty_array};
use arrow_schema::{ArrowError, DataType, Field, FieldRef};

use super::Batch;
use super::batch::{assembled, guarded};
use super::dictionary::categories;
use super::layout::conformed_with;
use super::leaves::with_leaves;

/// For each dictionary in a column, in the order of its leaves: the categories, if it is ordered.
pub(super) type Categories = Vec<Option<ArrayRef>>;

/// Calls `visit` with each dictionary in a column.
pub(super) fn visit_dictionaries(field: &Field, array: &dyn Array, visit: &mut dyn FnMut(&Field, &dyn Array)) {
    match field.data_type() {
        DataType::Dictionary(..) => visit(field, array),
        DataType::List(item) => visit_dictionaries(item, array.as_list::<i32>().values(), visit),
        DataType::LargeList(item) => visit_dictionaries(item, array.as_list::<i64>().values(), visit),
        DataType::FixedSizeList(item, _) => visit_dictionaries(item, array.as_fixed_size_list().values(), visit),
        DataType::Map(entry, _) => visit_dictionaries(entry, array.as_map().entries(), visit),
        DataType::Struct(fields) => {
            for (field, column) in fields.iter().zip(array.as_struct().columns()) {
                visit_dictionaries(field, column, visit);
            }
        }
        _ => {}
    }
}

pub(super) fn categories_in(field: &Field, array: &dyn Array) -> Categories {
    let mut found = Categories::new();
    visit_dictionaries(field, array, &mut |field, array| found.push(categories(field, array).cloned()));
    found
}

/// The categories of two columns together. A dictionary stays ordered if both have the same categories, or one has none.
pub(super) fn agreed_categories(first: &Categories, second: &Categories) -> Categories {
    let agreed = |pair: (&Option<ArrayRef>, &Option<ArrayRef>)| match pair {
        (Some(first), Some(second)) if first.is_empty() => Some(second.clone()),
        (Some(first), Some(second)) if second.is_empty() || first == second => Some(first.clone()),
        _ => None,
    };
    first.iter().zip(second).map(agreed).collect()
}

/// Builds an empty column with these categories.
pub(super) fn empty_column(field: &FieldRef, categories: &Categories) -> Result<ArrayRef, ArrowError> {
    if categories.iter().all(Option::is_none) {
        return Ok(new_empty_array(field.data_type()));
    }

    let plain = with_leaves(std::slice::from_ref(field), &mut |leaf| match leaf.data_type() {
        DataType::Dictionary(_, values) => leaf.clone().with_data_type(DataType::clone(values)),
        _ => leaf.clone(),
    });
    conformed_with(&new_empty_array(plain[0].data_type()), field.data_type(), &mut categories.iter())
}

/// Gives decoded cells the type of `field`. `arrow-row` decodes dictionaries as plain arrays, so they are encoded again.
/// A column stays plain if the values from several inputs overflow its index type.
pub(super) fn restored(field: &Field, categories: &Categories, plain: ArrayRef) -> (Field, ArrayRef) {
    let array = conformed_with(&plain, field.data_type(), &mut categories.iter()).unwrap_or(plain);
    if array.data_type() == field.data_type() {
        return (field.clone(), array);
    }
    (field.clone().with_data_type(array.data_type().clone()), array)
}

impl Batch {
    /// An empty batch with the same columns and categories.
    ///
    /// # Errors
    /// Fails if the categories have a type that cannot be compared.
    pub fn template(&self) -> Result<Self, String> {
        let columns = self.fields_and_arrays();
        let empty_columns = columns.map(|(field, array)| empty_column(field, &categories_in(field, array)));
        guarded(|| {
            let arrays = empty_columns.collect::<Result<_, _>>()?;
            assembled(self.arrow.schema(), arrays, 0).map(Self::new)
        })
    }

    /// Whether both batches have the same schema and the same categories.
    pub(super) fn has_template_of(&self, other: &Self) -> bool {
        let categories = |(field, array): (&FieldRef, &ArrayRef)| categories_in(field, array);
        self.arrow.schema_ref() == other.arrow.schema_ref()
            && self.fields_and_arrays().map(categories).eq(other.fields_and_arrays().map(categories))
    }
}
