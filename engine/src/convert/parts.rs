//! The pass that writes each part of the rows as a file of the output's format. The files are side files, because only
//! those have names of their own on a cluster.

use std::io::{self, BufWriter, Write};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

use super::folders;
use crate::codec::{Compression, Encoder};
use crate::error::Error;
use crate::exec::in_order;
use crate::format::records::{self, DAMAGED};
use crate::graph::Pass;
use crate::input::Input;
use crate::job::local::Output;
use crate::job::map_only::MapJob;
use crate::job::tasks::Tasks;
use crate::job::{Context, Job, Options, Phase, Plan, Report, Target};
use crate::output::PartSummary;
use crate::output::side_files::{OnScratch, SideFiles};
use crate::pipeline::Finished;
use crate::row::schema::Fields;
use crate::row::{OutputFormat, Value, parquet, text};
use crate::scratch::{Folder, Mapping, Scratch};
use crate::sync::lock;
use crate::task::{self, MapTask, Object, Objects, PartOutput, Range, TaskPlan};

/// Bytes of rows that are read at a time, and bytes of text that are written at a time.
const BLOCK: usize = 1 << 20;
/// Bytes of memory that a writer of Parquet may take. The job's memory bounds how many run at once.
const WRITER_BYTES: u64 = 160 << 20;

/// The job of the pass.
pub(super) struct Parts {
    pub(super) format: OutputFormat,
    /// The columns of an output without rows.
    pub(super) names: Vec<String>,
    /// The columns whose values name the folders of rows.
    pub(super) partition_by: Vec<String>,
    pub(super) pass: Pass,
}

/// Maps a part of a dataset.
type Open<'o> = dyn Fn() -> io::Result<Arc<dyn Mapping>> + Sync + 'o;

/// A part of a dataset, with its name.
type Stored<'s> = (String, Box<Open<'s>>);

/// The rows of a file.
#[derive(Clone, Copy)]
enum Rows<'r> {
    Parts(&'r [Stored<'r>]),
    /// Some bytes of the part with this name.
    Ranges(&'r str, &'r dyn Mapping, &'r [std::ops::Range<usize>]),
}

/// Takes a row, and its stored form.
type TakeRow<'t, T> = dyn FnMut(&Value<'_>, &[u8]) -> T + 't;

impl Parts {
    fn has_rows(&self, part: &str) -> bool {
        self.pass.dataset_of(part) == Some(0)
    }

    /// What the files share. `parts` are those of the dataset with the columns.
    fn table<'t>(
        &'t self,
        parts: &[Stored<'_>],
        options: &Options,
        context: &'t Context<'t>,
    ) -> Result<Table<'t>, Error> {
        // As in Hive, Parquet files leave out what their folders say. Readers of CSV and JSON do not look at folders.
        let left_out = if self.format == OutputFormat::Parquet { &self.partition_by[..] } else { &[] };
        let (mut columns, mut has_rows) = (Fields::default(), false);
        each_row(Rows::Parts(parts), context, &mut |example, _| {
            has_rows |= !example.fields().is_empty();
            columns.add(&without(example, left_out), true);
            Ok(())
        })?;
        if has_rows && columns.all.is_empty() {
            return Err(Error::Usage("a Parquet file needs a column besides those that partition it".into()));
        }
        if columns.all.is_empty() {
            let names = self.names.iter().map(|name| (name.as_bytes().into(), Value::Null));
            columns.add(&Value::Struct(names.collect()), true);
        }
        Ok(Table { format: self.format, columns, left_out, compress: options.compress, context })
    }

    /// Adds the files of part `number` to the output. `has_rows`: whether any part has some.
    fn add(
        &self,
        (number, has_rows): (usize, bool),
        table: &Table<'_>,
        rows: &[Stored<'_>],
        files: &dyn SideFiles,
    ) -> Result<(), Error> {
        if self.partition_by.is_empty() || !has_rows {
            return self.add_file(("", number), table, Rows::Parts(rows), files);
        }
        for (name, open) in rows {
            let part = open().map_err(|source| Error::Open { name: name.clone(), source })?;
            for (folder, ranges) in folders::of_part(part.bytes(), &self.partition_by, self.format)? {
                self.add_file((&folder, number), table, Rows::Ranges(name, &*part, &ranges), files)?;
            }
        }
        Ok(())
    }

    fn add_file(
        &self,
        (folder, number): (&str, usize),
        table: &Table<'_>,
        rows: Rows<'_>,
        files: &dyn SideFiles,
    ) -> Result<(), Error> {
        let codec = table.compress.filter(|_| self.format != OutputFormat::Parquet);
        let ending = codec.map(|codec| format!(".{}", codec.extension())).unwrap_or_default();
        let mut failed = None;
        let added = files.add(&format!("{folder}part-{number:05}.{}{ending}", self.format.name()), &mut |file| {
            let written = match codec {
                None => table.write(rows, file),
                Some(codec) => {
                    let mut file = Encoder::new(codec, file)?;
                    table.write(rows, &mut file).and_then(|part| file.finish().map(|_| part))
                }
            };
            written.map(Some).map_err(|e| e.downcast().map_or_else(|e| e, |own| stop(own, &mut failed)))
        });
        failed.map_or(added, Err)
    }
}

