//! Writes stored rows, batches and files as one file of the output's format. `text` has CSV and JSON.

use std::io::{self, BufWriter, Write};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::bounds::{Bounds, Rest};
use super::stored::{Ending, Record};
use super::text;
use super::trail::Trail;
use crate::codec::Compression;
use crate::error::{Error, Message};
use crate::format::records::{self, DAMAGED};
use crate::graph::conversion::COLUMNS;
use crate::job::Context;
use crate::output::PartSummary;
use crate::output::table::stored::Checksummed;
use crate::row::columns::Columns;
use crate::row::parquet::{Layout, Reader, Writer};
use crate::row::{Batch, OutputFormat, Value};
use crate::scratch::{Mapping, Scratch, Temporary};

/// Block size in bytes for reading stored rows, and for buffering the output file.
const BLOCK: usize = 1 << 20;
/// A block of fewer bytes shares its pages with rows that go to other files, so releasing them would be costly.
const MIN_RELEASED: usize = 64 << 10;

/// Maps a part of a dataset into memory.
type Open<'o> = dyn Fn() -> io::Result<Arc<dyn Mapping>> + Sync + 'o;

/// A part of a dataset, with its name.
pub(super) type Stored<'s> = (String, Box<Open<'s>>);

/// The stored rows to write to one output file.
#[derive(Clone, Copy)]
pub(super) enum Rows<'r> {
    Parts(&'r [Stored<'r>]),
    /// A part's name, its mapping, and byte ranges within it.
    Ranges(&'r str, &'r dyn Mapping, &'r [Range<usize>]),
}

/// A callback that gets each record, both decoded and as stored bytes. It reports an invalid row as an [`Error`]
/// wrapped in an `io::Error`.
type OnRecord<'t> = dyn FnMut(Record<'_>, &[u8]) -> io::Result<()> + 't;

pub(super) fn open((name, open): &Stored<'_>) -> Result<Arc<dyn Mapping>, Error> {
    open().map_err(|source| Error::Open { name: name.clone(), source })
}

/// Calls `f` with each record.
pub(super) fn each_record(rows: Rows<'_>, context: &Context<'_>, f: &mut OnRecord<'_>) -> io::Result<()> {
    let (name, part, ranges) = match rows {
        Rows::Ranges(name, part, ranges) => (name, part, ranges),
        Rows::Parts(parts) => {
            for stored @ (name, _) in parts {
                let part = open(stored).map_err(io::Error::other)?;
                let whole_part = 0..part.bytes().len();
                let ranges = std::slice::from_ref(&whole_part);
                each_record(Rows::Ranges(name, &*part, ranges), context, f)?;
            }
            return Ok(());
        }
    };

    let damaged = || io::Error::other(Error::Open { name: name.into(), source: io::Error::other(DAMAGED) });
    let mut reader = records::Reader::default();
    let mut trail = Trail::new(part);
    let blocks_of = |range: &Range<usize>| {
        let end = range.end;
        range.clone().step_by(BLOCK).map(move |start| start..end.min(start + BLOCK))
    };

    for block in ranges.iter().flat_map(blocks_of) {
        let mut result = Ok(());
        let read = reader.push(&part.bytes()[block.clone()], |stored| {
            let record = Record::of(stored)?;
            result = f(record, stored);
            if result.is_ok() { Some(()) } else { None }
        });
        result?;
        read.ok_or_else(damaged)?;
        context.observer.advance(block.len() as u64);

        if block.len() >= MIN_RELEASED {
            trail.reach(block.end);
        }
        if context.stop.load(Ordering::Relaxed) {
            return Err(io::Error::other(Error::Interrupted));
        }
    }
    if reader.is_complete() && part.is_intact() { Ok(()) } else { Err(damaged()) }
}

/// Merges the columns that the parts of a dataset of columns hold into `columns`.
pub(super) fn add_columns(columns: &mut Columns, parts: &[Stored<'_>], context: &Context<'_>) -> Result<(), Error> {
    let read = each_record(Rows::Parts(parts), context, &mut |record, _| {
        if let Record::Row(value) = record
            && let Some(more) = Columns::of_value(&value)
        {
            columns.merge(&more);
            return Ok(());
        }
        Err(io::Error::other(DAMAGED))
    });
    read.map_err(|e| e.downcast().unwrap_or_else(|source| Error::Open { name: COLUMNS.into(), source }))
}

/// The state that all files of an output share.
pub(super) struct Table<'t> {
    pub(super) format: OutputFormat,
    pub(super) columns: Columns,
    /// Whether the job stored only empty batches, so that the output has columns but no rows.
    pub(super) is_empty: bool,
    /// The partition columns that are omitted from the files.
    pub(super) omitted_columns: &'t [String],
    pub(super) folder_layout: Option<Layout>,
    /// Whether the output is appended to an existing table. If so, mixed types are an error in the partition columns
    /// too.
    pub(super) keeps_types: bool,
    pub(super) compress: Option<Compression>,
    pub(super) escapes_formulas: bool,
    pub(super) bounds: Bounds,
    pub(super) scratch: &'t dyn Scratch,
    pub(super) context: &'t Context<'t>,
}

