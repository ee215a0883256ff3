//! Brings memory into the cache before it is needed.
//!
//! Random addresses in a large table or input also miss the TLB, and an access holds up the instructions after it until
//! its address is translated. Accesses with other work between them therefore wait one after the other, while those of a
//! tight loop wait together. If nearly all of them miss the cache, the loop uses [`touch`], because a processor that
//! has no buffer left for a miss may drop a [`prefetch`].

/// Bytes in a cache line.
pub(crate) const LINE: usize = 64;
/// Distance in bytes at which a scan prefetches. The hardware's own prefetcher stops at the end of a page.
pub(crate) const AHEAD: usize = 2048;
/// Number of items that are touched in one loop. Their cache lines fit the L1 cache.
pub(crate) const TOUCHED: usize = 128;

/// Asks for the cache line of an address, which need not be valid.
#[inline(always)]
pub(crate) fn prefetch(address: usize) {
    #[cfg(target_arch = "x86_64")]
    // SAFETY: a prefetch never faults.
    unsafe {
        use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
        _mm_prefetch::<_MM_HINT_T0>(std::ptr::without_provenance(address));
    }
    #[cfg(not(target_arch = "x86_64"))]
    let _ = address;
}

/// Loads a value without using it.
#[inline(always)]
pub(crate) fn touch<T: Copy>(value: &T) {
    // SAFETY: a reference is valid for reads.
    unsafe { std::ptr::read_volatile(value) };
}

/// Touches the first cache lines of at most [`TOUCHED`] records. The hardware's own prefetcher takes over in the rest.
#[inline(always)]
pub(crate) fn touch_starts<'r>(records: impl Iterator<Item = &'r [u8]>) {
    touch_bytes(records.map(|record| match &record[..record.len().min(3 * LINE)] {
        start @ ([first, .., last] | [first @ last]) => [first, &start[start.len() / 2], last],
        [] => [&0; 3],
    }));
}

/// Touches `N` bytes of each of at most [`TOUCHED`] items.
#[inline(always)]
pub(crate) fn touch_bytes<'b, const N: usize>(items: impl Iterator<Item = [&'b u8; N]>) {
    // The bytes are found first: each instruction in the loop that waits for them lowers the number of misses that overlap.
    let (mut bytes, mut n) = ([[&0; N]; TOUCHED], 0);
    for (bytes, item) in bytes.iter_mut().zip(items) {
        (*bytes, n) = (item, n + 1);
    }
    touch_all(&bytes[..n]);
}

#[inline(never)]
fn touch_all<const N: usize>(bytes: &[[&u8; N]]) {
    bytes.iter().for_each(|some| some.iter().copied().for_each(touch));
}

/// Tells a loop over a slice which items to touch.
#[derive(Default)]
pub(crate) struct Untouched {
    /// Index of the first item that was not touched.
    from: usize,
}

impl Untouched {
    /// The items to touch before the item `at` is read; mostly `None`.
    #[inline(always)]
    pub(crate) fn at<'i, T>(&mut self, items: &'i [T], at: usize) -> Option<&'i [T]> {
        if at < self.from {
            return None;
        }
        self.from = items.len().min(at + TOUCHED);
        items.get(at..self.from)
    }
}
