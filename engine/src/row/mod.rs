//! Typed rows, which jobs read from Parquet inputs and write for `--output-format`.
//!
//! A row is a [`Value::Struct`]. `stored` encodes rows between passes, `text` writes them as JSON or CSV, and `lines`
//! does so for batches. `parquet` reads and writes Parquet files and Arrow batches. `schema` and `columns` infer a single type for each column.
//! `cells` collects one column of a batch, and `column` reads one. `filter` selects rows, and `display` formats them for a terminal.
//! `masked` is a batch whose rows differ in their fields. `iso` parses dates and times, and `casts` converts cells. `stored_field` is a type in a plan.
//! `docs/reference/formats.md` has the table of conversions.

#![warn(missing_docs)]

#[cfg(feature = "parquet")]
mod casts;
mod cells;
mod column;
pub(crate) mod columns;
pub(crate) mod display;
mod filter;
#[cfg(feature = "iso")]
pub mod iso;
pub(crate) mod lines;
mod masked;
#[cfg_attr(not(feature = "parquet"), path = "parquet/absent.rs")]
pub(crate) mod parquet;
mod parse;
pub(crate) mod schema;
mod stored;
mod stored_field;
pub(crate) mod text;
mod zone;

use std::borrow::Cow;
use std::io;
use std::sync::Arc;

use jiff_core::civil::UnixEpochDay;

pub use cells::Cells;
pub use column::Column;
pub use display::table;
pub(crate) use filter::FolderColumn;
pub use filter::{Condition, Operator, Scan};
pub use masked::{Mask, Masked, Shape};
pub use parquet::Batch;
pub(crate) use stored_field::StoredField;
pub use stored_field::Types;
pub use zone::Zone;

/// Deepest nesting of lists and structs.
pub const MAX_DEPTH: usize = 64;
/// Represents null in the name of a partition folder, as in Hive and Spark.
pub(crate) const NO_VALUE: &str = "__HIVE_DEFAULT_PARTITION__";
/// Nanoseconds per day.
const DAY: i128 = 86_400 * SECOND;
const SECOND: i128 = 1_000_000_000;

/// Bytes that a value borrows or owns.
pub type Text<'v> = Cow<'v, [u8]>;

