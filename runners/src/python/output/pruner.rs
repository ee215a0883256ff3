//! Drops rows that the next sort or semi join would drop anyway, so that they are neither stored nor sorted.

use std::cmp::Ordering;
use std::collections::BinaryHeap;

use gristmill_engine::order::Items;
use gristmill_engine::row::{Column, Value};
use gristmill_engine::totals::{Keys, compare_scalars};

use crate::python::codec::key;
use crate::python::plan::{Needed, SortKeys};

/// Maximum bytes of the keys that a task remembers. It is fixed, because the parts of the sort depend on its input.
const MAX_BYTES: usize = 8 << 20;

pub(super) enum Pruner {
    /// Keeps the first row of each key. It forgets its keys once they take [`MAX_BYTES`].
    Firsts(Keys),
    Best(Best),
}

/// Keeps a row if fewer than `limit` earlier rows of the task sort before it, or equal to it.
pub(super) struct Best {
    limit: usize,
    sort_keys: SortKeys,
    /// The sort bytes of the best keys so far, with the worst on top, and their total size.
    keys: BinaryHeap<Vec<u8>>,
    bytes: usize,
    sorted: Vec<u8>,
}

impl Pruner {
    /// `sort_keys` are those of the sort that reads the rows, if there is one.
    pub(super) fn new(needed: Needed, sort_keys: Option<SortKeys>) -> Option<Self> {
        Some(match needed {
            Needed::Firsts => Self::Firsts(Keys::new(key::encode_cell)),
            Needed::Best(limit) => {
                let keys = BinaryHeap::new();
                Self::Best(Best { limit, sort_keys: sort_keys?, keys, bytes: 0, sorted: Vec::new() })
            }
        })
    }

    /// The rows with these key columns that may be needed.
    pub(super) fn rows(&mut self, columns: &[Column<'_>], rows: usize) -> Result<Vec<u32>, String> {
        let keys = match self {
            Self::Firsts(keys) => keys,
            Self::Best(best) => {
                let candidates = columns.first().and_then(|column| best.candidates(column, rows));
                return Ok(candidates.unwrap_or_else(|| (0..rows as u32).collect()));
            }
        };

        if keys.bytes() > MAX_BYTES {
            keys.clear();
        }
        let columns: Vec<_> = columns.iter().collect();
        let (_, new_rows) = keys.add(&columns, rows)?;
        Ok(new_rows)
    }

    /// Whether the pair with this marshalled key may be needed.
    pub(super) fn keeps(&mut self, key: &[u8]) -> bool {
        match self {
            Self::Firsts(_) => true,
            Self::Best(best) => best.keeps(key),
        }
    }

    /// The rows with these sort bytes that may be needed. `None` if all are.
    pub(super) fn rows_with_keys(&mut self, keys: &Items) -> Option<Vec<u32>> {
        let Self::Best(best) = self else { return None };
        let kept = (0..).zip(keys.iter()).filter(|(_, sorted)| best.keeps_sorted(sorted));
        Some(kept.map(|(row, _)| row).collect())
    }
}

impl Best {
    /// The rows whose cell is among the best of this column, which is the first of the key. `None` if that is unknown.
    fn candidates(&self, column: &Column<'_>, rows: usize) -> Option<Vec<u32>> {
        let cells: Vec<_> = (0..rows).map(|row| column.cell(row)).collect();
        let example = cells.iter().find(|cell| **cell != Value::Null)?;
        compare_scalars(example, example)?;
        if self.limit >= cells.len() {
            return None;
        }

        // All cells of a table's column have one type, so all can be compared.
        let descends = self.sort_keys.descends_at_first();
        let compare = |a: &Value<'_>, b: &Value<'_>| {
            let ordering = compare_scalars(a, b).unwrap_or(Ordering::Equal);
            if descends { ordering.reverse() } else { ordering }
        };

        let mut ranked: Vec<_> = cells.iter().collect();
        let (_, cutoff, _) = ranked.select_nth_unstable_by(self.limit, |a, b| compare(a, b));
        let rows = (0..).zip(&cells).filter(|(_, cell)| compare(cell, cutoff).is_le());
        Some(rows.map(|(row, _)| row).collect())
    }

    fn keeps(&mut self, key: &[u8]) -> bool {
        // The order of instances is checked after the sort, which needs all of them. The sort also reports invalid keys.
        let is_instance = key::without_original(key).len() < key.len();
        let mut sorted = std::mem::take(&mut self.sorted);
        sorted.clear();
        let is_kept = is_instance || self.sort_keys.encode(key, &mut sorted).is_err() || self.keeps_sorted(&sorted);
        self.sorted = sorted;
        is_kept
    }

    fn keeps_sorted(&mut self, sorted: &[u8]) -> bool {
        if self.keys.len() < self.limit {
            if self.bytes < MAX_BYTES {
                self.bytes += sorted.len() + size_of::<Vec<u8>>();
                self.keys.push(sorted.into());
            }
            return true;
        }

        match self.keys.peek_mut() {
            Some(mut worst) if sorted < worst.as_slice() => {
                sorted.clone_into(&mut worst);
                true
            }
            _ => false,
        }
    }
}
