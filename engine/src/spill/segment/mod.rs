//! Segment: the sorted output of one map task, or of one spill, for one partition.
//!
//! A segment is a self-contained run of bytes: blocks of prefix-coded, LZ4-compressed records, then a fixed-size
//! footer. A file may hold several segments back to back; the file's owner must remember the byte range of each.
//! [`Writer`] writes records that are already in key order. [`Reader`] reads them back and rejects any segment that was
//! corrupted. Sorting is left to the caller, and merging to [`merge`](super::merge).
//!
//! # Layout
//!
//! All integers are little-endian.
//!
//! ```text
//! segment: block* footer
//! block:   raw_len u32 | stored_len u32, bit 31 set: not compressed | records u32 | crc u32 | stored
//! raw:     (shared varint, suffix_len varint, value_len varint, suffix, value)*
//! footer:  records u64 | keys u64 | raw_bytes u64 | blocks u64 | blocks_len u64 | blocks_crc u32
//!          | crc u32 over the 44 bytes before it | version u32 | magic [u8; 8]
//! ```
//!
//! * `shared` is the number of leading bytes that a key has in common with the key before it, 0 at the
//!   start of a block. The coding is that of LevelDB's table format, without restart points
//!   inside a block. Varints are LEB128 of at most 32 bits.
//! * Compression is the LZ4 block format, kept only where it saves at least 1/16 of a block (1/2 in a segment that stays
//!   on one machine). Blocks below 4 KiB are not compressed.
//! * `crc` of a block is the CRC32C (RFC 3720) of the header fields before it and the stored bytes,
//!   continued from the `crc` of the block before, 0 for the first. A missing, repeated or moved
//!   block is therefore detected as soon as it is read, not only at the end. `blocks_crc` is the
//!   `crc` of the last block, so that missing blocks at the end are detected too.
//! * Version and magic come last, so that a reader recognises a later version even if its footer is longer.

pub mod merged;
mod reader;
#[cfg(any(test, feature = "fuzz"))]
pub(crate) mod sealed;
mod writer;

#[cfg(test)]
mod tests;

use std::collections::TryReserveError;

use crate::error::segment::VERSION;
pub use crate::error::segment::{Error, Fault, Part};
pub use crate::scratch::ReadAt;
pub use reader::Reader;
pub use writer::Writer;

/// Maximum size of a block before compression: 1 GiB. Also limits a record: key, value and [`MAX_LENGTHS`] together.
pub(crate) const MAX_BLOCK: usize = 1 << 30;

/// Maximum size of the three lengths before a record, in bytes.
pub(crate) const MAX_LENGTHS: usize = 3 * 5;

/// Length of a footer in bytes, which is also the length of an empty segment.
pub(crate) const FOOTER_LEN: usize = MAGIC_AT + MAGIC.len();

/// Maximum raw size of a block in bytes, unless it holds a single larger record. It is two bytes less than 64 KiB,
/// because for inputs below 65535 bytes LZ4 uses a faster hash table with 16-bit entries.
const BLOCK_TARGET: usize = (1 << 16) - 2;

/// Buffers larger than this, in bytes, are freed once blocks are of ordinary size again, so that one huge record does
/// not pin its memory for the rest of the job.
const KEEP: usize = 4 << 16;

const HEADER_LEN: usize = FIELDS_LEN + 4;
const FIELDS_LEN: usize = 12;
/// Offset of a footer's own checksum: after five counts and the checksum of the blocks.
const CRC_AT: usize = BLOCKS_CRC_AT + 4;
const BLOCKS_CRC_AT: usize = 5 * 8;
const VERSION_AT: usize = CRC_AT + 4;
const MAGIC_AT: usize = VERSION_AT + 4;
const STORED_RAW: u32 = 1 << 31;
const MAGIC: [u8; 8] = *b"GRISTSEG";

/// Number of records and size of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Summary {
    /// Number of records.
    pub records: u64,
    /// Number of distinct keys.
    pub keys: u64,
    /// Bytes of all keys and values, before coding and compression.
    pub raw_bytes: u64,
    /// Bytes of the whole segment, footer included.
    pub bytes: u64,
}

/// Totals over the blocks of a segment. The writer stores them in the footer; the reader counts them again and
/// compares.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Totals {
    records: u64,
    keys: u64,
    raw_bytes: u64,
    blocks: u64,
    blocks_len: u64,
    blocks_crc: u32,
}

impl Totals {
    fn add_record(&mut self, new_key: bool, raw_bytes: usize) {
        let begins_key = new_key || self.records == 0;
        // Added as a number, because a branch would be unpredictable.
        self.keys += u64::from(begins_key);
        self.records += 1;
        self.raw_bytes += raw_bytes as u64;
    }

    fn add_block(&mut self, stored_len: usize, crc: u32) {
        self.blocks += 1;
        self.blocks_len += (HEADER_LEN + stored_len) as u64;
        self.blocks_crc = crc;
    }

    fn summary(&self) -> Summary {
        Summary {
            records: self.records,
            keys: self.keys,
            raw_bytes: self.raw_bytes,
            bytes: self.blocks_len + FOOTER_LEN as u64,
        }
    }

