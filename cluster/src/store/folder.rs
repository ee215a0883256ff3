//! A store in a folder that all nodes share: on a local disk, or on a volume that each node mounts.
//!
//! An object is a file. It is written under a hidden name, then hard-linked to its final name, which fails if the final
//! name exists. A file on a worker's scratch disk is linked without a copy if it is on the same file system. Writers
//! lock their hidden files; [`Folder::clean`] removes the hidden files that nobody has locked. The file system must
//! have hard links and locks, and rename folders ([`Folder::probe`]). [`file_system`] makes up for what shared ones lack.
//!
//! Symbolic links below the folder are not objects: they are not followed ([`beneath`]), and a listing
//! [reports](Page::left_out) them.
//!
//! New objects are [private](file_system::private). One that replaces another keeps its permissions.

#![expect(clippy::disallowed_methods, clippy::disallowed_types, reason = "this store consists of files")]

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read as _, Write};
use std::ops::Range;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::{AtFlags, CWD, Dir, FileType, Mode, OFlags, Stat, fstat, linkat, openat, renameat, statat, unlinkat};

use super::{Error, Kind, Meta, Name, PAGE, Page, Publish, Store, Version, beneath};
use gristmill_engine::file_system::private::{self, Audience};
use gristmill_engine::file_system::{self, Ability, Access, Entry, FolderLock, LOCK, Wait, is_missing};
use gristmill_engine::output::commit::{SUCCESS, lock_output};
use gristmill_engine::scratch::{Mapping, TempFolder};

/// Folder of hidden files, which are not linked to their final names yet.
pub(super) const HIDDEN: &str = ".gristmill-tmp";
/// Maximum number of attempts to create a link. An attempt can fail because another node concurrently removes its
/// folder.
const MAX_TRIES: usize = 10;

/// A store below a folder.
#[derive(Clone, Debug)]
pub struct Folder {
    root: PathBuf,
    sync: bool,
}

impl Folder {
    /// A store below `root`, which must exist. With `sync`, written objects survive a loss of power.
    pub fn new(root: impl Into<PathBuf>, sync: bool) -> Self {
        Self { root: root.into(), sync }
    }

    /// Tries out whether the file system can hold a store. Succeeds if this node cannot write there at all.
    ///
    /// # Errors
    /// Says what the file system lacks.
    pub fn probe(&self) -> Result<(), Error> {
        let Ok(hidden) = self.hidden_folder() else { return Ok(()) };
        TempFolder::remove_abandoned(&hidden);
        let Ok(folder) = TempFolder::new(&hidden, "probe") else { return Ok(()) };

        for ability in [Ability::LinkFiles, Ability::RenameFolders, Ability::LockFiles] {
            let refused = |e| Error::new(Kind::Denied, format!("cannot use the store {}: {e}", self.root.display()));
            ability.probe(folder.path()).map_err(refused)?;
        }
        Ok(())
    }

    /// Removes the hidden files of writers that died. Call it when a node starts.
    ///
    /// # Errors
    /// Fails if the folder cannot be read.
    pub fn clean(&self) -> Result<(), Error> {
        let fail = |e| failed("list", HIDDEN, e);
        let root = self.root_for(HIDDEN).map_err(fail)?;
        let folder = match beneath::at(&root, HIDDEN, OPEN_FOLDER) {
            Err(e) if e.kind() == ErrorKind::NotFound => return Ok(()),
            folder => folder.map_err(fail)?,
        };

        let entries = Dir::read_from(&folder).map_err(|e| fail(e.into()))?;
        for entry in entries.flatten() {
            let name = OsStr::from_bytes(entry.file_name().to_bytes());
            if let Ok(_lock) = file_system::lock_if_abandoned(&folder, name.as_ref()) {
                // A file that cannot be removed is harmless, because nobody reads it.
                let _ = unlinkat(&folder, entry.file_name(), AtFlags::empty());
            }
        }
        Ok(())
    }

    /// Opens the store's folder, in order to look up `name` below it as it is now on all machines.
    fn root_for(&self, name: &str) -> io::Result<OwnedFd> {
        let root = beneath::root(&self.root)?;
        file_system::refresh(&root, name.as_ref());
        Ok(root)
    }

