//! How records enter and leave a Dataset's task, and how its inputs are read.

use std::collections::BTreeMap;
use std::fmt;

use gristmill_engine::operators;
use gristmill_engine::row::{Batch, Condition, Operator, Value};
use gristmill_engine::stats::intake::Intake;
use gristmill_engine::totals::Totals;
use serde::Deserialize;

use super::sort::Descends;
use crate::python::codec::cells::Spelling;
use crate::python::codec::inference::Inferred;
use crate::python::codec::parser::Parser;
use crate::python::codec::tags;

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Route {
    pub(crate) takes: Takes,
    /// For [`Takes::Views`] and [`End::Totals`], the columns that the task reads; `None` if they may read any.
    pub(crate) reads: Option<Vec<String>>,
    /// Set if the task calls no function, and this program has all its operators.
    pub(crate) operators: Option<Vec<operators::Operator>>,
    pub(crate) end: End,
    /// For [`End::Count`]: whether each task writes its number with its count.
    pub(crate) counts_by_task: bool,
    /// For [`End::Side`]: column names that the rows may not show. An unmatched row of the other side gets them too.
    pub(crate) announced_columns: Vec<String>,
    /// Whether a row may lack a key column, which then counts as null.
    pub(crate) allows_absent_keys: bool,
    /// See [`Scan`](gristmill_engine::row::Scan).
    pub(super) batch_rows: Option<u64>,
    pub(crate) keeps_empty: bool,
    /// Whether the task calls, in its own interpreter, a function whose records must be retried or skipped after a
    /// crash. After a crash, the task then restarts with that function in actors.
    pub(crate) may_need_actors: bool,
    /// Whether the task calls a class that needs no actors.
    pub(crate) has_classes: bool,
    /// The direction of the sort that reads the task's records, if there is one.
    pub(crate) descends: Option<Descends>,
    /// Set if the sort or the join that reads the task's records needs only some of them.
    pub(crate) needed: Option<Needed>,
    /// Whether each stored part is one task, so that a sample chooses the same records as if they were not stored.
    pub(crate) keeps_tasks: bool,
    /// The size of the batches that the task should fill, if each of its files is one record.
    pub(super) batch_files: Option<usize>,
    #[serde(flatten)]
    pub(crate) doubts: Doubts,
}

/// Which keys a task must check, because the plan does not know their types. If a check fails, the caller inspects all
/// keys and plans the job anew.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Doubts {
    /// The columns that the plan orders by their values. They must not have categories in another order.
    pub(crate) doubted_columns: Vec<String>,
    /// Whether the plan has checked that the keys of the task's join can match.
    pub(crate) trusts_keys: bool,
}

/// The records of a task that a sort needs.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Needed {
    /// The first record of each key.
    Firsts,
    /// This many that sort first.
    Best(usize),
}

impl Takes {
    /// Whether the program holds each batch that it sends, so that the interpreter can refer to its columns.
    pub(crate) fn holds_batches(self) -> bool {
        matches!(self, Self::Views | Self::Tables)
    }
}

impl Route {
    /// Whether the task calls no function, and combines its rows by key.
    pub(super) fn only_combines(&self) -> bool {
        self.takes == Takes::Nothing && matches!(self.end, End::Totals(_))
    }

    pub(crate) fn calls_no_function(&self) -> bool {
        self.takes == Takes::Nothing || self.operators.is_some()
    }

    /// Whether the task may start without an interpreter.
    pub(crate) fn may_do_without_interpreter(&self) -> bool {
        self.calls_no_function() && self.end != End::Pairs
    }

    pub(super) fn only_finds_columns(&self) -> bool {
        self.takes == Takes::Nothing && matches!(self.end, End::Columns(_))
    }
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
    /// A dataset that can be split at any row: its batches are small blocks.
    Rows,
    /// The input of a sort, with these columns as the keys.
    Keys(Vec<String>),
    /// Like `Keys`, for a sort whose order is visible in the result (`sort_by`).
    Order(Vec<String>),
    /// Like `Keys`, for the groups of `group_by`.
    Groups(Vec<String>),
    /// The input of a sort, with random keys from this seed.
    Shuffle(u64),
    /// Rows in an output format: these columns (all if empty), compressed with the named codec.
    Table { columns: Vec<String>, compress: Option<String> },
    /// Frames of batches and of pairs, which the caller maps into memory.
    Stream,
    /// Pairs that the caller turns into Python's values. A batch is [one pair](crate::python::codec::columns::write_pair).
    Values,
    /// Only the number of records.
    Count,
    /// Only the [`Census`](crate::python::output::census::Census) of all rows, or of this many first rows of the task.
    Columns(Option<u64>),
    /// The partials of these totals.
    Totals(Totals),
    /// Only the [`Inference`](crate::python::codec::inference::Inference) of the types of CSV columns.
    Types,
}

