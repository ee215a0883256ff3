//! Runs datasets. Actions run them in this process. A dataset can also become an app, which runs from the command line,
//! on a cluster or in the simulator.

use std::borrow::Borrow;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};

use super::messages::{PrintNotes, Reworded, reworded_error};
use super::plan::{Mode, Next, Operation, Planner, as_values, next};
use super::{Dataset, Item, Record, binary, fields, read, rows};
use crate::chain::{Chain, WriteRecord};
use crate::convert::{Build, RowFlags, TableFlags};
use crate::error::Error;
use crate::exec::Threads;
use crate::format::records;
use crate::graph::Pass;
use crate::input;
use crate::job::{Context, Job, Observer, Options, Report, Target};
use crate::mem::limit;
use crate::output::accident;
use crate::output::commit::Held;
use crate::row::OutputFormat;
use crate::scratch::TempFolder;
use crate::stats::intake::{self, Intake};
use crate::steps::flags::InputFlags;
use crate::steps::local::LocalJob;
use crate::sync::lock;

/// How the actions of a dataset run: see [`Dataset::with`].
#[derive(Clone)]
pub struct Settings {
    /// The options for the dataset's jobs. By default a job may use half of the machine's memory.
    pub options: Options,
    /// Number of threads; by default one for each CPU.
    pub threads: usize,
    /// Whether a write replaces an earlier output.
    pub overwrite: bool,
    /// Receives the progress of the dataset's jobs, and notes about inputs that may be misread. By default notes go to
    /// standard error.
    pub observer: Arc<dyn Observer + Send>,
}

impl Default for Settings {
    fn default() -> Self {
        let memory = limit::half();
        let options = Options { memory, page_cache: limit::total_bytes().saturating_sub(memory), ..Options::default() };
        let threads = std::thread::available_parallelism().map_or(1, usize::from);
        Self { options, threads, overwrite: false, observer: Arc::new(PrintNotes) }
    }
}

/// The form in which a job writes each record.
enum Output {
    /// The binary encoding, in the file format of [`records`].
    Encoded,
    Line,
    /// A row of a table. The names are the columns to write if there are no rows.
    Row(TableFlags, &'static [&'static str]),
}

impl Output {
    /// Returns two functions: the first formats a record and emits it as a value, and the second appends such a value
    /// to a part.
    fn writers<T: Item + ?Sized>(&self) -> (Next<T>, WriteRecord) {
        // These pairs have only a value.
        const KEY_LEN: usize = 0;
        let as_record: WriteRecord = |_, value, part| records::write(value, part);
        match self {
            Self::Encoded => (as_values::<T>(), as_record),
            Self::Line => {
                let as_line = |record: &T, line: &mut _| rows::line(record, line).map(|()| KEY_LEN);
                let emit = next::<T>(move |record, out| out.write::<T>(|line| as_line(record.borrow(), line)));
                (emit, |_, line, part| part.extend_from_slice(line))
            }
            Self::Row(table, _) => {
                let has_types = table.format == Some(OutputFormat::Parquet);
                let as_row = move |record: &T, row: &mut _| rows::row(record, has_types, row).map(|()| KEY_LEN);
                let emit = next::<T>(move |record, out| out.write::<T>(|bytes| as_row(record.borrow(), bytes)));
                (emit, as_record)
            }
        }
    }

    /// Builds the job that runs `chain` and writes this kind of output, or the job of `pass` if given.
    fn job(self, chain: Chain, pass: Option<Pass>) -> Result<Box<dyn Job>, String> {
        let chain = Arc::new(chain);
        let (table, names) = match self {
            Self::Row(table, names) => (table, names),
            Self::Encoded | Self::Line => (TableFlags::default(), &[][..]),
        };

        let build: Build = Arc::new(move |_, pass| {
            let job = chain.clone().into_job(pass)?;
            Ok((job, names))
        });
        RowFlags::writing(table).job(pass, &build)
    }
}

impl<T: Item + ?Sized> Dataset<T> {
    /// Returns this dataset with different settings. They apply to its actions, and to the actions of datasets derived
    /// from it.
    pub fn with(&self, settings: Settings) -> Self {
        Self { settings: Some(Arc::new(settings)), ..self.clone() }
    }

    /// Returns this dataset, whose actions succeed even if the input has no records or only bad ones. By default an
    /// action fails if it has skipped all records, or if an input without records would replace the rows of an output.
    pub fn allow_empty(&self) -> Self {
        Self { allows_empty: true, ..self.clone() }
    }

    /// Caches the records on disk. The first action that needs them stores them in a temporary folder, and later
    /// actions read them from there. The folder is removed when the last dataset that uses it is dropped.
    #[track_caller]
    pub fn cache(&self) -> Self {
        let operation = Operation::here("cache");
        let records = self.clone();
        let cached = Mutex::new(None);
        self.then(operation, None, move |planner, next| {
            let mut cached = lock(&cached);
            let may_run_job = planner.mode == Mode::Local && planner.failed.is_none();
            if cached.is_none() && may_run_job {
                match records.store(operation) {
                    Ok(stored) => *cached = Some(stored),
                    Err(e) => planner.failed = Some(e),
                }
            }

            match &*cached {
                Some(Cache { records: stored, is_emptied, .. }) if planner.mode == Mode::Local => {
                    planner.has_emptied_cache |= *is_emptied;
                    (stored.lower)(planner, next)
                }
                _ => planner.feed(&records, next),
            }
        })
    }

