//! The settings of simulated masters, workers and pools. For coverage, each setting must differ from its usual value in
//! at least one run (`marks/uses.rs`).

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use gristmill_cluster::auth::password::Cost;
use gristmill_cluster::control::master::{Backups, Config};
use gristmill_cluster::node::master::{self, Accounts};
use gristmill_cluster::node::pods::{Pods, Pool};
use gristmill_cluster::node::secrets::JobSecret;
use gristmill_cluster::node::worker;
use gristmill_engine::knob;

use super::{CLUSTER, FIRST_PASSWORD};
use crate::apps::script::KEY;

/// Percentage of the slots that reducers may use while maps still run: enough for one reducer in a small cluster.
const EARLY_PERCENT: u64 = 60;
/// This and `KEPT_ENTRIES` are far below the Raft log's defaults, so that each run takes snapshots and purges entries.
const SNAPSHOT_BYTES: u64 = 4 << 10;
const KEPT_ENTRIES: u64 = 10;
/// Interval at which the leader deletes leftovers and expired files.
const SWEEP_INTERVAL: Duration = Duration::from_secs(10);
const LOG_HEARTBEAT: Duration = Duration::from_millis(50);
/// How long histories are kept. This exceeds any clock jump, so only histories from before the run expire.
pub(super) const RETENTION: Duration = Duration::from_secs(5 * 24 * 60 * 60);

/// The usual value of each setting, by names such as `master.leader.lease`.
pub(crate) static USUAL: LazyLock<BTreeMap<String, String>> = LazyLock::new(|| {
    let log = gristmill_raft::Options::new(0);
    let master = master::Options { log, leader: Config::default(), accounts: Accounts::default(), pods: None };
    let settings = knob::with(None, || [named("master", &master), named("worker", &worker()), named("pool", &pool())]);
    settings.into_iter().flatten().collect()
});

/// The name and the value of each field of a struct, and of the structs within it.
pub(crate) fn named(root: &str, settings: &dyn Debug) -> Vec<(String, String)> {
    let text = format!("{settings:#?}");
    let mut path = vec![root];
    let mut fields = Vec::<(String, String)>::new();

    for line in text.lines().skip(1) {
        let indent = line.len() - line.trim_start().len();
        let depth = indent / 4;
        if depth < path.len() {
            path.truncate(depth);
        } else if depth == path.len()
            && let Some((name, value)) = line.trim_start().split_once(": ")
        {
            if value.ends_with('{') {
                path.push(name);
            } else {
                fields.push((format!("{}.{name}", path.join(".")), value.into()));
            }
        } else if let Some((_, value)) = fields.last_mut() {
            *value += line;
        }
    }
    fields
}

pub(crate) fn leader() -> Config {
    let ms = Duration::from_millis;
    let usual = Config::default();
    Config {
        // Leases take only seconds, so that some expire within a short run.
        lease: ms(2_000),
        poll_wait: ms(600),
        tick: ms(100),
        retry: ms(200),
        sweep: knob!(SWEEP_INTERVAL, 1_000, 3_000),
        pool_pause: ms(100),
        level_interval: ms(500),
        drain: ms(300),
        // `unserved` and `outage` are longer than the period in which a run injects faults.
        unserved: ms(45_000),
        outage: ms(25_000),
        slow_start_percent: knob!(usual.slow_start_percent, 0, 100),
        early_percent: knob!(EARLY_PERCENT, 0, 100),
        avoid: knob!(usual.avoid, 0, 2_000),
        backups: Backups {
            min_running: knob!(usual.backups.min_running, 150, 600),
            slower_percent: knob!(usual.backups.slower_percent, 100, 400),
            share_percent: knob!(usual.backups.share_percent, 0, 100),
        },
    }
}

/// Options of a master whose release has this feature level.
pub(super) fn master(level: u32, pods: Option<Arc<dyn Pods>>) -> master::Options {
    let ms = Duration::from_millis;
    let usual = gristmill_raft::Options::new(CLUSTER);
    let log = gristmill_raft::Options {
        heartbeat: knob!(LOG_HEARTBEAT, 50, 150),
        election_min: ms(200),
        election_max: ms(400),
        snapshot_bytes: knob!(SNAPSHOT_BYTES, 2 << 10, 32 << 10),
        kept_entries: knob!(KEPT_ENTRIES, 1, 40),
        rebuild_above_bytes: knob!(usual.rebuild_above_bytes, 1 << 10, 32 << 10),
        ..usual
    };

    // Cheap password hashes save time. Their cost rises with the release, so that logins rehash passwords after an
    // upgrade.
    let cost = Cost { memory_kib: 4 + 4 * level, passes: 1 };
    let password = Some(FIRST_PASSWORD.to_string().into());
    let accounts = Accounts { cost, first: true, password, password_file: None, reset: None };
    master::Options { log, leader: leader(), accounts, pods }
}

/// The job secrets configured on every node: one that the simulated users may request, and one that only operators may.
pub(super) fn secrets() -> Vec<JobSecret> {
    let (name, value) = KEY;
    let secret = |name: &str, role: &str| {
        JobSecret::new(name.into(), vec![role.into()]).with_value(move || Ok(value.to_string().into()))
    };
    vec![secret(name, "miller"), secret("OF_OPERATORS", "operator")]
}

/// Options shared by all workers of a run.
pub(super) fn worker() -> worker::Options {
    const TASK_MEMORY: u64 = 16 << 20;
    const INPUT_CACHE: u64 = 1 << 20;
    worker::Options {
        name: String::new(),
        address: String::new(),
        slots: 1,
        masters: Vec::new(),
        task_memory: knob!(TASK_MEMORY, 17 << 20, 32 << 20),
        uid: String::new(),
        capabilities: Vec::new(),
        input_cache: knob!(INPUT_CACHE, input / 32),
        folder: 0,
        master_timeout: knob!(worker::MASTER_TIMEOUT, 1_000, 5_000),
    }
}

/// Settings shared by all pools of a run.
pub(crate) fn pool() -> Pool {
    const IDLE: Duration = Duration::from_secs(2);
    const START_WITHIN: Duration = Duration::from_secs(5);
    const PENDING: u32 = 2;
    Pool {
        name: String::new(),
        min: 0,
        max: 1,
        idle: knob!(IDLE, 1_000, 3_000),
        pending: knob!(PENDING, 1, 4),
        start_within: knob!(START_WITHIN, 3_000, 8_000),
        slots: 1,
        capabilities: Vec::new(),
        generation: 1,
        priority: 0,
        runs_programs: true,
    }
}
