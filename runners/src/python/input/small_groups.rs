//! Collects the small groups of `map_groups`, so that one batch carries many of them to the interpreter. Building and
//! parsing a batch for each group would take much longer than its few rows.

use gristmill_engine::error::Message;
use gristmill_engine::row::{Batch, Unpacker};

use super::router::Router;
use crate::python::frame::{self, Down};
use crate::python::output::gathered::{Gathered, RECORD};

/// Complete groups with the same columns. At most one of `packed` and `gathered` has rows.
#[derive(Default)]
pub(super) struct SmallGroups {
    packed: Unpacker,
    gathered: Gathered,
    /// The number of rows up to the end of each group.
    ends: Vec<usize>,
}

impl SmallGroups {
    pub(super) fn is_empty(&self) -> bool {
        self.ends.is_empty()
    }

    pub(super) fn is_full(&self) -> bool {
        self.packed.is_full() || self.gathered.has_reached(RECORD)
    }

    /// Takes the rows of a group, unless sharing a batch with the other groups could change them. Returns whether
    /// it did.
    pub(super) fn add(&mut self, packed: &mut Unpacker, gathered: &mut Gathered) -> bool {
        let row_count = if gathered.is_empty() && self.gathered.is_empty() {
            self.packed.try_append(packed)
        } else if packed.is_empty() && self.packed.is_empty() {
            self.gathered.try_append(gathered)
        } else {
            None
        };

        let Some(row_count) = row_count else { return false };
        let start = self.ends.last().copied().unwrap_or(0);
        self.ends.push(start + row_count);
        true
    }

    /// Sends the groups to the interpreter.
    pub(super) fn flush(&mut self, router: &mut Router, out: &mut Vec<u8>) -> Result<(), Message> {
        if self.is_empty() {
            return Ok(());
        }

        let mut batches: Vec<Batch> = self.gathered.take_whole();
        let merges = false;
        batches.extend(self.packed.take(merges)?);

        let mut ends = self.ends.drain(..).peekable();
        let mut start = 0;
        for batch in &batches {
            let mut marks = Vec::new();
            while let Some(end) = ends.next_if(|end| *end <= start + batch.len()) {
                let row = (end - start) as u32;
                marks.extend_from_slice(&row.to_le_bytes());
            }

            frame::append(Down::Marks, &[&marks], router.frames_for_interpreter());
            router.batch(batch, out)?;
            start += batch.len();
        }
        Ok(())
    }
}
