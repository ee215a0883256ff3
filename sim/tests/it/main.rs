//! Tests of the simulator: `runs` of its own workload, and the `mistakes` that it finds in users' jobs.

mod mistakes;
mod runs;
mod sweeps;
