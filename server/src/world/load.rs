//! Measures the load of a worker's container, or else of its machine, for the list of workers.
//!
//! A container sees its own control group at the root of `/sys/fs/cgroup`. Sources: the kernel's
//! `Documentation/admin-guide/cgroup-v2.rst`, `cgroup-v1/cpuacct.rst` and `cgroup-v1/memory.rst`; proc_stat(5).

use std::fs;
use std::path::Path;
use std::sync::{Arc, Mutex, Weak};
use std::thread;
use std::time::{Duration, Instant};

use gristmill_engine::mem::limit;
use gristmill_engine::scratch::Scratch;
use gristmill_engine::sync::lock;
use gristmill_proto::v1::WorkerLoad;

/// Time between two measurements.
const INTERVAL: Duration = Duration::from_secs(1);
/// Microseconds of the unit of `/proc/stat`, which is 10 ms on all supported architectures.
const TICK_MICROS: u64 = 10_000;

type Latest = Mutex<Option<WorkerLoad>>;

/// Measures in a thread of its own, because a failing disk may block. The thread ends when this is dropped.
pub(super) struct Gauge(Arc<Latest>);

impl Gauge {
    pub(super) fn start(scratch: Arc<dyn Scratch>) -> Self {
        let latest = Arc::default();
        let weak = Arc::downgrade(&latest);
        // If the thread cannot start, the worker reports no load.
        let _ = thread::Builder::new().name("load".into()).spawn(move || measure(&weak, &*scratch));
        Self(latest)
    }

    pub(super) fn latest(&self) -> Option<WorkerLoad> {
        *lock(&self.0)
    }
}

fn measure(latest: &Weak<Latest>, scratch: &dyn Scratch) {
    let root = Path::new("/");
    let cores = thread::available_parallelism().map_or(1, |cores| cores.get() as u32);
    let memory_bytes = limit::total_bytes();

    loop {
        let began = Instant::now();
        let busy_before = busy_micros(root).unwrap_or(0);
        thread::sleep(INTERVAL);

        let busy = busy_micros(root).unwrap_or(0).saturating_sub(busy_before);
        let elapsed_ms = began.elapsed().as_millis().max(1) as u64;
        let load = WorkerLoad {
            busy_millicores: u32::try_from(busy / elapsed_ms).unwrap_or(u32::MAX),
            cores,
            used_memory_bytes: used_memory(root).unwrap_or(0),
            memory_bytes,
            free_scratch_bytes: scratch.free(),
        };

        let Some(latest) = latest.upgrade() else { return };
        *lock(&latest) = Some(load);
    }
}

/// The number after `label` at the start of a line of this file.
fn number(root: &Path, file: &str, label: &str) -> Option<u64> {
    let text = fs::read_to_string(root.join(file)).ok()?;
    let rest = text.lines().find_map(|line| line.strip_prefix(label))?;
    rest.split_whitespace().next()?.parse().ok()
}

/// Processor time so far.
fn busy_micros(root: &Path) -> Option<u64> {
    if let Some(micros) = number(root, "sys/fs/cgroup/cpu.stat", "usage_usec ") {
        return Some(micros);
    }
    if let Some(nanos) = number(root, "sys/fs/cgroup/cpuacct/cpuacct.usage", "") {
        return Some(nanos / 1000);
    }

    // The first three figures are user, nice and system time.
    let stat = fs::read_to_string(root.join("proc/stat")).ok()?;
    let ticks = stat.split_whitespace().skip(1).take(3).map(|ticks| ticks.parse::<u64>().ok());
    Some(ticks.sum::<Option<u64>>()? * TICK_MICROS)
}

/// In a container this is the working set, by which Kubernetes evicts pods.
fn used_memory(root: &Path) -> Option<u64> {
    let groups = [
        ("sys/fs/cgroup/memory.current", "sys/fs/cgroup/memory.stat", "inactive_file "),
        ("sys/fs/cgroup/memory/memory.usage_in_bytes", "sys/fs/cgroup/memory/memory.stat", "total_inactive_file "),
    ];
    for (usage, stat, label) in groups {
        if let Some(bytes) = number(root, usage, "") {
            return Some(bytes.saturating_sub(number(root, stat, label).unwrap_or(0)));
        }
    }

    let total_kib = number(root, "proc/meminfo", "MemTotal:")?;
    let available_kib = number(root, "proc/meminfo", "MemAvailable:")?;
    Some(total_kib.saturating_sub(available_kib) << 10)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_control_group_takes_precedence_over_the_machine() {
        let root = tempfile::tempdir().unwrap();
        let measured_after = |files: &[(&str, &str)]| {
            for (name, text) in files {
                let path = root.path().join(name);
                fs::create_dir_all(path.parent().unwrap()).unwrap();
                fs::write(path, text).unwrap();
            }
            (busy_micros(root.path()), used_memory(root.path()))
        };

        assert_eq!(measured_after(&[]), (None, None));
        let machine = [("proc/stat", "cpu  1 2 3 400 5\n"), ("proc/meminfo", "MemTotal:  9 kB\nMemAvailable: 7 kB\n")];
        assert_eq!(measured_after(&machine), (Some(60_000), Some(2048)));

        let version_1 = [
            ("sys/fs/cgroup/cpuacct/cpuacct.usage", "8000\n"),
            ("sys/fs/cgroup/memory/memory.usage_in_bytes", "900\n"),
            ("sys/fs/cgroup/memory/memory.stat", "inactive_file 1\ntotal_inactive_file 100\n"),
        ];
        assert_eq!(measured_after(&version_1), (Some(8), Some(800)));

        let version_2 = [
            ("sys/fs/cgroup/cpu.stat", "usage_usec 77\nuser_usec 70\n"),
            ("sys/fs/cgroup/memory.current", "500\n"),
            ("sys/fs/cgroup/memory.stat", "anon 400\ninactive_file 50\n"),
        ];
        assert_eq!(measured_after(&version_2), (Some(77), Some(450)));
    }
}
