//! Reads and validates a segment. Lengths are checked before memory is allocated, each block before its records are
//! returned, and the totals before the end is reported.

use std::{cmp::Ordering, collections::TryReserveError, ops::Range, sync::Arc};

use lz4_flex::block::decompress_into;

use super::{
    Error, FIELDS_LEN, FOOTER_LEN, Fault, HEADER_LEN, Header, MAX_BLOCK, Part, Summary, Totals, append_range,
    block_crc, fit, trim, u32_at,
};
use crate::scratch::ReadAt;
use crate::spill::merge::Cursor;

/// Maximum ratio of raw to compressed size in LZ4. At best, one length byte adds 255 bytes to a match.
const MAX_EXPANSION: usize = 255;

/// Minimum raw size of a record, in bytes: three lengths of one byte each, empty suffix and value.
const MIN_RECORD: usize = 3;

/// Reads one segment from front to back.
///
/// It holds one compressed and one decompressed block (about 64 KiB each unless a record is larger) and one key. After
/// an error, [`next`](Self::next) returns the same error again, unless the cause was a failed read that succeeds when
/// retried.
#[derive(Debug)]
pub struct Reader<R: ReadAt> {
    src: R,
    name: Arc<str>,
    /// Offset of the segment in `src`.
    offset: u64,
    /// The totals in the footer, and the totals counted so far.
    footer: Totals,
    seen: Totals,

    stored: Vec<u8>,
    /// The current block, decompressed; `block_offset` is its offset in `src`.
    raw: Vec<u8>,
    block_offset: u64,
    /// Offset of the next record in `raw`, and the number of records left in the block.
    position: usize,
    records_left: u32,

    key: Vec<u8>,
    /// Range of the current value in `raw`.
    value: Range<usize>,
}

impl<R: ReadAt> Reader<R> {
    /// Opens the segment in the `len` bytes of `src` from `offset` on. `name` identifies the source in error messages,
    /// and is usually its file name.
    ///
    /// # Errors
    ///
    /// [`Error::Read`] if the footer cannot be read, [`Error::Version`] if it is of another version, [`Error::Damaged`]
    /// if it is invalid or does not fit `len`. Blocks are checked later, as they are read.
    pub fn open(src: R, offset: u64, len: u64, name: impl Into<Arc<str>>) -> Result<Self, Error> {
        let name = name.into();
        if len < FOOTER_LEN as u64 || offset.checked_add(len).is_none() {
            return Err(damaged(&name, Part::Segment, offset, Fault::Range { len }));
        }

        let room = len - FOOTER_LEN as u64;
        let footer = read_footer(&src, offset + room, &name)?;
        if footer.blocks_len != room {
            let fault = Fault::Length { found: footer.blocks_len, room };
            return Err(damaged(&name, Part::Footer, offset + room, fault));
        }

        Ok(Self {
            src,
            name,
            offset,
            footer,
            seen: Totals::default(),
            stored: Vec::new(),
            raw: Vec::new(),
            block_offset: offset,
            position: 0,
            records_left: 0,
            key: Vec::new(),
            value: 0..0,
        })
    }

    /// Like [`Reader::open`], for a segment that fills all of `src`. Reuses this reader's buffers.
    pub(crate) fn reopen(mut self, src: R, len: u64, name: Arc<str>) -> Result<Self, Error> {
        self.key.clear();
        let opened = Self::open(src, 0, len, name)?;
        Ok(Self { stored: self.stored, raw: self.raw, key: self.key, ..opened })
    }

    /// The segment's totals according to its footer. They are verified once [`next`](Self::next) has returned `false`.
    pub fn summary(&self) -> Summary {
        self.footer.summary()
    }

