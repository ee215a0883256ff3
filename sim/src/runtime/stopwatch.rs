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

fn switch(runs: bool) {
    let Some(watch) = STOPWATCH.get().filter(|watch| watch.since.is_some() != runs) else { return };
    let now = (watch.clock)();
    let total = watch.total + (now - watch.since.unwrap_or(now));
    STOPWATCH.set(Some(Stopwatch { since: runs.then_some(now), total, ..watch }));
}
