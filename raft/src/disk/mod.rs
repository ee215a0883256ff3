//! The interface to the disk: an ordered key-value store for the log, and plain files for everything outside of it.
//!
//! [`Kv`] is the database. [`Files`] is the node's folder, which holds the high-water mark, the snapshots and the
//! identity. Production uses sled and a real folder (`SledKv`, [`Folder`]), the simulator uses [`crate::model`].
//! [`crate::suite`] tests the behaviour that all implementations must have.

mod folder;
#[cfg(feature = "sled")]
mod generation;
#[cfg(feature = "sled")]
mod sled_kv;
mod worker;

pub use folder::Folder;
#[cfg(feature = "sled")]
pub use sled_kv::SledKv;

use std::fmt;
use std::future::Future;
use std::io;
use std::sync::Arc;

/// Largest value of a [`Kv`], in bytes. sled moves pages beyond about 128 KiB into blob files, which it never syncs. A
/// leaf holds at most 17 values, so with values of at most 4 KiB no page reaches that size.
pub(crate) const MAX_VALUE_BYTES: usize = 4096;

/// A failed disk operation, with the path or store. The cause is in `source`.
#[derive(Debug, Clone)]
pub struct Error {
    action: &'static str,
    place: String,
    source: Arc<io::Error>,
}

impl Error {
    /// Creates an error for the operation `action` (such as "write to") on `place` (a path or the name of a store).
    pub fn new(action: &'static str, place: impl fmt::Display, source: io::Error) -> Self {
        Self { action, place: place.to_string(), source: Arc::new(source) }
    }

    /// The `io::ErrorKind` of the cause, which distinguishes a full disk from a broken one.
    pub fn kind(&self) -> io::ErrorKind {
        self.source.kind()
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "cannot {} {}", self.action, self.place)
    }
}

impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        Some(&*self.source)
    }
}

/// One change to a [`Kv`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Op {
    /// Sets `key` to `value`, which has at most `MAX_VALUE_BYTES`.
    Put { key: Vec<u8>, value: Vec<u8> },
    /// Removes `key`. Does nothing if it does not exist.
    Delete { key: Vec<u8> },
}

/// Changes that are applied together or not at all. The last change to a key wins.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Batch {
    /// The changes, in order.
    pub ops: Vec<Op>,
}

impl Batch {
    /// Adds a [`Op::Put`].
    pub fn put(&mut self, key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) {
        self.ops.push(Op::Put { key: key.into(), value: value.into() });
    }

    /// Adds a [`Op::Delete`].
    pub fn delete(&mut self, key: impl Into<Vec<u8>>) {
        self.ops.push(Op::Delete { key: key.into() });
    }
}

/// A key and its value.
pub type Pair = (Vec<u8>, Vec<u8>);

/// An ordered store of bytes with atomic batches and a durability barrier.
///
/// Batches and barriers take effect in the order of the *calls*. The returned futures only report completion: the work
/// proceeds even if they are never polled. After `write` or `barrier` fails, the store must not be used again, because
/// the content of the disk is unknown and a later success would not prove that earlier writes are durable.
pub trait Kv: Clone + Send + Sync + 'static {
    /// Applies `batch` atomically, after all earlier batches. It is readable once the future completes, and durable
    /// after the next [`Kv::barrier`]. A crash may lose the newest batches, but leaves each batch complete or absent.
    ///
    /// # Errors
    ///
    /// If the disk fails, or a value is longer than `MAX_VALUE_BYTES`.
    fn write(&self, batch: Batch) -> impl Future<Output = Result<(), Error>> + Send + 'static + use<Self>;

    /// Makes all earlier batches survive a power loss.
    ///
    /// # Errors
    ///
    /// If the disk fails.
    fn barrier(&self) -> impl Future<Output = Result<(), Error>> + Send + 'static + use<Self>;

    /// The value of `key`.
    ///
    /// # Errors
    ///
    /// If the disk fails.
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, Error>;

    /// The first `limit` pairs with `from <= key < to`, in the order of their keys' bytes.
    ///
    /// # Errors
    ///
    /// If the disk fails.
    fn range(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Pair>, Error>;

    /// Size of the store on the disk, in bytes.
    ///
    /// # Errors
    ///
    /// If the disk fails.
    fn bytes_on_disk(&self) -> Result<u64, Error>;

    /// Compacts the store: copies all pairs into a new store, and durably switches to it. Reads continue meanwhile. A
    /// crash leaves either the old store or the new one.
    ///
    /// # Errors
    ///
    /// If the disk fails. The new store needs space beside the old one.
    fn rebuild(&self) -> impl Future<Output = Result<(), Error>> + Send + 'static + use<Self>;

    /// Releases the store, so that it can be opened again. All later operations fail.
    fn close(&self) -> impl Future<Output = ()> + Send + 'static + use<Self>;
}

