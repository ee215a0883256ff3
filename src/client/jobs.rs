//! Submits, watches and cancels jobs. Submissions and watches survive the loss of a master.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use gristmill_cluster::control::spec;
use gristmill_engine::error::Advice;
use gristmill_raft::net::Error as Outcome;
use tokio::time::{Instant, sleep};
use tonic::{Code, Status, Streaming};

use super::api::cluster_client::ClusterClient;
use super::api::jobs_client::JobsClient;
use super::api::{JobSpec, JobState, JobStatus};
use super::error::Cause;
use super::{Client, Error, ErrorKind, WITHIN, api, request};

/// Minimum time for which a submission is retried that no worker can run, because a worker that offers the app may
/// be starting.
const NO_WORKER_GRACE: Duration = Duration::from_secs(5);
/// Pause between two attempts to submit.
const SUBMIT_PAUSE: Duration = Duration::from_millis(200);
/// Maximum number of consecutive attempts to reconnect while watching a job.
const RECONNECTS: u32 = 60;
/// Pause between these attempts.
const RECONNECT_PAUSE: Duration = Duration::from_millis(500);
/// Errors of a watch that a retry cannot fix.
const FATAL: [Code; 3] = [Code::NotFound, Code::PermissionDenied, Code::Unauthenticated];

/// A random key that identifies a submission.
pub(crate) fn key() -> String {
    format!("{:032x}", rand::random::<u128>())
}

impl Client {
    /// Submits a job under a random key, and returns its id. See [`Client::submit_with_key`].
    pub async fn submit(&self, spec: JobSpec) -> Result<String, Error> {
        Ok(self.submit_with_key(&key(), spec).await?.job)
    }

    /// Rejects a job that needs a higher feature level than the cluster has. Older masters would ignore the fields that
    /// they do not know, and so run a different job than requested.
    async fn check_level(&self, needed: u32) -> Result<(), Error> {
        let lowest_level = 1;
        if needed <= self.level.load(Relaxed).max(lowest_level) {
            return Ok(());
        }

        let mut cluster = ClusterClient::new(self.clone());
        let level = match self.answered(cluster.status(request(api::StatusRequest {}))).await {
            Ok(status) => status.feature_level,
            Err(error) if error.kind == ErrorKind::Unreachable => return Err(error),
            // The user may lack the right to read the status. Any other error will recur in the submission, which
            // reports it.
            Err(_) => return Ok(()),
        };
        self.level.fetch_max(level, Relaxed);

        if needed > level {
            let why =
                format!("the job needs feature level {needed}, but the cluster has {level}; upgrade all its masters");
            return Err(Status::invalid_argument(why).into());
        }
        Ok(())
    }

    /// Submits a job, unless this user has submitted it under the same key in the last 24 hours. A key has 1 to 128
    /// bytes.
    ///
    /// Temporary failures are retried for 30 seconds plus [`Options::wait`](super::Options::wait). After an error of the
    /// kind [`Unknown`](ErrorKind::Unknown) the job may exist: call again with the same key and spec.
    pub async fn submit_with_key(&self, key: &str, spec: JobSpec) -> Result<api::SubmitResponse, Error> {
        self.check_level(spec::level(&spec)).await?;
        let submission = api::SubmitRequest { key: key.into(), spec: Some(spec) };
        let mut jobs = JobsClient::new(self.clone());
        let begun = Instant::now();
        let mut first_failure = None;
        let mut may_exist = false;

        loop {
            let mut error = match self.answered(jobs.submit(request(submission.clone()))).await {
                Ok(response) => return Ok(response),
                Err(error) => error,
            };
            let is_first = first_failure.is_none();
            let failing_for = first_failure.get_or_insert_with(Instant::now).elapsed();
            if error.kind == ErrorKind::Unknown {
                may_exist = true;
            }
            match &error.cause {
                Cause::Call(Outcome::Refused(_)) => return Err(error),
                // Do not retry: the connection has already waited for the cluster.
                Cause::Call(Outcome::NotSent(_)) if is_first => return Err(error),
                Cause::Call(Outcome::Unknown(why))
                    if error.refusal.advises(Advice::StartWorker) && failing_for >= self.wait.max(NO_WORKER_GRACE) =>
                {
                    return Err(Error::new(ErrorKind::NoWorker, why));
                }
                _ if begun.elapsed() >= WITHIN + self.wait => {
                    // Report the outcome of all attempts, not only of the last one: an earlier attempt may have created
                    // the job.
                    if may_exist {
                        error.kind = ErrorKind::Unknown;
                    } else if error.kind == ErrorKind::Unreachable {
                        error.kind = ErrorKind::Unavailable;
                    }
                    return Err(error);
                }
                _ => {}
            }
            sleep(SUBMIT_PAUSE).await;
        }
    }

