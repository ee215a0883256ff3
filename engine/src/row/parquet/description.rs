//! Packs the rows of a batch into separate records, so that a dataset can be cut at any row, and unpacks such
//! records into batches.
//!
//! Cells use the format of the `arrow-row` crate, which stores no schema. A *template* is an empty batch that supplies
//! the schema for unpacking. A reader may get any subset of the rows, so each row carries a description of its
//! template.
//!
//! ```text
//! row:         length of the description u32 | description | 1, cells  or  0 for a batch without rows
//! description: 'r' | (name, 0, type as text, 0 or 1 if nullable)*  or  'A' | the template
//!              or  'x' | length u32 | a list of (column, its metadata, its categories) as a `Value` | a description
//! ```

use arrow_array::{Array, ArrayRef, new_empty_array};
use arrow_row::{RowConverter, Rows, SortField};
use arrow_schema::{ArrowError, DataType, Field, Schema};

use super::batch::{assembled, guarded};
use super::dictionary::{categories, converter, encoded, rows_of};
use super::layout::conformed;
use super::{Batch, Layout};
use crate::row::Value;
use crate::row::columns::Columns;

/// An [`Unpacker`] is full once it holds this many rows, or this many bytes.
const FULL_ROWS: usize = 8192;
const FULL_BYTES: usize = 1 << 20;
/// Maximum bytes of a column's categories in a description. A description omits larger ones, and
/// [`Batch::pack`] refuses them, because each row would repeat them.
const MAX_CATEGORIES: usize = 4 << 10;
const DAMAGED: &str = "a stored row is damaged";

/// The first bytes of the forms of a description.
const PLAIN_TEXT: u8 = b'r';
const ARROW_TEMPLATE: u8 = b'A';
const WITH_EXTRAS: &[u8] = b"x";

pub(super) fn columns_of<'c>(
    types: &[&DataType],
    cells: impl Iterator<Item = &'c [u8]>,
) -> Result<Vec<ArrayRef>, ArrowError> {
    let converter = converter(types.iter().copied())?;
    let parser = converter.parser();
    converter.convert_rows(cells.map(|row| parser.parse(row)))
}

/// Gives decoded cells the type of `field`. `arrow-row` decodes dictionaries as plain arrays, so they are encoded again.
/// A column stays plain if the values from several inputs overflow its index type.
pub(super) fn restored(field: &Field, template: &ArrayRef, plain: ArrayRef) -> (Field, ArrayRef) {
    let array = match field.data_type() {
        DataType::Dictionary(index, _) => encoded(&plain, index, categories(field, template)),
        data_type => conformed(&plain, data_type),
    };
    let array = array.unwrap_or(plain);
    (field.clone().with_data_type(array.data_type().clone()), array)
}

/// Builds an empty column with these categories.
pub(super) fn empty_column(field: &Field, categories: Option<&ArrayRef>) -> Result<ArrayRef, ArrowError> {
    match field.data_type() {
        DataType::Dictionary(index, value_type) if categories.is_some() => {
            encoded(&new_empty_array(value_type), index, categories)
        }
        data_type => Ok(new_empty_array(data_type)),
    }
}

fn packed_categories(field: &Field, array: &dyn Array) -> Option<Rows> {
    rows_of(std::slice::from_ref(categories(field, array)?)).ok()
}

fn fit_description(categories: &Rows) -> bool {
    let size: usize = categories.iter().map(|row| row.data().len()).sum();
    size <= MAX_CATEGORIES
}

/// The metadata and the categories of column `n`, which the text form of a description cannot express.
fn extras_of(n: usize, field: &Field, array: &dyn Array) -> Option<Value<'static>> {
    let owned = |bytes: &[u8]| Value::Bytes(bytes.to_vec().into());
    let cells = packed_categories(field, array).filter(fit_description);
    if cells.is_none() && field.metadata().is_empty() {
        return None;
    }

    let mut metadata = Vec::new();
    for (key, value) in field.metadata() {
        let key = key.clone().into_bytes();
        metadata.push((key.into(), owned(value.as_bytes())));
    }
    let cells = match cells {
        Some(rows) => Value::List(rows.iter().map(|row| owned(row.data())).collect()),
        None => Value::Null,
    };
    Some(Value::Tuple(vec![Value::Int(n as i128), Value::Struct(metadata), cells]))
}

