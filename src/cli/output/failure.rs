//! The errors of commands: each has a message in one line and an exit code. Errors of the engine, of clap and of a
//! cluster are all converted to `Failure`.

use std::error::Error as _;
use std::io::{self, Write};
use std::path::PathBuf;
use std::process::ExitCode;

use clap::error::{ContextKind, ErrorKind};
use gristmill_engine::error::{Accident, Error, Message, flags_problem};
use gristmill_engine::{codec, input};

use super::{say, stdout};
use crate::cli::signals;

/// The exit codes, for the help.
pub(crate) const EXIT_CODES: &str = "\
Exit codes:
  0    success; also if the reader of standard output closes it early, as head does
  1    failed, for example because an input is missing, an output is damaged or a disk is full
  2    the command line is invalid
  3    the job failed because of its data or its app: a bad record, a damaged input, a panic
  4    permission to read or write a file was denied
  5    the output exists, or cannot be replaced because it is not the output of a job
  6    check has found a mistake in the job
  130  interrupted (128 + the signal's number: 130 SIGINT, 143 SIGTERM, 129 SIGHUP)";

/// If this environment variable is set, a failure is printed as JSON on the last line of standard error. The Python
/// package sets it.
const AS_JSON: &str = "GRISTMILL_JSON_ERRORS";

/// Why a command ended early.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    /// An error of the engine.
    #[error(transparent)]
    Engine(#[from] Error),
    /// An error from clap. This includes requests for help, which clap reports as errors.
    #[error(transparent)]
    Arguments(#[from] clap::Error),
    /// Invalid or conflicting arguments.
    #[error("{0}")]
    Usage(String),
    /// An I/O error on a file that is accessed outside the engine.
    #[error("cannot {action} {}: {source}", path.display())]
    File { action: &'static str, path: PathBuf, source: io::Error },
    /// The folder to read is not a complete output, or a file could not be transferred.
    #[error("{0}")]
    Output(String),
    /// There is no table of this name.
    #[error("{0} is not the output of a job: it has no _SUCCESS, or another tool has written that")]
    NoTable(String),
    /// A table refuses a change.
    #[error("{0}")]
    Table(#[source] Message),
    /// A node's Raft folder is damaged or cannot be read.
    #[cfg(feature = "cluster")]
    #[error(transparent)]
    Node(#[from] gristmill_raft::Error),
    /// A node refused a request or failed.
    #[cfg(feature = "cluster")]
    #[error(transparent)]
    Admin(#[from] gristmill_server::api::admin::Error),
    /// A node failed to start, or ended with an error.
    #[cfg(feature = "cluster")]
    #[error(transparent)]
    Boot(#[from] gristmill_server::boot::Error),
    /// A request to a cluster has failed.
    #[cfg(feature = "cluster")]
    #[error("the request to the cluster failed: {0}")]
    Cluster(String),
    /// A node has answered a request, and rejected it.
    #[cfg(feature = "cluster")]
    #[error("the request was refused: {0}")]
    Rejected(String),
    /// A cluster refused a job.
    #[cfg(feature = "cluster")]
    #[error("the request was refused: {1}")]
    Refused(crate::client::ErrorKind, #[source] Message),
    /// Kubernetes was not found, or refused a request.
    #[cfg(feature = "kubernetes")]
    #[error("{0}")]
    Kubernetes(String),
    /// A job on a cluster did not complete.
    #[cfg(feature = "cluster")]
    #[error("{0}")]
    Job(#[source] Message),
    /// A signal interrupted the job. `begun` is set if part of the result was already written to standard output.
    #[error("interrupted; {}", if *begun { "the result on standard output is incomplete" } else { "nothing was written" })]
    Interrupted { begun: bool },
    /// Ctrl-C ended the command, but its job keeps running on the cluster. Holds a message that explains how to check
    /// on the job.
    #[cfg(feature = "cluster")]
    #[error("interrupted; {0}")]
    Detached(String),
    /// The system refused something that the command needs, such as threads.
    #[error("cannot {0}: {1}")]
    System(&'static str, #[source] io::Error),
    /// The error has already been printed. Holds the exit code.
    #[cfg(any(feature = "cluster", feature = "scripts"))]
    #[error("the error was already printed")]
    Reported(u8),
    /// A panic outside of the app's code.
    #[error("internal error: {0}; this is a bug in gristmill, please report it")]
    Bug(String),
}

impl Failure {
    /// Prints the error, and returns the exit code.
    pub(crate) fn print(&self, program: &str) -> ExitCode {
        match self {
            _ if std::env::var_os(AS_JSON).is_some() => say(&self.as_json().to_string()),
            Self::Arguments(e) if is_help(e) => {
                if let Err(failure) = print_help(e) {
                    return failure.print(program);
                }
            }
            Self::Engine(e) if e.is_closed_pipe() => {}
            #[cfg(any(feature = "cluster", feature = "scripts"))]
            Self::Reported(_) => {}
            Self::Engine(Error::Code(code)) => {
                // Print the user code's last lines of output, except the final one, which the error message already
                // contains.
                if let Some((_, earlier)) = code.words.split_last() {
                    for line in earlier {
                        say(&format!("  {line}"));
                    }
                }
                say(&format!("{program}: {}", self.line()));
            }
            _ => say(&format!("{program}: {}", self.line())),
        }
        ExitCode::from(self.code())
    }

    /// The exit code: see [`EXIT_CODES`]. A missing input is not a usage error (2), so that scripts can tell a missing
    /// file from a wrong command line.
    pub(crate) fn code(&self) -> u8 {
        match self {
            Self::Interrupted { .. } | Self::Engine(Error::Interrupted) => {
                128 + signals::received().unwrap_or(libc::SIGINT as u8)
            }
            Self::Engine(e) if e.is_closed_pipe() => 0,
            Self::Engine(Error::OutputExists(_) | Error::NotAnOutput(_)) => 5,
            _ if self.is_denied() => 4,
            Self::Engine(e) => engine_code(e),
            Self::Arguments(e) => u8::try_from(e.exit_code()).unwrap_or(2),
            Self::Usage(_) => 2,
            Self::File { .. } | Self::Output(_) | Self::System(..) | Self::Bug(_) => 1,
            Self::NoTable(_) | Self::Table(_) => 1,
            #[cfg(feature = "cluster")]
            Self::Node(_) | Self::Admin(_) | Self::Boot(_) | Self::Cluster(_) | Self::Rejected(_) => 1,
            #[cfg(feature = "kubernetes")]
            Self::Kubernetes(_) => 1,
            #[cfg(feature = "cluster")]
            Self::Refused(crate::client::ErrorKind::OutputExists, _) => 5,
            #[cfg(feature = "cluster")]
            Self::Refused(..) => 1,
            #[cfg(feature = "cluster")]
            Self::Detached(_) => 130,
            #[cfg(feature = "cluster")]
            Self::Job(_) => 3,
            #[cfg(any(feature = "cluster", feature = "scripts"))]
            Self::Reported(code) => *code,
        }
    }

    /// The failure as JSON for the Python package, which maps each `kind` to an exception class in `_client/errors.py`.
    pub(crate) fn as_json(&self) -> serde_json::Value {
        use input::Error::{EmptyFolder, Missing, NoMatch, NoObjects};
        let kind = match (self, self.code()) {
            (
                Self::Engine(Error::Input(Missing { .. } | NoMatch { .. } | EmptyFolder { .. } | NoObjects { .. }))
                | Self::NoTable(_),
                _,
            ) => "no_input",
            (Self::Engine(Error::Code(_) | Error::Accident(Accident::CallsFailed { .. })), _) => "task",
            #[cfg(feature = "cluster")]
            (Self::Refused(crate::client::ErrorKind::NotFound, _), _) => "no_input",
            #[cfg(feature = "cluster")]
            (Self::Refused(crate::client::ErrorKind::Denied, _), _) => "denied",
            #[cfg(feature = "cluster")]
            (Self::Refused(..) | Self::Cluster(_) | Self::Rejected(_), 1) => "cluster",
            (_, 2) => "usage",
            (_, 3) => "data",
            (_, 4) => "denied",
            (_, 5) => "output_exists",
            _ => "",
        };
        let message = self.message();
        let invalid = if let Self::Arguments(e) = self { invalid_value(e) } else { None };
        serde_json::json!({
            "error": message.as_str(), "code": self.code(), "kind": kind, "place": message.place(), "worded": message,
            "invalid": invalid,
        })
    }

    fn is_denied(&self) -> bool {
        let denied = |e: &io::Error| e.kind() == io::ErrorKind::PermissionDenied;
        self.causes().filter_map(|e| e.downcast_ref::<io::Error>()).any(denied)
    }

    fn causes(&self) -> impl Iterator<Item = &(dyn std::error::Error + 'static)> {
        std::iter::successors(self.source(), |e| (*e).source())
    }

    /// The error in one line, with the causes that its text does not already contain.
    pub(crate) fn line(&self) -> String {
        self.message().into()
    }

    /// Like [`Failure::line`], with its advice and its place.
    pub(crate) fn message(&self) -> Message {
        match self {
            Self::Arguments(e) => return usage_line(&e.render().to_string()).into(),
            Self::Engine(error @ Error::Read { source, .. }) => {
                // A codec error already includes the file name, the position and advice, so use it as it is.
                if let Some(e) = source.get_ref().and_then(|e| e.downcast_ref::<codec::Error>()) {
                    let place = error.message().place().cloned().unwrap_or_default();
                    return Message::of(e).map_text(one_line).at(place);
                }
            }
            _ => {}
        }

        let mut message = if let Self::Engine(e) = self { e.message() } else { Message::of(self) };
        for cause in self.causes() {
            let cause = cause.to_string();
            if !message.contains(&cause) {
                message = message + ": " + cause;
            }
        }
        message.map_text(one_line)
    }
}

#[cfg(feature = "cluster")]
impl From<crate::client::Error> for Failure {
    fn from(error: crate::client::Error) -> Self {
        use crate::client::ErrorKind::Settings;
        use crate::client::error::Cause;
        let kind = error.kind();
        let message = error.message();
        match error.cause {
            Cause::Text(_) if kind == Settings => Self::Usage(message.into()),
            Cause::Text(_) => Self::Cluster(message.into()),
            Cause::Call(outcome) => Self::of_call(&outcome, ""),
            Cause::File { action, path, source } => Self::File { action, path, source },
            Cause::Job(_) => Self::Job(message),
        }
    }
}

#[cfg(feature = "cluster")]
impl Failure {
    /// The failure of a call to a cluster. `suffix` ends its message.
    pub(crate) fn of_call(outcome: &gristmill_raft::net::Error, suffix: &str) -> Self {
        use gristmill_raft::net::Error::{NotSent, Refused, Unknown};
        match outcome {
            Refused(why) => Self::Rejected(format!("{why}{suffix}")),
            NotSent(why) => Self::Cluster(format!("{why}{suffix}")),
            Unknown(_) => Self::Cluster(format!("{outcome}{suffix}")),
        }
    }
}

fn engine_code(error: &Error) -> u8 {
    match error {
        Error::Usage(_) | Error::Setting(_) => 2,
        Error::Input(
            input::Error::Pattern { .. }
            | input::Error::PatternNotUtf8 { .. }
            | input::Error::StdinTwice
            | input::Error::Nameless,
        ) => 2,
        Error::Input(input::Error::Remote { source, .. }) if source.kind() == io::ErrorKind::InvalidInput => 2,
        Error::Open { .. } | Error::Read { .. } | Error::Shrank { .. } | Error::Ragged { .. } => 3,
        // Binary data is detected before the job starts for files (exit code 1), but only while the job runs
        // for standard input, so there it counts as a job failure.
        Error::Binary { name } if name == input::STDIN_NAME => 3,
        Error::BadRecord { .. } | Error::Panic { .. } | Error::Code(_) | Error::Segment(_) => 3,
        Error::Counters { .. } | Error::Unfit { .. } | Error::Accident(_) => 3,
        _ => 1,
    }
}

/// Prints help or version text. Clap does the printing, because it knows whether to use colours.
fn print_help(e: &clap::Error) -> Result<(), Failure> {
    if !e.use_stderr() {
        stdout::check()?;
    }
    let printed = e.print().and_then(|()| io::stdout().flush());
    match printed {
        Err(error) if !e.use_stderr() && error.kind() != io::ErrorKind::BrokenPipe => Err(Error::Stdout(error).into()),
        _ => Ok(()),
    }
}

/// The flag whose value clap has refused, that value, and the reason. `None` for its other errors.
fn invalid_value(e: &clap::Error) -> Option<serde_json::Value> {
    let usage = e.get(ContextKind::InvalidArg)?.to_string();
    let flag = usage.strip_prefix("--")?.split([' ', '=', '[']).next()?;
    let value = e.get(ContextKind::InvalidValue)?.to_string();
    let why = match std::error::Error::source(e) {
        Some(source) => source.to_string(),
        None => format!("possible values: {}", e.get(ContextKind::ValidValue)?),
    };
    Some(serde_json::json!({"flag": flag, "value": value, "why": why}))
}

/// Whether the clap error is really help or version text, either requested or shown for an incomplete command.
fn is_help(e: &clap::Error) -> bool {
    use ErrorKind::{DisplayHelp, DisplayHelpOnMissingArgumentOrSubcommand, DisplayVersion};
    matches!(e.kind(), DisplayHelp | DisplayVersion | DisplayHelpOnMissingArgumentOrSubcommand)
}

/// Joins clap's lines into one: the error and the hints, without the usage.
fn usage_line(text: &str) -> String {
    let mut out = flags_problem(text);
    if let Some(usage) = text.lines().find_map(|line| line.trim().strip_prefix("Usage: ")) {
        let words = usage.split_whitespace().take_while(|word| !word.starts_with(['[', '<', '-']));
        let command = words.collect::<Vec<_>>().join(" ");
        out += &format!("; see '{command} --help'");
    }
    one_line(&out)
}

/// Escapes control characters, which names of files may contain.
pub(crate) fn one_line(text: &str) -> String {
    let mut line = String::new();
    for c in text.chars() {
        if c.is_control() {
            line.extend(c.escape_default());
        } else {
            line.push(c);
        }
    }
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clap_errors_become_one_line() {
        let text = "error: unexpected argument '--fo' found\n\n  tip: a similar argument exists: '--foo'\n\n\
                    Usage: gristmill run top [OPTIONS] [INPUT]...\n\nFor more information, try '--help'.\n";
        let line = "unexpected argument '--fo' found; tip: a similar argument exists: '--foo'; \
                    see 'gristmill run top --help'";
        assert_eq!(usage_line(text), line);
        let text = "error: the following required arguments were not provided:\n  <PATTERN>\n\nUsage: g run x <A>\n";
        assert_eq!(
            usage_line(text),
            "the following required arguments were not provided: <PATTERN>; see 'g run x --help'"
        );
        let text = "error: unexpected argument '-j' found\n\n  tip: to pass '-j' as a value, use '-- -j'\n\n\
                    Usage: g run top [OPTIONS] [INPUT]...\n";
        assert_eq!(usage_line(text), "unexpected argument '-j' found; see 'g run top --help'");
        assert_eq!(usage_line("error: no such shape\n\nFor more information, try '--help'.\n"), "no such shape");
    }

    #[test]
    fn control_characters_are_escaped() {
        assert_eq!(one_line("a\nb\x1b[2Jé"), "a\\nb\\u{1b}[2Jé");
    }

    #[test]
    fn permission_errors_exit_with_4() {
        let denied = || io::Error::from(io::ErrorKind::PermissionDenied);
        let path = PathBuf::from("x");
        let failures: &[Failure] = &[
            #[cfg(feature = "cluster")]
            crate::client::Error::file("read", "x", denied()).into(),
            Error::Read { name: "x".into(), offset: 0, source: denied() }.into(),
            Error::Write { action: "write", path: path.clone(), source: denied() }.into(),
            Error::Input(input::Error::Folder { path: path.clone(), source: denied() }).into(),
            Failure::File { action: "read", path, source: denied() },
        ];
        for failure in failures {
            assert_eq!(failure.code(), 4, "{failure:?}");
            assert_eq!(failure.line().matches("denied").count(), 1, "{}", failure.line());
        }
    }
}
