//! Actors: interpreters that call only one function of a Dataset, for all tasks of a pass on this machine.
//! `_worker/actor.py` is the actor's side, and `_calls/actors.py` the task's.
//!
//! A task offers its records in pieces, and asks for their results in order (`at_actors`). Each actor has a thread that
//! takes pieces, starts the interpreter, and restarts it after a crash. The thread treats pieces as opaque bytes, and
//! leaves retries to the task. On a cluster, helpers also submit pieces from the tasks of other workers, and
//! `closing` decides when an instance is closed.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

use gristmill_engine::error::{CodeFailed, Error, Message};
use gristmill_engine::job::Context;
use gristmill_engine::job::sharing::Offers;
use gristmill_engine::runner::{AttemptError, Failed};
use gristmill_engine::sync::lock;
use serde_json::json;

use super::closing::{Closed, Closing, Use};
use super::piece::{Owner, Piece};
use super::replies::Reply;
use crate::python::frame::{self, Answer, Down, Up};
use crate::python::install::installation::THREADS;
use crate::python::interpreter::file::File;
use crate::python::interpreter::pool::{ABORT_TIMEOUT, CLOSE_TIMEOUT, Interpreter, retire};
use crate::python::interpreter::reports::{Reported, ReportedFailure, failed};
use crate::python::plan::Limits;

/// Maximum time that a task waits for a result before checking whether it was stopped.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Idle timeout of an actor on a worker. It is needed because a worker does not know when a pass is over.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// On a worker, an actor with `keep` is released for other jobs after this idle time.
const KEPT_IDLE_TIMEOUT: Duration = Duration::from_millis(5);
/// How long local actors work alone before the task requests helpers. If building the function took longer than this,
/// they work alone for the build time instead.
const HELPER_DELAY: Duration = Duration::from_millis(500);
/// The task name that messages show for an actor.
const NAME: &str = "an actor";

/// The actors of a pass, indexed by function number. Dropping this ends them in the background.
pub(crate) struct Actors(pub(super) Vec<Arc<Group>>);

/// The actors of one function.
pub(super) struct Group {
    file: Arc<File>,
    function: usize,
    limits: Limits,
    /// Number of threads that the job has on this machine.
    threads: AtomicUsize,
    /// Whether the plan allows helpers on other workers to run this function. `spreads` starts with the same value, and
    /// is cleared if helpers fail or results are too large.
    pub(super) may_have_helpers: bool,
    pub(super) spreads: AtomicBool,
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    /// The queue of pieces. The references are weak, so a task withdraws a piece by dropping it.
    waiting: VecDeque<Weak<Piece>>,
    offered: usize,
    /// Whether each actor is running pieces, by actor number. Only actors with a live thread have an entry.
    is_busy: BTreeMap<usize, bool>,
    is_ending: bool,
    /// Whether a helper has failed to build the function. No other helper on this worker then retries.
    is_broken: bool,
    /// The earliest time at which helpers are requested. See [`HELPER_DELAY`].
    spreads_from: Option<Instant>,
    reported: Reported,
    /// A failure that occurred while the actor had no piece, so that no reply could carry it. `Actors::end` reports it.
    failure: Option<ReportedFailure>,
    closing: Closing,
}

impl Actors {
    /// `map_function` is the plan's name for the map tasks of the pass.
    pub(crate) fn new(file: &Arc<File>, map_function: &str) -> Self {
        let group = |(function, limits): (usize, &Limits)| {
            let may_have_helpers = !file.is_here && limits.spreads_in.iter().any(|name| name == map_function);
            Arc::new(Group {
                file: file.clone(),
                function,
                limits: limits.clone(),
                threads: AtomicUsize::new(0),
                may_have_helpers,
                spreads: AtomicBool::new(may_have_helpers),
                state: Mutex::default(),
                changed: Condvar::new(),
            })
        };
        let functions = file.flags.plan.iter().flat_map(|plan| &plan.actors);
        Self(functions.enumerate().map(group).collect())
    }

