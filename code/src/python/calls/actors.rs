//! Actors: interpreters that call only one function of a Dataset, for all tasks of a pass on this machine. `_worker/actor.py` is
//! such an interpreter, and `_calls/actors.py` the side of a task.
//!
//! A task offers its records in pieces, and asks for their results in order. A thread for each actor takes pieces, starts its
//! interpreter, and starts it again after a crash. It knows nothing of records or retries.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

use gristmill_engine::error::{CodeFailed, Error};
use gristmill_engine::job::Context;
use gristmill_engine::runner::{AttemptError, Failed};
use gristmill_engine::sync::lock;
use serde_json::json;

use super::journal::{self, Entries};
use super::replies::{Replies, Reply};
use crate::process::session::Process;
use crate::python::frame::{self, Address, Answer, Down, Site, Up};
use crate::python::install::installation::THREADS;
use crate::python::interpreter::file::File;
use crate::python::interpreter::pool::Interpreter;
use crate::python::interpreter::reports::{Reported, ReportedFailure, failed};
use crate::python::plan::Limits;

/// Longest wait of a task for a result, after which it checks whether it was stopped.
const LOOK: Duration = Duration::from_millis(100);
/// Time limits for closing an actor's function: normally, and while it still runs the pieces of a failed job.
const CLOSING: Duration = Duration::from_secs(60);
const ABORTING: Duration = Duration::from_secs(2);
/// On a worker, an actor without pieces ends after this time. The worker does not know when a pass is over.
const IDLE: Duration = Duration::from_secs(30);
/// On a worker, an actor with `keep` is released for other jobs after this idle time.
const KEPT_IDLE: Duration = Duration::from_millis(5);
/// The name of an actor's task in messages.
const NAME: &str = "an actor";

/// The actors of a pass, by the numbers of their functions. Dropping it ends them in the background.
pub(crate) struct Actors(Vec<Arc<Group>>);

/// The actors of one function.
struct Group {
    file: Arc<File>,
    function: usize,
    limits: Limits,
    /// The threads of the job on this machine.
    threads: AtomicUsize,
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    /// A piece is withdrawn by dropping it.
    waiting: VecDeque<Weak<Piece>>,
    offered: usize,
    /// The numbers of the actors that have a thread, each with whether it has pieces.
    is_busy: BTreeMap<usize, bool>,
    is_ending: bool,
    reported: Reported,
    /// A failure that was not reported as the reply for a piece.
    failure: Option<ReportedFailure>,
}

struct Piece {
    content: Vec<u8>,
    /// Whether its actor must have no other piece meanwhile, so that it is to blame for a crash.
    is_alone: bool,
    /// The number of its actor, unless any idle one may take it.
    actor: Option<usize>,
    replies: Mutex<Replies>,
    /// The journal of its task.
    entries: Option<Arc<Entries>>,
}

impl Actors {
    pub(crate) fn new(file: &Arc<File>) -> Self {
        let group = |(function, limits): (usize, &Limits)| {
            let (threads, state, changed) = Default::default();
            Arc::new(Group { file: file.clone(), function, limits: limits.clone(), threads, state, changed })
        };
        Self(file.flags.plan.iter().flat_map(|plan| &plan.actors).enumerate().map(group).collect())
    }

    pub(crate) fn set_threads(&self, threads: usize) {
        self.0.iter().for_each(|group| group.threads.store(threads, Ordering::Relaxed));
    }

    fn begin_to_end(&self) {
        for group in &self.0 {
            lock(&group.state).is_ending = true;
            group.changed.notify_all();
        }
    }

