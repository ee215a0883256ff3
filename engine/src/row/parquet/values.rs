//! Converts the cells of Arrow batches to values, with the types that pyarrow gives them. `_codec/nearest.py` gives the
//! same values.

use std::fmt::{Display, Write as _};
use std::ops::Range;

use arrow_array::cast::AsArray as _;
use arrow_array::types::*;
use arrow_array::{Array, ArrayRef, downcast_dictionary_array};
use arrow_schema::{DataType, Field, FieldRef, TimeUnit};

use super::extensions::{self, Tensor};
use super::{annotations, opaque};
use crate::error::{Advice, Message};
use crate::row::{Column, DAY, MAX_DEPTH, SECOND, Text, Value, Zone};

/// The nesting depths of a whole row, and of its cells.
pub(super) const ROW_DEPTH: usize = 0;
pub(super) const COLUMN_DEPTH: usize = 1;
const MILLIS_PER_DAY: i64 = 86_400_000;

/// A field's name, as the name of a field of a [`Value::Struct`].
pub(super) fn owned_name(field: &Field) -> Text<'static> {
    field.name().clone().into_bytes().into()
}

/// Like [`cells`], but the most common columns stay in their arrays.
pub(super) fn column<'a>(field: &Field, array: &'a dyn Array) -> Result<Column<'a>, Message> {
    match plain_column(array) {
        Some(column) => Ok(column),
        None => cells(field, array).map(Column::Values),
    }
}

/// `None` if the array has nulls, or a type that only [`Column::Values`] can hold.
pub(super) fn plain_column(array: &dyn Array) -> Option<Column<'_>> {
    Some(match array.data_type() {
        _ if array.null_count() > 0 => return None,
        DataType::Int32 => {
            let ints = array.as_primitive::<Int32Type>().values();
            Column::Ints(ints.iter().copied().map(i64::from).collect())
        }
        DataType::Int64 => Column::Ints(array.as_primitive::<Int64Type>().values()[..].into()),
        DataType::Float64 => Column::Floats(array.as_primitive::<Float64Type>().values()),
        DataType::Utf8 => {
            let texts = array.as_string::<i32>();
            Column::Texts(texts.value_data(), texts.value_offsets())
        }
        _ => return None,
    })
}

/// All cells of a column.
pub(super) fn cells<'a>(field: &Field, array: &'a dyn Array) -> Result<Vec<Value<'a>>, Message> {
    let text = |text: &'a str| Value::text(text.as_bytes());
    // Fast paths for the most common types, which avoid a dispatch on the type for each cell.
    Ok(match array.data_type() {
        DataType::Int64 => {
            let integer = |n: i64| Value::Int(n.into());
            let cells = array.as_primitive::<Int64Type>().iter();
            cells.map(|cell| cell.map_or(Value::Null, integer)).collect()
        }
        DataType::Float64 => {
            let cells = array.as_primitive::<Float64Type>().iter();
            cells.map(|cell| cell.map_or(Value::Null, Value::Float)).collect()
        }
        DataType::Date32 => {
            let cells = array.as_primitive::<Date32Type>().iter();
            cells.map(|cell| cell.map_or(Value::Null, Value::Date)).collect()
        }
        DataType::Utf8 => array.as_string::<i32>().iter().map(|cell| cell.map_or(Value::Null, text)).collect(),
        DataType::Timestamp(TimeUnit::Microsecond, Some(name)) => {
            instants::<TimestampMicrosecondType>(array, 1000, name)
        }
        DataType::Timestamp(TimeUnit::Nanosecond, Some(name)) => instants::<TimestampNanosecondType>(array, 1, name),
        _ => {
            let mut cells = Vec::with_capacity(array.len());
            for row in 0..array.len() {
                cells.push(cell(field, array, row, COLUMN_DEPTH)?);
            }
            cells
        }
    })
}

/// The cells of a column of timestamps that count units of `unit_nanos`. They share one [`Zone`].
fn instants<T: ArrowTimestampType>(array: &dyn Array, unit_nanos: i128, zone_name: &str) -> Vec<Value<'static>> {
    let zone = Zone::named(zone_name);
    let instant = |count: i64| Value::instant(i128::from(count) * unit_nanos, zone.clone());
    array.as_primitive::<T>().iter().map(|cell| cell.map_or(Value::Null, instant)).collect()
}

