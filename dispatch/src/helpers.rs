//! Offers the calls of one lane to helpers: idle threads of this machine, or idle slots of other workers.
//!
//! A helper handles errors itself, and returns all reports of a call together. No call waits for a helper that has
//! not taken it: the lane's own interpreters, or its task, take it back. Only the calls of a remote function do,
//! because nobody else may make them.

use std::ops::Range;
use std::time::Duration;

use gristmill_engine::job::sharing::{Offers, Status};

use crate::call::{Call, CallId, LaneId, Payload, Report};
use crate::dispatcher::Dispatcher;

/// The calls for each helper that may wait to be taken.
const WAITING_PER_HELPER: usize = 2;

pub struct Helpers<'o> {
    offers: &'o Offers,
    lane: LaneId,
    /// In the order of their items.
    offered: Vec<Offer>,
    count: usize,
    /// The most helpers that one call has lost, if one was lost since this was last taken.
    losses: Option<u32>,
}

struct Offer {
    call: CallId,
    items: Range<u64>,
    ticket: u64,
    is_taken: bool,
    losses: u32,
}

/// What a helper has returned. Pass its reports to the dispatcher, and end the call even if there are none.
pub struct Returned {
    pub call: CallId,
    pub result: Vec<u8>,
    /// Why the helper cannot run the function at all.
    pub refusal: Option<String>,
}

impl<'o> Helpers<'o> {
    pub fn new(offers: &'o Offers, lane: LaneId) -> Self {
        Self { offers, lane, offered: Vec::new(), count: 0, losses: None }
    }

    /// The number of helpers, as of the last [`Helpers::offer`].
    pub fn count(&self) -> usize {
        self.count
    }

    /// If a helper has taken a call and then stopped responding, since this was last asked: how many helpers have done
    /// so for that call.
    pub fn take_losses(&mut self) -> Option<u32> {
        self.losses.take()
    }

    pub fn has_offers(&self) -> bool {
        !self.offered.is_empty()
    }

    fn waiting_count(&self) -> usize {
        self.offered.iter().filter(|offer| !offer.is_taken).count()
    }

    /// Asks for helpers, and offers the calls that the lane can spare. `encode` turns a call into a piece.
    pub fn offer<P: Payload, E>(
        &mut self,
        dispatcher: &mut Dispatcher<P>,
        now: Duration,
        mut encode: impl FnMut(&Call<P>) -> Result<Vec<u8>, E>,
    ) -> Result<(), E> {
        self.count = self.offers.want_helpers();
        dispatcher.set_helpers(self.lane, self.count);

        // Interpreters cannot take an offer back while the task is busy, so leave them most calls. Some are offered
        // even without a helper, because only that makes one join.
        let has_interpreters = dispatcher.max_interpreters() > 0;
        let max_waiting = if has_interpreters { WAITING_PER_HELPER * (self.count + 1) } else { usize::MAX };
        while self.waiting_count() < max_waiting
            && let Some(call) = dispatcher.next_call_for_helper(self.lane, now)
        {
            let ticket = self.offers.offer(encode(&call)?.into());
            let first = call.attempts[0].item;
            let items = first..first + call.attempts.len() as u64;
            let index = self.offered.partition_point(|offer| offer.items.start < first);
            self.offered.insert(index, Offer { call: call.id, items, ticket, is_taken: false, losses: 0 });
        }
        Ok(())
    }

    /// Takes all results that have arrived.
    pub fn take_returned(&mut self) -> Vec<Returned> {
        let mut returned = Vec::new();
        self.offered.retain_mut(|offer| {
            let call = offer.call;
            match self.offers.take_status(offer.ticket) {
                Status::Done(result) => returned.push(Returned { call, result, refusal: None }),
                Status::Refused(reason) => returned.push(Returned { call, result: Vec::new(), refusal: Some(reason) }),
                Status::Open { is_taken, losses } => {
                    if losses > offer.losses {
                        self.losses = self.losses.max(Some(losses));
                    }
                    offer.is_taken = is_taken;
                    offer.losses = losses;
                    return true;
                }
            }
            false
        });
        returned
    }

    /// Waits briefly for the oldest call, unless it can be taken back.
    pub fn wait(&self) {
        if let Some(oldest) = self.offered.first() {
            self.offers.wait(oldest.ticket);
        }
    }

    /// Whether more calls wait than the helpers will soon take.
    pub fn has_backlog(&self) -> bool {
        self.waiting_count() > WAITING_PER_HELPER * self.count
    }

    /// Takes back the oldest call that no helper has, and returns the numbers of its items.
    pub fn take_back<P: Payload>(&mut self, dispatcher: &mut Dispatcher<P>, now: Duration) -> Option<Range<u64>> {
        let index = self.offered.iter().position(|offer| self.offers.take_back(offer.ticket))?;
        let offer = self.offered.remove(index);
        dispatcher.report(offer.call, Report::Ended { seconds: 0.0 }, now);
        Some(offer.items)
    }

    /// Takes back the calls that this machine's interpreters need next.
    pub fn take_back_next<P: Payload>(&mut self, dispatcher: &mut Dispatcher<P>, now: Duration) {
        self.offered.retain(|offer| {
            let is_back = dispatcher.is_next(self.lane, offer.items.start) && self.offers.take_back(offer.ticket);
            if is_back {
                dispatcher.report(offer.call, Report::Ended { seconds: 0.0 }, now);
            }
            !is_back
        });
    }

    /// Withdraws all offers.
    pub fn withdraw<P: Payload>(&mut self, dispatcher: &mut Dispatcher<P>, now: Duration) {
        for Offer { call, ticket, .. } in self.offered.drain(..) {
            self.offers.withdraw(ticket);
            dispatcher.report(call, Report::Ended { seconds: 0.0 }, now);
        }
    }
}
