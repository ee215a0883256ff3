//! `run mrjob`: runs a script for the Python package mrjob as a job with steps, using the user's installation of mrjob.
//!
//! `mrjob.py` runs the script once in the sandbox, to get its `Description`. Each step then runs as a streaming job, as
//! mrjob would start it on Hadoop. Where Hadoop and mrjob's inline runner differ, we follow the inline runner: values
//! stay in input order, and no trailing tab is added to lines.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::path::{Component, Path, PathBuf};
use std::sync::{Arc, OnceLock};

use gristmill_engine::error::{Error, Message};
use gristmill_engine::job::{Context, Job};
use gristmill_engine::registry::{Entry, Files};
use gristmill_engine::runner::{Attempt, AttemptError, Input, Reduces, Runner, Session, Stage};
use gristmill_engine::steps::flags::PassFlags;
use gristmill_engine::steps::{Graph, NamedInput, Pass, Source, Step, Steps, Work, Writes};
use serde::{Deserialize, Serialize};

use super::scripts::{self, Code, Prepared, Setup, ShippedFiles};
use super::settings::{Classes, Settings};
use crate::process::folder::{self, Folder, Shipped};
use crate::process::{Place, python_path};
use crate::python::install::installation::{self, Installation, Programs, ScriptFlags};
use crate::sandbox::flags::{Policy, SandboxFlags};

/// The app's name.
pub const NAME: &str = "mrjob";

/// The main program of the interpreters. It is installed under another name, because `mrjob.py` would shadow the
/// `mrjob` package.
const PROGRAMS: Programs = &[("gristmill_mrjob.py", include_str!("mrjob.py"))];
/// Maximum size in bytes of the `Description` that the script prints.
const DESCRIPTION_BYTES: usize = 1 << 20;

/// Run a script of mrjob, the Python package, as it is
///
/// Its steps, protocols, counters, jobconf and files work as with mrjob's own runners. Give the script's own options, and
/// mrjob's such as --jobconf and --cmdenv, after --. The interpreter must have mrjob 0.7. See docs/reference/streaming.md for all
/// details.
#[derive(Clone, clap::Args)]
struct Flags {
    #[command(flatten)]
    script: ScriptFlags,
    /// A word after `--`; see [`with_arguments`]
    #[arg(long = "argument", hide = true)]
    arguments: Vec<String>,
    /// What the script has said about itself
    #[arg(long, hide = true, value_parser = |text: &str| serde_json::from_str::<Description>(text))]
    description: Option<Description>,
    #[command(flatten)]
    passes: PassFlags,
    #[command(flatten)]
    sandbox: SandboxFlags,
}

/// A job, as its script describes it.
#[derive(Clone, Serialize, Deserialize)]
struct Description {
    steps: Vec<StepDescription>,
    /// Names of Hadoop's classes. The input format is for the first step, the output format for the last.
    partitioner: Option<String>,
    input_format: Option<String>,
    output_format: Option<String>,
    /// Environment variables, as `NAME=VALUE`.
    variables: Vec<String>,
    /// Files to ship, as `PATH` or `PATH#NAME`.
    files: Vec<String>,
    archives: Vec<String>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct StepDescription {
    mapper: Option<Start>,
    /// `None` if there is no combiner, or if it runs within the mapper's process.
    combiner: Option<Start>,
    reducer: Option<Start>,
    /// Hadoop's settings, as `NAME=VALUE`.
    settings: Vec<String>,
    /// Whether the mapper gets whole files (`mapper_raw`).
    reads_files: bool,
}

/// How a mapper, combiner or reducer is started.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Start {
    /// `mrjob.py` with these arguments.
    Script(Vec<String>),
    /// Any program.
    Command(Vec<String>),
}

impl Start {
    fn code(&self) -> Code {
        match self {
            Self::Script(arguments) => Code::Python(arguments.clone()),
            Self::Command(words) => Code::Process(words.clone()),
        }
    }
}

