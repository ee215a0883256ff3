//! Inputs that a mapper opens as files. Each file is one record. For a large file, the mapper requests only the byte
//! ranges that it needs.
//!
//! A record is either [`CONTENT`] followed by the file's bytes, or [`LENGTH`] followed by the file's length (64 bits,
//! little-endian).

use super::splits::Splits;
use crate::error::Error;
use crate::input::load::{Loader, Split};
use crate::mem::digest::Digester;

pub(super) const CONTENT: u8 = 0;
const LENGTH: u8 = 1;
/// Files of up to this many bytes are sent whole.
pub(super) const SMALL: u64 = 256 << 10;
/// Maximum bytes in the answer to one [`RangeRequest`].
const MAX_READ: u64 = 4 << 20;

/// A mapper's request for bytes of an open file.
#[derive(Clone, Copy, Debug)]
pub struct RangeRequest {
    /// The index of the file among the task's files.
    pub file: usize,
    /// The offset of the first byte.
    pub offset: u64,
    /// The number of bytes. The reply may be shorter, but is empty only at the end of the file.
    pub len: u64,
}

impl RangeRequest {
    /// A request for `len` bytes from `offset` on.
    pub fn new(file: usize, offset: u64, len: u64) -> Self {
        Self { file, offset, len }
    }

    /// Reads the requested bytes from a file of task `n`. A mapper cannot request files of other tasks.
    pub(super) fn read(self, input: &dyn Splits, n: u32, loader: &mut Loader) -> Result<Vec<u8>, Error> {
        let Some(file) = input.ranges(n).nth(self.file) else { return Ok(Vec::new()) };
        if self.offset >= file.end {
            return Ok(Vec::new());
        }

        let len = self.len.min(MAX_READ);
        let end = file.end.min(self.offset + len);
        input.read(Split { start: self.offset, end, ..file }, loader)
    }
}

/// Builds the length-prefixed record for a large file. If the task `is_kept` in a checkpoint, the record ends with a
/// digest of the content, so that the task runs again when the file changes.
pub(super) fn reference(input: &dyn Splits, file: Split, is_kept: bool, loader: &mut Loader) -> Result<Vec<u8>, Error> {
    let mut record = vec![LENGTH];
    record.extend(file.end.to_le_bytes());
    if is_kept {
        let mut digester = Digester::default();
        for start in (0..file.end).step_by(MAX_READ as usize) {
            let end = file.end.min(start + MAX_READ);
            let bytes = input.read(Split { start, end, ..file }, loader)?;
            digester.update(&bytes);
        }
        record.extend(digester.finish().0);
    }
    let len_prefix = (record.len() as u32).to_le_bytes();
    Ok([&len_prefix, &record[..]].concat())
}
