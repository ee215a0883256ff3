//! The decoder of compressed inputs. It concatenates the frames of a file, checks the data that follows each frame, and
//! reports any defect as an [`Error`] with its offset.

use std::io::{self, Read};
use std::sync::Arc;

use super::frames::{Codec, codec};
use super::input_buffer::Compressed;
use super::window::Windows;
use super::{Compression, Error, lz4};
use crate::error::{Advice, Message};

pub(super) const GZIP_MAGIC: &[u8] = &[0x1f, 0x8b];
pub(super) const ZSTD_MAGIC: &[u8] = &[0x28, 0xb5, 0x2f, 0xfd];
pub(super) const BZIP2_MAGIC: &[u8] = b"BZh";
pub(super) const LZ4_MAGIC: &[u8] = &[0x04, 0x22, 0x4d, 0x18];
pub(super) const LZ4_LEGACY_MAGIC: &[u8] = &[0x02, 0x21, 0x4c, 0x18];
pub(super) const LZW_MAGIC: &[u8] = &[0x1f, 0x9d];
pub(super) const XZ_MAGIC: &[u8] = b"\xfd7zXZ\0";
/// Last three bytes of a skippable frame's magic number, in both zstd and lz4. The first byte is 0x50 to 0x5f.
const SKIPPABLE_MAGIC_TAIL: &[u8] = &[0x2a, 0x4d, 0x18];
/// Length of a skippable frame's header in bytes: magic number and content length.
const SKIPPABLE_HEADER_LEN: usize = 8;
/// Number of bytes by which the start of a frame is recognised.
const MAGIC_LEN: usize = 4;
/// Length of the header of a block of bgzip, in bytes.
const BGZF_HEADER_LEN: usize = 18;
/// Length of the empty block that ends a bgzip file, in bytes.
const BGZF_END_MARK_LEN: u16 = 28;

/// Reads the decompressed content of all frames of a compressed file, one after another.
///
/// The end is reported only after the last frame is complete and its checksums match. A truncated file is an error, and
/// so is an empty file, except in Hadoop's block format. Data after a frame that is not another frame is an error too,
/// but zero bytes after the last gzip member are accepted as padding, as GNU gzip does. Checksums are optional in the
/// LZ4 format (the `lz4` tool writes one), so in LZ4 frames without them a corrupt byte can go undetected.
///
/// Memory is bounded by the format: 128 MiB of window for zstd and xz
/// (`ZSTD_WINDOW_LOG_MAX`), 32 MiB for the blocks of Hadoop, 13 MiB for lz4, 4 MiB for
/// bzip2, well under 1 MiB for the others.
///
/// # Errors
///
/// [`Read::read`] returns an [`io::Error`] that wraps an [`Error`]. Its kind is `UnexpectedEof` for a truncated file,
/// `InvalidData` for corrupt data or trailing garbage, and `Unsupported` for an unsupported feature. If the underlying
/// read fails, its error kind is kept. Every later call returns the same error.
pub struct Decoder<'s> {
    codec: Box<dyn Codec<'s> + 's>,
    kind: Compression,
    name: Arc<str>,
    state: State,
    /// Whether the last frame was a non-empty bgzip block. If so, bgzip's end mark, an empty block, should still
    /// follow.
    awaits_end_mark: bool,
}

enum State {
    /// Nothing was read yet.
    Fresh,
    Within,
    /// Between two frames, or after the last frame.
    Between,
    Ended,
    Failed(Error),
}

/// The kind of data that follows a frame boundary.
enum Next {
    Frame,
    Skippable,
    Padding,
    Legacy,
    End,
    Foreign,
}

impl<'s> Decoder<'s> {
    /// Creates a decoder of `inner`. `name` identifies the file in errors.
    ///
    /// # Errors
    ///
    /// Fails only if the codec cannot be initialised. Nothing is read from `inner` yet.
    pub fn new(kind: Compression, inner: Box<dyn Read + Send + 's>, name: Arc<str>) -> io::Result<Self> {
        let codec = codec(kind, Compressed::new(inner), None)?;
        Ok(Self { codec, kind, name, state: State::Fresh, awaits_end_mark: false })
    }

    /// Creates a decoder that also accepts windows above 128 MiB, as long as they fit into the memory budget
    /// `windows`.
    pub(crate) fn with_window_budget(
        kind: Compression,
        inner: Box<dyn Read + Send + 's>,
        name: Arc<str>,
        windows: Windows,
    ) -> io::Result<Self> {
        let codec = codec(kind, Compressed::new(inner), Some(windows))?;
        Ok(Self { codec, kind, name, state: State::Fresh, awaits_end_mark: false })
    }

