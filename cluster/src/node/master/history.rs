//! Serves job histories and task logs, both for running and for ended jobs. All logs, and the histories of archived
//! jobs, are read from the store.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use gristmill_engine::knob;
use gristmill_proto::internal::v1 as wire;
use gristmill_proto::v1 as api;
use prost::Message as _;

use super::consensus::Consensus;
use super::driver::Driver;
use super::error::{no_job, refused};
use super::jobs::{Jobs, sees};
use super::{ApiError, Code, MasterEnv};
use crate::control::rights::{Principal, visible};
use crate::control::{commit, history};
use crate::node::objects;
use crate::store::{self, Kind, Name};

/// Maximum size of the logs that one call reads and sorts by time, in bytes.
const MAX_BYTES: u64 = 64 << 20;

/// Serves the histories and logs of jobs.
pub(super) struct History<'n, E: MasterEnv> {
    pub(super) env: &'n E,
    pub(super) consensus: &'n Consensus<E>,
    pub(super) driver: &'n Arc<Driver<E>>,
    pub(super) jobs: Jobs<'n, E>,
}

impl<E: MasterEnv> History<'_, E> {
    /// Serves `Jobs.History`: the events of a job from `from_ms` on, oldest first.
    pub(super) async fn events(
        &self,
        who: &Principal,
        job: &str,
        from_ms: u64,
    ) -> Result<Vec<api::JobEvent>, ApiError> {
        self.consensus.confirm().await?;
        let number = self.jobs.number(job)?;

        // Read the state and the running attempts under one lock, so that no attempt appears as both running and
        // finished.
        let leading = self.driver.leading().as_ref().map(|leading| {
            let master = &leading.master;
            (master.job(number), master.assignment_events(number, from_ms))
        });
        let state = self.consensus.state();
        let (record, running) = leading.unwrap_or_else(|| (state.job(number).cloned(), Vec::new()));

        let Some(record) = record else {
            let archived = self.jobs.archived_history(job, number).await?;
            let owner = archived.status.unwrap_or_default().principal;
            if !sees(who, &owner) {
                return Err(no_job(job));
            }
            let events = archived.events.into_iter().filter(|event| event.time_ms >= from_ms).collect();
            return Ok(visible::events(who, &owner, events));
        };

        if !sees(who, &record.principal) {
            return Err(no_job(job));
        }

        // Building the history of a large job is slow, so it must not block the runtime's tasks.
        let who = who.clone();
        let built = self.env.blocking(move || {
            let mut events = history::events(state.cluster(), &record, from_ms);
            events.extend(running);
            events.sort_by_key(|event| event.time_ms);
            visible::events(&who, &record.principal, events)
        });
        built.await.ok_or_else(|| {
            refused(Code::Unknown, format!("building the history of job {job} panicked"), "see the master's log")
        })
    }

    /// A reader of the logs of all tasks of a job, or of a single task if `task` is given, as in "map 12".
    pub(super) fn logs(&self, who: &Principal, job: &api::JobStatus, task: &str) -> Result<LogReader<E>, ApiError> {
        self.jobs.require_data_right(who, job, "Jobs/Logs", "reading its logs")?;

        // The logs of a pass are stored under its parent job.
        let id = if job.parent.is_empty() { &job.id } else { &job.parent };
        let number = self.jobs.number(id)?;
        let mut prefix = commit::logs(self.consensus.state().cluster(), number);
        if !task.is_empty() {
            if !is_task_name(task) {
                let message = format!("{task:?} is not a valid task name");
                return Err(refused(Code::Invalid, message, "use a name like 'map 12', 'reduce 0' or 'survey'"));
            }
            prefix += &commit::log_of(task);
        }

        Ok(LogReader { env: self.env.clone(), prefix, read: BTreeSet::new(), waiting: VecDeque::new() })
    }
}

fn is_task_name(task: &str) -> bool {
    match task.split_once(' ') {
        Some(("map" | "reduce", number)) => number.parse::<u32>().is_ok(),
        _ => task == "survey",
    }
}

/// Reads the logs of tasks from the store. Any master can do this.
pub struct LogReader<E: MasterEnv> {
    env: E,
    prefix: String,
    read: BTreeSet<Name>,
    waiting: VecDeque<(Name, u64)>,
}

impl<E: MasterEnv> LogReader<E> {
    /// The new lines, sorted by time; empty if there are none at the moment. If more than 64 MiB of logs are unread,
    /// each call returns only some of them, going through the tasks in order.
    ///
    /// # Errors
    /// Fails if the logs cannot be read at the moment.
    pub async fn next(&mut self) -> Result<Vec<api::LogLine>, ApiError> {
        self.next_if(|_| true).await
    }

    /// Like [`LogReader::next`], but first calls `may_hold` with the number of stored bytes that it is about to read,
    /// so that the caller can limit memory use. If `may_hold` returns `false`, reads only a single log object.
    ///
    /// # Errors
    /// Fails if the logs cannot be read at the moment.
    pub async fn next_if(&mut self, may_hold: impl FnOnce(u64) -> bool + Send) -> Result<Vec<api::LogLine>, ApiError> {
        let unreadable =
            |e: store::Error| refused(Code::Unavailable, format!("cannot read the job's logs: {e}"), "try again");
        let env = &self.env;

        if self.waiting.is_empty() {
            let listed = objects::with_retries::<E::Rt, _, _>(|| store::list_all(env.store(), &self.prefix)).await;
            for (name, meta) in listed.map_err(unreadable)? {
                if !self.read.contains(&name) {
                    self.waiting.push_back((name, meta.len));
                }
            }
        }

        let waiting_bytes: u64 = self.waiting.iter().map(|(_, len)| len).sum();
        let wanted = waiting_bytes.min(knob!(MAX_BYTES, 1, 1024));
        let mut lines = Vec::new();
        let mut bytes = 0;
        let max_bytes = if may_hold(wanted) { wanted } else { 0 };

        while let Some((name, len)) = self.waiting.pop_front() {
            let fits = bytes == 0 || bytes + len <= max_bytes;
            if !fits {
                self.waiting.push_front((name, len));
                break;
            }

            bytes += len;
            let file = objects::whole(env, name.as_str()).await.map_err(unreadable)?;
            let corrupt = |e| unreadable(store::Error::new(Kind::Corrupt, format!("cannot decode {name}: {e}")));
            let file = wire::LogFile::decode(&file[..]).map_err(corrupt)?;
            lines.extend(file.lines);
            self.read.insert(name);
        }

        lines.sort_by_key(|line| line.time_ms);
        Ok(lines)
    }
}
