//! Detects the codec of a file by its magic number. The file extension is only a fallback, mainly for formats that have
//! no magic number.

use std::path::Path;

use super::Compression;
use super::decode::{BZIP2_MAGIC, GZIP_MAGIC, LZ4_LEGACY_MAGIC, LZ4_MAGIC, LZW_MAGIC, ZSTD_MAGIC};

/// Number of bytes at the start of a file that [`detect`] examines. It must cover tar's magic number at offset 257.
pub const HEAD: usize = 512;

/// Compression method of gzip, and the flags that must be zero (RFC 1952, section 2.3).
const GZIP_METHOD: u8 = 8;
const GZIP_RESERVED: u8 = 0xe0;
/// Magic numbers of a bzip2 block and of the end of a stream. One of them follows the file's header.
const BZIP2_BLOCKS: [&[u8]; 2] = [b"1AY&SY", b"\x17\x72\x45\x38\x50\x90"];

const BZIP2_HEADER_LEN: usize = 4;
/// Number of bytes that rule out the magic number of every codec. bzip2 needs the most.
const LONGEST_MAGIC: usize = 10;

const ZIP_MAGIC: &[u8] = b"PK\x03\x04";

/// An unsupported format, and the command that unpacks or converts it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Foreign {
    /// Name of the format for messages, with an article where it needs one.
    pub format: &'static str,
    /// Command that unpacks or converts a file of this format.
    pub unpacker: &'static str,
}

/// Formats that jobs can read although they are not a [`Compression`].
pub(crate) const XZ: Foreign = Foreign { format: "xz data", unpacker: "xz -d" };
pub(crate) const PARQUET: Foreign = Foreign { format: "a Parquet file", unpacker: "parquet-tools cat" };

/// Other formats with a magic number. Each entry has the offset and the bytes of the magic number, then the fields of
/// `Foreign`. None of these magic numbers occurs in text of a supported encoding.
static FOREIGN: [(usize, &[u8], &str, &str); 29] = [
    (0, b"\xfd7zXZ\0", XZ.format, XZ.unpacker),
    (0, b"\x89LZO\0\r\n\x1a\n", "lzop data", "lzop -d"),
    (0, b"\xff\x06\0\0sNaPpY", "framed snappy data", "snzip -d"),
    (0, b"\x1f\x1e", "pack data", "gzip -d"),
    (0, b"7z\xbc\xaf\x27\x1c", "a 7z archive", "7z x"),
    (0, ZIP_MAGIC, "a zip archive", "unzip"),
    (0, b"Rar!\x1a\x07", "a RAR archive", "unrar x"),
    (257, b"ustar\0", "a tar archive", "tar -xf"),
    (257, b"ustar  \0", "a tar archive", "tar -xf"),
    (0, b"SEQ\x06", "a Hadoop sequence file", "hadoop fs -text"),
    (0, b"Obj\x01", "an Avro file", "avro-tools tojson"),
    (0, b"\x5d\0\0", "lzma data", "xz -d"),
    (0, b"LZIP\x01", "lzip data", "lzip -d"),
    (0, b"PK\x05\x06", "a zip archive", "unzip"),
    (0, b"ARROW1\0\0", "an Arrow file", "pyarrow.feather.read_table"),
    (0, b"FEA1\0", "a Feather file", "pyarrow.feather.read_table"),
    (0, b"SQLite format 3\0", "an SQLite database", "sqlite3 -csv -header"),
    (8, b"DUCK\x40\0\0", "a DuckDB database", "duckdb -csv"),
    (0, b"\x89HDF\r\n\x1a\n", "an HDF5 file", "h5dump"),
    (0, b"CDF\x01", "a NetCDF file", "ncdump"),
    (0, b"CDF\x02", "a NetCDF file", "ncdump"),
    (0, b"\x93NUMPY", "a NumPy array", "numpy.savetxt"),
    (0, b"\x80\x04\x95", "a Python pickle", "python3 -m pickle"),
    (0, b"\x80\x05\x95", "a Python pickle", "python3 -m pickle"),
    (0, b"\xd0\xcf\x11\xe0\xa1\xb1\x1a\xe1", "a spreadsheet", "soffice --headless --convert-to csv"),
    (0, b"PGDMP\x01", "a PostgreSQL dump", "pg_restore -f -"),
    (0, b"$FL2@(#) ", "an SPSS file", "pspp-convert"),
    (0, b"<stata_dta><header>", "a Stata file", "pandas.read_stata"),
    (0, b"\xff\xfe\0\0", "UTF-32 text", "iconv -f UTF-32 -t UTF-8"),
];

/// Formats whose magic number is printable ASCII, so that a text file could begin with it too.
static ASCII_MAGIC: [(&[u8], Foreign); 3] = [
    (b"PAR1", PARQUET),
    (b"PARE", Foreign { format: "an encrypted Parquet file", unpacker: "pyarrow.parquet.read_table" }),
    (b"ORC", Foreign { format: "an ORC file", unpacker: "pyarrow.orc.read_table" }),
];

/// Unsupported formats that are detected by extension, because they have no magic number or a truncated file may lack
/// it. Each entry has the extension, then the fields of `Foreign`.
static FOREIGN_EXTENSIONS: [(&str, &str, &str); 10] = [
    ("7z", "a 7z archive", "7z x"),
    ("tar", "a tar archive", "tar -xf"),
    ("zip", "a zip archive", "unzip"),
    ("br", "brotli data", "brotli -d"),
    ("lzma", "lzma data", "xz -d"),
    ("lzo", "LZO data", "lzop -d"),
    ("lzo_deflate", "LZO data", "hadoop fs -text"),
    ("ods", "a spreadsheet", "soffice --headless --convert-to csv"),
    ("xls", "a spreadsheet", "soffice --headless --convert-to csv"),
    ("xlsx", "a spreadsheet", "soffice --headless --convert-to csv"),
];