    /// Builds, in advance, the functions that helpers may run, so that no task has to wait while this helper loads a
    /// model. Returns whether all were built.
    pub(crate) fn prepare_helper(&self, context: &Context<'_>) -> bool {
        self.set_threads(context.exec.threads());

        for group in &self.0 {
            if !group.spreads.load(Ordering::Relaxed) {
                continue;
            }
            if lock(&group.state).is_broken {
                return false;
            }

            // Send an empty piece as a probe: the actor answers only after it has built the function.
            let answer = group.compute(&[], context.stop);
            if answer.is_none() {
                let was_stopped = context.stop.load(Ordering::Relaxed);
                lock(&group.state).is_broken |= !was_stopped;
                return false;
            }
        }
        true
    }

    /// Runs a piece that another task has offered to helpers, and returns the result.
    pub(crate) fn compute(&self, piece: &[u8], stop: &AtomicBool) -> Option<Vec<u8>> {
        let (function, content) = piece.split_first_chunk()?;
        let function = u32::from_le_bytes(*function) as usize;
        let group = self.0.get(function)?;
        group.compute(content, stop)
    }

    pub(crate) fn set_threads(&self, threads: usize) {
        for group in &self.0 {
            group.threads.store(threads, Ordering::Relaxed);
        }
    }

    fn signal_end(&self) {
        for group in &self.0 {
            lock(&group.state).is_ending = true;
            group.changed.notify_all();
        }
    }

    /// Ends all actors. Fails if one cannot close its function.
    pub(crate) fn end(&self, context: &Context<'_>) -> Result<(), Error> {
        self.signal_end();
        for group in &self.0 {
            // Wait for an actor with `keep` even if the job was stopped. Otherwise the next job would not find the
            // actor, and would build a second instance.
            let should_wait = || group.limits.kept.is_some() || !context.stop.load(Ordering::Relaxed);
            let is_running = |state: &mut State| !state.is_busy.is_empty() && should_wait();
            loop {
                let mut state = group.wait_while(POLL_INTERVAL, is_running);
                if !is_running(&mut state) {
                    break;
                }
            }

            let State { reported, failure, .. } = &mut *lock(&group.state);
            let reported = std::mem::take(reported);
            reported.forward(&group.file.notes, context.observer, context.observer, NAME);
            if let Some(ReportedFailure { what, words, exception, .. }) = failure.take() {
                if let Some(data) = &exception {
                    context.observer.exception(NAME, 0, data);
                }
                let task = NAME.into();
                let place = Message::default();
                return Err(Error::Code(Box::new(CodeFailed { task, attempts: 1, place, what, words, again: None })));
            }
        }
        Ok(())
    }
}

impl Drop for Actors {
    fn drop(&mut self) {
        self.signal_end();
    }
}

