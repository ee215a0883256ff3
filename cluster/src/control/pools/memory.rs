//! What the leader remembers about pools between two decisions: when it saw each pod and worker, which deletions it
//! has tried, and which pools pause because their pods failed. A new leader starts with an empty memory.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use gristmill_engine::knob;

use super::action::Action;
use super::{Pod, Reason};
use crate::control::master::pool::PodWorker;
use crate::control::task::truncate;

/// A worker that ends within this time after its start is treated as a failed start.
const MIN_UPTIME: Duration = Duration::from_secs(30);
/// A pool's failures are forgotten this long after its pause ends, unless more pods fail. They are forgotten sooner if
/// a new worker stays up for `MIN_UPTIME`.
const FORGET_AFTER: Duration = Duration::from_secs(600);
/// Maximum length of a reason's text, in bytes.
const MAX_TEXT_BYTES: usize = 256;

/// Doubles `base` once for each earlier failure, at most five times.
fn backoff(base: Duration, failures: u32) -> Duration {
    let doublings = failures.min(5);
    base * (1 << doublings)
}

/// State that is kept between calls of [`decide`](super::decide::decide).
#[derive(Debug)]
pub struct Memory {
    /// Length of a pool's pause after its first failure.
    pause: Duration,
    /// When each pod was first seen.
    pub(super) first_seen: BTreeMap<String, Duration>,
    /// When each pod's worker was seen.
    pub(super) worker_seen: BTreeMap<String, Seen>,
    /// Pods that still exist after an attempt to delete them.
    deleted: BTreeMap<String, Deletion>,
    pub(super) pauses: BTreeMap<String, Pause>,
    /// Pods whose failure was already counted.
    counted: BTreeSet<String>,
}

/// When a worker was first and last seen.
#[derive(Debug)]
pub(super) struct Seen {
    first: Duration,
    pub(super) last: Duration,
}

/// The attempts to delete a pod.
#[derive(Debug)]
struct Deletion {
    attempts: u32,
    /// Earliest time of the next attempt.
    retry_at: Duration,
}

/// A period in which a pool creates no pods, because some of its pods failed.
#[derive(Debug)]
pub(super) struct Pause {
    in_a_row: u32,
    /// Time of the first failure.
    pub(super) began: Duration,
    last_failure: Duration,
    pub(super) until: Duration,
    pub(super) why: Reason,
}

impl Memory {
    /// An empty memory. `pause` is [`Config::pool_pause`](crate::control::master::Config).
    pub fn new(pause: Duration) -> Self {
        Self {
            pause,
            first_seen: BTreeMap::new(),
            worker_seen: BTreeMap::new(),
            deleted: BTreeMap::new(),
            pauses: BTreeMap::new(),
            counted: BTreeSet::new(),
        }
    }

    /// Records that a pod of this pool failed or could not be created, and pauses the pool.
    pub fn failed(&mut self, pool: &str, why: Reason, now: Duration, at_least: Option<Duration>) {
        let new = Pause { in_a_row: 0, began: now, last_failure: now, until: now, why: why.clone() };
        let pause = self.pauses.entry(pool.into()).or_insert(new);
        pause.last_failure = now;

        // Pods that were created together tend to fail together, so failures during a pause do not lengthen it.
        if now >= pause.until {
            let doubled = backoff(self.pause, pause.in_a_row);
            pause.until = now + doubled.max(at_least.unwrap_or_default());
            pause.in_a_row += 1;
        }
        pause.why = why;
    }

    /// Pauses a pool because a pod failed. Counts each pod once, and only if its worker did not stay up for long.
    pub(super) fn pod_failed(&mut self, pool: &str, uid: &str, why: &Reason, now: Duration) {
        let is_new = self.counted.insert(uid.to_string());
        if !is_new {
            return;
        }

        let seen = self.worker_seen.get(uid);
        let is_failed_start = seen.is_none_or(|seen| now < seen.first + knob!(MIN_UPTIME, 500, 5000));
        if is_failed_start {
            let min_pause = None;
            self.failed(pool, why.clone(), now, min_pause);
        }
    }

    /// Appends a failed pod's last log line to the reason for the pool's pause, since the line may be more precise than
    /// the reason from Kubernetes. If several pods failed together, keeps the line of the first.
    pub fn add_last_output(&mut self, pool: &str, line: &str) {
        const PREFIX: &str = "its last log line: ";
        if let Some(pause) = self.pauses.get_mut(pool).filter(|pause| !pause.why.text.contains(PREFIX)) {
            let text = &mut pause.why.text;
            let separator = if text.is_empty() { "" } else { "; " };
            *text = truncate(format!("{text}{separator}{PREFIX}{line}"), knob!(MAX_TEXT_BYTES, 16, 64));
        }
    }

    /// Whether this leader has seen a worker in the pod with this UID.
    pub(crate) fn has_seen_worker(&self, uid: &str) -> bool {
        self.worker_seen.contains_key(uid)
    }

    /// Adds new pods and workers to the memory, and removes those that no longer exist.
    pub(super) fn update(&mut self, pods: &[Pod], workers: &[PodWorker], now: Duration) {
        let existing: BTreeSet<&str> = pods.iter().map(|pod| pod.uid.as_str()).collect();
        self.first_seen.retain(|uid, _| existing.contains(uid.as_str()));
        self.worker_seen.retain(|uid, _| existing.contains(uid.as_str()));
        self.counted.retain(|uid| existing.contains(uid.as_str()));
        for pod in pods {
            self.first_seen.entry(pod.uid.clone()).or_insert(now);
        }

        self.deleted.retain(|uid, _| existing.contains(uid.as_str()));
        self.pauses.retain(|_, pause| now < pause.until + knob!(FORGET_AFTER, 10_000, 20_000));
        let mut pool_of_pod = BTreeMap::new();
        for pod in pods {
            if let Some(seat) = &pod.seat {
                pool_of_pod.insert(pod.uid.as_str(), seat.pool.as_str());
            }
        }

        for worker in workers.iter().filter(|worker| existing.contains(worker.uid.as_str())) {
            let seen = self.worker_seen.entry(worker.uid.clone()).or_insert(Seen { first: now, last: now });
            seen.last = now;
            let has_stayed_up = now >= seen.first + knob!(MIN_UPTIME, 500, 5000);

            // A pool has recovered when a worker that started after the last failure has run for `MIN_UPTIME`.
            let Some(&pool) = pool_of_pod.get(worker.uid.as_str()) else { continue };
            let started_after_failure = self.pauses.get(pool).is_some_and(|pause| seen.first > pause.last_failure);
            if has_stayed_up && started_after_failure {
                self.pauses.remove(pool);
            }
        }
    }

    /// Whether to carry out an action now. If a pod still exists after being deleted, the deletion is repeated with
    /// exponential backoff. Only the first deletion keeps the `failed` flag.
    pub(super) fn is_due(&mut self, action: &mut Action, now: Duration) -> bool {
        let Action::Delete { uid, failed, .. } = action else { return true };
        let deletion = self.deleted.entry(uid.clone()).or_insert(Deletion { attempts: 0, retry_at: now });
        if now < deletion.retry_at {
            return false;
        }

        deletion.retry_at = now + backoff(self.pause, deletion.attempts);
        if deletion.attempts > 0 {
            *failed = false;
        }
        deletion.attempts += 1;
        true
    }
}
