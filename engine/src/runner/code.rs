//! Connects user code to the pipeline while a job or task runs.
//!
//! Mappers are the pipeline's input source ([`Mapped`]). Reducers are its destination: [`PerPart`] is a store that
//! passes each part to a reducer once the part is complete.

use std::io::{self, Read, Write};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use super::attempt::{AttemptError, Work, until_done};
use super::by_key::ByKey;
use super::checkpoint::{Kept, KeptTask, Outcome};
use super::exchange::Exchange;
use super::job::{Reduces, RunnerJob};
use super::mapped::Mapped;
use super::splits::Splits;
use super::text::{Fields, PairSeparator, Shape, Text, lines, whole_lines};
use super::{Attempt, Counters, SplitOf, Stage, frames};
use crate::error::{Error, Message, excerpt};
use crate::format::chunk::Format;
use crate::format::records;
use crate::input::load::Loader;
use crate::mem::digest::Digester;
use crate::options::Options;
use crate::output::PartSummary;
use crate::output::commit::{BAD_RECORDS, SUCCESS};
use crate::output::part::{Part, Sink};
use crate::output::side_files::SideFiles;
use crate::pipeline::{Finished, Pipeline, Store, write_error};
use crate::report::{Context, Observer, Phase, Report};
use crate::row::NO_ROWS;
use crate::scratch::{Scratch, Spool};
use crate::stats::counters;
use crate::stats::heavy::HeavyKey;
use crate::stats::intake::Intake;
use crate::sync::lock;
use crate::task::{self, ReduceTask, TaskInfo};

/// Bytes that can be read many times.
pub(crate) trait Buffered {
    fn len(&self) -> u64;

    fn each_block(&self, take: &mut dyn FnMut(&[u8]) -> Result<(), Error>) -> Result<(), Error>;
}

impl Buffered for Spool {
    fn len(&self) -> u64 {
        self.len()
    }

    fn each_block(&self, take: &mut dyn FnMut(&[u8]) -> Result<(), Error>) -> Result<(), Error> {
        self.blocks(take)
    }
}

/// The user code of a running job or task, with the state that all attempts share.
pub(crate) struct UserCodeRun<'c> {
    pub(super) job: &'c RunnerJob,
    pub(super) scratch: &'c Arc<dyn Scratch>,
    pub(super) options: &'c Options,
    pub(super) context: &'c Context<'c>,
    /// The job's name, and how many map tasks and parts it has; on a cluster, also the number of the task.
    pub(super) task_info: TaskInfo<'c>,
    /// Whether this is a task of a cluster. The leader retries it, so this process makes only one attempt.
    pub(super) is_task: bool,
    /// Set once the job has failed, so that running attempts stop.
    pub(super) halt: AtomicBool,
    /// Sums of the counters of successful attempts.
    counters: Mutex<Counters>,
    /// The heaviest keys that reducers have counted themselves.
    heaviest: Mutex<Vec<HeavyKey>>,
    /// Bytes of attempts' input and output that were written to scratch.
    pub(super) spilled: Arc<AtomicU64>,
    /// Bytes of input that were mapped.
    pub(super) read: AtomicU64,
    /// Whether the combiner must run separately for each part of a map task. Set once a combiner has changed keys or
    /// their order.
    pub(super) by_part: AtomicBool,
    /// Whether lines with equal keys get Hadoop's order (`ties`).
    pub(super) orders_ties: bool,
    /// Whether user code reports the progress of the current phase, instead of the pipeline.
    reports_progress: AtomicBool,
    /// Number of unfinished map tasks, and number of unfinished reduce tasks.
    unfinished: Mutex<[i64; 2]>,
    /// The job's open checkpoint, if it has one.
    pub(super) kept: Option<&'c Kept<'c>>,
    /// The first key of each part except the first, if the job has a [`RunnerJob::survey`].
    pub(super) first_keys: &'c [Vec<u8>],
    /// Receives the files that the code adds to the output.
    pub(super) files: &'c dyn SideFiles,
}