    /// Compressed bytes consumed so far, for progress.
    pub(crate) fn compressed_offset(&mut self) -> u64 {
        self.codec.compressed().offset()
    }

    fn advance(&mut self, out: &mut [u8]) -> Result<usize, Error> {
        loop {
            match &self.state {
                State::Within => {
                    let read = self.codec.read_frame(out);
                    match read.map_err(|error| self.codec_error(&error))? {
                        0 => self.state = State::Between,
                        len => return Ok(len),
                    }
                }
                State::Fresh | State::Between => self.next_frame()?,
                State::Ended => return Ok(0),
                State::Failed(error) => return Err(error.clone()),
            }
        }
    }

    fn next_frame(&mut self) -> Result<(), Error> {
        let fresh = matches!(self.state, State::Fresh);
        let may_be_empty = matches!(self.kind, Compression::Snappy | Compression::Lz4Blocks);
        let head = self.codec.compressed().peek(MAGIC_LEN);
        let next = head.map(|head| recognise(self.kind, head));
        match next.map_err(|error| self.codec_error(&error))? {
            Next::Frame => {
                if self.kind == Compression::Gzip {
                    let is_content = self.codec.compressed().peek(BGZF_HEADER_LEN).map(is_bgzip_content);
                    self.awaits_end_mark = is_content.map_err(|error| self.codec_error(&error))?;
                }
                let opened = self.codec.open_frame();
                opened.map_err(|error| self.codec_error(&error))?;
                self.state = State::Within;
            }
            Next::Skippable => {
                self.skip_frame()?;
                self.state = State::Between;
            }
            // An empty file is truncated, except in Hadoop's block format: Hadoop writes one for a part without
            // records.
            Next::End if fresh && !may_be_empty => {
                return Err(self.truncated());
            }
            Next::End if self.awaits_end_mark => return Err(self.truncated()),
            Next::End => self.state = State::Ended,
            Next::Padding if !fresh => {
                self.skip_padding()?;
                self.state = State::Ended;
            }
            Next::Legacy => {
                return Err(self.unsupported(
                    "a legacy lz4 frame, whose end and content cannot be verified,",
                    "recompress the file with 'lz4' and without -l",
                ));
            }
            Next::Padding | Next::Foreign if fresh => {
                return Err(self.corrupt(format!("it does not start with a {} header", self.kind)));
            }
            Next::Padding | Next::Foreign => return Err(self.trailing_garbage()),
        }
        Ok(())
    }

    /// Skips a skippable frame: magic number, 32-bit little-endian length, content.
    fn skip_frame(&mut self) -> Result<(), Error> {
        let head = self.codec.compressed().peek(SKIPPABLE_HEADER_LEN);
        let len = head.map(|head| match *head {
            [_, _, _, _, a, b, c, d] => u64::from(u32::from_le_bytes([a, b, c, d])),
            // The file ends inside the header. Use a huge length, so that the skip fails and reports truncation.
            _ => u64::from(u32::MAX),
        });
        let len = len.map_err(|error| self.codec_error(&error))?;
        let compressed = self.codec.compressed();
        match compressed.skip(len + SKIPPABLE_HEADER_LEN as u64) {
            Ok(true) => Ok(()),
            Ok(false) => Err(self.truncated()),
            Err(error) => Err(self.codec_error(&error)),
        }
    }

    /// Skips zero bytes up to the end of the file.
    fn skip_padding(&mut self) -> Result<(), Error> {
        let compressed = self.codec.compressed();
        loop {
            let next = compressed.peek(1).map(|bytes| bytes.first().copied());
            match next {
                Ok(None) => return Ok(()),
                Ok(Some(0)) => {
                    if let Err(error) = compressed.skip(1) {
                        return Err(self.codec_error(&error));
                    }
                }
                Ok(Some(_)) => return Err(self.trailing_garbage()),
                Err(error) => return Err(self.codec_error(&error)),
            }
        }
    }

