//! Implements [`Kv`] with sled. No other file uses sled.
//!
//! Defects of sled 0.34 and their workarounds: `flush()` ends in `sync_file_range`, which does not protect against a
//! power loss, so a barrier adds `fdatasync` on the database file. Large pages go to blob files that are never synced,
//! so values are short and `blobs/` must stay empty. The background flusher is off. The file never shrinks, so
//! [`Kv::rebuild`] writes a new one (see the module `generation`). sled may panic or silently drop corrupt data at
//! open: the log's own checks (`log`) and [`crate::verify`] detect that.

use std::fs::{self, File, OpenOptions};
use std::future::Future;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use super::generation;
use super::worker::Worker;
use super::{Batch, Error, Kv, Op, Pair, check_values};

/// Size of sled's page cache, in bytes. It only serves old entries, because recent ones are read from the writer's
/// in-memory tail.
const CACHE_BYTES: u64 = 32 << 20;

/// Number of key-value pairs that a rebuild copies in one batch (at most 1 MiB).
const PAIRS_COPIED_AT_A_TIME: usize = 256;

/// How many times to poll for sled's threads to release the lock of a closed database.
const MAX_CLOSING_POLLS: usize = 5000;
/// Interval between polls of a closed database's lock.
const CLOSING_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// A sled database in a folder of its own.
#[derive(Clone, Debug)]
pub struct SledKv {
    inner: Arc<Inner>,
    worker: Worker,
}

#[derive(Debug)]
struct Inner {
    /// The parent folder, which has one subfolder for each generation of the database.
    path: PathBuf,
    open: RwLock<Option<Database>>,
}

#[derive(Debug)]
struct Database {
    /// The folder of this generation.
    path: PathBuf,
    db: sled::Db,
    /// A second handle of the database file, for `fdatasync`, because sled does not share its own.
    file: File,
}

impl SledKv {
    /// Opens the database in the folder `path`, creating it if need be. Only one process can have it open.
    ///
    /// sled may panic if the database is damaged, and it writes while it opens. [`crate::verify`] therefore opens it in
    /// a child process first.
    ///
    /// # Errors
    ///
    /// If the disk fails, another process has the database open, or sled finds it damaged.
    pub fn open(path: &Path) -> Result<Self, Error> {
        let opened = || -> io::Result<Database> {
            let open = if let Some(newest) = generation::newest(path)? {
                Database::open(newest)?
            } else {
                let open = Database::open(generation::next(path)?)?;
                generation::finish(&open.path)?;
                open
            };
            generation::remove_others(path, &open.path)?;
            Ok(open)
        };

        let open_error = |e| Error::new("open the database", path.display(), e);
        let open = catch_panic(opened).map_err(open_error)?;
        let worker = Worker::start("raft-log").map_err(open_error)?;
        let inner = Inner { path: path.to_owned(), open: RwLock::new(Some(open)) };
        Ok(Self { inner: Arc::new(inner), worker })
    }

    /// Runs `job` on the worker, in the order of the calls, and adds the path to its errors.
    fn queue<J: FnOnce(&Inner) -> Result<(), Error> + Send + 'static>(
        &self,
        action: &'static str,
        job: J,
    ) -> impl Future<Output = Result<(), Error>> + Send + 'static + use<J> {
        let inner = self.inner.clone();
        let place = self.inner.path.clone();
        let work = self.worker.run(move || job(&inner));
        async move { work.await.unwrap_or_else(|e| Err(Error::new(action, place.display(), e))) }
    }

    fn run<J: FnOnce(&Database) -> io::Result<()> + Send + 'static>(
        &self,
        action: &'static str,
        job: J,
    ) -> impl Future<Output = Result<(), Error>> + Send + 'static + use<J> {
        self.queue(action, move |inner| inner.with(action, job))
    }
}

impl Inner {
    fn with<T>(&self, action: &'static str, job: impl FnOnce(&Database) -> io::Result<T>) -> Result<T, Error> {
        let guard = self.open.read().unwrap_or_else(PoisonError::into_inner);
        let result = match guard.as_ref() {
            Some(open) => catch_panic(|| job(open)),
            None => Err(io::Error::other("the database is closed")),
        };
        result.map_err(|e| Error::new(action, self.path.display(), e))
    }

    /// Writes the next generation and switches to it. Reads continue meanwhile. Writes wait, because they use the same
    /// thread.
    fn rebuild(&self) -> Result<(), Error> {
        let next = self.with("rebuild", |old| {
            let path = generation::next(&self.path)?;
            let new = Database::open(path.clone())?;
            copy(&old.db, &new.db)?;
            new.sync()?;
            new.close()?;

            // Reopen the copy before verifying it, so that the comparison reads the disk and not sled's cache.
            let new = Database::open(path)?;
            compare(&old.db, &new.db)?;
            generation::finish(&new.path)?;
            Ok(new)
        })?;

        let current_path = next.path.clone();
        let old = self.open.write().unwrap_or_else(PoisonError::into_inner).replace(next);
        let removed = catch_panic(|| {
            if let Some(old) = old {
                old.close()?;
            }
            generation::remove_others(&self.path, &current_path)
        });
        removed.map_err(|e| Error::new("remove the old database of", self.path.display(), e))
    }
}

