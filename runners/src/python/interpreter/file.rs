//! A job's Python file and its interpreters. All passes of the job on this machine share them.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use gristmill_engine::error::Error;
use gristmill_engine::job::Context;
use gristmill_engine::job::sharing::{Offers, Remote};
use gristmill_engine::registry::Files;
use gristmill_engine::runner::{AttemptError, Checkpoint};
use gristmill_engine::sync::lock;

use super::attached::Attached;
use super::flags::Flags;
use super::kept::Kept;
use super::opened::OpenedLog;
use super::package;
use super::pool::{ABORT_TIMEOUT, Channel, Interpreter, Pool};
use super::reports::{Defined, Notes};
use crate::process::folder::Folder;
use crate::process::session::Process;
use crate::process::template::Template;
use crate::process::{Command, Place};
use crate::python::frame::{self, Down};
use crate::python::install::installation::{self, Installation, Launcher};
use crate::python::install::warm::Cache;
use crate::python::saved::library::Library;
use crate::trial::{Kind, Trial};

/// The interpreters of `--resident`.
static RESIDENT: Mutex<Option<Arc<Interpreters>>> = Mutex::new(None);

/// A worker's warm interpreters. The idle ones together may use as much memory as one task.
static WARM: Cache<Interpreters> = Cache::new(Duration::from_secs(10 * 60), |set, memory| {
    let Some(loaded) = set.loaded.get() else { return false };
    let limit = loaded.place.limits.memory;
    let has_actors = set.kept.shrink(memory, limit);
    let has_interpreters = set.pool.shrink(memory, limit);
    has_actors || has_interpreters
});

/// Ends the resident interpreters, which stay alive between the jobs of a Python program, and removes their files.
pub fn end_resident() {
    let Some(resident) = lock(&RESIDENT).take() else { return };

    // The actors of a stopped job end in the background, and the last of them removes the files. If one takes too
    // long, this process may exit first, so it removes them itself.
    let start = Instant::now();
    while Arc::strong_count(&resident) > 1 && start.elapsed() < 2 * ABORT_TIMEOUT {
        std::thread::sleep(Duration::from_millis(5));
    }
    if Arc::strong_count(&resident) > 1
        && let Some(loaded) = resident.loaded.get()
    {
        loaded.place.files.remove();
    }
}

pub(crate) struct File {
    pub(crate) installation: Installation,
    pub(crate) flags: Flags,
    /// Whether the job runs locally, not on a cluster.
    pub(crate) is_here: bool,
    pub(crate) notes: Notes,
    pub(crate) offers: Offers,
    /// The functions that run on other workers than their tasks, in the order of the plan.
    pub(crate) remotes: Vec<Remote>,
    pub(crate) checkpoint: Option<Checkpoint>,
    /// The saved calls of a Dataset with a checkpoint, from its first task on.
    pub(crate) library: OnceLock<Arc<Library>>,
    pub(crate) interpreters: Arc<Interpreters>,
    /// Set for the job of a check.
    pub(crate) trial: Option<Arc<Trial>>,
    /// A Dataset's steps and fingerprints, from `--plan`. For a job file, the first interpreter reports them.
    planned: Option<Defined>,
    /// Set if the job uses warm interpreters: the subfolder of their files that holds this job's plan, and the plan's
    /// path.
    plan_copy: OnceLock<(Folder, String)>,
}

#[derive(Default)]
pub(crate) struct Interpreters {
    /// Declared before `loaded`, so that interpreters end before their files are removed.
    pub(crate) pool: Pool,
    pub(crate) kept: Kept,
    /// The templates of a local Dataset's interpreters: one that imports no library, and one that imports those of
    /// the plans.
    bare_template: Template,
    library_template: Template,
    pub(crate) loaded: OnceLock<Loaded>,
    /// Whether an interpreter has loaded the file. Its lock serializes calls of `load`, because several helpers may call
    /// it at once, and only the files of one load are kept.
    has_started: Mutex<bool>,
}

/// A file that is in place for interpreters.
pub(crate) struct Loaded {
    pub(crate) place: Place,
    launcher: Launcher,
    defined: Defined,
}

impl File {
    pub(crate) fn new(flags: Flags, files: Files<'_>, trial: Option<Arc<Trial>>) -> Result<Self, String> {
        let mut installation = Installation::new(&flags.script, package::programs()?, files)?;
        installation.user.clone_from(&flags.user);
        let checkpoint = flags.checkpoint.as_ref().map(|folder| checkpoint_in(folder, &flags));
        let resident = || Interpreters { pool: Pool::resident(), ..Interpreters::default() };
        let interpreters = match (&flags.warm, flags.user.as_str()) {
            _ if flags.resident => lock(&RESIDENT).get_or_insert_with(|| resident().into()).clone(),
            (None, _) | (_, "") => Arc::default(),
            (Some(state), user) => {
                let settings = (state, flags.params(), flags.raises, flags.timeout, &flags.sandbox);
                let installation_key = installation.separate_job_files();
                WARM.get(user, &(installation_key, settings), resident)
            }
        };

        let of_job_file = flags.checkpoint.as_ref().filter(|_| flags.plan.is_none());
        let opened = of_job_file.map(|folder| OpenedLog::new(&folder_in(folder, &flags)));
        let planned = flags.plan.clone().map(Defined::of_plan);
        let remotes = flags.plan.iter().flat_map(|plan| &plan.actors).filter_map(|limits| limits.remote.as_ref());
        let remotes = remotes.map(|remote| Remote { requires: remote.requires.clone(), ..Remote::default() }).collect();
        Ok(Self {
            installation,
            flags,
            is_here: matches!(files, Files::Here),
            notes: Notes::new(opened),
            offers: Offers::default(),
            remotes,
            checkpoint,
            library: OnceLock::new(),
            interpreters,
            trial,
            planned,
            plan_copy: OnceLock::new(),
        })
    }

