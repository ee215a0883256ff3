//! A block in memory, whose rows can be chosen.

use std::sync::Arc;

use super::block::{Block, Location};
use super::items::Items;
use crate::format::records::DAMAGED;
use crate::mem::digest::Digest;
use crate::row::Batch;
use crate::row::parquet::Source;

/// Bytes for the tag of a row, and the end of its key.
const ROW_OVERHEAD: usize = 6;
/// Bytes of memory for holding and sorting a row, besides its cells and its key.
const HELD_ROW_OVERHEAD: usize = 56;

/// Rows with their keys, or without any.
pub struct Held {
    /// Empty if the rows are those of its only source.
    locations: Vec<Location>,
    keys: Items,
    pub(super) records: Items,
    pub(super) sources: Vec<Source>,
    /// The bytes of each row, with its key.
    sizes: Vec<u32>,
    memory: usize,
    /// The bytes that its largest schema takes in a block.
    pub(super) schema_bytes: usize,
}

/// What a row of a block is.
pub enum Content<'h> {
    /// A record that only the caller understands.
    Record(&'h [u8]),
    /// A row of a batch. The digest is the same for batches with the same schema.
    Row(Digest),
}

impl Held {
    /// Holds a block with keys. That is quicker if it has the schema of `previous`.
    pub(crate) fn new(block: Block, previous: Option<&Arc<Self>>) -> Result<Arc<Self>, String> {
        if block.keys.len() != block.locations.len() {
            return Err(DAMAGED.into());
        }
        Self::of_any(block, previous)
    }

    /// Like [`Held::new`], for a block that may lack keys.
    pub(crate) fn of_any(block: Block, previous: Option<&Arc<Self>>) -> Result<Arc<Self>, String> {
        let Block { locations, keys, records, batches, .. } = block;
        let example = previous.and_then(|previous| previous.sources.first());
        let source_of = |batch: &Batch| Source::new(batch, example);
        let sources = batches.iter().map(source_of).collect::<Result<_, _>>()?;
        Ok(Self::of_sources(locations, keys, records, sources))
    }

    pub(super) fn of_sources(
        mut locations: Vec<Location>,
        keys: Items,
        records: Items,
        sources: Vec<Source>,
    ) -> Arc<Self> {
        let mut row_sizes: Vec<_> = sources.iter().map(Source::row_sizes).collect();
        let content_sizes = if sources.len() == 1 && records.len() == 0 {
            locations = Vec::new();
            row_sizes.remove(0)
        } else {
            let size_of = |location: &Location| match *location {
                Location::Record(n) => records.get(n as usize).len(),
                Location::Row { batch, row } => row_sizes[usize::from(batch)][row as usize],
            };
            locations.iter().map(size_of).collect()
        };

        let key_lengths = keys.iter().map(<[u8]>::len).chain(std::iter::repeat(0));
        let total = |(content, key): (usize, usize)| u32::try_from(ROW_OVERHEAD + key + content).unwrap_or(u32::MAX);
        let sizes: Vec<_> = content_sizes.into_iter().zip(key_lengths).map(total).collect();

        let schema_bytes = sources.iter().map(Source::schema_bytes).max().unwrap_or(0);
        let row_memory: usize = sizes.iter().map(|size| *size as usize + HELD_ROW_OVERHEAD).sum();
        let memory = row_memory + sources.len() * schema_bytes;
        Arc::new(Self { locations, keys, records, sources, sizes, memory, schema_bytes })
    }

    pub(crate) fn len(&self) -> usize {
        self.sizes.len()
    }

    #[inline]
    pub(crate) fn key(&self, row: usize) -> &[u8] {
        self.keys.get(row)
    }

    pub(super) fn has_keys(&self) -> bool {
        self.keys.len() > 0
    }

    /// The source that has all its rows, if there is one.
    pub(super) fn only_source(&self) -> Option<&Source> {
        if self.locations.is_empty() { self.sources.first() } else { None }
    }

    #[inline]
    pub(super) fn location(&self, row: usize) -> Location {
        self.locations.get(row).copied().unwrap_or(Location::Row { batch: 0, row: row as u32 })
    }

    /// What a row is.
    #[inline]
    pub fn content(&self, row: usize) -> Content<'_> {
        match self.location(row) {
            Location::Record(n) => Content::Record(self.records.get(n as usize)),
            Location::Row { batch, .. } => Content::Row(self.sources[usize::from(batch)].kind()),
        }
    }

    /// Whether both blocks have batches with the same schemas.
    pub(super) fn has_kinds_of(&self, other: &Self) -> bool {
        self.sources.iter().map(Source::kind).eq(other.sources.iter().map(Source::kind))
    }

    /// The bytes of a row in a block, with its key.
    #[inline]
    pub fn row_size(&self, row: usize) -> usize {
        self.sizes[row] as usize
    }

    /// The bytes of memory that a row needs.
    #[inline]
    pub(crate) fn row_memory(&self, row: usize) -> usize {
        self.row_size(row) + HELD_ROW_OVERHEAD
    }

    /// The bytes of memory that it needs.
    pub(crate) fn memory(&self) -> usize {
        self.memory
    }
}
