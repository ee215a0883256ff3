//! Manages the numbered folders (generations) of the database, so that a valid one can be found after any crash.
//!
//! Once a database is complete and durable, a marker file named `whole` is created atomically in its folder. The
//! highest-numbered folder with a marker is the valid one. All others are leftovers of databases that were being
//! created or removed during a crash.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

const COMPLETE_MARKER: &str = "whole";
/// The folders of a generation, of the log and of the node.
const SYNCED_LEVELS: usize = 3;

/// All database folders, sorted by number.
fn list(path: &Path) -> io::Result<Vec<(u64, PathBuf)>> {
    let entries = match fs::read_dir(path) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut found = Vec::new();

    for entry in entries {
        let entry = entry?;
        if let Some(number) = entry.file_name().to_str().and_then(|name| name.parse().ok()) {
            found.push((number, entry.path()));
        }
    }

    found.sort();
    Ok(found)
}

/// The valid folder; `None` if no database was ever complete.
pub(super) fn newest(path: &Path) -> io::Result<Option<PathBuf>> {
    let mut folders = list(path)?.into_iter().map(|(_, folder)| folder);
    Ok(folders.rfind(|folder| folder.join(COMPLETE_MARKER).exists()))
}

/// Folder for the next database.
pub(super) fn next(path: &Path) -> io::Result<PathBuf> {
    let last = list(path)?.last().map_or(0, |(number, _)| *number);
    Ok(path.join((last + 1).to_string()))
}

/// Makes all files of a complete database and the folders above them durable, then marks it as valid.
pub(super) fn finish(folder: &Path) -> io::Result<()> {
    for entry in fs::read_dir(folder)? {
        File::open(entry?.path())?.sync_all()?;
    }
    // Sync the directory entries first: they must be durable before the marker file is.
    for ancestor in folder.ancestors().take(SYNCED_LEVELS) {
        if !ancestor.as_os_str().is_empty() {
            File::open(ancestor)?.sync_all()?;
        }
    }
    File::create(folder.join(COMPLETE_MARKER))?.sync_all()?;
    File::open(folder)?.sync_all()
}

/// Removes all folders except the valid one. After a power loss some may reappear.
pub(super) fn remove_others(path: &Path, valid: &Path) -> io::Result<()> {
    for (_, folder) in list(path)? {
        if folder != valid {
            fs::remove_dir_all(folder)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_highest_complete_folder_is_valid() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        assert_eq!(newest(&path).unwrap(), None);
        assert_eq!(next(&path).unwrap(), path.join("1"));
        for number in ["2", "9", "10", "11"] {
            fs::create_dir_all(path.join(number)).unwrap();
        }
        assert_eq!(newest(&path).unwrap(), None, "no folder is complete");
        finish(&path.join("9")).unwrap();
        finish(&path.join("10")).unwrap();
        assert_eq!(newest(&path).unwrap(), Some(path.join("10")));
        assert_eq!(next(&path).unwrap(), path.join("12"));
        remove_others(&path, &path.join("10")).unwrap();
        assert_eq!(list(&path).unwrap(), [(10, path.join("10"))]);
    }
}
