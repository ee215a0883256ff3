//! The `Runner` of a streaming job: chooses the command for each stage, and builds its environment.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use gristmill_engine::app::Format;
use gristmill_engine::error::Error;
use gristmill_engine::job::{Context, MAX_PARTS};
use gristmill_engine::runner::{
    Attempt, AttemptError, Failed, Input, PairSeparator, Reduces, Runner, RunnerJob, Session, Shape, Stage, Text,
};

use super::aggregate::Aggregate;
use super::settings::{Classes, Settings, class};
use super::{NAME, identity};
use crate::process::folder::{OUTPUT, Shipped, TMP};
use crate::process::script::{Idle, Running, Script};
use crate::process::{self, Command, Place, words};
use crate::python::install::installation::{Installation, Launcher};
use crate::sandbox::flags::SandboxFlags;

/// Attempts per task, unless the job's settings say otherwise.
pub(super) const ATTEMPTS: u32 = 4;

/// The commands, settings and files from which a job of scripts is built.
pub(super) struct Setup<'s> {
    pub(super) mapper: Code,
    pub(super) combiner: Option<Code>,
    pub(super) reducer: Option<Code>,
    /// Whether there is no shuffle.
    pub(super) map_only: bool,
    /// The result of [`reducers`].
    pub(super) parts: Option<u32>,
    /// Whether each mapper reads one whole file, unchanged.
    pub(super) reads_files: bool,
    pub(super) settings: Settings,
    /// Environment variables, as `NAME=VALUE`.
    pub(super) variables: &'s [String],
    pub(super) shipped_files: ShippedFiles,
    pub(super) sandbox: SandboxFlags,
    pub(super) prepared: Arc<Prepared>,
}

/// The files that are shipped with the scripts.
pub(super) enum ShippedFiles {
    Files(Vec<Shipped>),
    /// A Python file, with its interpreter and other files.
    Python(Box<Installation>),
}

/// The files and idle supervisors of a job on this machine, shared by all its passes.
#[derive(Default)]
pub(super) struct Prepared {
    /// Declared before `place`, so that supervisors end before the files are removed.
    idle: Idle,
    place: OnceLock<(Place, Option<Launcher>)>,
}

impl Setup<'_> {
    pub(super) fn job(self, classes: &Classes<'_>) -> Result<RunnerJob, String> {
        let Self { mapper, combiner, reducer, settings, shipped_files, sandbox, .. } = self;
        let mut text = settings.text(classes)?;
        if self.reads_files {
            text.records = Format::Whole;
        }

        let text = Arc::new(text);
        let compression = settings.compression()?;
        let division = settings.division(classes)?;
        let parts = self.parts.filter(|n| *n > 0);
        let reduces = match reducer {
            _ if self.map_only => Reduces::None,
            None => Reduces::Identity,
            Some(_) => Reduces::Code,
        };

        let mut environment =
            if let ShippedFiles::Python(python) = &shipped_files { python.variables.clone() } else { Vec::new() };
        environment.extend(process::variables(self.variables)?);
        let attempts = |setting| -> Result<u32, String> {
            let Some(count) = settings.number(setting)? else { return Ok(ATTEMPTS) };
            Ok(count.clamp(1, MAX_ATTEMPTS) as u32)
        };

        let scripts = Scripts {
            mapper,
            combiner,
            reducer,
            text: text.clone(),
            environment,
            reads_files: self.reads_files,
            idle_timeout: settings.idle_timeout()?,
            prefix: settings.get("stream.stderr.reporter.prefix").unwrap_or("reporter:").into(),
            fails_on_exit_code: settings.boolean("stream.non.zero.exit.is.failure")?.unwrap_or(true),
            attempts: [attempts("mapreduce.map.maxattempts")?, attempts("mapreduce.reduce.maxattempts")?],
            settings,
            shipped_files,
            sandbox,
            prepared: self.prepared,
        };

        let omits_empty_parts = false;
        let mut job = RunnerJob::new(Box::new(scripts), Shape::Text(text), reduces, parts, omits_empty_parts);
        job.compression = compression;
        job.division = division;
        Ok(job)
    }
}