/// An example value, whose [`Type`](crate::row::schema::Type) can hold all cells of the array.
pub(super) fn example<'a>(field: &Field, array: &'a dyn Array, depth: usize) -> Value<'a> {
    let inner = |field: &Field, array: &'a ArrayRef| example(field, &**array, depth + 1);
    let is_wide = |n: Option<u64>| n.is_some_and(|n| i64::try_from(n).is_err());
    match array.data_type() {
        _ if array.logical_null_count() == array.len() || depth > MAX_DEPTH => Value::Null,
        DataType::List(item) => Value::List(vec![inner(item, array.as_list::<i32>().values())]),
        DataType::LargeList(item) => Value::List(vec![inner(item, array.as_list::<i64>().values())]),
        DataType::FixedSizeList(item, _) => {
            let dimensions = Tensor::of(field).map_or(1, |tensor| tensor.dimensions());
            let mut example = inner(item, array.as_fixed_size_list().values());
            for _ in 0..dimensions {
                example = Value::List(vec![example]);
            }
            example
        }
        DataType::Struct(children) => {
            let columns = children.iter().zip(array.as_struct().columns());
            let examples = columns.map(|(field, column)| (owned_name(field), inner(field, column)));
            Value::Struct(examples.collect())
        }
        DataType::Map(..) => {
            let entries = array.as_map().entries();
            let pair = entries.fields().iter().zip(entries.columns()).map(|(field, column)| inner(field, column));
            Value::List(vec![Value::Tuple(pair.collect())])
        }
        DataType::Dictionary(..) => inner(field, array.as_any_dictionary().values()),
        DataType::UInt64 if array.as_primitive::<UInt64Type>().iter().any(is_wide) => Value::Int(u64::MAX.into()),
        // A value of 1 ns makes the column keep that precision.
        DataType::Timestamp(TimeUnit::Nanosecond, None) => Value::DateTime(1),
        DataType::Timestamp(TimeUnit::Nanosecond, Some(name)) => Value::instant(1, Zone::named(name)),
        DataType::Duration(TimeUnit::Nanosecond) => Value::Duration(1),
        DataType::Time64(TimeUnit::Nanosecond) => Value::Time(1),
        _ => match (0..array.len()).find(|row| array.is_valid(*row)) {
            Some(row) => cell(field, array, row, depth).unwrap_or(Value::Null),
            None => Value::Null,
        },
    }
}

pub(super) fn fields<'a>(
    fields: &'a [FieldRef],
    columns: &'a [ArrayRef],
    row: usize,
    depth: usize,
) -> Result<Value<'a>, Message> {
    let mut cells = Vec::with_capacity(fields.len());
    for (field, column) in fields.iter().zip(columns) {
        let name = field.name().as_bytes();
        let value = cell(field, &**column, row, depth + 1)?;
        cells.push((name.into(), value));
    }
    Ok(Value::Struct(cells))
}

fn items<'a>(field: &Field, array: &'a dyn Array, rows: Range<usize>, depth: usize) -> Result<Value<'a>, Message> {
    rows.map(|row| cell(field, array, row, depth + 1)).collect::<Result<_, _>>().map(Value::List)
}

