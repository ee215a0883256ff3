//! The mapper of a join of two large sides: divides the rows of one side among the parts.
//!
//! A row's key in the shuffle is its own, followed by a byte that sorts the right side first. A row without a key gets
//! one that no row of the other side has.

use super::{How, NO_KEY};
use crate::mem::hash::{partition_of, stable_hash};
use crate::mem::prefixed;
use crate::order::{Block, Divider, Items, Partition};
use crate::row::Batch;

/// Begins the key of a row that has none of its own.
pub(super) const UNMATCHED: u8 = 0;
/// Begins a value that is no block, but a schema. Its side follows.
pub(super) const SCHEMA: u8 = b'S';

/// Converts a side to the last byte of a key, or back.
pub(super) fn flipped(side: usize) -> usize {
    side ^ 1
}

struct ByHash {
    parts: u32,
}

impl Partition for ByHash {
    #[inline]
    fn part_of(&self, key: &[u8]) -> usize {
        let without_side = &key[..key.len() - 1];
        partition_of(stable_hash(without_side), self.parts) as usize
    }
}

/// Builds the keys of the shuffle.
struct SideKeys {
    side: usize,
    /// The number of rows without a key, which spreads them over all parts.
    unmatched: u32,
}

impl SideKeys {
    #[inline]
    fn append(&mut self, key: &[u8], out: &mut Vec<u8>) {
        if key == NO_KEY {
            self.unmatched = self.unmatched.wrapping_add(1);
            out.extend_from_slice(&[UNMATCHED, self.side as u8]);
            out.extend_from_slice(&self.unmatched.to_be_bytes());
        } else {
            prefixed::append(key, out);
        }
        out.push(flipped(self.side) as u8);
    }
}

/// Each method appends packed records to `out`, and fails if a row is too large.
pub struct Shuffle {
    keys: SideKeys,
    keeps_unmatched: bool,
    divider: Divider<ByHash>,
}

impl Shuffle {
    /// The mapper with the number `task`, which reads this side.
    pub fn new(how: How, side: usize, task: u32, parts: u32) -> Self {
        Self {
            keys: SideKeys { side, unmatched: 0 },
            keeps_unmatched: how.keeps_unmatched(side),
            divider: Divider::new(ByHash { parts: parts.max(1) }, task, parts),
        }
    }

    /// Sends a schema of its side to all parts, because an unmatched row of any part needs the other side's columns.
    pub fn push_schema(&mut self, schema: &[u8], out: &mut Vec<u8>) {
        let value = [&[SCHEMA, self.keys.side as u8], schema].concat();
        for part in 0..self.divider.parts() {
            self.divider.write(part, &value, out);
        }
    }

    /// Adds a record that only the caller understands.
    pub fn push_record(&mut self, key: &[u8], record: &[u8], out: &mut Vec<u8>) -> Result<(), String> {
        if key == NO_KEY && !self.keeps_unmatched {
            return Ok(());
        }

        let append = |key_bytes: &mut Vec<u8>, record_bytes: &mut Vec<u8>| {
            self.keys.append(key, key_bytes);
            record_bytes.extend_from_slice(record);
            Ok(())
        };
        self.divider.push_record(append, out)
    }

    /// Adds the rows of a batch, with a key for each.
    pub fn push_batch(&mut self, batch: &Batch, keys: &Items, out: &mut Vec<u8>) -> Result<(), String> {
        let mut rows = Vec::with_capacity(batch.len());
        let mut side_keys = Items::with_capacity(batch.len());
        for (row, key) in (0..).zip(keys.iter()) {
            if key != NO_KEY || self.keeps_unmatched {
                rows.push(row);
                side_keys.push_with(|bytes| self.keys.append(key, bytes));
            }
        }

        let kept = match rows.len() {
            0 => return Ok(()),
            len if len == batch.len() => batch.clone(),
            _ => batch.only(&rows)?,
        };
        self.divider.push_block(Block::of_batch(kept, side_keys), out)
    }

    /// Writes the remaining rows.
    pub fn finish(&mut self, out: &mut Vec<u8>) -> Result<(), String> {
        self.divider.finish(out)
    }
}