/// Binary formats that are often found next to text files, in folders of source code or documents. Such an input causes
/// a note, but does not fail the job.
static MEDIA: [(&[u8], &str); 7] = [
    (b"%PDF-", "a PDF document"),
    (b"\x89PNG\r\n", "a PNG image"),
    (b"\xff\xd8\xff", "a JPEG image"),
    (b"GIF87a", "a GIF image"),
    (b"GIF89a", "a GIF image"),
    (b"\x7fELF", "a program"),
    (b"OggS\0", "a sound file"),
];

/// The name of the format, if `head` is the start of an image, a program or the like.
pub(crate) fn media(head: &[u8]) -> Option<&'static str> {
    MEDIA.iter().find(|(mark, _)| head.starts_with(mark)).map(|(_, format)| *format)
}

/// Detects the codec of an input from its first bytes, `head`. At most [`HEAD`] bytes are needed. Returns `None` if the
/// input is not compressed, even if its extension suggests a codec.
///
/// # Errors
/// Returns the format if it is unsupported.
pub fn detect(name: &Path, head: &[u8]) -> Result<Option<Compression>, Foreign> {
    let head = &head[..head.len().min(HEAD)];
    if let Some(kind) = codec_by_magic(head) {
        return Ok(Some(kind));
    }

    let begins = |offset: usize, mark: &[u8]| head.get(offset..).is_some_and(|rest| rest.starts_with(mark));
    let extension = name.extension().and_then(|extension| extension.to_str()).unwrap_or_default();
    let by_extension = FOREIGN_EXTENSIONS.iter().find(|(name, ..)| extension.eq_ignore_ascii_case(name));
    let by_magic = FOREIGN.iter().find(|(offset, mark, ..)| begins(*offset, mark));
    if let Some(&(_, mark, format, unpacker)) = by_magic {
        // Spreadsheets such as .xlsx are zip archives, so prefer the format that the extension indicates.
        if mark == ZIP_MAGIC
            && let Some(&(_, format, unpacker)) = by_extension
        {
            return Err(Foreign { format, unpacker });
        }
        return Err(Foreign { format, unpacker });
    }

    let by_ascii_magic = ASCII_MAGIC.iter().find(|(mark, _)| head.starts_with(mark));
    if let Some((_, foreign)) = by_ascii_magic
        && !is_text(head)
    {
        return Err(*foreign);
    }
    if head.starts_with(b"\xff\xff\xff\xff") && begins(8, b"\x10\0\0\0") {
        return Err(Foreign { format: "an Arrow stream", unpacker: "pyarrow.ipc.open_stream" });
    }

    let may_be_zlib = matches!(head, [0x78, 0x01 | 0xda, ..]);
    if may_be_zlib && !is_text(head) {
        return Ok(Some(Compression::Deflate));
    }

    // Do not treat a file as text if it is empty or ends within a magic number: it may be truncated.
    let may_be_compressed = may_have_magic_number(head) || may_be_zlib;
    let is_whole_text = !may_be_compressed && is_text(head);
    if extension.eq_ignore_ascii_case("xz") && !is_whole_text {
        return Err(XZ);
    }

    match (Compression::of(name), by_extension) {
        // pzstd writes a skippable frame before each compressed frame.
        (None, None) if matches!(head, [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..]) => Ok(Some(Compression::Zstd)),
        (None, None) => Ok(None),
        _ if is_whole_text => Ok(None),
        // Not LZW: compress(1) always writes its magic number, and other formats use the extension .z too.
        (Some(Compression::Lzw), _) if !head.is_empty() => Ok(None),
        (_, Some(&(_, format, unpacker))) => Err(Foreign { format, unpacker }),
        // Hadoop's block format has the extension .lz4 too. It begins with a length below 16 MiB, so its first byte is
        // 0.
        (Some(Compression::Lz4), _) if head.first() == Some(&0) => Ok(Some(Compression::Lz4Blocks)),
        (kind, _) => Ok(kind),
    }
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
        // zlib at its default level. The headers of other levels are not matched here, because text could begin with
        // the same bytes.
        [0x78, 0x9c, ..] => Some(Compression::Deflate),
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
pub(crate) fn may_have_magic_number(head: &[u8]) -> bool {
    if head.len() >= LONGEST_MAGIC {
        return false;
    }

    let marks = [GZIP_MAGIC, ZSTD_MAGIC, LZ4_MAGIC, LZ4_LEGACY_MAGIC, LZW_MAGIC, BZIP2_MAGIC, b"\x78\x9c", b"PAR1"];
    let foreign_marks = FOREIGN.iter().filter(|(offset, ..)| *offset == 0).map(|(_, mark, ..)| *mark);
    let may_match = |mark: &[u8]| mark.starts_with(head) || head.starts_with(mark);
    marks.into_iter().chain(foreign_marks).any(may_match)
}

/// Whether `head` looks like text: UTF-8, a legacy encoding, or UTF-16 with a byte order mark. Except in UTF-16, the
/// only control characters allowed are white space and ESC.
fn is_text(head: &[u8]) -> bool {
    let is_control = |byte: &u8| matches!(byte, 0..=8 | 14..=26 | 28..=31 | 127);
    let is_utf16 = head.starts_with(b"\xff\xfe") || head.starts_with(b"\xfe\xff");
    is_utf16 || !head.iter().any(is_control)
}
