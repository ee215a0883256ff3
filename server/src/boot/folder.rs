//! The small files in a node's data folder: the lock that keeps a second process out, the id of the cluster that the folder
//! belongs to, and the worker's own id.
//!
//! The log and the scratch files have their own folders. All of this is private, and so is a store in a folder.

use std::fs::{self, File, TryLockError};
use std::io::{self, Write as _};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use gristmill_cluster::control::commit::ROOT;
use gristmill_engine::file_system::private::{self, Audience};

/// Lock file, held while the node runs.
const LOCK: &str = "lock";
/// File with the id of the cluster that the folder belongs to.
const CLUSTER: &str = "cluster";
/// File with the worker's id, which distinguishes workers of the same name.
const WORKER: &str = "worker";
/// File with the generated password of the first user.
pub(super) const ADMIN_PASSWORD: &str = "admin-password";
/// Everything that a node puts into its data folder.
const ENTRIES: [&str; 10] =
    [LOCK, CLUSTER, WORKER, ADMIN_PASSWORD, "node-secret", "master", "raft", "uploads", super::SCRATCH, "store"];

/// Why a folder cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// An I/O error occurred, or a file has unexpected content.
    #[error("cannot use {}: {source}", path.display())]
    Unusable {
        /// The folder or a file in it.
        path: PathBuf,
        source: io::Error,
    },
    /// Another process runs a node on this folder. Two nodes would overwrite each other's files.
    #[error("another process runs a node on {}; stop it, or use another folder with --data", path.display())]
    Taken { path: PathBuf },
    /// A folder of the store is open to other accounts, and this node cannot close it.
    #[error("cannot close {shown} to other accounts: {source}; as its owner, run: chmod o= {shown}", shown = path.display())]
    Open { path: PathBuf, source: io::Error },
}

fn unusable(path: &Path) -> impl FnOnce(io::Error) -> Error {
    let path = path.to_path_buf();
    move |source| Error::Unusable { path, source }
}

/// Creates a private folder and its missing parents, unless it exists.
///
/// # Errors
/// [`Error::Unusable`].
pub(crate) fn make(path: &Path) -> Result<(), Error> {
    private::create_folder(path).map_err(unusable(path))
}

/// Closes a data folder that an earlier release or the user has created, unless it has other uses too.
pub(super) fn close_data(data: &Path) {
    let Ok(mut entries) = fs::read_dir(data) else { return };
    let is_dedicated =
        entries.all(|entry| entry.is_ok_and(|entry| ENTRIES.iter().any(|name| entry.file_name() == *name)));
    if is_dedicated {
        // The root of a volume may belong to another user. The secrets in it are private all the same.
        let _ = Audience::of_path(data).close(data);
    }
}

/// Closes a store in which an earlier release has left its files open to all accounts. The cluster's own folder shows
/// that, so this happens only once.
pub(super) fn close_store(store: &Path) -> Result<(), Error> {
    let reserved = store.join(ROOT);
    if !private::is_open(&reserved) {
        return Ok(());
    }

    let close = |audience: Audience, path: &Path| {
        audience.close(path).map_err(|source| Error::Open { path: path.into(), source })
    };
    let audience = Audience::of_path(store);
    let closed_store = close(audience, store);
    close(audience.writers(), &reserved)?;
    closed_store
}

/// Like [`make`], but denies access to all other users, whatever their group, even if the folder exists: the log contains password
/// verifiers and keys, and the scratch folder contains inputs.
///
/// # Errors
/// [`Error::Unusable`].
pub(crate) fn make_private(path: &Path) -> Result<(), Error> {
    make(path)?;
    fs::set_permissions(path, fs::Permissions::from_mode(0o700)).map_err(unusable(path))
}

/// Removes a folder and its content, if it exists.
///
/// # Errors
/// [`Error::Unusable`].
pub(crate) fn clear(path: &Path) -> Result<(), Error> {
    gristmill_engine::scratch::remove_folder(path).map_err(unusable(path))
}

/// Locks a folder until the returned file is closed.
///
/// # Errors
/// [`Error::Taken`] while another process holds the lock.
pub(crate) fn lock(data: &Path) -> Result<File, Error> {
    let path = data.join(LOCK);
    let file = File::options().create(true).truncate(false).write(true).mode(private::FILE).open(&path);
    let file = file.map_err(unusable(&path))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(Error::Taken { path: data.into() }),
        Err(TryLockError::Error(source)) => Err(Error::Unusable { path, source }),
    }
}

