//! The plan of a Dataset of the Python package: its steps, and the settings in which their passes differ from a job
//! file's. The Dataset's functions are not in the plan. They are pickled in the job's script, which only interpreters
//! read. `_plan/planner.py` writes both the plan and the script.

mod join;
mod native;
mod route;
mod sort;

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use gristmill_engine::app::Format;
use gristmill_engine::job::{AppJob, Job};
use gristmill_engine::order::{self, Block};
use gristmill_engine::row::Scan;
use gristmill_engine::runner::{BATCHES, Division, Layout, RunnerJob, Stage};
use gristmill_engine::steps::{Graph, Pass, Work, Writes};
use gristmill_engine::totals::Results;
use serde::Deserialize;

use super::codec::columns;
pub(crate) use join::ByName;
use native::Native;
pub(crate) use route::{Doubts, End, Needed, Read, Route, Takes};
pub(crate) use sort::{Descends, Sort, SortKeys};

/// Maximum actors of a function on one machine, as in `_dataset/options.py`.
const MAX_ACTORS: usize = 256;

/// The version of the plans that this build runs, as in `_worker/plan.py`.
const VERSION: u32 = 20;

/// The value of `--plan`.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct Plan {
    /// 0 in the plans of releases that did not record it here.
    #[serde(default)]
    version: u32,
    pub(crate) graph: Graph,
    /// How each of the graph's inputs is read.
    reads: Vec<Read>,
    /// The route of each kind of task, keyed by `function_name`.
    #[serde(default)]
    routes: BTreeMap<String, Route>,
    /// The steps that need no interpreter, by step number.
    #[serde(skip)]
    natives: BTreeMap<usize, Native>,
    /// Whether one task may read several small files.
    #[serde(default)]
    joins_files: bool,
    /// The functions with options.
    #[serde(default)]
    pub(crate) actors: Vec<Limits>,
    /// The GPUs of a local job, as `CUDA_VISIBLE_DEVICES` names them.
    #[serde(default)]
    pub(crate) gpus: Vec<String>,
    /// If set, an unreadable record fails the job. Only records on which a function fails may be skipped.
    #[serde(default)]
    pub(crate) is_strict: bool,
    /// Set if the job has a checkpoint.
    pub(crate) saving: Option<Saving>,
    /// Whether the result depends on how the input is split into tasks.
    #[serde(default)]
    pub(crate) shows_tasks: bool,
    /// Whether the job belongs to `write_to`, whose caller commits the sink.
    #[serde(default)]
    pub(crate) feeds_sink: bool,
    /// Whether the job's counters hold the result of `count`, for the pages of a cluster.
    #[serde(default)]
    pub(crate) reports_count: bool,
    /// The argument of `take`: tasks may stop after this many records.
    take: Option<u64>,
    /// The branches of a union that may stop after `take` records too, by `function_name`.
    #[serde(default)]
    limited_branches: Vec<String>,
    /// The folder of the job's checkpoint in which the tasks of a cluster note how many records they have taken.
    #[serde(default)]
    limit_notes: Option<String>,
    /// Whether the Dataset seeds random number generators with the task's number, as `sample` does.
    pub(crate) samples: bool,
    /// The libraries that interpreters import ahead: those of the functions' batches, and others that survive a fork.
    #[serde(default)]
    pub(crate) imports: Vec<String>,
    /// See [`Defined::fingerprints`](super::interpreter::reports::Defined::fingerprints).
    pub(crate) fingerprints: BTreeMap<String, String>,
    pub(crate) dependencies: BTreeMap<String, String>,
}

/// The records after which the tasks of a pass may stop.
pub(crate) struct Take {
    pub(crate) max_records: u64,
    pub(crate) stage: Stage,
    /// Whether the tasks are one branch of a union, so that none is sure to be needed.
    pub(crate) is_branch: bool,
    /// The folder of the job's checkpoint in which tasks leave their counts.
    pub(crate) notes: Option<String>,
}

/// How a job saves its calls.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct Saving {
    /// The job's number among those that share the checkpoint.
    pub(crate) run: u64,
    /// The folder of a local job's saved calls. On a cluster, that is the job's checkpoint.
    pub(crate) folder: Option<PathBuf>,
    /// Set if the checkpoint has journals of format 4 or 5.
    pub(crate) imports: Option<Import>,
    /// Whether failed calls are made again, even if their task was saved.
    pub(crate) retries_failed: bool,
}

