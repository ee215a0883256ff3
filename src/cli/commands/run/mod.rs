//! `run`: turns flags into a job, runs it on this machine, and prints its report. Jobs for a cluster go through
//! `submit` instead.

mod append;
#[cfg(feature = "scripts")]
pub(crate) mod check;
mod compare;
pub(crate) mod destination;
pub(crate) mod explain;
pub(crate) mod limits;
pub(crate) mod then;

use std::ffi::{OsStr, OsString};
use std::io::{self, IsTerminal as _};
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use clap::{ArgMatches, FromArgMatches};
use gristmill_engine::exec::Threads;
use gristmill_engine::input::{Input, Listing};
use gristmill_engine::job::{Context, Job, Observer, Options, Report, Target, parts};
use gristmill_engine::mem::limit;
use gristmill_engine::output::commit;
use gristmill_engine::output::table::{self, Care};
use gristmill_engine::registry::{Entry, Files};
use gristmill_engine::row::OutputFormat;
use gristmill_engine::scratch::TempFolder;
use gristmill_engine::stats::intake;
use gristmill_engine::steps::Steps;
use gristmill_engine::steps::flags::Request;
use gristmill_engine::steps::local::LocalJob;

use crate::cli::flags::{JobFlags, ShowProgress};
use crate::cli::inputs::Named;
use crate::cli::output::progress::{self, ProgressDisplay, ProgressObserver};
use crate::cli::output::report::Summary;
use crate::cli::output::{Failure, say, stdout};
use crate::cli::{inputs, program, signals};
use append::{Appending, Specs, TableSnapshot};
use destination::Destination;

/// Input size in bytes below which the output is always left in the page cache, without write-behind.
const LARGE: u64 = 1 << 30;

/// A job whose flags are checked. Its inputs need not exist yet.
pub(crate) struct UnlistedJob {
    app: String,
    pub(crate) flags: JobFlags,
    request: Request,
    job: Box<dyn Job>,
    brings_code: bool,
    /// Whether its output is temporary, and is only read by the next job of a `--then` sequence.
    pub(crate) is_passed_on: bool,
}

impl UnlistedJob {
    /// Builds the job of an app from its flags.
    pub(crate) fn new(entry: &Entry, matches: &ArgMatches) -> Result<Self, Failure> {
        let mut flags = JobFlags::from_arg_matches(matches)?;
        // Some apps have an option that adds inputs.
        if let Ok(Some(more)) = matches.try_get_many::<OsString>("job.more-input") {
            flags.input.extend(more.flat_map(|list| inputs::split_list(list)));
        }

        #[cfg(feature = "scripts")]
        if has_serial_flag(matches) {
            flags.threads = Some(1);
        }

        if !flags.table.only_new.is_empty() && matches.try_contains_id("job.limit").unwrap_or(false) {
            let message = "--only-new would record files that --limit leaves unread; try the job with another output";
            return Err(Failure::Usage(message.into()));
        }

        let request = Request::new(matches, flags.has_inputs()).map_err(Failure::Usage)?;
        flags.check(request.keep.is_some())?;
        crate::cli::across_rows::check_app(&flags.table, entry.name())?;
        let job = entry.job(matches, Files::Here)?;
        parts::check(&*job, flags.reducers).map_err(|e| Failure::Usage(e.to_string()))?;
        Ok(Self {
            app: entry.name().into(),
            flags,
            request,
            job,
            brings_code: entry.brings_code(),
            is_passed_on: false,
        })
    }

    /// Whether the user has named inputs.
    pub(crate) fn has_inputs(&self) -> bool {
        self.flags.has_inputs() || !self.request.inputs.is_empty()
    }

    /// Some jobs generate an input with their own code. Replaces each such input with the path of the generated file.
    fn use_own_inputs(&mut self) -> Result<(), Failure> {
        let exec = Threads::new(1).map_err(|e| Failure::System("start threads", e))?;
        let options = self.flags.options();
        let observer = ProgressObserver::new(&program(), self.flags.is_verbose());
        let context = Context { exec: &exec, observer: &observer, stop: &signals::STOP };
        for input in &mut self.flags.input {
            if let Some(generated) = self.job.own_input(Path::new(input), &options, &context)? {
                *input = generated.into();
            }
        }
        Ok(())
    }