    fn to_footer(self) -> [u8; FOOTER_LEN] {
        let mut footer = [0; FOOTER_LEN];
        let counts = [self.records, self.keys, self.raw_bytes, self.blocks, self.blocks_len];
        for (field, count) in footer.as_chunks_mut().0.iter_mut().zip(counts) {
            *field = count.to_le_bytes();
        }

        footer[BLOCKS_CRC_AT..CRC_AT].copy_from_slice(&self.blocks_crc.to_le_bytes());
        let crc = crc32c::crc32c(&footer[..CRC_AT]);
        footer[CRC_AT..VERSION_AT].copy_from_slice(&crc.to_le_bytes());
        footer[VERSION_AT..MAGIC_AT].copy_from_slice(&VERSION.to_le_bytes());
        footer[MAGIC_AT..].copy_from_slice(&MAGIC);
        footer
    }

    /// Reads a footer. Checks magic and version before the checksum, whose offset is known only for this version.
    fn from_footer(footer: &[u8; FOOTER_LEN]) -> Result<Self, Fault> {
        if footer[MAGIC_AT..] != MAGIC {
            return Err(Fault::Magic);
        }

        let version = u32_at(footer, VERSION_AT);
        if version != VERSION {
            return Err(Fault::Version { found: version });
        }

        let stored = u32_at(footer, CRC_AT);
        let computed = crc32c::crc32c(&footer[..CRC_AT]);
        if stored != computed {
            return Err(Fault::Checksum { stored, computed });
        }

        Ok(Self {
            records: u64_at(footer, 0),
            keys: u64_at(footer, 8),
            raw_bytes: u64_at(footer, 16),
            blocks: u64_at(footer, 24),
            blocks_len: u64_at(footer, 32),
            blocks_crc: u32_at(footer, BLOCKS_CRC_AT),
        })
    }
}

/// The fields of a block header that its checksum covers.
#[derive(Clone, Copy, Debug)]
struct Header {
    raw_len: usize,
    stored_len: usize,
    compressed: bool,
    records: u32,
}

impl Header {
    /// Encodes the fields; both lengths must be at most [`MAX_BLOCK`].
    fn encode(&self) -> [u8; FIELDS_LEN] {
        let flag = if self.compressed { 0 } else { STORED_RAW };
        let mut fields = [0; FIELDS_LEN];
        fields[..4].copy_from_slice(&(self.raw_len as u32).to_le_bytes());
        fields[4..8].copy_from_slice(&(self.stored_len as u32 | flag).to_le_bytes());
        fields[8..].copy_from_slice(&self.records.to_le_bytes());
        fields
    }

    fn decode(bytes: &[u8; HEADER_LEN]) -> Self {
        let stored = u32_at(bytes, 4);
        Self {
            raw_len: u32_at(bytes, 0) as usize,
            stored_len: (stored & !STORED_RAW) as usize,
            compressed: stored & STORED_RAW == 0,
            records: u32_at(bytes, 8),
        }
    }
}

/// The checksum of a block that follows a block with checksum `previous`.
fn block_crc(previous: u32, fields: &[u8], stored: &[u8]) -> u32 {
    let with_fields = crc32c::crc32c_append(previous, fields);
    crc32c::crc32c_append(with_fields, stored)
}

/// Sets the length of `buf` to `len`, and frees an outsized allocation that is no longer needed. Old bytes are not
/// cleared: for 64 KiB per block that would take measurable time.
fn fit(buf: &mut Vec<u8>, len: usize) -> Result<(), TryReserveError> {
    if len <= KEEP && buf.capacity() > KEEP {
        *buf = Vec::new();
    }
    buf.try_reserve(len.saturating_sub(buf.len()))?;
    buf.resize(len, 0);
    Ok(())
}

/// Appends a range of `bytes`. For speed, a short range is copied as a fixed 32 bytes, and `out` is then truncated.
#[inline(always)]
fn append_range(bytes: &[u8], range: std::ops::Range<usize>, out: &mut Vec<u8>) {
    match bytes[range.start..].first_chunk::<32>() {
        Some(block) if range.len() <= block.len() => {
            let len = out.len() + range.len();
            out.extend_from_slice(block);
            out.truncate(len);
        }
        _ => out.extend_from_slice(&bytes[range]),
    }
}

/// Frees the excess capacity of an outsized allocation.
fn trim(buf: &mut Vec<u8>) {
    if buf.len() <= KEEP && buf.capacity() > KEEP {
        buf.shrink_to(KEEP);
    }
}

/// Reads the little-endian `u32` at offset `at`. Callers pass fixed-size arrays and constant offsets, so the read is
/// within bounds.
fn u32_at(bytes: &[u8], at: usize) -> u32 {
    let mut little_endian = [0; 4];
    little_endian.copy_from_slice(&bytes[at..at + 4]);
    u32::from_le_bytes(little_endian)
}

/// Like [`u32_at`], for 64 bits.
fn u64_at(bytes: &[u8], at: usize) -> u64 {
    let mut little_endian = [0; 8];
    little_endian.copy_from_slice(&bytes[at..at + 8]);
    u64::from_le_bytes(little_endian)
}
