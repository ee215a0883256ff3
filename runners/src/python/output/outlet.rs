//! The last stage of a task: turns its rows, batches and pairs into the records that the next pass or the caller reads.

use std::borrow::Borrow;

use gristmill_engine::convert::Encoder;
use gristmill_engine::error::{Advice, Message};
use gristmill_engine::format::records;
use gristmill_engine::order::{self, Items, KeyedWriter, Ties};
use gristmill_engine::row::{Batch, Column, Masked, Value};
use gristmill_engine::runner::{Counters, FileEnd, frames};
use gristmill_engine::stats::counters::COUNTED_RECORDS;
use gristmill_engine::steps::Join;
use gristmill_engine::totals::Table;

use super::census::Census;
use super::file_ends::FileEnds;
use super::pruner::Pruner;
use super::rows::{INVALID, batch_of_frame, rows_of_frame};
use super::views::View;
use crate::python::codec::inference::Inference;
use crate::python::codec::marshal::{Reader, begin, mark};
use crate::python::codec::{columns, key, pairs, tags};
use crate::python::plan::{Descends, Doubts, End, Needed, SortKeys};

/// Overhead in bytes of each row of a batch in a join's lookup table, in addition to its cells.
const ROW_BYTES: usize = 48;
/// The kinds of [`End::Stream`] frames.
const ARROW_FRAME: u8 = b'Z';
const PAIRS_FRAME: u8 = b'W';
const NO_SORT: &str = "no sort reads its keys";
/// The increment of SplitMix64.
const GOLDEN_GAMMA: u64 = 0x9e37_79b9_7f4a_7c15;

#[derive(Default)]
pub(crate) struct Outlet {
    end: End,
    /// Set if the task writes a table.
    encoder: Option<Encoder>,
    /// The number of records for [`End::Count`], the state of the random generator for [`End::Shuffle`], or the [extra
    /// bytes](Join::EXTRA_BYTES_COUNTER) for [`End::Side`].
    number: u64,
    /// Whether the task's counters keep [`COUNTED_RECORDS`], which the outlet or an interpreter sets.
    pub(crate) reports_count: bool,
    /// For [`End::Count`]: set if the count is written after this number of the task.
    pub(crate) counted_task: Option<u32>,
    /// Set for [`End::Columns`]. It then takes all records.
    pub(crate) census: Option<Census>,
    /// Set for [`End::Totals`].
    pub(crate) totals: Option<Table>,
    /// The columns that a batch must have, and a row too unless `allows_absent_keys`.
    needed_columns: Vec<String>,
    pub(crate) allows_absent_keys: bool,
    /// See [`Route::announced_columns`](crate::python::plan::Route::announced_columns).
    pub(crate) announced_columns: Vec<String>,
    /// Set if a sort reads the records.
    sort_keys: Option<SortKeys>,
    pruner: Option<Pruner>,
    /// Set for [`End::Types`]. The reader of CSV fills it, and passes on no rows.
    pub(crate) inference: Option<Inference>,
    /// The latest rows of batches for a sort. They must be flushed before any pair is written.
    keyed: KeyedWriter,
    /// The last metadata-only batch in its stored form, kept to skip duplicates.
    metadata: Vec<u8>,
    pub(crate) doubts: Doubts,
    pub(crate) file_ends: FileEnds,
    record: Vec<u8>,
}

impl Outlet {
    /// `task` is the task's number, which is mixed into the seed of a shuffle. With `reads_no_rows`, the task gets
    /// only the columns of each file.
    pub(crate) fn new(end: End, encoder: Option<Encoder>, task: u32, reads_no_rows: bool) -> Self {
        let number = match end {
            End::Shuffle(seed) => split_mix(split_mix(seed) ^ u64::from(task)),
            _ => 0,
        };
        let census = match end {
            End::Columns(max_rows) => Some(Census::new(max_rows, reads_no_rows)),
            _ => None,
        };
        let totals = match &end {
            End::Totals(totals) => Some(Table::new(totals.clone(), key::encode_cell)),
            _ => None,
        };
        let needed_columns = match &end {
            End::Table { columns, .. } => columns.clone(),
            End::Totals(totals) => totals.required_columns(),
            end => end.keys().unwrap_or_default().into(),
        };
        let inference = matches!(end, End::Types).then(Inference::default);
        Self { end, encoder, number, census, inference, totals, needed_columns, ..Self::default() }
    }

