//! Compares the files of [`Writer`] with those of the `parquet` crate's own writer, through that crate's reader.

use std::sync::Arc;

use arrow_array::builder::{Int32Builder, ListBuilder};
use arrow_array::{Array as _, ArrayRef, BooleanArray, FixedSizeListArray, ListArray, RecordBatch, StructArray};
use arrow_array::{BinaryArray, Float32Array, Float64Array, Int8Array, Int64Array, StringArray, StringViewArray};
use arrow_array::{TimestampMicrosecondArray, UInt32Array, UInt64Array};
use arrow_buffer::{NullBuffer, OffsetBuffer};
use arrow_schema::Field;
use arrow_select::concat::concat_batches;
use bytes::Bytes;
use parquet::arrow::ArrowWriter;
use parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder;
use parquet::basic::Encoding;
use parquet::file::metadata::ParquetMetaData;
use proptest::prelude::*;

use super::Writer;
use crate::row::parquet::{Batch, Layout};

/// Decides the cells of all columns.
#[derive(Clone, Copy, Debug)]
struct Shape {
    seed: u64,
    /// The number of different values, and how many neighbours are equal.
    distinct: u64,
    run: u64,
    /// One in this many cells is missing.
    null_period: u64,
}

impl Shape {
    fn cells(self, len: usize, salt: u64) -> impl Iterator<Item = Option<u64>> {
        let hash = move |n: u64| crate::mem::hash::stable_hash(&(n ^ self.seed ^ salt << 32).to_le_bytes());
        (0..len as u64).map(move |row| {
            let draw = hash(row / self.run);
            (hash(draw) % self.null_period != 0).then(|| hash(draw % self.distinct))
        })
    }

    fn nulls(self, len: usize, salt: u64) -> Option<NullBuffer> {
        Some(self.cells(len, salt).map(|cell| cell.is_some()).collect())
    }

    /// Lists of up to three items. A missing list has items too, which must not be written.
    fn lists(self, len: usize, salt: u64, items: impl Fn(usize) -> ArrayRef) -> ArrayRef {
        let lengths = self.cells(len, salt).map(|cell| cell.unwrap_or(2) as usize % 4);
        let offsets = OffsetBuffer::<i32>::from_lengths(lengths);
        let items = items(offsets[len] as usize);
        let item = Field::new("element", items.data_type().clone(), true);
        Arc::new(ListArray::new(item.into(), offsets, items, self.nulls(len, salt)))
    }

    fn structs(self, len: usize) -> ArrayRef {
        let arrays = vec![self.texts(len), self.lists(len, 3, |len| self.integers(len))];
        let field = |(name, array): (&str, &ArrayRef)| Field::new(name, array.data_type().clone(), true);
        let fields: Vec<_> = ["text", "numbers"].into_iter().zip(&arrays).map(field).collect();
        Arc::new(StructArray::new(fields.into(), arrays, self.nulls(len, 4)))
    }

    fn integers(self, len: usize) -> ArrayRef {
        Arc::new(Int64Array::from_iter(self.cells(len, 1).map(|cell| Some(cell? as i64))))
    }

    fn texts(self, len: usize) -> ArrayRef {
        Arc::new(StringArray::from_iter(self.cells(len, 2).map(|cell| Some(text_of(cell?)))))
    }

    fn batch(self, len: usize) -> RecordBatch {
        let cells = || self.cells(len, 0);
        let item = Field::new("element", arrow_schema::DataType::Int64, true);
        let columns: [ArrayRef; _] = [
            Arc::new(BooleanArray::from_iter(cells().map(|cell| Some(cell? % 2 == 0)))),
            Arc::new(Int8Array::from_iter(cells().map(|cell| Some(cell? as i8)))),
            Arc::new(UInt32Array::from_iter(cells().map(|cell| Some(cell? as u32)))),
            Arc::new(UInt64Array::from_iter(cells())),
            Arc::new(Float32Array::from_iter(cells().map(|cell| Some(cell? as i16 as f32 / 3.0 + 0.1)))),
            Arc::new(Float64Array::from_iter(cells().map(|cell| Some(cell? as i64 as f64)))),
            Arc::new(TimestampMicrosecondArray::from_iter(cells().map(|cell| Some(cell? as i32 as i64)))),
            Arc::new(BinaryArray::from_iter(cells().map(|cell| Some(cell?.to_le_bytes())))),
            Arc::new(StringViewArray::from_iter(cells().map(|cell| Some(text_of(cell?))))),
            Arc::new(FixedSizeListArray::new(item.into(), 2, self.integers(2 * len), self.nulls(len, 5))),
            self.lists(len, 6, |len| self.lists(len, 7, |len| self.texts(len))),
            self.lists(len, 8, |len| self.structs(len)),
            self.structs(len),
        ];
        let named = columns.into_iter().enumerate().map(|(n, array)| (format!("c{n}"), array, true));
        RecordBatch::try_from_iter_with_nullable(named).unwrap()
    }
}

/// A text of 0 to 60 bytes.
fn text_of(cell: u64) -> String {
    format!("é{cell:x}").repeat(3).chars().take(cell as usize % 40).collect()
}

