//! Syncs an output to disk, so that a power cut cannot take it after the output that it replaces is gone.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::thread;

/// Maximum number of files that are synced at once. A file system commits concurrent syncs together, and a disk writes
/// faster with several requests in its queue.
const MAX_SYNCS: usize = 16;

/// Syncs a folder and all files and folders below it.
pub(super) fn sync_tree(folder: &Path) -> io::Result<()> {
    let mut files = Vec::new();
    let mut folders = Vec::new();
    let mut unlisted = vec![folder.to_path_buf()];
    while let Some(folder) = unlisted.pop() {
        for entry in fs::read_dir(&folder)? {
            let entry = entry?;
            if entry.file_type()?.is_dir() {
                unlisted.push(entry.path());
            } else {
                files.push(entry.path());
            }
        }
        folders.push(folder);
    }

    sync_concurrently(&files, |file| File::open(file)?.sync_all())?;
    sync_concurrently(&folders, sync_folder)
}

/// Syncs the names in a folder. Passes over a folder that may not be listed, and a file system that syncs only files.
pub(super) fn sync_folder(folder: &Path) -> io::Result<()> {
    use io::ErrorKind::{InvalidInput, PermissionDenied, Unsupported};
    match File::open(folder).and_then(|folder| folder.sync_all()) {
        Err(e) if matches!(e.kind(), InvalidInput | PermissionDenied | Unsupported) => Ok(()),
        synced => synced,
    }
}

fn sync_concurrently(paths: &[PathBuf], sync: fn(&Path) -> io::Result<()>) -> io::Result<()> {
    let sync_share = |share: &[PathBuf]| share.iter().try_for_each(|path| sync(path));
    let mut shares = paths.chunks(paths.len().div_ceil(MAX_SYNCS).max(1));
    let own_share = shares.next().unwrap_or_default();
    thread::scope(|scope| {
        let mut threads = Vec::new();
        for share in shares {
            match thread::Builder::new().name("sync".into()).spawn_scoped(scope, move || sync_share(share)) {
                Ok(thread) => threads.push(thread),
                Err(_) => sync_share(share)?,
            }
        }

        sync_share(own_share)?;
        for thread in threads {
            thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
        }
        Ok(())
    })
}