impl Database {
    /// Opens the database in the folder `path`, creating it if need be.
    fn open(path: PathBuf) -> io::Result<Self> {
        let db = sled::Config::new()
            .path(&path)
            .cache_capacity(CACHE_BYTES)
            .flush_every_ms(None)
            .mode(sled::Mode::HighThroughput)
            .open()?;
        let file = OpenOptions::new().read(true).write(true).open(path.join("db"))?;
        let open = Self { path, db, file };
        open.check_no_blobs()?;
        Ok(open)
    }

    /// Makes all writes survive a power loss.
    fn sync(&self) -> io::Result<()> {
        self.db.flush()?;
        self.file.sync_data()?;
        self.check_no_blobs()
    }

    /// Closes the database and waits until its file is unlocked. sled's background threads may hold the lock briefly
    /// after the database is dropped.
    fn close(self) -> io::Result<()> {
        drop(self.db);
        for _ in 0..MAX_CLOSING_POLLS {
            match self.file.try_lock() {
                Err(fs::TryLockError::WouldBlock) => std::thread::sleep(CLOSING_POLL_INTERVAL),
                Err(fs::TryLockError::Error(error)) => return Err(error),
                Ok(()) => return self.file.unlock(),
            }
        }
        Err(io::Error::other("sled did not release the closed database"))
    }

    /// Fails if sled has created a blob file, which no barrier makes durable.
    fn check_no_blobs(&self) -> io::Result<()> {
        match fs::read_dir(self.path.join("blobs"))?.next() {
            None => Ok(()),
            Some(entry) => {
                let name = entry?.file_name();
                Err(io::Error::other(format!(
                    "sled wrote the blob file blobs/{}, which is never synced",
                    name.display()
                )))
            }
        }
    }
}

fn copy(from: &sled::Db, to: &sled::Db) -> io::Result<()> {
    let mut pairs = from.iter();
    loop {
        let mut batch = sled::Batch::default();
        let mut copied = 0;
        for pair in pairs.by_ref().take(PAIRS_COPIED_AT_A_TIME) {
            let (key, value) = pair?;
            batch.insert(key, value);
            copied += 1;
        }

        if copied == 0 {
            return Ok(());
        }
        to.apply_batch(batch)?;
    }
}

/// Fails unless both databases have the same pairs.
fn compare(old: &sled::Db, new: &sled::Db) -> io::Result<()> {
    let mut found = new.iter();
    for pair in old.iter() {
        let copied = found.next().transpose()?;
        if copied != Some(pair?) {
            return Err(io::Error::other("sled lost data while it copied the database"));
        }
    }

    match found.next() {
        None => Ok(()),
        Some(_) => Err(io::Error::other("sled added data while it copied the database")),
    }
}

/// Turns a panic into an error, because sled panics on damaged data. The error stops the node, so that incomplete
/// writes are never used.
fn catch_panic<T>(job: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    std::panic::catch_unwind(std::panic::AssertUnwindSafe(job)).unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("no message");
        Err(io::Error::other(format!("sled panicked: {text}")))
    })
}

impl Kv for SledKv {
    fn write(&self, batch: Batch) -> impl Future<Output = Result<(), Error>> + Send + 'static + use<> {
        let checked = check_values(&batch, &self.inner.path.display());
        let work = checked.map(|()| {
            self.run("write to", move |open| {
                let mut writes = sled::Batch::default();
                for op in batch.ops {
                    match op {
                        Op::Put { key, value } => writes.insert(key, value),
                        Op::Delete { key } => writes.remove(key),
                    }
                }
                Ok(open.db.apply_batch(writes)?)
            })
        });
        async move { work?.await }
    }

    fn barrier(&self) -> impl Future<Output = Result<(), Error>> + Send + 'static + use<> {
        self.run("sync", Database::sync)
    }

    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        self.inner.with("read from", |open| Ok(open.db.get(key)?.map(|value| value.to_vec())))
    }

    fn range(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Pair>, Error> {
        if from >= to {
            return Ok(Vec::new());
        }
        self.inner.with("read from", |open| {
            let mut pairs = Vec::new();
            for pair in open.db.range(from..to).take(limit) {
                let (key, value) = pair?;
                pairs.push((key.to_vec(), value.to_vec()));
            }
            Ok(pairs)
        })
    }

    fn bytes_on_disk(&self) -> Result<u64, Error> {
        self.inner.with("read the size of", |open| Ok(open.db.size_on_disk()?))
    }

    fn rebuild(&self) -> impl Future<Output = Result<(), Error>> + Send + 'static + use<> {
        self.queue("rebuild", Inner::rebuild)
    }

    fn close(&self) -> impl Future<Output = ()> + Send + 'static + use<> {
        let inner = self.inner.clone();
        let work = self.worker.run(move || {
            let open = inner.open.write().unwrap_or_else(PoisonError::into_inner).take();
            // All acknowledged data is durable already. If closing fails, the next process cannot open the database and
            // reports that it is in use.
            if let Some(open) = open {
                let _ = catch_panic(|| open.close());
            }
        });
        async move {
            let _ = work.await;
        }
    }
}
