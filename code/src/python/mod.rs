//! `run python`: a Python file with functions `map` and `reduce`, or with `steps`, as a job. A Dataset of the Python package
//! is such a job too, with a `plan` for its file.
//!
//! Each thread has an interpreter for the whole job (`file`, `session`). It runs `python/gristmill/_worker`, which calls the
//! functions. Input and output are exchanged in batches (`feeder`, `groups`), in Python's own format for plain values
//! (`marshal`). Only keys are decoded: `key` encodes them as bytes that sort in the same order. `steps` sets up the passes
//! of a file with steps, `pairs` is what lies between them, `probe` joins them without sorting, and `fold` adds up numbers.
//! `rows` takes rows and batches to the interpreter and back, or past it. `json` parses JSON Lines. Both write with `pickle`.
//! `tags` adds dates and Decimals to marshal's types.
//!
//! `installation` puts the file and its interpreter in place: `wheels` finds the packages that the file imports, `pack`
//! packs a virtual environment for a cluster, `environment` chooses the interpreter, and `bytecode` speeds up its start. The
//! sandbox restricts the interpreters, and `process` runs them, unless they are `attached`. A worker keeps both `warm`.

mod attached;
mod bytecode;
mod environment;
mod feeder;
mod file;
mod flags;
mod fold;
mod groups;
pub(crate) mod installation;
mod json;
mod key;
mod marshal;
pub mod pack;
mod pairs;
mod pickle;
mod plan;
mod probe;
mod rows;
mod session;
mod steps;
mod tags;
mod warm;
mod wheels;

use std::path::Path;
use std::sync::Arc;

use gristmill_engine::convert::Build;
use gristmill_engine::error::Error;
use gristmill_engine::job::sharing::Sharing;
use gristmill_engine::job::{Context, Job, Observer};
use gristmill_engine::mem::digest::Digest;
use gristmill_engine::registry::{Entry, Files};
use gristmill_engine::row::{Batch, Rows};
use gristmill_engine::runner::packed::Meaning;
use gristmill_engine::runner::{
    Attempt, AttemptError, EncodeBatch, Failed, Input, Reduces, Runner, RunnerJob, Session, Shape, Stage,
};
use gristmill_engine::steps::{Join, Load, LookupJob, Pass, Steps, Work, Writes};

pub use crate::process::python_path::MODULES;
use crate::sandbox::flags::Policy;
use crate::trial::{self, FunctionId, Kind, RowCodec, Trial};
use feeder::value::Values;
use feeder::{Feeder, Settings};
use file::File;
pub use file::end_resident;
use flags::Flags;
pub use flags::SERIAL;
use pairs::Unmapped;
use plan::{End, Plan, Route, Takes};
use probe::{Probe, Table};
use rows::Outlet;
use session::journal::{Entries, LocalJournal};
use session::{Actors, Limit, Limited, Task};

/// The app's name.
pub const NAME: &str = "python";

/// Name of the shipped file that holds the packed virtual environment of `--python`.
pub const PACKED: &str = ".python-environment.tar.zst";

/// The app's entry for the registry.
pub fn entry(policy: Option<Policy>) -> Entry {
    entry_with(policy, None)
}

/// The app's entry, whose job is that of a check if there is a `trial`.
pub(crate) fn entry_with(policy: Option<Policy>, trial: Option<Arc<Trial>>) -> Entry {
    let build = move |mut flags: Flags, files: Files<'_>| {
        if trial.is_some() {
            // A check takes its own sample, and must run every task.
            (flags.limit, flags.checkpoint) = (None, None);
        }
        flags.settle(files)?;
        flags.sandbox = flags.sandbox.under(files, policy.as_ref())?;
        let (pass, rows) = (flags.passes.pass.take(), flags.rows.clone());
        let file = Arc::new(File::new(flags, files, trial.clone())?);
        let build: Build = Arc::new(move |rows, pass| Ok((job(file.clone(), rows, pass), &["key", "value"])));
        rows.job(pass, &build)
    };
    Entry::with_code::<Flags>(NAME, build, |flags| flags.script.paths()).with_example("job.py books/ -o out/")
}

