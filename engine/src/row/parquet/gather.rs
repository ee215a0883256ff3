//! Builds a batch from chosen rows of several batches.

use std::ops::Range;
use std::sync::Arc;

use arrow_array::cast::AsArray as _;
use arrow_array::{Array, ArrayRef};
use arrow_buffer::ArrowNativeType;
use arrow_row::{RowConverter, SortField};
use arrow_schema::{ArrowError, DataType, FieldRef, Schema};
use arrow_select::concat::concat;
use arrow_select::interleave::interleave;

use super::batch::{assembled, guarded};
use super::dictionary::{columns_of, rows_of};
use super::template::{categories_in, restored};
use super::{Batch, Layout};
use crate::mem::digest::Digest;
use crate::row::columns::Columns;

/// The bytes that count for the offset of a cell of variable size.
const OFFSET_BYTES: usize = 4;
/// Copying ranges of adjacent rows is used instead of copying single rows if the average range is this long.
const MIN_RANGE_ROWS: usize = 32;

/// A batch that is prepared for [`Source::gather`].
pub(crate) struct Source {
    kind: Arc<Kind>,
    columns: Vec<Cells>,
    len: usize,
}

/// The schema and the ordered categories of a source.
struct Kind {
    template: Batch,
    /// The digest and the length of the template in Arrow's IPC format.
    digest: Digest,
    bytes: usize,
}

impl Kind {
    fn of(batch: &Batch) -> Result<Self, String> {
        let template = batch.template()?;
        let mut stream = Vec::new();
        template.write_arrow(&mut stream)?;
        Ok(Self { template, digest: Digest::of(&stream), bytes: stream.len() })
    }
}

enum Cells {
    Plain(ArrayRef),
    /// A column whose rows may share values. Each cell is packed into bytes, so that it takes only its own value along.
    Packed(ArrayRef),
}

impl Cells {
    fn of(array: &ArrayRef) -> Result<Self, ArrowError> {
        if is_plain(array.data_type()) {
            return Ok(Self::Plain(array.clone()));
        }

        let rows = rows_of(std::slice::from_ref(array))?;
        Ok(Self::Packed(Arc::new(rows.try_into_binary()?)))
    }

    fn array(&self) -> &dyn Array {
        let (Self::Plain(array) | Self::Packed(array)) = self;
        array
    }
}

impl Source {
    /// Fails unless the batch [can be gathered](Batch::can_be_gathered). It is quicker if `example` is of the same kind.
    pub(crate) fn new(batch: &Batch, example: Option<&Self>) -> Result<Self, String> {
        let kind = match example {
            Some(example) if example.kind.template.has_template_of(batch) => example.kind.clone(),
            _ => Kind::of(batch)?.into(),
        };
        let columns = guarded(|| batch.arrow.columns().iter().map(Cells::of).collect())?;
        Ok(Self { kind, columns, len: batch.len() })
    }

    /// Equal for two sources if they have the same columns, metadata and ordered categories.
    #[inline]
    pub(crate) fn kind(&self) -> Digest {
        self.kind.digest
    }

    /// The bytes that its schema takes in a stored batch.
    pub(crate) fn schema_bytes(&self) -> usize {
        self.kind.bytes
    }

    /// The bytes of each row. They do not depend on the other rows of the batch.
    pub(crate) fn row_sizes(&self) -> Vec<usize> {
        let mut sizes = vec![0; self.len];
        let mut fixed_bytes = 0;
        for column in &self.columns {
            match column {
                Cells::Packed(cells) => add(&mut sizes, cells.as_binary::<i32>().offsets().lengths()),
                Cells::Plain(array) if let Some(width) = array.data_type().primitive_width() => fixed_bytes += width,
                Cells::Plain(array) if array.data_type() == &DataType::Boolean => fixed_bytes += 1,
                Cells::Plain(array) if let Some(texts) = array.as_string_opt::<i32>() => {
                    fixed_bytes += OFFSET_BYTES;
                    add(&mut sizes, texts.offsets().lengths());
                }
                Cells::Plain(array)
                    if let Some(lists) = array.as_list_opt::<i32>()
                        && let Some(width) = lists.value_type().primitive_width() =>
                {
                    fixed_bytes += OFFSET_BYTES;
                    add(&mut sizes, lists.offsets().lengths().map(|len| len * width));
                }
                Cells::Plain(array) => add(&mut sizes, (0..self.len).map(|row| size_of_rows(array, row..row + 1))),
            }
        }

        add(&mut sizes, std::iter::repeat(fixed_bytes));
        sizes
    }

