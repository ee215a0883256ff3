//! Takes the lists and the structs of a batch apart.

use std::collections::BTreeSet;
use std::ops::Range;

use arrow_array::cast::AsArray as _;
use arrow_array::{Array, ArrayRef, BooleanArray, UInt32Array, UInt64Array, new_empty_array};
use arrow_buffer::ArrowNativeType;
use arrow_schema::{ArrowError, DataType, Field, FieldRef, Schema};
use arrow_select::nullif::nullif;
use arrow_select::take::take;

use super::batch::{assembled, guarded};
use super::{Batch, NULLABLE};

/// Maximum rows of an exploded batch, and maximum bytes of its repeated cells unless it has only one row.
const MAX_ROWS: usize = 1 << 16;
const MAX_REPEATED_BYTES: usize = 16 << 20;

/// A column of lists.
struct Lists {
    /// The column that it becomes.
    item: Field,
    items: ArrayRef,
    /// The items of each row. A missing list has none.
    ranges: Vec<Range<usize>>,
}

impl Lists {
    /// `None` for any other column, and for an extension type, whose items may differ from those of its storage.
    fn of(field: &Field, array: &ArrayRef) -> Option<Self> {
        fn between<O: ArrowNativeType>(offsets: &[O]) -> Vec<Range<usize>> {
            offsets.array_windows().map(|[start, end]| start.as_usize()..end.as_usize()).collect()
        }

        let (item, items, mut ranges) = match array.data_type() {
            _ if field.extension_type_name().is_some() => return None,
            DataType::Null => (field, new_empty_array(&DataType::Null), vec![0..0; array.len()]),
            DataType::List(item) => {
                let lists = array.as_list::<i32>();
                (&**item, lists.values().clone(), between(lists.offsets()))
            }
            DataType::LargeList(item) => {
                let lists = array.as_list::<i64>();
                (&**item, lists.values().clone(), between(lists.offsets()))
            }
            DataType::FixedSizeList(item, len) => {
                let len = len.as_usize();
                let ranges = (0..array.len()).map(|row| row * len..(row + 1) * len);
                (&**item, array.as_fixed_size_list().values().clone(), ranges.collect())
            }
            _ => return None,
        };

        if let Some(nulls) = array.nulls() {
            for (range, is_valid) in ranges.iter_mut().zip(nulls) {
                range.end = if is_valid { range.end } else { range.start };
            }
        }
        Some(Self { item: item.clone().with_name(field.name()).with_nullable(NULLABLE), items, ranges })
    }

    /// The items of these stretches, with nulls beyond the end of a list.
    fn take(&self, stretches: &[Stretch]) -> Result<ArrayRef, ArrowError> {
        let range_of = |stretch: &Stretch| {
            let start = self.ranges[stretch.row].start;
            start + stretch.positions.start..start + stretch.positions.end
        };
        let is_within = |stretch: &Stretch| range_of(stretch).end <= self.ranges[stretch.row].end;
        let are_adjacent = stretches.array_windows().all(|[a, b]| range_of(a).end == range_of(b).start);
        if let (Some(first), Some(last)) = (stretches.first(), stretches.last())
            && are_adjacent
            && stretches.iter().all(is_within)
        {
            let start = range_of(first).start;
            return Ok(self.items.slice(start, range_of(last).end - start));
        }

        let indices = stretches.iter().flat_map(|stretch| {
            let end = self.ranges[stretch.row].end;
            range_of(stretch).map(move |index| (index < end).then_some(index as u64))
        });
        take(&self.items, &UInt64Array::from_iter(indices), None)
    }
}

/// Consecutive new rows that stem from one row: those for some positions in its lists.
struct Stretch {
    row: usize,
    positions: Range<usize>,
}

/// Divides the new rows from `start` on into stretches, until a batch is full. Row n has `counts[n]` new rows, each of
/// `size_of(n)` bytes. Also returns whether these are the last.
fn stretches_from(mut start: u64, counts: &[usize], size_of: impl Fn(usize) -> usize) -> (Vec<Stretch>, bool) {
    let mut stretches = Vec::with_capacity(counts.len());
    let mut free_rows = MAX_ROWS;
    let mut free_bytes = MAX_REPEATED_BYTES;
    for (row, &count) in counts.iter().enumerate() {
        let skipped = start.min(count as u64) as usize;
        start -= skipped as u64;

        let size = size_of(row);
        let mut len = (count - skipped).min(free_rows);
        if len.saturating_mul(size) > free_bytes {
            len = (free_bytes / size).max(stretches.is_empty().into());
        }
        if len > 0 {
            stretches.push(Stretch { row, positions: skipped..skipped + len });
        }
        if skipped + len < count {
            return (stretches, false);
        }

        free_rows -= len;
        free_bytes = free_bytes.saturating_sub(len * size);
    }
    (stretches, true)
}