/// Number of reducers, if a flag or a setting gives it.
pub(super) fn reducers(flag: Option<u32>, settings: &Settings) -> Result<Option<u32>, String> {
    let limit = u64::from(MAX_PARTS);
    let setting = settings.number("mapreduce.job.reduces")?;
    match flag.map(u64::from).or(setting) {
        Some(n) if n > limit => Err(format!("the number of reducers must be 0 to {limit}, not {n}")),
        n => Ok(n.map(|n| n as u32)),
    }
}

/// The environment variable that holds the arguments of a forked process, as JSON.
const ARGUMENTS: &str = "GRISTMILL_ARGUMENTS";

/// Maximum number of attempts per task that a job can ask for.
const MAX_ATTEMPTS: u64 = 100;

/// The code of a stage: an external command, or a built-in one.
#[derive(Clone)]
pub(super) enum Code {
    Process(Vec<String>),
    /// A process forked from the Python program of [`ShippedFiles::Python`]. It gets these arguments in [`ARGUMENTS`].
    Python(Vec<String>),
    Aggregate,
    Identity,
}

impl Code {
    pub(super) fn new(line: &str, shipped: &[Shipped]) -> Result<Self, String> {
        let mut words = words::split(line);
        match words.as_slice() {
            [] => return Err("the command is empty".into()),
            [word] if word.eq_ignore_ascii_case("aggregate") => return Ok(Self::Aggregate),
            [word] if class(word) == "IdentityMapper" => return Ok(Self::Identity),
            _ => {}
        }

        // A command that begins with the path of a shipped file runs the shipped copy.
        if let Some(file) = shipped.iter().find(|file| file.is_named_by(&words[0])) {
            words[0] = file.name.clone();
        } else if identity::is_cat(&words) && shipped.iter().all(|file| file.name != words[0]) {
            return Ok(Self::Identity);
        }
        Ok(Self::Process(words))
    }
}

/// The scripts of a job.
struct Scripts {
    mapper: Code,
    combiner: Option<Code>,
    reducer: Option<Code>,
    text: Arc<Text>,
    environment: Vec<(String, String)>,
    reads_files: bool,
    idle_timeout: Option<std::time::Duration>,
    prefix: String,
    fails_on_exit_code: bool,
    /// Attempts per map task, and per reduce task.
    attempts: [u32; 2],
    settings: Settings,
    shipped_files: ShippedFiles,
    sandbox: SandboxFlags,
    prepared: Arc<Prepared>,
}

impl Scripts {
    fn code(&self, stage: Stage) -> Option<&Code> {
        match stage {
            Stage::Map => Some(&self.mapper),
            Stage::Combine => self.combiner.as_ref(),
            Stage::Reduce => self.reducer.as_ref(),
        }
    }

    /// The command of an attempt that works in `folder`; `None` if its stage needs no process.
    fn command(&self, attempt: &Attempt<'_>, folder: &Path) -> Option<Command> {
        let (place, launcher) = self.prepared.place.get()?;
        let build = |words| place.command(&self.sandbox, words, self.environment(attempt, folder), folder);
        let mut command = match self.code(attempt.stage)? {
            Code::Process(words) => build(words.clone()),
            Code::Python(_) => Command { forks: true, ..launcher.as_ref()?.command(&[], build) },
            Code::Aggregate | Code::Identity => return None,
        };
        if let (Some(launcher), ShippedFiles::Python(python)) = (launcher, &self.shipped_files) {
            // This command's arguments and variables come from the user's script, which must not be able to widen its
            // sandbox by naming paths in them. Use the launcher's own sandbox instead.
            let build_plain = |words| place.command(&self.sandbox, words, python.environment(folder), folder);
            command.sandbox = launcher.command(&[], build_plain).sandbox;
        }

        if let Some(sandbox) = &mut command.sandbox
            && let Some(file) = self.whole_file(attempt)
        {
            sandbox.readable.push(file);
        }

        self.apply_settings(&mut command);
        Some(command)
    }

