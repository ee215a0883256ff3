//! The scenarios of [sweeps](crate::sweep), one small story for each protocol. `PROMISES.md` says which promises each
//! one tests.
//!
//! A story prepares the cluster, begins the numbering, and lets users act. It need not check much itself, because all
//! invariants watch it.

mod access;
mod jobs;
mod log;
mod operation;
mod rights;
mod scheduling;
mod shuffle;
mod streams;
mod submissions;
mod tables;

use std::time::Duration;

use openraft_rt::AsyncRuntime as _;

use super::User;
use super::guests::role;
use crate::apps::text;
use crate::harness::Test;
use crate::random::{Stream, stream};
use crate::runtime::SimRuntime;
use crate::sweep::{Scenario, TASK_BYTES};

/// Processing speed at which a task takes about 300 ms, in KiB per second.
const SLOW: u32 = 200;

/// All scenarios.
pub fn all() -> Vec<Scenario> {
    let groups = [
        jobs::all,
        shuffle::all,
        streams::all,
        submissions::all,
        tables::all,
        scheduling::all,
        operation::all,
        access::all,
        log::all,
    ];
    let mut all: Vec<Scenario> = groups.into_iter().flat_map(|group| group()).collect();
    all.push(rights::matrix());
    all
}

impl User {
    /// Makes a small change that the cluster must never lose, because its audit log must show it.
    async fn put_empty_role(&mut self, name: &str) {
        self.until_done(None, role(name, &[])).await;
        self.expect_audit("Users/PutRole", name);
    }
}

async fn sleep_ms(ms: u64) {
    SimRuntime::sleep(Duration::from_millis(ms)).await;
}

/// Text for this many map tasks.
fn text_for(maps: u64) -> String {
    let vocabulary = 20;
    text(&mut stream(maps, Stream::Workload, 0), (maps * TASK_BYTES) as usize, vocabulary)
}

/// A job with an input for this many map tasks.
fn with_maps(test: Test, maps: u64) -> Test {
    test.input(&format!("text{maps}"), text_for(maps))
}
