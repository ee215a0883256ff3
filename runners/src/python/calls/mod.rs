//! Connects interpreters to the dispatcher, which decides when and where a function is called (`gristmill_dispatch`).
//!
//! A task submits items to a `lane`, and asks for their results. Each function has one dispatcher on this machine, in
//! its `group`. The calls go to an `actor`, to helpers (`sharing`, `relay`), or back to the task's own interpreter.
//! Those of a remote function all go to helpers, on workers that have its capabilities. The interpreter that makes a
//! call also has it saved in the task's `journal`.

mod actor;
pub(crate) mod actors;
mod bytes;
mod closing;
mod error;
mod gpus;
mod group;
pub(crate) mod journal;
mod lane;
mod relay;
mod sharing;
mod wire;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use gristmill_dispatch::Share;
use gristmill_engine::sync::lock;

use super::frame::{self, Down, Frame, Up};
use super::interpreter::reports::Reported;
use super::plan::Limits;
use actors::Actors;
pub(crate) use closing::Closed;
use closing::Use;
use error::Error;
use group::{Group, Owner};
use journal::Entries;
use lane::Lane;
use sharing::Sharing;
use wire::Question;
pub(crate) use wire::Site;

/// The lanes of a task, and the answers to its questions.
pub(crate) struct Calls<'c> {
    actors: &'c Actors,
    entries: Option<Arc<Entries>>,
    head: Arc<[u8]>,
    /// By the task's numbers for them.
    lanes: BTreeMap<u32, Lane<'c>>,
    /// The functions whose instances must be closed before the task ends.
    uses: BTreeMap<usize, Use>,
    /// The task's last request for results, until it has been answered.
    question: Option<Question>,
    /// The unsent bytes of an answer.
    pub(crate) answer: VecDeque<u8>,
    /// Whether input frames are held back while the interpreter waits for an answer. Otherwise it would have to buffer
    /// all input that arrives ahead of the answer.
    pub(crate) holds_input: bool,
}

impl<'c> Calls<'c> {
    /// `head` is the task's first frame, which each helper gets too.
    pub(crate) fn new(actors: &'c Actors, entries: Option<Entries>, head: Vec<u8>) -> Self {
        Self {
            actors,
            entries: entries.map(Arc::new),
            head: head.into(),
            lanes: BTreeMap::new(),
            uses: BTreeMap::new(),
            question: None,
            answer: VecDeque::new(),
            holds_input: false,
        }
    }

    /// `folder` is that of the task's interpreter.
    pub(crate) fn handle(&mut self, frame: &Frame<'_>, folder: &Path) -> Result<(), Error> {
        match frame.kind {
            Up::Ask => self.ask(frame.payload)?,
            Up::Tables | Up::Take => {
                let loaded = match &self.entries {
                    Some(entries) => entries.answer(frame)?,
                    None => Vec::new(),
                };
                self.reply(&loaded);
            }
            Up::Reports => self.receive(frame.payload, folder)?,
            Up::Save => journal::save(self.entries.as_deref(), frame.payload)?,
            Up::Resume => self.holds_input = false,
            _ => return Err(Error::InvalidFrame),
        }
        Ok(())
    }

    fn ask(&mut self, payload: &[u8]) -> Result<(), Error> {
        let (question, items) = wire::parse_question(payload)?;
        if !self.lanes.contains_key(&question.lane) {
            let lane = self.open(&question)?;
            self.lanes.insert(question.lane, lane);
        }

        let lane = &self.lanes[&question.lane];
        lane.learn(&question);
        lane.submit(items);
        self.question = Some(question);
        self.holds_input = true;
        Ok(())
    }

    fn open(&mut self, question: &Question) -> Result<Lane<'c>, Error> {
        let Actors { file, groups } = self.actors;
        let Question { mut site, function, share, .. } = *question;
        let number = function as usize;
        let mut offers = &file.offers;
        if site == Site::Actors
            && let Some(remote) = self.actors.remote(number)
        {
            site = Site::Remote;
            offers = &remote.offers;
        }

        let shared = groups.get(number).ok_or(Error::NoFunction(number));
        let group = match site {
            Site::Helpers => Group::new(file, number, &Limits::default(), 0),
            Site::Task => Group::new(file, number, &shared?.limits, 1),
            Site::Actors | Site::Caller => shared?.clone(),
            Site::Remote => {
                let mut limits = shared?.limits.clone();
                limits.calls.is_remote = true;
                Group::new(file, number, &limits, 0)
            }
        };

        if site == Site::Actors
            && group.closes_for_each_task()
            && let Entry::Vacant(entry) = self.uses.entry(number)
        {
            entry.insert(lock(&group.state).closing.begin_use());
        }

