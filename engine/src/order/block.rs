//! A block: consecutive rows of a sort, as one record of a dataset.
//!
//! ```text
//! block: 'B' | number of rows u32 | a tag u16 for each row | sample | keys | records | (length u32, a stream of Arrow)*
//! tag:   0 for the next record, or n for the next row of batch n; plus 0x8000 if the row is marked
//! ```
//!
//! The sample, the keys and the records are [`Items`]. There is a key for each row, or for none. Rows with the same
//! columns share a batch.

use std::ops::Range;

use super::items::{Items, read_numbers, write_len};
use crate::format::records::DAMAGED;
use crate::row::Batch;
use crate::row::parquet::Source;

const FIRST_BYTE: u8 = b'B';
const MARKED: u16 = 0x8000;
/// The most rows that a block is written with. Their tags must stay below [`MARKED`].
pub(super) const MAX_ROWS: usize = 8192;
/// Longest block in bytes.
const MAX_BYTES: usize = 1 << 30;

/// Where a row of a block is.
#[derive(Clone, Copy, Debug)]
pub(super) enum Location {
    Record(u32),
    Row { batch: u16, row: u32 },
}

/// A sequence of rows. Each is either a row of an Arrow batch, or a record that the sort does not interpret.
#[derive(Default)]
pub struct Block {
    pub(super) locations: Vec<Location>,
    /// The indexes of the rows that begin a new key, in ascending order. Empty unless the sort marks keys.
    pub(super) marks: Vec<usize>,
    pub(super) sample: Items,
    pub(super) keys: Items,
    pub(super) records: Items,
    pub(super) batches: Vec<Batch>,
}

/// Consecutive rows of a block.
pub enum Piece<'b> {
    /// Rows with the same columns.
    Batch(Batch),
    /// One record.
    Record(&'b [u8]),
}

impl Block {
    /// A block with the rows of a batch, and with a key for each or for none.
    pub(crate) fn of_batch(batch: Batch, keys: Items) -> Self {
        Self { locations: Location::of_batch(batch.len()), keys, batches: vec![batch], ..Self::default() }
    }

    /// Adds a record without a key.
    pub(crate) fn push_record(&mut self, record: &[u8]) {
        self.locations.push(Location::Record(self.records.len() as u32));
        self.records.push(record);
    }

    /// Whether a record of a dataset is a block.
    pub fn is_stored(record: &[u8]) -> bool {
        record.first() == Some(&FIRST_BYTE)
    }

    /// The number of rows in a record with these first bytes. A record that is no block counts as one.
    pub fn rows_of_record(head: &[u8]) -> u64 {
        let count = head.strip_prefix(&[FIRST_BYTE]).and_then(<[u8]>::first_chunk);
        count.map_or(1, |count| u32::from_le_bytes(*count).into())
    }

    /// Decodes a block.
    ///
    /// # Errors
    /// Fails if it is damaged.
    pub fn read(record: &[u8]) -> Result<Self, String> {
        let mut rest = record;
        let (tags, sample) = Self::read_head(&mut rest).ok_or(DAMAGED)?;
        let keys = Items::read(&mut rest).ok_or(DAMAGED)?;
        let records = Items::read(&mut rest).ok_or(DAMAGED)?;
        let mut batches = Vec::new();
        while !rest.is_empty() {
            let stream = read_numbers::<1>(&mut rest).ok_or(DAMAGED)?;
            batches.push(Batch::read_own_arrow(stream.as_flattened())?);
        }

        let mut block = Self { sample, keys, records, batches, ..Self::default() };
        block.locate(tags).ok_or(DAMAGED)?;
        Ok(block)
    }

    /// Decodes only the keys of a block. `None` if it is damaged.
    pub(super) fn read_keys(mut record: &[u8]) -> Option<Items> {
        Self::read_head(&mut record)?;
        Items::read(&mut record)
    }

    /// Decodes only the sample of a block: keys from all over its run, because its own keys cover only a narrow range.
    /// `None` if it is damaged.
    pub(super) fn read_sample(mut record: &[u8]) -> Option<Items> {
        let (_, sample) = Self::read_head(&mut record)?;
        Some(sample)
    }

