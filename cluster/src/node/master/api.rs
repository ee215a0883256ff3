//! The client API of a master, independent of the transport: requests and responses are the messages of `gristmill.v1`.
//!
//! Only the leader serves writes and linearizable reads. Other masters return [`ApiError::NotLeader`], and the
//! transport forwards the request to the leader. Submissions are in `submit`.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use gristmill_engine::knob;
use gristmill_proto::internal::v1 as wire;
use gristmill_proto::internal::v1::command::Action;
use gristmill_proto::internal::v1::reply::Outcome;
use gristmill_proto::v1 as api;
use gristmill_raft::net::Peer;
use gristmill_raft::runtime::AsyncRuntime;

use super::{ELECTION_WAIT, MasterEnv, MasterNode};
use crate::control::ids::{job_name, job_of_name};
use crate::control::job::Job;
use crate::control::rights::{Principal, Right};
use crate::node::rpc::CallError;

/// Maximum size of one page of the job list, in bytes. gRPC clients reject responses above 4 MiB.
const MAX_PAGE_BYTES: usize = 3 << 20;

/// Machine-readable kind of an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Code {
    /// The request itself is invalid: a retry cannot succeed.
    Invalid,
    /// There is no such job, user, worker or pool, or the caller may not see it.
    NotFound,
    /// The name or key is already used for something else.
    Conflict,
    /// The job's output name is taken in the store.
    Output,
    /// A quota or a rate limit is reached.
    Limit,
    /// The current state does not allow the request, such as cancelling a job that has ended.
    State,
    /// The caller lacks a right.
    Denied,
    /// The caller has no valid credentials.
    Unauthenticated,
    /// A temporary failure: nothing was changed, and a retry may succeed.
    Unavailable,
    /// The request may or may not have been carried out.
    Unknown,
}

/// Why a request failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ApiError {
    /// Only the leader can answer.
    #[error("this master is not the leader")]
    NotLeader {
        /// The leader's address, if known.
        leader: Option<String>,
    },
    /// The request was rejected.
    #[error("{message}{}{next_step}", if next_step.is_empty() { "" } else { "; " })]
    Refused {
        /// Machine-readable kind.
        code: Code,
        /// What is wrong, in one line.
        message: String,
        /// Advice for the user; empty if there is none.
        next_step: String,
    },
}

pub(super) fn refused(code: Code, message: impl Into<String>, next_step: &str) -> ApiError {
    ApiError::Refused { code, message: message.into(), next_step: next_step.into() }
}

pub(super) fn no_job(job: &str) -> ApiError {
    refused(Code::NotFound, format!("job {job} does not exist"), "see `gristmill jobs`")
}

impl From<CallError> for ApiError {
    fn from(e: CallError) -> Self {
        match e {
            CallError::NotLeader { leader } => Self::NotLeader { leader },
            CallError::NotSent(why) => refused(Code::Unavailable, why, "try again"),
            CallError::Unknown(why) => refused(Code::Unknown, why, "try again with the same key"),
            CallError::Refused(why) => refused(Code::Invalid, why, ""),
        }
    }
}

impl From<wire::Refused> for ApiError {
    fn from(no: wire::Refused) -> Self {
        use wire::refused::Code as WireCode;
        let code = match no.code() {
            WireCode::Unspecified | WireCode::Invalid => Code::Invalid,
            WireCode::NotFound => Code::NotFound,
            WireCode::Conflict => Code::Conflict,
            WireCode::Limit => Code::Limit,
            WireCode::State => Code::State,
            WireCode::Unavailable => Code::Unavailable,
            WireCode::Denied => Code::Denied,
            WireCode::Unauthenticated => Code::Unauthenticated,
        };
        Self::Refused { code, message: no.message, next_step: no.next_step }
    }
}

/// Whether `who` may see the jobs of `owner`.
pub(super) fn sees(who: &Principal, owner: &str) -> bool {
    who.may(Right::JobsRead, Right::JobsReadAny, owner)
}

impl<E: MasterEnv> MasterNode<E> {
    /// Initializes the cluster if it is not initialized yet.
    ///
    /// # Errors
    /// Fails if this master does not lead or the outcome is unknown.
    pub async fn init(&self, cluster: u64) -> Result<(), ApiError> {
        let init = wire::InitCluster { cluster, level: self.inner.env.level() };
        self.inner.propose(&Principal::system(), Action::InitCluster(init)).await?;
        Ok(())
    }

    /// Index of the last command applied on this master.
    pub fn applied(&self) -> u64 {
        self.inner.state().applied()
    }

    /// Index of the last applied command and a digest of the state. All masters have the same digest at the same
    /// index. Encodes the whole state, so it is for tests only.
    pub fn fingerprint(&self) -> (u64, [u8; 16]) {
        let state = self.inner.state();
        (state.applied(), state.digest())
    }

