//! The environment of a node: the only interface through which masters and workers reach the outside world. Production
//! implements it with Tokio, gRPC, files and rayon, and the simulator with virtual versions of them. Code in `node`
//! must not use any other clock, source of randomness or thread.

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use clap::Command;
use gristmill_proto::internal::v1 as proto;
use gristmill_proto::internal::v1::failure::Cause;
use gristmill_proto::v1::{JobState, job_error::Reason};
use gristmill_raft::runtime::AsyncRuntime;

use super::point::Point;
use super::rpc::Net;
use super::secrets::{self, JobSecret, Mask};
use crate::auth::Secret;
use crate::control::ids::{AttemptId, Stage};
use crate::control::limits::LEVEL;
use crate::store::Store;
use gristmill_engine::error::flags_problem;
use gristmill_engine::exec::Exec;
use gristmill_engine::job::Job;
use gristmill_engine::registry::{Entry, Files};
use gristmill_engine::scratch::Scratch;

/// The environment of a node, real or simulated.
pub trait Env: Clone + Send + Sync + 'static {
    /// Clock, tasks, channels, randomness.
    type Rt: AsyncRuntime;
    /// Calls to other nodes.
    type Net: Net;
    /// The store that all nodes share.
    type Store: Store;

    /// Calls to other nodes.
    fn net(&self) -> &Self::Net;

    /// The store that all nodes share: inputs, outputs, plans, history.
    fn store(&self) -> &Self::Store;

    /// This node's own disk.
    fn scratch(&self) -> &Arc<dyn Scratch>;

    /// Apps compiled into this program.
    fn apps(&self) -> &Apps;

    /// Runs CPU work on about `bytes` of data outside the runtime's tasks. Returns `None` if it panicked.
    fn offload<T: Send + 'static>(
        &self,
        bytes: u64,
        work: impl FnOnce(&dyn Exec) -> T + Send + 'static,
    ) -> impl Future<Output = Option<T>> + Send;

    /// Like `offload`, but the work may also use the CPU core of an idle task slot.
    fn offload_borrowing<T: Send + 'static>(
        &self,
        bytes: u64,
        work: impl FnOnce(&dyn Exec) -> T + Send + 'static,
    ) -> impl Future<Output = Option<T>> + Send {
        self.offload(bytes, work)
    }

    /// Runs blocking disk work on a separate thread, because runtime tasks, such as heartbeats, must not block.
    /// Returns `None` if the work panicked.
    fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = Option<T>> + Send;

    /// Like `blocking`, for password hashes, which saturate a core and must not delay other work. Returns `None` if
    /// the work panicked.
    fn hashing<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = Option<T>> + Send {
        self.blocking(work)
    }

    /// Milliseconds since 1970 by this machine's clock, which may be wrong. Use it only for display, and for timestamps
    /// that must stay meaningful beyond this machine.
    fn wall_ms(&self) -> u64;

    /// Reports an event that an operator may want to see.
    fn note(&self, note: Note);

    /// The recent load of this node's machine, for people. Must not block.
    fn load(&self) -> Option<gristmill_proto::v1::WorkerLoad> {
        None
    }

    /// Highest feature level whose commands this node understands.
    fn level(&self) -> u32 {
        LEVEL
    }

    /// Bytes per message when a reducer fetches a segment, at least 1.
    fn piece(&self) -> usize {
        1 << 20
    }

    /// Called at each [`Point`]. To simulate a crash at that point, tests and the simulator do not return from this
    /// call.
    fn reached(&self, _: Point) {}

    /// Called for each command that this master proposed and the log committed. The simulator uses it to count commands
    /// by kind.
    fn committed(&self, _command: &impl prost::Message) {}
}

/// Events on a node that an operator may want to see.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Note {
    /// The leader accepted this worker's registration.
    Registered {
        /// Id of this registration.
        incarnation: u64,
    },
    /// The leader has fenced this worker, that is, declared its registration invalid. The worker drops its state and
    /// registers again.
    Fenced {
        /// The leader's reason.
        why: String,
    },
    /// This master began to lead.
    Leads {
        /// The new term.
        term: u64,
    },
    /// This master stopped leading.
    Follows {
        /// The term in which it led.
        term: u64,
    },
    /// A job was submitted. Only the leader emits this variant and the following ones up to [`Note::WorkerLeft`].
    /// Changes that were applied while there was no leader are not reported.
    JobSubmitted {
        job: String,
        /// The user who submitted it.
        user: Arc<str>,
        /// Name of its app, or the name under which the app was pushed.
        app: String,
    },
    /// The leader assigned the first task of a job to a worker.
    JobBegun {
        job: String,
        /// Time since it was submitted.
        waited: Duration,
    },
    /// A job has ended.
    JobEnded {
        job: String,
        /// Completed, failed or cancelled.
        state: JobState,
        /// Why it did not complete. The details are only in the job's status, because they may contain text from user
        /// code.
        reason: Reason,
        /// Time since it was submitted.
        took: Duration,
    },
    /// An attempt failed, or its worker handed it back unfinished.
    AttemptFailed {
        job: String,
        /// Stage of the task.
        stage: Stage,
        /// Number of the map task or of the part.
        partition: u32,
        attempt: AttemptId,
        worker: String,
        /// Cause of the failure, such as the app or the worker.
        cause: Cause,
    },
    /// A worker joined the cluster.
    WorkerJoined {
        worker: String,
        /// Maximum concurrent tasks.
        slots: u32,
    },
    /// A worker left the cluster.
    WorkerLeft { worker: String, how: Leaving },
    /// An attempt has ended on this worker.
    AttemptEnded {
        /// Stage of its task.
        stage: Stage,
        end: AttemptEnd,
        /// Time since this worker received it.
        took: Duration,
        /// Bytes that a successful attempt read: input of a map, segments of a reduce.
        input_bytes: u64,
        /// Bytes spilled to scratch because the task did not fit into memory.
        spilled_bytes: u64,
    },
    /// The first user was created, with the administrator role.
    FirstUser {
        name: String,
        /// The file with the generated password, if none was configured.
        password_file: Option<String>,
    },
    /// One of the leader's operations on a job failed, and will be retried.
    StepError {
        job: String,
        /// The operation, as a phrase that goes before "job", such as "publishing".
        doing: &'static str,
        /// The error, in one line.
        why: String,
    },
    /// An operation failed, and will be retried or skipped.
    Trouble {
        /// The error, in one line.
        what: String,
    },
}

