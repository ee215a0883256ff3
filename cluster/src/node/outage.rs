//! Waits for a store that is down or throttles its callers. It is for calls whose failure would waste finished work.

use std::future::Future;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use gristmill_engine::knob;
use gristmill_raft::runtime::{AsyncRuntime, Instant as _};

use super::clock;
use crate::store::{Error, Kind};

/// Time limit for retrying, measured from the first attempt.
const MAX_OUTAGE: Duration = Duration::from_secs(3600);
/// The first pause between attempts. A longer pause checks its stop flag at this interval.
const SHORTEST_PAUSE: Duration = Duration::from_millis(100);
/// The pause doubles after each attempt, up to this.
const LONGEST_PAUSE: Duration = Duration::from_secs(5);

/// Retries a call that fails temporarily, for up to an hour. `report` gets each error that is retried. `stop`
/// interrupts the pause between attempts, but not a running call.
///
/// # Errors
/// Returns the error of the last attempt, or a temporary one if it was stopped.
pub async fn through_outage<Rt, T, F>(
    stop: &AtomicBool,
    report: impl Fn(&Error),
    mut call: impl FnMut() -> F,
) -> Result<T, Error>
where
    Rt: AsyncRuntime,
    F: Future<Output = Result<T, Error>>,
{
    // Even the small limit is longer than the period in which the simulator injects faults.
    let limit = knob!(MAX_OUTAGE, 25_000, 60_000);
    let step = knob!(SHORTEST_PAUSE, 10, 50);
    let begun = clock::now::<Rt>();
    let mut pause = step;

    loop {
        match call().await {
            Err(e) if e.kind == Kind::Retryable && begun.elapsed() < limit => report(&e),
            done => return done,
        }

        let mut left = pause;
        while !left.is_zero() {
            if stop.load(Relaxed) {
                return Err(Error::new(Kind::Retryable, "interrupted"));
            }
            Rt::sleep(step).await;
            left = left.saturating_sub(step);
        }
        pause = knob!(LONGEST_PAUSE, 50, 500).min(pause * 2);
    }
}
