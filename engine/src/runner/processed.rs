//! Estimates how many bytes of a map task's input its code has finished with. Megabytes of input may wait for a slow
//! function, so the bytes that were read say little about the time left.

use std::cell::Cell;

use crate::report::Observer;

/// Reports the progress of one task to [`Observer::processed`]. A later attempt reports only what exceeds the earlier ones.
pub(super) struct Processed<'o> {
    observer: &'o dyn Observer,
    /// Bytes that the code has received of the task's earlier files, and of the current one.
    earlier_files: Cell<u64>,
    current_file: Cell<u64>,
    /// `None` until the code says how far it is.
    reported: Cell<Option<u64>>,
}

impl<'o> Processed<'o> {
    pub(super) fn new(observer: &'o dyn Observer) -> Self {
        Self { observer, earlier_files: Cell::new(0), current_file: Cell::new(0), reported: Cell::new(None) }
    }

    pub(super) fn begin_attempt(&self) {
        self.earlier_files.set(0);
        self.current_file.set(0);
    }

    pub(super) fn begin_file(&self) {
        self.earlier_files.set(self.earlier_files.get() + self.current_file.take());
    }

    /// Notes that the code receives the current file up to this offset from the task's start.
    pub(super) fn hand_over(&self, bytes: u64) {
        self.current_file.set(bytes);
    }

    /// Notes the fraction of the received input with which the code has finished.
    pub(super) fn reach(&self, fraction: f64) {
        let received = self.earlier_files.get() + self.current_file.get();
        self.report((received as f64 * fraction) as u64);
    }

    /// Notes that the code has finished with all of the task's input.
    pub(super) fn complete(&self, bytes: u64) {
        if self.reported.get().is_some() {
            self.report(bytes);
        }
    }

    fn report(&self, bytes: u64) {
        let before = self.reported.get();
        if before < Some(bytes) {
            self.reported.set(Some(bytes));
            self.observer.processed(bytes - before.unwrap_or(0));
        }
    }
}
