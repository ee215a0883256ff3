//! Scratch space in a folder of the file system, used by workers and local jobs. Files are read through memory
//! mappings, which are guarded against truncation.

#![expect(clippy::disallowed_methods, clippy::disallowed_types, reason = "this module keeps scratch in files")]

use std::fs::{self, File};
use std::io::{self, Write};
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::{Error, Fill, Mapping, ReadAt, Scratch, Temporary, check_name};
use crate::file_system::private;
use crate::mem::pages;
use crate::mem::sigbus::Guard;

/// Scratch below a folder.
#[derive(Clone, Debug)]
pub struct Folder {
    dir: PathBuf,
}

impl Folder {
    /// Scratch below `dir`, which must exist.
    pub fn new(dir: impl Into<PathBuf>) -> Self {
        Self { dir: dir.into() }
    }

    fn open(
        &self,
        action: &'static str,
        name: &str,
        options: &mut fs::OpenOptions,
    ) -> Result<Box<dyn Write + Send>, Error> {
        let path = self.dir.join(name);
        options.mode(private::FILE);
        let open = || {
            check_name(name)?;
            if let Some(parent) = path.parent() {
                fs::create_dir_all(parent)?;
            }
            options.open(&path)
        };
        let file = open().map_err(Error::at(action, &path))?;
        Ok(Box::new(file))
    }

    fn walk(&self, subfolder: &str, found: &mut Vec<(String, u64)>) -> io::Result<()> {
        let entries = match fs::read_dir(self.dir.join(subfolder)) {
            Err(e) if e.kind() == io::ErrorKind::NotFound && !subfolder.is_empty() => return Ok(()),
            entries => entries?,
        };

        for entry in entries {
            let entry = entry?;
            // Scratch files have UTF-8 names, so this is not a scratch file.
            let Ok(name) = entry.file_name().into_string() else { continue };
            let name = if subfolder.is_empty() { name } else { format!("{subfolder}/{name}") };
            match entry.metadata() {
                Ok(meta) if meta.is_dir() => self.walk(&name, found)?,
                Ok(meta) => found.push((name, meta.len())),
                Err(e) if e.kind() == io::ErrorKind::NotFound => {}
                Err(e) => return Err(e),
            }
        }
        Ok(())
    }
}

impl Scratch for Folder {
    fn create(&self, name: &str) -> Result<Box<dyn Write + Send>, Error> {
        let create = || self.open("create", name, File::options().write(true).create_new(true));
        // Replace an existing file instead of truncating it, because it may be mapped, or hard-linked into a store.
        match create() {
            Err(e) if e.source.kind() == io::ErrorKind::AlreadyExists => {
                self.remove(name)?;
                create()
            }
            result => result,
        }
    }

    fn append(&self, name: &str) -> Result<Box<dyn Write + Send>, Error> {
        self.open("open", name, File::options().append(true).create(true))
    }

    fn temporary(&self) -> Result<Box<dyn Temporary>, Error> {
        let file = tempfile::tempfile_in(&self.dir).map_err(Error::at("create a file in", &self.dir))?;
        Ok(Box::new(Unnamed(file)))
    }

    fn mapped(&self, write: &mut Fill<'_>) -> Result<Arc<dyn Mapping>, Error> {
        let mut file = tempfile::tempfile_in(&self.dir).map_err(Error::at("create a file in", &self.dir))?;
        write(&mut file).map_err(Error::at("write to", &self.dir))?;
        map_open(file, Source::Unnamed).map_err(Error::at("write to", &self.dir))
    }

    fn map(&self, name: &str) -> Result<Arc<dyn Mapping>, Error> {
        let path = self.dir.join(name);
        let map = || {
            check_name(name)?;
            map_open(File::open(&path)?, Source::Scratch(&path))
        };
        map().map_err(Error::at("map", &path))
    }

    fn remove(&self, name: &str) -> Result<(), Error> {
        let path = self.dir.join(name);
        let removed = check_name(name).and_then(|()| fs::remove_file(&path));
        if let Err(e) = removed
            && e.kind() != io::ErrorKind::NotFound
        {
            return Err(Error::at("remove", path)(e));
        }

        // Also remove the folders above it, as long as they are empty.
        for folder in Path::new(name).ancestors().skip(1) {
            if folder.as_os_str().is_empty() {
                break;
            }

            let removed = fs::remove_dir(self.dir.join(folder));
            if removed.is_err() {
                break;
            }
        }
        Ok(())
    }

