//! Memory in huge pages, for tables, sort buffers and arenas.
//!
//! With 4 KiB pages, random accesses to gigabytes of memory miss the TLB. Huge pages make a word count over 1.2 GB of
//! input 1.3 to 1.6 times faster. Memory is mapped straight from the system, so that a large table costs nothing until
//! it is touched and is freed at once when dropped. Small or short-lived blocks come from the heap instead.

use std::alloc::{Layout, alloc, alloc_zeroed, dealloc, handle_alloc_error};
use std::marker::PhantomData;
use std::mem::MaybeUninit;
use std::ops::{Deref, DerefMut};

use super::prefetch::LINE;

const HUGE: usize = 2 << 20;

/// Requests huge pages for a vector with a capacity of at least 8 MiB. Filling it then causes fewer page faults.
pub(crate) fn prefer_huge_pages<T>(items: &mut Vec<T>) {
    let capacity_bytes = items.capacity() * size_of::<T>();
    if cfg!(miri) || capacity_bytes < 4 * HUGE {
        return;
    }

    // Round the start down to a page boundary. If `madvise` covered only part of the allocator's mapping, the kernel
    // would split the mapping, and `mremap` could then not grow it.
    let before = items.as_ptr().addr() % super::pages::size();
    #[cfg(target_os = "linux")]
    // SAFETY: the advice changes no contents, and the kernel checks the range. If it is ignored, only speed suffers.
    unsafe {
        let page_start = items.as_mut_ptr().cast::<u8>().wrapping_sub(before);
        libc::madvise(page_start.cast(), before + capacity_bytes, libc::MADV_HUGEPAGE);
    }
}

/// Makes room for `len` items in a vector that is accessed at random. Beyond 1 MiB, it moves to huge pages. Its spare
/// capacity takes no memory until it is touched.
pub(crate) fn reserve_for_random_access<T>(items: &mut Vec<T>, len: usize) {
    const SMALL_BYTES: usize = 1 << 20;
    const LARGE_BYTES: usize = 32 << 20;

    if len <= items.capacity() || len * size_of::<T>() <= SMALL_BYTES {
        return;
    }

    let mut larger = Vec::with_capacity((2 * len).max(LARGE_BYTES / size_of::<T>()));
    prefer_huge_pages(&mut larger);
    larger.append(items);
    *items = larger;
}

enum Backing {
    /// Kept only to be unmapped on drop.
    Mapped(#[expect(dead_code, reason = "unmapped when dropped")] memmap2::MmapMut),
    Allocated(*mut u8, Layout),
}

/// An allocation of `len` values of `T`. The values are `MaybeUninit` even if the memory is zeroed, because only the
/// caller knows whether zero bytes are a valid `T`.
pub(crate) struct Pages<T> {
    start: *mut T,
    len: usize,
    backing: Backing,
    owns: PhantomData<T>,
}

// SAFETY: `Pages` owns its memory, as a `Vec` does.
unsafe impl<T: Send> Send for Pages<T> {}
// SAFETY: shared access hands out `&T` only.
unsafe impl<T: Sync> Sync for Pages<T> {}

impl<T> Pages<T> {
    /// Allocates `len` values, filled with zero bytes. Aborts the process if memory is exhausted, as any failed
    /// allocation does.
    pub(crate) fn zeroed(len: usize) -> Self {
        let layout = Self::layout(len);
        if layout.size() < HUGE + LINE || cfg!(miri) {
            return Self::from_heap(len, alloc_zeroed);
        }

        // Map one extra huge page, so that the start can be rounded up to a huge page boundary.
        let mapped_len = layout.size() - LINE + HUGE;
        let Ok(mut map) = memmap2::MmapOptions::new().len(mapped_len).map_anon() else { handle_alloc_error(layout) };

        // If the kernel ignores the advice, only speed suffers.
        #[cfg(target_os = "linux")]
        let _ = map.advise(memmap2::Advice::HugePage);
        let skip = map.as_ptr().align_offset(HUGE);

        // SAFETY: the mapping is longer than `skip`, which is less than one huge page.
        let start = unsafe { map.as_mut_ptr().add(skip) };
        Self { start: start.cast(), len, backing: Backing::Mapped(map), owns: PhantomData }
    }

    /// Allocates `len` uninitialised values on the heap. Meant for memory that may be short-lived and only partly used.
    pub(crate) fn uncleared(len: usize) -> Self {
        Self::from_heap(len, alloc)
    }

