//! Scratch space: the data plane's interface to a worker's local disk.
//!
//! Files have names like `job/map-3`. They are written from start to end, then read at any offset or mapped. Calls are
//! synchronous: callers run on dedicated threads and make few calls, never one per record. Files may be lost at any
//! time; only the store is durable.
//!
//! [`TempFolder`] is for the temporary folders of a local run.

mod folder;
mod memory;
mod read_at;
mod spool;
mod temp_folder;

use std::io::{self, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

pub use folder::{Folder, map_file, read_file, remove_folder};
pub use memory::{Memory, Op};
pub use read_at::ReadAt;
pub(crate) use spool::Spool;
pub use temp_folder::TempFolder;

/// Bytes that stay at the same address for as long as the mapping lives.
pub trait Mapping: Send + Sync {
    /// The bytes.
    fn bytes(&self) -> &[u8];

    /// Whether all bytes read so far came from the file. A mapped file that was truncated reads as zeros.
    fn is_intact(&self) -> bool {
        true
    }

    /// Returns the memory of a range to the system. A later read loads these bytes again.
    fn release(&self, range: Range<usize>) {
        let _ = range;
    }

    /// The path of the backing file, if the mapping covers the whole file and the file will never change. A store may
    /// then link the file instead of copying it.
    fn file(&self) -> Option<&Path> {
        None
    }
}

/// Lets libraries use a mapping as bytes.
pub struct MappedBytes(pub Arc<dyn Mapping>);

impl AsRef<[u8]> for MappedBytes {
    fn as_ref(&self) -> &[u8] {
        self.0.bytes()
    }
}

impl Mapping for Vec<u8> {
    fn bytes(&self) -> &[u8] {
        self
    }
}

/// A range of a mapping.
#[derive(Clone)]
pub struct Slice {
    mapping: Arc<dyn Mapping>,
    range: Range<usize>,
}

impl Slice {
    /// The `len` bytes at `offset` of a mapping; `None` if the mapping is too short.
    pub fn new(mapping: Arc<dyn Mapping>, offset: u64, len: u64) -> Option<Self> {
        let start = usize::try_from(offset).ok()?;
        let len = usize::try_from(len).ok()?;
        let end = start.checked_add(len)?;
        if end > mapping.bytes().len() {
            return None;
        }
        Some(Self { mapping, range: start..end })
    }

    /// Like [`Slice::new`], within this slice.
    pub fn part(&self, offset: u64, len: u64) -> Option<Self> {
        let end = offset.checked_add(len)?;
        if end > self.range.len() as u64 {
            return None;
        }
        Self::new(self.mapping.clone(), self.range.start as u64 + offset, len)
    }
}

impl Mapping for Slice {
    fn bytes(&self) -> &[u8] {
        &self.mapping.bytes()[self.range.clone()]
    }

    fn is_intact(&self) -> bool {
        self.mapping.is_intact()
    }

    fn release(&self, range: Range<usize>) {
        let start = self.range.start + range.start;
        let end = self.range.end.min(self.range.start + range.end);
        self.mapping.release(start..end);
    }
}

/// Does not check [`Mapping::is_intact`], which costs a system call. Use it only for data with its own checksums, such
/// as segments.
impl ReadAt for Slice {
    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        self.bytes().read_exact_at(buf, offset)
    }
}

impl ReadAt for dyn Mapping {
    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        self.bytes().read_exact_at(buf, offset)?;
        if self.is_intact() { Ok(()) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
    }
}

/// A file without a name: written, then read at any offset. It is deleted when dropped or when the process ends.
pub trait Temporary: Write + ReadAt + Send + Sync {}

impl<T: Write + ReadAt + Send + Sync> Temporary for T {}

/// Writes the content of a file.
pub type Fill<'f> = dyn FnMut(&mut dyn Write) -> io::Result<()> + 'f;

impl std::fmt::Debug for dyn Scratch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.place("").fmt(f)
    }
}

