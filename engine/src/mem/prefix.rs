//! Compares most keys by one number.

use super::hash::pack;

/// The first eight bytes of a key, as a number with the same sort order.
#[inline(always)]
pub(crate) fn prefix_of(key: &[u8]) -> u64 {
    match key.first_chunk::<8>() {
        Some(first) => u64::from_be_bytes(*first),
        None => {
            let [padded, _] = pack(key);
            padded.swap_bytes()
        }
    }
}
