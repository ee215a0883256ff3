//! The rows of a batch as separate records, which a shuffle can sort or divide, and the batches that such records give again.
//!
//! A reducer may get any of the rows, so each describes its columns. Its cells are in the format of the crate `arrow-row`, which
//! keeps all types but dictionaries: those become the type of their values.
//!
//! ```text
//! row:         length of the description u32 | description | 1, cells  or  0 for a batch without rows
//! description: 'r' or 'R' (Batch::has_own_rows) | (name, 0, type as text, 0 or 1 if nullable)*  or  'A' | an empty batch
//! ```

use arrow_array::{Array, RecordBatch};
use arrow_row::{RowConverter, SortField};
use arrow_schema::{Field, Schema, SchemaRef};
use arrow_select::interleave::interleave_record_batch;

use super::batch::{assembled, guarded, marked};
use super::{Batch, Layout};
use crate::row::columns::Columns;

/// Rows and bytes from which an [`Unpacker`] is full.
const FULL_ROWS: usize = 8192;
const FULL_BYTES: usize = 1 << 20;
const DAMAGED: &str = "a stored row is damaged";

fn sort_fields(schema: &Schema) -> Vec<SortField> {
    schema.fields().iter().map(|field| SortField::new(field.data_type().clone())).collect()
}

fn schema_of(description: &[u8]) -> Option<SchemaRef> {
    let (kind, mut rest) = description.split_first()?;
    if *kind == b'A' {
        return Some(Batch::read_arrow(rest).ok()?.0.schema());
    }
    let mut fields = Vec::new();
    while !rest.is_empty() {
        let mut word = || {
            let (text, end) = rest.split_off(..=rest.iter().position(|byte| *byte <= 1)?)?.split_last_chunk::<1>()?;
            Some((str::from_utf8(text).ok()?, end[0] == 1))
        };
        let ((name, _), (of, is_nullable)) = (word()?, word()?);
        fields.push(Field::new(name, of.parse().ok()?, is_nullable));
    }
    Some(marked(fields, *kind == b'R'))
}

impl Batch {
    /// Whether [`Batch::pack`] takes its columns.
    pub fn can_be_packed(&self) -> bool {
        self.0.num_columns() > 0 && RowConverter::supports_fields(&sort_fields(self.0.schema_ref()))
    }

    fn description(&self) -> Result<Vec<u8>, String> {
        let mut text = vec![if self.has_own_rows() { b'R' } else { b'r' }];
        for field in self.0.schema_ref().fields() {
            text.extend(format!("{}\0{}", field.name(), field.data_type()).bytes().chain([field.is_nullable().into()]));
        }
        if schema_of(&text).as_ref() == Some(self.0.schema_ref()) {
            return Ok(text);
        }
        let mut bytes = vec![b'A'];
        Self(RecordBatch::new_empty(self.0.schema())).write_arrow(&mut bytes).map(|()| bytes)
    }

    /// Calls `take` with each row for an [`Unpacker`], in two pieces. A batch without rows gives one call, for its columns.
    ///
    /// # Errors
    /// Fails unless it [can be packed](Batch::can_be_packed).
    pub fn pack(&self, take: &mut dyn FnMut([&[u8]; 2])) -> Result<(), String> {
        let description = self.description()?;
        let head =
            [&(description.len() as u32).to_le_bytes()[..], &description, &[u8::from(!self.is_empty())]].concat();
        if self.is_empty() {
            take([&head, &[]]);
            return Ok(());
        }
        let rows = guarded(|| RowConverter::new(sort_fields(self.0.schema_ref()))?.convert_columns(self.0.columns()))?;
        rows.iter().for_each(|row| take([&head, row.data()]));
        Ok(())
    }
}

/// Collects the rows of [`Batch::pack`].
#[derive(Default)]
pub struct Unpacker {
    kinds: Vec<Kind>,
    /// For each row, the number of its kind, and its number there.
    order: Vec<(usize, usize)>,
    bytes: usize,
}

/// The rows with one description.
struct Kind {
    description: Vec<u8>,
    cells: Vec<u8>,
    ends: Vec<usize>,
}

impl Kind {
    fn batch(&self) -> Result<Batch, String> {
        let schema = schema_of(&self.description).ok_or(DAMAGED)?;
        guarded(|| {
            let converter = RowConverter::new(sort_fields(&schema))?;
            let (parser, ranges) = (converter.parser(), std::iter::once(&0).chain(&self.ends).zip(&self.ends));
            let arrays = converter.convert_rows(ranges.map(|(start, end)| parser.parse(&self.cells[*start..*end])))?;
            let fields = schema.fields().iter().zip(&arrays);
            let fields = Vec::from_iter(
                fields.map(|(field, array)| Field::clone(field).with_data_type(array.data_type().clone())),
            );
            assembled(Schema::new_with_metadata(fields, schema.metadata.clone()).into(), arrays, self.ends.len())
                .map(Batch)
        })
    }
}

impl Unpacker {
    /// Adds a row. `None` if it is damaged.
    pub fn push(&mut self, row: &[u8]) -> Option<()> {
        let (len, rest) = row.split_first_chunk()?;
        let (description, rest) = rest.split_at_checked(u32::from_le_bytes(*len) as usize)?;
        let (is_row, cells) = rest.split_first()?;
        let number = self.kinds.iter().position(|kind| kind.description == description).unwrap_or_else(|| {
            self.kinds.push(Kind { description: description.into(), cells: Vec::new(), ends: Vec::new() });
            self.kinds.len() - 1
        });
        if *is_row == 1 {
            let kind = &mut self.kinds[number];
            self.order.push((number, kind.ends.len()));
            kind.cells.extend_from_slice(cells);
            kind.ends.push(kind.cells.len());
        }
        self.bytes += cells.len();
        Some(())
    }

    /// Whether nothing was added.
    pub fn is_empty(&self) -> bool {
        self.kinds.is_empty()
    }

    /// Whether it has enough rows for a batch.
    pub fn is_full(&self) -> bool {
        self.order.len() >= FULL_ROWS || self.bytes >= FULL_BYTES
    }

    /// Takes the rows as batches. With `merges`, rows of different columns get common ones, as in an output, if they can.
    ///
    /// # Errors
    /// Fails if a row is damaged.
    pub fn take(&mut self, merges: bool) -> Result<Vec<Batch>, String> {
        let Self { kinds, order, .. } = std::mem::take(self);
        let mut batches = kinds.iter().map(Kind::batch).collect::<Result<Vec<_>, _>>()?;
        if batches.len() == 1 || order.is_empty() {
            batches.truncate(1);
            return Ok(batches);
        }
        let runs = order.chunk_by(|a, b| a.0 == b.0).map(|run| Batch(batches[run[0].0].0.slice(run[0].1, run.len())));
        Ok(merges.then(|| merged(&batches, &order)).flatten().map_or_else(|| runs.collect(), |batch| vec![batch]))
    }
}

fn merged(batches: &[Batch], order: &[(usize, usize)]) -> Option<Batch> {
    let mut columns = Columns::default();
    batches.iter().for_each(|batch| columns.merge(&batch.columns()));
    let layout = Layout::of(&columns).ok().filter(|_| columns.are_read_back())?;
    let fitted = batches.iter().map(|batch| layout.fit(batch).ok().map(|batch| batch.0)).collect::<Option<Vec<_>>>()?;
    interleave_record_batch(&Vec::from_iter(&fitted), order).ok().map(Batch)
}
