//! Where the files of saved calls lie: in a folder of this machine, or in a cluster's store.
//!
//! | name | content |
//! |---|---|
//! | `packs/FUNCTION-NAME-TABLE-UNIQUE` | a pack |
//! | `logs/RUN/TASK` | a log of a local job, which holds a lock on `logs/RUN/.lock` while it runs |
//! | `STEP-WORK-SOURCE/TASK/ATTEMPT` | part of a log on a cluster, which the worker has named |
//! | `runs/RUN/…` | what the workers of a job have agreed on |
//!
//! Other folders hold the journals that `import` reads.

use std::fs::{self, File, TryLockError};
use std::io::{self, Seek as _, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use gristmill_engine::file_system::private::{self, Audience};
use gristmill_engine::job::CheckpointStore;
use serde::Deserialize;
use tempfile::NamedTempFile;

use super::log::short_digest;

/// Maximum bytes of a pack that merging creates. A worker holds a pack in memory while it uploads it.
const MAX_LOCAL_PACK: u64 = 2 << 30;
const MAX_STORED_PACK: u64 = 128 << 20;
/// How many objects are read or removed at a time in a store.
const STORE_REQUESTS: usize = 16;
/// How often packs are listed again because another job is merging them.
pub(super) const MAX_LISTINGS: usize = 20;
const LOCK: &str = ".lock";

/// The digests by which packs are found without opening them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct TableName {
    /// The identity of the function.
    pub(super) function: u64,
    /// The function's name, which outlasts changes of its identity.
    pub(super) name: u64,
    /// The whole description.
    pub(super) table: u64,
}

impl TableName {
    pub(super) fn of(description: &[u8]) -> Self {
        #[derive(Default, Deserialize)]
        struct Description {
            function: String,
            name: String,
        }

        let Description { function, name } = serde_json::from_slice(description).unwrap_or_default();
        Self {
            function: short_digest(function.as_bytes()),
            name: short_digest(name.as_bytes()),
            table: short_digest(description),
        }
    }

    /// A table without the identity of a function holds the arguments or the errors of another table's calls.
    pub(super) fn has_calls(&self) -> bool {
        self.function != short_digest(b"")
    }

    fn of_pack(file: &str) -> Option<Self> {
        let mut digests = file.strip_prefix("packs/")?.split('-').map(|hex| u64::from_str_radix(hex, 16).ok());
        Some(Self { function: digests.next()??, name: digests.next()??, table: digests.next()?? })
    }

    /// The name of a new pack. `unique` has no other pack of this table.
    pub(super) fn pack(&self, unique: u64) -> String {
        let Self { function, name, table } = self;
        format!("packs/{function:016x}-{name:016x}-{table:016x}-{unique:016x}")
    }
}

/// The name of a log, and whether its job may still append to it.
pub(super) struct LogName {
    pub(super) name: String,
    pub(super) is_open: bool,
}

#[derive(Clone)]
pub(crate) enum Shelf {
    Folder(PathBuf),
    /// The store, and a folder for temporary files.
    Store(Arc<dyn CheckpointStore>, PathBuf),
}

/// Turns the error of a missing file into `None`. Another job may remove any file at any time.
pub(crate) fn unless_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

/// The sorted names in a folder, without hidden ones.
fn names_in(folder: &Path) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in unless_missing(fs::read_dir(folder))?.into_iter().flatten() {
        if let Ok(name) = entry?.file_name().into_string()
            && !name.starts_with('.')
        {
            names.push(name);
        }
    }

    names.sort();
    Ok(names)
}

/// Creates the folder of a local job's logs and temporary files. The job holds the returned lock while it runs.
pub(super) fn begin_run(folder: &Path) -> io::Result<File> {
    // The folder is hidden until it is locked. Otherwise another job could take it for abandoned.
    let parent = folder.parent().unwrap_or(folder);
    let hidden = parent.join(format!(".{}", folder.file_name().unwrap_or_default().display()));
    private::create_folder(&hidden)?;
    let lock = File::create(hidden.join(LOCK))?;

    // Some file systems have no locks. There, `is_running` says that no job ever ends.
    let _ = lock.try_lock();
    fs::rename(hidden, folder)?;
    Ok(lock)
}

fn is_running(folder: &Path) -> bool {
    match File::options().write(true).open(folder.join(LOCK)) {
        Ok(lock) => matches!(lock.try_lock(), Err(TryLockError::WouldBlock | TryLockError::Error(_))),
        Err(e) => e.kind() != io::ErrorKind::NotFound,
    }
}

/// Creates a hidden file that a group can read if it shares the checkpoint.
pub(super) fn temporary_in(folder: &Path) -> io::Result<NamedTempFile> {
    let mode = Audience::of_path(folder).file_mode();
    tempfile::Builder::new().permissions(fs::Permissions::from_mode(mode)).tempfile_in(folder)
}