/// The job of a file, or of one of its passes.
fn job(file: Arc<File>, rows: Rows, pass: Option<Pass>) -> Box<dyn Job> {
    if let Some(job) = file.flags.plan.as_ref().zip(pass.as_ref()).and_then(|(plan, pass)| plan.native_job(pass)) {
        return job;
    }
    let unloaded = job_with(file.clone(), rows.clone(), pass.clone(), None);
    let Some((dataset, pass)) = pass.and_then(|pass| Some((pass.broadcast()?, pass))) else { return unloaded };
    let own = pass.clone();
    let load: Load = Box::new(move |parts, _, _| {
        let digests = Vec::from_iter(parts.iter().filter(|_| file.checkpoint.is_some()).map(|part| Digest::of(part)));
        let table = probe::table(parts).map(|table| (Arc::new(table), digests));
        Ok(table.map(|table| job_with(file.clone(), rows.clone(), Some(own.clone()), Some(table))))
    });
    Box::new(LookupJob::new(&pass, dataset, unloaded, load))
}

/// The small side of a join, and for a checkpoint the digests of its parts.
type Broadcast = (Arc<Table>, Vec<Digest>);

fn job_with(file: Arc<File>, mut rows: Rows, pass: Option<Pass>, table: Option<Broadcast>) -> Box<dyn Job> {
    let (flags, writes_output) = (&file.flags, pass.as_ref().is_none_or(|pass| pass.writes == Writes::Output));
    let reduces = if flags.map_only { Reduces::None } else { Reduces::Code };
    let (planned, pairs) = (flags.plan.as_ref().zip(pass.as_ref()), flags.pairs && writes_output);
    rows.writes &= writes_output;
    let limit = match planned {
        Some((plan, pass)) => plan.limit(pass),
        None => flags.limit.filter(|_| pass.as_ref().is_none_or(|pass| pass.reads.is_empty())),
    };
    let limit = limit.map(Limit::new);
    let actors = Actors::new(&file);
    let functions =
        Functions { file: file.clone(), rows: rows.clone(), pass: pass.clone(), pairs, table, limit, actors };
    let mut job = RunnerJob::new(Box::new(functions), Shape::Packed, reduces, None, false);
    (job.splits_by_key, job.notes) = (flags.split_by_key, file.installation.notes.clone());
    pass.iter().for_each(|pass| steps::set_up(&mut job, pass));
    job.writes_records |= rows.writes || pairs;
    job.columns = if job.reads_records { Vec::new() } else { rows.columns };
    planned.iter().for_each(|(plan, pass)| plan.set_up(&mut job, pass));
    if let Some(trial) = &file.trial {
        let (mapper, input) = mapper(&file, pass.as_ref());
        let codec = RowCodec { encode: rows::pickle_each_row, frame: rows::frame_of_rows };
        job = trial::vary(job, trial, mapper, input, Some(codec));
    }
    job.checkpoint = file.checkpoint.as_ref().map(|all| pass.map_or_else(|| all.clone(), |pass| all.of_pass(&pass)));
    Box::new(job)
}

/// The function that the map tasks of a job or a pass call, and the number of the named input that they read, if any.
fn mapper(file: &File, pass: Option<&Pass>) -> (FunctionId, Option<usize>) {
    let Some(pass) = pass else { return (FunctionId { kind: Kind::Map, step: 0, source: 0 }, Some(0)) };
    let (kind, source) = if pass.work == Work::Probe { (Kind::Reduce, 0) } else { (Kind::Map, pass.source) };
    let graph = file.defined().and_then(|defined| defined.graph.as_ref()).filter(|_| pass.reads.is_empty());
    let input = graph.and_then(|graph| {
        let name = &graph.steps.get(pass.step)?.sources.get(pass.source)?.name;
        graph.inputs.iter().position(|input| input.name == *name)
    });
    (FunctionId { kind, step: pass.step, source }, input)
}

/// How plans and checkpoints name the functions that a task runs: `STEP/SOURCE` or `STEP/reduce`.
fn function_name(pass: Option<&Pass>, stage: Stage) -> String {
    let (step, source, work) = pass.map_or((0, 0, Work::MapReduce), |pass| (pass.step, pass.source, pass.work));
    if stage == Stage::Map && work != Work::Probe { format!("{step}/{source}") } else { format!("{step}/reduce") }
}

/// The functions of a job or of a pass, as its runner.
struct Functions {
    file: Arc<File>,
    rows: Rows,
    pass: Option<Pass>,
    /// Whether it writes the job's output as the pairs of a dataset.
    pairs: bool,
    table: Option<Broadcast>,
    limit: Option<Limit>,
    actors: Actors,
}

