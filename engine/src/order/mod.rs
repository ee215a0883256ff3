//! Sorts the rows of a dataset by their keys, and keeps their columns together.
//!
//! Rows travel in [`Block`]s. A row belongs to a batch, or is a record that only the caller understands.
//!
//! 1. The pass before the sort writes sorted runs of blocks with [`KeyedWriter`], or records with their keys.
//! 2. `ranges` samples the keys, and chooses the range of each part.
//! 3. `scatter` is the mapper. It forwards a block whose keys all belong to one part. The `divider` splits any other.
//! 4. `part` is the reducer. Its `sorter` sorts in memory, or writes sorted `runs` and merges them.
//!
//! Blocks are `held` in memory while rows are chosen. Each step moves only row numbers, until a `window` has enough
//! rows to copy each column once. A [join](crate::join) uses the same means, and [`even`] divides blocks without
//! sorting them.

mod block;
mod divider;
mod entries;
pub mod even;
mod held;
mod items;
mod part;
mod ranges;
mod runs;
mod scatter;
mod sorter;
#[cfg(test)]
mod tests;
mod window;
mod writer;

use std::path::Path;

pub use block::{Block, Piece};
pub(crate) use divider::{Divider, Partition};
pub use held::{Content, Held};
pub use items::Items;
pub use part::{SortedPart, Step};
pub(crate) use runs::{RunReader, RunWriter, Runs};
pub use scatter::Scatter;
pub use sorter::HeldRow;
pub(crate) use sorter::{LastKey, RUN_BYTES, Sorted, Sorter};
pub(crate) use window::Keys;
pub use window::Window;
pub use writer::KeyedWriter;

use crate::error::{Error, Message};
use crate::report::Context;
use crate::runner::packed::Meaning;
use crate::runner::{Attempt, AttemptError, Failed, Input, Reduces, Runner, RunnerJob, Session, Shape, Stage};

/// Turns the keys of the caller's records into bytes that sort as they do.
pub trait Keying: Clone + Send + Sync + 'static {
    /// Appends the bytes for the key of a record to `sorted`, and the record for the result to `kept`.
    ///
    /// # Errors
    /// Fails if the record is damaged, or its key cannot be sorted.
    fn split(&mut self, record: &[u8], sorted: &mut Vec<u8>, kept: &mut Vec<u8>) -> Result<(), Message>;
}

/// What a sort does with rows of equal keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ties {
    /// Keeps them in the order of the input.
    Keep,
    /// Also [marks](Block::marks) the first row of each key.
    Mark,
    /// Keeps only the first.
    First,
}

/// The job that sorts a dataset. Its result has the input's batches without rows, and then blocks without keys.
pub fn job(keying: impl Keying, ties: Ties) -> RunnerJob {
    let runner = Sort { keying: keying.clone(), ties };
    let lazy = false;
    let mut job = RunnerJob::new(Box::new(runner), Shape::Packed, Reduces::Code, None, lazy);
    job.reads_records = true;
    job.writes_records = true;
    job.rows_of_record = Some(Block::rows_of_record);
    job.has_even_tasks = true;
    job.parts_by_size = true;
    job.writes_only_parts = true;
    divide_by_ranges(&mut job, keying);
    job
}

/// Prepares a job whose mappers are a [`Scatter`], and whose reducers read a [`SortedPart`].
pub fn divide_by_ranges(job: &mut RunnerJob, keying: impl Keying) {
    job.only_divides = true;
    job.survey = Some(Box::new(move |input, parts| ranges::survey(keying.clone(), input, parts)));
}

struct Sort<K> {
    keying: K,
    ties: Ties,
}

impl<K: Keying> Runner for Sort<K> {
    fn prepare(&self, _: &Path, _: &Context<'_>) -> Result<(), Error> {
        Ok(())
    }

    fn has(&self, stage: Stage) -> bool {
        stage != Stage::Combine
    }

    fn attempts(&self, _: Stage) -> u32 {
        1
    }

    fn meaning(&self) -> Meaning {
        Meaning::OF_BLOCKS
    }

    fn begin<'r>(&'r self, attempt: &Attempt<'r>) -> Result<Box<dyn Session + 'r>, AttemptError> {
        Ok(match attempt.stage {
            Stage::Reduce => Box::new(SortedPart::new(self.ties)),
            _ => Box::new(Scatter::new(self.keying.clone(), attempt.task, attempt.reduces)),
        })
    }

    fn keep(&self, _: &Attempt<'_>, _: &mut Input<'_>) -> Option<String> {
        None
    }
}

fn failed(what: impl Into<Message>) -> Failed {
    Failed { what: what.into(), words: Vec::new() }
}
