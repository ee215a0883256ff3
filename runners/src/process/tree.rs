//! Finds the descendants of this process in `/proc`, measures their resource usage, and kills them. The supervisor uses
//! this module to enforce the limits of a task.

use std::fs;
use std::path::Path;

use rustix::process::{Pid, Signal};

/// Total memory and threads of several processes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Use {
    /// Bytes of memory.
    pub(crate) memory: u64,
    /// Processes and threads.
    pub(crate) threads: u64,
}

/// Bound on the number of processes to scan. It is more than a task can have.
const MAX_PROCESSES: usize = 100_000;
/// Positions of `num_threads` and `rss` among the fields after the command name in proc_pid_stat(5).
const THREADS_FIELD: usize = 17;
const RESIDENT_PAGES_FIELD: usize = 21;

/// All descendants of this process, parents before children.
pub(crate) fn descendants() -> Vec<Pid> {
    descendants_of(rustix::process::getpid())
}

pub(super) fn descendants_of(process: Pid) -> Vec<Pid> {
    let mut pids = children(&[process]);
    let mut visited = 0;
    while visited < pids.len() && pids.len() < MAX_PROCESSES {
        let next = children(&pids[visited..]);
        visited = pids.len();
        pids.extend(next);
    }
    pids
}

/// The children of all threads of these processes.
fn children(parents: &[Pid]) -> Vec<Pid> {
    let mut pids = Vec::new();
    for pid in parents {
        let tasks_folder = format!("/proc/{}/task", pid.as_raw_nonzero());
        for task in super::readable_entries(Path::new(&tasks_folder)) {
            let text = fs::read_to_string(task.path().join("children")).unwrap_or_default();
            let numbers = text.split_ascii_whitespace().filter_map(|number| number.parse().ok());
            pids.extend(numbers.filter_map(Pid::from_raw));
        }
    }
    pids
}

/// The total resource usage of these processes. Memory is the resident size, so shared pages are counted once per
/// process. Processes that have ended are ignored.
pub(crate) fn used(pids: &[Pid]) -> Use {
    let page = rustix::param::page_size() as u64;
    let mut total = Use::default();
    for (threads, pages) in pids.iter().filter_map(|pid| stat(*pid)) {
        total.memory += pages * page;
        total.threads += threads;
    }
    total
}

/// Number of threads and of resident pages, from proc_pid_stat(5).
fn stat(pid: Pid) -> Option<(u64, u64)> {
    let text = fs::read_to_string(format!("/proc/{}/stat", pid.as_raw_nonzero())).ok()?;
    // Parse from the last `)`, because the command name before it may contain spaces and parentheses.
    let (_, after_name) = text.rsplit_once(')')?;
    let fields: Vec<&str> = after_name.split_ascii_whitespace().collect();

    let threads = fields.get(THREADS_FIELD)?.parse().ok()?;
    let resident_pages = fields.get(RESIDENT_PAGES_FIELD)?.parse().ok()?;
    Some((threads, resident_pages))
}

/// Total proportional set size (PSS) of these processes in bytes, excluding file-backed pages. A shared page is counted
/// only once. Slow. `None` if the kernel does not report PSS.
pub(crate) fn proportional(pids: &[Pid]) -> Option<u64> {
    // Skip processes without a PSS: they have exited and hold no memory, even if they are not reaped yet.
    let sizes: Vec<u64> = pids.iter().filter_map(|pid| proportional_size(*pid)).collect();
    if sizes.is_empty() {
        return None;
    }
    Some(sizes.iter().sum())
}

fn proportional_size(pid: Pid) -> Option<u64> {
    let text = fs::read_to_string(format!("/proc/{}/smaps_rollup", pid.as_raw_nonzero())).ok()?;
    let mut bytes = 0;
    for label in ["Pss_Anon:", "Pss_Shmem:"] {
        let value = text.lines().find_map(|line| line.strip_prefix(label))?;
        let digits = value.trim().strip_suffix("kB")?;
        let kibibytes: u64 = digits.trim().parse().ok()?;
        bytes += kibibytes.checked_mul(1024)?;
    }
    Some(bytes)
}

/// Number of processes and threads of the user that this process runs as.
pub(crate) fn threads_of_user() -> u64 {
    let uid = rustix::process::getuid().as_raw();
    let threads_if_ours = |entry: fs::DirEntry| {
        use std::os::unix::fs::MetadataExt;
        let number = entry.file_name().to_str()?.parse().ok()?;
        let pid = Pid::from_raw(number)?;
        let owner = entry.metadata().ok()?.uid();
        if owner != uid {
            return None;
        }

        let (threads, _) = stat(pid)?;
        Some(threads)
    };
    super::readable_entries(Path::new("/proc")).filter_map(threads_if_ours).sum()
}

/// Kills all descendants. First stops them all with SIGSTOP, so that none can fork while the others are being killed.
/// The caller must still reap them.
pub(crate) fn end_all() {
    /// Maximum rounds of finding and stopping new processes. Code that forks faster than we stop it will hit the
    /// process limit.
    const ROUNDS: usize = 100;
    let mut stopped = Vec::new();

    for _ in 0..ROUNDS {
        let new: Vec<Pid> = descendants().into_iter().filter(|pid| !stopped.contains(pid)).collect();
        if new.is_empty() {
            break;
        }
        for pid in &new {
            let _ = rustix::process::kill_process(*pid, Signal::STOP);
        }
        stopped.extend(new);
    }

    for pid in descendants() {
        let _ = rustix::process::kill_process(pid, Signal::KILL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn descendants_are_found_and_measured() {
        let mut child = std::process::Command::new("sh").args(["-c", "sleep 60 & wait"]).spawn().unwrap();
        let me = Pid::from_child(&child);
        let tree = || {
            let mut all = children(&[me]);
            all.push(me);
            all
        };
        while tree().len() < 2 {
            std::thread::sleep(std::time::Duration::from_millis(5));
        }
        assert!(descendants().len() >= 2);
        let used = used(&tree());
        assert_eq!(used.threads, 2);
        let shares = proportional(&tree()).unwrap();
        assert!(used.memory > 0 && shares > 0 && shares <= used.memory, "{used:?}, {shares}");
        assert!(threads_of_user() >= 3);
        tree().iter().for_each(|pid| rustix::process::kill_process(*pid, Signal::KILL).unwrap());
        child.wait().unwrap();
    }
}
