//! A batch of rows stored as Arrow columns, and its serialisation in Arrow's IPC format.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, RefUnwindSafe, catch_unwind};
use std::sync::Arc;

use arrow_array::cast::AsArray as _;
use arrow_array::types::Decimal128Type;
use arrow_array::{Array, ArrayRef, RecordBatch, RecordBatchOptions, UInt32Array};
use arrow_buffer::Buffer;
use arrow_ipc::reader::StreamDecoder;
use arrow_ipc::writer::StreamWriter;
use arrow_schema::{ArrowError, DataType, FieldRef, Schema};
use arrow_select::take::take_record_batch;

use super::dictionary::trimmed;
use super::layout::MAX_CELLS;
use super::metadata::kept;
use super::read::unread::Origin;
use super::{Declared, build, depth, opaque, values};
use crate::error::Message;
use crate::row::columns::Columns;
use crate::row::schema::{Fields, MAX_FIELDS, Type, WITH_TYPES};
use crate::row::{Cells, Column, Value};

/// Maximum rows of an untrusted batch. A column of nulls takes no bytes, so the size of a batch does not bound its row
/// count.
pub(super) const MAX_ROWS: usize = 1 << 20;
/// Maximum cells, including nested and missing ones, for which [`Batch::of_rows`] builds a batch.
const MAX_BUILT_CELLS: usize = 4 * MAX_CELLS;

/// Consecutive rows, stored by column.
#[derive(Clone, Debug)]
pub struct Batch {
    pub(super) arrow: RecordBatch,
    /// Where the rows can be read again, if some of their columns were not decoded.
    pub(super) origin: Option<Origin>,
    /// See [`Batch::reached`].
    pub(super) reached: u64,
}

// Arrow arrays are immutable, so a panic cannot leave a batch inconsistent.
impl RefUnwindSafe for Batch {}

/// Calls into the Arrow crates, and turns panics into errors. These crates panic on some damaged input.
pub(super) fn guarded<T>(decode: impl FnOnce() -> Result<T, ArrowError>) -> Result<T, String> {
    match catch_unwind(AssertUnwindSafe(decode)) {
        Ok(result) => result.map_err(|e| e.to_string()),
        Err(_) => Err("a batch is damaged".into()),
    }
}

pub(super) fn assembled(schema: Arc<Schema>, arrays: Vec<ArrayRef>, rows: usize) -> Result<RecordBatch, ArrowError> {
    let options = RecordBatchOptions::new().with_row_count(Some(rows));
    RecordBatch::try_new_with_options(schema, arrays, &options)
}

/// Prepares an array for writing. A view array keeps whole pages of its source file alive, and these would be written
/// too, so its values are copied into compact buffers.
pub(super) fn compacted(array: &ArrayRef) -> ArrayRef {
    match array.data_type() {
        DataType::Utf8View => Arc::new(array.as_string_view().gc()),
        DataType::BinaryView => Arc::new(array.as_binary_view().gc()),
        _ => array.clone(),
    }
}

/// Whether two values are identical. Falls back to comparing their encodings, so that NaN equals NaN.
pub(super) fn is_same(a: &Value<'_>, b: &Value<'_>) -> bool {
    let encoded = |value: &Value<'_>| {
        let mut bytes = Vec::new();
        value.encode(&mut bytes);
        bytes
    };
    a == b || encoded(a) == encoded(b)
}

/// A type as pyarrow's functions name it, such as "list<string>". Rarer types keep the name that they have in Rust.
fn type_name(data_type: &DataType) -> String {
    match data_type {
        DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View => "string".into(),
        DataType::Binary | DataType::LargeBinary | DataType::BinaryView => "binary".into(),
        DataType::Boolean => "bool".into(),
        DataType::List(item) | DataType::LargeList(item) => format!("list<{}>", type_name(item.data_type())),
        DataType::Dictionary(_, value) => type_name(value),
        _ if data_type.is_numeric() => data_type.to_string().to_lowercase(),
        _ => data_type.to_string(),
    }
}

impl Batch {
    pub(super) fn new(arrow: RecordBatch) -> Self {
        Self { arrow, origin: None, reached: 0 }
    }

    /// For a task's progress: how many bytes of its range of the file belong to the rows up to the end of this batch.
    pub(crate) fn reached(&self) -> u64 {
        self.reached
    }

    pub(crate) fn reaching(self, reached: u64) -> Self {
        Self { reached, ..self }
    }

    /// The type of each column, for people.
    pub(crate) fn type_names(&self) -> Vec<String> {
        self.fields().iter().map(|field| type_name(field.data_type())).collect()
    }

    pub(super) fn fields(&self) -> &arrow_schema::Fields {
        self.arrow.schema_ref().fields()
    }

    /// The field and the array of each column.
    pub(super) fn fields_and_arrays(&self) -> impl Iterator<Item = (&FieldRef, &ArrayRef)> {
        self.fields().iter().zip(self.arrow.columns())
    }

