//! Checks the name of an output before the job runs, so that a job with an unusable output fails early. Also derives
//! the names of the hidden folders in which `pending` builds outputs.

use std::ffi::OsString;
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};

use super::{SUCCESS, read_manifest};
use crate::error::Error;
use crate::file_system::{self, Claim};

/// Maximum length of a file name on Linux, in bytes.
const LONGEST_NAME: usize = 255;
/// Separates the output's name from the random characters in the name of a hidden folder.
const MARK: &str = ".gristmill-";

/// Checks that a job will be able to publish its output at `target`. Fails if the target exists and `overwrite` is not
/// set, if it exists and is not a job's output, or if no folder can be created under that name.
///
/// # Errors
/// Fails with the reason and how to fix it.
pub fn check(target: &Path, overwrite: bool) -> Result<(), Error> {
    if target.as_os_str().is_empty() {
        return Err(Error::Usage("the output has an empty name; name a folder, or - for standard output".into()));
    }

    let shown = target.display();
    file_system::refresh_path(target);
    let meta = match fs::symlink_metadata(target) {
        Ok(meta) => meta,
        Err(e) if e.kind() == io::ErrorKind::InvalidFilename => {
            return Err(Error::Usage(format!("output {shown}: the name is too long; choose a shorter one")));
        }
        Err(e) if e.kind() == io::ErrorKind::NotADirectory => {
            let mut parents = target.ancestors().skip(1);
            let file = parents.find(|parent| parent.is_file()).unwrap_or(target);
            let file = file.display();
            return Err(Error::Usage(format!("output {shown}: {file} is a file, not a folder; choose another name")));
        }
        // The target is absent or cannot be examined. In the second case, creating the hidden folder will fail.
        Err(_) => return check_has_name(target),
    };

    if !overwrite {
        return Err(Error::OutputExists(target.into()));
    }

    check_has_name(target)?;
    if meta.is_symlink() {
        let destination = fs::read_link(target).unwrap_or_default();
        let destination = destination.display();
        return Err(Error::Usage(format!(
            "output {shown} is a symbolic link to {destination}; name the folder itself"
        )));
    }

    if !is_replaceable(target, &meta) && read_manifest(target).is_err() {
        return Err(Error::NotAnOutput(target.into()));
    }
    if file_system::is_mount_point(target) {
        return Err(Error::Usage(format!(
            "output {shown} is a mount point, which cannot be replaced; name a folder inside it"
        )));
    }
    Ok(())
}

/// Rejects a path without a folder name at its end (`.`, `..`, `/`), since a folder cannot be renamed to such a path.
fn check_has_name(target: &Path) -> Result<(), Error> {
    match target.file_name() {
        Some(_) => Ok(()),
        None => Err(Error::Usage(format!("output {}: give the folder's own name, as in -o parts", target.display()))),
    }
}

/// Whether the folder may be replaced: it is a job's output, or empty.
pub(super) fn is_replaceable(path: &Path, meta: &Metadata) -> bool {
    if !meta.is_dir() {
        return false;
    }

    let is_empty = file_system::is_empty(path).unwrap_or(false);
    is_empty || path.join(SUCCESS).is_file()
}

/// The path without `.` and trailing slashes, so that it can be renamed.
pub(super) fn plain(target: &Path) -> PathBuf {
    target.components().collect()
}

/// The parent folder of an output, and the prefix of the names of its hidden folders.
pub(super) fn neighbours(target: &Path) -> (PathBuf, OsString) {
    let parent = match target.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent.to_path_buf(),
        _ => PathBuf::from("."),
    };

    let name = target.file_name().unwrap_or_default().as_bytes();
    let mut prefix = vec![b'.'];
    let room = LONGEST_NAME - prefix.len() - MARK.len() - Claim::ADDED_BYTES;
    if name.len() <= room {
        prefix.extend_from_slice(name);
    } else {
        // The name must be truncated. Append its checksum, so that long names with the same beginning get different
        // prefixes.
        let checksum = format!("~{:08x}", crc32c::crc32c(name));
        prefix.extend_from_slice(&name[..room - checksum.len()]);
        prefix.extend_from_slice(checksum.as_bytes());
    }

    prefix.extend_from_slice(MARK.as_bytes());
    (parent, OsString::from_vec(prefix))
}
