//! Corrects the types that the `parquet` crate assigns to some columns, so that their values match what pyarrow reads.

use arrow_ipc::convert::try_schema_from_ipc_buffer;
use arrow_schema::{DataType, Field, FieldRef, Fields, Schema, TimeUnit};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use parquet::arrow::ARROW_SCHEMA_META_KEY;
use parquet::arrow::arrow_reader::{ArrowReaderMetadata, ArrowReaderOptions};
use parquet::basic::Type as Physical;
use parquet::errors::ParquetError;

/// Applies `change` to each leaf type of these fields.
fn with_leaves(fields: &[FieldRef], change: &mut dyn FnMut(&DataType) -> DataType) -> Fields {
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
            leaf => change(leaf),
        };
        Field::clone(field).with_data_type(data_type)
    };
    fields.iter().map(changed).collect()
}

/// The original types of the leaf columns, from the Arrow schema that the writer stored in the file.
fn written_leaves(metadata: &ArrowReaderMetadata) -> Option<Vec<DataType>> {
    let entries = metadata.metadata().file_metadata().key_value_metadata()?;
    let stored = entries.iter().find(|entry| entry.key == ARROW_SCHEMA_META_KEY)?;
    let bytes = STANDARD.decode(stored.value.as_ref()?).ok()?;
    let schema = try_schema_from_ipc_buffer(&bytes).ok()?;
    let mut leaves = Vec::new();
    with_leaves(schema.fields(), &mut |leaf| {
        leaves.push(leaf.clone());
        DataType::Null
    });
    if leaves.len() == metadata.parquet_schema().num_columns() { Some(leaves) } else { None }
}

pub(super) fn corrected(metadata: ArrowReaderMetadata) -> Result<ArrowReaderMetadata, ParquetError> {
    let mut stored = metadata.parquet_schema().columns().iter().map(|leaf| leaf.physical_type());
    let mut written = written_leaves(&metadata).into_iter().flatten();
    let fields = with_leaves(metadata.schema().fields(), &mut |leaf| {
        let stored_type = stored.next();
        let written_type = written.next();
        match (leaf, stored_type, written_type) {
            // Spark and Hive write timestamps as `INT96`. Read them as microseconds, because nanoseconds silently wrap
            // around before 1677 and after 2262.
            (DataType::Timestamp(_, zone), Some(Physical::INT96), _) => {
                DataType::Timestamp(TimeUnit::Microsecond, zone.clone())
            }
            // Parquet has no unit of seconds, so writers convert such timestamps. The `parquet` crate drops the time
            // zone when the stored unit differs from the original one, so restore it.
            (DataType::Timestamp(unit, Some(_)), _, Some(DataType::Timestamp(_, zone @ Some(_)))) => {
                DataType::Timestamp(*unit, zone)
            }
            (DataType::Date64, Some(Physical::INT32), _) => DataType::Date32,
            _ => leaf.clone(),
        }
    });

    if fields == *metadata.schema().fields() {
        return Ok(metadata);
    }

    let options = ArrowReaderOptions::new().with_schema(Schema::new(fields).into());
    ArrowReaderMetadata::try_new(metadata.metadata().clone(), options)
}
