//! The common interface of all codecs (`Codec`), and the codecs zlib, zstd and bzip2.
//!
//! A codec decodes a single frame (gzip: member, bzip2: stream) and stops right after it. `decode.rs` checks the bytes
//! that follow.

use std::io::{self, BufRead};

use flate2::{Decompress, FlushDecompress, Status};
use zstd::stream::raw::{self, DParameter, Operation};

use super::input_buffer::Compressed;
use super::window::Windows;
use super::{Compression, blocks, gzip, lz4, lzw};

pub(super) trait Codec<'s>: Send {
    fn compressed(&mut self) -> &mut Compressed<'s>;

    /// Prepares for a frame that starts at the next compressed byte.
    fn open_frame(&mut self) -> io::Result<()>;

    /// Decodes into `out`, which is not empty. Returns 0 once the frame has ended and its checksums match. A file that
    /// ends within the frame gives `UnexpectedEof`.
    fn read_frame(&mut self, out: &mut [u8]) -> io::Result<usize>;
}

pub(super) fn codec<'s>(
    kind: Compression,
    compressed: Compressed<'s>,
    windows: Option<Windows>,
) -> io::Result<Box<dyn Codec<'s> + 's>> {
    Ok(match kind {
        Compression::Gzip => Box::new(gzip::Gzip::new(compressed)),
        Compression::Zstd => Box::new(Zstd::new(compressed, windows)?),
        Compression::Bzip2 => Box::new(Bzip2::new(compressed)),
        Compression::Lz4 => Box::new(lz4::Lz4::new(compressed)),
        Compression::Deflate => Box::new(Zlib::new(compressed)),
        Compression::Snappy => Box::new(blocks::Blocks::new(compressed, blocks::snappy)),
        Compression::Lz4Blocks => Box::new(blocks::Blocks::new(compressed, blocks::lz4)),
        Compression::Lzw => Box::new(lzw::Lzw::new(compressed)),
    })
}

/// Whether `flate2` expects the zlib header, rather than raw deflate data.
const ZLIB_HEADER: bool = true;

struct Zlib<'s> {
    decoder: Decompress,
    compressed: Compressed<'s>,
    ended: bool,
}

impl<'s> Zlib<'s> {
    fn new(compressed: Compressed<'s>) -> Self {
        Self { decoder: Decompress::new(ZLIB_HEADER), compressed, ended: true }
    }
}

impl<'s> Codec<'s> for Zlib<'s> {
    fn compressed(&mut self) -> &mut Compressed<'s> {
        &mut self.compressed
    }

    fn open_frame(&mut self) -> io::Result<()> {
        self.decoder.reset(ZLIB_HEADER);
        self.ended = false;
        Ok(())
    }

    fn read_frame(&mut self, out: &mut [u8]) -> io::Result<usize> {
        while !self.ended {
            let input = self.compressed.fill_buf()?;
            let at_end = input.is_empty();
            let in_before = self.decoder.total_in();
            let out_before = self.decoder.total_out();
            let status = self.decoder.decompress(input, out, FlushDecompress::None);
            let status = status.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;

            // Both counts are bounded by the lengths of `input` and `out`, so they fit in a `usize`.
            self.compressed.consume((self.decoder.total_in() - in_before) as usize);
            self.ended = status == Status::StreamEnd;
            let written = self.decoder.total_out() - out_before;
            if written > 0 {
                return Ok(written as usize);
            }
            if at_end && !self.ended {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        Ok(0)
    }
}

struct Zstd<'s> {
    decoder: raw::Decoder<'static>,
    compressed: Compressed<'s>,
    ended: bool,
    windows: Windows,
    /// The frame's window size, and the number of bytes decoded from the frame so far.
    window: u64,
    decoded: u64,
}

/// Base-2 logarithm of the largest window that zstd writes.
const LONGEST_WINDOW_LOG: u32 = 31;
/// Bytes of a zstd frame's header up to its window descriptor, which follows the magic number and the flags.
const ZSTD_HEADER_LEN: usize = 6;
const ZSTD_SINGLE_SEGMENT: u8 = 0x20;

