//! Inputs that a mapper opens as files. Each is one record, and the mapper asks for the ranges that it needs of a large one.
//!
//! A record begins with [`CONTENT`] and has the file's bytes, or it begins with [`LENGTH`] and has their number (64 bits,
//! little-endian).

use super::splits::Splits;
use crate::error::Error;
use crate::input::load::{Loader, Split};
use crate::mem::digest::Digester;

pub(super) const CONTENT: u8 = 0;
const LENGTH: u8 = 1;
/// Files of up to this many bytes are sent whole.
pub(super) const SMALL: u64 = 256 << 10;
/// Maximum bytes in the answer to one [`Wanted`].
const MAX_READ: u64 = 4 << 20;

/// A mapper's request for bytes of an open file.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Wanted {
    /// The number of the file among those of the task.
    pub file: usize,
    /// The offset of the first byte.
    pub offset: u64,
    /// The number of bytes. The answer may have fewer, but none only at the end of the file.
    pub len: u64,
}

impl Wanted {
    /// A request for `len` bytes from `offset` on.
    pub fn new(file: usize, offset: u64, len: u64) -> Self {
        Self { file, offset, len }
    }

    /// Reads it from the files of task `n`. A mapper can reach no others.
    pub(super) fn read(self, input: &dyn Splits, n: u32, loader: &mut Loader) -> Result<Vec<u8>, Error> {
        let Some(file) = input.ranges(n).nth(self.file).filter(|file| self.offset < file.end) else {
            return Ok(Vec::new());
        };
        input
            .read(Split { start: self.offset, end: file.end.min(self.offset + self.len.min(MAX_READ)), ..file }, loader)
    }
}

/// The record of a large file, after its length. If the task `is_kept` in a checkpoint, a digest of the content follows,
/// so that the task runs again when the file changes.
pub(super) fn reference(input: &dyn Splits, file: Split, is_kept: bool, loader: &mut Loader) -> Result<Vec<u8>, Error> {
    let mut record = [&[LENGTH][..], &file.end.to_le_bytes()].concat();
    if is_kept {
        let mut digester = Digester::default();
        for start in (0..file.end).step_by(MAX_READ as usize) {
            digester.update(&input.read(Split { start, end: file.end.min(start + MAX_READ), ..file }, loader)?);
        }
        record.extend(digester.finish().0);
    }
    Ok([&(record.len() as u32).to_le_bytes(), &record[..]].concat())
}
