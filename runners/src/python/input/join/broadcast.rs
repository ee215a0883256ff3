//! Broadcast join: the small side is held in memory. The batches of the large side are never split into rows.

use std::sync::Arc;

use gristmill_engine::format::records;
use gristmill_engine::join::{self, How, LEFT, Pairs as _, TableBuilder};
use gristmill_engine::row::Batch;

use super::side::{Rows, Templates};
use super::window::{Row, Window};
use crate::python::codec::pairs::DAMAGED;
use crate::python::input::probe::{AHEAD, KeyTypes};
use crate::python::plan::ByName;

/// The rows of the small side, by their keys.
pub(crate) struct Table {
    side: usize,
    rows: join::Table,
    templates: Templates,
    types: KeyTypes,
}

impl Table {
    /// Loads the parts of a side's dataset. `None` if they are damaged.
    pub(crate) fn load(join: &ByName, side: usize, parts: &[&[u8]]) -> Option<Self> {
        let mut table = TableBuilder::default();
        let mut rows = Rows::default();
        let mut templates = Templates::default();
        let mut types = KeyTypes::default();

        for part in parts {
            let mut reader = records::Reader::default();
            reader.push(part, |record| {
                rows.read(record, &join.keys[side], &mut templates).ok()?;
                types.add_unmatched(side, &rows.example);
                match &rows.batch {
                    _ if rows.keys.len() == 0 => Some(()),
                    Some(batch) => table.push_batch(batch, &rows.keys).ok(),
                    None => table.push_record(rows.keys.get(0), &rows.value).ok(),
                }
            })?;
            if !reader.is_complete() {
                return None;
            }
        }
        Some(Self { side, rows: table.finish().ok()?, templates, types })
    }

    /// Creates a window that already has the schemas of this side.
    pub(super) fn window(&self, join: &ByName) -> Window {
        let mut window = Window::new(join);
        window.templates[self.side] = self.templates.clone();
        window.types = self.types.clone();
        window
    }
}

/// Looks up each row of the large side in the `Table`.
pub(super) struct Probe {
    table: Arc<Table>,
    how: How,
    side: usize,
    names: Vec<String>,
    reader: records::Reader,
    /// The rows of the current record. `next` is the index of the next row to join, and `matches_added` is how many of
    /// that row's matches are already in the window.
    rows: Rows,
    next: usize,
    matches_added: usize,
    /// The size of each row in bytes. Computed only once a row has several matches.
    sizes: Vec<usize>,
}

impl Probe {
    pub(super) fn new(join: &ByName, table: Arc<Table>) -> Self {
        let side = 1 - table.side;
        Self {
            table,
            how: join.how,
            side,
            names: join.keys[side].clone(),
            reader: records::Reader::default(),
            rows: Rows::default(),
            next: 0,
            matches_added: 0,
            sizes: Vec::new(),
        }
    }

    #[inline(always)]
    fn add(&self, other: Row<'_>, window: &mut Window) -> Result<(), String> {
        let row = match self.rows.batch {
            Some(_) => {
                let size = if self.matches_added > 0 { self.sizes[self.next] } else { 0 };
                Row::Current(self.next as u32, size)
            }
            None => Row::Value(&self.rows.value),
        };
        window.push(if self.side == LEFT { [row, other] } else { [other, row] })
    }

    /// Consumes input up to the end of a record, and returns the number of bytes. Call it only after `resume` has
    /// returned `true`.
    pub(super) fn take(&mut self, bytes: &[u8], window: &mut Window) -> Result<usize, String> {
        let block = records::first(bytes);
        let mut read = None;
        let pushed = self.reader.push(block, |record| {
            read = Some(self.rows.read(record, &self.names, &mut window.templates[self.side]));
            Some(())
        });
        pushed.ok_or(DAMAGED)?;

        if let Some(result) = read {
            result?;
            self.begin_rows(window);
        }
        Ok(block.len())
    }

    /// Like `take`, for a batch that was not stored.
    pub(super) fn begin_batch(&mut self, batch: &Batch, window: &mut Window) -> Result<(), String> {
        batch.check_depth()?;
        self.rows.set_batch(batch.clone(), &self.names, &mut window.templates[self.side])?;
        self.begin_rows(window);
        Ok(())
    }

    fn begin_rows(&mut self, window: &mut Window) {
        window.types.add_unmatched(self.side, &self.rows.example);
        self.next = 0;
        window.current.clone_from(&self.rows.batch);
        self.sizes.clear();
    }

    /// Like `resume`, after the end of the input.
    pub(super) fn finish(&mut self, window: &mut Window) -> Result<bool, String> {
        if self.reader.is_complete() { self.resume(window) } else { Err(DAMAGED.into()) }
    }

    /// Adds the matches for the input so far to the window. Returns false if the window must be emptied first.
    pub(super) fn resume(&mut self, window: &mut Window) -> Result<bool, String> {
        let len = self.rows.keys.len();
        while self.next < len {
            if self.next.is_multiple_of(AHEAD) && len > 1 {
                self.table.rows.prefetch((self.next..len).map(|row| self.rows.keys.get(row)));
            }

            let is_joined = !window.is_full() && self.join_next(window)?;
            if !is_joined {
                return Ok(false);
            }
            self.next += 1;
            self.matches_added = 0;
        }

        // The next record replaces the current batch, so the window must be emptied first.
        Ok(if self.rows.batch.is_some() { window.is_empty() } else { !window.is_full() })
    }

    /// Adds the pairs of the next row. Returns false if they did not all fit.
    #[inline(always)]
    fn join_next(&mut self, window: &mut Window) -> Result<bool, String> {
        let mut matches = self.table.rows.rows_of(self.rows.keys.get(self.next));
        if self.how.only_filters() {
            let has_match = matches.next().is_some();
            window.types.has_match |= has_match;
            if has_match == (self.how == How::Semi) {
                self.add(Row::Blank, window)?;
            }
            return Ok(true);
        }

        for other in matches.skip(self.matches_added) {
            if window.is_full() {
                return Ok(false);
            }
            let needs_sizes = self.matches_added > 0 && self.sizes.is_empty();
            if needs_sizes && let Some(batch) = &self.rows.batch {
                self.sizes = batch.row_sizes()?;
            }
            self.add(Row::Held(other), window)?;
            self.matches_added += 1;
        }

        window.types.has_match |= self.matches_added > 0;
        if self.matches_added == 0 && self.how.keeps_unmatched(self.side) {
            self.add(Row::Blank, window)?;
        }
        Ok(true)
    }
}
