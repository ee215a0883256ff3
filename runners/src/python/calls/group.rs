//! The dispatcher of one function, with what the threads of its tasks and actors share.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use gristmill_dispatch::{Dispatcher, LaneId, Report};
use gristmill_engine::sync::lock;

use super::bytes::{Bytes, Spill};
use super::closing::{Closed, Closing, Use};
use super::error::Error;
use super::journal::{self, Entries};
use super::wire::Message;
use crate::process::bell::Bell;
use crate::python::frame::{Frame, Topic};
use crate::python::interpreter::file::File;
use crate::python::interpreter::reports::{Reported, ReportedFailure};
use crate::python::plan::Limits;

/// Maximum time that a task waits for a result before checking whether it was stopped.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum threads for the calls of an interpreter on a cluster. A worker's sandbox allows 512 processes and threads.
pub(super) const MAX_THREADS: usize = 480;
/// Bytes of waiting results beyond which those of an unfinished call go to a file.
const IN_MEMORY: usize = 16 << 20;

pub(super) struct Group {
    pub(super) file: Arc<File>,
    pub(super) function: usize,
    pub(super) limits: Limits,
    /// Number of threads that the job has on this machine.
    pub(super) threads: AtomicUsize,
    /// Whether helpers on other workers may run the function. It is cleared if they fail, or results are too large.
    pub(super) spreads: AtomicBool,
    /// The dispatcher's time counts from here.
    start: Instant,
    pub(super) state: Mutex<State>,
    pub(super) changed: Condvar,
}

pub(super) struct State {
    pub(super) dispatcher: Dispatcher<Bytes>,
    pub(super) inboxes: BTreeMap<LaneId, Arc<Inbox>>,
    /// The actors that have a thread, by number.
    pub(super) actors: BTreeMap<usize, Slot>,
    pub(super) is_ending: bool,
    /// Whether a task has left without all its results, or the job has stopped.
    pub(super) is_abandoned: bool,
    /// Whether building the function for a helper has failed. No other helper on this worker then retries.
    pub(super) is_broken: bool,
    /// The earliest time at which helpers are requested.
    pub(super) spreads_from: Option<Instant>,
    pub(super) reported: Reported,
    /// A failure that no task has been told, because none had items.
    pub(super) failure: Option<ReportedFailure>,
    pub(super) closing: Closing,
}

pub(super) struct Slot {
    pub(super) phase: Phase,
    pub(super) bell: Arc<Bell>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    /// It has no instance, and waits until one is needed.
    Spare,
    Building {
        is_for_helper: bool,
    },
    Built,
}

/// Gets what a lane's calls leave behind besides their outcomes. It may outlive its lane.
pub(super) struct Inbox {
    pub(super) owner: Owner,
    messages: Mutex<Vec<u8>>,
}

pub(super) enum Owner {
    /// A task of this machine, with its journal.
    Here(Option<Arc<Entries>>),
    /// A task on another worker, with the `Save` frames for it.
    Elsewhere(Mutex<Vec<u8>>),
}

impl Inbox {
    pub(super) fn new(owner: Owner) -> Arc<Self> {
        Arc::new(Self { owner, messages: Mutex::default() })
    }

    pub(super) fn post(&self, message: Message<'_>) {
        message.append_to(&mut lock(&self.messages));
    }

    pub(super) fn take_messages(&self) -> Vec<u8> {
        std::mem::take(&mut lock(&self.messages))
    }

    /// Whether a checkpoint saves the lane's calls here.
    pub(super) fn has_journal(&self) -> bool {
        matches!(self.owner, Owner::Here(Some(_)))
    }

    /// Has the saved calls stored at once.
    pub(super) fn hurry(&self) {
        if let Owner::Here(Some(entries)) = &self.owner {
            entries.hurry();
        }
    }

    pub(super) fn save(&self, frame: &Frame<'_>) -> Result<(), Error> {
        match &self.owner {
            Owner::Here(entries) => journal::save(entries.as_deref(), frame.payload)?,
            Owner::Elsewhere(frames) => lock(frames).extend_from_slice(frame.whole),
        }
        Ok(())
    }
}