    /// Lists the job's inputs.
    pub(crate) fn list(mut self) -> Result<PreparedJob, Failure> {
        let begun = Instant::now();
        if self.brings_code {
            self.use_own_inputs()?;
        }

        let Self { app, flags, request, mut job, is_passed_on, .. } = self;
        let (listing, named, appending) = list_inputs(&flags, &request.inputs, job.care()).map_err(or_interrupted)?;
        if let Some(appending) = &appending {
            job.keep_schema(appending.append.schema());
        }
        if !flags.table.only_new.is_empty() {
            job.trace_inputs();
        }

        let prints_parquet = job.output_format() == Some(OutputFormat::Parquet) && flags.folder().is_none();
        if prints_parquet && io::stdout().is_terminal() {
            return Err(Failure::Usage(
                "cannot print Parquet to a terminal; add -o DIR, or redirect it to a file".into(),
            ));
        }

        let mut options = flags.options();
        let threads = flags.threads(&listing.inputs);
        let unnamed = flags.input.iter().map(|spec| spec.to_string_lossy().into_owned());
        options.named = unnamed.chain(request.inputs.values().flatten().cloned()).collect();
        options.compress = options.compress.or(job.compression());

        // Start writing a large output to disk early. Linux by default starts writeback when a tenth of memory is
        // dirty, so an output of this size would not stay in the page cache anyway.
        let bytes: u64 = listing.inputs.iter().map(|input| input.len).sum();
        let is_large = bytes >= LARGE && bytes > limit::total_bytes() / 10;
        options.write_behind = is_large && !is_passed_on;
        Ok(PreparedJob { app, begun, flags, request, job, is_passed_on, listing, named, appending, options, threads })
    }
}

/// Lists the inputs that a job reads, and begins its commit if it writes to a table.
fn list_inputs(
    flags: &JobFlags,
    specs: &Specs,
    care: Option<Care>,
) -> Result<(Listing, Named, Option<Appending>), Failure> {
    // Read the table before listing the inputs, so that the commit detects concurrent appends, which may have added the
    // same inputs.
    let table = TableSnapshot::read(flags, specs)?;
    let may_be_empty = |input: &str, spec: &OsStr| table.as_ref().is_some_and(|table| table.may_be_empty(input, spec));
    let (mut listing, mut named) = match table.as_ref().zip(care.as_ref()) {
        Some((table, care)) if !table.needs_parts(care) => Default::default(),
        _ => announce_if_slow(flags, "listing the inputs", || inputs::list(flags, specs, &may_be_empty))?,
    };

    let Some(table) = table else {
        append::check_overwrite(flags, specs, &listing)?;
        return Ok((listing, named, None));
    };
    let appending = match care {
        Some(care) => table.begin_care(&care, &mut listing)?,
        None => {
            announce_if_slow(flags, "comparing the inputs with the table", || table.begin(&mut listing, &mut named))?
        }
    };
    Ok((listing, named, Some(appending)))
}

/// Whether the command line has a flag that makes a Python job run on one thread.
#[cfg(feature = "scripts")]
fn has_serial_flag(matches: &ArgMatches) -> bool {
    let is_given = |id: &str| matches.value_source(id) == Some(clap::parser::ValueSource::CommandLine);
    matches.ids().map(clap::Id::as_str).any(|id| gristmill_runners::python::SERIAL.contains(&id) && is_given(id))
}

/// A job whose flags and inputs are checked.
pub(crate) struct PreparedJob {
    app: String,
    /// When the listing of its inputs began.
    begun: Instant,
    pub(crate) flags: JobFlags,
    request: Request,
    job: Box<dyn Job>,
    is_passed_on: bool,
    /// All inputs.
    pub(crate) listing: Listing,
    /// The same inputs, grouped by name; empty if they have no names.
    named: Named,
    appending: Option<Appending>,
    options: Options,
    threads: usize,
}

