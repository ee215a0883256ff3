//! Existing files and folders, presented as Hadoop's tools would see them.
//!
//! In Hadoop, an output's `_SUCCESS` file is empty. Gristmill's holds a manifest, but is presented as empty, so that
//! `-cat out/*` and `-getmerge` print only records.

use std::fs::{self, File, Metadata};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use gristmill_engine::output::commit::{Manifest, SUCCESS};

use super::paths::Place;

/// A file or folder that exists.
#[derive(Clone, Debug)]
pub(super) struct Item {
    pub(super) place: Place,
    pub(super) meta: Metadata,
}

/// Totals of folders, files and bytes, for one file or for a folder with everything in it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Summary {
    pub(super) folders: u64,
    pub(super) files: u64,
    pub(super) bytes: u64,
}

impl Item {
    /// The file or folder at this place.
    pub(super) fn at(place: Place) -> Result<Self, String> {
        // Follow symlinks. A broken link is treated as a file that cannot be read.
        match fs::metadata(&place.path).or_else(|_| place.path.symlink_metadata()) {
            Ok(meta) => Ok(Self { place, meta }),
            Err(e) => Err(fault(&place, &e)),
        }
    }

    pub(super) fn is_folder(&self) -> bool {
        self.meta.is_dir()
    }

    /// Length in bytes; 0 for a folder.
    pub(super) fn len(&self) -> u64 {
        if self.is_folder() || is_manifest(&self.place.path) { 0 } else { self.meta.len() }
    }

    /// Opens the file.
    pub(super) fn open(&self) -> Result<Box<dyn Read + Send>, String> {
        if self.is_folder() {
            return Err(format!("`{}': Is a directory", self.place.shown));
        }
        if is_manifest(&self.place.path) {
            return Ok(Box::new(io::empty()));
        }
        let file = File::open(&self.place.path).map_err(|e| fault(&self.place, &e))?;
        Ok(Box::new(file))
    }

    /// The entries of the folder, sorted by name. Omits links to an enclosing folder, which would cause endless
    /// recursion.
    pub(super) fn children(&self) -> Result<Vec<Self>, String> {
        let failed = |e: io::Error| fault(&self.place, &e);
        // Two folders may link to each other, so check every folder on the path that led to this one.
        let contains_this = |target: PathBuf| {
            let mut ancestors = self.place.path.ancestors().filter_map(|folder| folder.canonicalize().ok());
            ancestors.any(|folder| folder.starts_with(&target))
        };
        let mut children = Vec::new();

        for entry in fs::read_dir(&self.place.path).map_err(failed)? {
            let entry = entry.map_err(failed)?;
            let is_link = entry.file_type().is_ok_and(|kind| kind.is_symlink());
            if is_link && entry.path().canonicalize().is_ok_and(contains_this) {
                continue;
            }

            // Skip a file that was deleted during the listing. Report any other error, or a copy would silently omit
            // the file.
            let is_gone = entry.metadata().is_err_and(|e| e.kind() == io::ErrorKind::NotFound);
            if !is_gone {
                let place = self.place.child(&entry.file_name());
                children.push(Self::at(place)?);
            }
        }

        children.sort_by(|a, b| a.place.path.cmp(&b.place.path));
        Ok(children)
    }

    /// Counts folders, files and bytes.
    pub(super) fn summary(&self) -> Result<Summary, String> {
        if !self.is_folder() {
            return Ok(Summary { folders: 0, files: 1, bytes: self.len() });
        }

        let mut total = Summary { folders: 1, ..Summary::default() };
        for child in &self.children()? {
            let Summary { folders, files, bytes } = child.summary()?;
            total.folders += folders;
            total.files += files;
            total.bytes += bytes;
        }
        Ok(total)
    }

    /// Permissions as in `rwxr-xr-x`.
    pub(super) fn permissions(&self) -> String {
        let mode = self.meta.mode();
        let mut text = String::new();
        for (index, letter) in "rwxrwxrwx".chars().enumerate() {
            let bit = 0o400 >> index;
            text.push(if mode & bit != 0 { letter } else { '-' });
        }

        let is_sticky = mode & 0o1000 != 0;
        if is_sticky {
            let others_may_execute = mode & 0o001 != 0;
            text.pop();
            text.push(if others_may_execute { 't' } else { 'T' });
        }
        text
    }
}

