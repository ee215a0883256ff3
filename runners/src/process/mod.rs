//! Runs user code as processes, exchanges input and output with them, and saves the files needed to reproduce a failed
//! attempt.
//!
//! `Command` holds the program, its folder and limits. `session` sends input and reads output over pipes, on the
//! calling thread. `side_files` reads the files that a task leaves for the output. `stderr` collects counters, status
//! and the last lines. `folder` manages the files of a job, `archive` unpacks archives among them, and `words` splits
//! command lines as Hadoop does. `mistakes` and `causes` explain why a command fails, and `python_path`
//! adapts Python to the sandbox.
//!
//! Each process is the child of a `supervisor`, which starts it in its sandbox and later kills all its descendants.
//! `link` is the socket over which session and supervisor exchange a `plan` and reports. `tree` lists and measures
//! processes, `disk` measures their folders, `clock` reads their CPU time, and `child` starts a process. For mrjob, a
//! `fork_server` forks the processes, and for a local Dataset a `template`
//! forks them with their supervisors. `script` reuses a supervisor across attempts. Callers such as `streaming` define
//! what input and output mean.

pub(crate) mod archive;
pub(crate) mod bell;
mod causes;
pub(crate) mod child;
mod clock;
mod disk;
pub(crate) mod folder;
mod fork_server;
mod link;
mod mistakes;
mod plan;
pub(crate) mod python_path;
pub(crate) mod script;
pub(crate) mod session;
mod side_files;
mod stderr;
pub mod supervisor;
pub(crate) mod template;
mod tree;
pub(crate) mod words;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use gristmill_engine::error::{Error, Message};
use gristmill_engine::job::Context;

use crate::sandbox::flags::{SandboxFlags, SandboxMode};
use crate::sandbox::{Limits, Sandbox};
use archive::UnpackBudget;
use folder::{Files, Shipped};

/// A command to run, with its folder, sandbox and limits.
#[derive(Clone, Debug)]
pub(crate) struct Command {
    /// Program and arguments; not empty.
    pub(crate) words: Vec<String>,
    /// The whole environment of the process.
    pub(crate) environment: Vec<(OsString, OsString)>,
    /// Working directory.
    pub(crate) folder: PathBuf,
    /// The sandbox; `None` runs the process without one.
    pub(crate) sandbox: Option<Sandbox>,
    /// Whether the job was submitted from another machine. If so, advice in errors refers to the worker's flags.
    pub(crate) is_foreign: bool,
    /// The folder with the copies of the job's files.
    pub(crate) shipped: PathBuf,
    /// Resource limits of the process.
    pub(crate) limits: Limits,
    /// Prefix of lines on standard error that report a counter or a status; `None` disables such reports.
    pub(crate) prefix: Option<String>,
    /// Longest time without input, output or messages before the process is killed; `None` for no limit.
    pub(crate) idle_timeout: Option<Duration>,
    /// Whether an exit code other than zero is a failure.
    pub(crate) fails_on_exit_code: bool,
    /// Whether the program is a `fork_server`, which is started once for all processes of a supervisor.
    pub(crate) forks: bool,
}

impl Command {
    /// Advice for a failure, derived from the process's last lines on standard error. Empty if there is no advice.
    pub(crate) fn advice(&self, lines: &[String]) -> Message {
        causes::denial(self, lines).or_else(|| causes::missing(lines).map(Message::from)).unwrap_or_default()
    }
}

/// The files and limits of a job's processes, set when the job begins.
pub(crate) struct Place {
    pub(crate) files: Files,
    pub(crate) limits: Limits,
    /// The first entries of `PYTHONPATH`.
    python_path: Vec<PathBuf>,
}

