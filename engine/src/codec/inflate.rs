//! Decodes a deflate stream (RFC 1951). A stream cannot be decoded in parallel, so this is the bottleneck of a job that
//! reads one large `.gz` file. `gzip` parses the header and trailer around the stream.
//!
//! Each step decodes into a buffer of fixed size, which begins with the last 32 KiB of earlier output. Both the input
//! and the buffer have spare bytes at their end, so that bits can be loaded and matches copied in whole words.

use std::hint::{cold_path, select_unpredictable};
use std::io::{self, BufRead};

use super::huffman::{END_OF_BLOCK, Entry, MAX_SYMBOLS, Table};
use super::input_buffer::Compressed;
use super::phrase::Phrases;
#[cfg(target_arch = "x86_64")]
use crate::mem::isa::Isa;

/// Longest distance of a match, in bytes.
const WINDOW: usize = 32 << 10;
/// A step ends once the buffer holds this many bytes. Small enough to fit in the L2 cache.
const FULL: usize = WINDOW + (128 << 10);
/// Number of bytes that are copied at a time.
const WORD: usize = 32;
/// Buffer size in bytes. Leaves room for the last match, and for the word that is copied beyond its end.
const BUFFER: usize = FULL + 512;
/// Minimum bytes of input at the start of a step, except at the end of the file. Exceeds the longest block header.
const LOOKAHEAD: usize = 1024;
/// Decoded bytes per byte of input, for estimates.
const TYPICAL_RATIO: usize = 4;

/// The types of blocks.
const STORED: usize = 0;
const FIXED_CODES: usize = 1;
const DYNAMIC_CODES: usize = 2;

/// The decoder of one stream.
pub(super) struct Inflater {
    #[cfg(target_arch = "x86_64")]
    isa: Isa,
    literals: Table<{ 1 << 11 }>,
    distances: Table<{ 1 << 9 }>,
    phrases: Phrases,
    /// The Huffman table that decodes the code lengths in a block header. These lengths define `literals` and
    /// `distances`.
    lengths: Table<{ 1 << 7 }>,
    /// Number of bytes that were decoded since the tables were filled.
    bytes_since_fill: usize,
    /// Whether the tables hold deflate's fixed Huffman codes.
    has_fixed_codes: bool,
    buffer: Box<[u8; BUFFER]>,
    /// Number of bytes in the buffer.
    len: usize,
    next: Next,
    /// Whether the current block is the last.
    is_last: bool,
    /// Number of bits already consumed from the next input byte.
    used_bits: usize,
}

/// The next element of the stream.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Next {
    Header,
    /// The rest of an uncompressed block, with this many bytes.
    Stored(usize),
    Codes,
    End,
}

impl Inflater {
    pub(super) fn new() -> Self {
        Self {
            #[cfg(target_arch = "x86_64")]
            isa: Isa::best(),
            literals: Table::new(),
            distances: Table::new(),
            phrases: Phrases::new(),
            lengths: Table::new(),
            bytes_since_fill: 0,
            has_fixed_codes: false,
            buffer: Box::new([0; BUFFER]),
            len: 0,
            next: Next::Header,
            is_last: false,
            used_bits: 0,
        }
    }

    /// Prepares for a stream that begins at the next byte.
    pub(super) fn reset(&mut self) {
        self.len = 0;
        self.next = Next::Header;
        self.used_bits = 0;
    }

