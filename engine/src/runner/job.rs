//! The job that wraps a [`Runner`]: its settings, and how local runs and a cluster's tasks set up the user code.

use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};

use super::checkpoint::{Checkpoint, Kept};
use super::code::UserCodeRun;
use super::division::{self, Division, Layout, Listed};
use super::splits::{self, Local, Splits, TaskSplits};
use super::text::{AfterSort, Shape, ShuffleApp};
use super::{Runner, Stage, packed, ties};
use crate::app::Format;
use crate::codec::Compression;
use crate::codec::charset::Encoding;
use crate::error::Error;
use crate::exec::Inline;
use crate::format::records;
use crate::input::Input;
use crate::input::decode::ReadOptions;
use crate::input::load::{Sources, Split};
use crate::input::source::InputSource;
use crate::job::local::{Output, check_limit, describe};
use crate::job::sharing::{self, Sharing};
use crate::job::tasks::Tasks;
use crate::job::{Job, Target};
use crate::options::{MAX_ATTEMPTS, MAX_PARTS, MIN_MEMORY, Options};
use crate::output::side_files::{OnScratch, SideFile};
use crate::pipeline::{MappingPolicy, check_skipping, even_share, parts_by_size};
use crate::report::{Context, Plan, Report};
use crate::row::{Batch, Rows, Scan};
use crate::scratch::{Folder, Scratch};
use crate::stats::intake::Intake;
use crate::steps::Steps;
use crate::sync::lock;
use crate::task::{
    self, MapOutput, MapTask, Object, Objects, PartOutput, Range, ReduceTask, TaskInfo, TaskInput, TaskPlan, plan,
};

/// With [`RunnerJob::has_even_tasks`]: the number of map tasks to aim at, and the bounds on the size of each.
const EVEN_TASKS: u64 = 32;
const MIN_EVEN_BYTES: u64 = 1 << 20;
const MAX_EVEN_BYTES: u64 = 64 << 20;

/// The smallest size of map tasks that keeps their number well below the limit on parts.
fn min_task_bytes(total: u64) -> u64 {
    total / u64::from(MAX_PARTS / 2)
}

/// How the mappers' output is turned into the job's output.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reduces {
    /// No sort and no reducer: the output of each map task is a part of the job's output.
    None,
    /// Sort the mapped pairs and write them without a reducer.
    Identity,
    /// Sort the mapped pairs and run the reducer on them.
    Code,
}

/// Samples an input to find the first key of each of so many parts, except the first part.
pub(crate) type Survey = dyn Fn(&dyn InputSource, u32) -> Result<Vec<Vec<u8>>, Error> + Send + Sync;

