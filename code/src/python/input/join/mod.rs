//! Joins rows by the names of their columns. Rows of tables pass no interpreter, and keep their types.
//!
//! Each side is a dataset of batches, and of pairs for other rows. `side` reads its rows with their keys. If one side is small, `broadcast`
//! looks up the keys of the other in it. Otherwise both are shuffled, and `sorted` merges them. Both pass the rows that belong together
//! to a `window`, which makes batches of them.

mod broadcast;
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
use window::Window;

/// Finds the rows that belong together.
trait Strategy {
    /// Takes bytes of input, up to the end of a record. Returns their number. Called only after `resume` has returned true.
    fn take(&mut self, bytes: &[u8], window: &mut Window) -> Result<usize, String>;

    /// Ends the input.
    fn end(&mut self) -> Result<(), String>;

    /// Adds the results of the input so far to the window. Returns false if the window must be emptied first.
    fn resume(&mut self, window: &mut Window) -> Result<bool, String>;
}

/// The join within one task.
pub(crate) struct Joiner {
    strategy: Box<dyn Strategy>,
    window: Window,
    has_ended: bool,
}

impl Joiner {
    /// For a task that reads one side, and has the other in a table.
    pub(crate) fn probing(join: &ByName, table: Arc<Table>) -> Self {
        let window = table.window(join);
        Self { strategy: Box::new(broadcast::Probe::new(join, table)), window, has_ended: false }
    }

    /// For a reducer. It may create files in `scratch`.
    pub(crate) fn merging(join: &ByName, scratch: PathBuf) -> Self {
        Self { strategy: Box::new(sorted::Merge::new(join, scratch)), window: Window::new(join), has_ended: false }
    }

    pub(crate) fn types(&self) -> &KeyTypes {
        &self.window.types
    }

    /// Returns how many bytes were taken. It stops after a window, because a row may have many matches.
    pub(crate) fn push(&mut self, bytes: &[u8], to: &mut Router, out: &mut Vec<u8>) -> Result<usize, String> {
        let mut taken = 0;
        while taken < bytes.len() {
            if !self.strategy.resume(&mut self.window)? {
                return self.window.give(to, out).map(|()| taken);
            }
            taken += self.strategy.take(&bytes[taken..], &mut self.window)?;
        }
        Ok(taken)
    }

    /// Passes on a further window after the end of the input. Returns whether it was the last.
    pub(crate) fn finish(&mut self, to: &mut Router, out: &mut Vec<u8>) -> Result<bool, String> {
        while self.strategy.resume(&mut self.window)? {
            if std::mem::replace(&mut self.has_ended, true) {
                return self.window.finish(to, out).map(|()| true);
            }
            self.strategy.end()?;
        }
        self.window.give(to, out).map(|()| false)
    }
}
