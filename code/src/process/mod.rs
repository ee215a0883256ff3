//! Runs user code as processes, exchanges input and output with them, and saves the files that repeat a failed attempt.
//!
//! `Command` holds the program, its folder and limits. `session` sends input and reads output over pipes, on the
//! calling thread. `side_files` reads the files that a task leaves for the output. `stderr` collects counters, status
//! and the last lines. `folder` manages the files of a job, `archive` unpacks archives among them, and `words` splits
//! command lines as Hadoop does. `mistakes` explains why a command fails.
//!
//! Each process runs below a `supervisor`, which starts it in its sandbox and ends all processes that it started.
//! `link` is the socket over which session and supervisor exchange a `plan` and reports, `tree` lists and measures
//! processes, and `child` starts one. `script` passes a supervisor on from attempt to attempt. Callers such as
//! `streaming` define what input and output mean.

pub(crate) mod archive;
pub(crate) mod child;
pub(crate) mod folder;
mod link;
mod mistakes;
mod plan;
pub(crate) mod script;
pub(crate) mod session;
mod side_files;
mod stderr;
pub mod supervisor;
mod tree;
pub(crate) mod words;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

use gristmill_engine::error::Error;
use gristmill_engine::job::Context;

use crate::sandbox::flags::SandboxFlags;
use crate::sandbox::{Limits, Sandbox};
use archive::Room;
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
    /// Advice to add to errors that the sandbox may have caused.
    pub(crate) advice: &'static str,
    /// Resource limits of the process.
    pub(crate) limits: Limits,
    /// Prefix of lines on standard error that report a counter or a status.
    pub(crate) prefix: String,
    /// Longest time without input, output or messages before the process is killed; `None` for no limit.
    pub(crate) patience: Option<Duration>,
    /// Whether an exit code other than zero is a failure.
    pub(crate) codes_count: bool,
}

/// The files and limits of a job's processes, set when the job begins.
pub(crate) struct Place {
    pub(crate) files: Files,
    pub(crate) limits: Limits,
}

impl Place {
    /// Copies the shipped files into a new folder below `parent`, and reports what the sandbox lacks. Also returns the
    /// remaining limits for unpacking archives there.
    pub(crate) fn new<'c>(
        sandbox: &SandboxFlags,
        shipped: &[Shipped],
        parent: &Path,
        context: &Context<'c>,
    ) -> Result<(Self, Room<'c>), Error> {
        if let Some(note) = sandbox.check().map_err(Error::Usage)? {
            context.observer.note(&note);
        }
        let limits = sandbox.limits(context.exec.threads());
        let mut room = Room::new(limits.scratch, context.stop);
        let files = Files::new(parent, shipped, &mut room)?;
        Ok((Self { files, limits }, room))
    }

    /// A command that works in `folder`, without a time limit.
    pub(crate) fn command(
        &self,
        sandbox: &SandboxFlags,
        words: Vec<String>,
        environment: Vec<(OsString, OsString)>,
        folder: &Path,
    ) -> Command {
        Command {
            sandbox: sandbox.sandbox(&words, &environment, folder, self.files.readable()),
            advice: sandbox.advice(),
            limits: self.limits,
            words,
            environment,
            folder: folder.into(),
            prefix: "reporter:".into(),
            patience: None,
            codes_count: true,
        }
    }
}

/// The variables of this process's environment that user code inherits.
pub(crate) fn inherited() -> BTreeMap<OsString, OsString> {
    const NAMES: [&str; 9] = ["HOME", "USER", "LOGNAME", "SHELL", "TZ", "LANG", "LANGUAGE", "LD_LIBRARY_PATH", "PATH"];
    let kept = |name: &str| NAMES.contains(&name) || name.starts_with("LC_");
    std::env::vars_os().filter(|(name, _)| name.to_str().is_some_and(kept)).collect()
}

/// The environment of a process that works in `folder`, which comes first in its `PATH`.
pub(crate) fn with_path(folder: &Path, mut all: BTreeMap<OsString, OsString>) -> Vec<(OsString, OsString)> {
    let rest = all.remove(&OsString::from("PATH")).unwrap_or_else(|| "/usr/local/bin:/usr/bin:/bin".into());
    let mut path = OsString::from(folder);
    path.push(":");
    path.push(rest);
    all.insert("PATH".into(), path);
    all.into_iter().collect()
}
