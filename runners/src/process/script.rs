//! Runs a script as the `Session` of an attempt, and reuses its supervisor for later attempts.
//!
//! Setting up a supervisor with its sandbox and folder costs several times as much as starting a small process. So the
//! job's next attempt with the same command reuses them, if the script left no process or file behind. The attempt
//! still gets a new process.

use std::sync::Mutex;

use gristmill_engine::error::Error;
use gristmill_engine::job::Observer;
use gristmill_engine::runner::{Attempt, AttemptError, Counters, Failed, Session, TakeFile};
use gristmill_engine::sync::lock;

use super::folder::{Files, Folder, OUTPUT};
use super::session::Process;
use super::{Command, side_files};

/// Maximum number of idle supervisors that a job keeps for reuse.
const MAX_IDLE: usize = 64;

/// A process with its folder. Dropping it ends the process, and then removes the folder.
pub(crate) struct Script {
    process: Process,
    folder: Folder,
}

impl Script {
    /// Starts a command under a new supervisor. `folder` is the command's working directory.
    pub(crate) fn begin(command: &Command, folder: Folder) -> Result<Self, AttemptError> {
        Ok(Self { process: Process::begin(command)?, folder })
    }
}

/// A job's finished scripts, oldest first. Their supervisors are still running, and can be reused by another attempt.
#[derive(Default)]
pub(crate) struct Idle(Mutex<Vec<Script>>);

impl Idle {
    /// Takes an idle script whose command `fits`, applies `change` to the command, and starts it. `None` if none fits.
    pub(crate) fn restart(&self, fits: impl Fn(&Command) -> bool, change: impl FnOnce(&mut Command)) -> Option<Script> {
        let mut script = {
            let mut scripts = lock(&self.0);
            let index = scripts.iter().rposition(|script| fits(&script.process.command))?;
            scripts.remove(index)
        };
        script.process.restart(change).ok()?;
        Some(script)
    }

    fn put(&self, script: Script) {
        let mut scripts = lock(&self.0);
        let mut oldest = None;
        if scripts.len() == MAX_IDLE {
            oldest = Some(scripts.remove(0));
        }
        scripts.push(script);
        // Ending a supervisor takes time, so the lock is released first.
        drop(scripts);
        drop(oldest);
    }
}

/// A script that runs an attempt and logs its messages as they arrive.
pub(crate) struct Running<'a> {
    /// `None` once the attempt has succeeded and the script was passed to `idle`.
    script: Option<Script>,
    /// `None` if no other attempt may reuse this sandbox.
    idle: Option<&'a Idle>,
    files: &'a Files,
    /// The attempt's name. The observer logs it with each line of the script's standard error.
    name: String,
    observer: &'a dyn Observer,
}

impl<'a> Running<'a> {
    pub(crate) fn new(script: Script, attempt: &Attempt<'a>, idle: Option<&'a Idle>, files: &'a Files) -> Self {
        // Log only the first attempt's messages: later attempts mostly repeat them, and the error holds those of the
        // last attempt.
        let silent_observer = &();
        let observer = if attempt.number == 0 { attempt.observer } else { silent_observer };
        Self { script: Some(script), idle, files, name: attempt.to_string(), observer }
    }

    fn with_process<T>(&mut self, step: impl FnOnce(&mut Process) -> Result<T, Failed>) -> Result<T, Failed> {
        let Some(Script { process, .. }) = &mut self.script else {
            return Err(Failed { what: "it has already ended".into(), words: Vec::new() });
        };
        let result = step(process);
        for line in process.take_lines() {
            self.observer.log(&self.name, &line);
        }
        result
    }
}

impl Session for Running<'_> {
    fn exchange(&mut self, input: &[u8], out: &mut Vec<u8>) -> Result<usize, Failed> {
        self.with_process(|process| process.exchange(input, out))
    }
    fn finish(&mut self, out: &mut Vec<u8>) -> Result<Option<Counters>, Failed> {
        self.with_process(|process| process.finish(out))
    }
    fn so_far(&self) -> Option<(&Counters, Option<&str>)> {
        self.script.as_ref().map(|script| script.process.so_far())
    }
    fn files(&mut self, take: &mut TakeFile<'_>) -> Result<(), Error> {
        let Some(mut script) = self.script.take() else { return Ok(()) };
        if let Some(idle) = self.idle
            && script.process.is_idle()
            && self.files.is_unchanged(&script.folder)
        {
            idle.put(script);
            return Ok(());
        }

        // Processes that the code left behind could still write to the output folder.
        script.process.kill();
        side_files::each(&script.folder.path().join(OUTPUT), take)
    }
    fn unread(&self) -> u64 {
        self.script.as_ref().map_or(0, |script| script.process.unread())
    }
}
