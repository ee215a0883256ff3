//! A master: a member of the replicated log. While it leads, it passes events to a [`Master`] and carries out the
//! returned effects. Other masters answer with the leader's address, and the transport forwards the request.
//!
//! `lifecycle` plans, publishes and archives jobs, `inputs` lists their inputs, and `resume` lets a retry skip finished
//! steps. `api`, `submit` and `stream` serve clients, and `workers` serves the workers' polls. `access` and `users`
//! manage accounts, `passwords` checks passwords, `gate` checks tokens, `first_user` creates the first account, and
//! `audit` keeps the audit log. `pools` creates and removes workers, `backup` backs up the state, and `expiry` deletes
//! old objects. `notes` and `metrics` provide log messages and metrics for operators.

mod access;
mod admission;
mod api;
mod audit;
mod backup;
mod expiry;
mod first_user;
mod gate;
mod history;
mod inputs;
mod level;
mod lifecycle;
mod metrics;
mod notes;
mod operations;
mod passwords;
mod pools;
mod resume;
mod split_phases;
mod stream;
mod submit;
mod users;
mod workers;

use std::future::Future;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use gristmill_engine::knob;
use gristmill_proto::internal::v1 as wire;
use gristmill_proto::internal::v1::reply::Outcome;
use gristmill_raft::node::Disks;
use gristmill_raft::runtime::{AsyncRuntime, Select2};
use gristmill_raft::{Identity, Node};
use prost::Message as _;

pub use api::{ApiError, Code};
pub use history::LogReader;

use super::clock;
use super::env::{Env, Note};
use super::pods::Pods;
use super::replica::{ChangeQueue, Replica};
use super::rpc::CallError;
use super::semaphore::BoundedSemaphore;
use super::signal::Signal;
use crate::auth::Secret;
use crate::auth::password::Cost;
use crate::control::apply::Change;
use crate::control::ids;
use crate::control::ids::TaskId;
use crate::control::master::{Config, Effect, EffectError, Input, Leadership, Master, Now, Proposed};
use crate::control::rights::Principal;
use crate::control::state::State;
use audit::AuditQueue;
use gate::Gate;
#[cfg(feature = "bench")]
pub(crate) use gate::tokens::Tokens;
use notes::StartedJobs;
use operations::Operations;
use passwords::Passwords;
use pools::PublishedPools;
use workers::WaitingPolls;

/// The environment of a master: a node's environment, plus the environment of the replicated log.
pub trait MasterEnv: Env {
    /// The environment of the replicated log.
    type Log: gristmill_raft::Env<Rt = Self::Rt>;
}

/// Options of a master.
#[derive(Clone, Debug)]
pub struct Options {
    pub log: gristmill_raft::Options,
    pub leader: Config,
    pub accounts: Accounts,
    /// Creates and removes workers; `None` if they are started by other means.
    pub pods: Option<Arc<dyn Pods>>,
}

#[derive(Clone, Debug, Default)]
pub struct Accounts {
    /// Cost of hashing a password. A higher cost slows down brute-force guessing.
    pub cost: Cost,
    /// Whether to create the first user if the cluster has no administrator.
    pub first: bool,
    /// First user's password; generated and logged once if unset.
    pub password: Option<Secret>,
    /// New password of the first user, set once when this master first leads.
    pub reset: Option<Secret>,
}

type Log<E> = Node<<E as MasterEnv>::Log, Replica<<E as Env>::Rt>>;

/// Maximum time that a request waits for an election.
const ELECTION_WAIT: Duration = Duration::from_secs(3);
/// If the main loop is delayed by more than this, the process is assumed to have been suspended. Workers could not
/// renew their leases meanwhile, so the leader steps down instead of declaring them dead.
const SUSPENDED_AFTER: Duration = Duration::from_secs(2);
/// Timeout of the transfer of leadership when a master stops.
const TRANSFER_WITHIN: Duration = Duration::from_secs(2);

/// A master. Clones are handles to the same master.
pub struct MasterNode<E: MasterEnv> {
    inner: Arc<Inner<E>>,
}