impl EncodeBatch for Functions {
    fn encode(&self, batch: &Batch, observer: &dyn Observer, out: &mut Vec<u8>) -> Result<(), String> {
        let is_arrow =
            self.route(Stage::Map).takes == Takes::Tables || self.file.defined().is_some_and(|file| file.arrow);
        rows::of_batch(batch, is_arrow, out)?.iter().for_each(|note| self.file.notes.add(note, observer));
        Ok(())
    }
}

impl Functions {
    fn plan(&self) -> Option<(&Plan, &Pass)> {
        self.file.flags.plan.as_ref().zip(self.pass.as_ref())
    }

    /// How a Dataset reads the input of this pass.
    fn read(&self) -> Option<&plan::Read> {
        self.plan().and_then(|(plan, pass)| plan.read(pass))
    }

    fn route(&self, stage: Stage) -> Route {
        self.plan().and_then(|(plan, pass)| plan.route(pass, stage)).cloned().unwrap_or_default()
    }

    fn reads_pairs(&self) -> bool {
        self.pass.as_ref().is_some_and(|pass| !pass.reads.is_empty()) || self.read().is_some_and(|read| read.is_stored)
    }

    fn samples(&self) -> bool {
        self.plan().is_some_and(|(plan, _)| plan.samples)
    }

    /// The number of records that an attempt needs, if not all.
    fn room(&self, attempt: &Attempt<'_>) -> Option<u64> {
        self.limit.as_ref().filter(|_| attempt.stage == Stage::Map).map(|limit| limit.room(attempt.task))
    }

    fn feeder(&self, attempt: &Attempt<'_>, room: Option<u64>, shares: bool) -> Feeder {
        let (flags, pass) = (&self.file.flags, self.pass.as_ref());
        let graph = self.file.defined().and_then(|defined| defined.graph.as_ref());
        let step = graph.zip(pass).and_then(|(graph, pass)| graph.steps.get(pass.step));
        let keeps_unmatched = step.is_some_and(|step| step.join != Some(Join::Inner));
        let plan = self.file.plan_path();
        let (reads_pairs, rows, pairs) = (self.reads_pairs(), self.rows.writes, self.pairs);
        let probe = self.table.as_ref().map(|(table, _)| Probe::new(table.clone(), keeps_unmatched));
        let (Route { takes, end, .. }, read) = (self.route(attempt.stage), self.read());
        let compress = if let End::Table { compress: Some(name), .. } = &end { name.parse().ok() } else { None };
        let is_last = attempt.stage == Stage::Reduce || attempt.reduces == 0;
        let outlet = Outlet::new(end, flags.rows.encoder(compress).filter(|_| rows && is_last), attempt.task);
        let is_strict = self.plan().is_some_and(|(plan, _)| plan.is_strict);
        Feeder::new(
            attempt,
            &Settings { pass, reads_pairs, rows, pairs, plan, room, shares, read, takes, is_strict },
            probe,
            outlet,
        )
    }

    /// The calls of an attempt that a Dataset's checkpoint keeps.
    fn entries(&self, attempt: &Attempt<'_>) -> Option<Entries> {
        let here = self.file.flags.checkpoint.as_ref().zip(self.plan()).map(|(folder, (_, pass))| {
            let task = format!("_calls/{}/{}", function_name(Some(pass), attempt.stage), attempt.task);
            Arc::new(LocalJournal::new(folder.join(task))) as _
        });
        here.or_else(|| attempt.observer.journal()).map(Entries::new)
    }

    /// Whether an attempt needs no interpreter, because it only passes the pairs of a dataset to the shuffle.
    fn is_unmapped(&self, attempt: &Attempt<'_>) -> bool {
        attempt.stage == Stage::Map && self.pass.as_ref().is_some_and(|pass| !pass.work.maps())
    }
}

impl Runner for Functions {
    fn prepare(&self, folder: &Path, context: &Context<'_>) -> Result<(), Error> {
        let name = &self.file.installation.name;
        let defined = self.file.load(folder, context)?;
        self.actors.set_threads(context.exec.threads());
        self.file.checkpoint.iter().for_each(|checkpoint| checkpoint.compare(&defined.dependencies, context.observer));
        match (&defined.graph, &self.pass) {
            (Some(_), None) => Err(Error::Usage(format!(
                "{name} has steps that were not found when it was submitted or pushed; write them as steps = \
                 [step(…), …] in that file itself, and use `submit` or `app push`"
            ))),
            (Some(graph), Some(pass)) if pass.graph.is_some_and(|sum| sum != graph.checksum()) => Err(Error::Usage(
                format!("{name} has other steps here than where it was submitted or pushed; make them the same"),
            )),
            (None, Some(_)) => Err(Error::Usage(format!("{name} has no steps"))),
            _ => Ok(()),
        }
    }