    /// Opens the folder that contains `name`.
    fn above(&self, name: &Name) -> io::Result<OwnedFd> {
        beneath::above(&self.root_for(name.as_str())?, name.as_str())
    }

    /// Opens a file or folder. NFS hides a `_SUCCESS` for a moment if a commit replaces it while it is open, so that
    /// file counts as missing only while no commit is under way.
    fn open(&self, name: &Name, flags: OFlags) -> io::Result<OwnedFd> {
        let root = self.root_for(name.as_str())?;
        match beneath::at(&root, name.as_str(), flags) {
            Err(e) if e.kind() == ErrorKind::NotFound && beneath::file_name(name.as_str()) == SUCCESS => {
                let _lock = FolderLock::share(beneath::above(&root, name.as_str())?, Wait::No)?;
                beneath::at(&root, name.as_str(), flags)
            }
            opened => opened,
        }
    }

    /// Metadata of a file or folder.
    fn stat(&self, name: &Name) -> io::Result<Stat> {
        Ok(fstat(self.open(name, OFlags::PATH)?)?)
    }

    /// Rejects names that the store reserves for itself.
    fn check_not_reserved(name: &Name) -> Result<(), Error> {
        if name.as_str() == HIDDEN || name.as_str().starts_with(&format!("{HIDDEN}/")) {
            return Err(Error::new(Kind::Denied, format!("{name}: the store reserves this name")));
        }
        Ok(())
    }

    /// Creates the folder of hidden files, unless it exists.
    fn hidden_folder(&self) -> io::Result<PathBuf> {
        private::create_folder(&self.root)?;
        beneath::create_above(&self.root_for("")?, &format!("{HIDDEN}/"))?;
        Ok(self.root.join(HIDDEN))
    }

    /// Creates a hidden file with these bytes, and locks it.
    fn hidden(&self, bytes: &[u8]) -> io::Result<tempfile::NamedTempFile> {
        let folder = self.hidden_folder()?;
        let mode = object_mode(Audience::of_path(&self.root));
        let mut file = file_system::create_locked(&folder, ".tmp".as_ref(), "", mode)?;
        file.write_all(bytes)?;
        if self.sync {
            file.as_file().sync_all()?;
        }
        Ok(file)
    }

    /// Hard-links an existing, complete file of `len` bytes as the object `name`, which avoids a copy. Fails if the
    /// file is on another file system, or if it lacks the group or the ACL that new objects inherit.
    fn adopt(&self, path: &Path, len: usize, name: &Name) -> io::Result<()> {
        let file = File::open(path)?;
        let root = fs::metadata(&self.root)?;
        let metadata = file.metadata()?;
        let inherits_group = root.mode() & Mode::SGID.bits() != 0;
        let is_on_other_device = metadata.dev() != root.dev();
        let has_wrong_length = metadata.len() != len as u64;
        let has_wrong_group = inherits_group && metadata.gid() != root.gid();
        let audience = Audience::of_path(&self.root);
        if is_on_other_device || has_wrong_length || has_wrong_group || audience.has_default_acl() {
            return Err(ErrorKind::CrossesDevices.into());
        }

        file.set_permissions(fs::Permissions::from_mode(object_mode(audience)))?;
        if self.sync {
            file.sync_all()?;
        }
        self.link(CWD, path, name)
    }

    /// Hard-links a file to `name`. Retries if the parent folder disappears, which can happen because other nodes
    /// remove empty folders.
    fn link(&self, folder: BorrowedFd<'_>, from: &Path, name: &Name) -> io::Result<()> {
        let last = beneath::file_name(name.as_str());
        for _ in 0..MAX_TRIES {
            let root = self.root_for(name.as_str())?;
            let linked = beneath::create_above(&root, name.as_str()).and_then(|above| {
                linkat(folder, from, &above, last, AtFlags::empty())?;
                if self.sync { sync_folder(&above).and_then(|()| sync_partitions(&root, name)) } else { Ok(()) }
            });
            match linked {
                Err(e) if e.kind() == ErrorKind::NotFound && exists_in(folder, from) => {}
                done => return done,
            }
        }
        Err(io::Error::other("another process keeps removing its folder"))
    }

