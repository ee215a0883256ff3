//! The records between the passes of totals.
//!
//! ```text
//! partial: key with its length | kind | content
//! result:  ROW | types with their length | cells   or   FAILURE | message
//! ```
//!
//! A key is the bytes of a group's key cells in their [`Order`](super::Order). Cells are encoded as values.

use crate::mem::prefixed;

/// The content is the beginning of the result, up to its last key cell, with its length. The state of each aggregate
/// follows.
pub(super) const STATES: u8 = b'S';
/// Values for `count_distinct`, whose bucket follows the group in the key. The content is a [`Distinct`], whose number
/// is the length of the group's own key, and then each value with its length.
pub(super) const VALUES: u8 = b'V';
/// The content is a [`Distinct`] with a number of distinct values.
pub(super) const COUNTED: u8 = b'C';
/// The content is a message.
pub(super) const FAILURE: u8 = b'F';
pub(super) const ROW: u8 = b'R';

/// Replaces `record` with the beginning of a partial.
#[inline(always)]
pub(super) fn begin(key: &[u8], kind: u8, record: &mut Vec<u8>) {
    record.clear();
    prefixed::put(key, record);
    record.push(kind);
}

/// A number that belongs to a `count_distinct`.
#[derive(Clone, Copy)]
pub(super) struct Distinct {
    /// The index of the aggregate.
    pub(super) aggregate: u32,
    pub(super) number: u32,
}

impl Distinct {
    pub(super) fn write(self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.aggregate.to_le_bytes());
        out.extend_from_slice(&self.number.to_le_bytes());
    }

    /// Also returns the bytes that follow it.
    pub(super) fn read(content: &[u8]) -> Option<(Self, &[u8])> {
        let (aggregate, rest) = content.split_first_chunk()?;
        let (number, rest) = rest.split_first_chunk()?;
        Some((Self { aggregate: u32::from_le_bytes(*aggregate), number: u32::from_le_bytes(*number) }, rest))
    }
}
