//! `run python`: a Python file with functions `map` and `reduce`, or with `steps`, as a job.
//!
//! Each thread has an interpreter for the whole job (`session`). It runs `harness/`, which calls the functions. Input
//! and output are exchanged in batches (`feeder`, `groups`), in Python's own format for plain values (`marshal`). Only
//! keys are decoded: `key` encodes them as bytes that sort in the same order. `steps` sets up the passes of a file with
//! steps, `pairs` is what lies between them, and `probe` joins them without sorting. `rows` sends rows of CSV and Parquet
//! to the interpreter, and receives rows for `--output-format`. `json` parses JSON Lines. Both write with `pickle`.
//!
//! `installation` puts the file and its interpreter in place: `wheels` finds the packages that the file imports, `pack`
//! packs a virtual environment for a cluster, and `environment` chooses the interpreter. The sandbox restricts the
//! interpreters, and `process` runs them.

mod environment;
mod feeder;
mod groups;
pub(crate) mod installation;
mod json;
mod key;
mod marshal;
pub mod pack;
mod pairs;
mod pickle;
mod probe;
mod rows;
mod session;
mod steps;
mod wheels;

use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use gristmill_engine::convert::{Build, RowFlags};
use gristmill_engine::error::Error;
use gristmill_engine::job::{Context, Job, Observer};
use gristmill_engine::registry::{Entry, Files};
use gristmill_engine::row::{Batch, Rows};
use gristmill_engine::runner::packed::Meaning;
use gristmill_engine::runner::{
    Attempt, AttemptError, EncodeBatch, Failed, Input, Reduces, Runner, RunnerJob, Session, Shape, Stage,
};
use gristmill_engine::steps::flags::{InputFlags, PassFlags};
use gristmill_engine::steps::{Join, Load, LookupJob, Pass, Steps, Writes};

pub use crate::process::python_path::MODULES;
use crate::process::{Command, Place, python_path};
use crate::sandbox::flags::{Policy, SandboxFlags};
use feeder::Feeder;
use feeder::value::Values;
use installation::{Installation, Launcher, Programs, ScriptFlags};
use pairs::Unmapped;
use probe::{Probe, Table};
use session::{Defined, Interpreter, Notes, Pool, Task};

/// The app's name.
pub const NAME: &str = "python";

/// Name of the shipped file that holds the packed virtual environment of `--python`.
pub const PACKED: &str = ".python-environment.tar.zst";

/// The program that interpreters run, and its modules.
const PROGRAMS: Programs = &[
    ("harness.py", include_str!("harness/main.py")),
    python_path::SITE,
    ("gristmill_errors.py", include_str!("harness/gristmill_errors.py")),
    ("gristmill_frames.py", include_str!("harness/gristmill_frames.py")),
    ("gristmill_hidden.py", include_str!("harness/gristmill_hidden.py")),
    ("gristmill_job.py", include_str!("harness/gristmill_job.py")),
    ("gristmill_keys.py", include_str!("harness/gristmill_keys.py")),
    ("gristmill_large_group.py", include_str!("harness/gristmill_large_group.py")),
    ("gristmill_output.py", include_str!("harness/gristmill_output.py")),
    ("gristmill_shuffle.py", include_str!("harness/gristmill_shuffle.py")),
    ("gristmill_steps.py", include_str!("harness/gristmill_steps.py")),
    ("gristmill_task.py", include_str!("harness/gristmill_task.py")),
    ("gristmill_types.py", include_str!("harness/gristmill_types.py")),
    ("gristmill_values.py", include_str!("harness/gristmill_values.py")),
];

/// Run the functions of a Python file
///
/// The file defines map(key, value), which yields pairs, and optionally reduce(key, values), combine(key, values),
/// partition(key, parts) and setup(). map gets the input's name as key and a line as value. For Parquet files and with
/// --input-format csv, the value is a row as a dictionary; with json, it is parsed. With --output-format, the last
/// function may yield dictionaries. See docs/python.md for all details.
///
/// A job of several steps defines steps = [step(map=f, reduce=g), ...] instead. To join two inputs, define
/// inputs = ["a", "b"] and steps = [step(map=f, join=g)], and run it with --input a=INPUT --input b=INPUT. g(key, a, b)
/// gets each two values with the same key; how="left" also keeps those of a without a match. See docs/steps.md.
#[derive(clap::Args)]
struct Flags {
    #[command(flatten)]
    script: ScriptFlags,
    /// Skip the shuffle: the output of map is the result
    #[arg(long)]
    map_only: bool,
    /// Write a folder for each key of the output, with parts that hold its values
    #[arg(long, conflicts_with = "rows.format")]
    split_by_key: bool,
    /// Maximum number of attempts of a task
    #[arg(long, value_name = "N", default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=100))]
    attempts: u32,
    /// Seconds without progress after which code is killed; 0: no limit
    #[arg(long, value_name = "SECONDS", default_value_t = 600)]
    timeout: u64,
    #[command(flatten)]
    rows: RowFlags,
    #[command(flatten)]
    _inputs: InputFlags,
    #[command(flatten)]
    passes: PassFlags,
    #[command(flatten)]
    sandbox: SandboxFlags,
}

