//! The format of the results of steps in Rust. Each of their [`records`] is a pair: the key with its length before it
//! ([`prefixed`]), the bytes 0 and 1, and the encoded value.
//!
//! The two bytes let a join tell its sides apart without copying values: the first side's slices of the dataset begin at
//! the 0, the second side's at the 1.

use crate::data::prefixed;
use crate::steps::records;

const SIDES: [u8; 2] = [0, 1];

/// Why the bytes of a dataset cannot be read.
pub(super) const DAMAGED: &str = "the result of an earlier step is damaged, or was written by another program";

/// A pair of a dataset.
#[derive(Clone, Copy)]
pub(super) struct Pair<'p> {
    pub(super) key: &'p [u8],
    /// The value after [`SIDES`].
    marked: &'p [u8],
}

impl<'p> Pair<'p> {
    #[inline(always)]
    pub(super) fn value(self) -> &'p [u8] {
        &self.marked[SIDES.len()..]
    }

    /// The value, marked as one of side 0 or 1.
    #[inline(always)]
    pub(super) fn marked(self, side: usize) -> &'p [u8] {
        &self.marked[side..]
    }
}

/// The side and the value in the result of [`Pair::marked`].
#[inline(always)]
pub(super) fn unmarked(marked: &[u8]) -> (usize, &[u8]) {
    match marked {
        [0, _, value @ ..] => (0, value),
        [_, value @ ..] | value @ [] => (1, value),
    }
}

/// Appends a pair to a part.
#[inline(always)]
pub(super) fn write(key: &[u8], value: &[u8], part: &mut Vec<u8>) {
    records::write_with(part, |record| {
        prefixed::put(key, record);
        record.extend_from_slice(&SIDES);
        prefixed::append(value, record);
    });
}

/// Calls `f` with each pair in whole records of a part. `None` if they are damaged, or `f` says so.
#[inline(always)]
pub(super) fn read(bytes: &[u8], mut f: impl FnMut(Pair<'_>) -> Option<()>) -> Option<()> {
    let mut reader = records::Reader::default();
    reader.push(bytes, |record| {
        let (key, marked) = prefixed::split(record).filter(|(_, marked)| marked.first_chunk() == Some(&SIDES))?;
        f(Pair { key, marked })
    })?;
    reader.is_complete().then_some(())
}