/// The app's entry for the registry.
pub fn entry(policy: Option<Policy>) -> Entry {
    let build = move |mut flags: Flags, files: Files<'_>| {
        flags.sandbox = flags.sandbox.under(files, policy.as_ref())?;
        if let (Some(description), Some(pass)) = (&flags.description, &flags.passes.pass) {
            return pass_job(&flags, description, pass, files, Arc::default());
        }

        let installation = Installation::new(&flags.script, PROGRAMS, files)?;
        // The notes warn about environment variables that the job does not get. Suppress them if mrjob's own --cmdenv
        // is used, since it may pass those variables.
        let has_cmdenv = flags.arguments.iter().any(|word| word.starts_with("--cmdenv"));
        let notes = if has_cmdenv { Vec::new() } else { installation.notes() };
        let runner = Box::new(LazyMrjob { flags, installation, loaded: OnceLock::new() });
        let mut job = crate::packed_job(runner, Reduces::Code);
        job.notes = notes;
        Ok(Box::new(job))
    };

    let needed_files = |flags: &Flags| match &flags.description {
        Some(description) => description.with_files(&flags.script).paths(),
        None => flags.script.paths(),
    };
    Entry::with_code::<Flags>(NAME, build, needed_files).with_example("job.py logs/ -o out/ -- --own-option 3")
}

/// Rewrites each word after `--` as `--argument=WORD`. Otherwise these words would be parsed as inputs.
pub fn with_arguments(mut words: Vec<OsString>) -> Vec<OsString> {
    let Some(dashes) = words.iter().position(|word| word == "--") else { return words };
    words.remove(dashes);
    for word in &mut words[dashes..] {
        let mut flag = OsString::from("--argument=");
        flag.push(&*word);
        *word = flag;
    }
    words
}

/// The job of a pass.
fn pass_job(
    flags: &Flags,
    description: &Description,
    pass: &Pass,
    files: Files<'_>,
    prepared: Arc<Prepared>,
) -> Result<Box<dyn Job>, String> {
    let copying_step = StepDescription::default();
    let step = match pass.work {
        Work::Write => &copying_step,
        _ => description.steps.get(pass.step).ok_or("the script has no such step")?,
    };
    let classes = Classes {
        input: if pass.reads.is_empty() { description.input_format.as_deref() } else { None },
        output: if pass.writes == Writes::Output { description.output_format.as_deref() } else { None },
        partitioner: description.partitioner.as_deref(),
        bare: true,
        reduces: step.reducer.is_some(),
        ..Classes::default()
    };

    let settings = Settings::new(&step.settings)?;
    // As in mrjob, the script's entries of `PYTHONPATH` come before the inherited ones.
    let with_inherited_path = |variable: &String| match variable.split_once('=') {
        Some((python_path::NAME, _)) => {
            let entries = std::iter::once(PathBuf::from(variable)).chain(python_path::inherited());
            python_path::joined(entries).to_string_lossy().into_owned()
        }
        _ => variable.clone(),
    };

    let parts = scripts::reducers(None, &settings)?;
    let variables: Vec<_> = description.variables.iter().map(with_inherited_path).collect();
    let script_flags = description.with_files(&flags.script);
    let installation = Installation::new(&script_flags, PROGRAMS, files)?;

    let setup = Setup {
        mapper: step.mapper.as_ref().map_or(Code::Identity, Start::code),
        combiner: step.combiner.as_ref().map(Start::code),
        reducer: step.reducer.as_ref().map(Start::code),
        map_only: pass.work != Work::MapReduce,
        reads_files: step.reads_files,
        parts,
        settings,
        variables: &variables,
        shipped_files: ShippedFiles::Python(installation.into()),
        sandbox: flags.sandbox.clone(),
        prepared,
    };

    let mut job = setup.job(&classes)?;
    job.is_stable = true;
    job.parts_by_size = true;
    Ok(Box::new(job))
}

impl Description {
    /// The user's flags, extended with the files and archives that the script asks for.
    fn with_files(&self, flags: &ScriptFlags) -> ScriptFlags {
        let mut extended = flags.clone();
        extended.files.extend_from_slice(&self.files);
        extended.archives.extend_from_slice(&self.archives);
        extended
    }

