//! Opens, checks and inspects node folders on a real disk. The check runs before a node starts, and inspection leaves
//! the folder unchanged.
//!
//! sled may panic or abort on a damaged database. The check therefore runs first in a child process of the same program
//! (a hidden subcommand that calls [`child`]).

use std::fs;
use std::io::{self, Read as _};
use std::path::Path;
use std::process::{Command, ExitCode, ExitStatus, Stdio};
use std::time::Duration;

use crate::disk::{self, Folder, SledKv};
use crate::identity::{Error as IdentityError, Identity};
use crate::node::{Disks, Error};
use crate::report::{self, Report};

/// Name of the database's folder within a node's folder.
const LOG: &str = "log";

/// Exit code of a child that rejects the folder. Its standard error says why.
const EXIT_REFUSED: u8 = 3;

/// Maximum number of bytes to read from a child's standard error.
const MAX_STDERR_BYTES: u64 = 64 << 10;

/// Interval between checks whether a child has ended.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Opens the folder of a node, creating it if need be, and keeps other processes out.
///
/// # Errors
///
/// If another process uses it, the disk fails, or sled finds it damaged.
pub fn open(folder: &Path) -> Result<Disks<SledKv, Folder>, Error> {
    let files = Folder::open(folder)?;
    Ok(Disks { kv: SledKv::open(&folder.join(LOG))?, files })
}

/// Checks the folder of a node that is not running, by reading everything in it. An empty folder passes, without a
/// report.
///
/// # Errors
///
/// The errors of [`report::check`]. sled may panic instead.
pub fn folder(folder: &Path) -> Result<Option<Report>, Error> {
    let empty = match fs::read_dir(folder) {
        Ok(entries) => entries.flatten().all(|entry| entry.file_name() == "lock"),
        Err(e) => e.kind() == io::ErrorKind::NotFound,
    };
    if empty {
        return Ok(None);
    }

    let disks = open(folder)?;
    if !folder.join("identity").exists() && disks.files_are_new()? {
        return Ok(None);
    }
    report::check(&disks.kv, &disks.files).map(Some)
}

impl Disks<SledKv, Folder> {
    /// Whether the folder holds at most the leftovers of an interrupted creation. If so, the node creates it again.
    fn files_are_new(&self) -> Result<bool, Error> {
        crate::log::open::is_new(&self.kv, &self.files).map_err(|source| Error::Log { node: None, source })
    }
}

/// Entry point of the child process: checks the folder and reports the result by its exit code.
pub fn child(path: &Path) -> ExitCode {
    match folder(path) {
        Ok(_) => ExitCode::SUCCESS,
        Err(error) => {
            // The parent process reads this.
            eprintln!("{}", crate::chain(&error));
            ExitCode::from(EXIT_REFUSED)
        }
    }
}

/// Runs `command`, which must call [`child`], and waits for it for at most `within`.
///
/// # Errors
///
/// The error that the child reported, or how it died.
pub fn in_child(command: &mut Command, within: Duration) -> Result<(), Error> {
    let failed = |action, e| Error::Disk(disk::Error::new(action, "the folder in a child process", e));
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut child = command.spawn().map_err(|e| failed("check", e))?;
    let stderr = child.stderr.take();
    let reader = std::thread::spawn(move || {
        let mut text = Vec::new();
        if let Some(stderr) = stderr {
            // On a read error, report the part of the message that was read.
            let _ = stderr.take(MAX_STDERR_BYTES).read_to_end(&mut text);
        }
        String::from_utf8_lossy(&text).trim().to_string()
    });

    let mut polls_left = within.as_nanos() / POLL_INTERVAL.as_nanos();
    let status = loop {
        match child.try_wait().map_err(|e| failed("wait for the check of", e))? {
            Some(status) => break Some(status),
            None if polls_left == 0 => break None,
            None => std::thread::sleep(POLL_INTERVAL),
        }
        polls_left -= 1;
    };

    if status.is_none() {
        // This fails if the child has just ended by itself.
        let _ = child.kill();
        let _ = child.wait();
    }

    let message = reader.join().unwrap_or_default();
    verdict(status, &message, within)
}

fn verdict(status: Option<ExitStatus>, message: &str, within: Duration) -> Result<(), Error> {
    let outcome = match status {
        Some(status) if status.success() => return Ok(()),
        Some(status) if status.code() == Some(i32::from(EXIT_REFUSED)) => {
            return Err(Error::Checked(message.to_string()));
        }
        Some(status) => format!("ended with {status}"),
        None => format!("did not end within {within:?}"),
    };
    let last = message.lines().last().unwrap_or("none");
    Err(Error::Checked(format!(
        "the check of the folder {outcome}, because its database is damaged (last message: {last}); move the folder away, \
         start with an empty one, and remove the old node id from the cluster"
    )))
}

/// Reports the content of the folder of a node that is not running, without changing the folder. It works on a copy of
/// the database below `scratch`, because sled writes whenever it opens one.
///
/// # Errors
///
/// The errors of [`report::check`]; [`Error::Disk`] if a process uses the folder or there is none.
pub fn inspect(folder: &Path, scratch: &Path) -> Result<Report, Error> {
    let files = Folder::open_to_read(folder)?;
    // Check the identity first. A folder that does not belong to a node has no database, so copying would fail with a
    // less helpful error.
    Identity::read(&files)?.ok_or(IdentityError::None)?;
    let copy = scratch.join(format!("gristmill-inspect-{}", std::process::id()));
    let copied = copy_folder(&folder.join(LOG), &copy);
    let copied = copied.map_err(|e| Error::Disk(disk::Error::new("copy the database to", copy.display(), e)));
    let report = copied.and_then(|()| {
        let kv = SledKv::open(&copy)?;
        report::check(&kv, &files)
    });

    // If this fails, the copy stays in the scratch folder.
    let _ = fs::remove_dir_all(&copy);
    report
}

fn copy_folder(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy_folder(&entry.path(), &target)?;
        } else {
            fs::copy(entry.path(), target)?;
        }
    }
    Ok(())
}