    fn from_heap(len: usize, allocate: unsafe fn(Layout) -> *mut u8) -> Self {
        let layout = Self::layout(len);
        // SAFETY: the size is not zero.
        let block = unsafe { allocate(layout) };
        if block.is_null() {
            handle_alloc_error(layout);
        }
        let to_next_line = block.addr().wrapping_neg() % LINE;
        let start = block.wrapping_add(to_next_line);
        Self { start: start.cast(), len, backing: Backing::Allocated(block, layout), owns: PhantomData }
    }

    fn layout(len: usize) -> Layout {
        const { assert!(align_of::<T>() <= LINE, "huge pages are aligned, small ones to a cache line") };
        // Allocate an extra cache line, and let `from_heap` align the start. glibc 2.36 does not reuse freed blocks for
        // requests with cache-line alignment, so the heap would grow with each spill.
        let size = len * size_of::<T>() + LINE;
        Layout::from_size_align(size, align_of::<u8>()).unwrap_or(Layout::new::<[u8; LINE]>())
    }

    /// Faults in every huge page by writing to it. This helps callers that read all pages before they write: on a read,
    /// the kernel maps a shared page of zeros, and it must interrupt all threads to replace that page at the first
    /// write.
    pub(crate) fn touch(&mut self) {
        if let Backing::Mapped(_) = self.backing {
            for offset in (0..self.bytes()).step_by(HUGE) {
                // SAFETY: `offset` is within the allocation, whose bytes are already zero.
                unsafe { self.start.cast::<u8>().add(offset).write_volatile(0) }
            }
        }
    }

    pub(crate) fn as_ptr(&self) -> *mut T {
        self.start
    }

    /// Bytes of address space, all of which may become resident.
    pub(crate) fn bytes(&self) -> usize {
        self.len * size_of::<T>()
    }

    /// Reinterprets the allocation as bytes, without zeroing it.
    pub(crate) fn into_bytes(self) -> Pages<u8> {
        let whole = std::mem::ManuallyDrop::new(self);
        // SAFETY: `whole` is not dropped, so the allocation keeps a single owner.
        let backing = unsafe { std::ptr::read(&whole.backing) };
        Pages { start: whole.start.cast(), len: whole.bytes(), backing, owns: PhantomData }
    }

    /// Replaces the memory by zeroed memory.
    pub(crate) fn clear(&mut self) {
        *self = Self::zeroed(self.len);
    }
}

impl<T> Deref for Pages<T> {
    type Target = [MaybeUninit<T>];
    fn deref(&self) -> &[MaybeUninit<T>] {
        // SAFETY: `start` is valid for `len` values for as long as `self` lives.
        unsafe { std::slice::from_raw_parts(self.start.cast(), self.len) }
    }
}

impl<T> DerefMut for Pages<T> {
    fn deref_mut(&mut self) -> &mut [MaybeUninit<T>] {
        // SAFETY: as above, and `self` is borrowed exclusively.
        unsafe { std::slice::from_raw_parts_mut(self.start.cast(), self.len) }
    }
}

impl<T> Drop for Pages<T> {
    fn drop(&mut self) {
        if let Backing::Allocated(start, layout) = self.backing {
            // SAFETY: allocated by `from_heap` with the same layout.
            unsafe { dealloc(start, layout) }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_keeps_the_contents_of_a_growing_vector() {
        let mut bytes = Vec::new();
        for round in 0..6 {
            bytes.resize(bytes.len() + 2 * HUGE + 1, round);
            prefer_huge_pages(&mut bytes);
        }
        assert!(bytes.chunks(2 * HUGE + 1).zip(0..).all(|(chunk, round)| chunk.iter().all(|byte| *byte == round)));
    }

    #[test]
    fn memory_is_zero_aligned_and_writable() {
        for len in [0, 1, 1000, (5 << 20) / 8] {
            let mut pages = Pages::<u64>::zeroed(len);
            assert_eq!(pages.len(), len);
            assert_eq!(pages.as_ptr().align_offset(64), 0);
            // SAFETY: zero is a value of u64.
            assert!(pages.iter().all(|v| unsafe { v.assume_init() } == 0));
            for (i, v) in pages.iter_mut().enumerate() {
                v.write(i as u64);
            }
            pages.clear();
            // SAFETY: as above.
            assert!(pages.iter().all(|v| unsafe { v.assume_init() } == 0));
            let mut bytes = pages.into_bytes();
            assert_eq!(bytes.len(), 8 * len);
            bytes.iter_mut().for_each(|b| {
                b.write(1);
            });
        }
    }
}
