//! Corrects the types that the `parquet` crate assigns to some columns, so that their values match what pyarrow reads.

use arrow_ipc::convert::try_schema_from_ipc_buffer;
use arrow_schema::{DataType, Metadata, Schema, TimeUnit};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use parquet::arrow::ARROW_SCHEMA_META_KEY;
use parquet::arrow::arrow_reader::{ArrowReaderMetadata, ArrowReaderOptions};
use parquet::basic::Type as Physical;
use parquet::errors::ParquetError;
use parquet::file::metadata::ParquetMetaData;

use crate::row::parquet::leaves::with_leaves;
use crate::row::parquet::{annotations, opaque};

/// The original types of the leaf columns, from the Arrow schema that the writer stored in the file.
fn written_leaves(metadata: &ArrowReaderMetadata) -> Option<Vec<DataType>> {
    let entries = metadata.metadata().file_metadata().key_value_metadata()?;
    let stored = entries.iter().find(|entry| entry.key == ARROW_SCHEMA_META_KEY)?;
    let bytes = STANDARD.decode(stored.value.as_ref()?).ok()?;
    let schema = try_schema_from_ipc_buffer(&bytes).ok()?;
    let mut leaves = Vec::new();
    with_leaves(schema.fields(), &mut |leaf| {
        leaves.push(leaf.data_type().clone());
        leaf.clone()
    });
    if leaves.len() == metadata.parquet_schema().num_columns() { Some(leaves) } else { None }
}

/// The schema for reading a file, and the metadata that the file has for the whole table.
pub(super) fn corrected(footer: ParquetMetaData) -> Result<(Metadata, ArrowReaderMetadata), ParquetError> {
    let stored_schema = footer.file_metadata().schema_descr_ptr();
    let footer = annotations::with_plain_intervals(footer)?;
    let metadata = ArrowReaderMetadata::try_new(footer.into(), Default::default())?;
    opaque::refuse_objects(metadata.schema())?;
    let entries = metadata.schema().metadata.clone();

    let mut stored = stored_schema.columns().iter();
    let mut written = written_leaves(&metadata).into_iter().flatten();
    // Arrow's comparison of fields ignores whether a dictionary is ordered.
    let mut has_lost_order = false;
    let fields = with_leaves(metadata.schema().fields(), &mut |leaf| {
        let Some(column) = stored.next() else { return leaf.clone() };
        let written_type = written.next();
        // Many versions of pyarrow mark each time of day as UTC. Their Arrow schema says that it has no zone.
        let leaf = if written_type.is_none() { annotations::with_utc_mark(leaf, column) } else { leaf.clone() };
        let data_type = match (leaf.data_type(), column.physical_type(), written_type) {
            // Spark and Hive write timestamps as `INT96`. Read them as microseconds, because nanoseconds silently wrap
            // around before 1677 and after 2262.
            (DataType::Timestamp(_, zone), Physical::INT96, _) => {
                DataType::Timestamp(TimeUnit::Microsecond, zone.clone())
            }
            // Parquet has no unit of seconds, so writers convert such timestamps. The `parquet` crate drops the time
            // zone when the stored unit differs from the original one, so restore it.
            (DataType::Timestamp(unit, Some(_)), _, Some(DataType::Timestamp(_, zone @ Some(_)))) => {
                DataType::Timestamp(*unit, zone)
            }
            (DataType::Date64, Physical::INT32, _) => DataType::Date32,
            (other, ..) => other.clone(),
        };
        let mut field = annotations::annotated(leaf.with_data_type(data_type), column.converted_type());

        // Only dictionaries of text and bytes are read as they were written. Others get the order of their rows.
        if field.dict_is_ordered() == Some(true) && column.physical_type() != Physical::BYTE_ARRAY {
            has_lost_order = true;
            field = field.with_dict_is_ordered(false);
        }
        field
    });

    if !has_lost_order && fields == *metadata.schema().fields() {
        return Ok((entries, metadata));
    }

    let options = ArrowReaderOptions::new().with_schema(Schema::new(fields).into());
    let metadata = ArrowReaderMetadata::try_new(metadata.metadata().clone(), options)?;
    Ok((entries, metadata))
}
