//! Runs a node as a background process. The process is killed when the test ends. If the test failed, the end of the
//! node's log is printed.

use std::fs::{self, File};
use std::os::unix::process::ExitStatusExt as _;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};

use crate::program::{Folder, tells_no_secret, until};

/// Bytes of the log that are printed after a failed test.
const SHOWN: usize = 6000;

/// Whether SIGSTOP has stopped a process.
pub(crate) fn is_stopped(pid: Pid) -> bool {
    let stat = fs::read_to_string(format!("/proc/{}/stat", pid.as_raw_nonzero())).unwrap_or_default();
    // proc_pid_stat(5): the state follows the name, which may contain any character.
    stat.rsplit_once(") ").is_some_and(|(_, state)| state.starts_with('T'))
}

/// A process, and the file with its standard error.
pub(crate) struct Process {
    child: Child,
    log: PathBuf,
}

impl Process {
    /// Runs a command, and writes its standard error to this file.
    pub(crate) fn of(mut command: Command, log: PathBuf) -> Self {
        let err = File::create(&log).unwrap();
        let child = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(err).spawn().unwrap();
        Self { child, log }
    }

    /// Runs `gristmill` with these arguments in a folder, and writes its log to `NAME.log` there.
    pub(crate) fn start(folder: &Folder, name: &str, arguments: &str) -> Self {
        Self::of(folder.gristmill(arguments), folder.path().join(format!("{name}.log")))
    }

    /// Everything in its log.
    pub(crate) fn said(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// Whether its log contains this text.
    pub(crate) fn has_said(&self, what: &str) -> bool {
        self.said().contains(what)
    }

    /// Waits until its log contains this text.
    pub(crate) fn says(&mut self, what: &str) {
        until(&format!("'{what}' in the log"), || {
            // Check this before reading the log, so that the last lines of a process that ends are not missed.
            let up = self.is_up();
            let said = self.has_said(what);
            assert!(said || up, "the process ended before it logged '{what}': {}", self.said());
            said
        });
    }

    /// Waits until the node is ready, and returns its address.
    pub(crate) fn ready(&mut self) -> String {
        self.says(" is ready\n");
        let said = self.said();
        let at = said.lines().find_map(|line| line.strip_suffix(" is ready")?.rsplit_once(" at "));
        at.map(|(_, at)| at.to_string()).unwrap_or_else(|| panic!("the ready line has no address: {said}"))
    }

    /// Whether the process runs.
    pub(crate) fn is_up(&mut self) -> bool {
        self.child.try_wait().unwrap().is_none()
    }

    pub(crate) fn pid(&self) -> Pid {
        Pid::from_child(&self.child)
    }

    pub(crate) fn signal(&self, signal: Signal) {
        // The process may have ended already.
        let _ = kill_process(self.pid(), signal);
    }

    /// Waits until the process ends. Returns its exit code, or the signal that ended it as a negative number.
    pub(crate) fn ended(&mut self) -> Option<i32> {
        until("the process to end", || !self.is_up());
        let status = self.child.wait().unwrap();
        status.code().or_else(|| status.signal().map(|signal| -signal))
    }

    /// Sends SIGKILL, and waits until the process has ended.
    pub(crate) fn kill(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
        if !std::thread::panicking() {
            tells_no_secret(&self.said());
        }
        if std::thread::panicking() {
            let said = self.said();
            let from = (said.len().saturating_sub(SHOWN)..=said.len()).find(|at| said.is_char_boundary(*at));
            eprintln!("--- {}:\n{}", self.log.display(), &said[from.unwrap_or(0)..]);
        }
    }
}
