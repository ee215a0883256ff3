//! Lends the cores of a worker's idle slots to large tasks. Otherwise those cores would be unused while a job waits for
//! its slowest task.
//!
//! A task that borrows a core runs on its own thread plus one helper thread. The helper starts only when a core is
//! idle, and keeps that core until all slices of the current `Exec::run` call have been claimed. A task that starts in
//! the meantime does not wait for the core: the operating system then shares the cores among all threads.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use gristmill_engine::exec::Exec;

/// After a task starts or ends, no core is lent for this long, because the next task may be about to need it.
const SETTLE: Duration = Duration::from_millis(5);

/// The cores of a worker, one for each slot. As an [`Exec`] it runs slices on the calling thread and on a helper.
pub(crate) struct Cores {
    total: usize,
    usage: Mutex<Usage>,
    changed: Condvar,
}

struct Usage {
    /// Number of running tasks and helpers.
    busy: usize,
    /// Earliest time at which a core is lent.
    settled_at: Instant,
}

impl Cores {
    pub(crate) fn new(total: usize) -> Self {
        Self { total, usage: Mutex::new(Usage { busy: 0, settled_at: Instant::now() }), changed: Condvar::new() }
    }

    fn usage(&self) -> MutexGuard<'_, Usage> {
        self.usage.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs a task's work, and counts one core as busy while it runs.
    pub(crate) fn occupy<T>(&self, work: impl FnOnce() -> T) -> T {
        let settle = |usage: &mut Usage| usage.settled_at = Instant::now() + SETTLE;
        self.change(|usage| {
            usage.busy += 1;
            settle(usage);
        });

        let _ended = OnDrop(|| {
            self.change(|usage| {
                usage.busy -= 1;
                settle(usage);
            });
        });
        work()
    }

    fn change(&self, change: impl FnOnce(&mut Usage)) {
        change(&mut self.usage());
        self.changed.notify_all();
    }

    /// Waits for an idle core, then runs `work` on it. Returns without running `work` if `is_over` is set first.
    fn help(&self, is_over: &AtomicBool, work: impl FnOnce()) {
        let mut usage = self.usage();
        loop {
            let until_settled = usage.settled_at.saturating_duration_since(Instant::now());
            if is_over.load(Relaxed) {
                return;
            }

            if usage.busy >= self.total {
                usage = self.changed.wait(usage).unwrap_or_else(PoisonError::into_inner);
            } else if until_settled.is_zero() {
                break;
            } else {
                let waited = self.changed.wait_timeout(usage, until_settled);
                (usage, _) = waited.unwrap_or_else(PoisonError::into_inner);
            }
        }

        usage.busy += 1;
        drop(usage);
        let _returned = OnDrop(|| self.change(|usage| usage.busy -= 1));
        work();
    }
}

impl Exec for Cores {
    fn threads(&self) -> usize {
        // Report at most two threads, because a task divides its memory among all its threads, including helpers that
        // never get a core.
        self.total.clamp(1, 2)
    }

    fn run(&self, slices: usize, slice: &(dyn Fn(usize) + Sync)) {
        let next = AtomicUsize::new(0);
        let is_over = AtomicBool::new(false);
        let work = || {
            loop {
                let index = next.fetch_add(1, Relaxed);
                if index >= slices {
                    break;
                }
                slice(index);
            }
        };
        let can_use_helper = slices >= 2 && self.threads() >= 2;
        if !can_use_helper {
            return work();
        }

        thread::scope(|scope| {
            // If the helper cannot be spawned, the calling thread runs all slices.
            let helper = thread::Builder::new().name("gristmill-help".into());
            let _ = helper.spawn_scoped(scope, || self.help(&is_over, work));
            let _over = OnDrop(|| self.change(|_| is_over.store(true, Relaxed)));
            work();
        });
    }
}

/// Calls a function when dropped, also after a panic.
struct OnDrop<F: Fn()>(F);

impl<F: Fn()> Drop for OnDrop<F> {
    fn drop(&mut self) {
        (self.0)();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;

    use super::*;

    #[test]
    fn a_helper_runs_slices_only_on_an_idle_core() {
        let (cores, own) = (Cores::new(2), thread::current().id());
        let (ran, both) = (AtomicUsize::new(0), Barrier::new(2));
        cores.occupy(|| {
            cores.occupy(|| {
                cores.run(3, &|slice| {
                    thread::sleep(SETTLE);
                    assert_eq!((ran.fetch_add(1, Relaxed), thread::current().id()), (slice, own));
                });
            });
            // The barrier requires both slices to run at the same time, so the helper must take one.
            cores.run(2, &|_| {
                both.wait();
            });
        });
        assert_eq!((ran.into_inner(), cores.usage().busy), (3, 0));
    }
}
