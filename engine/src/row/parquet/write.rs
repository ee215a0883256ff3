//! Writes rows to a Parquet file. Batches and row groups end by the bytes of their rows alone, so the file does not depend
//! on the machine.

use std::io::{self, Write};
use std::sync::Arc;

use arrow_array::*;
use arrow_buffer::{NullBuffer, OffsetBuffer};
use arrow_schema::{ArrowError, Field, extension};
use parquet::arrow::ArrowWriter;
use parquet::basic::Compression as Codec;
use parquet::errors::ParquetError;
use parquet::file::properties::WriterProperties;

use crate::codec::Compression;
use crate::row::Value;
use crate::row::schema::{Fields, MAX_DIGITS, MICRO, Type};
use crate::row::text::NOT_UTF8;

/// Bytes of rows and number of cells, missing ones included, from which a batch is encoded.
const BATCH_BYTES: usize = 1 << 20;
const BATCH_CELLS: usize = 256 << 10;
/// Bytes of rows from which a row group ends. The writer holds it in memory, compressed.
const GROUP_BYTES: usize = 64 << 20;

/// Writer of one file.
pub(crate) struct Writer<W: Write + Send> {
    columns: Fields,
    file: ArrowWriter<W>,
    /// The stored rows of the next batch, the end of each, and their maximum number.
    rows: Vec<u8>,
    ends: Vec<usize>,
    most: usize,
    /// Bytes of the rows in the open row group.
    group: usize,
}

impl<W: Write + Send> Writer<W> {
    pub(crate) fn new(columns: &Fields, compression: Option<Compression>, to: W) -> io::Result<Self> {
        let mut settled = Fields::default();
        settled.add(&Value::Struct(columns.all.iter().map(|(name, of)| (name.into(), settle(of))).collect()), true);
        let codec = match compression {
            None => Codec::SNAPPY,
            Some(Compression::Gzip) => Codec::GZIP(Default::default()),
            Some(_) => Codec::ZSTD(Default::default()),
        };
        let schema = batch(&settled, &[]).map_err(io::Error::other)?.schema();
        let most = (BATCH_CELLS / schema.flattened_fields().len().max(1)).max(1);
        let properties = WriterProperties::builder().set_compression(codec).build();
        let file = ArrowWriter::try_new(to, schema, Some(properties)).map_err(failed)?;
        Ok(Self { columns: settled, file, rows: Vec::new(), ends: Vec::new(), most, group: 0 })
    }

    /// Says why the columns cannot hold a row.
    pub(crate) fn check(&self, row: &Value<'_>) -> Result<(), String> {
        check_fields(&self.columns, row).map_err(|(path, why)| format!("column {path} {why}"))
    }

    /// Adds a stored row that has passed [`Writer::check`].
    pub(crate) fn push(&mut self, row: &[u8]) -> io::Result<()> {
        self.rows.extend_from_slice(row);
        self.ends.push(self.rows.len());
        if self.rows.len() >= BATCH_BYTES || self.ends.len() >= self.most { self.write_batch() } else { Ok(()) }
    }

    fn write_batch(&mut self) -> io::Result<()> {
        let ranges = std::iter::once(&0).chain(&self.ends).zip(&self.ends);
        let rows = Vec::from_iter(ranges.filter_map(|(start, end)| Value::decode(&self.rows[*start..*end])));
        let batch = batch(&self.columns, &Vec::from_iter(&rows)).map_err(io::Error::other)?;
        self.file.write(&batch).map_err(failed)?;
        self.group += self.rows.len();
        self.rows.clear();
        self.ends.clear();
        if self.group >= GROUP_BYTES {
            self.group = 0;
            self.file.flush().map_err(failed)?;
        }
        Ok(())
    }

    pub(crate) fn finish(mut self) -> io::Result<W> {
        self.write_batch()?;
        self.file.into_inner().map_err(failed)
    }
}

/// The error of the file, if it was one.
fn failed(e: ParquetError) -> io::Error {
    match e {
        ParquetError::External(cause) => cause.downcast().map_or_else(io::Error::other, |e| *e),
        e => io::Error::other(e),
    }
}

/// An example of the type as Parquet can hold it. Tuples become lists if one type holds all of their items. Parquet has
/// no structs without fields, so these get one that is always missing.
fn settle(of: &Type) -> Value<'static> {
    match of {
        Type::List(item) => Value::List(vec![settle(item)]),
        Type::Tuple(types) => {
            let common = Type::common(types);
            match types.iter().all(|of| check(&common, &of.example()).is_ok()) {
                true => Value::List(vec![settle(&common)]),
                false => Value::Tuple(types.iter().map(settle).collect()),
            }
        }
        Type::Struct(fields) if fields.all.is_empty() => Value::Struct(vec![(b"_".into(), Value::Null)]),
        Type::Struct(fields) => {
            Value::Struct(fields.all.iter().map(|(name, of)| (name.clone().into(), settle(of))).collect())
        }
        other => other.example(),
    }
}