/// How a worker left the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Leaving {
    /// The worker ended after a drain, once none of its results were needed any more.
    Drained,
    /// The worker registered again after a restart or a lost connection.
    Replaced,
    /// The worker's lease expired, or its pod ended. Tasks whose results were only on this worker run again.
    Lost,
}

/// Outcome of an attempt, as its worker sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AttemptEnd {
    Done,
    Failed,
    /// The leader cancelled the attempt, or the worker is draining.
    Stopped,
}

/// The apps of a build by name, the digest of that build, and the secrets that jobs may request.
pub struct Apps {
    entries: BTreeMap<String, Entry>,
    build: String,
    secrets: Vec<JobSecret>,
}

impl Apps {
    /// Takes the apps and the digest of their build, in hexadecimal.
    pub fn new(entries: impl IntoIterator<Item = Entry>, build: impl Into<String>) -> Self {
        let entries = entries.into_iter().chain([Entry::care()]);
        let entries = entries.map(|entry| (entry.name().to_string(), entry)).collect();
        Self { entries, build: build.into(), secrets: Vec::new() }
    }

    /// Sets the secrets that jobs may request.
    #[must_use]
    pub fn with_secrets(self, secrets: Vec<JobSecret>) -> Self {
        Self { secrets, ..self }
    }

    pub(super) fn secret(&self, name: &str) -> Option<&JobSecret> {
        self.secrets.iter().find(|secret| secret.name == name)
    }

    /// Whether an app starts processes, and so can receive environment variables.
    pub(super) fn takes_variables(&self, name: &str) -> bool {
        self.has_flag(name, "cmdenv")
    }

    /// Reads the values of these secrets. Returns the flags that pass them to an app's processes, and the mask that
    /// hides them in text.
    pub(super) fn secret_flags(&self, names: &[String]) -> Result<(Vec<String>, Mask), String> {
        let read = |name: &String| match self.secret(name).and_then(|secret| secret.read.as_ref()) {
            Some(read) => read().map_err(|why| format!("the worker cannot read the secret {name}: {why}")),
            None => Err(format!("the worker lacks the secret {name}; start it with --secret {name},file=FILE")),
        };
        let values = names.iter().map(read).collect::<Result<Vec<_>, _>>()?;

        let mut flags = Vec::new();
        for (name, value) in names.iter().zip(&values) {
            flags.push(format!("--cmdenv={name}={}", value.expose()));
        }
        if !names.is_empty() {
            flags.push(format!("--cmdenv={}={}", secrets::NAMES, names.join(",")));
        }
        Ok((flags, Mask::new(values.iter().map(Secret::expose))))
    }

    fn has_flag(&self, name: &str, id: &str) -> bool {
        let Some(entry) = self.entries.get(name) else { return false };
        entry.command().get_arguments().any(|flag| flag.get_id() == id)
    }

    pub(crate) fn offers(&self) -> Vec<proto::AppOffer> {
        let offer = |name: &String| proto::AppOffer { name: name.clone(), build: self.build.clone() };
        self.entries.keys().map(offer).collect()
    }

    /// All apps, by name.
    pub fn entries(&self) -> &BTreeMap<String, Entry> {
        &self.entries
    }

    /// Whether there is an app of this name.
    pub fn has(&self, name: &str) -> bool {
        self.entries.contains_key(name)
    }

    /// The flag that passes the name of the job's user to the app. `None` unless the app needs the name, to keep state
    /// between jobs of the same user. Passing the flag twice is an error, so a job cannot impersonate another user by
    /// adding the flag itself.
    pub(crate) fn user_flag(&self, name: &str, user: &str) -> Option<String> {
        if self.has_flag(name, "worker.user") { Some(format!("--worker-user={user}")) } else { None }
    }

    /// Creates a job from an app's flags and the files that these flags refer to.
    ///
    /// # Errors
    /// Returns a one-line description of the error in the flags.
    pub fn job(&self, name: &str, arguments: &[String], files: Files<'_>) -> Result<Box<dyn Job>, String> {
        let entry = self.entries.get(name).ok_or_else(|| format!("this build has no app '{name}'"))?;
        let command: Command = entry.command().no_binary_name(true).disable_help_flag(true);
        let describe = |e: clap::Error| format!("app {name}: {}", flags_problem(&e.to_string()));
        let matches = command.try_get_matches_from(arguments).map_err(describe)?;
        entry.job(&matches, files).map_err(describe)
    }
}
