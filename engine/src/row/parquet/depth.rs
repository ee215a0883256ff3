//! Bounds the nesting of Arrow's columns. The `arrow-ipc` crate reads no schema whose encoding has more than 64 levels,
//! and that encoding needs up to four of them besides those of a column.

use arrow_schema::{DataType, FieldRef};

/// Maximum levels of a column. One that is neither a list nor a struct has one level.
const MAX_LEVELS: usize = 60;

/// Fails if a column has too many levels.
pub(super) fn check(fields: &[FieldRef]) -> Result<(), String> {
    let Some(field) = fields.iter().find(|field| levels(field.data_type()) > MAX_LEVELS) else { return Ok(()) };
    Err(format!("column {} has more than {MAX_LEVELS} levels; turn its inner values into text", field.name()))
}

fn levels(data_type: &DataType) -> usize {
    match data_type {
        DataType::List(item)
        | DataType::LargeList(item)
        | DataType::FixedSizeList(item, _)
        | DataType::Map(item, _) => 1 + levels(item.data_type()),
        DataType::Struct(fields) => 1 + fields.iter().map(|field| levels(field.data_type())).max().unwrap_or(0),
        DataType::Dictionary(_, values) => levels(values),
        _ => 1,
    }
}
