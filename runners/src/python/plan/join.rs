//! Joins rows on named columns. `JoinRows` in `_operators/joins.py` produces the same columns for dictionaries
//! that a function will get.

use std::collections::{BTreeMap, BTreeSet};

use gristmill_engine::join::{How, LEFT, RIGHT};
use gristmill_engine::row::{Batch, Masked, Shape};
use serde::Deserialize;

#[derive(Clone, Debug, Deserialize)]
pub(crate) struct ByName {
    /// The key columns of each side.
    pub(crate) keys: [Vec<String>; 2],
    /// Masters also inspect the plans of the previous release, which lack this.
    #[serde(default)]
    pub(crate) how: How,
    /// Appended to the name of a right column if the left side has a column of that name.
    suffix: String,
    /// The columns that only some left rows have, as far as the plan knows them.
    #[serde(default)]
    rare_left_names: BTreeSet<String>,
    /// Whether the left side may have columns that the plan does not know. The plan then never broadcasts the right
    /// side, so that each task sees all schemas of the left one.
    #[serde(default)]
    has_open_left: bool,
}

/// A column of the result: its name there, and the batch and the index at which it is found.
struct Column<'b> {
    name: String,
    batch: &'b Batch,
    index: usize,
}

impl ByName {
    /// Whether both sides have a key column of this name. The result has that column only once.
    fn is_shared(&self, name: &str) -> bool {
        self.keys[LEFT].iter().zip(&self.keys[RIGHT]).any(|(left, right)| left == name && right == name)
    }

    /// The name of a right column in the result. `is_taken` means that the left side has that name.
    fn name_in_result(&self, name: &str, is_taken: bool) -> String {
        if is_taken && !self.is_shared(name) { format!("{name}{}", self.suffix) } else { name.into() }
    }

    /// The names that belong to the left side even if a row lacks them. `schemas` are those that the task has seen.
    pub(crate) fn left_names(&self, schemas: &[Batch]) -> BTreeSet<String> {
        let mut names = self.rare_left_names.clone();
        if self.has_open_left {
            names.extend(schemas.iter().flat_map(Batch::names).map(String::from));
        }
        names
    }

    /// Joins the rows of both batches side by side. `has_left` is false if the left rows are blanks for missing matches.
    pub(crate) fn zipped(
        &self,
        [left, right]: &[Batch; 2],
        has_left: bool,
        left_names: &BTreeSet<String>,
    ) -> Result<Batch, String> {
        let left = if self.how.keeps_unmatched(RIGHT) { left.nullable()? } else { left.clone() };
        let right = if self.how.keeps_unmatched(LEFT) { right.nullable()? } else { right.clone() };

        let is_right_join = self.how == How::Right;
        let takes_keys_from_right = !has_left || is_right_join;

        let mut columns = Vec::new();
        let mut positions = BTreeMap::new();
        for (index, name) in left.names().into_iter().enumerate() {
            positions.insert(name.to_string(), index);
            columns.push(Column { name: name.into(), batch: &left, index });
        }
        let left_width = columns.len();

        for (index, name) in right.names().into_iter().enumerate() {
            let left_position = positions.get(name).copied().filter(|position| *position < left_width);
            if self.is_shared(name) {
                let column = Column { name: name.into(), batch: &right, index };
                match left_position {
                    Some(position) if takes_keys_from_right => columns[position] = column,
                    Some(_) => {}
                    None => {
                        positions.insert(name.into(), columns.len());
                        columns.push(column);
                    }
                }
                continue;
            }

            let name = self.name_in_result(name, left_position.is_some() || left_names.contains(name));
            if positions.contains_key(&name) || left_names.contains(&name) {
                return Err(format!(
                    "the join would give a row two columns '{name}'; rename one, or choose another suffix"
                ));
            }
            positions.insert(name.clone(), columns.len());
            columns.push(Column { name, batch: &right, index });
        }

        let columns: Vec<_> = columns.iter().map(|column| (column.name.as_str(), column.batch, column.index)).collect();
        Batch::of_columns(left.len(), &columns)
    }

    /// Like [`ByName::zipped`], for rows that differ in their fields. `None` if two columns would have the same name.
    pub(crate) fn zipped_masked(
        &self,
        [left, right]: [Masked; 2],
        has_left: bool,
        left_names: &BTreeSet<String>,
    ) -> Option<Masked> {
        let left_columns: BTreeSet<_> = left.batch.names().into_iter().collect();
        let mask = left.mask.zip(&right.mask, |left_shape: &Shape, right_shape: &Shape| {
            let mut shape = left_shape.clone();
            for name in right_shape {
                if !(self.is_shared(name) && left_shape.contains(name)) {
                    let is_taken = left_columns.contains(name.as_str()) || left_names.contains(name);
                    shape.push(self.name_in_result(name, is_taken));
                }
            }
            shape
        });

        let batch = self.zipped(&[left.batch, right.batch], has_left, left_names).ok()?;
        Some(Masked { batch, mask })
    }
}
