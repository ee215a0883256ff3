//! Who may use a file or folder: its owner, group, mode and POSIX ACLs.
//!
//! Gristmill replaces a file by renaming a new one over it. The new one takes the [`Access`] of the old one, so that
//! nobody can read it who could not read before. `inherit` chooses the old one for each file of an output.

use std::fs::{self, File, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _, fchown};
use std::path::Path;

use rustix::fs::{Mode, OFlags, XattrFlags, fgetxattr, fremovexattr, fsetxattr, getxattr, open};
use rustix::io::Errno;

/// The bits of a mode for each class of users.
pub(super) const OWNER: u32 = 0o700;
pub(super) const GROUP: u32 = 0o070;
pub(super) const OTHERS: u32 = 0o007;
/// The bits of a folder's mode that act on its entries: setgid and sticky.
const FOR_ENTRIES: u32 = 0o3000;

/// The extended attributes that hold the ACLs of acl(5).
const ACL: &str = "system.posix_acl_access";
pub(super) const DEFAULT_ACL: &str = "system.posix_acl_default";
/// Maximum size of an extended attribute on Linux.
const MAX_ACL_BYTES: usize = 64 << 10;
/// Such an attribute has a version, and then entries of a tag, rights and an id, all little-endian.
const VERSION_BYTES: usize = 4;
const ENTRY_BYTES: usize = 8;
const TAG_OF_OWNING_GROUP: u8 = 4;

/// Who may use a file or folder.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Access {
    /// `None` leaves the owner as it is.
    owner: Option<u32>,
    group: u32,
    mode: u32,
    acl: Option<Vec<u8>>,
    default_acl: Option<Vec<u8>>,
}

impl Access {
    /// The access to the regular file at `path`, or behind a link there. `None` if there is no such file.
    ///
    /// # Errors
    /// Fails if it cannot be looked up.
    pub fn of_file(path: &Path) -> io::Result<Option<Self>> {
        Self::of_kind(path, Metadata::is_file)
    }

    /// Like [`Access::of_file`], for a folder.
    pub(crate) fn of_folder(path: &Path) -> io::Result<Option<Self>> {
        Self::of_kind(path, Metadata::is_dir)
    }

    fn of_kind(path: &Path, is_of_kind: fn(&Metadata) -> bool) -> io::Result<Option<Self>> {
        let read = || {
            let metadata = fs::metadata(path)?;
            if !is_of_kind(&metadata) {
                return Ok(None);
            }
            Self::read(&metadata, |name, value| getxattr(path, name, value)).map(Some)
        };
        match read() {
            Err(e) if super::is_missing(&e) => Ok(None),
            access => access,
        }
    }

    fn read(metadata: &Metadata, attribute: impl Fn(&str, &mut [u8]) -> Result<usize, Errno>) -> io::Result<Self> {
        let read_acl = |name| {
            let mut value = vec![0; MAX_ACL_BYTES];
            match attribute(name, &mut value) {
                Ok(0) | Err(Errno::NODATA | Errno::OPNOTSUPP | Errno::NOSYS) => Ok(None),
                Ok(len) => Ok(Some(value[..len].to_vec())),
                Err(e) => Err(e),
            }
        };

        // The owner keeps the rights that Gristmill needs to sync a file, and to fill, rename and remove a folder.
        let mut mode = metadata.mode() & (OWNER | GROUP | OTHERS) | Mode::RUSR.bits();
        let mut default_acl = None;
        if metadata.is_dir() {
            mode |= OWNER | metadata.mode() & FOR_ENTRIES;
            default_acl = read_acl(DEFAULT_ACL)?;
        }
        Ok(Self { owner: Some(metadata.uid()), group: metadata.gid(), mode, acl: read_acl(ACL)?, default_acl })
    }

    /// For a folder in which this one's successor is built. Nobody else can enter it, but new files get the same group
    /// and ACL as in this one.
    pub(crate) fn for_staging(&self) -> Self {
        Self { owner: None, mode: self.mode & (OWNER | FOR_ENTRIES), acl: None, ..self.clone() }
    }

