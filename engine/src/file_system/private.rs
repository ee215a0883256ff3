//! Closes Gristmill's own files to the other accounts of a machine: a node's folder, a store, a checkpoint.
//!
//! Such files are for their owner. They are also for their group if they lie in a folder that is set up for a group:
//! it has the setgid bit, as `fsGroup` of Kubernetes sets it, or a default ACL, or only its group may write there too.
//! The umask still applies. Outputs that a user has named are not private: see [`Access`](super::Access).

use std::fs::{self, DirBuilder, File, Permissions};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::Path;

use rustix::fs::{CWD, Mode, OFlags, fgetxattr_query, fstat, openat};

use super::access::{DEFAULT_ACL, GROUP, OTHERS, OWNER};

/// Mode of a file that only its owner may use.
pub const FILE: u32 = 0o600;

/// Who may use the private files below a folder, besides their owner.
#[derive(Clone, Copy, Debug, Default)]
pub struct Audience {
    has_group: bool,
    group_writes: bool,
    has_default_acl: bool,
}

impl Audience {
    /// The audience of `folder`, which is relative to `base`. Nobody, if the folder cannot be read.
    pub fn of(base: impl AsFd, folder: &Path) -> Self {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let Ok(folder) = openat(base, Path::new(".").join(folder), flags, Mode::empty()) else {
            return Self::default();
        };
        let Ok(stat) = fstat(&folder) else { return Self::default() };

        let mode = Mode::from_raw_mode(stat.st_mode);
        let has_default_acl = fgetxattr_query(&folder, DEFAULT_ACL).is_ok_and(|bytes| bytes > 0);
        let group_writes = mode.contains(Mode::WGRP);
        let others_write = mode.contains(Mode::WOTH);
        let has_group = mode.contains(Mode::SGID) || has_default_acl || (group_writes && !others_write);
        Self { has_group, group_writes, has_default_acl }
    }

    /// Like [`Audience::of`], for an absolute path or one below the current folder.
    pub fn of_path(folder: &Path) -> Self {
        Self::of(CWD, folder)
    }

    /// Leaves out a group that may only read.
    #[must_use]
    pub fn writers(self) -> Self {
        Self { has_group: self.has_group && self.group_writes, ..self }
    }

    /// Whether a default ACL names the audience. Only a file that is created below the folder gets that ACL.
    pub fn has_default_acl(self) -> bool {
        self.has_default_acl
    }

    /// Mode of a new folder.
    pub fn folder_mode(self) -> u32 {
        if self.has_group { OWNER | GROUP } else { OWNER }
    }

    /// Mode of a new file that is written once.
    pub fn file_mode(self) -> u32 {
        if self.has_group { FILE | Mode::RGRP.bits() } else { FILE }
    }

    /// Closes a file or folder to all but this audience, if it is open to everybody. Any other mode is somebody's
    /// choice, and stays. So does that of a folder for all accounts, such as `/tmp` or `/`.
    ///
    /// # Errors
    /// Fails if it is missing, or belongs to another user.
    pub fn close(self, path: &Path) -> io::Result<()> {
        let metadata = fs::metadata(path)?;
        let is_for_all = metadata.mode() & Mode::SVTX.bits() != 0 || path.canonicalize()?.parent().is_none();
        if is_for_all || !is_open(path) {
            return Ok(());
        }
        if metadata.uid() != rustix::process::geteuid().as_raw() {
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, "it belongs to another user"));
        }

        let removed = if self.has_group { OTHERS } else { GROUP | OTHERS };
        fs::set_permissions(path, Permissions::from_mode(metadata.mode() & !removed))
    }
}

/// Whether the mode of a file or folder lets every account read it.
pub fn is_open(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|metadata| metadata.mode() & Mode::ROTH.bits() != 0)
}

/// Creates a private folder and its missing parents. A folder that exists stays as it is.
///
/// # Errors
/// Fails if it cannot be created.
pub fn create_folder(path: &Path) -> io::Result<()> {
    let existing = path.ancestors().find(|folder| folder.exists()).unwrap_or(Path::new("."));
    let mode = Audience::of_path(existing).folder_mode();
    DirBuilder::new().recursive(true).mode(mode).create(path)
}

/// Creates a file that only its owner may use. It takes the place of any file of that name.
///
/// # Errors
/// Fails if it cannot be created.
pub fn create_file(path: &Path) -> io::Result<File> {
    super::remove_if_present(path)?;
    File::options().write(true).create_new(true).mode(FILE).open(path)
}
