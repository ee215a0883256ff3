//! Lookup tables for the Huffman codes of deflate (RFC 1951, sections 3.2.2 and 3.2.5). `inflate` falls back to them
//! for codes that the faster table in `phrase` cannot decode.
//!
//! The next bits of the input are an index into a table. The entry there holds the decoded symbol and its length in
//! bits, including extra bits. The rare codes that are longer than the index take a second lookup.

/// Longest code, in bits.
const LONGEST: usize = 15;
/// Size of the literal/length alphabet, which is the largest.
pub(super) const MAX_SYMBOLS: usize = 288;
pub(super) const END_OF_BLOCK: usize = 256;

/// A table entry: the decoded form of a code. Its bit fields, from the lowest: the length of the code with its extra
/// bits (8 bits), the length of the code alone (6), flags (2), and a base value to which the extra bits are added (16).
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Entry(u32);

impl Entry {
    /// A length or a distance has no flags.
    const NUMBER: u32 = 0;
    const LITERAL: u32 = 1 << 14;
    /// Marks a "rare" entry, which is not a literal, a length or a distance: the end of a block, an invalid code or a
    /// link.
    const RARE: u32 = 1 << 15;
    /// Links to the second-level table. The value is the index at which the entries for the remaining bits begin.
    const LINK: u32 = Self::RARE | Self::LITERAL;
    const INVALID: Self = Self(Self::RARE);
    const END: Self = Self(Self::RARE | 1 << 16);

    fn new(flags: u32, value: usize, extra_bits: usize) -> Self {
        Self((value as u32) << 16 | flags | extra_bits as u32)
    }

    /// Adds the length of the symbol's code to both length fields.
    fn with_code_len(self, len: usize) -> Self {
        let lengths = (len << 8) | len;
        Self(self.0 + lengths as u32)
    }

    /// The entry for a symbol of deflate's literal/length alphabet.
    pub(super) fn literal_or_length(symbol: usize) -> Self {
        match symbol {
            0..256 => Self::new(Self::LITERAL, symbol, 0),
            END_OF_BLOCK => Self::END,
            257..265 => Self::new(Self::NUMBER, symbol - 254, 0),
            265..285 => {
                // Each group of four symbols has one more extra bit than the group before it.
                let extra_bits = (symbol - 261) / 4;
                let place_in_group = (symbol - 261) % 4;
                let base = 3 + ((4 + place_in_group) << extra_bits);
                Self::new(Self::NUMBER, base, extra_bits)
            }
            285 => Self::new(Self::NUMBER, 258, 0),
            _ => Self::INVALID,
        }
    }

    /// The entry for a symbol of deflate's distance alphabet.
    pub(super) fn distance(symbol: usize) -> Self {
        match symbol {
            0..4 => Self::new(Self::NUMBER, symbol + 1, 0),
            4..30 => {
                // Each pair of symbols has one more extra bit than the pair before it.
                let extra_bits = symbol / 2 - 1;
                let place_in_pair = symbol % 2;
                let base = 1 + ((2 + place_in_pair) << extra_bits);
                Self::new(Self::NUMBER, base, extra_bits)
            }
            _ => Self::INVALID,
        }
    }

    /// An entry whose value is the symbol itself.
    pub(super) fn plain(symbol: usize) -> Self {
        Self::new(Self::LITERAL, symbol, 0)
    }

    /// Whether the entry is a literal. Meaningful only if `is_rare` is false.
    #[inline(always)]
    pub(super) fn is_literal(self) -> bool {
        self.0 & Self::LITERAL != 0
    }

    #[inline(always)]
    pub(super) fn is_rare(self) -> bool {
        self.0 & Self::RARE != 0
    }

    pub(super) fn ends_block(self) -> bool {
        self.0 & Self::END.0 == Self::END.0
    }

    /// Number of bits that the code and its extra bits take.
    #[inline(always)]
    pub(super) fn bits(self) -> u8 {
        self.0 as u8
    }

    /// Number of bits of the code alone.
    pub(super) fn code_bits(self) -> usize {
        (self.0 >> 8) as usize % 64
    }

    /// The value without extra bits.
    #[inline(always)]
    pub(super) fn base(self) -> usize {
        (self.0 >> 16) as usize
    }

    /// Decodes the length or distance, including its extra bits. `bits` must begin with the code. `low_bits(word, n)`
    /// must return the lowest `n & 0xff` bits of `word`.
    #[inline(always)]
    pub(super) fn value(self, bits: u64, low_bits: impl Fn(u64, u32) -> u64) -> usize {
        // Both operations ignore the upper bits of their count, so the two lengths need no mask.
        let code_and_extra = low_bits(bits, self.0);
        let extra = code_and_extra.wrapping_shr(self.0 >> 8);
        self.base() + extra as usize
    }
}