impl<E: MasterEnv> Clone for MasterNode<E> {
    fn clone(&self) -> Self {
        Self { inner: self.inner.clone() }
    }
}

struct Inner<E: MasterEnv> {
    env: E,
    log: Log<E>,
    changes: Arc<ChangeQueue<E::Rt>>,
    options: Options,
    started: <E::Rt as AsyncRuntime>::Instant,
    leading: Mutex<Option<Leading>>,
    /// The `Leadership` to use if this node leads the same term again, and the state at the time it stepped down.
    last_leadership: Mutex<Option<(Leadership, State)>>,
    /// Raised when the leader's view has changed.
    changed: Signal<E::Rt>,
    stop: Signal<E::Rt>,
    operations: Arc<Operations<E>>,
    gate: Gate<E>,
    passwords: Passwords<E>,
    audit: AuditQueue,
    /// Limits concurrent backups.
    backups: Arc<BoundedSemaphore>,
    pools: Mutex<PublishedPools>,
}

/// State that exists only while this node leads.
struct Leading {
    master: Master,
    started_jobs: StartedJobs,
    polls: WaitingPolls,
}

impl<E: MasterEnv> MasterNode<E> {
    /// The cluster's id, which is the prefix of all job ids; `None` until the first leader has created it.
    pub fn cluster(&self) -> Option<u64> {
        Some(self.inner.state().cluster()).filter(|id| *id != 0)
    }

    /// Opens the node's folder and joins the replicated log. The node cannot lead until [`MasterNode::run`] is called.
    ///
    /// # Errors
    /// Same as [`Node::start`].
    pub async fn start(
        env: E,
        options: Options,
        disks: Disks<<E::Log as gristmill_raft::Env>::Kv, <E::Log as gristmill_raft::Env>::Files>,
        net: impl FnOnce(Identity) -> <E::Log as gristmill_raft::Env>::Net,
    ) -> Result<Self, gristmill_raft::Error> {
        let changes: Arc<ChangeQueue<E::Rt>> = Arc::default();
        let log = Node::start(disks, net, Replica::new(changes.clone(), env.level()), &options.log).await?;
        let inner = Inner {
            started: clock::now::<E::Rt>(),
            leading: Mutex::default(),
            last_leadership: Mutex::default(),
            changed: Signal::default(),
            stop: Signal::default(),
            operations: Arc::new(Operations { env: env.clone(), log: log.clone(), retention_ms: u64::MAX.into() }),
            gate: Gate::new(env.clone(), log.clone(), changes.clone()),
            passwords: Passwords::new(env.clone(), options.accounts.cost),
            audit: AuditQueue::default(),
            // One backup at a time, because each needs room on the node's disk.
            backups: BoundedSemaphore::new(1, 0),
            pools: Mutex::default(),
            env,
            log,
            changes,
            options,
        };
        Ok(Self { inner: Arc::new(inner) })
    }

    /// The node of the replicated log.
    pub fn log(&self) -> &Log<E> {
        &self.inner.log
    }

    /// Leads whenever this node is elected, until the node ends. Returns the reason why it ended.
    pub async fn run(&self) -> String {
        let inner = &self.inner;
        drop(E::Rt::spawn(inner.clone().maintain_level()));
        drop(E::Rt::spawn(inner.clone().maintain_accounts()));
        if let Some(pods) = inner.options.pods.clone() {
            drop(E::Rt::spawn(inner.clone().maintain_pools(pods)));
        }
        let mut applied = inner.changes.signal.listen();
        let mut stop = inner.stop.listen();
        let mut watch = inner.log.watch();
        let tick = inner.options.leader.tick;
        let mut next_tick = clock::now::<E::Rt>() + tick;
        let mut is_log_gone = false;
        loop {
            // If openraft's task panics, it closes the watch without reporting an end.
            if let Some(why) = inner.log.ended().or_else(|| is_log_gone.then(|| "its log has panicked".into())) {
                inner.step_down();
                return why;
            }
            if clock::now::<E::Rt>() > next_tick + knob!(SUSPENDED_AFTER, 500, 1500) {
                inner.step_down();
            }
            inner.update_leadership().await;
            let changed = async { is_log_gone = watch.changed().await.is_none() };
            let event = E::Rt::select3(applied.wait(), changed, E::Rt::sleep_until(next_tick));
            if let Select2::First(()) = E::Rt::select2(stop.wait(), event).await {
                inner.step_down();
                return "it was stopped".to_string();
            }
            inner.handle_applied();
            if clock::now::<E::Rt>() >= next_tick {
                inner.handle_input(Input::Tick);
                next_tick = clock::now::<E::Rt>() + tick;
            }
        }
    }

