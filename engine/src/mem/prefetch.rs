//! Brings memory into the cache before it is needed.
//!
//! Random addresses in a large table or input also miss the TLB, and an access stalls the instructions after it until
//! its address is translated. So the latencies add up if there is other work between the accesses, but overlap in a
//! tight loop. If nearly all accesses miss the cache, the loop uses [`touch`], because a processor may drop a
//! [`prefetch`] when all its buffers for misses are in use.

/// Bytes in a cache line.
pub(crate) const LINE: usize = 64;
/// Distance in bytes at which a scan prefetches. The hardware's own prefetcher stops at the end of a page.
pub(crate) const AHEAD: usize = 2048;
/// Number of items that are touched in one loop. Their cache lines fit the L1 cache.
pub(crate) const TOUCHED: usize = 128;

/// Prefetches the cache line of an address, which need not be valid.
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

/// Touches the first cache lines of at most [`TOUCHED`] records. The hardware's own prefetcher handles the rest of each
/// record.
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
    // Compute all addresses first: each extra instruction in the loop that loads the bytes reduces the number of cache
    // misses that overlap.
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

/// Tracks which items a loop over a slice must touch next.
#[derive(Default)]
pub(crate) struct Untouched {
    /// Index of the first item that was not touched.
    from: usize,
}

impl Untouched {
    /// The items to touch before the item `at` is read; usually `None`.
    #[inline(always)]
    pub(crate) fn at<'i, T>(&mut self, items: &'i [T], at: usize) -> Option<&'i [T]> {
        if at < self.from {
            return None;
        }
        self.from = items.len().min(at + TOUCHED);
        items.get(at..self.from)
    }
}
