//! Declares the order of float columns in the way that all readers of Parquet understand.
//!
//! The `parquet` crate declares `IEEE_754_TOTAL_ORDER` for every float column, and has no setting for this
//! (`ColumnOrder::column_order_for_type`). Readers that predate that order, such as Polars up to 1.41, reject the whole
//! file. So the footer is changed to `TYPE_ORDER`, and statistics that are invalid in that order are dropped.

use std::io::{self, Write};

use parquet::column::writer::ColumnCloseResult;
use parquet::errors::ParquetError;

/// Members of the union `ColumnOrder` in Thrift's compact protocol: a field header, and the ends of two structs.
const TYPE_ORDER: [u8; 3] = [0x1c, 0, 0];
const TOTAL_ORDER: [u8; 3] = [0x2c, 0, 0];
/// Bytes after `column_orders`, the footer's last field: the end of its struct, its length, and "PAR1".
const TRAILER_BYTES: usize = 9;

/// A file's destination, which holds back the footer until its column orders are corrected.
pub(super) struct Destination<W> {
    pub(super) inner: W,
    footer: Option<Vec<u8>>,
}

impl<W: Write> Destination<W> {
    pub(super) fn new(inner: W) -> Self {
        Self { inner, footer: None }
    }

    /// Buffers all further bytes. Call it after the last row group.
    pub(super) fn begin_footer(&mut self) {
        self.footer = Some(Vec::new());
    }

    /// Corrects and writes the footer of a file with this many leaf columns.
    pub(super) fn finish(mut self, columns: usize) -> io::Result<W> {
        let mut footer = self.footer.unwrap_or_default();
        let unexpected = || io::Error::other("the Parquet footer does not end with the column orders");
        let tail_len = columns * TYPE_ORDER.len() + TRAILER_BYTES;
        let start = footer.len().checked_sub(tail_len).ok_or_else(unexpected)?;

        let (orders, _) = footer[start..].as_chunks_mut();
        for order in &mut orders[..columns] {
            match *order {
                TYPE_ORDER => {}
                TOTAL_ORDER => *order = TYPE_ORDER,
                _ => return Err(unexpected()),
            }
        }

        self.inner.write_all(&footer)?;
        Ok(self.inner)
    }
}

impl<W: Write> Write for Destination<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match &mut self.footer {
            Some(footer) => footer.write(bytes),
            None => self.inner.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

/// Drops the bounds of a column chunk that has a NaN.
///
/// A page of only NaNs has NaN as its bounds, which `TYPE_ORDER` forbids. Other bounds leave NaNs out, so DuckDB and
/// Polars, for which NaN is the largest float, would skip rows that pass their filters.
pub(super) fn drop_bounds_with_nan(chunk: &mut ColumnCloseResult) -> Result<(), ParquetError> {
    let nans = chunk.metadata.statistics().and_then(|statistics| statistics.nan_count_opt());
    if nans.is_some_and(|count| count > 0) {
        chunk.column_index = None;
        chunk.metadata = chunk.metadata.clone().into_builder().clear_statistics().build()?;
    }
    Ok(())
}
