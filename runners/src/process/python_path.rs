//! The `PYTHONPATH` of user code: our `sitecustomize.py`, which adapts interpreters to the sandbox, then the modules
//! that `submit` has shipped, then the folders that the user has named.

use std::ffi::{OsStr, OsString};
use std::fs;
use std::path::{Path, PathBuf};

use gristmill_engine::error::Error;

pub(crate) const NAME: &str = "PYTHONPATH";
/// Name of the shipped archive with the modules of the user's `PYTHONPATH`. Each path is stored under its index: `0`,
/// `1` and so on.
pub const MODULES: &str = ".python-path.tar.zst";
/// File name and source of the module that adapts an interpreter to the sandbox.
pub(crate) const SITE: (&str, &str) = ("gristmill_site.py", include_str!("gristmill_site.py"));
/// Where `sitecustomize.py` and its module are installed, relative to the job's shipped files.
const SITE_FOLDER: &str = ".harness/site";

/// The entries of this process's `PYTHONPATH`, made absolute because user code has another working directory.
pub(crate) fn inherited() -> Vec<PathBuf> {
    let Some(value) = std::env::var_os(NAME).filter(|value| !value.is_empty()) else { return Vec::new() };
    // An empty entry means the current folder.
    let entries = std::env::split_paths(&value).map(|entry| Path::new(".").join(entry));
    entries.filter_map(|entry| std::path::absolute(entry).ok()).collect()
}

/// Joins entries into a value for `PYTHONPATH`.
pub(crate) fn joined(entries: impl IntoIterator<Item = impl AsRef<OsStr>>) -> OsString {
    let entries: Vec<OsString> = entries.into_iter().map(|entry| entry.as_ref().to_owned()).collect();
    entries.join(OsStr::new(":"))
}

/// Writes our modules into the folder `files`. Returns the `PYTHONPATH` entries to put before the user's entries.
pub(super) fn install(files: &Path) -> Result<Vec<PathBuf>, Error> {
    let site_folder = files.join(SITE_FOLDER);
    write(&site_folder, &[SITE, ("sitecustomize.py", include_str!("sitecustomize.py"))])?;

    let mut entries = vec![site_folder];
    for index in 0_u32.. {
        let entry = files.join(MODULES).join(index.to_string());
        if !entry.exists() {
            break;
        }
        entries.push(entry);
    }
    Ok(entries)
}

/// Writes `files` below `folder`. Each is a relative path and its content.
pub(crate) fn write(folder: &Path, files: &[(&str, &str)]) -> Result<(), Error> {
    for (name, text) in files {
        let path = folder.join(name);
        let failed = |source| Error::Write { action: "write", path: path.clone(), source };
        fs::create_dir_all(path.parent().unwrap_or(folder)).map_err(failed)?;
        fs::write(&path, text).map_err(failed)?;
    }
    Ok(())
}
