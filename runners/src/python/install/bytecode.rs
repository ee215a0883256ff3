//! Bytecode of our Python package, so that interpreters need not compile it at each start.
//!
//! Each job has its own copy of the package. The user's cache has one file for each combination of build and
//! interpreter. The file holds a digest of its remaining content, the cache key, and an archive of the `__pycache__`
//! folders. All jobs share these files, so the only thing about a job that may influence them is its choice of
//! interpreter. Without the cache, interpreters just start more slowly.

use std::fs;
use std::io::{self, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use gristmill_engine::mem::digest::Digest;

use super::environment::find_program;

/// A Python script that compiles the package in the folder given as its argument, and writes the archive to standard
/// output. It creates unchecked `.pyc` files (PEP 552): the cache key covers the sources, so Python need not validate
/// them.
pub(super) const COMPILE: &str = "
import glob, importlib.util, io, marshal, os, sys, tarfile
os.chdir(sys.argv[1])
with tarfile.open(fileobj=sys.stdout.buffer, mode='w|') as archive:
    for path in glob.glob('gristmill/**/*.py', recursive=True):
        with open(path, 'rb') as file:
            code = marshal.dumps(compile(file.read(), path, 'exec'))
        entry = tarfile.TarInfo(importlib.util.cache_from_source(path))
        entry.size = 16 + len(code)
        archive.addfile(entry, io.BytesIO(importlib.util.MAGIC_NUMBER + b'\\1' + bytes(11) + code))
";
/// Maximum size of the archive.
pub(super) const MAX_BYTES: usize = 8 << 20;
/// Maximum number of files in the cache. The oldest are evicted first.
const MAX_FILES: usize = 16;

/// Adds bytecode to the copy of `sources` in the folder `destination`. If the cache has no bytecode for the interpreter
/// `python`, this calls `compile`, which must return the output of [`COMPILE`].
pub(super) fn install(
    sources: &[(&str, &str)],
    destination: &Path,
    python: &str,
    compile: impl FnOnce() -> Option<Vec<u8>>,
) -> Option<()> {
    let folder = crate::cache::folder("python")?;
    let key = key(sources, python)?;
    let path = folder.join(Digest::of(key.as_bytes()).to_string());
    if let Ok(stored) = fs::read(&path)
        && let Some(archive) = archive_in(&stored, &key)
    {
        return unpack(archive, destination).ok();
    }

    // Create the cache file first: compiling is worthwhile only if the result can be cached.
    fs::create_dir_all(&folder).ok()?;
    let file = tempfile::NamedTempFile::new_in(&folder).ok()?;
    let archive = compile()?;

    let content = [key.as_bytes(), &archive].concat();
    let stored = [&Digest::of(&content).0[..], &content].concat();
    file.as_file().write_all(&stored).ok()?;
    file.persist(&path).ok()?;
    remove_oldest(&folder).ok()?;

    unpack(&archive, destination).ok()
}

/// The cache key: a digest of the sources, and the interpreter's path, inode and ctime.
fn key(sources: &[(&str, &str)], python: &str) -> Option<String> {
    let program = find_program(python)?;
    let metadata = fs::metadata(&program).ok()?;
    let texts = sources.iter().flat_map(|(name, text)| [name, text]);
    let digests: Vec<_> = texts.flat_map(|text| Digest::of(text.as_bytes()).0).collect();
    Some(format!("{} {} {} {program:?}\n", Digest::of(&digests), metadata.ino(), metadata.ctime()))
}

/// Extracts the archive from the content of a cache file. `None` if the file is damaged, or was written for another
/// key.
fn archive_in<'s>(stored: &'s [u8], key: &str) -> Option<&'s [u8]> {
    let (digest, content) = stored.split_first_chunk()?;
    if Digest::of(content).0 != *digest {
        return None;
    }
    content.strip_prefix(key.as_bytes())
}

/// Unpacks the archive into `destination`. The archive was produced in the sandbox and is untrusted, so an entry
/// outside of a `__pycache__` folder is an error.
fn unpack(archive: &[u8], destination: &Path) -> io::Result<()> {
    for entry in tar::Archive::new(archive).entries()? {
        let mut entry = entry?;
        let name = entry.path()?.into_owned();
        let is_plain = name.components().all(|part| matches!(part, std::path::Component::Normal(_)));
        let folder = name.parent().ok_or(io::ErrorKind::InvalidData)?;
        if !is_plain || !folder.ends_with("__pycache__") {
            return Err(io::ErrorKind::InvalidData.into());
        }

        let folder = destination.join(folder);
        if !folder.exists() {
            fs::create_dir(folder)?;
        }

        let mut bytes = Vec::new();
        io::copy(&mut entry, &mut bytes)?;

        // Remove a partly written file, because Python would fail to import it.
        let path = destination.join(name);
        if let Err(e) = fs::write(&path, bytes) {
            fs::remove_file(&path)?;
            return Err(e);
        }
    }
    Ok(())
}

fn remove_oldest(folder: &Path) -> io::Result<()> {
    let with_time = |entry: fs::DirEntry| {
        let modified = entry.metadata().ok()?.modified().ok()?;
        Some((modified, entry.path()))
    };
    let mut files: Vec<_> = fs::read_dir(folder)?.flatten().filter_map(with_time).collect();
    files.sort();
    // Ignore errors: another process may have removed these files already.
    for (_, path) in files.iter().rev().skip(MAX_FILES) {
        drop(fs::remove_file(path));
    }
    Ok(())
}