fn add_extras(extras: &Value<'_>, fields: &mut [Field], arrays: &mut [ArrayRef]) -> Option<()> {
    fn bytes<'v>(value: &'v Value<'_>) -> &'v [u8] {
        if let Value::Bytes(raw) = value { raw } else { &[] }
    }

    let Value::Tuple(items) = extras else { return None };
    let [Value::Int(n), metadata, cells] = &items[..] else { return None };
    let n = usize::try_from(*n).ok()?;

    let text = |raw: &[u8]| String::from_utf8_lossy(raw).into_owned();
    let field = fields.get_mut(n)?;
    let entries = metadata.fields().iter().map(|(key, value)| (text(key), text(bytes(value))));
    *field.metadata_mut() = entries.collect();

    if let (Value::List(cells), DataType::Dictionary(_, value_type)) = (cells, field.data_type()) {
        let build = || {
            let categories = columns_of(&[value_type], cells.iter().map(bytes))?;
            empty_column(field, categories.first())
        };
        arrays[n] = guarded(build).ok()?;
        *field = field.clone().with_dict_is_ordered(true);
    }
    Some(())
}

/// Takes a text that ends with the byte 0 or 1 from `rest`. Also returns whether that byte is 1.
fn take_flagged_text<'d>(rest: &mut &'d [u8]) -> Option<(&'d str, bool)> {
    let len = rest.iter().position(|byte| matches!(byte, 0 | 1))?;
    let flagged = rest.split_off(..=len)?;
    let (flag, text) = flagged.split_last()?;
    let text = str::from_utf8(text).ok()?;
    Some((text, *flag == 1))
}

/// Reverses [`Batch::description`].
pub(super) fn parse_description(description: &[u8]) -> Option<Batch> {
    let mut extras = Vec::new();
    let mut rest = description;
    if let Some(after_tag) = rest.strip_prefix(WITH_EXTRAS)
        && let Some((len, after_len)) = after_tag.split_first_chunk()
    {
        let len = u32::from_le_bytes(*len) as usize;
        let (list, after_list) = after_len.split_at_checked(len)?;
        rest = after_list;
        let Value::List(items) = Value::decode(list)? else { return None };
        extras = items;
    }

    let kind = *rest.split_off_first()?;
    if kind == ARROW_TEMPLATE {
        return Batch::read_arrow(rest).ok();
    }

    let mut fields = Vec::new();
    while !rest.is_empty() {
        let (name, _) = take_flagged_text(&mut rest)?;
        let (data_type, is_nullable) = take_flagged_text(&mut rest)?;
        fields.push(Field::new(name, data_type.parse().ok()?, is_nullable));
    }

    let empty_columns = fields.iter().map(|field| empty_column(field, None));
    let mut arrays: Vec<_> = guarded(|| empty_columns.collect()).ok()?;
    for extra in &extras {
        add_extras(extra, &mut fields, &mut arrays)?;
    }

    let schema = Schema::new(fields);
    assembled(schema.into(), arrays, 0).ok().map(Batch::new)
}

impl Batch {
    /// Whether [`Batch::pack`] supports the types of its columns.
    pub fn can_be_packed(&self) -> bool {
        let fields: Vec<_> =
            self.arrow.columns().iter().map(|array| SortField::new(array.data_type().clone())).collect();
        !fields.is_empty() && RowConverter::supports_fields(&fields)
    }

    /// An empty batch with the same columns and categories.
    ///
    /// # Errors
    /// Fails if the categories have a type that cannot be compared.
    pub fn template(&self) -> Result<Self, String> {
        let columns = self.fields_and_arrays();
        let empty_columns = columns.map(|(field, array)| empty_column(field, categories(field, array)));
        guarded(|| {
            let arrays = empty_columns.collect::<Result<_, _>>()?;
            assembled(self.arrow.schema(), arrays, 0).map(Self::new)
        })
    }