/// A job whose map, and perhaps combine and reduce, are user code.
pub struct RunnerJob {
    /// Runs the code.
    pub runner: Box<dyn Runner>,
    /// Format of the code's input and output.
    pub shape: Shape,
    /// How the mappers' output is turned into the job's output.
    pub reduces: Reduces,
    /// Number of parts, if the job sets it; otherwise `Options::reducers` applies, or 1.
    pub parts: Option<u32>,
    /// Choose the number of parts by the size of the input instead of 1, so that reducers use many cores.
    pub parts_by_size: bool,
    /// Whether the input consists of datasets of [`records`], regardless of the format in the options. Only for
    /// [`Shape::Packed`].
    pub reads_records: bool,
    /// Whether each file is passed as one record, without decompression or conversion. Only for [`Shape::Packed`] and
    /// [`Format::Whole`].
    pub reads_raw: bool,
    /// With `reads_raw`: the record of a large file has only its length, and the mapper [asks](super::Session::wanted) for its bytes.
    pub opens_files: bool,
    /// Whether a damaged file may be skipped as a bad record. If not, only the user code can report bad records.
    pub skips_damage: bool,
    /// The code writes the output as [`records`], not as lines. Only for [`Shape::Packed`].
    pub writes_records: bool,
    /// The code writes the output as [`frames`](super::frames), whatever `writes_records` says.
    pub writes_frames: bool,
    /// With `writes_records`: set if a record may hold several rows, so that reports count those.
    pub rows_of_record: Option<records::RowsOf>,
    /// The columns of Parquet inputs to read; all if empty.
    pub columns: Vec<String>,
    /// The filter and the batch settings for Parquet inputs.
    pub scan: Scan,
    /// If set, the code reads only these of the `columns`. The others may then stay [undecoded](crate::row::Batch::has_unread_columns).
    pub decoded: Option<Vec<String>>,
    /// A batch of one row with the columns that a Parquet input may lack, although `columns` or the filter names them.
    /// Each row of such an input gets this row's value.
    pub defaults: Option<Batch>,
    /// Keep the values of a key in input order. Without this, small script jobs reproduce Hadoop's order instead.
    pub is_stable: bool,
    /// Leave out parts without records.
    pub lazy: bool,
    /// Give each key of the output a folder, with parts that hold its values.
    pub splits_by_key: bool,
    /// Codec of the parts, if the job sets it.
    pub compression: Option<Compression>,
    /// How the input is divided into map tasks.
    pub division: Division,
    /// How the tasks from `division` are then joined or cut again.
    pub layout: Layout,
    /// Derive the size of map tasks only from the size of the input, with a minimum of 1 MiB, so that `run` and
    /// `submit` cut the input at the same offsets.
    pub has_even_tasks: bool,
    /// Give each thread or slot one map task as far as their size permits. That suits quick mappers that combine
    /// their output, if the job's result does not depend on how much they combine.
    pub prefers_large_tasks: bool,
    /// Cut the map tasks from the concatenated inputs, so that they do not depend on how those are divided into parts.
    pub ignores_parts: bool,
    /// Encoding of the input, whatever the options say.
    pub encoding: Option<Encoding>,
    /// What the input counts as, whatever records it has. For an input that only holds the result of an earlier job.
    pub intake: Option<Intake>,
    /// Saves finished tasks for later runs. Only used on one machine.
    pub checkpoint: Option<Checkpoint>,
    /// Notes for the user about the job's settings.
    pub notes: Vec<String>,
    /// Set if the parts are ranges of keys. Mappers then [learn](super::Session::set_first_keys) where these begin.
    pub(crate) survey: Option<Box<Survey>>,
    /// Whether the keys of the mappers' records only number them, so that each part keeps the order of its records.
    pub only_divides: bool,
    /// See [`Job::writes_only_parts`].
    pub writes_only_parts: bool,
    /// See [`Job::trace_inputs`].
    pub(super) traces_inputs: bool,
    /// Whether [`Runner::prepare`] has succeeded.
    ready: Mutex<bool>,
}

impl RunnerJob {
    /// Creates a job that wraps `runner`.
    pub fn new(runner: Box<dyn Runner>, shape: Shape, reduces: Reduces, parts: Option<u32>, lazy: bool) -> Self {
        Self {
            runner,
            shape,
            reduces,
            parts,
            parts_by_size: false,
            reads_records: false,
            reads_raw: false,
            opens_files: false,
            skips_damage: true,
            writes_records: false,
            writes_frames: false,
            rows_of_record: None,
            columns: Vec::new(),
            scan: Scan::default(),
            decoded: None,
            defaults: None,
            is_stable: false,
            lazy,
            splits_by_key: false,
            compression: None,
            division: Division::default(),
            layout: Layout::default(),
            has_even_tasks: false,
            prefers_large_tasks: false,
            ignores_parts: false,
            encoding: None,
            intake: None,
            checkpoint: None,
            notes: Vec::new(),
            survey: None,
            only_divides: false,
            writes_only_parts: false,
            traces_inputs: false,
            ready: Mutex::new(false),
        }
    }

    /// Prepares the runner, unless an earlier call has already succeeded.
    pub(crate) fn prepare(&self, options: &Options, context: &Context<'_>) -> Result<(), Error> {
        let mut ready = lock(&self.ready);
        if !*ready {
            self.runner.prepare(&options.scratch, context)?;
            *ready = true;
        }
        Ok(())
    }

    /// Number of parts for `bytes` bytes of input.
    fn parts(&self, options: &Options, bytes: u64) -> u32 {
        match self.parts.or(options.reducers) {
            Some(parts) => parts,
            None if self.parts_by_size => parts_by_size(bytes, even_share(bytes)),
            None => 1,
        }
    }

    /// Format of the input's records.
    pub(crate) fn format(&self, options: &Options) -> Format {
        let default = match &self.shape {
            Shape::Text(text) => text.records,
            Shape::Packed => Format::Lines,
        };
        match options.format.unwrap_or(default) {
            _ if self.reads_records => records::FORMAT,
            Format::Json if !self.runner.parses() => Format::Lines,
            format => format,
        }
    }

