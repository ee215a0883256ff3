//! Opaque columns hold the cells that no type of Arrow would keep unchanged, each as bytes. One odd cell then costs
//! neither the other columns their types, nor the rows their place in a batch.
//!
//! - A column of *values* has a [`Value`] in each cell, such as JSON's numbers of both kinds. It is read like any other.
//! - A column of *objects* has bytes that only the engine's caller understands, such as Python's. The engine only moves
//!   them. Unpickling them can run code, so [`refuse_objects`] rejects such columns in inputs.

use std::mem::discriminant;
use std::sync::Arc;

use arrow_array::builder::BinaryBuilder;
use arrow_array::cast::AsArray as _;
use arrow_array::{ArrayRef, BinaryArray, ListArray, StructArray};
use arrow_buffer::OffsetBuffer;
use arrow_schema::extension::EXTENSION_TYPE_NAME_KEY;
use arrow_schema::{ArrowError, DataType, Field, Metadata, Schema};

use super::batch::{assembled, guarded};
use super::{Batch, NULLABLE, build, depth};
use crate::row::Value;
use crate::row::schema::Type;

/// The names of their extension types.
pub(super) const VALUES: &str = "gristmill.values";
pub(super) const OBJECTS: &str = "gristmill.objects";

fn opaque_field(name: &str, extension: &str) -> Field {
    let metadata = Metadata::from_iter([(EXTENSION_TYPE_NAME_KEY, extension)]);
    Field::new(name, DataType::Binary, NULLABLE).with_metadata(metadata)
}

/// Whether a field is of this extension type, or has such a field at any depth.
fn contains(field: &Field, extension: &str) -> bool {
    use DataType::*;

    fn type_contains(data_type: &DataType, extension: &str) -> bool {
        match data_type {
            List(item) | LargeList(item) | FixedSizeList(item, _) | Map(item, _) => contains(item, extension),
            Struct(fields) => fields.iter().any(|field| contains(field, extension)),
            Dictionary(_, values) => type_contains(values, extension),
            _ => false,
        }
    }
    field.extension_type_name() == Some(extension) || type_contains(field.data_type(), extension)
}

/// Fails if a schema from outside claims to have objects.
pub(super) fn refuse_objects(schema: &Schema) -> Result<(), ArrowError> {
    match schema.fields().iter().find(|field| contains(field, OBJECTS)) {
        Some(field) => Err(ArrowError::SchemaError(format!("column {} has the reserved type {OBJECTS}", field.name()))),
        None => Ok(()),
    }
}

