//! Work for helpers, which the test app `script` offers. A simulated task cannot wait for helpers, so the pieces are made up:
//! each is a number, and its result is its bytes reversed. Each call of `offers` checks the results and adds new pieces.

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
    /// The tickets of the pieces that have no checked result yet, and the count of those that have one.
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
