//! Brings memory into the cache before it is needed.
//!
//! Random accesses to a large table or input miss the TLB as well as the cache, and each access stalls the following
//! instructions until its address is translated. These latencies add up if other work separates the accesses, but they
//! overlap if the accesses are made in a tight loop. If nearly all accesses miss the cache, such a loop uses [`touch`],
//! because the processor may drop a [`prefetch`] when too many misses are outstanding.

/// Bytes in a cache line.
pub(crate) const LINE: usize = 64;
/// How far ahead a sequential scan prefetches, in bytes. Needed because the hardware prefetcher stops at the end of a
/// page.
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

/// Loads a value and discards it, which brings its cache line into the cache.
#[inline(always)]
pub(crate) fn touch<T: Copy>(value: &T) {
    // SAFETY: a reference is valid for reads.
    unsafe { std::ptr::read_volatile(value) };
}

/// Touches the first cache lines of at most [`TOUCHED`] records. The hardware's own prefetcher handles the rest of each
/// record.
#[inline(always)]
pub(crate) fn touch_starts<'r>(records: impl Iterator<Item = &'r [u8]>) {
    let bytes = records.map(|record| {
        let start = &record[..record.len().min(3 * LINE)];
        let Some(first) = start.first() else { return [&0; 3] };
        let middle = &start[start.len() / 2];
        let last = &start[start.len() - 1];
        [first, middle, last]
    });
    touch_bytes(bytes);
}

/// Touches `N` bytes of each of at most [`TOUCHED`] items.
#[inline(always)]
pub(crate) fn touch_bytes<'b, const N: usize>(items: impl Iterator<Item = [&'b u8; N]>) {
    // Compute all addresses first: each extra instruction in the loop that loads the bytes reduces the number of cache
    // misses that overlap.
    let mut bytes = [[&0; N]; TOUCHED];
    let mut n = 0;
    for (slot, item) in bytes.iter_mut().zip(items) {
        *slot = item;
        n += 1;
    }
    touch_all(&bytes[..n]);
}

#[inline(never)]
fn touch_all<const N: usize>(bytes: &[[&u8; N]]) {
    for item in bytes {
        for byte in item {
            touch(*byte);
        }
    }
}

/// Tracks which items a loop over a slice must touch next.
#[derive(Default)]
pub(crate) struct Untouched {
    /// Index of the first item that was not touched.
    from: usize,
}

impl Untouched {
    /// The next batch of items to touch before the item at `index` is read. `None` if that item was already touched,
    /// which is the usual case.
    #[inline(always)]
    pub(crate) fn next_batch<'i, T>(&mut self, items: &'i [T], index: usize) -> Option<&'i [T]> {
        if index < self.from {
            return None;
        }
        self.from = items.len().min(index + TOUCHED);
        items.get(index..self.from)
    }
}
