//! `__session`: the process that runs the jobs of one Python program, so that interpreters are reused between jobs. The
//! Python side is `python/gristmill/_client/session.py`.
//!
//! Both sides write JSON lines. A session first sends the path of its folder. For each job it sends progress messages,
//! and then a report or an error. It exits when its parent does. A Python program has an additional session for each
//! cluster that it uses.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::path::PathBuf;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::time::Duration;

use gristmill_engine::error::{Error, Message};

use gristmill_engine::mem::allocator::{fit_freed_memory, keep_freed_memory};
use gristmill_engine::registry::Entry;
use gristmill_engine::scratch::TempFolder;
use gristmill_engine::sync::lock;
use serde::Deserialize;
use serde_json::{Value, json};

use super::run::UnlistedJob;
use crate::cli::output::Failure;
use crate::cli::output::progress::ProgressObserver;
use crate::cli::{app_of, signals, tree};

pub(crate) const COMMAND: &str = "__session";
/// Interval between reports of progress, and between checks that the parent is alive.
const TICK: Duration = Duration::from_millis(100);
/// The largest freed block that is kept for the next batch, in bytes. It covers a batch and its frames.
const REUSED_BLOCK_BYTES: usize = 8 << 20;

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Request {
    /// Runs a job, given a working directory and the arguments of `run`.
    Run(OsString, Vec<String>),
    /// Returns the state of a table, given a working directory and the table's path or URL.
    Table(OsString, String),
    /// Ends the interpreters, so that the next job starts new ones.
    Restart,
    /// Stops the running job, if any. The reply echoes this number, and is sent after the job's last message.
    Cancel(u64),
    #[cfg(feature = "cluster")]
    Cluster(super::cluster::session::Request),
}

/// Runs a session with its folder below `parent`.
pub(crate) fn session(program: &str, apps: &[Entry], parent: PathBuf) -> Result<(), Failure> {
    let (input, output) = take_standard_streams().map_err(|e| Failure::System("take the standard streams", e))?;
    signals::listen().map_err(|e| Failure::System("install signal handlers", e))?;
    keep_freed_memory(REUSED_BLOCK_BYTES);
    TempFolder::remove_abandoned(&parent);
    let folder = TempFolder::new(&parent, "session");
    let folder = folder.map_err(|source| Failure::File { action: "create a folder in", path: parent, source })?;
    let session =
        Session { output: Mutex::new(output), parent: rustix::process::getppid(), is_parent_gone: false.into() };
    session.send(&json!({"folder": folder.path()}));
    let (sender, requests) = mpsc::channel();
    std::thread::Builder::new().spawn(move || read(input, &sender)).map_err(|e| Failure::System("start threads", e))?;
    #[cfg(feature = "cluster")]
    let mut connection = None;

    while session.should_continue() {
        match requests.recv_timeout(TICK) {
            Ok(Request::Run(folder, arguments)) => {
                session.run(|observer| run(program, apps, folder.into(), &arguments, observer))
            }
            Ok(Request::Table(folder, table)) => session.run(|_| state_of_table(folder.into(), &table)),
            Ok(Request::Restart) => gristmill_runners::python::end_resident(),
            #[cfg(feature = "cluster")]
            Ok(Request::Cluster(request)) => {
                session
                    .run(|observer| super::cluster::session::serve(&mut connection, program, apps, &request, observer));
            }
            Ok(Request::Cancel(number)) => session.send(&json!({"cancelled": number})),
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => break,
        }
    }

    gristmill_runners::python::end_resident();
    drop(folder);
    #[cfg(feature = "cluster")]
    if let Some(connection) = connection {
        connection.close();
    }
    Ok(())
}

/// Duplicates standard input and output, and redirects the originals to /dev/null, so that no job uses them.
fn take_standard_streams() -> io::Result<(File, File)> {
    let input = rustix::stdio::stdin().try_clone_to_owned()?;
    let output = rustix::stdio::stdout().try_clone_to_owned()?;

    let null = File::options().read(true).write(true).open("/dev/null")?;
    rustix::stdio::dup2_stdin(&null)?;
    rustix::stdio::dup2_stdout(&null)?;
    Ok((input.into(), output.into()))
}

/// Forwards requests to the main thread. Sets the stop flag for a cancellation here, because the main thread is blocked
/// while a job runs.
fn read(input: File, requests: &Sender<Request>) {
    for line in BufReader::new(input).lines() {
        let Ok(line) = line else { break };
        let Ok(request) = serde_json::from_str::<Request>(&line) else { break };

        let is_cancel = matches!(request, Request::Cancel(_));
        signals::STOP.store(is_cancel, Ordering::SeqCst);
        // The main thread may have ended.
        let _ = requests.send(request);
    }
    signals::STOP.store(true, Ordering::SeqCst);
}

