//! The reducer of a sort: sorts the rows of one part, within its memory.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::block::Block;
use super::entries::{self, Entry};
use super::runs::{RunReader, RunWriter, Runs};
use super::window::{Held, Keys, Window};
use super::{Ties, failed};
use crate::error::Message;
use crate::format::records;
use crate::mem::digest::Digest;
use crate::row::Batch;
use crate::runner::{Counters, Failed, Session, packed};
use crate::scratch::Scratch;
use crate::spill::merge::Merge;

/// Bounds on the bytes of rows that are sorted at once.
const MIN_MEMORY: u64 = 4 << 20;
const MAX_MEMORY: u64 = 1 << 30;
/// Bytes of a block in the result, and in a run.
const RESULT_BYTES: usize = 1 << 20;
const RUN_BYTES: usize = 128 << 10;

/// A row's [lane](Window::push), its block, and its number there.
type SortedRow<'s> = (usize, &'s Arc<Held>, usize);

/// Rows in the order of their keys.
enum Sorted {
    InMemory(Vec<Arc<Held>>, std::vec::IntoIter<Entry>),
    Merged(Merge<RunReader>),
}

impl Sorted {
    fn of(blocks: Vec<Arc<Held>>) -> Self {
        let mut entries = Vec::with_capacity(blocks.iter().map(|block| block.len()).sum());
        for (number, block) in blocks.iter().enumerate() {
            entries.extend((0..block.len()).map(|row| Entry::new(number, row)));
        }

        entries::sort(&mut entries, &blocks);
        Self::InMemory(blocks, entries.into_iter())
    }

    #[inline]
    fn next(&mut self) -> Result<Option<SortedRow<'_>>, Message> {
        match self {
            Self::InMemory(blocks, entries) => {
                let Some(entry) = entries.next() else { return Ok(None) };
                Ok(Some((entry.block(), &blocks[entry.block()], entry.row())))
            }
            Self::Merged(merge) => {
                merge.advance()?;
                let Some(RunReader { lane, block: Some(block), row, .. }) = merge.current() else { return Ok(None) };
                Ok(Some((*lane, block, *row)))
            }
        }
    }
}

/// Cuts sorted rows into stored blocks.
struct Blocks {
    rows: Sorted,
    ties: Ties,
    keys: Keys,
    bytes: usize,
    window: Window,
    last_key: Option<Vec<u8>>,
}

impl Blocks {
    fn of_result(rows: Sorted, ties: Ties) -> Self {
        Self { rows, ties, keys: Keys::Drop, bytes: RESULT_BYTES, window: Window::default(), last_key: None }
    }

    fn of_run(rows: Sorted, ties: Ties) -> Self {
        let ties = if ties == Ties::Mark { Ties::Keep } else { ties };
        Self { keys: Keys::Keep, bytes: RUN_BYTES, ..Self::of_result(rows, ties) }
    }

    fn next(&mut self) -> Result<Option<Vec<u8>>, Message> {
        while !self.window.is_full(self.bytes)
            && let Some((lane, block, row)) = self.rows.next()?
        {
            if self.ties != Ties::Keep {
                let key = block.key(row);
                let is_new = self.last_key.as_deref() != Some(key);
                if is_new {
                    key.clone_into(self.last_key.get_or_insert_default());
                }

                match self.ties {
                    Ties::First if !is_new => continue,
                    Ties::Mark if is_new => self.window.mark(),
                    _ => {}
                }
            }
            self.window.push(lane, block, row);
        }

        if self.window.is_empty() {
            return Ok(None);
        }
        Ok(Some(self.window.take(self.keys)?))
    }

    fn write_run(mut self, writer: &mut RunWriter) -> Result<(), Message> {
        writer.begin_run();
        while let Some(block) = self.next()? {
            writer.push(&block)?;
        }
        Ok(())
    }
}

