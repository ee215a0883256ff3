//! A task's lane in the dispatcher of a function. `_calls/lane.py` is the interpreter's side.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use gristmill_dispatch::{Item, LaneId, Results, Share};
use gristmill_engine::sync::lock;

use super::actor;
use super::bytes::{Bytes, Spill};
use super::error::Error;
use super::group::{Group, Inbox, Owner, POLL_INTERVAL};
use super::sharing::{MAX_RESULT, Sharing};
use super::wire::{self, Answer, Question, Site};
use crate::python::frame::Topic;
use crate::python::interpreter::reports::Reported;

/// Interval at which a task that waits for actors looks for the results of its helpers.
const HELPER_POLL_INTERVAL: Duration = Duration::from_millis(4);
/// Once the results of a call have this many bytes, a function with actors gets no more helpers.
const MAX_SPREAD_RESULT: usize = MAX_RESULT * 7 / 8;
/// Longest wait of a task that makes its own calls. Each question counts as its progress.
const MAX_OWN_WAIT: Duration = Duration::from_secs(1);
/// The dispatcher's number for the task's own interpreter.
const OWN_INTERPRETER: usize = 0;

/// Dropping it withdraws its items.
pub(super) struct Lane<'l> {
    group: Arc<Group>,
    pub(super) id: LaneId,
    pub(super) inbox: Arc<Inbox>,
    site: Site,
    pub(super) sharing: Option<Sharing<'l>>,
    spill: Spill,
}