    /// Ends all actors. Fails if one cannot close its function.
    pub(crate) fn end(&self, context: &Context<'_>) -> Result<(), Error> {
        self.begin_to_end();
        for group in &self.0 {
            // Even a stopped job waits for an actor that is kept, or the next job would build a second instance.
            let waits = || group.limits.kept.is_some() || !context.stop.load(Ordering::Relaxed);
            let runs = |state: &mut State| !state.is_busy.is_empty() && waits();
            while runs(&mut group.wait_while(LOOK, runs)) {}
            let State { reported, failure, .. } = &mut *lock(&group.state);
            std::mem::take(reported).tell((&group.file.notes, context.observer), (context.observer, NAME));
            if let Some(ReportedFailure { what, words, exception, .. }) = failure.take() {
                exception.iter().for_each(|data| context.observer.exception(NAME, 0, data));
                let (task, place) = (NAME.into(), String::new());
                return Err(Error::Code(Box::new(CodeFailed { task, attempts: 1, place, what, words, again: None })));
            }
        }
        Ok(())
    }
}

impl Drop for Actors {
    fn drop(&mut self) {
        self.begin_to_end();
    }
}

impl Group {
    fn wait_while(&self, most: Duration, waits: impl FnMut(&mut State) -> bool) -> MutexGuard<'_, State> {
        self.changed.wait_timeout_while(lock(&self.state), most, waits).unwrap_or_else(PoisonError::into_inner).0
    }

    /// The maximum number of actors.
    fn count(&self) -> usize {
        self.limits.interpreters.unwrap_or(self.threads.load(Ordering::Relaxed)).max(1)
    }

    /// The actor with this number that an earlier job has left.
    fn kept(&self, number: usize) -> Option<Interpreter> {
        let all = self.file.flags.plan.iter().flat_map(|plan| &plan.actors);
        let needed = Vec::from_iter(all.filter_map(|limits| limits.kept.as_ref()));
        let mut actor = self.file.interpreters.kept.take(self.limits.kept.as_ref()?, number, &needed)?;
        actor.process().into_iter().for_each(Process::begin_attempt);
        Some(actor)
    }

    /// Queues a piece, and starts an actor if it needs one.
    fn offer(
        self: &Arc<Self>,
        content: &[u8],
        is_alone: bool,
        entries: Option<Arc<Entries>>,
    ) -> std::io::Result<Arc<Piece>> {
        let state = &mut *lock(&self.state);
        let actor = self.limits.is_concurrent.then(|| state.offered % self.count());
        let piece = Arc::new(Piece { content: content.into(), is_alone, actor, replies: Mutex::default(), entries });
        state.offered += 1;
        state.waiting.push_back(Arc::downgrade(&piece));
        let is_short = state.waiting.len() > state.is_busy.values().filter(|is_busy| !**is_busy).count();
        let mut absent = (0..self.count()).filter(|number| !state.is_busy.contains_key(number));
        if let Some(number) = absent.find(|number| actor.map_or(is_short, |actor| actor == *number)) {
            let group = self.clone();
            std::thread::Builder::new().name("actor".into()).spawn(move || group.serve(number))?;
            state.is_busy.insert(number, false);
        }
        self.changed.notify_all();
        Ok(piece)
    }

    /// The thread of an actor.
    fn serve(&self, number: usize) {
        loop {
            let mut state = lock(&self.state);
            let Some(piece) = state.take(number, false) else {
                state.is_busy.remove(&number);
                return self.changed.notify_all();
            };
            drop(state);
            let mut actor =
                Actor { group: self, number, running: BTreeMap::new(), unsent: Vec::new(), is_built: false };
            if let Err(reply) = actor.run(piece) {
                let state = &mut *lock(&self.state);
                actor.running.values().for_each(|piece| lock(&piece.replies).end_with(reply.clone()));
                if actor.running.is_empty() && reply.kind == Answer::Failure {
                    state.failure = Some(ReportedFailure::of(&reply.payload));
                }
                self.changed.notify_all();
            }
        }
    }
}

impl State {
    /// The position of an actor's next piece.
    fn next(&mut self, actor: usize) -> Option<(usize, Arc<Piece>)> {
        self.waiting.retain(|piece| piece.strong_count() > 0 && !self.is_ending);
        let mut pieces = self.waiting.iter().enumerate().filter_map(|(at, piece)| Some((at, piece.upgrade()?)));
        pieces.find(|(_, piece)| piece.actor.is_none_or(|own| own == actor))
    }

