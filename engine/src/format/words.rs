//! Finds words, 64 bytes at a time. A word is a maximal run of bytes that belong to a given class.
//!
//! For each block of 64 bytes, a bit mask marks the bytes in the class. A word begins or ends wherever the bit changes.
//! The mask is computed with SSE2, AVX2 or AVX-512; without them, bytes are tested one by one. One loop collects the
//! word boundaries of 8 KiB of input, and a second loop then yields the words, so that mispredicted branches in one
//! loop do not stall the other. No load reads past the slice: the last partial block is copied to a buffer first.
//! In the class of words, `letters` adds the bytes beyond ASCII to the mask.

use std::mem::MaybeUninit;

use super::letters;
use crate::mem::isa::Isa;

/// A set of byte values.
#[derive(Clone, Debug)]
#[repr(C, align(64))]
pub struct ByteSet {
    /// 0xff for members, 0 for others.
    member: [u8; 256],
    /// Indexed by a byte's low nibble. Bit `h` is set if the byte with the high nibble `h` (first table) or `h + 8`
    /// (second table) is a member.
    nibbles: [[u8; 16]; 2],
}

impl ByteSet {
    /// The bytes for which `f` is true.
    pub fn new(f: impl Fn(u8) -> bool) -> Self {
        let mut set = Self { member: [0; 256], nibbles: [[0; 16]; 2] };
        for byte in (0..=u8::MAX).filter(|byte| f(*byte)) {
            set.member[usize::from(byte)] = 0xff;

            let low_nibble = usize::from(byte % 16);
            let high_nibble = usize::from(byte / 16);
            let table = &mut set.nibbles[high_nibble / 8];
            table[low_nibble] |= 1 << (high_nibble % 8);
        }
        set
    }

    /// Whether `byte` is a member.
    #[inline(always)]
    pub fn contains(&self, byte: u8) -> bool {
        self.member[usize::from(byte)] != 0
    }
}

/// A class of bytes to search for.
#[derive(Clone, Copy)]
pub(crate) enum Class<'s> {
    /// Letters and digits of any script, with their marks.
    Words,
    /// The bytes of a set.
    Set(&'s ByteSet),
}

/// Calls `f` with each maximal run of bytes of `class`. Stops before a run that is longer than [`LONGEST`] and returns
/// the bytes from that run on; otherwise returns an empty slice.
///
/// Kept small, because it is compiled again for each app and instruction set. [`Edges::find`] is compiled once.
#[inline(always)]
pub(crate) fn runs<'c>(isa: Isa, class: Class<'_>, bytes: &'c [u8], mut f: impl FnMut(&'c [u8])) -> &'c [u8] {
    batches(
        isa,
        class,
        bytes,
        #[inline(always)]
        |batch| {
            for run in batch.iter() {
                f(run);
            }
        },
    )
}

/// Like [`runs`], but calls `f` with batches of runs.
#[inline(always)]
pub(crate) fn batches<'c>(isa: Isa, class: Class<'_>, bytes: &'c [u8], mut f: impl FnMut(Batch<'c, '_>)) -> &'c [u8] {
    let mut edges = Edges::new();
    while edges.find(isa, class, bytes) {
        f(Batch { bytes: &bytes[edges.base..], runs: edges.runs(), is_utf8: edges.is_utf8 });
    }
    bytes.get(edges.base..).unwrap_or_default()
}

/// A batch of consecutive runs.
#[derive(Clone, Copy)]
pub(crate) struct Batch<'c, 'e> {
    bytes: &'c [u8],
    /// The start and end offset of each run in `bytes`.
    runs: &'e [[u32; 2]],
    /// See `Edges::is_utf8`.
    pub(crate) is_utf8: bool,
}

impl<'c> Batch<'c, '_> {
    #[inline(always)]
    pub(crate) fn len(self) -> usize {
        self.runs.len()
    }

    #[inline(always)]
    pub(crate) fn iter(self) -> impl Iterator<Item = &'c [u8]> {
        // SAFETY: the offsets are in ascending order and within `bytes`.
        self.runs.iter().map(move |[from, to]| unsafe { self.bytes.get_unchecked(*from as usize..*to as usize) })
    }

    /// This batch without its first `n` runs.
    #[inline(always)]
    pub(crate) fn skip(self, n: usize) -> Self {
        Self { runs: &self.runs[n..], ..self }
    }

    /// Number of runs at the start of the batch for which `n` bytes can be read from the run's start without leaving
    /// `bytes`.
    pub(crate) fn with_room(self, n: usize) -> usize {
        let has_room = |[start, _]: &[u32; 2]| *start as usize + n <= self.bytes.len();
        let last_with_room = self.runs.iter().rposition(has_room);
        last_with_room.map_or(0, |last| last + 1)
    }
}

