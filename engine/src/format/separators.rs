//! Finds the bytes that end records, 64 bytes at a time. Most records are short, so starting a separate search for each
//! record would cost more than processing it.

use crate::mem::prefetch::{AHEAD, prefetch};

/// Yields the offset of each byte that equals one of the `N` wanted bytes.
#[derive(Debug)]
pub(crate) struct Separators<'c, const N: usize> {
    pub(crate) bytes: &'c [u8],
    pub(crate) wanted: [u8; N],
    mask: u64,
    /// Offset of the next 64-byte block to scan.
    next: usize,
}

impl<'c, const N: usize> Separators<'c, N> {
    #[inline(always)]
    pub(crate) fn of(wanted: [u8; N], bytes: &'c [u8]) -> Self {
        Self { bytes, wanted, mask: 0, next: 0 }
    }

    #[inline(always)]
    fn mask(&self, block: &[u8; 64]) -> u64 {
        self.wanted.iter().fold(0, |mask, byte| mask | mask_of(*byte, block))
    }

    #[inline(always)]
    pub(crate) fn next(&mut self) -> Option<usize> {
        while self.mask == 0 {
            if self.next >= self.bytes.len() {
                return None;
            }

            let block = &self.bytes[self.next..];
            prefetch(block.as_ptr().addr() + AHEAD);
            self.mask = match block.first_chunk() {
                Some(block) => self.mask(block),
                None => {
                    let mut last = [0; 64];
                    last[..block.len()].copy_from_slice(block);
                    let within_block = (1 << block.len()) - 1;
                    self.mask(&last) & within_block
                }
            };
            self.next += 64;
        }

        let block_start = self.next - 64;
        let offset = block_start + self.mask.trailing_zeros() as usize;
        // Clear the lowest set bit.
        self.mask &= self.mask - 1;
        Some(offset)
    }
}

/// Bit `i` is set where `block[i]` is `byte`.
#[inline(always)]
fn mask_of(byte: u8, block: &[u8; 64]) -> u64 {
    #[cfg(target_arch = "x86_64")]
    {
        use std::arch::x86_64::*;
        let mut mask = 0u64;
        let (quarters, _) = block.as_chunks::<16>();
        for (i, quarter) in quarters.iter().enumerate() {
            // SAFETY: SSE2 is part of x86-64, and `quarter` has 16 bytes.
            let bits = unsafe {
                let bytes = _mm_loadu_si128(quarter.as_ptr().cast());
                let same = _mm_cmpeq_epi8(bytes, _mm_set1_epi8(byte as i8));
                _mm_movemask_epi8(same) as u32
            };
            mask |= u64::from(bits) << (16 * i);
        }
        mask
    }

    #[cfg(not(target_arch = "x86_64"))]
    {
        let mut mask = 0u64;
        for (i, other) in block.iter().enumerate() {
            mask |= u64::from(*other == byte) << i;
        }
        mask
    }
}