impl PreparedJob {
    /// Runs the job. Call it only once, because it takes the inputs out of the listing. Signals stop the job.
    pub(crate) fn run(&mut self, observer: &dyn Observer) -> Result<Report, Failure> {
        if self.has_nothing_new() {
            return Ok(Report::default());
        }

        if let Some(appending) = self.appending.as_ref().filter(|appending| appending.append.reads_nothing()) {
            Destination::open(&self.flags)?.commit_without_rows(&self.app, appending)?;
            return Ok(Report::default());
        }

        limits::raise_open_files();
        TempFolder::remove_abandoned(&self.options.scratch);
        signals::listen().map_err(|e| Failure::System("install signal handlers", e))?;
        let exec = self.exec()?;
        let context = Context { exec: &exec, observer, stop: &signals::STOP };
        let inputs = std::mem::take(&mut self.listing.inputs);
        let run = || {
            let destination = Destination::open(&self.flags)?.hold()?;
            let app = &*self.app;
            let options = &self.options;
            let report = match self.steps(&context)? {
                None => self.job.run(app, inputs, options, destination.target()?, &context)?,
                Some(steps) => {
                    let inputs = steps.graph.assign(self.named.clone(), inputs).map_err(Failure::Usage)?;
                    let keep = self.request.keep.as_ref().map(|folder| (Path::new(folder), self.flags.overwrite));
                    let job = LocalJob { app, steps: &steps, inputs, options, keep };
                    // The steps must not be kept in the real output either.
                    if let (Destination::Held(..), Some(path)) = (&destination, self.flags.folder()) {
                        job.check(&Target::Folder { path: path.into(), overwrite: self.flags.overwrite })?;
                    }
                    job.run(destination.target()?, &context)?
                }
            };
            if self.job.care().is_none() {
                destination.judge(&report, self.appending.as_ref(), self.flags.table.allow_empty)?;
            }
            destination.publish(self.appending.as_ref(), observer)?;
            Ok(report)
        };
        run().map_err(or_interrupted)
    }

    fn has_nothing_new(&self) -> bool {
        self.appending.as_ref().is_some_and(|appending| appending.append.has_nothing_new())
    }

    /// The file of the output that lists the job's bad records.
    pub(crate) fn bad_records(&self) -> String {
        self.appending.as_ref().map_or(commit::BAD_RECORDS.into(), |appending| table::bad_records_of(&appending.job))
    }

    fn exec(&self) -> Result<Threads, Failure> {
        Threads::new(self.threads).map_err(|e| Failure::System("start threads", e))
    }

    /// The job's steps, if any.
    fn steps(&self, context: &Context<'_>) -> Result<Option<Steps>, Failure> {
        let steps = self.job.steps(&self.options, context)?;
        match &steps {
            Some(steps) => self.flags.table.check_joins(&steps.graph)?,
            None => self.request.without_steps().map_err(Failure::Usage)?,
        }

        let records_inputs = !self.flags.table.only_new.is_empty();
        Ok(if records_inputs { steps.map(Steps::tracing_inputs) } else { steps })
    }

    /// Prints what the job would do.
    fn explain(&self, program: &str) -> Result<(), Failure> {
        let Self { app, flags, job, listing, options, threads, .. } = self;
        let context = Context {
            exec: &self.exec()?,
            observer: &ProgressObserver::new(program, flags.is_verbose()),
            stop: &signals::STOP,
        };
        let steps = announce_if_slow(flags, "loading the job", || self.steps(&context))?;
        let plan = announce_if_slow(flags, "dividing the inputs", || job.plan(&listing.inputs, options, *threads))?;
        let steps = match steps {
            Some(Steps { graph, .. }) => {
                let inputs = graph.assign(self.named.clone(), listing.inputs.clone()).map_err(Failure::Usage)?;
                Some((graph, inputs))
            }
            None => None,
        };
        explain::explain(app, plan, steps, listing.hidden, flags)
    }