/// Calls `f` with each maximal run of bytes of `class`, of any length. Slow: tests one character at a time.
pub(crate) fn runs_bytewise<'c>(class: Class<'_>, bytes: &'c [u8], f: &mut dyn FnMut(&'c [u8])) {
    let mut start = 0;
    let mut at = 0;
    while let Some(byte) = bytes.get(at) {
        let (len, is_member) = match class {
            Class::Words if byte.is_ascii() => (1, byte.is_ascii_alphanumeric()),
            Class::Words => letters::classify(bytes, at, start < at),
            Class::Set(set) => (1, set.contains(*byte)),
        };
        if !is_member {
            if start < at {
                f(&bytes[start..at]);
            }
            start = at + len;
        }
        at += len;
    }

    if start < at {
        f(&bytes[start..]);
    }
}

/// Number of bytes that are scanned for each batch of runs. The offsets found in that many bytes fit in the L1 cache.
const BATCH_BYTES: usize = 8192;

/// Longest run whose length fits the 32-bit positions. Shorter in tests, which could not hold a run of 4 GiB.
const LONGEST: usize = if cfg!(test) { 100_000 } else { u32::MAX as usize };

/// The start and end offsets (edges) of the runs in the most recently scanned bytes.
struct Edges {
    /// Alternating start and end offsets of runs. The first `n` are initialised. They are relative to `base`, so that
    /// they fit into 32 bits.
    found: [MaybeUninit<u32>; BATCH_BYTES + 128],
    n: usize,
    base: usize,
    /// Number of bytes searched so far.
    done: usize,
    /// 1 if the last byte searched belongs to a run, otherwise 0.
    inside: u64,
    /// In a search for words, whether the bytes searched so far are UTF-8.
    is_utf8: bool,
}

impl Edges {
    #[inline(always)]
    fn new() -> Self {
        Self { found: [MaybeUninit::uninit(); BATCH_BYTES + 128], n: 0, base: 0, done: 0, inside: 0, is_utf8: true }
    }

    /// Finds the edges in the next `BATCH_BYTES` bytes. Returns false at the end of `bytes`, or if an unfinished run
    /// has become too long for 32-bit offsets.
    #[inline(never)]
    fn find(&mut self, isa: Isa, class: Class<'_>, bytes: &[u8]) -> bool {
        if self.has_open_run() {
            // The previous batch ended inside a run. Make that run's start the new base.
            let run_start = self.valid()[self.n - 1];
            self.base += run_start as usize;
            self.found[0] = MaybeUninit::new(0);
            self.n = 1;
        } else {
            self.base = self.done;
            self.n = 0;
        }

        let end = (self.done + BATCH_BYTES).min(bytes.len());
        if self.done >= end || end - self.base > LONGEST {
            return false;
        }

        match (isa, class) {
            #[cfg(target_arch = "x86_64")]
            // SAFETY: an `Isa` beyond the baseline is only created on machines that support it; `end` is within the
            // bytes.
            (Isa::Avx512, Class::Words) => unsafe { x86::words_avx512(self, &(), bytes, end) },
            #[cfg(target_arch = "x86_64")]
            // SAFETY: as above.
            (Isa::Avx512, Class::Set(set)) => unsafe { x86::tokens_avx512(self, set, bytes, end) },
            #[cfg(target_arch = "x86_64")]
            // SAFETY: as above.
            (Isa::Avx2, Class::Words) => unsafe { x86::words_avx2(self, &(), bytes, end) },
            #[cfg(target_arch = "x86_64")]
            // SAFETY: as above.
            (Isa::Avx2, Class::Set(set)) => unsafe { x86::tokens_avx2(self, set, bytes, end) },
            #[cfg(target_arch = "x86_64")]
            // SAFETY: as above.
            (Isa::Sse2, Class::Words) => unsafe { x86::words_sse2(self, &(), bytes, end) },
            (_, Class::Words) => self.find_words(bytes, end),
            (_, Class::Set(set)) => self.find_bytewise(&bytes[..end], |b| set.contains(b)),
        }

        if self.done >= bytes.len() && self.has_open_run() {
            self.found[self.n].write((bytes.len() - self.base) as u32);
            self.n += 1;
        }
        true
    }

