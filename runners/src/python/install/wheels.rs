//! Finds wheels: archives of Python packages that the functions import. Source of the format: PEP 427.
//!
//! Pure Python packages work. Other packages work if they can be loaded from any folder. Nothing in a wheel is executed.

use std::path::{Path, PathBuf};

fn is_wheel(name: &Path) -> bool {
    name.extension().is_some_and(|extension| extension == "whl")
}

fn sorted_nonempty(folder: &Path, mut wheels: Vec<PathBuf>) -> Result<Vec<PathBuf>, String> {
    wheels.sort();
    if wheels.is_empty() { Err(format!("{} has no wheels (*.whl)", folder.display())) } else { Ok(wheels) }
}

/// The wheels in a folder.
pub(super) fn below(folder: &Path) -> Result<Vec<PathBuf>, String> {
    let entries = std::fs::read_dir(folder).map_err(|e| format!("cannot read {}: {e}", folder.display()))?;
    let paths = entries.flatten().map(|entry| entry.path());
    let wheels = paths.filter(|path| is_wheel(path)).collect();
    sorted_nonempty(folder, wheels)
}

/// Like `below`, for a folder that was shipped from another machine. `copies` are the local copies of its files.
pub(super) fn among(folder: &Path, copies: Vec<(String, PathBuf)>) -> Result<Vec<PathBuf>, String> {
    let wheels = copies.into_iter().filter(|(name, _)| is_wheel(Path::new(name)));
    sorted_nonempty(folder, wheels.map(|(_, copy)| copy).collect())
}