    /// Notes for the user about the job and its inputs.
    pub(crate) fn notes(&self) -> Vec<String> {
        let mut notes = self.job.notes();
        notes.extend(inputs::notes(&self.listing, self.threads));
        notes.extend(self.appending.as_ref().and_then(|appending| appending.append.note()).map(String::from));
        if self.has_nothing_new() && self.job.care().is_none() {
            notes.push("no input is new, so the output stays as it is".into());
        }
        notes
    }
}

/// Runs a job and prints its report, or prints its plan if only that is wanted. `repeated` is a flag that was given
/// several times.
pub(crate) fn run_prepared(program: &str, prepared: PreparedJob, repeated: Option<String>) -> Result<(), Failure> {
    let flags = &prepared.flags;
    if flags.explain {
        return prepared.explain(program);
    }

    let mut notes = prepared.notes();
    if let Some(flag) = repeated {
        notes.push(format!("{flag} is given several times; the last one is used"));
    }
    if flags.is_verbose() {
        for note in notes.drain(..) {
            say(&format!("{program}: {note}"));
        }
    }

    let observer = ProgressObserver::new(program, flags.is_verbose());
    #[cfg(feature = "ui")]
    let observer = observer.with_page_events(flags.ui.is_some());
    let observer = Arc::new(observer);
    #[cfg(feature = "ui")]
    if let Some(port) = flags.ui {
        let page = crate::cli::output::page::Served::begin(program, &prepared.app, port, &observer)?;
        return page.end(run_and_report(program, prepared, &observer, notes));
    }
    run_and_report(program, prepared, &observer, notes).map(drop)
}

/// Runs the job, shows its progress, and prints its report. `notes` are the notes that have not been printed yet.
fn run_and_report(
    program: &str,
    mut prepared: PreparedJob,
    observer: &Arc<ProgressObserver>,
    mut notes: Vec<String>,
) -> Result<Report, Failure> {
    let inputs = &prepared.listing.inputs;
    let compressed_inputs = inputs.iter().filter(|input| input.compression.is_some()).count();
    let has_known_size = inputs.iter().all(Input::is_splittable);
    let display = ProgressDisplay::begin(program, observer, &prepared.flags, has_known_size);
    let result = prepared.run(&**observer);
    let PreparedJob { app, begun, flags, is_passed_on, options, threads, .. } = &prepared;
    let time = begun.elapsed();
    display.end();

    let mut report = result?;
    intake::unmark(&mut report.counters);
    notes.extend(observer.take_notes().into_iter().map(String::from));
    let summary = Summary {
        app,
        folder: if *is_passed_on { None } else { flags.folder() },
        report: &report,
        bad_records: prepared.bad_records(),
        compressed_inputs,
        phases: observer.phases(),
        time,
        threads: *threads,
        memory: options.memory,
        notes,
    };

    if flags.is_verbose() {
        for line in summary.lines() {
            say(&format!("{program}: {line}"));
        }
    }

    if flags.json {
        print(&summary)?;
    }
    Ok(report)
}

/// Like [`progress::announce_if_slow`], unless the flags ask for silence.
fn announce_if_slow<T>(flags: &JobFlags, message: &str, work: impl FnOnce() -> T) -> T {
    let silent = !flags.is_verbose() || matches!(flags.progress, ShowProgress::Never);
    if silent { work() } else { progress::announce_if_slow(message, work) }
}

/// If a signal was received, replaces the error with [`Failure::Interrupted`], because the signal is its real cause.
fn or_interrupted(e: Failure) -> Failure {
    match signals::received() {
        Some(_) => Failure::Interrupted { begun: stdout::has_begun() },
        None => e,
    }
}

/// Prints the JSON report on standard output, or on standard error if the result is on standard output.
fn print(summary: &Summary<'_>) -> Result<(), Failure> {
    let line = summary.json().map_err(|e| Failure::Bug(e.to_string()))?;
    match summary.folder {
        Some(_) => stdout::print(line + "\n"),
        None => {
            say(&line);
            Ok(())
        }
    }
}
