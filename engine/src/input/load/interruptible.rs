//! Reads from pipes so that an idle writer cannot keep a job from stopping.
//!
//! A blocked read cannot be cancelled. Reads here wait for bytes only briefly and then check the stop flag. Once it is
//! set, the stream reports its end; the job checks the same flag and ends as interrupted.

use std::fs::File;
use std::io::{self, Read};
use std::os::fd::AsFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::event::{PollFd, PollFlags, Timespec, poll};

/// Longest wait before the stop flag is checked.
const POLL_TIMEOUT: Timespec = Timespec { tv_sec: 0, tv_nsec: 50_000_000 };

/// A stream that ends early when the job is stopped.
pub(super) struct Interruptible<'s> {
    file: File,
    stop: &'s AtomicBool,
    pauses: bool,
}

impl<'s> Interruptible<'s> {
    /// Standard input without the standard library's buffer, whose content `poll` would not see.
    pub(super) fn stdin(stop: &'s AtomicBool) -> io::Result<Self> {
        let descriptor = io::stdin().as_fd().try_clone_to_owned()?;
        Ok(Self { file: File::from(descriptor), stop, pauses: false })
    }

    /// A pipe or device. Opening does not wait for a writer; reading does.
    pub(super) fn open(path: &Path, stop: &'s AtomicBool) -> io::Result<Self> {
        let file = File::options().read(true).custom_flags(libc::O_NONBLOCK).open(path)?;
        Ok(Self { file, stop, pauses: false })
    }

    /// Makes a read return [`io::ErrorKind::WouldBlock`] if no bytes arrive within the timeout `POLL_TIMEOUT`.
    pub(super) fn pausing(mut self) -> Self {
        self.pauses = true;
        self
    }
}

impl Read for Interruptible<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        while !self.stop.load(Ordering::Relaxed) {
            let readable = PollFd::new(&self.file, PollFlags::IN);
            let ready_count = poll(&mut [readable], Some(&POLL_TIMEOUT));
            match ready_count {
                Ok(0) if self.pauses => return Err(io::ErrorKind::WouldBlock.into()),
                Ok(0) | Err(rustix::io::Errno::INTR) => continue,
                Ok(_) => {}
                Err(e) => return Err(e.into()),
            }

            match self.file.read(out) {
                // Another process read the bytes first.
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => {}
                read => return read,
            }
        }
        Ok(0)
    }
}

#[cfg(all(test, not(miri)))]
mod tests {
    use super::*;
    use std::io::Write;
    use std::time::Duration;

    #[test]
    fn jobs_can_be_stopped_while_a_pipe_is_silent() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("pipe");
        rustix::fs::mknodat(rustix::fs::CWD, &path, rustix::fs::FileType::Fifo, 0o600.into(), 0).unwrap();
        let stop = &AtomicBool::new(false);
        // The pipe has no writer yet.
        let mut pipe = Interruptible::open(&path, stop).unwrap();
        let (says, said) = std::sync::mpsc::channel();
        std::thread::scope(|scope| {
            let reader = scope.spawn(move || {
                let mut text = [0; 5];
                pipe.read_exact(&mut text).unwrap();
                says.send(text).unwrap();
                assert_eq!(pipe.read(&mut [0; 9]).unwrap(), 0);
                assert!(stop.load(Ordering::Relaxed), "the wait ended before it was stopped");
            });
            let mut writer = File::options().write(true).open(&path).unwrap();
            writer.write_all(b"begun").unwrap();
            assert_eq!(&said.recv().unwrap(), b"begun");
            std::thread::sleep(Duration::from_millis(200));
            stop.store(true, Ordering::Relaxed);
            reader.join().unwrap();
            drop(writer);
        });
    }
}