    /// Whether the last edge is the start of a run.
    #[inline(always)]
    fn has_open_run(&self) -> bool {
        self.n % 2 == 1
    }

    /// Adds the edges of words up to `end`, in blocks of 64 bytes, without vector instructions.
    fn find_words(&mut self, bytes: &[u8], end: usize) {
        for block in bytes[self.done..end].chunks(64) {
            let mask_of = |member: fn(&u8) -> bool| {
                block.iter().rev().fold(0u64, |mask, byte| (mask << 1) | u64::from(member(byte)))
            };
            let mut mask = mask_of(u8::is_ascii_alphanumeric);
            if !block.is_ascii() {
                let others = mask_of(|byte| !byte.is_ascii());
                let letters = letters::complete_mask(bytes, self.done, mask, others, self.inside == 1);
                mask = letters.mask;
                self.is_utf8 &= letters.is_utf8;
            }

            let previous_bytes = (mask << 1) | self.inside;
            let mut changes = mask ^ previous_bytes;
            while changes != 0 {
                self.found[self.n].write((self.done - self.base) as u32 + changes.trailing_zeros());
                self.n += 1;
                changes &= changes - 1;
            }
            self.inside = mask >> 63;
            self.done += 64;
        }
    }

    fn find_bytewise(&mut self, bytes: &[u8], member: impl Fn(u8) -> bool) {
        for byte in &bytes[self.done..] {
            let now = u64::from(member(*byte));
            // Always write the position, but keep it only at an edge: this is faster than an unpredictable branch.
            self.found[self.n].write((self.done - self.base) as u32);
            let is_edge = now ^ self.inside;
            self.n += is_edge as usize;
            self.inside = now;
            self.done += 1;
        }
    }

    /// The complete runs among the positions found.
    #[inline(always)]
    fn runs(&self) -> &[[u32; 2]] {
        let (runs, _) = self.valid().as_chunks();
        runs
    }

    #[inline(always)]
    fn valid(&self) -> &[u32] {
        // SAFETY: `n` counts only positions that were written.
        unsafe { self.found[..self.n].assume_init_ref() }
    }
}

#[cfg(target_arch = "x86_64")]
mod x86 {
    use super::{ByteSet, Edges, letters};
    use crate::mem::prefetch::{AHEAD, prefetch};
    use std::arch::x86_64::*;

    /// The bit in which an ASCII letter's lower case differs from its upper case.
    const CASE_BIT: i8 = 0x20;
    const LETTERS: i8 = 26;
    const DIGITS: i8 = 10;

    /// Mask of the letters and digits among 16 bytes: one unsigned compare for both cases of letters, one for digits.
    /// SSE2 and AVX2 lack that compare, so `x <= limit` is computed as `min(x, limit) == x`.
    #[inline]
    #[target_feature(enable = "sse2")]
    unsafe fn alnum16(p: *const u8) -> u64 {
        // SAFETY: the caller guarantees 16 readable bytes at `p`.
        let v = unsafe { _mm_loadu_si128(p.cast()) };
        let lower_case = _mm_or_si128(v, _mm_set1_epi8(CASE_BIT));
        let letter = _mm_sub_epi8(lower_case, _mm_set1_epi8(b'a' as i8));
        let digit = _mm_sub_epi8(v, _mm_set1_epi8(b'0' as i8));
        let letters = _mm_cmpeq_epi8(_mm_min_epu8(letter, _mm_set1_epi8(LETTERS - 1)), letter);
        let digits = _mm_cmpeq_epi8(_mm_min_epu8(digit, _mm_set1_epi8(DIGITS - 1)), digit);
        u64::from(_mm_movemask_epi8(_mm_or_si128(letters, digits)) as u32)
    }