    /// Parses the job number from a job's id. Also accepts the bare number as a short id.
    pub(super) fn number(&self, job: &str) -> Result<u64, ApiError> {
        job_of_name(self.inner.state().cluster(), job).or_else(|| job.parse().ok()).ok_or_else(|| no_job(job))
    }

    /// `Jobs.Get`.
    ///
    /// # Errors
    /// Fails if there is no such job, `who` may not see it, or this master does not lead.
    pub async fn job(&self, who: &Principal, job: &str) -> Result<api::JobStatus, ApiError> {
        self.confirm().await?;
        let status = self.status_of(job).await?;
        if sees(who, &status.principal) { Ok(status) } else { Err(no_job(job)) }
    }

    async fn status_of(&self, job: &str) -> Result<api::JobStatus, ApiError> {
        let number = self.number(job)?;
        if let Some(status) = self.inner.leading().as_ref().and_then(|leading| leading.master.status(number)) {
            return Ok(status);
        }

        let state = self.inner.state();
        if let Some(now) = state.job(number) {
            return Ok(state.status(now));
        }

        // Read the history in the store: it has more details than the archive row, and is kept longer.
        Ok(self.archived_history(job, number).await?.status.unwrap_or_default())
    }

    /// Confirms with a quorum that this node is the leader, and brings its in-memory view up to date with every command
    /// acknowledged before this call.
    pub(super) async fn confirm(&self) -> Result<(), ApiError> {
        self.inner.log.led(knob!(ELECTION_WAIT, 0, 1000)).await;
        match self.inner.log.read(|_| ()).await {
            Ok(()) => {
                self.inner.handle_applied();
                Ok(())
            }
            Err(gristmill_raft::Error::NotLeader { leader }) => {
                Err(ApiError::NotLeader { leader: leader.map(|peer| peer.address) })
            }
            Err(e) => Err(refused(Code::Unavailable, e.to_string(), "try again")),
        }
    }

    /// Digests of the app files that unfinished jobs need, including those of their follow-up jobs.
    ///
    /// # Errors
    /// Fails if this master does not lead.
    pub async fn app_files(&self) -> Result<BTreeSet<Bytes>, ApiError> {
        self.confirm().await?;
        let state = self.inner.state();
        let open = state.jobs().filter(|job| !job.has_ended());
        let specs = open.flat_map(|job| std::iter::successors(Some(&*job.spec), |spec| spec.then.as_deref()));
        Ok(specs.filter_map(|spec| spec.app.as_ref()).flat_map(|app| &app.files).map(|f| f.digest.clone()).collect())
    }