    fn reading(&self, options: &Options) -> ReadOptions {
        let rows = Rows { columns: self.columns.clone(), writes: false };
        let options = &Options { encoding: self.encoding.or(options.encoding), ..options.clone() };
        let mut reading = ReadOptions::for_code(self.format(options), options).with_rows(&rows);
        reading.takes_batches = self.runner.batches().is_some();
        reading.scan = self.scan.clone();
        reading.is_raw = self.reads_raw;
        reading.skips_bad_records = reading.skips_bad_records && self.skips_damage;
        reading.decoded = self.decoded.clone();
        reading.defaults = self.defaults.clone();
        if matches!(self.shape, Shape::Packed) {
            reading.longest_record = packed::MAX_INPUT_RECORD;
        }

        // Damage in a row group is detected only by decoding it, so a job that skips damage cannot just count rows.
        if reading.skips_bad_records {
            reading.scan.only_counts = false;
        }
        if !self.runner.reads_partitions() {
            reading.input_specs = None;
        }
        reading
    }

    pub(crate) fn check(&self, options: &Options) -> Result<(), Error> {
        let fail = |message: String| Err(Error::Usage(message));

        if let Some(format @ (Format::Whole | Format::Fixed(_) | Format::Nul)) = options.format
            && matches!(self.shape, Shape::Text(_))
        {
            return fail(format!("scripts read lines, not records of format {format}"));
        }
        if self.division.lines.is_some() && self.format(options) != Format::Lines {
            let format = self.format(options);
            return fail(format!("map tasks of a number of lines need lines, not records of format {format}"));
        }

        let input_bytes = 0;
        let parts = self.parts(options, input_bytes);
        if parts == 0 || parts > MAX_PARTS {
            return fail(format!("the number of reducers must be 1 to {MAX_PARTS}, not {parts}"));
        }
        if matches!(self.layout, Layout::Even(_, Some(parts)) | Layout::Overlapping(_, parts) if parts > MAX_PARTS) {
            return fail(format!("a result may have at most {MAX_PARTS} parts"));
        }

        if options.memory < MIN_MEMORY {
            return fail(format!("a job needs at least {} MiB of memory", MIN_MEMORY >> 20));
        }
        check_skipping(options)
    }
}

/// Helpers that local runs and the tasks of a cluster share.
impl RunnerJob {
    /// Bytes of input per map task, for `total` bytes of input. `default` applies unless the job's settings determine
    /// the size.
    fn task_bytes(&self, total: u64, default: u64) -> u64 {
        // Round up to a power of two. A cluster cuts its input only at multiples of the chunk size, and a local run
        // must cut at the same offsets.
        let even = (total / EVEN_TASKS).clamp(MIN_EVEN_BYTES, MAX_EVEN_BYTES).next_power_of_two();
        let target = if self.has_even_tasks { even } else { default };
        self.division.bytes(total, target)
    }

    /// The ranges of input of each map task on one machine.
    fn splits(
        &self,
        sources: &mut Sources,
        threads: usize,
        stop: &AtomicBool,
        kept: Option<&Kept<'_>>,
    ) -> Result<Vec<Vec<Split>>, Error> {
        let total = sources.known_bytes();
        if self.orders_ties(total) {
            return self.division.divide(sources, ties::MAX_BYTES, stop);
        }

        let share = match self.reduces {
            // Each task makes a part, and the number of parts must not depend on the machine.
            Reduces::None => even_share(total),
            _ => self.runner.split_bytes(total, threads.max(1) as u64),
        };

        let mut bytes = self.task_bytes(total, share);
        if self.prefers_large_tasks {
            let share_of_thread = total.div_ceil(threads.max(1) as u64);
            bytes = bytes.max(share_of_thread.min(MAX_EVEN_BYTES));
        }
        if let Some(kept) = kept {
            bytes = kept.task_bytes(bytes)?;
        }

        let bytes = bytes.max(min_task_bytes(total));

        let divided = self.division.divide(sources, bytes, stop)?;
        Ok(self.arranged(divided, &splits::listed(sources), bytes))
    }