    /// The number of rows.
    pub fn len(&self) -> usize {
        self.arrow.num_rows()
    }

    /// Whether it has no rows.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The names of the columns.
    pub fn names(&self) -> Vec<&str> {
        self.fields().iter().map(|field| field.name().as_str()).collect()
    }

    /// Iterates over the rows. A row is an error if a column's type cannot be converted to a `Value`.
    pub fn rows(&self) -> impl ExactSizeIterator<Item = Result<Value<'_>, Message>> {
        (0..self.len()).map(|row| self.row(row))
    }

    pub(crate) fn row(&self, row: usize) -> Result<Value<'_>, Message> {
        values::fields(self.fields(), self.arrow.columns(), row, values::ROW_DEPTH)
    }

    /// The cells of column number `n`.
    ///
    /// # Errors
    /// Fails if the column's type cannot be converted to a `Value`.
    pub fn cells(&self, n: usize) -> Result<Vec<Value<'_>>, Message> {
        values::cells(self.arrow.schema_ref().field(n), &**self.arrow.column(n))
    }

    /// Column number `n`.
    ///
    /// # Errors
    /// Fails if the column's type cannot be converted to a `Value`.
    pub fn column(&self, n: usize) -> Result<Column<'_>, Message> {
        values::column(self.arrow.schema_ref().field(n), self.arrow.column(n))
    }

    /// Like [`Batch::column`], but `None` instead of [`Column::Values`].
    pub fn plain_column(&self, n: usize) -> Option<Column<'_>> {
        values::plain_column(self.arrow.column(n))
    }

    /// The unscaled integers of decimal column `n`, and its scale. `None` unless all of them fit into 64 bits.
    pub fn unscaled(&self, n: usize) -> Option<(Vec<Value<'static>>, u8)> {
        let array = self.arrow.column(n).as_primitive_opt::<Decimal128Type>()?;
        let fits = array.iter().flatten().all(|digits| i64::try_from(digits).is_ok());
        if !fits {
            return None;
        }

        let scale = u8::try_from(array.scale()).ok()?;
        let integers = array.iter().map(|digits| digits.map_or(Value::Null, Value::Int)).collect();
        Some((integers, scale))
    }

    /// Builds a batch from struct rows. `None` if a column mixes types, if a value would not read back unchanged (apart
    /// from padding), or if the batch would have too many cells, including missing ones.
    pub fn of_rows(rows: &[Value<'_>]) -> Option<Self> {
        Self::built(rows, |_| false)
    }

    /// Like [`Batch::of_rows`], but also `None` if a value would be padded. Padding gives a nested value the fields
    /// that only other rows have, adds trailing zeros to a decimal, or moves times of different zones to UTC.
    pub fn of_unpadded_rows(rows: &[Value<'_>]) -> Option<Self> {
        Self::built(rows, |ty| {
            matches!(ty, Type::List(_) | Type::Struct(_) | Type::Decimal(_) | Type::Instant(_, None))
        })
    }

    /// Like [`Batch::of_rows`], but only if [`Batch::rows`] then gives the very same rows.
    pub fn of_exact_rows(rows: &[Value<'_>]) -> Option<Self> {
        let first = rows.first()?.fields();
        let first_names = || first.iter().map(|(name, _)| name);
        let has_same_names = |row: &Value<'_>| row.fields().iter().map(|(name, _)| name).eq(first_names());
        if !rows.iter().all(has_same_names) {
            return None;
        }
        Self::built(rows, |_| true)
    }

    /// Builds a batch. Columns whose type passes `is_checked` must read back exactly as they were given.
    fn built(rows: &[Value<'_>], is_checked: fn(&Type) -> bool) -> Option<Self> {
        let mut fields = Fields::default();
        for row in rows {
            fields.add(row, WITH_TYPES);
        }

        if !can_build(&fields.all, rows.len()) {
            return None;
        }

        let mut arrow_fields = Vec::new();
        let mut arrays = Vec::new();
        let columns = build::transposed(&fields, rows.iter());
        for ((name, ty), cells) in fields.all.iter().zip(columns) {
            for cell in &cells {
                build::check(ty, cell).ok()?;
            }

            let name = str::from_utf8(name).ok()?;
            let (field, array) = build::column(name, ty, &cells).ok()?;
            if is_checked(ty) {
                let read_back = values::cells(&field, &array).ok()?;
                let is_unchanged = read_back.iter().zip(cells).all(|(read, written)| is_same(read, written));
                if !is_unchanged {
                    return None;
                }
            }
            arrow_fields.push(field);
            arrays.push(array);
        }

        let schema = Schema::new(arrow_fields);
        depth::check(schema.fields()).ok()?;
        let batch = assembled(schema.into(), arrays, rows.len()).ok()?;
        Some(Self::new(batch))
    }

    /// Like [`Batch::of_rows`], for rows that all have the fields `names`. `columns` holds the cells of each field.
    pub fn of_cells(names: &[&[u8]], columns: &[Cells<'_>], row_count: usize) -> Option<Self> {
        let mut fields = Vec::with_capacity(names.len());
        for (name, cells) in names.iter().zip(columns) {
            fields.push((name.to_vec(), build::type_of_cells(cells)));
        }
        if !can_build(&fields, row_count) {
            return None;
        }

        let mut arrow_fields = Vec::new();
        let mut arrays = Vec::new();
        for ((name, ty), cells) in fields.iter().zip(columns) {
            let name = str::from_utf8(name).ok()?;
            let (field, array) = build::column_of_cells(name, ty, cells)?;
            arrow_fields.push(field);
            arrays.push(array);
        }

        let schema = Schema::new(arrow_fields);
        depth::check(schema.fields()).ok()?;
        let batch = assembled(schema.into(), arrays, row_count).ok()?;
        Some(Self::new(batch))
    }

    /// The columns with these names. `None` if one is missing.
    pub fn select(&self, names: &[impl AsRef<str>]) -> Option<Self> {
        let positions: BTreeMap<_, _> = self.names().into_iter().zip(0..).collect();
        let indices: Vec<_> = names.iter().map(|name| positions.get(name.as_ref()).copied()).collect::<Option<_>>()?;
        self.arrow.project(&indices).ok().map(Self::new)
    }

    /// The rows with these numbers.
    ///
    /// # Errors
    /// Fails if a row number is out of range.
    pub fn take(&self, rows: &[u32]) -> Result<Self, String> {
        let indices = UInt32Array::from(rows.to_vec());
        guarded(|| take_record_batch(&self.arrow, &indices)).map(Self::new)
    }

    /// The `len` rows that begin at row `start`, or fewer if the batch ends first.
    pub fn slice(&self, start: usize, len: usize) -> Self {
        let start = start.min(self.len());
        let len = len.min(self.len() - start);
        Self::new(self.arrow.slice(start, len))
    }

    /// Memory used by its arrays, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.arrow.get_array_memory_size()
    }

    pub(crate) fn columns(&self) -> Columns {
        let entries = self.fields_and_arrays().map(|(field, array)| {
            let example = values::example(field, &**array, values::COLUMN_DEPTH);
            (field.name().as_bytes(), example, Declared::of(field, array))
        });
        Columns::of_batch(entries, !self.is_empty()).with_metadata(self.metadata())
    }

    /// # Errors
    /// Fails if [`Batch::read_arrow`] could not read it back, because a column has too many levels.
    pub fn check_depth(&self) -> Result<(), String> {
        depth::check(self.fields())
    }

    /// Appends the rows as a stream in Arrow's IPC format.
    ///
    /// # Errors
    /// Fails if that format cannot hold them.
    pub fn write_arrow(&self, out: &mut Vec<u8>) -> Result<(), String> {
        let compact = |(field, array): (&FieldRef, &ArrayRef)| trimmed(field, &compacted(array));
        let mut write = || {
            let arrays = self.fields_and_arrays().map(compact).collect::<Result<_, _>>()?;
            let batch = assembled(self.arrow.schema(), arrays, self.len())?;
            let mut stream = StreamWriter::try_new(&mut *out, batch.schema_ref())?;
            stream.write(&batch)?;
            stream.finish()
        };
        write().map_err(|e| e.to_string())
    }

    /// The first batch of a stream in Arrow's IPC format.
    ///
    /// # Errors
    /// Fails if the bytes are damaged, or claim to have [objects](Batch::objects).
    pub fn read_arrow(bytes: &[u8]) -> Result<Self, String> {
        let batch = Self::read_own_arrow(bytes)?;
        opaque::refuse_objects(batch.arrow.schema_ref()).map_err(|e| e.to_string())?;
        Ok(batch)
    }

    /// Like [`Batch::read_arrow`], for a stream that the engine has written. It may have objects.
    ///
    /// # Errors
    /// Fails if the bytes are damaged.
    pub fn read_own_arrow(bytes: &[u8]) -> Result<Self, String> {
        guarded(|| {
            let mut buffer = Buffer::from(bytes);
            let decoded = StreamDecoder::new().decode(&mut buffer)?;
            let mut batch = match decoded {
                Some(batch) if batch.num_rows() <= MAX_ROWS => batch,
                _ => return Err(ArrowError::IpcError("a batch is missing, or has too many rows".into())),
            };
            let metadata = batch.schema_metadata_mut();
            *metadata = kept(metadata);
            Ok(Self::new(batch))
        })
    }
}

/// Whether Parquet preserves the types of these columns, and their batch is within the limits of size.
fn can_build(fields: &[(Vec<u8>, Type)], row_count: usize) -> bool {
    let survive_parquet = fields.iter().all(|(_, ty)| ty.survives_parquet());
    let has_valid_width = (1..MAX_FIELDS).contains(&fields.len());
    if !survive_parquet || !has_valid_width {
        return false;
    }

    let array_count: usize = fields.iter().map(|(_, ty)| ty.arrays()).sum();
    array_count.saturating_mul(row_count) <= MAX_BUILT_CELLS
}
