//! The system's memory pages. Their size is 4 KiB on x86-64, and 4, 16 or 64 KiB on arm64, depending on the kernel.

use std::ops::Range;

use memmap2::{Mmap, UncheckedAdvice};

/// The page size in bytes.
pub(crate) fn size() -> usize {
    rustix::param::page_size()
}

/// Drops the pages of a range from memory. The page that contains the range's end is kept, because the next range
/// begins there.
///
/// # Safety
///
/// `map` must be backed by a file throughout, so that the kernel can reload the same bytes on the next access.
pub(crate) unsafe fn release(map: &Mmap, range: Range<usize>) {
    let end = range.end.min(map.len());
    let pages = aligned(range.start..end, size());
    if !pages.is_empty() {
        // SAFETY: the caller guarantees that the mapping is backed by a file.
        let _ = unsafe { map.unchecked_advise_range(UncheckedAdvice::DontNeed, pages.start, pages.len()) };
    }
}

fn aligned(range: Range<usize>, page: usize) -> Range<usize> {
    let round_down = |offset: usize| offset / page * page;
    round_down(range.start)..round_down(range.end)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adjacent_ranges_release_each_page_once_whatever_its_size() {
        for page in [4 << 10, 16 << 10, 64 << 10] {
            let ranges = (0..100).map(|n| aligned(n * 10_000..(n + 1) * 10_000, page));
            let released = Vec::from_iter(ranges.flat_map(|pages| pages.step_by(page)));
            assert_eq!(released, Vec::from_iter((0..1_000_000 / page).map(|n| n * page)));
        }
    }
}