impl<'c> UserCodeRun<'c> {
    /// Prepares the code of a job, or of a task of a cluster's job.
    pub(crate) fn begin(
        job: &'c RunnerJob,
        task_info: TaskInfo<'c>,
        is_task: bool,
        scratch: &'c Arc<dyn Scratch>,
        files: &'c dyn SideFiles,
        options: &'c Options,
        context: &'c Context<'c>,
    ) -> Result<Self, Error> {
        job.prepare(options, context)?;

        Ok(Self {
            job,
            scratch,
            options,
            context,
            task_info,
            is_task,
            halt: AtomicBool::new(false),
            counters: Mutex::default(),
            heaviest: Mutex::default(),
            spilled: Arc::default(),
            read: AtomicU64::new(0),
            by_part: AtomicBool::new(false),
            orders_ties: false,
            reports_progress: AtomicBool::new(false),
            unfinished: Mutex::default(),
            kept: None,
            first_keys: &[],
            files,
        })
    }

    /// Runs a job or a map task: maps `input` and writes `parts` parts to `store`.
    pub(crate) fn run(&self, input: &dyn Splits, parts: u32, store: &dyn Store) -> Result<Finished, Error> {
        let source = Mapped::new(self, input);
        self.count_tasks(input.count().into(), self.task_info.reduces.into());
        let app = self.job.shuffle_app(parts);
        let options = self.job.pipeline_options(self.options);
        let context = self.context();
        let mut pipeline = Pipeline::new(&app, &options, &context, &source, parts, self.scratch.clone());
        if self.is_task && !self.task_info.keep {
            pipeline = pipeline.of_task();
        }

        let only_maps = self.task_info.reduces == 0;
        let has_several_files = self.is_task && input.count() > 1;
        let mut done = if only_maps && has_several_files {
            // The user is rerunning the mappers of a task with several small files, for debugging. Each file is a unit,
            // but the task has only one part, so unit 0 writes the output of all files.
            pipeline.run_units(&|unit| match unit {
                0 => self.write_all_mapped(&source, input.count(), store),
                _ => Ok(PartSummary::default()),
            })?
        } else if only_maps {
            // Either the job is map-only, or the user is rerunning just the mappers of a job, for debugging.
            pipeline.run_units(&|unit| {
                let mapped = source.map(unit as u32, &mut Loader::default());
                let summary = mapped.and_then(|written| match source.trailer(unit as u32) {
                    Some(trailer) => self.write_traced(written, trailer, store, unit),
                    None => self.write(&written, Some(Stage::Map), store, unit),
                });
                self.halt_on_error(summary)
            })?
        } else if self.is_task {
            let no_splitters = &[];
            pipeline.of_map_task(no_splitters).run(store)?
        } else if self.job.only_divides
            && let Some(exchange) = Exchange::new(input.count(), parts, input.known_bytes(), self.options.memory)
        {
            self.run_divided(&pipeline, &source, &exchange, store)?
        } else {
            self.reducing(parts, store, |store| pipeline.run(store))?
        };

        done.report.input_bytes = self.read.load(Ordering::Relaxed);
        self.add_to(&mut done.report);

        // A mapper whose records only describe its real input reports itself if that is empty.
        let reported = Intake::of_tasks(&done.report.counters, input.count().into());
        let intake = self.job.intake.unwrap_or(source.intake().min(reported));
        intake.mark(&mut done.report.counters);
        Ok(done)
    }

    /// Maps all splits, and then reduces each part, without sorting in between.
    fn run_divided(
        &self,
        pipeline: &Pipeline<'_>,
        source: &Mapped<'_>,
        exchange: &Exchange,
        store: &dyn Store,
    ) -> Result<Finished, Error> {
        pipeline.map_units(&|unit| {
            let mapped = source.map(unit as u32, &mut Loader::default());
            self.halt_on_error(mapped.and_then(|records| exchange.add(unit, records)))?;
            Ok(PartSummary::default())
        })?;

        let outputs = exchange.take();
        pipeline.reduce_parts(&|part| self.halt_on_error(self.reduce_part(part, &outputs.part(part as u32), store)))
    }

    /// Runs a reduce task.
    pub(crate) fn reduce(&self, task: ReduceTask<'_>, store: &dyn Store) -> Result<Report, Error> {
        let app = self.job.shuffle_app(self.task_info.reduces);
        let options = self.job.pipeline_options(self.options);
        let merge =
            |store: &dyn Store| task::merge(&app, &NO_ROWS, task, self.scratch, &options, &self.context(), store);
        let mut report = self.reducing(1, store, merge)?;
        self.add_to(&mut report);
        Ok(report)
    }

