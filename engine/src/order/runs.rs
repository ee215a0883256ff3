//! Writes sorted runs to a temporary file and reads them back, for a part that does not fit in memory.

use std::io::Write as _;
use std::ops::Range;
use std::sync::Arc;

use super::block::Block;
use super::held::Held;
use super::sorter::HeldRow;
use crate::error::Message;
use crate::scratch::{self, Scratch, Temporary};
use crate::spill::merge::{Cursor, Merge};

/// The most runs that one merge reads.
const MAX_FAN_IN: usize = 256;

/// Writes runs one after the other.
pub(crate) struct RunWriter {
    scratch: Arc<dyn Scratch>,
    file: Box<dyn Temporary>,
    /// The bytes of each block in the file, for each run.
    runs: Vec<Vec<Range<u64>>>,
    len: u64,
    stored: Vec<u8>,
}

impl RunWriter {
    pub(super) fn new(scratch: Arc<dyn Scratch>) -> Result<Self, Message> {
        let file = scratch.temporary().map_err(|error| error.to_string())?;
        Ok(Self { scratch, file, runs: Vec::new(), len: 0, stored: Vec::new() })
    }

    pub(crate) fn begin_run(&mut self) {
        self.runs.push(Vec::new());
    }

    /// Appends a block to the latest run.
    pub(crate) fn push(&mut self, block: &Block) -> Result<(), Message> {
        block.store(&mut self.stored)?;
        let written = self.file.write_all(&self.stored);
        let written = written.map_err(scratch::Error::at("write a run in", self.scratch.place("")));
        written.map_err(|error| error.to_string())?;

        let start = self.len;
        self.len += self.stored.len() as u64;
        if let Some(run) = self.runs.last_mut() {
            run.push(start..self.len);
        }
        Ok(())
    }

    pub(crate) fn finish(self) -> Runs {
        let Self { scratch, file, runs, .. } = self;
        let longest_block = runs.iter().flatten().map(|block| block.end - block.start).max().unwrap_or(0) as usize;
        Runs { file: Arc::new(File { scratch, content: file }), runs, longest_block }
    }
}

struct File {
    scratch: Arc<dyn Scratch>,
    content: Box<dyn Temporary>,
}

/// The runs that are not merged yet, in the order of the input.
pub(crate) struct Runs {
    file: Arc<File>,
    runs: Vec<Vec<Range<u64>>>,
    longest_block: usize,
}

impl Runs {
    pub(super) fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }

    /// Takes as many of the first runs as can be merged in `memory` bytes, and at least two.
    pub(super) fn merge_first(&mut self, memory: usize) -> Result<Merge<RunReader>, Message> {
        // A block takes up to twice its size in memory, and a window may still need the one before it.
        let run_bytes = 4 * self.longest_block.max(1);
        let count = (memory / run_bytes).clamp(2, MAX_FAN_IN).min(self.runs.len());
        let runs: Vec<_> = self.runs.drain(..count).collect();
        Merge::new(runs.into_iter().enumerate().map(|(lane, blocks)| self.reader(lane, blocks)).collect())
    }

    /// A position before the first row of the first run.
    pub(crate) fn read_first(&self) -> Option<RunReader> {
        let lane = 0;
        Some(self.reader(lane, self.runs.first()?.clone()))
    }

    fn reader(&self, lane: usize, blocks: Vec<Range<u64>>) -> RunReader {
        RunReader { file: self.file.clone(), blocks: blocks.into_iter(), lane, block: None, row: 0 }
    }
}

/// A position in a run.
pub(crate) struct RunReader {
    file: Arc<File>,
    /// The blocks after the current one.
    blocks: std::vec::IntoIter<Range<u64>>,
    /// Its number among the runs of a merge.
    lane: usize,
    block: Option<Arc<Held>>,
    row: usize,
}

impl RunReader {
    #[inline]
    pub(crate) fn current(&self) -> Option<HeldRow<'_>> {
        Some(HeldRow { lane: self.lane, block: self.block.as_ref()?, row: self.row })
    }

    fn read(&self, range: Range<u64>, previous: Option<Arc<Held>>) -> Result<Arc<Held>, Message> {
        let mut stored = vec![0; (range.end - range.start) as usize];
        let read = self.file.content.read_exact_at(&mut stored, range.start);
        let read = read.map_err(scratch::Error::at("read a run from", self.file.scratch.place("")));
        read.map_err(|error| error.to_string())?;
        Ok(Held::new(Block::read(&stored)?, previous.as_ref())?)
    }
}

impl Cursor for RunReader {
    type Error = Message;

    #[inline]
    fn advance(&mut self) -> Result<bool, Message> {
        self.row += 1;
        while self.block.as_ref().is_none_or(|block| self.row >= block.len()) {
            let previous = self.block.take();
            let Some(range) = self.blocks.next() else { return Ok(false) };
            self.block = Some(self.read(range, previous)?);
            self.row = 0;
        }
        Ok(true)
    }

    #[inline]
    fn key(&self) -> &[u8] {
        self.block.as_ref().map_or(&[], |block| block.key(self.row))
    }

    fn value(&self) -> &[u8] {
        &[]
    }
}
