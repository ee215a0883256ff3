//! Metrics of this process from /proc (see proc(5)), with the standard names of Prometheus client libraries.
//!
//! The collector in the `prometheus` crate is not used, because it counts CPU time in whole seconds only, and would add
//! a second /proc parser to the build.

use std::fs;

use prometheus::{Error, Registry};
use rustix::param::{clock_ticks_per_second, page_size};
use rustix::process::{Resource, getrlimit};

use super::table;

/// Adds these metrics to a page. Values that cannot be read are left out.
pub(super) fn put(page: &Registry) -> Result<(), Error> {
    let stat = fs::read_to_string("/proc/self/stat").unwrap_or_default();
    if let Some(Stat { cpu, threads, started, size, resident }) = read(&stat) {
        let ticks = clock_ticks_per_second() as f64;
        table::CPU.put_value(page, cpu as f64 / ticks)?;
        table::THREADS.put_value(page, threads as f64)?;
        table::VIRTUAL.put_value(page, size as f64)?;
        table::RESIDENT.put_value(page, resident as f64 * page_size() as f64)?;
        if let Some(booted) = booted() {
            table::STARTED.put_value(page, booted + started as f64 / ticks)?;
        }
    }

    if let Ok(open) = fs::read_dir("/proc/self/fd") {
        // Exclude the descriptor that `read_dir` itself has opened.
        table::OPEN_FILES.put_value(page, open.count().saturating_sub(1) as f64)?;
    }

    let limit = getrlimit(Resource::Nofile).current;
    table::MAX_FILES.put_value(page, limit.map_or(f64::INFINITY, |limit| limit as f64))
}

/// Values from /proc/self/stat: `cpu` in ticks, `started` in ticks since boot, `size` in bytes, `resident` in pages.
#[derive(Debug, PartialEq, Eq)]
struct Stat {
    cpu: u64,
    threads: u64,
    started: u64,
    size: u64,
    resident: u64,
}

fn read(stat: &str) -> Option<Stat> {
    // The second field is the program's name in parentheses, which may itself contain parentheses.
    let (_, after_name) = stat.rsplit_once(')')?;
    let fields: Vec<&str> = after_name.split_whitespace().collect();
    // `number` is the field's number in proc(5). `fields` starts at field 3.
    let field = |number: usize| fields.get(number - 3)?.parse::<u64>().ok();
    let user_ticks = field(14)?;
    let system_ticks = field(15)?;
    let cpu = user_ticks + system_ticks;
    let threads = field(20)?;
    Some(Stat { cpu, threads, started: field(22)?, size: field(23)?, resident: field(24)? })
}

/// When the machine was booted, in seconds since 1970.
fn booted() -> Option<f64> {
    let stat = fs::read_to_string("/proc/stat").ok()?;
    let boot_time = stat.lines().find_map(|line| line.strip_prefix("btime "))?;
    boot_time.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parentheses_in_the_programs_name_do_not_shift_fields() {
        let stat =
            "7 (a) b (c) S 1 7 7 0 -1 4194560 100 0 0 0 150 50 0 0 20 0 12 0 9000 1048576 256 18446744073709551615 1 1";
        assert_eq!(read(stat), Some(Stat { cpu: 200, threads: 12, started: 9000, size: 1 << 20, resident: 256 }));
        assert_eq!(read("7 (a) S 1"), None);
        assert_eq!(read(""), None);
    }
}