    /// If a sort reads the task's output, `descends` is its direction, and the outlet encodes keys for that sort. It
    /// drops records that are not `needed`.
    pub(crate) fn for_reader(self, descends: Option<Descends>, needed: Option<Needed>) -> Self {
        let ties = if matches!(needed, Some(Needed::Firsts)) { Ties::First } else { Ties::Keep };
        let sort_keys = descends.map(|descends| SortKeys::new(descends, ties));
        let pruner = needed.and_then(|needed| Pruner::new(needed, sort_keys.clone()));
        Self { sort_keys, pruner, ..self }
    }

    pub(crate) fn with_doubts(self, doubts: Doubts) -> Self {
        Self { doubts, ..self }
    }

    /// Fails if a column that the plan orders by its values has categories in another order.
    fn check_orders(&self, batch: &Batch) -> Result<(), Message> {
        for name in &self.doubts.doubted_columns {
            let column = batch.select(&[name]);
            if column.is_some_and(|column| column.column_with_own_order().is_some()) {
                return Err(Message::advised(
                    format!("the column '{name}' has ordered categories"),
                    Advice::StoreCategories,
                ));
            }
        }
        Ok(())
    }

    /// Bounds the bytes with which it combines rows.
    pub(crate) fn set_memory(&mut self, bytes: usize) {
        if let Some(totals) = &mut self.totals {
            totals.set_memory(bytes);
        }
    }

    /// Notes that it has got all output of this many files, and none of the later ones.
    pub(crate) fn end_files(&mut self, files: u32, out: &mut Vec<u8>) -> Result<(), String> {
        let mut output_len = self.file_ends.text_bytes;
        if let Some(encoder) = &mut self.encoder {
            encoder.flush(out)?;
            output_len = encoder.written();
        }

        self.file_ends.found.push(FileEnd::new(files, output_len));
        Ok(())
    }

    /// Whether a later pass moves single rows of its batches.
    fn is_gathered(&self) -> bool {
        matches!(self.end, End::Rows | End::Shuffle(_)) || self.end.keys().is_some()
    }

    /// Whether the caller turns its batches into Python's values.
    pub(crate) fn is_for_caller(&self) -> bool {
        self.end == End::Values
    }

    /// Whether the output merges rows with different columns into one schema.
    pub(crate) fn merges(&self) -> bool {
        matches!(self.end, End::Stream | End::Count)
            || self.encoder.as_ref().is_some_and(|encoder| !encoder.shows_missing_fields())
    }

    /// Whether [`Outlet::batch`] can write this batch.
    pub(crate) fn accepts(&self, batch: &Batch) -> bool {
        let needed = &self.needed_columns;
        let has_needed_columns = needed.is_empty() || batch.select(needed).is_some_and(|needed| !needed.has_objects());
        if !has_needed_columns {
            return false;
        }
        if self.is_gathered() {
            return batch.can_be_gathered();
        }
        matches!(self.end, End::Batches | End::Values | End::Count) || !batch.has_objects()
    }

    /// Whether [`Outlet::masked`] can write these rows.
    pub(crate) fn accepts_masked(&self, rows: &Masked) -> bool {
        self.allows_absent_keys || rows.mask.has_all(self.needed_columns.iter())
    }

    /// Writes rows as [`Outlet::take_rows`] does. `has_inferred_types` is false if a column has a type that its values
    /// alone would not give it.
    pub(crate) fn masked(&mut self, rows: &Masked, has_inferred_types: bool, out: &mut Vec<u8>) -> Result<(), Message> {
        if has_inferred_types
            && self.needed_columns.is_empty()
            && let Some(encoder) = &mut self.encoder
            && let Some(batch) = rows.as_table()
        {
            let is_encoded = encoder.built_rows(batch, out)?;
            if is_encoded {
                return Ok(());
            }
        }
        self.write_rows(&rows.rows()?, None, out)
    }

