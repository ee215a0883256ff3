//! Measures the real time spent in the leading master's code. The measurement never affects a run.

use std::cell::Cell;
use std::time::Duration;

use super::NodeId;

#[derive(Clone, Copy)]
struct Stopwatch {
    clock: fn() -> Duration,
    leader: Option<NodeId>,
    /// When the leader's code started running. `None` while other code runs.
    since: Option<Duration>,
    total: Duration,
}

thread_local!(static STOPWATCH: Cell<Option<Stopwatch>> = const { Cell::new(None) });

/// Runs a simulation. Also returns the time spent in leading masters, measured by `clock`.
pub(crate) fn measure<T>(clock: fn() -> Duration, simulate: impl FnOnce() -> T) -> (T, Duration) {
    STOPWATCH.set(Some(Stopwatch { clock, leader: None, since: None, total: Duration::ZERO }));
    let result = simulate();
    let total = STOPWATCH.take().map_or(Duration::ZERO, |watch| watch.total);
    (result, total)
}

pub(crate) fn set_leader(node: NodeId) {
    STOPWATCH.set(STOPWATCH.get().map(|watch| Stopwatch { leader: Some(node), ..watch }));
}

/// Runs `code` on behalf of `node`, and adds its time to the total if that node leads.
pub(crate) fn charge<T>(node: NodeId, code: impl FnOnce() -> T) -> T {
    let Some(before) = STOPWATCH.get() else { return code() };
    switch(before.leader == Some(node));
    let done = code();
    switch(before.since.is_some());
    done
}

fn switch(should_run: bool) {
    let Some(watch) = STOPWATCH.get() else { return };
    let is_running = watch.since.is_some();
    if is_running == should_run {
        return;
    }

    let now = (watch.clock)();
    let switched = match watch.since {
        Some(since) => Stopwatch { since: None, total: watch.total + (now - since), ..watch },
        None => Stopwatch { since: Some(now), ..watch },
    };
    STOPWATCH.set(Some(switched));
}
