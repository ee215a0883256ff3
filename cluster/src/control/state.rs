//! The replicated state of the cluster, identical on every master at the same log index.
//!
//! The state consists of persistent (structurally shared) maps. A clone is cheap and is not affected by later commands,
//! so snapshots, the leader and read requests each work on a clone while commands are applied. [`State::apply`] is the
//! only writer. Nothing here depends on a clock, on randomness, or on an unspecified order.
//!
//! The state has three parts: `Jobs`, `Workers` and [`Access`]. Each part implements the commands that change its own
//! fields.

use std::sync::Arc;

use gristmill_proto::internal::v1 as wire;
use gristmill_proto::v1::JobStatus;

use super::accounts::Access;
use super::ids::{AttemptId, TaskId, digest};
use super::job::Job;
use super::jobs::Jobs;
use super::limits;
use super::task::Place;
use super::workers::Workers;

/// The replicated state. [`State::default`] is the state before the first command.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct State {
    pub(super) cluster: u64,
    pub(super) level: u32,
    pub(super) now_ms: u64,
    pub(super) applied: u64,
    pub(super) jobs: Jobs,
    pub(super) workers: Workers,
    pub(super) access: Access,
    /// The feature level that this build understands. Not replicated.
    pub(super) understands: Understands,
}

/// The highest feature level whose commands are understood.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Understands {
    pub(super) level: u32,
}

impl Default for Understands {
    fn default() -> Self {
        Self { level: limits::LEVEL }
    }
}

/// Whether the state has accepted or rejected the result of an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Settled {
    /// There is no outcome yet, so the report must be proposed.
    Open,
    /// The attempt's result was accepted.
    Accepted,
    /// The attempt's result was not accepted and never will be.
    Rejected,
}

impl State {
    /// The state before the first command, for a build that understands commands up to this feature level.
    pub fn understanding(level: u32) -> Self {
        Self { understands: Understands { level }, ..Self::default() }
    }

    /// The cluster's id; 0 before the first command.
    pub fn cluster(&self) -> u64 {
        self.cluster
    }

    /// The feature level that all masters support. Commands must not have a higher level, except the command that
    /// raises it.
    pub fn level(&self) -> u32 {
        self.level
    }

    /// The highest timestamp of any command so far, in milliseconds since 1970.
    pub fn now_ms(&self) -> u64 {
        self.now_ms
    }

    /// Log index of the last command.
    pub fn applied(&self) -> u64 {
        self.applied
    }

    /// Users, sessions, roles and keys.
    pub fn access(&self) -> &Access {
        &self.access
    }

    /// A job that has not been archived.
    pub fn job(&self, job: u64) -> Option<&Arc<Job>> {
        self.jobs.unarchived.get(&job)
    }

    /// All jobs that have not been archived, oldest first.
    pub fn jobs(&self) -> impl Iterator<Item = &Arc<Job>> {
        self.jobs.unarchived.values()
    }

    /// The latest pass of a job with steps; `None` once that pass is archived.
    pub fn pass_of(&self, job: &Job) -> Option<&Arc<Job>> {
        self.jobs.pass_of(job)
    }

    /// The status of a job, with the finished tasks of its running pass.
    pub fn status(&self, job: &Job) -> JobStatus {
        let pass_status = self.pass_of(job).map(|pass| pass.status(self.cluster));
        job.status_during(self.cluster, pass_status)
    }

    /// A live worker.
    pub fn worker(&self, incarnation: u64) -> Option<&wire::WorkerRecord> {
        self.workers.live.get(&incarnation).map(Arc::as_ref)
    }

    /// All live workers.
    pub fn workers(&self) -> impl Iterator<Item = &wire::WorkerRecord> {
        self.workers.live.values().map(Arc::as_ref)
    }

    /// Incarnation of the live worker with this name.
    pub(crate) fn worker_named(&self, name: &str) -> Option<u64> {
        self.workers.names.get(name).copied()
    }

    /// Ended jobs whose history is in the store, oldest first.
    pub fn archive(&self) -> impl Iterator<Item = &wire::ArchiveRecord> {
        self.jobs.archive.values().map(Arc::as_ref)
    }

    /// The summary row of an archived job.
    pub fn archived(&self, job: u64) -> Option<&wire::ArchiveRecord> {
        self.jobs.archive.get(&job).map(Arc::as_ref)
    }

    /// Number of a user's unfinished jobs.
    pub fn jobs_of(&self, user: &str) -> u32 {
        self.jobs.live_of(user)
    }

    /// The job that a user submitted with this key, if the key is still remembered.
    pub fn job_of_key(&self, user: &str, key: &str) -> Option<u64> {
        let key_digest = digest(&[user.as_bytes(), key.as_bytes()]);
        self.jobs.keys.by_digest.get(&key_digest).map(|row| row.job)
    }

    /// The job that claims an output of this name.
    pub fn claim(&self, output: &str) -> Option<u64> {
        self.jobs.outputs.get(output).copied()
    }

    /// A job that claims an output of this name, or a folder above or below it.
    pub fn overlapping_claim(&self, output: &str) -> Option<u64> {
        self.jobs.overlapping(output.trim_end_matches('/')).map(|(_, job)| job)
    }

    /// Workers that have drained, with the UIDs of their pods. These pods can be deleted.
    pub fn drained(&self) -> impl Iterator<Item = (u64, &str)> {
        self.workers.drained.iter().map(|(incarnation, uid)| (*incarnation, uid.as_ref()))
    }

    /// The record of a pool: settings that override its file, and the leader's knowledge about its workers.
    pub fn pool(&self, name: &str) -> Option<&wire::PoolRecord> {
        self.workers.pool(name)
    }

    /// The records of all pools, by name.
    pub fn pools(&self) -> impl Iterator<Item = &wire::PoolRecord> {
        self.workers.pools.values().map(Arc::as_ref)
    }

    pub(crate) fn has_drained(&self, incarnation: u64) -> bool {
        self.workers.drained.contains_key(&incarnation)
    }

    /// Whether an attempt's result was accepted, can no longer be accepted, or is still open.
    pub fn settled(&self, task: TaskId, attempt: AttemptId, epoch: u32) -> Settled {
        let Some(job) = self.jobs.unarchived.get(&task.job) else { return Settled::Rejected };
        let Some(record) = job.task(task.stage, task.partition) else { return Settled::Rejected };
        if record.has_accepted(attempt) {
            return Settled::Accepted;
        }
        let is_stale = !job.is_open() || job.epoch != epoch;
        let is_unwanted = record.is_done() || record.has_failed(attempt);
        if is_stale || is_unwanted {
            return Settled::Rejected;
        }
        Settled::Open
    }

    /// Incarnation and address of the worker that holds segments; `None` if no worker does.
    pub(super) fn address(&self, place: Place) -> Option<(u64, &str)> {
        let Place::Worker(incarnation) = place else { return None };
        let info = self.workers.live.get(&incarnation)?.info.as_ref()?;
        Some((incarnation, &info.address))
    }
}
