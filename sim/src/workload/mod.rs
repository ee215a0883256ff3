//! The users: each submits one job after the other and polls its status. Sometimes it repeats a submission, cancels a
//! job or sends a request to a master that is not the leader. All answers are recorded in the [`Ledger`].
//!
//! Users behave like the command line: a submission has a key and is repeated until its outcome is known. `session`
//! handles their logins. `administrator` revokes and restores their access meanwhile, and `auditor` makes all other
//! calls.

mod access;
mod administrator;
mod audit_log;
mod auditor;
mod census;
mod expect;
mod files;
mod guests;
mod inputs;
mod jobs;
mod nights;
mod nonsense;
mod obstacle;
mod probes;
mod refusal;
mod requests;
#[cfg(feature = "campaigns")]
pub(crate) mod scenarios;
mod session;
mod stage;
mod submission;
mod trespass;
mod workers;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use gristmill_proto::v1 as api;
use gristmill_proto::v1::JobState;
use openraft_rt::AsyncRuntime as _;
use rand_pcg::Pcg64Mcg;

use crate::cluster::Cluster;
use crate::plan::Plan;
use crate::random::{Stream, below, stream};
use crate::runtime::{NodeId, OUTSIDE, SimRuntime, now, spawn_on};
use inputs::Inputs;
use session::Credentials;
use submission::Features;

pub(crate) use access::{AcceptedAccess, Credential, Revocation, Revoked};
pub(crate) use nights::{Growth, OUTDATED, OVERTAKEN, REVISED, TABLES, tables};
pub(crate) use refusal::Refusal;
pub(crate) use stage::{Stage, Story};
pub(crate) use submission::{Phases, Submission, Workload};

/// Interval between checks whether the users exist yet.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The reason that users give when they cancel a job.
pub(crate) const CANCELLED: &str = "no longer needed";

#[derive(Debug, Clone)]
pub(crate) struct AcceptedJob {
    /// Who submitted it.
    pub(crate) user: String,
    pub(crate) submission: Submission,
    /// When it was first known to be accepted.
    pub(crate) since: Duration,
    /// Whether the user asked to cancel it.
    pub(crate) cancel_asked: bool,
    /// State in the last answer about it.
    pub(crate) state: JobState,
    /// Why it failed.
    pub(crate) error: String,
    /// The last answer about it.
    pub(crate) status: Box<api::JobStatus>,
    /// The complete parts that the user has read from a stream.
    pub(crate) parts: Vec<Vec<u8>>,
    pub(crate) unfinished_part: Vec<u8>,
}

impl AcceptedJob {
    /// A job that was just accepted.
    pub(crate) fn new(user: &str, submission: Submission) -> Self {
        Self {
            user: user.into(),
            submission,
            since: now(),
            cancel_asked: false,
            state: JobState::default(),
            error: String::new(),
            status: Box::default(),
            parts: Vec::new(),
            unfinished_part: Vec::new(),
        }
    }
}

/// An answer to a status request.
#[derive(Debug, Clone)]
pub(crate) struct StatusRead {
    pub(crate) job: String,
    pub(crate) asked: Duration,
    pub(crate) answered: Duration,
    /// `None` if the master knew no such job.
    pub(crate) state: Option<JobState>,
}

/// The progress shown in the status of a running job.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ProgressRead {
    /// The number of the job, or of its latest pass.
    pub(crate) job: u64,
    pub(crate) asked: Duration,
    pub(crate) answered: Duration,
    pub(crate) maps: api::TaskCounts,
    pub(crate) reduces: api::TaskCounts,
    pub(crate) shuffle_ppm: u32,
}

/// All answers that users received.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    /// Accepted jobs, by id.
    pub(crate) jobs: BTreeMap<String, AcceptedJob>,
    /// Job ids by user and submission key.
    pub(crate) keys: BTreeMap<(String, String), String>,
    pub(crate) status_reads: Vec<StatusRead>,
    pub(crate) progress_reads: Vec<ProgressRead>,
    /// Number of jobs, including follow-up jobs, that may exist although no user knows of them. This happens if an
    /// answer is lost and the retry is rejected or given up, or if a submission is repeated after its key has expired.
    pub(crate) max_unknown_jobs: usize,
    pub(crate) refusals: Vec<Refusal>,
    /// Concurrent jobs per user; 0: unlimited.
    pub(crate) quota: usize,
    /// Maximum submissions per user and minute; 0: unlimited.
    pub(crate) rate: usize,
    /// Whether all jobs have ended, all their resources were released, and the census found no mismatch.
    pub(crate) has_rested: bool,
    /// The mismatch that the latest census found, if any.
    pub(crate) wrong_census: Option<String>,
    /// Whether the cluster began with the previous release.
    pub(crate) is_old: bool,
    /// The masters' job list at the end of the run.
    pub(crate) listed: BTreeMap<String, JobState>,
    /// Violations that users noticed in the answers: the invariant's number and a description.
    pub(crate) contradictions: Vec<(u8, String)>,
    /// Number of users that still have jobs to submit or to wait for, plus running rival jobs.
    pub(crate) busy: usize,
    audited: Vec<audit_log::Audited>,
    /// Whether a backup was acknowledged.
    has_backup: bool,
    /// Whether the administrator has created the user accounts.
    has_accounts: bool,
    /// Users that know that they are disabled or removed.
    locked_out: BTreeSet<String>,
    pub(crate) accesses: Vec<AcceptedAccess>,
    pub(crate) revocations: Vec<Revocation>,
}

