//! The users: each submits one job after the other and polls its status. Sometimes it repeats a submission, cancels a
//! job or asks a master that does not lead. All answers are recorded in the [`Ledger`].
//!
//! Users behave like the command line: a submission has a key and is repeated until its outcome is known. `session` has
//! their logins. `administrator` revokes and restores their access meanwhile.

mod access;
mod administrator;
mod refusal;
mod session;
mod submission;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use gristmill_cluster::control::rights::Principal;
use gristmill_cluster::node::master::{Code, MasterNode};
use gristmill_cluster::store::{Name, Store as _};
use gristmill_proto::v1 as api;
use gristmill_proto::v1::JobState;
use openraft_rt::AsyncRuntime as _;
use rand_pcg::Pcg64Mcg;

use crate::cluster::Cluster;
use crate::count_without;
use crate::marks::sometimes;
use crate::plan::Plan;
use crate::random::{Stream, below, stream};
use crate::reference::App;
use crate::runtime::{NodeId, OUTSIDE, SimRuntime, now, record, spawn_on};
use crate::world::World;
use session::{Failed, MasterCall, Pass};

pub(crate) use access::{AcceptedAccess, Credential, Revocation, Revoked};
pub(crate) use refusal::Refusal;
pub(crate) use submission::{Expected, Phases, Submission};

/// Interval between checks whether the users exist yet.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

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
    /// Its full status, if it has completed.
    pub(crate) completed: Option<Box<api::JobStatus>>,
}

impl AcceptedJob {
    /// A job that was just accepted.
    pub(crate) fn new(user: &str, submission: Submission) -> Self {
        let (cancel_asked, state, error, completed) = Default::default();
        Self { user: user.into(), submission, since: now(), cancel_asked, state, error, completed }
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
    /// The masters' job list at the end of the run.
    pub(crate) listed: BTreeMap<String, JobState>,
    /// Broken invariants noticed while recording: number and description.
    pub(crate) contradictions: Vec<(u8, String)>,
    /// Users that still have jobs to submit or to wait for.
    pub(crate) busy: usize,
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
    steps: bool,
    pub(crate) inputs: Arc<BTreeMap<String, String>>,
    /// Cached results, because several invariants need the same ones.
    expected: Arc<Mutex<BTreeMap<submission::ExpectedKey, Arc<Expected>>>>,
    ledger: Arc<Mutex<Ledger>>,
}

const WORDS: [&str; 24] = [
    "the", "mill", "grinds", "corn", "and", "rye", "for", "bread", "at", "dawn", "while", "water", "turns", "a",
    "wheel", "of", "oak", "stones", "sing", "flour", "falls", "miller", "sleeps", "not",
];

/// Input files: one large enough for several map tasks, one dominated by a single word, one small, one tiny and one
/// empty.
fn texts(seed: u64) -> BTreeMap<String, String> {
    let mut random = stream(seed, Stream::Workload, 0);
    let mut text = |bytes: usize, kinds: u64, own: u64| {
        let mut text = String::with_capacity(bytes + 64);
        while text.len() < bytes {
            for _ in 0..1 + below(&mut random, 8) {
                // The product of two random numbers makes some words much more frequent than others.
                let kind = below(&mut random, kinds) * below(&mut random, kinds) / kinds;
                match kind {
                    kind if kind < own => text.push_str(WORDS[kind as usize % WORDS.len()]),
                    kind => text.push_str(&format!("w{kind}")),
                }
                text.push(' ');
            }
            text.push('\n');
        }
        text
    };
    BTreeMap::from([
        ("in/large".to_string(), text(150 << 10, 400, 24)),
        ("in/skewed".to_string(), text(70 << 10, 2, 2)),
        ("in/small".to_string(), text(1 << 10, 40, 24)),
        ("in/tiny".to_string(), "the end\n".to_string()),
        ("in/void".to_string(), String::new()),
    ])
}

impl Users {
    pub(crate) fn new(cluster: Arc<Cluster>, seed: u64, plan: &Plan) -> Self {
        let ledger = Ledger { quota: plan.quota.into(), ..Ledger::default() };
        Self {
            cluster,
            seed,
            rivals: plan.rivals,
            steps: plan.steps,
            inputs: Arc::new(texts(seed)),
            expected: Arc::default(),
            ledger: Arc::new(Mutex::new(ledger)),
        }
    }

    /// The correct result of a job.
    pub(crate) fn expected(&self, submission: &Submission) -> Arc<Expected> {
        let mut cache = self.expected.lock().unwrap_or_else(PoisonError::into_inner);
        cache.entry(submission.expected_key()).or_insert_with(|| Arc::new(submission.expected(&self.inputs))).clone()
    }

