//! Renames that replace nothing, exchange two folders, or cross into another volume. Each is one atomic step where the
//! file system has one, and a few plain renames elsewhere.

use std::fs::{self, File};
use std::io;
use std::os::fd::BorrowedFd;
use std::path::Path;

use rustix::fs::{AtFlags, CWD, RenameFlags, renameat, renameat_with, statat};
use rustix::io::Errno;

use super::{Access, create_with, remove_if_present};

/// The name under which the holder of a folder's lock prepares a file in it.
pub(crate) const COPY: &str = ".gristmill-copy";

/// A name in a folder.
#[derive(Clone, Copy, Debug)]
pub struct Entry<'e> {
    pub folder: BorrowedFd<'e>,
    pub name: &'e Path,
}

impl<'e> Entry<'e> {
    /// An absolute path, or one below the current folder.
    pub(crate) fn at(name: &'e Path) -> Self {
        Self { folder: CWD, name }
    }

    /// Whether anything has this name, even a broken link.
    pub fn exists(self) -> bool {
        statat(self.folder, self.name, AtFlags::SYMLINK_NOFOLLOW).is_ok()
    }
}

/// Whether `renameat2` has failed only because the kernel or the file system lacks its flag.
fn lacks_flag(e: Errno) -> bool {
    matches!(e, Errno::INVAL | Errno::NOSYS | Errno::OPNOTSUPP)
}

/// Renames a folder to a name that is free. A file needs a lock that keeps other writers away from that name.
///
/// # Errors
/// [`io::ErrorKind::AlreadyExists`] if the name is taken.
pub fn rename_to_free(from: Entry<'_>, to: Entry<'_>) -> io::Result<()> {
    match renameat_with(from.folder, from.name, to.folder, to.name, RenameFlags::NOREPLACE) {
        Err(e) if lacks_flag(e) => rename_if_absent(from, to),
        renamed => Ok(renamed?),
    }
}

/// A race is harmless for folders, because a plain rename replaces only an empty one.
fn rename_if_absent(from: Entry<'_>, to: Entry<'_>) -> io::Result<()> {
    if to.exists() {
        return Err(Errno::EXIST.into());
    }

    match renameat(from.folder, from.name, to.folder, to.name) {
        Err(Errno::NOTEMPTY) => Err(Errno::EXIST.into()),
        renamed => Ok(renamed?),
    }
}

/// Exchanges the folders `new` and `target`. Where that takes several steps, `target` is missing for a moment, in which
/// its folder has the free name `spare`. It stays there if the process dies.
///
/// # Errors
/// [`io::ErrorKind::AlreadyExists`] if another process has taken the name `target` in that moment. The old folder then
/// stays at `spare` too.
pub fn exchange(new: Entry<'_>, target: Entry<'_>, spare: Entry<'_>) -> io::Result<()> {
    match renameat_with(new.folder, new.name, target.folder, target.name, RenameFlags::EXCHANGE) {
        Err(e) if lacks_flag(e) => exchange_in_steps(new, target, spare),
        exchanged => Ok(exchanged?),
    }
}

fn exchange_in_steps(new: Entry<'_>, target: Entry<'_>, spare: Entry<'_>) -> io::Result<()> {
    rename_if_absent(target, spare)?;
    if let Err(e) = rename_if_absent(new, target) {
        rename_if_absent(spare, target)?;
        return Err(e);
    }
    rename_if_absent(spare, new)
}

/// Renames a file to `to`, which is below the locked folder `root`. If that is another volume, copies the file there.
/// The file gets `access` first.
pub(crate) fn move_file(from: &Path, to: &Path, root: &Path, access: Option<&Access>) -> io::Result<()> {
    if let Some(access) = access {
        // The file may be on a volume without ACLs. Its copy then gets them.
        match access.apply_at(from) {
            Err(e) if e.kind() == io::ErrorKind::Unsupported => return copy_file(from, to, root, Some(access)),
            applied => applied?,
        }
    }

    match fs::rename(from, to) {
        Err(e) if e.kind() == io::ErrorKind::CrossesDevices => copy_file(from, to, root, access),
        renamed => renamed,
    }
}

fn copy_file(from: &Path, to: &Path, root: &Path, access: Option<&Access>) -> io::Result<()> {
    let path = root.join(COPY);
    remove_if_present(&path)?;
    let mut copy = create_with(&path, access)?;
    io::copy(&mut File::open(from)?, &mut copy)?;
    copy.sync_all()?;
    drop(copy);
    fs::rename(path, to)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Folders that each have a file of their own name.
    fn folders(names: &[&str]) -> tempfile::TempDir {
        let parent = tempfile::tempdir().unwrap();
        for name in names {
            fs::create_dir(parent.path().join(name)).unwrap();
            fs::write(parent.path().join(name).join(name), "").unwrap();
        }
        parent
    }

    #[test]
    fn both_ways_of_exchanging_have_the_same_result() {
        for exchange in [exchange, exchange_in_steps] {
            let parent = folders(&["new", "target"]);
            let [new, target, spare] = ["new", "target", "spare"].map(|name| parent.path().join(name));
            exchange(Entry::at(&new), Entry::at(&target), Entry::at(&spare)).unwrap();
            assert!(target.join("new").exists() && new.join("target").exists() && !spare.exists());

            fs::remove_dir_all(&new).unwrap();
            let failure = exchange(Entry::at(&new), Entry::at(&target), Entry::at(&spare)).unwrap_err();
            assert_eq!(failure.kind(), io::ErrorKind::NotFound);
            assert!(target.join("new").exists() && !spare.exists());
        }
    }

    #[test]
    fn neither_way_of_renaming_takes_a_name_that_is_in_use() {
        for rename in [rename_to_free, rename_if_absent] {
            let parent = folders(&["new", "taken"]);
            let [new, taken, free] = ["new", "taken", "free"].map(|name| parent.path().join(name));
            let failure = rename(Entry::at(&new), Entry::at(&taken)).unwrap_err();
            assert_eq!(failure.kind(), io::ErrorKind::AlreadyExists);

            rename(Entry::at(&new), Entry::at(&free)).unwrap();
            assert!(free.join("new").exists() && taken.join("taken").exists());
        }
    }
}
