//! Drives the leader. While this node leads, it passes events to a [`Master`] and carries out the returned effects.

use std::future::Future;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use gristmill_engine::knob;
use gristmill_proto::internal::v1 as wire;
use gristmill_raft::runtime::{AsyncRuntime, Select2};
use prost::Message as _;

use super::notes::{self, StartedJobs};
use super::operations::Operations;
use super::polls::WaitingPolls;
use super::{Log, MasterEnv};
use crate::control::apply::Change;
use crate::control::ids::{self, TaskId};
use crate::control::master::{Config, Effect, EffectError, Input, Leadership, Master, Now, Proposed};
use crate::control::rights::outline;
use crate::control::state::State;
use crate::node::clock;
use crate::node::env::Note;
use crate::node::point::Point;
use crate::node::replica::ChangeQueue;
use crate::node::signal::Signal;

/// If the main loop is delayed by more than this, the process is assumed to have been suspended. Workers could not
/// renew their leases meanwhile, so the leader steps down instead of declaring them dead.
const SUSPENDED_AFTER: Duration = Duration::from_secs(2);

/// Owns the [`Master`] while this node leads.
pub(super) struct Driver<E: MasterEnv> {
    env: E,
    log: Log<E>,
    pub(super) changes: Arc<ChangeQueue<E::Rt>>,
    operations: Arc<Operations<E>>,
    pub(super) config: Config,
    started: <E::Rt as AsyncRuntime>::Instant,
    leading: Mutex<Option<Leading>>,
    /// The `Leadership` to use if this node leads the same term again, and the state at the time it stepped down.
    last_leadership: Mutex<Option<(Leadership, State)>>,
    /// Raised when the leader's view has changed.
    pub(super) changed: Signal<E::Rt>,
}

/// State that exists only while this node leads.
pub(super) struct Leading {
    pub(super) master: Master,
    pub(super) started_jobs: StartedJobs,
    pub(super) polls: WaitingPolls,
}

impl<E: MasterEnv> Driver<E> {
    pub(super) fn new(
        env: E,
        log: Log<E>,
        changes: Arc<ChangeQueue<E::Rt>>,
        operations: Arc<Operations<E>>,
        config: Config,
    ) -> Self {
        Self {
            env,
            log,
            changes,
            operations,
            config,
            started: clock::now::<E::Rt>(),
            leading: Mutex::default(),
            last_leadership: Mutex::default(),
            changed: Signal::default(),
        }
    }

    /// Leads whenever this node is elected, until the node ends or `stop` is raised. Returns the reason why it ended.
    pub(super) async fn run(self: &Arc<Self>, stop: &Signal<E::Rt>) -> String {
        let mut applied = self.changes.signal.listen();
        let mut stop = stop.listen();
        let mut watch = self.log.watch();
        let tick = self.config.tick;
        let mut next_tick = clock::now::<E::Rt>() + tick;
        let mut is_log_gone = false;

        loop {
            if let Some(why) = self.log.ended() {
                self.step_down();
                return why;
            }

            // If openraft's task panics, it closes the watch without reporting an end.
            if is_log_gone {
                self.step_down();
                return "its log has panicked".into();
            }

            if clock::now::<E::Rt>() > next_tick + knob!(SUSPENDED_AFTER, 500, 1500) {
                self.step_down();
            }
            self.update_leadership().await;

            let changed = async { is_log_gone = watch.changed().await.is_none() };
            let event = E::Rt::select3(applied.wait(), changed, E::Rt::sleep_until(next_tick));
            if let Select2::First(()) = E::Rt::select2(stop.wait(), event).await {
                self.step_down();
                return "it was stopped".to_string();
            }

            self.handle_applied();
            if clock::now::<E::Rt>() >= next_tick {
                self.handle_input(Input::Tick);
                next_tick = clock::now::<E::Rt>() + tick;
            }
        }
    }

    pub(super) fn leading(&self) -> MutexGuard<'_, Option<Leading>> {
        self.leading.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn now(&self) -> Now {
        let mono = clock::now::<E::Rt>() - self.started;
        Now { mono, wall_ms: self.env.wall_ms() }
    }