    #[inline]
    #[target_feature(enable = "sse2")]
    unsafe fn alnum_sse2(_: &(), p: *const u8) -> u64 {
        // SAFETY: the caller guarantees 64 readable bytes at `p`.
        unsafe { alnum16(p) | alnum16(p.add(16)) << 16 | alnum16(p.add(32)) << 32 | alnum16(p.add(48)) << 48 }
    }

    #[inline]
    #[target_feature(enable = "avx2")]
    unsafe fn alnum32(p: *const u8) -> u64 {
        // SAFETY: the caller guarantees 32 readable bytes at `p`.
        let v = unsafe { _mm256_loadu_si256(p.cast()) };
        let lower_case = _mm256_or_si256(v, _mm256_set1_epi8(CASE_BIT));
        let letter = _mm256_sub_epi8(lower_case, _mm256_set1_epi8(b'a' as i8));
        let digit = _mm256_sub_epi8(v, _mm256_set1_epi8(b'0' as i8));
        let letters = _mm256_cmpeq_epi8(_mm256_min_epu8(letter, _mm256_set1_epi8(LETTERS - 1)), letter);
        let digits = _mm256_cmpeq_epi8(_mm256_min_epu8(digit, _mm256_set1_epi8(DIGITS - 1)), digit);
        u64::from(_mm256_movemask_epi8(_mm256_or_si256(letters, digits)) as u32)
    }

    #[inline]
    #[target_feature(enable = "avx2")]
    unsafe fn alnum_avx2(_: &(), p: *const u8) -> u64 {
        // SAFETY: the caller guarantees 64 readable bytes at `p`.
        unsafe { alnum32(p) | alnum32(p.add(32)) << 32 }
    }

    #[inline]
    #[target_feature(enable = "avx512f,avx512bw")]
    unsafe fn alnum_avx512(_: &(), p: *const u8) -> u64 {
        // SAFETY: the caller guarantees 64 readable bytes at `p`.
        let v = unsafe { _mm512_loadu_si512(p.cast()) };
        let lower_case = _mm512_or_si512(v, _mm512_set1_epi8(CASE_BIT));
        let letter = _mm512_sub_epi8(lower_case, _mm512_set1_epi8(b'a' as i8));
        let digit = _mm512_sub_epi8(v, _mm512_set1_epi8(b'0' as i8));
        let letters = _mm512_cmplt_epu8_mask(letter, _mm512_set1_epi8(LETTERS));
        let digits = _mm512_cmplt_epu8_mask(digit, _mm512_set1_epi8(DIGITS));
        letters | digits
    }

    /// Mask of the bytes beyond ASCII among the 64 at `p`.
    #[inline]
    #[target_feature(enable = "sse2")]
    unsafe fn others_sse2(p: *const u8) -> u64 {
        // SAFETY: the caller guarantees 64 readable bytes at `p`.
        let quarter = |offset: usize| unsafe { _mm_movemask_epi8(_mm_loadu_si128(p.add(offset).cast())) as u64 };
        quarter(0) | quarter(16) << 16 | quarter(32) << 32 | quarter(48) << 48
    }

    #[inline]
    #[target_feature(enable = "avx2")]
    unsafe fn others_avx2(p: *const u8) -> u64 {
        // SAFETY: the caller guarantees 64 readable bytes at `p`.
        let half = |offset: usize| unsafe { _mm256_movemask_epi8(_mm256_loadu_si256(p.add(offset).cast())) as u32 };
        u64::from(half(0)) | u64::from(half(32)) << 32
    }

    #[inline]
    #[target_feature(enable = "avx512f,avx512bw")]
    unsafe fn others_avx512(p: *const u8) -> u64 {
        // SAFETY: the caller guarantees 64 readable bytes at `p`.
        _mm512_movepi8_mask(unsafe { _mm512_loadu_si512(p.cast()) })
    }

    /// The mask of a set covers all byte values.
    #[inline(always)]
    fn no_others(_: *const u8) -> u64 {
        0
    }

    #[inline]
    #[target_feature(enable = "avx2")]
    fn in_both_lanes(table: &[u8; 16]) -> __m256i {
        // SAFETY: the table has 16 bytes.
        let lane = unsafe { _mm_loadu_si128(table.as_ptr().cast()) };
        _mm256_broadcastsi128_si256(lane)
    }