    /// Takes the next piece, unless the actor `has_others` that it cannot run beside.
    fn take(&mut self, actor: usize, has_others: bool) -> Option<Arc<Piece>> {
        let next = self.next(actor).filter(|(_, piece)| !has_others || (piece.actor.is_some() && !piece.is_alone));
        self.is_busy.insert(actor, has_others || next.is_some());
        let (at, piece) = next?;
        self.waiting.remove(at);
        Some(piece)
    }
}

/// An actor's interpreter, from its start to its end.
struct Actor<'a> {
    group: &'a Group,
    number: usize,
    /// The pieces that it has, by their addresses.
    running: BTreeMap<u64, Arc<Piece>>,
    unsent: Vec<u8>,
    /// Whether it has built its function. No record is to blame for a crash before that.
    is_built: bool,
}

/// The reply for a piece whose job fails.
fn fatal(Failed { what, words }: Failed) -> Reply {
    let payload = json!({"what": what, "words": words, "done": 0}).to_string().into();
    Reply { kind: Answer::Failure, payload }
}

impl Actor<'_> {
    /// Runs an interpreter until it is closed. An error is the last reply for the pieces that it still has.
    fn run(&mut self, first: Arc<Piece>) -> Result<(), Reply> {
        let Group { file, function, threads, limits, .. } = self.group;
        let (count, plan) = (self.group.count(), file.plan_path());
        let head = json!({
            "plan": plan, "function": function, "number": self.number, "actors": count,
            "threads": (threads.load(Ordering::Relaxed) / count).max(1), "sets_threads": std::env::var_os(THREADS).is_none(),
        });
        frame::append(Down::Actor, &[head.to_string().as_bytes()], &mut self.unsent);
        self.send(first);
        let loaded = file.interpreters.loaded.get().ok_or_else(|| fatal(failed("the files of its job are missing")))?;
        let interpreter = self.group.kept(self.number).map_or_else(|| file.interpreter(loaded), Ok);
        let mut interpreter = interpreter.map_err(|error| match error {
            AttemptError::Code(failure) => fatal(failure),
            AttemptError::Job(error) => fatal(failed(error.to_string())),
        })?;
        let (mut deadline, mut sent) = (None, 0);
        loop {
            if deadline.is_none() && !self.take_pieces() {
                frame::append(Down::End, &[], &mut self.unsent);
                deadline = Some(Instant::now() + if self.running.is_empty() { CLOSING } else { ABORTING });
            }
            let given = interpreter.exchange(&self.unsent[sent..]);
            if self.receive(&mut interpreter, loaded.place.limits.scratch)? {
                if let Some(instance) = limits.kept.as_ref().filter(|_| self.running.is_empty()) {
                    file.interpreters.kept.put(instance, self.number, interpreter);
                }
                return Ok(());
            }
            sent += given.map_err(|failure| match self.is_built && deadline.is_none() {
                true => Reply { kind: Answer::Crash, payload: failure.what.into() },
                false => fatal(failure),
            })?;
            if 2 * sent >= self.unsent.len() {
                self.unsent.drain(..std::mem::take(&mut sent));
            }
            if deadline.is_some_and(|deadline| Instant::now() > deadline) {
                return Err(fatal(failed(format!("its function was not closed within {} s", CLOSING.as_secs()))));
            }
        }
    }

    fn send(&mut self, piece: Arc<Piece>) {
        let ticket = Arc::as_ptr(&piece).addr() as u64;
        frame::append(Down::Piece, &[&ticket.to_le_bytes(), &piece.content], &mut self.unsent);
        self.running.insert(ticket, piece);
    }

    /// Takes the pieces that it has room for, and waits for one if it has none. Returns `false` if it is to end.
    fn take_pieces(&mut self) -> bool {
        let (group, number) = (self.group, self.number);
        let on_worker = if group.limits.kept.is_some() { KEPT_IDLE } else { IDLE };
        let most = if group.file.is_here { Duration::MAX } else { on_worker };
        let mut state = group.wait_while(most, |state| {
            state.is_busy.insert(number, !self.running.is_empty());
            self.running.is_empty() && !state.is_ending && state.next(number).is_none()
        });
        while !self.running.values().any(|piece| piece.is_alone)
            && let Some(piece) = state.take(number, !self.running.is_empty())
        {
            self.send(piece);
        }
        !state.is_ending && !self.running.is_empty()
    }

    /// Handles the frames that have arrived. Returns whether the function is closed. `scratch` bounds the waiting outcomes of a piece.
    fn receive(&mut self, interpreter: &mut Interpreter, scratch: u64) -> Result<bool, Reply> {
        if !interpreter.inbox.is_empty() {
            interpreter.process().into_iter().for_each(Process::read_lines);
        }
        let state = &mut *lock(&self.group.state);
        state.reported.lines.extend(interpreter.process().into_iter().flat_map(Process::take_lines));
        let (mut at, mut is_closed) = (0, false);
        while let Some(frame) = frame::first(&interpreter.inbox[at..]).map_err(|what| fatal(failed(what)))? {
            let (ticket, rest) = frame.payload.split_first_chunk().unwrap_or((&[0; 8], &[]));
            let ticket = u64::from_le_bytes(*ticket);
            match (frame.kind, self.running.get(&ticket), rest) {
                (Up::Outcomes, Some(piece), [0, outcomes @ ..]) => {
                    let pushed = lock(&piece.replies).push(outcomes, (interpreter.folder.path(), scratch));
                    pushed.map_err(|e| fatal(failed(format!("cannot keep the results of a call: {e}"))))?;
                }
                (Up::Outcomes, Some(piece), [_, outcomes @ ..]) => {
                    lock(&piece.replies).end_with(Reply { kind: Answer::Outcomes, payload: outcomes.into() });
                    self.running.remove(&ticket);
                }
                (Up::Save, Some(piece), _) => {
                    journal::save(piece.entries.as_deref(), frame.payload).map_err(|what| fatal(failed(what)))?;
                }
                (Up::Built, ..) => self.is_built = true,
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
            at += frame.whole.len();
        }
        interpreter.inbox.drain(..at);
        Ok(is_closed)
    }
}

