//! Reads the row groups of a Parquet file as batches, with the selected columns and the partition columns from its
//! path.
//!
//! `bytes` fetches the pages, and `types` corrects the types of columns. `prune` skips the row groups and rows that a
//! filter excludes. `unread` handles columns that are not decoded, and `bands` handles files with very many columns.
//! `footer` answers the questions of a table, and `int96` checks old timestamps. `uneven` cuts batches by their bytes.

mod bands;
mod bytes;
mod footer;
mod int96;
mod prune;
mod types;
mod uneven;
pub(super) mod unread;

use std::io;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use arrow_array::{ArrayRef, NullArray, RecordBatch, RecordBatchReader as _};
use arrow_schema::{DataType, Field, FieldRef, Metadata, Schema};
use parquet::arrow::ProjectionMask;
use parquet::arrow::arrow_reader::{ArrowReaderMetadata, ParquetRecordBatchReaderBuilder};
use parquet::basic::Type as Physical;
use parquet::errors::ParquetError;
use parquet::file::metadata::{ColumnChunkMetaData, FileMetaData, ParquetMetaData, ParquetMetaDataReader};

use super::batch::assembled;
use super::partition::{Partition, untyped};
use super::write::WIDE;
use super::{Batch, NULLABLE, metadata};
use crate::row::{FolderColumn, Group, ReadAt, Scan, Value};
use crate::scratch::Scratch;
use bytes::Windows;
use unread::Origin;

/// Target bytes of a batch, and its maximum number of rows.
const BATCH_BYTES: u64 = 256 << 10;
const BATCH_ROWS: u64 = 8192;
/// The byte budget of a batch is at least this much per column, because each column has a fixed cost in every batch.
const COLUMN_BYTES: u64 = 1 << 10;
/// Maximum bytes and rows of a batch if the job requests a row count.
const CHOSEN_BYTES: u64 = 4 << 20;
const CHOSEN_ROWS: u64 = 1 << 17;
/// Maximum rows of a batch if the file does not record the decoded size of its text columns. The encoded size is no
/// guide then, because dictionary-encoded text can be far larger once it is decoded.
const UNSIZED_ROWS: u64 = 1024;

/// Bytes per slice of a row group, and the maximum number of slices. The number is limited because each slice must read
/// the headers of all earlier pages.
const SLICE_BYTES: u64 = 1 << 20;
const MAX_SLICES: u64 = 32;
/// A slice has at least this many bytes per column, because its task pays for a reader and a writer of each column.
const SLICED_COLUMN_BYTES: u64 = 16 << 10;
/// If the inputs have at least this many row groups in total, no group is sliced. Slicing is costly for files in a
/// bucket, because the task of each slice fetches the whole group.
const ENOUGH_GROUPS: usize = 8;

/// An open file.
#[derive(Clone)]
pub(crate) struct Reader {
    read: ReadAt,
    len: u64,
    metadata: ArrowReaderMetadata,
    /// The schema metadata that is passed on in each batch.
    kept: Metadata,
    partition: Partition,
    groups: Vec<Group>,
    /// The positions of the decoded columns in the file's schema, in ascending order.
    roots: Vec<usize>,
    mask: ProjectionMask,
    /// The columns of each batch.
    columns: Vec<Column>,
    scan: Scan,
    /// For each condition of the filter, the column that it tests.
    tested: Vec<Column>,
    /// A reader that decodes all selected columns. Set only if this reader skips some of them.
    whole: Option<Arc<Self>>,
    /// See [`Reader::limit`].
    limit: Option<(u64, Arc<dyn Scratch>)>,
}

#[derive(Clone)]
enum Column {
    /// The decoded column with this index.
    Stored(usize),
    /// A partition column, or a column that the file lacks, as a batch of one row.
    Constant(Batch),
    Unread(FieldRef),
}

