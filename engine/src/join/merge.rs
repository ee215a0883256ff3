//! The reducer of a join of two large sides: sorts the rows of a part, and pairs those with equal keys.
//!
//! The right rows of a key come first, and are kept while its left rows pass by. Those of a frequent key are kept on
//! disk.

use std::sync::Arc;

use super::shuffle::{SCHEMA, UNMATCHED, flipped};
use super::{How, LEFT, RIGHT};
use crate::error::Message;
use crate::format::records::DAMAGED;
use crate::order::{Held, HeldRow, Keys, LastKey, RUN_BYTES, RunReader, RunWriter, Runs, Sorted, Sorter, Window};
use crate::runner::packed;
use crate::scratch::Scratch;
use crate::spill::merge::Cursor as _;
use crate::stats::heavy::Heaviest;

/// Bytes of the right rows of one key that are kept in memory.
const MAX_RIGHT_BYTES: usize = 4 << 20;

/// Takes the result of a [`Merge`].
pub trait Pairs {
    /// Takes a schema that a mapper has sent. All come before the first pair.
    fn add_schema(&mut self, side: usize, schema: &[u8]) -> Result<(), String>;

    /// Learns a key, with the side of its first row.
    fn note_key(&mut self, side: usize, key: &[u8]);

    /// Learns that both sides have the latest key.
    fn note_match(&mut self);

    /// A key in the form that the user knows.
    fn show_key(&self, key: &[u8]) -> Vec<u8>;

    /// Takes a left and a right row. One is missing if the other has no match, or if the join only filters.
    fn add(&mut self, rows: [Option<HeldRow<'_>>; 2]) -> Result<(), String>;

    /// Whether the merge must pause.
    fn is_full(&self) -> bool;
}

/// The right rows of the current key, with a position among them.
#[derive(Default)]
struct Rights {
    /// The first rows, if there are many: while they are written, and then while they are read.
    writer: Option<RunWriter>,
    spilled: Option<Runs>,
    reader: Option<RunReader>,
    /// The last rows, their bytes, and how many of them were read.
    rows: Vec<(usize, Arc<Held>, usize)>,
    bytes: usize,
    read: usize,
}

impl Rights {
    fn clear(&mut self) {
        self.writer = None;
        self.spilled = None;
        self.rows.clear();
        self.bytes = 0;
    }

    fn push(&mut self, HeldRow { lane, block, row }: HeldRow<'_>, sorter: &Sorter) -> Result<(), Message> {
        if self.bytes >= MAX_RIGHT_BYTES {
            self.spill(sorter)?;
        }
        self.bytes += block.row_memory(row);
        self.rows.push((lane, block.clone(), row));
        Ok(())
    }

    fn spill(&mut self, sorter: &Sorter) -> Result<(), Message> {
        let mut writer = match self.writer.take() {
            Some(writer) => writer,
            None => {
                let mut writer = sorter.run_writer()?;
                writer.begin_run();
                writer
            }
        };

        let mut window = Window::default();
        for (n, (lane, block, row)) in self.rows.iter().enumerate() {
            window.push(*lane, block, *row)?;
            if window.is_full(RUN_BYTES) || n + 1 == self.rows.len() {
                writer.push(&window.take(Keys::Keep)?)?;
            }
        }

        self.clear();
        self.writer = Some(writer);
        Ok(())
    }

    /// Moves before the first row. No further row may be pushed.
    fn rewind(&mut self) {
        if let Some(writer) = self.writer.take() {
            self.spilled = Some(writer.finish());
        }
        self.reader = self.spilled.as_ref().and_then(Runs::read_first);
        self.read = 0;
    }

    #[inline]
    fn next(&mut self) -> Result<Option<HeldRow<'_>>, Message> {
        if let Some(reader) = &mut self.reader {
            reader.advance()?;
            if let Some(row) = reader.current() {
                return Ok(Some(row));
            }
        }

        let Some((lane, block, row)) = self.rows.get(self.read) else { return Ok(None) };
        self.read += 1;
        Ok(Some(HeldRow { lane: *lane, block, row: *row }))
    }
}

/// What the right rows are being paired with.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Partner {
    CurrentRow,
    Nothing,
}

/// One part of a join.
pub struct Merge {
    how: How,
    records: packed::Records,
    sorter: Sorter,
    /// Set once all rows are sorted.
    rows: Option<Sorted>,
    key: LastKey,
    /// The rows of the current key so far, and the earlier keys with the most rows.
    key_rows: u64,
    heaviest: Heaviest,
    /// Whether the current key has right rows, and whether they are in the result.
    has_rights: bool,
    are_joined: bool,
    rights: Rights,
    partner: Option<Partner>,
}

impl Merge {
    pub fn new(how: How) -> Self {
        let keeps_first = false;
        Self {
            how,
            records: packed::Records::default(),
            sorter: Sorter::new(keeps_first),
            rows: None,
            key: LastKey::default(),
            key_rows: 0,
            heaviest: Heaviest::default(),
            has_rights: false,
            are_joined: false,
            rights: Rights::default(),
            partner: None,
        }
    }

