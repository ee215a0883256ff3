//! What Gristmill asks of a file system. Local jobs and a cluster's folder store both go through this module.
//!
//! Several machines may share a folder, and their file systems offer less than a local disk does:
//!
//! | they | so |
//! |---|---|
//! | NFS, CephFS and Lustre answer each flag of `renameat2` with `EINVAL` | `rename` falls back to plain renames |
//! | lock a folder only on one machine, and a file only if it is open for writing | `claim` and `lock` use lock files |
//! | NFS and FUSE move an open file aside before they replace or delete it | a lock file is never replaced |
//! | cache for a minute which names a folder has | [`refresh`] asks the server |
//! | some cannot rename folders, link files or lock them | `probe` finds that out before any work is done |
//!
//! `private` closes Gristmill's own files to other accounts. `access` and `inherit` keep an output's readers as they are.

#![expect(clippy::disallowed_methods, clippy::disallowed_types, reason = "this module is about files")]

mod access;
mod claim;
mod inherit;
mod lock;
pub mod private;
mod probe;
mod rename;

use std::ffi::OsStr;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, FileType, Mode, OFlags, StatxAttributes, StatxFlags, open, statx};

pub use access::{Access, create_with};
pub(crate) use claim::Claim;
pub use claim::{create_locked, lock_if_abandoned};
pub(crate) use inherit::Models;
pub use inherit::inherit_access;
pub use lock::{FolderLock, LOCK, Wait};
pub use probe::Ability;
pub(crate) use rename::{COPY, move_file};
pub use rename::{Entry, exchange, rename_to_free};

/// Makes the next lookups along `path` see what other machines have done. An NFS client trusts the names that it has
/// cached until it notices that their folder has changed (nfs(5), "Directory entry caching").
pub fn refresh(base: impl AsFd, path: &Path) {
    let flags = AtFlags::STATX_FORCE_SYNC | AtFlags::EMPTY_PATH | AtFlags::NO_AUTOMOUNT;
    let is_folder = |path: &Path| {
        let found = statx(&base, path, flags, StatxFlags::TYPE | StatxFlags::CTIME);
        found.is_ok_and(|found| FileType::from_raw_mode(found.stx_mode.into()).is_dir())
    };

    let mut folder = PathBuf::new();
    let mut components = path.components();
    while is_folder(&folder)
        && let Some(component) = components.next()
    {
        folder.push(component);
    }
}

/// Like [`refresh`], for an absolute path or one below the current folder.
pub(crate) fn refresh_path(path: &Path) {
    refresh(CWD, path);
}

/// Opens a folder to look up names in it, as it is now on all machines.
pub(crate) fn open_folder(path: &Path) -> io::Result<OwnedFd> {
    refresh_path(path);
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    Ok(open(Path::new(".").join(path), flags, Mode::empty())?)
}

/// Whether a folder is the root of a mounted volume. It cannot be renamed, and nothing can be renamed into it from
/// outside.
pub(crate) fn is_mount_point(folder: &Path) -> bool {
    let found = statx(CWD, folder, AtFlags::empty(), StatxFlags::TYPE);
    found.is_ok_and(|found| found.stx_attributes.contains(StatxAttributes::MOUNT_ROOT))
}

/// Whether an entry of a folder is nobody's data: a lock file, or a deleted file that is still open.
pub fn is_internal(name: &OsStr) -> bool {
    let is_numbered = |prefix: &str| {
        let number = name.as_bytes().strip_prefix(prefix.as_bytes()).unwrap_or_default();
        number.len() >= 16 && number.iter().all(u8::is_ascii_hexdigit)
    };
    name == LOCK || name == COPY || is_numbered(".nfs") || is_numbered(".fuse_hidden")
}

/// Whether a folder holds no data. The root of a new volume counts as empty, although it has `lost+found`.
pub(crate) fn is_empty(folder: &Path) -> io::Result<bool> {
    for entry in std::fs::read_dir(folder)? {
        let name = entry?.file_name();
        let belongs_to_volume = name == "lost+found" && is_mount_point(folder);
        if !is_internal(&name) && !belongs_to_volume {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Whether an error means that a path leads to nothing.
pub fn is_missing(e: &io::Error) -> bool {
    matches!(e.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory)
}

/// Removes a file, if there is one.
///
/// # Errors
/// Fails if it stays.
pub fn remove_if_present(path: &Path) -> io::Result<()> {
    match std::fs::remove_file(path) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lock_files_and_open_deleted_files_are_internal() {
        for name in [LOCK, ".nfs000000000012a4f300000001", ".fuse_hidden0000000200000001"] {
            assert!(is_internal(name.as_ref()), "{name}");
        }
        for name in [".nfs", ".nfs-mounts-of-this-machine", ".nfs1", "_SUCCESS", ".hidden"] {
            assert!(!is_internal(name.as_ref()), "{name}");
        }
    }

    #[test]
    fn a_mount_point_is_told_from_a_folder() {
        assert!(is_mount_point(Path::new("/proc")));
        assert!(!is_mount_point(tempfile::tempdir().unwrap().path()));
    }
}