/// All users, their inputs and the answers they received. Clones share them.
#[derive(Clone)]
pub(crate) struct Users {
    cluster: Arc<Cluster>,
    seed: u64,
    rivals: bool,
    features: Features,
    workload: Arc<Workload>,
    pub(crate) inputs: Arc<Inputs>,
    ledger: Arc<Mutex<Ledger>>,
}

impl Users {
    pub(crate) fn new(cluster: Arc<Cluster>, seed: u64, plan: &Plan, workload: &Workload) -> Self {
        let ledger = Ledger {
            quota: plan.quota.into(),
            rate: if seed.is_multiple_of(11) && !workload.is_calm { 3 } else { 0 },
            is_old: plan.is_old,
            ..Ledger::default()
        };
        let has_large = cluster.workers().any(|worker| !cluster.capabilities(worker.node).is_empty());
        let features = Features { has_large, is_new: !plan.is_old };
        let inputs = Arc::new(Inputs::new(workload));
        let workload = Arc::new(workload.clone());
        Self { cluster, seed, rivals: plan.rivals, features, workload, inputs, ledger: Arc::new(Mutex::new(ledger)) }
    }

    pub(crate) fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn is_calm(&self) -> bool {
        self.workload.is_calm
    }

    /// Whether the jobs are those of a [`Test`](crate::Test), whose functions may fail without a fault.
    pub(crate) fn has_foreign_code(&self) -> bool {
        self.workload.is_calm && self.workload.story.is_none()
    }

    /// Waits until the administrator has created the user accounts.
    async fn await_accounts(&self) {
        while !self.ledger().has_accounts {
            SimRuntime::sleep(POLL_INTERVAL).await;
        }
    }

    /// Starts the administrator and the plan's auditor, writer and users. Users submit their jobs at random times
    /// within the plan's duration.
    pub(crate) fn begin(&self, plan: &Plan) {
        let &Plan { users, jobs, time, .. } = plan;
        let until = now() + Duration::from_millis(time.into());
        drop(spawn_on(OUTSIDE, administrator::work(self.clone(), users, until)));
        if let Some(story) = self.workload.story.clone() {
            self.ledger().busy = 1;
            drop(spawn_on(OUTSIDE, story.play(self.clone())));
            return;
        }

        self.ledger().busy = usize::from(users);
        if plan.auditor {
            drop(spawn_on(OUTSIDE, auditor::work(self.clone(), until)));
        }

        if plan.writer {
            let users = self.clone();
            let writer = async move { users.inputs.change(users.cluster.store.memory(), users.seed, until).await };
            drop(spawn_on(OUTSIDE, writer));
        }

        for user in 0..users {
            let users = self.clone();
            let adds_to_tables = user == 0;
            drop(spawn_on(OUTSIDE, async move {
                let random = stream(users.seed, Stream::Workload, 1 + u64::from(user));
                let mut user = User::new(&users, user_name(user), random);
                users.await_accounts().await;
                for n in 0..jobs {
                    if !users.workload.is_calm {
                        user.pause_up_to_ms(u64::from(2 * time) / (u64::from(jobs) + 1)).await;
                        user.pause_up_to_ms(1500).await;
                    }
                    if adds_to_tables {
                        user.night(n).await;
                    }
                    user.job(n).await;
                }

                if adds_to_tables {
                    user.night(jobs).await;
                }
                users.ledger().busy -= 1;
            }));
        }
    }
}

fn user_name(number: u8) -> String {
    format!("user{number}")
}

fn password_of(name: &str) -> String {
    format!("password of {name}")
}

pub(crate) struct User {
    name: String,
    password: String,
    /// A second password that may be valid, because the outcome of a password change is unknown.
    other_password: Option<String>,
    random: Pcg64Mcg,
    /// The master that last seemed to lead.
    hint: Option<NodeId>,
    /// Credentials of the current session.
    credentials: Option<Credentials>,
    /// Credentials that were rejected or whose session ended. A thief keeps trying them.
    stolen: Option<Credentials>,
    users: Users,
}

impl User {
    fn new(users: &Users, name: String, random: Pcg64Mcg) -> Self {
        Self {
            password: password_of(&name),
            name,
            other_password: None,
            random,
            hint: None,
            credentials: None,
            stolen: None,
            users: users.clone(),
        }
    }

    fn roll(&mut self, n: u64) -> u64 {
        below(&mut self.random, n)
    }

    fn choose<T: Clone>(&mut self, choices: &[T]) -> T {
        let index = self.roll(choices.len() as u64) as usize;
        choices[index].clone()
    }

    async fn pause_up_to_ms(&mut self, up_to_ms: u64) {
        let ms = 1 + self.roll(up_to_ms);
        SimRuntime::sleep(Duration::from_millis(ms)).await;
    }
}
