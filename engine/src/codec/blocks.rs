//! Hadoop's block format for snappy and LZ4. A block consists of its uncompressed length, followed by compressed
//! pieces, each prefixed with its compressed length. Lengths are 32-bit and big-endian. There is no checksum.

use std::io::{self, Read};

use super::frames::Codec;
use super::input_buffer::Compressed;

/// Maximum bytes of one piece, compressed or not. Hadoop's writers buffer 256 KiB unless they are configured otherwise.
const PIECE_MAX: u64 = 16 << 20;

/// Decompresses a piece into an empty buffer. Fails if the content exceeds the given number of bytes.
type Unpack = fn(&[u8], usize, &mut Vec<u8>) -> Result<(), String>;

pub(super) struct Blocks<'s> {
    compressed: Compressed<'s>,
    unpack: Unpack,
    /// Bytes of the current block's content that are not decompressed yet.
    remaining: u64,
    piece: Vec<u8>,
    content: Vec<u8>,
    /// Number of bytes of `content` that the caller has already read.
    position: usize,
}

impl<'s> Blocks<'s> {
    pub(super) fn new(compressed: Compressed<'s>, unpack: Unpack) -> Self {
        Self { compressed, unpack, remaining: 0, piece: Vec::new(), content: Vec::new(), position: 0 }
    }

    fn length(&mut self) -> io::Result<u64> {
        let mut bytes = [0; 4];
        self.compressed.read_exact(&mut bytes)?;
        Ok(u32::from_be_bytes(bytes).into())
    }

    fn next_piece(&mut self) -> io::Result<()> {
        let len = self.length()?;
        if len > PIECE_MAX {
            return Err(corrupt(format!("a piece of {len} bytes is longer than {} MiB", PIECE_MAX >> 20)));
        }

        self.piece.clear();
        let read = self.compressed.by_ref().take(len).read_to_end(&mut self.piece)?;
        if (read as u64) < len {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }

        self.content.clear();
        self.position = 0;
        let max_len = self.remaining.min(PIECE_MAX) as usize;
        (self.unpack)(&self.piece, max_len, &mut self.content).map_err(corrupt)?;
        if self.content.is_empty() {
            return Err(corrupt("a piece is empty".into()));
        }

        self.remaining -= self.content.len() as u64;
        Ok(())
    }
}

impl<'s> Codec<'s> for Blocks<'s> {
    fn compressed(&mut self) -> &mut Compressed<'s> {
        &mut self.compressed
    }

    fn open_frame(&mut self) -> io::Result<()> {
        self.remaining = self.length()?;
        Ok(())
    }

    fn read_frame(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if self.position == self.content.len() {
            if self.remaining == 0 {
                return Ok(0);
            }
            self.next_piece()?;
        }

        let ready = &self.content[self.position..];
        let len = ready.len().min(out.len());
        out[..len].copy_from_slice(&ready[..len]);
        self.position += len;
        Ok(len)
    }
}

fn corrupt(cause: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, cause)
}

pub(super) fn snappy(piece: &[u8], max_len: usize, content: &mut Vec<u8>) -> Result<(), String> {
    let len = snap::raw::decompress_len(piece).map_err(|e| e.to_string())?;
    if len > max_len {
        return Err(format!("a piece holds {len} bytes where its block has {max_len} left"));
    }
    content.resize(len, 0);
    snap::raw::Decoder::new().decompress(piece, content).map(drop).map_err(|e| e.to_string())
}

pub(super) fn lz4(piece: &[u8], max_len: usize, content: &mut Vec<u8>) -> Result<(), String> {
    content.resize(max_len, 0);
    let len = lz4_flex::block::decompress_into(piece, content).map_err(|e| e.to_string())?;
    content.truncate(len);
    Ok(())
}