    /// Calls `take` with the cells of each row.
    ///
    /// # Errors
    /// Fails unless it [can be packed](Batch::can_be_packed).
    fn pack_cells(&self, take: &mut dyn FnMut(&[u8])) -> Result<(), String> {
        let rows = guarded(|| rows_of(self.arrow.columns()))?;
        for row in &rows {
            take(row.data());
        }
        Ok(())
    }

    /// Reverses [`Batch::pack_cells`], with this batch as the template. `ends` holds the end offset of each row in
    /// `cells`.
    ///
    /// # Errors
    /// Fails if a row is damaged.
    fn unpack(&self, cells: &[u8], ends: &[usize]) -> Result<Self, String> {
        let starts = std::iter::once(&0).chain(ends);
        let rows = starts.zip(ends).map(|(start, end)| &cells[*start..*end]);
        let schema = self.arrow.schema_ref();

        let restored = |(n, plain): (usize, ArrayRef)| restored(schema.field(n), self.arrow.column(n), plain);

        guarded(|| {
            let types: Vec<_> = self.arrow.columns().iter().map(Array::data_type).collect();
            let arrays = columns_of(&types, rows)?;
            let (fields, arrays): (Vec<_>, Vec<_>) = arrays.into_iter().enumerate().map(restored).unzip();
            let schema = Schema::new_with_metadata(fields, schema.metadata.clone());
            assembled(schema.into(), arrays, ends.len()).map(Self::new)
        })
    }

    /// Encodes the batch's template compactly, without the schema's metadata.
    pub(super) fn description(&self) -> Result<Vec<u8>, String> {
        let stripped = self.without_metadata();
        let mut text = Vec::new();
        let columns = stripped.fields_and_arrays().enumerate();
        let extras: Vec<_> = columns.filter_map(|(n, (field, array))| extras_of(n, field, array)).collect();
        if !extras.is_empty() {
            Value::List(extras).encode(&mut text);
            let len = (text.len() as u32).to_le_bytes();
            text = [WITH_EXTRAS, &len, &text].concat();
        }

        text.push(PLAIN_TEXT);
        for field in stripped.fields() {
            text.extend_from_slice(format!("{}\0{}", field.name(), field.data_type()).as_bytes());
            text.push(u8::from(field.is_nullable()));
        }

        let is_lossless =
            parse_description(&text).is_some_and(|template| template.arrow.schema_ref() == stripped.arrow.schema_ref());
        if is_lossless {
            return Ok(text);
        }

        let mut bytes = vec![ARROW_TEMPLATE];
        stripped.template()?.write_arrow(&mut bytes)?;
        Ok(bytes)
    }

    /// Fails if a description cannot hold the ordered categories of a column.
    fn check_categories(&self) -> Result<(), String> {
        for (field, array) in self.fields_and_arrays() {
            if packed_categories(field, array).is_some_and(|categories| !fit_description(&categories)) {
                return Err(format!(
                    "column {} has more than {} KiB of ordered categories, whose order several even parts cannot \
                     keep; cast it to str, or drop it",
                    field.name(),
                    MAX_CATEGORIES >> 10
                ));
            }
        }
        Ok(())
    }

    /// Calls `take` with each row, as a header and the cells, for an [`Unpacker`]. For an empty batch it calls `take`
    /// once, to pass on the columns.
    ///
    /// # Errors
    /// Fails unless it [can be packed](Batch::can_be_packed), or if a column would lose the order of its categories.
    pub fn pack(&self, take: &mut dyn FnMut([&[u8]; 2])) -> Result<(), String> {
        self.check_categories()?;
        let description = self.description()?;
        let len = (description.len() as u32).to_le_bytes();
        let is_row = u8::from(!self.is_empty());
        let head = [&len[..], &description, &[is_row]].concat();
        if self.is_empty() {
            take([&head, &[]]);
            return Ok(());
        }
        self.pack_cells(&mut |cells| take([&head, cells]))
    }
}

