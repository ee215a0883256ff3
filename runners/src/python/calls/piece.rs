//! A piece (a run of records) that is queued for a function's actors. While it waits for a local actor, it may be
//! offered to helpers too.

use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use gristmill_engine::job::sharing::Offers;
use gristmill_engine::sync::lock;

use super::journal::{self, Entries};
use super::replies::{Replies, Reply};
use crate::python::frame::{Answer, Frame, Up};

/// Maximum bytes of a helper's result: the size limit of a message between workers.
pub(super) const MAX_RESULT: usize = 4 << 20;

pub(super) struct Piece {
    pub(super) content: Vec<u8>,
    /// Whether the piece must run alone in its actor, so that a crash can be blamed on it.
    pub(super) is_alone: bool,
    /// The number of the actor that must run it; `None` if any idle actor may.
    pub(super) actor: Option<usize>,
    pub(super) replies: Mutex<Replies>,
    pub(super) place: Mutex<Place>,
    owner: Owner,
}

/// The task that has offered a piece.
pub(super) enum Owner {
    /// A local task, with its journal.
    Here(Option<Arc<Entries>>),
    /// A task on another worker. The local helper collects the actor's frames here and returns them.
    Elsewhere(Mutex<Vec<u8>>),
}

/// Where a piece is. Only one actor or helper has it at a time.
#[derive(Clone, Copy)]
pub(super) enum Place {
    /// Waiting for a local actor since this time.
    Waiting(Instant),
    /// Still waiting for a local actor, and also offered to helpers under this ticket.
    Offered(u64),
    /// A helper has taken it, under this ticket.
    Away(u64),
    /// An actor of this machine has reserved it.
    Claimed,
    /// A helper has returned its result.
    Returned,
}

impl Piece {
    pub(super) fn new(content: &[u8], is_alone: bool, actor: Option<usize>, owner: Owner) -> Self {
        let place = Mutex::new(Place::Waiting(Instant::now()));
        Self { content: content.into(), is_alone, actor, replies: Mutex::default(), place, owner }
    }

    /// Reserves the piece for a local actor. Returns `false` if a helper took it first.
    pub(super) fn claim(&self, offers: &Offers) -> bool {
        let place = &mut *lock(&self.place);
        let is_free = match *place {
            Place::Waiting(_) | Place::Claimed => true,
            Place::Offered(ticket) => offers.take_back(ticket),
            Place::Away(_) | Place::Returned => false,
        };
        if is_free {
            *place = Place::Claimed;
        }
        is_free
    }

    /// Handles an actor's `Save` or `Outcomes` frame. Returns whether it is the piece's last. For `folder` and
    /// `max_bytes`, see [`Replies::push`].
    pub(super) fn receive(&self, frame: &Frame<'_>, folder: &Path, max_bytes: u64) -> Result<bool, String> {
        let (_ticket, body) = frame.payload.split_first_chunk::<8>().ok_or_else(|| frame.unexpected())?;
        let (last_flag, outcomes) = body.split_first().ok_or_else(|| frame.unexpected())?;
        let is_last = frame.kind == Up::Outcomes && *last_flag != 0;
        match &self.owner {
            Owner::Elsewhere(frames) => {
                let frames = &mut *lock(frames);
                if frames.len() <= MAX_RESULT {
                    frames.extend_from_slice(frame.whole);
                }
            }
            Owner::Here(entries) if frame.kind == Up::Save => journal::save(entries.as_deref(), frame.payload)?,
            Owner::Here(_) if is_last => {}
            Owner::Here(_) => lock(&self.replies)
                .push(outcomes, folder, max_bytes)
                .map_err(|e| format!("cannot keep the results of a call: {e}"))?,
        }

        if is_last {
            lock(&self.replies).end_with(Reply { kind: Answer::Outcomes, payload: outcomes.into() });
        }
        Ok(is_last)
    }

    /// The actor's collected frames, which a helper returns to the task. `None` unless the actor has finished the
    /// piece.
    pub(super) fn frames(&self) -> Option<Vec<u8>> {
        let Owner::Elsewhere(frames) = &self.owner else { return None };
        let last = lock(&self.replies).pop().ok()??;
        if last.kind != Answer::Outcomes {
            return None;
        }
        Some(std::mem::take(&mut *lock(frames)))
    }
}