    /// Calls `run` with a store for `parts` parts. That store passes each part's pairs through the reducer, if there is
    /// one, and writes the result to `store`.
    fn reducing<T>(
        &self,
        parts: u32,
        store: &dyn Store,
        run: impl FnOnce(&dyn Store) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let has_reducer = self.job.reduces == Reduces::Code;
        if !has_reducer && !self.splits_by_key() {
            return run(store);
        }

        let reduce = |part: usize, pairs: &Spool| {
            if has_reducer { self.reduce_part(part, pairs, store) } else { self.write(pairs, None, store, part) }
        };

        // The pairs of all parts are held at once and share an eighth of the memory.
        let max_bytes = self.options.memory / 8 / u64::from(parts);
        let reduce_or_halt = |part: usize, pairs: &Spool| self.halt_on_error(reduce(part, pairs));
        run(&PerPart { code: self, max_bytes, closes_late: true, run: &reduce_or_halt })
    }

    /// Passes the pairs of a part through the reducer, and writes the result to `store`.
    fn reduce_part(&self, part: usize, pairs: &dyn Buffered, store: &dyn Store) -> Result<PartSummary, Error> {
        let (mut written, counters) = self.reduced(part, pairs)?;
        self.count_reduce_tasks(-1);
        self.count(counters)?;
        if pairs.len() == 0 {
            // As in Hadoop, a reducer without input runs, but its output is dropped.
            written.clear();
        }

        let summary = self.write(&written, Some(Stage::Reduce), store, part)?;
        self.context.observer.advance(1);
        Ok(summary)
    }

    /// The output and the counters of a part's reducer, from the checkpoint if it has them.
    fn reduced(&self, part: usize, pairs: &dyn Buffered) -> Result<(Spool, Counters), Error> {
        let attempt = self.attempt(Stage::Reduce, part as u32, None);
        let Some(kept) = self.kept_task(&attempt, &part.to_string()) else { return self.run_stage(attempt, pairs) };
        let mut written = self.spool(self.memory_per_thread());
        let mut input = Digester::default();
        pairs.each_block(&mut |block| {
            input.update(block);
            Ok(())
        })?;

        let saved = kept.load(&mut written, || Ok(input.finish()), |_| true)?;
        if let Some(outcome) = saved {
            return Ok((written, outcome.counters));
        }

        let (written, counters) = self.run_stage(attempt, pairs)?;
        let outcome = Outcome { counters: counters.clone(), ..Outcome::default() };
        kept.save(input.finish(), outcome, &written)?;
        Ok((written, counters))
    }

    /// The checkpoint entry of the task with this name. `None` without a checkpoint, or if the code has no fingerprint.
    pub(super) fn kept_task(&self, attempt: &Attempt<'_>, name: &str) -> Option<KeptTask<'c>> {
        let kept = self.kept?;
        let fingerprint = self.job.runner.fingerprint(attempt)?;
        Some(kept.task(attempt.stage, name, fingerprint))
    }

    /// The context for the pipeline. Its observer is `self`, which suppresses the pipeline's progress in phases where
    /// the user code reports progress.
    fn context(&self) -> Context<'_> {
        Context { observer: self, ..*self.context }
    }

    fn add_to(&self, report: &mut Report) {
        report.counters.append(&mut lock(&self.counters));
        report.heaviest.append(&mut lock(&self.heaviest));
        report.spilled_bytes += self.spilled.load(Ordering::Relaxed);
    }

    pub(super) fn attempt<'s>(&'s self, stage: Stage, n: u32, split: Option<SplitOf<'s>>) -> Attempt<'s> {
        let TaskInfo { job, number, maps, reduces, attempt: id, .. } = self.task_info;
        let task = number + n;
        let format = self.format();
        let observer = self.context.observer;
        let skip_bad_records = self.options.skip_bad_records;
        Attempt { job, stage, task, number: 0, id, split, format, maps, reduces, skip_bad_records, observer }
    }

    /// Maximum number of attempts at a task in this process.
    pub(super) fn max_attempts(&self, stage: Stage) -> u32 {
        if self.is_task { 1 } else { self.job.runner.attempts(stage).max(1) }
    }

