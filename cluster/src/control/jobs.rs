//! The jobs in the replicated state: unarchived jobs, summary rows of archived jobs, submission keys, and the output
//! names that jobs have claimed. Only the commands in `apply` change them.

use std::sync::Arc;

use gristmill_proto::internal::v1 as wire;
use imbl::{OrdMap, OrdSet};

use super::ids::Digest;
use super::job::{Job, JobState};
use super::{limits, spec};

/// All jobs of the cluster.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Jobs {
    /// Jobs that have not been archived.
    pub(super) unarchived: OrdMap<u64, Arc<Job>>,
    pub(super) archive: OrdMap<u64, Arc<wire::ArchiveRecord>>,
    pub(super) keys: Keys,
    // The fields below are derived from `unarchived`.
    /// Claimed output names, each with its job. A job that has not ended claims its own output and those of the jobs
    /// after it in the sequence. A completed job claims its output until it is archived.
    pub(super) outputs: OrdMap<Arc<str>, u64>,
    /// Number of jobs that have not ended, by user.
    pub(super) live_of_user: OrdMap<Arc<str>, u32>,
}

impl Jobs {
    pub(super) fn get_mut(&mut self, job: u64) -> Option<&mut Job> {
        self.unarchived.get_mut(&job).map(Arc::make_mut)
    }

    /// Number of a user's unfinished jobs.
    pub(super) fn live_of(&self, user: &str) -> u32 {
        self.live_of_user.get(user).copied().unwrap_or_default()
    }

    /// A claimed output that overlaps with this name, and the job that claims the output.
    pub(super) fn overlapping(&self, output: &str) -> Option<(&str, u64)> {
        let ancestors = output.match_indices('/').map(|(slash, _)| &output[..slash]);
        for name in ancestors.chain([output]) {
            if let Some((name, job)) = self.outputs.get_key_value(name) {
                return Some((name, *job));
            }
        }

        let prefix = format!("{output}/");
        let start: Arc<str> = prefix.as_str().into();
        let (name, job) = self.outputs.range::<_, Arc<str>>(start..).next()?;
        if name.starts_with(&prefix) { Some((name, *job)) } else { None }
    }

    /// Registers an unfinished job: records its [`claims`] and, unless it is a pass, increments its user's job count.
    pub(super) fn enter(&mut self, job: &Job) {
        for output in claims(job) {
            self.outputs.insert(output.into(), job.id);
        }
        if job.pass.is_none() {
            *self.live_of_user.entry(job.principal.clone()).or_default() += 1;
        }
    }

    /// Reverses `enter` when a job ends.
    pub(super) fn leave(&mut self, job: &Job) {
        for output in claims(job) {
            self.outputs.remove(output);
        }
        if job.pass.is_some() {
            return;
        }

        let live = self.live_of(&job.principal);
        if live > 1 {
            self.live_of_user.insert(job.principal.clone(), live - 1);
        } else {
            self.live_of_user.remove(&job.principal);
        }
    }

    /// Claims the output of a completed job, until the job is archived.
    pub(super) fn hold_output(&mut self, job: &Job) {
        if let Some(output) = claims(job).next() {
            self.outputs.insert(Arc::from(output), job.id);
        }
    }

    /// Removes a job and releases its claimed outputs. If the job is unfinished, also decrements its user's job count.
    pub(super) fn remove(&mut self, id: u64) -> Option<Arc<Job>> {
        let job = self.unarchived.remove(&id)?;
        if !job.has_ended() {
            self.leave(&job);
        } else if job.state == JobState::Completed
            && let Some(output) = claims(&job).next()
        {
            self.outputs.remove(output);
        }
        Some(job)
    }
}

/// The output names that a job claims: its own, and those of the jobs after it in the sequence. A last pass claims
/// nothing, because its parent claims the output.
fn claims(job: &Job) -> impl Iterator<Item = &str> {
    let claiming = if job.is_last_pass() { None } else { Some(&*job.spec) };
    claiming.into_iter().flat_map(spec::sequence).map(spec::output)
}

/// Idempotency keys of submissions. Submitting again with the same key returns the existing job.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Keys {
    /// Submission keys, indexed by a digest of the user name and the key.
    pub(super) by_digest: OrdMap<Digest, Key>,
    /// Keys by age. Computed from `by_digest`.
    ages: OrdSet<(u64, Digest)>,
}

/// The record of a submission's key, which is kept for 24 hours.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Key {
    pub(super) spec: Digest,
    pub(super) job: u64,
    pub(super) at_ms: u64,
}

impl Keys {
    pub(super) fn remember(&mut self, key: Digest, row: Key) {
        self.ages.insert((row.at_ms, key));
        self.by_digest.insert(key, row);
    }

    /// Forgets keys that are older than a day.
    pub(super) fn forget_old(&mut self, now_ms: u64) {
        while let Some((at_ms, key)) = self.ages.get_min().copied() {
            if at_ms.saturating_add(limits::KEY_MS) > now_ms {
                break;
            }
            self.ages.remove(&(at_ms, key));
            self.by_digest.remove(&key);
        }
    }
}
