//! A piece for the actors of a function. While it waits for one of this machine, it may be offered to helpers too.

use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use gristmill_engine::job::sharing::Offers;
use gristmill_engine::sync::lock;

use super::journal::{self, Entries};
use super::replies::{Replies, Reply};
use crate::python::frame::{Answer, Frame, Up};

/// Maximum bytes of a helper's result. A message between workers has 4 MiB.
pub(super) const MAX_RESULT: usize = 4 << 20;

pub(super) struct Piece {
    pub(super) content: Vec<u8>,
    /// Whether its actor must have no other piece meanwhile, so that it is to blame for a crash.
    pub(super) is_alone: bool,
    /// The number of its actor, unless any idle one may take it.
    pub(super) actor: Option<usize>,
    pub(super) replies: Mutex<Replies>,
    pub(super) place: Mutex<Place>,
    owner: Owner,
}

/// The task that has offered a piece.
pub(super) enum Owner {
    /// It has this journal.
    Here(Option<Arc<Entries>>),
    /// A helper has brought the piece, and takes the actor's frames back.
    Elsewhere(Mutex<Vec<u8>>),
}

/// Where a piece is. Only one actor or helper has it at a time.
#[derive(Clone, Copy)]
pub(super) enum Place {
    /// It has waited for an actor of this machine since this time.
    Waiting(Instant),
    /// It still waits for one, and is also offered to helpers under this ticket.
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

    /// Reserves it for an actor of this machine, unless a helper has been quicker.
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

    /// Takes an actor's frame of the kind `Save` or `Outcomes`. Returns whether it is the last. For `overflow`, see [`Replies::push`].
    pub(super) fn receive(&self, frame: &Frame<'_>, overflow: (&Path, u64)) -> Result<bool, String> {
        let (flag, outcomes) =
            frame.payload.get(8..).and_then(<[u8]>::split_first).ok_or_else(|| frame.unexpected())?;
        let is_last = frame.kind == Up::Outcomes && *flag != 0;
        match &self.owner {
            Owner::Elsewhere(frames) => {
                let frames = &mut *lock(frames);
                frames.extend_from_slice(if frames.len() <= MAX_RESULT { frame.whole } else { &[] });
            }
            Owner::Here(entries) if frame.kind == Up::Save => journal::save(entries.as_deref(), frame.payload)?,
            Owner::Here(_) if is_last => {}
            Owner::Here(_) => lock(&self.replies)
                .push(outcomes, overflow)
                .map_err(|e| format!("cannot keep the results of a call: {e}"))?,
        }
        if is_last {
            lock(&self.replies).end_with(Reply { kind: Answer::Outcomes, payload: outcomes.into() });
        }
        Ok(is_last)
    }

    /// The frames for a helper, if the actor has finished the piece.
    pub(super) fn frames(&self) -> Option<Vec<u8>> {
        let Owner::Elsewhere(frames) = &self.owner else { return None };
        let last = lock(&self.replies).pop().ok()??;
        (last.kind == Answer::Outcomes).then(|| std::mem::take(&mut *lock(frames)))
    }
}