    /// Writes the records to a temporary folder.
    fn store(&self, operation: Operation) -> Result<Cache<T>, Error> {
        let mut settings = self.settings();
        settings.options.compress = None;
        settings.options.sync = false;
        let scratch = &settings.options.scratch;
        let folder = TempFolder::new(scratch, "cache").map_err(Error::write("create a folder in", scratch))?;
        let path = folder.path().join(CACHE);
        let report = self.run(Output::Encoded, &settings, Target::Folder { path: path.clone(), overwrite: false })?;
        let is_emptied = report.output_records == 0 && Intake::of(&report.counters) == Intake::Records;
        Ok(Cache { _folder: folder, records: read::stored(operation, &path), is_emptied })
    }

    /// All records. The results of an aggregate by key are in key order.
    ///
    /// # Errors
    /// This and all other actions return the first error of their job.
    pub fn collect(&self) -> Result<Vec<T::Owned>, Error> {
        self.take(usize::MAX)
    }

    /// The first `n` records of [`Dataset::collect`].
    pub fn take(&self, n: usize) -> Result<Vec<T::Owned>, Error> {
        let mut settings = self.settings();
        let bytes = Arc::<Mutex<Vec<u8>>>::default();

        // Use one part: with several, keys would be ordered only within each part.
        settings.options.reducers = Some(1);
        settings.options.compress = None;
        let writer = Taken { bytes: bytes.clone(), missing: n as u64 };
        let result = self.run(Output::Encoded, &settings, Target::Writer(Box::new(writer)));
        if let Err(e) = result
            && !e.is_closed_pipe()
        {
            return Err(e);
        }

        let mut decoded = Vec::new();
        records::read(&lock(&bytes), |record| {
            if decoded.len() >= n {
                return None;
            }

            decoded.push(binary::decode(record));
            Some(())
        });
        decoded.into_iter().collect::<Result<_, _>>().map_err(|e| Error::Usage(e.to_string()))
    }

    /// The `n` records with the greatest keys, the greatest first.
    #[track_caller]
    pub fn top<K: Record + PartialOrd>(
        &self,
        n: usize,
        key: impl Fn(&T) -> K + Send + Sync + 'static,
    ) -> Result<Vec<T::Owned>, Error> {
        self.sort_by_descending(key).take(n)
    }

    /// Number of records.
    #[track_caller]
    pub fn count(&self) -> Result<u64, Error> {
        let mut counts = self.map(|_| ()).count_by_value().collect()?;
        Ok(counts.pop().map_or(0, |((), n)| n))
    }

    /// Writes a folder of parts with a line for each record. Tabs separate the fields of tuples and structs, `None` is
    /// an empty field, and collections are JSON. Strings are not escaped, even if they contain tabs or line ends.
    ///
    /// The folder appears complete or not at all.
    pub fn write(&self, folder: impl AsRef<Path>) -> Result<Report, Error> {
        self.write_as(Output::Line, folder.as_ref())
    }

    /// Like [`Dataset::write`], as JSON Lines. The records must be structs or maps.
    pub fn write_json(&self, folder: impl AsRef<Path>) -> Result<Report, Error> {
        self.write_partitioned(folder, OutputFormat::Jsonl, &[])
    }

    /// Like [`Dataset::write_json`], as CSV with a header.
    pub fn write_csv(&self, folder: impl AsRef<Path>) -> Result<Report, Error> {
        self.write_partitioned(folder, OutputFormat::Csv, &[])
    }

    /// Like [`Dataset::write_json`], as Parquet. Needs the feature `parquet`.
    pub fn write_parquet(&self, folder: impl AsRef<Path>) -> Result<Report, Error> {
        self.write_partitioned(folder, OutputFormat::Parquet, &[])
    }

    /// Writes a table with a folder such as `year=2026` for each value of the columns `by`. Each part of the job writes
    /// one file to every folder that it has records for. To get the fewest files, sort the records by these columns
    /// first.
    pub fn write_partitioned(
        &self,
        folder: impl AsRef<Path>,
        format: OutputFormat,
        by: &[&str],
    ) -> Result<Report, Error> {
        let partition_by = by.iter().map(ToString::to_string).collect();
        let table = TableFlags { format: Some(format), partition_by, ..TableFlags::default() };
        self.write_as(Output::Row(table, fields::names::<T::Owned>()), folder.as_ref())
    }

    fn write_as(&self, output: Output, folder: &Path) -> Result<Report, Error> {
        let settings = self.settings();
        let target = Target::Folder { path: folder.into(), overwrite: settings.overwrite };
        let mut report = self.run(output, &settings, target)?;
        intake::unmark(&mut report.counters);
        Ok(report)
    }

