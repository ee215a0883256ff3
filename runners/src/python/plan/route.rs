//! How records enter and leave a Dataset's task, and how its inputs are read.

use std::collections::BTreeMap;

use gristmill_engine::row::{Condition, Operator, Value};
use serde::Deserialize;

use crate::python::codec::cells::Spelling;
use crate::python::codec::tags;

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Route {
    pub(crate) takes: Takes,
    /// For [`Takes::Views`], the columns that the task's functions read; `None` if they may read any.
    pub(crate) reads: Option<Vec<String>>,
    pub(crate) end: End,
    /// See [`Scan`](gristmill_engine::row::Scan).
    pub(super) batch_rows: Option<u64>,
    pub(crate) keeps_empty: bool,
    /// Whether the task calls, in its own interpreter, a function whose records must be retried or skipped after a
    /// crash. After a crash, the task then restarts with that function in actors.
    pub(crate) may_need_actors: bool,
}

/// The input format of a task's first function.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Takes {
    #[default]
    Rows,
    Tables,
    /// Batches arrive as views. All other records arrive as rows.
    Views,
    /// The task has no function.
    Nothing,
}

/// The form in which a task writes its records.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum End {
    /// Pairs or lines. The output contains no batches.
    #[default]
    Pairs,
    /// A dataset, in which a batch is one record.
    Batches,
    /// Like `Batches`, for one side of a join on these columns. A row that is not in a batch is written with these
    /// columns as its key.
    Side(Vec<String>),
    /// A dataset with one record per row, so that it can be split at any row.
    Rows,
    /// Like `Rows`, with these columns as the keys.
    Keys(Vec<String>),
    /// Like `Keys`, for a sort whose order is visible in the result (`sort_by`).
    Order(Vec<String>),
    /// Like `Keys`, but many rows with one key may share a record.
    Groups(Vec<String>),
    /// Like `Rows`, with random keys from this seed.
    Shuffle(u64),
    /// Rows in an output format: these columns (all if empty), compressed with the named codec.
    Table { columns: Vec<String>, compress: Option<String> },
    /// Frames of batches and of pairs, which the caller maps into memory.
    Stream,
    /// Only the number of records.
    Count,
}

impl End {
    /// The key columns of the rows, if there are any.
    pub(crate) fn keys(&self) -> Option<&[String]> {
        match self {
            Self::Side(names) | Self::Keys(names) | Self::Order(names) | Self::Groups(names) => Some(names),
            _ => None,
        }
    }
}

/// How an input is read.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Read {
    /// Whether the input is a cache or a list, stored as a dataset.
    pub(crate) is_stored: bool,
    /// Whether the input is the output of another job. If so, the names of its folders are not turned into columns.
    pub(crate) is_output: bool,
    /// Whether each whole file is one record of raw bytes.
    pub(crate) is_raw: bool,
    /// Whether functions receive each of these files as an open file object instead of as bytes.
    pub(crate) opens_files: bool,
    /// Whether to read only the schema of Parquet files, and no rows.
    pub(super) has_no_rows: bool,
    pub(crate) columns: Vec<String>,
    pub(crate) types: BTreeMap<String, Spelling>,
    /// CSV cell texts that mean a missing value.
    pub(crate) null_values: Vec<String>,
    pub(super) encoding: Option<String>,
    filters: Vec<Vec<(String, Operator, Vec<Literal>)>>,
}

/// A value in a filter. Its tag is one from [`tags`], or `i` for an integer, `f` for a float, or `b` for hexadecimal bytes.
#[derive(Clone, Debug, Deserialize)]
#[serde(untagged)]
enum Literal {
    Null,
    Bool(bool),
    Int(i64),
    Text(String),
    Tagged(char, String),
}

impl Literal {
    fn value(&self) -> Option<Value<'static>> {
        let text = |text: &String| Value::Text(text.clone().into_bytes().into());
        let byte = |digits: &[u8]| u8::from_str_radix(str::from_utf8(digits).ok()?, 16).ok();
        let bytes = |hex: &String| {
            let decoded = hex.as_bytes().chunks(2).map(byte).collect::<Option<_>>()?;
            Some(Value::Bytes(decoded))
        };
        match self {
            Self::Null => Some(Value::Null),
            Self::Bool(flag) => Some(Value::Bool(*flag)),
            Self::Int(n) => Some(Value::Int((*n).into())),
            Self::Text(string) => Some(text(string)),
            Self::Tagged('i', digits) => digits.parse().ok().map(Value::Int),
            Self::Tagged('f', digits) => digits.parse().ok().map(Value::Float),
            Self::Tagged('b', hex) => bytes(hex),
            Self::Tagged('u', hex) => tags::tagged(b'u', bytes(hex)?),
            Self::Tagged('m', digits) => tags::tagged(b'm', text(digits)),
            Self::Tagged(tag, digits) => {
                let tag = u8::try_from(*tag).ok()?;
                let number = digits.parse().ok()?;
                tags::tagged(tag, Value::Int(number))
            }
        }
    }
}

impl Read {
    /// Whether the user has chosen columns, their types, or texts that mean a missing value.
    pub(crate) fn has_column_options(&self) -> bool {
        !self.columns.is_empty() || !self.types.is_empty() || !self.null_values.is_empty()
    }
    pub(super) fn filter(&self) -> Result<Vec<Vec<Condition>>, String> {
        let condition = |(column, operator, literals): &(String, Operator, Vec<Literal>)| {
            let values = literals.iter().map(Literal::value).collect::<Option<_>>();
            let values = values.ok_or_else(|| format!("the filter of column {column} has an invalid value"))?;
            Condition::new(column.clone(), *operator, values)
        };
        self.filters.iter().map(|conjunction| conjunction.iter().map(condition).collect()).collect()
    }
}