    /// The status of a job. Here and in the other calls, a job id can be shortened to the number after its dash.
    pub async fn status(&self, job: &str) -> Result<JobStatus, Error> {
        let mut jobs = JobsClient::new(self.clone());
        self.answered(jobs.get(request(api::GetJobRequest { job: job.into() }))).await
    }

    /// Follows the progress of a job. Dropping the watch does not cancel the job.
    pub fn watch(&self, job: &str) -> Watch {
        Watch { jobs: JobsClient::new(self.clone()), job: job.into(), updates: None, failures: 0, ended: None }
    }

    /// Waits for the end of a job, as [`Watch::wait`] does.
    pub async fn wait(&self, job: &str) -> Result<JobStatus, Error> {
        self.watch(job).wait().await
    }

    /// Cancels a job, and returns its status. Fails with [`State`](ErrorKind::State) if the job has completed or
    /// failed, or if the master has already decided to commit its output.
    pub async fn cancel(&self, job: &str) -> Result<JobStatus, Error> {
        let cancel = api::CancelJobRequest { job: job.into(), reason: String::new() };
        let mut jobs = JobsClient::new(self.clone());
        self.answered(jobs.cancel(request(cancel))).await
    }
}

/// A stream of a job's status updates, which ends when the job does. If the master fails, the watch reconnects, up to
/// 60 times in a row.
#[derive(Debug)]
pub struct Watch {
    jobs: JobsClient<Client>,
    job: String,
    updates: Option<Streaming<JobStatus>>,
    /// Failures since the last status.
    failures: u32,
    ended: Option<JobStatus>,
}

impl Watch {
    /// Returns the current status first, then one after each change, and `None` after the final status. Changes in quick
    /// succession arrive as one, and a status may be repeated after a reconnection.
    ///
    /// A job that fails is not an error here: see [`Watch::wait`].
    pub async fn next(&mut self) -> Result<Option<JobStatus>, Error> {
        while self.ended.is_none() {
            let failure = match self.receive().await {
                Ok(status) => {
                    self.failures = 0;
                    if status.state() >= JobState::Completed {
                        self.ended = Some(status.clone());
                    }
                    return Ok(Some(status));
                }
                Err(failure) => failure,
            };

            self.updates = None;
            self.failures += 1;
            if FATAL.contains(&failure.code()) || self.failures > RECONNECTS {
                let text = failure.message().to_string();
                return Err(Error::new(Error::from(failure).kind, text));
            }
            sleep(RECONNECT_PAUSE).await;
        }
        Ok(None)
    }

    /// The next status, without reconnecting.
    pub(crate) async fn receive(&mut self) -> Result<JobStatus, Status> {
        let updates = match &mut self.updates {
            Some(updates) => updates,
            slot @ None => {
                let response = self.jobs.watch(api::WatchJobRequest { job: self.job.clone() }).await?;
                slot.insert(response.into_inner())
            }
        };
        updates.message().await?.ok_or_else(|| Status::unavailable("the connection was closed"))
    }

    /// Waits for the end of the job, and returns its status if it has completed. Otherwise fails with
    /// [`JobFailed`](ErrorKind::JobFailed) or [`JobCancelled`](ErrorKind::JobCancelled).
    ///
    /// It does not wait for the next job of a sequence, whose id is in the field `next` of the status.
    pub async fn wait(mut self) -> Result<JobStatus, Error> {
        let ended = loop {
            if let Some(ended) = self.ended.take() {
                break ended;
            }
            self.next().await?;
        };
        if ended.state() == JobState::Completed { Ok(ended) } else { Err(Error::of_job(ended)) }
    }
}

impl Error {
    /// The error for a job that has failed or was cancelled.
    pub(crate) fn of_job(ended: JobStatus) -> Self {
        let kind = if ended.state() == JobState::Cancelled { ErrorKind::JobCancelled } else { ErrorKind::JobFailed };
        Self::with_cause(kind, Cause::Job(Box::new(ended)))
    }
}
