//! The codec for gzip (RFC 1952): a member is a header, a deflate stream, and the checksum and length of its content.

use std::io::{self, BufRead, Read};

use super::decode::GZIP_MAGIC;
use super::frames::Codec;
use super::inflate::Inflater;
use super::input_buffer::Compressed;

/// The third byte of a header names the method of compression. The format defines only deflate.
const DEFLATE: u8 = 8;
/// Header flags. They say which optional fields follow the first ten bytes of the header.
const HAS_CRC: u8 = 1 << 1;
const HAS_EXTRA: u8 = 1 << 2;
const HAS_NAME: u8 = 1 << 3;
const HAS_COMMENT: u8 = 1 << 4;
const RESERVED: u8 = 0b111 << 5;
/// Longest name or comment in a header, in bytes, with the NUL at its end.
const LONGEST_TEXT: u64 = 1 << 16;

pub(super) struct Gzip<'s> {
    compressed: Compressed<'s>,
    inflater: Inflater,
    /// Number of decoded bytes that were not read yet.
    unread: usize,
    /// The checksum and the length, modulo 2^32, of the member's content so far; `None` once the member has ended.
    content: Option<(crc32fast::Hasher, u32)>,
}

impl<'s> Gzip<'s> {
    pub(super) fn new(compressed: Compressed<'s>) -> Self {
        Self { compressed, inflater: Inflater::new(), unread: 0, content: None }
    }
}

impl<'s> Codec<'s> for Gzip<'s> {
    fn compressed(&mut self) -> &mut Compressed<'s> {
        &mut self.compressed
    }

    fn open_frame(&mut self) -> io::Result<()> {
        skip_header(&mut self.compressed)?;
        self.inflater.reset();
        self.content = Some(Default::default());
        Ok(())
    }

    fn read_frame(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let Some((crc, len)) = &mut self.content else { return Ok(0) };
        if self.unread == 0 {
            self.unread = self.inflater.decode(&mut self.compressed)?;
            crc.update(self.inflater.last(self.unread));
            *len = len.wrapping_add(self.unread as u32);
        }

        if self.unread == 0 {
            let trailer = u64::from_le_bytes(read_array(&mut self.compressed)?);
            let checksum = crc.clone().finalize();
            let expected = (u64::from(*len) << 32) | u64::from(checksum);
            if trailer != expected {
                return Err(corrupt("the content does not match its checksum"));
            }
            self.content = None;
        }

        let mut ready = self.inflater.last(self.unread);
        let n = ready.read(out)?;
        self.unread -= n;
        Ok(n)
    }
}

fn skip_header(compressed: &mut Compressed<'_>) -> io::Result<()> {
    let mut header = read_array::<10>(compressed)?.to_vec();
    let method = header[2];
    let flags = header[3];
    let has_valid_fields = method == DEFLATE && flags & RESERVED == 0;
    if !header.starts_with(GZIP_MAGIC) || !has_valid_fields {
        return Err(corrupt("invalid header"));
    }

    if flags & HAS_EXTRA != 0 {
        let len_bytes = read_array(compressed)?;
        header.extend(len_bytes);
        let len = usize::from(u16::from_le_bytes(len_bytes));
        let start = header.len();
        header.resize(start + len, 0);
        compressed.read_exact(&mut header[start..])?;
    }

    let text_fields = (flags & (HAS_NAME | HAS_COMMENT)).count_ones();
    for _ in 0..text_fields {
        let len = compressed.take(LONGEST_TEXT).read_until(0, &mut header)? as u64;
        match header.last() {
            Some(0) if len > 0 => {}
            _ if len == LONGEST_TEXT => return Err(corrupt("a name or comment in the header is too long")),
            _ => return Err(io::ErrorKind::UnexpectedEof.into()),
        }
    }

    if flags & HAS_CRC != 0 {
        let stored = u16::from_le_bytes(read_array(compressed)?);
        let computed = crc32fast::hash(&header) as u16;
        if stored != computed {
            return Err(corrupt("the header does not match its checksum"));
        }
    }
    Ok(())
}

fn read_array<const N: usize>(compressed: &mut Compressed<'_>) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    compressed.read_exact(&mut bytes)?;
    Ok(bytes)
}

fn corrupt(cause: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, cause)
}

#[cfg(test)]
mod tests;
