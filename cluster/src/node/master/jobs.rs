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
use crate::control::rights::{Principal, Right, visible};
use crate::node::objects;
use crate::store::Kind;

/// Maximum size of one page of the job list, in bytes. gRPC clients reject responses above 4 MiB.
const MAX_PAGE_BYTES: usize = 3 << 20;

/// Whether `who` may see the jobs of `owner`.
pub(super) fn sees(who: &Principal, owner: &str) -> bool {
    who.may(Right::JobsRead, Right::JobsReadAny, owner)
}

/// Number of entries in a page of a list. A request for 0 gets the default.
pub(super) fn page_size(requested: u32) -> usize {
    let default_size = 100;
    let max_size = 1000;
    if requested == 0 { default_size } else { requested.min(max_size) as usize }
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
        let cluster = self.consensus.state().cluster();
        match job_of_name(cluster, job) {
            Some(number) => Ok(number),
            None => job.parse().map_err(|_| no_job(job)),
        }
    }

    /// `Jobs.Get`.
    pub(super) async fn job(&self, who: &Principal, job: &str) -> Result<api::JobStatus, ApiError> {
        self.consensus.confirm().await?;
        let status = self.status_of(job).await?;
        if sees(who, &status.principal) { Ok(visible::status(who, status)) } else { Err(no_job(job)) }
    }

    /// Denies `call` unless `who` has the right to the data of the job's user. `doing` completes the message, as in
    /// "reading its logs".
    pub(super) fn require_data_right(
        &self,
        who: &Principal,
        job: &api::JobStatus,
        call: &str,
        doing: &str,
    ) -> Result<(), ApiError> {
        if visible::has_data_right(who, &job.principal) {
            return Ok(());
        }

        let message = format!("job {} belongs to {}; {doing} needs the right data.read.any", job.id, job.principal);
        Err(self.audit.audited(who, call, &job.id, refused(Code::Denied, message, "")))
    }

    async fn status_of(&self, job: &str) -> Result<api::JobStatus, ApiError> {
        let number = self.number(job)?;
        if let Some(status) = self.driver.leading().as_ref().and_then(|leading| leading.master.status(number)) {
            return Ok(status);
        }

        let state = self.consensus.state();
        if let Some(record) = state.job(number) {
            return Ok(state.status(record));
        }

        // Read the history in the store: it has more details than the archive row, and is kept longer.
        let history = self.archived_history(job, number).await?;
        Ok(history.status.unwrap_or_default())
    }

    /// The stored history of an archived job.
    pub(super) async fn archived_history(&self, job: &str, number: u64) -> Result<wire::HistoryFile, ApiError> {
        let unreadable = |e: &dyn std::fmt::Display| {
            refused(Code::Unavailable, format!("cannot read the history of job {job}: {e}"), "try again")
        };

        let name = commit::history(self.consensus.state().cluster(), number);
        match objects::whole(self.env, &name).await {
            Ok(bytes) => wire::HistoryFile::decode(&bytes[..]).map_err(|e| unreadable(&e)),
            Err(e) if e.kind == Kind::NotFound => Err(no_job(job)),
            Err(e) => Err(unreadable(&e)),
        }
    }

    /// Digests of the app files that unfinished jobs need, including those of their follow-up jobs.
    pub(super) async fn app_files(&self) -> Result<BTreeSet<Bytes>, ApiError> {
        self.consensus.confirm().await?;
        let state = self.consensus.state();

        let mut digests = BTreeSet::new();
        for job in state.jobs().filter(|job| !job.has_ended()) {
            for spec in std::iter::successors(Some(&*job.spec), |spec| spec.then.as_deref()) {
                let Some(app) = &spec.app else { continue };
                digests.extend(app.files.iter().map(|file| file.digest.clone()));
            }
        }
        Ok(digests)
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

        let size = page_size(request.page_size);
        let wanted = |id: u64, principal: &str, state: i32| {
            let matches_user = request.user.is_empty() || principal == request.user;
            let matches_state = request.states.is_empty() || request.states.contains(&state);
            let matches_filters = matches_user && matches_state;
            id < before && sees(who, principal) && matches_filters
        };

        let live = state.jobs().filter(|job| job.pass.is_none() && wanted(job.id, &job.principal, job.state.into()));
        let mut found: Vec<(u64, api::JobStatus)> = live.map(|job| (job.id, state.status(job))).collect();
        for (id, status) in found.iter_mut().filter(|(_, status)| status.state() != api::JobState::Queued) {
            self.add_progress(*id, status);
        }

        let rows = state.archive().filter(|row| wanted(row.id, &row.principal, row.state));
        let rows = rows.filter(|row| !self.operations.has_expired(row.ended_ms));
        found.extend(rows.map(|row| (row.id, archived(cluster, row))));
        found.sort_by_key(|(id, _)| Reverse(*id));

        let size = count_fitting(&found, size).max(1);
        let mut next_page_token = String::new();
        if found.len() > size {
            found.truncate(size);
            let (last_id, _) = &found[size - 1];
            next_page_token = last_id.to_string();
        }

        let jobs = found.into_iter().map(|(_, status)| visible::status(who, status)).collect();
        Ok(api::ListJobsResponse { jobs, next_page_token })
    }

    /// Adds what only the leader knows about a running job, but not the list of its tasks.
    fn add_progress(&self, id: u64, status: &mut api::JobStatus) {
        if status.ended_ms == 0
            && let Some(led) = self.driver.leading().as_ref().and_then(|leading| leading.master.status(id))
        {
            status.maps = led.maps;
            status.reduces = led.reduces;
            status.functions = led.functions;
            status.notices = led.notices;
        }
    }

    /// Waits until this master, whether leader or follower, has applied the command that ends a job. Waits forever if
    /// the job is unknown.
    pub(super) async fn ended(&self, job: &str) {
        let mut applied = self.driver.changes.signal.listen();
        let has_ended = |number: u64| {
            let state = self.consensus.state();
            match state.job(number) {
                Some(job) => job.has_ended(),
                None => state.archived(number).is_some(),
            }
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
            let cancel = wire::CancelJob { job: number, reason };
            match self.consensus.propose(who, Action::CancelJob(cancel)).await? {
                Outcome::Refused(refusal) if !is_archived() => return Err(refusal.into()),
                _ => self.consensus.confirm().await?,
            }
        }

        let status = self.status_of(job).await?;
        if status.state() != api::JobState::Cancelled {
            return Err(refused(Code::State, format!("job {job} has ended"), ""));
        }
        Ok(visible::status(who, status))
    }

    /// Returns the whole status of a job, if `who` is allowed to cancel the job. Do not send it to `who`.
    pub(super) async fn changeable(&self, who: &Principal, job: &str) -> Result<api::JobStatus, ApiError> {
        self.consensus.confirm().await?;
        let status = self.status_of(job).await?;
        if who.may(Right::JobsCancel, Right::JobsCancelAny, &status.principal) {
            return Ok(status);
        }
        if !sees(who, &status.principal) {
            return Err(no_job(job));
        }

        let message = format!("job {job} belongs to {}", status.principal);
        Err(refused(Code::Denied, message, "changing it needs the right jobs.cancel.any"))
    }
}

/// How many of the first `max_jobs` jobs fit into a page.
fn count_fitting(jobs: &[(u64, api::JobStatus)], max_jobs: usize) -> usize {
    let mut count = 0;
    let mut bytes = 0;
    for (_, status) in jobs.iter().take(max_jobs) {
        bytes += status.encoded_len();
        if bytes > knob!(MAX_PAGE_BYTES, 1, 2048) {
            break;
        }
        count += 1;
    }
    count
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
