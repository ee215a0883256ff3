//! The progress of a job, including its running attempts, which only the leader knows.

use std::time::Duration;

use gristmill_engine::stats::counters::MAX_COUNTERS;
use gristmill_proto::internal::v1 as wire;
use gristmill_proto::v1::{JobStatus, TaskCounts};

use super::{ActiveJob, RunningAttempt, Scheduler, time_left};
use crate::control::figures;
use crate::control::ids::AttemptId;
use crate::control::job::Job;
use crate::control::limits::{FETCHED_PPM, WHOLE_PPM};

/// Rescales `ppm` from the range `0..=part` to the range `0..=1_000_000`.
fn scaled(ppm: u32, part: u32) -> u64 {
    u64::from(ppm) * u64::from(WHOLE_PPM) / u64::from(part.max(1))
}

fn add_counters(status: &mut JobStatus, counters: &[wire::Counter]) {
    for counter in counters {
        let has_room = status.counters.len() < MAX_COUNTERS;
        if has_room || status.counters.contains_key(&counter.name) {
            status.count(&counter.name, counter.value);
        }
    }
}

impl Scheduler {
    /// Adds the running tasks and their progress to `status`, which so far covers only the job's finished tasks.
    pub(crate) fn add_progress(&self, job: &Job, now_ms: u64, status: &mut JobStatus) {
        let mut functions = figures::summed(&status.functions);
        let mut maps = status.maps.unwrap_or_default();
        let mut reduces = status.reduces.unwrap_or_default();
        let finished = |counts: &TaskCounts| u64::from(counts.done) * u64::from(WHOLE_PPM);
        let mut mapped = finished(&maps);
        let mut fetched = finished(&reduces);
        let mut reduced = finished(&reduces);
        let active_job = self.jobs.get(&job.id);
        let running_tasks = active_job.into_iter().flat_map(|job| &job.attempts);
        for ((stage, partition), attempts) in running_tasks {
            let counts = match stage {
                wire::Stage::Reduce => &mut reduces,
                wire::Stage::Map => &mut maps,
                _ => continue,
            };
            counts.running += 1;
            if attempts.len() > 1 {
                counts.backups += 1;
            }

            let Some(furthest) = self.furthest(attempts) else { continue };

            // Ignore the counters of a task that runs again after finishing: `status` already includes those of its
            // first result.
            let has_result = job.task(*stage, *partition).is_some_and(|record| record.result.is_some());
            if !has_result {
                add_counters(status, &furthest.counters);
                functions.add(&furthest.functions);
            }

            let ppm = furthest.progress_ppm;
            if *stage == wire::Stage::Map {
                mapped += u64::from(furthest.worked_ppm());
            } else if furthest.fetched || ppm > FETCHED_PPM {
                // `ppm` is checked too, because `fetched` may be unset for a finished attempt: if its report does not
                // fit into the poll, the worker only sends full progress.
                fetched += u64::from(WHOLE_PPM);
                reduced += scaled(furthest.worked_ppm(), WHOLE_PPM - FETCHED_PPM);
            } else {
                fetched += scaled(ppm.min(FETCHED_PPM), FETCHED_PPM);
            }
        }

        let mean = |sum_ppm: u64, counts: &TaskCounts| {
            let tasks = u64::from(counts.total.max(1));
            (sum_ppm / tasks).min(WHOLE_PPM.into()) as u32
        };
        maps.progress_ppm = mean(mapped, &maps);
        status.shuffle_ppm = mean(fetched, &reduces);
        reduces.progress_ppm = mean(reduced, &reduces);
        status.maps = Some(maps);
        status.reduces = Some(reduces);

        let until_ms = if job.has_ended() { job.ended_ms } else { now_ms };
        status.functions = figures::messages(&functions.during(until_ms.saturating_sub(job.started_ms)));
    }

    /// Adds an estimate to each stage of `status` that has running tasks.
    pub(crate) fn add_time_left(&self, id: u64, now: Duration, status: &mut JobStatus) {
        let Some(job) = self.jobs.get(&id) else { return };
        for (stage, counts) in [(wire::Stage::Map, &mut status.maps), (wire::Stage::Reduce, &mut status.reduces)] {
            if let Some(counts) = counts {
                let waiting = counts.total.saturating_sub(counts.done + counts.running);
                let left = self.time_left(job, stage, waiting, now);
                counts.seconds_left = left.and_then(|left| u32::try_from(left.as_secs()).ok());
            }
        }
    }

    fn time_left(&self, job: &ActiveJob, stage: wire::Stage, waiting: u32, now: Duration) -> Option<Duration> {
        let mut running = Vec::new();
        for (_, attempts) in job.attempts.range((stage, 0)..=(stage, u32::MAX)) {
            // The slot of an attempt that has reported its end is free already.
            if let Some(furthest) = self.furthest(attempts)
                && !furthest.reported
            {
                running.push(furthest.as_running_task(now));
            }
        }

        let finished = job.working_times.get(&stage).copied().unwrap_or_default();
        time_left::of_stage(finished, &running, waiting)
    }

    /// The attempt of a task that has come furthest.
    fn furthest(&self, attempts: &[AttemptId]) -> Option<&RunningAttempt> {
        let running = attempts.iter().filter_map(|id| self.attempts.get(id));
        running.max_by_key(|running| (running.fetched, running.progress_ppm))
    }
}