    fn settings(&self) -> Settings {
        self.settings.as_deref().cloned().unwrap_or_default()
    }

    fn plan(&self, mode: Mode, output: &Output) -> Planner {
        let (emit, write) = output.writers::<T>();
        Planner::new(self, mode, emit, write)
    }

    fn run(&self, output: Output, settings: &Settings, target: Target) -> Result<Report, Error> {
        let planner = self.plan(Mode::Local, &output);
        run(planner, output, settings, target, self.allows_empty).map_err(reworded_error)
    }

    /// The input paths that this dataset reads.
    pub(crate) fn paths(&self) -> Vec<PathBuf> {
        let planner = self.plan(Mode::App, &Output::Line);
        planner.inputs.into_iter().map(|(path, ..)| path).collect()
    }

    /// The job of an app whose result is this dataset.
    pub(crate) fn job(&self, table: TableFlags, pass: Option<Pass>) -> Result<Box<dyn Job>, String> {
        let output =
            if table.format.is_some() { Output::Row(table, fields::names::<T::Owned>()) } else { Output::Line };
        let Planner { mut chain, failed, .. } = self.plan(Mode::App, &output);
        if let Some(error) = failed {
            return Err(error.to_string());
        }

        if pass.is_none() {
            let unfused = self.plan(Mode::Unfused, &output).chain;
            chain.unfused = Some(Arc::new(unfused));
        }
        output.job(chain, pass)
    }
}

impl<T: Record> Dataset<T> {
    /// All records combined into one, as by [`Dataset::reduce_by_key`]. `None` if there are none.
    #[track_caller]
    pub fn reduce(&self, f: impl Fn(T, T) -> T + Send + Sync + 'static) -> Result<Option<T>, Error> {
        let mut totals = self.map(|record| ((), record)).reduce_by_key(f).collect()?;
        Ok(totals.pop().map(|((), total)| total))
    }
}

/// Name of the output in the temporary folder of a cached dataset.
const CACHE: &str = "records";

/// The stored records of a cached dataset.
struct Cache<T: Item + ?Sized> {
    _folder: TempFolder,
    records: Dataset<T>,
    /// Whether there are none, although the input had records.
    is_emptied: bool,
}

fn run(
    planner: Planner,
    output: Output,
    settings: &Settings,
    target: Target,
    allows_empty: bool,
) -> Result<Report, Error> {
    if let Some(error) = planner.failed {
        return Err(error);
    }

    let mut inputs = Vec::new();
    let mut named = Vec::new();
    for (path, ..) in &planner.inputs {
        let files = input::list(&[path.into()])?;
        input::refuse_tables(&[path.as_path()], &files)?;
        inputs.push(files);
        named.push(path.to_string_lossy().into_owned());
    }

    let options = &Options { named: named.into(), ..settings.options.clone() };
    let job = output.job(planner.chain, None).map_err(Error::Usage)?;
    let exec = Threads::new(settings.threads).map_err(|e| Error::Usage(format!("cannot start threads: {e}")))?;
    let context = &Context { exec: &exec, observer: &Reworded(&*settings.observer), stop: &AtomicBool::new(false) };
    let steps = &job.steps(options, context)?.expect("the job of a whole chain has steps");
    let local_job = LocalJob { app: "dataset", steps, inputs, options, keep: None };
    let held = match &target {
        Target::Folder { path, overwrite } => Held::begin(path, *overwrite, options.skip_bad_records)?,
        Target::Writer(_) | Target::Memory(_) => None,
    };
    let target = held.as_ref().map_or(target, |held| Target::Folder { path: held.folder(), overwrite: false });
    let mut report = local_job.run(target, context)?;

    if planner.has_emptied_cache {
        intake::unmark(&mut report.counters);
    }
    if let Some(accident) = accident::find(&report.counters, report.output_records, allows_empty)
        && (!accident.needs_rows_at_stake() || held.as_ref().is_some_and(Held::replaces_rows))
    {
        return Err(Error::Accident(accident));
    }

    if let Some(held) = held
        && let Some(note) = held.publish(options.sync)?
    {
        context.observer.note(&note);
    }
    Ok(report)
}

/// A writer that collects records for `take`. Once it has enough, it returns a broken-pipe error, which ends the job
/// early.
struct Taken {
    bytes: Arc<Mutex<Vec<u8>>>,
    missing: u64,
}

impl Write for Taken {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.missing == 0 {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        lock(&self.bytes).extend_from_slice(bytes);
        self.missing = self.missing.saturating_sub(records::count(bytes));
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

// Not a doc comment: clap would use that as the app's help.
#[derive(clap::Args)]
pub(crate) struct DatasetFlags<F: clap::Args> {
    #[command(flatten)]
    pub(crate) app_flags: F,
    #[command(flatten)]
    _inputs: InputFlags,
    #[command(flatten)]
    pub(crate) table: TableFlags,
    /// Run only this pass
    #[arg(long, hide = true)]
    pub(crate) pass: Option<Pass>,
}
