//! Broadcast join: the small side is held in memory. The batches of the large side are never split into rows.

use std::sync::Arc;

use gristmill_engine::format::records;
use gristmill_engine::mem::multimap::{Builder, Multimap};

use super::Strategy;
use super::side::{Rows, Templates};
use super::window::{Row, Window};
use crate::python::codec::pairs::DAMAGED;
use crate::python::input::probe::{AHEAD, KeyTypes};
use crate::python::plan::{ByName, LEFT};

/// The rows of the small side, by their keys.
pub(crate) struct Table {
    side: usize,
    rows: Multimap,
    templates: Templates,
    types: KeyTypes,
}

impl Table {
    /// Loads the parts of a side's dataset. `None` if they are damaged.
    pub(crate) fn load(join: &ByName, side: usize, parts: &[&[u8]]) -> Option<Self> {
        let bytes = parts.iter().map(|part| part.len()).sum();
        let mut table = Builder::with_capacity(0, bytes);
        let mut rows = Rows::default();
        let mut templates = Templates::default();
        let mut types = KeyTypes::default();

        for part in parts {
            let mut reader = records::Reader::default();
            let mut fits = true;
            reader.push(part, |record| {
                rows.read(record, &join.keys[side], &mut templates).ok()?;
                types.add_unmatched(side, &rows.example);
                let add_row = |key: &[u8], row: &[u8]| {
                    let can_match = !key.is_empty();
                    if can_match {
                        let pushed = table.push(key, row);
                        fits &= pushed.is_some();
                    }
                };
                rows.each(add_row).ok()
            })?;
            if !fits || !reader.is_complete() {
                return None;
            }
        }
        Some(Self { side, rows: table.finish(), templates, types })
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
    side: usize,
    names: Vec<String>,
    keeps_unmatched: bool,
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
            side,
            names: join.keys[side].clone(),
            keeps_unmatched: join.keeps[side],
            reader: records::Reader::default(),
            rows: Rows::default(),
            next: 0,
            matches_added: 0,
            sizes: Vec::new(),
        }
    }

    fn add(&self, other: Row<'_>, window: &mut Window) {
        let row = match self.rows.batch {
            Some(_) => {
                let size = if self.matches_added > 0 { self.sizes[self.next] } else { 0 };
                Row::Current(self.next as u32, size)
            }
            None => Row::Stored(&self.rows.value),
        };
        window.add(if self.side == LEFT { [row, other] } else { [other, row] });
    }
}

impl Strategy for Probe {
    fn take(&mut self, bytes: &[u8], window: &mut Window) -> Result<usize, String> {
        let block = records::first(bytes);
        let mut read = None;
        let pushed = self.reader.push(block, |record| {
            read = Some(self.rows.read(record, &self.names, &mut window.templates[self.side]));
            Some(())
        });
        pushed.ok_or(DAMAGED)?;

        if let Some(result) = read {
            result?;
            window.types.add_unmatched(self.side, &self.rows.example);
            self.next = 0;
            window.current = self.rows.batch.as_ref().map(|(batch, _)| batch.clone());
            self.sizes.clear();
        }
        Ok(block.len())
    }

    fn end(&mut self) -> Result<(), String> {
        if self.reader.is_complete() { Ok(()) } else { Err(DAMAGED.into()) }
    }

    fn resume(&mut self, window: &mut Window) -> Result<bool, String> {
        let table = &self.table.rows;
        let len = self.rows.len();
        while self.next < len {
            if window.is_full() {
                return Ok(false);
            }
            if self.next.is_multiple_of(AHEAD) && len > 1 {
                table.prefetch((self.next..len).map(|row| self.rows.key(row)));
            }

            let key = self.rows.key(self.next);
            for other in table.values_of(key).skip(self.matches_added) {
                if window.is_full() {
                    return Ok(false);
                }
                let needs_sizes = self.matches_added > 0 && self.sizes.is_empty();
                if needs_sizes && let Some((batch, _)) = &self.rows.batch {
                    batch.pack_cells(&mut |cells| self.sizes.push(cells.len()))?;
                }
                self.add(Row::Stored(other), window);
                self.matches_added += 1;
            }

            window.types.has_match |= self.matches_added > 0;
            if self.matches_added == 0 && self.keeps_unmatched {
                self.add(Row::Blank, window);
            }

            self.next += 1;
            self.matches_added = 0;
        }

        // The next record replaces the current batch, so the window must be emptied first.
        Ok(if self.rows.batch.is_some() { window.is_empty() } else { !window.is_full() })
    }
}
