//! Actors: interpreters that call only one function of a Dataset, for all tasks of a pass on this machine. `_worker/actor.py` is
//! such an interpreter, and `_worker/calls.py` the side of a task.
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

use super::journal::Entries;
use super::sharing::Reported;
use super::{Interpreter, Process, ReportedFailure, failed};
use crate::python::feeder::{first, frame};
use crate::python::file::File;
use crate::python::installation::THREADS;
use crate::python::plan::Limits;

/// Longest wait of a task for a result, after which it checks whether it was stopped.
const LOOK: Duration = Duration::from_millis(100);
/// Time that an actor has for closing its function, and that time if it is still busy with the pieces of a failed job.
const CLOSING: Duration = Duration::from_secs(60);
const ABORTING: Duration = Duration::from_secs(2);
/// On a worker, an actor without pieces ends after this time. The worker does not know when a pass is over.
const IDLE: Duration = Duration::from_secs(30);
/// What messages call the task of an actor.
const NAME: &str = "an actor";

/// The actors of a pass, by the numbers of their functions. Dropping it ends them in the background.
pub(in crate::python) struct Actors(Vec<Arc<Group>>);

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
    /// A failure that no piece has got.
    failure: Option<ReportedFailure>,
}

struct Piece {
    content: Vec<u8>,
    /// Whether its actor must have no other piece meanwhile, so that it is to blame for a crash.
    is_alone: bool,
    /// The number of its actor, unless any idle one may take it.
    actor: Option<usize>,
    /// `O` and the outcomes, `X` and a failure of the job as JSON, or `C` and the description of a crash.
    result: Mutex<Option<Vec<u8>>>,
    /// The journal of its task.
    entries: Option<Arc<Entries>>,
}

impl Actors {
    pub(in crate::python) fn new(file: &Arc<File>) -> Self {
        let group = |(function, limits): (usize, &Limits)| {
            let (threads, state, changed) = Default::default();
            Arc::new(Group { file: file.clone(), function, limits: *limits, threads, state, changed })
        };
        Self(file.flags.plan.iter().flat_map(|plan| &plan.actors).enumerate().map(group).collect())
    }

    pub(in crate::python) fn set_threads(&self, threads: usize) {
        self.0.iter().for_each(|group| group.threads.store(threads, Ordering::Relaxed));
    }

    fn begin_to_end(&self) {
        for group in &self.0 {
            lock(&group.state).is_ending = true;
            group.changed.notify_all();
        }
    }

