//! Writes stored rows, batches and files as one file of the output's format.

use std::io::{self, BufWriter, Write};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::bounds::{Bounds, Rest};
use super::stored::{Ending, Record};
use crate::codec::Compression;
use crate::error::Error;
use crate::format::records::{self, DAMAGED};
use crate::job::Context;
use crate::output::PartSummary;
use crate::row::columns::Columns;
use crate::row::parquet::{Layout, Reader, Writer};
use crate::row::{Batch, OutputFormat, Value, text};
use crate::scratch::{Mapping, Scratch, Temporary};

/// Block size in bytes for reading stored rows, and for buffering the output file.
const BLOCK: usize = 1 << 20;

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
type Take<'t> = dyn FnMut(Record<'_>, &[u8]) -> io::Result<()> + 't;

pub(super) fn open((name, open): &Stored<'_>) -> Result<Arc<dyn Mapping>, Error> {
    open().map_err(|source| Error::Open { name: name.clone(), source })
}

/// Calls `f` with each record.
pub(super) fn each_record(rows: Rows<'_>, context: &Context<'_>, f: &mut Take<'_>) -> io::Result<()> {
    let (name, part, ranges) = match rows {
        Rows::Ranges(name, part, ranges) => (name, part, ranges),
        Rows::Parts(parts) => {
            return parts.iter().try_for_each(|stored| {
                let part = open(stored).map_err(io::Error::other)?;
                each_record(Rows::Ranges(&stored.0, &*part, std::slice::from_ref(&(0..part.bytes().len()))), context, f)
            });
        }
    };

    let damaged = || io::Error::other(Error::Open { name: name.into(), source: io::Error::other(DAMAGED) });
    let mut reader = records::Reader::default();
    let mut done = Ok(());
    for block in ranges.iter().flat_map(|range| range.clone().step_by(BLOCK).map(|at| at..range.end.min(at + BLOCK))) {
        let read = reader.push(&part.bytes()[block.clone()], |stored| {
            done = f(Record::of(stored)?, stored);
            done.is_ok().then_some(())
        });
        std::mem::replace(&mut done, Ok(()))?;
        read.ok_or_else(damaged)?;
        context.observer.advance(block.len() as u64);

        // Release the pages of full blocks only. A short block shares its pages with rows that go to other files.
        if block.len() == BLOCK {
            part.release(block);
        }
        if context.stop.load(Ordering::Relaxed) {
            return Err(io::Error::other(Error::Interrupted));
        }
    }
    if reader.is_complete() && part.is_intact() { Ok(()) } else { Err(damaged()) }
}

