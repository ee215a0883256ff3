//! The counters of a job in the replicated state: checks their limits, and stores their names and sums. A job stores
//! each name once, and task results refer to names by index. Values are signed, and stored as `u64` in two's
//! complement.
//!
//! Below [`COUNTERS_LEVEL`], `apply` must truncate counters as earlier releases did, so that their logs replay.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use gristmill_engine::stats::counters;
use gristmill_proto::internal::v1 as wire;
use gristmill_proto::v1::{JobError, JobStatus, job_error::Reason};

use super::job::Job;
use super::limits::{COUNTERS, COUNTERS_LEVEL};
use super::task::bounded_counters;

/// Checks that a task's counters can be added to a job. `known` are the names of the job's existing counters.
pub(crate) fn check<'c>(known: impl IntoIterator<Item = &'c str>, reported: &'c [wire::Counter]) -> Result<(), String> {
    let reported_names = reported.iter().map(|counter| counter.name.as_str());
    let names: BTreeSet<&str> = known.into_iter().chain(reported_names).collect();
    counters::check(&names).map_err(|e| e.to_string())
}

impl Job {
    /// Like [`check`], for this job.
    pub(super) fn check_counters(&self, reported: &[wire::Counter]) -> Result<(), JobError> {
        let error = |message| JobError { reason: Reason::TaskFailed.into(), message, ..Default::default() };
        check(self.counter_names.iter().map(|name| &**name), reported).map_err(error)
    }

    /// Replaces the names of a task's counters by their indices in the job.
    pub(super) fn intern(&mut self, level: u32, reported: Vec<wire::Counter>) -> Box<[(u16, u64)]> {
        let (reported, max_names) = match level {
            ..COUNTERS_LEVEL => (bounded_counters(reported), COUNTERS),
            _ => (reported, counters::MAX_COUNTERS),
        };
        let mut indices: BTreeMap<Arc<str>, u16> = self.counter_names.iter().cloned().zip(0..).collect();
        let mut interned = Vec::with_capacity(reported.len());
        for counter in reported {
            let name: Arc<str> = counter.name.into();
            if !indices.contains_key(&name) && indices.len() < max_names {
                let Ok(next_index) = u16::try_from(indices.len()) else { continue };
                indices.insert(name.clone(), next_index);
                self.counter_names.push_back(name.clone());
            }
            if let Some(&index) = indices.get(&name) {
                interned.push((index, counter.value));
            }
        }
        interned.into_boxed_slice()
    }

    /// The app's counters that are not negative, summed over the finished tasks. Each task counts once.
    pub fn counters(&self) -> BTreeMap<String, u64> {
        self.counted().counters
    }

    /// Returns a `JobStatus` in which only the counters are set, to their sums over the finished tasks.
    pub(super) fn counted(&self) -> JobStatus {
        let mut sums = vec![0i128; self.counter_names.len()];
        let tasks = self.maps.iter().chain(&self.reduces);
        for result in tasks.filter_map(|task| task.result.as_ref()) {
            for (index, value) in &result.counters {
                if let Some(sum) = sums.get_mut(usize::from(*index)) {
                    *sum += i128::from(value.cast_signed());
                }
            }
        }

        let mut status = JobStatus::default();
        for (name, sum) in self.counter_names.iter().zip(sums) {
            status.count(name, sum);
        }
        status
    }
}
