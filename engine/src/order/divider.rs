//! Divides the rows of blocks among the parts of a shuffle.
//!
//! It writes packed records. A value is a block, or anything else that begins with another byte. Its key is the part,
//! the task, and the number of the record within the task, so that a reducer gets its rows in the order of the input.

use std::sync::Arc;

use super::block::{Block, Location};
use super::held::Held;
use super::window::{Keys, Window};
use crate::runner::packed;

/// Bytes of rows that are held for each part before all are written, and the bounds on their total. They do not depend
/// on the job's memory, because the blocks must not.
const HELD_PER_PART: usize = 256 << 10;
const MIN_HELD: usize = 2 << 20;
const MAX_HELD: usize = 16 << 20;
/// Bytes at which the rows of one part are written early.
const BLOCK_BYTES: usize = 512 << 10;
/// Bytes of records that are collected before they are divided.
const RECORD_BYTES: usize = 64 << 10;

/// Finds the part of a key.
pub(crate) trait Partition {
    fn part_of(&self, key: &[u8]) -> usize;
}

pub(crate) struct Divider<P> {
    pub(crate) partition: P,
    task: u32,
    /// The latest records, which are not divided yet.
    collected: Block,
    /// The rows of each part.
    windows: Vec<Window>,
    /// The latest block, and the bytes of all that the windows may refer to.
    latest: Option<Arc<Held>>,
    held_bytes: usize,
    /// The number of records that were written.
    written: u64,
    stored: Vec<u8>,
}

impl<P: Partition> Divider<P> {
    pub(crate) fn new(partition: P, task: u32, parts: u32) -> Self {
        Self {
            partition,
            task,
            collected: Block::default(),
            windows: (0..parts.max(1)).map(|_| Window::default()).collect(),
            latest: None,
            held_bytes: 0,
            written: 0,
            stored: Vec::new(),
        }
    }

    pub(crate) fn parts(&self) -> usize {
        self.windows.len()
    }

    /// Adds a record. `append` appends its key to its first argument, and the record to its second.
    pub(crate) fn push_record<E: From<String>>(
        &mut self,
        append: impl FnOnce(&mut Vec<u8>, &mut Vec<u8>) -> Result<(), E>,
        out: &mut Vec<u8>,
    ) -> Result<(), E> {
        let Block { locations, keys, records, .. } = &mut self.collected;
        locations.push(Location::Record(records.len() as u32));
        keys.push_with(|key| records.push_with(|record| append(key, record)))?;
        if keys.size() + records.size() >= RECORD_BYTES {
            self.divide_collected(out)?;
        }
        Ok(())
    }

    /// Adds the rows of a block with keys.
    pub(crate) fn push_block(&mut self, block: Block, out: &mut Vec<u8>) -> Result<(), String> {
        self.divide_collected(out)?;
        self.divide(block, out)
    }

    /// Passes on a stored block whose rows all belong to this part.
    pub(crate) fn forward(&mut self, part: usize, stored: &[u8], out: &mut Vec<u8>) -> Result<(), String> {
        self.divide_collected(out)?;
        self.flush(part, out)?;
        self.write(part, stored, out);
        Ok(())
    }

    /// Writes a value, which may overtake earlier rows.
    pub(crate) fn write(&mut self, part: usize, value: &[u8], out: &mut Vec<u8>) {
        let mut key = Vec::new();
        packed::number(part as u32, self.parts() as u32, &mut key);
        key.extend_from_slice(&self.task.to_be_bytes());
        key.extend_from_slice(&self.written.to_be_bytes());
        packed::pack(&key, value, out);
        self.written += 1;
    }

    /// Writes the remaining rows.
    pub(crate) fn finish(&mut self, out: &mut Vec<u8>) -> Result<(), String> {
        self.divide_collected(out)?;
        self.flush_all(out)
    }

    fn divide_collected(&mut self, out: &mut Vec<u8>) -> Result<(), String> {
        let block = std::mem::take(&mut self.collected);
        if block.row_count() == 0 { Ok(()) } else { self.divide(block, out) }
    }

    fn divide(&mut self, block: Block, out: &mut Vec<u8>) -> Result<(), String> {
        let held = Held::new(block, self.latest.as_ref())?;
        let lane = 0;
        for row in 0..held.len() {
            let part = self.partition.part_of(held.key(row));
            self.windows[part].push(lane, &held, row)?;
            if self.windows[part].is_full(BLOCK_BYTES) {
                self.flush(part, out)?;
            }
        }

        self.held_bytes += held.memory();
        let bytes_per_part = HELD_PER_PART.max(4 * held.schema_bytes);
        self.latest = Some(held);
        if self.held_bytes >= (self.parts() * bytes_per_part).clamp(MIN_HELD, MAX_HELD) {
            self.flush_all(out)?;
        }
        Ok(())
    }

    fn flush(&mut self, part: usize, out: &mut Vec<u8>) -> Result<(), String> {
        if self.windows[part].is_empty() {
            return Ok(());
        }

        let mut stored = std::mem::take(&mut self.stored);
        self.windows[part].take(Keys::Keep)?.store(&mut stored)?;
        self.write(part, &stored, out);
        self.stored = stored;
        Ok(())
    }

    fn flush_all(&mut self, out: &mut Vec<u8>) -> Result<(), String> {
        self.held_bytes = 0;
        (0..self.parts()).try_for_each(|part| self.flush(part, out))
    }
}
