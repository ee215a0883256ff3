//! The pieces that a task has offered to actors. On a cluster, waiting pieces are also offered to helpers, so that idle
//! workers can run instances of the function too.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use gristmill_engine::job::sharing::{Next, Offers};
use gristmill_engine::sync::lock;

use super::actors::{Actors, Group, POLL_INTERVAL};
use super::closing::{Closed, Use};
use super::helpers::{NEVER_TAKE_BACK, unpack_result};
use super::journal::Entries;
use super::piece::{MAX_RESULT, Owner, Piece, Place};
use super::replies::Reply;
use crate::python::frame::{Address, Answer, Site};
use crate::python::interpreter::reports::Reported;

/// How long a piece waits for a local actor before the task requests helpers.
const BACKLOG: Duration = Duration::from_millis(10);
/// Interval at which a waiting task polls for the results of its helpers.
const HELPER_POLL_INTERVAL: Duration = Duration::from_millis(4);
/// After this many pieces have failed on helpers, a function's pieces are no longer offered to them.
const MAX_FAILURES: u32 = 3;
/// Once the replies to a piece have this many bytes, the function's pieces are no longer offered to helpers.
const MAX_SPREAD_RESULT: usize = MAX_RESULT * 7 / 8;

pub(super) struct AtActors<'a> {
    actors: &'a Actors,
    offers: &'a Offers,
    entries: Option<Arc<Entries>>,
    /// The offered pieces, keyed by function and piece number. Each has the total size of its replies so far, in bytes.
    pieces: BTreeMap<(u32, u32), (Arc<Piece>, usize)>,
    /// The last known number of helpers, and the number of pieces on which helpers have failed.
    helpers: usize,
    failures: u32,
    /// The functions whose instances must be closed before the task ends.
    uses: BTreeMap<u32, Use>,
}

fn start_failed(e: std::io::Error) -> String {
    format!("cannot start an actor: {e}")
}

impl<'a> AtActors<'a> {
    pub(super) fn new(actors: &'a Actors, offers: &'a Offers, entries: Option<Arc<Entries>>) -> Self {
        Self { actors, offers, entries, pieces: BTreeMap::new(), helpers: 0, failures: 0, uses: BTreeMap::new() }
    }

    fn group(&self, function: u32) -> Result<&'a Arc<Group>, &'static str> {
        self.actors.0.get(function as usize).ok_or("its plan has no such function")
    }

    pub(super) fn offer(&mut self, Address { site, function, piece }: Address, content: &[u8]) -> Result<(), String> {
        let group = self.group(function)?;
        if group.closes_for_each_task() {
            self.uses.entry(function).or_insert_with(|| group.begin_use());
        }

        let owner = Owner::Here(self.entries.clone());
        let is_alone = site == Site::LoneActor;
        let offered = group.offer(content, is_alone, owner).map_err(start_failed)?;
        self.pieces.insert((function, piece), (offered, 0));
        Ok(())
    }

    pub(super) fn close_instances(&mut self, reported: &mut Reported) -> Closed {
        let mut closed = Closed::Yes;
        for (function, used) in &mut self.uses {
            let Some(group) = self.actors.0.get(*function as usize) else { continue };
            match group.close_instances(used, reported) {
                Closed::Yes => {}
                Closed::NotYet => closed = Closed::NotYet,
                failed @ Closed::Failed(_) => return failed,
            }
        }
        closed
    }

