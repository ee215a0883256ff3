//! Finds, lists and cancels jobs. Submissions are in `submit`.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use gristmill_engine::knob;
use gristmill_proto::internal::v1 as wire;
use gristmill_proto::internal::v1::command::Action;
use gristmill_proto::internal::v1::reply::Outcome;
use gristmill_proto::v1 as api;
use prost::Message as _;

use super::audit::Audit;
use super::consensus::Consensus;
use super::driver::Driver;
use super::error::{no_job, refused};
use super::operations::Operations;
use super::{ApiError, Code, MasterEnv};
use crate::control::commit;
use crate::control::ids::{job_name, job_of_name};
use crate::control::rights::{Principal, Right};
use crate::node::objects;
use crate::store::Kind;

/// Maximum size of one page of the job list, in bytes. gRPC clients reject responses above 4 MiB.
const MAX_PAGE_BYTES: usize = 3 << 20;

/// Whether `who` may see the jobs of `owner`.
pub(super) fn sees(who: &Principal, owner: &str) -> bool {
    who.may(Right::JobsRead, Right::JobsReadAny, owner)
}

/// Serves the calls about existing jobs.
pub(super) struct Jobs<'n, E: MasterEnv> {
    pub(super) env: &'n E,
    pub(super) consensus: &'n Consensus<E>,
    pub(super) driver: &'n Arc<Driver<E>>,
    pub(super) operations: &'n Operations<E>,
    pub(super) audit: Audit<'n, E>,
}

