//! The pass of `repartition`: copies datasets into a given number of even parts, and cuts a block where a part ends.
//! [`Shares`] says which rows each part gets.

use std::ops::Range;
use std::path::Path;

use super::{Block, Items, failed};
use crate::error::Error;
use crate::format::records::{self, DAMAGED, RowCounter};
use crate::graph::Pass;
use crate::report::Context;
use crate::row::Batch;
use crate::row::parquet::Source;
use crate::runner::shares::{MAX_OVERHANG, Shares};
use crate::runner::{Attempt, AttemptError, Counters, Failed, Input, Layout, Runner, RunnerJob, Session, Stage};

/// Bytes of a block, unless its schema is large.
const BLOCK_BYTES: usize = MAX_OVERHANG as usize / 2;
const SCHEMAS_PER_BLOCK: usize = 16;

/// The job that divides the datasets of a pass into so many parts. Their batches must come from [`write_blocks`].
pub fn job(pass: &Pass, parts: u32) -> RunnerJob {
    let mut job = RunnerJob::concatenating(pass, Some(parts));
    if parts > 1 {
        job.runner = Box::new(Even);
        job.layout = Layout::Overlapping(pass.clone(), parts);
        job.rows_of_record = Some(Block::rows_of_record);
    }
    job
}

/// Appends a batch as records that the job can cut.
///
/// # Errors
/// Fails unless the batch [can be gathered](Batch::can_be_gathered).
pub fn write_blocks(batch: &Batch, buffer: &mut Vec<u8>, out: &mut Vec<u8>) -> Result<(), String> {
    if batch.is_empty() {
        return batch.store(buffer, out);
    }

    batch.check_depth()?;
    let source = Source::new(batch, None)?;
    let block_bytes = BLOCK_BYTES.max(SCHEMAS_PER_BLOCK * source.schema_bytes());
    let mut start = 0;
    let mut bytes = 0;
    for (end, size) in (1..).zip(source.row_sizes()) {
        bytes += size;
        if bytes >= block_bytes || end == batch.len() {
            write_block(batch.slice(start, end - start), buffer, out)?;
            start = end;
            bytes = 0;
        }
    }
    Ok(())
}

fn write_block(batch: Batch, buffer: &mut Vec<u8>, out: &mut Vec<u8>) -> Result<(), String> {
    Block::of_batch(batch, Items::default()).store(buffer)?;
    records::write(buffer, out);
    Ok(())
}

struct Even;

impl Runner for Even {
    fn prepare(&self, _: &Path, _: &Context<'_>) -> Result<(), Error> {
        Ok(())
    }

    fn has(&self, stage: Stage) -> bool {
        stage == Stage::Map
    }

    fn attempts(&self, _: Stage) -> u32 {
        1
    }

    fn begin<'r>(&'r self, attempt: &Attempt<'r>) -> Result<Box<dyn Session + 'r>, AttemptError> {
        Ok(Box::new(Part::new(attempt.task, attempt.maps)))
    }

    fn keep(&self, _: &Attempt<'_>, _: &mut Input<'_>) -> Option<String> {
        None
    }
}

/// The task that writes one part.
pub(super) struct Part {
    task: u64,
    shares: Shares,
    /// The input from the first record of the current stretch on, and the position of that record in the dataset.
    input: Vec<u8>,
    position: u64,
    /// The bytes of `input` in which the stretch does not end.
    searched: usize,
}

impl Part {
    pub(super) fn new(task: u32, tasks: u32) -> Self {
        let shares = Shares { total: 0, tasks: tasks.into() };
        Self { task: task.into(), shares, input: Vec::new(), position: 0, searched: 0 }
    }

    /// The bytes of the records of the current stretch, once they have all arrived.
    fn stretch_len(&mut self) -> Option<usize> {
        let last_offset = (self.shares.stretch_at(self.position).end - 1).saturating_sub(self.position) as usize;
        let start = last_offset.max(self.searched);
        let rest = records::first(self.input.get(start..)?);
        self.searched = start + rest.len();
        (records::count(rest) > 0).then_some(self.searched)
    }

    /// Appends the task's rows among the records of a stretch.
    fn write_stretch(&self, stretch: &[u8], out: &mut Vec<u8>) -> Result<(), String> {
        let bytes = self.position..self.position + stretch.len() as u64;
        let share = self.shares.share(self.task);
        if share.start <= bytes.start && bytes.end <= share.end {
            out.extend_from_slice(stretch);
            return Ok(());
        }

        let mut counter = RowCounter::new(rows_of_record);
        let last_row = counter.push(stretch).saturating_sub(1);
        let chosen = self.shares.rows_of(self.task, bytes, last_row + 1);

        let mut rest = stretch;
        let mut first_row = 0;
        while !rest.is_empty() {
            let record = records::first(rest);
            rest = &rest[record.len()..];
            let rows = first_row..first_row + counter.push(record);
            first_row = rows.end;

            let own = rows.start.max(chosen.start)..rows.end.min(chosen.end);
            // A batch without rows goes with the next row.
            let is_whole = if rows.is_empty() { chosen.contains(&rows.start.min(last_row)) } else { own == rows };
            if is_whole {
                out.extend_from_slice(record);
            } else if !own.is_empty() {
                write_rows(record, own.start - rows.start..own.end - rows.start, out)?;
            }
        }
        Ok(())
    }
}

fn rows_of_record(head: &[u8]) -> u64 {
    if Batch::is_stored(head) { 0 } else { Block::rows_of_record(head) }
}

/// Appends some rows of a stored block.
fn write_rows(escaped: &[u8], rows: Range<u64>, out: &mut Vec<u8>) -> Result<(), String> {
    let mut block = None;
    records::read(escaped, |record| {
        block = Block::read(record).ok();
        Some(())
    });

    let batch = block.as_ref().and_then(Block::whole_batch).ok_or(DAMAGED)?;
    write_block(batch.slice(rows.start as usize, (rows.end - rows.start) as usize), &mut Vec::new(), out)
}

impl Session for Part {
    fn set_position(&mut self, position: u64, total: u64) {
        self.position = position;
        self.shares.total = total;
    }

    fn exchange(&mut self, input: &[u8], out: &mut Vec<u8>) -> Result<usize, Failed> {
        self.input.extend_from_slice(input);
        while let Some(len) = self.stretch_len() {
            self.write_stretch(&self.input[..len], out).map_err(failed)?;
            self.input.drain(..len);
            self.position += len as u64;
            self.searched = 0;
        }
        Ok(input.len())
    }

    fn finish(&mut self, _: &mut Vec<u8>) -> Result<Option<Counters>, Failed> {
        if self.input.is_empty() { Ok(Some(Counters::new())) } else { Err(failed(DAMAGED)) }
    }
}