    /// Computes the mask of the 32 bytes at `p` that are in `set`. Each byte's low nibble selects a row of
    /// `set.nibbles`, and its high nibble selects a bit in that row.
    #[inline]
    #[target_feature(enable = "avx2")]
    unsafe fn member32(set: &ByteSet, p: *const u8) -> u64 {
        const BIT: [u8; 16] = [1, 2, 4, 8, 16, 32, 64, 128, 1, 2, 4, 8, 16, 32, 64, 128];
        // SAFETY: the caller has 32 bytes at `p`.
        let v = unsafe { _mm256_loadu_si256(p.cast()) };
        let [low_table, high_table] = &set.nibbles;
        let low = in_both_lanes(low_table);
        let high = in_both_lanes(high_table);
        let bits = in_both_lanes(&BIT);

        let nibble = _mm256_set1_epi8(15);
        let column = _mm256_and_si256(v, nibble);

        // The top bit of each byte selects the table: `low` for 0 to 127, `high` for 128 to 255.
        let low_row = _mm256_shuffle_epi8(low, column);
        let high_row = _mm256_shuffle_epi8(high, column);
        let row = _mm256_blendv_epi8(low_row, high_row, v);

        let high_nibble = _mm256_and_si256(_mm256_srli_epi16(v, 4), nibble);
        let bit = _mm256_shuffle_epi8(bits, high_nibble);
        let member = _mm256_cmpeq_epi8(_mm256_and_si256(row, bit), bit);
        u64::from(_mm256_movemask_epi8(member) as u32)
    }

    #[inline]
    #[target_feature(enable = "avx2")]
    unsafe fn member_avx2(set: &ByteSet, p: *const u8) -> u64 {
        // SAFETY: the caller guarantees 64 readable bytes at `p`.
        unsafe { member32(set, p) | member32(set, p.add(32)) << 32 }
    }

    /// Computes the mask of the 64 bytes at `p` that are in `set`, with one lookup in each 128-byte half of
    /// `set.member`.
    #[inline]
    #[target_feature(enable = "avx512f,avx512bw,avx512vbmi")]
    unsafe fn member_avx512(set: &ByteSet, p: *const u8) -> u64 {
        let table = set.member.as_ptr();
        // SAFETY: the caller has 64 bytes at `p`.
        let v = unsafe { _mm512_loadu_si512(p.cast()) };
        // SAFETY: the table has 256 bytes, and `index` is at most 3.
        let quarter = |index: usize| unsafe { _mm512_loadu_si512(table.add(64 * index).cast()) };
        let lower_members = _mm512_permutex2var_epi8(quarter(0), v, quarter(1));
        let upper_members = _mm512_permutex2var_epi8(quarter(2), v, quarter(3));

        let upper = _mm512_movepi8_mask(v);
        let in_lower = _mm512_movepi8_mask(lower_members);
        let in_upper = _mm512_movepi8_mask(upper_members);
        (in_lower & !upper) | (in_upper & upper)
    }

    /// Writes `base` plus the position of each set bit. May write up to three extra positions.
    #[inline(always)]
    unsafe fn positions(mut bits: u64, base: u32, mut out: *mut u32) -> usize {
        let n = bits.count_ones() as usize;
        while bits != 0 {
            for i in 0..4 {
                let position = base.wrapping_add(bits.trailing_zeros());
                // SAFETY: the caller guarantees room for one position per set bit, plus three.
                unsafe { out.add(i).write(position) };
                bits &= bits.wrapping_sub(1);
            }
            // SAFETY: as above.
            out = unsafe { out.add(4) };
        }
        n
    }

