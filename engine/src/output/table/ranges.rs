//! The rows of one file, as consecutive ranges that each belong to one batch.

use serde::{Deserialize, Serialize};

use crate::output::commit::PartEntry;
use crate::row::OutputFormat;

/// The batch and the length of each range, in order. No range is empty, and neighbours have different batches.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Ranges(Vec<(u64, u64)>);

/// The length of a part's ranges together. Plain text is measured in bytes, because a record may have several lines.
pub(super) fn len_of(part: &PartEntry) -> u64 {
    if OutputFormat::of_part(&part.name).is_some() { part.summary.records } else { part.summary.bytes }
}

impl Ranges {
    /// A single range.
    pub(crate) fn whole(batch: u64, len: u64) -> Self {
        Self::from_iter([(batch, len)])
    }

    pub(crate) fn push(&mut self, batch: u64, len: u64) {
        match self.0.last_mut() {
            _ if len == 0 => {}
            Some((last_batch, last_len)) if *last_batch == batch => *last_len = last_len.saturating_add(len),
            _ => self.0.push((batch, len)),
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (u64, u64)> + '_ {
        self.0.iter().copied()
    }

    pub(super) fn batches(&self) -> impl Iterator<Item = u64> + '_ {
        self.iter().map(|(batch, _)| batch)
    }

    /// Number of ranges.
    pub(super) fn count(&self) -> usize {
        self.0.len()
    }

    /// Their length together.
    pub(super) fn total(&self) -> u64 {
        self.iter().map(|(_, len)| len).fold(0, u64::saturating_add)
    }

    /// Starts to divide them from the front.
    pub(crate) fn cursor(&self) -> Cursor {
        Cursor { reversed: self.0.iter().rev().copied().collect() }
    }
}

impl FromIterator<(u64, u64)> for Ranges {
    fn from_iter<I: IntoIterator<Item = (u64, u64)>>(ranges: I) -> Self {
        let mut all = Self::default();
        for (batch, len) in ranges {
            all.push(batch, len);
        }
        all
    }
}

/// The ranges that are not taken yet.
pub(crate) struct Cursor {
    reversed: Vec<(u64, u64)>,
}

impl Cursor {
    /// Takes the next range, or its beginning if it is longer than `max_len`.
    pub(crate) fn take_one(&mut self, max_len: u64) -> Option<(u64, u64)> {
        let (batch, len) = self.reversed.pop()?;
        if len > max_len {
            self.reversed.push((batch, len - max_len));
        }
        Some((batch, len.min(max_len)))
    }

    /// Takes ranges of this length together, or all that are left.
    pub(crate) fn take(&mut self, mut len: u64) -> Ranges {
        let mut taken = Ranges::default();
        while len > 0
            && let Some((batch, taken_len)) = self.take_one(len)
        {
            taken.push(batch, taken_len);
            len -= taken_len;
        }
        taken
    }
}