impl Reader {
    /// Reads the footer of a file of `len` bytes.
    pub(crate) fn open(read: ReadAt, len: u64) -> io::Result<Self> {
        let file = Windows::new(read.clone(), len, Vec::new());
        let (entries, metadata) = guarded(&file, || {
            let footer = ParquetMetaDataReader::new().parse_and_finish(&file)?;
            types::corrected(with_row_count(footer))
        })?;
        let mut groups = Vec::new();
        let mut first_row = 0u64;

        for (number, group) in metadata.metadata().row_groups().iter().enumerate() {
            let rows = u64::try_from(group.num_rows()).unwrap_or(0);
            // Clamp the offset to the file's length, so that some task reads the group even if the footer is wrong.
            let start = group.columns().first().map_or(0, |first| range_of(first).start);
            let offset = start.min(len - 1);
            groups.push(Group { number, skipped: 0, offset, first_row, rows });
            first_row = first_row.saturating_add(rows);
        }

        let roots: Vec<_> = (0..metadata.schema().fields().len()).collect();
        Ok(Self {
            read,
            len,
            metadata,
            kept: metadata::kept(&entries),
            partition: Partition::of(&entries),
            groups,
            mask: ProjectionMask::all(),
            columns: roots.iter().copied().map(Column::Stored).collect(),
            roots,
            scan: Scan::default(),
            tested: Vec::new(),
            whole: None,
            limit: None,
        })
    }

    /// Buffers a wide row group in `scratch` if its pages would take more than `memory` bytes. The batches stay the same.
    pub(crate) fn limit(&mut self, memory: u64, scratch: Arc<dyn Scratch>) {
        self.limit = Some((memory, scratch));
    }

    /// Finds a duplicate column name among `names`, or among all columns if `names` is empty.
    pub(crate) fn repeated(&self, names: &[String]) -> Option<&str> {
        let fields = self.metadata.schema().fields().iter();
        let mut seen = std::collections::BTreeSet::new();
        let selected = fields.map(|field| field.name()).filter(|name| names.is_empty() || names.contains(name));
        for name in selected {
            let is_new = seen.insert(name);
            if !is_new {
                return Some(name);
            }
        }
        None
    }

    /// The partition columns that the file does not store. A stored column of the same name takes precedence.
    pub(crate) fn partition_columns_not_in_file(&self, mut folders: Vec<FolderColumn>) -> Vec<FolderColumn> {
        folders.retain(|(name, ..)| self.metadata.schema().index_of(name).is_err());
        // Empty strings are written to the same folder as nulls. The stored partition value tells them apart.
        for folder in &mut folders {
            let (_, typed_value, _) = self.partition.typed(folder);
            if typed_value == Value::text(b"") {
                let (_, value, is_number) = folder;
                *value = Value::text(b"");
                *is_number = false;
            }
        }
        folders
    }

