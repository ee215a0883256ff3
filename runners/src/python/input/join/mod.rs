//! Joins rows by the names of their columns. Rows of tables bypass the interpreter, and keep their types.
//!
//! Each side is a stored dataset, which holds rows of tables as batches and all other rows as pairs. `side` reads these
//! rows and their keys. If one side is small, `broadcast` looks up the other side's keys in it. Otherwise both sides
//! are shuffled, and `sorted` merges them. Both strategies pass matching rows to a `window`, which builds batches from
//! them.

mod broadcast;
mod shapes;
mod side;
mod sorted;
mod spool;
mod window;

use std::path::PathBuf;
use std::sync::Arc;

pub(crate) use broadcast::Table;
pub(crate) use sorted::{Shuffling, written_key};

use super::probe::KeyTypes;
use super::router::Router;
use crate::python::plan::ByName;
use gristmill_engine::error::Message;
use window::Window;

/// A join algorithm: broadcast or sort-merge.
trait Strategy {
    /// Consumes input up to the end of a record, and returns the number of bytes. Called only after `resume` has returned `true`.
    fn take(&mut self, bytes: &[u8], window: &mut Window) -> Result<usize, String>;

    /// Ends the input.
    fn end(&mut self) -> Result<(), String>;

    /// Adds the matches for the input consumed so far to the window. Returns false if the window must be emptied first.
    fn resume(&mut self, window: &mut Window) -> Result<bool, String>;
}

/// The join within one task.
pub(crate) struct Joiner {
    strategy: Box<dyn Strategy>,
    window: Window,
    has_ended: bool,
}

impl Joiner {
    /// Creates a broadcast join: the task reads one side, and looks up its keys in `table`, which holds the other side.
    pub(crate) fn probing(join: &ByName, table: Arc<Table>) -> Self {
        let window = table.window(join);
        Self { strategy: Box::new(broadcast::Probe::new(join, table)), window, has_ended: false }
    }

    /// Creates a sort-merge join for a reducer. It may spill to files in `scratch`.
    pub(crate) fn merging(join: &ByName, scratch: PathBuf) -> Self {
        Self { strategy: Box::new(sorted::Merge::new(join, scratch)), window: Window::new(join), has_ended: false }
    }

    pub(crate) fn types(&self) -> &KeyTypes {
        &self.window.types
    }

    /// Returns how many bytes were consumed. Stops after one full window, because a row may have many matches.
    pub(crate) fn push(&mut self, bytes: &[u8], router: &mut Router, out: &mut Vec<u8>) -> Result<usize, Message> {
        let mut taken = 0;
        while taken < bytes.len() {
            let needs_input = self.strategy.resume(&mut self.window)?;
            if !needs_input {
                self.window.flush(router, out)?;
                return Ok(taken);
            }
            taken += self.strategy.take(&bytes[taken..], &mut self.window)?;
        }
        Ok(taken)
    }

    /// Emits the next window after the input has ended. Returns whether it was the last.
    pub(crate) fn finish(&mut self, router: &mut Router, out: &mut Vec<u8>) -> Result<bool, Message> {
        loop {
            let needs_input = self.strategy.resume(&mut self.window)?;
            if !needs_input {
                self.window.flush(router, out)?;
                return Ok(false);
            }
            if self.has_ended {
                self.window.finish(router, out)?;
                return Ok(true);
            }
            self.has_ended = true;
            self.strategy.end()?;
        }
    }
}
