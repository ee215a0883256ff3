//! Shares slow work with *helpers*: idle threads on one machine, or idle slots on a cluster.
//!
//! An attempt whose code is slow [offers](Offers) pieces of its records. Helpers compute them, and the attempt takes
//! the results in order. If no helper takes a piece, the attempt computes it itself, so no attempt waits for one.
//! Only the user code knows what a piece holds, and when to offer one.

use std::collections::{BTreeMap, VecDeque};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Duration;

use crate::report::Context;
use crate::sync::lock;

/// How long an attempt waits for a result before it checks whether it was stopped.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// User code whose attempts share their work. Any process that has built the same job can compute a piece.
pub trait Sharing: Sync {
    /// The queue of pieces that the job's attempts in this process have offered.
    fn offers(&self) -> &Offers;

    /// Sets up everything that [`Sharing::compute`] needs, so that no piece waits for the setup. Returns whether it
    /// succeeded. It may use `folder` as [`Runner::prepare`](crate::runner::Runner::prepare) does.
    fn prepare_helper(&self, folder: &Path, context: &Context<'_>) -> bool;

    /// Computes a piece. Returns an empty result if the code fails; the attempt then runs the piece itself, and so gets
    /// the error.
    fn compute(&self, piece: &[u8], context: &Context<'_>) -> Vec<u8>;
}

/// The queue through which attempts hand pieces of work to helpers. A ticket identifies each piece.
#[derive(Default)]
pub struct Offers {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    last_ticket: u64,
    waiting: BTreeMap<u64, Arc<[u8]>>,
    taken: BTreeMap<u64, Arc<[u8]>>,
    done: BTreeMap<u64, Vec<u8>>,
    helpers: usize,
    is_wanted: bool,
}

/// What an attempt should do about its pieces.
#[derive(Debug, PartialEq, Eq)]
pub enum Next {
    /// The result of the oldest outstanding piece of input. The attempt should write it to its output.
    Result(Vec<u8>),
    /// The attempt must compute a piece itself. The number is the index that the piece's ticket had in `tickets`.
    Own(usize),
    /// There is nothing to do yet. The attempt can offer more pieces, or call `next` again.
    Nothing,
}

/// Methods for attempts. An attempt's tickets are in the order of its input.
impl Offers {
    /// Offers a piece, and appends its ticket to `tickets`.
    pub fn offer(&self, piece: Arc<[u8]>, tickets: &mut VecDeque<u64>) {
        let state = &mut *lock(&self.state);
        state.last_ticket += 1;
        state.waiting.insert(state.last_ticket, piece);
        tickets.push_back(state.last_ticket);
        self.changed.notify_all();
    }

    /// Takes the result of the oldest piece if it is ready. Otherwise takes back a piece, if at least `min_waiting`
    /// pieces are waiting for helpers. If `min_waiting` is 0, blocks briefly until either is possible. Also returns the
    /// number of helpers, and the number of pieces that are still waiting.
    pub fn next(&self, tickets: &mut VecDeque<u64>, min_waiting: usize) -> (Next, usize, usize) {
        let mut state = lock(&self.state);
        state.is_wanted = true;
        if min_waiting == 0 {
            let must_wait = |state: &mut State| {
                let is_done = tickets.front().is_none_or(|oldest| state.done.contains_key(oldest));
                if is_done {
                    return false;
                }
                let can_take_back = tickets.iter().any(|ticket| state.waiting.contains_key(ticket));
                !can_take_back
            };
            let woken = self.changed.wait_timeout_while(state, POLL_INTERVAL, must_wait);
            (state, _) = woken.unwrap_or_else(PoisonError::into_inner);
        }

        let waiting = tickets.iter().filter(|ticket| state.waiting.contains_key(ticket)).count();
        let oldest_result = tickets.front().and_then(|oldest| state.done.remove(oldest));
        if let Some(result) = oldest_result {
            tickets.pop_front();
            return (Next::Result(result), state.helpers, waiting);
        }

        if waiting < min_waiting {
            return (Next::Nothing, state.helpers, waiting);
        }

        match tickets.iter().position(|ticket| state.waiting.contains_key(ticket)) {
            Some(position) => {
                state.waiting.remove(&tickets[position]);
                tickets.remove(position);
                (Next::Own(position), state.helpers, waiting - 1)
            }
            None => (Next::Nothing, state.helpers, waiting),
        }
    }

    /// Takes a piece back, unless a helper has taken it.
    pub fn take_back(&self, ticket: u64) -> bool {
        lock(&self.state).waiting.remove(&ticket).is_some()
    }

    /// Discards the pieces and results of an attempt that has ended.
    pub fn withdraw(&self, tickets: &VecDeque<u64>) {
        let State { waiting, taken, done, .. } = &mut *lock(&self.state);
        for ticket in tickets {
            waiting.remove(ticket);
            taken.remove(ticket);
            done.remove(ticket);
        }
    }
}

/// Methods for helpers.
impl Offers {
    /// Whether an attempt has asked for helpers since the last call.
    pub fn take_wanted(&self) -> bool {
        std::mem::take(&mut lock(&self.state).is_wanted)
    }

    /// Sets the number of helpers. Attempts use it to decide whether to offer pieces, and how many.
    pub fn set_helpers(&self, helpers: usize) {
        let previous = std::mem::replace(&mut lock(&self.state).helpers, helpers);
        if previous < helpers {
            self.changed.notify_all();
        }
    }

    /// Takes the oldest waiting piece of at most this many bytes, with its ticket.
    pub fn take(&self, max_bytes: usize) -> Option<(u64, Arc<[u8]>)> {
        let state = &mut *lock(&self.state);
        let (&ticket, _) = state.waiting.iter().find(|(_, piece)| piece.len() <= max_bytes)?;
        let piece = state.waiting.remove(&ticket)?;
        state.taken.insert(ticket, piece.clone());
        Some((ticket, piece))
    }

    /// Ends the work on a piece. If `result` is `None`, the piece is queued again.
    pub fn finish(&self, ticket: u64, result: Option<Vec<u8>>) {
        let state = &mut *lock(&self.state);
        if let Some(piece) = state.taken.remove(&ticket) {
            if let Some(result) = result {
                state.done.insert(ticket, result);
            } else {
                state.waiting.insert(ticket, piece);
            }
        }
        self.changed.notify_all();
    }

    /// Waits until there is a piece for the helper with this number. Returns `false` once `is_over` is set.
    fn wait_for_piece(&self, helper: usize, is_over: &AtomicBool) -> bool {
        let is_idle = |state: &mut State| {
            let has_work = helper < state.helpers && !state.waiting.is_empty();
            !has_work && !is_over.load(Ordering::Relaxed)
        };
        drop(self.changed.wait_while(lock(&self.state), is_idle));
        !is_over.load(Ordering::Relaxed)
    }
}

/// Runs a local job alongside helper threads, one fewer than the job's own threads. Helper threads do no computation:
/// they only wait for user code. [`Offers::set_helpers`] limits how many are active, to one for each of the job's
/// threads that has no task.
pub(crate) fn with_helpers<T>(code: &dyn Sharing, folder: &Path, context: &Context<'_>, run: impl FnOnce() -> T) -> T {
    /// Stops the helpers when dropped, even after a panic.
    struct StopHelpers<'e> {
        offers: &'e Offers,
        is_over: &'e AtomicBool,
    }

    impl Drop for StopHelpers<'_> {
        fn drop(&mut self) {
            let mut state = lock(&self.offers.state);
            state.helpers = 0;
            self.is_over.store(true, Ordering::Relaxed);
            self.offers.changed.notify_all();
        }
    }

