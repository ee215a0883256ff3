//! A table that decodes a *phrase*, which is a whole match or up to two literals, in one lookup. `inflate` must wait
//! for each lookup before it knows where the next code begins, so the number of lookups limits its speed.

use super::huffman::{Code, Entry};

/// Number of input bits that select an entry of the table.
const BITS: usize = 12;
/// Maximum length in bytes of a match that a phrase can represent.
const LONGEST_MATCH: usize = 31;

/// A match, or one or two literals. Its bit fields, from the lowest: the total encoded length in bits (6 bits), the bit
/// offset of the distance's extra bits (4), the decoded length in bytes (5), a flag for literals (1), and either the
/// literals or the distance without its extra bits (16).
#[derive(Clone, Copy)]
pub(super) struct Phrase(u32);

impl Phrase {
    /// The entry for input that the table cannot decode: a long code, a long match, the end of a block, or an invalid
    /// code. It has length 1 and distance 0, so it looks like a match that overlaps its source. The decoder's overlap
    /// check therefore sends it to the slow path, with no extra test.
    const RARE: Self = Self(1 << Self::LENGTH_SHIFT);
    const LITERALS: u32 = 1 << 15;
    const EXTRA_OFFSET_SHIFT: u32 = 6;
    const LENGTH_SHIFT: u32 = 10;
    const VALUE_SHIFT: u32 = 16;

    fn of_literals(bits: usize, length: usize, literals: usize) -> Self {
        let fields = (literals << Self::VALUE_SHIFT) | (length << Self::LENGTH_SHIFT) | bits;
        Self(fields as u32 | Self::LITERALS)
    }

    /// `length_bits` is the number of bits that encode the match's length.
    fn of_match(length_bits: usize, length: usize, distance: Entry) -> Self {
        let bits = length_bits + usize::from(distance.bits());
        let extra_offset = length_bits + distance.code_bits();
        let decoded = (distance.base() << Self::VALUE_SHIFT) | (length << Self::LENGTH_SHIFT);
        let encoded = (extra_offset << Self::EXTRA_OFFSET_SHIFT) | bits;
        Self((decoded | encoded) as u32)
    }

    /// Number of bits that the codes and their extra bits take.
    #[inline(always)]
    pub(super) fn bits(self) -> u8 {
        self.0 as u8 % 64
    }

    /// Decoded length in bytes.
    #[inline(always)]
    pub(super) fn length(self) -> usize {
        (self.0 >> Self::LENGTH_SHIFT) as usize % 32
    }

    #[inline(always)]
    pub(super) fn is_literal(self) -> bool {
        self.0 & Self::LITERALS != 0
    }

    /// The literal bytes. The second byte is padding if there is only one literal.
    #[inline(always)]
    pub(super) fn literals(self) -> [u8; 2] {
        ((self.0 >> Self::VALUE_SHIFT) as u16).to_le_bytes()
    }

    /// The distance of a match. The arguments are the same as for [`Entry::value`].
    #[inline(always)]
    pub(super) fn distance(self, bits: u64, low_bits: impl Fn(u64, u32) -> u64) -> usize {
        let base = self.0 >> Self::VALUE_SHIFT;
        let encoded = low_bits(bits, self.bits().into());
        let extra_offset = (self.0 >> Self::EXTRA_OFFSET_SHIFT) % 16;
        let extra = encoded >> extra_offset;
        base as usize + extra as usize
    }
}

/// The phrase table of one deflate block. Maps the next [`BITS`] bits of input to the phrase that they begin with.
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

    /// Fills the table from the literal/length code and the distance code. `bytes` is the expected decoded size
    /// of the block. For a small block only short phrases are added, because filling the whole table would take longer
    /// than decoding.
    pub(super) fn fill(&mut self, literal_code: &Code, distances: &Code, bytes: usize) {
        let longest = longest_useful_phrase(bytes);
        self.0[0] = Phrase::RARE;
        for len in 1..=BITS {
            // Double the table, so that shorter phrases match for both values of the next bit.
            let filled = 1 << (len - 1);
            self.0.copy_within(..filled, filled);
            if len <= longest {
                self.put_all(len, literal_code, distances);
            }
        }
    }

    /// Adds the phrases that are encoded in exactly `len` bits. This includes the extra bits of a match's length, but
    /// not the extra bits of its distance.
    fn put_all(&mut self, len: usize, literal_code: &Code, distances: &Code) {
        for (bits, entry) in literal_code.literals(len) {
            self.0[*bits] = Phrase::of_literals(len, 1, entry.base());
        }

        for code_bits in 1..len {
            for (next, second) in literal_code.literals(len - code_bits) {
                for (bits, entry) in literal_code.literals(code_bits) {
                    let pattern = bits | (next << code_bits);
                    let literals = entry.base() | (second.base() << 8);
                    self.0[pattern] = Phrase::of_literals(len, 2, literals);
                }
            }

            for (bits, entry) in literal_code.numbers(code_bits) {
                let length_bits = usize::from(entry.bits());
                let distance_bits = len.saturating_sub(length_bits);
                let extra_values = 1 << (length_bits - code_bits);
                for (next, distance) in distances.numbers(distance_bits) {
                    let lengths = (entry.base()..=LONGEST_MATCH).take(extra_values);
                    for (extra, length) in lengths.enumerate() {
                        let pattern = bits | (extra << code_bits) | (next << length_bits);
                        self.0[pattern] = Phrase::of_match(length_bits, length, *distance);
                    }
                }
            }
        }
    }
}

/// Bits of the longest phrase that is worth adding for a block of `bytes`: one more for each fourfold size.
fn longest_useful_phrase(bytes: usize) -> usize {
    const MIN_BITS: usize = 9;
    let size_log = bytes.max(1).ilog2() as usize;
    MIN_BITS.max(size_log / 2 + 4)
}
