//! Totals by column: the count, the sum, the mean and so on for each group of rows.
//!
//! A map task adds its rows to a [`Table`], a column at a time, and writes a *partial* for each group. [`Merge`] sorts
//! the partials by key and merges them. [`Results`] turns its output into rows or batches.
//!
//! No result depends on how the rows were divided into partials: sums are exact until they are finished, and the sort
//! keeps the partials of a key in input order. With `distinct` values, [`Merge`] runs twice: first to count those of each
//! bucket, and then to add up the counts.

mod compare;
mod distinct;
mod exact;
mod keys;
mod merge;
mod partial;
mod results;
mod states;
mod strings;
mod sum;
mod table;

use std::collections::BTreeMap;

use serde::Deserialize;

use crate::row::{Batch, Derived, StoredField, Types, Value};
pub use compare::compare_scalars;
pub use exact::two_sum;
pub use keys::Keys;
pub use merge::Merge;
pub use results::{Finished, Results};
pub use table::Table;

/// The number of rows by which the fetching of memory runs ahead.
const AHEAD: usize = 16;

/// Appends bytes that sort as the value does, and that are the same for equal values. That must still hold if the bytes
/// of another value follow, or a zero. `None` if the value has no order.
pub type Order = fn(&Value<'_>, &mut Vec<u8>) -> Option<()>;

/// The totals to compute. The result has the key columns, and then a column for each aggregate.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct Totals {
    /// The columns that the rows of a group have in common. Without any, all rows are one group.
    pub keys: Vec<String>,
    pub aggregates: Vec<Aggregate>,
    /// The columns that are null in a row or a batch that lacks them.
    #[serde(default)]
    pub optional: Vec<String>,
    /// The columns of the result whose types are not known in advance. If such a column holds cells of a batch, each
    /// group carries the type that they had in its first row.
    #[serde(default)]
    pub untyped: Vec<String>,
}

/// One column of the result.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct Aggregate {
    pub name: String,
    pub function: Function,
    /// The column whose cells the function gets. Without one, [`Function::Count`] counts rows.
    pub column: Option<String>,
    /// Whether cells that cannot be added give null instead of an error.
    #[serde(default)]
    pub is_lenient: bool,
}

/// Null cells are ignored, except by `First`, `Last` and `List`. Without other cells, only the counts are not null.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Function {
    Count,
    CountDistinct,
    Sum,
    Mean,
    /// The standard deviation of a sample.
    Std,
    Min,
    Max,
    First,
    Last,
    List,
}

impl Totals {
    /// The columns that rows must have.
    pub fn required_columns(&self) -> Vec<String> {
        let aggregated = self.aggregates.iter().filter_map(|aggregate| aggregate.column.as_ref());
        let read = self.keys.iter().chain(aggregated);
        read.filter(|name| !self.optional.contains(name)).cloned().collect()
    }

    /// The argument of [`Batch::describe_types`] for the `untyped` columns.
    fn carried_types(&self) -> Vec<(&str, &str, Derived)> {
        let mut columns = self.derived_columns();
        columns.retain(|(name, _, derived)| {
            matches!(derived, Derived::Cell | Derived::List) && self.untyped.iter().any(|untyped| untyped == name)
        });
        columns
    }

    /// The columns of the result whose types follow from that of a column, each with that column's name.
    fn derived_columns(&self) -> Vec<(&str, &str, Derived)> {
        let mut columns: Vec<_> = self.keys.iter().map(|name| (name.as_str(), name.as_str(), Derived::Cell)).collect();
        for Aggregate { name, function, column, .. } in &self.aggregates {
            let derived = match function {
                Function::Min | Function::Max | Function::First | Function::Last => Derived::Cell,
                Function::List => Derived::List,
                Function::Sum => Derived::Sum,
                Function::Mean => Derived::Mean,
                Function::Count | Function::CountDistinct | Function::Std => continue,
            };
            if let Some(column) = column {
                columns.push((name, column, derived));
            }
        }
        columns
    }

    /// An empty batch with the columns of the result whose types are certain, given those of the input that are.
    pub fn result_types(&self, Types(input): &Types) -> Option<Batch> {
        if input.is_empty() {
            return None;
        }

        let integers = StoredField::Alias("int64".into());
        let floats = StoredField::Alias("double".into());
        let mut columns = BTreeMap::new();
        for (name, source, derived) in self.derived_columns() {
            if let Some(field) = input.get(source) {
                columns.insert(name, (field, derived));
            }
        }
        for Aggregate { name, function, .. } in &self.aggregates {
            match function {
                Function::Count | Function::CountDistinct => columns.insert(name, (&integers, Derived::Cell)),
                Function::Std => columns.insert(name, (&floats, Derived::Cell)),
                _ => None,
            };
        }
        Batch::of_derived_types(&columns)
    }

    /// The names of the result's columns.
    fn result_names(&self) -> Vec<String> {
        let aggregated = self.aggregates.iter().map(|aggregate| &aggregate.name);
        self.keys.iter().chain(aggregated).cloned().collect()
    }
}

/// Shows a cell in a message.
fn shown(cell: &Value<'_>) -> String {
    const MAX_CHARACTERS: usize = 60;

    let mut json = Vec::new();
    // Partial JSON is good enough for a message.
    let _ = cell.json(&mut json);
    let text = String::from_utf8_lossy(&json);
    match text.char_indices().nth(MAX_CHARACTERS) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.into_owned(),
    }
}

/// Appends the bytes of a cell in this order.
fn put_ordered(cell: &Value<'_>, order: Order, out: &mut Vec<u8>) -> Result<(), String> {
    order(cell, out).ok_or_else(|| format!("{} cannot be compared with other values", shown(cell)))
}

#[cfg(any(test, feature = "bench", feature = "fuzz"))]
pub mod trial;

#[cfg(test)]
mod tests;