    /// Bounds the bytes of rows that are sorted at once.
    pub fn set_memory(&mut self, bytes: u64) {
        self.sorter.set_memory(bytes);
    }

    /// Gives it a place for the rows that do not fit.
    pub fn set_scratch(&mut self, scratch: &Arc<dyn Scratch>) {
        self.sorter.set_scratch(scratch);
    }

    /// Adds bytes of the reducer's input.
    ///
    /// # Errors
    /// Fails if a block is damaged, or cannot be spilled.
    pub fn push(&mut self, input: &[u8], pairs: &mut impl Pairs) -> Result<(), Message> {
        self.records.push_each(input, |_, value| match *value {
            [SCHEMA, side @ (0 | 1), ref schema @ ..] => Ok(pairs.add_schema(side.into(), schema)?),
            _ => self.sorter.push(value),
        })
    }

    /// Takes the keys with the most rows, after the last pair.
    pub fn take_heaviest(&mut self) -> Heaviest {
        std::mem::take(&mut self.heaviest)
    }

    /// Does a bounded amount of work after the end of the input. Returns whether `pairs` has got all its pairs.
    ///
    /// # Errors
    /// Fails if a key is damaged, or if a temporary file fails.
    pub fn resume(&mut self, pairs: &mut impl Pairs) -> Result<bool, Message> {
        let Some(mut rows) = self.rows.take() else {
            self.records = packed::Records::default();
            self.rows = self.sorter.sort_further()?;
            if let Some(rows) = &mut self.rows {
                rows.advance()?;
            }
            return Ok(false);
        };

        let is_done = self.merge(&mut rows, pairs)?;
        self.rows = Some(rows);
        Ok(is_done)
    }

    fn merge(&mut self, rows: &mut Sorted, pairs: &mut impl Pairs) -> Result<bool, Message> {
        while !pairs.is_full() {
            if let Some(partner) = self.partner {
                self.pair_next_right(partner, rows, pairs)?;
                continue;
            }

            let Some(current) = rows.current() else {
                if self.begin_unmatched_rights() {
                    continue;
                }
                self.end_key(pairs);
                return Ok(true);
            };
            let (side, key) = match current.key() {
                [key @ .., side @ (0 | 1)] => (flipped(usize::from(*side)), key),
                _ => return Err(DAMAGED.into()),
            };

            if !self.key.is(key) {
                if self.begin_unmatched_rights() {
                    continue;
                }
                self.end_key(pairs);
                self.begin_key(side, key, pairs);
            }

            self.key_rows += 1;
            self.add_row(side, current, pairs)?;
            if self.partner.is_none() {
                rows.advance()?;
            }
        }
        Ok(false)
    }

    /// Returns whether the key that has ended has right rows that the result still needs.
    fn begin_unmatched_rights(&mut self) -> bool {
        let are_needed = self.has_rights && !self.are_joined && self.how.keeps_unmatched(RIGHT);
        if are_needed {
            self.begin_pairs(Partner::Nothing);
        }
        are_needed
    }

    fn begin_pairs(&mut self, partner: Partner) {
        self.are_joined = true;
        self.partner = Some(partner);
        self.rights.rewind();
    }

    fn end_key(&mut self, pairs: &impl Pairs) {
        let rows = std::mem::take(&mut self.key_rows);
        self.heaviest.record_from_app(|| pairs.show_key(self.key.get()), rows);
    }

    fn begin_key(&mut self, side: usize, key: &[u8], pairs: &mut impl Pairs) {
        self.key.replace(key);
        self.has_rights = false;
        self.are_joined = false;
        self.rights.clear();
        if key.first() != Some(&UNMATCHED) {
            pairs.note_key(side, key);
        }
    }

    fn add_row(&mut self, side: usize, row: HeldRow<'_>, pairs: &mut impl Pairs) -> Result<(), Message> {
        if side == RIGHT {
            self.has_rights = true;
            return if self.how.only_filters() { Ok(()) } else { self.rights.push(row, &self.sorter) };
        }

        if self.has_rights {
            pairs.note_match();
        }
        match (self.has_rights, self.how) {
            (true, How::Anti) => {}
            (true, How::Semi) => pairs.add([Some(row), None])?,
            (true, _) => self.begin_pairs(Partner::CurrentRow),
            (false, how) if how.keeps_unmatched(LEFT) => pairs.add([Some(row), None])?,
            (false, _) => {}
        }
        Ok(())
    }

    fn pair_next_right(&mut self, partner: Partner, rows: &mut Sorted, pairs: &mut impl Pairs) -> Result<(), Message> {
        let has_left = partner == Partner::CurrentRow;
        if let Some(right) = self.rights.next()? {
            let left = if has_left { rows.current() } else { None };
            return Ok(pairs.add([left, Some(right)])?);
        }

        self.partner = None;
        if has_left { rows.advance() } else { Ok(()) }
    }
}
