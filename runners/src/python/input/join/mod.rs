//! Joins rows by the names of their columns. Rows of tables bypass the interpreter, and keep their types.
//!
//! A stored side holds rows of tables as batches, and all other rows as pairs. `side` reads these rows and their keys. If
//! one side is small, `broadcast` looks up the other side's keys in it, which may come straight from Parquet files.
//! Otherwise `shuffling` divides both sides, and the engine's [`Merge`] pairs them. Either way the pairs go to a `window`,
//! which builds batches.

mod broadcast;
mod shapes;
mod shuffling;
mod side;
mod window;

use std::sync::Arc;

pub(crate) use broadcast::Table;
use gristmill_engine::error::Message;
use gristmill_engine::join::Merge;
use gristmill_engine::row::Batch;
use gristmill_engine::scratch::Scratch;
use gristmill_engine::stats::heavy::Heaviest;
pub(crate) use shuffling::Shuffling;

use super::probe::KeyTypes;
use super::router::Router;
use crate::python::plan::ByName;
use broadcast::Probe;
use window::Window;

/// After a batch has given this many bytes of output, its other matches wait.
const MAX_OUTPUT_BYTES: usize = 4 << 20;

enum Strategy {
    Probe(Box<Probe>),
    Merge(Box<Merge>),
}

/// The join within one task.
pub(crate) struct Joiner {
    strategy: Strategy,
    window: Window,
}

impl Joiner {
    /// Creates a broadcast join: the task reads one side, and looks up its keys in `table`, which holds the other side.
    pub(crate) fn probing(join: &ByName, table: Arc<Table>) -> Self {
        let window = table.window(join);
        Self { strategy: Strategy::Probe(Probe::new(join, table).into()), window }
    }

    /// Creates the join of a reducer.
    pub(crate) fn merging(join: &ByName) -> Self {
        Self { strategy: Strategy::Merge(Merge::new(join.how).into()), window: Window::new(join) }
    }

    pub(crate) fn set_memory(&mut self, bytes: u64) {
        if let Strategy::Merge(merge) = &mut self.strategy {
            merge.set_memory(bytes);
        }
    }

    pub(crate) fn set_scratch(&mut self, scratch: &Arc<dyn Scratch>) {
        if let Strategy::Merge(merge) = &mut self.strategy {
            merge.set_scratch(scratch);
        }
    }

    pub(crate) fn take_heaviest(&mut self) -> Heaviest {
        match &mut self.strategy {
            Strategy::Probe(_) => Heaviest::default(),
            Strategy::Merge(merge) => merge.take_heaviest(),
        }
    }

    pub(crate) fn types(&self) -> &KeyTypes {
        &self.window.types
    }

    /// Joins a batch of a Parquet file. Returns false if it must be [pushed](Joiner::push) instead, because that can wait
    /// for the interpreter, and for the output to be written.
    pub(crate) fn take_batch(
        &mut self,
        batch: &Batch,
        router: &mut Router,
        out: &mut Vec<u8>,
    ) -> Result<bool, Message> {
        let Strategy::Probe(probe) = &mut self.strategy else { return Ok(false) };
        if !router.is_bypassing() || !probe.resume(&mut self.window)? {
            return Ok(false);
        }

        probe.begin_batch(batch, &mut self.window)?;
        while router.is_bypassing() && out.len() < MAX_OUTPUT_BYTES && !probe.resume(&mut self.window)? {
            self.window.flush(router, out)?;
        }
        Ok(true)
    }

    /// Returns how many bytes were consumed. Stops after one full window, because a row may have many matches.
    pub(crate) fn push(&mut self, bytes: &[u8], router: &mut Router, out: &mut Vec<u8>) -> Result<usize, Message> {
        let probe = match &mut self.strategy {
            Strategy::Probe(probe) => probe,
            Strategy::Merge(merge) => return merge.push(bytes, &mut self.window).map(|()| bytes.len()),
        };

        let mut taken = 0;
        while taken < bytes.len() {
            let needs_input = probe.resume(&mut self.window)?;
            if !needs_input {
                self.window.flush(router, out)?;
                return Ok(taken);
            }
            taken += probe.take(&bytes[taken..], &mut self.window)?;
        }
        Ok(taken)
    }

    /// Emits the next window after the input has ended. Returns whether it was the last.
    pub(crate) fn finish(&mut self, router: &mut Router, out: &mut Vec<u8>) -> Result<bool, Message> {
        let is_done = match &mut self.strategy {
            Strategy::Probe(probe) => probe.finish(&mut self.window)?,
            Strategy::Merge(merge) => merge.resume(&mut self.window)?,
        };

        self.window.flush(router, out)?;
        if is_done {
            self.window.finish(router, out)?;
        }
        Ok(is_done)
    }
}