    /// Selects the columns in `names` (all if it is empty), and the rows that pass the filter. `folders` are the
    /// partition columns from the file's path. `defaults` is a row with the columns that the file may lack.
    pub(crate) fn select(
        &mut self,
        names: &[String],
        scan: &Scan,
        folders: Vec<FolderColumn>,
        defaults: Option<&Batch>,
    ) -> Result<(), String> {
        let schema = self.metadata.schema();
        let folders = self.partition_columns_not_in_file(folders);
        let selects_all = names.is_empty() && !scan.only_counts;

        let mut roots = Vec::new();
        if selects_all {
            roots.extend(0..schema.fields().len());
        } else if !scan.only_counts {
            roots.extend(names.iter().filter_map(|name| schema.index_of(name).ok()));
        }
        let conditions = || scan.filter.iter().flatten();
        roots.extend(conditions().filter_map(|condition| schema.index_of(&condition.column).ok()));
        roots.sort_unstable();
        roots.dedup();

        let find_folder = |name: &String| folders.iter().find(|(folder_name, ..)| folder_name == name);
        let folder_column = |folder: &FolderColumn| Column::Constant(self.partition.column(folder));
        let column = |name: &String| {
            if let Some(folder) = find_folder(name) {
                return Ok(folder_column(folder));
            }
            if let Ok(root) = schema.index_of(name) {
                let position = roots.partition_point(|other| *other < root);
                return Ok(Column::Stored(position));
            }
            if let Some(default) = defaults.and_then(|row| row.select(&[name])) {
                return Ok(Column::Constant(default));
            }

            let mut known: Vec<_> = schema.fields().iter().map(|field| field.name().as_str()).collect();
            known.extend(folders.iter().map(|(name, ..)| name.as_str()));
            Err(format!("has no column {name}; its columns are {}", known.join(", ")))
        };
        let named = names.iter().map(column).collect::<Result<_, _>>()?;
        // Test the untyped value from the folder name if the condition can be compared with it, otherwise the typed
        // value.
        let tested_column = |condition: &crate::row::Condition| match find_folder(&condition.column) {
            Some(folder @ (_, value, _)) if condition.holds(value).is_ok() => Ok(Column::Constant(untyped(folder))),
            _ => column(&condition.column),
        };
        self.tested = conditions().map(tested_column).collect::<Result<_, _>>()?;

        if selects_all {
            self.columns.extend(folders.iter().map(folder_column));
        } else if scan.only_counts {
            self.columns = Vec::new();
        } else {
            self.columns = named;
        }

        self.mask = ProjectionMask::roots(self.metadata.parquet_schema(), roots.clone());
        self.roots = roots;
        let typed: Vec<_> = folders.iter().map(|folder| self.partition.typed(folder)).collect();
        let wants_no_rows = scan.batch_rows == Some(0);
        let fails_filter = || scan.excludes(&folders) || scan.excludes(&typed);
        let is_excluded = wants_no_rows || fails_filter();

        // If damaged statistics cause a panic, keep the row group.
        let may_pass = |group: &Group| {
            let by_statistics = || prune::may_pass(&scan.filter, &self.metadata, group.number);
            catch_unwind(AssertUnwindSafe(by_statistics)).unwrap_or(true)
        };
        self.groups.retain(|group| !is_excluded && may_pass(group));
        self.scan = scan.clone();
        Ok(())
    }

    /// Restricts decoding to the columns in `names` and the columns that the filter tests. The other selected columns
    /// become all-null.
    pub(crate) fn decode_only(&mut self, names: &[String]) {
        let whole = Arc::new(self.clone());
        let name = |n: usize| whole.metadata.schema().field(whole.roots[n]).name();
        let is_tested =
            |n: usize| whole.tested.iter().any(|column| matches!(column, Column::Stored(index) if *index == n));
        let is_needed = |n: &usize| names.contains(name(*n)) || is_tested(*n);
        let decoded: Vec<_> = (0..self.roots.len()).filter(is_needed).collect();
        if decoded.len() == self.roots.len() {
            return;
        }

        for column in self.columns.iter_mut().chain(&mut self.tested) {
            if let Column::Stored(n) = *column {
                *column = match decoded.binary_search(&n) {
                    Ok(index) => Column::Stored(index),
                    Err(_) => Column::Unread(Field::new(name(n), DataType::Null, NULLABLE).into()),
                };
            }
        }

        self.roots = decoded.iter().map(|n| whole.roots[*n]).collect();
        self.mask = ProjectionMask::roots(self.metadata.parquet_schema(), self.roots.clone());
        self.whole = Some(whole);
    }

    /// An empty batch with the file's stored columns, and the partition columns from its metadata.
    pub(crate) fn all_columns(mut self) -> Option<Batch> {
        self.groups.clear();
        self.columns.extend(self.partition.columns().into_iter().map(Column::Constant));
        self.only_columns()
    }

    /// An empty batch with the selected columns. `None` if there are rows to read.
    pub(crate) fn only_columns(&self) -> Option<Batch> {
        if self.groups.iter().any(|group| group.rows > 0) {
            return None;
        }
        let file = Windows::new(self.read.clone(), self.len, Vec::new());
        let builder = ParquetRecordBatchReaderBuilder::new_with_metadata(file.clone(), self.metadata.clone());
        let build = || {
            let reader = builder.with_row_groups(Vec::new()).with_projection(self.mask.clone()).build()?;
            self.arranged(&RecordBatch::new_empty(reader.schema()), &self.columns)
        };
        guarded(&file, build).ok()
    }

