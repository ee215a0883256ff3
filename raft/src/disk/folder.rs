//! Implements [`Files`] on a folder of the file system.
//!
//! Small durable writes (the high-water mark) and long writes (snapshots) run on separate threads, so that writing a
//! snapshot does not delay acknowledgements.

use std::collections::HashMap;
use std::fs::{self, File, OpenOptions};
use std::future::Future;
use std::io::{self, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError, RwLock};

use super::worker::Worker;
use super::{Error, FileInfo, Files};

/// A growing file is synced each time this many bytes were appended, so that no sync takes long and delays the log's
/// own syncs.
const SYNC_EVERY_BYTES: u64 = 4 << 20;

/// Name of the lock file, which stays locked while a process uses the folder.
const LOCK: &str = "lock";

/// A folder of the file system. Only one process can use it at a time.
#[derive(Clone, Debug)]
pub struct Folder {
    inner: Arc<Inner>,
    mark_worker: Worker,
    files_worker: Worker,
}

#[derive(Debug)]
struct Inner {
    path: PathBuf,
    /// Keeps other processes out. `None` once the folder is closed: another process may use it, so nothing may be
    /// written.
    lock: RwLock<Option<FolderLock>>,
    /// Cached handles of the files that are overwritten in place, by name.
    open: Mutex<HashMap<String, Arc<File>>>,
    /// Bytes appended since the last sync, by name.
    unsynced: Mutex<HashMap<String, u64>>,
}

impl Folder {
    /// Opens and locks the folder at `path`, creating it if need be.
    ///
    /// # Errors
    ///
    /// If the folder cannot be created, another process uses it, or a thread cannot be started.
    pub fn open(path: &Path) -> Result<Self, Error> {
        fs::create_dir_all(path).map_err(|e| Error::new("create the folder", path.display(), e))?;
        let folder_lock =
            lock_exclusively(&path.join(LOCK)).map_err(|e| Error::new("lock the folder", path.display(), e))?;
        Self::with_lock(path, Some(folder_lock))
    }

    /// Opens the folder at `path` for reading. Creates nothing. Fails while a process writes to it.
    ///
    /// # Errors
    ///
    /// If the folder does not exist, or another process uses it.
    pub fn open_to_read(path: &Path) -> Result<Self, Error> {
        let lock_shared = || -> io::Result<Option<FolderLock>> {
            fs::read_dir(path)?;
            let file = match File::open(path.join(LOCK)) {
                Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
                file => file?,
            };
            file.try_lock_shared().map_err(busy)?;
            Ok(Some(FolderLock(file)))
        };

        let folder_lock = lock_shared().map_err(|e| Error::new("read the folder", path.display(), e))?;
        Self::with_lock(path, folder_lock)
    }

    fn with_lock(path: &Path, folder_lock: Option<FolderLock>) -> Result<Self, Error> {
        let start = |name| Worker::start(name).map_err(|e| Error::new("start a thread for", path.display(), e));
        Ok(Self {
            inner: Arc::new(Inner {
                path: path.to_owned(),
                lock: RwLock::new(folder_lock),
                open: Mutex::default(),
                unsynced: Mutex::default(),
            }),
            mark_worker: start("raft-mark")?,
            files_worker: start("raft-files")?,
        })
    }

    pub fn path(&self) -> &Path {
        &self.inner.path
    }

    /// Runs `job` on `worker` and adds the file's path to its errors.
    fn run<J: FnOnce(&Inner) -> io::Result<()> + Send + 'static>(
        &self,
        worker: &Worker,
        action: &'static str,
        name: &str,
        job: J,
    ) -> impl Future<Output = Result<(), Error>> + Send + 'static + use<J> {
        let inner = self.inner.clone();
        let place = self.inner.path.join(name);
        let work = worker.run(move || {
            let held = inner.lock.read().unwrap_or_else(PoisonError::into_inner);
            if held.is_none() {
                return Err(io::Error::other("the folder is closed"));
            }
            job(&inner)
        });
        async move {
            let result = work.await.and_then(|job_result| job_result);
            result.map_err(|e| Error::new(action, place.display(), e))
        }
    }
}

impl Inner {
    /// The file, opened for writing in place. It is created durably if it does not exist.
    fn slot(&self, name: &str) -> io::Result<Arc<File>> {
        let mut open = lock(&self.open);
        if let Some(file) = open.get(name) {
            return Ok(file.clone());
        }

        let path = self.path.join(name);
        let is_new = !path.exists();
        let file = Arc::new(OpenOptions::new().write(true).create(true).truncate(false).open(&path)?);
        if is_new {
            file.sync_all()?;
            sync_folder(&self.path)?;
        }

        open.insert(name.to_string(), file.clone());
        Ok(file)
    }

    fn append(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        let mut file = OpenOptions::new().append(true).create(true).open(self.path.join(name))?;
        file.write_all(bytes)?;
        let mut unsynced = lock(&self.unsynced);
        let unsynced_bytes = unsynced.entry(name.to_string()).or_default();
        *unsynced_bytes += bytes.len() as u64;
        if *unsynced_bytes >= SYNC_EVERY_BYTES {
            *unsynced_bytes = 0;
            file.sync_data()?;
        }
        Ok(())
    }