    /// Exchanges the folders `from` and `to`, which is `target`.
    ///
    /// If that takes several steps and the node dies between them, the output is missing until its job publishes it
    /// again. A late publisher of the same output would never do that, so it must leave the target alone.
    fn exchange(&self, from: &Name, to: &Name, target: Entry<'_>) -> io::Result<()> {
        // The lock also keeps single-machine jobs from appending to the old output.
        let _lock = lock_output(|| self.open(to, OFlags::PATH), Wait::No)?;
        let new_manifest = manifest_in(self.open(from, OFlags::PATH)?);
        if new_manifest.is_some() && new_manifest == manifest_in(self.open(to, OFlags::PATH)?) {
            return Ok(());
        }

        match file_system::inherit_access(&self.root.join(from.as_str()), &self.root.join(to.as_str())) {
            // A node with another user id has written the files. They stay closed to all but the store's group.
            Err(e) if e.kind() == ErrorKind::PermissionDenied => {}
            inherited => inherited?,
        }

        let source_parent = self.above(from)?;
        let name = beneath::file_name(from.as_str());
        let spare_name = format!("{name}.old");
        let new = Entry { folder: source_parent.as_fd(), name: name.as_ref() };
        file_system::exchange(new, target, Entry { name: spare_name.as_ref(), ..new })
    }

    /// Opens the folder that `prefix` names up to its last slash. `None` if there is no such folder.
    pub(super) fn open_for_listing(&self, prefix: &str) -> Result<Option<OwnedFd>, Error> {
        let below = beneath::folder_of(prefix);
        if !below.is_empty() {
            Name::new(below)?;
        }

        let fail = |e| failed("list", format!("'{prefix}'"), e);
        let root = self.root_for(below).map_err(fail)?;
        let folder = match below {
            "" => openat(&root, ".", OPEN_FOLDER, Mode::empty()).map_err(io::Error::from),
            below => beneath::at(&root, below, OPEN_FOLDER),
        };
        match folder {
            Err(e) if is_missing(&e) || beneath::is_link(&e) => Ok(None),
            folder => folder.map(Some).map_err(fail),
        }
    }

    /// Recursively adds the objects in `folder` whose names begin with `prefix` to `found`. `below` is the folder's
    /// name in the store.
    fn walk(&self, folder: &OwnedFd, below: &str, prefix: &str, found: &mut Page) -> io::Result<()> {
        for file_name in names_in(folder)? {
            let file_name = file_name.as_str();
            let path = if below.is_empty() { file_name.to_string() } else { format!("{below}/{file_name}") };
            let has_prefix = path.starts_with(prefix);
            let is_relevant = has_prefix || prefix.starts_with(&format!("{path}/"));
            if !is_relevant || path == HIDDEN || matches!(file_name, "." | "..") {
                continue;
            }
            let Ok(name) = Name::new(path.as_str()) else {
                found.left_out.push(path);
                continue;
            };

            let stat = match statat(folder, file_name, AtFlags::SYMLINK_NOFOLLOW) {
                Ok(stat) => stat,
                // The file was deleted since the folder was read.
                Err(rustix::io::Errno::NOENT) => continue,
                Err(e) => return Err(e.into()),
            };
            match FileType::from_raw_mode(stat.st_mode) {
                FileType::Directory => match openat(folder, file_name, OPEN_FOLDER | OPEN_ENTRY, Mode::empty()) {
                    Ok(subfolder) => self.walk(&subfolder, &path, prefix, found)?,
                    Err(rustix::io::Errno::NOENT | rustix::io::Errno::NOTDIR) => {}
                    Err(e) => return Err(e.into()),
                },
                FileType::Symlink if has_prefix => found.left_out.push(path),
                _ if has_prefix => found.objects.push((name, meta_of(&stat))),
                _ => {}
            }
        }
        Ok(())
    }
}

/// Flags to open a folder for listing.
const OPEN_FOLDER: OFlags = OFlags::RDONLY.union(OFlags::DIRECTORY).union(OFlags::CLOEXEC);
/// Flags to open an entry of any type without following a link or blocking.
const OPEN_ENTRY: OFlags = OFlags::RDONLY.union(OFlags::NOFOLLOW).union(OFlags::NONBLOCK).union(OFlags::CLOEXEC);

/// Mode of a new object. A group that runs nodes may also write it, because Linux lets nobody else hard-link the file of
/// another account (`protected_hardlinks` in proc(5)).
fn object_mode(audience: Audience) -> u32 {
    const READ_AND_WRITE: u32 = 0o666;
    let for_writers = audience.writers().folder_mode() & READ_AND_WRITE;
    audience.file_mode() | for_writers
}