    /// Format of the input's records.
    pub(super) fn format(&self) -> Format {
        self.job.format(self.options)
    }

    /// Maximum bytes of an attempt's output that one thread may hold in memory.
    pub(super) fn memory_per_thread(&self) -> u64 {
        self.options.memory / 8 / self.context.exec.threads() as u64
    }

    pub(super) fn spool(&self, max_bytes: u64) -> Spool {
        Spool::new(self.scratch.clone(), max_bytes as usize, self.spilled.clone())
    }

    /// Adds the counters of a successful attempt. Fails as soon as the sums exceed a bound.
    pub(super) fn count(&self, counted: Counters) -> Result<(), Error> {
        let mut totals = lock(&self.counters);
        for (name, n) in counted {
            counters::add(&mut totals, name, n);
        }
        counters::check(totals.keys())
    }

    pub(super) fn count_map_tasks(&self, change: i64) {
        self.count_tasks(change, 0);
    }

    fn count_reduce_tasks(&self, change: i64) {
        self.count_tasks(0, change);
    }

    /// Adjusts the counts of unfinished map and reduce tasks. On one machine, threads without a task become helpers.
    fn count_tasks(&self, more_maps: i64, more_reduces: i64) {
        let Some(sharing) = self.job.runner.sharing() else { return };
        if self.is_task {
            return;
        }

        let [maps, reduces] = &mut *lock(&self.unfinished);
        *maps += more_maps;
        *reduces += more_reduces;
        let tasks = if *maps > 0 { *maps } else { *reduces };
        let busy_threads = tasks.max(1) as usize;
        let idle_threads = self.context.exec.threads().saturating_sub(busy_threads);
        sharing.offers().set_helpers(idle_threads);
    }

    /// Stops all running attempts after a failure.
    pub(super) fn halt_on_error<T>(&self, done: Result<T, Error>) -> Result<T, Error> {
        done.inspect_err(|_| self.halt.store(true, Ordering::Relaxed))
    }

    /// Adds a file that an attempt left for the job's output.
    pub(super) fn add_file(&self, attempt: &Attempt<'_>, name: &str, content: &mut dyn Read) -> Result<(), Error> {
        let refused =
            |reason: &str| Err(Error::Usage(format!("{attempt} left the file {name} for the output, {reason}")));
        if attempt.stage == Stage::Combine {
            return refused("which only mappers and reducers can do");
        }

        let is_part = name.strip_prefix("part-").is_some_and(|rest| rest.starts_with(|c: char| c.is_ascii_digit()));
        let top_level = name.split('/').next();
        let bad_records_folder = BAD_RECORDS.split('/').next();
        let is_reserved = top_level == Some(SUCCESS) || top_level == bad_records_folder;
        if is_part || is_reserved {
            return refused("where this name is reserved; give it another name");
        }
        self.files.add(name, &mut |file| io::copy(content, file).map(|_| None))
    }

    /// Whether the output is split into a folder per key. A task that is rerun for debugging writes an ordinary part
    /// instead.
    pub(super) fn splits_by_key(&self) -> bool {
        let is_debug_rerun = self.is_task && self.task_info.keep;
        self.job.splits_by_key && !is_debug_rerun
    }

