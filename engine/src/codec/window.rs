//! The memory budget for the windows of zstd and xz, which hold the most recently decoded bytes. The operating system
//! commits a window's pages only as they are written, so a small zstd file may declare a window of any size.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::ZSTD_WINDOW_LOG_MAX;

/// Window size in bytes that any decoder may use without drawing on the shared budget.
const FREE: u64 = 1 << ZSTD_WINDOW_LOG_MAX;

/// A decoder's share of the job's memory budget for windows larger than `FREE`.
#[derive(Debug, Default)]
pub(crate) struct Windows {
    available: Arc<AtomicU64>,
    share: u64,
}

impl Windows {
    pub(crate) fn new(bytes: u64) -> Self {
        Self { available: Arc::new(bytes.into()), share: 0 }
    }

    /// The largest window that this decoder could currently get, in bytes.
    pub(super) fn limit(&self) -> u64 {
        FREE.max(self.share + self.available.load(Ordering::Relaxed))
    }

    /// Grows this decoder's share to `bytes`. Returns false if the budget has too little left.
    pub(super) fn grow(&mut self, bytes: u64) -> bool {
        if bytes <= FREE.max(self.share) {
            return true;
        }

        let take = |available: u64| available.checked_sub(bytes - self.share);
        let taken = self.available.try_update(Ordering::Relaxed, Ordering::Relaxed, take);
        if taken.is_err() {
            return false;
        }
        self.share = bytes;
        true
    }
}

/// A clone draws on the same budget, and starts with an empty share.
impl Clone for Windows {
    fn clone(&self) -> Self {
        Self { available: self.available.clone(), share: 0 }
    }
}

impl Drop for Windows {
    fn drop(&mut self) {
        self.available.fetch_add(self.share, Ordering::Relaxed);
    }
}
