//! A template is a process that has done the imports, and from which interpreters are forked. They start within
//! milliseconds, and share the pages of these libraries. `_worker/template.py` is the other side.
//!
//! For each request the template forks twice. The first process executes a supervisor, and the second, which is its
//! child, becomes the interpreter. Its code could kill that supervisor, so sandboxed code is not forked.
//!
//! A request has the format of `link`: the folder and the variables, each followed by a NUL. It carries the three
//! standard streams, and the supervisor's end of its socket.

use std::io::{self, Read as _};
use std::net::Shutdown;
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::process::Child;
use std::sync::Mutex;

use gristmill_engine::sync::lock;

use super::{Command, link};

/// The environment variable that makes an interpreter run as a template.
const VARIABLE: &str = "GRISTMILL_TEMPLATE";

/// The process starts with the first request, and again if it has ended. It runs the command of that request, so all
/// requests must be for the same program and arguments.
#[derive(Default)]
pub(crate) struct Template(Mutex<Option<Running>>);

struct Running {
    child: Child,
    socket: UnixStream,
}

impl Template {
    /// Requests a process and its supervisor, without waiting for them. If the template fails, it prints why on the
    /// standard error among `streams`, and `supervisor` is closed.
    pub(super) fn fork(
        &self,
        command: &Command,
        variables: &[u8],
        streams: [BorrowedFd<'_>; 3],
        supervisor: &UnixStream,
    ) -> io::Result<()> {
        let [input, output, error] = streams;
        let mut running = lock(&self.0);
        running.take_if(Running::has_ended);
        let running = match &mut *running {
            Some(running) => running,
            absent => absent.insert(Running::start(command, error)?),
        };

        let request = [command.folder.as_os_str().as_bytes(), b"\0", variables].concat();
        link::send(&running.socket, &request, &[input, output, error, supervisor.as_fd()])
    }
}

impl Running {
    fn start(command: &Command, error: BorrowedFd<'_>) -> io::Result<Self> {
        let (socket, theirs) = UnixStream::pair()?;
        // The command's own folder is removed with its process.
        let child = std::process::Command::new(&command.words[0])
            .args(&command.words[1..])
            .current_dir(&command.shipped)
            .env_clear()
            .envs(command.environment.iter().cloned())
            .env(VARIABLE, "1")
            .stdin(OwnedFd::from(theirs))
            .stdout(error.try_clone_to_owned()?)
            .stderr(error.try_clone_to_owned()?)
            .process_group(0)
            .spawn()?;
        Ok(Self { child, socket })
    }

    fn has_ended(&mut self) -> bool {
        !matches!(self.child.try_wait(), Ok(None))
    }
}

impl Drop for Running {
    /// Lets the template wait for its supervisors first, so that their processor time counts as this program's.
    fn drop(&mut self) {
        // Each step fails only if the template has ended already, or is about to be killed.
        let _ = self.socket.shutdown(Shutdown::Write);
        let _ = self.socket.set_read_timeout(Some(link::END_TIMEOUT));
        let _ = self.socket.read(&mut [0]);
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
