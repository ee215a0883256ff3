//! Builds Arrow arrays from values, and checks that values fit their column's type.

use std::sync::Arc;

use arrow_array::*;
use arrow_buffer::{NullBuffer, OffsetBuffer};
use arrow_schema::{ArrowError, Field, extension};

use super::NULLABLE;
use crate::error::Message;
use crate::row::schema::{Fields, MAX_DIGITS, MICRO, Type};
use crate::row::text::not_utf8;
use crate::row::{Cells, Value, Zone};

const UUID_BYTES: i32 = 16;

/// An example value of a type, adjusted so that Parquet can store it. Tuples become lists if all their items fit one
/// type. Parquet has no empty structs, so these get a placeholder field that is always null.
pub(super) fn settle(ty: &Type) -> Value<'static> {
    match ty {
        Type::List(item) => Value::List(vec![settle(item)]),
        Type::Tuple(types) => {
            let common = Type::common(types);
            let fit_common_type = types.iter().all(|ty| check(&common, &ty.example()).is_ok());
            if fit_common_type {
                Value::List(vec![settle(&common)])
            } else {
                Value::Tuple(types.iter().map(settle).collect())
            }
        }
        Type::Struct(fields) if fields.all.is_empty() => Value::Struct(vec![(b"_".into(), Value::Null)]),
        Type::Struct(fields) => {
            let examples = fields.all.iter().map(|(name, ty)| (name.clone().into(), settle(ty)));
            Value::Struct(examples.collect())
        }
        other => other.example(),
    }
}

/// The path of a field, and what is wrong with its value.
pub(super) type Misfit = (String, Message);

pub(super) fn check_fields(fields: &Fields, row: &Value<'_>) -> Result<(), Misfit> {
    for (n, (name, value)) in row.fields().iter().enumerate() {
        let checked = match fields.find(name, n) {
            _ if str::from_utf8(name).is_err() => Err((String::new(), "has a name that is not UTF-8".into())),
            Some(number) => check(fields.type_at(number), value),
            // A field is unknown if there were too many, which `arrange` reports.
            None => match fields.arrange(row) {
                Ok(_) => Ok(()),
                Err(e) => Err((String::new(), format!("cannot be added: {e}").into())),
            },
        };
        if let Err((path, reason)) = checked {
            let name = String::from_utf8_lossy(name);
            let path = if path.is_empty() { name.into_owned() } else { format!("{name}.{path}") };
            return Err((path, reason));
        }
    }
    Ok(())
}

pub(super) fn check(ty: &Type, value: &Value<'_>) -> Result<(), Misfit> {
    let require = |fits: bool, reason: &str| if fits { Ok(()) } else { Err((String::new(), Message::from(reason))) };
    match (ty, value) {
        (_, Value::Null) | (Type::Float, Value::Float(_)) => Ok(()),
        (Type::Int, Value::Int(n)) if i64::try_from(*n).is_ok() => Ok(()),
        (Type::Struct(fields), Value::Struct(_)) => check_fields(fields, value),
        (Type::List(ty), Value::List(items) | Value::Tuple(items)) => {
            for item in items {
                check(ty, item)?;
            }
            Ok(())
        }
        (Type::Tuple(types), Value::Tuple(items)) if types.len() == items.len() => {
            for (ty, item) in types.iter().zip(items) {
                check(ty, item)?;
            }
            Ok(())
        }
        (Type::Float, Value::Int(n)) => {
            let is_exact = (*n as f64) as i128 == *n;
            require(is_exact, "has floats, and an integer that a float cannot hold exactly; give it one type")
        }
        (Type::Decimal(scale), Value::Int(_) | Value::Decimal(_)) => require(
            scaled(value, *scale).is_some(),
            "needs more than 38 digits; round its numbers, or write them as text",
        ),
        (Type::Text, Value::Text(text)) if text.is_ascii() || str::from_utf8(text).is_ok() => Ok(()),
        (Type::Text, Value::Text(_)) => Err((String::new(), Message::from("has ") + not_utf8())),
        (Type::DateTime(unit), Value::DateTime(nanos))
        | (Type::Instant(unit, _), Value::Instant(nanos) | Value::Zoned(nanos, _))
        | (Type::Duration(unit), Value::Duration(nanos)) => {
            require(i64::try_from(nanos / unit).is_ok(), "has times that are too far apart for their precision")
        }
        (Type::Time(_), Value::Time(_)) => Ok(()),
        _ if *ty == Type::of(value) => Ok(()),
        _ => {
            let reason = format!("has {}, but also {}; give it one type", ty.name(), Type::of(value).name());
            Err((String::new(), reason.into()))
        }
    }
}

