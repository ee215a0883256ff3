//! Counts the rows that have succeeded and failed, for `max_failures`.

use serde::Serialize;

/// `max_failures` is a share of at least this many rows, so that one early failure stops no job.
const MIN_ROWS: u64 = 100;

/// Why no further call is made.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct TooManyFailures {
    pub failed: u64,
    pub rows: u64,
    pub last_reason: String,
}

pub(crate) struct Failures {
    max_share: f64,
    pub(crate) succeeded: u64,
    failed: u64,
    pub(crate) stop: Option<TooManyFailures>,
}

impl Failures {
    pub(crate) fn new(max_share: Option<f64>) -> Self {
        Self { max_share: max_share.unwrap_or(1.0), succeeded: 0, failed: 0, stop: None }
    }

    /// Whether all calls may be about to fail, as with a wrong key, and the job would then stop.
    pub(crate) fn is_on_trial(&self) -> bool {
        self.max_share < 1.0 && self.succeeded == 0
    }

    fn allowed(&self, rows: u64) -> u64 {
        (self.max_share * rows.max(MIN_ROWS) as f64) as u64
    }

    /// How many more rows may fail without a stop.
    pub(crate) fn spare(&self) -> u64 {
        if self.max_share >= 1.0 {
            return u64::MAX;
        }
        self.allowed(self.succeeded.saturating_add(self.failed)).saturating_sub(self.failed)
    }

    /// Counts a row whose last attempt has failed. Calls in flight count as successes, because a failure often returns
    /// sooner.
    pub(crate) fn count(&mut self, reason: &str, in_flight: usize) {
        self.failed += 1;
        let rows = self.succeeded.saturating_add(self.failed + in_flight as u64);
        if self.stop.is_none() && self.failed > self.allowed(rows) {
            self.stop = Some(TooManyFailures { failed: self.failed, rows, last_reason: reason.into() });
        }
    }
}