    /// The first key of each part except the first. Empty unless the job has a survey.
    fn first_keys(&self, input: &dyn InputSource, parts: u32) -> Result<Vec<Vec<u8>>, Error> {
        match &self.survey {
            Some(survey) if parts > 1 => survey(input, parts),
            _ => Ok(Vec::new()),
        }
    }

    /// Rearranges `divided`, the result of dividing `inputs` into tasks of `bytes` bytes.
    fn arranged(&self, divided: Vec<Vec<Split>>, inputs: &[Listed<'_>], bytes: u64) -> Vec<Vec<Split>> {
        if self.ignores_parts {
            division::concatenated(inputs, bytes)
        } else {
            self.layout.apply(divided, inputs, bytes)
        }
    }

    /// Calls `run` with the code and the input of a cluster's map task. Returns its result and the task's side files.
    fn with_map_code<T>(
        &self,
        task: MapTask<'_>,
        objects: &dyn Objects,
        scratch: &Arc<dyn Scratch>,
        options: &Options,
        context: &Context<'_>,
        run: impl FnOnce(&UserCodeRun<'_>, &dyn Splits) -> Result<T, Error>,
    ) -> Result<(T, Vec<SideFile>), Error> {
        self.check(options)?;
        // User code gets a copy of all input, so nothing needs to stay mapped.
        let mapping = MappingPolicy { release: true, pin: false };
        let mut input = TaskInput::new(objects, task.inputs, task.ranges, self.reading(options), mapping)?;
        input.exact = self.division.lines.is_some();
        input.find_excerpts()?;
        let mut task_info = task.which;
        let mut splits = vec![task.ranges];
        let mut context = Context { ..*context };
        if self.shares_tasks(task_info, task.inputs.len()) {
            // Give the code the task number and the task count that it would see if each file had its own task.
            task_info.number = task.ranges.first().map_or(0, |first| first.object);
            task_info.maps = task.inputs.len() as u32;
            splits = task.ranges.chunks(1).collect();
            // Map the files one by one: a worker's slot has resources for only one mapper.
            context.exec = &Inline;
        }

        OnScratch::during(scratch, task.file, |files| {
            let is_task = true;
            let mut code = UserCodeRun::begin(self, task_info, is_task, scratch, files, options, &context)?;
            let total_bytes = task.inputs.iter().map(|object| object.len).sum();
            code.orders_ties = self.orders_ties(total_bytes);
            code.first_keys = task.splitters;
            run(&code, &TaskSplits { input: &input, splits: &splits })
        })
    }

    /// Whether a cluster may group small files into one task. It may not if each task writes a part, or if the job's
    /// settings define the tasks.
    fn may_share_tasks(&self) -> bool {
        let has_default_tasks = self.division == Division::default() && matches!(self.layout, Layout::Divided);
        self.reduces != Reduces::None && has_default_tasks && !self.ignores_parts
    }

    /// Whether [`TaskPlan::share_tasks`] has merged tasks of this job. This is inferred from the number of map tasks:
    /// without merging, there is at least one per input, or none at all if the job only reduces. A stored plan does not
    /// say so itself.
    fn shares_tasks(&self, task_info: TaskInfo<'_>, inputs: usize) -> bool {
        self.may_share_tasks() && (1..inputs).contains(&(task_info.maps as usize))
    }

    /// The app that shuffles the code's pairs into `parts` parts.
    pub(crate) fn shuffle_app(&self, parts: u32) -> ShuffleApp {
        match &self.shape {
            Shape::Text(text) => {
                let combines = self.runner.has(Stage::Combine);
                let fields = if combines { &text.reduced } else { &text.mapped };
                let after_sort = match self.reduces {
                    Reduces::Code => AfterSort::Script(text.pair_separator.clone()),
                    _ => AfterSort::Output(text.written.clone()),
                };
                ShuffleApp::of_text(text.clone(), fields.clone(), after_sort, parts, combines)
            }
            Shape::Packed => ShuffleApp::packed(parts, self.runner.meaning()),
        }
    }

    /// Options for the pipeline. Its memory limit leaves 1/8 for buffers of user code, or 3/8 if there is a combiner.
    pub(crate) fn pipeline_options(&self, options: &Options) -> Options {
        let eighths = if self.runner.has(Stage::Combine) { 5 } else { 7 };
        Options { memory: options.memory * eighths / 8, ..options.clone() }
    }
}

impl Job for RunnerJob {
    fn plan(&self, inputs: &[Input], options: &Options, threads: usize) -> Result<Plan, Error> {
        self.check(options)?;
        let mut sources = Sources::new(inputs.to_vec(), self.reading(options))?;
        let never_stops = AtomicBool::new(false);
        let splits = self.splits(&mut sources, threads, &never_stops, None)?;
        let units = splits.len() as u64;
        let parts =
            if self.reduces == Reduces::None { units as u32 } else { self.parts(options, sources.known_bytes()) };
        Ok(describe(&sources, units, parts, self.shuffle(), options, threads))
    }

    fn run(
        &self,
        app: &str,
        inputs: Vec<Input>,
        options: &Options,
        target: Target,
        context: &Context<'_>,
    ) -> Result<Report, Error> {
        self.check(options)?;
        if self.splits_by_key && matches!(target, Target::Writer(_)) {
            return Err(Error::Usage("--split-by-key writes a folder for each key; name an output with -o DIR".into()));
        }

        let mut sources = Sources::new(inputs, self.reading(options))?;
        sources.release = sources.mapped_bytes() > options.memory / 4;
        let kept = self.checkpoint.as_ref().map(Checkpoint::open).transpose()?;
        let splits = self.splits(&mut sources, context.exec.threads(), context.stop, kept.as_ref())?;
        let parts = match self.reduces {
            Reduces::None => {
                plan::check_parts_of_maps(splits.len())?;
                splits.len() as u32
            }
            _ => self.parts(options, sources.known_bytes()),
        };

        // Check the limit on open files. With a shuffle, all parts are open at once. With a stream as output, each
        // waiting part is buffered in a file.
        if self.reduces != Reduces::None || matches!(target, Target::Writer(_)) {
            check_limit(parts)?;
        }

        let first_keys = self.first_keys(&sources, parts)?;
        let scratch: Arc<dyn Scratch> = Arc::new(Folder::new(&options.scratch));
        let reduces = if self.reduces == Reduces::None { 0 } else { parts };
        let task_info = TaskInfo { maps: splits.len() as u32, reduces, keep: true, ..TaskInfo::default() };

        // Disable write-behind for a map-only job: it keeps all parts open, and such a job may have more parts than the
        // limit on open files.
        let options = &Options { write_behind: options.write_behind && reduces > 0, ..options.clone() };
        let max_buffered = 0;
        let mut output = Output::begin(target, options, &scratch, max_buffered)?;
        output.lazy = self.lazy;
        let is_task = false;
        let mut code = UserCodeRun::begin(self, task_info, is_task, &scratch, &output, options, context)?;
        code.orders_ties = self.orders_ties(sources.known_bytes());
        code.kept = kept.as_ref();
        code.first_keys = &first_keys;

        let run = || code.run(&Local { sources: &sources, splits: &splits }, parts, &output);
        let done = match self.runner.sharing() {
            Some(sharing) => sharing::with_helpers(sharing, &options.scratch, context, run),
            None => run(),
        };

        let ended = self.runner.end(context);
        let done = done?;
        ended?;

        if let Some(kept) = kept {
            kept.finish(context.observer);
        }
        output.publish(app, Vec::new(), done, context)
    }

    fn steps(&self, options: &Options, context: &Context<'_>) -> Result<Option<Steps>, Error> {
        self.runner.steps(&options.scratch, context)
    }

    fn own_input(&self, input: &Path, options: &Options, context: &Context<'_>) -> Result<Option<PathBuf>, Error> {
        self.runner.own_input(input, &options.scratch, context)
    }

    fn writes_only_parts(&self) -> bool {
        self.writes_only_parts
    }

    fn trace_inputs(&mut self) {
        self.traces_inputs = self.reduces == Reduces::None && !self.reads_records;
    }

    fn attempts(&self) -> Option<u32> {
        let map_attempts = self.runner.attempts(Stage::Map);
        let reduce_attempts = self.runner.attempts(Stage::Reduce);
        Some(map_attempts.max(reduce_attempts).min(MAX_ATTEMPTS))
    }

    fn compression(&self) -> Option<Compression> {
        self.compression
    }

    fn needs_submitter(&self) -> bool {
        self.runner.needs_submitter()
    }

    fn notes(&self) -> Vec<String> {
        self.notes.clone()
    }

    fn tasks(&self) -> Option<&dyn Tasks> {
        Some(self)
    }
}

impl Tasks for RunnerJob {
    fn divide(&self, objects: &[Object], options: &Options, target: u64) -> Result<TaskPlan, Error> {
        self.check(options)?;
        let total = objects.iter().map(|object| object.len).sum();
        let parts = if self.reduces == Reduces::None { 0 } else { self.parts(options, total) };
        let target = if self.orders_ties(total) {
            ties::MAX_BYTES
        } else if self.prefers_large_tasks {
            self.task_bytes(total, target).max(target)
        } else {
            self.task_bytes(total, target)
        };
        let mut plan =
            plan::plan_splits(objects, self.format(options), parts, self.division.combines, options, target)?;

        let inputs: Vec<_> = objects.iter().map(|object| (object.name.as_str(), Some(object.len))).collect();
        let to_splits = |task: &Vec<Range>| task.iter().copied().map(Split::from).collect();
        let divided = plan.tasks.iter().map(to_splits).collect();
        let task_bytes = target.max(min_task_bytes(total));
        let tasks = self.arranged(divided, &inputs, task_bytes);
        let to_ranges = |task: Vec<Split>| task.into_iter().map(Range::from).collect();
        plan.tasks = tasks.into_iter().map(to_ranges).collect();
        plan.survey = self.survey.is_some() && parts > 1;

        // In a shared task, each file's mapper gets the number of its file as its task number. That is right only if no
        // file is cut into several tasks.
        Ok(TaskPlan { shareable: self.may_share_tasks() && plan.tasks.len() == objects.len(), ..plan })
    }

    fn sharing(&self) -> Option<&dyn Sharing> {
        self.runner.sharing()
    }

    fn folds_to_few_keys(&self) -> bool {
        self.prefers_large_tasks
    }

    fn lines_per_task(&self) -> Option<u64> {
        self.division.lines
    }

    fn survey(
        &self,
        inputs: &[Object],
        parts: u32,
        objects: &dyn Objects,
        options: &Options,
    ) -> Result<Vec<Vec<u8>>, Error> {
        task::with_whole_input(inputs, objects, self.reading(options), |input| self.first_keys(input, parts))
    }

    fn map_task(
        &self,
        task: MapTask<'_>,
        objects: &dyn Objects,
        scratch: &Arc<dyn Scratch>,
        options: &Options,
        context: &Context<'_>,
    ) -> Result<MapOutput, Error> {
        let (output, side_files) = self.with_map_code(task, objects, scratch, options, context, |code, input| {
            task::write_segments(task, options.compress_segments, scratch, |store| code.run(input, task.parts, store))
        })?;
        Ok(MapOutput { side_files, ..output })
    }

    fn part_task(
        &self,
        task: MapTask<'_>,
        objects: &dyn Objects,
        scratch: &Arc<dyn Scratch>,
        options: &Options,
        context: &Context<'_>,
    ) -> Result<PartOutput, Error> {
        let (output, side_files) = self.with_map_code(task, objects, scratch, options, context, |code, input| {
            task::write_part(task.which.number, task.file, scratch, options, |store| {
                let parts = 1;
                let finished = code.run(input, parts, store)?;
                task::keep_bad_records(finished, code.files)
            })
        })?;
        Ok(PartOutput { side_files, ..output })
    }

    fn reads_merged_segments(&self) -> bool {
        true
    }

    fn reduce_task(
        &self,
        task: ReduceTask<'_>,
        scratch: &Arc<dyn Scratch>,
        options: &Options,
        context: &Context<'_>,
    ) -> Result<PartOutput, Error> {
        self.check(options)?;
        let mut task_info = TaskInfo { number: task.part, ..task.which };
        if self.shares_tasks(task_info, task.inputs.len()) {
            task_info.maps = task.inputs.len() as u32;
        }

        let (output, side_files) = OnScratch::during(scratch, task.file, |files| {
            let is_task = true;
            let code = UserCodeRun::begin(self, task_info, is_task, scratch, files, options, context)?;
            task::write_part(task.part, task.file, scratch, options, |store| code.reduce(task, store))
        })?;
        Ok(PartOutput { side_files, ..output })
    }
}
