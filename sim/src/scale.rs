//! Runs a large cluster with faults and all invariants, and measures the work of its leader. Tasks are tiny, so that
//! most of the time is spent in the control plane.

use std::time::Duration;

use crate::apps::{in_order, text};
use crate::knobs;
use crate::plan::{Plan, tree};
use crate::random::{Stream, stream};
use crate::run::{Outcome, simulate};
use crate::runtime::stopwatch;
use crate::workload::Workload;

const USERS: u8 = 4;
const JOBS_OF_A_USER: u8 = 5;
/// Input of a map task, in bytes.
const TASK_BYTES: u64 = 64;
/// Number of map tasks for each reducer of a job.
const MAPS_OF_A_PART: u64 = 250;

/// Runs 20 jobs with about `tasks` map tasks in total, and with the faults that `--large` generates for this seed. Also
/// returns the time spent in leading masters, measured by `clock`.
pub fn run(seed: u64, workers: u32, tasks: u32, clock: fn() -> Duration) -> (Outcome, Duration) {
    let swarm = false;
    let large = true;
    let drawn = tree(seed, swarm, large).current();
    let plan = Plan { age: 0, quota: 0, cores: 0, is_old: false, pool: false, writer: false, auditor: false, ..drawn };
    let plan = Plan { users: USERS, jobs: JOBS_OF_A_USER, slots: 2, speed: 200, piece: 1 << 20, ..plan };

    let jobs = u64::from(USERS * JOBS_OF_A_USER);
    let tasks_per_job = u64::from(tasks.max(1)).div_ceil(jobs);
    let bytes = tasks_per_job * TASK_BYTES;
    let vocabulary = 400;
    let input = text(&mut stream(seed, Stream::Workload, 0), bytes as usize, vocabulary);
    let mut workload = Workload::of_test(in_order::test().input("text", input));
    workload.workers = Some(workers.max(1));
    let log = gristmill_raft::Options::new(0);
    let values = vec![
        ("CHUNK", TASK_BYTES),
        ("TASK_BYTES", TASK_BYTES),
        ("PART_BYTES", MAPS_OF_A_PART * TASK_BYTES),
        ("SNAPSHOT_BYTES", log.snapshot_bytes),
        ("KEPT_ENTRIES", log.kept_entries),
    ];
    knobs::with_values(values, || stopwatch::measure(clock, || simulate(seed, &plan, &workload)))
}