/// A file of a folder.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileInfo {
    /// Name of the file, without its folder.
    pub name: String,
    /// Its length in bytes.
    pub bytes: u64,
}

/// The files of one folder, without subfolders. As with [`Kv`], an operation starts when it is called, not when its
/// future is polled, and the folder must not be used again after a failed write.
pub trait Files: Clone + Send + Sync + 'static {
    /// Reads `bytes` bytes at `offset`, or fewer if the file ends first. Returns `None` if there is no such file.
    ///
    /// # Errors
    ///
    /// If the disk fails.
    fn read(&self, name: &str, offset: u64, bytes: usize) -> Result<Option<Vec<u8>>, Error>;

    /// All files, sorted by name. Folders are left out.
    ///
    /// # Errors
    ///
    /// If the disk fails.
    fn list(&self) -> Result<Vec<FileInfo>, Error>;

    /// Writes `bytes` at `offset`, creating the file if needed. The write is durable once the future completes. An
    /// earlier crash may leave any mixture of old and new bytes in this range, but changes nothing outside of it.
    ///
    /// # Errors
    ///
    /// If the disk fails.
    fn overwrite(
        &self,
        name: &str,
        offset: u64,
        bytes: Vec<u8>,
    ) -> impl Future<Output = Result<(), Error>> + Send + 'static + use<Self>;

    /// Adds `bytes` at the end of the file, creating it if need be. Not durable before [`Files::seal`].
    ///
    /// # Errors
    ///
    /// If the disk fails.
    fn append(
        &self,
        name: &str,
        bytes: Vec<u8>,
    ) -> impl Future<Output = Result<(), Error>> + Send + 'static + use<Self>;

    /// Makes the file durable and renames it to `to`, replacing an existing file. After a crash, `to` is either the
    /// complete old file or the complete new one.
    ///
    /// # Errors
    ///
    /// If the disk fails.
    fn seal(&self, name: &str, to: &str) -> impl Future<Output = Result<(), Error>> + Send + 'static + use<Self>;

    /// Removes the file if it exists. It may reappear after a crash.
    ///
    /// # Errors
    ///
    /// If the disk fails.
    fn remove(&self, name: &str) -> impl Future<Output = Result<(), Error>> + Send + 'static + use<Self>;

    /// Releases the folder, so that it can be opened again.
    fn close(&self) -> impl Future<Output = ()> + Send + 'static + use<Self>;
}

/// Rejects a batch with a value longer than `MAX_VALUE_BYTES`.
pub(crate) fn check_values(batch: &Batch, place: &dyn fmt::Display) -> Result<(), Error> {
    for op in &batch.ops {
        if let Op::Put { value, .. } = op
            && value.len() > MAX_VALUE_BYTES
        {
            let cause = format!("a value of {} bytes exceeds the limit of {MAX_VALUE_BYTES}", value.len());
            return Err(Error::new("write to", place, io::Error::new(io::ErrorKind::InvalidInput, cause)));
        }
    }
    Ok(())
}