    /// Divides large row groups into slices, if the job would otherwise have too few groups to spread over its tasks.
    /// `files` is the number of input files, each assumed to have as many groups as this file.
    pub(crate) fn slice(&mut self, files: usize) {
        let groups_per_file = self.metadata.metadata().num_row_groups();
        if files.saturating_mul(groups_per_file) >= ENOUGH_GROUPS {
            return;
        }

        let whole_groups = std::mem::take(&mut self.groups);
        for group in whole_groups {
            let chunks = self.metadata.metadata().row_group(group.number).columns();
            let end = chunks.iter().map(|chunk| range_of(chunk).end).max().unwrap_or(0);
            let bytes = end.min(self.len).saturating_sub(group.offset);
            let slice_bytes = SLICE_BYTES.max(SLICED_COLUMN_BYTES * chunks.len() as u64);
            let slices = (bytes / slice_bytes).clamp(1, MAX_SLICES);

            for n in 0..slices {
                let offset = group.offset + bytes / slices * n;
                let skipped = group.rows / slices * n;
                let rows = if n + 1 == slices { group.rows - skipped } else { group.rows / slices };
                self.groups.push(Group { offset, ..group.part(skipped, rows) });
            }
        }
    }

    /// The row groups that begin in a range of bytes.
    pub(crate) fn groups(&self, range: Range<u64>) -> Vec<Group> {
        self.groups.iter().filter(|group| group.rows > 0 && range.contains(&group.offset)).copied().collect()
    }

    fn decoded_chunks(&self, group: &Group) -> Vec<&ColumnChunkMetaData> {
        let chunks = self.metadata.metadata().row_group(group.number).columns().iter().enumerate();
        chunks.filter(|(n, _)| self.mask.leaf_included(*n)).map(|(_, chunk)| chunk).collect()
    }

    /// The byte ranges of a group's selected columns. Includes undecoded columns, because an error message shows the
    /// whole row.
    pub(crate) fn chunks(&self, group: &Group) -> Vec<Range<u64>> {
        let reader = self.whole.as_deref().unwrap_or(self);
        reader.decoded_chunks(group).into_iter().map(range_of).collect()
    }

    /// The rows of a group. The batches depend only on the file and the decoded columns.
    pub(crate) fn batches(&self, group: &Group) -> impl Iterator<Item = io::Result<Batch>> {
        let chunks = self.decoded_chunks(group);
        let group = *group;
        let ranges = chunks.iter().copied().map(range_of).collect();
        let file = Windows::new(self.read.clone(), self.len, ranges);

        let mut is_new = true;
        let mut reader = None;
        let mut remaining = group.rows;

        std::iter::from_fn(move || {
            let remaining_before = remaining;
            let next = guarded(&file, || {
                if is_new {
                    is_new = false;
                    reader = Some(self.decode(&file, &group)?);
                }

                let decoded = reader.as_mut().and_then(Iterator::next);
                let Some(batch) = decoded.transpose()? else {
                    if remaining > 0 {
                        return Err(ParquetError::General(format!("a row group lacks {remaining} rows")));
                    }
                    return Ok(None);
                };
                remaining = remaining.saturating_sub(batch.num_rows() as u64);

                let selected = self.arranged(&batch, &self.columns)?;
                let tested = self.arranged(&batch, &self.tested)?;
                Ok(Some((selected, tested)))
            });

            let filtered = next.transpose()?.and_then(|(batch, tested)| {
                if self.scan.filter.is_empty() {
                    return Ok(batch);
                }
                prune::passing(&self.scan.filter, &tested, batch)
                    .map_err(|e| io::Error::new(io::ErrorKind::InvalidInput, e))
            });
            match filtered {
                Ok(batch) => {
                    let earlier_rows = group.rows - remaining_before;
                    let decoded_rows = remaining_before - remaining;
                    let rows = group.part(earlier_rows, decoded_rows);
                    let origin = self.whole.clone().map(|file| Origin { file, rows });
                    Some(Ok(Batch { origin, ..batch }))
                }
                Err(e) => {
                    reader = None;
                    remaining = 0;
                    Some(Err(e))
                }
            }
        })
    }

