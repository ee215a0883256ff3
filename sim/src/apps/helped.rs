//! The shared work of the test app `script`. Simulated work happens in an instant, so a task cannot wait for helpers. Instead
//! numbers are on offer whenever the worker looks, and the results that have come back are checked then.

use std::collections::VecDeque;
use std::path::Path;
use std::sync::Mutex;

use gristmill_engine::job::Context;
use gristmill_engine::job::sharing::{Next, Offers, Sharing};
use gristmill_engine::sync::lock;

use crate::marks::sometimes;

/// Number of pieces that are on offer at once.
const PIECES: usize = 4;

#[derive(Default)]
pub(super) struct Helped {
    offers: Offers,
    /// The tickets of the unchecked pieces, and the number in the oldest of them.
    pending: Mutex<(VecDeque<u64>, usize)>,
}

impl Sharing for Helped {
    fn offers(&self) -> &Offers {
        let (tickets, oldest) = &mut *lock(&self.pending);
        while let (Next::Result(result), ..) = self.offers.next(tickets, usize::MAX) {
            sometimes("a helper's result arrives");
            assert_eq!(result, oldest.to_be_bytes(), "a helper has given the result of another piece");
            *oldest += 1;
        }
        while tickets.len() < PIECES {
            self.offers.offer((*oldest + tickets.len()).to_le_bytes().into(), tickets);
        }
        &self.offers
    }

    fn prepare_helper(&self, _: &Path, _: &Context<'_>) -> bool {
        true
    }

    fn compute(&self, piece: &[u8], _: &Context<'_>) -> Vec<u8> {
        piece.iter().rev().copied().collect()
    }
}