pub(super) struct PartSorter {
    ties: Ties,
    memory: usize,
    scratch: Option<Arc<dyn Scratch>>,
    records: packed::Records,
    /// The batches without rows that were passed on.
    empty_batches: BTreeSet<Digest>,
    /// The rows since the last run, and their bytes.
    held: Vec<Arc<Held>>,
    held_bytes: usize,
    /// Runs that wait for a merge. They follow those of `writer` in the input.
    waiting: Option<Runs>,
    writer: Option<RunWriter>,
    /// Set once only the result remains to be written.
    result: Option<Blocks>,
}

impl PartSorter {
    pub(super) fn new(ties: Ties) -> Self {
        Self {
            ties,
            memory: MIN_MEMORY as usize,
            scratch: None,
            records: packed::Records::default(),
            empty_batches: BTreeSet::new(),
            held: Vec::new(),
            held_bytes: 0,
            waiting: None,
            writer: None,
            result: None,
        }
    }

    fn add(&mut self, value: &[u8], out: &mut Vec<u8>) -> Result<(), Message> {
        if Batch::is_stored(value) {
            let is_new = self.empty_batches.insert(Digest::of(value));
            if is_new {
                records::write(value, out);
            }
            return Ok(());
        }

        if self.held_bytes >= self.memory {
            self.spill_held()?;
        }
        let held = Held::new(Block::read(value)?)?;
        self.held_bytes += held.memory();
        self.held.push(held);
        Ok(())
    }

    fn take_held(&mut self) -> Sorted {
        self.held_bytes = 0;
        Sorted::of(std::mem::take(&mut self.held))
    }

    fn spill_held(&mut self) -> Result<(), Message> {
        let rows = self.take_held();
        self.spill(rows)
    }

    fn spill(&mut self, rows: Sorted) -> Result<(), Message> {
        let writer = match &mut self.writer {
            Some(writer) => writer,
            None => {
                let scratch = self.scratch.clone().ok_or("it has no place for temporary files")?;
                self.writer.insert(RunWriter::new(scratch)?)
            }
        };
        Blocks::of_run(rows, self.ties).write_run(writer)
    }

    /// Does one sort or merge. Returns the rows if it was the last.
    fn sort_further(&mut self) -> Result<Option<Sorted>, Message> {
        if self.writer.is_none() {
            return Ok(Some(self.take_held()));
        }
        if !self.held.is_empty() {
            self.spill_held()?;
        }

        let waiting = self.waiting.take().or_else(|| self.writer.take().map(RunWriter::finish));
        let Some(mut runs) = waiting else { return Ok(None) };
        let rows = Sorted::Merged(runs.merge_first(self.memory)?);
        if !runs.is_empty() {
            self.waiting = Some(runs);
        } else if self.writer.is_none() {
            return Ok(Some(rows));
        }

        self.spill(rows)?;
        Ok(None)
    }
}

impl Session for PartSorter {
    fn set_memory(&mut self, bytes: u64) {
        self.memory = bytes.clamp(MIN_MEMORY, MAX_MEMORY) as usize;
    }

    fn set_scratch(&mut self, scratch: &Arc<dyn Scratch>) {
        self.scratch = Some(scratch.clone());
    }

    fn exchange(&mut self, input: &[u8], out: &mut Vec<u8>) -> Result<usize, Failed> {
        let mut records = std::mem::take(&mut self.records);
        records.push_each(input, |_, value| self.add(value, out)).map_err(failed)?;
        self.records = records;
        Ok(input.len())
    }

    /// Each call does a bounded amount of work, so that the job can be stopped in between.
    fn finish(&mut self, out: &mut Vec<u8>) -> Result<Option<Counters>, Failed> {
        let Some(result) = &mut self.result else {
            self.records = packed::Records::default();
            let rows = self.sort_further().map_err(failed)?;
            self.result = rows.map(|rows| Blocks::of_result(rows, self.ties));
            return Ok(None);
        };

        match result.next().map_err(failed)? {
            Some(block) => records::write(&block, out),
            None => return Ok(Some(Counters::new())),
        }
        Ok(None)
    }
}