    /// Like `positions`, but without branches: looks up the positions for each byte of the mask. May write up to eight
    /// extra positions.
    #[inline]
    #[target_feature(enable = "avx2,popcnt")]
    unsafe fn positions_avx2(bits: u64, base: u32, out: *mut u32) -> usize {
        static POSITIONS: [[u8; 8]; 256] = {
            let mut table = [[0; 8]; 256];
            let mut i: usize = 0;
            while i < 256 * 8 {
                let byte = i / 8;
                let bit = i % 8;
                let mask: usize = 1 << bit;
                if byte & mask != 0 {
                    let lower_bits = byte & (mask - 1);
                    let rank = lower_bits.count_ones() as usize;
                    table[byte][rank] = bit as u8;
                }
                i += 1;
            }
            table
        };

        let mut base = _mm256_set1_epi32(base as i32);
        let mut n = 0;
        for byte in bits.to_le_bytes() {
            // SAFETY: a row has eight bytes, and the caller guarantees room for one position per set bit, plus eight.
            unsafe {
                let row = &POSITIONS[usize::from(byte)];
                let narrow = _mm_loadl_epi64(row.as_ptr().cast());
                let wide = _mm256_cvtepu8_epi32(narrow);
                _mm256_storeu_si256(out.add(n).cast(), _mm256_add_epi32(wide, base));
            }
            base = _mm256_add_epi32(base, _mm256_set1_epi32(8));
            n += byte.count_ones() as usize;
        }
        n
    }

    /// Like `positions`, but uses a compress instruction to select the set bits' positions from the numbers 0 to 63.
    /// May write up to 64 positions, even if fewer bits are set.
    #[inline]
    #[target_feature(enable = "avx512f,avx512bw,avx512vbmi2,popcnt")]
    unsafe fn positions_avx512(bits: u64, base: u32, out: *mut u32) -> usize {
        const NUMBERS: [u8; 64] = {
            let mut n = [0u8; 64];
            let mut i = 0;
            while i < 64 {
                n[i] = i as u8;
                i += 1;
            }
            n
        };

        let n = bits.count_ones() as usize;
        // SAFETY: 64 bytes are read, and the caller has room for 64 positions.
        unsafe {
            let numbers = _mm512_loadu_si512(NUMBERS.as_ptr().cast());
            let packed = _mm512_maskz_compress_epi8(bits, numbers);
            let base = _mm512_set1_epi32(base as i32);
            let put = |quarter: __m128i, index: usize| {
                let positions = _mm512_add_epi32(_mm512_cvtepu8_epi32(quarter), base);
                _mm512_storeu_si512(out.add(index).cast(), positions);
            };
            put(_mm512_castsi512_si128(packed), 0);
            if n > 16 {
                put(_mm512_extracti32x4_epi32::<1>(packed), 16);
                if n > 32 {
                    put(_mm512_extracti32x4_epi32::<2>(packed), 32);
                    put(_mm512_extracti32x4_epi32::<3>(packed), 48);
                }
            }
        }
        n
    }

    macro_rules! finder {
        ($name:ident, $set:ty, $features:literal, $mask:ident, $others:ident, $positions:ident) => {
            /// Adds the edges up to `end`, in blocks of 64 bytes.
            ///
            /// # Safety
            /// The CPU must support the enabled target features. `end` must be within `bytes` and at most `BATCH_BYTES`
            /// bytes after `edges.done`.
            #[target_feature(enable = $features)]
            pub(crate) unsafe fn $name(edges: &mut Edges, set: &$set, bytes: &[u8], end: usize) {
                let found = &mut edges.found;
                let base = edges.base;
                let mut n = edges.n;
                let mut done = edges.done;
                let mut inside = edges.inside;

                while done < end {
                    // SAFETY: the 64 bytes at `done` are within the slice, or else the remaining bytes are copied to a
                    // buffer. `found` has room for one edge per byte of this batch, one edge carried over from the
                    // previous batch, and 64 more.
                    unsafe {
                        let start = bytes.as_ptr().add(done);
                        prefetch(start.addr() + AHEAD);
                        let (mut mask, others) = if bytes.len() - done >= 64 {
                            ($mask(set, start), $others(start))
                        } else {
                            let mut last = [0u8; 64];
                            let remaining = bytes.len() - done;
                            std::ptr::copy_nonoverlapping(start, last.as_mut_ptr(), remaining);
                            let within_bytes = (1 << remaining) - 1;
                            ($mask(set, last.as_ptr()) & within_bytes, $others(last.as_ptr()))
                        };
                        if others != 0 {
                            let letters = letters::complete_mask(bytes, done, mask, others, inside == 1);
                            mask = letters.mask;
                            edges.is_utf8 &= letters.is_utf8;
                        }

                        let previous_bytes = (mask << 1) | inside;
                        let changes = mask ^ previous_bytes;
                        inside = mask >> 63;

                        let block_offset = (done - base) as u32;
                        let out = found.as_mut_ptr().add(n);
                        n += $positions(changes, block_offset, out.cast());
                    }
                    done += 64;
                }

                edges.n = n;
                edges.done = done;
                edges.inside = inside;
            }
        };
    }