    fn list(&self, prefix: &str) -> Result<Vec<(String, u64)>, Error> {
        let mut found = Vec::new();
        let subfolder = prefix.rsplit_once('/').map_or("", |(subfolder, _)| subfolder);
        if !subfolder.is_empty() {
            check_name(subfolder).map_err(Error::at("list", self.dir.join(subfolder)))?;
        }
        self.walk(subfolder, &mut found).map_err(Error::at("list", &self.dir))?;
        found.retain(|(name, _)| name.starts_with(prefix));
        found.sort();
        Ok(found)
    }

    fn size(&self, name: &str) -> Result<u64, Error> {
        let path = self.dir.join(name);
        let meta = check_name(name).and_then(|()| fs::metadata(&path));
        meta.map(|meta| meta.len()).map_err(Error::at("look up", path))
    }

    fn free(&self) -> Option<u64> {
        rustix::fs::statvfs(&self.dir).ok().map(|disk| disk.f_bavail.saturating_mul(disk.f_frsize))
    }

    fn place(&self, name: &str) -> PathBuf {
        if name.is_empty() { self.dir.clone() } else { self.dir.join(name) }
    }
}

struct Unnamed(File);

impl Write for Unnamed {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

impl ReadAt for Unnamed {
    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        FileExt::read_exact_at(&self.0, buf, offset)
    }
}

struct Mapped {
    // Declared before the mapping, so that it is dropped first.
    guard: Guard,
    map: memmap2::Mmap,
    /// The file's path, device and inode, if it has a name. The file is not kept open, because a task may map more
    /// files than the process's limit on open files allows.
    named: Option<(PathBuf, (u64, u64))>,
    /// Whether this is a scratch file. Scratch files are never written after they are mapped.
    is_final: bool,
}