    pub(crate) fn batch(&mut self, batch: &Batch, out: &mut Vec<u8>) -> Result<(), Message> {
        if let Some(census) = &mut self.census {
            return Ok(census.batch(batch)?);
        }
        self.check_orders(batch)?;
        if let Some(totals) = &mut self.totals {
            return Ok(totals.add_batch(batch, out)?);
        }

        match (&mut self.encoder, &self.end) {
            (Some(encoder), End::Table { columns, .. }) if !columns.is_empty() => {
                encoder.batch(&batch.select(columns).ok_or(INVALID)?, out)
            }
            (Some(encoder), _) => encoder.batch(batch, out),
            (_, End::Count) => {
                self.number += batch.len() as u64;
                Ok(())
            }
            (_, End::Stream) => write_arrow_frame(batch, out),
            (_, End::Values) if batch.is_empty() => Ok(()),
            (_, End::Values) => {
                self.record.clear();
                columns::write_pair(batch, &mut self.record)?;
                records::write(&self.record, out);
                Ok(())
            }
            (_, End::Side(_)) => {
                let batch = &self.prune(batch)?;
                self.number += (ROW_BYTES * batch.len() + batch.decoded_size()) as u64;
                Ok(batch.store(&mut self.record, out)?)
            }
            (_, End::Pairs | End::Batches) => Ok(batch.store(&mut self.record, out)?),
            (_, End::Rows) => {
                self.keyed.flush(out)?;
                Ok(order::even::write_blocks(batch, &mut self.record, out)?)
            }
            _ => self.write_by_columns(batch, out),
        }
    }

    /// Writes a metadata-only batch, unless it repeats the previous one.
    pub(crate) fn metadata(&mut self, batch: &Batch, out: &mut Vec<u8>) -> Result<(), Message> {
        let mut stored = Vec::new();
        batch.store(&mut self.record, &mut stored)?;
        if stored == self.metadata {
            return Ok(());
        }
        self.metadata = stored;

        match (&mut self.encoder, &self.end) {
            (Some(encoder), _) => return encoder.batch(batch, out),
            (_, End::Stream) => return write_arrow_frame(batch, out),
            (_, End::Columns(_)) => return self.batch(batch, out),
            (_, End::Pairs | End::Values | End::Count | End::Totals(_)) => {}
            _ => out.extend_from_slice(&self.metadata),
        }
        Ok(())
    }

    /// Writes a batch's metadata separately, because its rows are stored without it.
    fn keep_metadata(&mut self, batch: &Batch, out: &mut Vec<u8>) -> Result<(), Message> {
        match batch.only_metadata() {
            Some(metadata) => self.metadata(&metadata, out),
            None => Ok(()),
        }
    }

    /// The rows that may be needed, as far as their key columns tell.
    fn prune(&mut self, batch: &Batch) -> Result<Batch, Message> {
        let Some(pruner) = &mut self.pruner else { return Ok(batch.clone()) };
        if batch.is_empty() {
            return Ok(batch.clone());
        }

        let keys = batch.select(&self.needed_columns).ok_or(INVALID)?;
        let rows = pruner.rows(&columns_of(&keys)?, batch.len())?;
        Ok(batch.only(&rows)?)
    }

