//! An actor: an interpreter that calls only one function of a Dataset, for all tasks of a pass on this machine.
//! `_worker/actor.py` is its other side.
//!
//! Each actor has a thread, which starts the interpreter, sends it the dispatcher's calls, and reports back.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};
use std::time::{Duration, Instant};

use gristmill_dispatch::CallId;
use gristmill_engine::error;
use gristmill_engine::runner::{AttemptError, Failed};
use gristmill_engine::sync::lock;
use serde_json::json;

use super::bytes::Spill;
use super::error::Error;
use super::gpus;
use super::group::{Group, Inbox, MAX_THREADS, POLL_INTERVAL, Phase, Slot, State};
use super::wire::{self, Message};
use crate::process::bell::Bell;
use crate::process::session::Wait;
use crate::python::frame::{self, Down, Frame, NO_LANE, Topic, Up};
use crate::python::install::installation::THREADS;
use crate::python::interpreter::pool::{ABORT_TIMEOUT, CLOSE_TIMEOUT, Interpreter, retire};
use crate::python::interpreter::reports::{ReportedFailure, failed};

/// Idle timeout of an actor on a worker. It is needed because a worker does not know when a pass is over.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// On a worker, an actor with `keep` is released for other jobs after this idle time.
const KEPT_IDLE_TIMEOUT: Duration = Duration::from_millis(5);
/// How long local actors work alone before tasks request helpers. If building the function took longer than this, they
/// work alone for the build time instead.
const HELPER_DELAY: Duration = Duration::from_millis(500);

/// Starts an actor for each waiting attempt that no other will take, as far as the function may have more.
pub(super) fn start_needed(group: &Arc<Group>, state: &mut State) {
    let building = state.actors.values().filter(|slot| matches!(slot.phase, Phase::Building { .. })).count();
    let needed = state.dispatcher.waiting_count().saturating_sub(state.dispatcher.idle_count() + building);
    for _ in 0..needed {
        let is_for_helper = false;
        match start(group, state, is_for_helper) {
            Ok(true) => {}
            Ok(false) => return,
            Err(error) => {
                state.fail_lanes(&encode_failure(error.into()));
                return group.notify(state);
            }
        }
    }
}

/// Has one more instance built. Returns `false` if the function may have no more.
pub(super) fn start(group: &Arc<Group>, state: &mut State, is_for_helper: bool) -> Result<bool, Error> {
    if state.is_ending {
        return Ok(false);
    }

    let phase = Phase::Building { is_for_helper };
    if let Some(slot) = state.actors.values_mut().find(|slot| slot.phase == Phase::Spare) {
        slot.phase = phase;
        group.changed.notify_all();
        return Ok(true);
    }

    let mut numbers = 0..state.dispatcher.max_interpreters();
    let Some(number) = numbers.find(|number| !state.actors.contains_key(number)) else { return Ok(false) };
    let bell = Arc::new(Bell::new().map_err(Error::Start)?);
    let slot = Slot { phase, bell: bell.clone() };

    let group = group.clone();
    let thread = std::thread::Builder::new().name("actor".into());
    thread.spawn(move || serve(&group, number, &bell)).map_err(Error::Start)?;
    state.actors.insert(number, slot);
    Ok(true)
}

/// The main loop of an actor's thread, with one round for each instance.
fn serve(group: &Arc<Group>, number: usize, bell: &Bell) {
    // The interpreter of an instance that was closed for a task. The next instance then needs no imports.
    let mut spare = None;
    loop {
        let timeout = if spare.is_some() { IDLE_TIMEOUT } else { Duration::ZERO };
        let mut state =
            group.wait_while(timeout, |state| !state.is_ending && state.actors[&number].phase == Phase::Spare);
        let Phase::Building { is_for_helper } = state.actors[&number].phase else {
            state.actors.remove(&number);
            group.notify(&state);
            drop(state);
            return retire(spare);
        };
        let count = state.dispatcher.max_interpreters();
        drop(state);

        let mut actor = Actor {
            group,
            number,
            bell,
            running: BTreeMap::new(),
            unsent: Vec::new(),
            spill: Spill::default(),
            started: Instant::now(),
            is_built: false,
            is_aborted: false,
        };
        let ended = actor.run(count, &mut spare);

        let state = &mut *lock(&group.state);
        actor.end(state, ended, is_for_helper);
        state.set_phase(number, Phase::Spare);
        start_needed(group, state);
        group.notify(state);
    }
}

