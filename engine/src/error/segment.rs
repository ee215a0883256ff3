//! Errors from reading a segment. Each message gives the file, the byte offset, what is wrong and what to do.

use std::{fmt, io, sync::Arc};

/// The version of the segment format that this program writes and reads.
pub(crate) const VERSION: u32 = 1;

/// Why a segment could not be read.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the error messages explain the fields")]
pub enum Error {
    /// The file could not be read. The message already includes the cause, so the cause is not also returned by
    /// [`source`](std::error::Error::source).
    #[error(
        "{name}: cannot read {len} bytes at byte {at}: {cause}; check the disk and the file, then run the job again"
    )]
    Read { name: Arc<str>, at: u64, len: u64, cause: io::Error },

    /// The segment was changed after it was written.
    #[error("{name}: {part} at byte {at}: {fault}; the file was damaged after it was written, run the job again")]
    Damaged { name: Arc<str>, part: Part, at: u64, fault: Fault },

    /// The segment is of a format version this program does not know.
    #[error(
        "{name}: footer at byte {at}: segment version {found}, this program reads version {VERSION}; run the whole job with one version of gristmill"
    )]
    Version { name: Arc<str>, at: u64, found: u32 },

    /// The checksums are valid, but a key is smaller than the one before it. `record` is its index in the segment, from
    /// 0, and `at` is the offset of its block.
    #[error(
        "{name}: block at byte {at}: the key of record {record} is smaller than the one before; the segment was written unsorted, report this as a bug"
    )]
    Unsorted { name: Arc<str>, at: u64, record: u64 },

    /// Memory for a block could not be allocated.
    #[error(
        "{name}: block at byte {at}: no memory for {bytes} bytes; run fewer tasks at once or give the worker more memory"
    )]
    Memory { name: Arc<str>, at: u64, bytes: usize },
}

/// The part of a segment that an error refers to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// The byte range of the whole segment.
    Segment,
    /// One block.
    Block,
    /// The footer.
    Footer,
}

impl fmt::Display for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Part::Segment => "segment",
            Part::Block => "block",
            Part::Footer => "footer",
        })
    }
}

/// What is wrong with a part of a damaged segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the error messages explain the fields")]
pub enum Fault {
    /// The range cannot hold a footer, or runs past the last possible offset.
    #[error("a range of {len} bytes cannot hold a segment")]
    Range { len: u64 },
    /// The segment does not end with the magic bytes.
    #[error("no segment ends here")]
    Magic,
    /// A footer of another version; reported as [`Error::Version`].
    #[error("segment version {found}")]
    Version { found: u32 },
    /// Stored and computed CRC32C differ.
    #[error("checksum mismatch (stored 0x{stored:08x}, computed 0x{computed:08x})")]
    Checksum { stored: u32, computed: u32 },
    /// The total length of the blocks does not match the segment's byte range.
    #[error("blocks of {found} bytes in a segment with room for {room}")]
    Length { found: u64, room: u64 },
    /// A block header whose lengths are impossible or exceed the rest of the segment.
    #[error("impossible lengths (raw {raw_len}, stored {stored_len}, room {room}, records {records})")]
    Header { raw_len: usize, stored_len: usize, room: u64, records: u32 },
    /// LZ4 cannot decompress the stored bytes, or their decompressed length is wrong.
    #[error("stored bytes do not decompress to {raw_len} bytes")]
    Compression { raw_len: usize },
    /// A record extends past its block, shares a prefix that is longer than the previous key, or is the block's last
    /// record but leaves bytes after it. `at` is an offset in the uncompressed block.
    #[error("malformed record at raw byte {at}")]
    Record { at: usize },
    /// A merged segment has a map that the reducer also got elsewhere, or a map before it is missing.
    #[error("map {map} is out of place among the merged segments")]
    Misplaced { map: u32 },
    /// A total in the footer differs from the total counted in the blocks.
    #[error("{what} is {footer} in the footer, but {found} in the blocks")]
    Total { what: &'static str, footer: u64, found: u64 },
}