    /// Transfers leadership if this node has it, and stops.
    pub async fn stop(&self) {
        let inner = &self.inner;
        if let Some(heir) = inner.log.heir() {
            // If the transfer fails, an election follows.
            let _ = inner.log.transfer_leadership(heir.id, knob!(TRANSFER_WITHIN, 1, 100)).await;
        }
        inner.stop.raise();
        inner.log.stop().await;
    }
}

impl<E: MasterEnv> Inner<E> {
    fn leading(&self) -> MutexGuard<'_, Option<Leading>> {
        self.leading.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn now(&self) -> Now {
        let mono = clock::now::<E::Rt>() - self.started;
        Now { mono, wall_ms: self.env.wall_ms() }
    }

    fn not_leader(&self) -> CallError {
        let leadership = self.log.leadership();
        let leader = leadership.leader.filter(|_| !leadership.here).map(|peer| peer.address);
        CallError::NotLeader { leader }
    }

    /// Whether this node may act as the leader: a quorum has confirmed it recently.
    fn has_quorum(&self) -> bool {
        self.log.has_quorum()
    }

    /// The state on this node, which may be out of date.
    fn state(&self) -> State {
        self.log.read_stale(|replica| replica.state.clone())
    }

    /// Starts or stops acting as leader, to match this node's current role in the replicated log.
    async fn update_leadership(self: &Arc<Self>) {
        let leadership = self.log.leadership();
        let leads = self.leading().as_ref().map(|leading| leading.master.term());
        if !self.has_quorum() {
            self.step_down();
            return;
        }
        if leads == Some(leadership.term) {
            return;
        }
        self.step_down();
        // Discard the queued changes, because the new leader starts from the full state. A change that is applied from
        // here on may be both in that state and in the queue, which is harmless.
        self.changes.take();
        // This read waits until everything that earlier leaders committed is applied here.
        let Ok(state) = self.log.read(|replica| replica.state.clone()).await else { return };
        if self.log.leadership().term != leadership.term {
            return;
        }
        self.env.note(Note::Leads { term: leadership.term });
        let last = self.last_leadership.lock().unwrap_or_else(PoisonError::into_inner).take();
        let (leadership, notes) = match last {
            Some((again, before)) if again.term == leadership.term => {
                (again, notes::between(&before, &state, &all_changes(&before, &state)))
            }
            _ => (leadership.term.into(), Vec::new()),
        };
        notes.into_iter().for_each(|note| self.env.note(note));
        let started_jobs = StartedJobs::of(&state);
        let (master, effects) = Master::lead(self.now(), leadership, state, self.options.leader.clone());
        *self.leading() = Some(Leading { master, started_jobs, polls: WaitingPolls::default() });
        self.carry_out(effects);
    }

    fn step_down(&self) {
        let before = self.leading().take();
        if let Some(before) = before {
            let last = (before.master.next_leadership(), before.master.state().clone());
            *self.last_leadership.lock().unwrap_or_else(PoisonError::into_inner) = Some(last);
            self.env.note(Note::Follows { term: before.master.term() });
            self.changed.raise();
        }
    }

    /// Passes an input to the leader and carries out the effects. If no quorum has confirmed the leadership recently,
    /// steps down and drops the input. That is safe, because the next leader rebuilds its view from the state and the
    /// workers' polls.
    fn handle_input(self: &Arc<Self>, input: Input) {
        if !self.has_quorum() {
            return self.step_down();
        }
        let effects = {
            let mut leading = self.leading();
            let Some(leading) = leading.as_mut() else { return };
            leading.master.handle(self.now(), input)
        };
        self.carry_out(effects);
    }