/// The app's entry for the registry.
pub fn entry(policy: Option<Policy>) -> Entry {
    let build = move |mut flags: Flags, files: Files<'_>| {
        flags.sandbox = flags.sandbox.under(files, policy.as_ref())?;
        let installation = Installation::new(&flags.script, PROGRAMS, files)?;
        let (pass, rows, (pool, notes, loaded)) = (flags.passes.pass.take(), flags.rows.clone(), Default::default());
        let file = Arc::new(File { installation, flags, pool, notes, loaded });
        let build: Build = Arc::new(move |rows, pass| Ok((job(file.clone(), rows, pass), &["key", "value"])));
        rows.job(pass, &build)
    };
    Entry::with_code::<Flags>(NAME, build, |flags| flags.script.paths()).with_example("job.py books/ -o out/")
}

/// The job of a file, or of one of its passes.
fn job(file: Arc<File>, rows: Rows, pass: Option<Pass>) -> Box<dyn Job> {
    let unloaded = job_with(file.clone(), rows.clone(), pass.clone(), None);
    let Some((dataset, pass)) = pass.and_then(|pass| Some((pass.broadcast()?, pass))) else { return unloaded };
    let own = pass.clone();
    let load: Load = Box::new(move |parts, _, _| {
        Ok(probe::table(parts)
            .map(|table| job_with(file.clone(), rows.clone(), Some(own.clone()), Some(Arc::new(table)))))
    });
    Box::new(LookupJob::new(&pass, dataset, unloaded, load))
}

fn job_with(file: Arc<File>, mut rows: Rows, pass: Option<Pass>, table: Option<Arc<Table>>) -> Box<dyn Job> {
    let reduces = if file.flags.map_only { Reduces::None } else { Reduces::Code };
    let (splits_by_key, notes) = (file.flags.split_by_key, file.installation.notes.clone());
    rows.writes &= pass.as_ref().is_none_or(|pass| pass.writes == Writes::Output);
    let functions = Box::new(Functions { file, rows: rows.clone(), pass: pass.clone(), table });
    let mut job = RunnerJob::new(functions, Shape::Packed, reduces, None, false);
    (job.splits_by_key, job.notes) = (splits_by_key, notes);
    pass.iter().for_each(|pass| steps::set_up(&mut job, pass));
    job.writes_records |= rows.writes;
    job.columns = if job.reads_records { Vec::new() } else { rows.columns };
    Box::new(job)
}

/// The file of a job with its interpreters, which all passes on this machine share.
struct File {
    installation: Installation,
    flags: Flags,
    /// Declared before `loaded`, so that interpreters end before their files are removed.
    pool: Pool,
    notes: Notes,
    loaded: OnceLock<Loaded>,
}

/// A file that an interpreter has loaded.
struct Loaded {
    place: Place,
    launcher: Launcher,
    defined: Defined,
}

impl File {
    /// The command of an interpreter that runs the functions in `folder`.
    fn command(&self, loaded: &Loaded, folder: &Path) -> Command {
        let (place, environment) = (&loaded.place, self.installation.environment(folder));
        let command =
            loaded.launcher.command(&[], |words| place.command(&self.flags.sandbox, words, environment, folder));
        Command { patience: (self.flags.timeout > 0).then(|| Duration::from_secs(self.flags.timeout)), ..command }
    }

    /// Starts an interpreter.
    fn interpreter(&self, loaded: &Loaded) -> Result<Interpreter, AttemptError> {
        let folder = loaded.place.files.attempt()?;
        Interpreter::begin(&self.command(loaded, folder.path()), folder)
    }

    /// Loads the file once before the first task, so that an error in it is not retried for each task.
    fn load(&self, folder: &Path, context: &Context<'_>) -> Result<&Loaded, Error> {
        if let Some(loaded) = self.loaded.get() {
            return Ok(loaded);
        }
        let (place, launcher) = self.installation.prepare(&self.flags.sandbox, folder, context)?;
        let mut loaded = Loaded { place, launcher, defined: Defined::default() };
        let first = self.interpreter(&loaded).and_then(|mut interpreter| {
            loaded.defined = interpreter.loaded(context.observer, context.stop)?;
            Ok(interpreter)
        });
        self.pool.put(first.map_err(|error| installation::unloaded(&self.installation.name, error, context))?);
        Ok(self.loaded.get_or_init(|| loaded))
    }
}

impl EncodeBatch for File {
    fn encode(&self, batch: &Batch, observer: &dyn Observer, out: &mut Vec<u8>) -> Result<(), String> {
        let note = rows::of_batch(batch, self.loaded.get().is_some_and(|loaded| loaded.defined.arrow), out)?;
        note.iter().for_each(|note| self.notes.add(note, observer));
        Ok(())
    }
}

