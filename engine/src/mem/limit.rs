//! Reads this process's memory limit and peak memory use from the files of `/proc` and of the control groups, and
//! from `ulimit`.

#![expect(clippy::disallowed_methods, reason = "the kernel reports memory in files")]

use std::fs;
use std::path::{Path, PathBuf};

use rustix::process::{Resource, getrlimit};

/// Minimum memory that a job can be given, in bytes.
pub const MIN_MEMORY: u64 = 16 << 20;
/// The memory that is assumed if the system reports no limit, in bytes.
const FALLBACK_MEMORY: u64 = 2 << 30;

/// The memory that this process may use, in bytes.
pub fn total_bytes() -> u64 {
    let physical = limit(Path::new("/")).unwrap_or(FALLBACK_MEMORY);

    // These limits also count memory that is reserved and never used, such as the spare capacity of a buffer.
    let reservable = [Resource::Data, Resource::As].into_iter().filter_map(|resource| getrlimit(resource).current);
    reservable.map(|bytes| bytes / 2).fold(physical, u64::min)
}

/// Half of the memory that this process may use.
pub fn half() -> u64 {
    (total_bytes() / 2).max(MIN_MEMORY)
}

/// The most memory that this process has held at once, in bytes.
pub fn peak() -> Option<u64> {
    let status = fs::read_to_string("/proc/self/status").ok()?;
    kibibytes(&status, "VmHWM:")
}

/// The lowest of the machine's memory and the limits of this process's control groups.
fn limit(root: &Path) -> Option<u64> {
    let meminfo = fs::read_to_string(root.join("proc/meminfo")).unwrap_or_default();
    let machine = kibibytes(&meminfo, "MemTotal:");
    let group_limits = groups(root).into_iter().filter_map(|path| read_number(&path));
    group_limits.chain(machine).min()
}

fn read_number(path: &Path) -> Option<u64> {
    let text = fs::read_to_string(path).ok()?;
    text.trim().parse().ok()
}

/// Paths of the memory limit files of this process's control group and all its ancestors, for both cgroup v1 and v2. In
/// a container, the group's path may be the one on the host, which does not exist inside the container; the limit is
/// then in the topmost folder.
fn groups(root: &Path) -> Vec<PathBuf> {
    let base = root.join("sys/fs/cgroup");
    let mut files = vec![base.join("memory.max"), base.join("memory/memory.limit_in_bytes")];

    let text = fs::read_to_string(root.join("proc/self/cgroup")).unwrap_or_default();
    for line in text.lines() {
        let mut fields = line.splitn(3, ':').skip(1);
        let Some(controllers) = fields.next() else { continue };
        let Some(group) = fields.next() else { continue };
        let (base, file) = match controllers {
            "" => (base.clone(), "memory.max"),
            other if other.split(',').any(|c| c == "memory") => (base.join("memory"), "memory.limit_in_bytes"),
            _ => continue,
        };

        for ancestor in Path::new(group).ancestors() {
            let relative = ancestor.strip_prefix("/").unwrap_or(ancestor);
            if !relative.as_os_str().is_empty() {
                files.push(base.join(relative).join(file));
            }
        }
    }
    files
}

/// The number after `label` in a file of /proc, converted from KiB to bytes.
fn kibibytes(text: &str, label: &str) -> Option<u64> {
    let rest = text.lines().find_map(|line| line.strip_prefix(label))?;
    let digits = rest.trim().strip_suffix("kB")?;
    let number: u64 = digits.trim().parse().ok()?;
    number.checked_mul(1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit_of(files: &[(&str, &str)]) -> Option<u64> {
        let root = tempfile::tempdir().unwrap();
        for (path, text) in files {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        limit(root.path())
    }

    #[test]
    fn the_lowest_limit_applies() {
        let machine = ("proc/meminfo", "MemFree: 1 kB\nMemTotal:       1000 kB\n");
        assert_eq!(limit_of(&[]), None);
        assert_eq!(limit_of(&[machine]), Some(1_024_000));
        let ours = ("proc/self/cgroup", "0::/a/b\n");
        let none = ("sys/fs/cgroup/a/b/memory.max", "max\n");
        assert_eq!(limit_of(&[machine, ours, none]), Some(1_024_000));
        assert_eq!(limit_of(&[machine, ours, none, ("sys/fs/cgroup/a/memory.max", "5000\n")]), Some(5000));
        assert_eq!(limit_of(&[machine, ours, ("sys/fs/cgroup/memory.max", "700")]), Some(700));
        let first = ("proc/self/cgroup", "7:cpu:/x\n3:cpuset,memory:/docker/1f:2\n");
        let docker = ("sys/fs/cgroup/memory/docker/1f:2/memory.limit_in_bytes", "4096\n");
        assert_eq!(limit_of(&[machine, first, docker]), Some(4096));
        let container = ("sys/fs/cgroup/memory/memory.limit_in_bytes", "8192\n");
        assert_eq!(limit_of(&[machine, first, container]), Some(8192));
        let unlimited = ("sys/fs/cgroup/memory/memory.limit_in_bytes", "9223372036854771712\n");
        assert_eq!(limit_of(&[machine, first, unlimited]), Some(1_024_000));
    }

    #[test]
    fn peak_and_half_are_plausible() {
        assert!(peak().unwrap() > 1 << 16);
        assert!(half() >= MIN_MEMORY);
    }
}
