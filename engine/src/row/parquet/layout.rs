//! The Arrow schema of an output, and the conversion of rows and batches to that schema.

use std::sync::Arc;

use arrow_array::cast::AsArray as _;
use arrow_array::*;
use arrow_schema::{ArrowError, DataType, Field, FieldRef, Metadata, Schema, TimeUnit};

use super::batch::assembled;
use super::dictionary::{categories, encoded};
use super::leaves::with_leaves;
use super::metadata::restored;
use super::template::{Categories, agreed_categories, empty_column, visit_dictionaries};
use super::write::categories::{is_categorical, narrow_limit};
use super::{Batch, build, depth, lists, values};
use crate::error::Message;
use crate::row::Value;
use crate::row::columns::Columns;
use crate::row::schema::{Fields, MAX_FIELDS, WITH_TYPES};

/// Maximum cells of a batch that is built from rows, missing ones included.
pub(super) const MAX_CELLS: usize = 256 << 10;

/// The type that a batch declares for a column, and the categories of its ordered dictionaries.
#[derive(Clone, Debug)]
pub(crate) struct Declared {
    field: FieldRef,
    categories: Categories,
}

impl PartialEq for Declared {
    fn eq(&self, other: &Self) -> bool {
        self.field == other.field && self.categories == other.categories
    }
}

impl Declared {
    pub(super) fn of(field: &FieldRef, array: &dyn Array) -> Option<Self> {
        let data_type = field.data_type();
        let is_untyped = *data_type == DataType::Null && field.metadata().is_empty();
        if is_untyped || !is_portable(data_type) {
            return None;
        }

        let mut kept = Categories::new();
        visit_dictionaries(field, array, &mut |leaf, dictionary| {
            let can_be_written = |values: &&ArrayRef| {
                is_categorical(leaf.data_type())
                    && narrow_limit(leaf.data_type()).is_none_or(|limit| values.len() <= limit)
            };
            kept.push(categories(leaf, dictionary).filter(can_be_written).cloned());
        });
        Some(Self { field: with_usual_names(field), categories: kept })
    }

    /// Returns its field, with the `ordered` flag set on each dictionary whose categories are known.
    fn output_field(&self) -> FieldRef {
        if self.categories.iter().all(Option::is_none) {
            return self.field.clone();
        }

        let mut categories = self.categories.iter();
        let marked = with_leaves(std::slice::from_ref(&self.field), &mut |leaf| match leaf.data_type() {
            DataType::Dictionary(..) => {
                leaf.clone().with_dict_is_ordered(categories.next().is_some_and(Option::is_some))
            }
            _ => leaf.clone(),
        });
        marked[0].clone()
    }

    pub(crate) fn nullable(&self) -> Self {
        if self.field.is_nullable() {
            return self.clone();
        }

        let field = Field::clone(&self.field).with_nullable(true);
        Self { field: field.into(), categories: self.categories.clone() }
    }

    /// Merges two declared types; `None` if their values differ in type.
    pub(crate) fn agreed(&self, other: &Self) -> Option<Self> {
        let a = &self.field;
        let b = &other.field;
        if *a.data_type() == DataType::Null && a.data_type() != b.data_type() {
            return Some(other.nullable());
        }

        let has_same_extension = a.extension_type_name() == b.extension_type_name()
            && a.extension_type_metadata() == b.extension_type_metadata();
        if !has_same_extension {
            return None;
        }

        let data_type = lists::common_type(a.data_type(), b.data_type())?;
        let categories = agreed_categories(&self.categories, &other.categories);

        // Polars lists the values of an `Enum` in its field's metadata, and reads all other values as missing.
        let is_plain_dictionary =
            matches!(a.data_type(), DataType::Dictionary(..)) && a.extension_type_name().is_none();
        let mut field = a.clone();
        if data_type != *a.data_type() {
            field = Field::clone(a).with_data_type(data_type).into();
        }
        if is_plain_dictionary && a.metadata() != b.metadata() {
            field = Field::clone(a).with_metadata(Metadata::new()).into();
        }

        let both = Self { field, categories };
        Some(if b.is_nullable() { both.nullable() } else { both })
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let schema = Schema::new([self.output_field()]);
        let mut bytes = Vec::new();
        let array = empty_column(&self.field, &self.categories);
        let template = array.and_then(|array| assembled(schema.into(), vec![array], 0));
        // On failure `bytes` stays empty, and `decode` rejects it later.
        if let Ok(template) = template {
            let _ = Batch::new(template).write_arrow(&mut bytes);
        }
        bytes
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let template = Batch::read_arrow(bytes).ok()?;
        let (field, array) = template.fields_and_arrays().next()?;
        Self::of(field, array)
    }
}

