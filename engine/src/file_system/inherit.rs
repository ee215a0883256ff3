//! Chooses whose [`Access`] each new file and folder of an output gets, when the output is replaced or added to.
//!
//! | new | takes after |
//! |---|---|
//! | a folder, or a file such as `_SUCCESS` | the old one of its name |
//! | a part, or a file with a new name | the most private file of its folder, since records move between parts |
//! | a file in a folder that had none | the most private file of the most private subfolder, or else of a folder above |
//! | a folder with a new name | the most private folder beside it |
//!
//! Where nothing fits, as in an empty folder, the umask and the folder's default ACL decide.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, DirBuilder, Metadata};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use super::access::{Access, GROUP, OTHERS, OWNER};
use super::is_missing;

/// The files and folders of an existing output, as models for new ones. Paths are relative to the output.
pub(crate) struct Models<'m> {
    output: &'m Path,
    /// The access for new parts, by their folder.
    parts: BTreeMap<PathBuf, Option<Access>>,
    /// The access for new subfolders, by their parent.
    subfolders: BTreeMap<PathBuf, Option<Access>>,
}

impl<'m> Models<'m> {
    pub(crate) fn of(output: &'m Path) -> Self {
        Self { output, parts: BTreeMap::new(), subfolders: BTreeMap::new() }
    }

    /// The access for a new file.
    pub(crate) fn file(&mut self, name: &Path) -> io::Result<Option<Access>> {
        if name.file_name().is_some_and(is_bookkeeping)
            && let Some(access) = Access::of_file(&self.output.join(name))?
        {
            return Ok(Some(access));
        }

        for folder in name.ancestors().skip(1) {
            if !self.parts.contains_key(folder) {
                self.parts.insert(folder.into(), part_in(&self.output.join(folder))?);
            }
            if let Some(Some(access)) = self.parts.get(folder) {
                return Ok(Some(access.clone()));
            }
        }
        Ok(None)
    }

    /// The access for a new folder.
    fn folder(&mut self, name: &Path) -> io::Result<Option<Access>> {
        if let Some(access) = Access::of_folder(&self.output.join(name))? {
            return Ok(Some(access));
        }

        for parent in name.ancestors().skip(1) {
            if !self.subfolders.contains_key(parent) {
                let access = match most_private(&self.output.join(parent), Metadata::is_dir)? {
                    Some(path) => Access::of_folder(&path)?,
                    None => None,
                };
                self.subfolders.insert(parent.into(), access);
            }
            if let Some(Some(access)) = self.subfolders.get(parent) {
                return Ok(Some(access.clone()));
            }
        }
        Ok(None)
    }

    /// Creates a folder in the output, and its missing parents.
    pub(crate) fn create_folder(&mut self, name: &Path) -> io::Result<()> {
        let path = self.output.join(name);
        if path.is_dir() {
            return Ok(());
        }
        if let Some(parent) = name.parent() {
            self.create_folder(parent)?;
        }

        let Some(access) = self.folder(name)? else { return fs::create_dir_all(path) };
        DirBuilder::new().recursive(true).mode(OWNER).create(&path)?;
        access.apply_at(&path)
    }

    /// Applies the models to the folder `name` of `successor`, and to everything in it. The folder comes last, so that
    /// nobody can enter it earlier.
    fn apply(&mut self, successor: &Path, name: &Path) -> io::Result<()> {
        let folder = successor.join(name);
        for entry in fs::read_dir(&folder)? {
            let entry = entry?;
            let entry_name = name.join(entry.file_name());
            if entry.file_type()?.is_dir() {
                self.apply(successor, &entry_name)?;
            } else if let Some(access) = self.file(&entry_name)? {
                access.apply_at(&entry.path())?;
            }
        }

        match self.folder(name)? {
            Some(access) => access.apply_at(&folder),
            None => Ok(()),
        }
    }
}

/// Gives the folder `successor`, and everything in it, the access of the output that it is about to replace.
///
/// # Errors
/// Fails if the output cannot be read, or the successor cannot be changed.
pub fn inherit_access(successor: &Path, output: &Path) -> io::Result<()> {
    Models::of(output).apply(successor, Path::new(""))
}

/// Whether an entry of an output is neither a part nor a partition.
fn is_bookkeeping(name: &OsStr) -> bool {
    let name = name.as_bytes();
    let is_partition = name.contains(&b'=');
    matches!(name, [b'_' | b'.', ..]) && !is_partition
}

/// The access for a new part in a folder.
fn part_in(folder: &Path) -> io::Result<Option<Access>> {
    if let Some(part) = most_private(folder, Metadata::is_file)? {
        return Access::of_file(&part);
    }

    let Some(subfolder) = most_private(folder, Metadata::is_dir)? else { return Ok(None) };
    let Some(gate) = Access::of_folder(&subfolder)? else { return Ok(None) };
    Ok(part_in(&subfolder)?.map(|access| access.behind(&gate)))
}

/// The part or partition in a folder whose mode admits the fewest users. Among equals, it is the newest.
fn most_private(folder: &Path, is_of_kind: fn(&Metadata) -> bool) -> io::Result<Option<PathBuf>> {
    let entries = match fs::read_dir(folder) {
        // A partition may be closed to the user who adds to another.
        Err(e) if is_missing(&e) || e.kind() == io::ErrorKind::PermissionDenied => return Ok(None),
        entries => entries?,
    };

    let mut best = None;
    for entry in entries {
        let entry = entry?;
        // Another job may remove an entry at any time.
        let Ok(metadata) = entry.metadata() else { continue };
        if is_bookkeeping(&entry.file_name()) || !is_of_kind(&metadata) {
            continue;
        }

        let rank = (metadata.mode() & OTHERS, metadata.mode() & GROUP, -metadata.mtime());
        if best.as_ref().is_none_or(|(best_rank, _)| rank < *best_rank) {
            best = Some((rank, entry.path()));
        }
    }
    Ok(best.map(|(_, path)| path))
}
