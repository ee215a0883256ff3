//! The pass that converts each part of the stored rows into files of the output format. It writes them as side files,
//! because on a cluster only side files can have custom names.

use std::io;
use std::sync::{Arc, Mutex};

use super::bounds::Rest;
use super::origins::Tracer;
use super::table::{Rows, Stored, Table, add_columns, open};
use super::{TableFlags, folders, gather, renames};
use crate::codec::Encoder;
use crate::error::Error;
use crate::exec::in_order;
use crate::format::records;
use crate::graph::Pass;
use crate::input::Input;
use crate::job::local::Output;
use crate::job::map_only::MapJob;
use crate::job::tasks::Tasks;
use crate::job::{Context, Job, Options, Phase, Plan, Report, Target};
use crate::output::side_files::{OnScratch, SideFiles};
use crate::pipeline::Finished;
use crate::row::columns::Columns;
use crate::row::parquet::Layout;
use crate::row::schema::WITH_TYPES;
use crate::row::{OutputFormat, Value};
use crate::scratch::{Folder, Scratch};
use crate::sync::lock;
use crate::task::{self, MapTask, Object, Objects, PartOutput, Range, TaskPlan};

/// Memory budget of one Parquet writer, in bytes. The job's memory divided by this limits the number of concurrent
/// writers.
const WRITER_BYTES: u64 = 160 << 20;

/// Position of the stored rows among the datasets that the pass reads.
const ROWS_DATASET: usize = 0;

/// The job of the pass.
pub(super) struct Parts {
    pub(super) format: OutputFormat,
    /// The column names to use if the output has no rows.
    pub(super) names: Vec<String>,
    pub(super) flags: TableFlags,
    pub(super) pass: Pass,
}

impl Parts {
    fn has_rows(&self, part: &str) -> bool {
        self.pass.dataset_of(part) == Some(ROWS_DATASET)
    }

    /// The positions of the parts of rows that are converted together, given the size of each.
    fn groups(&self, lens: &[u64]) -> Vec<std::ops::Range<usize>> {
        if self.flags.gathers_parts {
            return gather::groups(lens);
        }
        (0..lens.len()).map(|position| position..position + 1).collect()
    }

    /// Builds the state that all files share. `parts` are the parts of the dataset that holds the columns.
    fn table<'t>(
        &'t self,
        parts: &[Stored<'_>],
        options: &Options,
        scratch: &'t dyn Scratch,
        context: &'t Context<'t>,
    ) -> Result<Table<'t>, Error> {
        // As in Hive, Parquet files omit the partition columns, whose values are in the folder names. CSV and JSON
        // files keep these columns, because many of their readers ignore folder names.
        let omitted_columns = if self.format == OutputFormat::Parquet { &self.flags.partition_by[..] } else { &[] };

        // The job's columns are in the last part, unless it writes JSON. On a cluster, those of a table that it appends
        // to come first.
        let own_count = if self.format == OutputFormat::Jsonl { 0 } else { 1 };
        let (table_parts, own_parts) = parts.split_at(parts.len().saturating_sub(own_count));
        let mut all_columns = self.flags.schema.to_columns();
        add_columns(&mut all_columns, table_parts, context)?;
        let keeps_types = !all_columns.fields.all.is_empty();

        let mut own_columns = Columns::default();
        add_columns(&mut own_columns, own_parts, context)?;
        renames::check(&all_columns, &own_columns, self.format, &self.flags.new_columns)?;
        all_columns.merge(&own_columns);

        let is_empty = all_columns.are_of_empty_batch();
        let folder_names = if is_empty { &[] } else { omitted_columns };
        let [folder_columns, mut columns] = all_columns.split(folder_names);
        let folder_layout = if folder_columns.fields.all.is_empty() { None } else { Layout::of(&folder_columns).ok() };
        if columns.fields.all.is_empty() {
            if !all_columns.fields.all.is_empty() {
                return Err(Error::Usage("a Parquet file needs a column besides those that partition it".into()));
            }

            let mut names: Vec<&str> = self.names.iter().map(String::as_str).collect();
            // A Parquet file needs at least one column.
            if names.is_empty() && self.format == OutputFormat::Parquet {
                names.push("value");
            }
            let fields = names.iter().map(|name| (name.as_bytes().into(), Value::Null)).collect();
            columns.fields.add(&Value::Struct(fields), WITH_TYPES);
        }

