//! The key-value pairs that one step of a job passes to the next. Each pair is one record of a dataset: the key, then
//! the value, both in marshal's format. A value of type `bytes` is a pickled list that wraps the real value.

use gristmill_engine::format::records;

use super::marshal::{Reader, mark};

/// Error for pairs that exceed a limit.
pub(crate) const TOO_LARGE: &str =
    "its pairs exceed a limit: 16 KiB for integers in keys, 100 levels of tuples, 1 GiB for a key with its values";
/// Error for invalid records. Only this program writes these records, so an invalid one must have been corrupted.
pub(crate) const DAMAGED: &str = "the stored copy of its input is damaged";

/// Iterates over a marshalled list of alternating keys and values. Calls `visit` with the bytes of each pair and the
/// length of its key. Returns `None` if the list is malformed.
pub(crate) fn each(list: &[u8], mut visit: impl FnMut(&[u8], usize) -> Option<()>) -> Option<()> {
    let mut reader = Reader(list.strip_prefix(&[mark::LIST])?);
    for _ in 0..reader.len()? / 2 {
        let start = reader.0;
        let key_len = reader.value()?.len();
        let value_len = reader.value()?.len();
        visit(&start[..key_len + value_len], key_len)?;
    }
    if reader.is_empty() { Some(()) } else { None }
}

/// Appends one record for each pair in `list`.
pub(crate) fn write(list: &[u8], out: &mut Vec<u8>) -> Option<()> {
    each(list, |pair, _| {
        records::write(pair, out);
        Some(())
    })
}

/// The key and the value of a record; `None` unless it consists of exactly these two.
pub(crate) fn split(record: &[u8]) -> Option<(&[u8], &[u8])> {
    let mut reader = Reader(record);
    let key = reader.value()?;
    let value = reader.value()?;
    if reader.is_empty() { Some((key, value)) } else { None }
}
