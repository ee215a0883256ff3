//! Decodes LZ4 frames. The decoder of `lz4_flex` returns no bytes both for an empty block and at the end of a frame.
//! So it reads through a [`Walker`], which tracks the frame's fields and knows whether the frame has ended.
//!
//! A frame (LZ4 frame format 1.6) has these fields: magic number, flags, rest of the descriptor, blocks with their
//! sizes before them, a size of zero as the end mark, content checksum.

use std::io::{self, Read};
use std::mem;

use lz4_flex::frame::{Error as FrameError, FrameDecoder};

use super::frames::Codec;
use super::input_buffer::Compressed;

/// Flags of a frame. They say which optional fields it has.
const HAS_DICTIONARY_ID: u8 = 0x01;
const HAS_CONTENT_CHECKSUM: u8 = 0x04;
const HAS_CONTENT_SIZE: u8 = 0x08;
const HAS_BLOCK_CHECKSUMS: u8 = 0x10;
/// The size field of an uncompressed block without bytes.
const EMPTY_BLOCK: [u8; 4] = [0, 0, 0, 0x80];

pub(super) struct Lz4<'s> {
    decoder: FrameDecoder<Walker<'s>>,
}

impl<'s> Lz4<'s> {
    pub(super) fn new(compressed: Compressed<'s>) -> Self {
        Self { decoder: FrameDecoder::new(Walker::new(compressed)) }
    }
}

impl<'s> Codec<'s> for Lz4<'s> {
    fn compressed(&mut self) -> &mut Compressed<'s> {
        &mut self.decoder.get_mut().compressed
    }

    fn open_frame(&mut self) -> io::Result<()> {
        let compressed = mem::take(self.compressed());
        // Create a new decoder for each frame. The decoder of `lz4_flex` reuses its buffers, and fails an assertion if
        // the next frame has a different block size.
        *self = Self::new(compressed);
        self.decoder.get_mut().enter(Field::Magic, 4);
        Ok(())
    }

    fn read_frame(&mut self, out: &mut [u8]) -> io::Result<usize> {
        loop {
            let len = self.decoder.read(out)?;
            let is_complete = self.decoder.get_ref().field == Field::Done;
            if len > 0 || is_complete {
                return Ok(len);
            }
            // If nothing was decoded within the frame, this is either the end of the file or an empty block, which the
            // format allows.
            if self.compressed().peek(1)?.is_empty() {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }
}

/// Describes an error of the `lz4_flex` decoder. `None` for any other error.
pub(super) fn cause(error: &io::Error) -> Option<String> {
    let error = error.get_ref()?.downcast_ref::<FrameError>()?;
    Some(match error {
        FrameError::DecompressionError(error) => format!("bad block: {error}").to_lowercase(),
        FrameError::UnsupportedBlocksize(_) => "invalid block size in the frame header".into(),
        FrameError::UnsupportedVersion(_) => "invalid version in the frame header".into(),
        FrameError::ReservedBitsSet => "reserved bits are set in the frame header".into(),
        FrameError::HeaderChecksumError => "the frame header does not match its checksum".into(),
        FrameError::BlockTooBig => "a block is larger than the frame header allows".into(),
        FrameError::BlockChecksumError => "a block does not match its checksum".into(),
        FrameError::ContentChecksumError => "the content does not match its checksum".into(),
        FrameError::ContentLengthError { expected, actual } => {
            format!("the frame holds {actual} bytes where its header says {expected}")
        }
        other => format!("{other:?}").to_lowercase(),
    })
}

/// Whether a valid frame was rejected because it was made with a dictionary.
pub(super) fn needs_dictionary(error: &io::Error) -> bool {
    let frame = error.get_ref().and_then(|e| e.downcast_ref::<FrameError>());
    matches!(frame, Some(FrameError::DictionaryNotSupported))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Field {
    Magic,
    Flags,
    Descriptor,
    BlockSize,
    Block,
    ContentChecksum,
    /// The frame is complete.
    Done,
}

/// A reader that forwards a frame's bytes and tracks which field they belong to. Each read returns bytes of only one
/// field.
struct Walker<'s> {
    compressed: Compressed<'s>,
    field: Field,
    /// Number of unread bytes in the current field.
    remaining: u64,
    /// The last four bytes read. Once a field is complete, they hold its little-endian value.
    value: [u8; 4],
    block_checksums: bool,
    content_checksum: bool,
}

impl<'s> Walker<'s> {
    fn new(compressed: Compressed<'s>) -> Self {
        Self {
            compressed,
            field: Field::Done,
            remaining: 0,
            value: [0; 4],
            block_checksums: false,
            content_checksum: false,
        }
    }

    fn enter(&mut self, field: Field, len: u64) {
        self.field = field;
        self.remaining = len;
    }

    fn advance(&mut self, bytes: &[u8]) {
        for &byte in &bytes[bytes.len().saturating_sub(4)..] {
            self.value = [self.value[1], self.value[2], self.value[3], byte];
        }
        self.remaining -= bytes.len() as u64;
        while self.remaining == 0 && self.field != Field::Done {
            self.next_field();
        }
    }

    fn next_field(&mut self) {
        match self.field {
            Field::Magic => self.enter(Field::Flags, 1),
            Field::Flags => {
                let flags = self.value[3];
                self.block_checksums = flags & HAS_BLOCK_CHECKSUMS != 0;
                self.content_checksum = flags & HAS_CONTENT_CHECKSUM != 0;
                let content_size = if flags & HAS_CONTENT_SIZE != 0 { 8 } else { 0 };
                let dictionary_id = if flags & HAS_DICTIONARY_ID != 0 { 4 } else { 0 };
                // Besides the optional fields, the descriptor has 2 more bytes: the block size and the header checksum.
                self.enter(Field::Descriptor, 2 + content_size + dictionary_id);
            }
            Field::Descriptor | Field::Block => self.enter(Field::BlockSize, 4),
            Field::BlockSize => self.enter_block(u32::from_le_bytes(self.value)),
            Field::ContentChecksum | Field::Done => self.enter(Field::Done, 0),
        }
    }

    /// Skips uncompressed blocks of zero bytes. The format allows them, but `lz4_flex` refuses them.
    fn skip_empty_blocks(&mut self) -> io::Result<()> {
        let is_before_block = self.field == Field::BlockSize && self.remaining == 4;
        let checksum = if self.block_checksums { 4 } else { 0 };
        while is_before_block && self.compressed.peek(4)? == EMPTY_BLOCK {
            self.compressed.skip(4 + checksum)?;
        }
        Ok(())
    }

    fn enter_block(&mut self, size: u32) {
        if size == 0 {
            let len = if self.content_checksum { 4 } else { 0 };
            self.enter(Field::ContentChecksum, len);
        } else {
            // The highest bit marks an uncompressed block. The other bits are its size.
            let checksum = if self.block_checksums { 4 } else { 0 };
            self.enter(Field::Block, u64::from(size & 0x7fff_ffff) + checksum);
        }
    }
}

impl Read for Walker<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        self.skip_empty_blocks()?;
        let limit = usize::try_from(self.remaining).map_or(out.len(), |remaining| remaining.min(out.len()));
        let len = self.compressed.read(&mut out[..limit])?;
        self.advance(&out[..len]);
        Ok(len)
    }
}
