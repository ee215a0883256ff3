//! Visits the fields of a schema that Parquet stores as columns of their own, in the order of a file.

use arrow_schema::{DataType, Field, FieldRef, Fields};

/// Applies `change` to each leaf of these fields.
pub(super) fn with_leaves(fields: &[FieldRef], change: &mut dyn FnMut(&Field) -> Field) -> Fields {
    let changed = |field: &FieldRef| {
        let mut inner = |item| {
            let changed = with_leaves(std::slice::from_ref(item), change);
            changed[0].clone()
        };
        let data_type = match field.data_type() {
            DataType::List(item) => DataType::List(inner(item)),
            DataType::LargeList(item) => DataType::LargeList(inner(item)),
            DataType::FixedSizeList(item, n) => DataType::FixedSizeList(inner(item), *n),
            DataType::Map(entry, is_sorted) => DataType::Map(inner(entry), *is_sorted),
            DataType::Struct(fields) => DataType::Struct(with_leaves(fields, change)),
            _ => return change(field),
        };
        Field::clone(field).with_data_type(data_type)
    };
    fields.iter().map(changed).collect()
}
