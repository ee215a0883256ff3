//! Splits text into words, the maximal runs of `[A-Za-z0-9]`, with AVX-512, AVX2 or SSE2.
//!
//! It classifies 64 bytes at a time into a bit mask and turns the mask's transitions into offsets, so no branch depends
//! on a single byte. It hashes and prefetches a batch of words before the sink probes its table for any of them.

use std::arch::x86_64::*;
use std::mem::transmute;

/// Vector loads may read this many bytes past the text.
pub const PADDING_BYTES: usize = 64;
pub const BATCH_WORDS: usize = 128;
const KEY_BYTES: usize = size_of::<Key>();
/// Text is scanned in blocks, so that the offsets stay in the cache.
const BLOCK_BYTES: usize = 8192;

/// A word of at most 16 bytes, padded with zeros.
pub type Key = [u64; 2];

pub trait Sink {
    fn prefetch(&self, hash: u64);
    /// Receives at most `BATCH_WORDS` words.
    fn add_batch(&mut self, keys: &[Key], hashes: &[u64]);
    /// Receives a word that does not fit a `Key`.
    fn add_long(&mut self, word: &[u8]);
}

#[inline(always)]
pub fn hash(key: Key) -> u64 {
    let product = u128::from(key[0] ^ 0x9e37_79b9_7f4a_7c15) * u128::from(key[1] ^ 0xc2b2_ae3d_27d4_eb4f);
    product as u64 ^ (product >> 64) as u64
}

/// Passes the words of `padded[..len]` to `sink`. At least `PADDING_BYTES` of any value must follow them.
pub fn tokenize(padded: &[u8], len: usize, sink: &mut impl Sink) {
    use is_x86_feature_detected as has;
    assert!(u32::try_from(len).is_ok() && len + PADDING_BYTES <= padded.len());
    // SAFETY: The padding was checked. Processors with the tested features also have the others of that variant.
    unsafe {
        if has!("avx512vbmi2") && has!("avx512bw") && has!("avx512vl") {
            Avx512::tokenize(padded.as_ptr(), len, sink)
        } else if has!("avx2") && has!("bmi2") {
            Avx2::tokenize(padded.as_ptr(), len, sink)
        } else {
            Sse2::tokenize(padded.as_ptr(), len, sink)
        }
    }
}

/// The body of every `Simd::tokenize`, with the same preconditions. Inlining compiles it for each instruction set.
#[inline(always)]
unsafe fn scan<S: Simd>(text: *const u8, len: usize, sink: &mut impl Sink) {
    // Starts and ends of words alternate. The spare room is for the surplus writes of `write_offsets`.
    let mut edges = [0u32; BLOCK_BYTES + 128];
    let mut keys = [[0; 2]; BATCH_WORDS];
    let mut hashes = [0; BATCH_WORDS];
    let (mut edge_count, mut batched, mut in_word) = (0, 0, 0);
    for block in (0..len).step_by(BLOCK_BYTES) {
        let end = (block + BLOCK_BYTES).min(len);
        // SAFETY: The text is padded. A block has at most one edge per byte, and at most one edge is left over.
        edge_count += unsafe { find_edges::<S>(text, block, end, &mut in_word, edges.as_mut_ptr().add(edge_count)) };
        if end == len && edge_count % 2 == 1 {
            edges[edge_count] = len as u32;
            edge_count += 1;
        }
        // With an iterator and `continue`, the compiler reloads the vector constants for every word.
        for word in 0..edge_count / 2 {
            // SAFETY: Edges ascend and lie within the padded text. `batched` is reset when the batch arrays are full.
            unsafe {
                let start = *edges.get_unchecked(2 * word) as usize;
                let word_len = *edges.get_unchecked(2 * word + 1) as usize - start;
                if word_len <= KEY_BYTES {
                    let key = S::load_key(text.add(start), word_len);
                    let hash = hash(key);
                    *keys.get_unchecked_mut(batched) = key;
                    *hashes.get_unchecked_mut(batched) = hash;
                    sink.prefetch(hash);
                    batched += 1;
                    if batched == BATCH_WORDS {
                        sink.add_batch(&keys, &hashes);
                        batched = 0;
                    }
                } else {
                    sink.add_long(std::slice::from_raw_parts(text.add(start), word_len));
                }
            }
        }
        // An unpaired edge starts a word that ends in a later block.
        edges[0] = edges[edge_count & !1];
        edge_count %= 2;
    }
    sink.add_batch(&keys[..batched], &hashes[..batched]);
}