    /// Moves to the next record. Returns `false` at the end, after checking that the totals of all records match the
    /// footer.
    ///
    /// # Errors
    ///
    /// Any [`Error`]. Records returned before the error are valid.
    #[inline]
    #[expect(
        clippy::should_implement_trait,
        reason = "records are borrowed from the reader, which an Iterator cannot express"
    )]
    pub fn next(&mut self) -> Result<bool, Error> {
        if self.records_left == 0 {
            let has_block = self.load_block()?;
            if !has_block {
                return Ok(false);
            }
        }

        let is_valid = self.step();
        if !is_valid {
            return Err(self.record_error());
        }
        Ok(true)
    }

    /// Key of the current record. Valid only if the last [`next`](Self::next) returned `true`.
    #[inline]
    pub fn key(&self) -> &[u8] {
        &self.key
    }

    /// Value of the current record. Valid only if the last [`next`](Self::next) returned `true`.
    #[inline]
    pub fn value(&self) -> &[u8] {
        &self.raw[self.value.clone()]
    }

    /// Decodes the next record. If it is invalid, returns `false` and changes nothing;
    /// [`record_error`](Self::record_error) then finds the reason, off the hot path.
    #[inline]
    fn step(&mut self) -> bool {
        let Some(record) = self.decode() else {
            return false;
        };
        let suffix = &self.raw[record.suffix.clone()];
        let previous_suffix = &self.key[record.shared..];

        // The first byte after the shared prefix decides the order, except at the start of a block, where `shared` is
        // 0.
        let order = suffix.first().cmp(&previous_suffix.first()).then_with(|| suffix.cmp(previous_suffix));
        if order == Ordering::Less {
            return false;
        }

        self.key.truncate(record.shared);
        append_range(&self.raw, record.suffix, &mut self.key);
        self.position = record.value.end;
        self.records_left -= 1;
        let is_new_key = order == Ordering::Greater;
        self.seen.add_record(is_new_key, self.key.len() + record.value.len());
        self.value = record.value;
        true
    }

    /// Parses the next record. Checks its bounds, but not the order of keys.
    #[inline]
    fn decode(&self) -> Option<Record> {
        let (suffix_start, [shared, suffix_len, value_len]) = lengths(&self.raw, self.position)?;
        // The sum of 32-bit lengths cannot overflow a 64-bit `usize`, but it can overflow on narrower machines.
        let value_start = suffix_start.checked_add(suffix_len)?;
        let end = value_start.checked_add(value_len)?;

        let max_shared = if self.position == 0 { 0 } else { self.key.len() };
        let is_in_bounds = shared <= max_shared && end <= self.raw.len();
        let last_fits = self.records_left > 1 || end == self.raw.len();
        if is_in_bounds && last_fits {
            Some(Record { shared, suffix: suffix_start..value_start, value: value_start..end })
        } else {
            None
        }
    }

    #[cold]
    fn record_error(&self) -> Error {
        match self.decode() {
            None => self.block_error(Fault::Record { at: self.position }),
            Some(_) => Error::Unsorted { name: self.name.clone(), at: self.block_offset, record: self.seen.records },
        }
    }

    /// Loads the next block. Returns `false` after the last one, if the totals match.
    #[cold]
    fn load_block(&mut self) -> Result<bool, Error> {
        self.value = 0..0;
        let room = self.footer.blocks_len - self.seen.blocks_len;
        if room == 0 {
            self.check_totals()?;
            return Ok(false);
        }

        self.block_offset = self.offset + self.seen.blocks_len;
        let (header, fields) = self.read_header(room)?;
        let crc = self.read_stored(&header, &fields)?;
        self.decompress(&header)?;
        self.seen.add_block(header.stored_len, crc);
        self.records_left = header.records;
        self.position = 0;
        trim(&mut self.key);
        Ok(true)
    }

    /// Reads the header at `block_offset` and validates its lengths. `room` is the number of bytes from there to the
    /// footer.
    fn read_header(&self, room: u64) -> Result<(Header, [u8; HEADER_LEN]), Error> {
        let mut bytes = [0; HEADER_LEN];
        if room < HEADER_LEN as u64 {
            return Err(self.block_error(Fault::Length { found: HEADER_LEN as u64, room }));
        }

        read(&self.src, &mut bytes, self.block_offset, &self.name)?;
        let header = Header::decode(&bytes);
        let Header { raw_len, stored_len, compressed, records } = header;
        let room = room - HEADER_LEN as u64;
        let min_stored = if compressed { raw_len.div_ceil(MAX_EXPANSION) } else { raw_len };
        let lengths_agree = (min_stored..=raw_len).contains(&stored_len);
        let fits = raw_len <= MAX_BLOCK && stored_len as u64 <= room;
        let records_fit = (1..=raw_len / MIN_RECORD).contains(&(records as usize));
        let is_possible = lengths_agree && fits && records_fit;
        if !is_possible {
            return Err(self.block_error(Fault::Header { raw_len, stored_len, room, records }));
        }
        Ok((header, bytes))
    }

    /// Reads a block's stored bytes, verifies their checksum and returns it. Uncompressed bytes are read straight into
    /// `raw`.
    fn read_stored(&mut self, header: &Header, head: &[u8; HEADER_LEN]) -> Result<u32, Error> {
        let buf = if header.compressed { &mut self.stored } else { &mut self.raw };
        let len = header.stored_len;
        fit(buf, len).map_err(|e| no_memory(&self.name, self.block_offset, len, e))?;
        read(&self.src, buf, self.block_offset + HEADER_LEN as u64, &self.name)?;
        let computed = block_crc(self.seen.blocks_crc, &head[..FIELDS_LEN], buf);
        let stored = u32_at(head, FIELDS_LEN);
        if stored != computed {
            return Err(self.block_error(Fault::Checksum { stored, computed }));
        }
        Ok(computed)
    }

    fn decompress(&mut self, header: &Header) -> Result<(), Error> {
        if !header.compressed {
            return Ok(());
        }
        let raw_len = header.raw_len;
        fit(&mut self.raw, raw_len).map_err(|e| no_memory(&self.name, self.block_offset, raw_len, e))?;
        match decompress_into(&self.stored, &mut self.raw) {
            Ok(len) if len == raw_len => Ok(()),
            _ => Err(self.block_error(Fault::Compression { raw_len })),
        }
    }

    /// Bytes of memory held for blocks and keys.
    #[cfg(test)]
    pub(super) fn held(&self) -> usize {
        self.stored.capacity() + self.raw.capacity() + self.key.capacity()
    }

    fn check_totals(&self) -> Result<(), Error> {
        let footer = &self.footer;
        let seen = &self.seen;
        let totals = [
            ("number of blocks", footer.blocks, seen.blocks),
            ("checksum of the blocks", footer.blocks_crc.into(), seen.blocks_crc.into()),
            ("number of records", footer.records, seen.records),
            ("number of keys", footer.keys, seen.keys),
            ("bytes of keys and values", footer.raw_bytes, seen.raw_bytes),
        ];

        for (what, footer, found) in totals {
            if footer != found {
                let at = self.offset + self.footer.blocks_len;
                return Err(damaged(&self.name, Part::Footer, at, Fault::Total { what, footer, found }));
            }
        }
        Ok(())
    }

    #[cold]
    pub(super) fn block_error(&self, fault: Fault) -> Error {
        damaged(&self.name, Part::Block, self.block_offset, fault)
    }
}

