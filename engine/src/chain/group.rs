//! The values of a key, as a chain's reduce functions receive them. Unlike the values of an app, they can be iterated
//! many times, which joins need. For that they are copied into a buffer, or into a memory-mapped scratch file if they
//! are large.

use std::marker::PhantomData;
use std::ops::Range;

use crate::app::{Bytes, Value, Values};
use crate::mem::prefixed;
use crate::scratch::{self, Mapping, Scratch};

/// Limit in bytes on how much of a key's values a thread keeps in memory, in its buffer or as pages of the mapped file.
const HELD: usize = 1 << 20;

/// The values of a key, in input order. They can be read any number of times, and may be larger than memory.
pub struct Group<'g, V> {
    /// The values, each with a length prefix.
    bytes: &'g [u8],
    len: usize,
    /// The mapped file that contains `bytes`, or `None` if they are in a buffer.
    file: Option<&'g dyn Mapping>,
    values: PhantomData<fn() -> V>,
}

impl<V> Clone for Group<'_, V> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<V> Copy for Group<'_, V> {}

impl<'g, V: Value> Group<'g, V> {
    /// Number of values.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether there are no values. In a join, this happens if only the other source has the key.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// An iterator over the values.
    pub fn iter(&self) -> GroupIter<'g, V> {
        GroupIter { rest: *self, release_below: self.bytes.len().saturating_sub(HELD) }
    }
}

impl<'g> Group<'g, Bytes> {
    /// Returns a view of the same values that decodes them as `V`.
    pub(super) fn typed<V>(self) -> Group<'g, V> {
        Group { bytes: self.bytes, len: self.len, file: self.file, values: PhantomData }
    }
}

impl<'g, V: Value> IntoIterator for Group<'g, V> {
    type Item = V::Ref<'g>;
    type IntoIter = GroupIter<'g, V>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

/// Iterator over the values of a [`Group`].
pub struct GroupIter<'g, V> {
    rest: Group<'g, V>,
    /// Once fewer than this many bytes remain to be read, the iterator releases the file's resident pages.
    release_below: usize,
}

impl<'g, V: Value> Iterator for GroupIter<'g, V> {
    type Item = V::Ref<'g>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        let (value, rest) = prefixed::split(self.rest.bytes)?;
        self.rest.bytes = rest;
        self.rest.len -= 1;
        if rest.len() < self.release_below {
            self.release_below = rest.len().saturating_sub(HELD);
            if let Some(file) = self.rest.file {
                file.release(0..file.bytes().len());
            }
        }
        V::decode(value)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.rest.len, Some(self.rest.len))
    }
}

/// Collects a key's values into one group for each side of a join, and calls `f` with both groups. `unmarked` splits a
/// marked value into its side and its bytes. Values arrive in input order, so the values of each side are consecutive.
#[inline(always)]
pub(super) fn gather<V: for<'v> Value<Ref<'v> = &'v [u8]>>(
    values: &mut impl Values<V>,
    unmarked: impl Fn(&[u8]) -> (usize, &[u8]),
    buffer: &mut Vec<u8>,
    scratch: &dyn Scratch,
    f: impl FnOnce([Group<'_, Bytes>; 2]),
) -> Result<(), scratch::Error> {
    // The byte range and the number of values of each side.
    let mut sides: [(Range<usize>, usize); 2] = Default::default();
    let mut total_bytes = 0;

    // Fills the buffer with the next values. Returns whether there may be more.
    let mut fill = |buffer: &mut Vec<u8>| {
        buffer.clear();
        while buffer.len() < HELD {
            let Some(marked) = values.next() else { break };
            let (side, value) = unmarked(marked);
            let (bytes, len) = &mut sides[side];
            if *len == 0 {
                bytes.start = total_bytes + buffer.len();
            }
            prefixed::put(value, buffer);
            bytes.end = total_bytes + buffer.len();
            *len += 1;
        }

        total_bytes += buffer.len();
        buffer.len() >= HELD
    };

    let mut mapping = None;
    let mut has_more = fill(buffer);
    if has_more {
        let mapped = scratch.mapped(&mut |file| {
            while has_more {
                file.write_all(buffer)?;
                has_more = fill(buffer);
            }
            file.write_all(buffer)
        })?;
        mapping = Some(mapped);
    }

    let file = mapping.as_deref();
    let gathered = file.map_or(&buffer[..], Mapping::bytes);
    let groups = sides.map(|(range, len)| Group { bytes: &gathered[range], len, file, values: PhantomData });
    f(groups);
    Ok(())
}
