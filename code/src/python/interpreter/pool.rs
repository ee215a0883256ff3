//! The processes that run a job's functions, and those of them that wait for a task.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{LazyLock, Mutex};

use gristmill_engine::job::Observer;
use gristmill_engine::runner::Failed;
use gristmill_engine::sync::lock;

use super::attached::Attached;
use super::reports::{Defined, ReportedFailure, failed};
use crate::process::folder::Folder;
use crate::process::session::Process;
use crate::python::frame::{Up, first};

/// A process with the functions of a job, which runs one task after the other. Dropping it also removes its folder.
pub(crate) struct Interpreter {
    pub(crate) channel: Channel,
    pub(crate) folder: Folder,
    /// Output that is not a whole frame yet.
    pub(crate) inbox: Vec<u8>,
}

/// The connection to an interpreter: pipes through a supervisor, or a socket.
pub(crate) enum Channel {
    Supervised(Box<Process>),
    Attached(Attached),
}

impl Interpreter {
    /// An interpreter that has not loaded the functions yet.
    pub(crate) fn new(channel: Channel, folder: Folder) -> Self {
        Self { channel, folder, inbox: Vec::new() }
    }

    /// The supervised process; `None` for an attached interpreter.
    pub(crate) fn process(&mut self) -> Option<&mut Process> {
        if let Channel::Supervised(process) = &mut self.channel { Some(process) } else { None }
    }

    /// Whether it has ended, as an idle interpreter does if the system kills it for its memory.
    fn has_ended(&mut self) -> bool {
        self.process().is_some_and(|process| process.has_ended() != Ok(false))
    }

    /// Passes the lines that it has printed to an observer.
    pub(crate) fn log(&mut self, observer: &dyn Observer, task: &str) {
        self.process().into_iter().flat_map(Process::take_lines).for_each(|line| observer.log(task, &line));
    }

    /// A failure that the code has reported, with the lines that it has printed.
    pub(crate) fn failed(&mut self, what: String, words: Vec<String>) -> Failed {
        match self.process() {
            Some(process) => process.failed(what, words),
            None => Failed { what, words },
        }
    }

    /// Waits for the functions to be loaded, or for `stop`. Returns what the file defines.
    pub(crate) fn loaded(&mut self, observer: &dyn Observer, stop: &AtomicBool) -> Result<Defined, Failed> {
        loop {
            if stop.load(Ordering::Relaxed) {
                return Err(failed("the job was stopped"));
            }
            self.exchange(&[])?;
            self.log(observer, "setup");
            if let Some(frame) = first(&self.inbox).map_err(failed)? {
                let defined: Defined = match frame.kind {
                    Up::Loaded => serde_json::from_slice(frame.payload).unwrap_or_default(),
                    Up::Failed => {
                        let ReportedFailure { what, words, .. } = ReportedFailure::of(frame.payload);
                        return Err(self.failed(what, words));
                    }
                    _ => return Err(failed(frame.unexpected())),
                };
                defined.notes.iter().for_each(|note| observer.note(note));
                self.inbox.drain(..frame.whole.len());
                return Ok(defined);
            }
        }
    }

    /// Sends input and reads the output that is available. Returns how many bytes were sent.
    pub(crate) fn exchange(&mut self, input: &[u8]) -> Result<usize, Failed> {
        let Self { channel, inbox, .. } = self;
        let (given, has_ended) = match channel {
            Channel::Attached(attached) => (Ok(attached.exchange(input, inbox)), attached.has_ended),
            Channel::Supervised(process) => match process.exchange(input, inbox) {
                Ok(given) => process.has_ended().map_or_else(|e| (Err(e), true), |has_ended| (Ok(given), has_ended)),
                failure => (failure, true),
            },
        };
        if !has_ended {
            return given;
        }
        if let Channel::Supervised(process) = channel {
            process.drain(inbox);
        }
        // A frame with the code's error explains more than the exit status, whichever was noticed first.
        let mut at = 0;
        while let Ok(Some(frame)) = first(&inbox[at..]) {
            if frame.kind == Up::Failed {
                return Ok(given.unwrap_or(0));
            }
            at += frame.whole.len();
        }
        given?;
        Err(self.failed("it ended before the task was complete".into(), Vec::new()))
    }
}

/// Interpreters that wait for tasks. Each uses memory, so all jobs of this process together keep at most one per core.
#[derive(Default)]
pub(crate) struct Pool {
    waiting: Mutex<Vec<Interpreter>>,
    /// Whether the interpreters stay between jobs. They are left out of `IDLE`, or other jobs could keep none.
    is_resident: bool,
}

/// Number of waiting interpreters in all pools.
static IDLE: AtomicUsize = AtomicUsize::new(0);
/// Number of cores. It is read once, because that takes longer than a small task.
static CORES: LazyLock<usize> =
    LazyLock::new(|| std::thread::available_parallelism().map_or(1, std::num::NonZero::get));

impl Pool {
    pub(crate) fn resident() -> Self {
        Self { waiting: Mutex::default(), is_resident: true }
    }

    pub(crate) fn take(&self) -> Option<Interpreter> {
        loop {
            let mut interpreter = lock(&self.waiting).pop()?;
            IDLE.fetch_sub((!self.is_resident).into(), Ordering::Relaxed);
            if !self.is_resident || !interpreter.has_ended() {
                return Some(interpreter);
            }
        }
    }

    /// Like [`Pool::put`] beyond the limit, for the interpreter of a helper, which gets its next piece at once.
    pub(crate) fn keep(&self, interpreter: Interpreter) {
        IDLE.fetch_add((!self.is_resident).into(), Ordering::Relaxed);
        lock(&self.waiting).push(interpreter);
    }

    /// Adds the memory of the waiting interpreters to `used`, and ends those with which it would exceed `most`. Returns whether
    /// any is left.
    pub(crate) fn shrink(&self, used: &mut u64, most: u64) -> bool {
        let mut waiting = lock(&self.waiting);
        waiting.retain_mut(|interpreter| {
            let sum = *used + interpreter.process().map_or(0, |process| process.memory());
            (sum <= most).then(|| *used = sum).is_some()
        });
        !waiting.is_empty()
    }

    pub(crate) fn put(&self, interpreter: Interpreter) {
        let count = || IDLE.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |n| (n < *CORES).then_some(n + 1));
        if self.is_resident || count().is_ok() {
            lock(&self.waiting).push(interpreter);
        }
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        IDLE.fetch_sub(if self.is_resident { 0 } else { lock(&self.waiting).len() }, Ordering::Relaxed);
    }
}
