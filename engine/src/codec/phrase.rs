//! A table that decodes a whole match, or two literals, in one lookup. `inflate` must wait for each lookup before it
//! knows where the next code begins, so the number of lookups limits its speed.

use super::huffman::{Code, Entry};

/// Number of input bits that select an entry of the table.
const BITS: usize = 12;
/// Longest match of a phrase, in bytes.
const LONGEST_MATCH: usize = 31;

/// A match, or one or two literals. From the low bits up: 6 bits for its total length in bits, 4 for the number of bits
/// before the distance's extra bits, 5 for its decoded length in bytes, a flag for literals, and 16 for the literals or
/// the distance without its extra bits.
#[derive(Clone, Copy)]
pub(super) struct Phrase(u32);

impl Phrase {
    /// The entry for input that the table cannot decode: a long code, a long match, the end of a block, or an invalid
    /// code. It has length 1 and distance 0, so the check for matches that overlap their source also sends it to the
    /// slow path.
    const RARE: Self = Self(1 << 10);
    const LITERALS: u32 = 1 << 15;

    fn of_literals(bits: usize, length: usize, literals: usize) -> Self {
        Self((literals << 16 | length << 10 | bits) as u32 | Self::LITERALS)
    }

    /// `before` is the number of bits that encode the match's length.
    fn of_match(before: usize, length: usize, distance: Entry) -> Self {
        let (bits, codes) = (before + usize::from(distance.bits()), before + distance.code_bits());
        Self((distance.base() << 16 | length << 10 | codes << 6 | bits) as u32)
    }

    /// Number of bits that the codes and their extra bits take.
    #[inline(always)]
    pub(super) fn bits(self) -> u8 {
        self.0 as u8 % 64
    }

    /// Decoded length in bytes.
    #[inline(always)]
    pub(super) fn length(self) -> usize {
        (self.0 >> 10) as usize % 32
    }

    #[inline(always)]
    pub(super) fn is_literal(self) -> bool {
        self.0 & Self::LITERALS != 0
    }

    /// The literals, padded.
    #[inline(always)]
    pub(super) fn literals(self) -> [u8; 2] {
        ((self.0 >> 16) as u16).to_le_bytes()
    }

    /// The distance of a match. The arguments are those of [`Entry::value`].
    #[inline(always)]
    pub(super) fn distance(self, bits: u64, low_bits: impl Fn(u64, u32) -> u64) -> usize {
        (self.0 >> 16) as usize + (low_bits(bits, self.bits().into()) >> (self.0 >> 6 & 15)) as usize
    }
}

/// The table for one block of deflate: the phrase that each pattern of [`BITS`] input bits begins with.
pub(super) struct Phrases([Phrase; 1 << BITS]);

impl Phrases {
    pub(super) fn new() -> Self {
        Self([Phrase::RARE; 1 << BITS])
    }

    /// The phrase that `bits` begin with.
    #[inline(always)]
    pub(super) fn get(&self, bits: u64) -> Phrase {
        self.0[bits as usize % (1 << BITS)]
    }

    /// Fills the table from the codes of literals and lengths, and those of distances. `bytes` is the expected length of
    /// the block: a short one gets only short phrases, because filling would take longer than decoding.
    pub(super) fn fill(&mut self, first: &Code, distances: &Code, bytes: usize) {
        let longest = (bytes.max(1).ilog2() as usize / 2 + 4).max(9);
        self.0[0] = Phrase::RARE;
        for len in 1..=BITS {
            // Double the table, so that shorter phrases match for both values of the next bit.
            self.0.copy_within(..1 << (len - 1), 1 << (len - 1));
            if len <= longest {
                self.put_all(len, first, distances);
            }
        }
    }

    /// Adds the phrases whose codes take `len` bits, counting the extra bits of a length but not those of a distance.
    fn put_all(&mut self, len: usize, first: &Code, distances: &Code) {
        for (bits, entry) in first.literals(len) {
            self.0[*bits] = Phrase::of_literals(len, 1, entry.base());
        }
        for code_bits in 1..len {
            for (next, second) in first.literals(len - code_bits) {
                for (bits, entry) in first.literals(code_bits) {
                    self.0[bits | next << code_bits] = Phrase::of_literals(len, 2, entry.base() | second.base() << 8);
                }
            }
            for (bits, entry) in first.numbers(code_bits) {
                let before = usize::from(entry.bits());
                for (next, distance) in distances.numbers(len.saturating_sub(before)) {
                    for (extra, length) in (entry.base()..=LONGEST_MATCH).take(1 << (before - code_bits)).enumerate() {
                        self.0[bits | extra << code_bits | next << before] =
                            Phrase::of_match(before, length, *distance);
                    }
                }
            }
        }
    }
}