/// The state that all files of an output share.
pub(super) struct Table<'t> {
    pub(super) format: OutputFormat,
    pub(super) columns: Columns,
    /// Whether the job stored only empty batches, so that the output has columns but no rows.
    pub(super) is_empty: bool,
    /// The partition columns that are omitted from the files.
    pub(super) left_out: &'t [String],
    pub(super) of_folders: Option<Layout>,
    /// Whether the output is appended to an existing table. If so, mixed types are an error in the partition columns
    /// too.
    pub(super) keeps_types: bool,
    /// Ensures that the note about empty text in a partition column is reported only once.
    pub(super) has_told: std::sync::Once,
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
        (rows, skipped): (Rows<'_>, usize),
        to: &mut (dyn Write + Send),
    ) -> io::Result<(PartSummary, Option<Rest>)> {
        let mut file = BufWriter::with_capacity(BLOCK, Summed { to, summary: PartSummary::default() });
        let (records, rest) = match self.format {
            OutputFormat::Parquet => {
                let layout = Layout::of(&self.columns).map_err(io::Error::other)?;
                match self.finished_file(rows, &layout) {
                    Some(ending) => self.copy(rows, &mut file).map(|()| (ending.rows, None)),
                    None => self.write_parquet((rows, skipped), Writer::new(layout, self.compress, &mut file)?),
                }
            }
            _ => self.write_text(rows, &mut file),
        }?;

        file.flush()?;
        Ok((PartSummary { records, ..file.get_ref().summary }, rest))
    }

    /// Calls `f` with each record until the file is full. To signal a full file, `f` returns the index, within the
    /// record, of the first row that does not fit.
    fn fill(
        &self,
        rows: Rows<'_>,
        mut f: impl FnMut(Record<'_>, &[u8]) -> io::Result<Option<usize>>,
    ) -> io::Result<Option<Rest>> {
        let mut records = 0;
        let mut rest = None;
        let read = each_record(rows, self.context, &mut |record, stored| {
            rest = f(record, stored)?.map(|row| Rest { records, row });
            records += 1;
            rest.map_or(Ok(()), |_| Err(io::ErrorKind::FileTooLarge.into()))
        });
        if rest.is_some() { Ok(rest) } else { read.map(|()| None) }
    }

    fn unfit(&self, row: &Value<'_>, why: String) -> io::Error {
        io::Error::other(Error::Unfit { format: self.format.name(), row: row.excerpt(), why })
    }

    /// If a task has already encoded the part as one file with the right layout and codec, returns that file's ending.
    fn finished_file(&self, rows: Rows<'_>, layout: &Layout) -> Option<Ending> {
        let Rows::Parts([part]) = rows else { return None };
        let ending = Ending::of_only_file(open(part).ok()?.bytes())?;
        (ending.compress == self.compress && Layout::of(&ending.columns).ok()? == *layout).then_some(ending)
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
                let Some(first) = batch.select(self.left_out).and_then(|all| all.take(&[0]).ok()) else {
                    return Ok(None);
                };
                (batch.row(0).unwrap_or(Value::Null), layout.fit(&first).map(Some).map_err(|(_, why)| why))
            }
            Record::Row(row) => {
                let cell = |name: &'_ String| Some((name.clone().into_bytes().into(), row.field(name)?.clone()));
                let own = Value::Struct(self.left_out.iter().filter_map(cell).collect());
                (row.clone(), layout.check(&own).map(|()| layout.batch_of_row(&own)))
            }
            _ => return Ok(None),
        };
        values.or_else(|why| if self.keeps_types { Err(self.unfit(&row, why)) } else { Ok(None) })
    }

    fn write_parquet(
        &self,
        (rows, mut skipped): (Rows<'_>, usize),
        mut writer: Writer<impl Write + Send>,
    ) -> io::Result<(u64, Option<Rest>)> {
        let mut records = 0;
        let mut encoded = Vec::new();
        let mut earlier = None::<(Box<dyn Temporary>, u64)>;
        let add = |batch: Batch, writer: &mut Writer<_>| {
            let names =
                Vec::from_iter(batch.names().into_iter().filter(|name| !self.left_out.iter().any(|out| out == name)));
            let own = Some(&names).filter(|_| !self.left_out.is_empty()).and_then(|names| batch.select(names));
            let unfit = |(row, why)| self.unfit(&batch.row(row).unwrap_or(Value::Null), why);
            if !batch.is_empty() {
                writer.write(&writer.layout().fit(own.as_ref().unwrap_or(&batch)).map_err(unfit)?)?;
            }
            Ok::<_, io::Error>(batch.len() as u64)
        };

        let mut of_folders = self.of_folders.as_ref();
        let rest = self.fill(rows, |record, stored| {
            if let Some(layout) = of_folders.take()
                && let Some(row) = self.partition_of(&record, layout)?
            {
                writer.set_partition(&row)?;
            }

            match record {
                Record::Row(mut row) => {
                    let is_full = |writer: &Writer<_>| self.bounds.room(records, || writer.size(), stored.len()) == 0;
                    // The file seems full, but buffered rows shrink when they are encoded. Encode them and check again.
                    if is_full(&writer) && writer.write_rows().map(|()| is_full(&writer))? {
                        return Ok(Some(0));
                    }

                    if let Value::Struct(fields) = &mut row
                        && !self.left_out.is_empty()
                    {
                        fields.retain(|(name, _)| !self.left_out.iter().any(|column| **name == *column.as_bytes()));
                        encoded.clear();
                        row.encode(&mut encoded);
                    }

                    writer.layout().check(&row).map_err(|why| self.unfit(&row, why))?;
                    writer.push(if self.left_out.is_empty() { stored } else { &encoded })?;
                    records += 1;
                }
                Record::Batch(batch) if !self.bounds.are_set() => records += add(batch, &mut writer)?,
                Record::Batch(batch) => {
                    let mut row = std::mem::take(&mut skipped);
                    let row_bytes = batch.size() / batch.len().max(1);
                    while row < batch.len() {
                        let taken = batch.slice(row, self.bounds.room(records, || writer.size(), row_bytes));
                        if taken.is_empty() {
                            return Ok(Some(row));
                        }
                        row += taken.len();
                        records += add(taken, &mut writer)?;
                    }
                }
                Record::File(bytes) => {
                    let new =
                        || self.scratch.temporary().map(|file| (file, 0)).map_err(|e| io::Error::other(Error::from(e)));
                    let (mut file, len) = earlier.take().map_or_else(new, Ok)?;
                    file.write_all(bytes)?;
                    earlier = Some((file, len + bytes.len() as u64));
                }
                Record::Ending(_) => {
                    let (mut file, len) = earlier.take().ok_or_else(|| io::Error::other(DAMAGED))?;
                    file.flush()?;
                    let file = Reader::open(Arc::new(move |out, at| file.read_exact_at(out, at)), len)?;
                    for batch in file.groups(0..len).iter().flat_map(|group| file.batches(group)) {
                        records += add(batch?, &mut writer)?;
                        if self.context.stop.load(Ordering::Relaxed) {
                            return Err(io::Error::other(Error::Interrupted));
                        }
                    }
                }
            }
            Ok(None)
        })?;

        earlier.map_or(Ok(()), |_| Err(io::Error::other(DAMAGED)))?;
        writer.finish().map(|_| (records, rest))
    }

    fn write_text(&self, rows: Rows<'_>, file: &mut dyn Write) -> io::Result<(u64, Option<Rest>)> {
        let mut line = Vec::new();
        let mut records = 0;
        let fields = &self.columns.fields;
        if self.format == OutputFormat::Csv {
            let names = Vec::from_iter(fields.all.iter().map(|(name, _)| Value::text(name)));
            let unfit = |why| io::Error::other(Error::Unfit { format: "csv", row: "of names".into(), why });
            text::csv_row(&Vec::from_iter(&names), self.escapes_formulas, &mut line).map_err(unfit)?;
            file.write_all(&line)?;
        }

        let mut bytes = line.len() as u64;
        let rest = self.fill(rows, |record, _| {
            let row = match record {
                Record::Row(row) => row,
                Record::Batch(batch) if batch.is_empty() => return Ok(None),
                _ => return Err(io::Error::other(DAMAGED)),
            };
            line.clear();
            let written = match self.format {
                OutputFormat::Csv => {
                    fields.arrange(&row).and_then(|cells| text::csv_row(&cells, self.escapes_formulas, &mut line))
                }
                _ => row.json(&mut line).map(|()| line.push(b'\n')),
            };

            written.map_err(|why| self.unfit(&row, why))?;
            if self.bounds.room(records, || bytes, line.len()) == 0 {
                return Ok(Some(0));
            }

            records = records + 1;
            bytes = bytes + line.len() as u64;
            file.write_all(&line).map(|()| None)
        })?;
        Ok((records, rest))
    }
}

/// A writer that counts and checksums its bytes.
struct Summed<'s> {
    to: &'s mut (dyn Write + Send),
    summary: PartSummary,
}

impl Write for Summed<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let n = self.to.write(bytes)?;
        self.summary.bytes += n as u64;
        self.summary.crc32c = crc32c::crc32c_append(self.summary.crc32c, &bytes[..n]);
        Ok(n)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.to.flush()
    }
}