    /// Decodes more of the stream, and returns the number of bytes produced. Returns 0 only at the end of the stream.
    /// The input is then positioned at the first byte after the stream.
    pub(super) fn decode(&mut self, compressed: &mut Compressed<'_>) -> io::Result<usize> {
        if self.len >= FULL {
            self.buffer.copy_within(self.len - WINDOW..self.len, 0);
            self.len = WINDOW;
        }

        let start = self.len;
        while self.len == start && self.next != Next::End {
            let input = compressed.at_least(LOOKAHEAD)?;
            // Pad the end of the file with zeros, so that its last codes are decoded like all others.
            let len = input.len();
            let last_bytes = if len < LOOKAHEAD { Some([input, &[0; 16]].concat()) } else { None };
            let mut bits = Bits::at(last_bytes.as_deref().unwrap_or(input), self.used_bits);
            let step = match self.next {
                Next::Stored(remaining) => self.stored(&mut bits, remaining),
                #[cfg(target_arch = "x86_64")]
                // SAFETY: an `Isa` is only created on machines that support it.
                Next::Codes if self.isa >= Isa::Avx2 => unsafe { self.codes_avx2(&mut bits) },
                Next::Codes => self.codes(&mut bits, low_bits),
                Next::Header | Next::End => self.header(&mut bits),
            };

            // If the step consumed padding, the file is truncated, whatever the zeros decoded to.
            let used = bits.position();
            if used > 8 * len {
                compressed.consume(len);
                return Err(io::ErrorKind::UnexpectedEof.into());
            }

            let used_bytes = if step == Ok(Next::End) { used.div_ceil(8) } else { used / 8 };
            compressed.consume(used_bytes);
            self.next = step.map_err(|cause| io::Error::new(io::ErrorKind::InvalidData, cause))?;
            self.used_bits = used % 8;
        }

        self.bytes_since_fill = self.bytes_since_fill.saturating_add(self.len - start);
        Ok(self.len - start)
    }

    /// The last `n` bytes that were decoded; `n` must not exceed the last result of [`Inflater::decode`].
    pub(super) fn last(&self, n: usize) -> &[u8] {
        &self.buffer[self.len - n..self.len]
    }

    fn after_block(&self) -> Next {
        if self.is_last { Next::End } else { Next::Header }
    }

    fn header(&mut self, bits: &mut Bits<'_>) -> Step {
        self.is_last = bits.take(1) == 1;

        let mut lengths = [0; MAX_SYMBOLS + 32];
        let kind = bits.take(2);
        let (literals, distances) = match kind {
            STORED => {
                let padding = bits.count % 8;
                bits.take(padding);
                let len = bits.take(16);
                let complement = bits.take(16);
                if len ^ complement != 0xffff {
                    return Err("invalid block length");
                }
                return Ok(Next::Stored(len));
            }
            // The tables already hold the fixed codes. Not rebuilding them matters for logs that are flushed after each
            // line, which have one such block per line.
            FIXED_CODES if self.has_fixed_codes => return Ok(Next::Codes),
            FIXED_CODES => {
                for (symbols, len) in [(0..288, 8), (144..256, 9), (256..280, 7), (288..320, 5)] {
                    lengths[symbols].fill(len);
                }
                lengths.split_at(MAX_SYMBOLS)
            }
            DYNAMIC_CODES => code_lengths(bits, &mut self.lengths, &mut lengths).ok_or(INVALID_LENGTHS)?,
            _ => return Err("invalid block type"),
        };

        self.has_fixed_codes = kind == FIXED_CODES;
        self.fill_tables(literals, distances)?;

        // Estimate the block's decoded size from the previous block. Estimate it from all buffered input instead for
        // the first block, and for fixed codes, whose tables may be reused by many blocks.
        let previous_size = std::mem::take(&mut self.bytes_since_fill);
        let is_predictive = previous_size > 0 && !self.has_fixed_codes;
        let expected_size = if is_predictive { previous_size } else { TYPICAL_RATIO * bits.input.len() };
        self.phrases.fill(&self.literals.code, &self.distances.code, expected_size);
        Ok(Next::Codes)
    }

    /// Fills the Huffman tables from the lengths of their codes.
    fn fill_tables(&mut self, literals: &[u8], distances: &[u8]) -> Result<(), &'static str> {
        if literals[END_OF_BLOCK] == 0 {
            return Err(INVALID_LENGTHS);
        }

        let are_literals_valid = self.literals.fill(literals, Entry::literal_or_length);
        if !are_literals_valid {
            return Err(INVALID_LENGTHS);
        }

