//! Measures the disk usage of attempts' folders, so that supervisors can enforce scratch limits.

use std::path::{Path, PathBuf};

use super::folder::ATTEMPT;

/// Maximum number of files in a task's folder. A folder with more files is treated as over its size limit.
const MAX_FILES: usize = 1_000_000;
/// A folder smaller than `1 / MIN_SHARE` of the shared limit is never blamed for exceeding that limit. Small tasks
/// therefore need not measure the folders of all other tasks.
const MIN_SHARE: u64 = 256;
/// The unit of `st_blocks` in stat(2).
const STAT_BLOCK_BYTES: u64 = 512;

/// Whether `folder`, whose size is `bytes`, is to blame for full scratch space: all attempts' folders together exceed
/// `limit` bytes, and `folder` is the largest.
pub(super) fn is_to_blame_for_full_scratch(folder: &Path, bytes: u64, limit: u64) -> bool {
    if !is_attempt(folder) || bytes <= limit / MIN_SHARE {
        return false;
    }
    let Some(all_jobs) = folder.ancestors().nth(2) else { return false };

    let attempts = entries(all_jobs).flat_map(|job| entries(&job)).filter(|entry| is_attempt(entry));
    let other_attempts = attempts.filter(|attempt| attempt != folder);
    let others: Vec<_> = other_attempts.map(|attempt| (bytes_in(&attempt), attempt)).collect();
    let total = others.iter().fold(bytes, |sum, (size, _)| sum.saturating_add(*size));

    // Break ties by path, so that only one task is killed.
    let is_largest = others.iter().all(|(size, other)| (*size, other.as_path()) < (bytes, folder));
    total > limit && is_largest
}

fn entries(folder: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    super::readable_entries(folder).map(|entry| entry.path())
}

fn is_attempt(folder: &Path) -> bool {
    folder.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(ATTEMPT.as_bytes()))
}

/// Bytes on disk below a folder. Links are not followed.
pub(super) fn bytes_in(folder: &Path) -> u64 {
    use std::os::unix::fs::MetadataExt;
    let mut folders = vec![folder.to_path_buf()];
    let mut bytes = 0u64;
    let mut files = 0;

    while let Some(folder) = folders.pop() {
        for entry in super::readable_entries(&folder) {
            let Ok(metadata) = entry.metadata() else { continue };
            if metadata.is_dir() {
                folders.push(entry.path());
            }
            bytes += metadata.blocks() * STAT_BLOCK_BYTES;
            files += 1;
            if files > MAX_FILES {
                return u64::MAX;
            }
        }
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_largest_of_crowded_folders_is_to_blame() {
        let root = tempfile::tempdir().unwrap();
        let folders =
            [("a/attempt-1", 3), ("b/attempt-1", 3), ("b/attempt-2", 1), ("b/files", 9)].map(|(name, mib)| {
                let folder = root.path().join(name);
                std::fs::create_dir_all(&folder).unwrap();
                std::fs::write(folder.join("file"), vec![1; mib << 20]).unwrap();
                folder
            });
        let blamed = |most: u64| {
            folders.each_ref().map(|folder| is_to_blame_for_full_scratch(folder, bytes_in(folder), most << 20))
        };
        assert_eq!(blamed(6), [false, true, false, false]);
        assert_eq!(blamed(8), [false; 4]);
    }
}
