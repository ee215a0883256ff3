//! Shares slow work with *helpers*: idle threads on one machine, or idle slots on a cluster.
//!
//! An attempt whose code is slow [offers](Offers) pieces of its records. Helpers compute them, and the attempt takes
//! the results in order. If no helper takes a piece, the attempt computes it itself, so no attempt waits for one.
//! Only the user code knows what a piece holds, and when to offer one.
//!
//! A [`Remote`] function is different: only workers with its capabilities may compute its pieces, so attempts wait.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

use crate::error::Error;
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
    /// the error. For a remote function, the result has the error.
    fn compute(&self, piece: &[u8], context: &Context<'_>) -> Vec<u8>;

    /// The job's remote functions. The list is the same in each process and each pass.
    fn remotes(&self) -> &[Remote] {
        &[]
    }

    /// Like [`Sharing::prepare_helper`], for the remote function with this index, on a worker with this many `slots`.
    ///
    /// # Errors
    /// Fails if this worker cannot run the job's code.
    fn prepare_remote(&self, _index: usize, slots: usize, _: &Path, _: &Context<'_>) -> Result<Prepared, Error> {
        Ok(Prepared { pieces: slots, is_built: true })
    }
}

/// A remote function on one of its workers.
#[derive(Clone, Copy, Debug)]
pub struct Prepared {
    /// How many pieces the worker should hold at once.
    pub pieces: usize,
    /// If not, a piece builds it again, and has the error as its result.
    pub is_built: bool,
}

/// A function that runs on other workers than the tasks that call it.
#[derive(Default)]
pub struct Remote {
    /// The capabilities of its workers.
    pub requires: Vec<String>,
    /// Its calls from the attempts in this process.
    pub offers: Offers,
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
    done: BTreeMap<u64, Status>,
    /// How often each piece has come back from a helper without a result.
    losses: BTreeMap<u64, u32>,
    helpers: usize,
    is_wanted: bool,
}

/// What has become of a piece.
#[derive(Debug, PartialEq, Eq)]
pub enum Status {
    /// It waits for a helper, or a helper has it.
    Open {
        /// Whether a helper has it.
        is_taken: bool,
        /// The number of helpers that have taken it and returned nothing.
        losses: u32,
    },
    /// A helper has returned this result.
    Done(Vec<u8>),
    /// A helper cannot run the job's code, for this reason.
    Refused(String),
}

/// Methods for attempts.
impl Offers {
    /// Offers a piece, and returns its ticket.
    pub fn offer(&self, piece: Arc<[u8]>) -> u64 {
        let state = &mut *lock(&self.state);
        state.last_ticket += 1;
        state.waiting.insert(state.last_ticket, piece);
        self.changed.notify_all();
        state.last_ticket
    }

    /// Asks for more helpers, and returns the number that there are.
    pub fn want_helpers(&self) -> usize {
        let state = &mut *lock(&self.state);
        state.is_wanted = true;
        state.helpers
    }

    /// A piece is forgotten once this has returned anything but [`Status::Open`].
    pub fn take_status(&self, ticket: u64) -> Status {
        let state = &mut *lock(&self.state);
        if let Some(status) = state.done.remove(&ticket) {
            state.losses.remove(&ticket);
            return status;
        }

        let losses = state.losses.get(&ticket).copied().unwrap_or(0);
        Status::Open { is_taken: state.taken.contains_key(&ticket), losses }
    }

    /// Waits briefly while a helper has the piece.
    pub fn wait(&self, ticket: u64) {
        let is_taken = |state: &mut State| state.taken.contains_key(&ticket);
        drop(self.changed.wait_timeout_while(lock(&self.state), POLL_INTERVAL, is_taken));
    }

    /// Takes a piece back, unless a helper has taken it.
    pub fn take_back(&self, ticket: u64) -> bool {
        let state = &mut *lock(&self.state);
        let is_back = state.waiting.remove(&ticket).is_some();
        if is_back {
            state.losses.remove(&ticket);
        }
        is_back
    }

    /// Discards a piece or its result, because its attempt has ended.
    pub fn withdraw(&self, ticket: u64) {
        let State { waiting, taken, done, losses, .. } = &mut *lock(&self.state);
        waiting.remove(&ticket);
        taken.remove(&ticket);
        done.remove(&ticket);
        losses.remove(&ticket);
    }
}

/// Methods for helpers.
impl Offers {
    /// Whether an attempt has asked for helpers since the last call.
    pub fn take_wanted(&self) -> bool {
        std::mem::take(&mut lock(&self.state).is_wanted)
    }

    /// Whether a piece waits for a helper.
    pub fn has_backlog(&self) -> bool {
        !lock(&self.state).waiting.is_empty()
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
                state.done.insert(ticket, Status::Done(result));
            } else {
                state.waiting.insert(ticket, piece);
                *state.losses.entry(ticket).or_default() += 1;
            }
        }
        self.changed.notify_all();
    }

    /// Ends the work on a piece, because its helper cannot run the job's code.
    pub fn refuse(&self, ticket: u64, reason: String) {
        let state = &mut *lock(&self.state);
        if state.taken.remove(&ticket).is_some() {
            state.done.insert(ticket, Status::Refused(reason));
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
    fn an_attempt_learns_what_has_become_of_each_piece() {
        let offers = Offers::default();
        let [a, b, large, d, e] = [&b"a"[..], b"b", b"large", b"d", b"e"].map(|piece| offers.offer(piece.into()));
        assert_eq!([(); 4].map(|()| offers.take(1).unwrap().0), [a, b, d, e]);
        assert!(offers.take_back(large) && !offers.take_back(a) && !offers.has_backlog());

        offers.finish(a, None);
        offers.finish(a, Some(b"late".into()));
        offers.finish(b, Some(b"B".into()));
        offers.refuse(e, "no sandbox".into());
        assert_eq!(offers.take_status(a), Status::Open { is_taken: false, losses: 1 });
        assert_eq!(offers.take_status(b), Status::Done(b"B".into()));
        assert_eq!(offers.take_status(d), Status::Open { is_taken: true, losses: 0 });
        assert_eq!(offers.take_status(e), Status::Refused("no sandbox".into()));

        offers.withdraw(a);
        offers.withdraw(d);
        offers.finish(d, Some(b"D".into()));
        let state = lock(&offers.state);
        assert!(state.waiting.is_empty() && state.taken.is_empty() && state.done.is_empty() && state.losses.is_empty());
    }
}
