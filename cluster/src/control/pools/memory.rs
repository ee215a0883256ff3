//! What the leader remembers about pools between two decisions: when it saw each pod and worker, which deletions it
//! has tried, and which pools pause because their pods failed. A new leader starts with an empty memory.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use gristmill_engine::knob;

use super::action::Action;
use super::{Pod, Reason};
use crate::control::master::pool::PodWorker;
use crate::control::task::cut;

/// A worker that ends within this time after its start is treated as a failed start.
const MIN_UPTIME: Duration = Duration::from_secs(30);
/// A pool's failures are forgotten this long after its pause ends, unless more pods fail. They are forgotten sooner if
/// a new worker stays up for `MIN_UPTIME`.
const FORGET_AFTER: Duration = Duration::from_secs(600);
/// Maximum length of a reason's text, in bytes.
const MAX_TEXT_BYTES: usize = 256;

/// State that is kept between calls of [`decide`](super::decide::decide).
#[derive(Debug)]
pub struct Memory {
    /// Length of a pool's pause after its first failure.
    pause: Duration,
    /// When each pod was first seen.
    pub(super) first_seen: BTreeMap<String, Duration>,
    /// When each pod's worker was first and last seen.
    pub(super) worker_seen: BTreeMap<String, (Duration, Duration)>,
    /// Pods that still exist after an attempt to delete them: number of attempts, and earliest time of the next one.
    deleted: BTreeMap<String, (u32, Duration)>,
    pub(super) pauses: BTreeMap<String, Pause>,
    /// Pods whose failure was already counted.
    counted: BTreeSet<String>,
}

/// A period in which a pool creates no pods, because some of its pods failed.
#[derive(Debug)]
pub(super) struct Pause {
    in_a_row: u32,
    /// Time of the first failure. `since` is the time of the latest one.
    pub(super) began: Duration,
    since: Duration,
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
        let new = Pause { in_a_row: 0, began: now, since: now, until: now, why: why.clone() };
        let pause = self.pauses.entry(pool.into()).or_insert(new);
        pause.since = now;

        // Pods that were created together tend to fail together, so failures during a pause do not lengthen it.
        if now >= pause.until {
            let doubled = self.pause * (1 << pause.in_a_row.min(5));
            pause.until = now + doubled.max(at_least.unwrap_or_default());
            pause.in_a_row += 1;
        }
        pause.why = why;
    }

    /// Pauses a pool because a pod failed. Counts each pod once, and only if its worker did not stay up for long.
    pub(super) fn pod_failed(&mut self, pool: &str, uid: &str, why: &Reason, now: Duration) {
        if !self.counted.insert(uid.to_string()) {
            return;
        }

        let seen = self.worker_seen.get(uid);
        let is_failed_start = seen.is_none_or(|(began, _)| now < *began + knob!(MIN_UPTIME, 500, 5000));
        if is_failed_start {
            self.failed(pool, why.clone(), now, None);
        }
    }

    /// Appends a failed pod's last log line to the reason for the pool's pause, since the line may be more precise than
    /// the reason from Kubernetes. If several pods failed together, keeps the line of the first.
    pub fn add_last_output(&mut self, pool: &str, line: &str) {
        const PREFIX: &str = "its last log line: ";
        if let Some(pause) = self.pauses.get_mut(pool).filter(|pause| !pause.why.text.contains(PREFIX)) {
            let text = &mut pause.why.text;
            let between = if text.is_empty() { "" } else { "; " };
            *text = cut(format!("{text}{between}{PREFIX}{line}"), knob!(MAX_TEXT_BYTES, 16, 64));
        }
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
        let pools: BTreeMap<&str, &str> =
            pods.iter().filter_map(|pod| Some((pod.uid.as_str(), pod.seat.as_ref()?.pool.as_str()))).collect();

        for worker in workers.iter().filter(|worker| existing.contains(worker.uid.as_str())) {
            let (began, last) = self.worker_seen.entry(worker.uid.clone()).or_insert((now, now));
            *last = now;
            let stays = now >= *began + knob!(MIN_UPTIME, 500, 5000);

            // A pool has recovered when a worker that started after the last failure has run for `MIN_UPTIME`.
            if let Some(pool) = pools.get(worker.uid.as_str())
                && stays
                && self.pauses.get(*pool).is_some_and(|pause| *began > pause.since)
            {
                self.pauses.remove(*pool);
            }
        }
    }

    /// Whether to carry out an action now. If a pod still exists after being deleted, the deletion is repeated with
    /// exponential backoff. Only the first deletion keeps the `failed` flag.
    pub(super) fn is_due(&mut self, action: &mut Action, now: Duration) -> bool {
        let Action::Delete { uid, failed, .. } = action else { return true };
        let (times, next) = self.deleted.entry(uid.clone()).or_insert((0, now));
        if now < *next {
            return false;
        }

        *next = now + self.pause * (1 << (*times).min(5));
        if *times > 0 {
            *failed = false;
        }
        *times += 1;
        true
    }
}