/// Makes changes to the entries of a folder survive a loss of power.
fn sync_folder(folder: &OwnedFd) -> io::Result<()> {
    let opened = openat(folder, ".", OPEN_FOLDER, Mode::empty())?;
    File::from(opened).sync_all()
}

/// Syncs the outer folders of a nested partition, as `year=2026` is of `year=2026/day=1/part-00000`. Publishing syncs
/// only the output's own folder, before it deletes the parts that are replaced.
fn sync_partitions(root: &OwnedFd, name: &Name) -> io::Result<()> {
    let mut folder = beneath::folder_of(beneath::folder_of(name.as_str()));
    while beneath::file_name(folder).contains('=') {
        sync_folder(&beneath::at(root, folder, OFlags::PATH)?)?;
        folder = beneath::folder_of(folder);
    }
    Ok(())
}

/// The names in a folder, except those that the file system uses for itself.
pub(super) fn names_in(folder: &OwnedFd) -> io::Result<Vec<String>> {
    let read = || -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in Dir::read_from(folder)? {
            // The escapes of a name that is not UTF-8 have backslashes, so it is no valid name either.
            let entry = entry?;
            let name = entry.file_name();
            names.push(name.to_str().map_or_else(|_| name.to_bytes().escape_ascii().to_string(), String::from));
        }
        Ok(names)
    };

    let mut names = read()?;
    let has = |wanted: &str| names.iter().any(|name| name == wanted);
    if has(LOCK) && !has(SUCCESS) {
        // See `Folder::open`.
        let _lock = FolderLock::share(folder.try_clone()?, Wait::No)?;
        names = read()?;
    }

    names.retain(|name| !file_system::is_internal(name.as_ref()));
    Ok(names)
}

/// The content of a folder's `_SUCCESS`.
fn manifest_in(folder: OwnedFd) -> Option<Vec<u8>> {
    let mut file = File::from(beneath::at(&folder, SUCCESS, OFlags::RDONLY | OFlags::NONBLOCK).ok()?);
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes).ok()?;
    Some(bytes)
}

fn exists_in(folder: BorrowedFd<'_>, path: &Path) -> bool {
    statat(folder, path, AtFlags::SYMLINK_NOFOLLOW).is_ok()
}

fn is_folder(stat: &Stat) -> bool {
    FileType::from_raw_mode(stat.st_mode).is_dir()
}

#[allow(clippy::unnecessary_cast, reason = "these fields have other types on other platforms")]
pub(super) fn meta_of(stat: &Stat) -> Meta {
    let version = format!("{:x}-{:x}-{:x}.{:x}", stat.st_ino, stat.st_size, stat.st_mtime, stat.st_mtime_nsec);
    let seconds = u64::try_from(stat.st_mtime).unwrap_or(0);
    let modified_ms = seconds.saturating_mul(1000) + stat.st_mtime_nsec / 1_000_000;
    let changed_ns = (stat.st_ctime as i64).saturating_mul(1_000_000_000).saturating_add(stat.st_ctime_nsec as i64);
    Meta { len: stat.st_size as u64, version: Version(version), modified_ms, changed_ns }
}

pub(super) fn failed(action: &str, name: impl std::fmt::Display, e: io::Error) -> Error {
    let (kind, text) = match (e.kind(), e.raw_os_error()) {
        (ErrorKind::NotFound, _) => (Kind::NotFound, "it does not exist".into()),
        (ErrorKind::AlreadyExists, _) | (ErrorKind::DirectoryNotEmpty, _) => {
            (Kind::AlreadyExists, "it already exists".into())
        }
        (ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem, _) => {
            (Kind::Denied, format!("{e}; give the process access to the store's folder"))
        }
        (ErrorKind::IsADirectory | ErrorKind::NotADirectory, _) => {
            (Kind::Denied, "an object and a folder cannot have the same name".into())
        }
        (ErrorKind::StorageFull | ErrorKind::QuotaExceeded, _) => {
            (Kind::Retryable, format!("{e}; free space in the store"))
        }
        (ErrorKind::WouldBlock, _) => (Kind::Retryable, "another process is replacing it".into()),
        (_, Some(libc::ELOOP)) => {
            // Readers treat a link as a missing object. Writers get an error that explains the link.
            let kind = if matches!(action, "look up" | "read") { Kind::NotFound } else { Kind::Denied };
            (
                kind,
                "its path contains a symbolic link, which stores do not follow; replace the link with the file itself"
                    .into(),
            )
        }
        (_, Some(libc::EIO)) => (Kind::Retryable, format!("{e}; check the store's disk")),
        _ => (Kind::Retryable, e.to_string()),
    };
    Error::new(kind, format!("cannot {action} {name}: {text}"))
}

