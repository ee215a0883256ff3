//! A worker's scratch folder with a size limit. Kubernetes does not reject a write beyond the size of an `emptyDir`: it
//! evicts the pod, with all its tasks.

use std::io::{self, Write};
use std::ops::Range;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use gristmill_engine::scratch::{Error, Fill, Folder, Mapping, ReadAt, Scratch, Temporary};
use gristmill_engine::sizes::Size;
use gristmill_engine::sync::lock;

/// Interval after which the folder is measured again. User code also writes to the folder, and those writes bypass the
/// budget.
const MEASURE_INTERVAL: Duration = Duration::from_secs(5);
/// The unit in which stat(2) counts a file's blocks.
const STAT_BLOCK_BYTES: u64 = 512;

pub(crate) struct Disk {
    folder: Folder,
    budget: Arc<Budget>,
}

struct Budget {
    root: PathBuf,
    limit: u64,
    /// Bytes in use (the last measurement plus all writes since), and the time of that measurement.
    used: Mutex<(u64, Instant)>,
    /// Bytes in unnamed temporary files, which a scan of the folder does not find.
    unnamed: AtomicU64,
}

impl Budget {
    /// Reserves `wanted` bytes, and returns how many remain free. `None` if they do not fit.
    fn take(&self, wanted: u64) -> Option<u64> {
        let mut usage = lock(&self.used);
        let (used, measured_at) = &mut *usage;
        if *used + wanted > self.limit || measured_at.elapsed() > MEASURE_INTERVAL {
            *used = disk_usage(&self.root) + self.unnamed.load(Relaxed);
            *measured_at = Instant::now();
        }

        let remaining = self.limit.checked_sub(*used + wanted)?;
        *used += wanted;
        Some(remaining)
    }
}

/// Disk usage of all files below a folder, in bytes. Errors are ignored, because files may be deleted during the scan.
fn disk_usage(root: &Path) -> u64 {
    let mut folders = vec![root.to_path_buf()];
    let mut bytes = 0;
    while let Some(folder) = folders.pop() {
        let Ok(entries) = std::fs::read_dir(folder) else { continue };
        for entry in entries.flatten() {
            let Ok(meta) = entry.metadata() else { continue };
            bytes += meta.blocks() * STAT_BLOCK_BYTES;
            if meta.is_dir() {
                folders.push(entry.path());
            }
        }
    }
    bytes
}

/// The budget that an unnamed file uses. It is released on drop.
struct Charge {
    budget: Arc<Budget>,
    bytes: u64,
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.budget.unnamed.fetch_sub(self.bytes, Relaxed);
    }
}

/// A file whose writes are charged to the budget.
struct Counted<W> {
    file: W,
    charge: Charge,
    /// Whether the file has a name. Scans of the folder count named files, so their `charge` stays zero.
    is_named: bool,
}

impl<W: Write> Write for Counted<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let Charge { budget, bytes: charged } = &mut self.charge;
        let remaining = budget.take(bytes.len() as u64);
        if remaining.is_none() {
            let text = format!("the worker's scratch is full: it may have {} (--scratch)", Size(budget.limit));
            return Err(io::Error::new(io::ErrorKind::FileTooLarge, text));
        }

        let written = self.file.write(bytes)?;
        if !self.is_named {
            *charged += written as u64;
            budget.unnamed.fetch_add(written as u64, Relaxed);
        }
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

impl ReadAt for Counted<Box<dyn Temporary>> {
    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        self.file.read_exact_at(buf, offset)
    }
}

impl Mapping for Counted<Arc<dyn Mapping>> {
    fn bytes(&self) -> &[u8] {
        self.file.bytes()
    }

    fn is_intact(&self) -> bool {
        self.file.is_intact()
    }

    fn release(&self, range: Range<usize>) {
        self.file.release(range);
    }
}

impl Disk {
    pub(crate) fn new(root: &Path, limit: u64) -> Self {
        let used = Mutex::new((disk_usage(root), Instant::now()));
        let budget = Arc::new(Budget { root: root.into(), limit, used, unnamed: AtomicU64::new(0) });
        Self { folder: Folder::new(root), budget }
    }

    fn named<W>(&self, file: W) -> Counted<W> {
        Counted { is_named: true, ..self.unnamed(file) }
    }

    fn unnamed<W>(&self, file: W) -> Counted<W> {
        Counted { file, charge: Charge { budget: self.budget.clone(), bytes: 0 }, is_named: false }
    }
}

impl Scratch for Disk {
    fn create(&self, name: &str) -> Result<Box<dyn Write + Send>, Error> {
        let file = self.folder.create(name)?;
        Ok(Box::new(self.named(file)))
    }

    fn append(&self, name: &str) -> Result<Box<dyn Write + Send>, Error> {
        let file = self.folder.append(name)?;
        Ok(Box::new(self.named(file)))
    }

    fn temporary(&self) -> Result<Box<dyn Temporary>, Error> {
        let file = self.folder.temporary()?;
        Ok(Box::new(self.unnamed(file)))
    }

    fn mapped(&self, write: &mut Fill<'_>) -> Result<Arc<dyn Mapping>, Error> {
        // The file takes space until it is unmapped, so the mapping takes over the writer's charge.
        let mut charge = Charge { budget: self.budget.clone(), bytes: 0 };
        let file = self.folder.mapped(&mut |file| {
            let mut counted = self.unnamed(file);
            let written = write(&mut counted);
            charge = counted.charge;
            written
        })?;
        Ok(Arc::new(Counted { file, charge, is_named: false }))
    }

    fn map(&self, name: &str) -> Result<Arc<dyn Mapping>, Error> {
        self.folder.map(name)
    }

    fn remove(&self, name: &str) -> Result<(), Error> {
        self.folder.remove(name)
    }

    fn list(&self, prefix: &str) -> Result<Vec<(String, u64)>, Error> {
        self.folder.list(prefix)
    }

    fn size(&self, name: &str) -> Result<u64, Error> {
        self.folder.size(name)
    }

    fn free(&self) -> Option<u64> {
        let in_budget = self.budget.take(0).unwrap_or(0);
        let on_disk = self.folder.free().unwrap_or(u64::MAX);
        Some(in_budget.min(on_disk))
    }

    fn place(&self, name: &str) -> PathBuf {
        self.folder.place(name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_with_and_without_names_share_the_limit_and_give_their_bytes_back() {
        let root = tempfile::tempdir().unwrap();
        let (disk, block) = (Disk::new(root.path(), 1 << 20), vec![1; 400 << 10]);
        disk.create("a").unwrap().write_all(&block).unwrap();
        let mut unnamed = disk.temporary().unwrap();
        unnamed.write_all(&block).unwrap();
        let write = |name| disk.create(name).unwrap().write_all(&block).map_err(|e| e.to_string());
        assert_eq!(write("b"), Err("the worker's scratch is full: it may have 1.0 MiB (--scratch)".into()));
        drop(unnamed);
        assert!(write("b").is_ok() && write("c").is_err());
        disk.remove("a").unwrap();
        assert_eq!(write("c"), Ok(()));
    }

    #[test]
    fn a_mapped_file_counts_until_it_is_unmapped() {
        let root = tempfile::tempdir().unwrap();
        let (disk, block) = (Disk::new(root.path(), 1 << 20), vec![1; 600 << 10]);
        let map = || disk.mapped(&mut |file| file.write_all(&block));
        let first = map().unwrap();
        assert!(first.bytes() == block && map().is_err());
        drop(first);
        assert!(map().is_ok());
    }
}
