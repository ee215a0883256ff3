//! The socket between this program and a supervisor. User code does not inherit it.
//!
//! Requests go to the supervisor, each prefixed with its length: first the plan, then an environment with three pipes
//! for each process to start. Reports come back as lines of JSON. Closing the socket ends the supervisor and all its
//! processes.

use std::io::{self, IoSlice, IoSliceMut, Read};
use std::mem::MaybeUninit;
use std::net::Shutdown;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::io::{Errno, retry_on_intr};
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage, SendFlags,
};

use super::plan::{Plan, SupervisorReport};
use super::{Command, supervisor};

/// Maximum size of a request in bytes. It exceeds every system's limit on a process's arguments and environment.
const MAX_REQUEST: usize = 64 << 20;
/// Timeout for a supervisor to end all processes.
pub(super) const END_TIMEOUT: Duration = Duration::from_secs(10);

/// The parent's handle to a supervisor. Dropping it ends the supervisor and all its processes.
pub(super) struct Supervisor {
    child: Option<Child>,
    socket: UnixStream,
    /// Received bytes that have not been parsed into reports yet.
    inbox: Vec<u8>,
    /// Whether the supervisor has exited.
    pub(super) gone: bool,
}

impl Supervisor {
    /// Starts a supervisor for the processes of a command.
    pub(super) fn start(command: &Command) -> io::Result<Self> {
        let (mut supervisor, theirs) = Self::unstarted()?;
        // Pass on the command's `PATH`, because the supervisor looks up the program in its own `PATH`.
        let path = command.environment.iter().filter(|(name, _)| name == "PATH").cloned();
        let child = std::process::Command::new("/proc/self/exe")
            .arg0("gristmill")
            .arg(supervisor::COMMAND)
            .env_clear()
            .envs(path)
            .stdin(OwnedFd::from(theirs))
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .process_group(0)
            .spawn()?;
        supervisor.child = Some(child);
        supervisor.send_plan(command)?;
        Ok(supervisor)
    }

    /// A handle, and the socket with which another process must start its supervisor.
    pub(super) fn unstarted() -> io::Result<(Self, UnixStream)> {
        let (socket, theirs) = UnixStream::pair()?;
        Ok((Self { child: None, socket, inbox: Vec::new(), gone: false }, theirs))
    }

    pub(super) fn send_plan(&self, command: &Command) -> io::Result<()> {
        let plan = Plan {
            words: command.words.clone(),
            folder: command.folder.clone(),
            sandbox: command.sandbox.clone(),
            limits: command.limits,
            forks: command.forks,
        };
        self.request(&serde_json::to_vec(&plan)?, &[])
    }

    /// The supervisor's process id. `None` if a template has started the supervisor.
    pub(super) fn pid(&self) -> Option<rustix::process::Pid> {
        self.child.as_ref().map(rustix::process::Pid::from_child)
    }

    pub(super) fn request(&self, payload: &[u8], streams: &[BorrowedFd<'_>]) -> io::Result<()> {
        send(&self.socket, payload, streams)
    }

    /// The next report that has arrived. Does not wait.
    pub(super) fn report(&mut self) -> Option<SupervisorReport> {
        loop {
            if let Some(end) = memchr::memchr(b'\n', &self.inbox) {
                let report = serde_json::from_slice(&self.inbox[..end]);
                self.inbox.drain(..=end);
                return report.ok();
            }

            let mut block = [0; 256];
            match retry_on_intr(|| rustix::net::recv(&self.socket, &mut block[..], RecvFlags::DONTWAIT)) {
                Ok((n @ 1.., _)) => self.inbox.extend_from_slice(&block[..n]),
                Err(Errno::AGAIN) => return None,
                Ok(_) | Err(_) => {
                    self.gone = true;
                    return None;
                }
            }
        }
    }

    /// Ends the supervisor and all its processes.
    pub(super) fn end(&mut self) {
        let _ = self.socket.shutdown(Shutdown::Write);
        let begun = Instant::now();
        while !self.gone {
            let Some(remaining) = END_TIMEOUT.checked_sub(begun.elapsed()) else {
                if let Some(child) = &mut self.child {
                    let _ = child.kill();
                }
                self.gone = true;
                return;
            };
            let remaining = Timespec::try_from(remaining).ok();
            let _ = rustix::event::poll(&mut [PollFd::new(&self.socket, PollFlags::IN)], remaining.as_ref());
            self.discard_reports();
        }
    }

    fn discard_reports(&mut self) {
        while self.report().is_some() {}
    }
}

/// Becomes readable when a report arrives or the supervisor exits.
impl AsFd for Supervisor {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

impl Drop for Supervisor {
    fn drop(&mut self) {
        self.end();
        if let Some(child) = &mut self.child {
            let _ = child.wait();
        }
    }
}

/// Sends a length-prefixed request, with up to four descriptors.
pub(super) fn send(socket: &UnixStream, payload: &[u8], streams: &[BorrowedFd<'_>]) -> io::Result<()> {
    if payload.len() > MAX_REQUEST {
        return Err(Errno::TOOBIG.into());
    }

    let length = (payload.len() as u32).to_le_bytes();
    let message = [&length[..], payload].concat();
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(4))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    control.push(SendAncillaryMessage::ScmRights(streams));
    let bytes = [IoSlice::new(&message)];
    let sent = retry_on_intr(|| rustix::net::sendmsg(socket, &bytes, &mut control, SendFlags::NOSIGNAL))?;
    send_all(socket, &message[sent..])
}

/// Waits for a request, in the supervisor. Returns its payload and its descriptors; fails once the socket is closed.
pub(super) fn receive(mut socket: &UnixStream) -> io::Result<(Vec<u8>, Vec<OwnedFd>)> {
    let mut length = [0; 4];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(3))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let received =
        rustix::net::recvmsg(socket, &mut [IoSliceMut::new(&mut length)], &mut control, RecvFlags::CMSG_CLOEXEC)?;
    let mut streams = Vec::new();
    for message in control.drain() {
        if let RecvAncillaryMessage::ScmRights(fds) = message {
            streams.extend(fds);
        }
    }

    socket.read_exact(&mut length[received.bytes..])?;
    let payload_len = u32::from_le_bytes(length) as usize;
    let mut payload = vec![0; payload_len.min(MAX_REQUEST)];
    socket.read_exact(&mut payload)?;
    Ok((payload, streams))
}

/// Sends reports from the supervisor in one buffer, so that they arrive together.
pub(super) fn report(socket: &UnixStream, reports: &[SupervisorReport]) -> io::Result<()> {
    let mut lines = Vec::new();
    for report in reports {
        serde_json::to_writer(&mut lines, report)?;
        lines.push(b'\n');
    }
    send_all(socket, &lines)
}

fn send_all(socket: &UnixStream, mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        let sent = retry_on_intr(|| rustix::net::send(socket, bytes, SendFlags::NOSIGNAL))?;
        bytes = &bytes[sent..];
    }
    Ok(())
}
