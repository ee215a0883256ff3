//! Buffers the batches of a task, so that all rows with the same key can be sorted as a single record. After the sort,
//! the same buffer concatenates these records into larger batches.

use gristmill_engine::row::Batch;

/// Bytes of batches that a task gathers before it groups their rows by key.
pub(super) const GATHERED: usize = 16 << 20;
/// Target size in bytes of a record that holds the rows of one key.
pub(crate) const RECORD: usize = 1 << 20;
/// Rows are grouped only if there are at least this many per key on average. With fewer, one record per row is smaller.
const MIN_ROWS: usize = 16;

#[derive(Default)]
pub(crate) struct Gathered {
    batches: Vec<Batch>,
    bytes: usize,
}

/// Some of the gathered rows.
pub(super) enum Piece {
    /// Rows that share one key.
    Group(Batch),
    Mixed(Batch),
}

impl Gathered {
    /// Whether the buffer must be flushed before adding `batch`: it has reached `bytes`, or `batch` has different
    /// columns or dictionaries.
    pub(crate) fn refuses(&self, batch: &Batch, bytes: usize) -> bool {
        self.has_reached(bytes) || self.batches.first().is_some_and(|first| !first.is_like(batch))
    }

    pub(crate) fn has_reached(&self, bytes: usize) -> bool {
        self.bytes >= bytes
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    /// Takes all rows, if possible as one batch.
    pub(crate) fn take_whole(&mut self) -> Vec<Batch> {
        let Self { batches, .. } = std::mem::take(self);
        Batch::concatenated(&batches).map_or(batches, |whole| vec![whole])
    }

    pub(crate) fn push(&mut self, batch: Batch) {
        self.bytes += batch.size();
        self.batches.push(batch);
    }

    /// Moves all rows of `other` to the end, and returns their number. `None`, and no change, unless both have the same
    /// columns, and these do not [share values](Batch::shares_values).
    pub(crate) fn try_append(&mut self, other: &mut Self) -> Option<usize> {
        let added = other.batches.first()?;
        let has_other_columns = self.batches.first().is_some_and(|first| !first.is_like(added));
        if has_other_columns || added.shares_values() {
            return None;
        }

        let Self { batches, bytes } = std::mem::take(other);
        let row_count = batches.iter().map(Batch::len).sum();
        self.batches.extend(batches);
        self.bytes += bytes;
        Some(row_count)
    }

    /// Takes all rows, grouped by the columns `keys` if that pays off. Rows with equal keys keep their order.
    pub(super) fn take(&mut self, keys: &[String]) -> Vec<Piece> {
        let Self { batches, bytes } = std::mem::take(self);
        let rows: usize = batches.iter().map(Batch::len).sum();
        let max_groups = rows / MIN_ROWS;
        let groups = Batch::concatenated(&batches).and_then(|whole| whole.groups(keys, max_groups));
        let Some(groups) = groups else {
            return batches.into_iter().map(Piece::Mixed).collect();
        };

        let rows_per_record = (RECORD * rows / bytes.max(1)).max(1);
        let pieces = |group: Batch| {
            (0..group.len())
                .step_by(rows_per_record)
                .map(move |start| Piece::Group(group.slice(start, rows_per_record)))
        };
        groups.into_iter().flat_map(pieces).collect()
    }
}