/// The path of a field, and what is wrong with its value.
type Misfit = (String, String);

fn check_fields(fields: &Fields, row: &Value<'_>) -> Result<(), Misfit> {
    for (n, (name, value)) in row.fields().iter().enumerate() {
        let checked = match fields.find(name, n) {
            _ if str::from_utf8(name).is_err() => Err((String::new(), "has a name that is not UTF-8".into())),
            Some(number) => check(&fields.all[number].1, value),
            None => fields.arrange(row).map(drop).map_err(|e| (String::new(), format!("cannot be added: {e}"))),
        };
        let below = |path: &str| [&*String::from_utf8_lossy(name), path].join(if path.is_empty() { "" } else { "." });
        checked.map_err(|(path, why)| (below(&path), why))?;
    }
    Ok(())
}

fn check(of: &Type, value: &Value<'_>) -> Result<(), Misfit> {
    let unless = |is_fine: bool, why: &str| if is_fine { Ok(()) } else { Err((String::new(), why.to_string())) };
    match (of, value) {
        (_, Value::Null) => Ok(()),
        (Type::Struct(fields), Value::Struct(_)) => check_fields(fields, value),
        (Type::List(of), Value::List(items) | Value::Tuple(items)) => items.iter().try_for_each(|item| check(of, item)),
        (Type::Tuple(types), Value::Tuple(items)) if types.len() == items.len() => {
            types.iter().zip(items).try_for_each(|(of, item)| check(of, item))
        }
        (Type::Float, Value::Int(n)) => {
            unless(*n as f64 as i128 == *n, "has floats, and an integer that no float holds; give it one type")
        }
        (Type::Decimal(scale), Value::Int(_) | Value::Decimal(_)) => unless(
            scaled(value, *scale).is_some(),
            "needs more than 38 digits; round its numbers, or write them as text",
        ),
        (Type::Text, Value::Text(text)) if str::from_utf8(text).is_err() => unless(false, &format!("has {NOT_UTF8}")),
        (Type::DateTime(unit), Value::DateTime(nanos))
        | (Type::Instant(unit), Value::Instant(nanos))
        | (Type::Duration(unit), Value::Duration(nanos)) => {
            unless(i64::try_from(nanos / unit).is_ok(), "has times that are too far apart for their precision")
        }
        (Type::Time(_), Value::Time(_)) => Ok(()),
        _ if *of == Type::of(value) => Ok(()),
        _ => unless(false, &format!("has {}, but also {}; give it one type", name(of), name(&Type::of(value)))),
    }
}

fn name(of: &Type) -> &'static str {
    match of {
        Type::Null => "missing values",
        Type::Bool => "booleans",
        Type::Int => "integers",
        Type::Float => "floats",
        Type::Decimal(_) => "Decimals or integers beyond 64 bits",
        Type::Text => "text",
        Type::Bytes => "bytes",
        Type::Uuid => "UUIDs",
        Type::Date => "dates",
        Type::Time(_) => "times of day",
        Type::DateTime(_) => "datetimes without a time zone",
        Type::Instant(_) => "datetimes with a time zone",
        Type::Duration(_) => "durations",
        Type::List(_) => "lists",
        Type::Tuple(_) => "tuples",
        Type::Struct(_) => "dictionaries",
    }
}

/// A number times ten to the power of `scale`, if that is an integer of at most [`MAX_DIGITS`] digits.
fn scaled(value: &Value<'_>, scale: usize) -> Option<i128> {
    let (digits, own) = match value {
        Value::Int(n) => (*n, 0),
        Value::Decimal(text) => {
            let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
            ([whole, fraction].concat().parse().ok()?, fraction.len())
        }
        _ => return None,
    };
    let scaled = digits.checked_mul(10i128.pow(scale.checked_sub(own)? as u32))?;
    (scaled.unsigned_abs() < 10u128.pow(MAX_DIGITS as u32)).then_some(scaled)
}

