//! Releases the pages of a mapped part behind a reader, so that a part need not fit into the job's memory.

use crate::input::load::HUGE_PAGE;
use crate::scratch::Mapping;

/// Pages are released once the reader has advanced by this many bytes.
const STEP: usize = 1 << 20;

/// Follows a reader that moves through a part from front to back.
pub(super) struct Trail<'p> {
    part: &'p dyn Mapping,
    /// The offset up to which the pages were released.
    released: usize,
}

impl<'p> Trail<'p> {
    pub(super) fn new(part: &'p dyn Mapping) -> Self {
        Self { part, released: 0 }
    }

    /// Notes that the reader has finished with all bytes before `offset`.
    pub(super) fn reach(&mut self, offset: usize) {
        if offset < self.released + STEP {
            return;
        }

        // A page fault may have mapped a whole huge page, and so bytes that were released before.
        let start = self.released.saturating_sub(HUGE_PAGE);
        self.part.release(start..offset);
        self.released = offset;
    }
}