        let are_distances_valid = self.distances.fill(distances, Entry::distance);
        if !are_distances_valid {
            return Err(INVALID_LENGTHS);
        }
        Ok(())
    }

    fn stored(&mut self, bits: &mut Bits<'_>, remaining: usize) -> Step {
        let n = remaining.min(FULL - self.len).min(bits.input.len());
        self.buffer[self.len..][..n].copy_from_slice(&bits.input[..n]);
        self.len += n;
        *bits = Bits::at(bits.input, 8 * n);
        Ok(if n < remaining { Next::Stored(remaining - n) } else { self.after_block() })
    }

    #[cfg(target_arch = "x86_64")]
    #[target_feature(enable = "avx2,bmi1,bmi2")]
    fn codes_avx2(&mut self, input: &mut Bits<'_>) -> Step {
        // Call `bzhi` directly. Otherwise the compiler masks the bit count first, although the instruction ignores its
        // upper bits.
        self.codes(input, |word, n| std::arch::x86_64::_bzhi_u64(word, n))
    }

    /// Decodes literals and matches until the block ends, the buffer is full, or the input runs short.
    #[inline(always)]
    fn codes(&mut self, input: &mut Bits<'_>, low_bits: impl Fn(u64, u32) -> u64 + Copy) -> Step {
        let Self { literals, distances, phrases, buffer, .. } = self;
        let mut bits = *input;
        let mut len = self.len;
        let buffer = &mut **buffer;
        let Some(end) = bits.input.len().checked_sub(8) else { return Ok(Next::Codes) };

        bits.refill();
        let mut phrase = phrases.get(bits.word);

        let step = loop {
            if len >= FULL || bits.loaded > end {
                break Ok(Some(Next::Codes));
            }

            // After a refill, `count` is at least 56, and a length and a distance consume at most 48 bits. A refill
            // loads all 64 bits of `word`, so at least 16 valid bits remain for the next table index.
            let next_bytes = bits.input[bits.loaded..].first_chunk();
            bits.refill_from(next_bytes.copied().unwrap_or_default());

            // Whether a phrase is literals or a match is unpredictable, so avoid a branch: always write the literals
            // and then do a copy. For a match, the copy overwrites the literals. For literals, the copy puts garbage
            // after them, which later output overwrites.
            let distance = phrase.distance(bits.word, low_bits);
            let literal_copy = (len + 2, len);
            let match_copy = (len, distance);
            let (to, distance) = select_unpredictable(phrase.is_literal(), literal_copy, match_copy);
            let next = phrases.get(bits.word >> phrase.bits());
            let is_plain_copy = (phrase.length()..=len).contains(&distance);
            if is_plain_copy {
                bits.skip(phrase.bits());
                buffer[len..][..2].copy_from_slice(&phrase.literals());
                buffer.copy_within(len - distance..len - distance + WORD, to);
                len += phrase.length();
                phrase = next;
                continue;
            }

            // Slow path: the phrase table cannot decode the input, or the match overlaps its source or begins before
            // the start of the data.
            cold_path();
            let (entry, value) = bits.symbol(literals, low_bits);
            if entry.is_rare() {
                break if entry.ends_block() { Ok(None) } else { Err("invalid literal or length code") };
            }

            if entry.is_literal() {
                buffer[len] = value as u8;
                len += 1;
            } else {
                let (entry, distance) = bits.symbol(distances, low_bits);
                if entry.is_rare() {
                    break Err("invalid distance code");
                }
                let Some(from) = len.checked_sub(distance) else { break Err("a match begins before the data") };
                let match_len = value;
                repeat(buffer, from, len, match_len);
                len += match_len;
            }
            phrase = phrases.get(bits.word);
        };

        *input = bits;
        self.len = len;
        Ok(step?.unwrap_or(self.after_block()))
    }
}

/// The state after a step, or a description of the defect in the input.
type Step = Result<Next, &'static str>;

const INVALID_LENGTHS: &str = "invalid code lengths";

/// Copies a match of `length` bytes, which may overlap its source. May write up to a word beyond it.
#[inline(always)]
fn repeat(buffer: &mut [u8; BUFFER], from: usize, mut to: usize, length: usize) {
    let end = to + length;
    // The match overlaps its source. Each copy doubles the repeated pattern, until it is a word long.
    while to - from < WORD && to < end {
        buffer.copy_within(from..from + WORD, to);
        to += to - from;
    }

    let distance = to - from;
    while to < end {
        buffer.copy_within(to - distance..to - distance + WORD, to);
        to += WORD;
    }
}