impl Store for Folder {
    async fn head(&self, name: &Name) -> Result<Meta, Error> {
        Self::check_not_reserved(name)?;
        let stat = self.stat(name).map_err(|e| failed("look up", name, e))?;
        if is_folder(&stat) {
            return Err(failed("look up", name, ErrorKind::NotFound.into()));
        }
        Ok(meta_of(&stat))
    }

    async fn get(&self, name: &Name, range: Range<u64>) -> Result<Vec<u8>, Error> {
        let read = || {
            let file = File::from(self.open(name, OFlags::RDONLY)?);
            let end = range.end.min(file.metadata()?.len());
            let mut bytes = vec![0; end.saturating_sub(range.start) as usize];
            file.read_exact_at(&mut bytes, range.start)?;
            Ok(bytes)
        };
        Self::check_not_reserved(name)?;
        read().map_err(|e| failed("read", name, e))
    }

    async fn put(&self, name: &Name, bytes: Arc<dyn Mapping>) -> Result<(), Error> {
        Self::check_not_reserved(name)?;
        // Check first, so that nothing is written if the name is taken.
        match self.stat(name) {
            Ok(_) => return Err(failed("put", name, ErrorKind::AlreadyExists.into())),
            Err(e) if beneath::is_link(&e) => return Err(failed("put", name, e)),
            Err(_) => {}
        }

        if let Some(file) = bytes.file() {
            match self.adopt(file, bytes.bytes().len(), name) {
                Ok(()) => return Ok(()),
                Err(e) if e.kind() == ErrorKind::AlreadyExists => return Err(failed("put", name, e)),
                // Write a copy instead.
                Err(_) => {}
            }
        }

        let hidden = self.hidden(bytes.bytes()).map_err(|e| failed("put", name, e))?;
        self.link(CWD, hidden.path(), name).map_err(|e| failed("put", name, e))
    }

    async fn replace(&self, name: &Name, version: &Version, bytes: Arc<dyn Mapping>) -> Result<(), Error> {
        Self::check_not_reserved(name)?;
        let changed = || Error::new(Kind::Changed, format!("{name}: it has been changed or deleted meanwhile"));
        let fail = |e| failed("replace", name, e);
        let check_version = || match self.stat(name) {
            Err(e) if beneath::is_link(&e) || e.kind() == ErrorKind::WouldBlock => Err(fail(e)),
            Ok(stat) if meta_of(&stat).version == *version => Ok(()),
            _ => Err(changed()),
        };

        check_version()?;
        let hidden = self.hidden(bytes.bytes()).map_err(fail)?;
        let last = beneath::file_name(name.as_str());
        let _lock = match FolderLock::take(|| self.above(name), Wait::No) {
            Err(e) if is_missing(&e) => return Err(changed()),
            lock => lock.map_err(fail)?,
        };

        check_version()?;
        if let Some(access) = Access::of_file(&self.root.join(name.as_str())).map_err(fail)? {
            access.apply_at(hidden.path()).map_err(fail)?;
        }

        let above = self.above(name).map_err(|_| changed())?;
        renameat(CWD, hidden.path(), &above, last).map_err(|e| fail(e.into()))?;
        if self.sync {
            sync_folder(&above).map_err(fail)?;
        }
        Ok(())
    }

    async fn copy(&self, from: &Name, to: &Name) -> Result<(), Error> {
        Self::check_not_reserved(to)?;
        self.head(from).await?;
        let fail = |e| failed("copy", format!("{from} to {to}"), e);
        let source = self.above(from).map_err(fail)?;
        // Objects are immutable, so two names can share one file.
        let last = beneath::file_name(from.as_str());
        self.link(source.as_fd(), Path::new(last), to).map_err(fail)
    }