/// The symbols of a Huffman code as (bit pattern, entry), grouped by code length. Rare entries are left out.
#[derive(Default)]
pub(super) struct Code {
    literals: [Vec<(usize, Entry)>; LONGEST + 1],
    numbers: [Vec<(usize, Entry)>; LONGEST + 1],
}

impl Code {
    pub(super) fn literals(&self, len: usize) -> &[(usize, Entry)] {
        &self.literals[len]
    }

    /// The length or distance symbols whose codes have `len` bits.
    pub(super) fn numbers(&self, len: usize) -> &[(usize, Entry)] {
        &self.numbers[len]
    }

    fn add(&mut self, len: usize, bits: usize, entry: Entry) {
        let symbols = if entry.is_literal() { &mut self.literals } else { &mut self.numbers };
        symbols[len].push((bits, entry));
    }

    fn clear(&mut self) {
        for symbols in self.literals.iter_mut().chain(&mut self.numbers) {
            symbols.clear();
        }
    }
}

/// The lookup table of a Huffman code. `SIZE` is the number of first-level entries, a power of two.
pub(super) struct Table<const SIZE: usize> {
    first: [Entry; SIZE],
    second: Vec<Entry>,
    pub(super) code: Code,
}

impl<const SIZE: usize> Table<SIZE> {
    const BITS: usize = SIZE.ilog2() as usize;

    pub(super) fn new() -> Self {
        Self { first: [Entry::INVALID; SIZE], second: Vec::new(), code: Code::default() }
    }

    /// The entry for the code that `bits` begin with.
    #[inline(always)]
    pub(super) fn get(&self, bits: u64) -> Entry {
        let first = self.first[bits as usize % SIZE];
        if first.0 & Entry::LINK != Entry::LINK {
            return first;
        }

        let longest_code = bits as usize % (1 << LONGEST);
        let remaining_bits = longest_code >> Self::BITS;
        self.second[first.base() + remaining_bits]
    }

    /// Fills the table from the length of each symbol's code: 0 to 15, for at most 288 symbols. Returns false if the
    /// lengths do not form a valid Huffman code. As in zlib, a code may leave bit patterns unused only if no code is
    /// longer than one bit.
    pub(super) fn fill(&mut self, lengths: &[u8], entry_of: impl Fn(usize) -> Entry) -> bool {
        let mut counts = [0usize; LONGEST + 1];
        for len in lengths {
            counts[usize::from(*len)] += 1;
        }

        // For each length: its first code, and the next index for its symbols in `ordered`.
        let mut codes = [0; LONGEST + 2];
        let mut places = [0; LONGEST + 2];
        for len in 1..=LONGEST {
            codes[len + 1] = (codes[len] + counts[len]) << 1;
            places[len + 1] = places[len] + counts[len];
        }

        let patterns = codes[LONGEST + 1] / 2;
        let used = places[LONGEST + 1];
        let is_oversubscribed = patterns > 1 << LONGEST;
        let is_incomplete = patterns < 1 << LONGEST;
        let has_longer_codes = used > counts[1];
        if is_oversubscribed {
            return false;
        }
        if is_incomplete && has_longer_codes {
            return false;
        }

        let mut ordered = [0u16; MAX_SYMBOLS];
        for (symbol, &len) in lengths.iter().enumerate() {
            if len == 0 {
                continue;
            }
            let place = &mut places[usize::from(len)];
            ordered[*place] = symbol as u16;
            *place += 1;
        }

        self.first[0] = Entry::INVALID;
        self.second.clear();
        self.code.clear();

        let mut symbols = ordered.into_iter().map(usize::from);

        for len in 1..=LONGEST {
            if len <= Self::BITS {
                // Double the table, so that shorter codes match for both values of the next bit.
                let filled = 1 << (len - 1);
                self.first.copy_within(..filled, filled);
            }

            let codes_of_len = codes[len]..codes[len] + counts[len];
            for (code, symbol) in codes_of_len.zip(&mut symbols) {
                // Reverse the code: deflate stores it highest bit first, but input is read lowest bit first.
                let bits = usize::from((code as u16).reverse_bits() >> (16 - len));
                let entry = entry_of(symbol).with_code_len(len);
                self.put(bits, len, entry);
                if !entry.is_rare() {
                    self.code.add(len, bits, entry);
                }
            }
        }
        true
    }

    fn put(&mut self, bits: usize, len: usize, entry: Entry) {
        let first = &mut self.first[bits % SIZE];
        if len <= Self::BITS {
            *first = entry;
            return;
        }

        let width = 1 << (LONGEST - Self::BITS);
        if *first == Entry::INVALID {
            *first = Entry::new(Entry::LINK, self.second.len(), 0);
            self.second.resize(self.second.len() + width, Entry::INVALID);
        }

        let subtable = &mut self.second[first.base()..][..width];
        let start = bits >> Self::BITS;
        let stride = 1 << (len - Self::BITS);
        for place in subtable.iter_mut().skip(start).step_by(stride) {
            *place = entry;
        }
    }
}
