//! The decoders of gzip and zlib (flate2), zstd, bzip2 and xz (liblzma), each as a [`Library`]. The libraries check
//! headers and checksums. This module only adds the memory budget for the windows of zstd and xz.

use std::io;

use flate2::{Decompress, FlushDecompress};
use liblzma::stream as lzma;
use zstd::stream::raw::{self, DParameter, Operation};

use super::ZSTD_WINDOW_LOG_MAX;
use super::frames::{Library, Step};
use super::input_buffer::Compressed;
use super::window::Windows;

/// Base-2 logarithm of the largest window of the deflate format.
const DEFLATE_WINDOW_LOG: u8 = 15;
/// Whether `flate2` expects the zlib header, rather than raw deflate data.
const ZLIB_HEADER: bool = true;

/// Decodes a gzip member or a zlib stream.
pub(super) struct Inflate {
    decoder: Decompress,
    create: fn() -> Decompress,
}

impl Inflate {
    pub(super) fn gzip() -> Self {
        Self::new(|| Decompress::new_gzip(DEFLATE_WINDOW_LOG))
    }

    pub(super) fn zlib() -> Self {
        Self::new(|| Decompress::new(ZLIB_HEADER))
    }

    fn new(create: fn() -> Decompress) -> Self {
        Self { decoder: create(), create }
    }
}

impl Library for Inflate {
    fn reset(&mut self, _: &mut Compressed<'_>) -> io::Result<()> {
        // `Decompress::reset` knows only zlib and raw data.
        self.decoder = (self.create)();
        Ok(())
    }

    fn step(&mut self, input: &[u8], out: &mut [u8]) -> Step {
        let in_before = self.decoder.total_in();
        let out_before = self.decoder.total_out();
        let has_ended = match self.decoder.decompress(input, out, FlushDecompress::None) {
            Ok(status) => Ok(status == flate2::Status::StreamEnd),
            Err(error) => Err(corrupt(error.message().map_or_else(|| error.to_string(), str::to_owned))),
        };

        let read = (self.decoder.total_in() - in_before) as usize;
        let written = (self.decoder.total_out() - out_before) as usize;
        Step { read, written, has_ended }
    }
}

/// Base-2 logarithm of the largest window that zstd writes.
const LONGEST_WINDOW_LOG: u32 = 31;
/// Bytes of a zstd frame's header up to its window descriptor, which follows the magic number and the flags.
const ZSTD_HEADER_LEN: usize = 6;
const ZSTD_SINGLE_SEGMENT: u8 = 0x20;

pub(super) struct Zstd {
    decoder: raw::Decoder<'static>,
    windows: Windows,
    /// The frame's window size, and the number of bytes decoded from the frame so far.
    window: u64,
    decoded: u64,
}

impl Zstd {
    pub(super) fn new(windows: Option<Windows>) -> io::Result<Self> {
        let mut decoder = raw::Decoder::new()?;
        let window_log = if windows.is_none() { ZSTD_WINDOW_LOG_MAX } else { LONGEST_WINDOW_LOG };
        decoder.set_parameter(DParameter::WindowLogMax(window_log))?;
        Ok(Self { decoder, windows: windows.unwrap_or_default(), window: 0, decoded: 0 })
    }
}

impl Library for Zstd {
    fn reset(&mut self, compressed: &mut Compressed<'_>) -> io::Result<()> {
        self.window = zstd_window(compressed.peek(ZSTD_HEADER_LEN)?);
        self.decoded = 0;
        self.decoder.reinit()
    }

    fn step(&mut self, input: &[u8], out: &mut [u8]) -> Step {
        let status = match self.decoder.run_on_buffers(input, out) {
            Ok(status) => status,
            // zstd does not say how far it has read.
            Err(error) => return Step { read: 0, written: 0, has_ended: Err(error) },
        };

        self.decoded += status.bytes_written as u64;
        let fits_budget = self.windows.grow(self.decoded.min(self.window));
        let has_ended = if fits_budget { Ok(status.remaining == 0) } else { Err(io::ErrorKind::OutOfMemory.into()) };
        Step { read: status.bytes_read, written: status.bytes_written, has_ended }
    }
}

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

/// Whether bzip2 uses its slower algorithm that needs less memory.
const BZIP2_LOW_MEMORY: bool = false;

pub(super) struct Bzip2(bzip2::Decompress);

impl Bzip2 {
    pub(super) fn new() -> Self {
        Self(bzip2::Decompress::new(BZIP2_LOW_MEMORY))
    }
}

impl Library for Bzip2 {
    fn reset(&mut self, _: &mut Compressed<'_>) -> io::Result<()> {
        *self = Self::new();
        Ok(())
    }

    fn step(&mut self, input: &[u8], out: &mut [u8]) -> Step {
        let in_before = self.0.total_in();
        let out_before = self.0.total_out();
        let has_ended = match self.0.decompress(input, out) {
            Ok(bzip2::Status::MemNeeded) => Err(io::ErrorKind::OutOfMemory.into()),
            Ok(status) => Ok(status == bzip2::Status::StreamEnd),
            Err(error) => Err(corrupt(error)),
        };

        let read = (self.0.total_in() - in_before) as usize;
        let written = (self.0.total_out() - out_before) as usize;
        Step { read, written, has_ended }
    }
}

/// Decodes all streams of a file as one frame, because liblzma also checks the padding between them.
pub(super) struct Xz {
    decoder: lzma::Stream,
    windows: Windows,
}

impl Xz {
    pub(super) fn new(windows: Windows) -> io::Result<Self> {
        // Start with a memory limit of 1 byte. liblzma then returns `MemLimit` before it allocates a dictionary, so
        // that `make_room` can charge the dictionary to the budget.
        let decoder = lzma::Stream::new_stream_decoder(1, lzma::CONCATENATED)?;
        Ok(Self { decoder, windows })
    }

    /// Raises liblzma's memory limit until the next dictionary fits. Fails if the window budget does not allow that.
    fn make_room(&mut self) -> io::Result<()> {
        let mut limit: u64 = 1 << 20;
        while limit <= self.windows.limit() && self.decoder.set_memlimit(limit).is_err() {
            limit = limit.saturating_add(limit / 4);
        }

        let fits_budget = self.windows.grow(limit);
        if fits_budget { Ok(()) } else { Err(io::ErrorKind::OutOfMemory.into()) }
    }
}

impl Library for Xz {
    fn reset(&mut self, _: &mut Compressed<'_>) -> io::Result<()> {
        Ok(())
    }

    fn step(&mut self, input: &[u8], out: &mut [u8]) -> Step {
        let in_before = self.decoder.total_in();
        let out_before = self.decoder.total_out();
        let action = if input.is_empty() { lzma::Action::Finish } else { lzma::Action::Run };
        let has_ended = match self.decoder.process(input, out, action) {
            Ok(status) => Ok(status == lzma::Status::StreamEnd),
            Err(lzma::Error::MemLimit) => self.make_room().map(|()| false),
            Err(error) => Err(corrupt(error)),
        };

        let read = (self.decoder.total_in() - in_before) as usize;
        let written = (self.decoder.total_out() - out_before) as usize;
        Step { read, written, has_ended }
    }
}

fn corrupt(cause: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, cause)
}