    /// Passes the changes applied since the last call to the leader.
    fn handle_applied(self: &Arc<Self>) {
        if !self.has_quorum() {
            return self.step_down();
        }
        let (notes, effects) = {
            let mut leading = self.leading();
            let Some(leading) = leading.as_mut() else { return };
            // Read while holding the `leading` lock, so that the leader receives batches of changes in order, each
            // together with the state that resulted from it.
            let (changes, state) = self.log.read_stale(|replica| (self.changes.take(), replica.state.clone()));
            let changes = changes.unwrap_or_else(|| all_changes(leading.master.state(), &state));
            // Jobs may wait for a higher level, which no `Change` reports.
            if changes.is_empty() && state.level() == leading.master.state().level() {
                return;
            }
            let notes = notes::between(leading.master.state(), &state, &changes);
            leading.started_jobs.forget_ended(&state, &changes);
            (notes, leading.master.handle(self.now(), Input::Applied { state, changes }))
        };
        notes.into_iter().for_each(|note| self.env.note(note));
        self.carry_out(effects);
        self.changed.raise();
    }

    fn carry_out(self: &Arc<Self>, effects: Vec<Effect>) {
        for effect in effects {
            let operations = self.operations.clone();
            match effect {
                Effect::Answer { incarnation, answer } => {
                    self.reach_assignment_points(&answer);
                    self.note_started_jobs(&answer);
                    self.answer_poll(incarnation, answer);
                }
                Effect::StepDown => self.step_down(),
                Effect::Propose { ticket, command, pause } => {
                    let node = self.clone();
                    drop(E::Rt::spawn(async move { node.propose_for_leader(ticket, *command, pause).await }));
                }
                Effect::Plan(of) if of.passes.is_some() => {
                    let (job, node, work) = (of.id, self.clone(), async move { operations.resume(&of).await });
                    self.run_step("resuming", job, work, move |result| {
                        let result = result.map(|progress| {
                            node.leading().iter_mut().for_each(|leading| leading.master.resume(job, progress.clone()));
                            Default::default()
                        });
                        Input::Planned { job, result }
                    });
                }
                Effect::Plan(of) => {
                    let (job, work) = (of.id, async move { operations.plan(&of).await });
                    self.run_step("planning", job, work, move |result| Input::Planned { job, result });
                }
                Effect::LoadPlan(of) => {
                    let (job, work) = (of.id, async move { operations.load_plan(&of).await });
                    self.run_step("loading the plan of", job, work, move |result| Input::Planned { job, result });
                }
                Effect::Judge(of) => {
                    let (job, work) = (of.id, async move { operations.judge(&of).await });
                    self.run_step("finding the bad record of", job, work, move |result| Input::Judged { job, result });
                }
                Effect::Publish(of) => {
                    let (job, work) = (of.job, async move { operations.publish(&of).await });
                    self.run_step("publishing", job, work, move |result| Input::Published { job, result });
                }
                Effect::Retire(of) => {
                    let (job, work) = (of.id, async move { operations.retire(&of).await });
                    self.run_step("archiving", job, work, move |result| Input::Retired { job, result });
                }
                Effect::Sweep { upto, keep } => {
                    let interval = self.options.leader.sweep;
                    drop(E::Rt::spawn(async move {
                        operations.sweep(upto, &keep).await;
                        operations.expire_sessions(interval).await;
                        operations.expire_histories().await;
                    }));
                }
            }
        }
    }