/// Collects the rows that [`Batch::pack`] produced, and rebuilds batches from them.
#[derive(Default)]
pub struct Unpacker {
    kinds: Vec<Kind>,
    /// For each row, the index of its kind, and its index among the rows of that kind.
    order: Vec<(usize, usize)>,
    bytes: usize,
}

/// The collected rows that have the same description, and so the same schema.
struct Kind {
    description: Vec<u8>,
    cells: Vec<u8>,
    ends: Vec<usize>,
}

impl Kind {
    fn batch(&self) -> Result<Batch, String> {
        let template = parse_description(&self.description).ok_or(DAMAGED)?;
        template.unpack(&self.cells, &self.ends)
    }
}

impl Unpacker {
    /// Adds a row. `None` if it is damaged.
    pub fn push(&mut self, row: &[u8]) -> Option<()> {
        let (len, rest) = row.split_first_chunk()?;
        let (description, rest) = rest.split_at_checked(u32::from_le_bytes(*len) as usize)?;
        let (is_row, cells) = rest.split_first()?;

        let number = match self.kinds.iter().position(|kind| kind.description == description) {
            Some(number) => number,
            None => {
                self.kinds.push(Kind { description: description.into(), cells: Vec::new(), ends: Vec::new() });
                self.kinds.len() - 1
            }
        };
        if *is_row == 1 {
            let kind = &mut self.kinds[number];
            self.order.push((number, kind.ends.len()));
            kind.cells.extend_from_slice(cells);
            kind.ends.push(kind.cells.len());
        }

        self.bytes += cells.len();
        Some(())
    }

    /// Whether nothing was added.
    pub fn is_empty(&self) -> bool {
        self.kinds.is_empty()
    }

    /// Whether it has enough rows for a batch.
    pub fn is_full(&self) -> bool {
        self.order.len() >= FULL_ROWS || self.bytes >= FULL_BYTES
    }

    /// Returns the collected rows as batches. If `merges` is set, rows with different schemas are converted to a common
    /// schema where possible, as they are in an output.
    ///
    /// # Errors
    /// Fails if a row is damaged.
    pub fn take(&mut self, merges: bool) -> Result<Vec<Batch>, String> {
        let Self { kinds, order, .. } = std::mem::take(self);
        let batches = kinds.iter().map(Kind::batch).collect::<Result<_, _>>()?;
        Ok(Batch::in_order(batches, &order, merges))
    }
}

impl Batch {
    /// Interleaves the rows of batches with different schemas. `order` has the index of each row's batch, and its number
    /// there, which counts up from 0. For `merges`, see [`Unpacker::take`].
    pub(crate) fn in_order(mut batches: Vec<Self>, order: &[(usize, usize)], merges: bool) -> Vec<Self> {
        if batches.len() == 1 || order.is_empty() {
            batches.truncate(1);
            return batches;
        }
        if merges && let Some(batch) = merged(&batches, order) {
            return vec![batch];
        }

        let slice = |run: &[(usize, usize)]| {
            let (kind, start) = run[0];
            batches[kind].slice(start, run.len())
        };
        let runs = order.chunk_by(|(kind, _), (next_kind, _)| kind == next_kind);
        runs.map(slice).collect()
    }
}

fn merged(batches: &[Batch], order: &[(usize, usize)]) -> Option<Batch> {
    let mut columns = Columns::default();
    for batch in batches {
        columns.merge(&batch.columns());
    }
    let layout = Layout::of(&columns).ok()?;
    if !columns.survive_parquet() {
        return None;
    }

    let fitted = batches.iter().map(|batch| layout.fit(batch).ok()).collect::<Option<Vec<_>>>()?;
    let mut starts = Vec::with_capacity(fitted.len());
    let mut end = 0;
    for batch in &fitted {
        starts.push(end);
        end += batch.len();
    }

    let combined = Batch::concatenated(&fitted)?;
    let rows: Vec<_> = order.iter().map(|(kind, row)| (starts[*kind] + row) as u32).collect();
    combined.take(&rows).ok()
}