/// The pieces that a task has offered to actors.
pub(super) struct AtActors<'a> {
    actors: &'a Actors,
    entries: Option<Arc<Entries>>,
    /// By the numbers of the function and of the piece.
    pieces: BTreeMap<(u32, u32), Arc<Piece>>,
}

impl<'a> AtActors<'a> {
    pub(super) fn new(actors: &'a Actors, entries: Option<Arc<Entries>>) -> Self {
        Self { actors, entries, pieces: BTreeMap::new() }
    }

    fn group(&self, function: u32) -> Result<&'a Arc<Group>, &'static str> {
        self.actors.0.get(function as usize).ok_or("its plan has no such function")
    }

    pub(super) fn offer(&mut self, Address { site, function, piece }: Address, content: &[u8]) -> Result<(), String> {
        let offered = self.group(function)?.offer(content, site == Site::LoneActor, self.entries.clone());
        self.pieces.insert((function, piece), offered.map_err(|e| format!("cannot start an actor: {e}"))?);
        Ok(())
    }

    /// The numbers and the reply for an [`Answer`].
    pub(super) fn answer(
        &mut self,
        address: Address,
        waits: bool,
        reported: &mut Reported,
    ) -> Result<([u32; 3], Reply), String> {
        let (group, key) = (self.group(address.function)?, (address.function, address.piece));
        let piece = self.pieces.get(&key).ok_or("it has asked for a piece that it has not offered")?;
        reported
            .add(std::mem::take(&mut group.wait_while(LOOK, |_| waits && lock(&piece.replies).is_empty()).reported));
        let reply = lock(&piece.replies).pop().map_err(|e| format!("cannot read the results of a call: {e}"))?;
        if lock(&piece.replies).is_exhausted() {
            self.pieces.remove(&key);
        }
        Ok(([group.count() as u32, 0, address.piece], reply.unwrap_or(Reply::empty(Answer::Nothing))))
    }
}
