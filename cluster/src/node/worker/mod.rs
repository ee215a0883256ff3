//! A worker: it registers with the leader, polls it, and carries out the orders in the answers. The leader makes all
//! decisions.
//!
//! `attempt_table` tracks the worker's attempts and does no I/O. `attempt` runs one attempt at a task. `shuffle`
//! fetches segments of finished maps, and serves the segments of this worker. `apps` creates the apps of jobs and
//! fetches their files, and `inputs` fetches the input of maps. `sharing` lets free slots help slow attempts,
//! and runs remote functions. `meter` observes the engine, and `journal` saves the results of slow calls to user functions in the job's `checkpoint`.
//! `waiter` lets both outlast an outage of the store.

mod apps;
mod attempt;
pub(crate) mod attempt_table;
mod checkpoint;
mod inputs;
mod journal;
mod meter;
mod sharing;
mod shuffle;
mod tasklog;
mod waiter;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use gristmill_engine::knob;
use gristmill_proto::internal::v1 as proto;
use gristmill_raft::runtime::{AsyncRuntime, Select2};
use prost::Message as _;

use self::apps::AppCache;
use self::attempt_table::{AttemptTable, Orders};
use self::sharing::{Helpers, Owners, Services};
#[cfg(feature = "fuzz")]
pub use self::shuffle::fuzz::run as fuzz_shuffle;
use self::shuffle::{MapFiles, NotStored};
use super::cache::Cache;
use super::clock;
use super::env::{AttemptEnd, Env, Note};
use super::masters::Masters;
use super::paths;
pub use super::paths::CODE;
use super::rpc::{CallError, Method};
use super::signal::Signal;
use super::spool;
use crate::control::{commit, message};

/// Timeout of a registration.
const REGISTER_WITHIN: Duration = Duration::from_secs(10);
/// How long the worker expects the leader to hold a poll, until an answer sets another time in `wait_ms`.
const FIRST_WAIT: Duration = Duration::from_secs(1);
/// Added to a poll's timeout for network latency.
const NETWORK_DELAY: Duration = Duration::from_secs(5);
/// When there is something new to report, the worker abandons its pending poll and sends a new one. If the pending poll
/// asks for tasks, the worker first lets it reach this age. Such a poll is often answered immediately, and tasks in an
/// abandoned answer have to be assigned again.
const MIN_POLL_AGE: Duration = Duration::from_millis(2);
/// Shortest and longest pause after a failed poll.
const MIN_PAUSE: Duration = Duration::from_millis(20);
const MAX_PAUSE: Duration = Duration::from_secs(2);
/// Value of [`Options::master_timeout`] in production.
pub const MASTER_TIMEOUT: Duration = Duration::from_secs(30);

/// Identity and capacity of a worker.
#[derive(Debug, Clone)]
pub struct Options {
    /// Name, unique among live workers.
    pub name: String,
    /// Address at which other workers reach it: host:port.
    pub address: String,
    /// Maximum concurrent tasks.
    pub slots: u32,
    /// Addresses of masters, at least one.
    pub masters: Vec<String>,
    /// Maximum memory of one task, in bytes.
    pub task_memory: u64,
    /// Maximum size of the input cache on scratch, in bytes. Objects that attempts are reading may exceed it.
    pub input_cache: u64,
    /// UID of its pod, if it runs in one.
    pub uid: String,
    /// Capabilities that jobs can require.
    pub capabilities: Vec<String>,
    /// Id of the worker's folder; 0 if unknown. It distinguishes a restart of this worker from another worker with the
    /// same name.
    pub folder: u64,
    /// A draining worker ends if no master has answered it for this long, even if its results are not in the store yet.
    pub master_timeout: Duration,
}

/// A worker. Clones are handles to the same worker.
pub struct Worker<E: Env> {
    inner: Arc<Inner<E>>,
}

impl<E: Env> Clone for Worker<E> {
    fn clone(&self) -> Self {
        Self { inner: self.inner.clone() }
    }
}

struct Inner<E: Env> {
    env: E,
    options: Options,
    masters: Masters,
    attempts: Mutex<AttemptTable>,
    /// Raised when there is something to report to the leader.
    has_report: Signal<E::Rt>,
    /// Raised when the locations of more segments are known.
    has_segments: Signal<E::Rt>,
    /// Raised when an attempt may have been cancelled.
    has_cancelled: Signal<E::Rt>,
    draining: AtomicBool,
    stopped: AtomicBool,
    /// The cluster's id; 0 until the first task is assigned.
    cluster: AtomicU64,
    plans: Mutex<Plans>,
    apps: AppCache<E>,
    /// Cache of objects that were fetched from the store.
    inputs: Cache<E::Rt>,
    map_files: Arc<MapFiles>,
    owners: Owners,
    helpers: Helpers,
    services: Services,
}