    /// Waits until a job may have changed since this call, or until `within` has passed.
    pub(super) fn changed(&self, within: Duration) -> impl Future<Output = ()> + Send + use<E> {
        let mut changed = self.changed.listen();
        async move {
            E::Rt::select2(changed.wait(), E::Rt::sleep(within)).await;
        }
    }

    /// The state on this node, which may be out of date.
    fn state(&self) -> State {
        self.log.read_stale(|replica| replica.state.clone())
    }

    /// Starts or stops acting as leader, to match this node's current role in the replicated log.
    async fn update_leadership(self: &Arc<Self>) {
        let leadership = self.log.leadership();
        let led_term = self.leading().as_ref().map(|leading| leading.master.term());
        if !self.log.has_quorum() {
            self.step_down();
            return;
        }

        if led_term == Some(leadership.term) {
            return;
        }

        self.step_down();

        // Discard the queued changes, because the new leader starts from the full state. A change that is applied from
        // here on may be both in that state and in the queue, which is harmless.
        self.changes.take();
        // This read waits until everything that earlier leaders committed is applied here.
        let Ok(state) = self.log.read(|replica| replica.state.clone()).await else { return };
        if self.log.leadership().term != leadership.term || super::level::is_outdated(&state, &self.env) {
            return;
        }

        self.env.note(Note::Leads { term: leadership.term });
        let last = self.last_leadership.lock().unwrap_or_else(PoisonError::into_inner).take();
        let (leadership, notes) = match last {
            Some((next_leadership, before)) if next_leadership.term == leadership.term => {
                let changes = all_changes(&before, &state);
                (next_leadership, notes::between(&before, &state, &changes))
            }
            _ => (leadership.term.into(), Vec::new()),
        };
        for note in notes {
            self.env.note(note);
        }

        let started_jobs = StartedJobs::of(&state);
        let (master, effects) = Master::lead(self.now(), leadership, state, self.config.clone());
        *self.leading() = Some(Leading { master, started_jobs, polls: WaitingPolls::default() });
        self.carry_out(effects);
    }

    fn step_down(&self) {
        let Some(deposed) = self.leading().take() else { return };

        let last = (deposed.master.next_leadership(), deposed.master.state().clone());
        *self.last_leadership.lock().unwrap_or_else(PoisonError::into_inner) = Some(last);
        self.env.note(Note::Follows { term: deposed.master.term() });
        self.changed.raise();
    }

