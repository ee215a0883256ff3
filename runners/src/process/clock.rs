//! Reads the CPU time of another process, with nanosecond resolution. `/proc` reports it only in clock ticks, and is
//! far slower to read.

// rustix cannot read the clocks of other processes.
#![allow(unsafe_code)]

use std::time::Duration;

use rustix::process::Pid;

/// The CPU time of all threads of the process, including finished ones. `None` once the process is gone.
pub(super) fn processor_time(process: Pid) -> Option<Duration> {
    let mut clock = 0;
    let mut time = libc::timespec::default();
    // SAFETY: both calls only write to these two variables.
    let is_read = unsafe {
        libc::clock_getcpuclockid(process.as_raw_nonzero().get(), &raw mut clock) == 0
            && libc::clock_gettime(clock, &raw mut time) == 0
    };
    if !is_read {
        return None;
    }
    Some(Duration::new(time.tv_sec as u64, time.tv_nsec as u32))
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn the_time_grows_with_the_least_work_and_ends_with_its_process() {
        let mut child = Command::new("cat").stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let pid = Pid::from_child(&child);
        let mut echoed = || {
            child.stdin.as_mut().unwrap().write_all(b"a").unwrap();
            child.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
            processor_time(pid).unwrap()
        };
        let before = echoed();
        assert!((0..10_000).any(|_| echoed() > before));
        child.wait().unwrap();
        assert_eq!(processor_time(pid), None);
    }
}