    /// Whether a job can only fail.
    pub(crate) fn is_hopeless(&self, submission: &Submission) -> bool {
        submission.lacks_input() || self.expected(submission).bad_records as u64 > submission.skip
    }

    pub(crate) fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Puts the inputs into the store.
    pub(crate) async fn put_inputs(&self) {
        for (name, text) in &*self.inputs {
            let name = Name::new(name).expect("names of inputs are valid");
            self.cluster
                .store
                .memory()
                .put(&name, Arc::new(text.clone().into_bytes()))
                .await
                .expect("the store is empty and has no faults");
        }
    }

    /// Starts `users` users that submit `jobs` jobs each, at random times within `time_ms`.
    pub(crate) fn begin(&self, users: u8, jobs: u8, time_ms: u32) {
        self.ledger().busy = usize::from(users);
        let until = now() + Duration::from_millis(time_ms.into());
        drop(spawn_on(OUTSIDE, administrator::work(self.clone(), users, until)));
        for user in 0..users {
            let users = self.clone();
            drop(spawn_on(OUTSIDE, async move {
                let random = stream(users.seed, Stream::Workload, 1 + u64::from(user));
                let mut user = User::new(&users, user_name(user), random);
                while !users.ledger().is_open {
                    SimRuntime::sleep(POLL_INTERVAL).await;
                }
                for n in 0..jobs {
                    user.pause(u64::from(2 * time_ms) / (u64::from(jobs) + 1)).await;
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
        let answer = self.ask(move |master: MasterNode<World>, who: Principal| {
            let id = id.clone();
            async move { master.job(&who, &id).await }
        });
        let status = match answer.await {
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
        if let Some(known) = ledger.jobs.get_mut(job) {
            if error.contains(count_without::REASON) {
                sometimes("a job has too many bad records");
            }
            if known.state != state && state >= JobState::Completed {
                record(format!("job {job} is {state:?} {error}"));
            }
            (known.state, known.error) = (state, error);
            known.completed = (state == JobState::Completed).then(|| Box::new(status));
        }
        Some((state, next))
    }

    /// Polls a job until it has ended, and cancels it after `cancels_after` polls. Returns its final state and the
    /// id of its follow-up job.
    async fn await_end(&mut self, job: &str, cancels_after: Option<u64>) -> (JobState, String) {
        for round in 0_u64.. {
            self.pause(400).await;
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
                let answer = self.ask(move |master: MasterNode<World>, who: Principal| {
                    let id = id.clone();
                    async move { master.cancel(&who, &id, "no longer needed".into()).await }
                });
                if let Ok(status) = answer.await {
                    self.record_status(job, asked, Some(status));
                }
            }
        }
        unreachable!("the loop has no end")
    }

    /// Submits a job and waits for it and its follow-up jobs. Sometimes retries it if it does not complete.
    async fn job(&mut self, n: u8) {
        self.pause(1500).await;
        if self.pass.is_some() && self.roll(3) == 0 {
            self.log_out().await;
        }
        let mut submission = Submission::of(&mut self.random, &self.name, n);
        if self.users.steps && n == 0 && self.name == user_name(0) {
            submission = submission.with_steps(&mut self.random);
        }
        let key = format!("key{n}");
        let submit = {
            let request = api::SubmitRequest { key: key.clone(), spec: Some(submission.spec()) };
            move |master: MasterNode<World>, who: Principal| {
                let request = request.clone();
                async move { master.submit(&who, request).await }
            }
        };
        let Some(job) = self.submit(&key, &submission, submit.clone()).await else { return };
        if self.roll(4) == 0 {
            // Submit it again, as if the answer had been lost.
            self.submit(&key, &submission, submit.clone()).await;
        }
        let beside = self.beside(n, &submission).await;
        let (first, asked) = (job.clone(), submission.clone());
        let (state, job, submission) = self.follow(job, submission).await;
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
        if state == JobState::Completed || self.roll(2) == 0 {
            return;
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
        let is_rival = self.users.rivals && first.then.is_none() && self.roll(2) == 0;
        if !is_rival && (self.users.ledger().quota == 0 || self.roll(2) == 0) {
            return None;
        }
        let mut submission = Submission::of(&mut self.random, &format!("{}-beside", self.name), n);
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
            let polls = if submission.app == App::WordChain { 60 } else { 6 };
            let cancels_after = (self.roll(5) == 0).then(|| self.roll(polls));
            let (state, next) = self.await_end(&job, cancels_after).await;
            match state {
                JobState::Completed if submission.phases == Phases::Reduce => {
                    sometimes("a job reduces another job's segments")
                }
                JobState::Completed if submission.app == App::WordChain => sometimes("a job with steps completes"),
                JobState::Cancelled if submission.app == App::WordChain => sometimes("a job with steps is cancelled"),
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