    /// The path of the plan. Set only for shared interpreters, which may have been started with another job's plan.
    pub(crate) fn plan_path(&self) -> Option<&str> {
        if self.flags.resident
            && let Some(path) = self.flags.script.script.to_str()
        {
            return Some(path);
        }
        self.plan_copy.get().map(|(_, path)| path.as_str())
    }

    /// The job's steps and fingerprints; `None` until an interpreter has loaded the job file.
    pub(crate) fn defined(&self) -> Option<&Defined> {
        self.planned.as_ref().or(self.interpreters.loaded.get().map(|loaded| &loaded.defined))
    }

    /// Whether the job's interpreters may act as helpers for each other. Not with a check or a debugger, which need
    /// each task to run in one interpreter.
    pub(crate) fn shares(&self) -> bool {
        self.trial.is_none() && !self.flags.debug && self.flags.attach.is_none()
    }

    /// The command of an interpreter that runs the functions in `folder`.
    pub(crate) fn command(&self, loaded: &Loaded, folder: &Path) -> Command {
        let place = &loaded.place;
        let mut environment = self.installation.environment(folder);
        environment.push(("GRISTMILL_PARAMS".into(), self.flags.params().into()));
        if let Some(trial) = &self.trial {
            let variation = serde_json::json!(trial.variation()).to_string();
            environment.push(("GRISTMILL_CHECK".into(), variation.into()));
        }

        if self.flags.raises {
            environment.push(("GRISTMILL_RAISES".into(), "1".into()));
        }
        let is_first = self.interpreters.loaded.get().is_none();
        if is_first && self.checkpoint.is_some() {
            environment.push(("GRISTMILL_FINGERPRINTS".into(), "1".into()));
        }

        let command =
            loaded.launcher.command(&[], |words| place.command(&self.flags.sandbox, words, environment, folder));
        let idle_timeout = match self.flags.timeout {
            0 => None,
            seconds => Some(Duration::from_secs(seconds)),
        };

        // A job file may report counters on standard error, as scripts do. The output of a Dataset's functions is never
        // parsed.
        let prefix = if self.flags.plan.is_none() { command.prefix } else { None };
        Command { idle_timeout, prefix, ..command }
    }

    /// Starts an interpreter for tasks and helpers, or connects to the one that `--attach` names.
    pub(crate) fn interpreter(&self, loaded: &Loaded) -> Result<Interpreter, AttemptError> {
        let libraries = self.flags.plan.as_ref().map_or(&[][..], |plan| &plan.imports);
        self.start(loaded, libraries)
    }

    /// Starts an interpreter for an actor. It has no library yet, because its class may choose their threads and GPUs.
    pub(crate) fn actor(&self, loaded: &Loaded) -> Result<Interpreter, AttemptError> {
        self.start(loaded, &[])
    }

    fn start(&self, loaded: &Loaded, libraries: &[String]) -> Result<Interpreter, AttemptError> {
        let folder = loaded.place.files.attempt()?;
        if let Some(log) = &self.notes.opened {
            let is_first = self.interpreters.loaded.get().is_none();
            log.provide(folder.path(), is_first)?;
        }

        let command = self.command(loaded, folder.path());
        let attached = match &self.flags.attach {
            Some(socket) => Attached::connect(socket, folder.path()),
            None if self.flags.debug => Attached::start(&command),
            None => {
                let process = self.supervised(command, libraries)?;
                return Ok(Interpreter::new(Channel::Supervised(Box::new(process)), folder));
            }
        };

        let start_failed = |source| Error::Write { action: "start", path: command.words[0].clone().into(), source };
        let attached = attached.map_err(start_failed)?;
        Ok(Interpreter::new(Channel::Attached(attached), folder))
    }

    /// Forks the process if that is possible. It has then imported these libraries.
    fn supervised(&self, mut command: Command, libraries: &[String]) -> Result<Process, AttemptError> {
        if !self.flags.resident || command.sandbox.is_some() {
            return Process::begin(&command);
        }
        if libraries.is_empty() {
            return Process::fork(&command, &self.interpreters.bare_template);
        }

        let imports = serde_json::json!([self.plan_path(), libraries]).to_string();
        command.environment.push(("GRISTMILL_IMPORTS".into(), imports.into()));
        Process::fork(&command, &self.interpreters.library_template)
    }

