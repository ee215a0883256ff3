//! Several specs may match the same file, as `logs` and `logs/a` do. A job reads that file once. Only a spec that is
//! given again, letter for letter, asks for its files again.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use super::{Input, Source};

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

/// Keeps the first of the inputs that are the same entry of the same folder, however their paths spell that folder.
/// Links to one file stay apart, because stores such as git-annex link all files with equal bytes to one.
pub(super) fn keep_first(inputs: &mut Vec<Input>) {
    let mut folder_ids = BTreeMap::new();
    let mut real_folders: BTreeMap<PathBuf, usize> = BTreeMap::new();
    let mut seen = BTreeSet::new();
    let mut are_first = Vec::with_capacity(inputs.len());
    for input in inputs.iter() {
        let (Source::File, Some(folder), Some(name)) = (&input.source, input.path.parent(), input.path.file_name())
        else {
            are_first.push(true);
            continue;
        };

        let folder_id = *folder_ids.entry(folder.as_os_str()).or_insert_with(|| {
            // Some network file systems have no reliable inode numbers, so compare real paths.
            let real = Path::new(".").join(folder).canonicalize().ok()?;
            let next_id = real_folders.len();
            Some(*real_folders.entry(real).or_insert(next_id))
        });
        are_first.push(folder_id.is_none_or(|folder_id| seen.insert((folder_id, name))));
    }

    let mut are_first = are_first.into_iter();
    inputs.retain(|_| are_first.next().unwrap_or(true));
}
