//! The encoder of compressed outputs. It writes one stream per file: a gzip member, a zlib or bzip2 stream, or a zstd
//! frame. The same content gives the same bytes on every run. An unfinished file lacks the end of its stream, so
//! readers detect that it is truncated.

use std::io::{self, Write};

use flate2::GzBuilder;
use flate2::write::{GzEncoder, ZlibEncoder};

use super::Compression;

/// Level of gzip outputs. On English text it is 1.6 times as fast as the usual level 6 and writes 5 % more bytes; level
/// 1 would write 50 % more.
const GZIP_LEVEL: u32 = 3;
/// Compression level of zlib outputs, which is Hadoop's default. Only this level's header is reliably detected as a
/// magic number: text could begin with the same bytes as the headers of other levels.
const ZLIB_LEVEL: u32 = 6;
/// Number of bytes passed to the zlib encoder per write. At this level the compressed bytes depend on the sizes of the
/// writes, so a fixed size keeps the output deterministic.
const ZLIB_BLOCK: usize = 64 << 10;
/// Compression level of zstd outputs, which is the default of the `zstd` tool.
const ZSTD_LEVEL: i32 = 3;

/// A writer that compresses its input and writes the result to `W`.
///
/// gzip is written with no name and no time in the header, zstd with a content checksum. Dropping an encoder without
/// [`finish`](Self::finish) leaves its output truncated, so that readers reject the half-written file of a failed task.
pub struct Encoder<W: Write>(Stream<W>);

enum Stream<W: Write> {
    Gzip(GzEncoder<Gate<W>>),
    Zlib(ZlibBlocks<W>),
    Bzip2(bzip2::write::BzEncoder<Gate<W>>),
    Zstd(zstd::stream::write::Encoder<'static, Gate<W>>),
}

impl<W: Write> Encoder<W> {
    /// Creates an encoder that writes to `inner`, in chunks of about 32 KiB or more.
    ///
    /// # Errors
    ///
    /// Fails with `Unsupported` for codecs that can only be decoded. Otherwise fails only if the codec cannot be
    /// initialised. Nothing is written yet.
    pub fn new(kind: Compression, inner: W) -> io::Result<Self> {
        let inner = Gate { writer: Some(inner) };
        let stream = match kind {
            Compression::Gzip => Stream::Gzip(GzBuilder::new().write(inner, flate2::Compression::new(GZIP_LEVEL))),
            Compression::Deflate => {
                let encoder = ZlibEncoder::new(inner, flate2::Compression::new(ZLIB_LEVEL));
                Stream::Zlib(ZlibBlocks { encoder, block: Vec::new() })
            }
            // In bzip2 the level sets the block size. The highest level is the tool's own default.
            Compression::Bzip2 => Stream::Bzip2(bzip2::write::BzEncoder::new(inner, bzip2::Compression::best())),
            Compression::Zstd => {
                let mut encoder = zstd::stream::write::Encoder::new(inner, ZSTD_LEVEL)?;
                encoder.include_checksum(true)?;
                Stream::Zstd(encoder)
            }
            Compression::Xz | Compression::Lz4 | Compression::Lz4Blocks | Compression::Snappy | Compression::Lzw => {
                let message = format!("{kind} outputs are not supported; choose gzip, zstd, bzip2 or deflate");
                return Err(io::Error::new(io::ErrorKind::Unsupported, message));
            }
        };
        Ok(Self(stream))
    }

    /// Writes the buffered bytes and the end of the stream, and returns the writer without flushing it.
    ///
    /// # Errors
    ///
    /// Returns the errors of the writer; the output is then incomplete.
    pub fn finish(mut self) -> io::Result<W> {
        match &mut self.0 {
            Stream::Gzip(encoder) => encoder.try_finish()?,
            Stream::Zlib(blocks) => {
                blocks.write_block()?;
                blocks.encoder.try_finish()?;
            }
            Stream::Bzip2(encoder) => encoder.try_finish()?,
            Stream::Zstd(encoder) => encoder.do_finish()?,
        }
        self.gate().writer.take().ok_or_else(detached)
    }

    fn gate(&mut self) -> &mut Gate<W> {
        match &mut self.0 {
            Stream::Gzip(encoder) => encoder.get_mut(),
            Stream::Zlib(blocks) => blocks.encoder.get_mut(),
            Stream::Bzip2(encoder) => encoder.get_mut(),
            Stream::Zstd(encoder) => encoder.get_mut(),
        }
    }

    fn writer(&mut self) -> &mut dyn Write {
        match &mut self.0 {
            Stream::Gzip(encoder) => encoder,
            Stream::Zlib(blocks) => blocks,
            Stream::Bzip2(encoder) => encoder,
            Stream::Zstd(encoder) => encoder,
        }
    }
}

impl<W: Write> Write for Encoder<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.writer().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.writer().flush()
    }
}

impl<W: Write> Drop for Encoder<W> {
    fn drop(&mut self) {
        // Detach the writer. Otherwise most encoders would write a valid end of the stream when they are dropped.
        self.gate().writer = None;
    }
}

/// A zlib encoder that buffers its input into blocks of a fixed size.
struct ZlibBlocks<W: Write> {
    encoder: ZlibEncoder<Gate<W>>,
    block: Vec<u8>,
}

impl<W: Write> ZlibBlocks<W> {
    fn write_block(&mut self) -> io::Result<()> {
        self.encoder.write_all(&self.block)?;
        self.block.clear();
        Ok(())
    }
}

impl<W: Write> Write for ZlibBlocks<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let len = bytes.len().min(ZLIB_BLOCK - self.block.len());
        self.block.extend_from_slice(&bytes[..len]);
        if self.block.len() == ZLIB_BLOCK {
            self.write_block()?;
        }
        Ok(len)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.write_block()?;
        self.encoder.flush()
    }
}

/// A writer that can be detached, so that nothing more is written to it.
struct Gate<W> {
    writer: Option<W>,
}

impl<W: Write> Write for Gate<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.writer.as_mut().ok_or_else(detached)?.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.writer.as_mut().ok_or_else(detached)?.flush()
    }
}

fn detached() -> io::Error {
    io::Error::new(io::ErrorKind::BrokenPipe, "the encoder no longer has a writer")
}
