//! Memory from `mmap`: input files without a copy, and zeroed arrays on huge pages.
//!
//! Huge pages save the TLB misses of random access to the tables.

use std::fs::File;
use std::ops::{Deref, DerefMut};
use std::os::fd::AsRawFd;
use std::{io, ptr, slice};

use crate::or_exit;

const PAGE_BYTES: usize = 4096;
const HUGE_PAGE_BYTES: usize = 2 << 20;

/// Maps a file until the process ends. The file must not be empty.
pub fn map_file(path: &str) -> &'static [u8] {
    let file = or_exit(File::open(path), path);
    let bytes = or_exit(file.metadata(), path).len() as usize;
    let start = or_exit(mmap(bytes, libc::PROT_READ, libc::MAP_SHARED, file.as_raw_fd()), path);
    // SAFETY: The mapping is never removed, and inputs do not change during a benchmark.
    unsafe { slice::from_raw_parts(start.cast(), bytes) }
}

fn mmap(bytes: usize, protection: i32, flags: i32, descriptor: i32) -> io::Result<*mut libc::c_void> {
    // SAFETY: The kernel chooses an unused address.
    let start = unsafe { libc::mmap(ptr::null_mut(), bytes, protection, flags, descriptor, 0) };
    if start == libc::MAP_FAILED { Err(io::Error::last_os_error()) } else { Ok(start) }
}

/// An array in its own mapping, on huge pages if it fills one. Untouched pages use no memory.
pub struct Pages<T> {
    start: *mut T,
    len: usize,
    mapped_bytes: usize,
}

// SAFETY: `Pages` owns its items, as a `Vec` does.
unsafe impl<T: Send> Send for Pages<T> {}
// SAFETY: Safe code can only read through a shared reference.
unsafe impl<T: Sync> Sync for Pages<T> {}

impl<T> Pages<T> {
    /// # Safety
    /// Zero bytes must be a valid `T`.
    pub unsafe fn zeroed(len: usize) -> Self {
        let bytes = (len * size_of::<T>()).max(PAGE_BYTES);
        let huge = bytes >= HUGE_PAGE_BYTES;
        let mapped_bytes = bytes.next_multiple_of(if huge { HUGE_PAGE_BYTES } else { PAGE_BYTES });
        let (protection, flags) = (libc::PROT_READ | libc::PROT_WRITE, libc::MAP_PRIVATE | libc::MAP_ANONYMOUS);
        let start = or_exit(mmap(mapped_bytes, protection, flags, -1), "mmap");
        if huge {
            // SAFETY: The range is the new mapping, and this advice does not change its content.
            unsafe { libc::madvise(start, mapped_bytes, libc::MADV_HUGEPAGE) };
        }
        Self { start: start.cast(), len, mapped_bytes }
    }

    /// For writes without bounds checks, also from several threads.
    pub fn start(&self) -> *mut T {
        self.start
    }
}

impl<T> Deref for Pages<T> {
    type Target = [T];

    fn deref(&self) -> &[T] {
        // SAFETY: The mapping holds `len` valid items.
        unsafe { slice::from_raw_parts(self.start, self.len) }
    }
}

impl<T> DerefMut for Pages<T> {
    fn deref_mut(&mut self) -> &mut [T] {
        // SAFETY: The mapping holds `len` valid items, and the borrow is exclusive.
        unsafe { slice::from_raw_parts_mut(self.start, self.len) }
    }
}

impl<T> Drop for Pages<T> {
    fn drop(&mut self) {
        // SAFETY: `self` owns the mapping, and no borrow outlives it.
        unsafe { libc::munmap(self.start.cast(), self.mapped_bytes) };
    }
}

/// Starts to load the cache line of `address`, which need not be valid.
#[inline(always)]
pub fn prefetch<T>(address: *const T) {
    use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
    // SAFETY: A prefetch never faults, and every x86-64 processor has the instruction.
    unsafe { _mm_prefetch(address.cast(), _MM_HINT_T0) }
}
