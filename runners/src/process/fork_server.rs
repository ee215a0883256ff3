//! The supervisor's side of a fork server: a program that loads its libraries once, and forks for each request. Each task
//! still gets a process of its own. `streaming/mrjob.py` has the other side.
//!
//! The server's standard input is a socket, on which it receives requests in the format of `link`. When a forked
//! process ends, the server replies with a 32-bit integer: the exit code, or the negated signal number. The server runs
//! in the sandbox, and is not trusted.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;

use rustix::net::RecvFlags;
use rustix::process::Pid;

use super::link;
use super::plan::End;

/// A running fork server.
pub(super) struct ForkServer {
    pub(super) pid: Pid,
    socket: UnixStream,
}

impl ForkServer {
    /// Wraps the server process `pid`, which holds the other end of `socket`.
    pub(super) fn new(pid: Pid, socket: UnixStream) -> Self {
        Self { pid, socket }
    }

    /// Asks the server to fork a process with this environment and these standard streams.
    pub(super) fn fork(&self, environment: &[u8], streams: &[OwnedFd; 3]) -> io::Result<()> {
        self.socket.set_write_timeout(Some(link::END_TIMEOUT))?;
        let descriptors = streams.each_ref().map(AsFd::as_fd);
        link::send(&self.socket, environment, &descriptors)
    }

    /// How the forked process ended, if the server has reported it. Does not block.
    pub(super) fn end(&self) -> Option<End> {
        let mut status = [0; 4];
        let (received, _) = rustix::net::recv(&self.socket, &mut status[..], RecvFlags::DONTWAIT).ok()?;
        if received != status.len() {
            return None;
        }
        let status = i32::from_le_bytes(status);
        Some(if status < 0 { End::Signal(status.saturating_neg()) } else { End::Code(status) })
    }
}

/// Becomes readable when the forked process or the server has ended.
impl AsFd for ForkServer {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}
