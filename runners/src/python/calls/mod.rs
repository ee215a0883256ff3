//! Lets other interpreters call a task's functions on its behalf. `_calls/window.py` is the interpreter's side.
//!
//! A task offers pieces of its records, and asks for their outcomes. [`Calls`] passes the pieces to idle `helpers`, or
//! to `actors`, which each run a single function. The interpreter that makes a call also saves its outcome in the
//! task's `journal`.

pub(crate) mod actors;
mod at_actors;
mod closing;
mod helpers;
pub(crate) mod journal;
mod piece;
mod replies;

use std::collections::VecDeque;
use std::sync::Arc;

use gristmill_engine::job::sharing::Offers;

use super::frame::{self, Address, Down, Frame, Site, Up};
use super::interpreter::reports::Reported;
use actors::Actors;
use at_actors::AtActors;
pub(crate) use closing::Closed;
use helpers::AtHelpers;
use journal::Entries;
use replies::Reply;

const INVALID: &str = "its frame about a piece is invalid";

/// Tracks the pieces that a task has offered, and answers the task's requests for their outcomes.
pub(crate) struct Calls<'c> {
    helpers: AtHelpers<'c>,
    actors: AtActors<'c>,
    entries: Option<Arc<Entries>>,
    /// The payload of an [`Up::Ask`] that has no answer yet.
    question: Option<(Address, u32)>,
    /// The unsent bytes of an answer.
    pub(crate) answer: VecDeque<u8>,
    /// Whether input frames are held back while the interpreter waits for an answer. Otherwise it would have to buffer
    /// all input that arrives ahead of the answer.
    pub(crate) holds_input: bool,
}

impl<'c> Calls<'c> {
    /// `head` is the task's first frame. It is prepended to each piece that is offered to helpers.
    pub(crate) fn new(offers: &'c Offers, actors: &'c Actors, entries: Option<Entries>, head: Vec<u8>) -> Self {
        let entries = entries.map(Arc::new);
        let helpers = AtHelpers::new(offers, head, entries.clone());
        let actors = AtActors::new(actors, offers, entries.clone());
        Self { helpers, actors, entries, question: None, answer: VecDeque::new(), holds_input: false }
    }

    pub(crate) fn handle(&mut self, frame: &Frame<'_>) -> Result<(), String> {
        match frame.kind {
            Up::Offer => match Address::split(frame.payload).ok_or(INVALID)? {
                (address @ Address { site: Site::Helpers, .. }, piece) => self.helpers.offer(address, piece),
                (address, piece) => self.actors.offer(address, piece)?,
            },
            Up::Ask => {
                let (address, min_waiting) = Address::split(frame.payload).ok_or(INVALID)?;
                let min_waiting = min_waiting.first_chunk().ok_or(INVALID)?;
                self.question = Some((address, u32::from_le_bytes(*min_waiting)));
            }
            Up::Tables | Up::Take => {
                let loaded = match &self.entries {
                    Some(entries) => entries.answer(frame)?,
                    None => Vec::new(),
                };
                self.send(&[&loaded]);
            }
            Up::Save => journal::save(self.entries.as_deref(), frame.payload)?,
            Up::Resume => {}
            _ => return Err(frame.unexpected()),
        }

        if !matches!(frame.kind, Up::Offer | Up::Save) {
            self.holds_input = frame.kind != Up::Resume;
        }
        Ok(())
    }

    /// Answers the pending [`Up::Ask`], if any. Returns the messages that helpers and actors have sent since the last
    /// call.
    pub(crate) fn advance(&mut self) -> Result<Reported, String> {
        let mut reported = Reported::default();
        if let Some(entries) = &self.entries {
            reported.notes = entries.take_notes();
        }
        self.helpers.save_finished(&mut reported)?;
        self.actors.spread(&mut reported)?;

        let Some((address, min_waiting)) = self.question.take() else { return Ok(reported) };
        let (numbers, Reply { kind, payload }) = match address.site {
            Site::Helpers => self.helpers.answer(address.function, min_waiting, &mut reported)?,
            Site::Actors | Site::LoneActor => {
                let waits = min_waiting == 0;
                self.actors.answer(address, waits, &mut reported)?
            }
        };

        let numbers = numbers.map(u32::to_le_bytes);
        self.send(&[&[kind as u8], numbers.as_flattened(), &payload]);
        Ok(reported)
    }

    /// Waits briefly until the instances that have had the task's records are closed. Call it after the last result.
    pub(crate) fn close_instances(&mut self) -> (Closed, Reported) {
        let mut reported = Reported::default();
        let closed = self.actors.close_instances(&mut reported);
        (closed, reported)
    }

    /// Call this when the attempt has succeeded. Returns `false` if another task has claimed one of its saved calls.
    pub(crate) fn keep_saved(&self) -> Result<bool, String> {
        self.entries.as_ref().map_or(Ok(true), |entries| entries.keep())
    }

    /// Answers a `Fetch` or a `Read`, and holds back input until `Resume`.
    pub(crate) fn reply(&mut self, payload: &[u8]) {
        self.send(&[payload]);
        self.holds_input = true;
    }

    fn send(&mut self, payload: &[&[u8]]) {
        let mut answer = Vec::new();
        frame::append(Down::Answer, payload, &mut answer);
        self.answer = answer.into();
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
