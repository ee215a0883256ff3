//! Lets synchronous code wait in virtual time, such as a task that blocks its thread while it waits for helpers. The
//! code runs as a coroutine, so it stays on the simulation's thread.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ptr::NonNull;
use std::sync::mpsc;
use std::time::Duration;

use corosensei::stack::DefaultStack;
use corosensei::{Coroutine, CoroutineResult, Yielder};
use openraft_rt::AsyncRuntime as _;

use super::SimRuntime;

/// Size of each stack, as for a main thread. Only the pages that are used take memory.
const STACK_BYTES: usize = 8 << 20;

/// Returned by `sleep` if the sleeping code's process has been killed. The code must then return.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Killed;

type Woken = Result<(), Killed>;

thread_local! {
    /// Suspended coroutines by id. Coroutines are not `Send`, so tasks hold only the ids.
    static SUSPENDED: RefCell<BTreeMap<u64, Coroutine<Woken, Duration, ()>>> = RefCell::default();
    static LAST_ID: Cell<u64> = const { Cell::new(0) };
    static STACKS: RefCell<Vec<DefaultStack>> = RefCell::default();
    /// The yielder of the running coroutine, if any.
    static RUNNING: Cell<Option<NonNull<Yielder<Woken, Duration>>>> = const { Cell::new(None) };
}

/// Runs `work`, which may call [`sleep`]. Returns its panic as an error.
pub(crate) async fn run<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> std::thread::Result<T> {
    let (send, result) = mpsc::sync_channel(1);
    let work = Work::new(Box::new(move || {
        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(work));
        _ = send.send(outcome);
    }));

    while let Some(time) = work.resume(Ok(())) {
        SimRuntime::sleep(time).await;
    }
    result.recv().expect("the work has ended")
}

/// Suspends the calling coroutine, which [`run`] must have started, for `time`. Other tasks run meanwhile.
pub(crate) fn sleep(time: Duration) -> Woken {
    let yielder = RUNNING.take().expect("only the work of `run` may sleep");
    // SAFETY: `RUNNING` is set only from within a coroutine, and cleared before the coroutine suspends or returns. So
    // this code runs within the call that has borrowed the yielder, and the pointer is valid.
    let woken = unsafe { yielder.as_ref() }.suspend(time);
    RUNNING.set(Some(yielder));
    woken
}

/// The id of a coroutine.
struct Work(u64);

impl Work {
    /// `work` must not unwind.
    fn new(work: Box<dyn FnOnce()>) -> Self {
        let stack = match STACKS.with_borrow_mut(Vec::pop) {
            Some(spare) => spare,
            None => DefaultStack::new(STACK_BYTES).expect("there is memory for a stack"),
        };
        let coroutine = Coroutine::with_stack(stack, |yielder, _| {
            RUNNING.set(Some(yielder.into()));
            work();
            RUNNING.set(None);
        });

        let id = LAST_ID.get() + 1;
        LAST_ID.set(id);
        SUSPENDED.with_borrow_mut(|suspended| suspended.insert(id, coroutine));
        Self(id)
    }

    /// Resumes the coroutine. Returns how long it wants to sleep, or `None` once it has ended.
    fn resume(&self, woken: Woken) -> Option<Duration> {
        let mut coroutine = SUSPENDED.with_borrow_mut(|suspended| suspended.remove(&self.0))?;
        let CoroutineResult::Yield(time) = coroutine.resume(woken) else {
            STACKS.with_borrow_mut(|stacks| stacks.push(coroutine.into_stack()));
            return None;
        };
        SUSPENDED.with_borrow_mut(|suspended| suspended.insert(self.0, coroutine));
        Some(time)
    }
}

impl Drop for Work {
    fn drop(&mut self) {
        while self.resume(Err(Killed)).is_some() {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::{NodeId, Simulation, kill, now, revive, spawn_on};

    #[test]
    fn blocked_work_overlaps_and_ends_with_its_node() {
        let (send, seen) = mpsc::channel();
        Simulation::new(0).block_on(async {
            for node in [2, 3] {
                let send = send.clone();
                let nap = move |_| send.send((node, sleep(Duration::from_secs(node.into())), now().as_secs())).unwrap();
                revive(NodeId(node));
                drop(spawn_on(NodeId(node), run(move || (0..2).for_each(nap))));
            }
            SimRuntime::sleep(Duration::from_secs(5)).await;
            kill(NodeId(3));
        });
        assert_eq!(
            Vec::from_iter(seen.try_iter()),
            [(2, Ok(()), 2), (3, Ok(()), 3), (2, Ok(()), 4), (3, Err(Killed), 5)]
        );
    }
}
