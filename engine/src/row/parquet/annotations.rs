//! Carries the logical types of Parquet that Arrow lacks from an input to an output: `INTERVAL`, `ENUM`, `BSON`, and
//! `TIME` in UTC.
//!
//! Such a column has the type that pyarrow gives it. An entry of the field's metadata names the logical type, and
//! the writer restores it.
//!
//! Source: `LogicalTypes.md` of the Parquet format.

use std::sync::Arc;

use arrow_schema::{DataType, Field, Schema};
use parquet::arrow::ArrowSchemaConverter;
use parquet::basic::{ConvertedType, LogicalType};
use parquet::errors::ParquetError;
use parquet::file::metadata::{FileMetaData, ParquetMetaData};
use parquet::schema::types::{ColumnDescriptor, SchemaDescriptor, Type, TypePtr};

use super::leaves::with_leaves;

const KEY: &str = "gristmill.parquet_type";
const INTERVAL: &str = "INTERVAL";
const ENUM: &str = "ENUM";
const BSON: &str = "BSON";
/// The writer of the `parquet` crate looks for this key in the metadata of a time of day.
const UTC_KEY: &str = "adjusted_to_utc";
/// Months, days and milliseconds take 32 bits each.
const INTERVAL_BYTES: i32 = 12;

pub(super) fn is_interval(field: &Field) -> bool {
    annotation_of(field) == Some(ConvertedType::INTERVAL)
}

/// The logical type that a field's metadata names, if the field can have it.
fn annotation_of(field: &Field) -> Option<ConvertedType> {
    let is_binary = matches!(field.data_type(), DataType::Binary | DataType::LargeBinary | DataType::BinaryView);
    match field.metadata().get(KEY)?.as_str() {
        INTERVAL if *field.data_type() == DataType::FixedSizeBinary(INTERVAL_BYTES) => Some(ConvertedType::INTERVAL),
        ENUM if is_binary => Some(ConvertedType::ENUM),
        BSON if is_binary => Some(ConvertedType::BSON),
        _ => None,
    }
}

/// Records the logical type of a column of an input in its field.
pub(super) fn annotated(field: Field, stored: ConvertedType) -> Field {
    let name = match stored {
        ConvertedType::INTERVAL => INTERVAL,
        ConvertedType::ENUM => ENUM,
        ConvertedType::BSON => BSON,
        _ => return field,
    };
    let metadata = field.metadata().clone().with(KEY, name);
    field.with_metadata(metadata)
}

/// Records in a field that its column of an input holds times of day in UTC, if it does.
pub(super) fn with_utc_mark(field: &Field, stored: &ColumnDescriptor) -> Field {
    let is_utc = matches!(stored.logical_type_ref(), Some(LogicalType::Time(time)) if time.is_adjusted_to_u_t_c);
    if !is_utc {
        return field.clone();
    }
    field.clone().with_metadata(field.metadata().clone().with(UTC_KEY, ""))
}

/// A footer whose intervals are plain bytes. The `parquet` crate would decode them without their months.
pub(super) fn with_plain_intervals(footer: ParquetMetaData) -> Result<ParquetMetaData, ParquetError> {
    let file = footer.file_metadata();
    let leaves = file.schema_descr().columns();
    if !leaves.iter().any(|leaf| leaf.converted_type() == ConvertedType::INTERVAL) {
        return Ok(footer);
    }

    let mut changes = leaves.iter().map(|leaf| match leaf.converted_type() {
        ConvertedType::INTERVAL => Some(ConvertedType::NONE),
        _ => None,
    });
    let root = retyped(&file.schema_descr().root_schema_ptr(), &mut changes)?;
    let schema = Arc::new(SchemaDescriptor::new(root));

    let created_by = file.created_by().map(String::from);
    let entries = file.key_value_metadata().cloned();
    let orders = file.column_orders().cloned();
    let file = FileMetaData::new(file.version(), file.num_rows(), created_by, entries, schema, orders);
    Ok(ParquetMetaData::new(file, footer.row_groups().into()))
}

/// The Parquet schema of an output; `None` if no field is annotated.
pub(super) fn parquet_schema(schema: &Schema) -> Result<Option<SchemaDescriptor>, ParquetError> {
    let mut changes = Vec::new();
    with_leaves(schema.fields(), &mut |leaf| {
        changes.push(annotation_of(leaf));
        leaf.clone()
    });
    if changes.iter().all(Option::is_none) {
        return Ok(None);
    }

    let plain = ArrowSchemaConverter::new().convert(schema)?;
    if plain.num_columns() != changes.len() {
        return Err(ParquetError::General("a column of intervals or enums is beside one of a rare layout".into()));
    }
    let root = retyped(&plain.root_schema_ptr(), &mut changes.into_iter())?;
    Ok(Some(SchemaDescriptor::new(root)))
}

/// Rebuilds a node of a schema. `changes` yields, for each leaf in turn, its new logical type if it gets one.
fn retyped(node: &TypePtr, changes: &mut dyn Iterator<Item = Option<ConvertedType>>) -> Result<TypePtr, ParquetError> {
    let info = node.get_basic_info();
    let id = info.has_id().then(|| info.id());
    let rebuilt = match &**node {
        Type::PrimitiveType { physical_type, type_length, .. } => {
            let Some(converted) = changes.next().flatten() else { return Ok(node.clone()) };
            let logical = match converted {
                ConvertedType::ENUM => Some(LogicalType::Enum),
                ConvertedType::BSON => Some(LogicalType::Bson),
                _ => None,
            };
            Type::primitive_type_builder(info.name(), *physical_type)
                .with_repetition(info.repetition())
                .with_length(*type_length)
                .with_converted_type(converted)
                .with_logical_type(logical)
                .with_id(id)
                .build()?
        }
        Type::GroupType { fields, .. } => {
            let mut children = Vec::new();
            for field in fields {
                children.push(retyped(field, changes)?);
            }

            let mut group = Type::group_type_builder(info.name())
                .with_converted_type(info.converted_type())
                .with_logical_type(info.logical_type_ref().cloned())
                .with_id(id)
                .with_fields(children);
            if info.has_repetition() {
                group = group.with_repetition(info.repetition());
            }
            group.build()?
        }
    };
    Ok(Arc::new(rebuilt))
}