    /// Has an idle or a new interpreter import the plan's libraries, without waiting for it. The passes before the first
    /// call then hide the time of these imports.
    pub(crate) fn import_ahead(&self) {
        let Some((plan, path)) = self.flags.plan.as_ref().zip(self.plan_path()) else { return };
        if plan.imports.is_empty() || !self.flags.resident {
            return;
        }

        let pool = &self.interpreters.pool;
        let start = || self.interpreter(self.interpreters.loaded.get()?).ok();
        let Some(mut interpreter) = pool.take().or_else(start) else { return };
        let payload = serde_json::json!([path, plan.imports]).to_string();
        let mut request = Vec::new();
        frame::append(Down::Prepare, &[payload.as_bytes()], &mut request);

        // An interpreter that did not get the whole frame is of no use. A task will start another.
        if interpreter.exchange(&request).is_ok_and(|sent| sent == request.len()) {
            pool.put(interpreter);
        }
    }

    /// Puts the job's files in place, once. If `needs_interpreter`, also has a first interpreter load them, so that a
    /// load error fails the job at once instead of being retried by each task.
    ///
    /// A local Dataset has only one attempt, and runs in the Python of its caller. Its tasks start their interpreters
    /// side by side, and read their input meanwhile.
    pub(crate) fn load(
        &self,
        folder: &Path,
        needs_interpreter: bool,
        context: &Context<'_>,
    ) -> Result<&Defined, Error> {
        let Interpreters { loaded: once, has_started, pool, .. } = &*self.interpreters;
        let needs_interpreter = needs_interpreter && !self.flags.resident;
        let mut has_started = lock(has_started);
        let loaded = match once.get() {
            Some(loaded) => loaded,
            None => {
                let (place, launcher) = self.installation.prepare(&self.flags.sandbox, folder, context)?;
                let mut loaded = Loaded { place, launcher, defined: Defined::default() };
                if needs_interpreter {
                    loaded.defined = self.start_first(&loaded, context)?;
                    *has_started = true;
                }
                once.get_or_init(|| loaded)
            }
        };

        if needs_interpreter && !*has_started {
            // A task of an earlier pass may have started one. An attached process cannot serve a second.
            match pool.take() {
                Some(idle) => pool.keep(idle),
                None => drop(self.start_first(loaded, context)?),
            }
            *has_started = true;
        }

        if !self.installation.job_files.is_empty() && self.plan_copy.get().is_none() {
            let folder = loaded.place.files.add(&self.installation.job_files, context.stop)?;
            let path = folder.path().join(&self.installation.name).to_string_lossy().into_owned();
            self.plan_copy.get_or_init(|| (folder, path));
        }
        Ok(self.planned.as_ref().unwrap_or(&loaded.defined))
    }

    /// Starts an interpreter, and returns what it has found in the file.
    fn start_first(&self, loaded: &Loaded, context: &Context<'_>) -> Result<Defined, Error> {
        let started = self.interpreter(loaded).and_then(|mut interpreter| {
            let defined = interpreter.loaded(context.observer, context.stop)?;
            Ok((interpreter, defined))
        });
        let unloaded = |error| installation::unloaded(&self.installation.name, error, context);
        let (interpreter, mut defined) = started.map_err(unloaded)?;
        self.interpreters.pool.put(interpreter);

        if let Some(log) = &self.notes.opened {
            log.replace(&std::mem::take(&mut defined.opened))?;
        }
        if let Some(trial) = &self.trial {
            let mut functions = std::mem::take(&mut defined.functions);
            if self.flags.map_only {
                functions.retain(|function| function.id.kind == Kind::Map);
            }
            trial.define(functions);
        }
        Ok(defined)
    }
}

/// The checkpoint of a job, below the folder that the user has named.
fn checkpoint_in(folder: &Path, flags: &Flags) -> Checkpoint {
    let checkpoint = Checkpoint::new(folder_in(folder, flags));
    let shows_tasks = flags.plan.as_ref().is_some_and(|plan| plan.shows_tasks);
    if shows_tasks { checkpoint.with_usual_tasks() } else { checkpoint }
}

/// The folder of [`checkpoint_in`].
fn folder_in(folder: &Path, flags: &Flags) -> PathBuf {
    // Use a fixed name for Datasets. Plan files get a new number each time, so a later run would not find a checkpoint
    // named after one.
    let name = if flags.plan.is_some() { "dataset".into() } else { flags.script.name() };

    // Input listing skips folders whose names begin with '_' and contain no '='. With such a name, the checkpoint can
    // safely be inside an input folder.
    let hidden = folder.join(format!("_{}", name.replace('=', "-")));

    // A checkpoint of format 3 has no '_' in its name. Keep using its folder: the job reports which of its tasks are
    // out of date, and replaces them.
    let has_old_format = flags.plan.is_none() && !hidden.exists() && folder.join(&name).is_dir();
    if has_old_format { folder.join(name) } else { hidden }
}
