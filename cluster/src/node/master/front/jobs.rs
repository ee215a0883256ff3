//! The calls of `gristmill.v1.Jobs`, and others about jobs.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use gristmill_proto::v1 as api;

use crate::control::rights::Principal;
use crate::node::master::{ApiError, LogReader, MasterEnv, MasterNode};

impl<E: MasterEnv> MasterNode<E> {
    /// Waits until a job may have changed since this call, or until `within` has passed.
    pub fn changed(&self, within: Duration) -> impl Future<Output = ()> + Send + use<E> {
        self.inner.driver.changed(within)
    }

    /// `Jobs.Get`.
    ///
    /// # Errors
    /// Fails if there is no such job, `who` may not see it, or this master does not lead.
    pub async fn job(&self, who: &Principal, job: &str) -> Result<api::JobStatus, ApiError> {
        self.inner.jobs().job(who, job).await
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
        self.inner.jobs().list(who, request).await
    }

    /// Digests of the app files that unfinished jobs need, including those of their follow-up jobs.
    ///
    /// # Errors
    /// Fails if this master does not lead.
    pub async fn app_files(&self) -> Result<BTreeSet<Bytes>, ApiError> {
        self.inner.jobs().app_files().await
    }

    /// Waits until this master, whether leader or follower, has applied the command that ends a job. Waits forever if
    /// the job is unknown.
    pub async fn ended(&self, job: &str) {
        self.inner.jobs().ended(job).await;
    }

    /// `Jobs.Cancel`.
    ///
    /// # Errors
    /// Fails if the job has ended, `who` may not cancel it, or this master does not lead.
    pub async fn cancel(&self, who: &Principal, job: &str, reason: String) -> Result<api::JobStatus, ApiError> {
        self.inner.jobs().cancel(who, job, reason).await
    }

    /// `Jobs.Submit`.
    ///
    /// # Errors
    /// Fails if the job is rejected or the outcome is unknown.
    pub async fn submit(&self, who: &Principal, request: api::SubmitRequest) -> Result<api::SubmitResponse, ApiError> {
        self.inner.submissions().submit(who, request).await
    }

    /// The job that `who` submitted with this key in the last 24 hours.
    ///
    /// # Errors
    /// Fails if this master does not lead.
    pub async fn job_of_key(&self, who: &Principal, key: &str) -> Result<Option<String>, ApiError> {
        self.inner.submissions().job_of_key(who, key).await
    }

    /// `Jobs.Retry`.
    ///
    /// # Errors
    /// Fails if the job neither failed nor was cancelled, needs the program that submitted it, `who` may not run it, or
    /// this master does not lead.
    pub async fn retry(&self, who: &Principal, job: &str, key: String) -> Result<api::SubmitResponse, ApiError> {
        self.inner.submissions().retry(who, job, key).await
    }

    /// Serves `Jobs.History`: the events of a job from `from_ms` on, oldest first.
    ///
    /// # Errors
    /// Fails if there is no such job, `who` may not see it, its history cannot be read at the moment, or this master
    /// does not lead.
    pub async fn events(&self, who: &Principal, job: &str, from_ms: u64) -> Result<Vec<api::JobEvent>, ApiError> {
        self.inner.history().events(who, job, from_ms).await
    }

    /// A reader of the logs of all tasks of a job, or of a single task if `task` is given, as in "map 12".
    ///
    /// # Errors
    /// Fails if `who` lacks the right to the data of the job's user, or `task` is malformed.
    pub fn logs(&self, who: &Principal, job: &api::JobStatus, task: &str) -> Result<LogReader<E>, ApiError> {
        self.inner.history().logs(who, job, task)
    }

    /// Checks that `who` may read the result of a job.
    ///
    /// # Errors
    /// Fails if `who` lacks the right to the data of the job's user.
    pub fn check_result_right(&self, who: &Principal, job: &api::JobStatus) -> Result<(), ApiError> {
        self.inner.jobs().require_data_right(who, job, "Jobs/Result", "reading its result")
    }

    /// `Jobs.Read`.
    ///
    /// # Errors
    /// Fails if the job is not a stream of `who` or has failed, if the part is requested out of order, or if this
    /// master does not lead.
    pub async fn read(&self, who: &Principal, request: &api::ReadRequest) -> Result<api::ReadResponse, ApiError> {
        self.inner.streams().read(who, request).await
    }

    /// Sets how long the history and logs of a job are kept after it ends. Applies while this master leads.
    pub fn set_retention(&self, retention: Duration) {
        self.inner.operations.set_retention(retention);
    }
}