    async fn list(&self, prefix: &str, after: Option<&Name>) -> Result<Page, Error> {
        let mut found = Page::default();
        if let Some(folder) = self.open_for_listing(prefix)? {
            let walked = self.walk(&folder, beneath::folder_of(prefix), prefix, &mut found);
            walked.map_err(|e| failed("list", format!("'{prefix}'"), e))?;
        }

        let Page { objects: mut found, mut left_out, .. } = found;
        // Only the first page reports them, so that a whole listing has each once.
        if after.is_some() {
            left_out.clear();
        }
        left_out.sort();

        found.retain(|(name, _)| after.is_none_or(|after| name > after));
        // Sort by full name. Walking folder by folder gives a different order: for example, `a-b` must come before
        // `a/b`.
        found.sort_by(|(a, _), (b, _)| a.cmp(b));
        let more = found.len() > PAGE;
        found.truncate(PAGE);
        Ok(Page { objects: found, more, left_out })
    }

    async fn delete(&self, name: &Name, version: Option<&Version>) -> Result<(), Error> {
        Self::check_not_reserved(name)?;
        if let Some(version) = version {
            let has_version = self.head(name).await.is_ok_and(|meta| meta.version == *version);
            if !has_version {
                return Ok(());
            }
        }

        let remove = |root: &OwnedFd, name: &str, flags| -> io::Result<()> {
            let folder = beneath::above(root, name)?;
            Ok(unlinkat(folder, beneath::file_name(name), flags)?)
        };
        let fail = |e| failed("delete", name, e);
        let root = self.root_for(name.as_str()).map_err(fail)?;
        match remove(&root, name.as_str(), AtFlags::empty()) {
            Ok(()) => {
                // Remove parent folders that are now empty.
                let mut parent = beneath::folder_of(name.as_str());
                while !parent.is_empty() {
                    if let Ok(folder) = beneath::at(&root, parent, OFlags::PATH) {
                        FolderLock::remove_if_alone(folder);
                    }
                    let removed = remove(&root, parent, AtFlags::REMOVEDIR);
                    if removed.is_err() {
                        break;
                    }
                    parent = beneath::folder_of(parent);
                }
                Ok(())
            }
            Err(e) if is_missing(&e) => Ok(()),
            Err(e) => Err(fail(e)),
        }
    }

    fn publish(&self) -> Publish {
        Publish::Rename
    }

    async fn rename(&self, from: &Name, to: &Name, exchange: bool) -> Result<(), Error> {
        Self::check_not_reserved(from)?;
        Self::check_not_reserved(to)?;
        let fail = |e| failed("rename", format!("{from} to {to}"), e);
        let source = self.open(from, OFlags::PATH).map_err(fail)?;
        let stat = fstat(&source).map_err(|e| fail(e.into()))?;
        if !is_folder(&stat) {
            return Err(fail(ErrorKind::NotFound.into()));
        }
        if self.sync {
            sync_folder(&source).map_err(fail)?;
        }

        let root = self.root_for(to.as_str()).map_err(fail)?;
        let target_parent = beneath::create_above(&root, to.as_str()).map_err(fail)?;
        let target = Entry { folder: target_parent.as_fd(), name: beneath::file_name(to.as_str()).as_ref() };
        let existing = statat(target.folder, target.name, AtFlags::SYMLINK_NOFOLLOW);

        if exchange && existing.is_ok_and(|stat| is_folder(&stat)) {
            self.exchange(from, to, target).map_err(|e| match self.stat(from) {
                Ok(_) if e.kind() == ErrorKind::NotFound || e.kind() == ErrorKind::AlreadyExists => Error::new(
                    Kind::Retryable,
                    format!("cannot rename {from} to {to}: the target has changed meanwhile"),
                ),
                _ => fail(e),
            })?;
        } else {
            let source_parent = self.above(from).map_err(fail)?;
            let new = Entry { folder: source_parent.as_fd(), name: beneath::file_name(from.as_str()).as_ref() };
            file_system::rename_to_free(new, target).map_err(fail)?;
        }

        if self.sync {
            sync_folder(&target_parent).map_err(fail)?;
        }
        Ok(())
    }

