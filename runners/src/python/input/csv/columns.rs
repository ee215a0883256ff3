//! Handles a block of CSV by its columns: builds its batch without a value for each row, or infers its types.

use std::borrow::Cow;

use gristmill_engine::row::{Batch, Cells};

use super::header::{Column, Header};
use crate::python::codec::cells::Kind;
use crate::python::codec::inference::Inference;

impl Header {
    /// The batch of a block's rows, and the offset of each. `None` if the block must be parsed row by row: if it has a
    /// bad row, or numbers that need a decimal type, in which Arrow would change their digits.
    pub(super) fn batch(&self, block: &[u8]) -> Option<(Batch, Vec<u32>)> {
        let has_decimals = self.columns.iter().any(|column| column.parser.kind() == Kind::Decimal);
        if self.columns.is_empty() || has_decimals {
            return None;
        }

        // Quoted cells may hold line feeds, but a full row has at least a byte for each cell.
        let line_count = memchr::memchr_iter(b'\n', block).count() + 1;
        let expected_rows = line_count.min(block.len() / self.width);

        // A first row of examples gives each column its type, even if all its cells are null.
        let mut columns = vec![Cells::Nulls(0); self.columns.len()];
        for (column, cells) in self.columns.iter().zip(&mut columns) {
            cells.push(column.parser.example());
            cells.reserve(expected_rows);
        }

        let mut offsets = Vec::with_capacity(expected_rows);
        let mut row = Vec::new();
        let mut split = self.table.split(block);
        while let Some(offset) = split.next_row(&mut row) {
            if self.is_shifted(&row) {
                return None;
            }

            for (column, cells) in self.columns.iter().zip(&mut columns) {
                self.push(column, &mut row, cells)?;
            }
            offsets.push(offset as u32);
        }

        let mut int_columns = self.columns.iter().zip(&columns).filter(|(column, _)| column.parser.kind() == Kind::Int);
        let has_long_ints = int_columns.any(|(_, cells)| !matches!(cells, Cells::Ints(_)));
        if offsets.is_empty() || has_long_ints {
            return None;
        }

        let names: Vec<_> = self.columns.iter().map(|column| &column.name[..]).collect();
        let batch = Batch::of_cells(&names, &columns, 1 + offsets.len())?;
        Some((batch.slice(1, offsets.len()), offsets))
    }

    /// Appends a row's cell to its column. `None` if it cannot be parsed.
    #[inline]
    fn push<'b>(&self, column: &Column, row: &mut [Cow<'b, [u8]>], cells: &mut Cells<'b>) -> Option<()> {
        let parser = &column.parser;
        match (&mut *cells, self.cell(column, row)) {
            (Cells::Ints(ints), Some(cell)) if let Some(int) = parser.usual_int(cell) => ints.push(Some(int)),
            (Cells::Floats(floats), Some(cell)) if let Some(float) = parser.usual_float(cell) => {
                floats.push(Some(float));
            }
            (Cells::Texts(texts), Some(Cow::Borrowed(text))) if !text.is_empty() => texts.push(Some(*text)),
            _ => cells.push(self.value(column, row).ok()?),
        }
        Some(())
    }

    /// For each column whose type is inferred, rules out the types that a cell of this block does not fit.
    pub(super) fn infer(&self, block: &[u8], inference: &mut Inference) {
        let mut undecided = Vec::new();
        for column in &self.columns {
            let allowed = inference.allowed(&column.shown_name());
            if column.parser.is_inferred() && !allowed.is_empty() {
                undecided.push((column, allowed));
            }
        }
        if undecided.is_empty() {
            return;
        }

        let has_semicolons = self.table.separator() == Some(b';');
        let mut row = Vec::new();
        let mut split = self.table.split(block);
        while split.next_row(&mut row).is_some() {
            // Such a row is a bad record with any types.
            if self.is_shifted(&row) {
                continue;
            }

            for (column, allowed) in &mut undecided {
                let Some(cell) = self.cell(column, &row) else { continue };
                let mut by_cell = column.parser.allowed_by(cell);
                if has_semicolons {
                    by_cell = by_cell.doubting_points(cell);
                }
                allowed.intersect(by_cell);
            }
        }

        for (column, allowed) in undecided {
            inference.restrict(&column.shown_name(), allowed);
        }
    }
}
