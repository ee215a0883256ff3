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
