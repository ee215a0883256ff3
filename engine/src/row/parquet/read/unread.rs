//! Columns that a job selects, but needs only for error messages. They are not decoded, and a batch has nulls in their
//! place. If an error must show a whole row, that row is read again from the file.

use std::fmt;
use std::sync::Arc;

use super::{Batch, Reader};
use crate::row::Group;

/// The source of a batch with undecoded columns.
#[derive(Clone)]
pub(in crate::row::parquet) struct Origin {
    /// A reader of its file that decodes all selected columns.
    pub(super) file: Arc<Reader>,
    /// The batch's range of rows in that file, before the filter.
    pub(super) rows: Group,
}

impl fmt::Debug for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} rows from row {}", self.rows.rows, self.rows.first_row)
    }
}

impl Batch {
    /// Whether some of its columns were not decoded, and have only nulls. See [`RunnerJob::decoded`](crate::runner::RunnerJob::decoded).
    pub fn has_unread_columns(&self) -> bool {
        self.origin.is_some()
    }

    /// Row number `n` with the cells of all its columns. `None` if there is no such row, or its file cannot be read.
    pub fn whole_row(&self, mut n: usize) -> Option<Self> {
        let Some(Origin { file, rows }) = &self.origin else {
            return if n < self.len() { Some(self.slice(n, 1)) } else { None };
        };
        for batch in file.batches(rows) {
            let batch = batch.ok()?;
            match n.checked_sub(batch.len()) {
                Some(later) => n = later,
                None => return Some(batch.slice(n, 1)),
            }
        }
        None
    }
}
