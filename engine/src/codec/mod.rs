//! Compressed inputs and outputs. `detect()` finds the codec of a file by its first bytes, a streaming [`Decoder`]
//! reports truncated files, and an [`Encoder`] writes outputs. [`charset`] converts other encodings of text to UTF-8,
//! and [`is_binary`] finds inputs that are not text.
//!
//! Formats: gzip (RFC 1952), Zstandard (RFC 8878), bzip2, the LZ4 frame format (lz4/doc/lz4_Frame_format.md, version
//! 1.6), zlib (RFC 1950), Hadoop's block format for snappy and LZ4, the LZW of compress(1), and xz. A compressed file
//! cannot be split: one reader decodes it from its first byte to its last. This module does not open files.

mod binary;
mod blocks;
pub mod charset;
mod decode;
mod detect;
mod encode;
mod frames;
mod input_buffer;
mod libraries;
mod lz4;
mod lzw;
pub(crate) mod window;

use std::ffi::OsStr;
use std::fmt;
use std::io;
use std::path::Path;
use std::str::FromStr;
use std::sync::Arc;

use crate::error::Message;
pub use binary::is_binary;
pub use decode::Decoder;
pub use detect::{HEAD, detect};
pub(crate) use detect::{has_parquet_magic, needs_longer_head};
pub use encode::Encoder;

/// Base-2 logarithm of the largest zstd window that [`Decoder::new`] accepts: 2^27 bytes = 128 MiB. Windows up to this
/// size are not charged to a job's memory. `zstd -d` has the same limit unless it is given `--long=28` or more.
pub(crate) const ZSTD_WINDOW_LOG_MAX: u32 = 27;

/// A codec, chosen by a file's first bytes or by a job's settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Compression {
    /// RFC 1952.
    Gzip,
    /// RFC 8878.
    Zstd,
    /// As written by bzip2 1.0.
    Bzip2,
    /// The LZ4 frame format.
    Lz4,
    /// RFC 1950, which Hadoop's default codec writes.
    Deflate,
    /// Snappy in Hadoop's block format.
    Snappy,
    /// LZ4 in Hadoop's block format.
    Lz4Blocks,
    /// As written by compress(1).
    Lzw,
    /// The .xz format.
    Xz,
}

impl Compression {
    /// All codecs that have a name of their own, in display order. `Lz4Blocks` shares the name of `Lz4`.
    pub const ALL: [Self; 8] =
        [Self::Gzip, Self::Zstd, Self::Bzip2, Self::Lz4, Self::Deflate, Self::Snappy, Self::Lzw, Self::Xz];

    /// The codec that a path's last extension indicates, if any, ignoring ASCII case. The file may really use another
    /// codec: see `detect()`.
    pub fn of(path: &Path) -> Option<Self> {
        const EXTENSIONS: [(&str, Compression); 12] = [
            ("gz", Compression::Gzip),
            ("gzip", Compression::Gzip),
            ("zst", Compression::Zstd),
            ("zstd", Compression::Zstd),
            ("bz2", Compression::Bzip2),
            ("lz4", Compression::Lz4),
            ("deflate", Compression::Deflate),
            ("zlib", Compression::Deflate),
            ("snappy", Compression::Snappy),
            ("sz", Compression::Snappy),
            ("z", Compression::Lzw),
            ("xz", Compression::Xz),
        ];
        let extension = path.extension()?;
        let (_, kind) = EXTENSIONS.iter().find(|(name, _)| extension.eq_ignore_ascii_case(OsStr::new(name)))?;
        Some(*kind)
    }