/// Cluster membership state of the master that owns this data folder.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stage {
    /// The master is creating its cluster.
    New,
    /// The master is joining a cluster, and must never create one.
    Joining,
    /// The master is being restored from a backup: the log's folder is incomplete.
    Restoring,
    /// The master is a member of its cluster.
    Member,
}

impl Stage {
    const ALL: [Self; 4] = [Self::New, Self::Joining, Self::Restoring, Self::Member];

    fn word(self) -> &'static str {
        match self {
            Self::New => "new",
            Self::Joining => "joining",
            Self::Restoring => "restoring",
            Self::Member => "member",
        }
    }
}

/// Reads the id of the folder's cluster and the membership stage. `None` for a new folder.
///
/// # Errors
/// The file cannot be read, or has unexpected content.
pub(crate) fn cluster(data: &Path) -> Result<Option<(u64, Stage)>, Error> {
    let path = data.join(CLUSTER);
    match fs::read_to_string(&path) {
        Ok(text) => parse(&text).map(Some).ok_or_else(|| {
            let source =
                io::Error::other("it does not contain the id of a cluster; restore the file, or use an empty folder");
            Error::Unusable { path, source }
        }),
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(Error::Unusable { path, source }),
    }
}

fn parse(text: &str) -> Option<(u64, Stage)> {
    let (cluster, word) = text.trim().split_once(' ')?;
    let stage = Stage::ALL.into_iter().find(|stage| stage.word() == word)?;
    let cluster = u64::from_str_radix(cluster, 16).ok()?;
    Some((cluster, stage))
}

/// Records the id of the folder's cluster and the membership stage. In a new folder, call this before the log is
/// created.
///
/// # Errors
/// The file cannot be written.
pub(crate) fn record_membership(data: &Path, cluster: u64, stage: Stage) -> Result<(), Error> {
    write(data, CLUSTER, &format!("{cluster:016x} {}\n", stage.word()))
}

/// Returns the worker's id, by which the cluster recognises it after a restart. Creates the id on first use.
///
/// # Errors
/// The file cannot be read or written, or has unexpected content.
pub(crate) fn worker(data: &Path) -> Result<u64, Error> {
    let path = data.join(WORKER);
    match fs::read_to_string(&path) {
        Ok(text) => u64::from_str_radix(text.trim(), 16).map_err(|_| {
            let source = io::Error::other("it does not contain the id of a worker; remove the file");
            Error::Unusable { path, source }
        }),
        Err(e) if e.kind() == io::ErrorKind::NotFound => {
            let number = random_id();
            write(data, WORKER, &format!("{number:016x}\n"))?;
            Ok(number)
        }
        Err(source) => Err(Error::Unusable { path, source }),
    }
}

/// A random id of a cluster or a worker. Never 0, which means "no id".
pub(super) fn random_id() -> u64 {
    rand::random::<u64>().max(1)
}

/// Replaces a private file atomically, and syncs it.
pub(super) fn write(data: &Path, name: &str, text: &str) -> Result<(), Error> {
    let path = data.join(name);
    let write = || {
        let new = data.join(format!("{name}.new"));
        let mut file = private::create_file(&new)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        fs::rename(&new, &path)?;
        File::open(data)?.sync_all()
    };
    write().map_err(unusable(&path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_process_can_lock_a_folder() {
        let dir = tempfile::tempdir().unwrap();
        let held = lock(dir.path()).unwrap();
        let refused = lock(dir.path()).unwrap_err();
        assert!(refused.to_string().contains("another process runs a node on"), "{refused}");
        drop(held);
        lock(dir.path()).unwrap();
    }

    #[test]
    fn cluster_id_stage_and_worker_id_survive_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(cluster(dir.path()).unwrap(), None);
        for stage in Stage::ALL {
            record_membership(dir.path(), 0xAB, stage).unwrap();
            assert_eq!(cluster(dir.path()).unwrap(), Some((0xAB, stage)));
        }
        let number = worker(dir.path()).unwrap();
        assert!(number != 0 && worker(dir.path()).unwrap() == number);
        fs::write(dir.path().join(CLUSTER), "nonsense").unwrap();
        fs::write(dir.path().join(WORKER), "nonsense").unwrap();
        assert!(cluster(dir.path()).is_err() && worker(dir.path()).is_err());
    }
}