/// A number times ten to the power of `scale`, if that is an integer of at most [`MAX_DIGITS`] digits.
fn scaled(value: &Value<'_>, scale: usize) -> Option<i128> {
    let (digits, value_scale) = match value {
        Value::Int(n) => (*n, 0),
        Value::Decimal(text) => {
            let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
            let digits = [whole, fraction].concat();
            (digits.parse().ok()?, fraction.len())
        }
        _ => return None,
    };

    let shift = scale.checked_sub(value_scale)?;
    let scaled = digits.checked_mul(10i128.pow(shift as u32))?;
    let fits = scaled.unsigned_abs() < 10u128.pow(MAX_DIGITS as u32);
    if fits { Some(scaled) } else { None }
}

/// Transposes structs into columns: returns, for each of `fields`, its value in every struct.
pub(super) fn transposed<'r, 'v>(
    fields: &Fields,
    structs: impl ExactSizeIterator<Item = &'r Value<'v>>,
) -> Vec<Vec<&'r Value<'v>>> {
    let mut columns = vec![vec![&Value::Null; structs.len()]; fields.all.len()];
    for (row, value) in structs.enumerate() {
        for (n, (name, cell)) in value.fields().iter().enumerate() {
            if let Some(column) = fields.find(name, n) {
                columns[column][row] = cell;
            }
        }
    }
    columns
}

