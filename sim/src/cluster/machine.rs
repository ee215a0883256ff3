//! A simulated machine: its clock, its disk and their faults.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use gristmill_cluster::node::worker::Worker;
use gristmill_engine::scratch::{self, Scratch as _};
use gristmill_engine::sync::lock;
use gristmill_raft::model::{Disk, Faults};

use super::Cluster;
use super::scratch::Watched;
use crate::causes::Cause;
use crate::marks::sometimes;
use crate::moments::{self, Layer, Mishap};
use crate::runtime::{NodeId, SimRuntime, here};
use crate::world::World;

/// The id of the first worker's node.
pub(super) const FIRST_WORKER: u32 = 101;

/// The machine of one master or worker.
pub(crate) struct Machine {
    pub(crate) node: NodeId,
    pub(crate) address: String,
    pub(super) wall_offset_ms: Arc<AtomicI64>,
    /// Maximum time by which the machine's wall clock was ahead of true time, in milliseconds.
    wall_ahead_ms: AtomicI64,
    /// Whether the operator should restart this machine's process when it is down.
    pub(super) is_wanted: AtomicBool,
    /// Whether its next process runs the earlier release.
    pub(super) is_old: AtomicBool,
    /// Whether the operator is replacing this master's data folder with an empty one.
    pub(super) is_replaced: AtomicBool,
    /// Whether its last process died in a power loss, as when a spot node is reclaimed.
    pub(super) has_lost_power: AtomicBool,
    /// The incarnation of the running worker. 0 if no worker is registered, or if its scratch disk has lost files.
    pub(super) intact_incarnation: Arc<AtomicU64>,
    pub(super) kind: Kind,
}

pub(super) enum Kind {
    Master {
        disk: Disk<SimRuntime>,
        /// The Raft member id stored in the master's data folder. `None` until the master has started.
        member: Mutex<Option<u64>>,
        /// The error with which the master rejected its data folder at its last start, if it did.
        refused: Mutex<Option<String>>,
        /// Member ids of this machine's earlier data folders that still have to be removed from the Raft cluster.
        stale_members: Mutex<Vec<u64>>,
    },
    Worker {
        scratch: scratch::Memory,
        is_full: Arc<AtomicBool>,
        /// The files of its input cache that were fetched completely.
        cached: Arc<Mutex<BTreeSet<String>>>,
        /// The machine's latest worker process, and the wrapper that tracks which scratch files it has memory-mapped.
        process: Mutex<Option<(Worker<World>, Arc<Watched>)>>,
    },
}

impl Machine {
    pub(super) fn master(seed: u64, n: u32) -> Self {
        let disk = Disk::new(seed ^ u64::from(n + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15));
        disk.set_faults(calm());
        let kind =
            Kind::Master { disk, member: Mutex::default(), refused: Mutex::default(), stale_members: Mutex::default() };
        Self::new(1 + n, format!("m{}", n + 1), kind)
    }

    pub(super) fn worker(n: u32) -> Self {
        let is_full = Arc::new(AtomicBool::new(false));
        let cached = Arc::new(Mutex::new(BTreeSet::<String>::new()));
        let full = is_full.clone();
        let mapped = cached.clone();
        let scratch = scratch::Memory::failing(move |op, name| {
            match op {
                scratch::Op::Map if name.starts_with("inputs/") => _ = lock(&mapped).insert(name.to_string()),
                scratch::Op::Remove => {
                    let was_cached = lock(&mapped).remove(name);
                    if was_cached {
                        sometimes("a cached input is evicted");
                    }
                }
                _ => {}
            }
            let writes = matches!(op, scratch::Op::Create | scratch::Op::Write(_));
            if writes && full.load(Relaxed) {
                return Some(std::io::ErrorKind::StorageFull.into());
            }
            strike_scratch(op, name)
        });

        Self::new(
            FIRST_WORKER + n,
            format!("w{}", n + 1),
            Kind::Worker { scratch, is_full, cached, process: Mutex::default() },
        )
    }

    fn new(node: u32, address: String, kind: Kind) -> Self {
        Self {
            node: NodeId(node),
            address,
            wall_offset_ms: Arc::default(),
            wall_ahead_ms: AtomicI64::new(0),
            is_wanted: AtomicBool::new(false),
            is_old: AtomicBool::new(false),
            is_replaced: AtomicBool::new(false),
            has_lost_power: AtomicBool::new(false),
            intact_incarnation: Arc::default(),
            kind,
        }
    }

    /// The cause to record when this machine's process dies.
    pub(crate) fn death_cause(&self) -> Cause {
        if matches!(self.kind, Kind::Master { .. }) { Cause::Master } else { Cause::Worker }
    }

