//! Offers the calls of one lane to helpers: idle threads of this machine, or idle slots of other workers.
//!
//! A helper handles errors itself, and returns all reports of a call together. No call waits for a helper that has
//! not taken it: the lane's own interpreters, or its task, take it back.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use gristmill_engine::job::sharing::{Next, Offers};

use crate::call::{Call, CallId, LaneId, Payload, Report};
use crate::dispatcher::Dispatcher;

/// The calls for each helper that may wait to be taken.
const WAITING_PER_HELPER: usize = 2;
/// With this threshold, [`Offers::next`] neither waits nor takes a piece back.
const ONLY_LOOK: usize = usize::MAX;

pub struct Helpers<'o> {
    offers: &'o Offers,
    lane: LaneId,
    /// In the order of their items.
    offered: Vec<Offer>,
    returned: Vec<Returned>,
    count: usize,
    has_lost_call: bool,
}

struct Offer {
    call: CallId,
    items: Range<u64>,
    ticket: u64,
    is_taken: bool,
}

/// What a helper has returned. Pass its reports to the dispatcher, and end the call even if there are none.
pub struct Returned {
    pub call: CallId,
    pub result: Vec<u8>,
}

impl<'o> Helpers<'o> {
    pub fn new(offers: &'o Offers, lane: LaneId) -> Self {
        Self { offers, lane, offered: Vec::new(), returned: Vec::new(), count: 0, has_lost_call: false }
    }

    /// The number of helpers, as of the last [`Helpers::offer`].
    pub fn count(&self) -> usize {
        self.count
    }

    /// Whether a helper has taken a call and then stopped responding, since this was last asked.
    pub fn take_loss(&mut self) -> bool {
        std::mem::take(&mut self.has_lost_call)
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
        (_, self.count, _) = self.offers.next(&mut VecDeque::new(), ONLY_LOOK);
        dispatcher.set_helpers(self.lane, self.count);

        // Interpreters cannot take an offer back while the task is busy, so leave them most calls. Some are offered
        // even without a helper, because only that makes one join.
        let has_interpreters = dispatcher.max_interpreters() > 0;
        let max_waiting = if has_interpreters { WAITING_PER_HELPER * (self.count + 1) } else { usize::MAX };
        while self.waiting_count() < max_waiting
            && let Some(call) = dispatcher.next_call_for_helper(self.lane, now)
        {
            let mut tickets = VecDeque::new();
            self.offers.offer(encode(&call)?.into(), &mut tickets);

            let first = call.attempts[0].item;
            let items = first..first + call.attempts.len() as u64;
            let index = self.offered.partition_point(|offer| offer.items.start < first);
            self.offered.insert(index, Offer { call: call.id, items, ticket: tickets[0], is_taken: false });
        }
        Ok(())
    }

    /// Takes all results that have arrived.
    pub fn take_returned(&mut self) -> Vec<Returned> {
        self.offered.retain_mut(|offer| {
            let (next, _, waiting) = self.offers.next(&mut [offer.ticket].into(), ONLY_LOOK);
            if let Next::Result(result) = next {
                self.returned.push(Returned { call: offer.call, result });
                return false;
            }

            self.has_lost_call |= offer.is_taken && waiting > 0;
            offer.is_taken = waiting == 0;
            true
        });
        std::mem::take(&mut self.returned)
    }

    /// Waits briefly for the oldest call, unless it can be taken back.
    pub fn wait(&mut self) {
        let Some(Offer { call, ticket, .. }) = self.offered.first() else { return };
        let result = match self.offers.next(&mut [*ticket].into(), 0) {
            (Next::Nothing, ..) => return,
            (Next::Result(result), ..) => result,
            (Next::Own(_), ..) => Vec::new(),
        };

        self.returned.push(Returned { call: *call, result });
        self.offered.remove(0);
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
        self.offers.withdraw(&self.offered.iter().map(|offer| offer.ticket).collect());

        let offered = self.offered.drain(..).map(|offer| offer.call);
        for call in offered.chain(self.returned.drain(..).map(|returned| returned.call)) {
            dispatcher.report(call, Report::Ended { seconds: 0.0 }, now);
        }
    }
}
