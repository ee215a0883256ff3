//! Reads the output of [`Merge`](super::Merge), and builds batches or rows from it.

use super::Totals;
use super::partial::{FAILURE, ROW};
use super::strings::Strings;
use crate::format::records::DAMAGED;
use crate::mem::prefixed;
use crate::row::{Batch, Cells, Value};

/// A batch is complete once it has this many rows, or this many bytes.
const FULL_ROWS: usize = 8192;
const FULL_BYTES: usize = 1 << 20;

/// Collects the rows of totals.
pub struct Results {
    names: Vec<String>,
    template: Option<Batch>,
    /// The encoded cells of each row.
    rows: Strings,
}

/// Consecutive rows of totals.
pub enum Finished<'r> {
    Batch(Batch),
    /// Structs, if a batch would change their cells.
    Rows(Vec<Value<'r>>),
}

impl Results {
    /// `template` has the columns whose types are known. The others get the types that their rows carry, or else
    /// those of their cells.
    pub fn new(totals: &Totals, template: Option<Batch>) -> Self {
        Self { names: totals.result_names(), template, rows: Strings::default() }
    }

    /// Adds a record.
    ///
    /// # Errors
    /// Fails if its totals could not be computed.
    pub fn push(&mut self, record: &[u8]) -> Result<(), String> {
        match record {
            [ROW, cells @ ..] => {
                self.rows.bytes.extend_from_slice(cells);
                self.rows.end();
                Ok(())
            }
            [FAILURE, message @ ..] => Err(String::from_utf8_lossy(message).into()),
            _ => Err(DAMAGED.into()),
        }
    }

    /// Whether it has enough rows for a batch.
    pub fn is_full(&self) -> bool {
        self.rows.len() >= FULL_ROWS || self.rows.bytes.len() >= FULL_BYTES
    }

    /// The rows so far. Without any, it is a batch that has only the columns.
    ///
    /// # Errors
    /// Fails if a row is damaged.
    pub fn finished(&self) -> Result<Finished<'_>, String> {
        let mut columns = vec![Cells::Nulls(0); self.names.len()];
        let mut carried_types = Vec::new();
        for row in 0..self.rows.len() {
            let (types, mut cells) = prefixed::split(self.rows.get(row)).ok_or(DAMAGED)?;
            if !types.is_empty() && !carried_types.contains(&types) {
                carried_types.push(types);
            }
            for column in &mut columns {
                column.push(Value::decode_first(&mut cells).ok_or(DAMAGED)?);
            }
        }

        let template = Batch::agreed_types(self.template.as_ref(), &carried_types);
        if let Some(batch) = Batch::of_typed_cells(&self.names, &columns, template.as_ref()) {
            return Ok(Finished::Batch(batch));
        }

        let mut rows = vec![Vec::with_capacity(self.names.len()); self.rows.len()];
        for (name, column) in self.names.iter().zip(&columns) {
            for (row, cell) in rows.iter_mut().zip(column.to_values()) {
                row.push((name.as_bytes().into(), cell));
            }
        }
        Ok(Finished::Rows(rows.into_iter().map(Value::Struct).collect()))
    }

    pub fn clear(&mut self) {
        self.rows.clear();
    }
}
