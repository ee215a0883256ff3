//! The operator of MapReduceJobs, which runs on the leading master: it submits a job for each object, reports its progress
//! in the object's status, and cancels it when the object is deleted.
//!
//! The operator is level-triggered: each reconciliation compares the spec, the status and the job, and performs the
//! next step that `decide` chooses. Another master can take over at any point, because the object's status is the
//! operator's only persistent state. The status records the leader's Raft term, which fences off earlier leaders. The
//! implementation of [`Jobs`] calls the cluster, and chooses the user that jobs are submitted as.

use std::collections::HashMap;
use std::future::Future;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use crate::client::with_causes;
use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use gristmill_proto::v1::{JobSpec, JobState, JobStatus};
use k8s_openapi::jiff::Timestamp;
use kube::api::{DeleteParams, Patch, PatchParams, Preconditions};
use kube::runtime::controller::{self, Action, Controller};
use kube::runtime::events::Reporter;
use kube::runtime::finalizer::{self, Event, finalizer};
use kube::runtime::watcher;
use kube::{Api, Client, Resource as _, ResourceExt as _};
use serde_json::json;
use tokio::time::timeout;

use crate::crd::{MapReduceJob, MapReduceJobStatus, Phase};
use crate::events::Recorders;

mod decide;
mod object_events;
mod spec;
mod status;

use decide::Step;
use status::LinkedJob;

/// Finalizer that delays the deletion of an object until its job is cancelled.
pub const FINALIZER: &str = "gristmill.dev/cancel";
/// Field manager for server-side apply, and reporting controller of events.
pub(crate) const FIELD_MANAGER: &str = "gristmill-operator";

/// Maximum number of objects that are reconciled at the same time.
const MAX_CONCURRENT: u16 = 16;
/// Timeout of one call to the API server or to the cluster.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout of one reconciliation, which makes several calls.
const RECONCILE_TIMEOUT: Duration = TIMEOUT.saturating_mul(6);
/// First delay after a failed reconciliation; it doubles with each further failure, up to [`MAX_BACKOFF`].
const BACKOFF: Duration = Duration::from_millis(500);
/// Timeout of a watch request, in seconds. The watch then continues with a new request.
const WATCH_SECONDS: u32 = 60;
/// Longest delay after a failed reconciliation.
const MAX_BACKOFF: Duration = Duration::from_secs(60);

/// The cluster's jobs, as seen by the leading master.
pub trait Jobs: Send + Sync + 'static {
    /// Submits a job and returns its id. Idempotent: if `key` was used before, returns the id of the earlier job. For a
    /// pushed app, `spec.app` has only `pushed` (with or without a version), and the implementation fills in the name,
    /// files and build.
    fn submit<'s>(&'s self, key: &'s str, spec: JobSpec, owner: &'s Owner) -> BoxFuture<'s, Result<String, Refused>>;

    /// Returns the id of the job submitted with this key, or `None`.
    fn find<'s>(&'s self, key: &'s str, owner: &'s Owner) -> BoxFuture<'s, Result<Option<String>, Refused>>;

    /// Returns the state of a job, which reflects every acknowledged write. `None` if the job is unknown or has
    /// expired.
    fn status<'s>(&'s self, job: &'s str) -> BoxFuture<'s, Result<Option<JobStatus>, Refused>>;

    /// Cancels a job and records `why` in its error. Succeeds without effect if the job is unknown, has ended, or is already publishing.
    fn cancel<'s>(&'s self, job: &'s str, why: &'s str) -> BoxFuture<'s, Result<(), Refused>>;

    /// Logs an error as one line. The operator retries the failed operation by itself.
    fn noted(&self, line: &str) {
        let _ = line;
    }
}

/// The MapReduceJob object for which a job is submitted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Owner {
    pub namespace: String,
    pub name: String,
    pub uid: String,
}

/// Why the cluster rejected a request.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{reason}: {message}")]
pub struct Refused {
    /// The same request may succeed later.
    pub retry: bool,
    /// Machine-readable reason in CamelCase, such as "OutputTaken".
    pub reason: String,
    /// Explanation and next step, one line.
    pub message: String,
}

/// Poll intervals of the operator, and its identity.
#[derive(Debug, Clone)]
pub struct Settings {
    /// Poll interval of a running job, and the minimum time between two writes of its progress.
    pub running: Duration,
    /// Poll interval of an object whose job is not running.
    pub otherwise: Duration,
    /// Name of this pod, reported as the source of events.
    pub instance: Option<String>,
    /// The cluster's id. It identifies statuses that another cluster wrote, such as an earlier installation. Their Raft
    /// terms cannot be compared with this cluster's.
    pub cluster: String,
}

