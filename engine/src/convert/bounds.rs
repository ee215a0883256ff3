//! `--max-file-rows` and `--max-file-size`: when a file is full, and where in its part the next file begins.

use std::ops::Range;

use crate::format::records;

/// The bounds of each file.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Bounds {
    pub(super) rows: Option<u64>,
    pub(super) bytes: Option<u64>,
}

impl Bounds {
    pub(super) fn are_set(self) -> bool {
        self != Self::default()
    }

    /// How many more rows of `row_bytes` bytes fit into a file that has `rows` rows in `bytes` bytes. At least 1 if the
    /// file is empty.
    pub(super) fn room(self, rows: u64, bytes: impl FnOnce() -> u64, row_bytes: usize) -> usize {
        let by_rows = self.rows.map_or(u64::MAX, |most| most.saturating_sub(rows));
        let by_bytes = self.bytes.map_or(u64::MAX, |most| most.saturating_sub(bytes()) / row_bytes.max(1) as u64);
        usize::try_from(by_rows.min(by_bytes).max(u64::from(rows == 0))).unwrap_or(usize::MAX)
    }
}

/// The first row that a file had no room for.
#[derive(Clone, Copy, Debug)]
pub(super) struct Rest {
    /// Number of records before it.
    pub(super) records: usize,
    /// Its number within its record, which may be a batch.
    pub(super) row: usize,
}

impl Rest {
    /// Advances `ranges` of `part` past the records before this row.
    pub(super) fn advance<'r>(self, part: &[u8], mut ranges: &'r mut [Range<usize>]) -> &'r mut [Range<usize>] {
        for _ in 0..self.records {
            let Some(first) = ranges.first_mut() else { break };
            first.start += records::first(&part[first.clone()]).len();
            if first.start == first.end {
                ranges = &mut ranges[1..];
            }
        }
        ranges
    }
}
