//! An output of frames, which the calling program maps into memory. The reader is `_client/arrow_results.py`.
//!
//! ```text
//! frame: length of the content u64 | number of records u64 | kind u8 | zeros | content | zeros
//! ```

use crate::scratch::{Error, Spool};

/// Alignment in bytes of each frame and of its content, as Arrow recommends.
const ALIGNMENT: usize = 64;

/// Appends a frame with so many records, whose content `write` appends.
pub fn write<T>(kind: u8, records: usize, out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>) -> T) -> T {
    let start = out.len();
    out.resize(start + ALIGNMENT, 0);
    let result = write(out);

    let len = out.len() - start - ALIGNMENT;
    let numbers = [len as u64, records as u64].map(u64::to_le_bytes);
    out[start..][..size_of_val(&numbers)].copy_from_slice(numbers.as_flattened());
    out[start + size_of_val(&numbers)] = kind;
    out.resize(start + ALIGNMENT + len.next_multiple_of(ALIGNMENT), 0);
    result
}

/// The number of records in all frames.
pub(super) fn count_records(frames: &Spool) -> Result<u64, Error> {
    let mut total = 0;
    let mut start = 0;
    while start < frames.len() {
        let mut numbers = [[0; size_of::<u64>()]; 2];
        frames.read_at(numbers.as_flattened_mut(), start)?;
        let [len, records] = numbers.map(u64::from_le_bytes);
        total += records;
        start += ALIGNMENT as u64 + len.next_multiple_of(ALIGNMENT as u64);
    }
    Ok(total)
}