impl Group {
    pub(super) fn new(file: &Arc<File>, function: usize, limits: &Limits, max_interpreters: usize) -> Arc<Self> {
        let mut settings = limits.calls.clone();
        if limits.has_threads && !file.is_here {
            settings.max_threads = Some(MAX_THREADS);
        }
        let seed = RandomState::new().hash_one(function);
        let mut dispatcher = Dispatcher::new(settings, seed);
        dispatcher.set_max_interpreters(max_interpreters);

        let state = State {
            dispatcher,
            inboxes: BTreeMap::new(),
            actors: BTreeMap::new(),
            is_ending: false,
            is_abandoned: false,
            is_broken: false,
            spreads_from: None,
            reported: Reported::default(),
            failure: None,
            closing: Closing::default(),
        };
        Arc::new(Self {
            file: file.clone(),
            function,
            limits: limits.clone(),
            threads: AtomicUsize::new(1),
            spreads: AtomicBool::new(false),
            start: Instant::now(),
            state: Mutex::new(state),
            changed: Condvar::new(),
        })
    }

    pub(super) fn now(&self) -> Duration {
        self.start.elapsed()
    }

    /// Wakes all threads that wait for the state to change.
    pub(super) fn notify(&self, state: &State) {
        self.changed.notify_all();

        // Other actors take no calls while they wait for their interpreter.
        let calls = &self.limits.calls;
        if calls.is_concurrent || (calls.looks_ahead && calls.is_batched) {
            for slot in state.actors.values() {
                slot.bell.ring();
            }
        }
    }

    pub(super) fn wait_while(
        &self,
        timeout: Duration,
        condition: impl FnMut(&mut State) -> bool,
    ) -> MutexGuard<'_, State> {
        let waited = self.changed.wait_timeout_while(lock(&self.state), timeout, condition);
        let (state, _) = waited.unwrap_or_else(PoisonError::into_inner);
        state
    }

    /// Passes an interpreter's report to the dispatcher. Large results go to a file in `folder`.
    pub(super) fn report(
        &self,
        state: &mut State,
        message: Message<'_>,
        spill: &mut Spill,
        folder: &Path,
    ) -> Result<(), Error> {
        let held_bytes = if message.topic == Topic::More { state.dispatcher.result_bytes() } else { 0 };
        let report = if held_bytes > IN_MEMORY {
            let max_bytes = self.file.interpreters.loaded.get().map_or(0, |loaded| loaded.place.limits.scratch);
            if (held_bytes - IN_MEMORY + message.first.len()) as u64 > max_bytes {
                return Err(Error::Scratch(max_bytes));
            }
            Report::More(spill.write(message.first, folder)?)
        } else {
            message.to_report()?
        };

        state.dispatcher.report(message.call, report, self.now());
        Ok(())
    }

    /// Whether to offer calls to helpers on other workers now.
    pub(super) fn wants_helpers(&self, state: &State) -> bool {
        let is_time = state.spreads_from.is_some_and(|earliest| earliest < Instant::now());
        is_time && self.spreads.load(Ordering::Relaxed)
    }

    /// Whether a task must wait until its instances are closed. On one machine, they are closed once, with their pass.
    pub(super) fn closes_for_each_task(&self) -> bool {
        self.limits.closes && !self.file.is_here
    }

    /// Has the instances closed that a task has used, and waits briefly for that.
    pub(super) fn close_instances(&self, used: &mut Use, reported: &mut Reported) -> Closed {
        let mut state = lock(&self.state);
        state.closing.end_use(used);
        self.notify(&state);
        drop(state);

        let mut state = self.wait_while(POLL_INTERVAL, |state| !state.closing.has_ended(used));
        reported.add(std::mem::take(&mut state.reported));
        match state.closing.failure(used) {
            Some(failure) => Closed::Failed(failure),
            None if state.closing.has_ended(used) => Closed::Yes,
            None => Closed::NotYet,
        }
    }
}

impl State {
    /// Fails all tasks that wait for results. Returns whether there are any.
    pub(super) fn fail_lanes(&mut self, failure: &[u8]) -> bool {
        let mut has_failed = false;
        for (lane, inbox) in &self.inboxes {
            if self.dispatcher.has_items(*lane) {
                inbox.post(Message::new(Topic::Broken, failure));
                self.dispatcher.close(*lane);
                has_failed = true;
            }
        }

        self.is_abandoned |= has_failed;
        has_failed
    }
}
