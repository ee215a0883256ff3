//! Chooses rows from blocks in memory, and copies them into a new block.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::block::{Block, Location, MAX_ROWS};
use super::held::Held;
use super::items::Items;
use crate::format::records::DAMAGED;
use crate::row::Batch;
use crate::row::parquet::Source;

/// A full window has at least this many times the bytes of its schema.
const MIN_SCHEMAS: usize = 4;
/// Each time that it has got this many more blocks, a window checks how much memory it alone keeps alive.
const BLOCKS_PER_CHECK: usize = 16;
/// If that is more than this many bytes, and mostly for rows that it has not chosen, it copies its rows.
const MAX_PINNED: usize = 2 << 20;

/// Whether a new block gets the keys of its rows.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Keys {
    Keep,
    Drop,
}

/// The rows that were chosen for the next block.
#[derive(Default)]
pub struct Window {
    blocks: Vec<Arc<Held>>,
    /// The index in `blocks` of each lane's latest block.
    lanes: Vec<usize>,
    /// Each row's index in `blocks`, and its number there.
    rows: Vec<(usize, usize)>,
    marks: Vec<usize>,
    bytes: usize,
    schema_bytes: usize,
}

/// The chosen rows of one kind.
#[derive(Default)]
struct Kind<'w> {
    sources: Vec<&'w Source>,
    rows: Vec<(usize, usize)>,
}

impl Window {
    /// Chooses a row. A lane is a sequence of blocks, such as a sorted run, whose rows come block after block.
    ///
    /// # Errors
    /// Fails if a batch is damaged.
    #[inline]
    pub fn push(&mut self, lane: usize, block: &Arc<Held>, row: usize) -> Result<(), String> {
        let is_known = |index: &usize| self.blocks.get(*index).is_some_and(|known| Arc::ptr_eq(known, block));
        let index = match self.lanes.get(lane).copied().filter(is_known) {
            Some(index) => index,
            None => self.add_block(lane, block)?,
        };

        self.rows.push((index, row));
        self.bytes += block.row_size(row);
        Ok(())
    }

    #[inline(never)]
    fn add_block(&mut self, lane: usize, block: &Arc<Held>) -> Result<usize, String> {
        if self.blocks.len() % BLOCKS_PER_CHECK == BLOCKS_PER_CHECK - 1 {
            self.release_blocks()?;
        }

        if self.lanes.len() <= lane {
            self.lanes.resize(lane + 1, 0);
        }
        self.lanes[lane] = self.blocks.len();
        self.blocks.push(block.clone());
        self.schema_bytes = self.schema_bytes.max(block.schema_bytes);
        Ok(self.lanes[lane])
    }

    /// A few rows of many blocks would otherwise keep all these blocks in memory. The next block stays the same.
    fn release_blocks(&mut self) -> Result<(), String> {
        let pinned_blocks = self.blocks.iter().filter(|block| Arc::strong_count(block) == 1);
        let pinned: usize = pinned_blocks.map(|block| block.memory()).sum();
        let chosen: usize = match pinned {
            ..=MAX_PINNED => return Ok(()),
            _ => self.rows.iter().map(|(index, row)| self.blocks[*index].row_memory(*row)).sum(),
        };

        if pinned > 2 * chosen {
            let keys = if self.blocks.iter().all(|block| block.has_keys()) { Keys::Keep } else { Keys::Drop };
            self.blocks = vec![copy(&self.blocks, &self.rows, keys)?];
            self.rows = (0..self.rows.len()).map(|row| (0, row)).collect();
        }
        Ok(())
    }

    /// Marks the row that is chosen next.
    pub(super) fn mark(&mut self) {
        self.marks.push(self.rows.len());
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// Whether it has enough rows for a block of `bytes` bytes.
    #[inline]
    pub(crate) fn is_full(&self, bytes: usize) -> bool {
        self.rows.len() >= MAX_ROWS || self.bytes >= bytes.max(MIN_SCHEMAS * self.schema_bytes)
    }

    /// Takes its rows.
    pub(crate) fn take(&mut self, keys: Keys) -> Result<Block, String> {
        let (mut block, sources) = gather(&self.blocks, &self.rows, keys)?;
        block.batches = sources.iter().map(Source::batch).collect::<Result<_, _>>()?;
        block.marks = std::mem::take(&mut self.marks);
        self.blocks.clear();
        self.rows.clear();
        self.bytes = 0;
        self.schema_bytes = 0;
        Ok(block)
    }

    /// Copies its rows, which must all be of batches with one schema.
    ///
    /// # Errors
    /// Fails if they are not.
    pub fn batch(&self) -> Result<Batch, String> {
        let (block, sources) = gather(&self.blocks, &self.rows, Keys::Drop)?;
        match &sources[..] {
            [source] if block.records.len() == 0 => source.batch(),
            _ => Err(DAMAGED.into()),
        }
    }
}

/// Copies rows into a new block in memory. Each is given as the index of its block, and its number there.
pub(super) fn copy(blocks: &[Arc<Held>], rows: &[(usize, usize)], keys: Keys) -> Result<Arc<Held>, String> {
    let (Block { locations, keys, records, .. }, sources) = gather(blocks, rows, keys)?;
    Ok(Held::of_sources(locations, keys, records, sources))
}

/// Copies rows. Returns a block with their keys and records, and their columns as one source per schema.
fn gather(blocks: &[Arc<Held>], rows: &[(usize, usize)], keys: Keys) -> Result<(Block, Vec<Source>), String> {
    let mut block = Block::default();
    if keys == Keys::Keep {
        block.keys = Items::with_capacity(rows.len());
        for (index, row) in rows {
            block.keys.push(blocks[*index].key(*row));
        }
    }

    let only_sources: Option<Vec<_>> = blocks.iter().map(|held| held.only_source()).collect();
    if let Some(sources) = only_sources
        && let Some(first) = sources.first()
        && sources.iter().all(|source| source.kind() == first.kind())
    {
        block.locations = Location::of_batch(rows.len());
        return Ok((block, vec![Source::gather(&sources, rows)?]));
    }

    let mut kinds: Vec<Kind<'_>> = Vec::new();
    let mut kind_numbers = BTreeMap::new();
    // For each batch of each block: the index of its kind, and its index among the sources of that kind.
    let mut places: Vec<_> = blocks.iter().map(|held| vec![None; held.sources.len()]).collect();
    for (index, row) in rows {
        let held = &blocks[*index];
        match held.location(*row) {
            Location::Record(n) => {
                block.locations.push(Location::Record(block.records.len() as u32));
                block.records.push(held.records.get(n as usize));
            }
            Location::Row { batch, row } => {
                let batch = usize::from(batch);
                let (kind, source) = *places[*index][batch].get_or_insert_with(|| {
                    let source = &held.sources[batch];
                    let kind = *kind_numbers.entry(source.kind()).or_insert(kinds.len());
                    kinds.resize_with(kind_numbers.len(), Kind::default);
                    kinds[kind].sources.push(source);
                    (kind, kinds[kind].sources.len() - 1)
                });

                let rows = &mut kinds[kind].rows;
                block.locations.push(Location::Row { batch: kind as u16, row: rows.len() as u32 });
                rows.push((source, row as usize));
            }
        }
    }

    let sources = kinds.iter().map(|kind| Source::gather(&kind.sources, &kind.rows));
    Ok((block, sources.collect::<Result<_, _>>()?))
}