fn write(whole: &RecordBatch, batch_rows: usize) -> Vec<u8> {
    let whole = Batch::new(whole.clone());
    let mut writer = Writer::new(Layout::of(&whole.columns()).unwrap(), None, Vec::new()).unwrap();
    for start in (0..whole.len()).step_by(batch_rows) {
        let fitted = writer.layout().fit(&whole.slice(start, batch_rows)).unwrap();
        writer.write(&fitted).unwrap();
    }
    writer.finish().unwrap()
}

fn read(file: Vec<u8>) -> (RecordBatch, Arc<ParquetMetaData>) {
    let builder = ParquetRecordBatchReaderBuilder::try_new(Bytes::from(file)).unwrap();
    let metadata = builder.metadata().clone();
    let schema = builder.schema().clone();
    let batches: Vec<_> = builder.build().unwrap().map(Result::unwrap).collect();
    (concat_batches(&schema, &batches).unwrap(), metadata)
}

/// The null count and the bounds of each leaf, and the bytes of its texts.
fn summaries(metadata: &ParquetMetaData) -> Vec<String> {
    let summary = |chunk: &parquet::file::metadata::ColumnChunkMetaData| {
        let statistics = chunk.statistics().unwrap();
        let bounds = (statistics.min_bytes_opt(), statistics.max_bytes_opt());
        let text_bytes = chunk.unencoded_byte_array_data_bytes().unwrap_or(0);
        format!(
            "{} {} {:?} {bounds:?} {text_bytes}",
            chunk.column_path(),
            chunk.num_values(),
            statistics.null_count_opt()
        )
    };
    metadata.row_group(0).columns().iter().map(summary).collect()
}

fn check(batch: &RecordBatch, batch_rows: usize) {
    let (found, metadata) = read(write(batch, batch_rows));
    let mut oracle = ArrowWriter::try_new(Vec::new(), batch.schema(), None).unwrap();
    oracle.write(batch).unwrap();
    let (expected, expected_metadata) = read(oracle.into_inner().unwrap());

    assert!(found.columns() == expected.columns());
    assert_eq!(summaries(&metadata), summaries(&expected_metadata));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn rows_and_statistics_are_those_of_the_crate(
        seed: u64,
        distinct in prop::sample::select(&[1, 3, 300, u64::MAX][..]),
        run in prop::sample::select(&[1, 7, 40][..]),
        null_period in prop::sample::select(&[2, 9, u64::MAX][..]),
        len in 300..700usize,
        batch_rows in 30..700usize,
    ) {
        check(&Shape { seed, distinct, run, null_period }.batch(len), batch_rows);
    }
}

#[test]
fn pages_end_and_dictionaries_are_given_up_at_any_point() {
    for (distinct, run) in [(u64::MAX, 1), (6000, 1), (u64::MAX, 2)] {
        check(&Shape { seed: 1, distinct, run, null_period: 50 }.batch(45_000), 7000);
    }
}

fn of_one_column(array: ArrayRef) -> RecordBatch {
    RecordBatch::try_from_iter_with_nullable([("cells", array, true)]).unwrap()
}

#[test]
fn only_repeated_values_get_a_dictionary() {
    for (divisor, has_dictionary) in [(1, false), (10, true)] {
        let batch = of_one_column(Arc::new(Int64Array::from_iter_values((0..30_000).map(|n| n / divisor))));
        let (_, metadata) = read(write(&batch, 8192));
        let mut encodings = metadata.row_group(0).column(0).encodings();
        assert_eq!(encodings.any(|encoding| encoding == Encoding::RLE_DICTIONARY), has_dictionary);
    }
}

#[test]
fn a_page_without_values_may_precede_the_dictionary() {
    let item = Field::new("element", arrow_schema::DataType::Int32, true);
    let mut lists = ListBuilder::new(Int32Builder::new()).with_field(item);
    for row in 0..60_000 {
        lists.append_value((row >= 30_000).then_some(Some(row % 5)));
    }
    check(&of_one_column(Arc::new(lists.finish())), 8192);
}

#[test]
fn long_texts_get_short_bounds_that_include_them() {
    let least = format!("{}é", "a".repeat(63));
    let greatest = format!("{}{}", "z".repeat(58), char::MAX.to_string().repeat(3));
    let batch = of_one_column(Arc::new(StringArray::from(vec![least.as_str(), "m", greatest.as_str()])));

    let (_, metadata) = read(write(&batch, 2));
    let statistics = metadata.row_group(0).column(0).statistics().unwrap();
    assert_eq!(statistics.min_bytes_opt().unwrap(), "a".repeat(63).as_bytes());
    assert_eq!(statistics.max_bytes_opt().unwrap(), format!("{}{{", "z".repeat(57)).as_bytes());
    assert!(!statistics.min_is_exact() && !statistics.max_is_exact());
}

#[test]
fn bounds_include_both_zeros_and_no_nan() {
    let (_, metadata) = read(write(&of_one_column(Arc::new(Float64Array::from(vec![0.0]))), 1));
    let statistics = metadata.row_group(0).column(0).statistics().unwrap();
    assert_eq!(statistics.min_bytes_opt().unwrap(), (-0.0f64).to_le_bytes());
    assert_eq!(statistics.max_bytes_opt().unwrap(), 0.0f64.to_le_bytes());

    let (_, metadata) = read(write(&of_one_column(Arc::new(Float64Array::from(vec![1.0, f64::NAN]))), 1));
    assert!(metadata.row_group(0).column(0).statistics().is_none());
}
