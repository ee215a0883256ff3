//! Tracks finished maps whose segments could not be fetched. A worker keeps reporting such segments as missing until
//! its fetch succeeds or the leader marks them as lost.
//!
//! Two workers may be unable to reach each other, although both reach the leader. Running the map again need not help
//! then, so the leader also asks the holder of the segments to upload them to the store.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::control::ids::AttemptId;
use crate::control::task::Place;
use gristmill_engine::knob;

/// Maximum number of maps for which reports of missing segments are kept.
const MAX_MISSING: usize = 10_000;
/// Number of workers that must report another worker's segments as missing before the leader treats them as lost.
const WITNESSES: usize = 2;
/// Longest wait for an upload, in leases. It ends the wait for a holder that polls, but whose disk does not answer.
const UPLOAD_LEASES: u32 = 30;

/// Reports of missing segments, by (job, map).
#[derive(Debug, Default)]
pub(super) struct MissingSegments {
    reports: BTreeMap<(u64, u32), Report>,
    /// Jobs that have lost segments which their holder may still have had. From then on, they wait for uploads.
    patient_jobs: BTreeSet<u64>,
}

#[derive(Debug)]
struct Report {
    /// The attempt that wrote the segments.
    attempt: AttemptId,
    place: Place,
    first_at: Duration,
    last_at: Duration,
    /// Workers that reported the segments as missing.
    workers: BTreeSet<u64>,
}

impl MissingSegments {
    /// Records that worker `id` could not fetch the segments of a map, which `attempt` left at `place`. Returns whether
    /// to treat them as lost.
    pub(super) fn report(
        &mut self,
        id: u64,
        map: (u64, u32),
        attempt: AttemptId,
        place: Place,
        now: Duration,
        lease: Duration,
    ) -> bool {
        let is_full = self.reports.len() >= knob!(MAX_MISSING, 1, 2) && !self.reports.contains_key(&map);
        if place == Place::Lost || is_full {
            return false;
        }

        let new_report = || Report { attempt, place, first_at: now, last_at: now, workers: BTreeSet::new() };
        let report = self.reports.entry(map).or_insert_with(new_report);
        let is_stale = report.attempt != attempt || report.place != place || now > report.last_at + lease;
        if is_stale {
            *report = new_report();
        }
        report.last_at = now;
        report.workers.insert(id);

        let (job, _) = map;
        let may_be_unreachable = matches!(place, Place::Worker(holder) if holder != id);
        let is_upload_overdue = now >= report.first_at + lease * knob!(UPLOAD_LEASES, 4, 8);
        if may_be_unreachable && self.patient_jobs.contains(&job) && !is_upload_overdue {
            return false;
        }

        // If the report comes from the worker that should hold the segments, they are lost. Any other worker may merely
        // be unable to reach the holder, so wait for a second worker to confirm the report. Wait at most half a lease,
        // so that the reducer is not blocked forever.
        let is_old = now >= report.first_at + lease / 2;
        let is_from_holder = place == Place::Worker(id);
        let lost = is_from_holder || report.workers.len() >= knob!(WITNESSES, 1, 1) || is_old;
        if lost {
            self.reports.remove(&map);
        }
        if lost && may_be_unreachable {
            self.patient_jobs.insert(job);
        }
        lost
    }

    /// Forgets maps that no worker has reported for the length of a lease, so that old reports are not combined with
    /// later ones.
    pub(super) fn forget_old(&mut self, now: Duration, lease: Duration) {
        self.reports.retain(|_, report| now <= report.last_at + lease);
    }

    pub(super) fn len(&self) -> usize {
        self.reports.len() + self.patient_jobs.len()
    }

    pub(super) fn forget_job(&mut self, job: u64) {
        self.reports.retain(|(map_job, _), _| *map_job != job);
        self.patient_jobs.remove(&job);
    }
}
