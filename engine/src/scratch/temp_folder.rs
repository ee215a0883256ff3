//! Temporary folders that do not pile up after `kill -9`.
//!
//! A process has a [`Claim`] on each of its folders. The next run removes those whose process has died.

#![expect(clippy::disallowed_methods, reason = "this module creates folders")]

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::{fs, io};

use super::remove_folder;
use crate::file_system::Claim;

const PREFIX: &str = "gristmill-";
/// Distinguishes temporary folders from folders that are kept on purpose, and from the folders of earlier releases,
/// which are not locked.
const SUFFIX: &str = ".tmp";

/// A folder that other users cannot enter. Dropping it removes it with its content.
#[derive(Debug)]
pub struct TempFolder {
    claim: Claim,
}

impl TempFolder {
    /// Creates a folder below `parent`, with `purpose` in its name.
    ///
    /// # Errors
    /// Fails if the folder cannot be created.
    pub fn new(parent: &Path, purpose: &str) -> io::Result<Self> {
        let prefix = format!("{PREFIX}{purpose}-");
        let claim = Claim::create(parent, prefix.as_ref(), SUFFIX, 0o700)?;
        Ok(Self { claim })
    }

    pub fn path(&self) -> &Path {
        self.claim.folder()
    }

    /// Removes the folders below `parent` that this user's dead processes have left behind. Ignores errors.
    pub fn remove_abandoned(parent: &Path) {
        let is_ours = |name: &OsStr| {
            name.as_bytes().starts_with(PREFIX.as_bytes()) && name.as_bytes().ends_with(SUFFIX.as_bytes())
        };
        let user = rustix::process::geteuid().as_raw();

        for claim in Claim::abandoned(parent, is_ours) {
            let is_own_folder =
                fs::symlink_metadata(claim.folder()).is_ok_and(|meta| meta.is_dir() && meta.uid() == user);
            if is_own_folder {
                drop(Self { claim });
            }
        }
    }
}

impl Drop for TempFolder {
    fn drop(&mut self) {
        // If this fails, the next run tries again.
        let _ = remove_folder(self.path());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_abandoned_temporary_folders_are_removed() {
        let parent = tempfile::tempdir().unwrap();
        let used = TempFolder::new(parent.path(), "steps").unwrap();
        let [abandoned, kept] = ["gristmill-steps-a.tmp", "gristmill-failed-a"].map(|name| parent.path().join(name));
        [&abandoned, &kept].iter().for_each(|folder| fs::create_dir_all(folder.join("inner")).unwrap());
        TempFolder::remove_abandoned(parent.path());
        assert_eq!([used.path(), &abandoned, &kept].map(Path::exists), [true, false, true]);
        drop(used);
        assert_eq!(fs::read_dir(parent.path()).unwrap().count(), 1);
    }
}
