//! Several specs may match the same file, as `logs` and `logs/a` do. A job reads that file once. Only a spec that is
//! given again, letter for letter, asks for its files again.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::path::{Path, PathBuf};

use super::{Listing, Source};

/// For each spec, how often it was given before. A file is read once for each of these numbers that its specs have.
pub fn repetitions<T: Ord>(specs: &[T]) -> Vec<usize> {
    let mut counts: BTreeMap<&T, usize> = BTreeMap::new();
    let mut repetitions = Vec::with_capacity(specs.len());
    for spec in specs {
        let count = counts.entry(spec).or_default();
        repetitions.push(*count);
        *count += 1;
    }
    repetitions
}

/// Keeps the first of the inputs that are the same entry of the same folder, however their paths spell that folder, and
/// removes the links to kept files. Other links to one file stay apart, because tools such as git-annex link all files
/// with equal bytes to one.
pub(super) fn read_each_once(listing: &mut Listing) {
    let mut folders = Folders::default();
    let mut entries = BTreeSet::new();
    let mut counts_by_len: BTreeMap<u64, usize> = BTreeMap::new();
    let mut are_kept = Vec::with_capacity(listing.inputs.len());
    for input in &listing.inputs {
        let entry = if input.source == Source::File { folders.entry_of(&input.path) } else { None };
        are_kept.push(entry.is_none_or(|entry| entries.insert(entry)));
        *counts_by_len.entry(input.len).or_default() += 1;
    }

    for (input, is_kept) in listing.inputs.iter().zip(&mut are_kept) {
        // A link has the length of its target, so most inputs need no look at the disk.
        let may_repeat = *is_kept && input.source == Source::File && counts_by_len[&input.len] > 1;
        if may_repeat
            && input.path.is_symlink()
            && let Ok(target) = input.path.canonicalize()
            && folders.entry_of(&target).is_some_and(|entry| entries.contains(&entry))
        {
            *is_kept = false;
            listing.repeated.push(input.path.clone());
        }
    }

    let mut are_kept = are_kept.into_iter();
    listing.inputs.retain(|_| are_kept.next().unwrap_or(true));
}

/// Numbers folders by their real paths, because some network file systems have no reliable inode numbers.
#[derive(Default)]
struct Folders {
    by_spelling: BTreeMap<OsString, usize>,
    by_real_path: BTreeMap<PathBuf, usize>,
}

impl Folders {
    /// The number of a file's folder, and its name there.
    fn entry_of(&mut self, file: &Path) -> Option<(usize, OsString)> {
        let folder = file.parent()?;
        let name = file.file_name()?.to_owned();
        if let Some(number) = self.by_spelling.get(folder.as_os_str()) {
            return Some((*number, name));
        }

        let real = Path::new(".").join(folder).canonicalize().ok()?;
        let next_number = self.by_real_path.len();
        let number = *self.by_real_path.entry(real).or_insert(next_number);
        self.by_spelling.insert(folder.into(), number);
        Some((number, name))
    }
}