impl<R: ReadAt> Cursor for Reader<R> {
    type Error = Error;

    #[inline]
    fn advance(&mut self) -> Result<bool, Error> {
        self.next()
    }

    #[inline]
    fn key(&self) -> &[u8] {
        self.key()
    }

    #[inline]
    fn value(&self) -> &[u8] {
        self.value()
    }
}

/// Positions of a record's fields in its raw block.
pub(super) struct Record {
    pub(super) shared: usize,
    pub(super) suffix: Range<usize>,
    pub(super) value: Range<usize>,
}

/// Decodes the three lengths at `at`. Returns the offset after them, and the lengths.
#[inline]
pub(super) fn lengths(raw: &[u8], at: usize) -> Option<(usize, [usize; 3])> {
    let rest = raw.get(at..)?;
    // Usually no byte has the continuation bit, so each length is one byte.
    if let Some(&[a, b, c]) = rest.first_chunk()
        && (a | b | c) < 0x80
    {
        return Some((at + 3, [a, b, c].map(usize::from)));
    }
    let mut bytes = rest.iter();
    let lengths = [varint(&mut bytes)?, varint(&mut bytes)?, varint(&mut bytes)?];
    Some((raw.len() - bytes.len(), lengths))
}

/// A LEB128 number of at most 32 bits.
#[inline]
fn varint(bytes: &mut std::slice::Iter<'_, u8>) -> Option<usize> {
    let mut number = 0;
    for shift in (0..u32::BITS).step_by(7) {
        let byte = *bytes.next()?;
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            let number = u32::try_from(number).ok()?;
            return usize::try_from(number).ok();
        }
    }
    None
}

fn read_footer(src: &impl ReadAt, at: u64, name: &Arc<str>) -> Result<Totals, Error> {
    let mut bytes = [0; FOOTER_LEN];
    read(src, &mut bytes, at, name)?;
    Totals::from_footer(&bytes).map_err(|fault| match fault {
        Fault::Version { found } => Error::Version { name: name.clone(), at, found },
        fault => damaged(name, Part::Footer, at, fault),
    })
}

fn read(src: &impl ReadAt, buf: &mut [u8], at: u64, name: &Arc<str>) -> Result<(), Error> {
    let len = buf.len() as u64;
    src.read_exact_at(buf, at).map_err(|cause| Error::Read { name: name.clone(), at, len, cause })
}

#[cold]
fn damaged(name: &Arc<str>, part: Part, at: u64, fault: Fault) -> Error {
    Error::Damaged { name: name.clone(), part, at, fault }
}

#[cold]
fn no_memory(name: &Arc<str>, at: u64, bytes: usize, _: TryReserveError) -> Error {
    Error::Memory { name: name.clone(), at, bytes }
}
