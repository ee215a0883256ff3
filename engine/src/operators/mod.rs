//! The operators that change the columns or the rows of a batch without a function of the user.
//!
//! An operator *declines* a batch that does not suit it, such as one that lacks a column. Its caller then looks at the
//! rows one by one, to convert them in another way or to name the one at fault.
//!
//! If rows differ in their fields, `masked` applies the same operators, and keeps the mask in step.

mod masked;
mod sample;
#[cfg(all(test, feature = "parquet"))]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;

use crate::error::Message;
use crate::row::{Batch, Masked, Types};
use sample::Sample;

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Operator {
    Select {
        names: Vec<String>,
    },
    /// Unless `is_strict`, this and `Rename` ignore the names that a batch lacks.
    Drop {
        names: BTreeSet<String>,
        is_strict: bool,
    },
    Rename {
        names: BTreeMap<String, String>,
        is_strict: bool,
    },
    /// Adds a column of nulls for each name that a batch lacks.
    Fill {
        names: Vec<String>,
    },
    /// Declines a batch unless it has these columns, and some of them with these types. With `is_ordered`, it must have
    /// just these, in this order. A task without batches gives the columns with the types of `template`.
    Expect {
        names: Vec<String>,
        is_ordered: bool,
        types: Types,
        #[serde(default)]
        template: Types,
    },
    /// Gives a row for each item of these lists, which are read side by side.
    Explode {
        names: Vec<String>,
        keeps_empty: bool,
    },
    /// Replaces these structs by their fields. With a separator, their names begin with that of the struct.
    Unnest {
        names: BTreeSet<String>,
        separator: Option<String>,
        /// For masked rows: the fields of each struct that come first, and that a row gets even if it lacks them.
        #[serde(default)]
        certain_fields: BTreeMap<String, Vec<String>>,
    },
    /// Unless `is_strict`, a cell that does not fit its new type becomes null.
    Cast {
        types: Types,
        is_strict: bool,
    },
    /// Adds a first column that counts from `offset`. `task_rows` has the number of rows of each task.
    RowIndex {
        name: String,
        offset: i128,
        task_rows: Vec<u64>,
    },
    /// Keeps each row with this probability. The seed is an integer of any size.
    Sample {
        fraction: f64,
        seed: String,
    },
}

/// Why a [`Chain`] has not passed on all rows of a batch.
#[derive(Debug)]
pub enum Stop {
    Declined,
    Failed(Message),
}

/// Takes the results of a [`Chain`].
pub type Take<'t> = dyn FnMut(&Batch) -> Result<(), Stop> + 't;

/// An operator in a task.
struct Stage {
    operator: Operator,
    /// The number of rows that it has got.
    rows: u64,
    /// For [`Operator::RowIndex`], the number of the task's first row.
    first: i128,
    sample: Option<Sample>,
}

/// The operators of a task, each of which passes its results to the next.
pub struct Chain {
    task: usize,
    stages: Vec<Stage>,
    has_rows_or_columns: bool,
}

impl Chain {
    /// The chain of the task with this number.
    pub fn new(operators: Vec<Operator>, task: u32) -> Self {
        let stages = operators.into_iter().map(|operator| Stage::new(operator, task)).collect();
        Self { task: task as usize, stages, has_rows_or_columns: false }
    }

    /// Passes the results for a batch to `take`. After an error, the chain must get no further batches.
    ///
    /// # Errors
    /// Returns the errors of `take`. [`Chain::row_counts`] then excludes this batch.
    pub fn apply(&mut self, batch: &Batch, take: &mut Take<'_>) -> Result<(), Stop> {
        let counts = self.row_counts();
        let result = apply(&mut self.stages, batch, take);
        if result.is_ok() {
            self.has_rows_or_columns = true;
            return result;
        }

        for (stage, count) in self.stages.iter_mut().zip(counts) {
            stage.rows = count;
        }
        result
    }