    fn seal(&self, name: &str, to: &str) -> io::Result<()> {
        lock(&self.unsynced).remove(name);
        lock(&self.open).remove(to);
        File::open(self.path.join(name))?.sync_all()?;
        fs::rename(self.path.join(name), self.path.join(to))?;
        sync_folder(&self.path)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        lock(&self.unsynced).remove(name);
        lock(&self.open).remove(name);
        match fs::remove_file(self.path.join(name)) {
            Err(e) if e.kind() != io::ErrorKind::NotFound => Err(e),
            _ => Ok(()),
        }
    }
}

/// Guard of the lock file. It unlocks the file explicitly, because closing it is not enough: a forked child process
/// holds a copy of every file descriptor until it calls `exec`, and that copy keeps the lock (flock(2), "NOTES").
#[derive(Debug)]
struct FolderLock(File);

impl Drop for FolderLock {
    fn drop(&mut self) {
        // If this fails, the lock ends when the last copy of the file is closed.
        let _ = self.0.unlock();
    }
}

/// Locks the file. Fails if another process has locked it.
fn lock_exclusively(path: &Path) -> io::Result<FolderLock> {
    let file = OpenOptions::new().write(true).create(true).truncate(false).open(path)?;
    file.try_lock().map_err(busy)?;
    Ok(FolderLock(file))
}

fn busy(error: fs::TryLockError) -> io::Error {
    match error {
        fs::TryLockError::WouldBlock => {
            io::Error::new(io::ErrorKind::ResourceBusy, "another process uses it; stop that process first")
        }
        fs::TryLockError::Error(error) => error,
    }
}

/// Locks a map, ignoring poisoning: no code leaves a map half updated, even if it panics.
fn lock<T>(map: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    map.lock().unwrap_or_else(PoisonError::into_inner)
}

fn sync_folder(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

fn read_up_to(file: &File, offset: u64, bytes: usize) -> io::Result<Vec<u8>> {
    let length = file.metadata()?.len();
    let remaining = usize::try_from(length.saturating_sub(offset)).unwrap_or(usize::MAX);
    let wanted = remaining.min(bytes);
    let mut buffer = vec![0; wanted];
    let mut filled = 0;

    while filled < wanted {
        match file.read_at(&mut buffer[filled..], offset + filled as u64)? {
            0 => break,
            n => filled += n,
        }
    }

    buffer.truncate(filled);
    Ok(buffer)
}

impl Files for Folder {
    fn read(&self, name: &str, offset: u64, bytes: usize) -> Result<Option<Vec<u8>>, Error> {
        let path = self.inner.path.join(name);
        let result = File::open(&path).and_then(|file| read_up_to(&file, offset, bytes));
        match result {
            Ok(bytes) => Ok(Some(bytes)),
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(e) => Err(Error::new("read", path.display(), e)),
        }
    }

    fn list(&self) -> Result<Vec<FileInfo>, Error> {
        let listed = || -> io::Result<Vec<FileInfo>> {
            let mut found = Vec::new();
            for entry in fs::read_dir(&self.inner.path)? {
                let entry = entry?;
                let meta = entry.metadata()?;
                if meta.is_file() && entry.file_name() != LOCK {
                    found.push(FileInfo { name: entry.file_name().to_string_lossy().into_owned(), bytes: meta.len() });
                }
            }

            found.sort_by(|a, b| a.name.cmp(&b.name));
            Ok(found)
        };
        listed().map_err(|e| Error::new("list the folder", self.inner.path.display(), e))
    }

    fn overwrite(
        &self,
        name: &str,
        offset: u64,
        bytes: Vec<u8>,
    ) -> impl Future<Output = Result<(), Error>> + Send + 'static + use<> {
        let file = name.to_string();
        self.run(&self.mark_worker, "write to", name, move |inner| {
            let file = inner.slot(&file)?;
            file.write_all_at(&bytes, offset)?;
            file.sync_data()
        })
    }

    fn append(&self, name: &str, bytes: Vec<u8>) -> impl Future<Output = Result<(), Error>> + Send + 'static + use<> {
        let file = name.to_string();
        self.run(&self.files_worker, "write to", name, move |inner| inner.append(&file, &bytes))
    }

    fn seal(&self, name: &str, to: &str) -> impl Future<Output = Result<(), Error>> + Send + 'static + use<> {
        let file = name.to_string();
        let target = to.to_string();
        self.run(&self.files_worker, "save", to, move |inner| inner.seal(&file, &target))
    }

    fn remove(&self, name: &str) -> impl Future<Output = Result<(), Error>> + Send + 'static + use<> {
        let file = name.to_string();
        self.run(&self.files_worker, "remove", name, move |inner| inner.remove(&file))
    }

    fn close(&self) -> impl Future<Output = ()> + Send + 'static + use<> {
        let inner = self.inner.clone();
        // Use the snapshot thread, so that its queued writes finish before the lock is released.
        let work = self.files_worker.run(move || {
            let mut folder_lock = inner.lock.write().unwrap_or_else(PoisonError::into_inner);
            *folder_lock = None;
        });
        async move {
            let _ = work.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;

    /// Regression test: while one test started processes, another could not reopen a folder that it had just released.
    #[test]
    fn a_released_folder_can_be_locked_while_processes_start() {
        let dir = tempfile::tempdir().unwrap();
        let over = AtomicBool::new(false);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                while !over.load(Ordering::Relaxed) {
                    Command::new("true").status().unwrap();
                }
            });
            let taken = (0..2_000).try_for_each(|_| lock_exclusively(&dir.path().join(LOCK)).map(drop));
            over.store(true, Ordering::Relaxed);
            taken.unwrap();
        });
    }
}