    /// Turns an error of the codec into an [`Error`].
    fn codec_error(&mut self, error: &io::Error) -> Error {
        if let Some(source) = self.codec.compressed().failure().cloned() {
            return Error::Read { name: Arc::clone(&self.name), offset: self.compressed_offset(), source };
        }
        if error.kind() == io::ErrorKind::UnexpectedEof {
            return self.truncated();
        }
        if matches!(self.kind, Compression::Zstd | Compression::Xz) && error.kind() == io::ErrorKind::OutOfMemory {
            return self.unsupported("a frame whose window exceeds its memory", Advice::RaiseMemoryForWindows);
        }

        let cause = lz4::cause(error).unwrap_or_else(|| error.to_string().to_lowercase());
        if self.kind == Compression::Zstd && cause.contains("too much memory") {
            // The zstd crate exposes this error only as text. A test checks that the wording has not changed.
            return self.unsupported(
                "a zstd frame with a window over 128 MiB",
                "recompress the file with 'zstd --long=27' or a smaller window",
            );
        }

        if lz4::needs_dictionary(error) {
            return self.unsupported("an lz4 frame that needs a dictionary", "recompress the file without one");
        }
        if self.kind == Compression::Zstd && cause.contains("dictionary") {
            return self.unsupported("a zstd frame that needs a dictionary", "recompress the file without 'zstd -D'");
        }
        self.corrupt(cause)
    }

    fn corrupt(&mut self, cause: String) -> Error {
        Error::Corrupt { name: Arc::clone(&self.name), compression: self.kind, offset: self.compressed_offset(), cause }
    }

    fn truncated(&mut self) -> Error {
        let compressed = self.codec.compressed();
        // The error reports the file's length, so add the bytes that were peeked but not consumed.
        let unread = compressed.peek(SKIPPABLE_HEADER_LEN).map_or(0, <[u8]>::len);
        Error::Truncated {
            name: Arc::clone(&self.name),
            compression: self.kind,
            offset: self.compressed_offset() + unread as u64,
        }
    }

    fn trailing_garbage(&mut self) -> Error {
        Error::TrailingGarbage {
            name: Arc::clone(&self.name),
            compression: self.kind,
            offset: self.compressed_offset(),
        }
    }

    fn unsupported(&mut self, feature: &'static str, advice: impl Into<Message>) -> Error {
        let advice = advice.into();
        Error::Unsupported { name: Arc::clone(&self.name), offset: self.compressed_offset(), feature, advice }
    }
}

impl Read for Decoder<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if out.is_empty() {
            return Ok(0);
        }
        self.advance(out).map_err(|error| {
            self.state = State::Failed(error.clone());
            error.into()
        })
    }
}

/// Classifies the data after a frame by its first four bytes, or fewer at the end of the file.
fn recognise(kind: Compression, head: &[u8]) -> Next {
    let magic: &[u8] = match kind {
        Compression::Gzip => GZIP_MAGIC,
        Compression::Zstd => ZSTD_MAGIC,
        Compression::Bzip2 => BZIP2_MAGIC,
        Compression::Lz4 => LZ4_MAGIC,
        Compression::Lzw => LZW_MAGIC,
        Compression::Xz => XZ_MAGIC,
        // The low four bits are the compression method, always 8. The high bits encode the window size.
        Compression::Deflate if head.first().is_some_and(|byte| byte & 15 == 8) => &[],
        Compression::Deflate => &[0x78],
        // These formats have no magic number: a block begins with its length.
        Compression::Snappy | Compression::Lz4Blocks => &[],
    };

    let skippable = matches!(kind, Compression::Zstd | Compression::Lz4);
    match head {
        [] => Next::End,
        // Treat a partial magic number as the start of a frame. Decoding it then reports truncation.
        _ if starts_alike(head, magic) => Next::Frame,
        [0, ..] if kind == Compression::Gzip => Next::Padding,
        [0x50..=0x5f, tail @ ..] if skippable && starts_alike(tail, SKIPPABLE_MAGIC_TAIL) => Next::Skippable,
        _ if kind == Compression::Lz4 && head == LZ4_LEGACY_MAGIC => Next::Legacy,
        _ => Next::Foreign,
    }
}

/// Whether a gzip member is a non-empty bgzip block (SAM specification, section 4.1). The extra field `BC` holds the
/// block's size minus 1.
fn is_bgzip_content(head: &[u8]) -> bool {
    let [_, _, _, 4, .., 6, 0, b'B', b'C', 2, 0, low, high] = *head else { return false };
    let size_minus_one = u16::from_le_bytes([low, high]);
    size_minus_one >= BGZF_END_MARK_LEN
}

/// Whether one byte string is a prefix of the other.
fn starts_alike(a: &[u8], b: &[u8]) -> bool {
    a.iter().zip(b).all(|(a, b)| a == b)
}