    /// Ends all actors. Fails if one cannot close its function.
    pub(in crate::python) fn end(&self, context: &Context<'_>) -> Result<(), Error> {
        self.begin_to_end();
        for group in &self.0 {
            let runs = |state: &mut State| !state.is_busy.is_empty() && !context.stop.load(Ordering::Relaxed);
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

    /// The most actors.
    fn count(&self) -> usize {
        self.limits.interpreters.unwrap_or(self.threads.load(Ordering::Relaxed)).max(1)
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
        let piece = Arc::new(Piece { content: content.into(), is_alone, actor, result: Mutex::default(), entries });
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
            if let Err(result) = actor.run(piece) {
                let state = &mut *lock(&self.state);
                actor.running.values().for_each(|piece| *lock(&piece.result) = Some(result.clone()));
                if let (true, [b'X', failure @ ..]) = (actor.running.is_empty(), &result[..]) {
                    state.failure = Some(ReportedFailure::of(failure));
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

/// One life of an actor's interpreter.
struct Actor<'a> {
    group: &'a Group,
    number: usize,
    /// The pieces that it has, by their addresses.
    running: BTreeMap<u64, Arc<Piece>>,
    unsent: Vec<u8>,
    /// Whether it has built its function. No record is to blame for a crash before that.
    is_built: bool,
}

/// The result of a piece whose job fails.
fn fatal(Failed { what, words }: Failed) -> Vec<u8> {
    format!("X{}", json!({"what": what, "words": words, "done": 0, "exception": null})).into()
}

impl Actor<'_> {
    /// Runs an interpreter until it is closed. An error is the result of the pieces that it still has.
    fn run(&mut self, first: Arc<Piece>) -> Result<(), Vec<u8>> {
        let Group { file, function, threads, .. } = self.group;
        let (count, plan) = (self.group.count(), file.plan_path());
        let head = json!({
            "plan": plan, "function": function, "number": self.number, "count": count,
            "threads": (threads.load(Ordering::Relaxed) / count).max(1), "sets_threads": std::env::var_os(THREADS).is_none(),
        });
        frame(b'E', &[head.to_string().as_bytes()], &mut self.unsent);
        self.send(first);
        let loaded = file.interpreters.loaded.get().ok_or_else(|| fatal(failed("the files of its job are missing")))?;
        let mut interpreter = file.interpreter(loaded).map_err(|error| match error {
            AttemptError::Code(failure) => fatal(failure),
            AttemptError::Job(error) => fatal(failed(error.to_string())),
        })?;
        let (mut deadline, mut sent) = (None, 0);
        loop {
            if deadline.is_none() && !self.take_pieces() {
                frame(b'F', &[], &mut self.unsent);
                deadline = Some(Instant::now() + if self.running.is_empty() { CLOSING } else { ABORTING });
            }
            let given = interpreter.exchange(&self.unsent[sent..]);
            if self.receive(&mut interpreter)? {
                return Ok(());
            }
            sent += given.map_err(|failure| match self.is_built && deadline.is_none() {
                true => format!("C{}", failure.what).into(),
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
        frame(b'V', &[&ticket.to_le_bytes(), &piece.content], &mut self.unsent);
        self.running.insert(ticket, piece);
    }

    /// Takes the pieces that it has room for, and waits for one if it has none. Returns `false` if it is to end.
    fn take_pieces(&mut self) -> bool {
        let (group, number) = (self.group, self.number);
        let most = if group.file.is_here { Duration::MAX } else { IDLE };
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

    /// Handles the frames that have arrived. Returns whether the function is closed.
    fn receive(&mut self, interpreter: &mut Interpreter) -> Result<bool, Vec<u8>> {
        if !interpreter.inbox.is_empty() {
            interpreter.process().into_iter().for_each(Process::read_lines);
        }
        let state = &mut *lock(&self.group.state);
        state.reported.lines.extend(interpreter.process().into_iter().flat_map(Process::take_lines));
        let mut at = 0;
        while let Some(frame) = first(&interpreter.inbox[at..]).map_err(|what| fatal(failed(what)))? {
            match (frame.kind, frame.payload.split_first_chunk()) {
                (b'O', Some((ticket, outcomes))) => {
                    let piece = self.running.remove(&u64::from_le_bytes(*ticket));
                    piece.iter().for_each(|piece| *lock(&piece.result) = Some([b"O", outcomes].concat()));
                    self.group.changed.notify_all();
                }
                (b'M', Some((ticket, content))) => {
                    let entries =
                        self.running.get(&u64::from_le_bytes(*ticket)).and_then(|piece| piece.entries.as_ref());
                    entries.iter().try_for_each(|entries| entries.add(content)).map_err(|what| fatal(failed(what)))?;
                }
                (b'R', _) => self.is_built = true,
                (b'G', _) => state.reported.warnings.push(String::from_utf8_lossy(frame.payload).into()),
                (b'X', _) => return Err([b"X", frame.payload].concat()),
                (b'D', _) => return Ok(true),
                _ => {}
            }
            at += frame.len;
        }
        interpreter.inbox.drain(..at);
        Ok(false)
    }
}

/// The pieces that a task has offered, by its own numbers for them.
pub(super) struct Calls<'c> {
    actors: &'c Actors,
    pieces: BTreeMap<(u32, u32), Arc<Piece>>,
}

/// The numbers of a function and of a piece, a flag, and what follows them.
fn parsed(payload: &[u8]) -> Option<((u32, u32), bool, &[u8])> {
    let (function, rest) = payload.split_first_chunk()?;
    let (piece, rest) = rest.split_first_chunk()?;
    let (flag, rest) = rest.split_first()?;
    Some(((u32::from_le_bytes(*function), u32::from_le_bytes(*piece)), *flag != 0, rest))
}

impl<'c> Calls<'c> {
    pub(super) fn new(actors: &'c Actors) -> Self {
        Self { actors, pieces: BTreeMap::new() }
    }

    /// Handles a frame of the kind V. Its flag says that the piece must run alone.
    pub(super) fn offer(&mut self, payload: &[u8], entries: Option<Arc<Entries>>) -> Result<(), Failed> {
        let found = parsed(payload).and_then(|parsed| Some((self.actors.0.get(parsed.0.0 as usize)?, parsed)));
        let (group, (key, is_alone, content)) = found.ok_or_else(|| failed("its piece for an actor is invalid"))?;
        let piece =
            group.offer(content, is_alone, entries).map_err(|e| failed(format!("cannot start an actor: {e}")))?;
        self.pieces.insert(key, piece);
        Ok(())
    }

    /// Appends the answer to a frame of the kind L, whose flag says that it waits: the most actors (32 bits), and the result of
    /// the piece if it has one. Returns what the actors have reported meanwhile.
    pub(super) fn answer(&mut self, question: &[u8], out: &mut Vec<u8>) -> Option<Reported> {
        let (key, waits, _) = parsed(question)?;
        let (group, piece) = (self.actors.0.get(key.0 as usize)?, self.pieces.get(&key)?);
        let mut state = group.wait_while(LOOK, |_| waits && lock(&piece.result).is_none());
        let (reported, result) = (std::mem::take(&mut state.reported), lock(&piece.result).take());
        drop(state);
        if result.is_some() {
            self.pieces.remove(&key);
        }
        frame(b'A', &[&(group.count() as u32).to_le_bytes(), &result.unwrap_or_default()], out);
        Some(reported)
    }
}