    let offers = code.offers();
    let is_over = &AtomicBool::new(false);
    let context = &Context { stop: is_over, ..*context };
    let help = move |helper| {
        while offers.wait_for_piece(helper, is_over) {
            let is_prepared = code.prepare_helper(folder, context);
            if !is_prepared {
                return;
            }
            if let Some((ticket, piece)) = offers.take(usize::MAX) {
                let result = code.compute(&piece, context);
                offers.finish(ticket, Some(result));
            }
        }
    };

    std::thread::scope(|scope| {
        let _stop_helpers = StopHelpers { offers, is_over };
        for helper in 0..context.exec.threads().saturating_sub(1) {
            // If a thread cannot be started, the job runs with one helper fewer.
            let _ = std::thread::Builder::new().spawn_scoped(scope, move || help(helper));
        }
        run()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_attempt_gets_results_in_order_and_takes_back_what_nobody_has() {
        let (offers, mut tickets) = (Offers::default(), VecDeque::new());
        offers.set_helpers(2);
        [&b"a"[..], b"b", b"large", b"d"].into_iter().for_each(|piece| offers.offer(piece.into(), &mut tickets));
        let [a, b, d] = [(); 3].map(|()| offers.take(1).unwrap().0);
        offers.finish(b, Some(b"B".into()));
        assert_eq!(offers.next(&mut tickets, 2), (Next::Nothing, 2, 1));
        assert_eq!(offers.next(&mut tickets, 1), (Next::Own(2), 2, 0));
        offers.finish(a, None);
        assert_eq!(offers.next(&mut tickets, 0).0, Next::Own(0));
        offers.finish(a, Some(b"late".into()));
        assert_eq!(offers.next(&mut tickets, 0).0, Next::Result(b"B".into()));
        assert_eq!(offers.next(&mut tickets, 0).0, Next::Nothing);
        offers.withdraw(&tickets);
        offers.finish(d, Some(b"D".into()));
        let state = lock(&offers.state);
        assert!(state.waiting.is_empty() && state.taken.is_empty() && state.done.is_empty());
    }
}
