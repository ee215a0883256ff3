//! The cells that folders such as `day=1` add to the rows of a CSV or JSON file. A column that the file stores itself
//! keeps its stored values, as in Parquet.

use std::borrow::Cow;
use std::sync::Arc;

use gristmill_engine::input::PartitionCell;

use crate::python::codec::parser::Parser;

/// The cells of the current file, outermost folder first.
pub(crate) type Partition = Arc<[PartitionCell]>;

/// The cells that a CSV file with these column names lacks. A file without names has rows that are lists, or no rows,
/// so it gets none.
pub(super) fn absent_from<'p>(partition: &'p [PartitionCell], names: &[Vec<u8>]) -> Vec<&'p PartitionCell> {
    if names.iter().all(Vec::is_empty) {
        return Vec::new();
    }

    let is_absent = |cell: &&PartitionCell| names.iter().all(|name| name != cell.column.as_bytes());
    partition.iter().filter(is_absent).collect()
}

/// The text that a column's parser reads in place of a stored cell. Inference sees `month=01` as the number 1, as the
/// reader of Parquet does.
pub(super) fn csv_cell(cell: &PartitionCell, parser: &Parser) -> Option<Cow<'static, [u8]>> {
    let text = match cell.number() {
        Some(number) if parser.is_inferred() => number.to_string(),
        _ => cell.text.clone()?,
    };
    Some(text.into_bytes().into())
}
