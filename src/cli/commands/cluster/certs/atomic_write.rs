//! Writes a set of files, each one atomically. If a file cannot be put in place, the files that were already created
//! are deleted.

use std::io::{self, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use tempfile::{NamedTempFile, TempPath};

use crate::cli::output::Failure;

/// Mode of files that only their owner may read.
const SECRET: u32 = 0o600;
/// Mode of files that everybody may read.
const PUBLIC: u32 = 0o644;

/// A file to write.
pub(super) struct File<'a> {
    /// Its name within the folder.
    pub name: String,
    /// Its content.
    pub text: &'a str,
    /// Whether only its owner may read it.
    pub secret: bool,
}

/// Puts the files into a folder, which is created if it does not exist. With `force` they replace existing files; files
/// replaced before a failure are not restored.
///
/// # Errors
///
/// Fails if a file exists already or cannot be written.
pub(super) fn put(folder: &Path, files: &[File<'_>], force: bool) -> Result<(), Failure> {
    for file in files {
        let path = folder.join(&file.name);
        if path.exists() && !force {
            return Err(exists(&path));
        }
    }

    std::fs::create_dir_all(folder).map_err(failed(folder))?;
    // Write all files under temporary names before renaming any of them.
    let mut written = Vec::new();
    for file in files {
        let path = folder.join(&file.name);
        let temporary = write(folder, file).map_err(failed(&path))?;
        written.push(temporary);
    }

    let mut created = CreatedFiles::default();
    for (file, temporary) in files.iter().zip(written) {
        let path = folder.join(&file.name);
        if force {
            temporary.persist(&path).map_err(|e| failed(&path)(e.error))?;
        } else {
            temporary.persist_noclobber(&path).map_err(|e| match e.error.kind() {
                io::ErrorKind::AlreadyExists => exists(&path),
                _ => failed(&path)(e.error),
            })?;
            created.paths.push(path);
        }
    }

    // All files are in place, so the guard must not remove them.
    created.paths.clear();
    std::fs::File::open(folder).and_then(|folder| folder.sync_all()).map_err(failed(folder))
}

fn exists(path: &Path) -> Failure {
    Failure::Usage(format!("{} already exists; use --force to replace it", path.display()))
}

fn failed(path: &Path) -> impl FnOnce(io::Error) -> Failure + use<> {
    let path = path.to_path_buf();
    move |source| Failure::File { action: "write", path, source }
}

/// Newly created files that did not replace existing ones. Dropping this deletes them.
#[derive(Default)]
struct CreatedFiles {
    paths: Vec<PathBuf>,
}

impl Drop for CreatedFiles {
    fn drop(&mut self) {
        for path in &self.paths {
            // Ignore errors: the failure that caused this cleanup is reported instead.
            let _ = std::fs::remove_file(path);
        }
    }
}

/// Writes a file under a temporary name.
fn write(folder: &Path, file: &File<'_>) -> io::Result<TempPath> {
    let mut new = NamedTempFile::new_in(folder)?;
    // The temporary file starts out readable only by its owner, so a secret is never exposed. The final mode is set
    // below.
    new.write_all(file.text.as_bytes())?;
    let mode = if file.secret { SECRET } else { PUBLIC };
    new.as_file().set_permissions(std::fs::Permissions::from_mode(mode))?;
    new.as_file().sync_all()?;
    Ok(new.into_temp_path())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn files(text: &str) -> [File<'_>; 2] {
        [("a", true), ("b", false)].map(|(name, secret)| File { name: name.into(), text, secret })
    }

    fn names(folder: &Path) -> Vec<String> {
        let mut names: Vec<_> =
            fs::read_dir(folder).unwrap().map(|e| e.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }

    #[test]
    fn writes_all_files_or_none_and_replaces_only_with_force() {
        let at = tempfile::tempdir().unwrap();
        let folder = at.path().join("new/folder");
        put(&folder, &files("one"), false).unwrap();
        for (name, mode) in [("a", 0o600), ("b", 0o644)] {
            assert_eq!(fs::metadata(folder.join(name)).unwrap().permissions().mode() & 0o777, mode);
        }
        fs::remove_file(folder.join("a")).unwrap();
        let failure = put(&folder, &files("two"), false).unwrap_err();
        assert!(failure.code() == 2 && failure.line().contains("--force"), "{failure:?}");
        assert_eq!((names(&folder), fs::read_to_string(folder.join("b")).unwrap()), (vec!["b".into()], "one".into()));
        put(&folder, &files("two"), true).unwrap();
        assert_eq!((names(&folder).len(), fs::read_to_string(folder.join("b")).unwrap()), (2, "two".into()));
        // A dangling symlink is only noticed when its file is put in place. The files created before it must then be
        // removed.
        fs::remove_file(folder.join("a")).unwrap();
        fs::remove_file(folder.join("b")).unwrap();
        std::os::unix::fs::symlink("nowhere", folder.join("b")).unwrap();
        assert!(put(&folder, &files("three"), false).is_err());
        assert_eq!(names(&folder), ["b"]);
    }
}