/// Window size in bytes of a frame with this header (RFC 8878, section 3.1.1.1). A single-segment frame needs a window
/// for its whole content, so this returns `u64::MAX` for it.
fn zstd_window(header: &[u8]) -> u64 {
    let [.., flags, descriptor] = *header else { return u64::MAX };
    if flags & ZSTD_SINGLE_SEGMENT != 0 {
        return u64::MAX;
    }

    let exponent = descriptor >> 3;
    let mantissa = u64::from(descriptor & 7);
    let base = 1u64 << (10 + exponent);
    base + base / 8 * mantissa
}

impl<'s> Zstd<'s> {
    fn new(compressed: Compressed<'s>, windows: Option<Windows>) -> io::Result<Self> {
        let mut decoder = raw::Decoder::new()?;
        let window_log = if windows.is_none() { super::ZSTD_WINDOW_LOG_MAX } else { LONGEST_WINDOW_LOG };
        decoder.set_parameter(DParameter::WindowLogMax(window_log))?;
        Ok(Self { decoder, compressed, ended: true, windows: windows.unwrap_or_default(), window: 0, decoded: 0 })
    }
}

impl<'s> Codec<'s> for Zstd<'s> {
    fn compressed(&mut self) -> &mut Compressed<'s> {
        &mut self.compressed
    }

    fn open_frame(&mut self) -> io::Result<()> {
        let header = self.compressed.peek(ZSTD_HEADER_LEN)?;
        self.window = zstd_window(header);
        self.ended = false;
        self.decoded = 0;
        self.decoder.reinit()
    }

    fn read_frame(&mut self, out: &mut [u8]) -> io::Result<usize> {
        while !self.ended {
            let input = self.compressed.fill_buf()?;
            let at_end = input.is_empty();
            let step = self.decoder.run_on_buffers(input, out)?;
            self.compressed.consume(step.bytes_read);
            self.ended = step.remaining == 0;
            self.decoded += step.bytes_written as u64;

            let used_window = self.decoded.min(self.window);
            let fits_budget = self.windows.grow(used_window);
            if !fits_budget {
                return Err(io::ErrorKind::OutOfMemory.into());
            }
            if step.bytes_written > 0 {
                return Ok(step.bytes_written);
            }
            if at_end && !self.ended {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        Ok(0)
    }
}

/// Whether bzip2 uses its slower algorithm that needs less memory.
const BZIP2_LOW_MEMORY: bool = false;

struct Bzip2<'s> {
    decoder: bzip2::Decompress,
    compressed: Compressed<'s>,
    ended: bool,
}

impl<'s> Bzip2<'s> {
    fn new(compressed: Compressed<'s>) -> Self {
        Self { decoder: bzip2::Decompress::new(BZIP2_LOW_MEMORY), compressed, ended: true }
    }

    /// Makes one call to the decoder. Returns the number of compressed bytes read, the number of bytes written, and the
    /// status.
    fn step(decoder: &mut bzip2::Decompress, input: &[u8], out: &mut [u8]) -> io::Result<(u64, u64, bzip2::Status)> {
        let in_before = decoder.total_in();
        let out_before = decoder.total_out();
        let status =
            decoder.decompress(input, out).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
        Ok((decoder.total_in() - in_before, decoder.total_out() - out_before, status))
    }
}

impl<'s> Codec<'s> for Bzip2<'s> {
    fn compressed(&mut self) -> &mut Compressed<'s> {
        &mut self.compressed
    }

    fn open_frame(&mut self) -> io::Result<()> {
        self.decoder = bzip2::Decompress::new(BZIP2_LOW_MEMORY);
        self.ended = false;
        Ok(())
    }

    fn read_frame(&mut self, out: &mut [u8]) -> io::Result<usize> {
        while !self.ended {
            let input = self.compressed.fill_buf()?;
            let at_end = input.is_empty();
            let (consumed, written, status) = Self::step(&mut self.decoder, input, out)?;

            // Both counts are bounded by the lengths of `input` and `out`, so they fit in a `usize`.
            self.compressed.consume(consumed as usize);
            self.ended = status == bzip2::Status::StreamEnd;
            if status == bzip2::Status::MemNeeded {
                return Err(io::ErrorKind::OutOfMemory.into());
            }
            if written > 0 {
                return Ok(written as usize);
            }
            if at_end && !self.ended {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        Ok(0)
    }
}
