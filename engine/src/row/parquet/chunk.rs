//! Writes a dictionary column of text or bytes as a Parquet column chunk, and preserves the order of its dictionary.
//!
//! The `parquet` crate orders a dictionary by first occurrence, and drops unused values. That would change the
//! categories of a pandas column, because readers rebuild them from the dictionary.

use std::collections::BTreeMap;
use std::io::Write;

use arrow_array::Array;
use arrow_array::cast::AsArray as _;
use arrow_schema::{DataType, Field};
use bytes::Bytes;
use parquet::basic::{Compression as Codec, Encoding};
use parquet::column::page::{CompressedPage, Page, PageWriter as _};
use parquet::column::writer::ColumnCloseResult;
use parquet::errors::{ParquetError, Result};
use parquet::file::metadata::{ColumnChunkMetaData, OffsetIndexBuilder};
use parquet::file::statistics::Statistics;
use parquet::file::writer::{SerializedPageWriter, SerializedRowGroupWriter, TrackedWrite};
use parquet::schema::types::ColumnDescPtr;

use super::values;
use crate::row::Value;

/// Rows per data page, the same as in the `parquet` crate.
const PAGE_ROWS: usize = 20_000;
/// Values per run: 63 groups of 8, so that the header of a bit-packed run fits one byte.
const RUN: usize = 504;
/// Maximum bytes of a value in the statistics.
const MAX_BOUND: usize = 64;

/// The values of a column in one row group.
#[derive(Default)]
pub(super) struct DictionaryChunk {
    numbers: BTreeMap<Vec<u8>, u32>,
    /// The encoded dictionary page.
    page: Vec<u8>,
    /// The dictionary index of each row; `None` for null.
    rows: Vec<Option<u32>>,
}

impl DictionaryChunk {
    /// Whether this writer supports a column of this type.
    pub(super) fn takes(data_type: &DataType) -> bool {
        use DataType::*;
        let Dictionary(_, values) = data_type else { return false };
        matches!(**values, Utf8 | LargeUtf8 | Utf8View | Binary | LargeBinary | BinaryView)
    }

    pub(super) fn size(&self) -> usize {
        // Each distinct value is held twice: in the page, and in `numbers`.
        2 * self.page.len() + self.rows.len()
    }

    /// Adds rows. `limit` is the number of values that the column's index type can address. If the array's dictionary
    /// has more values than that, its unused values are dropped.
    pub(super) fn add(&mut self, field: &Field, array: &dyn Array, limit: usize) -> Result<()> {
        let dictionary = array.as_any_dictionary();
        let nulls = array.logical_nulls();
        let cells = values::cells(field, dictionary.values()).map_err(|e| ParquetError::General(e.into()))?;
        let keys = if cells.is_empty() { vec![0; array.len()] } else { dictionary.normalized_keys() };
        let is_valid = |row: usize| nulls.as_ref().is_none_or(|nulls| nulls.is_valid(row));
        let key_if_valid = |(row, key): (usize, &usize)| if is_valid(row) { Some(*key) } else { None };
        let row_keys = || keys.iter().enumerate().map(key_if_valid);

        let keeps_unused = cells.len() <= limit;
        let mut is_kept = vec![keeps_unused; cells.len()];
        for key in row_keys().flatten() {
            is_kept[key] = true;
        }

        let mut numbers = Vec::with_capacity(cells.len());
        for (cell, is_kept) in cells.iter().zip(is_kept) {
            let number = match cell {
                Value::Text(bytes) | Value::Bytes(bytes) if is_kept => Some(self.intern(bytes)),
                _ => None,
            };
            numbers.push(number);
        }
        if !field.is_nullable() && array.logical_null_count() > 0 {
            return Err(ParquetError::General(format!(
                "column {} has a missing value, but is not nullable",
                field.name()
            )));
        }

        self.rows.extend(row_keys().map(|key| key.and_then(|key| numbers[key])));
        Ok(())
    }

    /// The dictionary index of a value, which is added if it is new.
    fn intern(&mut self, value: &[u8]) -> u32 {
        if let Some(number) = self.numbers.get(value) {
            return *number;
        }

        let number = self.numbers.len() as u32;
        self.page.extend_from_slice(&(value.len() as u32).to_le_bytes());
        self.page.extend_from_slice(value);
        self.numbers.insert(value.into(), number);
        number
    }

    /// The chunk's statistics, and the total size of all rows' values in bytes.
    fn summary(&self) -> (Statistics, i64) {
        let mut counts = vec![0; self.numbers.len()];
        for number in self.rows.iter().flatten() {
            counts[*number as usize] += 1;
        }

        let is_used = |number: &u32| counts[*number as usize] > 0;
        let used = || self.numbers.iter().filter(|(_, number)| is_used(number)).map(|(value, _)| value);
        let (min, max) = match (used().next(), used().next_back()) {
            (Some(min), Some(max)) if min.len().max(max.len()) <= MAX_BOUND => {
                (Some(min.clone().into()), Some(max.clone().into()))
            }
            _ => (None, None),
        };
        let missing = (self.rows.len() - counts.iter().sum::<usize>()) as u64;
        let bytes: usize = self.numbers.iter().map(|(value, n)| value.len() * counts[*n as usize]).sum();

        let distinct = None;
        let is_min_max_deprecated = false;
        let statistics = Statistics::byte_array(min, max, distinct, Some(missing), is_min_max_deprecated);
        (statistics, bytes as i64)
    }