    /// Copies these rows, each given as the index of its source and its number there. All sources must be of one kind.
    pub(crate) fn gather(sources: &[&Self], rows: &[(usize, usize)]) -> Result<Self, String> {
        let first = sources.first().ok_or("no rows were chosen")?;
        let ranges = long_ranges(rows);
        let column = |(n, cells): (usize, &Cells)| -> Result<_, ArrowError> {
            let arrays: Vec<_> = sources.iter().map(|source| source.columns[n].array()).collect();
            let array = match &ranges {
                Some(ranges) => joined(&arrays, ranges)?,
                None => interleave(&arrays, rows)?,
            };
            Ok(match cells {
                Cells::Plain(_) => Cells::Plain(array),
                Cells::Packed(_) => Cells::Packed(array),
            })
        };

        let columns = guarded(|| first.columns.iter().enumerate().map(column).collect())?;
        Ok(Self { kind: first.kind.clone(), columns, len: rows.len() })
    }

    /// Its rows as a batch. An unordered dictionary gets only the values in use.
    pub(crate) fn batch(&self) -> Result<Batch, String> {
        let column = |((field, template), cells): ((&FieldRef, &ArrayRef), &Cells)| -> Result<_, ArrowError> {
            let array = match cells {
                Cells::Plain(array) => array.clone(),
                Cells::Packed(cells) => {
                    let cells = cells.as_binary::<i32>().iter().flatten();
                    columns_of(&[template.data_type()], cells)?.remove(0)
                }
            };
            Ok(restored(field, &categories_in(field, template), array))
        };

        guarded(|| {
            let template = &self.kind.template;
            let columns = template.fields_and_arrays().zip(&self.columns);
            let (fields, arrays): (Vec<_>, Vec<_>) = columns.map(column).collect::<Result<_, _>>()?;
            let schema = Schema::new_with_metadata(fields, template.arrow.schema_ref().metadata.clone());
            assembled(schema.into(), arrays, self.len).map(Batch::new)
        })
    }
}

impl Batch {
    /// Whether a sort or a join can move its rows.
    pub fn can_be_gathered(&self) -> bool {
        let fields: Vec<_> =
            self.arrow.columns().iter().map(|array| SortField::new(array.data_type().clone())).collect();
        !fields.is_empty() && RowConverter::supports_fields(&fields)
    }

    /// The bytes of each row.
    ///
    /// # Errors
    /// Fails unless it [can be gathered](Batch::can_be_gathered).
    pub fn row_sizes(&self) -> Result<Vec<usize>, String> {
        Ok(Source::new(self, None)?.row_sizes())
    }

    /// Interleaves the rows of batches with different schemas. `order` has a pair (batch, row) for each output row,
    /// and lists each batch's rows in order. With `merges`, they get a common schema where possible, as in an output.
    pub(crate) fn in_order(mut batches: Vec<Self>, order: &[(usize, usize)], merges: bool) -> Vec<Self> {
        if batches.len() == 1 || order.is_empty() {
            batches.truncate(1);
            return batches;
        }
        if merges && let Some(batch) = merged(&batches, order) {
            return vec![batch];
        }

        let slice = |run: &[(usize, usize)]| {
            let (kind, start) = run[0];
            batches[kind].slice(start, run.len())
        };
        let runs = order.chunk_by(|(kind, _), (next_kind, _)| kind == next_kind);
        runs.map(slice).collect()
    }
}