/// Keeps an error about the rows, which the destination would report as one of its own.
fn stop(error: Error, failed: &mut Option<Error>) -> io::Error {
    *failed = Some(error);
    io::ErrorKind::Other.into()
}

/// A row without these columns.
fn without<'v>(row: &Value<'v>, columns: &[String]) -> Value<'v> {
    let fields = row.fields().iter().filter(|(name, _)| !columns.iter().any(|column| **name == *column.as_bytes()));
    Value::Struct(fields.cloned().collect())
}

/// Calls `f` with each row.
fn each_row(rows: Rows<'_>, context: &Context<'_>, f: &mut TakeRow<'_, Result<(), Error>>) -> Result<(), Error> {
    let (name, part, ranges) = match rows {
        Rows::Ranges(name, part, ranges) => (name, part, ranges),
        Rows::Parts(parts) => {
            return parts.iter().try_for_each(|(name, open)| {
                let part = open().map_err(|source| Error::Open { name: name.clone(), source })?;
                each_row(Rows::Ranges(name, &*part, std::slice::from_ref(&(0..part.bytes().len()))), context, f)
            });
        }
    };
    let damaged = || Error::Open { name: name.into(), source: io::Error::other(DAMAGED) };
    let (mut reader, mut done) = (records::Reader::default(), Ok(()));
    for block in ranges.iter().flat_map(|range| range.clone().step_by(BLOCK).map(|at| at..range.end.min(at + BLOCK))) {
        let read = reader.push(&part.bytes()[block.clone()], |stored| {
            done = f(&Value::decode(stored)?, stored);
            done.is_ok().then_some(())
        });
        std::mem::replace(&mut done, Ok(()))?;
        read.ok_or_else(damaged)?;
        context.observer.advance(block.len() as u64);
        // The pages of a short block hold rows of other files too.
        if block.len() == BLOCK {
            part.release(block);
        }
        if context.stop.load(Ordering::Relaxed) {
            return Err(Error::Interrupted);
        }
    }
    if reader.is_complete() && part.is_intact() { Ok(()) } else { Err(damaged()) }
}

/// What all files of an output share.
struct Table<'t> {
    format: OutputFormat,
    columns: Fields,
    /// The columns of rows that the files do not have.
    left_out: &'t [String],
    compress: Option<Compression>,
    context: &'t Context<'t>,
}