/// Writes the offsets in `at..end` where words start or end, and returns their number. `in_word` is 1 within a word.
///
/// # Safety
/// As for `Simd::tokenize`. `edges` needs room for one offset per byte, plus 64.
#[inline(always)]
unsafe fn find_edges<S: Simd>(text: *const u8, mut at: usize, end: usize, in_word: &mut u64, edges: *mut u32) -> usize {
    let mut transitions = |mask: u64| mask ^ (mask << 1 | std::mem::replace(in_word, mask >> 63));
    let mut count = 0;
    // SAFETY: Loads start before `end`, so they end within the padding. The caller provides the room.
    unsafe {
        while at + 64 <= end {
            count += S::write_offsets(transitions(S::word_mask(text.add(at))), at as u32, edges.add(count));
            at += 64;
        }
        if at < end {
            let mask = S::word_mask(text.add(at)) & ((1 << (end - at)) - 1);
            count += S::write_offsets(transitions(mask), at as u32, edges.add(count));
        }
    }
    count
}

/// The steps that differ between instruction sets. Callers must know that the processor has the set.
trait Simd {
    /// `text` must have `len + PADDING_BYTES` readable bytes.
    unsafe fn tokenize(text: *const u8, len: usize, sink: &mut impl Sink);

    /// Reads 64 bytes and sets one bit for each letter or digit.
    unsafe fn word_mask(text: *const u8) -> u64;

    /// Writes `base` plus the position of each set bit and returns their number. May overwrite 64 offsets.
    #[inline(always)]
    unsafe fn write_offsets(mut bits: u64, base: u32, mut offsets: *mut u32) -> usize {
        let count = bits.count_ones() as usize;
        while bits != 0 {
            // Surplus writes are cheaper than a branch for each bit.
            for _ in 0..4 {
                // SAFETY: There are at most 16 rounds of four writes.
                unsafe {
                    offsets.write(base.wrapping_add(bits.trailing_zeros()));
                    offsets = offsets.add(1);
                }
                bits &= bits.wrapping_sub(1);
            }
        }
        count
    }

    /// `len` must be at most 16. May read 16 bytes.
    #[inline(always)]
    unsafe fn load_key(word: *const u8, len: usize) -> Key {
        /// 16 bytes of ones, then 16 of zeros, in one cache line.
        #[repr(align(64))]
        struct Window([u128; 2]);
        static WINDOW: Window = Window([u128::MAX, 0]);
        // SAFETY: The mask starts within the first 17 bytes of the window, and `word` has 16 readable bytes.
        unsafe {
            let mask = _mm_loadu_si128(WINDOW.0.as_ptr().byte_add(KEY_BYTES - len).cast());
            transmute(_mm_and_si128(_mm_loadu_si128(word.cast()), mask))
        }
    }
}

struct Sse2;

impl Simd for Sse2 {
    unsafe fn tokenize(text: *const u8, len: usize, sink: &mut impl Sink) {
        // SAFETY: The preconditions are the same.
        unsafe { scan::<Self>(text, len, sink) }
    }

    #[inline(always)]
    unsafe fn word_mask(text: *const u8) -> u64 {
        let mut mask = 0;
        for offset in [0, 16, 32, 48] {
            // SAFETY: The caller provides 64 bytes.
            unsafe {
                let bytes = _mm_loadu_si128(text.add(offset).cast());
                let letter = _mm_sub_epi8(_mm_or_si128(bytes, _mm_set1_epi8(0x20)), _mm_set1_epi8(b'a' as i8));
                let digit = _mm_sub_epi8(bytes, _mm_set1_epi8(b'0' as i8));
                let is_letter = _mm_cmpeq_epi8(_mm_min_epu8(letter, _mm_set1_epi8(25)), letter);
                let is_digit = _mm_cmpeq_epi8(_mm_min_epu8(digit, _mm_set1_epi8(9)), digit);
                mask |= u64::from(_mm_movemask_epi8(_mm_or_si128(is_letter, is_digit)) as u32) << offset;
            }
        }
        mask
    }
}

struct Avx2;

