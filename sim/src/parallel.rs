//! Spreads runs over threads. Each run has its thread to itself, so no result depends on their number.

use std::ops::ControlFlow;
use std::sync::Mutex;

use gristmill_engine::sync::lock;

pub(crate) fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// Visits the items in their order, several at a time. Begins no further visit once one has returned `Break`.
pub(crate) fn visit<I: Iterator + Send>(items: I, threads: usize, visit: impl Fn(I::Item) -> ControlFlow<()> + Sync) {
    let remaining = Mutex::new(Some(items));
    let next = || lock(&remaining).as_mut()?.next();
    let work = || {
        while let Some(item) = next() {
            if visit(item).is_break() {
                *lock(&remaining) = None;
            }
        }
    };

    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..threads.max(1)).map(|_| scope.spawn(work)).collect();
        for thread in threads {
            if let Err(panic) = thread.join() {
                std::panic::resume_unwind(panic);
            }
        }
    });
}

/// The first item that `fails`, tried on all cores.
pub(crate) fn first_failing<T: Send>(
    items: impl Iterator<Item = T> + Send,
    fails: impl Fn(&T) -> bool + Sync,
) -> Option<T> {
    let failing = Mutex::new(Vec::new());
    visit(items.enumerate(), cores(), |(position, item)| {
        if !fails(&item) {
            return ControlFlow::Continue(());
        }
        lock(&failing).push((position, item));
        ControlFlow::Break(())
    });

    let failing = std::mem::take(&mut *lock(&failing));
    failing.into_iter().min_by_key(|(position, _)| *position).map(|(_, item)| item)
}
