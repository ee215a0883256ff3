//! Tunes glibc's allocator for processes that run many tasks.

/// Makes the allocator keep freed memory, so that a task reuses the previous task's buffers. Faulting in fresh pages
/// would take a fifth of a short task's time.
///
/// Once glibc has freed an mmapped block of `block_bytes`, it serves smaller allocations from the heap, and trims the
/// heap only when more than twice that size is free (mallopt(3), `M_MMAP_THRESHOLD`).
pub fn keep_freed_memory(block_bytes: usize) {
    let block = Vec::<u8>::with_capacity(block_bytes);
    drop(std::hint::black_box(block));
}

/// Makes the allocator return large freed blocks to the system while a job with `job_memory` bytes runs. By itself,
/// glibc keeps up to 64 MiB for each thread once it has seen large blocks, such as those of large rows.
#[cfg(target_env = "gnu")]
pub fn fit_freed_memory(job_memory: u64) {
    use std::sync::atomic::{AtomicBool, Ordering};

    /// The largest value of `M_MMAP_THRESHOLD`.
    const MAX_BLOCK_BYTES: u64 = 32 << 20;
    /// The largest kept block is this fraction of the memory.
    const SHARE: u64 = 16;
    /// After one call of `mallopt`, glibc no longer adapts its thresholds.
    static IS_FIXED: AtomicBool = AtomicBool::new(false);

    let block_bytes = (job_memory / SHARE).min(MAX_BLOCK_BYTES);
    if block_bytes == MAX_BLOCK_BYTES && !IS_FIXED.load(Ordering::Relaxed) {
        return;
    }

    IS_FIXED.store(true, Ordering::Relaxed);
    // SAFETY: `mallopt` takes no pointers, and holds the allocator's lock while it sets a parameter.
    unsafe {
        libc::mallopt(libc::M_MMAP_THRESHOLD, block_bytes as libc::c_int);
        libc::mallopt(libc::M_TRIM_THRESHOLD, 2 * block_bytes as libc::c_int);
    }
}

/// Other allocators return large blocks by themselves.
#[cfg(not(target_env = "gnu"))]
pub fn fit_freed_memory(_: u64) {}