    /// Writes a batch for a sort, with the keys that [`Outlet::begin_pair`] would give.
    fn write_by_columns(&mut self, batch: &Batch, out: &mut Vec<u8>) -> Result<(), Message> {
        let pruned = self.prune(batch)?;
        if pruned.is_empty() && !batch.is_empty() {
            return self.keep_metadata(batch, out);
        }

        let mut sort_keys = self.sort_keys.clone().ok_or(NO_SORT)?;
        let mut keys = Items::with_capacity(pruned.len());
        if let End::Shuffle(_) = self.end {
            for _ in 0..pruned.len() {
                self.begin_pair(std::iter::empty::<Value<'_>>());
                keys.push_with(|sorted| sort_keys.encode(&self.record, sorted))?;
            }
        } else {
            let key_columns = pruned.select(&self.needed_columns).ok_or(INVALID)?;
            let columns = columns_of(&key_columns)?;
            for row in 0..pruned.len() {
                keys.push_with(|sorted| sort_keys.encode_cells(&columns, row, sorted))?;
            }
        }
        self.write_keyed(&pruned, keys, out)
    }

    /// Writes the rows of a view: as a batch, unless a column has mixed types.
    pub(crate) fn view(&mut self, view: &View<'_>, out: &mut Vec<u8>) -> Result<(), Message> {
        if let Some(batch) = view.batch()
            && self.accepts(&batch)
        {
            let Some(marshalled) = &view.keys else { return self.batch(&batch, out) };
            let mut keys = Items::with_capacity(marshalled.len());
            for key in marshalled {
                let sort_keys = self.sort_keys.as_mut().ok_or(NO_SORT)?;
                keys.push_with(|sorted| sort_keys.encode(key, sorted))?;
            }
            return self.write_keyed(&batch, keys, out);
        }

        self.write_rows(&view.rows()?, view.keys.as_deref(), out)
    }

    /// Writes rows that have the needed columns. `keys` has the marshalled key of each, if a function has chosen them.
    fn write_rows(&mut self, rows: &[Value<'_>], keys: Option<&[&[u8]]>, out: &mut Vec<u8>) -> Result<(), Message> {
        if keys.is_none() {
            let is_taken = self.take_rows(rows, out)?;
            if is_taken {
                return Ok(());
            }
        }

        let mut list = Vec::new();
        begin(mark::LIST, 2 * rows.len(), &mut list);
        for (n, row) in rows.iter().enumerate() {
            match keys {
                Some(keys) => list.extend_from_slice(keys[n]),
                None => list.push(mark::NONE),
            }
            tags::write(row, mark::LIST, &mut list);
        }
        self.pairs(&list, out)
    }

    /// Writes a batch for a sort. `keys` has the bytes by which each row sorts.
    fn write_keyed(&mut self, batch: &Batch, keys: Items, out: &mut Vec<u8>) -> Result<(), Message> {
        self.keep_metadata(batch, out)?;
        if batch.is_empty() {
            return Ok(batch.without_metadata().template()?.store(&mut self.record, out)?);
        }

        let Some(rows) = self.pruner.as_mut().and_then(|pruner| pruner.rows_with_keys(&keys)) else {
            return Ok(self.keyed.push(batch, keys, out)?);
        };
        if rows.is_empty() {
            return Ok(());
        }

        let mut kept_keys = Items::with_capacity(rows.len());
        for row in &rows {
            kept_keys.push(keys.get(*row as usize));
        }
        Ok(self.keyed.push(&batch.only(&rows)?, kept_keys, out)?)
    }

    /// Whether the pair whose key is in `self.record` must be written.
    fn needs_key(&mut self) -> bool {
        self.pruner.as_mut().is_none_or(|pruner| pruner.keeps(&self.record))
    }

    /// Starts a new pair in `self.record` by writing its key: `cells` if the output has key columns, random bytes for a
    /// shuffle, or else `None`.
    fn begin_pair<'c>(&mut self, cells: impl ExactSizeIterator<Item = impl Borrow<Value<'c>>>) {
        self.record.clear();
        match self.end {
            _ if self.end.keys().is_some() => {
                begin(mark::TUPLE, cells.len(), &mut self.record);
                for cell in cells {
                    tags::write(cell.borrow(), mark::TUPLE, &mut self.record);
                }
            }
            End::Shuffle(_) => {
                self.number = self.number.wrapping_add(GOLDEN_GAMMA);
                begin(mark::BYTES, 8, &mut self.record);
                self.record.extend_from_slice(&split_mix(self.number).to_le_bytes());
            }
            _ => self.record.push(mark::NONE),
        }
    }

    /// Writes rows that bypass the interpreter. Returns `false`, and writes nothing, if any row needs the interpreter.
    pub(crate) fn take_rows(&mut self, rows: &[Value<'_>], out: &mut Vec<u8>) -> Result<bool, Message> {
        if let Some(census) = &mut self.census {
            census.rows(rows);
            return Ok(true);
        }

        let needed_columns = self.needed_columns.clone();
        let is_complete = |row: &Value<'_>| needed_columns.iter().all(|name| row.field(name).is_some());
        if !self.allows_absent_keys && !rows.iter().all(is_complete) {
            return Ok(false);
        }
        if let Some(totals) = &mut self.totals {
            totals.add_rows(rows, out)?;
            return Ok(true);
        }

        match (&mut self.encoder, &self.end) {
            (Some(encoder), _) if needed_columns.is_empty() => encoder.rows(rows, out)?,
            (Some(encoder), _) => {
                let selected: Vec<_> = rows.iter().map(|row| select_fields(row, &needed_columns)).collect();
                encoder.rows(&selected, out)?;
            }
            (_, End::Count) => self.number += rows.len() as u64,
            (_, End::Stream) => {
                let Some(batch) = Batch::of_unpadded_rows(rows) else { return Ok(false) };
                self.batch(&batch, out)?;
            }
            _ => {
                self.keyed.flush(out)?;
                for row in rows {
                    self.begin_pair(needed_columns.iter().map(|name| row.field(name).unwrap_or(&Value::Null)));
                    if self.needs_key() {
                        tags::write(row, mark::LIST, &mut self.record);
                        records::write(&self.record, out);
                    }
                }
            }
        }
        Ok(true)
    }

    /// Writes pairs that bypass the interpreter. Returns `false`, and writes nothing, if any pair needs the interpreter.
    pub(crate) fn take_pairs(&mut self, pairs: &[u8], out: &mut Vec<u8>) -> Result<bool, Message> {
        if let Some(census) = &mut self.census {
            census.pairs(pairs)?;
            return Ok(true);
        }

        if self.encoder.is_some() || self.totals.is_some() {
            let Some(rows) = pairs::rows(pairs) else { return Ok(false) };
            return self.take_rows(&rows, out);
        }

        let mut reader = Reader(pairs);
        let mut values = Vec::new();
        while let Some(key) = reader.byte() {
            match reader.value() {
                Some(value) if key == mark::NONE => values.push(value),
                _ => return Ok(false),
            }
        }

        match self.end {
            End::Stream => return Ok(false),
            _ if self.end.keys().is_some() => return self.take_keyed(&values, out),
            End::Count => self.number += values.len() as u64,
            _ => {
                self.keyed.flush(out)?;
                for value in values {
                    self.value(value, out);
                }
            }
        }
        Ok(true)
    }

    /// Writes marshalled rows under the keys of their columns. Returns `false`, and writes nothing, if any row needs the
    /// interpreter.
    fn take_keyed(&mut self, rows: &[&[u8]], out: &mut Vec<u8>) -> Result<bool, Message> {
        let names = self.end.keys().unwrap_or_default();
        let mut list = Vec::new();
        begin(mark::LIST, 2 * rows.len(), &mut list);
        for row in rows {
            if pairs::write_plain_key(row, names, &mut list).is_none() {
                return Ok(false);
            }
            list.extend_from_slice(row);
        }

        self.pairs(&list, out)?;
        Ok(true)
    }

    /// Appends the pair of a value that has no key of its own.
    fn value(&mut self, value: &[u8], out: &mut Vec<u8>) {
        self.begin_pair(std::iter::empty::<Value<'_>>());
        self.record.extend_from_slice(value);
        records::write(&self.record, out);
    }

    /// Writes a list of pairs from the interpreter.
    pub(crate) fn pairs(&mut self, list: &[u8], out: &mut Vec<u8>) -> Result<(), Message> {
        self.keyed.flush(out)?;
        let written = match self.end {
            End::Stream => pairs::count(list)
                .map(|count| frames::write(PAIRS_FRAME, count, out, |out| out.extend_from_slice(list))),
            End::Shuffle(_) => pairs::each(list, |pair, key_len| {
                self.value(&pair[key_len..], out);
                Some(())
            }),
            End::Columns(_) => pairs::items(list).and_then(|items| self.census.as_mut()?.pairs(items).ok()),
            _ => pairs::write(list, |key| self.pruner.as_mut().is_none_or(|pruner| pruner.keeps(key)), out),
        };
        written.ok_or_else(|| "its pairs are invalid".into())
    }

    /// Writes a frame of rows from the interpreter.
    pub(crate) fn rows(&mut self, frame: &[u8], out: &mut Vec<u8>) -> Result<(), String> {
        if let Some(totals) = &mut self.totals {
            return totals.add_rows(&rows_of_frame(frame)?, out);
        }

        let encoder = self.encoder.as_mut().ok_or(INVALID)?;
        if encoder.may_encode()
            && let Some(batch) = batch_of_frame(frame)
        {
            let is_encoded = encoder.built_rows(&batch, out)?;
            if is_encoded {
                return Ok(());
            }
        }

        let rows = rows_of_frame(frame)?;
        encoder.rows(&rows, out)
    }

    /// Appends the last records, and adds to the task's counters.
    pub(crate) fn finish(&mut self, counters: &mut Counters, out: &mut Vec<u8>) -> Result<(), Message> {
        self.keyed.flush(out)?;
        if !self.announced_columns.is_empty() {
            // A pair without a key is no row of the join.
            let fields = self.announced_columns.iter().map(|name| (name.as_bytes().into(), Value::Null));
            let mut pair = vec![mark::NONE];
            tags::write(&Value::Struct(fields.collect()), mark::LIST, &mut pair);
            records::write(&pair, out);
        }
        if matches!(self.end, End::Side(_)) && self.number > 0 {
            counters.insert(Join::EXTRA_BYTES_COUNTER.into(), self.number as i64);
        }

        if self.end == End::Count {
            let mut count = Vec::new();
            let mut result = Value::Int(self.number.into());
            if let Some(task) = self.counted_task {
                result = Value::Tuple(vec![Value::Int(task.into()), result]);
            }
            tags::write(&result, mark::LIST, &mut count);
            *counters.entry(COUNTED_RECORDS.into()).or_default() += self.number as i64;
            self.value(&count, out);
        }
        if !self.reports_count {
            counters.remove(COUNTED_RECORDS);
        }

        if let Some(census) = &self.census {
            let mut result = Vec::new();
            tags::write(&census.result()?, mark::LIST, &mut result);
            self.value(&result, out);
        }

        if let Some(totals) = &mut self.totals {
            totals.flush(out);
        }
        if let Some(inference) = &self.inference {
            let mut result = Vec::new();
            tags::write(&inference.result(), mark::LIST, &mut result);
            self.value(&result, out);
        }

        if let Some(encoder) = &mut self.encoder {
            encoder.finish(out)?;
        }
        Ok(())
    }
}

fn columns_of(batch: &Batch) -> Result<Vec<Column<'_>>, Message> {
    (0..batch.names().len()).map(|n| batch.column(n)).collect()
}

/// A row with only the fields in `names`, in that order.
fn select_fields<'v>(row: &Value<'v>, names: &'v [String]) -> Value<'v> {
    let fields = names.iter().filter_map(|name| {
        let cell = row.field(name)?.clone();
        Some((name.as_bytes().into(), cell))
    });
    Value::Struct(fields.collect())
}

fn write_arrow_frame(batch: &Batch, out: &mut Vec<u8>) -> Result<(), Message> {
    Ok(frames::write(ARROW_FRAME, batch.len(), out, |out| batch.write_arrow(out))?)
}

/// The output function of SplitMix64 (Steele, Lea and Flood, OOPSLA 2014). Never change it: the same seed must always
/// give the same shuffled order.
fn split_mix(state: u64) -> u64 {
    let z = (state ^ (state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}