    /// The extension of files written with this codec, without the dot.
    pub fn extension(self) -> &'static str {
        match self {
            Self::Gzip => "gz",
            Self::Zstd => "zst",
            Self::Bzip2 => "bz2",
            Self::Lz4 | Self::Lz4Blocks => "lz4",
            Self::Deflate => "deflate",
            Self::Snappy => "snappy",
            Self::Lzw => "Z",
            Self::Xz => "xz",
        }
    }

    /// Name of the codec, and of its command line tool if it has one.
    pub fn name(self) -> &'static str {
        match self {
            Self::Gzip => "gzip",
            Self::Zstd => "zstd",
            Self::Bzip2 => "bzip2",
            Self::Lz4 | Self::Lz4Blocks => "lz4",
            Self::Deflate => "deflate",
            Self::Snappy => "snappy",
            Self::Lzw => "compress",
            Self::Xz => "xz",
        }
    }

    /// Advice for a damaged file.
    fn remedy(self) -> String {
        match self {
            Self::Gzip | Self::Zstd | Self::Bzip2 | Self::Lz4 | Self::Xz => format!("check the file with '{self} -t'"),
            Self::Lzw => "check the file with 'gzip -t'".into(),
            Self::Deflate | Self::Snappy | Self::Lz4Blocks => "write or copy the file again".into(),
        }
    }
}

impl fmt::Display for Compression {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

/// A codec name that is not in [`Compression::ALL`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("unknown compression {0:?}; choose gzip, zstd, bzip2, lz4, deflate, snappy, compress or xz")]
pub struct UnknownCompression(pub String);

impl FromStr for Compression {
    type Err = UnknownCompression;

    fn from_str(name: &str) -> Result<Self, UnknownCompression> {
        Self::ALL.into_iter().find(|c| c.name() == name).ok_or_else(|| UnknownCompression(name.to_owned()))
    }
}

/// Why a compressed input could not be read to its end.
///
/// A [`Decoder`] returns it inside an [`io::Error`]. To get it back, use
/// `error.get_ref().and_then(|e| e.downcast_ref::<codec::Error>())`.
#[derive(Clone, Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the error messages explain the fields")]
pub enum Error {
    /// A header, a block or a checksum is wrong.
    #[error(
        "{name}: corrupt {compression} data near byte {offset} of the compressed file: {cause}; {}",
        compression.remedy()
    )]
    Corrupt {
        name: Arc<str>,
        compression: Compression,
        /// Compressed bytes consumed when the damage was detected. For zstd, the damage may lie up to 128 KiB later.
        offset: u64,
        /// The codec's message. It is a string because the codecs share no error type.
        cause: String,
    },

    /// The file ends inside a frame, or has no frame at all.
    #[error(
        "{name}: truncated {compression} data: the compressed file ends at byte {offset}, \
         before its content does; write or copy the file again"
    )]
    Truncated {
        name: Arc<str>,
        compression: Compression,
        /// Length of the compressed file in bytes.
        offset: u64,
    },

    /// The last complete frame is followed by data that does not belong to the codec.
    #[error(
        "{name}: trailing garbage at byte {offset} of the compressed file, after complete \
         {compression} data; cut the file there or write it again"
    )]
    TrailingGarbage {
        name: Arc<str>,
        compression: Compression,
        /// Offset of the end of the complete data, in compressed bytes.
        offset: u64,
    },

    /// The data may be valid but uses a feature that is not supported.
    #[error("{name}: {feature} near byte {offset} of the compressed file; {advice}")]
    Unsupported {
        name: Arc<str>,
        /// Compressed bytes consumed before the feature was found.
        offset: u64,
        feature: &'static str,
        #[source]
        advice: Message,
    },

    /// Reading the compressed file failed. The data itself may be intact.
    #[error("{name}: read failed at byte {offset} of the compressed file; check where it is stored")]
    Read {
        name: Arc<str>,
        /// Compressed bytes consumed before the failure.
        offset: u64,
        #[source]
        source: Arc<io::Error>,
    },
}

impl Error {
    fn kind(&self) -> io::ErrorKind {
        match self {
            Self::Corrupt { .. } | Self::TrailingGarbage { .. } => io::ErrorKind::InvalidData,
            Self::Truncated { .. } => io::ErrorKind::UnexpectedEof,
            Self::Unsupported { .. } => io::ErrorKind::Unsupported,
            Self::Read { source, .. } => source.kind(),
        }
    }
}

impl From<Error> for io::Error {
    fn from(error: Error) -> Self {
        Self::new(error.kind(), error)
    }
}

#[cfg(test)]
mod tests;
