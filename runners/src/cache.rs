//! The user's cache folder, which keeps compiled code between jobs. Anything in it may be deleted at any time.

use std::path::PathBuf;

/// The cache folder for one kind of entry, according to the XDG Base Directory Specification. It may not exist yet.
pub(crate) fn folder(kind: &str) -> Option<PathBuf> {
    let variable = |name| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    let folder = variable("XDG_CACHE_HOME").or_else(|| variable("HOME").map(|home| home.join(".cache")))?;
    if !folder.is_absolute() {
        return None;
    }
    Some(folder.join("gristmill").join(kind))
}