/// The journals that a job imports, as `_importer/keys.py` has found them.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct Import {
    /// Local paths, or on a cluster subfolders of the job's checkpoint.
    pub(crate) folders: Vec<String>,
    /// The digests by which journals know the job's functions, in hexadecimal.
    pub(crate) functions: BTreeSet<String>,
}

/// Settings for the calls and the actors of one function.
#[derive(Clone, Debug, Default, Deserialize)]
pub(crate) struct Limits {
    /// Number of actors on each machine; by default one per thread.
    pub(crate) interpreters: Option<usize>,
    #[serde(default)]
    pub(crate) calls: gristmill_dispatch::Settings,
    /// Whether each concurrent call needs a thread.
    #[serde(default)]
    pub(crate) has_threads: bool,
    /// Set if the actors stay alive for later jobs.
    pub(crate) kept: Option<Instance>,
    /// The kinds of tasks, by `function_name`, whose helpers may also run this function.
    #[serde(default)]
    pub(crate) spreads_in: Vec<String>,
    /// Whether the function is a class with `close`.
    #[serde(default)]
    pub(crate) closes: bool,
    /// Whether its calls may have their effect only in `close`, so that a crash loses finished calls.
    #[serde(default)]
    pub(crate) may_buffer: bool,
    /// Set if it runs on other workers than its tasks.
    pub(crate) remote: Option<Remote>,
    /// Set if it needs GPUs.
    pub(crate) gpus: Option<Gpus>,
}

#[derive(Clone, Debug, Deserialize)]
pub(crate) struct Remote {
    pub(crate) requires: Vec<String>,
    /// Whether a worker has an actor for each slot by default, and not just one.
    pub(crate) fills_slots: bool,
}

/// The functions of a step are packed onto a row of `row` GPUs. Each actor of this one has `count` of them.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct Gpus {
    pub(crate) row: usize,
    /// The index of the first GPU, for each of the actors that a row has.
    pub(crate) firsts: Vec<usize>,
    pub(crate) count: usize,
}

/// The name of a class, and a digest of its code and its arguments.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub(crate) struct Instance {
    pub(crate) class: String,
    digest: String,
}

impl std::str::FromStr for Plan {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut plan: Self = serde_json::from_str(text).map_err(|e| e.to_string())?;
        plan.natives = native::parse(text).map_err(|e| e.to_string())?;

        for name in plan.reads.iter().filter_map(|read| read.encoding.as_ref()) {
            name.parse::<gristmill_engine::codec::charset::Encoding>()?;
        }
        for read in &plan.reads {
            read.filter()?;
            read.defaults()?;
        }
        if plan.actors.iter().any(|limits| limits.interpreters > Some(MAX_ACTORS)) {
            return Err(format!("a function may have at most {MAX_ACTORS} interpreters"));
        }
        Ok(plan)
    }
}