/// A worker's own disk.
pub trait Scratch: Send + Sync {
    /// Creates a file, with the folders above it. A file of that name is replaced.
    ///
    /// # Errors
    /// Fails if the disk reports an error.
    fn create(&self, name: &str) -> Result<Box<dyn Write + Send>, Error>;

    /// Opens a file for appending, and creates it if it is missing.
    ///
    /// # Errors
    /// Fails if the disk reports an error.
    fn append(&self, name: &str) -> Result<Box<dyn Write + Send>, Error>;

    /// Creates a file without a name.
    ///
    /// # Errors
    /// Fails if the disk reports an error.
    fn temporary(&self) -> Result<Box<dyn Temporary>, Error>;

    /// Creates a file without a name, lets `write` fill it, and maps it. By default the bytes stay in memory.
    ///
    /// # Errors
    /// Fails if the disk reports an error.
    fn mapped(&self, write: &mut Fill<'_>) -> Result<Arc<dyn Mapping>, Error> {
        let mut bytes = Vec::new();
        write(&mut bytes).map_err(Error::at("write to", self.place("")))?;
        Ok(Arc::new(bytes))
    }

    /// Maps a file. Nobody may write to it from then on.
    ///
    /// # Errors
    /// Fails if the file is missing or the disk reports an error.
    fn map(&self, name: &str) -> Result<Arc<dyn Mapping>, Error>;

    /// Removes a file. Succeeds if the file does not exist.
    ///
    /// # Errors
    /// Fails if the disk reports an error.
    fn remove(&self, name: &str) -> Result<(), Error>;

    /// All files whose names begin with `prefix`, with their sizes in bytes, sorted by name.
    ///
    /// # Errors
    /// Fails if the disk reports an error.
    fn list(&self, prefix: &str) -> Result<Vec<(String, u64)>, Error>;

    /// Size of a file in bytes.
    ///
    /// # Errors
    /// Fails if the file is missing or the disk reports an error.
    fn size(&self, name: &str) -> Result<u64, Error>;

    /// Bytes that can still be written, if that is known.
    fn free(&self) -> Option<u64> {
        None
    }

    /// Path of a file, for messages. The empty name gives the path of the scratch space itself.
    fn place(&self, name: &str) -> PathBuf;
}

/// Why an operation on scratch failed, with advice on what to do.
#[derive(Debug, thiserror::Error)]
#[error("cannot {action} {}: {source}{}", path.display(), advice(source))]
pub struct Error {
    /// The attempted action, as a verb.
    pub action: &'static str,
    /// The file or folder.
    pub path: PathBuf,
    /// The system's error.
    pub source: io::Error,
}

impl Error {
    /// Returns a function for `map_err` that adds the action and the path to an I/O error.
    pub fn at(action: &'static str, path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> Self {
        let path = path.into();
        move |source| Self { action, path, source }
    }
}

fn advice(e: &io::Error) -> &'static str {
    match (e.kind(), e.raw_os_error()) {
        (io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded, _) => {
            "; free space there, or give another folder for scratch"
        }
        (io::ErrorKind::NotFound, _) => "; the task that wrote it must run again",
        (io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem, _) => "; make the folder writable",
        (io::ErrorKind::InvalidInput, _) => "",
        (_, Some(libc::EIO)) => "; the disk is failing, move the worker's scratch to another one",
        _ => "",
    }
}

/// Rejects names that would escape the scratch folder, or that a file system may reject.
fn check_name(name: &str) -> io::Result<()> {
    const MAX_PART_BYTES: usize = 255;
    const MAX_NAME_BYTES: usize = 1024;

    let is_plain = |part: &str| !matches!(part, "" | "." | "..") && part.len() <= MAX_PART_BYTES;
    let is_storable = name.len() <= MAX_NAME_BYTES && !name.contains('\0');
    if is_storable && name.split('/').all(is_plain) {
        return Ok(());
    }
    Err(io::Error::new(io::ErrorKind::InvalidInput, "invalid scratch file name; report this as a bug"))
}

#[cfg(test)]
#[expect(clippy::disallowed_types, reason = "tests read files")]
mod tests {
    use super::*;

