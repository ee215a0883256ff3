//! Loads a key of at most 16 bytes into two words, padded with zeros, without a branch on its length.

use crate::mem::hash::INLINE;

/// # Safety
/// Sixteen bytes must be readable at the key's start.
#[inline(always)]
pub(super) unsafe fn load_within(key: &[u8]) -> [u64; 2] {
    /// For each key length, the masks that keep only the key's bytes in the two words.
    const MASKS: [[u64; INLINE + 1]; 2] = {
        let mut masks = [[0; INLINE + 1]; 2];
        let mut len = 1;
        while len <= INLINE {
            let mask = u128::MAX >> (8 * (INLINE - len));
            masks[0][len] = mask as u64;
            masks[1][len] = (mask >> 64) as u64;
            len += 1;
        }
        masks
    };

    // SAFETY: guaranteed by the caller.
    let [low, high] = unsafe { key.as_ptr().cast::<[u64; 2]>().read_unaligned() };
    let low = u64::from_le(low) & MASKS[0][key.len()];
    let high = u64::from_le(high) & MASKS[1][key.len()];
    [low, high]
}

#[cfg(target_arch = "x86_64")]
#[inline]
#[target_feature(enable = "avx512f,avx512bw,avx512vl,bmi2")]
pub(super) fn load_masked(key: &[u8]) -> [u64; 2] {
    use std::arch::x86_64::*;
    let mask = _bzhi_u32(0xffff, key.len() as u32) as u16;
    // SAFETY: a masked load touches only the key's own bytes; both types are 16 plain bytes.
    unsafe { std::mem::transmute::<__m128i, [u64; 2]>(_mm_maskz_loadu_epi8(mask, key.as_ptr().cast())) }
}

#[cfg(all(test, target_arch = "x86_64"))]
mod tests {
    use super::*;
    use crate::mem::hash::pack;
    use crate::mem::isa::Isa;

    #[test]
    fn all_ways_to_load_a_key_agree() {
        let bytes: Vec<u8> = (1..=48).collect();
        for at in 0..16 {
            for n in 0..=16 {
                let key = &bytes[at..at + n];
                // SAFETY: 32 more bytes follow.
                assert_eq!(unsafe { load_within(key) }, pack(key));
                if Isa::available().contains(&Isa::Avx512) {
                    // SAFETY: the CPU supports AVX-512, as checked above.
                    assert_eq!(unsafe { load_masked(key) }, pack(key));
                }
            }
        }
    }
}