    /// Moves the wall clock.
    pub(crate) fn step_wall(&self, by_ms: i64) {
        let offset_ms = self.wall_offset_ms.fetch_add(by_ms, Relaxed) + by_ms;
        self.wall_ahead_ms.fetch_max(offset_ms, Relaxed);
    }

    /// Maximum time by which the machine's wall clock was ahead of true time, in milliseconds.
    pub(crate) fn wall_ahead_ms(&self) -> i64 {
        self.wall_ahead_ms.load(Relaxed)
    }

    /// Makes writes to a worker's scratch fail as on a full disk, or succeed again.
    pub(crate) fn set_scratch_full(&self, full: bool) {
        if let Kind::Worker { is_full, .. } = &self.kind {
            is_full.store(full, Relaxed);
        }
    }

    /// Deletes all of a worker's scratch.
    pub(crate) fn wipe_scratch(&self) {
        if let Kind::Worker { scratch, .. } = &self.kind {
            scratch.wipe();
        }
    }

    /// The scratch files of a worker that hold the output of its attempts.
    pub(crate) fn outputs(&self) -> Vec<String> {
        let files = self.scratch().and_then(|scratch| scratch.list("jobs/").ok()).unwrap_or_default();
        files.into_iter().map(|(name, _)| name).filter(|name| is_output(name)).collect()
    }

    /// Deletes the worker's finished map outputs and its parts that are not uploaded yet. If `flipped_bit` is set,
    /// flips that bit in each file instead. Returns `false` if the worker has no such file.
    pub(crate) fn lose_segments(&self, flipped_bit: Option<u64>) -> bool {
        let Kind::Worker { scratch, .. } = &self.kind else { return false };
        let finished = self.outputs();
        if finished.is_empty() {
            return false;
        }

        self.intact_incarnation.store(0, Relaxed);
        for name in finished {
            match flipped_bit {
                Some(bit) => scratch.flip_bit(&name, bit),
                None => drop(scratch.remove(&name)),
            }
        }
        true
    }

    /// Whether its worker has registered, and has lost no scratch files.
    pub(crate) fn is_registered(&self) -> bool {
        self.intact_incarnation.load(Relaxed) != 0
    }

    /// Whether this worker incarnation is running on this machine and has lost no scratch files.
    pub(crate) fn is_intact(&self, incarnation: u64) -> bool {
        incarnation != 0 && self.intact_incarnation.load(Relaxed) == incarnation
    }

    /// Whether this scratch file is a completely fetched entry of the worker's input cache.
    pub(crate) fn has_cached(&self, file: &str) -> bool {
        matches!(&self.kind, Kind::Worker { cached, .. } if lock(cached).contains(file))
    }

    /// The files that a worker's process has mapped.
    pub(crate) fn mappings(&self) -> Vec<String> {
        let Kind::Worker { process, .. } = &self.kind else { return Vec::new() };
        lock(process).iter().flat_map(|(_, scratch)| scratch.mappings()).collect()
    }

    /// A worker's scratch.
    pub(crate) fn scratch(&self) -> Option<&scratch::Memory> {
        match &self.kind {
            Kind::Worker { scratch, .. } => Some(scratch),
            Kind::Master { .. } => None,
        }
    }
}

/// Whether a scratch file is the finished output of an attempt.
fn is_output(file: &str) -> bool {
    file.ends_with("/segments") || file.ends_with("/part")
}

/// Numbers an operation on a worker's scratch. Returns the error with which it fails, if any.
fn strike_scratch(op: scratch::Op, file: &str) -> Option<std::io::Error> {
    let (verb, mishaps): (_, &[Mishap]) = match op {
        scratch::Op::Create => ("creates", &[Mishap::Error]),
        scratch::Op::Write(_) => ("writes", &[Mishap::Error]),
        scratch::Op::Map if is_output(file) => ("maps", &[Mishap::Error, Mishap::Damage]),
        scratch::Op::Map => ("maps", &[Mishap::Error]),
        _ => return None,
    };

    let mishap = moments::reach(here(), Layer::WorkerDisk, mishaps, || format!("{verb} its file {file}"))?;
    let cluster = Cluster::current()?;
    let machine = cluster.machine(here());
    if mishap == Mishap::Error {
        return Some(std::io::Error::other("the disk has failed"));
    }

    machine.intact_incarnation.store(0, Relaxed);
    let scratch = machine.scratch()?;
    let middle_bit = scratch.size(file).ok()? * 8 / 2;
    scratch.flip_bit(file, middle_bit);
    None
}

/// Settings of a healthy disk: realistic sync times and no errors. A power loss may still tear a batch.
pub(crate) fn calm() -> Faults {
    let us = Duration::from_micros;
    Faults { sync_min: us(200), sync_max: us(3_000), torn_batches: true, ..Faults::default() }
}