/// A cell of a row, or a whole row.
#[derive(Clone, Debug, PartialEq)]
pub enum Value<'v> {
    /// A missing value.
    Null,
    /// True or false.
    Bool(bool),
    /// An integer.
    Int(i128),
    /// A float, NaN and the infinities included.
    Float(f64),
    /// A decimal number without an exponent, such as `-1.10`.
    Decimal(Cow<'v, str>),
    /// Text. It should be UTF-8; a writer fails if its format cannot represent the bytes.
    Text(Text<'v>),
    /// Raw bytes.
    Bytes(Text<'v>),
    /// A UUID.
    Uuid(u128),
    /// Days since 1970-01-01.
    Date(i32),
    /// Nanoseconds since midnight.
    Time(i64),
    /// Nanoseconds since the start of 1970, on a clock without a time zone.
    DateTime(i128),
    /// Nanoseconds since the start of 1970 in UTC.
    Instant(i128),
    /// An instant in a time zone other than UTC. It compares, and is written as text, like a [`Value::Instant`].
    Zoned(i128, Zone),
    /// Nanoseconds.
    Duration(i128),
    /// Items of one type.
    List(Vec<Value<'v>>),
    /// Items whose types may differ by their position.
    Tuple(Vec<Value<'v>>),
    /// Fields with their names.
    Struct(Vec<(Text<'v>, Value<'v>)>),
}

impl<'v> Value<'v> {
    /// Borrowed text.
    pub fn text(bytes: &'v [u8]) -> Self {
        Self::Text(bytes.into())
    }

    /// An instant in a zone, or in UTC if there is none.
    pub fn instant(nanos: i128, zone: Option<Zone>) -> Self {
        match zone {
            Some(zone) => Self::Zoned(nanos, zone),
            None => Self::Instant(nanos),
        }
    }

    /// The fields of a struct; empty for other values.
    pub fn fields(&self) -> &[(Text<'v>, Self)] {
        if let Self::Struct(fields) = self { fields } else { &[] }
    }

    /// The field of a struct with this name.
    pub fn field(&self, name: &str) -> Option<&Self> {
        let (_, value) = self.fields().iter().rfind(|(field, _)| **field == *name.as_bytes())?;
        Some(value)
    }

    /// A copy that borrows nothing.
    #[inline]
    pub(crate) fn to_static(&self) -> Value<'static> {
        let items = |items: &[Self]| items.iter().map(Self::to_static).collect();
        match self {
            Self::Null => Value::Null,
            Self::Bool(flag) => Value::Bool(*flag),
            Self::Int(n) => Value::Int(*n),
            Self::Float(x) => Value::Float(*x),
            Self::Decimal(digits) => Value::Decimal(digits.to_string().into()),
            Self::Text(text) => Value::Text(text.to_vec().into()),
            Self::Bytes(bytes) => Value::Bytes(bytes.to_vec().into()),
            Self::Uuid(n) => Value::Uuid(*n),
            Self::Date(days) => Value::Date(*days),
            Self::Time(nanos) => Value::Time(*nanos),
            Self::DateTime(nanos) => Value::DateTime(*nanos),
            Self::Instant(nanos) => Value::Instant(*nanos),
            Self::Zoned(nanos, zone) => Value::Zoned(*nanos, zone.clone()),
            Self::Duration(nanos) => Value::Duration(*nanos),
            Self::List(list) => Value::List(items(list)),
            Self::Tuple(tuple) => Value::Tuple(items(tuple)),
            Self::Struct(fields) => {
                let copies = fields.iter().map(|(name, field)| (name.to_vec().into(), field.to_static()));
                Value::Struct(copies.collect())
            }
        }
    }

    /// The bytes that [`Value::to_static`] allocates.
    #[inline]
    pub(crate) fn heap_bytes(&self) -> usize {
        let nested = |value: &Self| size_of::<Self>() + value.heap_bytes();
        match self {
            Self::Decimal(digits) => digits.len(),
            Self::Text(bytes) | Self::Bytes(bytes) => bytes.len(),
            Self::List(items) | Self::Tuple(items) => items.iter().map(nested).sum(),
            Self::Struct(fields) => fields.iter().map(|(name, field)| name.len() + nested(field)).sum(),
            _ => 0,
        }
    }
}

/// The columns of some rows, from [`Batch::outline`].
#[derive(Clone, Debug)]
pub struct Outline {
    /// An empty batch with the columns, in order of first occurrence.
    pub template: Batch,
    /// For each of these columns, the number of rows that have it.
    pub counts: Vec<u64>,
    /// The fields that Arrow cannot hold, each with its number of rows. To keep their position, `template` has them
    /// too if their name is UTF-8: with the type `Null` and a count of 0.
    pub untyped: Vec<(Vec<u8>, u64)>,
}

/// How the cells of a total follow from those of a column.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Derived {
    /// Each is one of them.
    Cell,
    List,
    Sum,
    Mean,
}

/// One nesting level of a list column, for [`Batch::of_numbers`].
#[derive(Clone, Debug)]
pub enum Level {
    /// All lists have this length.
    Fixed(usize),
    /// The length of each list.
    Lengths(Vec<u32>),
}

/// The year, month, day, hour, minute, second and nanosecond that lie `nanos` after the start of 1970.
///
/// # Errors
/// Fails outside of the years 1 to 9999, the range that Python and most ISO 8601 parsers support.
pub fn calendar(nanos: i128) -> Result<[i32; 7], String> {
    const OUTSIDE: &str = "a date lies outside of the years 1 to 9999";
    const DAY_SECONDS: i64 = (DAY / SECOND) as i64;

    // Dividing 64 bits is several times quicker, and they reach from 1677 to 2262.
    let (seconds, nano) = match i64::try_from(nanos) {
        Ok(nanos) => (nanos.div_euclid(SECOND as i64), nanos.rem_euclid(SECOND as i64) as i32),
        Err(_) => (i64::try_from(nanos.div_euclid(SECOND)).map_err(|_| OUTSIDE)?, nanos.rem_euclid(SECOND) as i32),
    };

    let days = i32::try_from(seconds.div_euclid(DAY_SECONDS)).ok();
    let day = days.and_then(|days| UnixEpochDay::new(days).ok());
    let date = day.map(UnixEpochDay::to_date).filter(|date| date.year() > 0).ok_or(OUTSIDE)?;

    let second_of_day = seconds.rem_euclid(DAY_SECONDS) as i32;
    let hour = second_of_day / 3600;
    let minute = second_of_day / 60 % 60;
    let second = second_of_day % 60;
    Ok([date.year().into(), date.month().into(), date.day().into(), hour, minute, second, nano])
}

/// Nanoseconds from the start of 1970 to the start of a [`Value::Date`].
pub fn start_of(days: i32) -> i128 {
    i128::from(days) * DAY
}

/// A format of parts that other tools read as a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
#[non_exhaustive]
pub enum OutputFormat {
    /// An object of JSON on each line: .jsonl
    #[value(alias = "json")]
    Jsonl,
    /// Cells separated by commas, below a header: .csv
    Csv,
    /// Parquet: .parquet
    Parquet,
}

impl OutputFormat {
    /// All formats.
    pub(crate) const ALL: [Self; 3] = [Self::Jsonl, Self::Csv, Self::Parquet];

    /// The format's name, which is also its file extension.
    pub fn name(self) -> &'static str {
        match self {
            Self::Jsonl => "jsonl",
            Self::Csv => "csv",
            Self::Parquet => "parquet",
        }
    }

    /// Detects the format of a part from its file name.
    pub fn of_part(name: &str) -> Option<Self> {
        let file_name = name.rsplit('/').next()?;
        let ending = file_name.split('.').nth(1)?;
        Self::ALL.into_iter().find(|format| format.name() == ending)
    }
}

/// A column whose type has become wider.
#[derive(Debug)]
pub(crate) struct Widened {
    /// Its name, after the names of the structs that it lies in, with dots between them.
    pub(crate) path: String,
}

/// Fills a buffer with the bytes of a file from an offset on.
pub(crate) type ReadAt = Arc<dyn Fn(&mut [u8], u64) -> io::Result<()> + Send + Sync>;

/// A row group of a Parquet file, or a slice of one.
#[derive(Clone, Copy, Debug)]
#[cfg_attr(not(feature = "parquet"), expect(dead_code, reason = "only the reader of Parquet has row groups"))]
pub(crate) struct Group {
    number: usize,
    /// Number of rows in the group before this slice.
    skipped: u64,
    /// File offset of its first byte. For a slice the offset is nominal: the group's bytes are divided evenly among its
    /// slices.
    pub(crate) offset: u64,
    /// Index of its first row in the file, and its row count.
    pub(crate) first_row: u64,
    pub(crate) rows: u64,
}

impl Group {
    /// Appends the `next` slice if it belongs to the same row group. Returns whether it was appended.
    pub(crate) fn absorb(&mut self, next: &Self) -> bool {
        if self.number != next.number {
            return false;
        }

        self.rows += next.rows;
        true
    }

    /// The slice of `rows` rows that follows the first `skipped` rows.
    #[cfg(feature = "parquet")]
    fn part(&self, skipped: u64, rows: u64) -> Self {
        Self { skipped: self.skipped + skipped, first_row: self.first_row.saturating_add(skipped), rows, ..*self }
    }
}

/// How a job reads and writes rows.
#[derive(Clone, Debug, Default)]
pub struct Rows {
    /// The columns of Parquet inputs to read; all if empty.
    pub columns: Vec<String>,
    /// Whether the job writes rows with [`Value::store`], which a later pass converts, instead of text.
    pub writes: bool,
}

/// The default settings: read all columns, and write text.
pub(crate) static NO_ROWS: Rows = Rows { columns: Vec::new(), writes: false };

#[cfg(test)]
mod tests;