impl Place {
    /// Copies the shipped files into a new folder below `parent`, and warns the user if the sandbox lacks features on
    /// this machine. Also returns the remaining budget for unpacking more archives into that folder.
    pub(crate) fn new<'c>(
        sandbox: &SandboxFlags,
        shipped: &[Shipped],
        parent: &Path,
        context: &Context<'c>,
    ) -> Result<(Self, UnpackBudget<'c>), Error> {
        if let Some(note) = sandbox.check().map_err(Error::Usage)? {
            context.observer.note(&note);
        }
        let limits = sandbox.limits(context.exec.threads());
        Self::with_files(sandbox, limits, shipped, parent, context.stop)
    }

    /// Like [`Place::new`], but the caller has already checked the sandbox.
    pub(crate) fn with_files<'c>(
        sandbox: &SandboxFlags,
        limits: Limits,
        shipped: &[Shipped],
        parent: &Path,
        stop: &'c AtomicBool,
    ) -> Result<(Self, UnpackBudget<'c>), Error> {
        let mut budget = UnpackBudget::new(limits.scratch, stop);
        let is_sandboxed = sandbox.sandbox != SandboxMode::Off;
        let files = Files::new(parent, shipped, &mut budget, is_sandboxed)?;
        let python_path = python_path::install(&files.shipped())?;
        Ok((Self { files, limits, python_path }, budget))
    }

    /// Builds a command that runs in `folder`, without a time limit.
    pub(crate) fn command(
        &self,
        sandbox: &SandboxFlags,
        words: Vec<String>,
        environment: Vec<(OsString, OsString)>,
        folder: &Path,
    ) -> Command {
        Command {
            sandbox: sandbox.sandbox(&words, &environment, folder, self.files.readable()),
            is_foreign: sandbox.foreign,
            shipped: self.files.shipped(),
            limits: self.limits,
            words,
            environment: self.with_python_path(environment),
            folder: folder.into(),
            prefix: Some("reporter:".into()),
            idle_timeout: None,
            fails_on_exit_code: true,
            forks: false,
        }
    }

    /// Prepends the job's own entries to `PYTHONPATH`.
    pub(crate) fn with_python_path(&self, mut environment: Vec<(OsString, OsString)>) -> Vec<(OsString, OsString)> {
        let mut entries = self.python_path.clone();
        if let Some(index) = environment.iter().position(|(name, _)| name == python_path::NAME) {
            let (_, others) = environment.remove(index);
            if !others.is_empty() {
                entries.push(others.into());
            }
        }

        environment.push((python_path::NAME.into(), python_path::joined(entries)));
        environment
    }
}

/// The entries of a folder, without those that cannot be read. Empty if the folder cannot be listed.
pub(crate) fn readable_entries(folder: &Path) -> impl Iterator<Item = std::fs::DirEntry> + use<> {
    let listing = std::fs::read_dir(folder).ok();
    listing.into_iter().flatten().filter_map(Result::ok)
}

/// The variables of this process's environment that user code inherits.
pub(crate) fn inherited() -> BTreeMap<OsString, OsString> {
    const NAMES: [&str; 9] = ["HOME", "USER", "LOGNAME", "SHELL", "TZ", "LANG", "LANGUAGE", "LD_LIBRARY_PATH", "PATH"];
    const ENDINGS: [&str; 2] = ["_NUM_THREADS", "_VISIBLE_DEVICES"];
    let is_inherited = |name: &str| {
        let is_locale = name.starts_with("LC_");
        let has_known_ending = ENDINGS.iter().any(|ending| name.ends_with(ending));
        NAMES.contains(&name) || is_locale || has_known_ending
    };
    let mut environment: BTreeMap<_, _> =
        std::env::vars_os().filter(|(name, _)| name.to_str().is_some_and(is_inherited)).collect();

    let entries = python_path::inherited();
    if !entries.is_empty() {
        environment.insert(python_path::NAME.into(), python_path::joined(entries));
    }
    environment
}

/// Splits each value of `-cmdenv`, `NAME=VALUE`, into name and value.
pub(crate) fn variables(cmdenv: &[String]) -> Result<Vec<(String, String)>, String> {
    let pair = |text: &String| match text.split_once('=') {
        Some((name, value)) if !name.is_empty() => Ok((name.to_string(), value.to_string())),
        _ => Err(format!("-cmdenv {text} is not NAME=VALUE")),
    };
    cmdenv.iter().map(pair).collect()
}

/// Returns `environment` with the working directory `folder` prepended to `PATH`.
pub(crate) fn with_path(folder: &Path, mut environment: BTreeMap<OsString, OsString>) -> Vec<(OsString, OsString)> {
    let old_path = environment.remove(&OsString::from("PATH"));
    let rest = old_path.unwrap_or_else(|| "/usr/local/bin:/usr/bin:/bin".into());
    let mut path = OsString::from(folder);
    path.push(":");
    path.push(rest);
    environment.insert("PATH".into(), path);
    environment.into_iter().collect()
}