    /// Runs an operation of a job in the background, and passes its result to the leader. A panic becomes a temporary
    /// error. Temporary errors are also logged for operators.
    fn run_step<T: Send + 'static>(
        self: &Arc<Self>,
        doing: &'static str,
        job: u64,
        work: impl Future<Output = Result<T, EffectError>> + Send + 'static,
        input: impl FnOnce(Result<T, EffectError>) -> Input + Send + 'static,
    ) {
        let (node, work) = (self.clone(), E::Rt::spawn(work));
        drop(E::Rt::spawn(async move {
            let result =
                work.await.unwrap_or_else(|_| Err(EffectError::Later("the master panicked; see its log".into())));
            if let Err(EffectError::Later(why)) = &result {
                let job = ids::job_name(node.state().cluster(), job);
                node.env.note(Note::StepError { job, doing, why: why.clone() });
            }
            node.handle_input(input(result));
        }));
    }

    fn note_started_jobs(&self, answer: &wire::PollAnswer) {
        if answer.assignments.is_empty() {
            return;
        }
        let notes =
            self.leading().as_mut().map(|leading| leading.started_jobs.started_by(leading.master.state(), answer));
        notes.into_iter().flatten().for_each(|note| self.env.note(note));
    }

    async fn propose_for_leader(self: &Arc<Self>, ticket: u64, command: wire::Command, pause: Duration) {
        use gristmill_raft::Error::{NotLeader, Refused};
        let report_at = clock::now::<E::Rt>() + pause;
        let outcome = match self.log.propose(command.encode_to_vec()).await.inspect(|_| self.env.committed(&command)) {
            Ok(_) => Proposed::Applied,
            Err(NotLeader { .. }) => Proposed::NotLeader,
            Err(Refused(_)) => Proposed::Refused,
            Err(_) => Proposed::Unknown,
        };
        self.handle_applied();
        if !pause.is_zero() {
            E::Rt::sleep_until(report_at).await;
        }
        self.handle_input(Input::Proposed { ticket, outcome });
    }

    /// Proposes a command for a client or a worker, and returns its outcome.
    async fn propose(self: &Arc<Self>, who: &Principal, action: wire::command::Action) -> Result<Outcome, CallError> {
        use gristmill_raft::Error::{NotLeader, Refused};
        let (now_ms, principal, from) = (self.env.wall_ms(), who.name.to_string(), who.from.to_string());
        let (session, account, level) = (who.session, who.is_account(), crate::control::apply::level(&action));
        if level > self.state().level().max(1) {
            let why = format!("this needs feature level {level}, which the cluster gets once all masters are upgraded");
            return Err(CallError::Refused(why));
        }
        let command = wire::Command { now_ms, principal, level, session, from, account, action: Some(action) };
        let reply = match self.log.propose(command.encode_to_vec()).await.inspect(|_| self.env.committed(&command)) {
            Ok(reply) => reply,
            Err(NotLeader { leader }) => {
                return Err(CallError::NotLeader { leader: leader.map(|peer| peer.address) });
            }
            Err(Refused(why)) => return Err(CallError::Refused(why)),
            Err(e) => return Err(CallError::Unknown(e.to_string())),
        };
        self.handle_applied();
        let reply = wire::Reply::decode(reply).ok().and_then(|reply| reply.outcome);
        reply.ok_or_else(|| CallError::Unknown("cannot decode the reply to the command".into()))
    }
}

/// Builds a `Change` for every job, task and worker, including those in `before` that have since been removed. Used
/// when the exact changes are not known.
fn all_changes(before: &State, state: &State) -> Vec<Change> {
    let jobs = state.jobs().flat_map(|job| {
        let task = |stage, partition| Change::Task(TaskId { job: job.id, stage, partition });
        let maps = (0..job.maps.len() as u32).map(move |map| task(ids::Stage::Map, map));
        let reduces = (0..job.reduces.len() as u32).map(move |part| task(ids::Stage::Reduce, part));
        [Change::Job(job.id)].into_iter().chain(maps).chain(reduces)
    });
    let archived = before.jobs().filter(|job| state.job(job.id).is_none()).map(|job| Change::Job(job.id));
    let gone = before.workers().filter(|worker| state.worker(worker.incarnation).is_none());
    let workers = state.workers().chain(gone).map(|worker| Change::Worker(worker.incarnation));
    jobs.chain(archived).chain(workers).collect()
}
