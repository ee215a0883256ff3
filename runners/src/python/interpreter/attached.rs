//! An interpreter that has no supervisor, and exchanges frames over a socket. It is either the interpreter of
//! `--debug`, which owns the terminal, or the user's own Python process, which started the job.

use std::io::{self, Read as _, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::Child;

use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::io::{Errno, FdFlags};

use crate::process::Command;

/// Longest wait before checking whether the job was stopped.
const POLL_INTERVAL: Timespec = Timespec { tv_sec: 0, tv_nsec: 100_000_000 };

/// The connection to an attached interpreter. Dropping it kills the interpreter if this process started it.
pub(crate) struct Attached {
    socket: UnixStream,
    child: Option<Child>,
    pub(crate) has_ended: bool,
}

impl Attached {
    /// Connects to an interpreter that listens at `path`, and sends it the NUL-terminated path of its working folder.
    pub(crate) fn connect(path: &Path, folder: &Path) -> io::Result<Self> {
        let mut socket = UnixStream::connect(path)?;
        socket.write_all(&[folder.as_os_str().as_bytes(), b"\0"].concat())?;
        Self::over(socket, None)
    }

    /// Starts an interpreter with the standard streams of this process.
    pub(crate) fn start(command: &Command) -> io::Result<Self> {
        let (ours, theirs) = UnixStream::pair()?;
        rustix::io::fcntl_setfd(&theirs, FdFlags::empty())?;
        let mut python = std::process::Command::new(&command.words[0]);
        python.args(&command.words[1..]).current_dir(&command.folder);
        python.env_clear().envs(command.environment.iter().cloned());
        if let Some(terminal) = std::env::var_os("TERM") {
            python.env("TERM", terminal);
        }
        python.env("GRISTMILL_DEBUG", theirs.as_raw_fd().to_string());

        let child = python.spawn()?;
        Self::over(ours, Some(child))
    }

    fn over(socket: UnixStream, child: Option<Child>) -> io::Result<Self> {
        let attached = Self { socket, child, has_ended: false };
        attached.socket.set_nonblocking(true)?;
        Ok(attached)
    }

    /// Sends input and reads the output that is available. Returns how many bytes were sent.
    pub(crate) fn exchange(&mut self, input: &[u8], out: &mut Vec<u8>) -> usize {
        let wanted = if input.is_empty() { PollFlags::IN } else { PollFlags::IN | PollFlags::OUT };
        let polled = rustix::event::poll(&mut [PollFd::new(&self.socket, wanted)], Some(&POLL_INTERVAL));
        // Ignore a write error: on a closed socket, the read below fails too.
        let sent = self.socket.write(input).unwrap_or(0);
        let read = self.socket.read_to_end(out);
        let is_open = read.is_err_and(|e| e.kind() == io::ErrorKind::WouldBlock);
        self.has_ended = !is_open || polled.is_err_and(|e| e != Errno::INTR);
        sent
    }
}

impl Drop for Attached {
    fn drop(&mut self) {
        if let Some(child) = &mut self.child {
            // The child may have exited already.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}