/// Whether this is the manifest of an output.
fn is_manifest(path: &Path) -> bool {
    path.file_name().is_some_and(|name| name == SUCCESS)
        && path.parent().is_some_and(|folder| Manifest::read(folder).is_ok())
}

/// Formats an I/O error about a path as Hadoop does.
pub(super) fn fault(place: &Place, e: &io::Error) -> String {
    let text = e.to_string();
    // Hadoop's messages do not end in "(os error 2)".
    format!("`{}': {}", place.shown, text.split(" (os error").next().unwrap_or_default())
}

/// The error for a path or pattern that names nothing.
pub(super) fn missing(shown: &str) -> String {
    format!("`{shown}': No such file or directory")
}

/// Formats a size in bytes. With `for_people`, uses a unit that is a power of 1024, as in `1.5 K`.
pub(super) fn size(bytes: u64, for_people: bool) -> String {
    if !for_people || bytes < 1024 {
        return bytes.to_string();
    }

    let unit = |power: u32| 1024_u64.pow(power);
    let rounded = |power: u32| format!("{:.1}", bytes as f64 / unit(power) as f64);
    let mut power = bytes.ilog(1024);
    if rounded(power) == "1024.0" {
        power += 1;
    }

    let is_exact = bytes.is_multiple_of(unit(power));
    let number = if is_exact { (bytes / unit(power)).to_string() } else { rounded(power) };
    let prefix = ["", "K", "M", "G", "T", "P", "E"][power as usize];
    format!("{number} {prefix}")
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use super::super::paths::Hdfs;
    use super::*;

    fn item(path: &Path) -> Item {
        let url = format!("file://{}", path.display());
        Item::at(Hdfs::for_tests().place(&url).unwrap()).unwrap()
    }

    #[test]
    fn the_manifest_of_an_output_appears_empty() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join(SUCCESS);
        fs::write(&path, "mine").unwrap();
        let read = || io::read_to_string(item(&path).open().unwrap()).unwrap();
        assert_eq!((item(&path).len(), read().as_str()), (4, "mine"));
        fs::write(&path, Manifest::new("app", Vec::new(), Default::default(), 0).to_bytes().unwrap()).unwrap();
        assert_eq!((item(&path).len(), read().as_str()), (0, ""));
    }

    #[test]
    fn summaries_end_at_links_to_folders_above() {
        let folder = tempfile::tempdir().unwrap();
        fs::create_dir(folder.path().join("a")).unwrap();
        fs::write(folder.path().join("a/b"), "four").unwrap();
        symlink(folder.path(), folder.path().join("a/up")).unwrap();
        assert_eq!(item(folder.path()).summary(), Ok(Summary { folders: 2, files: 1, bytes: 4 }));
        // Stop at cycles of symbolic links.
        fs::create_dir(folder.path().join("c")).unwrap();
        symlink(folder.path().join("a"), folder.path().join("c/a")).unwrap();
        symlink(folder.path().join("c"), folder.path().join("a/c")).unwrap();
        assert_eq!(item(folder.path()).summary(), Ok(Summary { folders: 5, files: 2, bytes: 8 }));
    }

    #[test]
    fn permissions_have_the_sticky_bit() {
        let folder = tempfile::tempdir().unwrap();
        for (mode, want) in [(0o750, "rwxr-x---"), (0o1777, "rwxrwxrwt"), (0o1700, "rwx-----T")] {
            fs::set_permissions(folder.path(), fs::Permissions::from_mode(mode)).unwrap();
            assert_eq!(item(folder.path()).permissions(), want);
        }
    }

    #[test]
    fn sizes_have_hadoop_units() {
        for (bytes, want) in [
            (1023, "1023"),
            (1024, "1 K"),
            (1536, "1.5 K"),
            ((1 << 20) - 1, "1.0 M"),
            (64 << 20, "64 M"),
            (u64::MAX, "16.0 E"),
        ] {
            assert_eq!(size(bytes, true), want);
        }
        assert_eq!(size(1 << 20, false), "1048576");
    }
}