    fn steps(&self, folder: &Path, context: &Context<'_>) -> Result<Option<Steps>, Error> {
        let file = self.file.clone();
        // An error shows when the file is shipped.
        let text =
            || String::from_utf8_lossy(&std::fs::read(&file.flags.script.script).unwrap_or_default()).into_owned();
        let graph = match &file.flags.plan {
            _ if self.pass.is_some() => None,
            Some(plan) => Some(plan.graph.clone()),
            None if steps::may_be_in(&text()) => file.load(folder, context)?.graph.clone(),
            None => None,
        };
        let Some(graph) = graph else { return Ok(None) };
        let checked =
            graph.check().and_then(|()| if file.flags.plan.is_some() { Ok(()) } else { graph.refuse_concatenation() });
        checked.map_err(|e| Error::Usage(format!("{}: {e}", file.installation.name)))?;
        if file.flags.map_only {
            return Err(Error::Usage("--map-only does not apply to steps; leave reduce out of a step instead".into()));
        }
        let rows = self.rows.clone();
        let job = Box::new(move |pass: &Pass| Ok(job(file.clone(), rows.clone(), Some(pass.clone()))));
        Ok(Some(Steps { graph, job, flags: Vec::new() }))
    }

    fn has(&self, stage: Stage) -> bool {
        // The interpreter combines its own output.
        stage != Stage::Combine
    }

    fn attempts(&self, _: Stage) -> u32 {
        self.file.flags.attempts
    }

    fn parses(&self) -> bool {
        true
    }

    fn reads_partitions(&self) -> bool {
        !self.read().is_some_and(|read| read.is_output)
    }

    fn divides_streams(&self) -> bool {
        // Limits, samples and journals go by task number, which all slices of a compressed file share.
        self.limit.is_none() && !self.samples() && !self.plan().is_some_and(|(plan, _)| plan.has_journal)
    }

    fn sharing(&self) -> Option<&dyn Sharing> {
        self.file.shares().then_some(&*self.file)
    }

    fn batches(&self) -> Option<&dyn EncodeBatch> {
        Some(self)
    }

    fn meaning(&self) -> Meaning {
        Meaning { key: key::written, values: |value| Values::read(value).map_or(1, |values| values.n as u64) }
    }

    fn fingerprint(&self, attempt: &Attempt<'_>) -> Option<Digest> {
        let route = self.route(attempt.stage);
        if self.is_unmapped(attempt) || self.limit.is_some() || route.takes == Takes::Nothing {
            return None;
        }
        let (flags, pass) = (&self.file.flags, self.pass.as_ref());
        let name = function_name(pass, attempt.stage);
        let code = (env!("CARGO_PKG_VERSION"), self.file.defined()?.fingerprints.get(&name)?, &flags.script.cmdenv);
        let has_fixed_parts = flags.plan.is_none() && pass.is_none_or(|pass| pass.writes != Writes::Dataset);
        let place = (has_fixed_parts.then_some(attempt.reduces), self.samples().then_some(attempt.task));
        let input = (attempt.format.to_string(), attempt.skip_bad_records, self.table.as_ref().map(|table| &table.1));
        // How rows are stored depends on the output's format, and how they are parsed on the plan.
        let output = (
            self.rows.writes,
            self.pairs,
            format!("{:?}", (self.rows.writes.then_some(&flags.rows), route, self.read())),
        );
        Some(Digest::of(serde_json::json!([code, place, input, output]).to_string().as_bytes()))
    }

    fn begin<'r>(&'r self, attempt: &Attempt<'r>) -> Result<Box<dyn Session + 'r>, AttemptError> {
        let (file, pass) = (&*self.file, self.pass.as_ref());
        let failed = |what: &str| Failed { what: what.into(), words: Vec::new() };
        if self.is_unmapped(attempt) {
            let side = pass.zip(attempt.split).and_then(|(pass, split)| pass.dataset_of(split.name));
            let side = side.ok_or_else(|| failed("its input is not the result of a step"))?;
            return Ok(Box::new(Unmapped::new(side, attempt.reduces)));
        }
        let (pool, room) = (&file.interpreters.pool, self.room(attempt));
        let loaded = file.interpreters.loaded.get().ok_or_else(|| failed("the files of its job are missing"))?;
        if file.trial.as_ref().is_some_and(|trial| trial.take_restart()) {
            while pool.take().is_some() {}
        }
        let interpreter = match pool.take() {
            Some(interpreter) => interpreter,
            None => file.interpreter(loaded)?,
        };
        let limited =
            self.limit.as_ref().zip(room).map(|(limit, room)| Limited { limit, task: attempt.task, room, left: room });
        let task =
            Task::new((pool, &file.notes), interpreter, attempt.observer, self.feeder(attempt, room, file.shares()));
        Ok(Box::new(task.of_attempt(attempt, (&file.offers, &self.actors, self.entries(attempt)), limited)))
    }