    /// The rows of the whole row group to which a slice belongs.
    fn total_rows(&self, group: &Group) -> u64 {
        u64::try_from(self.metadata.metadata().row_group(group.number).num_rows()).unwrap_or(0)
    }

    /// Decodes a group into batches that contain only the decoded columns.
    fn decode(&self, file: &Windows, group: &Group) -> Result<bands::Batches, ParquetError> {
        let chunks = self.decoded_chunks(group);
        let total_rows = self.total_rows(group);
        let rows = batch_rows(&chunks, total_rows, self.scan.batch_rows);
        let is_first_slice = group.skipped == 0;
        if is_first_slice {
            let footer = self.metadata.metadata().file_metadata();
            int96::refuse_nanoseconds(file, footer, &chunks, total_rows as usize)?;
        }

        let safe_rows = uneven::safe_rows(file, &self.expanding_chunks(group), total_rows as usize)?;
        if safe_rows < rows {
            return Ok(uneven::joined(self.decode_batches(file, group, safe_rows)?, rows));
        }
        self.decode_batches(file, group, rows)
    }

    /// The decoded chunks of a group, without those of columns that stay dictionaries.
    fn expanding_chunks(&self, group: &Group) -> Vec<&ColumnChunkMetaData> {
        let fields = self.metadata.schema().fields();
        let schema = self.metadata.parquet_schema();
        let is_expanded = |leaf: usize| {
            let field = &fields[schema.get_column_root_idx(leaf)];
            self.mask.leaf_included(leaf) && !matches!(field.data_type(), DataType::Dictionary(..))
        };
        let chunks = self.metadata.metadata().row_group(group.number).columns().iter().enumerate();
        chunks.filter(|(leaf, _)| is_expanded(*leaf)).map(|(_, chunk)| chunk).collect()
    }

    /// Like [`Reader::decode`], with `rows` rows in each batch.
    fn decode_batches(&self, file: &Windows, group: &Group, rows: usize) -> Result<bands::Batches, ParquetError> {
        let chunks = self.decoded_chunks(group);
        let schema = self.metadata.parquet_schema();
        let total_rows = self.total_rows(group);
        let reader = |mask| {
            let builder = ParquetRecordBatchReaderBuilder::new_with_metadata(file.clone(), self.metadata.clone());
            let mut builder = builder.with_row_groups(vec![group.number]).with_projection(mask).with_batch_size(rows);
            if group.rows < total_rows {
                builder = builder.with_offset(group.skipped as usize).with_limit(group.rows as usize);
            }
            builder.build()
        };

        let leaves = (0..schema.num_columns()).filter(|n| self.mask.leaf_included(*n));
        let chunks: Vec<_> = leaves.map(|n| schema.get_column_root_idx(n)).zip(chunks).collect();
        if chunks.len() > WIDE
            && let Some((memory, scratch)) = &self.limit
        {
            let bands = bands::divide(&chunks, *memory);
            if bands.len() > 1 {
                let masks = bands.iter().map(|band| ProjectionMask::roots(schema, band.iter().copied()));
                return bands::joined(masks.map(reader), &**scratch, file);
            }
        }
        Ok(Box::new(reader(self.mask.clone())?))
    }

    /// Arranges the decoded columns in the order of `columns`, and adds the partition and unread columns.
    fn arranged(&self, batch: &RecordBatch, columns: &[Column]) -> Result<Batch, ParquetError> {
        let column_at =
            |source: &RecordBatch, n: usize| (source.schema_ref().fields()[n].clone(), source.column(n).clone());
        let column = |column: &Column| match column {
            Column::Stored(n) => Ok(column_at(batch, *n)),
            Column::Constant(row) => {
                let first_row_each_time = vec![0; batch.num_rows()];
                let repeated = row.take(&first_row_each_time)?;
                Ok(column_at(&repeated.arrow, 0))
            }
            Column::Unread(field) => {
                let nulls: ArrayRef = Arc::new(NullArray::new(batch.num_rows()));
                Ok((field.clone(), nulls))
            }
        };
        let (fields, arrays): (Vec<_>, Vec<_>) =
            columns.iter().map(column).collect::<Result<_, _>>().map_err(ParquetError::General)?;

        let schema = Schema::new_with_metadata(fields, self.kept.clone());
        Ok(Batch::new(assembled(schema.into(), arrays, batch.num_rows())?))
    }
}