pub(super) fn cell<'a>(field: &Field, array: &'a dyn Array, row: usize, depth: usize) -> Result<Value<'a>, Message> {
    macro_rules! read {
        ($type:ty) => {
            array.as_primitive::<$type>().value(row)
        };
    }

    macro_rules! decimal {
        ($type:ty, $scale:expr) => {
            Value::Decimal(with_point(read!($type), *$scale).into())
        };
    }

    macro_rules! item_range {
        ($list:expr) => {
            $list.value_offsets()[row] as usize..$list.value_offsets()[row + 1] as usize
        };
    }

    macro_rules! nanos {
        ($unit:expr, $second:ty, $milli:ty, $micro:ty, $nano:ty) => {
            match $unit {
                TimeUnit::Second => i128::from(read!($second)) * SECOND,
                TimeUnit::Millisecond => i128::from(read!($milli)) * 1_000_000,
                TimeUnit::Microsecond => i128::from(read!($micro)) * 1000,
                TimeUnit::Nanosecond => i128::from(read!($nano)),
            }
        };
    }

    Ok(match array.data_type() {
        _ if depth > MAX_DEPTH => return Err(format!("a column has more than {MAX_DEPTH} levels").into()),
        _ if array.is_null(row) => Value::Null,
        DataType::Null => Value::Null,
        DataType::Boolean => Value::Bool(array.as_boolean().value(row)),
        DataType::Int8 if extensions::is_bool8(field) => Value::Bool(read!(Int8Type) != 0),
        DataType::Int8 => Value::Int(read!(Int8Type).into()),
        DataType::Int16 => Value::Int(read!(Int16Type).into()),
        DataType::Int32 => Value::Int(read!(Int32Type).into()),
        DataType::Int64 => Value::Int(read!(Int64Type).into()),
        DataType::UInt8 => Value::Int(read!(UInt8Type).into()),
        DataType::UInt16 => Value::Int(read!(UInt16Type).into()),
        DataType::UInt32 => Value::Int(read!(UInt32Type).into()),
        DataType::UInt64 => Value::Int(read!(UInt64Type).into()),
        DataType::Float16 => Value::Float(read!(Float16Type).into()),
        DataType::Float32 => Value::Float(read!(Float32Type).into()),
        DataType::Float64 => Value::Float(read!(Float64Type)),
        DataType::Decimal32(_, scale) => decimal!(Decimal32Type, scale),
        DataType::Decimal64(_, scale) => decimal!(Decimal64Type, scale),
        DataType::Decimal128(_, scale) => match i64::try_from(read!(Decimal128Type)) {
            Ok(small) => Value::Decimal(with_point(small, *scale).into()),
            Err(_) => decimal!(Decimal128Type, scale),
        },
        DataType::Decimal256(_, scale) => decimal!(Decimal256Type, scale),
        DataType::Utf8 => Value::text(array.as_string::<i32>().value(row).as_bytes()),
        DataType::LargeUtf8 => Value::text(array.as_string::<i64>().value(row).as_bytes()),
        DataType::Utf8View => Value::text(array.as_string_view().value(row).as_bytes()),
        DataType::Binary => {
            let bytes = array.as_binary::<i32>().value(row);
            match field.extension_type_name() {
                Some(opaque::VALUES) => Value::decode(bytes).ok_or("a batch is damaged")?,
                Some(opaque::OBJECTS) => return Err(format!("column {} has objects", field.name()).into()),
                _ => Value::Bytes(bytes.into()),
            }
        }
        DataType::LargeBinary => Value::Bytes(array.as_binary::<i64>().value(row).into()),
        DataType::BinaryView => Value::Bytes(array.as_binary_view().value(row).into()),
        DataType::FixedSizeBinary(_) if annotations::is_interval(field) => {
            let name = field.name();
            return Err(Message::advised(
                format!("column {name} has intervals, whose months a row cannot hold"),
                Advice::LeaveColumnOut,
            ));
        }
        DataType::FixedSizeBinary(_) => {
            let bytes = array.as_fixed_size_binary().value(row);
            match bytes.try_into() {
                Ok(uuid) if field.extension_type_name() == Some("arrow.uuid") => Value::Uuid(u128::from_be_bytes(uuid)),
                _ => Value::Bytes(bytes.into()),
            }
        }
        DataType::Date32 => Value::Date(read!(Date32Type)),
        DataType::Date64 => {
            let days = read!(Date64Type).div_euclid(MILLIS_PER_DAY);
            Value::Date(i32::try_from(days).unwrap_or(i32::MAX))
        }
        DataType::Time32(unit) | DataType::Time64(unit) => {
            let nanos =
                nanos!(unit, Time32SecondType, Time32MillisecondType, Time64MicrosecondType, Time64NanosecondType);
            Value::Time(nanos.rem_euclid(DAY) as i64)
        }
        DataType::Timestamp(unit, zone) => {
            let nanos = nanos!(
                unit,
                TimestampSecondType,
                TimestampMillisecondType,
                TimestampMicrosecondType,
                TimestampNanosecondType
            );
            match zone {
                Some(name) => Value::instant(nanos, Zone::named(name)),
                None => Value::DateTime(nanos),
            }
        }
        DataType::Duration(unit) => Value::Duration(nanos!(
            unit,
            DurationSecondType,
            DurationMillisecondType,
            DurationMicrosecondType,
            DurationNanosecondType
        )),
        DataType::List(item) => {
            let list = array.as_list::<i32>();
            items(item, &**list.values(), item_range!(list), depth)?
        }
        DataType::LargeList(item) => {
            let list = array.as_list::<i64>();
            items(item, &**list.values(), item_range!(list), depth)?
        }
        DataType::FixedSizeList(item, len) => {
            let len = *len as usize;
            let list = array.as_fixed_size_list();
            let start = row * len;
            match Tensor::of(field) {
                Some(tensor) => tensor.nested(|n| cell(item, &**list.values(), start + n, depth + 1))?,
                None => items(item, &**list.values(), start..start + len, depth)?,
            }
        }
        DataType::Struct(children) => fields(children, array.as_struct().columns(), row, depth)?,
        DataType::Map(..) => {
            let map = array.as_map();
            let entries = map.entries();
            let entry = |n| {
                let columns = entries.fields().iter().zip(entries.columns());
                let key_and_value = columns.map(|(field, column)| cell(field, &**column, n, depth + 2));
                key_and_value.collect::<Result<_, _>>().map(Value::Tuple)
            };
            let pairs = item_range!(map).map(entry).collect::<Result<_, _>>()?;
            Value::List(pairs)
        }
        other => {
            let key = downcast_dictionary_array!(array => array.key(row), _ => None);
            let unknown =
                || Message::advised(format!("column {} has the type {other}", field.name()), Advice::LeaveColumnOut);
            let (key, dictionary) = key.zip(array.as_any_dictionary_opt()).ok_or_else(unknown)?;
            cell(field, &**dictionary.values(), key, depth)?
        }
    })
}

/// Formats `integer` divided by ten to the power of `scale` as a decimal number.
fn with_point(integer: impl Display, scale: i8) -> String {
    let mut text = String::with_capacity(24);
    // Writing to a string cannot fail.
    let _ = write!(text, "{integer}");
    let sign_len = usize::from(text.starts_with('-'));
    let places = usize::from(scale.unsigned_abs());
    if scale <= 0 {
        text.extend(std::iter::repeat_n('0', places));
        return text;
    }

    while text.len() <= sign_len + places {
        text.insert(sign_len, '0');
    }

    text.insert(text.len() - places, '.');
    text
}
