//! Keeps a very large output out of the page cache. Cached output would evict input that the job still has to read. It
//! would also need fresh memory for every byte, which is slow in virtual machines.
//!
//! On Linux, `POSIX_FADV_DONTNEED` starts to write dirty pages and drops those that are clean (`mm/fadvise.c`). The
//! call is repeated periodically, so each round drops the pages whose write-back an earlier round started. The call
//! waits for the disk, so it runs on a separate thread.

#![expect(clippy::disallowed_types, reason = "parts are written here")]

use std::fs::File;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Arc, Mutex};

use rustix::fs::{Advice, fadvise};

use crate::sync::lock;

/// Bytes of output between two rounds.
const ROUND: u64 = 128 << 20;

/// Evicts the files of an output from the page cache. Dropping this value ends the background thread.
pub(crate) struct WriteBehind {
    files: Arc<Mutex<Vec<Arc<File>>>>,
    /// Bytes that were written to all files.
    written: AtomicU64,
    wake: SyncSender<()>,
}

impl WriteBehind {
    /// Starts the thread; `None` if it cannot be started.
    pub(crate) fn start() -> Option<Self> {
        let files = Arc::<Mutex<Vec<Arc<File>>>>::default();
        let (wake, rounds) = sync_channel(1);
        let shared = files.clone();
        let advise = move || {
            for () in rounds {
                let files = lock(&shared).clone();
                // Ignore errors: the advice only affects speed.
                for file in &files {
                    let _ = fadvise(file, 0, None, Advice::DontNeed);
                }
            }
        };

        std::thread::Builder::new().name("write-behind".into()).spawn(advise).ok()?;
        Some(Self { files, written: AtomicU64::new(0), wake })
    }

    pub(crate) fn add(&self, file: Arc<File>) {
        lock(&self.files).push(file);
    }

    /// Records that `bytes` were written to one of the files, and wakes the thread if a round is due.
    pub(crate) fn wrote(&self, bytes: u64) {
        let written_before = self.written.fetch_add(bytes, Ordering::Relaxed);
        let is_round_due = written_before % ROUND + bytes >= ROUND;
        if is_round_due {
            // If the channel is full, a round is already pending.
            let _ = self.wake.try_send(());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_round_is_due_whenever_enough_was_written() {
        let (wake, rounds) = sync_channel(9);
        let behind = WriteBehind { files: Arc::default(), written: AtomicU64::new(0), wake };
        let due = [ROUND - 1, 1, ROUND - 1, 3 * ROUND].map(|bytes| {
            behind.wrote(bytes);
            rounds.try_iter().count()
        });
        assert_eq!(due, [0, 1, 0, 1]);
    }
}
