//! The options of a function that decide how it is called.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};
use std::time::Duration;

use serde::Deserialize;

use crate::call::LastResort;

/// The wait before the first retry. It doubles with each retry, and jitter shortens it by up to half.
const BACKOFF: Duration = Duration::from_millis(100);
const MAX_BACKOFF: Duration = Duration::from_secs(30);
/// The seconds for which a service can make a refused call wait, if the function has no `max_pause`.
const MAX_WAIT_SECONDS: f64 = 60.0;
/// How long a call may overrun its time limit before its interpreter is killed.
const GRACE: Duration = Duration::from_secs(2);
/// How many time limits an interpreter gets if it has several calls, because they may block its event loop in turn.
const SHARED_LOOP_FACTOR: u32 = 4;

/// Times are in seconds. `docs/reference/functions.md` describes the options.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Settings {
    /// Whether the function gets all rows of an item at once. Otherwise it is called for each.
    pub is_batched: bool,
    /// Whether an interpreter makes several calls at once.
    pub is_concurrent: bool,
    pub concurrency: Option<u32>,
    /// Maximum calls of one concurrent interpreter, if it cannot have a thread for each.
    pub max_threads: Option<usize>,
    pub retries: u32,
    pub skips: bool,
    pub timeout: Option<f64>,
    pub rate: Option<Rate>,
    pub cost_rate: Option<Rate>,
    pub max_pause: Option<f64>,
    pub max_failures: Option<f64>,
    /// Whether an interpreter that makes calls in turn takes its next batch while it still works on one.
    #[serde(skip)]
    pub looks_ahead: bool,
    /// Whether only helpers make calls, so that one which they leave unfinished is offered again.
    #[serde(skip)]
    pub is_remote: bool,
}

/// An amount of calls or of their cost, and the seconds in which a service allows it.
#[derive(Clone, Copy, Debug, Deserialize)]
pub struct Rate {
    pub amount: f64,
    pub seconds: f64,
}

/// The units of a job's concurrency and rates that one task holds on a cluster.
#[derive(Clone, Copy, Debug)]
pub struct Share {
    pub held: u32,
    pub units: u32,
}

/// Takes any number: what is negative or no number is zero, and what is too large is the maximum.
pub(crate) fn duration(seconds: f64) -> Duration {
    Duration::try_from_secs_f64(seconds.max(0.0)).unwrap_or(Duration::MAX)
}

impl Settings {
    pub(crate) fn is_paced(&self) -> bool {
        self.rate.is_some() || self.cost_rate.is_some()
    }

    /// The calls of the function that so many rows of an item need.
    pub(crate) fn calls_for(&self, rows: u32) -> u32 {
        if self.is_batched { 1 } else { rows }
    }

    pub(crate) fn last_resort(&self, rows: u32) -> LastResort {
        if !self.skips {
            LastResort::Fail
        } else if self.is_batched && rows > 1 {
            LastResort::Halve
        } else {
            LastResort::Skip
        }
    }

    /// The wait before a retry. `asked` has the seconds that the service has asked for, and `seed` decides the jitter.
    pub(crate) fn backoff(&self, earlier_retries: u32, asked: f64, seed: impl Hash) -> Duration {
        let full = BACKOFF.saturating_mul(2u32.saturating_pow(earlier_retries)).min(MAX_BACKOFF);
        let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(seed);
        let jitter = 0.5 + 0.5 * hash as f64 / u64::MAX as f64;

        let delay = full.mul_f64(jitter);
        if self.max_pause.is_some() {
            return delay;
        }
        delay.max(duration(asked).min(duration(MAX_WAIT_SECONDS)))
    }

    /// For how long no call starts after a service has asked for this many seconds.
    pub(crate) fn pause(&self, asked: f64) -> Duration {
        duration(asked).min(duration(self.max_pause.unwrap_or(0.0)))
    }

    /// For how long an interpreter with so many calls may send no report.
    pub(crate) fn max_silence(&self, calls: usize) -> Option<Duration> {
        let timeout = duration(self.timeout?);
        if !self.is_concurrent {
            return Some(timeout.saturating_add(GRACE));
        }

        // The second grace covers the time between two signs of life.
        let factor = if calls > 1 { SHARED_LOOP_FACTOR } else { 1 };
        Some(timeout.saturating_mul(factor).saturating_add(2 * GRACE))
    }
}
