//! The mapper of a sort: divides its rows among the parts.
//!
//! It writes packed records. A value is a block, or a batch without rows. Its key is the part, the task, and the number
//! of the record within the task, so that a reducer gets its rows in the order of the input.

use super::block::{Block, Location};
use super::ranges::Ranges;
use super::window::{Held, Keys, Window};
use super::{Keying, failed};
use crate::error::Message;
use crate::format::records::{self, DAMAGED};
use crate::row::Batch;
use crate::runner::{Counters, Failed, Session, packed};

/// Bytes of rows that are held for each part before all are written, and the bounds on their total. They do not depend
/// on the job's memory, because the blocks must not.
const HELD_PER_PART: usize = 128 << 10;
const MIN_HELD: usize = 2 << 20;
const MAX_HELD: usize = 16 << 20;
/// Bytes at which the rows of one part are written early.
const BLOCK_BYTES: usize = 512 << 10;
/// A block of one part is passed on as it is, if it has this many bytes. Smaller ones are joined.
const MIN_WHOLE_BYTES: usize = 32 << 10;
/// Bytes of records that are collected before they are divided.
const RECORD_BYTES: usize = 64 << 10;

pub(super) struct Scatter<K> {
    keying: K,
    task: u32,
    ranges: Ranges,
    reader: records::Reader,
    /// The latest records, which are not divided yet.
    collected: Block,
    /// The rows of each part.
    windows: Vec<Window>,
    /// Bytes of the blocks that the windows may refer to.
    held_bytes: usize,
    /// The number of records that were written.
    written: u64,
}

impl<K: Keying> Scatter<K> {
    pub(super) fn new(keying: K, task: u32, parts: u32) -> Self {
        Self {
            keying,
            task,
            ranges: Ranges::default(),
            reader: records::Reader::default(),
            collected: Block::default(),
            windows: (0..parts.max(1)).map(|_| Window::default()).collect(),
            held_bytes: 0,
            written: 0,
        }
    }

    fn add(&mut self, record: &[u8], out: &mut Vec<u8>) -> Result<(), Message> {
        if Batch::is_stored(record) {
            self.write(0, record, out);
            return Ok(());
        }
        if self.ranges.parts() != self.windows.len() {
            return Err("the ranges of its keys do not match its parts".into());
        }

        if Block::is_stored(record) {
            self.divide_collected(out)?;
            return self.add_block(record, out);
        }

        let Block { locations, keys, records, .. } = &mut self.collected;
        locations.push(Location::Record(records.len() as u32));
        keys.push_with(|sorted| records.push_with(|kept| self.keying.split(record, sorted, kept)))?;
        if keys.size() + records.size() >= RECORD_BYTES {
            self.divide_collected(out)?;
        }
        Ok(())
    }

    fn add_block(&mut self, record: &[u8], out: &mut Vec<u8>) -> Result<(), Message> {
        let keys = Block::read_keys(record).ok_or(DAMAGED)?;
        match self.ranges.only_part_of(&keys) {
            Some(part) if record.len() >= MIN_WHOLE_BYTES => {
                self.flush(part, out)?;
                self.write(part, record, out);
                Ok(())
            }
            _ => self.divide(Block::read(record)?, out),
        }
    }

    fn divide_collected(&mut self, out: &mut Vec<u8>) -> Result<(), Message> {
        let block = std::mem::take(&mut self.collected);
        if block.row_count() == 0 { Ok(()) } else { self.divide(block, out) }
    }

    fn divide(&mut self, block: Block, out: &mut Vec<u8>) -> Result<(), Message> {
        let parts = self.windows.len();
        let held = Held::new(block)?;
        let lane = 0;
        for row in 0..held.len() {
            let part = self.ranges.part_of(held.key(row));
            self.windows[part].push(lane, &held, row);
            if self.windows[part].is_full(BLOCK_BYTES) {
                self.flush(part, out)?;
            }
        }

        self.held_bytes += held.memory();
        let bytes_per_part = HELD_PER_PART.max(4 * held.schema_bytes);
        if self.held_bytes >= (parts * bytes_per_part).clamp(MIN_HELD, MAX_HELD) {
            self.flush_all(out)?;
        }
        Ok(())
    }

    fn flush(&mut self, part: usize, out: &mut Vec<u8>) -> Result<(), Message> {
        if !self.windows[part].is_empty() {
            let block = self.windows[part].take(Keys::Keep)?;
            self.write(part, &block, out);
        }
        Ok(())
    }

    fn flush_all(&mut self, out: &mut Vec<u8>) -> Result<(), Message> {
        self.held_bytes = 0;
        (0..self.windows.len()).try_for_each(|part| self.flush(part, out))
    }

    fn write(&mut self, part: usize, value: &[u8], out: &mut Vec<u8>) {
        let mut key = Vec::new();
        packed::number(part as u32, self.windows.len() as u32, &mut key);
        key.extend_from_slice(&self.task.to_be_bytes());
        key.extend_from_slice(&self.written.to_be_bytes());
        packed::pack(&key, value, out);
        self.written += 1;
    }
}

impl<K: Keying> Session for Scatter<K> {
    fn set_first_keys(&mut self, first_keys: &[Vec<u8>]) {
        self.ranges = Ranges::new(first_keys);
    }

    fn exchange(&mut self, input: &[u8], out: &mut Vec<u8>) -> Result<usize, Failed> {
        let mut reader = std::mem::take(&mut self.reader);
        let mut failure = None;
        let read = reader.push(input, |record| {
            let added = self.add(record, out);
            added.map_err(|reason| failure = Some(reason)).ok()
        });

        self.reader = reader;
        match read {
            Some(()) => Ok(input.len()),
            None => Err(failed(failure.unwrap_or_else(|| DAMAGED.into()))),
        }
    }

    fn finish(&mut self, out: &mut Vec<u8>) -> Result<Option<Counters>, Failed> {
        if !self.reader.is_complete() {
            return Err(failed(DAMAGED.into()));
        }

        self.divide_collected(out).map_err(failed)?;
        self.flush_all(out).map_err(failed)?;
        Ok(Some(Counters::new()))
    }
}
