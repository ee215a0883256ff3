//! Estimates how many bytes of a map task's input its code has finished with. Megabytes of input may wait for a slow
//! function, so the bytes that were read say little about the time left.
//!
//! Offsets count *decoded* bytes, after decompression. Reports count *stored* bytes, as they are in the files, because
//! a job knows only that total in advance.

use std::cell::Cell;

use super::splits::Splits;
use crate::format::chunk::InputId;
use crate::input::load::Split;
use crate::report::Observer;

/// Reports the progress of one task to [`Observer::processed`]. A later attempt reports only what exceeds the earlier ones.
pub(super) struct Processed<'o> {
    observer: &'o dyn Observer,
    splits: &'o dyn Splits,
    split: Split,
    /// Stored bytes that the code has received of the task's earlier files.
    earlier_files: Cell<u64>,
    current_input: Cell<InputId>,
    /// Decoded bytes that the code has received of the current file.
    current_file: Cell<u64>,
    /// `None` until the code says how far it is.
    reported: Cell<Option<u64>>,
}

impl<'o> Processed<'o> {
    /// For a task that maps split `n`, or a slice of it.
    pub(super) fn new(observer: &'o dyn Observer, splits: &'o dyn Splits, n: u32) -> Self {
        let split = splits.split(n);
        Self {
            observer,
            splits,
            split,
            earlier_files: Cell::new(0),
            current_input: Cell::new(split.input),
            current_file: Cell::new(0),
            reported: Cell::new(None),
        }
    }

    pub(super) fn begin_attempt(&self) {
        self.earlier_files.set(0);
        self.current_input.set(self.split.input);
        self.current_file.set(0);
    }

    pub(super) fn begin_file(&self, input: InputId) {
        self.earlier_files.set(self.received());
        self.current_input.set(input);
        self.current_file.set(0);
    }

    /// Notes that the code receives the current file up to this offset from the task's start.
    pub(super) fn hand_over(&self, decoded_len: u64) {
        self.current_file.set(decoded_len);
    }

    /// Notes the fraction of the received input with which the code has finished.
    pub(super) fn reach(&self, fraction: f64) {
        self.report((self.received() as f64 * fraction) as u64);
    }

    /// Notes that the code has finished with all of the task's input.
    pub(super) fn complete(&self, decoded_len: u64) {
        if self.reported.get().is_some() {
            self.report_all(decoded_len);
        }
    }

    /// Reports all of the task's input, whether or not any code has run.
    pub(super) fn report_all(&self, decoded_len: u64) {
        self.report(self.splits.stored_len(self.split.input, decoded_len));
    }

    /// How much of its files the code has received so far, in stored bytes.
    fn received(&self) -> u64 {
        let current_file = self.splits.stored_len(self.current_input.get(), self.current_file.get());
        self.earlier_files.get() + current_file
    }

    fn report(&self, mut bytes: u64) {
        // The last record may end after the split. The length of a pipe is unknown, and given as 0.
        let split_len = self.split.end - self.split.start;
        if split_len > 0 {
            bytes = bytes.min(split_len);
        }

        let before = self.reported.get();
        if before < Some(bytes) {
            self.reported.set(Some(bytes));
            self.observer.processed(bytes - before.unwrap_or(0));
        }
    }
}