    fn apply_settings(&self, command: &mut Command) {
        command.prefix = Some(self.prefix.clone());
        command.idle_timeout = self.idle_timeout;
        command.fails_on_exit_code = self.fails_on_exit_code;
    }

    /// The local file that an attempt reads as a whole, if any. The sandbox lets the attempt open this file.
    fn whole_file(&self, attempt: &Attempt<'_>) -> Option<PathBuf> {
        let is_on_cluster = !attempt.job.is_empty();
        if !self.reads_files || is_on_cluster {
            return None;
        }

        let split = attempt.split?;
        std::path::absolute(split.name).ok().filter(|path| path.is_file())
    }

    /// The environment of an attempt: inherited variables, the job's settings, the attempt's own variables, and the
    /// user's variables. Later ones replace earlier ones of the same name.
    fn environment(&self, attempt: &Attempt<'_>, folder: &Path) -> Vec<(OsString, OsString)> {
        let mut variables = process::inherited();
        let sanitize = |c: char| if c.is_ascii_alphanumeric() { c } else { '_' };
        let mut set = |name: &str, value: &str| {
            // A variable cannot contain NUL.
            if !value.contains('\0') {
                let name: String = name.chars().map(sanitize).collect();
                variables.insert(name.into(), value.into());
            }
        };

        for (name, value) in self.settings.iter() {
            set(name, value);
        }

        for (names, value) in self.attempt_facts(attempt, folder) {
            for name in names {
                set(name, &value);
            }
        }

        variables.insert("TMPDIR".into(), folder.join(TMP).into());
        variables.extend(self.environment.iter().map(|(name, value)| (name.into(), value.into())));
        if let Some(Code::Python(arguments)) = self.code(attempt.stage) {
            variables.insert(ARGUMENTS.into(), serde_json::json!(arguments).to_string().into());
        }
        process::with_path(folder, variables)
    }

    /// Variables that describe an attempt, under Hadoop's old and new names.
    fn attempt_facts(&self, attempt: &Attempt<'_>, folder: &Path) -> Vec<(&'static [&'static str], String)> {
        let job_id = match attempt.job {
            "" => format!("local{}_0001", std::process::id()),
            job => job.replace('-', "_"),
        };
        let kind = if attempt.stage == Stage::Reduce { "r" } else { "m" };
        let task = format!("{job_id}_{kind}_{:06}", attempt.task);
        let name = self.settings.get("mapreduce.job.name").unwrap_or(NAME);
        let mut facts: Vec<(&'static [&'static str], String)> = vec![
            (&["mapreduce_job_id", "mapred_job_id"], format!("job_{job_id}")),
            (&["mapreduce_job_name", "mapred_job_name"], name.into()),
            (&["mapreduce_task_id", "mapred_tip_id"], format!("task_{task}")),
            (&["mapreduce_task_attempt_id", "mapred_task_id"], format!("attempt_{task}_{}", attempt.id)),
            (&["mapreduce_task_partition", "mapred_task_partition"], attempt.task.to_string()),
            (&["mapreduce_task_ismap", "mapred_task_is_map"], (attempt.stage != Stage::Reduce).to_string()),
            (
                &["mapreduce_task_output_dir", "mapred_work_output_dir"],
                folder.join(OUTPUT).to_string_lossy().into_owned(),
            ),
            (&["mapreduce_job_maps", "mapred_map_tasks"], attempt.maps.to_string()),
            (&["mapreduce_job_reduces", "mapred_reduce_tasks"], attempt.reduces.to_string()),
        ];
        if let Some(split) = attempt.split {
            // On a cluster, `split.name` is a name in the store and not a local path, so leave it unchanged.
            let path = match std::path::absolute(split.name) {
                Ok(path) if attempt.job.is_empty() => path.to_string_lossy().into_owned(),
                _ => split.name.into(),
            };

            // Like mrjob's inline runner, use the name as it was given instead of an absolute path, except for
            // `mapper_raw`.
            let path = match self.shipped_files {
                ShippedFiles::Python(_) if split.name.contains("://") => split.name.into(),
                ShippedFiles::Python(_) if !self.reads_files => format!("file://{}", split.name),
                _ => path,
            };
            facts.push((&["mapreduce_map_input_file", "map_input_file"], path));
            facts.push((&["mapreduce_map_input_start", "map_input_start"], split.start.to_string()));
            facts.push((&["mapreduce_map_input_length", "map_input_length"], split.len.to_string()));
        }
        facts
    }
}