fn batch(columns: &Fields, rows: &[&Value<'_>]) -> Result<RecordBatch, ArrowError> {
    Ok(structs(columns, rows)?.into())
}

fn structs(fields: &Fields, values: &[&Value<'_>]) -> Result<StructArray, ArrowError> {
    let mut columns = vec![Vec::with_capacity(values.len()); fields.all.len()];
    for value in values {
        let cells = fields.arrange(value).map_err(ArrowError::InvalidArgumentError)?;
        columns.iter_mut().zip(cells).for_each(|(column, cell)| column.push(cell));
    }
    let named =
        fields.all.iter().zip(columns).map(|((name, of), cells)| (String::from_utf8_lossy(name).into(), of, cells));
    joined(named, values)
}

/// The structs of `values`, from the name, the type and the cells of each field.
fn joined<'r, 'v: 'r>(
    columns: impl Iterator<Item = (String, &'r Type, Vec<&'r Value<'v>>)>,
    values: &[&Value<'_>],
) -> Result<StructArray, ArrowError> {
    let columns = columns.map(|(name, of, cells)| column(&name, of, &cells)).collect::<Result<Vec<_>, _>>()?;
    let (fields, arrays): (Vec<_>, Vec<_>) = columns.into_iter().unzip();
    StructArray::try_new(fields.into(), arrays, nulls(values))
}

fn nulls(values: &[&Value<'_>]) -> Option<NullBuffer> {
    Some(NullBuffer::from_iter(values.iter().map(|value| **value != Value::Null)))
        .filter(|nulls| nulls.null_count() > 0)
}

fn items<'r, 'v>(value: &'r Value<'v>) -> &'r [Value<'v>] {
    if let Value::List(items) | Value::Tuple(items) = value { items } else { &[] }
}

fn column(name: &str, of: &Type, values: &[&Value<'_>]) -> Result<(Field, ArrayRef), ArrowError> {
    macro_rules! each {
        ($($pattern:pat => $cell:expr),*) => {
            values.iter().map(|value| match value {
                $($pattern => Some($cell),)*
                _ => None,
            })
        };
    }
    macro_rules! times {
        ($unit:expr, $kind:ident, $micros:ty, $nanos:ty $(, $zone:expr)?) => {{
            let counts = each!(Value::$kind(nanos) => (i128::from(*nanos) / $unit) as i64);
            match *$unit {
                MICRO => Arc::new(<$micros>::from_iter(counts)$(.with_timezone($zone))?),
                _ => Arc::new(<$nanos>::from_iter(counts)$(.with_timezone($zone))?),
            }
        }};
    }
    let array: ArrayRef = match of {
        Type::Null => Arc::new(NullArray::new(values.len())),
        Type::Bool => Arc::new(BooleanArray::from_iter(each!(Value::Bool(is) => *is))),
        Type::Int => Arc::new(Int64Array::from_iter(each!(Value::Int(n) => *n as i64))),
        Type::Float => Arc::new(Float64Array::from_iter(each!(Value::Float(x) => *x, Value::Int(n) => *n as f64))),
        Type::Decimal(scale) => {
            let digits = Decimal128Array::from_iter(values.iter().map(|value| scaled(value, *scale)));
            Arc::new(digits.with_precision_and_scale(MAX_DIGITS as u8, *scale as i8)?)
        }
        Type::Text => Arc::new(StringArray::from_iter(each!(Value::Text(text) => str::from_utf8(text).unwrap_or("")))),
        Type::Bytes => Arc::new(BinaryArray::from_iter(each!(Value::Bytes(raw) => &**raw))),
        Type::Uuid => Arc::new(FixedSizeBinaryArray::try_from_sparse_iter_with_size(
            each!(Value::Uuid(n) => n.to_be_bytes()),
            16,
        )?),
        Type::Date => Arc::new(Date32Array::from_iter(each!(Value::Date(days) => *days))),
        Type::Time(unit) => times!(unit, Time, Time64MicrosecondArray, Time64NanosecondArray),
        Type::DateTime(unit) => times!(unit, DateTime, TimestampMicrosecondArray, TimestampNanosecondArray),
        Type::Instant(unit) => times!(unit, Instant, TimestampMicrosecondArray, TimestampNanosecondArray, "UTC"),
        Type::Duration(unit) => times!(unit, Duration, DurationMicrosecondArray, DurationNanosecondArray),
        Type::List(of) => {
            let (field, all) = column("element", of, &Vec::from_iter(values.iter().flat_map(|list| items(list))))?;
            let offsets = OffsetBuffer::from_lengths(values.iter().map(|list| items(list).len()));
            Arc::new(ListArray::try_new(field.into(), offsets, all, nulls(values))?)
        }
        Type::Tuple(types) => {
            let at = |n: usize| values.iter().map(|tuple| items(tuple).get(n).unwrap_or(&Value::Null)).collect();
            Arc::new(joined(types.iter().enumerate().map(|(n, of)| (format!("_{}", n + 1), of, at(n))), values)?)
        }
        Type::Struct(fields) => Arc::new(structs(fields, values)?),
    };
    let field = Field::new(name, array.data_type().clone(), true);
    Ok((if *of == Type::Uuid { field.with_extension_type(extension::Uuid) } else { field }, array))
}
