//! The processes that run a job's functions, and the pool of idle ones.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{LazyLock, Mutex};
use std::time::{Duration, Instant};

use gristmill_engine::error::Message;
use gristmill_engine::job::Observer;
use gristmill_engine::runner::Failed;
use gristmill_engine::sync::lock;

use super::attached::Attached;
use super::reports::{Defined, ReportedFailure, failed};
use crate::process::folder::Folder;
use crate::process::session::{Process, Wait};
use crate::python::frame::{Up, first};

/// Longest wait for the exit handlers of an idle interpreter.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);
/// Longest wait for an instance of a user's class to be closed or freed.
pub(crate) const CLOSE_TIMEOUT: Duration = Duration::from_secs(60);
/// Longest wait for an instance to be closed or freed once its job has failed or was stopped.
pub(crate) const ABORT_TIMEOUT: Duration = Duration::from_secs(2);

/// A process that has loaded a job's functions and runs one task at a time. Dropping it kills it, and removes its
/// folder. To let it close its files, call [`retire`] or [`ask_to_exit`] first.
pub(crate) struct Interpreter {
    pub(crate) channel: Channel,
    pub(crate) folder: Folder,
    /// Received bytes that do not form a complete frame yet.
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

    /// Whether the process has exited. The system may kill an idle interpreter to free memory.
    fn has_ended(&mut self) -> bool {
        self.process().is_some_and(|process| process.has_ended() != Ok(false))
    }

    /// Logs the lines that the interpreter has printed.
    pub(crate) fn log(&mut self, observer: &dyn Observer, task: &str) {
        let Some(process) = self.process() else { return };
        for line in process.take_lines() {
            observer.log(task, &line);
        }
    }

    /// Builds the error for a failure that the code has reported, including the last lines that the code printed.
    pub(crate) fn failed(&mut self, what: Message, words: Vec<String>) -> Failed {
        match self.process() {
            Some(process) => process.failed(what, words),
            None => Failed { what, words },
        }
    }

    /// Waits until the interpreter has loaded the job's file, or `stop` is set. Returns the file's definitions.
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

                self.inbox.drain(..frame.whole.len());
                return Ok(defined);
            }
        }
    }

    /// Sends input and reads the output that is available. Returns how many bytes were sent.
    pub(crate) fn exchange(&mut self, input: &[u8]) -> Result<usize, Failed> {
        self.exchange_within(input, Wait::USUAL)
    }

    /// `wait` holds only for a supervised process.
    pub(crate) fn exchange_within(&mut self, input: &[u8], wait: Wait<'_>) -> Result<usize, Failed> {
        let Self { channel, inbox, .. } = self;
        let (sent, has_ended) = match channel {
            Channel::Attached(attached) => {
                let sent = attached.exchange(input, inbox);
                (Ok(sent), attached.has_ended)
            }
            Channel::Supervised(process) => match process.exchange_within(input, inbox, wait) {
                Ok(sent) => match process.has_ended() {
                    Ok(has_ended) => (Ok(sent), has_ended),
                    Err(e) => (Err(e), true),
                },
                failure => (failure, true),
            },
        };

        if !has_ended {
            return sent;
        }
        if let Channel::Supervised(process) = channel {
            process.drain(inbox);
        }

        // If the interpreter sent a `Failed` frame before it exited, let the caller report that. It explains more than
        // the exit status.
        let mut offset = 0;
        while let Ok(Some(frame)) = first(&inbox[offset..]) {
            if frame.kind == Up::Failed {
                return Ok(sent.unwrap_or(0));
            }
            offset += frame.whole.len();
        }

        sent?;
        Err(self.failed("it ended before the task was complete".into(), Vec::new()))
    }
}

/// Lets idle interpreters exit, and then kills what is left of them.
pub(crate) fn retire(interpreters: impl IntoIterator<Item = Interpreter>) {
    ask_to_exit(&mut Vec::from_iter(interpreters), || EXIT_TIMEOUT);
}

/// Has interpreters free the user's objects and run their exit handlers. A running task is interrupted. Returns
/// whether all have exited within `timeout`, which may change meanwhile.
pub(crate) fn ask_to_exit(interpreters: &mut [Interpreter], timeout: impl Fn() -> Duration) -> bool {
    let mut running: Vec<_> = interpreters.iter_mut().filter_map(Interpreter::process).collect();
    for process in &mut running {
        process.close_input();
    }

    let start = Instant::now();
    while !running.is_empty() && start.elapsed() < timeout() {
        running.retain_mut(|process| !process.await_end());
    }
    running.is_empty()
}

/// A pool of idle interpreters. Each uses memory, so all jobs of this process together keep at most one per core.
#[derive(Default)]
pub(crate) struct Pool {
    waiting: Mutex<Vec<Interpreter>>,
    /// Whether the interpreters stay alive between jobs. They are not counted in `IDLE`, or they would permanently use
    /// up the limit for other jobs.
    is_resident: bool,
}

/// Number of idle interpreters in all pools that are not resident.
static IDLE: AtomicUsize = AtomicUsize::new(0);
/// Number of cores. Cached, because the query takes longer than a small task.
static CORES: LazyLock<usize> =
    LazyLock::new(|| std::thread::available_parallelism().map_or(1, std::num::NonZero::get));

impl Pool {
    pub(crate) fn resident() -> Self {
        Self { waiting: Mutex::default(), is_resident: true }
    }

    pub(crate) fn take(&self) -> Option<Interpreter> {
        loop {
            let mut interpreter = lock(&self.waiting).pop()?;
            if !self.is_resident {
                IDLE.fetch_sub(1, Ordering::Relaxed);
                return Some(interpreter);
            }
            if !interpreter.has_ended() {
                return Some(interpreter);
            }
        }
    }

    /// Ends all idle interpreters.
    pub(crate) fn clear(&self) {
        retire(self.take_all());
    }

    pub(crate) fn take_all(&self) -> Vec<Interpreter> {
        std::iter::from_fn(|| self.take()).collect()
    }

    /// Like [`Pool::put`], but ignores the limit. Used for a helper's interpreter, which will get its next piece right
    /// away.
    pub(crate) fn keep(&self, interpreter: Interpreter) {
        if !self.is_resident {
            IDLE.fetch_add(1, Ordering::Relaxed);
        }
        lock(&self.waiting).push(interpreter);
    }

    /// Adds the memory of each idle interpreter to `used`, and kills any interpreter that would raise it above `limit`.
    /// Returns whether any interpreter is left.
    pub(crate) fn shrink(&self, used: &mut u64, limit: u64) -> bool {
        let mut waiting = lock(&self.waiting);
        waiting.retain_mut(|interpreter| {
            let sum = *used + interpreter.process().map_or(0, |process| process.memory());
            if sum > limit {
                return false;
            }
            *used = sum;
            true
        });
        !waiting.is_empty()
    }

    pub(crate) fn put(&self, interpreter: Interpreter) {
        if !self.is_resident {
            let increment_below_limit = |idle| if idle < *CORES { Some(idle + 1) } else { None };
            let counted = IDLE.try_update(Ordering::Relaxed, Ordering::Relaxed, increment_below_limit);
            if counted.is_err() {
                return retire([interpreter]);
            }
        }
        lock(&self.waiting).push(interpreter);
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        self.clear();
    }
}
