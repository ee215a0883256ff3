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
    const RARE: Self = Self(1 << 10);
    const LITERALS: u32 = 1 << 15;

    fn of_literals(bits: usize, length: usize, literals: usize) -> Self {
        Self((literals << 16 | length << 10 | bits) as u32 | Self::LITERALS)
    }

    /// `length_bits` is the number of bits that encode the match's length.
    fn of_match(length_bits: usize, length: usize, distance: Entry) -> Self {
        let bits = length_bits + usize::from(distance.bits());
        let codes = length_bits + distance.code_bits();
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

    /// The literal bytes. The second byte is padding if there is only one literal.
    #[inline(always)]
    pub(super) fn literals(self) -> [u8; 2] {
        ((self.0 >> 16) as u16).to_le_bytes()
    }

    /// The distance of a match. The arguments are the same as for [`Entry::value`].
    #[inline(always)]
    pub(super) fn distance(self, bits: u64, low_bits: impl Fn(u64, u32) -> u64) -> usize {
        (self.0 >> 16) as usize + (low_bits(bits, self.bits().into()) >> (self.0 >> 6 & 15)) as usize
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

    /// Fills the table from the literal/length code `first` and the distance code. `bytes` is the expected decoded size
    /// of the block. For a small block only short phrases are added, because filling the whole table would take longer
    /// than decoding.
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

    /// Adds the phrases that are encoded in exactly `len` bits. This includes the extra bits of a match's length, but
    /// not the extra bits of its distance.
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
                let length_bits = usize::from(entry.bits());
                for (next, distance) in distances.numbers(len.saturating_sub(length_bits)) {
                    for (extra, length) in
                        (entry.base()..=LONGEST_MATCH).take(1 << (length_bits - code_bits)).enumerate()
                    {
                        self.0[bits | extra << code_bits | next << length_bits] =
                            Phrase::of_match(length_bits, length, *distance);
                    }
                }
            }
        }
    }
}
