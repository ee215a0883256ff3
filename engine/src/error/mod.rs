//! Errors of a job. Each message is one line that says what failed, where, and what to do. `Error` also wraps the
//! errors from listing inputs, reading segments, and using scratch space.

mod accident;
mod advice;
mod flags;
pub(crate) mod input;
mod message;
pub(crate) mod segment;

use std::io;
use std::path::{Path, PathBuf};

use crate::scratch;
pub use accident::Accident;
pub use advice::Advice;
pub use flags::flags_problem;
pub use message::{Message, Place};

const SKIP: &str = "Options::skip_bad_records allows skipping it";

/// Why a job did not produce its output.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The inputs that the user named cannot be listed.
    #[error(transparent)]
    Input(#[from] input::Error),
    /// Opening an input failed.
    #[error("cannot open {name}: {source}")]
    Open {
        /// The input's name.
        name: String,
        /// The system's error.
        source: io::Error,
    },
    /// An input is binary data, such as an archive or an image, but the job reads text.
    #[error("{}", binary_input(name))]
    Binary {
        /// The input's name.
        name: String,
    },
    /// Reading an input failed.
    #[error("cannot read {name} near byte {offset}: {source}")]
    Read {
        /// The input's name.
        name: String,
        /// Offset in the (decompressed) input, in bytes.
        offset: u64,
        /// The error of the system or the codec.
        source: io::Error,
    },
    /// An input became shorter than it was when the job began.
    #[error("{name} shrank while it was read: byte {offset} is gone; run the job again when nothing writes to it")]
    Shrank {
        /// The input's name.
        name: String,
        /// First offset that was expected and is missing.
        offset: u64,
    },
    /// An input of fixed-length records ends in the middle of a record.
    #[error(
        "{name} has {len} bytes, which is not a multiple of the record length {size}: the last record is cut short; \
         correct --input-format or the file"
    )]
    Ragged {
        /// The input's name.
        name: String,
        /// Its length in bytes.
        len: u64,
        /// Length of a record in bytes.
        size: usize,
    },
    /// A record that the app cannot map.
    #[error("bad record in {name} at byte {offset}: {reason}; it begins with '{excerpt}' ({SKIP})")]
    BadRecord {
        /// The input's name.
        name: String,
        /// Offset of the record in the (decompressed) input, in bytes.
        offset: u64,
        /// The app's reason.
        reason: Message,
        /// The record's first bytes, escaped.
        excerpt: String,
    },
    /// A row cannot be written in the format of the output.
    #[error("cannot write the row {row} as {format}: {why}")]
    Unfit {
        /// The format.
        format: &'static str,
        /// The start of the row, as JSON.
        row: String,
        /// What is wrong with it.
        why: Message,
    },
    /// The app panicked.
    #[error("the app panicked in {phase} ({place}): {message}")]
    Panic {
        /// `map` or `reduce`.
        phase: &'static str,
        /// Where the panic happened: the input and offset for `map`, or the part for `reduce`.
        place: String,
        /// The panic's message.
        message: String,
    },
    /// User code outside of the engine failed in every allowed attempt.
    #[error(transparent)]
    Code(Box<CodeFailed>),
    /// The job's counters exceed a bound.
    #[error("the job has {what}, such as '{example}'; count by keys of the output instead")]
    Counters {
        /// A description of the counters and of the bound that they exceed.
        what: String,
        /// The start of one counter's name, escaped.
        example: String,
    },
    /// The job's result is not published, because it looks like an accident.
    #[error("{0}; if that is meant, call `allow_empty` before the action")]
    Accident(Accident),
    /// The output exists, and the job may not overwrite it.
    #[error("output {} exists; choose another name or set `overwrite`", .0.display())]
    OutputExists(PathBuf),
    /// The output path holds something other than the output of a job, so it is not replaced.
    #[error(
        "{} is not the output of a job (it has no _SUCCESS), so `overwrite` leaves it alone; remove it yourself",
        .0.display()
    )]
    NotAnOutput(PathBuf),
    /// A job cannot append its output to a table. The table is unchanged.
    #[error("cannot add to {}: {why}", table.display())]
    Table {
        /// The table's folder or URL.
        table: PathBuf,
        /// The reason, and what to do.
        why: Message,
    },
    /// A file of the output or of scratch cannot be written.
    #[error("cannot {action} {}: {source}", path.display())]
    Write {
        /// The attempted action, as a verb.
        action: &'static str,
        /// The file or folder.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// Standard output cannot be written.
    #[error("cannot write the result to standard output: {0}")]
    Stdout(#[source] io::Error),
    /// Scratch space cannot be written or read.
    #[error(transparent)]
    Scratch(#[from] scratch::Error),
    /// A run on disk is damaged.
    #[error(transparent)]
    Segment(#[from] segment::Error),
    /// The options conflict with each other or with the app.
    #[error("{0}")]
    Usage(String),
    /// A setting does not suit the job's data or its other settings. The advice names the setting.
    #[error(transparent)]
    Setting(Message),
    /// The job was asked to stop.
    #[error("interrupted; nothing was written")]
    Interrupted,
}

impl Error {
    /// The error in the words of the command line, with its advice and its place.
    #[doc(hidden)]
    pub fn message(&self) -> Message {
        let message = match self {
            Self::BadRecord { name, offset, reason, excerpt } => {
                let what = Message::from(format!("bad record in {name} at byte {offset}: ")) + reason;
                what + format!("; it begins with '{excerpt}' (") + Advice::SkipBadRecords + ")"
            }
            Self::Unfit { format, row, why } => {
                Message::from(format!("cannot write the row {row} as {format}: ")) + why
            }
            Self::OutputExists(path) => {
                Message::advised(format!("output {} exists", path.display()), Advice::ChooseHowToWrite)
            }
            Self::NotAnOutput(path) => {
                let what = format!("{} is not the output of a job (it has no _SUCCESS), so ", path.display());
                let message = Message::from(what) + Advice::OverwriteSpares + "; ";
                if is_partition_folder(path) {
                    message + Advice::ReplacePartition
                } else {
                    message + "remove it yourself"
                }
            }
            Self::Table { table, why } => Message::from(format!("cannot add to {}: ", table.display())) + why,
            Self::Setting(message) => message.clone(),
            Self::Binary { name } => binary_input(name),
            Self::Accident(accident) => accident.message(),
            Self::Code(failed) => failed.message(),
            _ => Message::of(self),
        };
        message.at(self.place())
    }

    fn place(&self) -> Place {
        let (path, offset) = match self {
            Self::Open { name, .. } | Self::Binary { name } | Self::Ragged { name, .. } => (name.clone(), None),
            Self::Read { name, offset, .. } | Self::Shrank { name, offset } | Self::BadRecord { name, offset, .. } => {
                (name.clone(), Some(*offset))
            }
            Self::OutputExists(path)
            | Self::NotAnOutput(path)
            | Self::Table { table: path, .. }
            | Self::Write { path, .. }
            | Self::Input(
                input::Error::Missing { path }
                | input::Error::NoMatch { glob: path }
                | input::Error::EmptyFolder { path }
                | input::Error::Folder { path, .. }
                | input::Error::Metadata { path, .. },
            ) => (path.display().to_string(), None),
            _ => return Place::default(),
        };
        let reason = match self {
            Self::BadRecord { reason, .. } => Some(reason.to_string()),
            Self::Read { source, .. } => Some(source.to_string()),
            _ => None,
        };
        Place { path: Some(path), offset, reason, ..Place::default() }
    }
}

fn binary_input(name: &str) -> Message {
    let problem = Message::from(format!("{name} is binary data, not text; unpack or convert it, "));
    problem + Advice::ReadMediaWhole + "; " + Advice::NameUtf16
}

/// Whether the path ends in a name such as `year=2026`.
fn is_partition_folder(path: &Path) -> bool {
    path.file_name().is_some_and(|name| name.to_string_lossy().contains('='))
}

impl From<scratch::Error> for io::Error {
    /// Wraps the error in an `io::Error`, so that it can be returned through `io::Write` implementations.
    fn from(error: scratch::Error) -> Self {
        Self::other(Error::from(error))
    }
}

/// User code failed in every allowed attempt at a task.
#[derive(Debug, thiserror::Error)]
#[error("{}", self.message())]
pub struct CodeFailed {
    /// The task.
    pub task: String,
    /// Number of attempts.
    pub attempts: u32,
    /// Where in the task's input the failure happened, as in " in a.txt near byte 10"; empty if unknown.
    pub place: Message,
    /// Description of the failure.
    pub what: Message,
    /// The last lines that the code wrote to standard error.
    pub words: Vec<String>,
    /// A command with which the user can reproduce the last attempt.
    pub again: Option<String>,
}

impl CodeFailed {
    fn message(&self) -> Message {
        let Self { task, attempts, place, what, words, again } = self;
        let mut message = Message::from(format!("{task} failed"));
        if *attempts > 1 {
            message = message + format!(" {attempts} times, the last");
        }
        message = message + place + ": " + what + stderr_suffix(what, words);
        if let Some(again) = again {
            message = message + format!("; repeat it with: {again}");
        }
        message.at(Place { task: Some(task.clone()), reason: Some(what.to_string()), ..Place::default() })
    }
}

/// Formats the last line of standard error as a suffix for an error message. Returns an empty string if the description
/// `what` already begins with that line, as it does for Python.
pub(crate) fn stderr_suffix(what: &str, words: &[String]) -> String {
    let Some(last) = words.last() else { return String::new() };
    let is_repeated = !last.is_empty() && what.starts_with(last.as_str());
    if is_repeated { String::new() } else { format!("; last line of stderr: {last}") }
}

impl Error {
    pub(crate) fn write(action: &'static str, path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> Self {
        let path = path.into();
        move |source| Self::Write { action, path, source }
    }

    /// Whether the reader of standard output has closed it, which is not a failure of the job.
    #[doc(hidden)]
    pub fn is_closed_pipe(&self) -> bool {
        matches!(self, Self::Stdout(e) if e.kind() == io::ErrorKind::BrokenPipe)
    }
}

/// The first bytes of a record, escaped and shortened for a message.
pub(crate) fn excerpt(record: &[u8]) -> String {
    const MAX_BYTES: usize = 60;
    let start = &record[..record.len().min(MAX_BYTES)];
    let shown = start.escape_ascii().to_string();
    if record.len() > MAX_BYTES { shown + "…" } else { shown }
}