    /// Begins to divide the lines of a part by their keys.
    pub(super) fn by_key(&self) -> ByKey<'_> {
        let separator = match &self.job.shape {
            Shape::Text(text) => &text.written.separator[..],
            Shape::Packed => b"\t",
        };
        ByKey::new(separator, &**self.scratch, self.memory_per_thread())
    }

    /// Runs all of `input` through the code of a stage. Returns its output and its counters.
    pub(super) fn run_stage<'s>(
        &'s self,
        attempt: Attempt<'s>,
        input: &dyn Buffered,
    ) -> Result<(Spool, Counters), Error> {
        let mut written = self.spool(self.memory_per_thread());
        let run_attempt = |attempt: &Attempt<'s>, place: &mut Message| {
            written.clear();
            let mut work = Work::begin(&*self.job.runner, attempt, self.context, &self.halt, &|_| (), &self.job.shape)?;
            work.set_memory(self.memory_per_thread());
            work.set_scratch(self.scratch);
            if attempt.stage == Stage::Reduce {
                work.reducer_input_len = Some(input.len());
            }

            let mut take_output = |bytes: &[u8]| Ok(written.write(bytes)?);
            let mut failed = None;
            let fed = input.each_block(&mut |block| {
                let sent = work.give(block, &mut take_output);
                sent.map_err(|error| stash_failure(error, &mut failed))
            });

            let files = &mut |name: &str, content: &mut dyn Read| self.add_file(attempt, name, content);
            let done = resolve_failure(fed, failed).and_then(|()| work.finish(&mut take_output, files));
            if done.is_ok() {
                work.heaviest().add_to(attempt.task, &mut lock(&self.heaviest));
            } else {
                // Describe the position of the failure only for text. Code that uses packed records reports the
                // position itself.
                if let Shape::Text(text) = &self.job.shape {
                    let key = key_before(input, text, work.read())?;
                    let key = key.map_or(String::new(), |key| format!(" (last key: {key})"));
                    *place = format!(" after {} of {} bytes of its input{key}", work.read(), input.len()).into();
                }
            }
            done
        };

        let replay = |out: &mut dyn Write| input.each_block(&mut |block| write_to(out, block));
        let replay = if self.task_info.keep { Some(replay) } else { None };
        let max_attempts = Some(self.max_attempts(attempt.stage));
        let counters = until_done(&*self.job.runner, attempt, max_attempts, run_attempt, replay)?;
        Ok((written, counters))
    }

    /// Writes lines as a part of the output. `written_by` is the stage whose code wrote them; `None` if the engine did.
    pub(super) fn write(
        &self,
        written: &Spool,
        written_by: Option<Stage>,
        store: &dyn Store,
        part: usize,
    ) -> Result<PartSummary, Error> {
        let out = store.open(part)?;
        let failed = |e| write_error(store, part, e);
        let mut count = 0;
        if self.splits_by_key() {
            let mut by_key = self.by_key();
            let group = 0;
            self.output_lines(written, written_by, |lines| by_key.push(lines, group))?;
            by_key.write(self.task_info.number + part as u32, self.options.compress, self.files)?;
        } else {
            count = self.output_lines(written, written_by, |lines| out.append(lines).map_err(failed))?;
        }
        out.count(count).map_err(failed)?;
        out.finish().map_err(failed)
    }

    /// Maps `splits` splits one after the other, and writes their output as one part.
    fn write_all_mapped(&self, source: &Mapped<'_>, splits: u32, store: &dyn Store) -> Result<PartSummary, Error> {
        let out = store.open(0)?;
        let mut count = 0;
        let failed = |e| write_error(store, 0, e);
        for n in 0..splits {
            let written = source.map(n, &mut Loader::default())?;
            count += self.output_lines(&written, Some(Stage::Map), |lines| out.append(lines).map_err(failed))?;
        }
        out.count(count).map_err(failed)?;
        out.finish().map_err(failed)
    }

    /// Passes lines to `take` in the format of the output, and returns their number.
    pub(super) fn output_lines(
        &self,
        written: &Spool,
        written_by: Option<Stage>,
        mut take: impl FnMut(&[u8]) -> Result<(), Error>,
    ) -> Result<u64, Error> {
        if self.job.writes_frames {
            written.blocks(take)?;
            return Ok(frames::count_records(written)?);
        }

        let mut formatted = Vec::new();
        let mut count = 0;
        if self.job.writes_records {
            let mut counter = self.job.rows_of_record.map(records::RowCounter::new);
            written.blocks(|block| {
                count += counter.as_mut().map_or_else(|| records::count(block), |counter| counter.push(block));
                take(block)
            })?;
            return Ok(count);
        }

        whole_lines(written, |whole| {
            let (Shape::Text(text), Some(stage)) = (&self.job.shape, written_by) else {
                count += memchr::memchr_iter(b'\n', whole).count() as u64;
                return take(whole);
            };

            let fields = if stage == Stage::Map { &text.mapped } else { &text.reduced };
            formatted.clear();
            lines(whole, |line| {
                count += 1;
                text.written.line(line, fields, &mut formatted);
            });
            take(&formatted)
        })?;
        Ok(count)
    }
}