/// Builds a column that gives these very cells back. It is opaque from the level on at which they differ in type.
fn exact_column(name: &str, cells: &[&Value<'_>]) -> Result<(Field, ArrayRef), ArrowError> {
    let mut present = cells.iter().copied().filter(|cell| !matches!(cell, Value::Null));
    let Some(first) = present.clone().next() else { return build::column(name, &Type::Null, cells) };

    let typed = match first {
        Value::List(_) if present.all(|cell| matches!(cell, Value::List(_))) => Some(exact_lists(name, cells)?),
        Value::Struct(fields) if !fields.is_empty() && present.all(|cell| has_names_of(first, cell)) => {
            exact_structs(name, first, cells)
        }
        Value::Int(_) if present.all(|cell| matches!(cell, Value::Int(n) if i64::try_from(*n).is_ok())) => {
            Some(build::column(name, &Type::Int, cells)?)
        }
        Value::Bool(_) | Value::Float(_) | Value::Text(_) | Value::Bytes(_) | Value::Date(_)
            if present.all(|cell| discriminant(cell) == discriminant(first)) =>
        {
            // This fails for text that is not UTF-8.
            build::column(name, &Type::of(first), cells).ok()
        }
        _ => None,
    };
    Ok(typed.unwrap_or_else(|| column_of_values(name, cells)))
}

fn has_names_of(first: &Value<'_>, other: &Value<'_>) -> bool {
    other.fields().iter().map(|(name, _)| name).eq(first.fields().iter().map(|(name, _)| name))
}

fn exact_lists(name: &str, lists: &[&Value<'_>]) -> Result<(Field, ArrayRef), ArrowError> {
    let items: Vec<_> = lists.iter().flat_map(|list| build::items(list)).collect();
    let (item, items) = exact_column("element", &items)?;
    let offsets = OffsetBuffer::from_lengths(lists.iter().map(|list| build::items(list).len()));
    let array: ArrayRef = Arc::new(ListArray::try_new(item.into(), offsets, items, build::nulls(lists))?);
    Ok((Field::new(name, array.data_type().clone(), NULLABLE), array))
}

/// `None` if a name is not UTF-8.
fn exact_structs(name: &str, first: &Value<'_>, structs: &[&Value<'_>]) -> Option<(Field, ArrayRef)> {
    let mut fields = Vec::new();
    let mut arrays = Vec::new();
    for (position, (name, _)) in first.fields().iter().enumerate() {
        let cells = structs.iter().map(|value| value.fields().get(position).map_or(&Value::Null, |(_, cell)| cell));
        let (field, array) = exact_column(str::from_utf8(name).ok()?, &Vec::from_iter(cells)).ok()?;
        fields.push(field);
        arrays.push(array);
    }

    let array: ArrayRef = Arc::new(StructArray::try_new(fields.into(), arrays, build::nulls(structs)).ok()?);
    Some((Field::new(name, array.data_type().clone(), NULLABLE), array))
}

fn column_of_values(name: &str, cells: &[&Value<'_>]) -> (Field, ArrayRef) {
    let mut builder = BinaryBuilder::new();
    let mut encoded = Vec::new();
    for cell in cells {
        if matches!(cell, Value::Null) {
            builder.append_null();
        } else {
            encoded.clear();
            cell.encode(&mut encoded);
            builder.append_value(&encoded);
        }
    }
    (opaque_field(name, VALUES), Arc::new(builder.finish()))
}

impl Batch {
    /// Builds a batch that gives these very cells back. `None` if they have too many levels.
    pub(crate) fn of_exact_cells(names: &[&str], columns: &[Vec<&Value<'_>>], rows: usize) -> Option<Self> {
        let build = || {
            let columns = names.iter().zip(columns).map(|(name, cells)| exact_column(name, cells));
            let (fields, arrays): (Vec<_>, Vec<_>) = columns.collect::<Result<_, _>>()?;
            assembled(Schema::new(fields).into(), arrays, rows)
        };
        let batch = Self::new(guarded(build).ok()?);
        depth::check(batch.fields()).ok()?;
        Some(batch)
    }

    /// Whether any column is, or contains, an opaque column of values.
    pub(crate) fn has_opaque_values(&self) -> bool {
        self.fields().iter().any(|field| contains(field, VALUES))
    }

    /// Builds a batch with one column of objects.
    ///
    /// # Errors
    /// Fails if they exceed 2 GiB.
    pub fn of_objects(objects: &[&[u8]]) -> Result<Self, String> {
        guarded(|| {
            let array: ArrayRef = Arc::new(BinaryArray::from_iter_values(objects));
            let schema = Schema::new([opaque_field("", OBJECTS)].map(Arc::new));
            assembled(schema.into(), vec![array], objects.len()).map(Self::new)
        })
    }

    /// The cells of column `n`, if it has objects. A join gives `None` to a row without a match.
    pub fn objects(&self, n: usize) -> Option<Vec<Option<&[u8]>>> {
        if !self.is_column_of_objects(n) {
            return None;
        }
        Some(self.arrow.column(n).as_binary_opt::<i32>()?.iter().collect())
    }

    /// Whether column `n` has objects.
    pub fn is_column_of_objects(&self, n: usize) -> bool {
        self.fields()[n].extension_type_name() == Some(OBJECTS)
    }

    /// Whether any column has objects.
    pub fn has_objects(&self) -> bool {
        (0..self.fields().len()).any(|n| self.is_column_of_objects(n))
    }
}
