//! Applies commands to the replicated state, in log order and identically on every master. No other code writes the
//! state.
//!
//! `apply` accepts any input: an invalid command changes nothing, and its reply says why. The one exception is a
//! command that this build does not understand. Skipping such a command would silently make this node diverge from the
//! other masters, so `apply` returns [`Halt`], and the node must exit.
//!
//! Each submodule handles one group of commands: `submit` (new jobs), `passes` (passes of jobs with steps), `restart`
//! (moving a job to another build), `stream` (a stream's read position), `end` (ending jobs), `interrupted` (the
//! attempts that a job's end has stopped), `workers`, `tasks`, `access` (users), `sessions`, `pools` (worker pools) and
//! `audit` (the audit log). `restored` handles no command: it turns a backup's state into the initial state of a new
//! cluster, before there is a log.

mod access;
mod audit;
mod end;
mod interrupted;
mod passes;
mod pools;
mod restart;
mod restored;
mod sessions;
mod stream;
mod submit;
mod tasks;
mod workers;

use std::sync::Arc;

use gristmill_proto::internal::v1 as wire;
use gristmill_proto::internal::v1::command::Action;
use gristmill_proto::internal::v1::reply::Outcome;
use prost::Message as _;

pub(crate) use audit::bounded;
pub use restored::Ended;

use super::ids::TaskId;
use super::limits;
use super::refusal::Decision;
use super::state::State;
use super::task::truncate;

/// Why the node must exit at once, without taking a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Halt {
    /// The entry is not a valid command, or a later release added the command.
    #[error(
        "this release (feature level {}) does not know the command at log index {index}; \
         run a newer release on this master",
        limits::LEVEL
    )]
    Unknown {
        /// Log index of the command.
        index: u64,
    },
    /// The command needs a higher feature level than this build has.
    #[error(
        "the command at log index {index} needs feature level {level}, but this release has {}; \
         run a newer release on this master",
        limits::LEVEL
    )]
    Level {
        /// Log index of the command.
        index: u64,
        /// Feature level that the command needs.
        level: u32,
    },
}

/// Result of applying a command.
#[derive(Clone, Debug, PartialEq)]
pub struct Applied {
    /// Reply to the proposer.
    pub reply: wire::Reply,
    /// The parts of the state that changed. The leader uses them to update its own view.
    pub changes: Vec<Change>,
}

/// A part of the state that was changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// A job was created or archived, or its state or epoch changed.
    Job(u64),
    /// A task's result or failures changed.
    Task(TaskId),
    /// A worker registered, began to drain, or was removed.
    Worker(u64),
    /// The record of a pool changed.
    Pools,
}

const ACCEPTED: Outcome = Outcome::Accepted(wire::Accepted { already: false });
const ALREADY: Outcome = Outcome::Accepted(wire::Accepted { already: true });

/// Context of the command that is being applied.
struct ApplyContext {
    index: u64,
    /// The cluster's id; 0 before the first command.
    cluster: u64,
    /// The cluster's feature level.
    level: u32,
    /// The highest timestamp of any command so far, in milliseconds since 1970.
    now_ms: u64,
    principal: Arc<str>,
    /// The principal's session id. `from` is the address that the call came from.
    session: u64,
    from: Arc<str>,
    /// Whether the principal authenticated as a service account.
    account: bool,
    changes: Vec<Change>,
}

impl State {
    /// Applies the command at `index` of the log.
    ///
    /// # Errors
    /// [`Halt`]: this build does not understand the command. The state is unchanged, and must not be used any more.
    pub fn apply(&mut self, index: u64, command: &[u8]) -> Result<Applied, Halt> {
        let command = wire::Command::decode(command).map_err(|_| Halt::Unknown { index })?;
        if command.level > self.understands.level {
            return Err(Halt::Level { index, level: command.level });
        }

        let action = command.action.ok_or(Halt::Unknown { index })?;
        check_understood(index, &action, self.understands.level)?;

        // Time never goes back, so a leader whose clock is far ahead advances it permanently.
        self.now_ms = self.now_ms.max(command.now_ms);
        self.applied = index;

        let mut cx = ApplyContext {
            index,
            cluster: self.cluster,
            level: self.level,
            now_ms: self.now_ms,
            principal: truncate(command.principal, limits::SHORT_NAME_BYTES).into(),
            session: command.session,
            from: truncate(command.from, limits::LONG_NAME_BYTES).into(),
            account: command.account,
            changes: Vec::new(),
        };

        let audited = audit::audited(self.cluster, &action);
        let outcome = self.act(&mut cx, action).unwrap_or_else(Outcome::Refused);
        if let Some((action, target)) = audited {
            self.access.audit_command(&cx, action, target, &outcome);
        }
        Ok(Applied { reply: wire::Reply { outcome: Some(outcome) }, changes: cx.changes })
    }

