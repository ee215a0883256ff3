//! The reducer of a sort: takes the blocks of one part, and gives its rows in order.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::block::Block;
use super::sorter::{HeldRow, LastKey, Sorted, Sorter};
use super::window::{Keys, Window};
use super::{Ties, failed};
use crate::error::Message;
use crate::format::records;
use crate::mem::digest::Digest;
use crate::row::Batch;
use crate::runner::{Counters, Failed, Session, packed};
use crate::scratch::Scratch;

/// Bytes of a block in the result.
const RESULT_BYTES: usize = 1 << 20;

/// One part of a sort. As a [`Session`], it stores its result.
pub struct SortedPart {
    ties: Ties,
    records: packed::Records,
    /// The batches without rows that were passed on.
    empty_batches: BTreeSet<Digest>,
    sorter: Sorter,
    /// Set once only the result remains to be read.
    rows: Option<Sorted>,
    window: Window,
    last_key: LastKey,
}

/// The result of one step of a [`SortedPart`].
pub enum Step {
    /// It has merged some runs.
    Sorting,
    /// The next rows, without their keys.
    Rows(Box<Block>),
    Done,
}

impl SortedPart {
    pub fn new(ties: Ties) -> Self {
        Self {
            ties,
            records: packed::Records::default(),
            empty_batches: BTreeSet::new(),
            sorter: Sorter::new(ties == Ties::First),
            rows: None,
            window: Window::default(),
            last_key: LastKey::default(),
        }
    }

    /// Adds bytes of the reducer's input. Calls `pass_on` once with each stored batch without rows.
    ///
    /// # Errors
    /// Fails if a block is damaged, or cannot be spilled.
    pub fn push(&mut self, input: &[u8], mut pass_on: impl FnMut(&[u8]) -> Result<(), Message>) -> Result<(), Message> {
        self.records.push_each(input, |_, value| {
            if !Batch::is_stored(value) {
                return self.sorter.push(value);
            }

            let is_new = self.empty_batches.insert(Digest::of(value));
            if is_new { pass_on(value) } else { Ok(()) }
        })
    }

    /// Does a bounded amount of work after the end of the input, so that the job can be stopped in between.
    ///
    /// # Errors
    /// Fails if a temporary file fails.
    pub fn step(&mut self) -> Result<Step, Message> {
        let Some(rows) = &mut self.rows else {
            self.records = packed::Records::default();
            self.rows = self.sorter.sort_further()?;
            if let Some(rows) = &mut self.rows {
                rows.advance()?;
            }
            return Ok(Step::Sorting);
        };

        while !self.window.is_full(RESULT_BYTES)
            && let Some(current @ HeldRow { lane, block, row }) = rows.current()
        {
            let is_first = self.ties != Ties::Keep && self.last_key.replace(current.key());
            if is_first && self.ties == Ties::Mark {
                self.window.mark();
            }
            if is_first || self.ties != Ties::First {
                self.window.push(lane, block, row)?;
            }
            rows.advance()?;
        }

        if self.window.is_empty() {
            return Ok(Step::Done);
        }
        Ok(Step::Rows(self.window.take(Keys::Drop)?.into()))
    }
}

impl Session for SortedPart {
    fn set_memory(&mut self, bytes: u64) {
        self.sorter.set_memory(bytes);
    }

    fn set_scratch(&mut self, scratch: &Arc<dyn Scratch>) {
        self.sorter.set_scratch(scratch);
    }

    fn exchange(&mut self, input: &[u8], out: &mut Vec<u8>) -> Result<usize, Failed> {
        let store = |batch: &[u8]| {
            records::write(batch, out);
            Ok(())
        };
        self.push(input, store).map_err(failed)?;
        Ok(input.len())
    }

    fn finish(&mut self, out: &mut Vec<u8>) -> Result<Option<Counters>, Failed> {
        match self.step().map_err(failed)? {
            Step::Sorting => {}
            Step::Rows(block) => {
                let mut stored = Vec::with_capacity(RESULT_BYTES + RESULT_BYTES / 8);
                block.store(&mut stored).map_err(failed)?;
                records::write(&stored, out);
            }
            Step::Done => return Ok(Some(Counters::new())),
        }
        Ok(None)
    }
}
