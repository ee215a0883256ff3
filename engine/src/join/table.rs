//! The small side of a join, in which each task looks up the keys of the other side.

use std::sync::Arc;

use super::NO_KEY;
use crate::mem::multimap::{Builder, Multimap};
use crate::order::{Block, Held, HeldRow, Items};
use crate::row::Batch;

/// Records are collected in blocks of this many.
const BLOCK_RECORDS: usize = 8192;
const TOO_LARGE: &str = "the small side of a join exceeds 4 GiB";

/// Rows by their keys.
pub struct Table {
    blocks: Vec<Arc<Held>>,
    /// Each value is the index of a block and the number of a row, in 32 bits each.
    places: Multimap,
}

impl Table {
    /// The rows with this key, in the order in which they were added.
    #[inline(always)]
    pub fn rows_of(&self, key: &[u8]) -> impl Iterator<Item = HeldRow<'_>> {
        self.places.values_of(key).filter_map(|place| {
            let [lane, row] = place.as_chunks().0 else { return None };
            let lane = u32::from_le_bytes(*lane) as usize;
            Some(HeldRow { lane, block: &self.blocks[lane], row: u32::from_le_bytes(*row) as usize })
        })
    }

    /// See [`Multimap::prefetch`]. A table that fits the processor's cache needs none.
    pub fn prefetch<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) {
        const CACHED_ROWS: usize = 4096;

        if self.places.len() > CACHED_ROWS {
            self.places.prefetch(keys);
        }
    }
}

/// Collects the rows of a [`Table`]. Each method fails if there are too many.
pub struct TableBuilder {
    blocks: Vec<Arc<Held>>,
    places: Builder,
    /// The records of the next block.
    records: Block,
}

impl Default for TableBuilder {
    fn default() -> Self {
        Self { blocks: Vec::new(), places: Builder::with_capacity(0, 0), records: Block::default() }
    }
}

impl TableBuilder {
    /// Adds a record that only the caller understands.
    pub fn push_record(&mut self, key: &[u8], record: &[u8]) -> Result<(), String> {
        self.push_place(key, self.records.row_count())?;
        self.records.push_record(record);
        if self.records.row_count() == BLOCK_RECORDS {
            self.end_records()?;
        }
        Ok(())
    }

    /// Adds the rows of a batch, with a key for each.
    pub fn push_batch(&mut self, batch: &Batch, keys: &Items) -> Result<(), String> {
        self.end_records()?;
        for (row, key) in keys.iter().enumerate() {
            self.push_place(key, row)?;
        }
        self.push_block(Block::of_batch(batch.clone(), Items::default()))
    }

    pub fn finish(mut self) -> Result<Table, String> {
        self.end_records()?;
        Ok(Table { blocks: self.blocks, places: self.places.finish() })
    }

    /// Notes a row of the next block.
    #[inline]
    fn push_place(&mut self, key: &[u8], row: usize) -> Result<(), &'static str> {
        if key == NO_KEY {
            return Ok(());
        }
        let place = [self.blocks.len() as u32, row as u32].map(u32::to_le_bytes);
        self.places.push(key, place.as_flattened()).ok_or(TOO_LARGE)
    }

    fn end_records(&mut self) -> Result<(), String> {
        let records = std::mem::take(&mut self.records);
        self.push_block(records)
    }

    fn push_block(&mut self, block: Block) -> Result<(), String> {
        if block.row_count() > 0 {
            self.blocks.push(Held::of_any(block, self.blocks.last())?);
        }
        Ok(())
    }
}