    /// Takes the tags and the sample from the start of a block.
    fn read_head<'r>(rest: &mut &'r [u8]) -> Option<(&'r [[u8; 2]], Items)> {
        *rest = rest.strip_prefix(&[FIRST_BYTE])?;
        Some((read_numbers(rest)?, Items::read(rest)?))
    }

    /// Sets the locations and the marks. `None` unless the tags name each record and each row once.
    fn locate(&mut self, tags: &[[u8; 2]]) -> Option<()> {
        let mut counts = vec![0; 1 + self.batches.len()];
        self.locations.reserve(tags.len());
        for (n, tag) in tags.iter().enumerate() {
            let tag = u16::from_le_bytes(*tag);
            if tag & MARKED != 0 {
                self.marks.push(n);
            }

            let source = tag & !MARKED;
            let count = counts.get_mut(usize::from(source))?;
            self.locations.push(match source.checked_sub(1) {
                Some(batch) => Location::Row { batch, row: *count },
                None => Location::Record(*count),
            });
            *count += 1;
        }

        let lengths = std::iter::once(self.records.len()).chain(self.batches.iter().map(Batch::len));
        let is_complete = lengths.eq(counts.into_iter().map(|count| count as usize));
        if is_complete { Some(()) } else { None }
    }

    /// Replaces `out` with the block, without the escapes of a record.
    pub(super) fn store(&self, out: &mut Vec<u8>) -> Result<(), String> {
        out.clear();
        let mut tags: Vec<_> = self.locations.iter().map(Location::tag).collect();
        for row in &self.marks {
            tags[*row] |= MARKED;
        }

        out.push(FIRST_BYTE);
        write_len(tags.len(), out);
        out.extend(tags.into_iter().flat_map(u16::to_le_bytes));
        self.sample.write(out);
        self.keys.write(out);
        self.records.write(out);
        for batch in &self.batches {
            let len_offset = out.len();
            write_len(0, out);
            let stream_offset = out.len();
            batch.write_arrow(out)?;
            let len = (out.len() - stream_offset) as u32;
            out[len_offset..stream_offset].copy_from_slice(&len.to_le_bytes());
        }

        if out.len() > MAX_BYTES {
            return Err(format!("a row with its key exceeds {} GiB", MAX_BYTES >> 30));
        }
        Ok(())
    }

    /// The number of rows.
    pub fn row_count(&self) -> usize {
        self.locations.len()
    }

    /// The rows that begin a new key, if the sort [marks them](super::Ties::Mark).
    pub fn marks(&self) -> &[usize] {
        &self.marks
    }

    /// The batch with all rows, if there is one.
    pub fn whole_batch(&self) -> Option<&Batch> {
        match &self.batches[..] {
            [batch] if self.records.len() == 0 => Some(batch),
            _ => None,
        }
    }

    /// A range of the rows. With `merges`, adjacent rows with different columns get a common schema where possible.
    ///
    /// # Errors
    /// Fails if a batch is damaged.
    pub fn pieces(&self, rows: Range<usize>, merges: bool) -> Result<Vec<Piece<'_>>, String> {
        let mut pieces = Vec::new();
        let are_rows = |a: &Location, b: &Location| matches!((a, b), (Location::Row { .. }, Location::Row { .. }));
        for run in self.locations[rows].chunk_by(are_rows) {
            match run {
                [Location::Record(n)] => pieces.push(Piece::Record(self.records.get(*n as usize))),
                _ => pieces.extend(self.batches_of(run, merges)?.into_iter().map(Piece::Batch)),
            }
        }
        Ok(pieces)
    }

    /// The batches for consecutive locations without records.
    fn batches_of(&self, run: &[Location], merges: bool) -> Result<Vec<Batch>, String> {
        // The rows that the run has of each batch.
        let mut ranges: Vec<(u16, Range<usize>)> = Vec::new();
        let mut order = Vec::with_capacity(run.len());
        for location in run {
            let Location::Row { batch, row } = *location else { continue };
            let index = ranges.iter().position(|(known, _)| *known == batch).unwrap_or(ranges.len());
            if index == ranges.len() {
                ranges.push((batch, row as usize..row as usize));
            }

            let (_, rows) = &mut ranges[index];
            order.push((index, rows.len()));
            rows.end += 1;
        }

        let slice = |(batch, rows): (u16, Range<usize>)| own_rows(&self.batches[usize::from(batch)], rows);
        let slices = ranges.into_iter().map(slice).collect::<Result<_, _>>()?;
        Ok(Batch::in_order(slices, &order, merges))
    }
}

impl Location {
    /// The rows of a block's only batch.
    pub(super) fn of_batch(len: usize) -> Vec<Self> {
        (0..len as u32).map(|row| Self::Row { batch: 0, row }).collect()
    }

    fn tag(&self) -> u16 {
        match self {
            Self::Record(_) => 0,
            Self::Row { batch, .. } => batch + 1,
        }
    }
}

/// Some rows of a batch, without the values that only its other rows have.
fn own_rows(batch: &Batch, rows: Range<usize>) -> Result<Batch, String> {
    let slice = batch.slice(rows.start, rows.len());
    if slice.len() == batch.len() || !slice.shares_values() {
        return Ok(slice);
    }

    let all_rows: Vec<_> = (0..slice.len()).map(|row| (0, row)).collect();
    Source::gather(&[&Source::new(&slice, None)?], &all_rows)?.batch()
}
