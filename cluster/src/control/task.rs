//! The replicated record of one task: the accepted attempt, and the failed ones. Also truncates the reports of workers
//! to the limits of the state.

use std::sync::Arc;
use std::time::Duration;

use gristmill_engine::knob;
use gristmill_proto::internal::v1 as wire;
use gristmill_proto::v1::HeavyKey;

use super::ids::{AttemptId, Digest};
use super::{figures, limits};

#[derive(Clone, Debug, Default, PartialEq)]
pub struct TaskRecord {
    /// Result of the accepted attempt. Kept even if the output is lost.
    pub result: Option<Arc<Result>>,
    /// Failed attempts, in the order in which they were applied.
    pub failed: Vec<Failed>,
    /// The last failure.
    pub failure: Option<Arc<wire::Failure>>,
}

/// Result of the accepted attempt.
#[derive(Clone, Debug, PartialEq)]
pub struct Result {
    pub attempt: AttemptId,
    /// The job's epoch in which the result was accepted.
    pub epoch: u32,
    /// Where its output is.
    pub place: Place,
    /// Digest of its output.
    pub digest: Digest,
    /// The worker's report, without the digest, the counters, the heaviest keys and the figures.
    pub done: wire::Done,
    /// Values of counters in two's complement, each with its index in the job's `counter_names`.
    pub counters: Box<[(u16, u64)]>,
    pub info: AttemptInfo,
}

/// The worker and the times of an attempt. Used only for the history.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AttemptInfo {
    pub worker: Arc<str>,
    /// When it was assigned, in milliseconds since 1970 by the leader's clock; 0: unknown.
    pub given_ms: u64,
    /// When its end was applied to the state, in milliseconds since 1970.
    pub ended_ms: u64,
    /// Whether it was assigned while another attempt of the task was running.
    pub backup: bool,
}

/// Where the output of a task is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    /// In the store.
    Store,
    /// On the disk of the worker with this incarnation.
    Worker(u64),
    /// Lost, because the worker has ended or no longer has the output.
    Lost,
}

/// An attempt that failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Failed {
    pub attempt: AttemptId,
    /// Whether the failure counts towards the task's maximum number of attempts.
    pub charged: bool,
    /// 8-byte digest of the worker's name (`ids::tag`).
    pub worker: u64,
    /// 8-byte digest of the bad record's input and offset (`ids::tag`); 0: none.
    pub record: u64,
}

impl TaskRecord {
    /// The latest failure of an unfinished task, if its worker was at fault.
    pub(crate) fn workers_failure(&self) -> Option<&wire::Failure> {
        self.failure.as_deref().filter(|failure| failure.cause() == wire::failure::Cause::Worker && !self.is_done())
    }

    /// Delay before the next attempt, if the task keeps failing through the fault of its workers. The delay grows long
    /// enough that a task survives a one-hour outage of the store without reaching [`limits::FAILURES`].
    pub(super) fn backoff(&self) -> Duration {
        const RETRIED_AT_ONCE: usize = 8;
        const LONGEST_SECONDS: u64 = 75;
        let retried_at_once = knob!(RETRIED_AT_ONCE, 2, 4);
        if self.workers_failure().is_none() || self.failed.len() < retried_at_once {
            return Duration::ZERO;
        }

        let max_doublings = 7;
        let doublings = (self.failed.len() - retried_at_once).min(max_doublings);
        let seconds = knob!(LONGEST_SECONDS, 1, 4).min(1 << doublings);
        Duration::from_secs(seconds)
    }

    /// Whether the task's output is available.
    pub fn is_done(&self) -> bool {
        self.result.as_ref().is_some_and(|result| result.place != Place::Lost)
    }

    /// Whether the task was done, but its output is lost.
    pub(crate) fn is_lost(&self) -> bool {
        self.result.as_ref().is_some_and(|result| result.place == Place::Lost)
    }

    /// Whether this attempt's result was accepted.
    pub(crate) fn has_accepted(&self, attempt: AttemptId) -> bool {
        self.result.as_ref().is_some_and(|result| result.attempt == attempt)
    }

    pub fn has_failed(&self, attempt: AttemptId) -> bool {
        self.failed.iter().any(|failed| failed.attempt == attempt)
    }

    /// Number of failures that count towards the task's maximum number of attempts.
    pub(crate) fn charged(&self) -> usize {
        self.failed.iter().filter(|failed| failed.charged).count()
    }

    /// Number of workers on which this record failed.
    pub(super) fn workers_of_record(&self, record: u64) -> usize {
        let mut workers: Vec<u64> =
            self.failed.iter().filter(|failed| failed.record == record).map(|failed| failed.worker).collect();
        workers.sort_unstable();
        workers.dedup();
        workers.len()
    }
}

/// Truncates a text to this many bytes, at a character boundary.
pub(crate) fn truncate(mut text: String, bytes: usize) -> String {
    if text.len() > bytes {
        text.truncate(text.floor_char_boundary(bytes));
    }
    text
}

/// Truncates the heaviest keys and the figures in a task's report to their limits.
pub(super) fn bounded_done(mut done: wire::Done) -> wire::Done {
    done.heaviest = bounded_heaviest(done.heaviest);
    done.functions = figures::messages(&figures::summed(&done.functions));
    done
}

/// Limits the number of heaviest keys, and truncates each key to the maximum length.
pub(super) fn bounded_heaviest(mut heaviest: Vec<HeavyKey>) -> Vec<HeavyKey> {
    heaviest.truncate(limits::HEAVY_KEYS_OF_A_PART);
    for heavy in heaviest.iter_mut().filter(|heavy| heavy.key.len() > limits::HEAVY_KEY_BYTES) {
        // Copy the truncated key to release the large buffer.
        heavy.key = bytes::Bytes::copy_from_slice(&heavy.key[..limits::HEAVY_KEY_BYTES]);
    }
    heaviest
}

/// Truncates counters to [`limits::COUNTERS`], and their names to [`limits::COUNTER_BYTES`].
pub(super) fn bounded_counters(mut counters: Vec<wire::Counter>) -> Vec<wire::Counter> {
    counters.truncate(limits::COUNTERS);
    for counter in &mut counters {
        let name = std::mem::take(&mut counter.name);
        counter.name = truncate(name, limits::COUNTER_BYTES);
    }
    counters
}

/// Truncates a failure's message, input name and fields to their maximum lengths.
pub(super) fn bounded(mut failure: wire::Failure) -> wire::Failure {
    failure.message = truncate(failure.message, limits::ERROR_BYTES);
    failure.input = truncate(failure.input, limits::NAME_BYTES);
    failure.fields = super::message::bounded(&failure.message, failure.fields);
    failure
}