struct Session {
    output: Mutex<File>,
    parent: Option<rustix::process::Pid>,
    /// Set once a write to the parent has failed.
    is_parent_gone: AtomicBool,
}

impl Session {
    fn send(&self, message: &Value) {
        let written = lock(&self.output).write_all(format!("{message}\n").as_bytes());
        if written.is_err() {
            self.is_parent_gone.store(true, Ordering::Relaxed);
        }
    }

    /// Whether the session should continue. Also checks the parent's pid, because children that the parent forked may
    /// keep the pipes open after it has exited.
    fn should_continue(&self) -> bool {
        !self.is_parent_gone.load(Ordering::Relaxed)
            && signals::received().is_none()
            && rustix::process::getppid() == self.parent
    }

    /// Runs a job, and reports on it.
    fn run(&self, job: impl FnOnce(&ProgressObserver) -> Result<Value, Failure>) {
        let observer = &ProgressObserver::queued();
        let (running, ended) = mpsc::channel::<()>();
        let report_progress = move || {
            while ended.recv_timeout(TICK) == Err(RecvTimeoutError::Timeout) {
                if !self.should_continue() {
                    signals::STOP.store(true, Ordering::SeqCst);
                }

                let has_known_size = true;
                self.send_with_notes(json!({"progress": observer.line(has_known_size)}), observer);
            }
        };

        let result = std::thread::scope(|scope| {
            let _running = running;
            // If the thread cannot start, the job runs without progress messages.
            let _ = std::thread::Builder::new().spawn_scoped(scope, report_progress);
            job(observer)
        });

        let message = match result {
            Ok(report) => json!({"report": report}),
            Err(failure) => failed(&failure, observer),
        };
        self.send_with_notes(message, observer);
    }

    /// Sends a message with the job's new notes and warnings.
    fn send_with_notes(&self, mut message: Value, observer: &ProgressObserver) {
        let figures = lock(&observer.functions).total();
        message["figures"] = figures.lines().into();
        message["answers"] = figures.answer_lines().into();
        message["has_failed_calls"] = figures.functions().iter().any(|function| function.failed > 0).into();

        message["worded_notes"] = json!(observer.take_notes());
        let warnings = std::mem::take(&mut *lock(&observer.warnings));
        message["warnings"] = warnings.into();
        self.send(&message);
    }
}

/// Builds the message that reports a failure. Includes the Python exception, if any, of the attempt that failed the
/// job.
fn failed(failure: &Failure, observer: &ProgressObserver) -> Value {
    let mut message = failure.as_json();
    if let Failure::Engine(Error::Code(code)) = failure {
        // Match by suffix, because the task name in the error may be prefixed with a step's name.
        let is_last = |task: &str, earlier: u32| code.task.ends_with(task) && earlier + 1 == code.attempts;
        let exceptions = lock(&observer.exceptions);
        let found = exceptions.iter().find(|(task, (earlier, _))| is_last(task, *earlier));
        message["exception"] = found.map(|(_, (_, data))| data.as_str()).into();
    }
    message
}

fn enter(folder: PathBuf) -> Result<(), Failure> {
    std::env::set_current_dir(&folder).map_err(|source| Failure::File { action: "enter", path: folder, source })
}

fn state_of_table(folder: PathBuf, table: &str) -> Result<Value, Failure> {
    enter(folder)?;
    Ok(json!(super::table::state_of(table.as_ref())?))
}

fn run(
    program: &str,
    apps: &[Entry],
    folder: PathBuf,
    arguments: &[String],
    observer: &ProgressObserver,
) -> Result<Value, Failure> {
    enter(folder)?;
    let words = [program, "run"].into_iter().chain(arguments.iter().map(String::as_str));
    let words = words.map(OsString::from).collect::<Vec<_>>();
    let matches = tree::for_arguments(program, apps, apps, &words)?.try_get_matches_from(&words)?;
    let app = matches.subcommand().and_then(|(_, run)| app_of(apps, run));
    let (entry, flags) = app.ok_or_else(|| Failure::Usage("a job needs an app".into()))?;

    let mut job = UnlistedJob::new(entry, flags)?.list()?;
    fit_freed_memory(job.flags.options().memory);
    let notes = job.notes();
    let report = job.run(observer)?;
    let heaviest: Vec<_> = report
        .heaviest
        .iter()
        .map(|key| json!({"key": String::from_utf8_lossy(&key.key), "values": key.values}))
        .collect();
    Ok(json!({
        "counters": report.counters, "bad_records": report.bad_records, "steps": report.steps,
        "records": report.output_records,
        "worded_notes": Vec::from_iter(notes.iter().map(Message::from)),
        "heaviest": heaviest, "bad_list": job.bad_records(),
    }))
}
