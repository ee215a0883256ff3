//! The cells of Arrow batches as values, with the types that pyarrow gives them.

use std::ops::Range;

use arrow_array::cast::AsArray as _;
use arrow_array::types::*;
use arrow_array::{Array, RecordBatch, downcast_dictionary_array};
use arrow_ipc::writer::StreamWriter;
use arrow_schema::{DataType, Field, FieldRef, TimeUnit};

use crate::row::{DAY, MAX_DEPTH, SECOND, Value};

/// Consecutive rows of a Parquet file.
#[derive(Debug)]
pub struct Batch(pub(super) RecordBatch);

impl Batch {
    /// The rows. One fails if a column has a type that no value has.
    pub fn rows(&self) -> impl ExactSizeIterator<Item = Result<Value<'_>, String>> {
        (0..self.0.num_rows()).map(|row| fields(self.0.schema_ref().fields(), self.0.columns(), row, 0))
    }

    /// Appends the rows as a stream in Arrow's IPC format.
    ///
    /// # Errors
    /// Fails if that format cannot hold them.
    pub fn write_arrow(&self, out: &mut Vec<u8>) -> Result<(), String> {
        let written = StreamWriter::try_new(out, self.0.schema_ref())
            .and_then(|mut stream| stream.write(&self.0).and_then(|()| stream.finish()));
        written.map_err(|e| e.to_string())
    }
}

fn fields<'a>(
    fields: &'a [FieldRef],
    columns: &'a [arrow_array::ArrayRef],
    row: usize,
    depth: usize,
) -> Result<Value<'a>, String> {
    let mut all = Vec::with_capacity(fields.len());
    for (field, column) in fields.iter().zip(columns) {
        all.push((field.name().as_bytes().into(), cell(field, &**column, row, depth + 1)?));
    }
    Ok(Value::Struct(all))
}

fn items<'a>(field: &Field, array: &'a dyn Array, rows: Range<usize>, depth: usize) -> Result<Value<'a>, String> {
    rows.map(|row| cell(field, array, row, depth + 1)).collect::<Result<_, _>>().map(Value::List)
}