    /// A linear graph: each step reads the output of the previous step.
    fn graph(&self) -> Graph {
        let name = |n: usize| if n == 0 { "input".to_string() } else { n.to_string() };
        let step = |(n, step): (usize, &StepDescription)| Step {
            name: name(n + 1),
            sources: vec![Source { name: name(n), maps: true, is_lookup: false, is_streamed: false }],
            reduces: step.reducer.is_some() || step.combiner.is_some(),
            repeat: None,
            join: None,
        };

        let inputs = vec![NamedInput { name: name(0), format: None }];
        Graph { inputs, steps: self.steps.iter().enumerate().map(step).collect() }
    }

    /// Removes each file or archive that repeats an entry of `known` or an earlier entry. Two entries are the same if
    /// they have the same name and resolve to the same file.
    fn remove_repeated(&mut self, mut known: Vec<Shipped>) {
        let mut is_new = |file: &String| {
            let Ok(mut parsed) = folder::shipped(&[], std::slice::from_ref(file), &[]) else { return true };
            let Some(file) = parsed.pop() else { return true };

            let is_same = |other: &Shipped| other.name == file.name && other.is_named_by(&file.path.to_string_lossy());
            let is_new = !known.iter().any(is_same);
            known.push(file);
            is_new
        };

        self.files.retain(&mut is_new);
        self.archives.retain(is_new);
    }

    /// Validates the files that the script asks to ship. We copy them from outside of the sandbox, so each must be a
    /// file that the script could read anyway (below `homes`), or a file that the user has named.
    fn check_files(&self, flags: &Flags, homes: &[PathBuf]) -> Result<(), String> {
        let words = flags.arguments.iter().flat_map(|word| word.split(['=', ',', '#']));
        let named = words.map(String::from).chain(flags.script.paths()?);
        let named: Vec<PathBuf> = named.filter_map(|path| Path::new(&path).canonicalize().ok()).collect();
        let mut visited_folders = BTreeSet::new();

        for file in folder::shipped(&[], &self.files, &self.archives)? {
            let mut paths = vec![file.path];
            while let Some(path) = paths.pop() {
                let failed = |e| format!("cannot ship {}: {e}", path.display());
                let real = path.canonicalize().map_err(failed)?;
                if named.contains(&real) {
                    continue;
                }

                if !homes.iter().any(|home| real.starts_with(home)) {
                    let path = path.display();
                    return Err(format!(
                        "it asks for {path}, which is outside of its folder; name it with --files too"
                    ));
                }

                // Check the entries of a folder too, since symlinks may point outside of it. Visit each folder once, in
                // case they form a cycle.
                if !real.is_dir() {
                    continue;
                }
                let is_first_visit = visited_folders.insert(real);
                if is_first_visit {
                    for entry in path.read_dir().map_err(failed)? {
                        paths.push(entry.map_err(failed)?.path());
                    }
                }
            }
        }
        Ok(())
    }
}

/// The runner of the job as a whole. It only discovers the steps; each pass has its own runner.
struct LazyMrjob {
    flags: Flags,
    installation: Installation,
    loaded: OnceLock<Loaded>,
}

/// The result of running the script once to describe itself.
struct Loaded {
    description: Description,
    /// The folder in which the script ran, with the files that it wrote. It is inside `_place`.
    folder: Folder,
    _place: Place,
}