        let compress = options.compress;
        let escapes_formulas = self.flags.escape_formulas.unwrap_or(true);
        Ok(Table {
            format: self.format,
            columns,
            is_empty,
            omitted_columns,
            folder_layout,
            keeps_types,
            compress,
            escapes_formulas,
            bounds: self.flags.bounds(),
            scratch,
            context,
        })
    }

    /// Adds the files of part `number` to the output. `has_rows` says whether any part of the job has rows.
    fn add(
        &self,
        number: usize,
        has_rows: bool,
        table: &Table<'_>,
        rows: &[Stored<'_>],
        files: &dyn SideFiles,
    ) -> Result<(), Error> {
        let Some((name, _)) = rows.first() else { return self.add_files(number, has_rows, table, rows, files, None) };
        let (part, tracer) = Tracer::of(gather::concatenate(rows)?, files);
        let rows: [Stored<'_>; 1] = [(name.clone(), Box::new(move || Ok(part.clone())))];
        let Some(tracer) = tracer else { return self.add_files(number, has_rows, table, &rows, files, None) };

        self.add_files(number, has_rows, table, &rows, &tracer, Some(&tracer))?;
        tracer.finish(number)
    }

    fn add_files(
        &self,
        number: usize,
        has_rows: bool,
        table: &Table<'_>,
        rows: &[Stored<'_>],
        files: &dyn SideFiles,
        tracer: Option<&Tracer<'_>>,
    ) -> Result<(), Error> {
        if self.format == OutputFormat::Jsonl && table.keeps_types {
            for stored in rows {
                renames::check_first_rows(&table.columns, open(stored)?.bytes(), &self.flags.new_columns)?;
            }
        }

        let output_has_rows = has_rows && !table.is_empty;
        let is_partitioned = output_has_rows && !self.flags.partition_by.is_empty();
        if !is_partitioned && !table.bounds.are_set() {
            let stem = format!("{number:05}");
            let skipped = 0;
            self.add_file("", &stem, table, Rows::Parts(rows), skipped, files)?;
            return Ok(());
        }

        for stored @ (name, _) in rows {
            let part = open(stored)?;
            let folders = if is_partitioned {
                folders::of_part(&*part, &self.flags.partition_by, self.format)?
            } else {
                let whole_part = 0..part.bytes().len();
                [(String::new(), vec![whole_part])].into()
            };

            if is_partitioned && let Some(tracer) = tracer {
                tracer.divide(part.bytes(), &folders);
            }

            for (folder, mut ranges) in folders {
                let mut ranges = &mut ranges[..];
                let mut skipped = 0;
                for n in 0.. {
                    let stem =
                        if table.bounds.are_set() { format!("{number:05}-{n:05}") } else { format!("{number:05}") };
                    let rows = Rows::Ranges(name, &*part, ranges);
                    let unwritten = self.add_file(&folder, &stem, table, rows, skipped, files)?;
                    let Some(rest) = unwritten else { break };
                    ranges = rest.advance(&*part, ranges);
                    skipped = rest.row;
                }
            }
        }
        Ok(())
    }

    /// Adds one file to the output. `rows`, `skipped` and the return value are as for [`Table::write`].
    fn add_file(
        &self,
        folder: &str,
        stem: &str,
        table: &Table<'_>,
        rows: Rows<'_>,
        skipped: usize,
        files: &dyn SideFiles,
    ) -> Result<Option<Rest>, Error> {
        let codec = if self.format == OutputFormat::Parquet { None } else { table.compress };
        let ending = codec.map(|codec| format!(".{}", codec.extension())).unwrap_or_default();
        let name = format!("{folder}part-{stem}.{}{ending}", self.format.name());

        let mut failed = None;
        let mut rest = None;
        let added = files.add(&name, &mut |file| {
            let written = match codec {
                None => table.write(rows, skipped, file),
                Some(codec) => {
                    let mut file = Encoder::new(codec, file)?;
                    table.write(rows, skipped, &mut file).and_then(|part| file.finish().map(|_| part))
                }
            };
            let (part, unwritten) = written.map_err(|e| match e.downcast() {
                Ok(row_error) => save_error(row_error, &mut failed),
                Err(io_error) => io_error,
            })?;
            rest = unwritten;
            Ok(Some(part))
        });

        if let Some(e) = failed {
            return Err(e);
        }
        added?;
        Ok(rest)
    }
}

/// Removes converted parts, so that the disk and the page cache need not hold the output twice.
#[expect(clippy::disallowed_methods, reason = "only jobs on one machine own their inputs")]
fn remove_files(parts: &[&Input]) {
    for part in parts {
        // A part that stays is removed with its folder.
        let _ = std::fs::remove_file(&part.path);
    }
}

/// Saves an error about the rows in `failed`, and returns a placeholder I/O error. If the real error were returned, the
/// destination would report it as a failure to write the file.
pub(super) fn save_error(error: Error, failed: &mut Option<Error>) -> io::Error {
    *failed = Some(error);
    io::ErrorKind::Other.into()
}

impl Job for Parts {
    fn plan(&self, inputs: &[Input], options: &Options, threads: usize) -> Result<Plan, Error> {
        MapJob { format: records::FORMAT, map: Box::new(|_, _| ()), is_hidden: false, takes_batches: false }
            .plan(inputs, options, threads)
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
        let stored = inputs.iter().map(|input| -> Stored<'_> {
            let open = Box::new(|| input.map());
            (input.name().into(), open)
        });
        let (rows, columns): (Vec<_>, Vec<_>) = stored.partition(|(name, _)| self.has_rows(name));
        let scratch: Arc<dyn Scratch> = Arc::new(Folder::new(&options.scratch));
        let table = self.table(&columns, options, &*scratch, context)?;
        if let Target::Writer(mut writer) = target {
            if !self.flags.partition_by.is_empty() {
                return Err(Error::Usage("--partition-by writes folders; name an output with -o DIR".into()));
            }
            if table.bounds.are_set() {
                return Err(Error::Usage("a file size limit needs an output folder; add -o DIR".into()));
            }

            let written = table.write(Rows::Parts(&rows), 0, &mut writer);
            let (part, _) = written.map_err(|e| e.downcast().unwrap_or_else(Error::Stdout))?;
            return Ok(Report {
                output_records: part.records,
                output_bytes: part.bytes,
                parts: vec![part],
                ..Report::default()
            });
        }

        let output = Output::begin(target, options, &scratch, 0)?;
        let has_rows = inputs.iter().any(|input| input.len > 0 && self.has_rows(&input.name()));
        let row_inputs: Vec<_> = inputs.iter().filter(|input| self.has_rows(&input.name())).collect();
        let groups = self.groups(&Vec::from_iter(row_inputs.iter().map(|input| input.len)));
        let gathered_bytes = if self.flags.gathers_parts { gather::MAX_BYTES } else { 0 };
        let writers =
            (options.memory / (WRITER_BYTES + gathered_bytes)).clamp(1, context.exec.threads() as u64) as usize;

        // If several parts fail, report the error of the lowest-numbered part, even if another failed earlier. Parts
        // start in order, so the reported error does not depend on timing.
        let next = Mutex::new(0..groups.len());
        let failed = Mutex::new(None::<(usize, Error)>);
        let next_part = || lock(&next).next();
        in_order(context.exec, writers, &|_| {
            while let Some(n) = next_part() {
                if let Err(e) = self.add(n, has_rows, &table, &rows[groups[n].clone()], &output) {
                    // Start no further parts.
                    *lock(&next) = 0..0;
                    let mut failed = lock(&failed);
                    if failed.as_ref().is_none_or(|(first, _)| n <= *first) {
                        *failed = Some((n, e));
                    }
                }
                if options.owns_inputs {
                    remove_files(&row_inputs[groups[n].clone()]);
                }
            }
        });

        let first_failure = lock(&failed).take();
        if let Some((_, e)) = first_failure {
            return Err(e);
        }
        context.observer.phase(Phase::Commit, 1);
        output.publish(app, Vec::new(), Finished { report: Report::default(), bad: Vec::new() }, context)
    }

    fn tasks(&self) -> Option<&dyn Tasks> {
        Some(self)
    }
}

impl Tasks for Parts {
    /// Each task gets one group of the parts with rows, and all of the columns.
    fn divide(&self, objects: &[Object], _: &Options, _: u64) -> Result<TaskPlan, Error> {
        let mut rows = Vec::new();
        let mut columns = Vec::new();
        for (number, object) in (0..).zip(objects) {
            let whole = Range { object: number, start: 0, end: object.len };
            if self.has_rows(&object.name) {
                rows.push(whole);
            } else {
                columns.push(whole);
            }
        }

        let groups = self.groups(&Vec::from_iter(rows.iter().map(|part| part.end)));
        let tasks = groups.into_iter().map(|group| [columns.as_slice(), &rows[group]].concat()).collect();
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
            let input = task.inputs.get(number as usize)?;
            let open = Box::new(move || objects.map(number));
            Some((input.name.clone(), open))
        };
        let (rows, columns): (Vec<_>, Vec<_>) =
            task.ranges.iter().filter_map(stored).partition(|(name, _)| self.has_rows(name));
        let table = self.table(&columns, options, &**scratch, context)?;
        let (output, side_files) = OnScratch::during(scratch, task.file, |files| {
            let has_rows = task.inputs.iter().any(|input| input.len > 0 && self.has_rows(&input.name));
            self.add(task.which.number as usize, has_rows, &table, &rows, files)?;
            task::empty_part((task.which.number, task.file), scratch, options)
        })?;
        Ok(PartOutput { side_files, input_bytes, ..output })
    }
}
