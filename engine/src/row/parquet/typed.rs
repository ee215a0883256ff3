//! Builds columns of a given Arrow type from values. It reverses `values`, and refuses what would not read back.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow_array::types::*;
use arrow_array::*;
use arrow_buffer::{OffsetBuffer, i256};
use arrow_schema::{DataType, Field, FieldRef, Fields, Schema, TimeUnit};

use super::batch::{assembled, guarded, is_same};
use super::description::{describe, parse_description};
use super::dictionary::encoded;
use super::extensions::storage_cells;
use super::planned::derived_field;
use super::{Batch, build, values};
use crate::row::{Cells, Derived, SECOND, Value};

impl Batch {
    /// Encodes the types of columns that hold cells of this batch, for [`Batch::agreed_types`]. Each entry is a new
    /// name, the name of a column, and how the new one is derived from it.
    pub(crate) fn describe_types(&self, columns: &[(&str, &str, Derived)]) -> Result<Vec<u8>, String> {
        let mut fields = Vec::new();
        for (new_name, name, derived) in columns {
            if let Some((_, source)) = self.fields().find(name)
                && *source.data_type() != DataType::Null
                && let Some(field) = derived_field(source, *derived)
            {
                fields.push(field.with_name(*new_name));
            }
        }

        describe(Schema::new(fields))
    }

    /// An empty batch with the columns of `known`, and with those on whose type all descriptions agree. `None` if one
    /// is damaged.
    pub(crate) fn agreed_types(known: Option<&Self>, descriptions: &[&[u8]]) -> Option<Self> {
        let described: Vec<_> = descriptions.iter().map(|bytes| parse_description(bytes)).collect::<Option<_>>()?;
        let templates = || known.into_iter().chain(&described);

        let mut by_name = BTreeMap::<&String, Option<&FieldRef>>::new();
        for field in templates().flat_map(Self::fields) {
            let agreed = by_name.entry(field.name()).or_insert(Some(field));
            if *agreed != Some(field) {
                *agreed = None;
            }
        }

        let fields: Fields = by_name.into_values().flatten().cloned().collect();
        Some(Self::new(RecordBatch::new_empty(Schema::new(fields).into())))
    }

    /// Builds a batch with these columns. Those that `template` has get its types, and the others get the types of
    /// their cells. `None` if a cell does not fit, or would not read back unchanged.
    pub(crate) fn of_typed_cells(names: &[String], columns: &[Cells<'_>], template: Option<&Self>) -> Option<Self> {
        let mut fields = Vec::new();
        let mut arrays = Vec::new();
        for (name, cells) in names.iter().zip(columns) {
            let known = template.and_then(|template| template.fields().find(name));
            let (field, array) = match known {
                Some((_, field)) => (Field::clone(field), of_known_type(field, cells)?),
                None => of_inferred_type(name, cells)?,
            };
            fields.push(field);
            arrays.push(array);
        }

        let rows = arrays.first()?.len();
        let metadata = template.map(|template| template.arrow.schema_ref().metadata.clone());
        let schema = Schema::new_with_metadata(fields, metadata.unwrap_or_default());
        assembled(schema.into(), arrays, rows).ok().map(Self::new)
    }
}

fn of_inferred_type(name: &str, cells: &Cells<'_>) -> Option<(Field, ArrayRef)> {
    let inferred = build::type_of_cells(cells);
    if !inferred.survives_parquet() {
        return None;
    }

    let (field, array) = build::column_of_cells(name, &inferred, cells)?;
    if let Cells::Values(written) = cells {
        let read_back = values::cells(&field, &array).ok()?;
        if !read_back.iter().zip(written).all(|(read, written)| is_same(read, written)) {
            return None;
        }
    }
    Some((field, array))
}

fn of_known_type(field: &Field, cells: &Cells<'_>) -> Option<ArrayRef> {
    let is_direct = matches!(
        (field.data_type(), cells),
        (DataType::Int64, Cells::Ints(_)) | (DataType::Float64, Cells::Floats(_)) | (DataType::Utf8, Cells::Texts(_))
    );
    if is_direct {
        return of_inferred_type("", cells).map(|(_, array)| array);
    }

    let cells = cells.to_values();
    let cells: Vec<_> = cells.iter().collect();
    guarded(|| Ok(column_of_field(field, &cells))).ok()?
}

/// Converts each cell that is not null. `None` if one cannot be converted.
fn converted<'c, T, A: FromIterator<Option<T>>>(
    cells: &[&'c Value<'c>],
    convert: impl Fn(&'c Value<'c>) -> Option<T>,
) -> Option<A> {
    let optional = |cell: &&'c Value<'c>| if **cell == Value::Null { Some(None) } else { convert(cell).map(Some) };
    cells.iter().map(optional).collect()
}

