//! Temporary folders that do not pile up after `kill -9`.
//!
//! A process holds a lock on each of its folders, which the kernel releases when the process dies. A folder that can be
//! locked is therefore abandoned, and the next run removes it.

#![expect(clippy::disallowed_methods, clippy::disallowed_types, reason = "this module creates folders")]

use std::ffi::OsStr;
use std::fs::{self, File, Permissions, TryLockError};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use super::remove_folder;

const PREFIX: &str = "gristmill-";
/// Distinguishes temporary folders from folders that are kept on purpose, and from the folders of earlier releases,
/// which are not locked.
const SUFFIX: &str = ".tmp";
/// Maximum attempts to create a folder. An attempt fails if another process removes the folder before it is locked.
const TRIES: usize = 100;

/// A folder that other users cannot enter. Dropping it removes it with its content.
#[derive(Debug)]
pub struct TempFolder {
    path: PathBuf,
    _lock: File,
}

impl TempFolder {
    /// Creates a folder below `parent`, with `purpose` in its name.
    ///
    /// # Errors
    /// Fails if the folder cannot be created.
    pub fn new(parent: &Path, purpose: &str) -> io::Result<Self> {
        let mut builder = tempfile::Builder::new();
        let prefix = format!("{PREFIX}{purpose}-");
        builder.prefix(&prefix).suffix(SUFFIX).permissions(Permissions::from_mode(0o700));
        for _ in 0..TRIES {
            let folder = builder.tempdir_in(parent)?;
            let lock = match File::open(folder.path()) {
                Ok(lock) => lock,
                Err(e) if e.kind() == io::ErrorKind::NotFound => continue,
                Err(e) => return Err(e),
            };

            // Other lock errors are harmless: on a file system without locks, no other process can lock the folder
            // in order to remove it.
            let locked = lock.try_lock();
            let is_being_removed = matches!(locked, Err(TryLockError::WouldBlock));
            if !is_being_removed && folder.path().exists() {
                return Ok(Self { path: folder.keep(), _lock: lock });
            }
        }
        Err(io::Error::other("another process keeps removing it"))
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Removes the folders below `parent` that this user's dead processes have left behind. Ignores errors.
    pub fn remove_abandoned(parent: &Path) {
        let is_ours = |name: &OsStr| {
            name.as_bytes().starts_with(PREFIX.as_bytes()) && name.as_bytes().ends_with(SUFFIX.as_bytes())
        };
        let user = rustix::process::geteuid().as_raw();

        let Ok(entries) = fs::read_dir(parent) else { return };
        for entry in entries.flatten().filter(|entry| is_ours(&entry.file_name())) {
            let is_own_folder = entry.metadata().is_ok_and(|meta| meta.is_dir() && meta.uid() == user);
            if !is_own_folder {
                continue;
            }

            let Ok(lock) = File::open(entry.path()) else { continue };
            let is_abandoned = lock.try_lock().is_ok();
            if is_abandoned {
                let _ = remove_folder(&entry.path());
            }
        }
    }
}

impl Drop for TempFolder {
    fn drop(&mut self) {
        // If this fails, the next run tries again.
        let _ = remove_folder(&self.path);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_abandoned_temporary_folders_are_removed() {
        let parent = tempfile::tempdir().unwrap();
        let used = TempFolder::new(parent.path(), "steps").unwrap();
        let [abandoned, kept] = ["gristmill-steps-a.tmp", "gristmill-failed-a"].map(|name| parent.path().join(name));
        [&abandoned, &kept].iter().for_each(|folder| fs::create_dir_all(folder.join("inner")).unwrap());
        TempFolder::remove_abandoned(parent.path());
        assert_eq!([used.path(), &abandoned, &kept].map(Path::exists), [true, false, true]);
        drop(used);
        assert_eq!(fs::read_dir(parent.path()).unwrap().count(), 1);
    }
}
