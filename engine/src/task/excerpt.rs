//! Determines which bytes a map task needs from a remote object: the first bytes, which determine how the object is
//! read, and the records or row groups that begin in the task's range.
//!
//! The engine never waits for the network. Reading bytes that have not been fetched fails; the worker then fetches them
//! and restarts the task. So this module requests all bytes before the task maps its first record.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use crate::codec::HEAD;
use crate::format::Format;
use crate::format::csv::LONGEST_CELL;
use crate::format::window::Window;
use crate::knob;
use crate::row::ReadAt;
use crate::row::parquet::Reader;
use crate::scratch::{Mapping as _, Slice};

/// To find the record boundary near an end of a range, this many bytes on each side are searched first. Each further
/// search covers 16 times as many.
const MARGIN: u64 = 4 << 10;
/// Like [`MARGIN`], for CSV. The first margin is slightly larger than the distance that the CSV reader scans at first
/// to find the start of a row. The second is slightly larger than the maximum distance, which it must scan in a file
/// without quotes.
const CSV_MARGINS: [u64; 2] = [68 << 10, LONGEST_CELL as u64 + MARGIN];
/// Factor by which a search grows if it has found nothing.
const GROWTH: u64 = 16;
/// Column chunks of Parquet that are at most this many bytes apart are fetched as one range.
const MAX_GAP: u64 = 16 << 10;

/// A remote object, of which only some byte ranges have been fetched to this machine.
///
/// Both methods fail for bytes that were not fetched. The caller of the task then fetches them, and runs it again.
pub trait Ranges: Send + Sync {
    /// Returns bytes that are read to locate records, such as a header or the bytes around a boundary.
    ///
    /// # Errors
    /// Fails if they were not fetched.
    fn peek(&self, range: Range<u64>) -> io::Result<Slice>;

    /// Returns bytes that hold records, which other tasks may need too.
    ///
    /// # Errors
    /// Fails if they were not fetched.
    fn map(&self, range: Range<u64>) -> io::Result<Slice>;
}

/// The records that begin in a range of an object.
pub(super) struct Excerpt {
    pub(super) bytes: Slice,
    /// Offset of `bytes` in the object.
    pub(super) offset: u64,
    /// The first bytes of the object. For CSV they include the header.
    pub(super) start: Slice,
    /// The object's format, as [`Format::detected_from`] detects it from the first bytes.
    pub(super) format: Format,
}

impl Excerpt {
    /// The fetched bytes from `offset` of the object on; empty if there are none.
    pub(super) fn bytes_from(&self, offset: u64) -> &[u8] {
        let rest = match offset.checked_sub(self.offset) {
            Some(within) => self.bytes.bytes().get(within as usize..),
            None => self.start.bytes().get(offset as usize..),
        };
        rest.unwrap_or_default()
    }
}

/// A remote object of `len` bytes.
pub(super) struct Remote {
    pub(super) ranges: Arc<dyn Ranges>,
    pub(super) len: u64,
}

impl Remote {
    pub(super) fn head(&self) -> io::Result<Slice> {
        self.ranges.peek(0..self.len.min(HEAD as u64))
    }

    /// The records that begin in `range`. If `exact` is set, the range is already aligned to records.
    pub(super) fn excerpt(&self, format: Format, range: Range<u64>, exact: bool) -> io::Result<Excerpt> {
        let start = self.start(format)?;
        let format = format.detected_from(start.bytes());
        let records = if exact { range } else { self.records(format, range)? };
        Ok(Excerpt { offset: records.start, bytes: self.ranges.map(records)?, start, format })
    }

    /// The start of the object, long enough to determine its format.
    fn start(&self, format: Format) -> io::Result<Slice> {
        let mut start = self.head()?;
        let mut len = CSV_MARGINS[0];
        while !format.is_known(start.bytes()) && (start.bytes().len() as u64) < self.len {
            start = self.ranges.peek(0..self.len.min(len))?;
            len = len.saturating_mul(GROWTH);
        }
        Ok(start)
    }

    fn records(&self, format: Format, range: Range<u64>) -> io::Result<Range<u64>> {
        let Range { start, end } = range;
        if !matches!(format, Format::Csv(_)) {
            // Request both boundaries before returning an error, so that the worker fetches them together.
            let start = self.record_from(format, start);
            let end = self.record_from(format, end);
            return Ok(start?..end?);
        }

        // Find the end by scanning forward from the first row, which avoids a second backward search.
        let start = self.record_from(format, start)?;
        let mut margin = CSV_MARGINS[0];
        if start >= end {
            return Ok(start..start);
        }

        loop {
            let window_end = self.len.min(end.saturating_add(margin));
            let bytes = self.ranges.map(start..window_end)?;
            let rows = Window { bytes: bytes.bytes(), from: 0, len: self.len - start };
            if let Some(len) = rows.record_from(format, end - start) {
                return Ok(start..start + len);
            }
            margin = margin.saturating_mul(GROWTH);
        }
    }

    /// Offset of the first record that begins at `offset` or later, or the length of the object.
    fn record_from(&self, format: Format, offset: u64) -> io::Result<u64> {
        if offset == 0 || offset >= self.len {
            return Ok(offset.min(self.len));
        }

        let margins: &[u64] = match format {
            Format::Fixed(size) => return Ok(offset.next_multiple_of(size as u64).min(self.len)),
            Format::Csv(_) => &CSV_MARGINS,
            _ => &[knob!(MARGIN, 1, 16)],
        };
        let mut before = margins[0];
        let mut after = margins[0];
        let mut wider_margins = margins[1..].iter();

        loop {
            let from = offset.saturating_sub(before);
            let window_end = self.len.min(offset.saturating_add(after));
            let bytes = self.ranges.peek(from..window_end)?;
            let window = Window { bytes: bytes.bytes(), from, len: self.len };
            if let Some(found) = window.record_from(format, offset) {
                return Ok(found);
            }

            match wider_margins.next() {
                Some(margin) => before = *margin,
                None => {
                    after = after.saturating_mul(GROWTH);
                    before = before.max(after);
                }
            }
        }
    }

    /// Requests the selected columns of the row groups that begin in a range.
    pub(super) fn row_groups(&self, file: &Reader, range: Range<u64>) -> io::Result<()> {
        let mut chunks: Vec<_> = file.groups(range).iter().flat_map(|group| file.chunks(group)).collect();
        chunks.sort_by_key(|chunk| chunk.start);
        chunks.dedup_by(|next, kept| {
            let is_near = next.start <= kept.end.saturating_add(MAX_GAP);
            if is_near {
                kept.end = kept.end.max(next.end);
            }
            is_near
        });

        // Request all chunks before returning an error, so that the worker fetches them together.
        let mut results = Vec::new();
        for chunk in chunks {
            let start = chunk.start.min(self.len);
            let end = chunk.end.max(chunk.start).min(self.len);
            results.push(self.ranges.map(start..end).map(drop));
        }
        results.into_iter().collect()
    }

    /// A reader that requests exactly the bytes that are read, without a margin.
    pub(super) fn reader(&self) -> ReadAt {
        let ranges = self.ranges.clone();
        Arc::new(move |out, offset| {
            let bytes = ranges.peek(offset..offset + out.len() as u64)?;
            out.copy_from_slice(bytes.bytes());
            bytes.release(0..out.len());
            if bytes.is_intact() { Ok(()) } else { Err(io::Error::other("its copy shrank while it was read")) }
        })
    }
}