impl<E: MasterEnv> Jobs<'_, E> {
    /// Parses the job number from a job's id. Also accepts the bare number as a short id.
    pub(super) fn number(&self, job: &str) -> Result<u64, ApiError> {
        job_of_name(self.consensus.state().cluster(), job).or_else(|| job.parse().ok()).ok_or_else(|| no_job(job))
    }

    /// `Jobs.Get`.
    pub(super) async fn job(&self, who: &Principal, job: &str) -> Result<api::JobStatus, ApiError> {
        self.consensus.confirm().await?;
        let status = self.status_of(job).await?;
        if sees(who, &status.principal) { Ok(status) } else { Err(no_job(job)) }
    }

    async fn status_of(&self, job: &str) -> Result<api::JobStatus, ApiError> {
        let number = self.number(job)?;
        if let Some(status) = self.driver.leading().as_ref().and_then(|leading| leading.master.status(number)) {
            return Ok(status);
        }

        let state = self.consensus.state();
        if let Some(now) = state.job(number) {
            return Ok(state.status(now));
        }

        // Read the history in the store: it has more details than the archive row, and is kept longer.
        Ok(self.archived_history(job, number).await?.status.unwrap_or_default())
    }

    /// The stored history of an archived job.
    pub(super) async fn archived_history(&self, job: &str, number: u64) -> Result<wire::HistoryFile, ApiError> {
        let unreadable = |e: &dyn std::fmt::Display| {
            refused(Code::Unavailable, format!("cannot read the history of job {job}: {e}"), "try again")
        };
        let name = commit::history(self.consensus.state().cluster(), number);
        let bytes = objects::whole(self.env, &name).await;
        let bytes = bytes.map_err(|e| if e.kind == Kind::NotFound { no_job(job) } else { unreadable(&e) })?;
        wire::HistoryFile::decode(&bytes[..]).map_err(|e| unreadable(&e))
    }

    /// Digests of the app files that unfinished jobs need, including those of their follow-up jobs.
    pub(super) async fn app_files(&self) -> Result<BTreeSet<Bytes>, ApiError> {
        self.consensus.confirm().await?;
        let state = self.consensus.state();
        let open = state.jobs().filter(|job| !job.has_ended());
        let specs = open.flat_map(|job| std::iter::successors(Some(&*job.spec), |spec| spec.then.as_deref()));
        Ok(specs.filter_map(|spec| spec.app.as_ref()).flat_map(|app| &app.files).map(|f| f.digest.clone()).collect())
    }

    /// `Jobs.List`.
    pub(super) async fn list(
        &self,
        who: &Principal,
        request: &api::ListJobsRequest,
    ) -> Result<api::ListJobsResponse, ApiError> {
        self.consensus.confirm().await?;
        let state = self.consensus.state();
        let cluster = state.cluster();
        let before = match request.page_token.as_str() {
            "" => u64::MAX,
            token => token.parse().map_err(|_| {
                refused(Code::Invalid, "the page token is invalid", "leave it out to get the first page")
            })?,
        };

        let size = if request.page_size == 0 { 100 } else { request.page_size.min(1000) } as usize;
        let wanted = |id: u64, principal: &str, state: i32| {
            id < before
                && sees(who, principal)
                && (request.user.is_empty() || principal == request.user)
                && (request.states.is_empty() || request.states.contains(&state))
        };
        let live = state.jobs().filter(|job| job.pass.is_none() && wanted(job.id, &job.principal, job.state.into()));
        let mut found: Vec<(u64, api::JobStatus)> = live.map(|job| (job.id, state.status(job))).collect();
        let rows = state.archive().filter(|row| wanted(row.id, &row.principal, row.state));
        let rows = rows.filter(|row| !self.operations.has_expired(row.ended_ms));
        found.extend(rows.map(|row| (row.id, archived(cluster, row))));
        found.sort_by_key(|(id, _)| Reverse(*id));
        let mut bytes = 0;
        let has_room = |(_, status): &&(u64, api::JobStatus)| {
            bytes += prost::Message::encoded_len(status);
            bytes <= knob!(MAX_PAGE_BYTES, 1, 2048)
        };

        let size = found.iter().take(size).take_while(has_room).count().max(1);
        let more = found.len() > size;
        found.truncate(size);
        let next = found.last().filter(|_| more).map(|(id, _)| id.to_string());
        let jobs = found.into_iter().map(|(_, status)| status).collect();
        Ok(api::ListJobsResponse { jobs, next_page_token: next.unwrap_or_default() })
    }

    /// Waits until this master, whether leader or follower, has applied the command that ends a job. Waits forever if
    /// the job is unknown.
    pub(super) async fn ended(&self, job: &str) {
        let mut applied = self.driver.changes.signal.listen();
        let has_ended = |number: u64| {
            let state = self.consensus.state();
            state.job(number).map_or_else(|| state.archived(number).is_some(), |job| job.has_ended())
        };
        while !self.number(job).is_ok_and(has_ended) {
            applied.wait().await;
        }
    }

    /// `Jobs.Cancel`.
    pub(super) async fn cancel(&self, who: &Principal, job: &str, reason: String) -> Result<api::JobStatus, ApiError> {
        self.changeable(who, job).await.map_err(|error| self.audit.audited(who, "Jobs/Cancel", job, error))?;
        let number = self.number(job)?;
        let is_archived = || self.consensus.state().job(number).is_none();
        if !is_archived() {
            match self.consensus.propose(who, Action::CancelJob(wire::CancelJob { job: number, reason })).await? {
                Outcome::Refused(no) if !is_archived() => return Err(no.into()),
                _ => self.consensus.confirm().await?,
            }
        }

        match self.status_of(job).await? {
            status if status.state() == api::JobState::Cancelled => Ok(status),
            _ => Err(refused(Code::State, format!("job {job} has ended"), "")),
        }
    }

    /// Returns the status of a job, if `who` is allowed to cancel and retry the job.
    pub(super) async fn changeable(&self, who: &Principal, job: &str) -> Result<api::JobStatus, ApiError> {
        self.consensus.confirm().await?;
        let status = self.status_of(job).await?;
        match who.may(Right::JobsCancel, Right::JobsCancelAny, &status.principal) {
            true => Ok(status),
            false if sees(who, &status.principal) => {
                let what = format!("job {job} belongs to {}", status.principal);
                Err(refused(Code::Denied, what, "changing it needs the right jobs.cancel.any"))
            }
            false => Err(no_job(job)),
        }
    }
}

/// The status of an archived job, with only the fields that its archive row has.
fn archived(cluster: u64, row: &wire::ArchiveRecord) -> api::JobStatus {
    let app = api::App { name: row.app.clone(), ..Default::default() };
    api::JobStatus {
        id: job_name(cluster, row.id),
        spec: Some(api::JobSpec { app: Some(app), ..Default::default() }),
        state: row.state,
        principal: row.principal.clone(),
        submitted_ms: row.submitted_ms,
        ended_ms: row.ended_ms,
        ..Default::default()
    }
}
