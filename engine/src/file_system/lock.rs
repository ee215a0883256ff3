//! The lock that lets one process at a time, on any machine, change a folder such as a table or a checkpoint.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;

use rustix::fs::{AtFlags, Dir, Mode, OFlags, fstat, fstatfs, openat, statat, unlinkat};
use rustix::io::Errno;

use super::refresh;

/// Name of the lock file in a folder. It is empty. Its holder removes it, except where an open file would be moved aside.
pub const LOCK: &str = ".gristmill-lock";

/// The types, in `statfs(2)`, of the file systems that move an open file aside or refuse to replace it: NFS, FUSE, and
/// two versions of SMB.
const MOVE_OPEN_FILES: [u32; 4] = [0x6969, 0x6573_5546, 0xFF53_4D42, 0xFE53_4D42];

/// What to do if another process holds a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    /// Wait until it is released.
    Yes,
    /// Fail with [`io::ErrorKind::WouldBlock`].
    No,
}

/// A held lock of a folder. Dropping it releases the lock.
#[derive(Debug)]
pub struct FolderLock {
    folder: OwnedFd,
    /// The locked file. Closing it releases the lock.
    _file: File,
    is_exclusive: bool,
}

impl Drop for FolderLock {
    fn drop(&mut self) {
        // Whoever waits for this file then finds it without a name, and tries again.
        if self.is_exclusive && !self.moves_open_files() {
            let _ = unlinkat(&self.folder, LOCK, AtFlags::empty());
        }
    }
}

impl FolderLock {
    /// Locks the folder that `open_folder` opens. It is opened again afterwards, because the previous holder of the lock
    /// may have put another folder in its place.
    ///
    /// # Errors
    /// Fails if the folder is missing or cannot be locked.
    pub fn take(open_folder: impl Fn() -> io::Result<OwnedFd>, wait: Wait) -> io::Result<Self> {
        loop {
            let file = open_to_lock(open_folder()?, LOCK.as_ref(), OFlags::CREATE)?;
            lock(&file, wait)?;

            let folder = open_folder()?;
            if is_still_named(&file, &folder, LOCK.as_ref()) {
                return Ok(Self { folder, _file: file, is_exclusive: true });
            }
        }
    }

    /// Keeps writers out of a folder, for a reader who has found a file missing that they may be replacing. `None` if
    /// the folder has no lock file.
    ///
    /// # Errors
    /// Fails if the lock cannot be taken.
    pub fn share(folder: OwnedFd, wait: Wait) -> io::Result<Option<Self>> {
        let Ok(file) = openat(&folder, LOCK, OFlags::RDONLY | OPEN_ENTRY, Mode::empty()) else { return Ok(None) };
        let file = File::from(file);
        match wait {
            Wait::Yes => file.lock_shared()?,
            Wait::No => file.try_lock_shared()?,
        }

        refresh(&folder, Path::new(""));
        Ok(Some(Self { folder, _file: file, is_exclusive: false }))
    }

    fn moves_open_files(&self) -> bool {
        fstatfs(&self.folder).is_ok_and(|found| MOVE_OPEN_FILES.contains(&(found.f_type as u32)))
    }

    /// Removes the lock file of a folder that has nothing else, so that the folder can be removed. Returns whether it
    /// did.
    pub fn remove_if_alone(folder: impl AsFd) -> bool {
        let remove = || -> io::Result<bool> {
            let file = open_to_lock(&folder, LOCK.as_ref(), OFlags::empty())?;
            let listing = openat(&folder, ".", OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty())?;
            for entry in Dir::new(listing)? {
                if ![&b"."[..], b"..", LOCK.as_bytes()].contains(&entry?.file_name().to_bytes()) {
                    return Ok(false);
                }
            }

            file.try_lock()?;
            if !is_still_named(&file, &folder, LOCK.as_ref()) {
                return Ok(false);
            }
            unlinkat(&folder, LOCK, AtFlags::empty())?;
            Ok(true)
        };
        remove().unwrap_or(false)
    }
}

/// Flags to open an entry of any type without following a link or blocking.
const OPEN_ENTRY: OFlags = OFlags::NOFOLLOW.union(OFlags::NONBLOCK).union(OFlags::CLOEXEC);

/// Opens an entry for writing if possible, because NFS locks no other files (flock(2), "NFS details").
pub(super) fn open_to_lock(folder: impl AsFd, name: &Path, flags: OFlags) -> io::Result<File> {
    let open = |access| openat(&folder, name, access | flags | OPEN_ENTRY, Mode::from_raw_mode(0o666));
    let opened = match open(OFlags::RDWR) {
        Err(Errno::ACCESS | Errno::ISDIR | Errno::ROFS) => open(OFlags::RDONLY),
        opened => opened,
    };
    Ok(opened?.into())
}

fn lock(file: &File, wait: Wait) -> io::Result<()> {
    match wait {
        Wait::Yes => file.lock(),
        Wait::No => Ok(file.try_lock()?),
    }
}

/// Whether an open file has been neither removed nor replaced.
pub(super) fn is_still_named(file: &File, folder: impl AsFd, name: &Path) -> bool {
    refresh(&folder, Path::new(""));
    match (fstat(file), statat(&folder, name, AtFlags::SYMLINK_NOFOLLOW)) {
        (Ok(open), Ok(named)) => open.st_ino == named.st_ino,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::fs;

    use super::super::open_folder;
    use super::*;

    fn is_busy<T>(taken: io::Result<T>) -> bool {
        taken.is_err_and(|e| e.kind() == io::ErrorKind::WouldBlock)
    }

    #[test]
    fn a_lock_keeps_out_writers_and_readers() {
        let folder = tempfile::tempdir().unwrap();
        let open = || open_folder(folder.path());
        assert!(FolderLock::share(open().unwrap(), Wait::No).unwrap().is_none());

        let lock = FolderLock::take(open, Wait::No).unwrap();
        assert!(is_busy(FolderLock::take(open, Wait::No)));
        assert!(is_busy(FolderLock::share(open().unwrap(), Wait::No)));

        drop(lock);
        assert!(!folder.path().join(LOCK).exists());
    }

    #[test]
    fn the_lock_of_a_replaced_folder_does_not_count() {
        let parent = tempfile::tempdir().unwrap();
        let table = parent.path().join("table");
        fs::create_dir(&table).unwrap();

        let is_replaced = Cell::new(false);
        let open_and_replace = || {
            let opened = open_folder(&table);
            if !is_replaced.replace(true) {
                fs::rename(&table, parent.path().join("old")).unwrap();
                fs::create_dir(&table).unwrap();
            }
            opened
        };

        let _lock = FolderLock::take(open_and_replace, Wait::No).unwrap();
        assert!(is_busy(FolderLock::take(|| open_folder(&table), Wait::No)));
    }

    #[test]
    fn a_lock_file_is_removed_only_if_it_is_free_and_alone() {
        let folder = tempfile::tempdir().unwrap();
        let open = || open_folder(folder.path());
        let lock = FolderLock::take(open, Wait::No).unwrap();
        assert!(!FolderLock::remove_if_alone(open().unwrap()));

        // A holder that has died leaves its file behind.
        drop(lock);
        fs::write(folder.path().join(LOCK), "").unwrap();
        fs::write(folder.path().join("part"), "").unwrap();
        assert!(!FolderLock::remove_if_alone(open().unwrap()));

        fs::remove_file(folder.path().join("part")).unwrap();
        assert!(FolderLock::remove_if_alone(open().unwrap()));
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 0);
    }
}