impl Shelf {
    pub(super) fn max_pack_bytes(&self) -> u64 {
        match self {
            Self::Folder(_) => MAX_LOCAL_PACK,
            Self::Store(..) => MAX_STORED_PACK,
        }
    }

    /// All packs. A listing is not atomic, and could miss both the inputs and the result of a merge, so it is repeated
    /// until it stays the same.
    pub(super) fn packs(&self) -> io::Result<Vec<(TableName, String)>> {
        let list = || match self {
            Self::Folder(root) => {
                Ok(names_in(&root.join("packs"))?.iter().map(|name| format!("packs/{name}")).collect())
            }
            Self::Store(store, _) => store.list("packs/"),
        };

        let mut files: Vec<String> = list()?;
        for _ in 0..MAX_LISTINGS {
            let earlier = std::mem::replace(&mut files, list()?);
            if earlier == files {
                break;
            }
        }
        Ok(files.into_iter().filter_map(|file| Some((TableName::of_pack(&file)?, file))).collect())
    }

    pub(super) fn logs(&self) -> io::Result<Vec<LogName>> {
        let mut logs = Vec::new();
        match self {
            Self::Folder(root) => {
                for run in names_in(&root.join("logs"))? {
                    let folder = root.join("logs").join(&run);
                    let is_open = is_running(&folder);
                    for task in names_in(&folder)? {
                        logs.push(LogName { name: format!("logs/{run}/{task}"), is_open });
                    }
                }
            }
            Self::Store(store, _) => {
                for name in store.list("")? {
                    let (folder, _) = name.split_once('/').unwrap_or_default();
                    if folder.split('-').count() == 3 {
                        logs.push(LogName { name, is_open: false });
                    }
                }
            }
        }
        Ok(logs)
    }

    /// Removes the folders that ended jobs have left with nothing but temporary files.
    pub(super) fn sweep(&self) -> io::Result<()> {
        let Self::Folder(root) = self else { return Ok(()) };
        for run in names_in(&root.join("logs"))? {
            let folder = root.join("logs").join(run);
            if !is_running(&folder) && names_in(&folder)?.is_empty() {
                unless_missing(fs::remove_dir_all(folder))?;
            }
        }
        Ok(())
    }

    /// Opens a file. An object is first copied to this machine.
    pub(super) fn open(&self, name: &str) -> io::Result<File> {
        match self {
            Self::Folder(root) => File::open(root.join(name)),
            Self::Store(store, temporary) => {
                let mut file = tempfile::tempfile_in(temporary)?;
                store.read(name, &mut file)?;
                file.flush()?;
                file.rewind()?;
                Ok(file)
            }
        }
    }

    /// Calls `request` with each name, and `take` with the results in the same order.
    pub(super) fn for_each<T: Send>(
        &self,
        names: &[&str],
        request: impl Fn(&str) -> io::Result<T> + Sync,
        mut take: impl FnMut(&str, T) -> io::Result<()>,
    ) -> io::Result<()> {
        if matches!(self, Self::Folder(_)) {
            return names.iter().try_for_each(|name| take(name, request(name)?));
        }

        for group in names.chunks(STORE_REQUESTS) {
            std::thread::scope(|scope| {
                let request = &request;
                let threads: Vec<_> = group.iter().map(|name| scope.spawn(move || request(name))).collect();
                for (name, thread) in group.iter().zip(threads) {
                    let result = thread.join().map_err(|_| io::Error::other("a request to the store has panicked"))?;
                    take(name, result?)?;
                }
                io::Result::Ok(())
            })?;
        }
        Ok(())
    }

    /// Gives a temporary file its name. It then survives a power cut, so that the files it replaces may be removed.
    pub(super) fn add(&self, name: &str, file: NamedTempFile) -> io::Result<()> {
        match self {
            Self::Folder(root) => {
                let folder = root.join("packs");
                private::create_folder(&folder)?;
                file.as_file().sync_all()?;
                file.persist(root.join(name))?;

                // Some file systems cannot sync a folder.
                let _ = File::open(folder).and_then(|folder| folder.sync_all());
                Ok(())
            }
            Self::Store(store, _) => store.create(name, fs::read(file.path())?).map(drop),
        }
    }

    pub(super) fn remove(&self, names: &[&str]) -> io::Result<()> {
        let remove = |name: &str| match self {
            Self::Folder(root) => unless_missing(fs::remove_file(root.join(name))).map(drop),
            Self::Store(store, _) => store.remove(name),
        };
        self.for_each(names, remove, |_, ()| Ok(()))
    }
}