fn cell<'a>(field: &Field, array: &'a dyn Array, row: usize, depth: usize) -> Result<Value<'a>, String> {
    macro_rules! of {
        ($type:ty) => {
            array.as_primitive::<$type>().value(row)
        };
    }
    macro_rules! decimal {
        ($type:ty, $scale:expr) => {
            Value::Decimal(with_point(&of!($type).to_string(), *$scale).into())
        };
    }
    macro_rules! between {
        ($list:expr) => {
            $list.value_offsets()[row] as usize..$list.value_offsets()[row + 1] as usize
        };
    }
    macro_rules! nanos {
        ($unit:expr, $second:ty, $milli:ty, $micro:ty, $nano:ty) => {
            match $unit {
                TimeUnit::Second => i128::from(of!($second)) * SECOND,
                TimeUnit::Millisecond => i128::from(of!($milli)) * 1_000_000,
                TimeUnit::Microsecond => i128::from(of!($micro)) * 1000,
                TimeUnit::Nanosecond => i128::from(of!($nano)),
            }
        };
    }
    Ok(match array.data_type() {
        _ if depth > MAX_DEPTH => return Err(format!("a column has more than {MAX_DEPTH} levels")),
        _ if array.is_null(row) => Value::Null,
        DataType::Null => Value::Null,
        DataType::Boolean => Value::Bool(array.as_boolean().value(row)),
        DataType::Int8 => Value::Int(of!(Int8Type).into()),
        DataType::Int16 => Value::Int(of!(Int16Type).into()),
        DataType::Int32 => Value::Int(of!(Int32Type).into()),
        DataType::Int64 => Value::Int(of!(Int64Type).into()),
        DataType::UInt8 => Value::Int(of!(UInt8Type).into()),
        DataType::UInt16 => Value::Int(of!(UInt16Type).into()),
        DataType::UInt32 => Value::Int(of!(UInt32Type).into()),
        DataType::UInt64 => Value::Int(of!(UInt64Type).into()),
        DataType::Float16 => Value::Float(of!(Float16Type).into()),
        DataType::Float32 => Value::Float(of!(Float32Type).into()),
        DataType::Float64 => Value::Float(of!(Float64Type)),
        DataType::Decimal32(_, scale) => decimal!(Decimal32Type, scale),
        DataType::Decimal64(_, scale) => decimal!(Decimal64Type, scale),
        DataType::Decimal128(_, scale) => decimal!(Decimal128Type, scale),
        DataType::Decimal256(_, scale) => decimal!(Decimal256Type, scale),
        DataType::Utf8 => Value::text(array.as_string::<i32>().value(row).as_bytes()),
        DataType::LargeUtf8 => Value::text(array.as_string::<i64>().value(row).as_bytes()),
        DataType::Utf8View => Value::text(array.as_string_view().value(row).as_bytes()),
        DataType::Binary => Value::Bytes(array.as_binary::<i32>().value(row).into()),
        DataType::LargeBinary => Value::Bytes(array.as_binary::<i64>().value(row).into()),
        DataType::BinaryView => Value::Bytes(array.as_binary_view().value(row).into()),
        DataType::FixedSizeBinary(_) => {
            let bytes = array.as_fixed_size_binary().value(row);
            let uuid = bytes.try_into().ok().filter(|_| field.extension_type_name() == Some("arrow.uuid"));
            uuid.map_or(Value::Bytes(bytes.into()), |uuid| Value::Uuid(u128::from_be_bytes(uuid)))
        }
        DataType::Date32 => Value::Date(of!(Date32Type)),
        DataType::Date64 => Value::Date(i32::try_from(of!(Date64Type).div_euclid(86_400_000)).unwrap_or(i32::MAX)),
        DataType::Time32(unit) | DataType::Time64(unit) => {
            let nanos =
                nanos!(unit, Time32SecondType, Time32MillisecondType, Time64MicrosecondType, Time64NanosecondType);
            Value::Time(nanos.rem_euclid(DAY) as i64)
        }
        DataType::Timestamp(unit, zone) => {
            let value = if zone.is_some() { Value::Instant } else { Value::DateTime };
            value(nanos!(
                unit,
                TimestampSecondType,
                TimestampMillisecondType,
                TimestampMicrosecondType,
                TimestampNanosecondType
            ))
        }
        DataType::Duration(unit) => Value::Duration(nanos!(
            unit,
            DurationSecondType,
            DurationMillisecondType,
            DurationMicrosecondType,
            DurationNanosecondType
        )),
        DataType::List(item) => {
            items(item, &**array.as_list::<i32>().values(), between!(array.as_list::<i32>()), depth)?
        }
        DataType::LargeList(item) => {
            items(item, &**array.as_list::<i64>().values(), between!(array.as_list::<i64>()), depth)?
        }
        DataType::FixedSizeList(item, len) => {
            let len = *len as usize;
            items(item, &**array.as_fixed_size_list().values(), row * len..(row + 1) * len, depth)?
        }
        DataType::Struct(own) => fields(own, array.as_struct().columns(), row, depth)?,
        DataType::Map(..) => {
            let entries = array.as_map().entries();
            let entry = |n| {
                let pair = entries.fields().iter().zip(entries.columns());
                pair.map(|(field, column)| cell(field, &**column, n, depth + 2))
                    .collect::<Result<_, _>>()
                    .map(Value::Tuple)
            };
            Value::List(between!(array.as_map()).map(entry).collect::<Result<_, _>>()?)
        }
        other => {
            let key = downcast_dictionary_array!(array => array.key(row), _ => None);
            let unknown = || format!("column {} has the type {other}; leave it out with --columns", field.name());
            let (key, dictionary) = key.zip(array.as_any_dictionary_opt()).ok_or_else(unknown)?;
            cell(field, &**dictionary.values(), key, depth)?
        }
    })
}

/// The digits of an integer, divided by ten to the power of `scale`.
fn with_point(integer: &str, scale: i8) -> String {
    let (sign, digits) = integer.split_at(usize::from(integer.starts_with('-')));
    let Ok(scale @ 1..) = usize::try_from(scale) else {
        return format!("{integer}{}", "0".repeat(scale.unsigned_abs().into()));
    };
    let digits = format!("{digits:0>len$}", len = scale + 1);
    format!("{sign}{}.{}", &digits[..digits.len() - scale], &digits[digits.len() - scale..])
}