/// Forwards the pipeline's reports to the job's observer. Drops its progress in phases that run user code, where
/// progress is reported separately, as bytes mapped and parts reduced.
impl Observer for UserCodeRun<'_> {
    fn phase(&self, phase: Phase, total: u64) {
        let reduces = phase == Phase::Reduce && self.job.reduces == Reduces::Code;
        self.reports_progress.store(reduces || phase == Phase::Map, Ordering::Relaxed);

        let total = if reduces { self.task_info.reduces.into() } else { total };
        self.context.observer.phase(phase, total);
    }
    fn advance(&self, n: u64) {
        if !self.reports_progress.load(Ordering::Relaxed) {
            self.context.observer.advance(n);
        }
    }
    fn note(&self, message: &str) {
        self.context.observer.note(message);
    }
    fn advise(&self, message: &Message) {
        self.context.observer.advise(message);
    }
}

/// The key of the last line that a reducer has read from, given that it has read `offset` bytes. The key is shortened
/// for an error message.
fn key_before(input: &dyn Buffered, text: &Text, offset: u64) -> Result<Option<String>, Error> {
    let PairSeparator(between) = &text.pair_separator;
    let fields = match between {
        Some(separator) => Fields { separator: separator.clone(), keys: text.mapped.keys },
        None => Fields { keys: 0, ..Fields::default() },
    };
    let mut block_start = 0;
    let mut found = None;
    whole_lines(input, |block| {
        let block_end = block_start + block.len() as u64;
        let has_last_read_byte = block_start < offset && offset <= block_end;
        if found.is_none() && has_last_read_byte {
            let before = &block[..(offset - block_start) as usize - 1];
            let line_start = memchr::memrchr(b'\n', before).map_or(0, |last| last + 1);
            let rest = &block[line_start..];
            let line_len = memchr::memchr(b'\n', rest).unwrap_or(rest.len());
            let line = &rest[..line_len];
            let (key, _) = fields.split(line);
            found = Some(excerpt(key));
        }
        block_start = block_end;
        Ok(())
    })?;
    Ok(found)
}

/// Stores a failure of the code in `failed`, and returns an error that stops the reading of input.
pub(super) fn stash_failure(error: AttemptError, failed: &mut Option<AttemptError>) -> Error {
    match error {
        AttemptError::Job(error) => error,
        code => {
            *failed = Some(code);
            Error::Interrupted
        }
    }
}

pub(super) fn resolve_failure<T>(read: Result<T, Error>, failed: Option<AttemptError>) -> Result<T, AttemptError> {
    match (read, failed) {
        // The input could not be read: fail the job instead of retrying the code.
        (Err(error), _) if !matches!(error, Error::Interrupted) => Err(AttemptError::Job(error)),
        (_, Some(error)) => Err(error),
        (read, None) => Ok(read?),
    }
}

pub(super) fn write_to(out: &mut dyn Write, bytes: &[u8]) -> Result<(), Error> {
    out.write_all(bytes).map_err(Error::write("keep", "the input of the task that failed"))
}

/// A store that passes the pairs of each part to user code when the part is complete.
pub(super) struct PerPart<'p> {
    pub(super) code: &'p UserCodeRun<'p>,
    /// Maximum bytes of a part's pairs to hold in memory.
    pub(super) max_bytes: u64,
    /// Run the code only once all parts are complete, on all threads.
    pub(super) closes_late: bool,
    pub(super) run: &'p RunPart<'p>,
}

/// Runs user code over the pairs of a part.
pub(super) type RunPart<'p> = dyn Fn(usize, &Spool) -> Result<PartSummary, Error> + Sync + 'p;

impl Store for PerPart<'_> {
    fn open(&self, part: usize) -> Result<Part<'_>, Error> {
        Ok(Part::to(Pending { part, pairs: self.code.spool(self.max_bytes), run: self.run }))
    }

    fn error(&self, _: usize, e: io::Error) -> Error {
        let write_error = Error::write("buffer output in", self.code.scratch.place(""));
        write_error(e)
    }

    fn closes_late(&self) -> bool {
        self.closes_late
    }
}

/// Buffers the pairs of a part until the part is complete.
struct Pending<'p> {
    part: usize,
    pairs: Spool,
    run: &'p RunPart<'p>,
}

impl Write for Pending<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.pairs.write(bytes)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Sink for Pending<'_> {
    fn close(self: Box<Self>, _: PartSummary) -> io::Result<PartSummary> {
        (self.run)(self.part, &self.pairs).map_err(io::Error::other)
    }
}