    /// Passes an input to the leader and carries out the effects. If no quorum has confirmed the leadership recently,
    /// steps down and drops the input. That is safe, because the next leader rebuilds its view from the state and the
    /// workers' polls.
    pub(super) fn handle_input(self: &Arc<Self>, input: Input) {
        if !self.log.has_quorum() {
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
    pub(super) fn handle_applied(self: &Arc<Self>) {
        if !self.log.has_quorum() {
            return self.step_down();
        }

        let (notes, effects) = {
            let mut leading = self.leading();
            let Some(leading) = leading.as_mut() else { return };

            // Read while holding the `leading` lock, so that the leader receives batches of changes in order, each
            // together with the state that resulted from it.
            let (changes, state) = self.log.read_stale(|replica| (self.changes.take(), replica.state.clone()));
            let changes = changes.unwrap_or_else(|| all_changes(leading.master.state(), &state));

            // No `Change` reports a higher level.
            if changes.is_empty() && state.level() == leading.master.state().level() {
                return;
            }

            let notes = notes::between(leading.master.state(), &state, &changes);
            leading.started_jobs.forget_ended(&state, &changes);
            let effects = leading.master.handle(self.now(), Input::Applied { state, changes });
            (notes, effects)
        };
        for note in notes {
            self.env.note(note);
        }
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
                    let driver = self.clone();
                    drop(E::Rt::spawn(async move { driver.propose_for_leader(ticket, *command, pause).await }));
                }
                Effect::Plan(record) if record.passes.is_some() => {
                    let job = record.id;
                    let driver = self.clone();
                    let work = async move { operations.resume(&record).await };
                    self.run_step("resuming", job, work, move |result| {
                        let progress = match result {
                            Ok(progress) => progress,
                            Err(e) => return Input::Planned { job, result: Err(e) },
                        };
                        if let Some(leading) = driver.leading().as_mut() {
                            leading.master.resume(job, progress);
                        }
                        Input::Planned { job, result: Ok(Default::default()) }
                    });
                }
                Effect::Plan(record) => {
                    let job = record.id;
                    let work = async move { operations.plan(&record).await };
                    self.run_step("planning", job, work, move |result| Input::Planned { job, result });
                }
                Effect::LoadPlan(record) => {
                    let job = record.id;
                    let work = async move { operations.load_plan(&record).await };
                    self.run_step("loading the plan of", job, work, move |result| Input::Planned { job, result });
                }
                Effect::Judge(record) => {
                    let job = record.id;
                    let work = async move { operations.judge(&record).await };
                    self.run_step("finding the bad record of", job, work, move |result| Input::Judged { job, result });
                }
                Effect::Publish(publication) => {
                    let job = publication.job;
                    let work = async move { operations.publish(&publication).await };
                    self.run_step("publishing", job, work, move |result| Input::Published { job, result });
                }
                Effect::Retire(record) => {
                    let job = record.id;
                    let work = async move { operations.retire(&record).await };
                    self.run_step("archiving", job, work, move |result| Input::Retired { job, result });
                }
                Effect::Sweep { upto, keep } => {
                    let interval = self.config.sweep;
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
        let driver = self.clone();
        let work = E::Rt::spawn(work);

        drop(E::Rt::spawn(async move {
            let result = match work.await {
                Ok(result) => result,
                Err(_) => Err(EffectError::Later("the master panicked; see its log".into())),
            };
            if let Err(EffectError::Later(why)) = &result {
                let job = ids::job_name(driver.state().cluster(), job);
                driver.env.note(Note::StepError { job, doing, why: outline::store_error(why) });
            }
            driver.handle_input(input(result));
        }));
    }

    fn note_started_jobs(&self, answer: &wire::PollAnswer) {
        if answer.assignments.is_empty() {
            return;
        }

        let notes = match self.leading().as_mut() {
            Some(leading) => leading.started_jobs.started_by(leading.master.state(), answer),
            None => return,
        };
        for note in notes {
            self.env.note(note);
        }
    }

    async fn propose_for_leader(self: &Arc<Self>, ticket: u64, command: wire::Command, pause: Duration) {
        use gristmill_raft::Error::{NotLeader, Refused};
        let report_at = clock::now::<E::Rt>() + pause;

        let outcome = match self.log.propose(command.encode_to_vec()).await {
            Ok(_) => {
                self.env.committed(&command);
                Proposed::Applied
            }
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

    /// Sends the leader's answer to a waiting poll.
    fn answer_poll(&self, incarnation: u64, answer: wire::PollAnswer) {
        let mut leading = self.leading();
        let Some(leading) = leading.as_mut() else { return };
        if let Some(waiting) = leading.polls.take(incarnation, answer.sequence) {
            // The send fails if the caller has stopped waiting. Ignore that, because `ClosedPoll` tells the leader.
            let _ = waiting.send(answer);
        }
    }

    fn reach_assignment_points(&self, answer: &wire::PollAnswer) {
        for assignment in &answer.assignments {
            match assignment.task.map(|task| task.stage()) {
                Some(wire::Stage::Map) => self.env.reached(Point::MapAssigned),
                Some(wire::Stage::Reduce) => self.env.reached(Point::ReduceAssigned),
                _ => {}
            }
        }
    }
}

/// Builds a `Change` for every job, task and worker, including those in `before` that have since been removed. Used
/// when the exact changes are not known.
fn all_changes(before: &State, state: &State) -> Vec<Change> {
    let mut changes = Vec::new();

    for job in state.jobs() {
        changes.push(Change::Job(job.id));
        for partition in 0..job.maps.len() as u32 {
            changes.push(Change::Task(TaskId { job: job.id, stage: ids::Stage::Map, partition }));
        }
        for partition in 0..job.reduces.len() as u32 {
            changes.push(Change::Task(TaskId { job: job.id, stage: ids::Stage::Reduce, partition }));
        }
    }

    for job in before.jobs() {
        if state.job(job.id).is_none() {
            changes.push(Change::Job(job.id));
        }
    }

    for worker in state.workers() {
        changes.push(Change::Worker(worker.incarnation));
    }

    for worker in before.workers() {
        if state.worker(worker.incarnation).is_none() {
            changes.push(Change::Worker(worker.incarnation));
        }
    }

    changes
}
