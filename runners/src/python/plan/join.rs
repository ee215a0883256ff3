//! Joins rows on named columns. `JoinRows` in `_operators/joins.py` produces the same columns for rows that are
//! dictionaries.

use gristmill_engine::row::Batch;
use serde::Deserialize;

pub(crate) const LEFT: usize = 0;
pub(crate) const RIGHT: usize = 1;

#[derive(Clone, Debug, Deserialize)]
pub(crate) struct ByName {
    /// For each side: its key columns, and whether its rows without a match are kept.
    pub(crate) keys: [Vec<String>; 2],
    pub(crate) keeps: [bool; 2],
    /// Appended to the name of a right column if the left row has a column of that name.
    suffix: String,
}

impl ByName {
    /// Whether both sides have a key column of this name. The result has that column only once.
    fn is_shared(&self, name: &str) -> bool {
        self.keys[LEFT].iter().zip(&self.keys[RIGHT]).any(|(left, right)| left == name && right == name)
    }

    /// Joins the rows of both batches side by side. `has_left` is false if the left rows are blanks for missing matches.
    pub(crate) fn zipped(&self, [left, right]: &[Batch; 2], has_left: bool) -> Result<Batch, String> {
        let left = if self.keeps[RIGHT] { left.nullable()? } else { left.clone() };
        let right = if self.keeps[LEFT] { right.nullable()? } else { right.clone() };

        let mut columns: Vec<_> =
            left.names().into_iter().zip(0..).map(|(name, n)| (name.to_string(), &left, n)).collect();
        let mut numbers = std::collections::BTreeMap::from_iter(columns.iter().map(|(name, _, n)| (name.clone(), *n)));
        let width = columns.len();

        for (name, n) in right.names().into_iter().zip(0..) {
            let name = match numbers.get(name).filter(|index| **index < width) {
                Some(index) if self.is_shared(name) => {
                    if !has_left || self.keeps == [false, true] {
                        columns[*index] = (name.into(), &right, n);
                    }
                    continue;
                }
                Some(_) => format!("{name}{}", self.suffix),
                None => name.into(),
            };

            if numbers.insert(name.clone(), columns.len()).is_some() {
                return Err(format!(
                    "the join would give a row two columns '{name}'; rename one, or choose another suffix"
                ));
            }
            columns.push((name, &right, n));
        }

        let columns: Vec<_> = columns.iter().map(|(name, batch, n)| (name.as_str(), *batch, *n)).collect();
        Batch::of_columns(left.len(), &columns)
    }
}