impl Table<'_> {
    /// Writes these parts as one file. An error about a row is an [`Error`] within the `io::Error`.
    fn write(&self, rows: Rows<'_>, to: &mut (dyn Write + Send)) -> io::Result<PartSummary> {
        let mut file = BufWriter::with_capacity(BLOCK, Summed { to, summary: PartSummary::default() });
        let records = match self.format {
            OutputFormat::Parquet => {
                let mut writer = parquet::Writer::new(&self.columns, self.compress, &mut file)?;
                let mut encoded = Vec::new();
                let records = self.each(rows, &mut |row, stored| {
                    if self.left_out.is_empty() {
                        return writer.check(row).map(|()| writer.push(stored));
                    }
                    let row = without(row, self.left_out);
                    encoded.clear();
                    row.encode(&mut encoded);
                    writer.check(&row).map(|()| writer.push(&encoded))
                })?;
                writer.finish().map(|_| records)
            }
            _ => self.write_text(rows, &mut file),
        }?;
        file.flush()?;
        Ok(PartSummary { records, ..file.get_ref().summary })
    }

    fn write_text(&self, rows: Rows<'_>, file: &mut dyn Write) -> io::Result<u64> {
        let mut line = Vec::new();
        if self.format == OutputFormat::Csv {
            let names = Vec::from_iter(self.columns.all.iter().map(|(name, _)| Value::text(name)));
            let unfit = |why| io::Error::other(Error::Unfit { format: "csv", row: "of names".into(), why });
            text::csv_row(&Vec::from_iter(&names), &mut line).map_err(unfit)?;
            file.write_all(&line)?;
        }
        self.each(rows, &mut |row, _| {
            line.clear();
            match self.format {
                OutputFormat::Csv => text::csv_row(&self.columns.arrange(row)?, &mut line)?,
                _ => row.json(&mut line).map(|()| line.push(b'\n'))?,
            }
            Ok(file.write_all(&line))
        })
    }

    /// Calls `write` with each row, and returns their number. It says why a row does not fit, or returns the result of
    /// writing it.
    fn each(&self, rows: Rows<'_>, write: &mut TakeRow<'_, Result<io::Result<()>, String>>) -> io::Result<u64> {
        let (mut records, mut written) = (0, Ok(()));
        let read = each_row(rows, self.context, &mut |row, stored| {
            records += 1;
            written = write(row, stored).map_err(|why| Error::Unfit {
                format: self.format.name(),
                row: row.excerpt(),
                why,
            })?;
            if written.is_ok() { Ok(()) } else { Err(Error::Interrupted) }
        });
        written.and(read.map_err(io::Error::other)).map(|()| records)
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

impl Job for Parts {
    fn plan(&self, inputs: &[Input], options: &Options, threads: usize) -> Result<Plan, Error> {
        MapJob { format: records::FORMAT, map: Box::new(|_, _| ()), is_hidden: false }.plan(inputs, options, threads)
    }

    fn run(
        &self,
        app: &str,
        inputs: Vec<Input>,
        options: &Options,
        target: Target,
        context: &Context<'_>,
    ) -> Result<Report, Error> {
        context.observer.phase(Phase::Map, inputs.iter().map(|input| input.len).sum());
        let stored = inputs.iter().map(|input| -> Stored<'_> { (input.name().into(), Box::new(|| input.map())) });
        let (rows, columns): (Vec<_>, Vec<_>) = stored.partition(|(name, _)| self.has_rows(name));
        let table = self.table(&columns, options, context)?;
        if let Target::Writer(mut to) = target {
            if !self.partition_by.is_empty() {
                return Err(Error::Usage("--partition-by writes folders; name an output with -o DIR".into()));
            }
            let part =
                table.write(Rows::Parts(&rows), &mut to).map_err(|e| e.downcast().unwrap_or_else(Error::Stdout))?;
            return Ok(Report {
                output_records: part.records,
                output_bytes: part.bytes,
                parts: vec![part],
                ..Report::default()
            });
        }
        let scratch: Arc<dyn Scratch> = Arc::new(Folder::new(&options.scratch));
        let output = Output::begin(target, options, &scratch, 0)?;
        let has_rows = inputs.iter().any(|input| input.len > 0 && self.has_rows(&input.name()));
        let writers = (options.memory / WRITER_BYTES).clamp(1, context.exec.threads() as u64) as usize;
        // The error of the first part that fails, whichever is noticed first: parts are begun in order.
        let (next, failed) = (Mutex::new(0..rows.len()), Mutex::new(None::<(usize, Error)>));
        let take = || lock(&next).next();
        in_order(context.exec, writers, &|_| {
            while let Some(n) = take() {
                if let Err(e) = self.add((n, has_rows), &table, &rows[n..=n], &output) {
                    *lock(&next) = 0..0;
                    let mut failed = lock(&failed);
                    *failed = failed.take().filter(|(first, _)| *first < n).or(Some((n, e)));
                }
            }
        });
        lock(&failed).take().map_or(Ok(()), |(_, e)| Err(e))?;
        context.observer.phase(Phase::Commit, 1);
        output.publish(app, Vec::new(), Finished { report: Report::default(), bad: Vec::new() }, context)
    }

    fn tasks(&self) -> Option<&dyn Tasks> {
        Some(self)
    }
}

impl Tasks for Parts {
    /// Each task gets one part of the rows, and all of the columns.
    fn divide(&self, objects: &[Object], _: &Options, _: u64) -> Result<TaskPlan, Error> {
        let whole = (0..).zip(objects).map(|(object, Object { len, .. })| Range { object, start: 0, end: *len });
        let (rows, columns): (Vec<_>, Vec<_>) =
            whole.partition(|range| self.has_rows(&objects[range.object as usize].name));
        let tasks = rows.into_iter().map(|own| [&columns[..], &[own]].concat()).collect();
        let bytes = objects.iter().map(|object| object.len).sum();
        Ok(TaskPlan { format: records::FORMAT, parts: 0, tasks, bytes, survey: false, shareable: false })
    }

    fn part_task(
        &self,
        task: MapTask<'_>,
        objects: &dyn Objects,
        scratch: &Arc<dyn Scratch>,
        options: &Options,
        context: &Context<'_>,
    ) -> Result<PartOutput, Error> {
        let input_bytes = task.ranges.iter().map(|range| range.end - range.start).sum();
        context.observer.phase(Phase::Map, input_bytes);
        let stored = |range: &Range| -> Option<Stored<'_>> {
            let number = range.object;
            Some((task.inputs.get(number as usize)?.name.clone(), Box::new(move || objects.map(number))))
        };
        let (rows, columns): (Vec<_>, Vec<_>) =
            task.ranges.iter().filter_map(stored).partition(|(name, _)| self.has_rows(name));
        let table = self.table(&columns, options, context)?;
        let (made, side_files) = OnScratch::during(scratch, task.file, |files| {
            let has_rows = task.inputs.iter().any(|input| input.len > 0 && self.has_rows(&input.name));
            self.add((task.which.number as usize, has_rows), &table, &rows, files)?;
            // The task's own part stays empty.
            let report = Report { input_bytes, parts: vec![PartSummary::default()], ..Report::default() };
            task::write_part((task.which.number, task.file), scratch, options, |_| Ok(report))
        })?;
        Ok(PartOutput { side_files, ..made })
    }
}
