//! Sorts the rows of one part, within a bound on memory.

use std::sync::Arc;

use super::block::Block;
use super::entries::{self, Entry};
use super::held::Held;
use super::runs::{RunReader, RunWriter, Runs};
use super::window::{Keys, Window};
use crate::error::Message;
use crate::scratch::Scratch;
use crate::spill::merge::Merge;

/// Bounds on the bytes of rows that are sorted at once.
const MIN_MEMORY: u64 = 4 << 20;
const MAX_MEMORY: u64 = 1 << 30;
/// Bytes of a block in a run.
pub(crate) const RUN_BYTES: usize = 128 << 10;

/// A row in memory.
#[derive(Clone, Copy)]
pub struct HeldRow<'h> {
    /// See [`Window::push`].
    pub lane: usize,
    /// Its block, and its number there.
    pub block: &'h Arc<Held>,
    pub row: usize,
}

impl<'h> HeldRow<'h> {
    #[inline]
    pub(crate) fn key(self) -> &'h [u8] {
        self.block.key(self.row)
    }
}

/// A position in rows that are in the order of their keys. It begins before the first row.
pub(crate) enum Sorted {
    InMemory { blocks: Vec<Arc<Held>>, later: std::vec::IntoIter<Entry>, current: Option<Entry> },
    Merged(Merge<RunReader>),
}

impl Sorted {
    fn of(blocks: Vec<Arc<Held>>) -> Self {
        let mut entries = Vec::with_capacity(blocks.iter().map(|block| block.len()).sum());
        for (number, block) in blocks.iter().enumerate() {
            entries.extend((0..block.len()).map(|row| Entry::new(number, row)));
        }

        entries::sort(&mut entries, &blocks);
        Self::InMemory { blocks, later: entries.into_iter(), current: None }
    }

    #[inline]
    pub(crate) fn advance(&mut self) -> Result<(), Message> {
        match self {
            Self::InMemory { later, current, .. } => *current = later.next(),
            Self::Merged(merge) => {
                merge.advance()?;
            }
        }
        Ok(())
    }

    /// `None` after the last row.
    #[inline]
    pub(crate) fn current(&self) -> Option<HeldRow<'_>> {
        match self {
            Self::InMemory { blocks, current, .. } => {
                let entry = current.as_ref()?;
                Some(HeldRow { lane: entry.block(), block: &blocks[entry.block()], row: entry.row() })
            }
            Self::Merged(merge) => merge.current()?.current(),
        }
    }
}

/// Collects blocks, and sorts their rows stably.
pub(crate) struct Sorter {
    /// Whether only the first row of each key is needed.
    keeps_first: bool,
    memory: usize,
    scratch: Option<Arc<dyn Scratch>>,
    /// The rows since the last run, and their bytes.
    held: Vec<Arc<Held>>,
    held_bytes: usize,
    /// Runs that wait for a merge. They follow those of `writer` in the input.
    waiting: Option<Runs>,
    writer: Option<RunWriter>,
}

impl Sorter {
    pub(crate) fn new(keeps_first: bool) -> Self {
        let memory = MIN_MEMORY as usize;
        Self { keeps_first, memory, scratch: None, held: Vec::new(), held_bytes: 0, waiting: None, writer: None }
    }

    pub(crate) fn set_memory(&mut self, bytes: u64) {
        self.memory = bytes.clamp(MIN_MEMORY, MAX_MEMORY) as usize;
    }

    pub(crate) fn set_scratch(&mut self, scratch: &Arc<dyn Scratch>) {
        self.scratch = Some(scratch.clone());
    }

    /// Begins a temporary file for runs.
    pub(crate) fn run_writer(&self) -> Result<RunWriter, Message> {
        RunWriter::new(self.scratch.clone().ok_or("it has no place for temporary files")?)
    }

    /// Adds a stored block.
    pub(crate) fn push(&mut self, stored: &[u8]) -> Result<(), Message> {
        if self.held_bytes >= self.memory {
            self.spill_held()?;
        }

        let held = Held::new(Block::read(stored)?, self.held.last())?;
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

    fn spill(&mut self, mut rows: Sorted) -> Result<(), Message> {
        let mut writer = self.writer.take().map_or_else(|| self.run_writer(), Ok)?;
        writer.begin_run();

        let mut window = Window::default();
        let mut last_key = LastKey::default();
        rows.advance()?;
        while let Some(current @ HeldRow { lane, block, row }) = rows.current() {
            if !self.keeps_first || last_key.replace(current.key()) {
                window.push(lane, block, row)?;
            }

            rows.advance()?;
            let is_last = rows.current().is_none() && !window.is_empty();
            if is_last || window.is_full(RUN_BYTES) {
                writer.push(&window.take(Keys::Keep)?)?;
            }
        }

        self.writer = Some(writer);
        Ok(())
    }

    /// Does one sort or merge, after the last block. Returns the rows if it was the last.
    pub(crate) fn sort_further(&mut self) -> Result<Option<Sorted>, Message> {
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

/// The key of the previous row.
#[derive(Default)]
pub(crate) struct LastKey(Option<Vec<u8>>);

impl LastKey {
    /// Empty before the first row.
    pub(crate) fn get(&self) -> &[u8] {
        self.0.as_deref().unwrap_or_default()
    }

    #[inline]
    pub(crate) fn is(&self, key: &[u8]) -> bool {
        self.0.as_deref() == Some(key)
    }

    /// Returns whether the key is new.
    #[inline]
    pub(crate) fn replace(&mut self, key: &[u8]) -> bool {
        let is_new = !self.is(key);
        if is_new {
            let last = self.0.get_or_insert_default();
            last.clear();
            crate::mem::prefixed::append(key, last);
        }
        is_new
    }
}
