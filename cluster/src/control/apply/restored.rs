//! Turns the state of a backup into the initial state of a new cluster.
//!
//! The old workers are gone, and so are the segments on their disks. A job that ended after the backup was taken cannot
//! resume, because its files may have been deleted. It is archived with the result from its stored history. Streams
//! fail. All other jobs resume: the files of a job's attempts stay in the store until the job's history is stored.
//!
//! The accounts are not rolled back, because that would undo revocations. They come from the newest copy in the store.
//!
//! Restoring is not a command, since the new cluster has no log yet, but it uses the same functions as commands do.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use gristmill_proto::internal::v1 as wire;
use gristmill_proto::v1::JobStatus;

use super::ApplyContext;
use crate::control::accounts::Access;
use crate::control::ids::{Digest, job_of_name};
use crate::control::job::{Job, JobState};
use crate::control::jobs::Jobs;
use crate::control::limits::SIGNING_KEYS;
use crate::control::rights::SYSTEM;
use crate::control::state::State;

/// The reason that job histories show for the loss of the old workers.
const REMOVAL_REASON: &str = "the cluster was restored from a backup";

/// How a job ended after the backup was taken.
#[derive(Clone, Debug, PartialEq)]
pub struct Ended {
    /// Final status, from the job's history in the store.
    pub status: JobStatus,
    /// Digest of the stored history.
    pub history: Digest,
}

impl State {
    /// Turns this state into the initial state of a new cluster. Returns the log index at which the new cluster begins:
    /// `first`, plus one for each follow-up job that is started here. `first` must be higher than every log index of
    /// the old cluster. `ended` holds the jobs that ended after the backup was taken, including jobs that also started
    /// after it.
    pub fn start_new_cluster(&mut self, first: u64, now_ms: u64, ended: &BTreeMap<u64, Ended>) -> u64 {
        self.now_ms = self.now_ms.max(now_ms);
        let mut cx = self.restore_context(first);

        let workers: Vec<u64> = self.workers.live.keys().copied().collect();
        for incarnation in workers {
            let remove = wire::RemoveWorker { incarnation, why: REMOVAL_REASON.into() };
            self.workers.remove_worker(&mut cx, &mut self.jobs, remove);
        }

        let open: Vec<u64> = self.jobs().filter(|job| !job.has_ended()).map(|job| job.id).collect();
        for job in &open {
            self.jobs.archive_if_ended(&mut cx, *job, ended);
        }

        for job in &open {
            self.jobs.break_stream(&mut cx, *job);
        }

        for job in &open {
            self.jobs.restart_passes(*job);
        }

        self.applied = cx.index;
        cx.index
    }

    /// A state with only the accounts and the audit log, for [`State::restore_accounts`]. It lacks the private parts of
    /// the signing keys.
    #[must_use]
    pub fn copy_accounts(&self) -> Self {
        let mut access = self.access.clone();
        for (kid, key) in &self.access.keys {
            let public = wire::SigningKeyRecord { secret: Bytes::new(), ..(**key).clone() };
            access.keys.insert(kid.clone(), Arc::new(public));
        }

        // Accounts need no higher level, so the copy does not prevent a restore with an earlier release.
        let level = 1;
        Self { cluster: self.cluster, level, now_ms: self.now_ms, applied: self.applied, access, ..Self::default() }
    }

    /// Replaces the accounts of a backup by those of `copy`, if that is newer. Without a copy, nothing shows what was
    /// revoked after the backup, so all sessions, tokens and signing keys end. If no key is left that can sign,
    /// `spare_key` signs from now on. Call this before [`State::start_new_cluster`].
    pub fn restore_accounts(&mut self, copy: Option<Self>, spare_key: Option<wire::SigningKeyRecord>) {
        match copy {
            Some(copy) if copy.applied > self.applied => {
                self.now_ms = self.now_ms.max(copy.now_ms);
                self.access.replace_with(copy.access);
            }
            Some(_) => {}
            None => self.access.end_sessions_and_keys(),
        }

        let can_sign = self.access.signing_key().is_some_and(|key| !key.secret.is_empty());
        if can_sign || self.access.users.is_empty() {
            return;
        }

        let cx = self.restore_context(self.applied);
        let has_no_room = self.access.keys.len() >= SIGNING_KEYS;
        if self.access.rotate_keys(&cx, wire::RotateKeys { key: spare_key, at_once: has_no_room }).is_err() {
            // The leader creates a key if there is none.
            self.access.keys.clear();
        }
    }

    fn restore_context(&self, index: u64) -> ApplyContext {
        ApplyContext {
            index,
            cluster: self.cluster,
            level: self.level,
            now_ms: self.now_ms,
            principal: SYSTEM.into(),
            session: 0,
            from: "".into(),
            account: false,
            changes: Vec::new(),
        }
    }
}

impl Access {
    /// Takes over newer accounts, and keeps the private parts of the keys that they still have.
    fn replace_with(&mut self, newer: Self) {
        let older = std::mem::replace(self, newer);
        for (kid, old_key) in &older.keys {
            if let Some(key) = self.keys.get_mut(kid) {
                Arc::make_mut(key).secret = old_key.secret.clone();
            }
        }
    }

    fn end_sessions_and_keys(&mut self) {
        self.sessions.clear();
        self.sessions_of.clear();
        self.ends.clear();
        self.keys.clear();
    }
}

impl Jobs {
    /// Archives a job if it ended after the backup was taken, along with any of its follow-up jobs that also ended.
    /// Starts the first follow-up job that has no stored history.
    fn archive_if_ended(&mut self, cx: &mut ApplyContext, id: u64, ended: &BTreeMap<u64, Ended>) {
        let Some(mut job_end) = ended.get(&id) else { return };
        let Some(job) = self.remove(id) else { return };
        if job.pass.is_some() {
            return;
        }
        if let Some(passes) = &job.passes {
            self.remove(passes.latest);
        }

        let mut job = Job::clone(&job);
        loop {
            self.keep_row(row(&job, job_end));
            if job_end.status.state() != JobState::Completed {
                return;
            }

            let Some(then) = job.spec.then.clone() else { return };
            if let Some(next_id) = job_of_name(cx.cluster, &job_end.status.next)
                && let Some(next_end) = ended.get(&next_id)
            {
                job = Job::new(next_id, job.principal.clone(), Arc::new(*then), next_end.status.submitted_ms);
                job_end = next_end;
            } else {
                // A job's id is a log index, so use up one index for each job that is started.
                cx.index += 1;
                return self.begin_next(cx, &job);
            }
        }
    }
}

fn row(job: &Job, ended: &Ended) -> wire::ArchiveRecord {
    let Ended { status, history } = ended;
    wire::ArchiveRecord {
        id: job.id,
        principal: job.principal.to_string(),
        app: job.app_name().to_string(),
        state: status.state,
        submitted_ms: status.submitted_ms,
        ended_ms: status.ended_ms,
        history: Bytes::copy_from_slice(history),
        reason: status.error.as_ref().map_or(0, |error| error.reason),
    }
}