impl Simd for Avx2 {
    #[target_feature(enable = "avx2,bmi1,bmi2,popcnt,lzcnt")]
    unsafe fn tokenize(text: *const u8, len: usize, sink: &mut impl Sink) {
        // SAFETY: The preconditions are the same.
        unsafe { scan::<Self>(text, len, sink) }
    }

    #[inline(always)]
    unsafe fn word_mask(text: *const u8) -> u64 {
        let mut mask = 0;
        for offset in [0, 32] {
            // SAFETY: The caller provides 64 bytes and AVX2.
            unsafe {
                let bytes = _mm256_loadu_si256(text.add(offset).cast());
                let lower = _mm256_or_si256(bytes, _mm256_set1_epi8(0x20));
                let letter = _mm256_sub_epi8(lower, _mm256_set1_epi8(b'a' as i8));
                let digit = _mm256_sub_epi8(bytes, _mm256_set1_epi8(b'0' as i8));
                let is_letter = _mm256_cmpeq_epi8(_mm256_min_epu8(letter, _mm256_set1_epi8(25)), letter);
                let is_digit = _mm256_cmpeq_epi8(_mm256_min_epu8(digit, _mm256_set1_epi8(9)), digit);
                mask |= u64::from(_mm256_movemask_epi8(_mm256_or_si256(is_letter, is_digit)) as u32) << offset;
            }
        }
        mask
    }
}

struct Avx512;

impl Simd for Avx512 {
    #[target_feature(enable = "avx512f,avx512bw,avx512vl,avx512vbmi2,bmi1,bmi2,popcnt,lzcnt")]
    unsafe fn tokenize(text: *const u8, len: usize, sink: &mut impl Sink) {
        // SAFETY: The preconditions are the same.
        unsafe { scan::<Self>(text, len, sink) }
    }

    #[inline(always)]
    unsafe fn word_mask(text: *const u8) -> u64 {
        // SAFETY: The caller provides 64 bytes and AVX-512.
        unsafe {
            let bytes = _mm512_loadu_si512(text.cast());
            let letter = _mm512_sub_epi8(_mm512_or_si512(bytes, _mm512_set1_epi8(0x20)), _mm512_set1_epi8(b'a' as i8));
            let digit = _mm512_sub_epi8(bytes, _mm512_set1_epi8(b'0' as i8));
            _mm512_cmplt_epu8_mask(letter, _mm512_set1_epi8(26)) | _mm512_cmplt_epu8_mask(digit, _mm512_set1_epi8(10))
        }
    }

    #[inline(always)]
    unsafe fn write_offsets(bits: u64, base: u32, offsets: *mut u32) -> usize {
        const POSITIONS: [u8; 64] = {
            let (mut positions, mut bit) = ([0; 64], 0);
            while bit < 64 {
                positions[bit] = bit as u8;
                bit += 1;
            }
            positions
        };
        let count = bits.count_ones() as usize;
        // SAFETY: The caller provides AVX-512 and room for four vectors of 16 offsets.
        unsafe {
            let set = _mm512_maskz_compress_epi8(bits, _mm512_loadu_si512(POSITIONS.as_ptr().cast()));
            let (base, vectors) = (_mm512_set1_epi32(base as i32), offsets.cast::<__m512i>());
            vectors.write_unaligned(_mm512_add_epi32(_mm512_cvtepu8_epi32(_mm512_castsi512_si128(set)), base));
            if count > 16 {
                let second = _mm512_cvtepu8_epi32(_mm512_extracti32x4_epi32(set, 1));
                vectors.add(1).write_unaligned(_mm512_add_epi32(second, base));
                if count > 32 {
                    let third = _mm512_cvtepu8_epi32(_mm512_extracti32x4_epi32(set, 2));
                    vectors.add(2).write_unaligned(_mm512_add_epi32(third, base));
                    let fourth = _mm512_cvtepu8_epi32(_mm512_extracti32x4_epi32(set, 3));
                    vectors.add(3).write_unaligned(_mm512_add_epi32(fourth, base));
                }
            }
        }
        count
    }

    #[inline(always)]
    unsafe fn load_key(word: *const u8, len: usize) -> Key {
        // SAFETY: The caller provides AVX-512, and the mask limits the load to the word.
        unsafe { transmute(_mm_maskz_loadu_epi8(_bzhi_u32(0xffff, len as u32) as u16, word.cast())) }
    }
}
