//! Starts the process of user code: it inherits no open files and no signal settings from this program, and gets its own
//! limits.
//!
//! As with posix_spawn(3), the child shares the supervisor's memory until exec. We cannot use posix_spawn itself,
//! because it cannot set limits. Before exec the child may only make system calls. It must not allocate, since another
//! thread may hold any lock.

#![allow(unsafe_code)]

use std::ffi::{CStr, CString, c_char, c_int, c_void};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use rustix::io::Errno;
use rustix::process::{Pid, Resource, Rlimit, Signal, WaitOptions};

/// Size in bytes of the child's stack before exec. Space for a copy of the argument list is added to this.
const STACK: usize = 64 << 10;

/// A limit on a resource.
pub(crate) type Bound = (Resource, Rlimit);

/// Resets inherited state: unblocks all signals, restores the default action of SIGCHLD, and marks all descriptors but
/// the standard streams close-on-exec.
pub(crate) fn reset_inherited_state() -> io::Result<()> {
    // SAFETY: the set is initialised by `sigemptyset`, the disposition is the default one, and close-on-exec is a
    // descriptor flag that only the kernel reads.
    let result = unsafe {
        let mut empty_set = std::mem::zeroed();
        libc::sigemptyset(&raw mut empty_set);
        libc::sigprocmask(libc::SIG_SETMASK, &raw const empty_set, std::ptr::null_mut());
        libc::signal(libc::SIGCHLD, libc::SIG_DFL);
        libc::syscall(libc::SYS_close_range, 3, libc::c_uint::MAX, libc::CLOSE_RANGE_CLOEXEC)
    };

    if result == 0 {
        return Ok(());
    }

    // Kernels before 5.11 do not support the flag.
    for entry in std::fs::read_dir("/proc/self/fd")?.flatten() {
        let fd = entry.file_name().to_str().and_then(|name| name.parse::<libc::c_int>().ok());
        if let Some(fd) = fd
            && fd > libc::STDERR_FILENO
        {
            // SAFETY: the call sets a flag, and fails if the descriptor is closed.
            unsafe { libc::fcntl(fd, libc::F_SETFD, libc::FD_CLOEXEC) };
        }
    }
    Ok(())
}

/// A program, with the settings that all its processes share.
pub(crate) struct Program {
    words: Vec<CString>,
    folder: CString,
    limits: Vec<Bound>,
    /// The child's stack before exec. `u128` gives it the required alignment.
    stack: Vec<u128>,
}

/// The data that a new process reads before exec. The process sets `failed` if it cannot execute the program.
struct Start<'s> {
    arguments: Vec<*const c_char>,
    environment: Vec<*const c_char>,
    streams: &'s [OwnedFd; 3],
    folder: &'s CStr,
    limits: &'s [Bound],
    failed: Option<Errno>,
}

impl Program {
    /// Returns `None` if `words` is empty, or if a word or the folder contains NUL.
    pub(crate) fn new(words: &[String], folder: &Path, limits: Vec<Bound>) -> Option<Self> {
        let words: Vec<CString> = words.iter().map(|word| CString::new(word.as_str()).ok()).collect::<Option<_>>()?;
        let folder = CString::new(folder.as_os_str().as_bytes()).ok()?;
        if words.is_empty() {
            return None;
        }

        let stack = vec![0; STACK / size_of::<u128>() + words.len()];
        Some(Self { words, folder, limits, stack })
    }

    /// Starts a process in a new process group. The process is killed when the calling thread ends. The program is
    /// looked up in the caller's `PATH`. `environment` has a NUL after each `NAME=VALUE`.
    pub(crate) fn start(&mut self, environment: &[u8], streams: &[OwnedFd; 3]) -> Result<Pid, Errno> {
        let variables = environment.split_inclusive(|byte| *byte == 0).flat_map(CStr::from_bytes_with_nul);
        let mut start = Start {
            arguments: null_terminated(self.words.iter().map(CString::as_c_str)),
            environment: null_terminated(variables),
            streams,
            folder: &self.folder,
            limits: &self.limits,
            failed: None,
        };

        let top = self.stack.as_mut_ptr_range().end;
        let flags = libc::CLONE_VM | libc::CLONE_VFORK | libc::SIGCHLD;

        // SAFETY: this thread is suspended until the process has executed its program or has exited, so the process is the
        // only user of `start` and of the stack, which grows downwards from `top`.
        let pid = unsafe { libc::clone(execute, top.cast(), flags, (&raw mut start).cast()) };
        let pid = Pid::from_raw(pid.max(0)).ok_or_else(last_error)?;
        let Some(error) = start.failed else { return Ok(pid) };
        let _ = rustix::process::waitpid(Some(pid), WaitOptions::empty());
        Err(error)
    }
}

/// A list of pointers in the form that execve(2) takes.
fn null_terminated<'s>(strings: impl Iterator<Item = &'s CStr>) -> Vec<*const c_char> {
    let mut pointers: Vec<_> = strings.map(CStr::as_ptr).collect();
    pointers.push(std::ptr::null());
    pointers
}

/// Entry point of the child. Returns, with the child's exit code, only if the program cannot be executed.
extern "C" fn execute(start: *mut c_void) -> c_int {
    // SAFETY: the pointer is the `Start` of `Program::start`, which does not use it until the child has called exec or
    // exited.
    let start = unsafe { &mut *start.cast::<Start<'_>>() };
    if let Err(error) = prepare(start) {
        start.failed = Some(error);
        return libc::EXIT_FAILURE;
    }

    // SAFETY: both lists hold C strings and end with a null pointer, and `arguments` has at least the program's
    // name. The child has its own copy of the signal handlers. Neither call allocates.
    unsafe {
        libc::signal(libc::SIGPIPE, libc::SIG_DFL);
        libc::execvpe(start.arguments[0], start.arguments.as_ptr(), start.environment.as_ptr());
    }
    start.failed = Some(last_error());
    libc::EXIT_FAILURE
}

fn prepare(start: &Start<'_>) -> Result<(), Errno> {
    let [input, output, error] = start.streams;
    rustix::stdio::dup2_stdin(input)?;
    rustix::stdio::dup2_stdout(output)?;
    rustix::stdio::dup2_stderr(error)?;
    rustix::process::chdir(start.folder)?;
    rustix::process::setpgid(None, None)?;
    rustix::process::set_parent_process_death_signal(Some(Signal::KILL))?;
    for (resource, limit) in start.limits {
        rustix::process::setrlimit(*resource, *limit)?;
    }
    Ok(())
}

fn last_error() -> Errno {
    Errno::from_io_error(&io::Error::last_os_error()).unwrap_or(Errno::INVAL)
}
