//! Writes results to standard output. Bypasses the standard library's line buffering, and lets a signal interrupt a
//! write that is blocked on a slow reader.

use std::fs::{File, OpenOptions};
use std::io::{self, BufWriter, IsTerminal, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileTypeExt, OpenOptionsExt};
use std::sync::atomic::{AtomicBool, Ordering};

use gristmill_engine::error::Error;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;

use super::closed_stdout;
use super::failure::Failure;
use crate::cli::signals;

/// Size of the write buffer, in bytes.
const BUFFER: usize = 256 << 10;
/// Number of bytes that can be written without blocking once `poll` reports a pipe as writable.
const PIPE_BUF: usize = 4096;
/// Interval at which a blocked write checks whether the job was asked to stop.
const POLL_INTERVAL: Timespec = Timespec { tv_sec: 0, tv_nsec: 50_000_000 };

/// Whether anything was written.
static BEGUN: AtomicBool = AtomicBool::new(false);

/// Opens standard output for results. Small writes are buffered, and large ones bypass the buffer.
pub(crate) fn open() -> Result<BufWriter<Stdout>, Failure> {
    check()?;
    let stdout = Stdout::open().map_err(Error::Stdout)?;
    Ok(BufWriter::with_capacity(BUFFER, stdout))
}

/// Prints a short text.
pub(crate) fn print(text: impl AsRef<[u8]>) -> Result<(), Failure> {
    let mut out = open()?;
    out.write_all(text.as_ref()).and_then(|()| out.flush()).map_err(|e| Error::Stdout(e).into())
}

/// Fails if standard output was closed at the start: the standard library would write the result to /dev/null.
pub(crate) fn check() -> Result<(), Failure> {
    if closed_stdout::at_start() {
        return Err(Error::Stdout(Errno::BADF.into()).into());
    }
    Ok(())
}

/// Whether a part of the result may be on standard output already.
pub(crate) fn has_begun() -> bool {
    BEGUN.load(Ordering::Relaxed)
}

/// The file behind standard output.
pub(crate) struct Stdout {
    file: File,
    max_write_bytes: usize,
    /// Whether to wait until the file is writable, and to check for signals meanwhile.
    waits: bool,
}

impl Stdout {
    fn open() -> io::Result<Self> {
        let file = File::from(io::stdout().as_fd().try_clone_to_owned()?);
        let kind = file.metadata()?.file_type();
        let may_block = kind.is_fifo() || kind.is_socket() || file.is_terminal();
        if !may_block {
            return Ok(Self { file, max_write_bytes: usize::MAX, waits: false });
        }

        // Reopen the pipe for non-blocking writes. Setting `O_NONBLOCK` on the inherited descriptor would affect other
        // processes that share it.
        if kind.is_fifo()
            && let Ok(file) = OpenOptions::new().write(true).custom_flags(libc::O_NONBLOCK).open("/proc/self/fd/1")
        {
            return Ok(Self { file, max_write_bytes: usize::MAX, waits: true });
        }
        Ok(Self { file, max_write_bytes: PIPE_BUF, waits: true })
    }

    /// Waits until the file is writable. Fails if the job is asked to stop.
    fn wait(&self) -> io::Result<()> {
        while !signals::STOP.load(Ordering::Relaxed) {
            match poll(&mut [PollFd::new(&self.file, PollFlags::OUT)], Some(&POLL_INTERVAL)) {
                Ok(0) | Err(Errno::INTR) => {}
                Ok(_) => return Ok(()),
                Err(e) => return Err(e.into()),
            }
        }
        Err(io::Error::other("interrupted"))
    }
}

impl Write for Stdout {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        loop {
            if self.waits {
                self.wait()?;
            }

            let length = bytes.len().min(self.max_write_bytes);
            match self.file.write(&bytes[..length]) {
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => {}
                Ok(n) => {
                    BEGUN.store(true, Ordering::Relaxed);
                    return Ok(n);
                }
                Err(e) => return Err(e),
            }
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
