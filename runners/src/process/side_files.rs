//! Extra files that a task writes to a special folder, to be added to the job's output. Hadoop calls them "task
//! side-effect files".

use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use gristmill_engine::error::Error;
use gristmill_engine::runner::TakeFile;

/// Maximum number of side files per task. Nesting needs no limit, because the kernel limits the length of a path.
const MAX_FILES: usize = 10_000;

/// Passes all files below `folder` to `take`, in the order of their paths. The caller must ensure that no process can
/// still write to the folder.
///
/// # Errors
/// Fails if there are too many, or one is not a regular file: a link could lead to files that the task must not read.
pub(crate) fn each(folder: &Path, take: &mut TakeFile<'_>) -> Result<(), Error> {
    let failed = |e| Error::Usage(format!("the files that a task left for the output cannot be added to it: {e}"));
    let mut names = Vec::new();
    match fs::symlink_metadata(folder) {
        Ok(meta) if meta.is_dir() => list(folder, "", &mut names).map_err(failed)?,
        Err(e) if e.kind() == io::ErrorKind::NotFound => {}
        _ => return Err(failed(io::Error::other("their folder was replaced"))),
    }

    for name in names {
        let file = OpenOptions::new().read(true).custom_flags(libc::O_NOFOLLOW).open(folder.join(&name));
        take(&name, &mut file.map_err(failed)?)?;
    }
    Ok(())
}

/// Appends the relative paths of all files below `folder` to `names`, each prefixed with `prefix`.
fn list(folder: &Path, prefix: &str, names: &mut Vec<String>) -> io::Result<()> {
    let mut entries = fs::read_dir(folder)?.collect::<io::Result<Vec<_>>>()?;
    entries.sort_by_key(fs::DirEntry::file_name);
    for entry in entries {
        let name = entry.file_name();
        let kind = entry.file_type()?;
        let name = name.to_str().ok_or_else(|| io::Error::other(format!("the name {name:?} is not UTF-8")))?;
        let path = format!("{prefix}{name}");
        if names.len() == MAX_FILES {
            return Err(io::Error::other(format!("a task may leave at most {MAX_FILES} files there")));
        }

        if kind.is_dir() {
            list(&entry.path(), &format!("{path}/"), names)?;
        } else if kind.is_file() {
            names.push(path);
        } else {
            return Err(io::Error::other(format!("{path} is not a regular file")));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    fn found(folder: &Path) -> Result<Vec<(String, String)>, String> {
        let mut all = Vec::new();
        let taken = each(folder, &mut |name, content| {
            all.push((name.to_string(), io::read_to_string(content).unwrap()));
            Ok(())
        });
        taken.map(|()| all).map_err(|e| e.to_string())
    }

    #[test]
    fn files_are_passed_with_their_paths() {
        let folder = tempfile::tempdir().unwrap();
        fs::create_dir_all(folder.path().join("b/c")).unwrap();
        for (name, text) in [("d", "4"), ("b/c/x", "2"), ("b/y", "3"), ("a", "1")] {
            fs::write(folder.path().join(name), text).unwrap();
        }
        let want = [("a", "1"), ("b/c/x", "2"), ("b/y", "3"), ("d", "4")];
        assert_eq!(found(folder.path()).unwrap(), want.map(|(name, text)| (name.to_string(), text.to_string())));
    }

    #[test]
    fn links_to_other_files_are_refused() {
        let folder = tempfile::tempdir().unwrap();
        symlink("/etc/passwd", folder.path().join("link")).unwrap();
        let refused = found(folder.path()).unwrap_err();
        assert!(refused.contains("link is not a regular file"), "{refused}");
        fs::remove_file(folder.path().join("link")).unwrap();
        symlink("/etc", folder.path().join("replaced")).unwrap();
        assert!(found(&folder.path().join("replaced")).unwrap_err().contains("their folder was replaced"));
        assert_eq!(found(&folder.path().join("removed")), Ok(Vec::new()));
    }
}