impl Default for Settings {
    fn default() -> Self {
        let running = Duration::from_secs(2);
        let otherwise = Duration::from_secs(60);
        Self { running, otherwise, instance: None, cluster: String::new() }
    }
}

/// Why a reconciliation failed. It is retried.
#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("cannot {0}")]
    Api(&'static str, #[source] kube::Error),
    #[error("cannot {0}")]
    Jobs(&'static str, #[source] Refused),
    #[error("cannot {0}: no answer within {seconds} s", seconds = TIMEOUT.as_secs())]
    Timeout(&'static str),
    #[error("cannot set or remove the finalizer {FINALIZER}")]
    Finalizer(#[source] Box<kube::Error>),
    #[error("the object has no name or no UID")]
    Nameless,
}

/// Reconciles the MapReduceJobs of a namespace as the leader of `term`, until `stop` resolves. Reconciliations in
/// progress are then abandoned.
pub async fn run(
    client: Client,
    namespace: &str,
    jobs: Arc<dyn Jobs>,
    term: u64,
    settings: Settings,
    stop: impl Future<Output = ()>,
) {
    let reporter = Reporter { controller: FIELD_MANAGER.into(), instance: settings.instance.clone() };
    let context = Arc::new(Operator {
        api: Api::namespaced(client.clone(), namespace),
        jobs,
        term: i64::try_from(term).unwrap_or(i64::MAX),
        settings,
        recorders: Recorders::new(client, reporter),
        retry_states: Mutex::default(),
    });

    // If the connection dies silently, the watcher notices shortly after this timeout.
    let watch = watcher::Config::default().timeout(WATCH_SECONDS);
    let reconciliations = Controller::new(context.api.clone(), watch)
        .with_config(controller::Config::default().concurrency(MAX_CONCURRENT))
        .run(reconcile, after_error, context.clone());
    let mut last_error = String::new();
    let reconciling = reconciliations.for_each(|outcome| {
        match outcome {
            Ok(_) => last_error.clear(),
            // `after_error` has already logged a `ReconcilerFailed`. `ObjectNotFound` only means that the object has
            // been deleted.
            Err(controller::Error::ReconcilerFailed(..) | controller::Error::ObjectNotFound(_)) => {}
            Err(e) => {
                let line = format!("cannot watch MapReduceJobs: {}", with_causes(&e));
                // The watch is retried forever, so log a repeated error only once.
                if line != last_error {
                    context.jobs.noted(&line);
                    last_error = line;
                }
            }
        }
        std::future::ready(())
    });

    tokio::select! {
        () = reconciling => {}
        () = stop => {}
    }
}

/// Reconciles an object once.
async fn reconcile(object: Arc<MapReduceJob>, operator: Arc<Operator>) -> Result<Action, Error> {
    // Check this first: once a later leader has written the status, this operator must not even set a finalizer.
    if object.status.as_ref().is_some_and(|status| status.term > operator.effective_term(status)) {
        return Ok(Action::requeue(operator.settings.otherwise));
    }

    let uid = object.uid().ok_or(Error::Nameless)?;
    // A job that has ended needs no cancelling. Remove the finalizer, so that its object can be deleted even if no
    // operator is running.
    let ended = object.status.as_ref().is_some_and(|status| status.phase.is_some_and(Phase::has_ended));
    if ended && object.metadata.deletion_timestamp.is_none() {
        operator.retry_states().remove(&uid);
        let was_removed = operator.remove_finalizer(&object).await?;
        if was_removed {
            // Removing the finalizer changed the object, so the watch triggers another reconciliation.
            return Ok(Action::await_change());
        }
        return operator.apply(&object).await;
    }

    let inner = operator.clone();
    let reconciling = finalizer(&operator.api, FINALIZER, object, |event| async move {
        match event {
            Event::Apply(object) => inner.apply(&object).await,
            Event::Cleanup(object) => inner.clean(&object).await,
        }
    });
    let outcome = timeout(RECONCILE_TIMEOUT, reconciling).await.map_err(|_| Error::Timeout("reconcile the object"))?;
    let action = outcome.map_err(|e| match e {
        finalizer::Error::ApplyFailed(e) | finalizer::Error::CleanupFailed(e) => e,
        finalizer::Error::AddFinalizer(e) | finalizer::Error::RemoveFinalizer(e) => Error::Finalizer(Box::new(e)),
        finalizer::Error::UnnamedObject | finalizer::Error::InvalidFinalizer => Error::Nameless,
    })?;

    // Use `get_mut` instead of `with_retry_state`, which would recreate the entry of an object that was just deleted.
    if let Some(state) = operator.retry_states().get_mut(&uid) {
        state.failures = 0;
    }
    Ok(action)
}

/// Logs the error and schedules a retry with exponential backoff.
#[expect(clippy::needless_pass_by_value, reason = "the controller requires this signature")]
fn after_error(object: Arc<MapReduceJob>, error: &Error, operator: Arc<Operator>) -> Action {
    let wait = operator.backoff(&object.uid().unwrap_or_default());
    let name = object.name_any();
    operator.jobs.noted(&format!("MapReduceJob {name}: {}; retrying in {} ms", with_causes(error), wait.as_millis()));
    Action::requeue(wait)
}

struct Operator {
    api: Api<MapReduceJob>,
    jobs: Arc<dyn Jobs>,
    term: i64,
    settings: Settings,
    recorders: Recorders,
    /// Retry state of each existing object, by UID.
    retry_states: Mutex<HashMap<String, RetryState>>,
}

/// Per-object state for backoff and rate limiting. Losing it is harmless.
#[derive(Default)]
struct RetryState {
    /// Number of consecutive failed reconciliations.
    failures: u32,
    /// Time of the last status write.
    written: Option<Instant>,
}

impl Operator {
    /// This leader's term, for comparison with the term in a status. If another cluster wrote the status, returns the
    /// highest possible term, so that this leader takes over.
    fn effective_term(&self, status: &MapReduceJobStatus) -> i64 {
        let is_other_cluster = status.cluster.as_ref().is_some_and(|cluster| *cluster != self.settings.cluster);
        if is_other_cluster { i64::MAX } else { self.term }
    }

    /// Removes the finalizer. Returns `false` if it was not set.
    async fn remove_finalizer(&self, object: &MapReduceJob) -> Result<bool, Error> {
        let finalizers = object.metadata.finalizers.clone().unwrap_or_default();
        if !finalizers.iter().any(|finalizer| finalizer == FINALIZER) {
            return Ok(false);
        }

        let name = object.metadata.name.as_deref().ok_or(Error::Nameless)?;
        let others: Vec<&String> = finalizers.iter().filter(|finalizer| *finalizer != FINALIZER).collect();

        // The resource version makes the patch fail if another client has changed the finalizers meanwhile.
        let patch = json!({"metadata": {"finalizers": others, "resourceVersion": object.metadata.resource_version}});
        let action = "remove the finalizer";
        let params = PatchParams::default();
        let patched = with_timeout(action, self.api.patch(name, &params, &Patch::Merge(patch))).await?;
        match patched {
            Ok(_) => Ok(true),
            Err(kube::Error::Api(status)) if status.code == 404 => Ok(true),
            Err(e) => Err(Error::Api(action, e)),
        }
    }

    fn retry_states(&self) -> MutexGuard<'_, HashMap<String, RetryState>> {
        self.retry_states.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn with_retry_state<T>(&self, uid: &str, update: impl FnOnce(&mut RetryState) -> T) -> T {
        let mut states = self.retry_states();
        update(states.entry(uid.into()).or_default())
    }

    fn backoff(&self, uid: &str) -> Duration {
        let failures = self.with_retry_state(uid, |state| {
            state.failures = state.failures.saturating_add(1);
            state.failures
        });
        let doublings = (failures - 1).min(10);
        BACKOFF.saturating_mul(1 << doublings).min(MAX_BACKOFF)
    }

    /// Reconciles an object that is not being deleted.
    async fn apply(&self, object: &MapReduceJob) -> Result<Action, Error> {
        let status = object.status.clone().unwrap_or_default();
        let now = Timestamp::now();
        match decide::next(&object.spec, &status, self.effective_term(&status), now) {
            Step::Yield => Ok(Action::requeue(self.settings.otherwise)),
            Step::Keep(None) => Ok(Action::await_change()),
            Step::Keep(Some(until)) => Ok(Action::requeue(between(now, until))),
            Step::Delete => self.delete(object).await,
            Step::Suspend => self.suspend(object, &status).await,
            Step::Submit => self.submit(object, &status).await,
            Step::Follow(job) => self.follow(object, &status, &job).await,
        }
    }

    async fn submit(&self, object: &MapReduceJob, status: &MapReduceJobStatus) -> Result<Action, Error> {
        let owner = owner(object)?;
        let key = spec::key(&owner.uid, status.submissions);
        let job_spec = spec::job(&object.spec);
        let submitted = with_timeout("submit the job", self.jobs.submit(&key, job_spec, &owner)).await?;
        match submitted {
            Ok(id) => {
                let current = self.status_of(&id).await?;
                let queued = || JobStatus { id, state: JobState::Queued.into(), ..JobStatus::default() };
                let job = current.unwrap_or_else(queued);
                self.write_status(object, status, &LinkedJob::Job(&job)).await
            }
            Err(refused) if refused.retry => {
                self.write_status(object, status, &LinkedJob::Waits(&refused)).await?;
                Err(Error::Jobs("submit the job", refused))
            }
            Err(refused) => self.write_status(object, status, &LinkedJob::Refused(&refused)).await,
        }
    }

    async fn follow(&self, object: &MapReduceJob, status: &MapReduceJobStatus, id: &str) -> Result<Action, Error> {
        let Some(mut job) = self.status_of(id).await? else {
            return self.write_status(object, status, &LinkedJob::Gone).await;
        };
        let is_late = decide::deadline(&object.spec, status).is_some_and(|deadline| deadline <= Timestamp::now());

        // Cancel a job that has missed its deadline, unless it is already publishing its output.
        let can_be_cancelled = job.ended_ms == 0 && job.state() != JobState::Committing;
        if is_late && can_be_cancelled {
            self.cancel(id, status::DEADLINE).await?;
            job = self.status_of(id).await?.unwrap_or(job);
        }
        self.write_status(object, status, &LinkedJob::Job(&job)).await
    }

    /// Cancels the job of a suspended object. The work of its tasks is lost, as when a suspended batch/v1 Job deletes
    /// its pods. When the object is resumed, the job is submitted again with a new idempotency key (from
    /// `status.submissions`), startTime and deadline. A job that is already publishing its output cannot be suspended,
    /// and runs to completion.
    async fn suspend(&self, object: &MapReduceJob, status: &MapReduceJobStatus) -> Result<Action, Error> {
        let Some(id) = self.job_of(object, status).await? else {
            return self.write_status(object, status, &LinkedJob::Suspended).await;
        };
        self.cancel(&id, status::SUSPENDED).await?;
        match self.status_of(&id).await? {
            None => self.write_status(object, status, &LinkedJob::Suspended).await,
            Some(job) => self.write_status(object, status, &LinkedJob::Job(&job)).await,
        }
    }

    /// Reconciles an object that is being deleted: cancels its job. The caller then removes the finalizer.
    async fn clean(&self, object: &MapReduceJob) -> Result<Action, Error> {
        let status = object.status.clone().unwrap_or_default();
        if !status.phase.is_some_and(Phase::has_ended)
            && let Some(id) = self.job_of(object, &status).await?
        {
            self.cancel(&id, status::DELETED).await?;
            let note = format!("job {id}: {}", status::DELETED);
            let about = object.object_ref(&());
            let event = object_events::ObjectEvent { reason: "Cancelled".into(), note, warning: false };
            object_events::publish(&self.recorders, &about, event).await;
        }

        if let Some(uid) = object.uid() {
            self.retry_states().remove(&uid);
        }
        Ok(Action::await_change())
    }

    /// The id of an object's job. If the status has none, asks the cluster: a master may have submitted the job and stopped before it wrote
    /// the id.
    async fn job_of(&self, object: &MapReduceJob, status: &MapReduceJobStatus) -> Result<Option<String>, Error> {
        if status.job_id.is_some() {
            return Ok(status.job_id.clone());
        }
        let owner = owner(object)?;
        let action = "find the job";
        let key = spec::key(&owner.uid, status.submissions);
        with_timeout(action, self.jobs.find(&key, &owner)).await?.map_err(|e| Error::Jobs(action, e))
    }

    async fn status_of(&self, id: &str) -> Result<Option<JobStatus>, Error> {
        let action = "read the status of the job";
        with_timeout(action, self.jobs.status(id)).await?.map_err(|e| Error::Jobs(action, e))
    }

    async fn cancel(&self, id: &str, why: &str) -> Result<(), Error> {
        let action = "cancel the job";
        with_timeout(action, self.jobs.cancel(id, why)).await?.map_err(|e| Error::Jobs(action, e))
    }

    /// Writes the status if it has changed, publishes events about the change, and schedules the next reconciliation.
    async fn write_status(
        &self,
        object: &MapReduceJob,
        old: &MapReduceJobStatus,
        linked_job: &LinkedJob<'_>,
    ) -> Result<Action, Error> {
        let uid = object.uid().ok_or(Error::Nameless)?;
        let mut new = status::next_status(old, linked_job, object.metadata.generation, self.term, Timestamp::now());
        new.cluster = Some(self.settings.cluster.clone()).filter(|cluster| !cluster.is_empty());
        let last_write = self.with_retry_state(&uid, |state| state.written);
        let wrote_recently = last_write.is_some_and(|written| written.elapsed() < self.settings.running);

        // Rate-limit writes that only update progress. Each write triggers a watch event and another reconciliation, so
        // progress would otherwise be written in a tight loop.
        let is_rate_limited = wrote_recently && status::differ_in_progress_alone(old, &new);
        if new != *old && !is_rate_limited {
            self.write(object, &new).await?;
            self.with_retry_state(&uid, |state| state.written = Some(Instant::now()));
            for event in object_events::between(old, &new) {
                object_events::publish(&self.recorders, &object.object_ref(&()), event).await;
            }
        }

        if new.job_id.is_none() || new.phase.is_some_and(Phase::has_ended) {
            return Ok(Action::requeue(self.settings.otherwise));
        }

        // Reconcile again at the deadline, if that comes before the next poll. Ignore a deadline that has passed: the
        // job may be publishing, and then cannot be cancelled.
        let now = Timestamp::now();
        let mut delay = self.settings.running;
        if let Some(deadline) = decide::deadline(&object.spec, &new)
            && deadline > now
        {
            delay = delay.min(between(now, deadline));
        }
        Ok(Action::requeue(delay))
    }

    /// Writes a status, which includes this leader's Raft term. The API server rejects the write if the object has
    /// changed since it was read, so a deposed leader cannot overwrite a later leader's status that it has not seen
    /// yet.
    async fn write(&self, object: &MapReduceJob, status: &MapReduceJobStatus) -> Result<(), Error> {
        let name = object.metadata.name.as_deref().ok_or(Error::Nameless)?;
        let applied = json!({
            "apiVersion": MapReduceJob::api_version(&()),
            "kind": MapReduceJob::kind(&()),
            "metadata": {"name": name, "resourceVersion": object.metadata.resource_version, "uid": object.metadata.uid},
            "status": status,
        });
        let action = "write the status";
        let params = PatchParams::apply(FIELD_MANAGER).force();
        let written = with_timeout(action, self.api.patch_status(name, &params, &Patch::Apply(applied))).await?;
        written.map(drop).map_err(|e| Error::Api(action, e))
    }

    async fn delete(&self, object: &MapReduceJob) -> Result<Action, Error> {
        let name = object.metadata.name.as_deref().ok_or(Error::Nameless)?;
        let preconditions = Preconditions { uid: object.uid(), resource_version: object.resource_version() };
        let action = "delete the object";
        let params = DeleteParams::background().preconditions(preconditions);
        match with_timeout(action, self.api.delete(name, &params)).await? {
            Ok(_) => Ok(Action::await_change()),
            Err(kube::Error::Api(status)) if status.code == 404 => Ok(Action::await_change()),
            Err(e) => Err(Error::Api(action, e)),
        }
    }
}

fn owner(object: &MapReduceJob) -> Result<Owner, Error> {
    let name = object.metadata.name.clone().ok_or(Error::Nameless)?;
    let uid = object.uid().ok_or(Error::Nameless)?;
    Ok(Owner { namespace: object.namespace().unwrap_or_default(), name, uid })
}

async fn with_timeout<T>(action: &'static str, call: impl Future<Output = T>) -> Result<T, Error> {
    timeout(TIMEOUT, call).await.map_err(|_| Error::Timeout(action))
}

/// Time from `now` until `then`, plus 20 ms so that the timer never fires before `then`.
fn between(now: Timestamp, then: Timestamp) -> Duration {
    let remaining = Duration::try_from(then.duration_since(now)).unwrap_or_default();
    remaining + Duration::from_millis(20)
}