    /// Dispatches a command to the part of the state that it changes. `State` handles submissions itself, because they
    /// change several parts.
    fn act(&mut self, cx: &mut ApplyContext, action: Action) -> Decision<Outcome> {
        match action {
            Action::InitCluster(init) => Ok(self.init(&init)),
            Action::RaiseLevel(raise) => Ok(self.raise(raise.level)),
            Action::SubmitJob(submit) => self.submit(cx, submit),
            Action::RetryJob(retry) => self.retry(cx, &retry),
            Action::PlanJob(plan) => self.jobs.plan(cx, plan),
            Action::StartPass(start) => self.jobs.start_pass(cx, start),
            Action::RestartJob(restart) => self.jobs.restart(cx, restart),
            Action::ReadParts(read) => self.jobs.read_parts(cx, read),
            Action::CancelJob(cancel) => self.jobs.cancel(cx, cancel),
            Action::JobPublished(published) => self.jobs.published(cx, published.job),
            Action::FailJob(fail) => self.jobs.fail(cx, fail),
            Action::NoteInterrupted(note) => self.jobs.note_interrupted(cx, &note),
            Action::ArchiveJob(archive) => self.jobs.archive_job(cx, &archive),
            Action::RegisterWorker(info) => self.workers.register(cx, &mut self.jobs, info),
            Action::RemoveWorker(remove) => Ok(self.workers.remove_worker(cx, &mut self.jobs, remove)),
            Action::DrainWorker(drain) => self.workers.drain(cx, &mut self.jobs, drain),
            Action::WorkerDrained(drained) => self.workers.worker_drained(cx, &mut self.jobs, drained.incarnation),
            Action::TaskChanges(changes) => Ok(self.jobs.change_tasks(cx, &self.workers, changes)),
            Action::AddUser(add) => self.access.add_user(cx, add),
            Action::ChangeUser(change) => self.access.change_user(cx, change),
            Action::RemoveUser(remove) => self.access.remove_user(cx, &remove.name),
            Action::OpenSession(open) => self.access.open_session(cx, open),
            Action::RefreshSession(refresh) => self.access.refresh_session(cx, refresh),
            Action::EndSessions(end) => self.access.end_sessions(cx, &end),
            Action::PutRole(role) => self.access.put_role(cx, &role),
            Action::RemoveRole(role) => self.access.remove_role(cx, &role.name),
            Action::RotateKeys(rotate) => self.access.rotate_keys(cx, rotate),
            Action::SetPolicy(policy) => self.access.set_policy(policy),
            Action::NoteAudit(note) => self.access.note_audit(cx, note),
            Action::ArchiveAudit(archive) => self.access.archive_audit(archive.upto),
            Action::LearnPool(pool) => self.workers.learn_pool(cx, pool),
            Action::SetPool(set) => self.workers.set_pool(cx, &set),
            Action::RemovePool(remove) => Ok(self.workers.remove_pool(cx, &remove.name)),
        }
    }

    fn init(&mut self, init: &wire::InitCluster) -> Outcome {
        if self.cluster != 0 {
            return ALREADY;
        }
        self.cluster = init.cluster.max(1);
        self.level = init.level.max(1);
        ACCEPTED
    }

    fn raise(&mut self, level: u32) -> Outcome {
        if level <= self.level {
            return ALREADY;
        }
        self.level = level;
        ACCEPTED
    }
}

/// The feature level that a node needs to apply a command.
pub(crate) fn level(action: &Action) -> u32 {
    match action {
        Action::NoteInterrupted(_) => limits::INTERRUPTED_LEVEL,
        Action::SubmitJob(wire::SubmitJob { spec: Some(spec), .. }) => super::spec::level(spec),
        _ => 1,
    }
}

/// Checks that this build knows all fields of a command.
fn check_understood(index: u64, action: &Action, max_level: u32) -> Result<(), Halt> {
    match action {
        Action::TaskChanges(changes) if changes.changes.iter().any(|change| change.what.is_none()) => {
            Err(Halt::Unknown { index })
        }
        Action::InitCluster(wire::InitCluster { level, .. }) | Action::RaiseLevel(wire::RaiseLevel { level })
            if *level > max_level =>
        {
            Err(Halt::Level { index, level: *level })
        }
        _ => Ok(()),
    }
}