/// The byte range of a column chunk. `ColumnChunkMetaData::byte_range` is not used, because it panics for negative
/// numbers, and some writers set the offset of a missing dictionary to 0.
fn range_of(chunk: &ColumnChunkMetaData) -> Range<u64> {
    let dictionary_offset = chunk.dictionary_page_offset().filter(|offset| *offset > 0);
    let start = dictionary_offset.unwrap_or(chunk.data_page_offset());
    let end = start.saturating_add(chunk.compressed_size());
    start.max(0) as u64..end.max(0) as u64
}

/// Number of rows per batch for these column chunks. `chosen` is the number that the job requested.
fn batch_rows(chunks: &[&ColumnChunkMetaData], rows: u64, chosen: Option<u64>) -> usize {
    let size = |chunk: &&ColumnChunkMetaData| {
        let text = chunk.unencoded_byte_array_data_bytes().unwrap_or(0);
        let as_numbers = chunk.num_values().saturating_mul(size_of::<i64>() as i64);
        let largest = text.max(chunk.uncompressed_size()).max(as_numbers);
        largest.max(0) as u64
    };
    let is_unsized = |chunk: &&ColumnChunkMetaData| {
        chunk.column_type() == Physical::BYTE_ARRAY && chunk.unencoded_byte_array_data_bytes().is_none()
    };
    let total_bytes = chunks.iter().map(size).fold(0, u64::saturating_add);
    let row_bytes = total_bytes / rows.max(1);

    let (budget, mut max_rows, max_unsized_rows) = match chosen {
        Some(rows) => (CHOSEN_BYTES, rows.clamp(1, CHOSEN_ROWS), BATCH_ROWS),
        None => (BATCH_BYTES, BATCH_ROWS, UNSIZED_ROWS),
    };
    if chunks.iter().any(is_unsized) {
        max_rows = max_rows.min(max_unsized_rows);
    }

    let budget = budget.max(COLUMN_BYTES * chunks.len() as u64);
    (budget / row_bytes.max(1)).clamp(1, max_rows) as usize
}

/// Corrects the footer's row count. Some writers leave it at 0, and the `parquet` crate caps the batch size at this
/// count.
fn with_row_count(footer: ParquetMetaData) -> ParquetMetaData {
    let file = footer.file_metadata();
    let groups = footer.row_groups();
    let rows = groups.iter().map(|group| group.num_rows()).fold(0, i64::saturating_add);
    if rows == file.num_rows() {
        return footer;
    }

    let created_by = None;
    let entries = file.key_value_metadata().cloned();
    let column_orders = None;
    let file = FileMetaData::new(file.version(), rows, created_by, entries, file.schema_descr_ptr(), column_orders);
    ParquetMetaData::new(file, groups.into())
}

/// Calls into the `parquet` crate, and turns panics into errors: it panics on some damaged files. Errors caused by the
/// file's content have the kind `InvalidData`.
fn guarded<T>(file: &Windows, read: impl FnOnce() -> Result<T, ParquetError>) -> io::Result<T> {
    let cause = match catch_unwind(AssertUnwindSafe(read)) {
        Ok(Ok(value)) => return Ok(value),
        Ok(Err(e)) => {
            let message = e.to_string();
            let innermost = message.rsplit("error: ").next().unwrap_or_default();
            innermost.to_string()
        }
        Err(_) => "its content is inconsistent".into(),
    };
    let message = format!("the Parquet file is cut short or damaged, or uses a feature that is not supported: {cause}");
    let read_failure = file.take_failure();
    Err(read_failure.unwrap_or_else(|| io::Error::new(io::ErrorKind::InvalidData, message)))
}