    /// Checks the behaviour that every implementation of `Scratch` must have.
    fn conforms(scratch: &dyn Scratch) {
        let write = |name: &str, bytes: &[u8]| scratch.create(name).unwrap().write_all(bytes).unwrap();
        write("job/b", b"old and long");
        write("job/b", b"bytes");
        write("job/a/1", b"");
        let mut more = scratch.append("job/b").unwrap();
        more.write_all(b" and ").unwrap();
        more.write_all(b"more").unwrap();
        drop(more);
        scratch.append("other").unwrap().write_all(b"x").unwrap();
        let mapped = scratch.map("job/b").unwrap();
        assert_eq!((mapped.bytes(), mapped.is_intact()), (&b"bytes and more"[..], true));
        mapped.release(0..mapped.bytes().len());
        assert_eq!(mapped.bytes(), b"bytes and more");
        assert_eq!(scratch.map("job/a/1").unwrap().bytes(), b"");
        assert_eq!(scratch.size("job/b").unwrap(), 14);
        assert_eq!(scratch.list("job/").unwrap(), [("job/a/1".into(), 0), ("job/b".into(), 14)]);
        assert_eq!(scratch.list("job/b").unwrap(), [("job/b".into(), 14)]);
        assert_eq!(scratch.list("job/a/").unwrap(), [("job/a/1".into(), 0)]);
        assert_eq!(scratch.list("none/here/").unwrap(), []);
        assert_eq!(scratch.list("").unwrap().len(), 3);
        let slice = Slice::new(mapped.clone(), 6, 3).unwrap();
        assert_eq!(slice.bytes(), b"and");
        assert!(Slice::new(mapped.clone(), 6, 9).is_none() && Slice::new(mapped, u64::MAX, 9).is_none());
        scratch.remove("job/b").unwrap();
        scratch.remove("job/b").unwrap();
        for error in [scratch.map("job/b").err(), scratch.size("job/b").err()] {
            let error = error.unwrap();
            assert_eq!(error.source.kind(), io::ErrorKind::NotFound);
            assert!(error.to_string().contains("job/b"), "{error}");
        }
        let mut temporary = scratch.temporary().unwrap();
        temporary.write_all(b"0123456789").unwrap();
        let mut got = [0; 3];
        temporary.read_exact_at(&mut got, 4).unwrap();
        assert_eq!(&got, b"456");
        assert!(temporary.read_exact_at(&mut got, 8).is_err());
        assert_eq!(scratch.list("").unwrap().len(), 2);
        for name in ["", "/etc/x", "../x", "a//b", "a/./b", "a/..", "a\0", &"x".repeat(300)] {
            assert!(scratch.create(name).is_err(), "{name}");
            assert!(scratch.map(name).is_err(), "{name}");
            assert!(scratch.remove(name).is_err(), "{name}");
        }
    }

    #[test]
    fn folder_scratch_conforms() {
        let dir = tempfile::tempdir().unwrap();
        conforms(&Folder::new(dir.path()));
    }

    #[test]
    fn memory_scratch_conforms() {
        conforms(&Memory::default());
    }

    #[test]
    fn a_full_disk_is_reported_with_advice() {
        let Ok(mut full) = std::fs::File::options().write(true).open("/dev/full") else { return };
        let error = full.write_all(b"x").map_err(Error::at("write", "map-1")).unwrap_err();
        assert!(
            error.to_string().contains("map-1: No space left on device") && error.to_string().contains("free space")
        );
    }

    #[test]
    fn calls_fail_with_the_error_of_the_hook() {
        let memory = Memory::failing(|op, name| {
            let fails = matches!(op, Op::Write(_)) && name == "b";
            fails.then(|| io::Error::from_raw_os_error(libc::EIO))
        });
        memory.create("a").unwrap().write_all(b"x").unwrap();
        let error = memory.create("b").unwrap().write_all(b"x").map_err(Error::at("write", "b")).unwrap_err();
        assert!(error.to_string().contains("the disk is failing"), "{error}");
    }
}