impl Runner for Scripts {
    fn prepare(&self, folder: &Path, context: &Context<'_>) -> Result<(), Error> {
        if self.prepared.place.get().is_some() {
            return Ok(());
        }
        let place = match &self.shipped_files {
            ShippedFiles::Files(shipped) => {
                let (place, _) = Place::new(&self.sandbox, shipped, folder, context)?;
                (place, None)
            }
            ShippedFiles::Python(python) => {
                let (place, launcher) = python.prepare(&self.sandbox, folder, context)?;
                (place, Some(launcher))
            }
        };
        self.prepared.place.get_or_init(|| place);
        Ok(())
    }

    fn has(&self, stage: Stage) -> bool {
        self.code(stage).is_some()
    }

    fn attempts(&self, stage: Stage) -> u32 {
        let [map, reduce] = self.attempts;
        if stage == Stage::Reduce { reduce } else { map }
    }

    fn begin<'r>(&'r self, attempt: &Attempt<'r>) -> Result<Box<dyn Session + 'r>, AttemptError> {
        let failed = |what: String| Failed { what: what.into(), words: Vec::new() };
        match self.code(attempt.stage) {
            None => return Err(failed("the job has no script for this stage".into()).into()),
            Some(Code::Aggregate) => {
                let combines = attempt.stage == Stage::Combine;
                let PairSeparator(separator) = &self.text.pair_separator;
                let input_separator = separator.as_deref().unwrap_or_default();
                return Ok(Box::new(Aggregate::new(input_separator, &self.text.reduced.separator, combines)));
            }
            Some(Code::Identity) => return Ok(Box::new(identity::Identity)),
            Some(Code::Process(_) | Code::Python(_)) => {}
        }

        let missing = || failed("the files of its job are missing".into());
        let idle = &self.prepared.idle;
        let (place, _) = self.prepared.place.get().ok_or_else(missing)?;
        let fits = |command: &Command| match self.code(attempt.stage) {
            Some(Code::Process(words)) => command.words == *words,
            _ => command.forks,
        };
        let change = |command: &mut Command| {
            command.environment = place.with_python_path(self.environment(attempt, &command.folder));
            self.apply_settings(command);
        };

        // A sandbox that grants access to this attempt's input file cannot be reused by another attempt.
        let pool = if self.whole_file(attempt).is_none() { Some(idle) } else { None };
        let reused = pool.and_then(|pool| pool.restart(fits, change));
        let script = match reused {
            Some(script) => script,
            None => {
                let folder = place.files.attempt()?;
                let command = self.command(attempt, folder.path()).ok_or_else(missing)?;
                Script::begin(&command, folder)?
            }
        };
        Ok(Box::new(Running::new(script, attempt, pool, &place.files)))
    }

    fn keep(&self, attempt: &Attempt<'_>, input: &mut Input<'_>) -> Option<String> {
        let (place, _) = self.prepared.place.get()?;
        let folder = place.files.attempt().ok()?;
        let command = self.command(attempt, folder.path())?;
        let kept = place.files.keep(&command, input).ok()?;
        Some(format!("sh {}", kept.display()))
    }
}
