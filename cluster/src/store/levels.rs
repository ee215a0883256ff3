//! Lists one level of a folder, and adds up what is below a folder, for people who browse a store.
//!
//! The work of a call does not grow with the size of the subfolders. Buckets implement the same two calls in the server
//! crate.

use std::io;
use std::os::fd::OwnedFd;

use rustix::fs::{AtFlags, FileType, statat};

use super::folder::{HIDDEN, failed, meta_of, names_in};
use super::{Error, Folder, Meta, Name};

/// Name of an empty object that keeps its folder in a store. A folder without objects does not exist.
pub const FOLDER_MARKER: &str = ".keep";

/// A page of what is directly in a folder. All names are relative to that folder, and sorted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Level {
    pub objects: Vec<(String, Meta)>,
    /// Without a final slash.
    pub folders: Vec<String>,
    /// See [`Page::left_out`](super::Page::left_out).
    pub left_out: Vec<String>,
    /// The position after which the next page begins. `None` on the last page.
    pub next: Option<String>,
}

/// The totals of the objects below a folder.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// Number of objects, without the markers of folders.
    pub files: u64,
    pub bytes: u64,
    /// When the newest object was written, as in [`Meta::modified_ms`].
    pub modified_ms: u64,
    /// Whether there is a [`FOLDER_MARKER`] among the objects.
    pub has_marker: bool,
    /// Whether the count has stopped at its limit.
    pub has_more: bool,
}

impl Tally {
    /// Counts an object.
    pub fn add(&mut self, name: &str, meta: &Meta) {
        if is_folder_marker(name, meta) {
            self.has_marker = true;
        } else {
            self.files += 1;
        }
        self.bytes = self.bytes.saturating_add(meta.len);
        self.modified_ms = self.modified_ms.max(meta.modified_ms);
    }

    /// Whether the folder is known to have no objects.
    pub fn is_empty(&self) -> bool {
        self.files == 0 && !self.has_marker && !self.has_more
    }
}

/// Whether this object is a [`FOLDER_MARKER`].
pub fn is_folder_marker(name: &str, meta: &Meta) -> bool {
    meta.len == 0 && name.rsplit('/').next() == Some(FOLDER_MARKER)
}

impl Folder {
    /// Lists up to `limit` entries of the folder `prefix`, which ends with a slash or is empty. `after` is the
    /// [`Level::next`] of the previous page, or empty.
    ///
    /// # Errors
    /// Fails if the folder's name is invalid, or the folder cannot be read.
    pub fn level(&self, prefix: &str, after: &str, limit: usize) -> Result<Level, Error> {
        let Some(folder) = self.open_for_listing(prefix)? else { return Ok(Level::default()) };
        read_level(&folder, prefix, after, limit).map_err(|e| failed("list", format!("'{prefix}'"), e))
    }

    /// Adds up the objects below the folder `prefix`. Stops after `limit` objects and folders.
    ///
    /// # Errors
    /// Same as [`Folder::level`].
    pub fn tally(&self, prefix: &str, limit: usize) -> Result<Tally, Error> {
        let mut tally = Tally::default();
        let mut remaining = limit;
        let mut prefixes = vec![prefix.to_string()];

        while let Some(prefix) = prefixes.pop() {
            let level = self.level(&prefix, "", remaining)?;
            for (name, meta) in &level.objects {
                tally.add(name, meta);
            }
            if level.next.is_some() {
                tally.has_more = true;
                break;
            }

            remaining -= level.objects.len() + level.folders.len();
            prefixes.extend(level.folders.iter().map(|name| format!("{prefix}{name}/")));
        }
        Ok(tally)
    }
}

fn read_level(folder: &OwnedFd, prefix: &str, after: &str, limit: usize) -> io::Result<Level> {
    let is_entry = |name: &str| !matches!(name, "." | "..") && (name != HIDDEN || !prefix.is_empty());
    let mut names = names_in(folder)?;
    names.retain(|name| name.as_str() > after && is_entry(name));
    names.sort_unstable();

    let mut level = Level::default();
    if names.len() > limit {
        names.truncate(limit);
        level.next = Some(names.last().map_or(after, String::as_str).to_string());
    }

    for name in names {
        if Name::new(format!("{prefix}{name}")).is_err() {
            level.left_out.push(name);
            continue;
        }

        let stat = match statat(folder, name.as_str(), AtFlags::SYMLINK_NOFOLLOW) {
            // The file was deleted since the folder was read.
            Err(rustix::io::Errno::NOENT) => continue,
            stat => stat?,
        };
        match FileType::from_raw_mode(stat.st_mode) {
            FileType::Directory => level.folders.push(name),
            FileType::Symlink => level.left_out.push(name),
            _ => level.objects.push((name, meta_of(&stat))),
        }
    }
    Ok(level)
}