impl Table<'_> {
    /// Writes `rows` as one file, skipping the first `skipped` rows of the first batch. If the file fills up, also
    /// returns the first row that did not fit. An invalid row is reported as an [`Error`] wrapped in an `io::Error`.
    pub(super) fn write(
        &self,
        rows: Rows<'_>,
        skipped: usize,
        writer: &mut (dyn Write + Send),
    ) -> io::Result<(PartSummary, Option<Rest>)> {
        let mut file = BufWriter::with_capacity(BLOCK, Checksummed { writer, summary: PartSummary::default() });
        let (records, rest) = match self.format {
            OutputFormat::Parquet => {
                let layout = Layout::of(&self.columns).map_err(io::Error::other)?;
                match self.finished_file(rows, &layout) {
                    Some(ending) => {
                        self.copy(rows, &mut file)?;
                        (ending.rows, None)
                    }
                    None => {
                        let parquet = Writer::new(layout, self.compress, &mut file)?;
                        self.write_parquet(rows, skipped, parquet)?
                    }
                }
            }
            _ => text::write(self, rows, skipped, &mut file)?,
        };

        file.flush()?;
        Ok((PartSummary { records, ..file.get_ref().summary }, rest))
    }

    /// Calls `f` with each record until the file is full. To signal a full file, `f` returns the index, within the
    /// record, of the first row that does not fit.
    pub(super) fn fill(
        &self,
        rows: Rows<'_>,
        mut f: impl FnMut(Record<'_>, &[u8]) -> io::Result<Option<usize>>,
    ) -> io::Result<Option<Rest>> {
        let mut records = 0;
        let mut rest = None;
        let read = each_record(rows, self.context, &mut |record, stored| {
            let unwritten_row = f(record, stored)?;
            rest = unwritten_row.map(|row| Rest { records, row });
            records += 1;
            // The error only ends the loop, and is dropped below.
            if rest.is_some() { Err(io::ErrorKind::FileTooLarge.into()) } else { Ok(()) }
        });

        if rest.is_none() {
            read?;
        }
        Ok(rest)
    }

    pub(super) fn unfit(&self, row: &Value<'_>, why: impl Into<Message>) -> io::Error {
        let why = why.into();
        io::Error::other(Error::Unfit { format: self.format.name(), row: row.excerpt(), why })
    }

    /// If a task has already encoded the part as one file with the right layout and codec, returns that file's ending.
    fn finished_file(&self, rows: Rows<'_>, layout: &Layout) -> Option<Ending> {
        let Rows::Parts([part]) = rows else { return None };
        let ending = Ending::of_only_file(&*open(part).ok()?)?;
        if ending.compress != self.compress {
            return None;
        }

        let file_layout = Layout::of(&ending.columns).ok()?;
        if file_layout == *layout { Some(ending) } else { None }
    }

    fn copy(&self, rows: Rows<'_>, file: &mut dyn Write) -> io::Result<()> {
        each_record(rows, self.context, &mut |record, _| {
            if let Record::File(bytes) = record { file.write_all(bytes) } else { Ok(()) }
        })
    }

    /// The values of a record's partition columns, as a batch of one row. If these columns mix types, returns `None`,
    /// or an error if `keeps_types` is set.
    fn partition_of(&self, record: &Record<'_>, layout: &Layout) -> io::Result<Option<Batch>> {
        let (row, values) = match record {
            Record::Batch(batch) => {
                let Some(selected) = batch.select(self.omitted_columns) else { return Ok(None) };
                let Ok(first) = selected.take(&[0]) else { return Ok(None) };
                let row = batch.row(0).unwrap_or(Value::Null);
                let values = layout.fit(&first).map(Some).map_err(|(_, why)| why);
                (row, values)
            }
            Record::Row(row) => {
                let cell = |name: &'_ String| {
                    let value = row.field(name)?;
                    Some((name.clone().into_bytes().into(), value.clone()))
                };
                let cells = Value::Struct(self.omitted_columns.iter().filter_map(cell).collect());
                let values = layout.check(&cells).map(|()| layout.batch_of_row(&cells));
                (row.clone(), values)
            }
            _ => return Ok(None),
        };

        match values {
            Ok(values) => Ok(values),
            Err(why) if self.keeps_types => Err(self.unfit(&row, why)),
            Err(_) => Ok(None),
        }
    }

    fn is_omitted(&self, name: &[u8]) -> bool {
        self.omitted_columns.iter().any(|column| column.as_bytes() == name)
    }

    /// Writes a batch without its omitted columns. Returns its number of rows.
    fn write_batch(&self, batch: Batch, writer: &mut Writer<impl Write + Send>) -> io::Result<u64> {
        let mut names = batch.names();
        names.retain(|name| !self.is_omitted(name.as_bytes()));
        let selected = if self.omitted_columns.is_empty() { None } else { batch.select(&names) };

        if !batch.is_empty() {
            let unfit = |(row, why)| self.unfit(&batch.row(row).unwrap_or(Value::Null), why);
            let kept = selected.as_ref().unwrap_or(&batch);
            let fitted = writer.layout().fit(kept).map_err(unfit)?;
            writer.write(&fitted)?;
        }
        Ok(batch.len() as u64)
    }

    fn write_parquet(
        &self,
        rows: Rows<'_>,
        mut skipped: usize,
        mut writer: Writer<impl Write + Send>,
    ) -> io::Result<(u64, Option<Rest>)> {
        let mut records = 0;
        let mut encoded = Vec::new();
        let mut stored_file = None::<(Box<dyn Temporary>, u64)>;

        let mut folder_layout = self.folder_layout.as_ref();
        let rest = self.fill(rows, |record, stored| {
            // Only the first record sets the partition.
            let pending_layout = folder_layout.take();
            if let Some(layout) = pending_layout
                && let Some(row) = self.partition_of(&record, layout)?
            {
                writer.set_partition(&row)?;
            }

            match record {
                Record::Row(mut row) => {
                    let is_full = |writer: &Writer<_>| self.bounds.room(records, || writer.size(), stored.len()) == 0;
                    // The file seems full, but buffered rows shrink when they are encoded. Encode them and check again.
                    if is_full(&writer) {
                        writer.write_rows()?;
                        if is_full(&writer) {
                            return Ok(Some(0));
                        }
                    }

                    if let Value::Struct(fields) = &mut row
                        && !self.omitted_columns.is_empty()
                    {
                        fields.retain(|(name, _)| !self.is_omitted(name));
                        encoded.clear();
                        row.encode(&mut encoded);
                    }

                    writer.layout().check(&row).map_err(|why| self.unfit(&row, why))?;
                    let kept = if self.omitted_columns.is_empty() { stored } else { &encoded };
                    writer.push(kept)?;
                    records += 1;
                }
                Record::Batch(batch) if !self.bounds.are_set() => records += self.write_batch(batch, &mut writer)?,
                Record::Batch(batch) => {
                    let mut row = std::mem::take(&mut skipped);
                    let row_bytes = batch.size() / batch.len().max(1);
                    while row < batch.len() {
                        let room = self.bounds.room(records, || writer.size(), row_bytes);
                        let taken = batch.slice(row, room);
                        if taken.is_empty() {
                            return Ok(Some(row));
                        }
                        row += taken.len();
                        records += self.write_batch(taken, &mut writer)?;
                    }
                }
                Record::File(bytes) => {
                    let (mut file, len) = match stored_file.take() {
                        Some(buffered) => buffered,
                        None => {
                            let file = self.scratch.temporary().map_err(|e| io::Error::other(Error::from(e)))?;
                            (file, 0)
                        }
                    };
                    file.write_all(bytes)?;
                    stored_file = Some((file, len + bytes.len() as u64));
                }
                Record::Ending(_) => {
                    let (mut file, len) = stored_file.take().ok_or_else(|| io::Error::other(DAMAGED))?;
                    file.flush()?;
                    let reader = Reader::open(Arc::new(move |out, offset| file.read_exact_at(out, offset)), len)?;
                    records += self.write_stored_file(&reader, len, &mut writer)?;
                }
            }
            Ok(None)
        })?;

        if stored_file.is_some() {
            return Err(io::Error::other(DAMAGED));
        }

        writer.finish()?;
        Ok((records, rest))
    }

    /// Writes all batches of a stored Parquet file of `len` bytes. Returns its number of rows.
    fn write_stored_file(&self, file: &Reader, len: u64, writer: &mut Writer<impl Write + Send>) -> io::Result<u64> {
        let mut rows = 0;
        let groups = file.groups(0..len);
        for batch in groups.iter().flat_map(|group| file.batches(group)) {
            rows += self.write_batch(batch?, writer)?;
            if self.context.stop.load(Ordering::Relaxed) {
                return Err(io::Error::other(Error::Interrupted));
            }
        }
        Ok(rows)
    }
}
