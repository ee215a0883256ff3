//! Refuses `INT96` timestamps that have nanoseconds, as Hive and Impala may write them. `types` reads such columns as
//! microseconds, and the `parquet` crate would drop the other digits in silence.

use std::io;
use std::sync::Arc;

use parquet::basic::Type as Physical;
use parquet::column::reader::ColumnReaderImpl;
use parquet::data_type::{Int96, Int96Type};
use parquet::errors::ParquetError;
use parquet::file::metadata::{ColumnChunkMetaData, FileMetaData};
use parquet::file::serialized_reader::SerializedPageReader;

use super::bytes::Windows;

/// Rows that are decoded at a time.
const ROWS: usize = 4096;

/// Checks the chunks of a row group of `rows` rows.
pub(super) fn refuse_nanoseconds(
    file: &Windows,
    footer: &FileMetaData,
    chunks: &[&ColumnChunkMetaData],
    rows: usize,
) -> Result<(), ParquetError> {
    for chunk in chunks {
        if chunk.column_type() != Physical::INT96 || is_from_spark(footer) {
            continue;
        }
        if has_nanoseconds(file, chunk, rows)? {
            let message = format!(
                "column {} has INT96 timestamps with nanoseconds, which would be cut; leave it out, or read the file \
                 with read_dataset",
                chunk.column_path().string()
            );
            return Err(file.fail(io::Error::new(io::ErrorKind::InvalidInput, message)));
        }
    }
    Ok(())
}

/// Spark has no nanoseconds, so its columns need not be decoded twice.
fn is_from_spark(footer: &FileMetaData) -> bool {
    let mut entries = footer.key_value_metadata().into_iter().flatten();
    entries.any(|entry| entry.key.starts_with("org.apache.spark."))
}

fn has_nanoseconds(file: &Windows, chunk: &ColumnChunkMetaData, rows: usize) -> Result<bool, ParquetError> {
    let page_locations = None;
    let pages = SerializedPageReader::new(Arc::new(file.clone()), chunk, rows, page_locations)?;
    let mut reader = ColumnReaderImpl::<Int96Type>::new(chunk.column_descr_ptr(), Box::new(pages));

    // Both counts may wrap, but they do so alike.
    let is_precise = |time: &Int96| time.to_nanos() != time.to_micros().wrapping_mul(1000);
    loop {
        let mut times = Vec::new();
        let (read, ..) = reader.read_records(ROWS, Some(&mut Vec::new()), Some(&mut Vec::new()), &mut times)?;
        if read == 0 {
            return Ok(false);
        }
        if times.iter().any(is_precise) {
            return Ok(true);
        }
    }
}
