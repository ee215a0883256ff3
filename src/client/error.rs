//! The client's error type. It has a kind that programs can match on, and a one-line message for people.

use std::path::PathBuf;
use std::time::Duration;
use std::{fmt, io};

use gristmill_cluster::control::message::of_job_error;
use gristmill_engine::error::{Advice, Message};
use gristmill_raft::net::Error as Outcome;
use gristmill_server::net::grpc_status;
use tonic::{Code, Status};

use super::api;

/// An error of the client. It displays as one line, which includes advice on what to do if there is any.
#[derive(Debug)]
pub struct Error {
    pub(super) kind: ErrorKind,
    pub(crate) cause: Cause,
    /// Whether a master has answered that its store fails temporarily.
    #[cfg_attr(not(feature = "scripts"), expect(dead_code, reason = "only sessions repeat their transfers"))]
    pub(crate) is_store_outage: bool,
    /// What a master has answered, with its advice and its place. Empty for other errors.
    pub(crate) refusal: Message,
}

/// The kinds of errors.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum ErrorKind {
    /// An address, a certificate, a context or a token cannot be used.
    Settings,
    /// A file of this machine, or the content of an upload, cannot be read or written. `source()` has the cause.
    Io,
    /// No master answers. Nothing was sent.
    Unreachable,
    /// The cluster cannot serve the call now, for example because it has no leader. Nothing was changed.
    Unavailable,
    /// The call may or may not have been carried out.
    Unknown,
    /// The request is wrong; repeating it cannot succeed.
    Invalid,
    /// There is no valid token, or the user's name or password is wrong.
    Unauthenticated,
    /// The user lacks a right, or must change the password first.
    Denied,
    /// The job or file does not exist, or the user may not see it.
    NotFound,
    /// The file exists, or the submission's key is in use for another job.
    Conflict,
    /// The job's output exists.
    OutputExists,
    /// A quota or limit is reached.
    Limit,
    /// The current state does not allow the call, as when a job that has completed is cancelled.
    State,
    /// No worker offers the job's app with the capabilities that the job requires.
    NoWorker,
    /// Data has a wrong checksum.
    Damaged,
    /// The job has failed. [`Error::job`] has its status.
    JobFailed,
    /// The job was cancelled. [`Error::job`] has its status.
    JobCancelled,
}

/// The details of an error. The command line uses them to build its own messages.
#[derive(Debug)]
pub(crate) enum Cause {
    Text(String),
    Call(Outcome),
    File { action: &'static str, path: PathBuf, source: io::Error },
    Job(Box<api::JobStatus>),
}

impl Error {
    /// The kind of the error.
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }

    /// The last status of a job that has failed or was cancelled.
    pub fn job(&self) -> Option<&api::JobStatus> {
        match &self.cause {
            Cause::Job(status) => Some(status),
            _ => None,
        }
    }

    /// The text of the error, with its advice and its place.
    pub(crate) fn message(&self) -> Message {
        let text = self.to_string();
        match &self.cause {
            Cause::Job(status) => why_it_ended(status),
            _ if self.refusal.as_str() == text => self.refusal.clone(),
            _ => text.into(),
        }
    }

    pub(super) fn with_cause(kind: ErrorKind, cause: Cause) -> Self {
        Self { kind, cause, is_store_outage: false, refusal: Message::default() }
    }

    pub(super) fn new(kind: ErrorKind, text: impl ToString) -> Self {
        Self::with_cause(kind, Cause::Text(text.to_string()))
    }

    pub(super) fn settings(text: impl ToString) -> Self {
        Self::new(ErrorKind::Settings, text)
    }

    pub(crate) fn file(action: &'static str, path: impl Into<PathBuf>, source: io::Error) -> Self {
        Self::with_cause(ErrorKind::Io, Cause::File { action, path: path.into(), source })
    }

    pub(super) fn late(limit: Duration) -> Self {
        Self::with_cause(ErrorKind::Unknown, Cause::Call(Outcome::Unknown(format!("no answer within {limit:?}"))))
    }
}

impl From<Status> for Error {
    fn from(status: Status) -> Self {
        let outcome = grpc_status::outcome(&status);
        let kind = match status.code() {
            _ if matches!(outcome, Outcome::NotSent(_)) => ErrorKind::Unreachable,
            // A status with a source comes from the local network stack, not from the server.
            _ if std::error::Error::source(&status).is_some() => ErrorKind::Unknown,
            _ if grpc_status::is_postponed(&status) => ErrorKind::Unavailable,
            _ if grpc_status::output_exists(&status) => ErrorKind::OutputExists,
            Code::InvalidArgument | Code::Unimplemented | Code::OutOfRange => ErrorKind::Invalid,
            Code::Unauthenticated => ErrorKind::Unauthenticated,
            Code::PermissionDenied => ErrorKind::Denied,
            Code::NotFound => ErrorKind::NotFound,
            Code::AlreadyExists => ErrorKind::Conflict,
            Code::ResourceExhausted => ErrorKind::Limit,
            Code::FailedPrecondition => ErrorKind::State,
            Code::DataLoss => ErrorKind::Damaged,
            _ => ErrorKind::Unknown,
        };
        let (problem, next_step) = grpc_status::message_and_next_step(&status);
        let refusal = with_next_step(problem, next_step);
        Self { kind, cause: Cause::Call(outcome), is_store_outage: grpc_status::is_store_outage(&status), refusal }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.cause {
            Cause::Call(outcome @ Outcome::Unknown(_)) if self.kind == ErrorKind::Unknown => outcome.fmt(f),
            Cause::Call(Outcome::NotSent(text) | Outcome::Unknown(text) | Outcome::Refused(text))
            | Cause::Text(text) => f.write_str(text),
            Cause::File { action, path, .. } => write!(f, "cannot {action} {}", path.display()),
            Cause::Job(status) => f.write_str(&why_it_ended(status)),
        }
    }
}

impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match &self.cause {
            Cause::File { source, .. } => Some(source),
            _ => None,
        }
    }
}

fn why_it_ended(job: &api::JobStatus) -> Message {
    let Some(error) = &job.error else {
        let state = job.state().as_str_name().trim_start_matches("JOB_STATE_").to_lowercase();
        return format!("the job ended in state '{state}'").into();
    };
    let (problem, next_step) = of_job_error(error);

    // A retry would run the job's old code, so advise resubmitting instead.
    let has_code = job.spec.as_ref().and_then(|spec| spec.app.as_ref()).is_some_and(|app| !app.files.is_empty());
    let next_step = next_step.worded(|advice| match advice {
        Advice::RetryJob if has_code => Some("submit it again (a retry runs the old code)"),
        _ => None,
    });
    with_next_step(problem, next_step)
}

fn with_next_step(problem: Message, next_step: Message) -> Message {
    if next_step.is_empty() { problem } else { problem + "; " + next_step }
}