impl Group {
    fn wait_while(&self, timeout: Duration, condition: impl FnMut(&mut State) -> bool) -> MutexGuard<'_, State> {
        let waited = self.changed.wait_timeout_while(lock(&self.state), timeout, condition);
        let (state, _) = waited.unwrap_or_else(PoisonError::into_inner);
        state
    }

    /// Waits up to `timeout` for a reply to a piece. Returns the log lines, notes and warnings that the actors have
    /// sent since the last call.
    pub(super) fn wait_for(&self, piece: &Piece, timeout: Duration) -> Reported {
        let mut state = self.wait_while(timeout, |_| lock(&piece.replies).is_empty());
        std::mem::take(&mut state.reported)
    }

    /// Whether a task must wait until its instances are closed. On one machine, [`Actors::end`] closes them once.
    pub(super) fn closes_for_each_task(&self) -> bool {
        self.limits.closes && !self.file.is_here
    }

    pub(super) fn begin_use(&self) -> Use {
        lock(&self.state).closing.begin_use()
    }

    /// Has the instances closed that a task has used, and waits briefly for that.
    pub(super) fn close_instances(&self, used: &mut Use, reported: &mut Reported) -> Closed {
        lock(&self.state).closing.end_use(used);
        self.changed.notify_all();

        let mut state = self.wait_while(POLL_INTERVAL, |state| !state.closing.has_ended(used));
        reported.add(std::mem::take(&mut state.reported));
        match state.closing.failure(used) {
            Some(failure) => Closed::Failed(failure.payload.to_vec()),
            None if state.closing.has_ended(used) => Closed::Yes,
            None => Closed::NotYet,
        }
    }

    /// Whether to offer pieces to helpers now.
    pub(super) fn wants_helpers(&self) -> bool {
        if !self.spreads.load(Ordering::Relaxed) {
            return false;
        }
        lock(&self.state).spreads_from.is_some_and(|earliest| earliest < Instant::now())
    }

    /// The maximum number of actors.
    pub(super) fn count(&self) -> usize {
        self.limits.interpreters.unwrap_or(self.threads.load(Ordering::Relaxed)).max(1)
    }

    /// Takes the actor with this number if an earlier job has kept it alive.
    fn kept(&self, number: usize) -> Option<Interpreter> {
        let instance = self.limits.kept.as_ref()?;
        let functions = self.file.flags.plan.iter().flat_map(|plan| &plan.actors);
        let needed: Vec<_> = functions.filter_map(|limits| limits.kept.as_ref()).collect();

        let mut actor = self.file.interpreters.kept.take(instance, number, &needed)?;
        if let Some(process) = actor.process() {
            process.begin_attempt();
        }
        Some(actor)
    }

    /// Queues a piece.
    pub(super) fn offer(self: &Arc<Self>, content: &[u8], is_alone: bool, owner: Owner) -> io::Result<Arc<Piece>> {
        let mut state = lock(&self.state);
        let actor = if self.limits.is_concurrent { Some(state.offered % self.count()) } else { None };
        let piece = Arc::new(Piece::new(content, is_alone, actor, owner));
        state.offered += 1;
        state.waiting.push_back(Arc::downgrade(&piece));
        drop(state);

        self.wake(actor)?;
        Ok(piece)
    }

    /// Wakes the actors for a waiting piece, and starts another actor if needed. If `actor` is set, only it may take the piece.
    pub(super) fn wake(self: &Arc<Self>, actor: Option<usize>) -> io::Result<()> {
        let state = &mut *lock(&self.state);
        let idle = state.is_busy.values().filter(|is_busy| !**is_busy).count();
        let mut absent = (0..self.count()).filter(|number| !state.is_busy.contains_key(number));
        let to_start = match actor {
            Some(actor) => absent.find(|number| *number == actor),
            None if state.waiting.len() > idle => absent.next(),
            None => None,
        };

        if let Some(number) = to_start {
            let group = self.clone();
            std::thread::Builder::new().name("actor".into()).spawn(move || group.serve(number))?;
            state.is_busy.insert(number, false);
        }

        self.changed.notify_all();
        Ok(())
    }

    /// Runs a piece on behalf of a helper. `task/helper.rs` describes the format of the result.
    fn compute(self: &Arc<Self>, content: &[u8], stop: &AtomicBool) -> Option<Vec<u8>> {
        let is_alone = false;
        let owner = Owner::Elsewhere(Mutex::default());
        let piece = self.offer(content, is_alone, owner).ok()?;
        let mut reported = Reported::default();
        while lock(&piece.replies).is_empty() && !stop.load(Ordering::Relaxed) {
            reported.add(self.wait_for(&piece, POLL_INTERVAL));
        }

        let report = serde_json::to_vec(&reported).ok()?;
        let frames = piece.frames()?;
        Some([&report[..], b"\n", &frames].concat())
    }

    /// The main loop of an actor's thread.
    fn serve(&self, number: usize) {
        // The interpreter of an instance that was closed for a task. The next instance then needs no imports.
        let mut spare = None;
        loop {
            let has_others = false;
            let timeout = if spare.is_some() { IDLE_TIMEOUT } else { Duration::ZERO };
            let mut state = self.wait_while(timeout, |state| {
                state.is_busy.insert(number, false);
                !state.is_ending && state.next(number, has_others, &self.file.offers).is_none()
            });
            let Some(piece) = state.take(number, has_others, &self.file.offers) else {
                state.is_busy.remove(&number);
                self.changed.notify_all();
                drop(state);
                return retire(spare);
            };
            state.closing.open(number);
            drop(state);

            let mut actor = Actor {
                group: self,
                number,
                running: BTreeMap::new(),
                unsent: Vec::new(),
                started: Instant::now(),
                is_built: false,
            };
            let ended = actor.run(piece, &mut spare);
            let state = &mut *lock(&self.state);
            let mut failure = None;
            if let Err(reply) = ended {
                for piece in actor.running.values() {
                    lock(&piece.replies).end_with(reply.clone());
                }
                if actor.running.is_empty() && reply.kind == Answer::Failure {
                    state.failure = Some(ReportedFailure::of(&reply.payload));
                }
                if actor.is_built && reply.kind == Answer::Failure {
                    failure = Some(reply);
                }
            }
            state.closing.end(number, failure);
            self.changed.notify_all();
        }
    }
}