    /// For a file outside `folder` that is to have the readers of this file inside it.
    pub(super) fn behind(mut self, folder: &Self) -> Self {
        let is_open_to_others = folder.mode & Mode::XOTH.bits() != 0;
        if !is_open_to_others {
            self.mode &= !OTHERS;
        }

        let is_open_to_group = folder.mode & Mode::XGRP.bits() != 0;
        let has_same_group = folder.group == self.group;
        if !(if has_same_group { is_open_to_group } else { is_open_to_others }) {
            self.mode &= !GROUP;
        }

        // Setting an ACL also sets the mode, and would open the file for a moment.
        if self.mode & (GROUP | OTHERS) == 0 {
            self.acl = None;
        }
        self
    }

    /// For a file that cannot have this group. Its own group gets no more than everybody has.
    fn without_group(mut self) -> Self {
        let others = self.mode & OTHERS;
        if self.acl.is_none() {
            let common = others & (self.mode & GROUP) >> 3;
            self.mode = self.mode & !(GROUP | OTHERS) | common << 3 | common;
        }

        for acl in [&mut self.acl, &mut self.default_acl].into_iter().flatten() {
            let entries = acl.get_mut(VERSION_BYTES..).unwrap_or_default();
            for entry in entries.as_chunks_mut::<ENTRY_BYTES>().0 {
                if let [TAG_OF_OWNING_GROUP, 0, rights, ..] = entry {
                    *rights &= others as u8;
                }
            }
        }
        self
    }

    /// Gives this access to a new file or folder. A link is left alone.
    ///
    /// # Errors
    /// Fails if it is missing, or belongs to another user.
    pub fn apply_at(&self, path: &Path) -> io::Result<()> {
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        match open(path, flags, Mode::empty()) {
            Err(Errno::LOOP) => Ok(()),
            file => self.apply(&file?.into()),
        }
    }

    /// Changes only what differs, because some file systems have one fixed mode.
    fn apply(&self, file: &File) -> io::Result<()> {
        let current = Self::read(&file.metadata()?, |name, value| fgetxattr(file, name, value))?;
        let has_group = current.group == self.group || fchown(file, None, Some(self.group)).is_ok();
        let wanted = if has_group { self.clone() } else { self.clone().without_group() };

        let acls = [(ACL, &current.acl, &wanted.acl), (DEFAULT_ACL, &current.default_acl, &wanted.default_acl)];
        for (name, current_acl, wanted_acl) in acls {
            match wanted_acl {
                _ if current_acl == wanted_acl => {}
                Some(acl) => fsetxattr(file, name, acl, XattrFlags::empty())?,
                None => fremovexattr(file, name)?,
            }
        }
        if current.mode != wanted.mode || current.acl != wanted.acl {
            file.set_permissions(Permissions::from_mode(wanted.mode))?;
        }

        // Only root can give a file away. Anybody else owns the records that they have written.
        if wanted.owner.is_some() && wanted.owner != current.owner {
            let _ = fchown(file, wanted.owner, None);
        }
        Ok(())
    }
}

/// Creates a file that has `access` before anything is written to it. Without `access`, the umask decides.
///
/// # Errors
/// Fails if the name is taken, or the file cannot be created.
pub fn create_with(path: &Path, access: Option<&Access>) -> io::Result<File> {
    let Some(access) = access else { return File::create_new(path) };
    let file = File::options().read(true).write(true).create_new(true).mode(super::private::FILE).open(path)?;
    if let Err(e) = access.apply(&file) {
        let _ = fs::remove_file(path);
        return Err(e);
    }
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn access(mode: u32, acl: Option<Vec<u8>>) -> Access {
        Access { owner: None, group: 7, mode, acl, default_acl: None }
    }

    #[test]
    fn another_group_gets_only_the_rights_of_everybody() {
        for (old, new) in [(0o640, 0o600), (0o664, 0o644), (0o604, 0o600), (0o2775, 0o2755)] {
            assert_eq!(access(old, None).without_group().mode, new, "{old:o}");
        }

        let acl = |group_rights| vec![2, 0, 0, 0, 2, 0, 4, 0, 9, 0, 0, 0, 4, 0, group_rights, 0, 255, 255, 255, 255];
        assert_eq!(access(0o640, Some(acl(4))).without_group(), access(0o640, Some(acl(0))));
    }
}