    fn data_of(&self, rows: &[Option<u32>], is_optional: bool) -> Vec<u8> {
        let mut data = Vec::new();
        if is_optional {
            let levels: Vec<_> = rows.iter().map(|n| u32::from(n.is_some())).collect();
            let level_width = 1;
            write_runs(&levels, level_width, &mut data);

            let length_prefix = (data.len() as u32).to_le_bytes();
            data.splice(..0, length_prefix);
        }

        // An index takes at least one bit.
        let distinct = self.numbers.len().max(2);
        let width = distinct.next_power_of_two().ilog2();
        data.push(width as u8);
        let indices: Vec<_> = rows.iter().flatten().copied().collect();
        write_runs(&indices, width, &mut data);
        data
    }

    pub(super) fn close(
        self,
        column: ColumnDescPtr,
        codec: Codec,
        group: &mut SerializedRowGroupWriter<'_, impl Write + Send>,
    ) -> Result<()> {
        let mut bytes = TrackedWrite::new(Vec::new());
        let mut index = OffsetIndexBuilder::new();
        let mut pages = SerializedPageWriter::new(&mut bytes);

        let buf = compressed(&self.page, codec)?;
        let num_values = self.numbers.len() as u32;
        let page = Page::DictionaryPage { buf, num_values, encoding: Encoding::PLAIN, is_sorted: false };
        let dictionary_page = pages.write_page(CompressedPage::new(page, self.page.len()))?;
        let mut plain_size = dictionary_page.uncompressed_size;

        for rows in self.rows.chunks(PAGE_ROWS) {
            let is_optional = column.max_def_level() > 0;
            let data = self.data_of(rows, is_optional);
            let page = Page::DataPage {
                buf: compressed(&data, codec)?,
                num_values: rows.len() as u32,
                encoding: Encoding::RLE_DICTIONARY,
                def_level_encoding: Encoding::RLE,
                rep_level_encoding: Encoding::RLE,
                statistics: None,
            };

            let written = pages.write_page(CompressedPage::new(page, data.len()))?;
            plain_size += written.uncompressed_size;
            index.append_row_count(rows.len() as i64);
            index.append_offset_and_size(written.offset as i64, written.compressed_size as i32);
        }

        let bytes = Bytes::from(bytes.into_inner()?);
        let (statistics, value_bytes) = self.summary();
        let metadata = ColumnChunkMetaData::builder(column)
            .set_compression(codec)
            .set_encodings(vec![Encoding::PLAIN, Encoding::RLE, Encoding::RLE_DICTIONARY])
            .set_num_values(self.rows.len() as i64)
            .set_total_compressed_size(bytes.len() as i64)
            .set_total_uncompressed_size(plain_size as i64)
            .set_dictionary_page_offset(Some(0))
            .set_data_page_offset(dictionary_page.bytes_written as i64)
            .set_statistics(statistics)
            .set_unencoded_byte_array_data_bytes(Some(value_bytes))
            .build()?;
        let bytes_written = bytes.len() as u64;
        let rows_written = self.rows.len() as u64;
        let offset_index = Some(index.build());
        let close = ColumnCloseResult {
            bytes_written,
            rows_written,
            metadata,
            bloom_filter: None,
            column_index: None,
            offset_index,
        };
        group.append_column(&bytes, close)
    }
}

/// Appends numbers of `width` bits in Parquet's RLE/bit-packing hybrid encoding.
fn write_runs(numbers: &[u32], width: u32, out: &mut Vec<u8>) {
    for run in numbers.chunks(RUN) {
        if run.iter().all(|n| *n == run[0]) {
            // The header of an RLE run is twice its length, in LEB128.
            let head = 2 * run.len();
            if head < 0x80 {
                out.push(head as u8);
            } else {
                out.extend_from_slice(&[head as u8 | 0x80, (head >> 7) as u8]);
            }
            let value = run[0].to_le_bytes();
            let value_len = width.div_ceil(8) as usize;
            out.extend_from_slice(&value[..value_len]);
            continue;
        }

        // The header of a bit-packed run is twice its number of groups of 8, plus 1.
        let groups = run.len().div_ceil(8);
        out.push(2 * groups as u8 + 1);
        let mut pending = 0u64;
        let mut bits = 0;

        let padded = run.iter().chain(&[0; 7]).take(groups * 8);
        for n in padded {
            pending |= u64::from(*n) << bits;
            bits += width;
            while bits >= 8 {
                out.push(pending as u8);
                pending >>= 8;
                bits -= 8;
            }
        }
    }
}

fn compressed(page: &[u8], codec: Codec) -> Result<Bytes> {
    let bytes = match codec {
        Codec::SNAPPY => snap::raw::Encoder::new().compress_vec(page)?,
        Codec::ZSTD(level) => zstd::bulk::compress(page, level.compression_level())?,
        _ => {
            let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
            gzip.write_all(page)?;
            gzip.finish()?
        }
    };
    Ok(Bytes::from(bytes))
}