fn structs(fields: &Fields, values: &[&Value<'_>]) -> Result<StructArray, ArrowError> {
    let cells = transposed(fields, values.iter().copied());
    let columns = fields.all.iter().zip(cells).map(|((name, ty), cells)| {
        let name = String::from_utf8_lossy(name).into_owned();
        (name, ty, cells)
    });
    struct_array(columns, values)
}

/// Builds the struct array for `values`. `columns` yields the name, the type and the cells of each field.
fn struct_array<'r, 'v: 'r>(
    columns: impl Iterator<Item = (String, &'r Type, Vec<&'r Value<'v>>)>,
    values: &[&Value<'_>],
) -> Result<StructArray, ArrowError> {
    let mut fields = Vec::new();
    let mut arrays = Vec::new();
    for (name, ty, cells) in columns {
        let (field, array) = column(&name, ty, &cells)?;
        fields.push(field);
        arrays.push(array);
    }
    StructArray::try_new(fields.into(), arrays, nulls(values))
}

pub(super) fn nulls(values: &[&Value<'_>]) -> Option<NullBuffer> {
    let nulls: NullBuffer = values.iter().map(|value| **value != Value::Null).collect();
    if nulls.null_count() > 0 { Some(nulls) } else { None }
}

pub(super) fn items<'r, 'v>(value: &'r Value<'v>) -> &'r [Value<'v>] {
    if let Value::List(items) | Value::Tuple(items) = value { items } else { &[] }
}

pub(super) fn column(name: &str, ty: &Type, values: &[&Value<'_>]) -> Result<(Field, ArrayRef), ArrowError> {
    macro_rules! cells {
        ($($pattern:pat => $cell:expr),*) => {
            values.iter().map(|value| match value {
                $($pattern => Some($cell),)*
                _ => None,
            })
        };
    }

    macro_rules! times {
        ($unit:expr, $kind:ident, $micros:ty, $nanos:ty) => {{
            let counts = cells!(Value::$kind(nanos) => (i128::from(*nanos) / $unit) as i64);
            match *$unit {
                MICRO => Arc::new(<$micros>::from_iter(counts)),
                _ => Arc::new(<$nanos>::from_iter(counts)),
            }
        }};
    }

    let array: ArrayRef = match ty {
        Type::Null => Arc::new(NullArray::new(values.len())),
        Type::Bool => Arc::new(BooleanArray::from_iter(cells!(Value::Bool(flag) => *flag))),
        Type::Int => Arc::new(Int64Array::from_iter(cells!(Value::Int(n) => *n as i64))),
        Type::Float => Arc::new(Float64Array::from_iter(cells!(Value::Float(x) => *x, Value::Int(n) => *n as f64))),
        Type::Decimal(scale) => {
            let digits = Decimal128Array::from_iter(values.iter().map(|value| scaled(value, *scale)));
            Arc::new(digits.with_precision_and_scale(MAX_DIGITS as u8, *scale as i8)?)
        }
        Type::Text => {
            let bytes = BinaryArray::from_iter(cells!(Value::Text(text) => &**text));
            Arc::new(StringArray::try_from_binary(bytes)?)
        }
        Type::Bytes => Arc::new(BinaryArray::from_iter(cells!(Value::Bytes(raw) => &**raw))),
        Type::Uuid => {
            let uuids = cells!(Value::Uuid(n) => n.to_be_bytes());
            Arc::new(FixedSizeBinaryArray::try_from_sparse_iter_with_size(uuids, UUID_BYTES)?)
        }
        Type::Date => Arc::new(Date32Array::from_iter(cells!(Value::Date(days) => *days))),
        Type::Time(unit) => times!(unit, Time, Time64MicrosecondArray, Time64NanosecondArray),
        Type::DateTime(unit) => times!(unit, DateTime, TimestampMicrosecondArray, TimestampNanosecondArray),
        Type::Instant(unit, zone) => {
            let counts = cells!(Value::Instant(nanos) | Value::Zoned(nanos, _) => (nanos / unit) as i64);
            let zone = zone.as_ref().map_or("UTC", Zone::name);
            match *unit {
                MICRO => Arc::new(TimestampMicrosecondArray::from_iter(counts).with_timezone(zone)),
                _ => Arc::new(TimestampNanosecondArray::from_iter(counts).with_timezone(zone)),
            }
        }
        Type::Duration(unit) => times!(unit, Duration, DurationMicrosecondArray, DurationNanosecondArray),
        Type::List(item_type) => {
            let flattened: Vec<_> = values.iter().flat_map(|list| items(list)).collect();
            let (field, elements) = column("element", item_type, &flattened)?;
            let offsets = OffsetBuffer::from_lengths(values.iter().map(|list| items(list).len()));
            Arc::new(ListArray::try_new(field.into(), offsets, elements, nulls(values))?)
        }
        Type::Tuple(types) => {
            let columns = types.iter().enumerate().map(|(n, ty)| {
                let name = format!("_{}", n + 1);
                let cells = values.iter().map(|tuple| items(tuple).get(n).unwrap_or(&Value::Null));
                (name, ty, cells.collect())
            });
            Arc::new(struct_array(columns, values)?)
        }
        Type::Struct(fields) => Arc::new(structs(fields, values)?),
    };

    let mut field = Field::new(name, array.data_type().clone(), NULLABLE);
    if *ty == Type::Uuid {
        field = field.with_extension_type(extension::Uuid);
    }
    Ok((field, array))
}

pub(super) fn type_of_cells(cells: &Cells<'_>) -> Type {
    match cells {
        Cells::Nulls(_) => Type::Null,
        Cells::Ints(_) => Type::Int,
        Cells::Floats(_) => Type::Float,
        Cells::Dates(_) => Type::Date,
        Cells::Texts(_) => Type::Text,
        Cells::Values(values) => {
            let mut ty = Type::Null;
            for value in values {
                ty.add(value);
            }
            ty
        }
    }
}

/// Like [`column()`], with the type from [`type_of_cells`]. `None` if a cell does not fit that type.
pub(super) fn column_of_cells(name: &str, ty: &Type, cells: &Cells<'_>) -> Option<(Field, ArrayRef)> {
    let array: ArrayRef = match cells {
        Cells::Nulls(count) => Arc::new(NullArray::new(*count)),
        Cells::Ints(ints) => Arc::new(Int64Array::from_iter(ints.iter().copied())),
        Cells::Floats(floats) => Arc::new(Float64Array::from_iter(floats.iter().copied())),
        Cells::Dates(dates) => Arc::new(Date32Array::from_iter(dates.iter().copied())),
        Cells::Texts(texts) => {
            let bytes = BinaryArray::from_iter(texts.iter().copied());
            Arc::new(StringArray::try_from_binary(bytes).ok()?)
        }
        Cells::Values(values) => {
            for value in values {
                check(ty, value).ok()?;
            }
            let values: Vec<_> = values.iter().collect();
            return column(name, ty, &values).ok();
        }
    };

    let field = Field::new(name, array.data_type().clone(), NULLABLE);
    Some((field, array))
}
