//! The outputs of earlier jobs among the files of one folder or glob.
//!
//! Outputs side by side, such as one for each day, are read. An output among other files is refused: it may be a result
//! of those files, or more input. Local listings and those of stores share these rules. All paths are relative to the
//! folder, or to the last folder of the glob that has no wildcard.

use std::collections::BTreeSet;

use super::hidden::{Hidden, has_underscore};

/// The folders that hold the output of a job.
#[derive(Debug, Default)]
pub struct Outputs<'p> {
    /// Each path ends with a slash, or is empty.
    folders: BTreeSet<&'p str>,
    /// Those that have parts. Other folders with a marker need not have been written by a job.
    with_parts: BTreeSet<&'p str>,
}

impl<'p> Outputs<'p> {
    /// `markers` are the files that mark their folders as outputs, such as `clean/_SUCCESS`.
    pub fn new<'f>(markers: impl Iterator<Item = &'p str>, files: impl Iterator<Item = &'f str>) -> Self {
        let folders: BTreeSet<&str> = markers.map(|marker| split_file(marker).0).collect();
        let mut with_parts = BTreeSet::new();
        for (folder, name) in files.map(split_file) {
            if !name.starts_with("part-") {
                continue;
            }

            let mut above = folder.rmatch_indices('/').map(|(slash, _)| &folder[..=slash]).chain([""]);
            with_parts.extend(above.find_map(|folder| folders.get(folder).copied()));
        }
        Self { folders, with_parts }
    }

    /// Whether a file is no data, although no name in its path is hidden. Jobs keep readers away from their side files,
    /// from their checkpoints and from whole outputs by a name that begins with `_`.
    pub fn hides(&self, path: &str, hidden: Hidden) -> bool {
        let mut start = 0;
        for name in path.split_inclusive('/') {
            let end = start + name.len();
            if has_underscore(name) {
                let is_side_file = hidden == Hidden::Hadoop && self.with_parts.contains(&path[..start]);
                let is_saved_task = end < path.len() && is_of_checkpoint(path);
                if is_side_file || is_saved_task || self.folders.contains(&path[..end]) {
                    return true;
                }
            }
            start = end;
        }
        false
    }

    /// The first output that has some of `files`, while a folder around it has others that are in no further output.
    pub fn first_among_others<'f>(&self, files: impl Iterator<Item = &'f str>) -> Option<&'f str> {
        if self.with_parts.iter().all(|folder| folder.is_empty()) {
            return None;
        }

        let owners: BTreeSet<&str> = files.map(|file| self.owner_of(file)).collect();
        // In sorted order, the first path within a folder directly follows that folder.
        let mut neighbours = owners.iter().copied().zip(owners.iter().copied().skip(1));
        let (_, inner) = neighbours.find(|(outer, inner)| inner.starts_with(outer))?;
        Some(inner.trim_end_matches('/'))
    }

    /// The innermost output that has a file, or "". A partition such as `day=7` belongs to the table around it.
    fn owner_of<'f>(&self, file: &'f str) -> &'f str {
        for (slash, _) in file.rmatch_indices('/') {
            let (_, name) = split_file(&file[..slash]);
            let folder = &file[..=slash];
            if !name.contains('=') && self.with_parts.contains(folder) {
                return folder;
            }
        }
        ""
    }
}

/// Splits a path after its last slash.
fn split_file(path: &str) -> (&str, &str) {
    path.split_at(path.rfind('/').map_or(0, |slash| slash + 1))
}

/// Whether a file has one of the names that `runner::checkpoint` gives.
fn is_of_checkpoint(path: &str) -> bool {
    let (_, name) = split_file(path);
    name.ends_with(".task") || matches!(name, "task-bytes" | "dependencies.json")
}