impl Batch {
    /// Gives a row for each item of these lists, which are read side by side and padded with nulls. With
    /// `keeps_empty`, each row gives at least one.
    ///
    /// Returns a batch of bounded size that begins with the new row `start`, the row from which each of its rows stems,
    /// and whether it has the last. `None` unless the columns hold plain lists.
    pub(crate) fn explode(&self, names: &[String], keeps_empty: bool, start: u64) -> Option<(Self, Vec<u32>, bool)> {
        let mut lists: Vec<Option<Lists>> = self.arrow.columns().iter().map(|_| None).collect();
        let mut counts = vec![usize::from(keeps_empty); self.len()];
        for name in names {
            let (position, field) = self.fields().find(name)?;
            let column = lists[position].insert(Lists::of(field, self.arrow.column(position))?);
            for (count, range) in counts.iter_mut().zip(&column.ranges) {
                *count = range.len().max(*count);
            }
        }

        let repeated: Vec<_> = (0..lists.len()).filter(|position| lists[*position].is_none()).collect();
        let sizes = Self::new(self.arrow.project(&repeated).ok()?).sizes_if_repeated(&counts);
        let (stretches, is_last) = stretches_from(start, &counts, |row| sizes.get(row).copied().unwrap_or(0));

        let mut parents = Vec::new();
        for Stretch { row, positions } in &stretches {
            parents.extend(std::iter::repeat_n(*row as u32, positions.len()));
        }
        let parents = UInt32Array::from(parents);

        let column = |((field, array), lists): ((&FieldRef, &ArrayRef), &Option<Lists>)| match lists {
            Some(lists) => Ok((lists.item.clone().into(), lists.take(&stretches)?)),
            None => Ok((field.clone(), take(array, &parents, None)?)),
        };
        let build = || {
            let columns = self.fields_and_arrays().zip(&lists).map(column).collect::<Result<_, ArrowError>>()?;
            self.with_columns(columns, parents.len())
        };
        Some((guarded(build).ok()?, parents.values().to_vec(), is_last))
    }

    /// The bytes of each row. Empty if repeating each row so often surely fits into one batch.
    fn sizes_if_repeated(&self, counts: &[usize]) -> Vec<usize> {
        let max_count = counts.iter().copied().max().unwrap_or(0);
        if self.size().saturating_mul(max_count) <= MAX_REPEATED_BYTES {
            return Vec::new();
        }
        self.row_sizes().unwrap_or_else(|_| vec![self.size(); self.len()])
    }

    /// Replaces these structs by their fields. With a separator, their names begin with that of the struct. `None` if
    /// a column holds no plain structs, or if two columns would have the same name.
    pub(crate) fn unnest(&self, names: &BTreeSet<String>, separator: Option<&str>) -> Option<Self> {
        let mut columns = Vec::new();
        for (field, array) in self.fields_and_arrays() {
            if !names.contains(field.name()) {
                columns.push((field.clone(), array.clone()));
                continue;
            }
            if *field.data_type() == DataType::Null {
                continue;
            }
            if field.extension_type_name().is_some() {
                return None;
            }

            let structs = array.as_struct_opt()?;
            for (child, cells) in structs.fields().iter().zip(structs.columns()) {
                let cells = match structs.nulls() {
                    Some(nulls) => {
                        let is_missing = BooleanArray::new(!nulls.inner(), None);
                        guarded(|| nullif(cells, &is_missing)).ok()?
                    }
                    None => cells.clone(),
                };
                let name = match separator {
                    Some(separator) => [field.name(), separator, child.name()].concat(),
                    None => child.name().clone(),
                };
                columns.push((Field::clone(child).with_name(name).with_nullable(NULLABLE).into(), cells));
            }
        }

        let new_names: BTreeSet<_> = columns.iter().map(|(field, _)| field.name()).collect();
        if new_names.len() < columns.len() {
            return None;
        }
        self.with_columns(columns, self.len()).ok()
    }

    /// A batch with these columns, and with its metadata.
    pub(super) fn with_columns(&self, columns: Vec<(FieldRef, ArrayRef)>, rows: usize) -> Result<Self, ArrowError> {
        let (fields, arrays): (Vec<_>, Vec<_>) = columns.into_iter().unzip();
        let schema = Schema::new_with_metadata(fields, self.arrow.schema_ref().metadata.clone());
        assembled(schema.into(), arrays, rows).map(Self::new)
    }
}