/// Reads the code lengths from a dynamic block's header (section 3.2.7). Returns the lengths of the literal/length
/// codes, and the lengths of the distance codes.
fn code_lengths<'l>(
    bits: &mut Bits<'_>,
    table: &mut Table<{ 1 << 7 }>,
    lengths: &'l mut [u8],
) -> Option<(&'l [u8], &'l [u8])> {
    const ORDER: [usize; 19] = [16, 17, 18, 0, 8, 7, 9, 6, 10, 5, 11, 4, 12, 3, 13, 2, 14, 1, 15];
    const MAX_LITERAL_CODES: usize = 286;
    const MAX_DISTANCE_CODES: usize = 30;
    const REPEAT_PREVIOUS: usize = 16;
    const SHORT_ZERO_RUN: usize = 17;
    const LONG_ZERO_RUN: usize = 18;

    let literals = 257 + bits.take(5);
    let distances = 1 + bits.take(5);
    let header_symbols = 4 + bits.take(4);
    let mut header_lengths = [0; ORDER.len()];
    for symbol in &ORDER[..header_symbols] {
        header_lengths[*symbol] = bits.take(3) as u8;
    }

    if literals > MAX_LITERAL_CODES || distances > MAX_DISTANCE_CODES {
        return None;
    }

    let is_valid = table.fill(&header_lengths, Entry::plain);
    if !is_valid {
        return None;
    }

    let lengths = &mut lengths[..literals + distances];
    let mut filled = 0usize;
    while filled < lengths.len() {
        bits.refill();
        let (entry, symbol) = bits.symbol(table, low_bits);
        if entry.is_rare() {
            return None;
        }

        let (times, len) = match symbol {
            REPEAT_PREVIOUS => {
                let times = 3 + bits.take(2);
                let previous = filled.checked_sub(1)?;
                (times, lengths[previous])
            }
            SHORT_ZERO_RUN => (3 + bits.take(3), 0),
            LONG_ZERO_RUN => (11 + bits.take(7), 0),
            len => (1, len as u8),
        };

        lengths.get_mut(filled..filled + times)?.fill(len);
        filled += times;
    }
    Some(lengths.split_at(literals))
}

/// A bit reader that starts at the lowest bit of each byte. Reading past the end of the input yields zeros.
#[derive(Clone, Copy)]
struct Bits<'i> {
    input: &'i [u8],
    /// Number of input bytes that have been fully loaded into `word`.
    loaded: usize,
    /// The next unread bits, starting at the lowest bit.
    word: u64,
    count: u8,
}

impl<'i> Bits<'i> {
    fn at(input: &'i [u8], position: usize) -> Self {
        let mut bits = Self { input, loaded: position / 8, word: 0, count: 0 };
        bits.take((position % 8) as u8);
        bits
    }

    /// Number of bits consumed so far.
    fn position(&self) -> usize {
        8 * self.loaded - self.count as usize
    }

    /// Refills `word`, so that `count` is at least 56.
    #[inline(always)]
    fn refill(&mut self) {
        let rest = self.input.get(self.loaded..).unwrap_or_default();
        let next = rest.first_chunk().copied().unwrap_or_else(|| padded(rest));
        self.refill_from(next);
    }

    /// Like `refill`, with the next eight bytes of the input already loaded.
    #[inline(always)]
    fn refill_from(&mut self, next: [u8; 8]) {
        self.word |= u64::from_le_bytes(next) << self.count;
        // `count` is below 64, so this is `63 - count` in one instruction.
        let free_bits = self.count ^ 63;
        self.loaded += usize::from(free_bits / 8);
        self.count |= 56;
    }

    #[inline(always)]
    fn skip(&mut self, n: u8) {
        self.word = self.word.wrapping_shr(n.into());
        self.count -= n;
    }

    /// Consumes the next code and its extra bits, and returns its entry and value. `word` must already hold all of
    /// these bits.
    #[inline(always)]
    fn symbol<const SIZE: usize>(&mut self, table: &Table<SIZE>, low_bits: impl Fn(u64, u32) -> u64) -> (Entry, usize) {
        let entry = table.get(self.word);
        let value = entry.value(self.word, low_bits);
        self.skip(entry.bits());
        (entry, value)
    }

    /// The next `n` bits, at most 16, as a number.
    fn take(&mut self, n: u8) -> usize {
        self.refill();
        let number = self.word as usize % (1 << n);
        self.skip(n);
        number
    }
}

/// Pads fewer than eight bytes with zeros.
#[cold]
fn padded(bytes: &[u8]) -> [u8; 8] {
    std::array::from_fn(|i| bytes.get(i).copied().unwrap_or(0))
}

/// The lowest `n & 0xff` bits of `word`. That count must be less than 64.
#[inline(always)]
fn low_bits(word: u64, n: u32) -> u64 {
    word & !u64::MAX.wrapping_shl(n)
}