    fn end(&self, context: &Context<'_>) -> Result<(), Error> {
        self.actors.end(context)
    }

    fn keep(&self, attempt: &Attempt<'_>, input: &mut Input<'_>) -> Option<String> {
        let is_seen = self.file.flags.raises || self.file.flags.debug;
        let loaded = self.file.interpreters.loaded.get().filter(|_| !is_seen && !self.is_unmapped(attempt))?;
        let folder = loaded.place.files.attempt().ok()?;
        let mut command = self.file.command(loaded, folder.path());
        command.environment.push(("GRISTMILL_AGAIN".into(), "1".into()));
        // The input is kept as frames, as an interpreter reads it.
        let mut frames = |to: &mut dyn std::io::Write| {
            let mut feeder = self.feeder(attempt, self.room(attempt), false);
            input(&mut Framed { feeder: &mut feeder, to })?;
            let written = feeder
                .finish(&mut Vec::new())
                .map_err(std::io::Error::other)
                .and_then(|()| to.write_all(&feeder.router.frames));
            written.map_err(|source| Error::Write { action: "keep", path: "input".into(), source })
        };
        let kept = loaded.place.files.keep(&command, &mut frames).ok()?;
        Some(format!("sh {}", kept.display()))
    }
}

/// A writer that packs its bytes into frames.
struct Framed<'f> {
    feeder: &'f mut Feeder,
    to: &'f mut dyn std::io::Write,
}

impl std::io::Write for Framed<'_> {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        let taken = self.feeder.push(bytes, &mut Vec::new()).map_err(std::io::Error::other)?;
        self.to.write_all(&self.feeder.router.frames)?;
        self.feeder.router.frames.clear();
        Ok(taken)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        self.to.flush()
    }
}

/// Parses bytes as if an interpreter had sent them, as batches of keys with their values, as pairs of a step, as rows, and as a
/// key. Also reads them as a dataset, and as JSON Lines.
///
/// # Panics
/// Panics if encoding and decoding changes a key.
#[cfg(feature = "fuzz")]
#[expect(clippy::expect_used, reason = "a panic reports a bug to the fuzzer")]
pub fn fuzz(bytes: &[u8]) {
    let mut reader = marshal::Reader(bytes);
    // Parsing may fail, but must end and stay within the bytes.
    let _ = reader.groups(|key, n, values| {
        assert!(key.len() <= bytes.len() && values.len() <= bytes.len() && n <= i32::MAX as usize);
        Some(())
    });
    let _ = pairs::write(bytes, &mut Vec::new());
    let _ = pairs::Packer::default().pack_list(bytes, 3, &mut Vec::new());
    let _ = probe::table(&[bytes]);
    for (takes, columns) in [(Takes::Rows, vec![]), (Takes::Nothing, vec![]), (Takes::Tables, vec!["a".into()])] {
        let to = &mut rows::Router::new(takes, Outlet::default());
        let _ = json::JsonRows::new(u64::MAX, columns).push(bytes, to, &mut Vec::new());
    }
    let _ = rows::rows_of_frame(bytes);
    assert!(session::journal::index(bytes).1 <= bytes.len() as u64);
    rows::fuzz_cells(bytes);
    let _ = Unmapped::new(0, 3).exchange(bytes, &mut Vec::new());
    let _ = fold::Fold::default().push(b'+', bytes, &mut |_, _| Some(()));
    let (mut sorts, mut key, mut again) = (Vec::new(), Vec::new(), Vec::new());
    if key::encode(bytes, &mut sorts).is_some() {
        key::decode(&sorts, &mut key).expect("an encoded key can be decoded");
        key::encode(&key, &mut again).expect("a decoded key can be encoded");
        assert_eq!(sorts, again, "encoding a key again changes it");
    }
    // Keys from segments are untrusted bytes too.
    let _ = key::decode(bytes, &mut Vec::new());
}
