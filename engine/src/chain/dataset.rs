//! The file format of the results of a chain's steps. Each of the file's [`records`] is a pair: the key with a length
//! prefix ([`prefixed`]), the two marker bytes 0 and 1, and the encoded value.
//!
//! The marker bytes let a join tag each value with its side without copying it. A value of the first side is sliced
//! from the 0 byte on, and a value of the second side from the 1 byte on.

use crate::format::records;
use crate::job::map_only::even_chunk;
use crate::mem::prefixed;

const SIDES: [u8; 2] = [0, 1];

/// A pair of a dataset.
#[derive(Clone, Copy)]
pub(super) struct Pair<'p> {
    pub(super) key: &'p [u8],
    /// The marker bytes [`SIDES`], followed by the value.
    marked: &'p [u8],
}

impl<'p> Pair<'p> {
    #[inline(always)]
    pub(super) fn value(self) -> &'p [u8] {
        &self.marked[SIDES.len()..]
    }

    /// The value with a prefix that identifies its side of a join, 0 or 1.
    #[inline(always)]
    pub(super) fn marked(self, side: usize) -> &'p [u8] {
        &self.marked[side..]
    }
}

/// Splits the result of [`Pair::marked`] into side and value.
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
    match u8::try_from(key.len()) {
        Ok(len) if len < prefixed::LONG => records::write_fields([&[len], key, &SIDES, value], part),
        _ => write_with_long_key(key, value, part),
    }
}

#[inline(never)]
fn write_with_long_key(key: &[u8], value: &[u8], part: &mut Vec<u8>) {
    let mut with_length = Vec::new();
    prefixed::put(key, &mut with_length);
    records::write_fields([&with_length, &SIDES, value, &[]], part);
}

/// Calls `f` with each pair in `bytes`, which must hold whole records. Returns `None` if a record is damaged or `f`
/// returns `None`.
#[inline(always)]
pub(super) fn read(bytes: &[u8], mut f: impl FnMut(Pair<'_>) -> Option<()>) -> Option<()> {
    records::read(
        bytes,
        #[inline(always)]
        |record| {
            let (key, marked) = prefixed::split(record)?;
            if marked.first_chunk() != Some(&SIDES) {
                return None;
            }
            f(Pair { key, marked })
        },
    )
}

/// Applies `f` to the first pair of a part. `None` if the part is empty or its first record is damaged.
pub(super) fn first<T>(bytes: &[u8], f: impl Fn(Pair<'_>) -> T) -> Option<T> {
    let mut first = None;
    read(bytes, |pair| {
        first = Some(f(pair));
        None
    });
    first
}

/// A range of whole records within a part, with the number of pairs in it.
pub(crate) struct Slice<'s> {
    pub(super) bytes: &'s [u8],
    pub(super) pairs: usize,
}

/// Cuts parts into slices that threads can read in parallel.
pub(crate) fn slices<'p>(parts: &[&'p [u8]]) -> Vec<Slice<'p>> {
    let size = even_chunk(parts.iter().map(|part| part.len() as u64).sum());

    let mut slices = Vec::new();
    for part in parts {
        for start in (0..part.len()).step_by(size) {
            let whole_records = records::FORMAT.cut(part, start, start + size);
            let bytes = &part[whole_records];
            slices.push(Slice { bytes, pairs: records::count(bytes) as usize });
        }
    }
    slices
}