impl State {
    /// Claims an actor's next piece, and returns it with its queue position. `has_others` means that the actor is
    /// already running pieces. It then takes only a piece that may run concurrently with them.
    fn next(&mut self, actor: usize, has_others: bool, offers: &Offers) -> Option<(usize, Arc<Piece>)> {
        self.waiting.retain(|piece| piece.strong_count() > 0 && !self.is_ending);

        for (position, piece) in self.waiting.iter().enumerate() {
            let Some(piece) = piece.upgrade() else { continue };
            if piece.actor.is_some_and(|assigned| assigned != actor) {
                continue;
            }

            let is_concurrent = piece.actor.is_some() && !piece.is_alone;
            if has_others && !is_concurrent {
                return None;
            }
            let is_claimed = piece.claim(offers);
            if is_claimed {
                return Some((position, piece));
            }
        }
        None
    }

    /// Removes an actor's next piece from the queue, and records whether the actor is busy.
    fn take(&mut self, actor: usize, has_others: bool, offers: &Offers) -> Option<Arc<Piece>> {
        let next = self.next(actor, has_others, offers);
        self.is_busy.insert(actor, has_others || next.is_some());
        let (position, piece) = next?;
        self.waiting.remove(position);
        Some(piece)
    }
}

/// An actor's interpreter, from its start to its end.
struct Actor<'a> {
    group: &'a Group,
    number: usize,
    /// The running pieces by ticket. A piece's ticket is its memory address.
    running: BTreeMap<u64, Arc<Piece>>,
    unsent: Vec<u8>,
    started: Instant,
    /// Whether the actor has built its function. A crash before that is not blamed on a record.
    is_built: bool,
}

/// Builds a reply that fails the whole job.
fn fatal(Failed { what, words }: Failed) -> Reply {
    let failure = json!({"what": what.as_str(), "advice": what.advice(), "words": words, "done": 0});
    Reply { kind: Answer::Failure, payload: failure.to_string().into() }
}

