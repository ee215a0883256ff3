//! Tells the temporary files and folders of living processes from those of dead ones, also across machines.
//!
//! A process locks what it creates, and the kernel or the server releases the lock when the process dies. For a folder,
//! it locks a file beside it, which exists from before the folder is created until after it is gone.

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::fs::{self, DirBuilder, File, TryLockError};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, OFlags};
use tempfile::NamedTempFile;

use super::lock::{is_still_named, open_to_lock};
use super::open_folder;

/// Ends the name of a folder's lock file.
const LOCK: &str = ".lock";
/// Ends the name of a folder's [`Claim::spare`].
const SPARE: &str = ".old";
/// Maximum attempts to create a file. An attempt fails if another process removes it before it is locked.
const TRIES: usize = 100;

/// A temporary folder that belongs to this process. Its owner removes or renames the folder, and then drops the claim.
#[derive(Debug)]
pub(crate) struct Claim {
    folder: PathBuf,
    lock: Option<File>,
    /// Whether the claim comes from [`Claim::abandoned`], so that another process has created its lock file.
    is_taken_over: bool,
}

impl Claim {
    /// The most that the names of a claim's files are longer than `prefix` and `suffix` of [`Claim::create`], in bytes.
    pub(crate) const ADDED_BYTES: usize = 6 + LOCK.len();

    /// Creates a folder with a random name and the permissions `mode`.
    pub(crate) fn create(parent: &Path, prefix: &OsStr, suffix: &str, mode: u32) -> io::Result<Self> {
        let lock = create_locked(parent, prefix, &format!("{suffix}{LOCK}"), mode & 0o666)?;
        let (lock, lock_path) = lock.keep()?;
        let claim = Self { folder: lock_path.with_extension(""), lock: Some(lock), is_taken_over: false };
        DirBuilder::new().mode(mode).create(&claim.folder)?;
        Ok(claim)
    }

    /// Takes over the folders below `parent` whose processes have died. `is_ours` selects them by their names. Some may
    /// be gone already, and have left only their lock file or their spare.
    pub(crate) fn abandoned(parent: &Path, is_ours: impl Fn(&OsStr) -> bool) -> impl Iterator<Item = Self> {
        let mut folders = BTreeSet::new();
        for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
            let name = folder_name(&entry.file_name());
            if is_ours(&name) {
                folders.insert(parent.join(name));
            }
        }
        folders.into_iter().filter_map(Self::take_over)
    }

    fn take_over(folder: PathBuf) -> Option<Self> {
        let lock = match lock_if_abandoned(CWD, &with_suffix(&folder, LOCK)) {
            Ok(lock) => Some(lock),
            Err(e) if e.kind() == io::ErrorKind::NotFound => None,
            Err(_) => return None,
        };
        Some(Self { folder, lock, is_taken_over: true })
    }

    pub(crate) fn folder(&self) -> &Path {
        &self.folder
    }

    /// A second name beside the folder that the claim covers.
    pub(crate) fn spare(&self) -> PathBuf {
        with_suffix(&self.folder, SPARE)
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        let Some(lock) = self.lock.take() else { return };
        // Close our own lock file before removing it, because NFS would keep an open file under another name.
        // Keep another process's file locked until it is removed. That process may have just created it. If it got the
        // lock in between, it would go on without a lock file, and the next job would delete its folder.
        let _kept_until_removed = self.is_taken_over.then_some(lock);
        let _ = fs::remove_file(with_suffix(&self.folder, LOCK));
    }
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut path = path.as_os_str().to_owned();
    path.push(suffix);
    path.into()
}

/// The name of the folder that an entry belongs to.
fn folder_name(entry: &OsStr) -> OsString {
    let entry = entry.as_bytes();
    let folder = [LOCK, SPARE].iter().find_map(|suffix| entry.strip_suffix(suffix.as_bytes()));
    OsStr::from_bytes(folder.unwrap_or(entry)).into()
}

/// Creates a file with a random name and the permissions `mode`, and locks it. Where there are no locks it stays
/// unlocked, but no other process can lock it either.
///
/// # Errors
/// Fails if the file cannot be created.
pub fn create_locked(parent: &Path, prefix: &OsStr, suffix: &str, mode: u32) -> io::Result<NamedTempFile> {
    // `tempfile_in` would put the random name into error messages.
    let create = |path: &Path| File::options().read(true).write(true).create_new(true).mode(mode).open(path);
    for _ in 0..TRIES {
        let file = tempfile::Builder::new().prefix(prefix).suffix(suffix).make_in(parent, create)?;
        let is_being_removed = matches!(file.as_file().try_lock(), Err(TryLockError::WouldBlock));

        let name = file.path().file_name().unwrap_or_default();
        if !is_being_removed && is_still_named(file.as_file(), open_folder(parent)?, name.as_ref()) {
            return Ok(file);
        }
    }
    Err(io::Error::other("another process keeps removing it"))
}

/// Locks a file of [`create_locked`]. Hold the lock until the file is removed: its creator may be alive, and about
/// to lock it.
///
/// # Errors
/// Fails if its creator is still alive, or if that cannot be found out.
pub fn lock_if_abandoned(folder: impl AsFd, name: &Path) -> io::Result<File> {
    let file = open_to_lock(folder, name, OFlags::empty())?;
    file.try_lock()?;
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn abandoned(parent: &Path) -> Vec<OsString> {
        let claims = Claim::abandoned(parent, |name| name.as_bytes().starts_with(b"job-"));
        claims.map(|claim| claim.folder().file_name().unwrap().into()).collect()
    }

    #[test]
    fn the_lock_file_protects_a_folder() {
        let parent = tempfile::tempdir().unwrap();
        let mut claim = Claim::create(parent.path(), "job-".as_ref(), "", 0o700).unwrap();
        assert_eq!(abandoned(parent.path()), [""; 0]);

        let name = claim.folder().file_name().unwrap().to_owned();
        claim.lock = None;
        assert_eq!(abandoned(parent.path()), [name]);
    }

    #[test]
    fn a_late_creator_finds_its_lock_file_removed() {
        let parent = tempfile::tempdir().unwrap();
        let path = parent.path().join("job-late.lock");
        for _ in 0..200 {
            let file = File::create(&path).unwrap();
            let claim = Claim::take_over(parent.path().join("job-late")).unwrap();
            std::thread::scope(|scope| {
                scope.spawn(|| drop(claim));
                file.lock().unwrap();
                assert!(!path.exists());
            });
        }
    }

    #[test]
    fn a_folder_without_a_lock_file_is_abandoned() {
        let parent = tempfile::tempdir().unwrap();
        fs::create_dir(parent.path().join("job-dead")).unwrap();
        assert_eq!(abandoned(parent.path()), ["job-dead"]);
    }

    #[test]
    fn a_lock_file_whose_folder_is_gone_is_removed() {
        let parent = tempfile::tempdir().unwrap();
        fs::write(parent.path().join("job-dead.lock"), "").unwrap();
        assert_eq!(abandoned(parent.path()), ["job-dead"]);
        assert_eq!(fs::read_dir(parent.path()).unwrap().count(), 0);
    }
}