/// Renames the inner fields of lists and maps to the names in the Parquet standard. Libraries use different names.
///
/// Also clears the ordered flag of dictionaries, because a file keeps only the order of [categoricals](is_categorical).
fn with_usual_names(field: &FieldRef) -> FieldRef {
    let named = |field: &FieldRef, name| {
        let field = with_usual_names(field);
        FieldRef::from(Field::clone(&field).with_name(name))
    };
    let data_type = match field.data_type() {
        DataType::List(item) => DataType::List(named(item, "element")),
        DataType::LargeList(item) => DataType::LargeList(named(item, "element")),
        DataType::FixedSizeList(item, len) => DataType::FixedSizeList(named(item, "element"), *len),
        DataType::Struct(fields) => DataType::Struct(fields.iter().map(with_usual_names).collect()),
        DataType::Map(entry, is_sorted) if let DataType::Struct(pair) = entry.data_type() => {
            let pair = pair.iter().zip(["key", "value"]).map(|(field, name)| named(field, name));
            let is_nullable = false;
            let entry = Field::new_struct("key_value", pair.collect::<Vec<_>>(), is_nullable);
            DataType::Map(entry.into(), *is_sorted)
        }
        DataType::Dictionary(..) => return Field::clone(field).with_dict_is_ordered(false).into(),
        _ => return field.clone(),
    };
    Field::clone(field).with_data_type(data_type).into()
}

/// Converts an array to the type `target`, which may differ from its own only in field names, dictionary encoding, or
/// as a [common type](lists::common_type) does.
pub(super) fn conformed(array: &ArrayRef, target: &DataType) -> Result<ArrayRef, ArrowError> {
    conformed_with(array, target, &mut [].iter())
}

/// Like [`conformed`]. Each dictionary that it encodes begins with the next of these categories.
pub(super) fn conformed_with(
    array: &ArrayRef,
    target: &DataType,
    categories: &mut std::slice::Iter<'_, Option<ArrayRef>>,
) -> Result<ArrayRef, ArrowError> {
    let mut inner = |field: &FieldRef, array: &ArrayRef| conformed_with(array, field.data_type(), categories);
    let nulls = array.nulls().cloned();
    Ok(match target {
        _ if array.data_type() == target => array.clone(),
        DataType::List(item) => {
            let (offsets, items) = lists::plain_parts(array)?;
            Arc::new(ListArray::try_new(item.clone(), offsets, inner(item, items)?, nulls)?)
        }
        DataType::LargeList(item) => {
            let list = array.as_list::<i64>();
            let values = inner(item, list.values())?;
            Arc::new(LargeListArray::try_new(item.clone(), list.offsets().clone(), values, nulls)?)
        }
        DataType::FixedSizeList(item, len) => {
            let values = inner(item, array.as_fixed_size_list().values())?;
            Arc::new(FixedSizeListArray::try_new(item.clone(), *len, values, nulls)?)
        }
        DataType::Struct(fields) => {
            let columns = fields.iter().zip(array.as_struct().columns()).map(|(field, column)| inner(field, column));
            let arrays = columns.collect::<Result<_, _>>()?;
            Arc::new(StructArray::try_new(fields.clone(), arrays, nulls)?)
        }
        DataType::Map(entry, is_sorted) => {
            let map = array.as_map();
            let entries: ArrayRef = Arc::new(map.entries().clone());
            let entries = inner(entry, &entries)?;
            let entries = entries.as_struct().clone();
            Arc::new(MapArray::try_new(entry.clone(), map.offsets().clone(), entries, nulls, *is_sorted)?)
        }
        DataType::Dictionary(index, _) if array.as_any_dictionary_opt().is_none() => {
            encoded(array, index, categories.next().and_then(Option::as_ref))?
        }
        _ => array.clone(),
    })
}

/// Whether other tools can read a column of this type back from Parquet. The `parquet` crate writes times in seconds
/// and `Date64` as bare integers (`arrow_to_parquet_type` in its `arrow/schema/mod.rs`), and cannot write some other
/// types.
fn is_portable(data_type: &DataType) -> bool {
    match data_type {
        DataType::Timestamp(unit, _) | DataType::Time32(unit) => *unit != TimeUnit::Second,
        DataType::Date64 | DataType::Union(..) | DataType::RunEndEncoded(..) => false,
        DataType::List(item)
        | DataType::LargeList(item)
        | DataType::FixedSizeList(item, _)
        | DataType::Map(item, _) => is_portable(item.data_type()),
        DataType::Struct(fields) => !fields.is_empty() && fields.iter().all(|field| is_portable(field.data_type())),
        DataType::Dictionary(_, values) => is_portable(values),
        _ => true,
    }
}

/// The schema of an output.
#[derive(Clone)]
pub(crate) struct Layout {
    pub(super) schema: Arc<Schema>,
    /// The types of the values in each column.
    fields: Fields,
    /// Maximum rows of a batch that is built from rows.
    pub(super) max_rows: usize,
}