    fn local_path(&self, name: &Name) -> Option<PathBuf> {
        // Does not check for symbolic links. Callers first call `head`, which does.
        Self::check_not_reserved(name).ok()?;
        Some(self.root.join(name.as_str()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clean_removes_the_hidden_files_of_dead_writers() {
        let dir = tempfile::tempdir().unwrap();
        let store = Folder::new(dir.path(), false);
        store.clean().unwrap();
        let living = store.hidden(b"x").unwrap();
        let dead = dir.path().join(HIDDEN).join("dead");
        fs::write(&dead, "y").unwrap();
        store.clean().unwrap();
        assert!(living.path().exists() && !dead.exists());
    }

    #[test]
    fn a_file_on_scratch_is_linked_and_any_other_is_copied() {
        use gristmill_engine::scratch::{self, Scratch as _, map_file};

        use super::super::conformance::block_on;
        let dir = tempfile::tempdir().unwrap();
        let (store, scratch) = (Folder::new(dir.path(), true), scratch::Folder::new(dir.path()));
        scratch.create("part").unwrap().write_all(b"x").unwrap();
        for (name, bytes, links) in
            [("a", map_file(&scratch.place("part")).unwrap(), 1), ("b", scratch.map("part").unwrap(), 2)]
        {
            block_on(store.put(&Name::new(name).unwrap(), bytes)).unwrap();
            let object = dir.path().join(name);
            assert_eq!((fs::read(&object).unwrap(), fs::metadata(object).unwrap().nlink()), (b"x".to_vec(), links));
        }
    }

    /// Links in the folder must not give access to files outside of it through the store.
    #[test]
    fn symbolic_links_are_not_followed() {
        use std::os::unix::fs::symlink;

        use super::super::conformance::block_on;
        let (inner, outer) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        fs::write(outer.path().join("secret"), "s").unwrap();
        fs::create_dir(outer.path().join("folder")).unwrap();
        symlink(inner.path(), outer.path().join("store")).unwrap();
        let store = Folder::new(outer.path().join("store"), true);
        symlink(outer.path(), inner.path().join("out")).unwrap();
        symlink(outer.path().join("secret"), inner.path().join("leak")).unwrap();
        symlink("in", inner.path().join("within")).unwrap();
        let name = |name: &str| Name::new(name).unwrap();
        let bytes = || Arc::new(b"new".to_vec());
        block_on(store.put(&name("in/file"), bytes())).unwrap();
        let denied = |done: Result<(), Error>| assert_eq!(done.unwrap_err().kind, Kind::Denied);
        let absent = |done: Result<(), Error>| assert_eq!(done.unwrap_err().kind, Kind::NotFound);
        for link in ["out/secret", "leak", "within/file"] {
            absent(block_on(store.head(&name(link))).map(drop));
            absent(block_on(store.get(&name(link), 0..1)).map(drop));
            absent(block_on(store.copy(&name(link), &name("copied"))));
            denied(block_on(store.put(&name(link), bytes())));
            denied(block_on(store.replace(&name(link), &Version("x".into()), bytes())));
        }
        denied(block_on(store.put(&name("out/new/file"), bytes())));
        denied(block_on(store.copy(&name("in/file"), &name("out/copied"))));
        denied(block_on(store.delete(&name("out/secret"), None)));
        denied(block_on(store.rename(&name("out/folder"), &name("moved"), false)));
        denied(block_on(store.rename(&name("in"), &name("out/moved"), false)));
        denied(block_on(store.rename(&name("out"), &name("moved"), false)));
        for prefix in ["", "out/", "leak", "within/"] {
            let found = block_on(store.list(prefix, None)).unwrap().objects;
            assert!(found.iter().all(|(name, _)| name.as_str() == "in/file"), "{prefix}: {found:?}");
        }
        // This deletes the link itself, not its target.
        block_on(store.delete(&name("leak"), None)).unwrap();
        let mut left: Vec<_> = fs::read_dir(outer.path()).unwrap().map(|e| e.unwrap().file_name()).collect();
        left.sort();
        assert_eq!(left, ["folder", "secret", "store"]);
        // The folder of hidden files must not be a link either.
        fs::remove_dir_all(inner.path().join(HIDDEN)).unwrap();
        symlink(outer.path(), inner.path().join(HIDDEN)).unwrap();
        denied(store.clean());
        denied(block_on(store.put(&name("b"), bytes())));
        assert_eq!(fs::read(outer.path().join("secret")).unwrap(), b"s");
    }
}