impl Lane<'_> {
    pub(super) fn open(group: Arc<Group>, site: Site, share: Option<Share>, owner: Owner) -> Self {
        let inbox = Inbox::new(owner);
        let mut state = lock(&group.state);
        let id = state.dispatcher.open(share, group.now());
        state.inboxes.insert(id, inbox.clone());
        if matches!(site, Site::Caller | Site::Task) {
            state.dispatcher.join(OWN_INTERPRETER);
        }

        drop(state);
        Self { group, id, inbox, site, sharing: None, spill: Spill::default() }
    }

    /// Tells the dispatcher what the task knows about the function.
    pub(super) fn learn(&self, question: &Question) {
        let dispatcher = &mut lock(&self.group.state).dispatcher;
        dispatcher.count_reused(question.reused);
        if let Some((seconds, result_bytes)) = question.measured {
            dispatcher.assume(seconds, result_bytes);
        }
    }

    pub(super) fn submit(&self, items: Vec<Item<Bytes>>) {
        if items.is_empty() {
            return;
        }

        let state = &mut *lock(&self.group.state);
        for item in items {
            state.dispatcher.submit(self.id, item);
        }
        if self.site == Site::Actors {
            actor::start_needed(&self.group, state);
            self.group.notify(state);
        }
    }

    /// Handles the messages of the task's own interpreter, which runs in `folder`.
    pub(super) fn receive(&mut self, messages: &[u8], folder: &Path) -> Result<(), Error> {
        let state = &mut *lock(&self.group.state);
        for message in wire::parse_messages(messages)? {
            match message.topic {
                Topic::Remarks => self.inbox.post(message),
                _ => self.group.report(state, message, &mut self.spill, folder)?,
            }
        }
        Ok(())
    }

    /// Whether the task's own interpreter has overrun a time limit.
    pub(super) fn is_overdue(&self) -> bool {
        self.site == Site::Task && lock(&self.group.state).dispatcher.is_overdue(OWN_INTERPRETER, self.group.now())
    }

    /// Saves the helpers' results as they arrive, so that their calls are not lost if the job is stopped.
    pub(super) fn advance(&mut self, reported: &mut Reported) -> Result<(), Error> {
        let Some(sharing) = &mut self.sharing else { return Ok(()) };
        if !lock(&self.group.state).dispatcher.has_items(self.id) {
            return Ok(());
        }

        let had_offers = sharing.helpers.has_offers();
        sharing.advance(&self.group, &self.inbox, reported)?;
        if had_offers && self.site == Site::Actors {
            let state = &mut *lock(&self.group.state);
            actor::start_needed(&self.group, state);
            self.group.notify(state);
        }
        Ok(())
    }

    pub(super) fn answer(&mut self, needed: usize, reported: &mut Reported) -> Result<Vec<u8>, Error> {
        let mut taken_back = None;
        let mut attempts = Vec::new();
        let mut wait = Duration::ZERO;
        match self.site {
            Site::Helpers => taken_back = self.wait_for_helpers(needed, reported)?,
            Site::Actors | Site::Remote => self.wait_for_actors(needed, reported)?,
            Site::Caller | Site::Task => wait = self.take_own_calls(&mut attempts)?,
        }

        let Results { parts, items } = self.take_results();
        let demand = lock(&self.group.state).dispatcher.demand(self.id);

        // With a journal, a helper returns each result twice: as an outcome and as an entry.
        let copies = if self.inbox.has_journal() { 2 } else { 1 };
        if demand.result_bytes as usize >= MAX_SPREAD_RESULT / copies {
            self.group.spreads.store(false, Ordering::Relaxed);
        }

        let answer = Answer {
            demand,
            finished: items,
            helpers: self.sharing.as_ref().map_or(0, |sharing| sharing.helpers.count()),
            refusals: self.sharing.as_ref().map_or(0, |sharing| sharing.refusals),
            taken_back,
            wait: wait.as_secs_f64(),
        };
        let mut payload = wire::encode_answer(&answer, &attempts);
        payload.extend(self.inbox.take_messages());
        for part in &parts {
            wire::append_part(part, &mut payload)?;
        }
        Ok(payload)
    }

    pub(super) fn take_results(&self) -> Results<Bytes> {
        let state = &mut *lock(&self.group.state);
        let results = state.dispatcher.take_results(self.id);
        if !results.parts.is_empty() {
            // Calls pause while a lane holds too many bytes of results. Some are gone now, so wake the actors.
            self.group.notify(state);
        }
        results
    }

    /// Waits briefly for the next `needed` items, and takes what the actors have logged.
    pub(super) fn wait_for_actors(&mut self, needed: usize, reported: &mut Reported) -> Result<(), Error> {
        let started = Instant::now();
        loop {
            let has_offers = self.sharing.as_ref().is_some_and(|sharing| sharing.helpers.has_offers());
            let interval = if has_offers { HELPER_POLL_INTERVAL } else { POLL_INTERVAL };
            let mut is_ready = false;
            let mut state = self.group.wait_while(interval, |state| {
                is_ready = needed == 0 || state.dispatcher.is_ready(self.id, needed);
                !is_ready
            });

            reported.add(std::mem::take(&mut state.reported));
            drop(state);
            if is_ready || started.elapsed() >= POLL_INTERVAL {
                return Ok(());
            }
            self.advance(reported)?;
        }
    }

    /// Rather than wait, or leave calls to helpers that have enough, the task takes some back. Returns their items.
    fn wait_for_helpers(&mut self, needed: usize, reported: &mut Reported) -> Result<Option<Range<u64>>, Error> {
        let Some(sharing) = &mut self.sharing else { return Ok(None) };
        sharing.advance(&self.group, &self.inbox, reported)?;

        let mut state = lock(&self.group.state);
        let must_wait = needed > 0 && !state.dispatcher.is_ready(self.id, needed);
        if !must_wait && !sharing.helpers.has_backlog() {
            return Ok(None);
        }

        let taken_back = sharing.helpers.take_back(&mut state.dispatcher, self.group.now());
        drop(state);
        if must_wait && taken_back.is_none() {
            sharing.helpers.wait();
            sharing.advance(&self.group, &self.inbox, reported)?;
        }
        Ok(taken_back)
    }

    /// Returns the time after which there may be more.
    fn take_own_calls(&self, attempts: &mut Vec<u8>) -> Result<Duration, Error> {
        let now = self.group.now();
        let work = lock(&self.group.state).dispatcher.next_calls(OWN_INTERPRETER, now);
        for call in &work.calls {
            wire::append_attempts(call, attempts)?;
        }
        Ok(work.wake_at.map_or(MAX_OWN_WAIT, |time| time.saturating_sub(now).min(MAX_OWN_WAIT)))
    }
}

impl Drop for Lane<'_> {
    fn drop(&mut self) {
        let state = &mut *lock(&self.group.state);
        state.is_abandoned |= state.dispatcher.has_items(self.id);
        state.dispatcher.close(self.id);
        state.inboxes.remove(&self.id);

        if let Some(sharing) = &mut self.sharing {
            sharing.helpers.withdraw(&mut state.dispatcher, self.group.now());
        }
        if matches!(self.site, Site::Caller | Site::Task) {
            state.dispatcher.leave(OWN_INTERPRETER, self.group.now());
        }
        // Its retries may have held slots.
        self.group.notify(state);
    }
}