/// Why an instance has ended before it was closed.
enum End {
    /// Its interpreter has died, and another may repeat its calls.
    Crash(error::Message),
    /// The job fails. Holds JSON, as in [`Up::Failed`].
    Failure(Vec<u8>),
}

impl From<Failed> for End {
    fn from(failure: Failed) -> Self {
        Self::Failure(encode_failure(failure))
    }
}

impl From<Error> for End {
    fn from(error: Error) -> Self {
        Failed::from(error).into()
    }
}

pub(super) fn encode_failure(Failed { what, words }: Failed) -> Vec<u8> {
    json!({"what": what.as_str(), "advice": what.advice(), "words": words, "done": 0}).to_string().into()
}

/// An instance of the function, from the start of its interpreter to its end.
struct Actor<'a> {
    group: &'a Group,
    number: usize,
    bell: &'a Bell,
    running: BTreeMap<CallId, Arc<Inbox>>,
    unsent: Vec<u8>,
    spill: Spill,
    started: Instant,
    /// Whether it has built its function. A crash before that is not blamed on a record.
    is_built: bool,
    /// Whether it was told to end before it had finished its work, which nobody needs any more.
    is_aborted: bool,
}

impl Actor<'_> {
    /// Runs an interpreter until it is closed. Takes the `spare` interpreter if there is one, and leaves its own there
    /// if tasks will need another instance. `count` is the maximum number of actors.
    fn run(&mut self, count: usize, spare: &mut Option<Interpreter>) -> Result<(), End> {
        let Group { file, function, threads, limits, .. } = self.group;
        let threads = (threads.load(Ordering::Relaxed) / count).max(1);
        let gpus = limits.gpus.as_ref().and_then(|needed| needed.visible_to(self.number, gpus::of_machine(file)));
        let role = json!({
            "plan": file.plan_path(), "function": function, "number": self.number, "actors": count,
            "threads": threads, "sets_threads": std::env::var_os(THREADS).is_none(), "gpus": gpus,
        });
        frame::append(Down::Actor, &[role.to_string().as_bytes()], &mut self.unsent);
        let mut interpreter = match spare.take() {
            Some(interpreter) => interpreter,
            None => self.start_interpreter()?,
        };

        let mut closed_since = None;
        let mut sent = 0;
        loop {
            let mut wait = Wait::USUAL;
            if closed_since.is_none() {
                match self.take_calls()? {
                    Some(timeout) => wait = Wait { timeout, bell: Some(self.bell) },
                    None => closed_since = Some(self.close()),
                }
            }

            let exchanged = interpreter.exchange_within(&self.unsent[sent..], wait);
            let is_closed = self.receive(&mut interpreter)?;
            if is_closed {
                *spare = self.put_away(interpreter);
                return Ok(());
            }

            sent += exchanged.map_err(|failure| self.explain_exit(failure, closed_since.is_some()))?;
            if 2 * sent >= self.unsent.len() {
                self.unsent.drain(..sent);
                sent = 0;
            }
            if interpreter.inbox.is_empty() {
                self.check_time_limits(closed_since)?;
            }
        }
    }

    /// Takes the interpreter that an earlier job has kept for this actor, or starts one.
    fn start_interpreter(&self) -> Result<Interpreter, Failed> {
        let Group { file, limits, .. } = self.group;
        let functions = file.flags.plan.iter().flat_map(|plan| &plan.actors);
        let needed: Vec<_> = functions.filter_map(|limits| limits.kept.as_ref()).collect();
        if let Some(instance) = &limits.kept
            && let Some(mut kept) = file.interpreters.kept.take(instance, self.number, &needed)
        {
            if let Some(process) = kept.process() {
                process.begin_attempt();
            }
            return Ok(kept);
        }

        let loaded = file.interpreters.loaded.get().ok_or_else(|| failed("the files of its job are missing"))?;
        file.actor(loaded).map_err(|error| match error {
            AttemptError::Code(failure) => failure,
            AttemptError::Job(error) => failed(error.to_string()),
        })
    }

    /// Queues the dispatcher's calls, and waits for one if the interpreter has nothing to do. Returns for how long to
    /// wait for the interpreter, or `None` if the instance should be closed.
    fn take_calls(&mut self) -> Result<Option<Duration>, Error> {
        let group = self.group;
        let on_worker = if group.limits.kept.is_some() { KEPT_IDLE_TIMEOUT } else { IDLE_TIMEOUT };
        let idle_timeout = if group.file.is_here { Duration::MAX } else { on_worker };
        let mut idle_since = Instant::now();

        let mut state = lock(&group.state);
        self.bell.silence();
        loop {
            // Let a constructor finish, unless nobody waits for the job.
            if state.is_ending && (self.is_built || state.is_abandoned) {
                return Ok(None);
            }
            if !self.is_built {
                return Ok(Some(POLL_INTERVAL));
            }

            let is_due = state.closing.is_due(self.number);
            let mut timeout = if is_due { POLL_INTERVAL } else { self.queue_calls(&mut state)? };
            if !self.running.is_empty() {
                return Ok(Some(timeout));
            }

            if state.dispatcher.waiting_count() > 0 {
                idle_since = Instant::now();
            }
            let idle_left = idle_timeout.saturating_sub(idle_since.elapsed());
            if is_due || idle_left.is_zero() {
                return Ok(None);
            }

            timeout = timeout.min(idle_left);
            (state, _) = group.changed.wait_timeout(state, timeout).unwrap_or_else(PoisonError::into_inner);
        }
    }

    /// Returns the time after which the dispatcher may have more.
    fn queue_calls(&mut self, state: &mut State) -> Result<Duration, Error> {
        let now = self.group.now();
        let work = state.dispatcher.next_calls(self.number, now);
        if let Some(inbox) = work.lacks_threads.and_then(|lane| state.inboxes.get(&lane)) {
            inbox.post(Message { rows: MAX_THREADS as u32, ..Message::new(Topic::LacksThreads, &[]) });
        }

        for call in &work.calls {
            self.running.insert(call.id, state.inboxes[&call.lane].clone());
        }

        // An interpreter that makes calls in turn takes each frame for one call.
        let calls_per_frame = if self.group.limits.calls.is_concurrent { usize::MAX } else { 1 };
        for calls in work.calls.chunks(calls_per_frame) {
            let write = |out: &mut Vec<u8>| calls.iter().try_for_each(|call| wire::append_attempts(call, out));
            frame::append_with(Down::Calls, &mut self.unsent, write)?;
        }
        Ok(work.wake_at.map_or(Duration::MAX, |time| time.saturating_sub(now)))
    }

    /// Tells the interpreter to close its function, and returns the time.
    fn close(&mut self) -> Instant {
        let state = &mut *lock(&self.group.state);
        state.dispatcher.leave(self.number, self.group.now());

        self.is_aborted = !self.is_built || !self.running.is_empty();
        frame::append(Down::End, &[], &mut self.unsent);
        Instant::now()
    }

    /// Keeps or ends the interpreter of a closed instance. Returns it if tasks will need another instance.
    fn put_away(&self, mut interpreter: Interpreter) -> Option<Interpreter> {
        if !self.running.is_empty() {
            return None;
        }
        if let Some(instance) = &self.group.limits.kept {
            self.group.file.interpreters.kept.put(instance, self.number, interpreter);
            return None;
        }

        let is_due = lock(&self.group.state).closing.is_due(self.number);
        if !is_due {
            retire([interpreter]);
            return None;
        }
        if let Some(process) = interpreter.process() {
            process.begin_attempt();
        }
        Some(interpreter)
    }

    fn explain_exit(&self, failure: Failed, is_closing: bool) -> End {
        if self.is_built && self.group.limits.may_buffer {
            let context = error::Message::from("an instance ended before its close, and may have lost records: ");
            Failed { what: context + failure.what, words: failure.words }.into()
        } else if self.is_built && !is_closing {
            End::Crash(error::Message::from("the function crashed its interpreter: ") + failure.what)
        } else {
            failure.into()
        }
    }

    fn check_time_limits(&self, closed_since: Option<Instant>) -> Result<(), End> {
        let limit = if self.is_aborted { ABORT_TIMEOUT } else { CLOSE_TIMEOUT };
        if closed_since.is_some_and(|since| since.elapsed() > limit) {
            return Err(failed(format!("its function was not closed within {} s", limit.as_secs())).into());
        }

        let is_overdue = lock(&self.group.state).dispatcher.is_overdue(self.number, self.group.now());
        if !is_overdue {
            Ok(())
        } else if self.group.limits.may_buffer {
            Err(self.explain_exit(Error::Overdue.into(), false))
        } else {
            Err(End::Crash(Error::Overdue.to_string().into()))
        }
    }

    /// Handles the frames that have arrived. Returns whether the function is closed.
    fn receive(&mut self, interpreter: &mut Interpreter) -> Result<bool, End> {
        let has_frames = !interpreter.inbox.is_empty();
        if let Some(process) = interpreter.process() {
            if has_frames {
                process.read_lines();
            }
            lock(&self.group.state).reported.lines.extend(process.take_lines());
        }

        let mut consumed = 0;
        let mut is_closed = false;
        while let Some(frame) = frame::first(&interpreter.inbox[consumed..]).map_err(failed)? {
            let text = || String::from_utf8_lossy(frame.payload).into_owned();
            match frame.kind {
                Up::Reports => self.receive_reports(frame.payload, interpreter)?,
                Up::Save => self.save(&frame)?,
                Up::Built => self.join(),
                Up::Note => lock(&self.group.state).reported.notes.push(text()),
                Up::Warning => lock(&self.group.state).reported.warnings.push(text()),
                Up::Loaded | Up::Heartbeat => {}
                Up::Failed => return Err(End::Failure(frame.payload.into())),
                Up::Done => is_closed = true,
                _ => return Err(failed(frame.unexpected()).into()),
            }
            consumed += frame.whole.len();
        }

        interpreter.inbox.drain(..consumed);
        Ok(is_closed)
    }

    fn join(&mut self) {
        self.is_built = true;
        let state = &mut *lock(&self.group.state);
        state.set_phase(self.number, Phase::Built);
        state.dispatcher.join(self.number);
        state.closing.open(self.number);

        let build_time = self.started.elapsed();
        state.spreads_from.get_or_insert(Instant::now() + build_time.max(HELPER_DELAY));
        self.group.notify(state);
    }

    fn save(&self, frame: &Frame<'_>) -> Result<(), Error> {
        let call = frame.payload.first_chunk().ok_or(Error::InvalidFrame)?;
        let inbox = self.running.get(&CallId(u64::from_le_bytes(*call))).ok_or(Error::InvalidFrame)?;
        inbox.save(frame)
    }

    fn receive_reports(&mut self, payload: &[u8], interpreter: &Interpreter) -> Result<(), Error> {
        let messages = wire::parse_messages(payload.strip_prefix(&NO_LANE).ok_or(Error::InvalidFrame)?)?;
        let state = &mut *lock(&self.group.state);
        for message in messages {
            let inbox = self.running.get(&message.call).ok_or(Error::InvalidFrame)?;
            if message.topic == Topic::Remarks {
                inbox.post(message);
                continue;
            }

            self.group.report(state, message, &mut self.spill, interpreter.folder.path())?;
            if message.topic == Topic::Ended {
                self.running.remove(&message.call);
            }
        }

        self.group.notify(state);
        Ok(())
    }

    /// Tells the dispatcher and the tasks how the instance has ended.
    fn end(&self, state: &mut State, ended: Result<(), End>, is_for_helper: bool) {
        let now = self.group.now();
        let mut lost_records = None;
        match ended {
            Ok(()) => {}
            Err(End::Crash(what)) => {
                let error = json!({"what": what.as_str(), "advice": what.advice()}).to_string();
                for lane in state.dispatcher.crash(self.number, &error.as_bytes().into(), what.as_str(), now) {
                    if let Some(inbox) = state.inboxes.get(&lane) {
                        inbox.post(Message::new(Topic::Lost, what.as_str().as_bytes()));
                    }
                }
            }
            Err(End::Failure(_)) if is_for_helper && !self.is_built => state.is_broken = true,
            Err(End::Failure(failure)) => {
                let is_told = state.fail_lanes(&failure);
                if !is_told && !self.is_aborted && self.running.is_empty() && (self.is_built || !state.is_abandoned) {
                    state.failure = Some(ReportedFailure::of(&failure));
                }
                if self.is_built {
                    lost_records = Some(failure);
                }
            }
        }

        state.dispatcher.leave(self.number, now);
        state.closing.end(self.number, lost_records);
    }
}

impl State {
    fn set_phase(&mut self, number: usize, phase: Phase) {
        if let Some(slot) = self.actors.get_mut(&number) {
            slot.phase = phase;
        }
    }
}