    /// Like [`Chain::apply`], for rows that differ in their fields. It calls `take` at most once.
    ///
    /// # Errors
    /// Returns the errors of `take`, or [`Stop::Declined`] if an operator cannot handle the rows.
    pub fn apply_masked(&mut self, rows: Masked, take: impl FnOnce(&Masked) -> Result<(), Stop>) -> Result<(), Stop> {
        // In a row, an int8 is just an integer. A second cast would see the narrow type here, and could differ.
        if self.operators().filter(|operator| matches!(operator, Operator::Cast { .. })).count() > 1 {
            return Err(Stop::Declined);
        }

        let mut counts = Vec::new();
        let mut result = rows;
        for stage in &mut self.stages {
            if result.batch.is_empty() {
                break;
            }
            counts.push(result.batch.len() as u64);
            result = masked::apply(stage, &result).ok_or(Stop::Declined)?;
        }

        if !result.batch.is_empty() {
            take(&result)?;
            self.has_rows_or_columns = true;
        }
        for (stage, count) in self.stages.iter_mut().zip(counts) {
            stage.rows += count;
        }
        Ok(())
    }

    pub fn operators(&self) -> impl Iterator<Item = &Operator> {
        self.stages.iter().map(|stage| &stage.operator)
    }

    /// If the chain begins with a select, returns its columns. The reader can then skip all others.
    pub fn selected_columns(&self) -> Option<&[String]> {
        match self.operators().find(|operator| !matches!(operator, Operator::Fill { .. }))? {
            Operator::Select { names } => Some(names),
            _ => None,
        }
    }

    /// The number of rows that each operator has got.
    pub fn row_counts(&self) -> Vec<u64> {
        self.stages.iter().map(|stage| stage.rows).collect()
    }

    /// Call it after the last batch. If none came, returns an empty one with the expected columns, if these are known.
    pub fn finish(&mut self) -> Option<Batch> {
        let Operator::Expect { names, template, .. } = &self.stages.last()?.operator else { return None };
        if self.has_rows_or_columns {
            return None;
        }

        let empty = Batch::of_types(names, &template.0)?;
        self.has_rows_or_columns = true;
        Some(empty)
    }

    /// Whether the task may end. It may not if columns are expected but none came, or if rows were miscounted.
    pub fn is_complete(&self) -> bool {
        self.stages.iter().all(|stage| match &stage.operator {
            Operator::Expect { .. } => self.has_rows_or_columns,
            Operator::RowIndex { task_rows, .. } => stage.rows == task_rows.get(self.task).copied().unwrap_or(0),
            _ => true,
        })
    }
}

fn apply(stages: &mut [Stage], batch: &Batch, take: &mut Take<'_>) -> Result<(), Stop> {
    let Some((stage, later)) = stages.split_first_mut() else { return take(batch) };

    let mut start = 0;
    loop {
        let piece = stage.piece(batch, start).ok_or(Stop::Declined)?;
        // A cast may decline any piece, when the earlier ones are already passed on.
        if !piece.is_last && later.iter().any(|stage| matches!(stage.operator, Operator::Cast { .. })) {
            return Err(Stop::Declined);
        }

        apply(later, &piece.batch, take)?;
        start += piece.batch.len() as u64;
        if piece.is_last {
            stage.rows += batch.len() as u64;
            return Ok(());
        }
    }
}

/// Consecutive rows of an operator's result. Only those of [`Operator::Explode`] may need several pieces.
pub struct Piece {
    pub batch: Batch,
    pub is_last: bool,
    /// The row of the input from which each row stems. `None` if that is the one with the same number.
    sources: Option<Vec<u32>>,
}

impl Operator {
    /// The piece that begins with row `start` of the result for this batch alone. `None` if it declines the batch.
    pub fn piece(self, batch: &Batch, start: u64) -> Option<Piece> {
        let task = 0;
        Stage::new(self, task).piece(batch, start)
    }
}

impl Stage {
    fn new(operator: Operator, task: u32) -> Self {
        let mut first = 0;
        let mut sample = None;
        match &operator {
            Operator::RowIndex { offset, task_rows, .. } => {
                let earlier_rows: u64 = task_rows.iter().take(task as usize).sum();
                first = offset.saturating_add(earlier_rows.into());
            }
            Operator::Sample { seed, .. } => sample = Some(Sample::new(seed, task)),
            _ => {}
        }
        Self { operator, rows: 0, first, sample }
    }

