//! The map side of totals: combines the rows of a task by group, within a bound on memory.

use std::collections::BTreeMap;

use super::distinct::Collected;
use super::keys::Keys;
use super::partial::{self, STATES};
use super::states::{self, States};
use super::strings::Strings;
use super::{Function, Order, Totals, put_ordered};
use crate::format::records;
use crate::mem::prefixed;
use crate::row::{Batch, Column, Value};

/// The number of rows that are added at once. Their cells stay in the processor's cache.
const SLICE_ROWS: usize = 2048;
/// Bounds on the bytes of a table. A larger one is no quicker, because it misses all caches.
const MIN_BYTES: usize = 1 << 20;
const MAX_BYTES: usize = 64 << 20;

/// Rows, by column.
trait Columns {
    fn len(&self) -> usize;

    /// The cells of a column. They are null if it is absent.
    fn cells(&self, name: &str) -> Result<Column<'_>, String>;

    /// The digits and the scale of a column of decimals, which are quicker to add than its cells.
    fn digits(&self, _name: &str) -> Option<(Vec<Value<'static>>, u8)> {
        None
    }
}

fn position(batch: &Batch, name: &str) -> Option<usize> {
    batch.names().iter().rposition(|column| *column == name)
}

impl Columns for Batch {
    fn len(&self) -> usize {
        Batch::len(self)
    }

    fn cells(&self, name: &str) -> Result<Column<'_>, String> {
        match position(self, name) {
            Some(n) => Ok(self.column(n)?),
            None => Ok(Column::Values(vec![Value::Null; Batch::len(self)])),
        }
    }

    fn digits(&self, name: &str) -> Option<(Vec<Value<'static>>, u8)> {
        self.unscaled(position(self, name)?)
    }
}

impl Columns for &[Value<'_>] {
    fn len(&self) -> usize {
        <[_]>::len(self)
    }

    fn cells(&self, name: &str) -> Result<Column<'_>, String> {
        let cells = self.iter().map(|row| row.field(name).cloned().unwrap_or(Value::Null));
        Ok(Column::Values(cells.collect()))
    }
}

/// The groups of a task, with their totals so far.
pub struct Table {
    totals: Totals,
    groups: Groups,
    max_bytes: usize,
}

struct Groups {
    keys: Keys,
    order: Order,
    /// The types that new groups carry.
    types: Vec<u8>,
    /// The key cells of each group's first row: encoded after its types, and in their order.
    key_cells: Strings,
    sort_keys: Strings,
    /// For each aggregate, its states or its distinct values.
    kept: Vec<Kept>,
    record: Vec<u8>,
}

enum Kept {
    States(Box<dyn States>),
    Values(Collected),
}

impl Table {
    pub fn new(totals: Totals, order: Order) -> Self {
        let kept = totals.aggregates.iter().map(|aggregate| match states::of(aggregate, order) {
            Some(states) => Kept::States(states),
            None => Kept::Values(Collected::default()),
        });
        let groups = Groups {
            keys: Keys::new(order),
            order,
            types: Vec::new(),
            key_cells: Strings::default(),
            sort_keys: Strings::default(),
            kept: kept.collect(),
            record: Vec::new(),
        };
        Self { totals, groups, max_bytes: MAX_BYTES }
    }

    /// Makes the table write its partials and begin anew whenever it has about this many bytes.
    pub fn set_memory(&mut self, bytes: usize) {
        self.max_bytes = bytes.clamp(MIN_BYTES, MAX_BYTES);
    }

    /// Adds the rows of a batch, and appends any partials to `out` as records.
    ///
    /// # Errors
    /// Fails if a cell does not suit its function.
    pub fn add_batch(&mut self, batch: &Batch, out: &mut Vec<u8>) -> Result<(), String> {
        let carried = self.totals.carried_types();
        self.groups.types = if carried.is_empty() { Vec::new() } else { batch.describe_types(&carried)? };
        for start in (0..batch.len()).step_by(SLICE_ROWS) {
            self.add(&batch.slice(start, SLICE_ROWS), out)?;
        }
        Ok(())
    }