    /// Offers waiting pieces to helpers, and takes their results.
    pub(super) fn spread(&mut self, reported: &mut Reported) -> Result<(), String> {
        for (function, group) in (0..).zip(&self.actors.0) {
            if !group.may_have_helpers {
                continue;
            }

            let wants_helpers = group.wants_helpers();
            let pieces = self.pieces.range((function, 0)..=(function, u32::MAX));
            let pieces: Vec<_> = pieces.map(|(_, (piece, _))| piece.clone()).collect();
            for piece in pieces {
                let was_taken_back = self.advance(&piece, function, wants_helpers, reported)?;
                if was_taken_back {
                    reported.notes.push("repeats the calls of a helper that stopped responding".into());
                    group.wake(None).map_err(start_failed)?;
                }
            }

            let helpers_work = self.failures < MAX_FAILURES;
            group.spreads.fetch_and(helpers_work, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Advances a piece's `Place`: offers the piece to helpers if `may_offer` allows it, or collects a helper's result.
    /// Returns whether the piece was taken back from an unresponsive helper.
    fn advance(
        &mut self,
        piece: &Piece,
        function: u32,
        may_offer: bool,
        reported: &mut Reported,
    ) -> Result<bool, String> {
        let place = &mut *lock(&piece.place);
        let ticket = match *place {
            Place::Waiting(since) if may_offer && !piece.is_alone => {
                let is_worth_offering = self.helpers > 0 || since.elapsed() > BACKLOG;
                if !is_worth_offering {
                    return Ok(false);
                }
                let content = [&[Site::Actors as u8], &function.to_le_bytes()[..], &piece.content].concat();
                let mut tickets = VecDeque::new();
                self.offers.offer(content.into(), &mut tickets);
                *place = Place::Offered(tickets[0]);
                return Ok(false);
            }
            Place::Away(ticket) => {
                let was_taken_back = self.offers.take_back(ticket);
                if was_taken_back {
                    *place = Place::Waiting(Instant::now());
                    return Ok(true);
                }
                ticket
            }
            Place::Offered(ticket) => ticket,
            _ => return Ok(false),
        };

        let (next, helpers, waiting) = self.offers.next(&mut [ticket].into(), NEVER_TAKE_BACK);
        self.helpers = helpers;
        if let Next::Result(result) = next {
            let replies = unpack_result(&result, self.entries.as_deref(), reported)?;
            if replies.iter().any(|reply| reply.kind != Answer::Outcomes) {
                self.failures += 1;
            }
            for reply in replies {
                lock(&piece.replies).end_with(reply);
            }
            *place = Place::Returned;
        } else if waiting == 0 {
            *place = Place::Away(ticket);
        }
        Ok(false)
    }

    /// Builds the [`Answer`] for a piece. Its three numbers are the number of interpreters, the number of waiting
    /// pieces (always 0), and the piece's number.
    pub(super) fn answer(
        &mut self,
        address: Address,
        waits: bool,
        reported: &mut Reported,
    ) -> Result<([u32; 3], Reply), String> {
        let group = self.group(address.function)?;
        let key = (address.function, address.piece);
        let (piece, bytes) = self.pieces.get_mut(&key).ok_or("it asked for a piece that it had not offered")?;

        let interval = if self.helpers > 0 { HELPER_POLL_INTERVAL } else { POLL_INTERVAL };
        let timeout = if waits { interval } else { Duration::ZERO };
        reported.add(group.wait_for(piece, timeout));
        let reply = lock(&piece.replies).pop().map_err(|e| format!("cannot read the results of a call: {e}"))?;

        // With a journal, a helper returns each result twice: as an outcome and as an entry.
        let copies = if self.entries.is_some() { 2 } else { 1 };
        if let Some(reply) = &reply {
            *bytes += reply.payload.len() * copies;
        }
        let fits_in_message = *bytes < MAX_SPREAD_RESULT;
        group.spreads.fetch_and(fits_in_message, Ordering::Relaxed);
        if lock(&piece.replies).is_exhausted() {
            self.pieces.remove(&key);
        }

        // Report one more interpreter than there is, so that the task offers a spare piece. Only a waiting piece makes
        // another helper join.
        let elsewhere = if group.wants_helpers() { self.helpers + 1 } else { 0 };
        let interpreters = (group.count() + elsewhere) as u32;
        let reply = reply.unwrap_or(Reply::empty(Answer::Nothing));
        Ok(([interpreters, 0, address.piece], reply))
    }
}

impl Drop for AtActors<'_> {
    fn drop(&mut self) {
        let ticket = |(piece, _): &(Arc<Piece>, usize)| match *lock(&piece.place) {
            Place::Offered(ticket) | Place::Away(ticket) => Some(ticket),
            _ => None,
        };
        let tickets = self.pieces.values().filter_map(ticket).collect();
        self.offers.withdraw(&tickets);
    }
}
