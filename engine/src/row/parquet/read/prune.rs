//! Applies a filter. Skips whole row groups based on their statistics, and removes the rows of a batch that do not
//! pass.

use arrow_array::{Array as _, BooleanArray};
use arrow_select::filter::filter_record_batch;
use parquet::arrow::arrow_reader::ArrowReaderMetadata;
use parquet::arrow::arrow_reader::statistics::StatisticsConverter;
use parquet::basic::{ColumnOrder, SortOrder, Type as Physical};

use crate::row::parquet::{Batch, values};
use crate::row::{Condition, Value};

/// Whether a row of row group number `group` may pass a filter.
pub(super) fn may_pass(filter: &[Vec<Condition>], file: &ArrowReaderMetadata, group: usize) -> bool {
    let may_be_met = |condition: &Condition| may_hold(condition, file, group) != Some(false);
    filter.is_empty() || filter.iter().any(|conditions| conditions.iter().all(may_be_met))
}

/// Whether a row of the group might meet the condition. `None` if the group has no trustworthy statistics.
fn may_hold(condition: &Condition, file: &ArrowReaderMetadata, group: usize) -> Option<bool> {
    let statistics = StatisticsConverter::try_new(&condition.column, file.schema(), file.parquet_schema()).ok()?;
    let leaf = statistics.parquet_column_index()?;
    let group = file.metadata().row_group(group);
    let column = group.column(leaf);
    let order = file.metadata().file_metadata().column_order(leaf);

    // Old writers computed bounds by comparing all values as signed numbers or signed bytes, so their bounds are valid
    // only for signed numbers. See `Statistics` in parquet.thrift.
    let is_signed = match column.column_type() {
        Physical::FLOAT | Physical::DOUBLE => true,
        Physical::INT32 | Physical::INT64 => column.column_descr().sort_order() == SortOrder::SIGNED,
        _ => false,
    };
    let has_known_order = matches!(order, ColumnOrder::TYPE_DEFINED_ORDER(_) | ColumnOrder::IEEE_754_TOTAL_ORDER);
    let is_ordered = !column.statistics()?.is_min_max_deprecated() && has_known_order;
    if !is_ordered && !is_signed {
        return None;
    }

    let mins = statistics.row_group_mins([group]).ok()?;
    let maxes = statistics.row_group_maxes([group]).ok()?;
    if mins.is_empty() || maxes.is_empty() {
        return None;
    }

    let bound = |array| values::cell(statistics.arrow_field(), array, 0, values::COLUMN_DEPTH).unwrap_or(Value::Null);
    Some(condition.may_hold(&bound(&*mins), &bound(&*maxes)))
}

/// The rows of `batch` that pass a filter. `tested` has the same rows, with one column for each condition of the
/// filter.
pub(super) fn passing(filter: &[Vec<Condition>], tested: &Batch, batch: Batch) -> Result<Batch, String> {
    let mut passes = vec![false; batch.len()];
    let mut column = 0;
    for conditions in filter {
        let mut holds = vec![true; batch.len()];
        for condition in conditions {
            let cells = tested.cells(column)?;
            column += 1;
            for (holds, cell) in holds.iter_mut().zip(cells) {
                *holds &= condition.holds(&cell)?;
            }
        }
        for (passes, holds) in passes.iter_mut().zip(holds) {
            *passes |= holds;
        }
    }

    let mask = BooleanArray::from(passes);
    filter_record_batch(&batch.arrow, &mask).map(Batch::new).map_err(|e| e.to_string())
}