    /// `Jobs.List`.
    ///
    /// # Errors
    /// Fails if the page token is invalid or this master does not lead.
    pub async fn jobs(
        &self,
        who: &Principal,
        request: &api::ListJobsRequest,
    ) -> Result<api::ListJobsResponse, ApiError> {
        self.confirm().await?;
        let state = self.inner.state();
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
        let rows = rows.filter(|row| !self.inner.operations.has_expired(row.ended_ms));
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

    /// Waits until a job may have changed since this call, or until `within` has passed.
    pub fn changed(&self, within: Duration) -> impl Future<Output = ()> + Send + use<E> {
        let mut changed = self.inner.changed.listen();
        async move {
            E::Rt::select2(changed.wait(), E::Rt::sleep(within)).await;
        }
    }

    /// Waits until this master, whether leader or follower, has applied the command that ends a job. Waits forever if
    /// the job is unknown.
    pub async fn ended(&self, job: &str) {
        let mut applied = self.inner.changes.signal.listen();
        let has_ended = |number: u64| {
            let state = self.inner.state();
            state.job(number).map_or_else(|| state.archived(number).is_some(), |job| job.has_ended())
        };
        while !self.number(job).is_ok_and(has_ended) {
            applied.wait().await;
        }
    }

    /// `Jobs.Cancel`.
    ///
    /// # Errors
    /// Fails if the job has ended, `who` may not cancel it, or this master does not lead.
    pub async fn cancel(&self, who: &Principal, job: &str, reason: String) -> Result<api::JobStatus, ApiError> {
        self.changeable(who, job).await.map_err(|error| self.audited(who, "Jobs/Cancel", job, error))?;
        let number = self.number(job)?;
        let is_archived = || self.inner.state().job(number).is_none();
        if !is_archived() {
            match self.inner.propose(who, Action::CancelJob(wire::CancelJob { job: number, reason })).await? {
                Outcome::Refused(no) if !is_archived() => return Err(no.into()),
                _ => self.confirm().await?,
            }
        }

        match self.status_of(job).await? {
            status if status.state() == api::JobState::Cancelled => Ok(status),
            _ => Err(refused(Code::State, format!("job {job} has ended"), "")),
        }
    }

    /// Returns the status of a job, if `who` is allowed to cancel and retry the job.
    pub(super) async fn changeable(&self, who: &Principal, job: &str) -> Result<api::JobStatus, ApiError> {
        self.confirm().await?;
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

    /// `Cluster.Status`. Log and snapshot sizes are set for this master only; other masters report their own.
    ///
    /// # Errors
    /// Fails if this master does not lead.
    pub async fn status(&self) -> Result<api::ClusterStatus, ApiError> {
        self.confirm().await?;
        let metrics = self.inner.log.metrics();
        let state = self.inner.state();
        let me = self.inner.log.identity().node;
        let master = |peer: &Peer, voter| {
            let leader = peer.id == me;
            let matched = metrics.matched.get(&peer.id).copied().unwrap_or(0);
            let id = format!("{:016x}", peer.id);
            let address = peer.address.clone();
            let other = api::MasterStatus { id, address, leader, voter, matched, ..Default::default() };
            let gristmill_raft::node::Metrics { log_bytes, log_entries, snapshot_bytes, .. } = metrics;
            if leader { api::MasterStatus { log_bytes, log_entries, snapshot_bytes, ..other } } else { other }
        };

        let voters = metrics.voters.iter().map(|peer| master(peer, true));
        let masters = voters.chain(metrics.learners.iter().map(|peer| master(peer, false))).collect();
        let jobs = || state.jobs().filter(|job| job.pass.is_none());
        let queued = |job: &&Arc<Job>| job.state == api::JobState::Queued;
        let slots = state.workers().filter_map(|worker| worker.info.as_ref()).map(|info| info.slots).sum();
        let busy = self.inner.leading().as_ref().map_or(0, |leading| leading.master.running().count());
        Ok(api::ClusterStatus {
            cluster: format!("{:016x}", state.cluster()),
            masters,
            term: metrics.leadership.term,
            applied: metrics.applied.unwrap_or(0),
            workers: state.workers().count() as u32,
            slots,
            busy_slots: busy as u32,
            queued_jobs: jobs().filter(queued).count() as u32,
            running_jobs: jobs().filter(|job| !queued(job) && !job.has_ended()).count() as u32,
            state_digest: state.digest().iter().map(|byte| format!("{byte:02x}")).collect(),
            version: env!("CARGO_PKG_VERSION").into(),
            feature_level: state.level(),
        })
    }

    /// `Cluster.Workers`.
    ///
    /// # Errors
    /// Fails if this master does not lead.
    pub async fn workers(&self) -> Result<api::WorkersResponse, ApiError> {
        self.confirm().await?;
        let state = self.inner.state();
        let mut busy = BTreeMap::<u64, u32>::new();
        if let Some(leading) = self.inner.leading().as_ref() {
            for (_, _, worker, _) in leading.master.running() {
                *busy.entry(worker).or_default() += 1;
            }
        }

        let worker = |record: &wire::WorkerRecord| {
            let info = record.info.clone().unwrap_or_default();
            let view = self.inner.leading().as_ref().and_then(|leading| leading.master.worker(record.incarnation));
            let aside = view.is_some_and(|view| view.set_aside);
            let state = if record.draining { "draining" } else { ["ready", "set aside"][usize::from(aside)] };
            api::Worker {
                name: info.name,
                address: info.address,
                incarnation: record.incarnation,
                slots: info.slots,
                busy_slots: busy.get(&record.incarnation).copied().unwrap_or(0),
                state: state.into(),
                apps: info.apps.into_iter().map(|app| app.name).collect(),
                silent_ms: view.map_or(0, |view| u64::try_from(view.silent.as_millis()).unwrap_or(u64::MAX)),
                capabilities: info.capabilities,
                tasks_done: view.map_or(0, |view| view.done),
                tasks_failed: view.map_or(0, |view| view.failed),
            }
        };

        let mut workers: Vec<api::Worker> = state.workers().map(worker).collect();
        workers.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(api::WorkersResponse { workers })
    }

    /// `Cluster.Drain`.
    ///
    /// # Errors
    /// Fails if there is no such worker or this master does not lead.
    pub async fn drain(&self, who: &Principal, name: &str) -> Result<(), ApiError> {
        self.confirm().await?;
        let state = self.inner.state();
        let named = |worker: &&wire::WorkerRecord| worker.info.as_ref().is_some_and(|info| info.name == name);
        let worker = state.workers().find(named).map(|worker| worker.incarnation);
        let none = || refused(Code::NotFound, format!("worker {name} does not exist"), "see `gristmill workers`");
        let incarnation = worker.ok_or_else(none)?;
        match self
            .inner
            .propose(who, Action::DrainWorker(wire::DrainWorker { incarnation, ..Default::default() }))
            .await?
        {
            Outcome::Refused(no) => Err(no.into()),
            _ => Ok(()),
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