impl End {
    /// Whether it may write the blocks of a sort. For `Rows`, these are views with keys from a function.
    pub(super) fn may_have_blocks(&self) -> bool {
        matches!(self, Self::Rows | Self::Keys(_) | Self::Order(_) | Self::Groups(_) | Self::Shuffle(_))
    }

    /// The key columns of the rows, if there are any.
    pub(crate) fn keys(&self) -> Option<&[String]> {
        match self {
            Self::Side(names) | Self::Keys(names) | Self::Order(names) | Self::Groups(names) => Some(names),
            _ => None,
        }
    }
}

/// How an input is read.
#[derive(Clone, Default, Deserialize)]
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
    /// The type of the CSV columns that `types` does not name.
    other_type: Option<Spelling>,
    /// The types that were found for the columns whose type is inferred. Those that it lacks are text.
    inferred: BTreeMap<String, Inferred>,
    /// Whether the rows of CSV are passed on as batches wherever those of Parquet would be, and so keep their types.
    pub(crate) is_table: bool,
    /// CSV cell texts that mean a missing value.
    pub(crate) null_values: Vec<String>,
    pub(super) encoding: Option<String>,
    filters: Vec<Vec<(String, Operator, Vec<Literal>)>>,
    /// The names in `columns` and `filters` that some Parquet files lack. Their cells are null in such a file.
    optional: Vec<String>,
    /// An empty batch with the types of those columns, in Arrow's IPC format and hexadecimal.
    optional_types: Option<String>,
    /// See [`RunnerJob::intake`](gristmill_engine::runner::RunnerJob::intake).
    pub(super) intake: Option<Intake>,
}

/// A checkpoint's digests include this text, so it shows a newer setting only if that is in use.
impl fmt::Debug for Read {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            is_stored,
            is_output,
            is_raw,
            opens_files,
            has_no_rows,
            columns,
            types,
            other_type,
            inferred,
            is_table,
            null_values,
            encoding,
            filters,
            optional,
            optional_types,
            intake: _,
        } = self;

        let mut text = f.debug_struct("Read");
        text.field("is_stored", is_stored).field("is_output", is_output).field("is_raw", is_raw);
        text.field("opens_files", opens_files).field("has_no_rows", has_no_rows).field("columns", columns);
        text.field("types", types).field("null_values", null_values).field("encoding", encoding);
        text.field("filters", filters);
        if !optional.is_empty() {
            text.field("optional", optional).field("optional_types", optional_types);
        }
        if other_type.is_some() || !inferred.is_empty() || *is_table {
            text.field("other_type", other_type).field("inferred", inferred).field("is_table", is_table);
        }
        text.finish()
    }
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
        let bytes = |hex: &String| Some(Value::Bytes(hex::decode(hex).ok()?.into()));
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
        let has_types = !self.types.is_empty() || self.other_type.is_some();
        has_types || !self.columns.is_empty() || !self.null_values.is_empty()
    }

    /// The parser of the CSV column with this name.
    pub(crate) fn parser(&self, name: &str) -> Parser {
        let spelling = self.types.get(name).or(self.other_type.as_ref());
        let inferred = self.inferred.get(name).copied();
        Parser::new(spelling.cloned().unwrap_or_default(), inferred.unwrap_or_default())
    }

    /// A row of nulls with the optional columns; `None` if there are none.
    pub(super) fn defaults(&self) -> Result<Option<Batch>, String> {
        const INVALID: &str = "the optional columns of an input are invalid";
        if self.optional.is_empty() {
            return Ok(None);
        }

        let nulls = self.optional.iter().map(|name| (name.as_bytes().into(), Value::Null));
        let untyped = Batch::outline(&[Value::Struct(nulls.collect())]).ok_or(INVALID)?;
        let mut templates = vec![untyped.template];
        if let Some(hex) = &self.optional_types {
            let stream = hex::decode(hex).map_err(|_| INVALID)?;
            templates.push(Batch::read_arrow(&stream)?);
        }

        let row = Batch::blank(&templates, 1)?;
        Ok(row.select(&self.optional))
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