/// A column that stores each cell as an integer.
fn integers<T>(data_type: &DataType, cells: &[&Value<'_>]) -> Option<ArrayRef>
where
    T: ArrowPrimitiveType<Native: TryFrom<i128>>,
{
    let array: PrimitiveArray<T> = converted(cells, |cell| integer(data_type, cell)?.try_into().ok())?;
    Some(Arc::new(array.with_data_type(data_type.clone())))
}

fn integer(data_type: &DataType, cell: &Value<'_>) -> Option<i128> {
    let in_unit = |nanos: i128, unit: &TimeUnit| {
        let unit_nanos = match unit {
            TimeUnit::Second => SECOND,
            TimeUnit::Millisecond => 1_000_000,
            TimeUnit::Microsecond => 1000,
            TimeUnit::Nanosecond => 1,
        };
        if nanos % unit_nanos == 0 { Some(nanos / unit_nanos) } else { None }
    };

    match (data_type, cell) {
        (DataType::Decimal32(precision, scale), _)
        | (DataType::Decimal64(precision, scale), _)
        | (DataType::Decimal128(precision, scale), _) => digits(cell, *precision, *scale)?.to_i128(),
        (_, Value::Int(n)) if data_type.is_integer() => Some(*n),
        (DataType::Date32, Value::Date(days)) => Some((*days).into()),
        (DataType::Date64, Value::Date(days)) => in_unit(crate::row::start_of(*days), &TimeUnit::Millisecond),
        (DataType::Time32(unit) | DataType::Time64(unit), Value::Time(nanos)) => in_unit((*nanos).into(), unit),
        (DataType::Timestamp(unit, None), Value::DateTime(nanos))
        | (DataType::Timestamp(unit, Some(_)), Value::Instant(nanos) | Value::Zoned(nanos, _))
        | (DataType::Duration(unit), Value::Duration(nanos)) => in_unit(*nanos, unit),
        _ => None,
    }
}

/// A number times ten to the power of `scale`, if that is an integer of at most `precision` digits.
fn digits(cell: &Value<'_>, precision: u8, scale: i8) -> Option<i256> {
    let text = match cell {
        Value::Decimal(text) => text.to_string(),
        Value::Int(n) => n.to_string(),
        _ => return None,
    };
    let (whole, fraction) = text.split_once('.').unwrap_or((&text, ""));
    let padding = usize::try_from(scale).ok()?.checked_sub(fraction.len())?;
    let all_digits = [whole, fraction, &"0".repeat(padding)].concat();

    let significant = all_digits.trim_start_matches(['-', '0']).len();
    if significant <= usize::from(precision) { i256::from_string(&all_digits) } else { None }
}

/// A column of floats. `narrowed` may round, but a cell that it changes is refused.
fn floats<T>(cells: &[&Value<'_>], narrowed: fn(f64) -> T::Native) -> Option<ArrayRef>
where
    T: ArrowPrimitiveType<Native: Into<f64>>,
{
    let array: PrimitiveArray<T> = converted(cells, |cell| {
        let x = match cell {
            Value::Float(x) => *x,
            Value::Int(n) if (*n as f64) as i128 == *n => *n as f64,
            _ => return None,
        };
        let narrow = narrowed(x);
        if x.is_nan() || narrow.into() == x { Some(narrow) } else { None }
    })?;
    Some(Arc::new(array))
}

fn text<'c>(cell: &'c Value<'_>) -> Option<&'c str> {
    if let Value::Text(text) = cell { str::from_utf8(text).ok() } else { None }
}

fn bytes<'c>(cell: &'c Value<'_>) -> Option<&'c [u8]> {
    if let Value::Bytes(bytes) = cell { Some(bytes) } else { None }
}

fn fixed_bytes(len: i32, cells: &[&Value<'_>]) -> Option<ArrayRef> {
    let items: Vec<Option<Vec<u8>>> = converted(cells, |cell| match cell {
        Value::Uuid(n) => Some(n.to_be_bytes().to_vec()),
        _ => bytes(cell).map(Vec::from),
    })?;
    let array = FixedSizeBinaryArray::try_from_sparse_iter_with_size(items.into_iter(), len).ok()?;
    Some(Arc::new(array))
}

/// The items of all lists as one column, and the length of each list. A null list has `null_len` null items.
fn flattened(item: &FieldRef, cells: &[&Value<'_>], null_len: usize) -> Option<(ArrayRef, Vec<usize>)> {
    let mut items = Vec::new();
    let mut lengths = Vec::with_capacity(cells.len());
    for cell in cells {
        let start = items.len();
        match cell {
            Value::Null => items.extend(std::iter::repeat_n(&Value::Null, null_len)),
            Value::List(list) | Value::Tuple(list) => items.extend(list),
            _ => return None,
        }
        lengths.push(items.len() - start);
    }
    Some((column_of_field(item, &items)?, lengths))
}

fn lists<O: OffsetSizeTrait>(item: &FieldRef, cells: &[&Value<'_>]) -> Option<ArrayRef> {
    let (items, lengths) = flattened(item, cells, 0)?;
    let offsets = OffsetBuffer::<O>::from_lengths(lengths);
    Some(Arc::new(GenericListArray::try_new(item.clone(), offsets, items, build::nulls(cells)).ok()?))
}

/// A column of structs. The entries of a map are tuples instead.
fn structs(fields: &Fields, cells: &[&Value<'_>]) -> Option<ArrayRef> {
    let fits = |cell: &&Value<'_>| match cell {
        Value::Null => true,
        Value::Tuple(items) => items.len() == fields.len(),
        Value::Struct(own) => own.iter().all(|(name, _)| fields.iter().any(|field| field.name().as_bytes() == &**name)),
        _ => false,
    };
    if !cells.iter().all(fits) {
        return None;
    }

    let mut arrays = Vec::new();
    for (n, field) in fields.iter().enumerate() {
        let children = cells.iter().map(|cell| match cell {
            Value::Tuple(items) => &items[n],
            _ => cell.field(field.name()).unwrap_or(&Value::Null),
        });
        arrays.push(column_of_field(field, &children.collect::<Vec<_>>())?);
    }
    Some(Arc::new(StructArray::try_new(fields.clone(), arrays, build::nulls(cells)).ok()?))
}

fn column_of_field(field: &Field, cells: &[&Value<'_>]) -> Option<ArrayRef> {
    match storage_cells(field, cells) {
        Some(stored) => column(field.data_type(), &stored.iter().collect::<Vec<_>>()),
        None => column(field.data_type(), cells),
    }
}

fn column(data_type: &DataType, cells: &[&Value<'_>]) -> Option<ArrayRef> {
    macro_rules! as_integers {
        ($type:ty) => {
            integers::<$type>(data_type, cells)?
        };
    }

    if cells.iter().all(|cell| **cell == Value::Null) {
        return Some(new_null_array(data_type, cells.len()));
    }

    Some(match data_type {
        DataType::Boolean => {
            let flag = |cell: &Value<'_>| if let Value::Bool(flag) = cell { Some(*flag) } else { None };
            Arc::new(converted::<_, BooleanArray>(cells, flag)?)
        }
        DataType::Float16 => floats::<Float16Type>(cells, <Float16Type as ArrowPrimitiveType>::Native::from_f64)?,
        DataType::Float32 => floats::<Float32Type>(cells, |x| x as f32)?,
        DataType::Float64 => floats::<Float64Type>(cells, |x| x)?,
        DataType::Decimal32(..) => integers::<Decimal32Type>(data_type, cells)?,
        DataType::Decimal64(..) => integers::<Decimal64Type>(data_type, cells)?,
        DataType::Decimal128(..) => integers::<Decimal128Type>(data_type, cells)?,
        DataType::Decimal256(precision, scale) => {
            let array: Decimal256Array = converted(cells, |cell| digits(cell, *precision, *scale))?;
            Arc::new(array.with_data_type(data_type.clone()))
        }

        DataType::Utf8 => Arc::new(converted::<_, StringArray>(cells, text)?),
        DataType::LargeUtf8 => Arc::new(converted::<_, LargeStringArray>(cells, text)?),
        DataType::Utf8View => Arc::new(converted::<_, StringViewArray>(cells, text)?),
        DataType::Binary => Arc::new(converted::<_, BinaryArray>(cells, bytes)?),
        DataType::LargeBinary => Arc::new(converted::<_, LargeBinaryArray>(cells, bytes)?),
        DataType::BinaryView => Arc::new(converted::<_, BinaryViewArray>(cells, bytes)?),
        DataType::FixedSizeBinary(len) => fixed_bytes(*len, cells)?,

        DataType::List(item) => lists::<i32>(item, cells)?,
        DataType::LargeList(item) => lists::<i64>(item, cells)?,
        DataType::FixedSizeList(item, len) => {
            let (items, lengths) = flattened(item, cells, usize::try_from(*len).ok()?)?;
            if lengths.iter().any(|own| *own != *len as usize) {
                return None;
            }
            Arc::new(FixedSizeListArray::try_new(item.clone(), *len, items, build::nulls(cells)).ok()?)
        }
        DataType::Map(entry, is_sorted) => {
            let (entries, lengths) = flattened(entry, cells, 0)?;
            let entries = entries.as_any().downcast_ref::<StructArray>()?.clone();
            let offsets = OffsetBuffer::from_lengths(lengths);
            Arc::new(MapArray::try_new(entry.clone(), offsets, entries, build::nulls(cells), *is_sorted).ok()?)
        }
        DataType::Struct(fields) => structs(fields, cells)?,
        DataType::Dictionary(index, value_type) => encoded(&column(value_type, cells)?, index, None).ok()?,

        DataType::Duration(TimeUnit::Second) => integers::<DurationSecondType>(data_type, cells)?,
        DataType::Duration(TimeUnit::Millisecond) => integers::<DurationMillisecondType>(data_type, cells)?,
        DataType::Duration(TimeUnit::Microsecond) => integers::<DurationMicrosecondType>(data_type, cells)?,
        DataType::Duration(TimeUnit::Nanosecond) => integers::<DurationNanosecondType>(data_type, cells)?,
        _ if data_type.is_integer() => downcast_integer!(data_type => (as_integers), _ => return None),
        _ => downcast_temporal!(data_type => (as_integers), _ => return None),
    })
}
