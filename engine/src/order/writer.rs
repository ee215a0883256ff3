//! Writes batches as the input of a sort.
//!
//! It sorts the rows that it holds, as one run. Most blocks then belong to one part, so that the mapper passes them on
//! as they are, and the reducer copies adjacent rows.

use std::sync::Arc;

use super::block::Block;
use super::entries::{self, Entry};
use super::held::Held;
use super::items::Items;
use super::ranges::{KEYS_PER_PLACE, shortened};
use super::window::{self, Keys, Window};
use crate::format::records;
use crate::row::Batch;

/// Bytes of a block in the input of a sort. The survey reads whole blocks, so they are small.
pub(super) const INPUT_BYTES: usize = 128 << 10;
/// Each column of a block has its own costs. So a block of many columns has this many times the bytes of its schema, up
/// to a size that a survey still finds.
const SCHEMAS_PER_BLOCK: usize = 32;
const MAX_INPUT_BYTES: usize = 768 << 10;
/// Size of a run in memory, in bytes. It ignores the job's memory limit, which must not change how results are divided
/// into parts.
const RUN_MEMORY: usize = 16 << 20;
/// Extra bytes that count for each change of schema. A run then has few enough schemas to number them in 16 bits.
const KIND_OVERHEAD: usize = 1 << 10;
/// After this many batches, they are merged into one. Many tiny batches would take far more memory than their rows.
const MAX_LOOSE_BLOCKS: usize = 128;

/// Writes rows with their keys. Its blocks do not depend on how the rows were divided into batches.
#[derive(Default)]
pub struct KeyedWriter {
    /// The blocks that were copied from many small ones, and then the loose ones.
    blocks: Vec<Arc<Held>>,
    joined_blocks: usize,
    /// The rows of `blocks` that are not written yet, and their bytes in memory.
    rows: Vec<Entry>,
    memory: usize,
}

impl KeyedWriter {
    /// Adds rows, and appends the records that are complete. `keys` has the bytes by which each row sorts. The batch's
    /// metadata is dropped.
    ///
    /// # Errors
    /// Fails unless the batch [can be gathered](Batch::can_be_gathered).
    pub fn push(&mut self, batch: &Batch, keys: Items, out: &mut Vec<u8>) -> Result<(), String> {
        batch.check_depth()?;
        let held = Held::new(Block::of_batch(batch.without_metadata(), keys), self.blocks.last())?;

        for row in 0..held.len() {
            if row == 0 || self.blocks.is_empty() {
                self.add_block(&held)?;
            }

            self.rows.push(Entry::new(self.blocks.len() - 1, row));
            self.memory += held.row_memory(row);
            if self.memory >= RUN_MEMORY {
                self.flush(out)?;
            }
        }
        Ok(())
    }

    fn add_block(&mut self, block: &Arc<Held>) -> Result<(), String> {
        let has_same_kind = self.blocks.last().is_some_and(|last| last.has_kinds_of(block));
        if !has_same_kind {
            self.memory += KIND_OVERHEAD + block.schema_bytes;
        }

        if self.blocks.len() - self.joined_blocks >= MAX_LOOSE_BLOCKS {
            self.join_loose_blocks()?;
        }
        self.blocks.push(block.clone());
        Ok(())
    }

    fn join_loose_blocks(&mut self) -> Result<(), String> {
        let start = self.rows.partition_point(|entry| entry.block() < self.joined_blocks);
        let joined = copied(&self.rows[start..], &self.blocks)?;
        self.rows.truncate(start);
        self.rows.extend((0..joined.len()).map(|row| Entry::new(self.joined_blocks, row)));

        self.blocks.truncate(self.joined_blocks);
        self.blocks.push(joined);
        self.joined_blocks += 1;
        Ok(())
    }

    /// Appends the remaining rows. Call it before any other record with a key is written, and at the end.
    ///
    /// # Errors
    /// Fails if a row is too large.
    #[inline]
    pub fn flush(&mut self, out: &mut Vec<u8>) -> Result<(), String> {
        if self.rows.is_empty() {
            return Ok(());
        }

        let Self { blocks, mut rows, .. } = std::mem::take(self);
        entries::sort(&mut rows, &blocks);

        // Copy all rows at once. Only one column at a time is then read out of order, which fits into the cache.
        let run = copied(&rows, &blocks)?;
        drop((rows, blocks));

        let mut window = Window::default();
        let mut stored = Vec::new();
        let mut start = 0;
        let lane = 0;
        let block_bytes = (SCHEMAS_PER_BLOCK * run.schema_bytes).clamp(INPUT_BYTES, MAX_INPUT_BYTES);
        for row in 0..run.len() {
            window.push(lane, &run, row)?;
            let end = row + 1;
            if window.is_full(block_bytes) || end == run.len() {
                let mut block = window.take(Keys::Keep)?;
                block.sample = sample(&run, start, KEYS_PER_PLACE.min(end - start));
                block.store(&mut stored)?;
                records::write(&stored, out);
                start = end;
            }
        }
        Ok(())
    }
}

fn copied(rows: &[Entry], blocks: &[Arc<Held>]) -> Result<Arc<Held>, String> {
    let rows: Vec<_> = rows.iter().map(|entry| (entry.block(), entry.row())).collect();
    window::copy(blocks, &rows, Keys::Keep)
}

/// The keys of `count` rows that are evenly spread over a run. `shift` varies the choice.
fn sample(run: &Held, shift: usize, count: usize) -> Items {
    // Multiplying by a large prime scatters the start, so that each block samples different rows of the run.
    const STEP: usize = 7919;

    let mut keys = Items::default();
    for n in 0..count {
        let row = (STEP * shift + n * run.len() / count) % run.len();
        keys.push(shortened(run.key(row)));
    }
    keys
}
