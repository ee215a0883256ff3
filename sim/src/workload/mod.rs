//! The users: each submits one job after the other and polls its status. Sometimes it repeats a submission, cancels a
//! job or asks a master that does not lead. All answers are recorded in the [`Ledger`].
//!
//! Users behave like the command line: a submission has a key and is repeated until its outcome is known. `session` has
//! their logins. `administrator` revokes and restores their access meanwhile, and `auditor` makes all other calls.

mod access;
mod administrator;
mod audit_log;
mod auditor;
mod census;
mod inputs;
mod nonsense;
mod obstacle;
mod probes;
mod refusal;
mod session;
mod submission;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use gristmill_cluster::control::rights::Principal;
use gristmill_cluster::node::master::{Code, MasterNode};
use gristmill_proto::v1 as api;
use gristmill_proto::v1::JobState;
use openraft_rt::AsyncRuntime as _;
use rand_pcg::Pcg64Mcg;

use crate::apps::{count_without, killer};
use crate::cluster::Cluster;
use crate::invariants::is_plausible;
use crate::marks::sometimes;
use crate::plan::Plan;
use crate::random::{Stream, below, stream};
use crate::runtime::{NodeId, OUTSIDE, SimRuntime, now, record, spawn_on};
use crate::world::World;
use inputs::Inputs;
use session::{Failed, MasterCall, Pass, ask};
use submission::Offers;

pub(crate) use access::{AcceptedAccess, Credential, Revocation, Revoked};
pub(crate) use refusal::Refusal;
pub(crate) use submission::{Phases, Submission, Workload};

/// Interval between checks whether the users exist yet.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The reason that users give when they cancel a job.
pub(crate) const CANCELLED: &str = "no longer needed";

/// Retries of a submission whose output name is taken.
const MAX_WAITS: u64 = 100;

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
}

impl AcceptedJob {
    /// A job that was just accepted.
    pub(crate) fn new(user: &str, submission: Submission) -> Self {
        let (cancel_asked, state, error, status) = Default::default();
        Self { user: user.into(), submission, since: now(), cancel_asked, state, error, status }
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

/// All answers that users received.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    /// Accepted jobs, by id.
    pub(crate) jobs: BTreeMap<String, AcceptedJob>,
    /// Job ids by user and submission key.
    pub(crate) keys: BTreeMap<(String, String), String>,
    pub(crate) status_reads: Vec<StatusRead>,
    /// Submissions that may have created a job which no user follows: an answer was lost before a rejection, or a
    /// submission was repeated after its key had expired.
    pub(crate) unsure: usize,
    pub(crate) refusals: Vec<Refusal>,
    /// Concurrent jobs per user; 0: unlimited.
    pub(crate) quota: usize,
    /// Concurrent tasks per user; 0: unlimited.
    pub(crate) cores: u32,
    /// Whether all jobs have ended, everything was given back, and the census was right.
    pub(crate) has_rested: bool,
    /// What was wrong in the latest census.
    pub(crate) wrong_census: Option<String>,
    /// Whether the cluster began with an earlier release.
    pub(crate) is_old: bool,
    /// The masters' job list at the end of the run.
    pub(crate) listed: BTreeMap<String, JobState>,
    /// Broken invariants noticed while recording: number and description.
    pub(crate) contradictions: Vec<(u8, String)>,
    /// Users that still have jobs to submit or to wait for.
    pub(crate) busy: usize,
    audited: Vec<audit_log::Audited>,
    /// Whether a backup was acknowledged.
    has_backup: bool,
    /// Whether the cluster has created its users.
    is_open: bool,
    /// Users that know that they are disabled or removed.
    shut_out: BTreeSet<String>,
    pub(crate) accesses: Vec<AcceptedAccess>,
    pub(crate) revocations: Vec<Revocation>,
}

/// All users, their inputs and the answers they received. Clones share them.
#[derive(Clone)]
pub(crate) struct Users {
    cluster: Arc<Cluster>,
    seed: u64,
    rivals: bool,
    offers: Offers,
    workload: Arc<Workload>,
    pub(crate) inputs: Arc<Inputs>,
    ledger: Arc<Mutex<Ledger>>,
}

impl Users {
    pub(crate) fn new(cluster: Arc<Cluster>, seed: u64, plan: &Plan, workload: &Workload) -> Self {
        let ledger = Ledger {
            quota: plan.quota.into(),
            cores: plan.cores.into(),
            is_old: plan.level.is_some(),
            ..Ledger::default()
        };
        let has_large = cluster.workers().any(|worker| !cluster.capabilities(worker.node).is_empty());
        let offers = Offers { has_large, is_new: plan.level.is_none() };
        let (inputs, workload) = (Arc::new(Inputs::new(workload)), Arc::new(workload.clone()));
        Self { cluster, seed, rivals: plan.rivals, offers, workload, inputs, ledger: Arc::new(Mutex::new(ledger)) }
    }