impl Plan {
    /// Refuses the plan of another release. Only those who run a plan check this: during an upgrade, masters still
    /// inspect the plans that workers of the previous release run.
    pub(crate) fn check_version(&self) -> Result<(), &'static str> {
        match self.version.cmp(&VERSION) {
            Ordering::Equal => Ok(()),
            Ordering::Less => Err("the job comes from the Python package of an earlier release; \
                 install the package of the cluster's release, and run the script again"),
            Ordering::Greater => Err("the job comes from the Python package of a later release; \
                 upgrade the cluster, or install the package of its release"),
        }
    }

    /// How a pass reads its input. `None` unless that is one of the job's own inputs.
    pub(crate) fn read(&self, pass: &Pass) -> Option<&Read> {
        self.reads.get(self.input(pass)?)
    }

    /// The number of the job's input that a pass reads.
    fn input(&self, pass: &Pass) -> Option<usize> {
        if !pass.reads_input() {
            return None;
        }

        let source = self.graph.steps.get(pass.step)?.sources.get(pass.source)?;
        self.graph.inputs.iter().position(|input| input.name == source.name)
    }

    /// Whether a pass reads only the schemas of Parquet files, or only the headers of CSV files.
    pub(crate) fn reads_no_rows(&self, pass: &Pass) -> bool {
        let format = self.input(pass).and_then(|n| self.graph.inputs[n].format.as_ref());
        let is_csv = format.is_some_and(|format| matches!(format.parse(), Ok(Format::Csv(_))));
        let finds_columns = self.route(pass, Stage::Map).is_some_and(Route::only_finds_columns);
        let wants_only_schemas = self.read(pass).is_some_and(|read| read.has_no_rows);
        if is_csv { finds_columns } else { wants_only_schemas }
    }

    pub(crate) fn route(&self, pass: &Pass, stage: Stage) -> Option<&Route> {
        self.routes.get(&function_name(Some(pass), stage))
    }

    /// The job of a pass that needs no interpreter.
    pub(crate) fn native_job(&self, pass: &Pass) -> Option<Box<dyn Job>> {
        if pass.work != Work::Reduce {
            return None;
        }

        let step = self.graph.steps.get(pass.step)?;
        match self.natives.get(&pass.step) {
            Some(Native::Parts(parts)) if step.concatenates() => Some(Box::new(order::even::job(pass, *parts))),
            _ if step.concatenates() => Some(Box::new(self.union_job(pass))),
            Some(Native::Sort(sort)) if self.sort(pass).is_none() => Some(Box::new(sort.job())),
            Some(Native::Totals(merging)) => Some(Box::new(AppJob(merging.app()))),
            _ => None,
        }
    }

    fn union_job(&self, pass: &Pass) -> RunnerJob {
        let mut job = RunnerJob::concatenating(pass, None);
        let is_last = pass.step + 1 == self.graph.steps.len();
        if is_last && self.routes.values().any(|route| route.end == End::Values) {
            job.rows_of_record = Some(columns::rows_of_pair);
        }
        job
    }

    /// The sort that a pass performs, if its reducers pass their rows on to operators instead of storing them.
    pub(crate) fn sort(&self, pass: &Pass) -> Option<&Sort> {
        let has_operators = self.route(pass, Stage::Reduce).is_some();
        match (pass.work, self.natives.get(&pass.step)) {
            (Work::Reduce, Some(Native::Sort(sort))) if has_operators => Some(sort),
            _ => None,
        }
    }

    /// The join by column names that a pass performs, if any.
    pub(crate) fn join(&self, pass: &Pass) -> Option<&ByName> {
        match (pass.work, self.natives.get(&pass.step)) {
            (Work::Probe | Work::Reduce, Some(Native::Join(join))) => Some(join),
            _ => None,
        }
    }

    /// The step whose result a pass maps, if that step needs no interpreter.
    fn mapped_step(&self, pass: &Pass) -> Option<&Native> {
        if !pass.work.maps() {
            return None;
        }

        let source = self.graph.steps.get(pass.step)?.sources.get(pass.source)?;
        let producer = self.graph.steps.iter().position(|step| step.name == source.name)?;
        self.natives.get(&producer)
    }

    /// Whether a pass maps the result of a step whose parts must not be split across tasks.
    fn maps_whole_parts(&self, pass: &Pass) -> bool {
        self.mapped_step(pass).is_some_and(Native::has_whole_parts)
    }

    /// The reader of a pass that maps finished totals.
    pub(crate) fn results(&self, pass: &Pass) -> Option<Results> {
        match self.mapped_step(pass)? {
            Native::Totals(merging) if pass.work != Work::Probe => Some(merging.results()),
            _ => None,
        }
    }

    /// Whether a file of this format suits the reader of a pass. The interpreter reports one that does not.
    pub(crate) fn expects(&self, pass: &Pass, format: Format) -> bool {
        let reads_files = self.read(pass).is_some_and(|read| !read.is_stored);
        !reads_files || self.reads_parquet(pass) == (format == BATCHES)
    }

    /// Parquet is the only input of files that has no `format`.
    fn reads_parquet(&self, pass: &Pass) -> bool {
        self.input(pass).is_some_and(|n| self.graph.inputs[n].format.is_none())
    }

    /// For `take`: the limit of the tasks that write the output, or a branch of it.
    pub(crate) fn limit(&self, pass: &Pass) -> Option<Take> {
        let name = function_name(Some(pass), Stage::Map);
        let is_branch = pass.work.maps() && self.limited_branches.contains(&name);
        let stage = if is_branch { Stage::Map } else { last_stage(pass)? };

        let notes = self.limit_notes.as_ref().map(|folder| format!("{folder}{name}/"));
        Some(Take { max_records: self.take?, stage, is_branch, notes })
    }

    /// Sets the task size, the parts and the input settings of a pass.
    pub(crate) fn set_up(&self, job: &mut RunnerJob, pass: &Pass) {
        job.division = Division::default();
        job.has_even_tasks = true;
        job.parts_by_size = true;
        job.writes_only_parts = !job.splits_by_key;
        let keeps_tasks = self.route(pass, Stage::Map).is_some_and(|route| route.keeps_tasks);
        if keeps_tasks || self.maps_whole_parts(pass) {
            // No part reaches this minimum size of a task, so none is split.
            job.division.least = Some(u64::MAX);
        }
        job.prefers_large_tasks = self.route(pass, Stage::Map).is_some_and(Route::only_combines);
        job.ignores_parts = self.mapped_step(pass).is_some_and(Native::reads_combined_rows) && pass.work != Work::Probe;

        job.only_divides = self.join(pass).is_some();
        if let Some(sort) = self.sort(pass) {
            order::divide_by_ranges(job, sort.keys());
        }

        let writing_stage = if pass.work.shuffles() { Stage::Reduce } else { Stage::Map };
        let end = self.route(pass, writing_stage).map(|route| &route.end);
        job.writes_frames = end == Some(&End::Stream);
        if end.is_some_and(End::may_have_blocks) {
            job.rows_of_record = Some(Block::rows_of_record);
        } else if end == Some(&End::Values) {
            job.rows_of_record = Some(columns::rows_of_pair);
        }

        if let Some(read) = self.read(pass) {
            job.reads_records = read.is_stored;
            job.intake = read.intake;
            // The reader of Parquet selects the columns. For other formats, our parser does.
            job.columns = if self.reads_parquet(pass) { read.columns.clone() } else { Vec::new() };
            job.reads_raw = read.is_raw;
            job.opens_files = read.opens_files;
            job.skips_damage = !self.is_strict;

            let Route { takes, reads, end, batch_rows, batch_files, keeps_empty, .. } =
                self.routes.get(&source_name(pass.step, pass.source)).cloned().unwrap_or_default();
            if self.joins_files && !read.is_stored {
                job.layout = batch_files.map_or(Layout::JoinsFiles, Layout::FillsBatches);
            }

            let filter = read.filter().unwrap_or_default();
            let only_counts = takes == Takes::Nothing && end == End::Count;
            let batch_rows = if self.reads_no_rows(pass) { Some(0) } else { batch_rows };
            job.scan = Scan { filter, only_counts, batch_rows, keeps_empty };
            job.defaults = read.defaults().unwrap_or_default();

            // `keeps_empty` is false if a map builds new rows. The output then depends only on the columns that
            // functions read, so decode only those.
            job.decoded = if keeps_empty { None } else { reads };
            job.encoding = read.encoding.as_ref().and_then(|name| name.parse().ok());
        }
    }
}

/// The stage of a pass that writes the job's output, if it has one.
pub(crate) fn last_stage(pass: &Pass) -> Option<Stage> {
    if pass.writes != Writes::Output {
        return None;
    }
    Some(if pass.work.shuffles() { Stage::Reduce } else { Stage::Map })
}

/// The name by which plans and checkpoints refer to a task's functions: `STEP/SOURCE` or `STEP/reduce`.
pub(crate) fn function_name(pass: Option<&Pass>, stage: Stage) -> String {
    let (step, source, work) = match pass {
        Some(pass) => (pass.step, pass.source, pass.work),
        None => (0, 0, Work::MapReduce),
    };
    if stage == Stage::Map && work != Work::Probe { source_name(step, source) } else { format!("{step}/reduce") }
}

fn source_name(step: usize, source: usize) -> String {
    format!("{step}/{source}")
}