fn merged(batches: &[Batch], order: &[(usize, usize)]) -> Option<Batch> {
    if batches.iter().any(Batch::has_objects) {
        return None;
    }

    let mut columns = Columns::default();
    for batch in batches {
        columns.merge(&batch.columns());
    }
    let layout = Layout::of(&columns).ok()?;
    if !columns.survive_parquet() {
        return None;
    }

    let fitted = batches.iter().map(|batch| layout.fit(batch).ok()).collect::<Option<Vec<_>>>()?;
    let mut starts = Vec::with_capacity(fitted.len());
    let mut end = 0;
    for batch in &fitted {
        starts.push(end);
        end += batch.len();
    }

    let combined = Batch::concatenated(&fitted)?;
    let rows: Vec<_> = order.iter().map(|(kind, row)| (starts[*kind] + row) as u32).collect();
    combined.take(&rows).ok()
}

/// Groups adjacent rows into ranges, each with the index of its source. `None` if the average range is shorter than
/// [`MIN_RANGE_ROWS`].
fn long_ranges(rows: &[(usize, usize)]) -> Option<Vec<(usize, Range<usize>)>> {
    let max_ranges = rows.len().div_ceil(MIN_RANGE_ROWS);
    let mut ranges = Vec::new();
    for adjacent in rows.chunk_by(|a, b| (a.0, a.1 + 1) == *b) {
        if ranges.len() == max_ranges {
            return None;
        }
        let (source, start) = adjacent[0];
        ranges.push((source, start..start + adjacent.len()));
    }
    Some(ranges).filter(|ranges| !ranges.is_empty())
}

fn joined(arrays: &[&dyn Array], ranges: &[(usize, Range<usize>)]) -> Result<ArrayRef, ArrowError> {
    let slices: Vec<_> = ranges.iter().map(|(source, rows)| arrays[*source].slice(rows.start, rows.len())).collect();
    let slices: Vec<_> = slices.iter().map(AsRef::as_ref).collect();
    concat(&slices)
}

/// Whether each row of such a column has its own values, in buffers that are ordered by row.
fn is_plain(data_type: &DataType) -> bool {
    use DataType::*;
    match data_type {
        Null | Boolean | Utf8 | LargeUtf8 | Binary | LargeBinary => true,
        FixedSizeBinary(len) => *len > 0,
        List(item) | LargeList(item) | FixedSizeList(item, 1..) => is_plain(item.data_type()),
        Struct(fields) => !fields.is_empty() && fields.iter().all(|field| is_plain(field.data_type())),
        _ => data_type.is_primitive(),
    }
}

fn add(sizes: &mut [usize], more: impl Iterator<Item = usize>) {
    for (size, more) in sizes.iter_mut().zip(more) {
        *size += more;
    }
}

/// The bytes of some rows of a plain column.
fn size_of_rows(array: &dyn Array, rows: Range<usize>) -> usize {
    fn items<O: ArrowNativeType>(offsets: &[O], rows: &Range<usize>) -> Range<usize> {
        offsets[rows.start].as_usize()..offsets[rows.end].as_usize()
    }

    let content = match array.data_type() {
        DataType::Utf8 => items(array.as_string::<i32>().offsets(), &rows).len(),
        DataType::LargeUtf8 => items(array.as_string::<i64>().offsets(), &rows).len(),
        DataType::Binary => items(array.as_binary::<i32>().offsets(), &rows).len(),
        DataType::LargeBinary => items(array.as_binary::<i64>().offsets(), &rows).len(),
        DataType::List(_) => {
            let lists = array.as_list::<i32>();
            size_of_rows(lists.values(), items(lists.offsets(), &rows))
        }
        DataType::LargeList(_) => {
            let lists = array.as_list::<i64>();
            size_of_rows(lists.values(), items(lists.offsets(), &rows))
        }
        DataType::FixedSizeList(_, len) => {
            let len = len.as_usize();
            return size_of_rows(array.as_fixed_size_list().values(), rows.start * len..rows.end * len);
        }
        DataType::Struct(_) => {
            return array.as_struct().columns().iter().map(|column| size_of_rows(column, rows.clone())).sum();
        }
        DataType::FixedSizeBinary(len) => return rows.len() * len.as_usize(),
        data_type => return rows.len() * data_type.primitive_width().unwrap_or(1),
    };
    content + rows.len() * OFFSET_BYTES
}