    fn piece(&mut self, batch: &Batch, start: u64) -> Option<Piece> {
        let result = match &self.operator {
            Operator::Select { names } => select(batch, names),
            Operator::Drop { names, is_strict } => {
                let is_complete = !is_strict || has_all(batch, names.iter());
                is_complete.then(|| rearrange(batch, |name| (!names.contains(name)).then_some(name)))?
            }
            Operator::Rename { names, is_strict } => {
                let is_complete = !is_strict || has_all(batch, names.keys());
                is_complete.then(|| rearrange(batch, |name| Some(names.get(name).map_or(name, String::as_str))))?
            }
            Operator::Fill { names } => fill(batch, names),
            Operator::Expect { names, is_ordered, types, .. } => {
                let has_columns = if *is_ordered { batch.names() == *names } else { has_all(batch, names.iter()) };
                (has_columns && batch.has_types_of(&types.0)).then(|| batch.clone())
            }
            Operator::Explode { names, keeps_empty } => {
                let (batch, sources, is_last) = batch.explode(names, *keeps_empty, start)?;
                return Some(Piece { batch, is_last, sources: Some(sources) });
            }
            Operator::Unnest { names, separator, .. } => {
                has_all(batch, names.iter()).then(|| batch.unnest(names, separator.as_deref()))?
            }
            Operator::Cast { types, is_strict } => {
                has_all(batch, types.0.keys()).then(|| batch.cast(&types.0, *is_strict))?
            }
            Operator::RowIndex { name, .. } => number(batch, name, self.first.checked_add(self.rows.into())?),
            Operator::Sample { fraction, .. } => {
                let chosen = self.sample.as_mut()?.draw(batch.len(), *fraction);
                return Some(Piece { batch: batch.only(&chosen).ok()?, is_last: true, sources: Some(chosen) });
            }
        };
        Some(Piece { batch: result?, is_last: true, sources: None })
    }
}

/// A new name, and the batch and the position at which the column is found.
type Column<'c> = (&'c str, &'c Batch, usize);

fn columns_of(batch: &Batch) -> Vec<Column<'_>> {
    batch.names().into_iter().enumerate().map(|(position, name)| (name, batch, position)).collect()
}

/// `None` if two columns have the same name.
fn assemble(rows: usize, columns: &[Column<'_>]) -> Option<Batch> {
    let names: BTreeSet<_> = columns.iter().map(|(name, ..)| name).collect();
    if names.len() < columns.len() {
        return None;
    }
    Batch::of_columns(rows, columns).ok()
}

fn has_all<'n>(batch: &Batch, mut names: impl Iterator<Item = &'n String>) -> bool {
    let present: BTreeSet<_> = batch.names().into_iter().collect();
    names.all(|name| present.contains(name.as_str()))
}

fn select(batch: &Batch, names: &[String]) -> Option<Batch> {
    let selected = batch.select(names)?;
    assemble(batch.len(), &columns_of(&selected))
}

/// Gives each column its new name, or drops it.
fn rearrange<'b>(batch: &'b Batch, new_name: impl Fn(&'b str) -> Option<&'b str>) -> Option<Batch> {
    let renamed = |(name, batch, position): Column<'b>| Some((new_name(name)?, batch, position));
    let columns: Vec<_> = columns_of(batch).into_iter().filter_map(renamed).collect();
    assemble(batch.len(), &columns)
}

fn fill(batch: &Batch, names: &[String]) -> Option<Batch> {
    let present: BTreeSet<_> = batch.names().into_iter().collect();
    let nulls = Batch::of_nulls(batch.len())?;
    let absent = names.iter().filter(|name| !present.contains(name.as_str()));

    let mut columns = columns_of(batch);
    columns.extend(absent.map(|name| (name.as_str(), &nulls, 0)));
    assemble(batch.len(), &columns)
}

fn number(batch: &Batch, name: &str, first: i128) -> Option<Batch> {
    let first = i64::try_from(first).ok()?;
    let end = first.checked_add(batch.len() as i64)?;
    let bytes: Vec<_> = (first..end).flat_map(i64::to_ne_bytes).collect();
    let numbers = Batch::of_numbers(batch.len(), "i8", &bytes, &[], &[]).ok()?;

    let mut columns = vec![(name, &numbers, 0)];
    columns.extend(columns_of(batch));
    assemble(batch.len(), &columns)
}