    finder!(words_sse2, (), "sse2", alnum_sse2, others_sse2, positions);
    finder!(words_avx2, (), "avx2,bmi1,bmi2,lzcnt,popcnt", alnum_avx2, others_avx2, positions_avx2);
    finder!(
        words_avx512,
        (),
        "avx512f,avx512bw,avx512vl,avx512vbmi,avx512vbmi2,avx2,bmi1,bmi2,lzcnt,popcnt",
        alnum_avx512,
        others_avx512,
        positions_avx512
    );
    finder!(tokens_avx2, ByteSet, "avx2,bmi1,bmi2,lzcnt,popcnt", member_avx2, no_others, positions_avx2);
    finder!(
        tokens_avx512,
        ByteSet,
        "avx512f,avx512bw,avx512vl,avx512vbmi,avx512vbmi2,avx2,bmi1,bmi2,lzcnt,popcnt",
        member_avx512,
        no_others,
        positions_avx512
    );
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn found(find: impl Fn(&mut Vec<(usize, usize)>)) -> Vec<(usize, usize)> {
        let mut all = Vec::new();
        find(&mut all);
        all
    }

    fn check(bytes: &[u8], set: &ByteSet) {
        let place = |w: &[u8]| (w.as_ptr() as usize - bytes.as_ptr() as usize, w.len());
        for class in [Class::Words, Class::Set(set)] {
            let want = found(|all| runs_bytewise(class, bytes, &mut |w| all.push(place(w))));
            for isa in Isa::available() {
                let got = found(|all| assert_eq!(runs(isa, class, bytes, |w| all.push(place(w))), b""));
                assert_eq!(got, want, "{isa:?}");
            }
        }
    }

    #[test]
    fn runs_are_found_for_all_byte_values_and_block_lengths() {
        let every: Vec<u8> = (0..=255).collect();
        let odd = ByteSet::new(|b| b % 3 == 1 || b > 0xe0);
        check(&every, &odd);
        for n in [0, 1, 63, 64, 65, 127, 128, 8191, 8192, 8193, 16384, 20000] {
            check(&vec![b'x'; n], &odd);
            check(&b"ab ".repeat(n)[..n], &odd);
            check(&b"1 ".repeat(n), &odd);
        }
    }

    #[test]
    fn characters_may_cross_blocks_and_batches() {
        let text = "\u{e9} e\u{301}\u{301} \u{301}\u{201c}\u{4e2d}\u{200c}\u{10400}\u{200c}\u{1f600}a".as_bytes();
        for shift in (0..70).chain(BATCH_BYTES - 40..BATCH_BYTES) {
            let shifted = [&vec![b' '; shift][..], text, b"\xe4\xb8 \x80a\xe0\x81\x81\xc3"].concat();
            check(&shifted, &ByteSet::new(|_| false));
        }
    }

    /// Generates up to 20,000 bytes: a third spaces, a third letters, and a third arbitrary bytes. Each random `u64`
    /// yields four bytes, because proptest is slow at generating single bytes.
    fn text() -> impl Strategy<Value = Vec<u8>> {
        let byte = |&[kind, byte]: &[u8; 2]| [b' ', b'a', byte][usize::from(kind) % 3];
        (prop::collection::vec(any::<u64>(), 0..5_000), 0usize..4).prop_map(move |(words, less)| {
            let bytes =
                words.iter().flat_map(|word| word.to_le_bytes().as_chunks().0.iter().map(byte).collect::<Vec<_>>());
            bytes.take((words.len() * 4).saturating_sub(less)).collect::<Vec<u8>>()
        })
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(if cfg!(miri) { 4 } else { 256 }))]
        #[test]
        fn all_instruction_sets_find_the_same_runs(
            bytes in text(),
            mask in any::<[u64; 4]>(),
        ) {
            check(&bytes, &ByteSet::new(|b| mask[usize::from(b) / 64] >> (b % 64) & 1 == 1));
        }
    }
}