/// Two layouts are equal if they produce files with the same schema.
impl PartialEq for Layout {
    fn eq(&self, other: &Self) -> bool {
        // Arrow's comparison of fields ignores whether a dictionary is ordered, so compare that separately.
        let orders =
            |schema: &Schema| Vec::from_iter(schema.flattened_fields().into_iter().map(Field::dict_is_ordered));
        Arc::ptr_eq(&self.schema, &other.schema)
            || (self.schema == other.schema && orders(&self.schema) == orders(&other.schema))
    }
}

impl Layout {
    pub(crate) fn of(columns: &Columns) -> Result<Self, String> {
        let example = columns.fields.all.iter().map(|(name, ty)| (name.into(), build::settle(ty))).collect();
        let mut fields = Fields::default();
        fields.add(&Value::Struct(example), WITH_TYPES);

        let mut arrow_fields = Vec::with_capacity(fields.all.len());
        for (n, (name, ty)) in fields.all.iter().enumerate() {
            if let Some(declared) = columns.declared(n) {
                arrow_fields.push(declared.output_field());
            } else {
                let name = String::from_utf8_lossy(name);
                let (field, _) = build::column(&name, ty, &[]).map_err(|e| e.to_string())?;
                arrow_fields.push(field.into());
            }
        }

        depth::check(&arrow_fields)?;
        let schema = restored(arrow_fields, columns.metadata().collect());
        let cells_per_row = schema.flattened_fields().len().max(1);
        let max_rows = (MAX_CELLS / cells_per_row).max(1);
        Ok(Self { schema: schema.into(), fields, max_rows })
    }

    /// Checks that a row fits the columns. The error names the column and the reason.
    pub(crate) fn check(&self, row: &Value<'_>) -> Result<(), Message> {
        build::check_fields(&self.fields, row).map_err(|(path, why)| Message::from(format!("column {path} ")) + why)
    }

    /// Builds a batch of one row; `None` if the row does not fit the columns.
    pub(crate) fn batch_of_row(&self, row: &Value<'_>) -> Option<Batch> {
        self.check(row).ok()?;
        self.batch(std::slice::from_ref(row)).ok().map(Batch::new)
    }

    /// Builds a batch from rows that have passed [`Layout::check`].
    pub(super) fn batch(&self, rows: &[Value<'_>]) -> Result<RecordBatch, ArrowError> {
        let columns = build::transposed(&self.fields, rows.iter()).into_iter().enumerate();
        let arrays = columns.map(|(n, cells)| self.array(n, &cells)).collect::<Result<_, _>>()?;
        assembled(self.schema.clone(), arrays, rows.len())
    }

    fn array(&self, n: usize, cells: &[&Value<'_>]) -> Result<ArrayRef, ArrowError> {
        if cells.iter().all(|cell| matches!(cell, Value::Null)) {
            return Ok(new_null_array(self.schema.field(n).data_type(), cells.len()));
        }
        let (_, array) = build::column("", self.fields.type_at(n), cells)?;
        Ok(array)
    }

    /// Converts a batch to this schema. The error holds the index of a row that does not fit, and the reason.
    pub(crate) fn fit(&self, batch: &Batch) -> Result<Batch, (usize, Message)> {
        // An error that concerns a whole column is reported for the first row.
        let at_first_row = |reason: String| (0, Message::from(reason));
        let arrow_error = |e: ArrowError| at_first_row(e.to_string());

        let rows = batch.len();
        let wanted = self.schema.fields();
        let mut arrays: Vec<Option<ArrayRef>> = vec![None; wanted.len()];

        for (position, (field, array)) in batch.fields_and_arrays().enumerate() {
            let name = field.name();
            let too_many =
                || at_first_row(format!("column {name} cannot be added: there are more than {MAX_FIELDS} columns"));
            let n = self.fields.find(name.as_bytes(), position).ok_or_else(too_many)?;
            let wanted_type = wanted[n].data_type();
            if lists::common_type(wanted_type, with_usual_names(field).data_type()).as_ref() == Some(wanted_type) {
                let converted = conformed(array, wanted_type).map_err(arrow_error)?;
                arrays[n] = Some(converted);
                continue;
            }

            let cells = values::cells(field, &**array).map_err(|reason| (0, reason))?;
            for (row, cell) in cells.iter().enumerate() {
                if let Err((path, reason)) = build::check(self.fields.type_at(n), cell) {
                    let separator = if path.is_empty() { "" } else { "." };
                    return Err((row, Message::from(format!("column {name}{separator}{path} ")) + reason));
                }
            }

            let cells: Vec<_> = cells.iter().collect();
            let rebuilt = self.array(n, &cells).map_err(arrow_error)?;
            arrays[n] = Some(rebuilt);
        }

        let filled =
            |(array, field): (Option<_>, &FieldRef)| array.unwrap_or_else(|| new_null_array(field.data_type(), rows));
        let arrays = arrays.into_iter().zip(wanted).map(filled).collect();
        assembled(self.schema.clone(), arrays, rows).map(Batch::new).map_err(arrow_error)
    }
}
