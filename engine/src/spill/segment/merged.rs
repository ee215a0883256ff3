//! Merged segments: the small segments that several map tasks made for one part, in a single segment.
//!
//! A small segment's header, footer and digest can outweigh its records. A merged segment has one record for each map.
//! The key is the map's number, and the value is the raw block of its segment. So records are neither decoded nor sorted
//! before they reach the reducer, and the values of a key stay in the order of the maps.
//!
//! Merged segments are not compressed. In a sort, that would halve the bytes that travel, but add a fifth to the job's
//! processor time.
//!
//! ```text
//! merged: segment | magic [u8; 8]
//! key:    map u32, big-endian
//! ```

use std::io;
use std::sync::Arc;

use super::reader::{Record, lengths};
use super::writer::MIN_COMPRESSED;
use super::{Error, FOOTER_LEN, Fault, HEADER_LEN, Header, ReadAt, Reader, Writer, append_range};

/// Follows the footer, which ends with other magic bytes.
const MAGIC: &[u8] = b"GRISTMRG";

/// Bytes of memory that a reducer needs for a merged segment while it reads it: one block.
pub const OPEN_BYTES: u64 = 64 << 10;

/// A segment that is small enough to be merged.
#[derive(Clone, Copy, Debug)]
pub struct Small<'s> {
    raw: &'s [u8],
}

impl<'s> Small<'s> {
    /// `None` unless the segment is empty, or is one block that was too short to compress. Its checksums are not
    /// verified, so compare its digest before you merge it.
    pub fn of(segment: &'s [u8]) -> Option<Self> {
        let blocks_len = segment.len().checked_sub(FOOTER_LEN)?;
        let blocks = &segment[..blocks_len];
        let Some((header, raw)) = blocks.split_first_chunk::<HEADER_LEN>() else {
            return if blocks.is_empty() { Some(Self { raw: blocks }) } else { None };
        };
        let Header { stored_len, compressed, .. } = Header::decode(header);
        let is_only_block = stored_len == raw.len();
        let is_short_and_raw = stored_len < MIN_COMPRESSED && !compressed;
        if !is_only_block || !is_short_and_raw {
            return None;
        }
        Some(Self { raw })
    }
}

/// Writes a merged segment.
#[derive(Debug)]
pub struct Merger(Writer<Vec<u8>>);

impl Default for Merger {
    fn default() -> Self {
        Self(Writer::plain(Vec::new()))
    }
}

impl Merger {
    /// Adds the segment of a map. Maps must come in ascending order.
    ///
    /// # Errors
    /// Passes on the errors of [`Writer`].
    pub fn push(&mut self, map: u32, segment: Small<'_>) -> io::Result<()> {
        self.0.push(&map.to_be_bytes(), segment.raw)
    }

    /// The bytes of the merged segment.
    ///
    /// # Errors
    /// Passes on the errors of [`Writer`].
    pub fn finish(self) -> io::Result<Vec<u8>> {
        let (mut bytes, _) = self.0.finish()?;
        bytes.extend_from_slice(MAGIC);
        Ok(bytes)
    }
}

/// Reads a merged segment, one map at a time.
pub(crate) struct Maps<R: ReadAt> {
    reader: Reader<R>,
    key: Vec<u8>,
}

/// Whether these are the bytes of a merged segment.
pub(crate) fn is_merged(segment: &[u8]) -> bool {
    segment.ends_with(MAGIC)
}

/// Parses the record at `position`, and checks its bounds.
#[inline(always)]
fn decode(raw: &[u8], position: usize, previous_key_len: usize) -> Option<Record> {
    let (suffix_start, [shared, suffix_len, value_len]) = lengths(raw, position)?;
    let value_start = suffix_start.checked_add(suffix_len)?;
    let end = value_start.checked_add(value_len)?;
    if shared > previous_key_len || end > raw.len() {
        return None;
    }
    Some(Record { shared, suffix: suffix_start..value_start, value: value_start..end })
}

impl<R: ReadAt> Maps<R> {
    /// Opens the merged segment that fills the `len` bytes of `src`.
    pub(crate) fn open(src: R, len: u64, name: Arc<str>) -> Result<Self, Error> {
        let segment_len = len.saturating_sub(MAGIC.len() as u64);
        let reader = Reader::open(src, 0, segment_len, name)?;
        Ok(Self { reader, key: Vec::new() })
    }

    /// Moves to the next map, and returns its number. `None` at the end.
    pub(crate) fn advance(&mut self) -> Result<Option<u32>, Error> {
        if !self.reader.next()? {
            return Ok(None);
        }
        let Ok(number) = self.reader.key().try_into() else {
            return Err(self.reader.block_error(Fault::Record { at: 0 }));
        };
        Ok(Some(u32::from_be_bytes(number)))
    }

    /// Calls `visit` with each key and value of the current map.
    #[inline]
    pub(crate) fn for_each<E: From<Error>>(
        &mut self,
        mut visit: impl FnMut(&[u8], &[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let raw = self.reader.value();
        let mut position = 0;
        self.key.clear();
        while position < raw.len() {
            let Some(record) = decode(raw, position, self.key.len()) else {
                return Err(self.reader.block_error(Fault::Record { at: position }).into());
            };

            self.key.truncate(record.shared);
            append_range(raw, record.suffix, &mut self.key);
            position = record.value.end;
            visit(&self.key, &raw[record.value])?;
        }
        Ok(())
    }

    /// The error for a map that the reducer does not expect in this segment.
    pub(crate) fn misplaced(&self, map: u32) -> Error {
        self.reader.block_error(Fault::Misplaced { map })
    }
}