        let has_helpers = matches!(site, Site::Helpers | Site::Remote) || group.spreads.load(Ordering::Relaxed);
        let share = share.map(|(held, units)| Share { held, units });
        let mut lane = Lane::open(group, site, share, Owner::Here(self.entries.clone()));
        if has_helpers {
            lane.sharing = Some(Sharing::new(offers, lane.id, site, function, self.head.clone()));
        }
        Ok(lane)
    }

    fn receive(&mut self, payload: &[u8], folder: &Path) -> Result<(), Error> {
        let (number, messages) = payload.split_first_chunk().ok_or(Error::InvalidFrame)?;
        let number = u32::from_le_bytes(*number);
        if messages.is_empty() {
            self.lanes.remove(&number);
        } else if let Some(lane) = self.lanes.get_mut(&number) {
            lane.receive(messages, folder)?;
        }
        Ok(())
    }

    /// Answers the pending question, if any. Returns what helpers and actors have sent since the last call.
    pub(crate) fn advance(&mut self) -> Result<Reported, Error> {
        let mut reported = Reported::default();
        if let Some(entries) = &self.entries {
            reported.notes = entries.take_notes();
        }
        for lane in self.lanes.values_mut() {
            lane.advance(&mut reported)?;
        }

        if let Some(question) = self.question.take() {
            let lane = self.lanes.get_mut(&question.lane).ok_or(Error::InvalidFrame)?;
            let answer = lane.answer(question.needed, &mut reported)?;
            self.reply(&answer);
        }
        Ok(reported)
    }

    /// Fails if the task's own interpreter is stuck in a call. Call it only when all its frames are handled.
    pub(crate) fn check_time_limits(&self) -> Result<(), Error> {
        if self.lanes.values().any(Lane::is_overdue) { Err(Error::Overdue) } else { Ok(()) }
    }

    pub(crate) fn close_lanes(&mut self) {
        self.lanes.clear();
    }

    /// Waits briefly until the instances that have had the task's records are closed. Call it after the last result.
    pub(crate) fn close_instances(&mut self) -> (Closed, Reported) {
        self.close_lanes();

        let mut reported = Reported::default();
        let mut closed = Closed::Yes;
        for (function, used) in &mut self.uses {
            match self.actors.groups[*function].close_instances(used, &mut reported) {
                Closed::Yes => {}
                Closed::NotYet => closed = Closed::NotYet,
                failed @ Closed::Failed(_) => return (failed, reported),
            }
        }
        (closed, reported)
    }

    /// Call this when the attempt has succeeded. Returns `false` if another task has claimed one of its saved calls.
    pub(crate) fn keep_saved(&self) -> Result<bool, Error> {
        self.entries.as_ref().map_or(Ok(true), |entries| entries.keep())
    }

    /// Answers the interpreter, and holds back input until `Resume`.
    pub(crate) fn reply(&mut self, payload: &[u8]) {
        let mut answer = Vec::new();
        frame::append(Down::Answer, &[payload], &mut answer);
        self.answer = answer.into();
        self.holds_input = true;
    }
}

impl Drop for Calls<'_> {
    fn drop(&mut self) {
        // Actors may hold the entries for longer, but the task's next attempt needs its saved calls at once.
        if let Some(entries) = &self.entries {
            entries.give_back();
        }
    }
}

/// Parses bytes as each frame about calls, and has a dispatcher take the messages for reports.
#[cfg(feature = "fuzz")]
pub(super) fn fuzz(bytes: &[u8]) {
    use std::time::Duration;

    use gristmill_dispatch::{Dispatcher, Item, Rate, Settings};

    let _ = wire::parse_question(bytes);
    let _ = wire::parse_items(bytes);

    let rate = Some(Rate { amount: 9.0, seconds: 1.0 });
    let settings = Settings { is_batched: true, retries: 1, skips: true, cost_rate: rate, ..Settings::default() };
    let mut dispatcher = Dispatcher::new(Settings { max_pause: Some(1.0), ..settings }, 0);
    dispatcher.set_max_interpreters(1);
    dispatcher.join(0);
    let lane = dispatcher.open(None, Duration::ZERO);
    for rows in [3, 1] {
        dispatcher.submit(lane, Item { argument: bytes.into(), rows, is_saved: true });
    }

    for (second, message) in (0..).zip(wire::parse_messages(bytes).unwrap_or_default()) {
        let now = Duration::from_secs(second);
        dispatcher.next_calls(0, now);
        if let Ok(report) = message.to_report() {
            dispatcher.report(message.call, report, now);
        }
        dispatcher.take_results(lane);
    }
}
