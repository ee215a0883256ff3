//! The LZW format of compress(1), `.Z`. Codes have 9 to 16 bits and are packed in groups of eight, lowest bit first.
//! When the size of codes changes, the rest of the group is padding. The format has neither an end mark nor a checksum.

use std::io::{self, Read};

use super::decode::LZW_MAGIC;
use super::frames::Codec;
use super::input_buffer::Compressed;

/// Initial and maximum size of codes, in bits.
const BITS_MIN: u32 = 9;
const BITS_MAX: u32 = 16;
/// The code that clears the table, if the file's header enables it.
const CLEAR: u16 = 256;
/// The fields of the header's third byte.
const MAX_BITS_MASK: u8 = 0x1f;
const RESERVED: u8 = 0x60;
const ENABLES_CLEAR: u8 = 0x80;
/// Minimum number of bytes that are decoded at a time.
const BATCH: usize = 16 << 10;

pub(super) struct Lzw<'s> {
    compressed: Compressed<'s>,
    /// Maximum size of this file's codes, in bits.
    max_bits: u32,
    clears: bool,
    bits: u32,
    /// The code table. A code expands to the string of its entry in `prefixes`, followed by its entry in `last_bytes`.
    prefixes: Vec<u16>,
    last_bytes: Vec<u8>,
    /// The previous code and the first byte of its string.
    previous: Option<(u16, u8)>,
    /// The current group of up to eight codes, still packed, and the number of codes already read from it.
    group: Vec<u8>,
    codes_read: usize,
    content: Vec<u8>,
    /// Number of bytes of `content` that the caller has already read.
    position: usize,
}

impl<'s> Lzw<'s> {
    pub(super) fn new(compressed: Compressed<'s>) -> Self {
        Self {
            compressed,
            max_bits: BITS_MAX,
            clears: false,
            bits: BITS_MIN,
            prefixes: Vec::new(),
            last_bytes: Vec::new(),
            previous: None,
            group: Vec::new(),
            codes_read: 0,
            content: Vec::new(),
            position: 0,
        }
    }

    fn clear_table(&mut self) {
        let first = if self.clears { usize::from(CLEAR) + 1 } else { usize::from(CLEAR) };
        self.prefixes.resize(first, 0);
        self.last_bytes = (0..first).map(|byte| byte as u8).collect();
        self.previous = None;
        self.begin_group(BITS_MIN);
    }

    fn begin_group(&mut self, bits: u32) {
        self.bits = bits;
        self.group.clear();
        self.codes_read = 0;
    }

    /// The next code; `None` at the end of the file.
    fn next_code(&mut self) -> io::Result<Option<u16>> {
        let bits = self.bits as usize;
        let is_group_used_up = (self.codes_read + 1) * bits > self.group.len() * 8;
        if is_group_used_up {
            // Only the last group of a file can be short.
            if !self.group.is_empty() && self.group.len() < bits {
                return Ok(None);
            }
            self.begin_group(self.bits);
            self.compressed.by_ref().take(bits as u64).read_to_end(&mut self.group)?;
            if self.group.len() * 8 < bits {
                return Ok(None);
            }
        }

        let bit_offset = self.codes_read * bits;
        self.codes_read += 1;

        // A code spans at most three bytes.
        let bytes = self.group[bit_offset / 8..].iter().take(3);
        let word = bytes.rev().fold(0u32, |word, byte| (word << 8) | u32::from(*byte));
        let aligned = word >> (bit_offset % 8);
        let mask = (1 << bits) - 1;
        Ok(Some((aligned & mask) as u16))
    }

    /// Appends the string of a code, and adds the next code to the table.
    fn expand(&mut self, code: u16) -> io::Result<()> {
        let start = self.content.len();
        let table_len = self.prefixes.len();
        let is_in_table = usize::from(code) < table_len;
        let lacks_prefix = self.previous.is_none() && code >= CLEAR;

        let mut current = code;
        match self.previous {
            // The code is not in the table yet: its string is the previous string, followed by that string's first
            // byte.
            Some((previous, first)) if usize::from(code) == table_len => {
                self.content.push(first);
                current = previous;
            }
            _ if !is_in_table || lacks_prefix => {
                return Err(io::Error::new(io::ErrorKind::InvalidData, format!("code {code} is not defined")));
            }
            _ => {}
        }

        while current >= CLEAR {
            self.content.push(self.last_bytes[usize::from(current)]);
            current = self.prefixes[usize::from(current)];
        }

        let first = current as u8;
        self.content.push(first);
        self.content[start..].reverse();
        if let Some((previous, _)) = self.previous
            && table_len < 1 << self.max_bits
        {
            self.prefixes.push(previous);
            self.last_bytes.push(first);
        }

        self.previous = Some((code, first));
        Ok(())
    }
}

impl<'s> Codec<'s> for Lzw<'s> {
    fn compressed(&mut self) -> &mut Compressed<'s> {
        &mut self.compressed
    }

    fn open_frame(&mut self) -> io::Result<()> {
        let mut header = [0; 3];
        self.compressed.read_exact(&mut header)?;
        let flags = header[2];
        self.max_bits = u32::from(flags & MAX_BITS_MASK);
        self.clears = flags & ENABLES_CLEAR != 0;
        let has_valid_flags = (BITS_MIN..=BITS_MAX).contains(&self.max_bits) && flags & RESERVED == 0;
        if !header.starts_with(LZW_MAGIC) || !has_valid_flags {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "invalid header"));
        }

        self.prefixes.clear();
        self.clear_table();
        Ok(())
    }

    fn read_frame(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if self.position == self.content.len() {
            self.content.clear();
            self.position = 0;
            while self.content.len() < BATCH {
                let are_codes_used_up = self.prefixes.len() >= 1 << self.bits;
                if are_codes_used_up && self.bits < self.max_bits {
                    self.begin_group(self.bits + 1);
                }
                match self.next_code()? {
                    None => break,
                    Some(CLEAR) if self.clears => self.clear_table(),
                    Some(code) => self.expand(code)?,
                }
            }
        }

        let ready = &self.content[self.position..];
        let len = ready.len().min(out.len());
        out[..len].copy_from_slice(&ready[..len]);
        self.position += len;
        Ok(len)
    }
}
