//! Lets the retry of a failed job with steps begin at the pass that has failed.
//!
//! The failed job keeps its scratch folder for a day, with a file that records its progress. The leader starts the
//! first pass of a retry from that progress, and passes read the old job's datasets in place. If anything has changed
//! or expired, the retry begins with the first step. Resuming uses only existing log commands, so it needs no feature
//! level.

use std::collections::BTreeSet;
use std::sync::Arc;

use gristmill_engine::knob;
use gristmill_engine::steps::Progress;
use gristmill_proto::v1::job_error::Reason;

use super::MasterEnv;
use super::operations::{Operations, step_failed};
use crate::control::commit;
use crate::control::job::Job;
use crate::control::master::EffectError;
use crate::control::passes::{Resumable, Steps};
use crate::control::state::State;
use crate::node::objects;
use crate::store::{self, Kind, Meta, Name};

/// Time after a job's end within which a retry may use its datasets, in milliseconds.
const RESUMABLE_MS: u64 = 24 * 60 * 60 * 1000;
/// Extra time before the sweep deletes the datasets. It lets a retry that starts just before the deadline get its first
/// pass into the log, which protects the datasets.
const GRACE_MS: u64 = 60 * 60 * 1000;

impl<E: MasterEnv> Operations<E> {
    /// Stores the progress of an ended job, if a retry can use it. Returns whether the job's scratch folder must be
    /// kept.
    pub(super) async fn keep_for_retry(&self, cluster: u64, job: &Job) -> Result<bool, store::Error> {
        let Some(resumable) = job.resumable(cluster) else { return Ok(false) };
        let bytes = serde_json::json!(resumable).to_string().into_bytes();
        objects::put(&self.env, &commit::resumable(cluster, job.id), Arc::new(bytes)).await?;
        Ok(true)
    }

    /// The progress from which a retry resumes; `None` if it must begin with the first step.
    pub(super) async fn resume(&self, job: &Job) -> Result<Option<Progress>, EffectError> {
        let state = self.state();
        let old = job.retry_of;
        let cluster = state.cluster();
        let resumable = match state.job(old) {
            Some(old) => old.resumable(cluster),
            None => match objects::whole(&self.env, &commit::resumable(cluster, old)).await {
                Err(e) if e.kind == Kind::Retryable => return Err(step_failed(Reason::Input)(e)),
                read => read.ok().and_then(|bytes| serde_json::from_slice(&bytes).ok()),
            },
        };

        let Some(Resumable { build, progress }) = resumable else { return Ok(None) };
        let Ok(Some(steps)) = Steps::of(&job.spec) else { return Ok(None) };

        let grace_ms = 0;
        let is_kept =
            |folder: &str| commit::job_of(cluster, folder).is_some_and(|owner| self.is_recent(&state, owner, grace_ms));
        let is_same_build = job.spec.app.as_ref().is_some_and(|app| app.build == build);
        if !is_same_build || !progress.inherited().all(is_kept) {
            return Ok(None);
        }

        for (n, (name, patterns)) in steps.input_names().zip(steps.inputs()).enumerate() {
            let old_list = commit::inputs(cluster, old, n);
            let new_list = commit::inputs(cluster, job.id, n);
            self.store_list(&new_list, job, name, patterns).await?;

            // Resuming requires unchanged inputs, but only for the inputs that a finished pass has read. The user may
            // have corrected the others.
            if !progress.input_bytes.contains_key(name) {
                continue;
            }

            let old_objects = self.stored_list(&old_list).await.ok();
            let new_objects = self.stored_list(&new_list).await?;
            if old_objects != Some(new_objects) {
                return Ok(None);
            }
        }
        Ok(Some(progress))
    }

    /// The ended jobs whose scratch folders the sweep must keep: jobs in `found` that a retry may still resume, and
    /// jobs whose datasets a retry already reads.
    pub(super) fn kept_for_retries(&self, found: &[(Name, Meta)]) -> BTreeSet<u64> {
        let state = self.state();
        let cluster = state.cluster();
        let marked = found.iter().filter_map(|(name, _)| {
            commit::job_of(cluster, name.as_str()).filter(|job| name.as_str() == commit::resumable(cluster, *job))
        });
        let used = state.jobs().filter(|job| job.retry_of != 0).flat_map(|job| job.inherits_from(cluster));
        marked.filter(|job| self.is_recent(&state, *job, GRACE_MS)).chain(used).collect()
    }

    fn is_recent(&self, state: &State, job: u64, grace_ms: u64) -> bool {
        let ended_ms = match (state.job(job), state.archived(job)) {
            (Some(job), _) => job.ended_ms,
            (None, Some(row)) => row.ended_ms,
            (None, None) => return false,
        };
        self.env.wall_ms() < ended_ms.saturating_add(knob!(RESUMABLE_MS, 100, 5000) + grace_ms)
    }
}