    pub(crate) fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn is_calm(&self) -> bool {
        self.workload.is_calm
    }

    /// Waits until the cluster has its users.
    async fn opened(&self) {
        while !self.ledger().is_open {
            SimRuntime::sleep(POLL_INTERVAL).await;
        }
    }

    /// Starts the users of a plan, who submit their jobs at random times within its time, and the other people.
    pub(crate) fn begin(&self, plan: &Plan) {
        let &Plan { users, jobs, time, .. } = plan;
        self.ledger().busy = usize::from(users);
        let (all, until) = (self.clone(), now() + Duration::from_millis(time.into()));
        drop(spawn_on(OUTSIDE, administrator::work(self.clone(), users, until)));
        if plan.auditor {
            drop(spawn_on(OUTSIDE, auditor::work(self.clone(), until)));
        }
        if plan.writer {
            drop(spawn_on(
                OUTSIDE,
                async move { all.inputs.change(all.cluster.store.memory(), all.seed, until).await },
            ));
        }
        for user in 0..users {
            let users = self.clone();
            drop(spawn_on(OUTSIDE, async move {
                let random = stream(users.seed, Stream::Workload, 1 + u64::from(user));
                let mut user = User::new(&users, user_name(user), random);
                users.opened().await;
                for n in 0..jobs {
                    if !users.workload.is_calm {
                        user.pause(u64::from(2 * time) / (u64::from(jobs) + 1)).await;
                        user.pause(1500).await;
                    }
                    user.job(n).await;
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

struct User {
    name: String,
    password: String,
    /// A second password that may be valid, because the outcome of a password change is unknown.
    other: Option<String>,
    random: Pcg64Mcg,
    /// The master that last seemed to lead.
    hint: Option<NodeId>,
    /// Credentials of the current session.
    pass: Option<Pass>,
    /// Credentials that were rejected or whose session ended. A thief keeps trying them.
    stolen: Option<Pass>,
    users: Users,
}

impl User {
    fn new(users: &Users, name: String, random: Pcg64Mcg) -> Self {
        let (other, hint, pass, stolen) = Default::default();
        Self { password: password_of(&name), name, other, random, hint, pass, stolen, users: users.clone() }
    }

    fn roll(&mut self, n: u64) -> u64 {
        below(&mut self.random, n)
    }

    async fn pause(&mut self, up_to_ms: u64) {
        let ms = 1 + self.roll(up_to_ms);
        SimRuntime::sleep(Duration::from_millis(ms)).await;
    }

    /// Sends the same submission until its outcome is known. Returns the job's id if it was accepted.
    async fn submit(
        &mut self,
        key: &str,
        submission: &Submission,
        what: impl MasterCall<api::SubmitResponse>,
    ) -> Option<String> {
        let mut is_sure = true;
        // Half of the submissions are retried until the wanted output name is free.
        let mut waits = self.roll(2) * MAX_WAITS;
        loop {
            let after = Duration::from_micros(self.roll(5_000));
            self.users.cluster.numbering().await;
            self.users.cluster.submitting(after);
            let asked = now();
            let answer = self.ask(what.clone()).await;
            if let Err(Failed::Full(why) | Failed::Never(_, why)) = &answer {
                let code = if let Err(Failed::Never(code, _)) = answer { code } else { Code::Limit };
                let (user, submission, why, answered) = (self.name.clone(), submission.clone(), why.clone(), now());
                let lasts = self.users.keys_last();
                let mut ledger = self.users.ledger();
                let is_taken = lasts && ledger.keys.contains_key(&(user.clone(), key.to_string()));
                ledger.refusals.push(Refusal { user, submission, asked, answered, code, why, is_taken });
            }
            match answer {
                Ok(done) => {
                    self.record_accepted(key, &done.job, submission, is_sure);
                    return Some(done.job);
                }
                Err(Failed::Again | Failed::Full(_)) if is_sure && self.roll(20) == 0 => {
                    sometimes("a user gives up a submission");
                    record(format!("{}: gives up submission {key}, which was not accepted", self.name));
                    return None;
                }
                Err(Failed::Again | Failed::Full(_)) => self.pause(300).await,
                Err(Failed::Unknown) => {
                    sometimes("a submission's outcome is unknown");
                    is_sure = false;
                    self.pause(300).await;
                }
                Err(Failed::Never(Code::Conflict, _)) if waits > 0 => {
                    waits -= 1;
                    self.pause(60).await;
                }
                Err(Failed::Never(code, why)) => {
                    sometimes("a submission is rejected");
                    record(format!("{}: submission {key} is rejected ({code:?}): {why}", self.name));
                    self.users.ledger().unsure += usize::from(!is_sure);
                    return None;
                }
            }
        }
    }

    /// `is_sure`: no answer to an earlier attempt was lost.
    fn record_accepted(&self, key: &str, job: &str, submission: &Submission, is_sure: bool) {
        if submission.retry_of.is_empty() {
            self.expect_audit("Jobs/Submit", &submission.output);
        }
        let mut ledger = self.users.ledger();
        let before = ledger.keys.insert((self.name.clone(), key.into()), job.into());
        let may_be_second = !is_sure || before.as_ref().is_some_and(|before| before != job);
        ledger.unsure += usize::from(may_be_second && !self.users.keys_last());
        if before.as_deref() == Some(job) {
            sometimes("a submission is repeated");
        }
        if let Some(before) = before.filter(|before| before != job && self.users.keys_last()) {
            let what = format!("submission {key} of {} created two jobs, {before} and {job}", self.name);
            ledger.contradictions.push((11, what));
        }
        let of_another = ledger.keys.iter().find(|(of, id)| *id == job && (&of.0, &*of.1) != (&self.name, key));
        if let Some(((user, other), _)) = of_another {
            let what = format!("job {job} is the answer to submission {key} of {} and to {other} of {user}", self.name);
            ledger.contradictions.push((11, what));
        }
        ledger.jobs.entry(job.to_string()).or_insert_with(|| AcceptedJob::new(&self.name, submission.clone()));
        drop(ledger);
        record(format!("{}: submission {key} is job {job}: {submission}", self.name));
    }

    /// Requests a job's status. Returns its state and the id of its follow-up job.
    async fn read_status(&mut self, job: &str) -> Option<(JobState, String)> {
        let asked = now();
        let id = job.to_string();
        let status = match ask!(self, [id], |master, who| master.job(&who, &id).await) {
            Ok(status) => Some(status),
            Err(Failed::Never(Code::NotFound, _)) => None,
            Err(_) => return None,
        };
        self.record_status(job, asked, status)
    }

    /// Records an answer about a job. Returns its state and the id of its follow-up job.
    fn record_status(&self, job: &str, asked: Duration, status: Option<api::JobStatus>) -> Option<(JobState, String)> {
        let mut ledger = self.users.ledger();
        let answered = now();
        ledger.status_reads.push(StatusRead {
            job: job.into(),
            asked,
            answered,
            state: status.as_ref().map(|s| s.state()),
        });
        let status = status?;
        let (state, next) = (status.state(), status.next.clone());
        let error = status.error.as_ref().map(|e| e.message.clone()).unwrap_or_default();
        if let Some(why) = ledger.jobs.get(job).and_then(|known| is_plausible(job, known, &status).err()) {
            ledger.contradictions.push((25, format!("the status of job {job} is wrong: {why}")));
        }
        if let Some(known) = ledger.jobs.get_mut(job) {
            if error.contains(count_without::REASON) {
                sometimes("a job has too many bad records");
            }
            if error.contains(killer::FAILURE) {
                sometimes("a job fails because it kills its workers");
            }
            if let (JobState::Failed, [first, .., middle, _]) = (state, &status.steps[..])
                && first.done
                && !middle.done
            {
                sometimes("a middle pass fails");
            }
            if known.state != state && state >= JobState::Completed {
                record(format!("job {job} is {state:?} {error}"));
            }
            (known.state, known.error, known.status) = (state, error, Box::new(status));
        }
        Some((state, next))
    }

    /// Polls a job until it has ended, and cancels it after `cancels_after` polls. Returns its final state and the
    /// id of its follow-up job.
    async fn await_end(&mut self, job: &str, cancels_after: Option<u64>) -> (JobState, String) {
        for round in 0_u64.. {
            self.pause(400).await;
            if self.roll(8) == 0 {
                let _ = self.watch(job).await;
            }
            if let Some((state, next)) = self.read_status(job).await
                && state >= JobState::Completed
            {
                return (state, next);
            }
            if cancels_after == Some(round) {
                if let Some(known) = self.users.ledger().jobs.get_mut(job) {
                    known.cancel_asked = true;
                }
                let (id, asked) = (job.to_string(), now());
                if let Ok(status) = ask!(self, [id], |master, who| master.cancel(&who, &id, CANCELLED.into()).await) {
                    self.expect_audit("Jobs/Cancel", job);
                    self.record_status(job, asked, Some(status));
                }
            }
        }
        unreachable!("the loop has no end")
    }

    /// Submits a job and waits for it and its follow-up jobs. Sometimes retries it if it does not complete.
    async fn job(&mut self, n: u8) {
        if self.pass.is_some() && self.roll(3) == 0 {
            self.log_out().await;
        }
        let is_first = n == 0 && self.name == user_name(0);
        let name = format!("{}-{n}", self.name);
        let mut submission = self.users.workload.draw(&mut self.random, &name, is_first, self.users.offers);
        submission.is_obstructed = !self.users.is_calm() && self.may_obstruct(&submission, &name);
        let key = format!("key{n}");
        let submit = {
            let request = api::SubmitRequest { key: key.clone(), spec: Some(submission.spec()) };
            move |master: MasterNode<World>, who: Principal| {
                let request = request.clone();
                async move { master.submit(&who, request).await }
            }
        };
        let Some(job) = self.submit(&key, &submission, submit.clone()).await else { return };
        if self.users.workload.is_calm {
            self.follow(job, submission).await;
            return;
        }
        self.obstruct(&submission).await;
        if self.roll(4) == 0 {
            // Look for it and submit it again, as if the answer had been lost.
            let found = ask!(self, [key], |master, who| master.job_of_key(&who, &key).await);
            if let Some(other) = found.ok().filter(|found| found.as_ref() != Some(&job) && self.users.keys_last()) {
                self.users
                    .ledger()
                    .contradictions
                    .push((11, format!("submission {key} is job {job}, but also {other:?}")));
            }
            self.submit(&key, &submission, submit.clone()).await;
        }
        let beside = self.beside(n, &submission).await;
        let (first, asked) = (job.clone(), submission.clone());
        let (state, job, mut submission) = self.follow(job, submission).await;
        self.remove_obstacle(&asked, state).await;
        let _ = self.probe(&first, &key, &asked).await;
        if self.roll(4) == 0 {
            // Repeat the submission after the job was archived.
            self.pause(2_000).await;
            // Submission keys expire after a day, and wall clocks jump. With an expired key, the repeated submission
            // creates another job.
            if let Some(another) = self.submit(&key, &asked, submit).await.filter(|job| *job != first) {
                self.follow(another, asked).await;
            }
        }
        if let Some((job, submission)) = beside {
            self.follow(job, submission).await;
        }
        if state == JobState::Completed || (self.roll(2) == 0 && !submission.has_steps && !submission.is_obstructed) {
            return;
        }
        (submission.retry_of, submission.is_obstructed) = (job.clone(), false);
        // The retry of a follow-up job reads what the job before has written.
        if submission.before.is_none() && submission.phases != Phases::Reduce {
            submission.asked = now();
        }
        let key = format!("again{n}");
        let retry = {
            let key = key.clone();
            move |master: MasterNode<World>, who: Principal| {
                let (job, key) = (job.clone(), key.clone());
                async move { master.retry(&who, &job, key).await }
            }
        };
        if let Some(job) = self.submit(&key, &submission, retry).await {
            sometimes("a job is retried");
            self.follow(job, submission).await;
        }
    }

    /// Submits a second job while `first` runs. The quota may leave no room for it, and it may want the same output name.
    async fn beside(&mut self, n: u8, first: &Submission) -> Option<(String, Submission)> {
        let is_rival = self.users.rivals && first.then.is_none() && !first.is_obstructed && self.roll(2) == 0;
        if !is_rival && self.roll(if self.users.ledger().quota == 0 { 4 } else { 2 }) > 0 {
            return None;
        }
        let mut submission =
            self.users.workload.draw(&mut self.random, &format!("{}-beside-{n}", self.name), false, self.users.offers);
        if is_rival {
            submission = submission.replacing(first);
        }
        let key = format!("beside{n}");
        let request = api::SubmitRequest { key: key.clone(), spec: Some(submission.spec()) };
        let submit = move |master: MasterNode<World>, who: Principal| {
            let request = request.clone();
            async move { master.submit(&who, request).await }
        };
        let job = self.submit(&key, &submission, submit).await?;
        Some((job, submission))
    }

    /// Waits for the end of a job and of its follow-up jobs. Returns the final state of the last one.
    async fn follow(&mut self, mut job: String, mut submission: Submission) -> (JobState, String, Submission) {
        loop {
            // The passes of a job with steps take about ten times as long.
            let polls = if submission.has_steps { 60 } else { 6 };
            let cancels_after = (self.roll(5) == 0 && !self.users.workload.is_calm).then(|| self.roll(polls));
            let (state, next) = self.await_end(&job, cancels_after).await;
            match state {
                JobState::Completed if submission.phases == Phases::Reduce => {
                    sometimes("a job reduces another job's segments")
                }
                JobState::Completed if submission.format.is_some() => sometimes("an output is converted"),
                JobState::Completed if submission.keep.is_some() => sometimes("a job keeps its steps"),
                JobState::Completed if submission.has_steps => sometimes("a job with steps completes"),
                JobState::Cancelled if submission.has_steps => sometimes("a job with steps is cancelled"),
                JobState::Completed if submission.skip > 0 => sometimes("bad records are skipped"),
                JobState::Cancelled => sometimes("a job is cancelled"),
                JobState::Failed => sometimes("a job fails"),
                _ => {}
            }
            let Some(then) = submission.then.clone().filter(|_| state == JobState::Completed) else {
                return (state, job, submission);
            };
            let mut ledger = self.users.ledger();
            if next.is_empty() || ledger.jobs.contains_key(&next) {
                ledger.contradictions.push((
                    1,
                    format!("job {job} completed, but its follow-up job is '{next}', which is empty or not new"),
                ));
                return (state, job, submission);
            }
            sometimes("a follow-up job starts");
            record(format!("job {next} follows job {job}: {then}"));
            ledger.jobs.insert(next.clone(), AcceptedJob::new(&self.name, (*then).clone()));
            (job, submission) = (next, *then);
        }
    }
}