    /// Like [`Table::add_batch`], for structs.
    ///
    /// # Errors
    /// Fails if a cell does not suit its function.
    pub fn add_rows(&mut self, rows: &[Value<'_>], out: &mut Vec<u8>) -> Result<(), String> {
        self.groups.types.clear();
        for slice in rows.chunks(SLICE_ROWS) {
            self.add(&slice, out)?;
        }
        Ok(())
    }

    fn add(&mut self, columns: &impl Columns, out: &mut Vec<u8>) -> Result<(), String> {
        let mut cells = BTreeMap::new();
        for name in &self.totals.keys {
            cells.insert(name, columns.cells(name)?);
        }
        let key_columns: Vec<_> = self.totals.keys.iter().map(|name| &cells[name]).collect();
        let numbers = self.groups.number(&key_columns, columns.len())?;

        for (index, aggregate) in self.totals.aggregates.iter().enumerate() {
            let Some(name) = &aggregate.column else {
                let rows = Column::Ints(vec![1; columns.len()].into());
                self.groups.add(index, &rows, None, &numbers)?;
                continue;
            };

            let takes_digits = matches!(aggregate.function, Function::Count | Function::Sum | Function::Mean);
            let added = if takes_digits && let Some((digits, scale)) = columns.digits(name) {
                self.groups.add(index, &Column::Values(digits), Some(scale), &numbers)
            } else {
                if !cells.contains_key(name) {
                    cells.insert(name, columns.cells(name)?);
                }
                self.groups.add(index, &cells[name], None, &numbers)
            };
            added.map_err(|reason| format!("in the column '{name}', {reason}"))?;
        }

        if self.groups.bytes() > self.max_bytes {
            self.flush(out);
        }
        Ok(())
    }

    /// Appends the partial of each group to `out`, and forgets the groups.
    pub fn flush(&mut self, out: &mut Vec<u8>) {
        let Groups { keys, key_cells, sort_keys, kept, record, .. } = &mut self.groups;
        for group in 0..keys.len() {
            partial::begin(sort_keys.get(group), STATES, record);
            prefixed::put(key_cells.get(group), record);
            for kept in kept.iter() {
                if let Kept::States(states) = kept {
                    states.write(group, record);
                }
            }
            records::write(record, out);
        }

        for (aggregate, kept) in (0..).zip(kept) {
            match kept {
                Kept::States(states) => states.clear(),
                Kept::Values(values) => values.flush(aggregate, sort_keys, out),
            }
        }
        keys.clear();
        key_cells.clear();
        sort_keys.clear();
    }
}

impl Groups {
    /// The number of each row's group.
    fn number(&mut self, key_columns: &[&Column<'_>], rows: usize) -> Result<Vec<u32>, String> {
        let (numbers, new_rows) = self.keys.add(key_columns, rows)?;
        for row in new_rows {
            prefixed::put(&self.types, &mut self.key_cells.bytes);
            for column in key_columns {
                column.with_cell(row as usize, |cell| {
                    cell.encode(&mut self.key_cells.bytes);
                    put_ordered(cell, self.order, &mut self.sort_keys.bytes)
                })?;
            }
            self.key_cells.end();
            self.sort_keys.end();
        }
        Ok(numbers)
    }

    /// Adds cells to the aggregate with this index.
    fn add(&mut self, index: usize, cells: &Column<'_>, scale: Option<u8>, numbers: &[u32]) -> Result<(), String> {
        match &mut self.kept[index] {
            Kept::States(states) => states.add(cells, scale, numbers, self.keys.len()),
            Kept::Values(values) => values.add(cells, numbers, self.order),
        }
    }

    fn bytes(&self) -> usize {
        let kept_bytes = self.kept.iter().map(|kept| match kept {
            Kept::States(states) => states.bytes(),
            Kept::Values(values) => values.bytes(),
        });
        self.keys.bytes() + self.key_cells.size() + self.sort_keys.size() + kept_bytes.sum::<usize>()
    }
}
