//! The common interface of all codecs (`Codec`), and the loop that drives those which a library decodes from buffer to
//! buffer (`Library`).
//!
//! A codec decodes a single frame (gzip: member, bzip2: stream) and stops right after it. `decode.rs` checks the bytes
//! that follow.

use std::io::{self, BufRead};

use super::input_buffer::Compressed;
use super::libraries::{Bzip2, Inflate, Xz, Zstd};
use super::window::Windows;
use super::{Compression, blocks, lz4, lzw};

pub(super) trait Codec<'s>: Send {
    fn compressed(&mut self) -> &mut Compressed<'s>;

    /// Prepares for a frame that starts at the next compressed byte.
    fn open_frame(&mut self) -> io::Result<()>;

    /// Decodes into `out`, which is not empty. Returns 0 once the frame has ended and its checksums match. A file that
    /// ends within the frame gives `UnexpectedEof`, and a window that exceeds the budget gives `OutOfMemory`.
    fn read_frame(&mut self, out: &mut [u8]) -> io::Result<usize>;
}

pub(super) fn codec<'s>(
    kind: Compression,
    compressed: Compressed<'s>,
    windows: Option<Windows>,
) -> io::Result<Box<dyn Codec<'s> + 's>> {
    Ok(match kind {
        Compression::Gzip => Driver::boxed(Inflate::gzip(), compressed),
        Compression::Deflate => Driver::boxed(Inflate::zlib(), compressed),
        Compression::Zstd => Driver::boxed(Zstd::new(windows)?, compressed),
        Compression::Bzip2 => Driver::boxed(Bzip2::new(), compressed),
        Compression::Xz => Driver::boxed(Xz::new(windows.unwrap_or_default())?, compressed),
        Compression::Lz4 => Box::new(lz4::Lz4::new(compressed)),
        Compression::Snappy => Box::new(blocks::Blocks::new(compressed, blocks::snappy)),
        Compression::Lz4Blocks => Box::new(blocks::Blocks::new(compressed, blocks::lz4)),
        Compression::Lzw => Box::new(lzw::Lzw::new(compressed)),
    })
}

/// A library's decoder that works from buffer to buffer.
pub(super) trait Library: Send {
    /// Prepares for a frame. It may peek at the frame's header, but consumes nothing.
    fn reset(&mut self, compressed: &mut Compressed<'_>) -> io::Result<()>;

    /// Calls the library once. `input` is empty only at the end of the file.
    fn step(&mut self, input: &[u8], out: &mut [u8]) -> Step;
}

/// The outcome of one call of a library. Bytes are read before a failure too, and place the damage.
pub(super) struct Step {
    pub(super) read: usize,
    pub(super) written: usize,
    /// Whether the frame is complete.
    pub(super) has_ended: io::Result<bool>,
}

/// Feeds a [`Library`] from the compressed file.
struct Driver<'s, L> {
    library: L,
    compressed: Compressed<'s>,
    has_ended: bool,
}

impl<'s, L: Library + 's> Driver<'s, L> {
    fn boxed(library: L, compressed: Compressed<'s>) -> Box<dyn Codec<'s> + 's> {
        Box::new(Self { library, compressed, has_ended: true })
    }
}

impl<'s, L: Library> Codec<'s> for Driver<'s, L> {
    fn compressed(&mut self) -> &mut Compressed<'s> {
        &mut self.compressed
    }

    fn open_frame(&mut self) -> io::Result<()> {
        self.has_ended = false;
        self.library.reset(&mut self.compressed)
    }

    fn read_frame(&mut self, out: &mut [u8]) -> io::Result<usize> {
        while !self.has_ended {
            let input = self.compressed.fill_buf()?;
            let is_at_end = input.is_empty();
            let step = self.library.step(input, out);
            self.compressed.consume(step.read);
            self.has_ended = step.has_ended?;

            if step.written > 0 {
                return Ok(step.written);
            }
            if is_at_end && !self.has_ended {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        Ok(0)
    }
}
