//! Chooses rows from blocks in memory, and copies them into a new block.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::block::{Block, Location, MAX_ROWS};
use super::items::Items;
use crate::format::records::DAMAGED;
use crate::row::parquet::Source;

/// Bytes for the tag of a row, and the end of its key.
const ROW_OVERHEAD: usize = 6;
/// Bytes of memory for holding and sorting a row, besides its cells and its key.
const HELD_ROW_OVERHEAD: usize = 64;
/// Arrow stores a schema in about this many times the bytes of its kind.
const SCHEMA_FACTOR: usize = 8;
/// A full window has at least this many times the bytes of its schema.
const MIN_SCHEMAS: usize = 4;

/// A block with keys, whose rows can be chosen.
pub(super) struct Held {
    locations: Vec<Location>,
    keys: Items,
    records: Items,
    sources: Vec<Source>,
    /// The bytes of each row, with its key.
    sizes: Vec<usize>,
    /// The bytes that its largest schema takes in a block.
    pub(super) schema_bytes: usize,
}

impl Held {
    pub(super) fn new(block: Block) -> Result<Arc<Self>, String> {
        let Block { locations, keys, records, batches, .. } = block;
        if keys.len() != locations.len() {
            return Err(DAMAGED.into());
        }

        let sources = batches.iter().map(Source::new).collect::<Result<_, _>>()?;
        Ok(Self::of_sources(locations, keys, records, sources))
    }

    fn of_sources(locations: Vec<Location>, keys: Items, records: Items, sources: Vec<Source>) -> Arc<Self> {
        let row_sizes: Vec<_> = sources.iter().map(Source::row_sizes).collect();
        let size_of = |(location, key): (&Location, &[u8])| {
            let content = match *location {
                Location::Record(n) => records.get(n as usize).len(),
                Location::Row { batch, row } => row_sizes[usize::from(batch)][row as usize],
            };
            ROW_OVERHEAD + key.len() + content
        };

        let sizes = locations.iter().zip(keys.iter()).map(size_of).collect();
        let schema_bytes = SCHEMA_FACTOR * sources.iter().map(|source| source.kind().len()).max().unwrap_or(0);
        Arc::new(Self { locations, keys, records, sources, sizes, schema_bytes })
    }

    pub(super) fn len(&self) -> usize {
        self.locations.len()
    }

    #[inline]
    pub(super) fn key(&self, row: usize) -> &[u8] {
        self.keys.get(row)
    }

    /// Whether both blocks have batches with the same schemas.
    pub(super) fn has_kinds_of(&self, other: &Self) -> bool {
        self.sources.iter().map(Source::kind).eq(other.sources.iter().map(Source::kind))
    }

    /// The bytes of memory that a row needs.
    #[inline]
    pub(super) fn row_memory(&self, row: usize) -> usize {
        self.sizes[row] + HELD_ROW_OVERHEAD
    }

    /// The bytes of memory that it needs.
    pub(super) fn memory(&self) -> usize {
        let rows: usize = (0..self.len()).map(|row| self.row_memory(row)).sum();
        rows + self.sources.len() * self.schema_bytes
    }
}

/// Whether a new block gets the keys of its rows.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Keys {
    Keep,
    Drop,
}

/// The rows that were chosen for the next block.
#[derive(Default)]
pub(super) struct Window {
    blocks: Vec<Arc<Held>>,
    /// The index in `blocks` of each lane's latest block.
    lanes: Vec<usize>,
    /// Each row's index in `blocks`, and its number there.
    rows: Vec<(u32, u32)>,
    marks: Vec<usize>,
    sample: Items,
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
    #[inline]
    pub(super) fn push(&mut self, lane: usize, block: &Arc<Held>, row: usize) {
        if self.lanes.len() <= lane {
            self.lanes.resize(lane + 1, 0);
        }

        let index = &mut self.lanes[lane];
        let is_known = self.blocks.get(*index).is_some_and(|known| Arc::ptr_eq(known, block));
        if !is_known {
            *index = self.blocks.len();
            self.blocks.push(block.clone());
            self.schema_bytes = self.schema_bytes.max(block.schema_bytes);
        }

        self.rows.push((*index as u32, row as u32));
        self.bytes += block.sizes[row];
    }

    /// Marks the row that is chosen next.
    pub(super) fn mark(&mut self) {
        self.marks.push(self.rows.len());
    }

    /// Gives the next block its [sample](Block::read_sample).
    pub(super) fn set_sample(&mut self, sample: Items) {
        self.sample = sample;
    }

    pub(super) fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// Whether it has enough rows for a block of `bytes` bytes.
    #[inline]
    pub(super) fn is_full(&self, bytes: usize) -> bool {
        self.rows.len() >= MAX_ROWS || self.bytes >= bytes.max(MIN_SCHEMAS * self.schema_bytes)
    }

    /// Takes its rows, and returns them as a stored block.
    pub(super) fn take(&mut self, keys: Keys) -> Result<Vec<u8>, String> {
        let (mut block, sources) = self.gather(keys)?;
        block.batches = sources.iter().map(Source::batch).collect::<Result<_, _>>()?;
        block.marks = std::mem::take(&mut self.marks);
        block.sample = std::mem::take(&mut self.sample);
        let mut stored = Vec::with_capacity(self.bytes + self.bytes / 8 + 2 * self.schema_bytes);
        self.blocks.clear();
        self.rows.clear();
        self.bytes = 0;
        self.schema_bytes = 0;

        block.write(&mut stored)?;
        Ok(stored)
    }

    /// Copies the chosen rows and their keys into a new block, without serialising it.
    pub(super) fn into_held(self) -> Result<Arc<Held>, String> {
        let (Block { locations, keys, records, .. }, sources) = self.gather(Keys::Keep)?;
        Ok(Held::of_sources(locations, keys, records, sources))
    }

    /// Copies the chosen rows. Returns a block with their keys and records, and their columns as one source per schema.
    fn gather(&self, keys: Keys) -> Result<(Block, Vec<Source>), String> {
        let mut block = Block { locations: Vec::with_capacity(self.rows.len()), ..Block::default() };
        let mut kinds: Vec<Kind<'_>> = Vec::new();
        let mut kind_numbers = BTreeMap::new();
        // For each batch of each block: the index of its kind, and its index among the sources of that kind.
        let mut places: Vec<_> = self.blocks.iter().map(|held| vec![None; held.sources.len()]).collect();

        for (index, row) in &self.rows {
            let held = &self.blocks[*index as usize];
            if keys == Keys::Keep {
                block.keys.push(held.key(*row as usize));
            }

            match held.locations[*row as usize] {
                Location::Record(n) => {
                    block.locations.push(Location::Record(block.records.len() as u32));
                    block.records.push(held.records.get(n as usize));
                }
                Location::Row { batch, row } => {
                    let batch = usize::from(batch);
                    let (kind, source) = *places[*index as usize][batch].get_or_insert_with(|| {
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
}