/// Plans that were read, by job and digest.
type Plans = BTreeMap<(u64, [u8; 16]), Arc<attempt::Plan>>;

/// Why an incarnation has stopped polling.
enum End {
    Fenced(String),
    Drained,
    Stopped,
}

impl<E: Env> Worker<E> {
    /// A worker that is not yet running.
    pub fn new(env: E, options: Options) -> Self {
        let masters = Masters::new(options.masters.clone());
        let no_incarnation = 0;
        let attempts = Mutex::new(AttemptTable::new(no_incarnation, options.slots));
        let apps = AppCache::new(env.clone());
        let inputs = Cache::new(options.input_cache);
        Self {
            inner: Arc::new(Inner {
                map_files: Arc::new(MapFiles::new(env.scratch().clone())),
                env,
                options,
                masters,
                attempts,
                has_report: Signal::default(),
                has_segments: Signal::default(),
                has_cancelled: Signal::default(),
                draining: AtomicBool::new(false),
                stopped: AtomicBool::new(false),
                cluster: AtomicU64::new(0),
                plans: Mutex::default(),
                apps,
                inputs,
                owners: Owners::default(),
                helpers: Helpers::default(),
                services: Services::default(),
            }),
        }
    }

    /// Runs until the worker is drained or stopped. First deletes any scratch files left by a previous worker process,
    /// because the leader treats that process's results as lost.
    pub async fn run(&self) {
        let inner = &self.inner;
        inner.clear_scratch().await;
        let mut has_report = inner.has_report.listen();
        while !inner.stopped.load(Relaxed) {
            // An unregistered worker holds no results that other nodes need, so its drain is complete.
            if inner.draining.load(Relaxed) {
                break;
            }

            let registered = match E::Rt::select2(inner.register().boxed(), has_report.wait()).await {
                Select2::First(registered) => registered,
                Select2::Second(()) => continue,
            };
            let Some(incarnation) = registered else { continue };
            *inner.attempts() = AttemptTable::new(incarnation, inner.options.slots);
            inner.attempts().draining = inner.draining.load(Relaxed);
            match inner.poll_until_end(incarnation).await {
                End::Fenced(why) => {
                    inner.env.note(Note::Fenced { why });
                    // Reset the table to incarnation 0. An attempt that is still running sees this when it ends, and
                    // removes its own files, even those written after the scratch was cleared below.
                    *inner.attempts() = AttemptTable::new(0, inner.options.slots);
                    inner.has_cancelled.raise();
                    inner.plans().clear();
                    inner.apps.forget(|_| true);
                    inner.clear_scratch().await;
                }
                End::Drained | End::Stopped => break,
            }
        }

        inner.attempts().stop_all();
        inner.has_cancelled.raise();
    }

    /// Begins a drain: the worker takes no more tasks, returns its running tasks to the leader, and keeps its results
    /// until they are in the store or no longer needed. Then [`Worker::run`] returns.
    pub fn drain(&self) {
        self.inner.draining.store(true, Relaxed);
        let mut attempts = self.inner.attempts();
        attempts.draining = true;
        attempts.stop_all();
        drop(attempts);
        self.inner.has_cancelled.raise();
        self.inner.has_report.raise();
    }

    /// Stops immediately, without a drain. The cluster loses the results on this worker.
    pub fn stop(&self) {
        self.inner.stopped.store(true, Relaxed);
        self.inner.attempts().stop_all();
        self.inner.has_cancelled.raise();
        self.inner.has_report.raise();
    }

    /// Number of slots in use, and total number of slots.
    pub fn load(&self) -> (u32, u32) {
        (self.inner.attempts().busy(), self.inner.options.slots)
    }

    /// Whether the worker has no tasks, and no results that a job may need.
    pub fn is_idle(&self) -> bool {
        self.inner.attempts().is_idle()
    }

    /// The name and size of each in-memory collection in which the worker keeps data about jobs. Used to check for
    /// leaks: all sizes drop to 0 soon after all jobs have ended.
    pub fn collection_sizes(&self) -> Vec<(&'static str, usize)> {
        let Inner { apps, owners, helpers, services, .. } = &*self.inner;
        let plans = self.inner.plans().len();
        let calls = helpers.len() + services.len();
        vec![("plans", plans), ("apps", apps.len()), ("helped jobs", owners.len()), ("calls for help", calls)]
    }