/// The functions of a job or of a pass, as its runner.
struct Functions {
    file: Arc<File>,
    rows: Rows,
    pass: Option<Pass>,
    /// The small side of a join.
    table: Option<Arc<Table>>,
}

impl Functions {
    fn feeder(&self, attempt: &Attempt<'_>, loaded: &Loaded) -> Feeder {
        let step =
            loaded.defined.graph.as_ref().zip(self.pass.as_ref()).and_then(|(graph, pass)| graph.steps.get(pass.step));
        let keeps_unmatched = step.is_some_and(|step| step.join != Some(Join::Inner));
        Feeder::new(
            attempt,
            self.pass.as_ref(),
            self.table.clone().map(|table| Probe::new(table, keeps_unmatched)),
            self.rows.writes,
        )
    }

    /// Whether an attempt needs no interpreter, because it only passes the pairs of a dataset to the shuffle.
    fn is_unmapped(&self, attempt: &Attempt<'_>) -> bool {
        attempt.stage == Stage::Map && self.pass.as_ref().is_some_and(|pass| !pass.work.maps())
    }
}

impl Runner for Functions {
    fn prepare(&self, folder: &Path, context: &Context<'_>) -> Result<(), Error> {
        let name = &self.file.installation.name;
        match (&self.file.load(folder, context)?.defined.graph, &self.pass) {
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
        let text = std::fs::read(&file.flags.script.script).unwrap_or_default();
        if self.pass.is_some() || !steps::may_be_in(&String::from_utf8_lossy(&text)) {
            return Ok(None);
        }
        let Some(graph) = file.load(folder, context)?.defined.graph.clone() else { return Ok(None) };
        graph.check().map_err(|e| Error::Usage(format!("{}: {e}", file.installation.name)))?;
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

    fn divides_streams(&self) -> bool {
        true
    }

    fn batches(&self) -> Option<&dyn EncodeBatch> {
        Some(&*self.file)
    }

    fn meaning(&self) -> Meaning {
        Meaning { key: key::written, values: |value| Values::read(value).map_or(1, |values| values.n as u64) }
    }

    fn begin<'r>(&'r self, attempt: &Attempt<'r>) -> Result<Box<dyn Session + 'r>, AttemptError> {
        let (file, pass) = (&*self.file, self.pass.as_ref());
        let failed = |what: &str| Failed { what: what.into(), words: Vec::new() };
        if self.is_unmapped(attempt) {
            let side = pass.zip(attempt.split).and_then(|(pass, split)| pass.dataset_of(split.name));
            let side = side.ok_or_else(|| failed("its input is not the result of a step"))?;
            return Ok(Box::new(Unmapped::new(side, attempt.reduces)));
        }
        let loaded = file.loaded.get().ok_or_else(|| failed("the files of its job are missing"))?;
        let interpreter = match file.pool.take() {
            Some(interpreter) => interpreter,
            None => file.interpreter(loaded)?,
        };
        Ok(Box::new(Task::new((&file.pool, &file.notes), interpreter, attempt, self.feeder(attempt, loaded))))
    }

    fn keep(&self, attempt: &Attempt<'_>, input: &mut Input<'_>) -> Option<String> {
        let loaded = self.file.loaded.get().filter(|_| !self.is_unmapped(attempt))?;
        let folder = loaded.place.files.attempt().ok()?;
        let mut command = self.file.command(loaded, folder.path());
        command.environment.push(("GRISTMILL_AGAIN".into(), "1".into()));
        // The input is kept as frames, as an interpreter reads it.
        let mut frames = |to: &mut dyn std::io::Write| {
            let mut feeder = self.feeder(attempt, loaded);
            input(&mut Framed { feeder: &mut feeder, to })?;
            let written = feeder.finish().map_err(std::io::Error::other).and_then(|()| to.write_all(&feeder.frames));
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
        let taken = self.feeder.push(bytes).map_err(std::io::Error::other)?;
        self.to.write_all(&self.feeder.frames)?;
        self.feeder.frames.clear();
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
    json::JsonRows::new(u64::MAX).push(bytes, &mut Vec::new());
    let _ = rows::store(bytes, &mut Vec::new());
    let _ = Unmapped::new(0, 3).exchange(bytes, &mut Vec::new());
    let (mut sorts, mut key, mut again) = (Vec::new(), Vec::new(), Vec::new());
    if key::encode(bytes, &mut sorts).is_some() {
        key::decode(&sorts, &mut key).expect("an encoded key can be decoded");
        key::encode(&key, &mut again).expect("a decoded key can be encoded");
        assert_eq!(sorts, again, "encoding a key again changes it");
    }
    // Keys from segments are untrusted bytes too.
    let _ = key::decode(bytes, &mut Vec::new());
}
