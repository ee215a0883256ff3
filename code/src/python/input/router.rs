//! Decides where the rows and batches of a task's input go: to its interpreter, in the form that its first function takes, or
//! without a function straight to the [`Outlet`].
//!
//! What the outlet does not take passes the interpreter, which converts it or words its error. To keep the order, all that follows
//! in the task does so too.

use gristmill_engine::row::{Batch, Value};

use super::rows::{frame, of_batch};
use crate::python::frame::{Down, append};
use crate::python::output::outlet::Outlet;
use crate::python::plan::Takes;

pub(crate) struct Router {
    takes: Takes,
    pub(crate) outlet: Outlet,
    /// The frames for the interpreter, and whether one has had records.
    pub(crate) frames: Vec<u8>,
    has_fed: bool,
    /// A note for the user.
    pub(crate) note: Option<&'static str>,
}

impl Router {
    pub(crate) fn new(takes: Takes, outlet: Outlet) -> Self {
        Self { takes, outlet, frames: Vec::new(), has_fed: false, note: None }
    }

    /// The frames, for appending one with records.
    pub(crate) fn for_code(&mut self) -> &mut Vec<u8> {
        self.has_fed = true;
        &mut self.frames
    }

    /// Whether records may go straight to the outlet.
    pub(crate) fn is_direct(&self) -> bool {
        self.takes == Takes::Nothing && !self.has_fed
    }

    /// Whether [`Router::rows`] is worth a try.
    pub(crate) fn takes_values(&self) -> bool {
        self.is_direct() || self.takes == Takes::Tables
    }

    /// Whether rows with different columns may get common ones.
    pub(crate) fn merges(&self) -> bool {
        self.takes == Takes::Tables || (self.takes == Takes::Nothing && self.outlet.merges())
    }

    /// Tells the interpreter of `len` bytes of input that it does not get.
    pub(crate) fn skip(&mut self, len: usize) {
        frame(Down::Rows, Some(len), &[], &mut self.frames, |_| ());
    }

    /// Passes on the rows that stand for `len` bytes of text, unless they must be pickled.
    pub(crate) fn rows(&mut self, rows: &[Value<'_>], len: usize, out: &mut Vec<u8>) -> Result<bool, String> {
        if rows.is_empty() || (self.is_direct() && self.outlet.take_rows(rows, out)?) {
            self.skip(len);
            return Ok(true);
        }
        let Some(batch) = (self.takes == Takes::Tables).then(|| Batch::of_rows(rows)).flatten() else {
            return Ok(false);
        };
        frame(Down::Batch, Some(len), &[], self.for_code(), |out| batch.write_arrow(out)).map(|()| true)
    }

    /// Passes a batch to the outlet, if it may go there straight.
    pub(crate) fn take_batch(&mut self, batch: &Batch, out: &mut Vec<u8>) -> Result<bool, String> {
        let is_taken = self.is_direct() && self.outlet.accepts(batch);
        self.has_fed |= !is_taken;
        if is_taken { self.outlet.batch(batch, out).map(|()| true) } else { Ok(false) }
    }

    /// Passes on a batch of a dataset.
    pub(crate) fn batch(&mut self, batch: &Batch, out: &mut Vec<u8>) -> Result<(), String> {
        if self.take_batch(batch, out)? {
            return Ok(());
        }
        if self.takes == Takes::Nothing && self.outlet.accepts(batch) {
            let mut bytes = Vec::new();
            return batch.write_arrow(&mut bytes).map(|()| append(Down::Echo, &[&bytes], &mut self.frames));
        }
        let note = of_batch(batch, self.takes == Takes::Tables || batch.has_own_rows(), &mut self.frames)?;
        self.note = self.note.or(note);
        Ok(())
    }
}