impl LazyMrjob {
    fn load(&self, folder: &Path, context: &Context<'_>) -> Result<&Loaded, Error> {
        if let Some(loaded) = self.loaded.get() {
            return Ok(loaded);
        }

        let Flags { script, arguments, sandbox, .. } = &self.flags;
        let name = &self.installation.name;
        let usage_error = |e: String| Error::Usage(format!("{name} cannot be loaded: {e}"));
        let real = script.script.canonicalize().map_err(|e| usage_error(e.to_string()))?;
        let home = real.parent().unwrap_or(&real);

        let mut sandbox = sandbox.clone();
        sandbox.sandbox_read.push(home.into());
        let (place, launcher) = self.installation.prepare(&sandbox, folder, context)?;
        let folder = place.files.attempt()?;

        let mut environment = self.installation.environment(folder.path());
        environment.push(("GRISTMILL_SCRIPT".into(), real.clone().into()));
        let arguments = [&["describe".to_string()], &arguments[..]].concat();
        let command = launcher.command(&arguments, |words| place.command(&sandbox, words, environment, folder.path()));

        let printed = installation::output(&command, DESCRIPTION_BYTES, context.stop).map_err(|mut error| {
            // Python prints the cause on its last line.
            if let AttemptError::Code(failed) = &mut error {
                let advice = command.advice(&failed.words);
                if let Some(last) = failed.words.pop() {
                    failed.what = Message::from(last) + advice;
                }
            }
            installation::unloaded(name, error, context)
        })?;

        let mut description: Description = serde_json::from_slice(&printed).map_err(|_| {
            usage_error("it ended without describing its steps; to see its options, run it with --help".into())
        })?;
        description.remove_repeated(script.shipped().map_err(usage_error)?);

        let readable = |entry: &PathBuf| command.sandbox.as_ref().is_none_or(|sandbox| sandbox.can_read(entry));
        let entries = python_path::inherited().into_iter().filter_map(|entry| entry.canonicalize().ok());
        let homes: Vec<PathBuf> = entries.filter(readable).chain([home.into()]).collect();
        description.check_files(&self.flags, &homes).map_err(usage_error)?;
        Ok(self.loaded.get_or_init(|| Loaded { description, folder, _place: place }))
    }
}

impl Runner for LazyMrjob {
    fn own_input(&self, input: &Path, folder: &Path, context: &Context<'_>) -> Result<Option<PathBuf>, Error> {
        if !input.components().all(|part| matches!(part, Component::Normal(_) | Component::CurDir)) {
            return Ok(None);
        }

        let loaded = self.load(folder, context)?;
        let Ok(folder) = loaded.folder.path().canonicalize() else { return Ok(None) };
        let path = folder.join(input);

        // Reject symlinks: they could point to a file that the script is not allowed to read.
        let is_plain_file = path.canonicalize().is_ok_and(|real| real == path && real.is_file());
        Ok(if is_plain_file { Some(path) } else { None })
    }

    fn steps(&self, folder: &Path, context: &Context<'_>) -> Result<Option<Steps>, Error> {
        let description = self.load(folder, context)?.description.clone();
        let flags = self.flags.clone();
        let usage_error = |e: String| Error::Usage(format!("{}: {e}", self.installation.name));
        let graph = description.graph();
        graph.check().map_err(usage_error)?;

        // Detect invalid settings before the first step runs.
        for (step, definition) in graph.steps.iter().enumerate() {
            let work = Work::MapReduce;
            let writes = Writes::Output;
            let pass = Pass { step, round: 1, work, source: 0, reads: Vec::new(), writes, graph: None };
            pass_job(&flags, &description, &pass, Files::Here, Arc::default())
                .map_err(|e| usage_error(format!("step {}: {e}", definition.name)))?;
        }

        let for_workers = vec![format!("--description={}", serde_json::json!(description))];
        let prepared = Arc::<Prepared>::default();
        let job_for_pass =
            Box::new(move |pass: &Pass| pass_job(&flags, &description, pass, Files::Here, prepared.clone()));
        Ok(Some(Steps { graph, job: job_for_pass, flags: for_workers }))
    }

    fn prepare(&self, _: &Path, _: &Context<'_>) -> Result<(), Error> {
        Err(not_described())
    }

    fn has(&self, _: Stage) -> bool {
        false
    }

    fn attempts(&self, _: Stage) -> u32 {
        scripts::ATTEMPTS
    }

    fn begin<'r>(&'r self, _: &Attempt<'r>) -> Result<Box<dyn Session + 'r>, AttemptError> {
        Err(not_described().into())
    }

    fn keep(&self, _: &Attempt<'_>, _: &mut Input<'_>) -> Option<String> {
        None
    }
}

fn not_described() -> Error {
    Error::Usage("a script of mrjob has steps, which only `run mrjob` and `submit mrjob` can start".into())
}