/// Removes a folder with its content, if it exists. User code may have left folders without permissions in it; these
/// are removed too.
///
/// # Errors
/// Fails if something cannot be removed.
pub fn remove_folder(path: &Path) -> io::Result<()> {
    let removed = match fs::remove_dir_all(path) {
        Err(e) if e.kind() == io::ErrorKind::PermissionDenied => {
            grant_access(path);
            fs::remove_dir_all(path)
        }
        removed => removed,
    };
    match removed {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// Makes all folders below `path` readable and writable, as far as this user is allowed to.
fn grant_access(path: &Path) {
    // The recursion is bounded by the maximum length of a path. Symbolic links are not followed.
    if fs::symlink_metadata(path).is_ok_and(|meta| meta.is_dir()) {
        let _ = fs::set_permissions(path, fs::Permissions::from_mode(0o700));
        let Ok(entries) = fs::read_dir(path) else { return };
        for entry in entries.flatten() {
            grant_access(&entry.path());
        }
    }
}

/// Maps a file, guarded against truncation by other processes.
///
/// # Errors
/// Fails if the file cannot be opened or mapped.
pub fn map_file(path: &Path) -> io::Result<Arc<dyn Mapping>> {
    map_open(File::open(path)?, Source::Foreign(path))
}

/// Reads from a file at `offset`, and returns the number of bytes read. For small reads, this is faster than
/// [`map_file`].
///
/// # Errors
/// Fails if the file cannot be opened or read.
pub fn read_file(path: &Path, buf: &mut [u8], offset: u64) -> io::Result<usize> {
    File::open(path)?.read_at(buf, offset)
}

/// The kind of file that is mapped.
#[derive(Clone, Copy)]
enum Source<'p> {
    Unnamed,
    Scratch(&'p Path),
    /// A file that other programs may write to.
    Foreign(&'p Path),
}

fn map_open(file: File, source: Source<'_>) -> io::Result<Arc<dyn Mapping>> {
    let meta = file.metadata()?;
    let len = usize::try_from(meta.len()).map_err(|_| io::ErrorKind::FileTooLarge)?;
    if len == 0 {
        return Ok(Arc::new(Vec::new()));
    }

    // The mapping is private, because FUSE with `direct_io` refuses shared ones.
    // SAFETY: others may write to the file while it is mapped. Bytes are read through plain loads that make no
    // assumption about their values, and a file that shrinks is caught by the guard.
    let map = unsafe { memmap2::MmapOptions::new().len(len).map_copy_read_only(&file) }?;
    let id = (meta.dev(), meta.ino());
    let named = match source {
        Source::Unnamed => None,
        Source::Scratch(path) | Source::Foreign(path) => Some((path.into(), id)),
    };
    let is_final = matches!(source, Source::Scratch(_));
    Ok(Arc::new(Mapped { guard: Guard::new(map.as_ptr(), map.len()), map, named, is_final }))
}

impl Mapping for Mapped {
    fn bytes(&self) -> &[u8] {
        &self.map
    }

    fn is_intact(&self) -> bool {
        // Reads past the end of a truncated file return zeros without a fault if they stay within its last page, so the
        // guard misses them. Check the file's length too.
        let has_shrunk = |(path, id): &(PathBuf, (u64, u64))| {
            let Ok(now) = fs::metadata(path) else { return false };
            let is_same_file = (now.dev(), now.ino()) == *id;
            is_same_file && now.len() < self.map.len() as u64
        };
        !self.guard.was_hit() && !self.named.as_ref().is_some_and(has_shrunk)
    }

    fn file(&self) -> Option<&Path> {
        let (path, _) = self.named.as_ref()?;
        if self.is_final { Some(path) } else { None }
    }

    fn release(&self, range: Range<usize>) {
        if !self.guard.was_hit() {
            // SAFETY: the mapping is of a file, and the guard has replaced none of its pages.
            unsafe { pages::release(&self.map, range) };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_truncated_mapping_is_not_intact() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        fs::write(&path, vec![7; 20_000]).unwrap();
        let mapping = map_file(&path).unwrap();
        assert!(mapping.is_intact());
        File::options().write(true).open(&path).unwrap().set_len(100).unwrap();
        assert_eq!(mapping.bytes()[19_999], 0);
        assert!(!mapping.is_intact());
    }

    #[test]
    fn any_number_of_files_is_mapped_and_none_is_read_into_the_heap() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        fs::write(&path, "old").unwrap();
        let mappings: Vec<_> = (0..2_000).map(|_| map_file(&path).unwrap()).collect();
        File::options().write(true).open(&path).unwrap().write_all(b"new").unwrap();
        assert!(mappings.iter().all(|mapping| mapping.bytes() == b"new"));
    }

    #[test]
    fn a_file_that_may_be_linked_never_changes() {
        let dir = tempfile::tempdir().unwrap();
        let scratch = Folder::new(dir.path());
        scratch.create("a").unwrap().write_all(b"old").unwrap();
        fs::hard_link(scratch.map("a").unwrap().file().unwrap(), dir.path().join("link")).unwrap();
        scratch.create("a").unwrap().write_all(b"new").unwrap();
        assert_eq!(fs::read(dir.path().join("link")).unwrap(), b"old");
        assert_eq!(map_file(&dir.path().join("a")).unwrap().file(), None);
    }

    #[test]
    fn removing_a_file_removes_empty_folders_above_it() {
        let dir = tempfile::tempdir().unwrap();
        let scratch = Folder::new(dir.path());
        for name in ["a/b/c", "a/d"] {
            scratch.create(name).unwrap();
        }
        scratch.remove("a/b/c").unwrap();
        assert!(!dir.path().join("a/b").exists() && dir.path().join("a/d").exists());
        scratch.remove("a/d").unwrap();
        assert!(!dir.path().join("a").exists() && dir.path().exists());
    }

    #[test]
    fn folders_without_permissions_are_removed() {
        let dir = tempfile::tempdir().unwrap();
        let (all, closed) = (dir.path().join("all"), dir.path().join("all/a/closed"));
        fs::create_dir_all(closed.join("b")).unwrap();
        fs::write(closed.join("b/file"), "x").unwrap();
        std::os::unix::fs::symlink("/", all.join("link")).unwrap();
        fs::set_permissions(&closed, fs::Permissions::from_mode(0o0)).unwrap();
        remove_folder(&all).unwrap();
        assert!(!all.exists());
        remove_folder(&all).unwrap();
    }
}
