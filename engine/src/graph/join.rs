//! Joins whose function is called with one value from each source at a time. Such a join need not sort. It can instead
//! broadcast a small source, which means loading that source into the memory of every task that reads the other source.

use serde::{Deserialize, Serialize};

use crate::knob;
use crate::sizes::Size;

/// Maximum memory of a source that is broadcast. Broadcasting changes the order of the result, so this limit must not
/// depend on the machine or on the job's memory.
const MAX_BROADCAST: u64 = 64 << 20;

/// The kind of join, which determines whether pairs without a match are kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Join {
    /// Keeps no unmatched pair.
    Inner,
    /// Keeps the unmatched pairs of the first source.
    Left,
    /// Keeps the unmatched pairs of the second source.
    Right,
}

impl Join {
    /// Name of the counter that reports how many bytes a source needs in memory beyond the size of its records, for
    /// example for the decoded rows of a batch.
    pub const EXTRA_BYTES_COUNTER: &str = "gristmill:bytes to look up";

    /// Chooses the source to broadcast, given the size of each in memory in bytes. `None` if both must be sorted.
    pub fn broadcast(self, bytes: [u64; 2]) -> Option<usize> {
        let smaller = if bytes[1] <= bytes[0] { 1 } else { 0 };
        let side = self.only_broadcast().unwrap_or(smaller);
        if self.may_broadcast(side, bytes[side]) { Some(side) } else { None }
    }

    /// Whether this source may be broadcast if it takes so many bytes in memory.
    pub(super) fn may_broadcast(self, side: usize, bytes: u64) -> bool {
        self.only_broadcast().is_none_or(|only| only == side) && bytes <= knob!(MAX_BROADCAST, 0, 4096)
    }

    /// For an outer join, the only source that may be broadcast: the source whose unmatched pairs are dropped. Each
    /// task sees only a part of the other source, so no task could tell that a broadcast pair has no match anywhere.
    fn only_broadcast(self) -> Option<usize> {
        match self {
            Self::Inner => None,
            Self::Left => Some(1),
            Self::Right => Some(0),
        }
    }

    /// Describes the join of these sources, for `--explain`.
    pub(crate) fn describe(self, names: [&str; 2]) -> String {
        let kind = match self {
            Self::Inner => "inner",
            Self::Left => "left",
            Self::Right => "right",
        };
        let small = self.only_broadcast().map_or("the smaller", |side| names[side]);
        let limit = Size(MAX_BROADCAST);
        format!("{kind} join of {}: {small} in memory if it takes at most {limit}, else both sorted", names.join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_smaller_source_is_broadcast_unless_it_is_large_or_its_pairs_are_kept() {
        let (fits, large) = (MAX_BROADCAST, MAX_BROADCAST + 1);
        for (bytes, sides) in [
            ([1, 2], [Some(0), Some(1), Some(0)]),
            ([2, 1], [Some(1), Some(1), Some(0)]),
            ([fits, large], [Some(0), None, Some(0)]),
            ([large, fits], [Some(1), Some(1), None]),
            ([large, large], [None; 3]),
        ] {
            assert_eq!([Join::Inner, Join::Left, Join::Right].map(|join| join.broadcast(bytes)), sides, "{bytes:?}");
        }
    }
}
