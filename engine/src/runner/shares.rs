//! Divides a dataset whose records hold several rows among tasks, so that a task may end within a record.
//!
//! Each task has an equal *share* of the dataset's bytes. The dataset is also cut into *stretches*, each with the records
//! that begin in it. The rows of a stretch get evenly spaced positions within its records' bytes, and belong to the task
//! whose share has that position. So a small dataset is divided by its rows, and a large one by its bytes. A task reads
//! each stretch that may have its rows.

use std::ops::Range;

/// Maximum bytes of a stretch.
const STRETCH_BYTES: u64 = 2 << 20;
/// No position lies more than this many bytes beyond the end of its stretch, however long the last record is.
pub(crate) const MAX_OVERHANG: u64 = 512 << 10;

/// The shares of so many tasks in a dataset of `total` bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Shares {
    pub(crate) total: u64,
    pub(crate) tasks: u64,
}

impl Shares {
    /// The start of piece `n` of `count` equal ones.
    fn border(self, n: u64, count: u64) -> u64 {
        (u128::from(self.total) * u128::from(n) / u128::from(count.max(1))) as u64
    }

    pub(crate) fn share(self, task: u64) -> Range<u64> {
        self.border(task, self.tasks)..self.border(task + 1, self.tasks)
    }

    /// The stretch that has the byte at this offset.
    pub(crate) fn stretch_at(self, offset: u64) -> Range<u64> {
        let count = self.total.div_ceil(STRETCH_BYTES).max(1);
        let number = ((u128::from(offset + 1) * u128::from(count) - 1) / u128::from(self.total.max(1))) as u64;
        self.border(number, count)..self.border(number + 1, count)
    }

    /// The bytes in which the records begin that a task must read.
    pub(crate) fn read_by(self, task: u64) -> Range<u64> {
        let share = self.share(task);
        if share.is_empty() {
            return share;
        }
        self.stretch_at(share.start.saturating_sub(MAX_OVERHANG)).start..self.stretch_at(share.end - 1).end
    }

    /// The rows in a task's share, out of the `rows` of a stretch whose records have these bytes.
    pub(crate) fn rows_of(self, task: u64, records: Range<u64>, rows: u64) -> Range<u64> {
        let limit = records.end.min(self.stretch_at(records.start).end + MAX_OVERHANG);
        let rows_before = |offset: u64| {
            if offset >= limit {
                return rows;
            }
            let bytes = u128::from(offset.saturating_sub(records.start));
            (bytes * u128::from(rows)).div_ceil(u128::from(records.end - records.start)) as u64
        };

        let share = self.share(task);
        rows_before(share.start)..rows_before(share.end)
    }
}