    /// Answers [`Method::Fetch`] with segments of this worker.
    pub fn fetch(&self, request: Bytes) -> gristmill_raft::net::BoxStream<'static, Result<Bytes, CallError>> {
        let cluster = self.inner.cluster.load(Relaxed);
        let incarnation = self.inner.attempts().incarnation();
        shuffle::serve(self.inner.env.clone(), self.inner.map_files.clone(), cluster, incarnation, request)
    }

    /// Answers [`Method::Help`]. `None` if the helper should stop.
    pub async fn help(&self, request: proto::HelpRequest) -> Option<proto::Piece> {
        self.inner.serve_helper(request).await
    }
}

impl<E: Env> Inner<E> {
    fn attempts(&self) -> MutexGuard<'_, AttemptTable> {
        self.attempts.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn plans(&self) -> MutexGuard<'_, Plans> {
        self.plans.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Removes all scratch files: they belong to an incarnation that has ended.
    fn clear_scratch(&self) -> BoxFuture<'_, ()> {
        async {
            self.inputs.clear();
            spool::discard(&self.env, paths::JOBS.to_string()).await;
            self.forget_map_files(|_, _| true).await;
            spool::discard(&self.env, paths::INPUTS.to_string()).await;
            self.apps.delete_files().await;
        }
        .boxed()
    }

    async fn forget_map_files(&self, selects: impl Fn(u64, attempt_table::Id) -> bool + Send + 'static) {
        let files = self.map_files.clone();
        self.env.blocking(move || files.forget(selects)).await;
    }

    async fn register(&self) -> Option<u64> {
        let options = &self.options;
        let request = proto::Register {
            name: options.name.clone(),
            address: options.address.clone(),
            slots: options.slots,
            apps: self.env.apps().offers(),
            uid: options.uid.clone(),
            folder: options.folder,
            capabilities: options.capabilities.clone(),
        };

        let request_bytes = Bytes::from(request.encode_to_vec());
        let timeout = knob!(REGISTER_WITHIN, 1000, 5000);
        let reply = self.masters.call::<E::Rt, _>(self.env.net(), Method::Register, request_bytes, timeout).await;
        let trouble = match reply.map(proto::Registered::decode) {
            Ok(Ok(registered)) if registered.incarnation != 0 => {
                self.env.note(Note::Registered { incarnation: registered.incarnation });
                return Some(registered.incarnation);
            }
            Ok(Ok(registered)) => format!("the cluster rejected this worker: {}", registered.refused),
            Ok(Err(e)) => format!("cannot decode the master's answer to the registration: {e}"),
            Err(e) => format!("cannot register this worker: {e}"),
        };

        self.env.note(Note::Trouble { what: trouble });
        E::Rt::sleep(knob!(MAX_PAUSE, 200, 1000)).await;
        None
    }

    /// Polls until the incarnation ends.
    async fn poll_until_end(self: &Arc<Self>, incarnation: u64) -> End {
        let mut wait = knob!(FIRST_WAIT, 100, 900);
        let mut pause = knob!(MIN_PAUSE, 2, 10);
        let mut answered_at = clock::now::<E::Rt>();
        loop {
            // Listen before building the poll: the poll reports all earlier events, and any later event raises the signal.
            let mut has_report = self.has_report.listen();
            if self.stopped.load(Relaxed) {
                return End::Stopped;
            }

            let backlogs = self.owners.take_backlogs();
            let services = self.services.list();
            let poll = proto::Poll { load: self.env.load(), backlogs, services, ..self.attempts().poll() };
            let wants_tasks = poll.free_slots > 0;
            let poll = Bytes::from(poll.encode_to_vec());
            let timeout = wait + knob!(NETWORK_DELAY, 1000, 3000);
            let call = self.masters.call::<E::Rt, _>(self.env.net(), Method::Poll, poll, timeout);
            let outdated = async {
                if wants_tasks {
                    E::Rt::sleep(knob!(MIN_POLL_AGE, 0, 1)).await;
                }
                has_report.wait().await;
            };

            // If there is something new to report before the answer arrives, abandon this poll. The next poll repeats
            // all running attempts.
            let Select2::First(reply) = E::Rt::select2(call, outdated).await else { continue };
            let answer = match decode_poll_answer(reply) {
                Ok(answer) => answer,
                Err(what) => {
                    self.env.note(Note::Trouble { what });
                    let has_timed_out = || clock::now::<E::Rt>() >= answered_at + self.options.master_timeout;
                    if self.draining.load(Relaxed) && has_timed_out() {
                        let what = format!(
                            "stops without uploading its results: no master has answered for {:?}",
                            self.options.master_timeout
                        );
                        self.env.note(Note::Trouble { what });
                        return End::Stopped;
                    }

                    E::Rt::sleep(pause).await;
                    pause = (pause * 2).min(knob!(MAX_PAUSE, 200, 1000));
                    continue;
                }
            };

            pause = knob!(MIN_PAUSE, 2, 10);
            answered_at = clock::now::<E::Rt>();
            if answer.wait_ms > 0 {
                let max_wait_ms = 60_000;
                wait = Duration::from_millis(answer.wait_ms.min(max_wait_ms).into());
            }

            let orders = self.attempts().apply_answer(answer);
            self.has_cancelled.raise();
            if let Some(end) = self.carry_out(incarnation, orders) {
                return end;
            }
        }
    }

    fn carry_out(self: &Arc<Self>, incarnation: u64, orders: Orders) -> Option<End> {
        if let Some(why) = orders.fenced {
            return Some(End::Fenced(why));
        }

        let mut useless: Vec<String> = orders.discard.iter().map(paths::attempt).collect();
        self.apps.forget(|job| orders.drop_jobs.contains(&job));
        for job in orders.drop_jobs.iter().copied() {
            useless.push(paths::job(job));
            self.plans().retain(|(plan_job, _), _| *plan_job != job);
        }

        if !useless.is_empty() {
            let worker = self.clone();
            // Delete in the background, so that the next poll is not delayed.
            drop(E::Rt::spawn(async move {
                for prefix in useless {
                    spool::discard(&worker.env, prefix).await;
                }

                let job_of = |name: &str| commit::job_of(worker.cluster.load(Relaxed), name);
                let is_dropped = |name: &str| job_of(name).is_some_and(|job| orders.drop_jobs.contains(&job));
                worker.inputs.forget(&worker.env, is_dropped).await;

                let discarded: Vec<_> = orders.discard.iter().map(attempt_table::id_of).collect();
                let is_useless = move |job, id| orders.drop_jobs.contains(&job) || discarded.contains(&id);
                worker.forget_map_files(is_useless).await;
            }));
        }

        if !orders.segments.is_empty() {
            self.has_segments.raise();
        }

        let runs_suspect = orders.begin.iter().any(|(assignment, _)| assignment.alone);
        for (assignment, controls) in orders.begin {
            let worker = self.clone();
            drop(E::Rt::spawn(async move { worker.attempt(incarnation, assignment, controls).await }));
        }

        let (remote_calls, calls) = orders.calls.into_iter().partition(|call| call.remote > 0);
        self.serve_remotes(incarnation, remote_calls);

        // A task that is suspected of killing workers must run alone, so stop all helpers. The leader sends no further
        // calls for help while it runs. Remote functions go on, because that task may need one.
        if runs_suspect {
            self.helpers.dismiss();
        } else {
            self.follow_calls(incarnation, calls);
        }

        for task in orders.upload {
            let worker = self.clone();
            drop(E::Rt::spawn(async move { worker.upload(task).await }));
        }

        if orders.drained { Some(End::Drained) } else { None }
    }

    /// Runs an attempt and records its result in the attempt table.
    async fn attempt(
        self: Arc<Self>,
        incarnation: u64,
        assignment: proto::Assignment,
        controls: attempt_table::Controls,
    ) {
        let task = assignment.task;
        // The logs of a pass are stored under its parent job, so that the logs of all passes are in one place.
        let mut log_task = task;
        if assignment.parent != 0
            && let Some(task) = &mut log_task
        {
            task.job = assignment.parent;
        }
        let log = controls.log.clone();
        let cluster = assignment.cluster;
        let name = self.options.name.clone();
        let given_ms = assignment.given_ms;
        let begun = clock::now::<E::Rt>();
        if let Some(task) = log_task {
            drop(E::Rt::spawn(log.clone().follow(self.env.clone(), cluster, task, name.clone())));
        }

        let worker = self.clone();
        // Spawn a separate task, so that a panic ends the attempt but not the reporting below.
        let performed = E::Rt::spawn(async move { worker.perform(&assignment, &controls).await });
        let end = match performed.await.unwrap_or_else(|_| Err(attempt::panicked())) {
            Ok(done) => proto::task_report::End::Done(done),
            Err(failure) => {
                // Masking can lengthen the message, so truncate it again.
                let masked = log.mask().message(&message::read(&failure.message, &failure.fields));
                let proto::Failure { message, fields, .. } = attempt::failure_with(failure.cause(), &masked);
                let failure = proto::Failure { message, fields, ..failure };
                proto::task_report::End::Failure(self.assign_blame(task, failure).await)
            }
        };

        if let Some(task) = &task {
            self.env.note(end_note(task, &end, clock::now::<E::Rt>() - begun));
        }

        let error = match &end {
            // Log no error for an attempt that was merely stopped.
            proto::task_report::End::Failure(f) if f.cause() != proto::failure::Cause::Returned => Some(&*f.message),
            _ => None,
        };
        let last_line = error.map(|error| format!("failed: {error}"));
        log.end(self.env.wall_ms(), last_line.as_deref());
        if let Some(task) = &log_task {
            // Store the log before the result is reported, so that whoever sees the failure finds the reason.
            log.store(&self.env, cluster, task, &name).await;
        }

        // Delete the attempt's files if it failed, or if the worker has since registered again, which makes its result
        // useless.
        let is_current = self.attempts().incarnation() == incarnation;
        let has_failed = matches!(end, proto::task_report::End::Failure(_));
        let are_files_useless = !is_current || has_failed;
        if are_files_useless && let Some(task) = task {
            spool::discard(&self.env, paths::attempt(&task)).await;
        }

        if let proto::task_report::End::Failure(failure) = &end
            && matches!(failure.cause(), proto::failure::Cause::Worker | proto::failure::Cause::Limit)
        {
            // The failure may be due to a full disk, so free the unused cache entries.
            self.inputs.remove_unused(&self.env).await;
        }

        let mut attempts = self.attempts();
        if attempts.incarnation() == incarnation {
            attempts.ended(proto::TaskReport { task, end: Some(end), given_ms });
        }

        drop(attempts);
        self.has_report.raise();
    }

    /// Decides who is at fault when an attempt exceeds the scratch limit. Blames the worker instead of the task if
    /// other jobs use more scratch space than this job's files and the free space combined.
    async fn assign_blame(&self, task: Option<proto::Task>, mut failure: proto::Failure) -> proto::Failure {
        if let (Some(task), proto::failure::Cause::Limit) = (task, failure.cause()) {
            let scratch = self.env.scratch().clone();
            let has_others = self.attempts().runs_other_than(task.job);
            let is_crowded = self.env.blocking(move || {
                let bytes = |prefix: &str| {
                    let files = scratch.list(prefix).unwrap_or_default();
                    files.iter().map(|(_, len)| len).sum::<u64>()
                };
                let job_bytes = bytes(&paths::job(task.job));
                // The scratch folders of user code cannot be attributed to a job. If another job is running, count them
                // as belonging to other jobs.
                let code_bytes = if has_others { bytes(&format!("{}/", paths::CODE)) } else { 0 };
                let other_bytes = (bytes(paths::JOBS) + code_bytes).saturating_sub(job_bytes);
                other_bytes > job_bytes + scratch.free().unwrap_or(0)
            });

            if is_crowded.await == Some(true) {
                failure.set_cause(proto::failure::Cause::Worker);
            }
        }
        failure
    }

    /// Uploads the segments of a finished map, for a drain or for a reducer that cannot fetch them.
    async fn upload(self: Arc<Self>, task: proto::Task) {
        match self.store_segments(self.cluster.load(Relaxed), &task).await {
            Ok(()) => {
                let end = Some(proto::task_report::End::Moved(proto::Moved {}));
                self.attempts().ended(proto::TaskReport { task: Some(task), end, given_ms: 0 });
            }
            Err(why) => {
                self.env.note(Note::Trouble { what: why.to_string() });
                let mut attempts = self.attempts();
                if matches!(why, NotStored::Lost { .. }) {
                    let map = proto::FinishedMap { map: task.partition, attempt: task.attempt };
                    attempts.missed(task.job, task.epoch, map);
                }
                attempts.upload_failed(&task);
            }
        }
        self.has_report.raise();
    }
}

fn decode_poll_answer(reply: Result<Bytes, CallError>) -> Result<proto::PollAnswer, String> {
    let bytes = reply.map_err(|e| format!("cannot poll the leader: {e}"))?;
    proto::PollAnswer::decode(bytes).map_err(|e| format!("cannot decode the master's answer to a poll: {e}"))
}

/// The note about the end of an attempt, for operators.
fn end_note(task: &proto::Task, end: &proto::task_report::End, took: Duration) -> Note {
    let (done, end) = match end {
        proto::task_report::End::Done(done) => (Some(done), AttemptEnd::Done),
        proto::task_report::End::Failure(f) if f.cause() == proto::failure::Cause::Returned => {
            (None, AttemptEnd::Stopped)
        }
        _ => (None, AttemptEnd::Failed),
    };
    let (input_bytes, spilled_bytes) = done.map_or((0, 0), |done| (done.input_bytes, done.spilled_bytes));
    Note::AttemptEnded { stage: task.stage(), end, took, input_bytes, spilled_bytes }
}
