//! Detects the codec of a file by its magic number. The file extension is only a fallback, mainly for formats that have
//! no magic number.

use std::path::Path;

use super::Compression;
use super::decode::{BZIP2_MAGIC, GZIP_MAGIC, LZ4_LEGACY_MAGIC, LZ4_MAGIC, LZW_MAGIC, XZ_MAGIC, ZSTD_MAGIC};

/// Number of bytes at the start of a file that [`detect`] and [`is_binary`](super::is_binary) examine.
pub const HEAD: usize = 512;

/// Compression method of gzip, and the flags that must be zero (RFC 1952, section 2.3).
const GZIP_METHOD: u8 = 8;
const GZIP_RESERVED: u8 = 0xe0;
/// Magic numbers of a bzip2 block and of the end of a stream. One of them follows the file's header.
const BZIP2_BLOCKS: [&[u8]; 2] = [b"1AY&SY", b"\x17\x72\x45\x38\x50\x90"];

const BZIP2_HEADER_LEN: usize = 4;
/// Number of bytes that rule out the magic number of every codec. bzip2 needs the most.
const LONGEST_MAGIC: usize = 10;

/// zlib at its default level. Text could begin with the same bytes as the headers of other levels.
const ZLIB_MAGIC: &[u8] = b"\x78\x9c";
const PARQUET_MAGIC: &[u8] = b"PAR1";

/// Detects the codec of an input from its first bytes, `head`. At most [`HEAD`] bytes are needed. Returns `None` if the
/// input is not compressed, even if its extension suggests a codec.
pub fn detect(name: &Path, head: &[u8]) -> Option<Compression> {
    let head = &head[..head.len().min(HEAD)];
    if let Some(kind) = codec_by_magic(head) {
        return Some(kind);
    }

    let may_be_zlib = matches!(head, [0x78, 0x01 | 0xda, ..]);
    if may_be_zlib && !is_plain_text(head) {
        return Some(Compression::Deflate);
    }

    // Do not treat a file as text if it is empty or ends within a magic number: it may be truncated.
    let may_be_compressed = may_have_magic_number(head) || may_be_zlib;
    match (Compression::of(name), head) {
        // pzstd writes a skippable frame before each compressed frame.
        (None, [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..]) => Some(Compression::Zstd),
        (None, _) => None,
        _ if !may_be_compressed && is_plain_text(head) => None,
        // In a name such as a.parquet.gzip, the extension stands for the codec of the file's pages.
        _ if has_parquet_magic(head) => None,
        // Not LZW: compress(1) always writes its magic number, and other formats use the extension .z too.
        (Some(Compression::Lzw), [_, ..]) => None,
        // Hadoop's block format begins with a length, whose first byte is 0 below 16 MiB. The framed formats of LZ4 and
        // snappy have the same extensions, and that of snappy is not supported.
        (Some(Compression::Lz4), [0, ..]) => Some(Compression::Lz4Blocks),
        (Some(Compression::Snappy), [0xff, ..]) => None,
        (kind, _) => kind,
    }
}

/// Whether `head` is the start of a Parquet file, and not of text that begins with the same letters.
pub(crate) fn has_parquet_magic(head: &[u8]) -> bool {
    head.starts_with(PARQUET_MAGIC) && !is_plain_text(&head[..head.len().min(HEAD)])
}

/// Whether `head`, which is shorter than [`HEAD`], leaves open that the input is compressed or binary.
pub(crate) fn needs_longer_head(head: &[u8]) -> bool {
    may_have_magic_number(head) || !is_plain_text(head)
}

/// Detects a codec by the magic number at the start of `head`. Text is not mistaken for a magic number: each contains
/// control characters or invalid UTF-8, except for bzip2's, which is ten bytes long.
fn codec_by_magic(head: &[u8]) -> Option<Compression> {
    match head {
        _ if is_gzip(head) => Some(Compression::Gzip),
        _ if head.starts_with(ZSTD_MAGIC) => Some(Compression::Zstd),
        _ if head.starts_with(LZ4_MAGIC) || head.starts_with(LZ4_LEGACY_MAGIC) => Some(Compression::Lz4),
        _ if head.starts_with(LZW_MAGIC) => Some(Compression::Lzw),
        _ if is_bzip2(head) => Some(Compression::Bzip2),
        _ if head.starts_with(XZ_MAGIC) => Some(Compression::Xz),
        _ if head.starts_with(ZLIB_MAGIC) => Some(Compression::Deflate),
        _ => None,
    }
}

fn is_gzip(head: &[u8]) -> bool {
    let method = head.get(2).copied().unwrap_or_default();
    let flags = head.get(3).copied().unwrap_or_default();
    let has_valid_fields = method == GZIP_METHOD && flags & GZIP_RESERVED == 0;
    head.starts_with(GZIP_MAGIC) && has_valid_fields
}

fn is_bzip2(head: &[u8]) -> bool {
    let after_header = head.get(BZIP2_HEADER_LEN..).unwrap_or_default();
    head.starts_with(BZIP2_MAGIC) && BZIP2_BLOCKS.iter().any(|block| after_header.starts_with(block))
}

/// Whether `head` is too short to rule out a magic number.
fn may_have_magic_number(head: &[u8]) -> bool {
    if head.len() >= LONGEST_MAGIC {
        return false;
    }

    let marks = [
        GZIP_MAGIC,
        ZSTD_MAGIC,
        LZ4_MAGIC,
        LZ4_LEGACY_MAGIC,
        LZW_MAGIC,
        BZIP2_MAGIC,
        XZ_MAGIC,
        ZLIB_MAGIC,
        PARQUET_MAGIC,
    ];
    let may_match = |mark: &[u8]| mark.starts_with(head) || head.starts_with(mark);
    marks.into_iter().any(may_match)
}

/// Whether `head` is plainly text: UTF-8, a legacy encoding, or UTF-16 with a byte order mark. Except in UTF-16, the
/// only control characters allowed are white space and ESC.
fn is_plain_text(head: &[u8]) -> bool {
    let is_control = |byte: &u8| matches!(byte, 0..=8 | 14..=26 | 28..=31 | 127);
    let is_utf16 = head.starts_with(b"\xff\xfe") || head.starts_with(b"\xfe\xff");
    is_utf16 || !head.iter().any(is_control)
}
