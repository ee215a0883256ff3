//! Opens paths below a folder without following symbolic links, so that a link in a store cannot lead out of it. The
//! folder itself may be reached by links, and may be a mount point.
//!
//! Paths must be valid [`Name`](super::Name)s: never absolute, and without `.` and `..`. Opening a path that contains a
//! link fails with `ELOOP`.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;

use gristmill_engine::file_system::private::Audience;
use rustix::fs::{AtFlags, Mode, OFlags, ResolveFlags, mkdirat, open, openat, openat2, statat};
use rustix::io::Errno;

use crate::control::commit::ROOT;

/// Flags to open a folder for path lookups only, not for listing.
const LOOKUP: OFlags = OFlags::PATH.union(OFlags::DIRECTORY).union(OFlags::CLOEXEC);

/// Opens the folder that contains the store.
pub(super) fn root(path: &Path) -> io::Result<OwnedFd> {
    Ok(open(path, LOOKUP, Mode::empty())?)
}

/// Opens the file or folder `name` below `root`.
pub(super) fn at(root: &impl AsFd, name: &str, flags: OFlags) -> io::Result<OwnedFd> {
    match openat2(root, name, flags | OFlags::CLOEXEC, Mode::empty(), ResolveFlags::NO_SYMLINKS) {
        // Older kernels and some sandboxes do not support `openat2`.
        Err(Errno::NOSYS | Errno::PERM | Errno::INVAL) => stepwise(root, name, flags),
        opened => Ok(opened?),
    }
}

/// Like [`at`], but opens each folder of the path separately.
fn stepwise(root: &impl AsFd, name: &str, flags: OFlags) -> io::Result<OwnedFd> {
    let (above, last) = split(name);
    let mut folder = openat(root, ".", LOOKUP, Mode::empty())?;
    for part in above.split('/').filter(|part| !part.is_empty()) {
        folder = open_subfolder(&folder, part)?;
    }
    // Check for a link explicitly: with `O_PATH`, `O_NOFOLLOW` would open the link itself instead of failing.
    reject_link(&folder, last)?;
    Ok(openat(&folder, last, flags | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())?)
}

fn open_subfolder(folder: &OwnedFd, part: &str) -> io::Result<OwnedFd> {
    let opened = openat(folder, part, LOOKUP | OFlags::NOFOLLOW, Mode::empty());
    opened.map_err(|e| match reject_link(folder, part) {
        Err(link) if e == Errno::NOTDIR => link,
        _ => e.into(),
    })
}

/// Fails if `part` is a symbolic link.
fn reject_link(folder: &OwnedFd, part: &str) -> io::Result<()> {
    match statat(folder, part, AtFlags::SYMLINK_NOFOLLOW) {
        Ok(stat) if rustix::fs::FileType::from_raw_mode(stat.st_mode).is_symlink() => Err(Errno::LOOP.into()),
        _ => Ok(()),
    }
}

/// Opens the folder that contains `name`.
pub(super) fn above(root: &impl AsFd, name: &str) -> io::Result<OwnedFd> {
    match folder_of(name) {
        "" => Ok(openat(root, ".", LOOKUP, Mode::empty())?),
        above => at(root, above, LOOKUP),
    }
}

/// Like [`above`], but creates missing folders. They are private. The cluster's own folders hold its backups, so they
/// are also closed to a group that may only read the store.
pub(super) fn create_above(root: &impl AsFd, name: &str) -> io::Result<OwnedFd> {
    match above(root, name) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => {}
        found => return found,
    }

    let audience = Audience::of(root, Path::new(""));
    let mut folder = openat(root, ".", LOOKUP, Mode::empty())?;
    for (depth, part) in folder_of(name).split('/').enumerate() {
        let is_reserved = depth == 0 && part.starts_with(ROOT);
        let audience = if is_reserved { audience.writers() } else { audience };
        match mkdirat(&folder, part, Mode::from_raw_mode(audience.folder_mode())) {
            Ok(()) | Err(Errno::EXIST) => folder = open_subfolder(&folder, part)?,
            Err(e) => return Err(e.into()),
        }
    }
    Ok(folder)
}

/// Splits a name into its folder, which may be empty, and its last component.
pub(super) fn split(name: &str) -> (&str, &str) {
    name.rsplit_once('/').unwrap_or(("", name))
}

/// The folder of a name; empty if it has none.
pub(super) fn folder_of(name: &str) -> &str {
    let (folder, _) = split(name);
    folder
}

/// The last component of a name.
pub(super) fn file_name(name: &str) -> &str {
    let (_, last) = split(name);
    last
}

/// Whether an error means that the path contains a link.
pub(super) fn is_link(e: &io::Error) -> bool {
    Errno::from_io_error(e) == Some(Errno::LOOP)
}

#[cfg(test)]
mod tests {
    #![expect(clippy::disallowed_methods, reason = "this store consists of files")]

    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn both_ways_of_opening_a_path_reject_links() {
        let (inner, outer) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let (path, out) = (inner.path(), outer.path());
        std::fs::create_dir_all(path.join("a/b")).unwrap();
        std::fs::write(path.join("a/b/file"), "x").unwrap();
        std::fs::write(out.join("file"), "secret").unwrap();
        symlink(out, path.join("a/out")).unwrap();
        symlink(out.join("file"), path.join("a/leak")).unwrap();
        symlink("b/file", path.join("a/within")).unwrap();
        symlink(path, out.join("root")).unwrap();
        // The root itself may be a link.
        let root = root(&out.join("root")).unwrap();
        for how in [OFlags::PATH, OFlags::RDONLY] {
            for open in [at, stepwise] {
                assert!(open(&root, "a/b/file", how).is_ok());
                assert_eq!(open(&root, "a/none", how).unwrap_err().kind(), io::ErrorKind::NotFound);
                assert_eq!(open(&root, "a/b/file/x", how).unwrap_err().kind(), io::ErrorKind::NotADirectory);
                for link in ["a/out", "a/out/file", "a/leak", "a/within"] {
                    assert!(is_link(&open(&root, link, how).unwrap_err()), "{link}");
                }
            }
        }
        assert!(is_link(&create_above(&root, "a/out/new/x").unwrap_err()) && !out.join("new").exists());
        assert!(create_above(&root, "c/d/x").is_ok() && path.join("c/d").is_dir());
    }
}
