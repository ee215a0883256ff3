//! Implements `--max-file-rows` and `--max-file-size`: decides when an output file is full, and at which row the next
//! file starts.

use std::ops::Range;

use super::trail::Trail;
use crate::format::records;
use crate::scratch::Mapping;

/// The maximum number of rows and bytes of each output file.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Bounds {
    pub(super) rows: Option<u64>,
    pub(super) bytes: Option<u64>,
}

impl Bounds {
    pub(super) fn are_set(self) -> bool {
        self != Self::default()
    }

    /// How many more rows of `row_bytes` bytes fit into a file that already has `rows` rows and `bytes` bytes. At least
    /// 1 if the file is empty.
    pub(super) fn room(self, rows: u64, bytes: impl FnOnce() -> u64, row_bytes: usize) -> usize {
        let by_rows = self.rows.map_or(u64::MAX, |limit| limit.saturating_sub(rows));
        let by_bytes = match self.bytes {
            Some(limit) => {
                let free_bytes = limit.saturating_sub(bytes());
                free_bytes / row_bytes.max(1) as u64
            }
            None => u64::MAX,
        };
        let room = usize::try_from(by_rows.min(by_bytes)).unwrap_or(usize::MAX);
        if rows == 0 { room.max(1) } else { room }
    }
}

/// The position of the first row that did not fit into a file.
#[derive(Clone, Copy, Debug)]
pub(super) struct Rest {
    /// Number of stored records before the record that contains the row.
    pub(super) records: usize,
    /// Index of the row within its record, which may be a batch of many rows.
    pub(super) row: usize,
}

impl Rest {
    /// Advances `ranges` of `part` past the records before this row.
    pub(super) fn advance<'r>(self, part: &dyn Mapping, mut ranges: &'r mut [Range<usize>]) -> &'r mut [Range<usize>] {
        let mut trail = Trail::new(part);
        for _ in 0..self.records {
            let Some(first) = ranges.first_mut() else { break };
            let record = records::first(&part.bytes()[first.clone()]);
            first.start += record.len();
            trail.reach(first.start);
            if first.start == first.end {
                ranges = &mut ranges[1..];
            }
        }
        ranges
    }
}
