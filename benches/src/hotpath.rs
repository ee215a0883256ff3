//! Benches of the hot paths, in the order in which a record takes them (map, runs, reduce), and of the control plane.
//!
//! All run on one thread and in memory. README.md says what each measures. Under `cargo test`, criterion runs each
//! bench once without timing it, and inputs are tiny.

mod access;
mod control;
mod input;
mod map;
mod reduce;
mod runs;
mod totals;

use std::time::Duration;

use criterion::{Criterion, criterion_main};

fn all() {
    // Each bench takes milliseconds, so few samples are enough.
    let criterion = Criterion::default().sample_size(20).warm_up_time(Duration::from_secs(1));
    let criterion = criterion.measurement_time(Duration::from_secs(3)).without_plots();
    let mut criterion = criterion.configure_from_args();

    map::benches(&mut criterion);
    runs::benches(&mut criterion);
    reduce::benches(&mut criterion);
    totals::benches(&mut criterion);
    control::benches(&mut criterion);
    access::benches(&mut criterion);
    criterion.final_summary();
}

criterion_main!(all);