impl Actor<'_> {
    /// Runs an interpreter until it is closed. An error becomes the last reply of every piece that is still running.
    /// Takes the `spare` interpreter if there is one, and leaves its own there if tasks will need another instance.
    fn run(&mut self, first: Arc<Piece>, spare: &mut Option<Interpreter>) -> Result<(), Reply> {
        let Group { file, function, threads, limits, .. } = self.group;
        let count = self.group.count();
        let plan = file.plan_path();
        let threads = (threads.load(Ordering::Relaxed) / count).max(1);
        let head = json!({
            "plan": plan, "function": function, "number": self.number, "actors": count,
            "threads": threads, "sets_threads": std::env::var_os(THREADS).is_none(), "continues": spare.is_some(),
        });
        frame::append(Down::Actor, &[head.to_string().as_bytes()], &mut self.unsent);
        self.send(first);

        let loaded = file.interpreters.loaded.get().ok_or_else(|| fatal(failed("the files of its job are missing")))?;
        let mut interpreter = match spare.take().or_else(|| self.group.kept(self.number)) {
            Some(interpreter) => interpreter,
            None => file.actor(loaded).map_err(|error| match error {
                AttemptError::Code(failure) => fatal(failure),
                AttemptError::Job(error) => fatal(failed(error.to_string())),
            })?,
        };

        let mut closing = None;
        let mut sent = 0;
        loop {
            if closing.is_none() {
                let has_work = self.take_pieces();
                if !has_work {
                    frame::append(Down::End, &[], &mut self.unsent);
                    let timeout = if self.running.is_empty() { CLOSE_TIMEOUT } else { ABORT_TIMEOUT };
                    closing = Some((Instant::now(), timeout));
                }
            }

            let exchanged = interpreter.exchange(&self.unsent[sent..]);
            let is_closed = self.receive(&mut interpreter, loaded.place.limits.scratch)?;
            if is_closed {
                if let Some(instance) = &limits.kept
                    && self.running.is_empty()
                {
                    file.interpreters.kept.put(instance, self.number, interpreter);
                } else if self.running.is_empty() && lock(&self.group.state).closing.is_due(self.number) {
                    if let Some(process) = interpreter.process() {
                        process.begin_attempt();
                    }
                    *spare = Some(interpreter);
                } else if self.running.is_empty() {
                    retire([interpreter]);
                }
                return Ok(());
            }

            match exchanged {
                Ok(len) => sent += len,
                Err(Failed { what, words }) if self.is_built && limits.may_buffer => {
                    let what = Message::from("an instance ended before its close, and may have lost records: ") + what;
                    return Err(fatal(Failed { what, words }));
                }
                Err(failure) if self.is_built && closing.is_none() => {
                    return Err(Reply::crash(&failure.what));
                }
                Err(failure) => return Err(fatal(failure)),
            }

            if 2 * sent >= self.unsent.len() {
                self.unsent.drain(..sent);
                sent = 0;
            }
            if let Some((since, limit)) = closing
                && since.elapsed() > limit
            {
                return Err(fatal(failed(format!("its function was not closed within {} s", limit.as_secs()))));
            }
        }
    }

    fn send(&mut self, piece: Arc<Piece>) {
        let ticket = Arc::as_ptr(&piece).addr() as u64;
        frame::append(Down::Piece, &[&ticket.to_le_bytes(), &piece.content], &mut self.unsent);
        self.running.insert(ticket, piece);
    }

    /// Takes as many pieces as the actor can run, and waits for one if it has none. Returns `false` if the actor should end.
    fn take_pieces(&mut self) -> bool {
        let group = self.group;
        let number = self.number;
        let on_worker = if group.limits.kept.is_some() { KEPT_IDLE_TIMEOUT } else { IDLE_TIMEOUT };
        let idle_timeout = if group.file.is_here { Duration::MAX } else { on_worker };
        let mut state = group.wait_while(idle_timeout, |state| {
            let is_busy = !self.running.is_empty();
            state.is_busy.insert(number, is_busy);
            if is_busy || state.is_ending || state.closing.is_due(number) {
                return false;
            }

            let next_piece = state.next(number, is_busy, &group.file.offers);
            next_piece.is_none()
        });

        while !state.closing.is_due(number) && !self.running.values().any(|piece| piece.is_alone) {
            let has_others = !self.running.is_empty();
            let Some(piece) = state.take(number, has_others, &group.file.offers) else { break };
            self.send(piece);
        }
        !state.is_ending && !self.running.is_empty()
    }

    /// Handles the frames that have arrived. Returns whether the function is closed. `scratch` limits the bytes of
    /// outcomes that each piece may spill to disk.
    fn receive(&mut self, interpreter: &mut Interpreter, scratch: u64) -> Result<bool, Reply> {
        if !interpreter.inbox.is_empty()
            && let Some(process) = interpreter.process()
        {
            process.read_lines();
        }

        let state = &mut *lock(&self.group.state);
        if let Some(process) = interpreter.process() {
            state.reported.lines.extend(process.take_lines());
        }

        let mut consumed = 0;
        let mut is_closed = false;

        while let Some(frame) = frame::first(&interpreter.inbox[consumed..]).map_err(|what| fatal(failed(what)))? {
            let ticket = frame.payload.first_chunk().map_or(0, |ticket| u64::from_le_bytes(*ticket));
            match (frame.kind, self.running.get(&ticket)) {
                (Up::Outcomes | Up::Save, Some(piece)) => {
                    let received = piece.receive(&frame, interpreter.folder.path(), scratch);
                    let is_last = received.map_err(|what| fatal(failed(what)))?;
                    if is_last {
                        self.running.remove(&ticket);
                    }
                }
                (Up::Built, ..) => {
                    self.is_built = true;
                    let now = Instant::now();
                    let build_time = self.started.elapsed();
                    state.spreads_from.get_or_insert(now + build_time.max(HELPER_DELAY));
                }
                (Up::Note, ..) => state.reported.notes.push(String::from_utf8_lossy(frame.payload).into()),
                (Up::Warning, ..) => state.reported.warnings.push(String::from_utf8_lossy(frame.payload).into()),
                (Up::Loaded | Up::Heartbeat, ..) => {}
                (Up::Failed, ..) => return Err(Reply { kind: Answer::Failure, payload: frame.payload.into() }),
                (Up::Done, ..) => is_closed = true,
                _ => return Err(fatal(failed(frame.unexpected()))),
            }

            if frame.kind == Up::Outcomes {
                self.group.changed.notify_all();
            }
            consumed += frame.whole.len();
        }

        interpreter.inbox.drain(..consumed);
        Ok(is_closed)
    }
}
