//! Unpacks the archives that are shipped with a job: zip (jar, whl) and tar, plain or compressed. Nothing in them is
//! executed, and nothing is written outside of the target folder. Device files are skipped. So are links that point
//! outside the target folder, unless they point to the system's programs. Only the executable bit of a file's mode is
//! kept. The unpacked size, the number of files and the memory used are all limited.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::symlink;
use std::path::{Component, Path, PathBuf};
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};

use gristmill_engine::codec::{Compression, Decoder};
use gristmill_engine::error::Error;

use crate::sandbox::SYSTEM;

/// Maximum bytes of metadata (headers and long names) before each file in a tar. The metadata is held in memory.
const MAX_HEADER_BYTES: u64 = 1 << 20;
/// Longest path on Linux, in bytes.
const LONGEST_PATH: u64 = 4096;
/// Maximum bytes of the names and targets of an archive's symbolic links. They are held in memory.
const MAX_LINK_BYTES: usize = 64 << 20;
/// Bytes copied between two checks of `UnpackBudget::stop`.
const COPY_STEP: u64 = 16 << 20;

type Input = Box<dyn Read + Send>;

/// Limits for unpacking all archives of a job.
#[derive(Debug)]
pub(crate) struct UnpackBudget<'r> {
    /// Bytes that may still be written.
    pub(crate) bytes: u64,
    /// Number of files and folders that may still be created.
    pub(crate) entries: u32,
    /// Set when the job ends.
    pub(crate) stop: &'r AtomicBool,
}

impl<'r> UnpackBudget<'r> {
    pub(crate) fn new(bytes: u64, stop: &'r AtomicBool) -> Self {
        Self { bytes, entries: 1_000_000, stop }
    }

    fn count_entry(&mut self) -> io::Result<()> {
        if self.entries == 0 {
            return Err(io::Error::other("it has more than a million files"));
        }
        self.entries -= 1;
        self.check_stop()
    }

    fn check_stop(&self) -> io::Result<()> {
        if self.stop.load(Ordering::Relaxed) { Err(io::Error::other("the job was stopped")) } else { Ok(()) }
    }

    fn take(&mut self, bytes: u64) -> io::Result<()> {
        let too_much = || io::Error::other("its files exceed the size limit of the job's folder (--task-scratch)");
        self.bytes = self.bytes.checked_sub(bytes).ok_or_else(too_much)?;
        Ok(())
    }

    /// Copies all of `reader` into a file. Ignores the size in the entry's header, which may be wrong.
    fn file(&mut self, reader: &mut dyn Read, path: &Path, mode: Option<u32>) -> io::Result<()> {
        create_parent(path)?;
        // Unlink any earlier file of this name instead of overwriting it, since hard links may share its content.
        let _ = fs::remove_file(path);
        let mut file = File::create(path)?;

        loop {
            let limit = COPY_STEP.min(self.bytes.saturating_add(1));
            let mut chunk = Read::take(&mut *reader, limit);
            let copied = io::copy(&mut chunk, &mut file)?;
            self.take(copied)?;
            self.check_stop()?;
            if copied == 0 {
                break;
            }
        }

        let is_executable = mode.is_some_and(|mode| mode & 0o111 != 0);
        if is_executable {
            use std::os::unix::fs::PermissionsExt;
            file.set_permissions(fs::Permissions::from_mode(0o755))?;
        }
        Ok(())
    }
}

fn create_parent(path: &Path) -> io::Result<()> {
    match path.parent() {
        Some(folder) => fs::create_dir_all(folder),
        None => Ok(()),
    }
}

/// Whether the file name has the extension of a supported archive format.
pub(crate) fn is_archive(name: &str) -> bool {
    is_zip(name) || is_tar(name)
}

fn is_zip(name: &str) -> bool {
    [".zip", ".jar", ".whl"].iter().any(|end| name.ends_with(end))
}

fn is_tar(name: &str) -> bool {
    [".tar", ".tgz", ".tar.gz", ".tar.zst", ".tar.bz2"].iter().any(|end| name.ends_with(end))
}

/// Unpacks `archive` into the folder `destination`. `name` determines the format, and appears in errors.
///
/// # Errors
/// Fails if it is not an archive, has entries outside of the folder, or exceeds a limit.
pub(crate) fn unpack(
    name: &str,
    archive: &Path,
    destination: &Path,
    budget: &mut UnpackBudget<'_>,
) -> Result<(), Error> {
    unpack_pieces(name, archive, &[], destination, budget)
}

/// Like [`unpack`], for a tar that is split across several files.
pub(crate) fn unpack_pieces(
    name: &str,
    first: &Path,
    further_pieces: &[PathBuf],
    destination: &Path,
    budget: &mut UnpackBudget<'_>,
) -> Result<(), Error> {
    let unpacked = extract(name, first, further_pieces, destination, budget);
    unpacked.map_err(|source| match source.raw_os_error() {
        // An OS error, such as a full disk, is not the archive's fault.
        Some(_) => Error::Write { action: "unpack", path: name.into(), source },
        None => Error::Usage(format!("cannot unpack the archive {name}: {source}")),
    })
}

fn extract(
    name: &str,
    first: &Path,
    further_pieces: &[PathBuf],
    destination: &Path,
    budget: &mut UnpackBudget<'_>,
) -> io::Result<()> {
    fs::create_dir_all(destination)?;
    let file = File::open(first)?;

    let mut links = Links::default();
    if is_zip(name) {
        zip(file, destination, budget, &mut links)?;
    } else {
        let mut input: Input = Box::new(file);
        for piece in further_pieces {
            input = Box::new(input.chain(File::open(piece)?));
        }
        tar(name, input, destination, budget, &mut links)?;
    }

    // Skip the links of wheels. Several wheels are unpacked into one folder, so a later wheel could write through a
    // link of an earlier wheel.
    if name.ends_with(".whl") { Ok(()) } else { links.create(destination) }
}

/// Converts an entry's name to a path relative to the target folder. A leading `/` is ignored.
fn relative_path(name: &Path) -> io::Result<PathBuf> {
    let mut path = PathBuf::new();
    for part in name.components() {
        match part {
            Component::Normal(part) => path.push(part),
            Component::RootDir | Component::CurDir => {}
            Component::ParentDir | Component::Prefix(_) => {
                return Err(io::Error::other(format!(
                    "its file '{}' would be written outside of the folder",
                    name.display()
                )));
            }
        }
    }
    Ok(path)
}

/// The symbolic links of an archive. They are created after all files, so that no file is written through a link.
#[derive(Default)]
struct Links {
    /// The target of each link, by the link's path.
    all: BTreeMap<PathBuf, PathBuf>,
    bytes: usize,
}

impl Links {
    fn add(&mut self, path: PathBuf, target: PathBuf) -> io::Result<()> {
        self.bytes += path.as_os_str().len() + target.as_os_str().len();
        if self.bytes > MAX_LINK_BYTES {
            return Err(io::Error::other("the names of its links exceed 64 MiB"));
        }
        create_parent(&path)?;
        self.all.insert(path, target);
        Ok(())
    }

    /// Creates the links, then removes any link that dangles or points outside both the target folder and [`SYSTEM`].
    /// System folders are allowed because a virtual environment links to its interpreter there.
    fn create(self, destination: &Path) -> io::Result<()> {
        let root = destination.canonicalize()?;
        for (path, target) in &self.all {
            // A later entry replaces an earlier entry of the same name, unless that entry is a folder.
            let _ = fs::remove_file(path);
            let created = symlink(target, path);
            if let Err(e) = created
                && !path.is_dir()
            {
                return Err(e);
            }
        }

        let is_allowed = |real: &Path| real.starts_with(&root) || SYSTEM.iter().any(|folder| real.starts_with(folder));
        for path in self.all.into_keys() {
            let is_safe = path.canonicalize().is_ok_and(|real| is_allowed(&real));
            if !is_safe {
                fs::remove_file(path)?;
            }
        }
        Ok(())
    }
}

fn zip(file: File, destination: &Path, budget: &mut UnpackBudget<'_>, links: &mut Links) -> io::Result<()> {
    let mut archive = zip::ZipArchive::new(file).map_err(io::Error::other)?;
    for n in 0..archive.len() {
        budget.count_entry()?;
        let mut entry = archive.by_index(n).map_err(io::Error::other)?;
        let name = entry.name().map_err(io::Error::other)?;
        let relative = relative_path(Path::new(&*name))?;
        let path = destination.join(relative);

        if entry.is_dir() {
            fs::create_dir_all(&path)?;
        } else if entry.is_file() {
            let mode = entry.unix_mode();
            budget.file(&mut entry, &path, mode)?;
        } else if entry.is_symlink() {
            let mut target = Vec::new();
            Read::take(&mut entry, LONGEST_PATH).read_to_end(&mut target)?;
            links.add(path, OsString::from_vec(target).into())?;
        }
    }
    Ok(())
}

/// A reader that returns at most `remaining` bytes. The caller can raise `remaining`.
struct LimitedReader {
    from: Box<dyn Read>,
    remaining: Rc<Cell<u64>>,
}

impl Read for LimitedReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.remaining.get() == 0 {
            return Err(io::Error::other("a file header exceeds 1 MiB"));
        }
        let allowed = usize::try_from(self.remaining.get()).unwrap_or(usize::MAX);
        let len = allowed.min(buffer.len());
        let n = self.from.read(&mut buffer[..len])?;
        self.remaining.set(self.remaining.get() - n as u64);
        Ok(n)
    }
}

/// Links `path` to the earlier file or link `original`. Falls back to a symbolic link.
fn hard_link(original: PathBuf, path: PathBuf, links: &mut Links) -> io::Result<()> {
    create_parent(&path)?;
    // If GNU tar is given a file twice, it stores the second copy as a link to itself.
    if original == path {
        return Ok(());
    }

    let linked = fs::hard_link(&original, &path);
    if linked.is_err() {
        links.add(path, std::path::absolute(original)?)?;
    }
    Ok(())
}

fn tar(
    name: &str,
    file: Input,
    destination: &Path,
    budget: &mut UnpackBudget<'_>,
    links: &mut Links,
) -> io::Result<()> {
    let compression = if name.ends_with(".tgz") { Some(Compression::Gzip) } else { Compression::of(Path::new(name)) };
    let from: Box<dyn Read> = match compression {
        None => file,
        Some(compression) => Box::new(Decoder::new(compression, file, name.into())?),
    };
    let remaining = Rc::new(Cell::new(MAX_HEADER_BYTES));
    let mut archive = tar::Archive::new(LimitedReader { from, remaining: remaining.clone() });

    for entry in archive.entries()? {
        let mut entry = entry?;
        budget.count_entry()?;
        let kind = entry.header().entry_type();
        let relative = relative_path(&entry.path()?)?;
        let path = destination.join(relative);

        // Lift the limit on headers while reading the entry's content, which `budget` limits instead.
        remaining.set(u64::MAX);

        // Other kinds of entries, such as devices, pipes and sparse files, are skipped.
        if kind.is_dir() {
            fs::create_dir_all(&path)?;
        } else if kind.is_file() {
            let mode = entry.header().mode().ok();
            links.all.remove(&path);
            budget.file(&mut entry, &path, mode)?;
        } else if let Some(target) = entry.link_name()?
            && kind.is_symlink()
        {
            links.add(path, target.into_owned())?;
        } else if let Some(target) = entry.link_name()?
            && kind.is_hard_link()
        {
            let original = destination.join(relative_path(&target)?);
            hard_link(original, path, links)?;
        }

        // The content of a skipped entry still counts towards the size limit.
        let mut unread = Read::take(&mut entry, budget.bytes.saturating_add(1));
        let skipped_bytes = io::copy(&mut unread, &mut io::sink())?;
        budget.take(skipped_bytes)?;
        remaining.set(MAX_HEADER_BYTES);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    /// Builds a tar from (type, name, mode, content) tuples, without validating them.
    fn tar_of(entries: &[(tar::EntryType, &str, u32, &[u8])]) -> Vec<u8> {
        let mut builder = tar::Builder::new(Vec::new());
        for (kind, name, mode, content) in entries {
            let mut header = tar::Header::new_gnu();
            header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
            header.set_entry_type(*kind);
            header.set_mode(*mode);
            header.set_size(content.len() as u64);
            header.set_cksum();
            builder.append(&header, *content).unwrap();
        }
        builder.into_inner().unwrap()
    }

    /// Unpacks bytes into `to`, with limits for bytes and entries.
    fn unpacked(name: &str, bytes: &[u8], to: &Path, budget: (u64, u32)) -> Result<(), String> {
        let archive = to.with_extension("archive");
        fs::write(&archive, bytes).unwrap();
        let stop = AtomicBool::new(false);
        let mut budget = UnpackBudget { bytes: budget.0, entries: budget.1, stop: &stop };
        unpack(name, &archive, to, &mut budget).map_err(|e| e.to_string())
    }

    const FILE: tar::EntryType = tar::EntryType::Regular;
    const FOLDER: tar::EntryType = tar::EntryType::Directory;

    #[test]
    fn archives_cannot_write_outside_of_the_target_folder() {
        let dir = tempfile::tempdir().unwrap();
        let (to, outside) = (dir.path().join("to"), dir.path().join("outside"));
        fs::write(&outside, "mine").unwrap();
        fs::set_permissions(&outside, fs::Permissions::from_mode(0o600)).unwrap();
        let absolute = outside.to_str().unwrap();
        let archive = tar_of(&[
            // If this mode were applied, no file could be created in the folder.
            (FOLDER, "lib", 0o555, b""),
            (FILE, "lib/run", 0o755, b"theirs"),
            (FILE, absolute, 0o4755, b"theirs"),
            (tar::EntryType::Symlink, "link", 0o777, b""),
        ]);
        unpacked("a.tar", &archive, &to, (100, 10)).unwrap();
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o7777;
        assert_eq!((fs::read(&outside).unwrap(), mode(&outside)), (b"mine".to_vec(), 0o600));
        let below = to.join(absolute.trim_start_matches('/'));
        assert_eq!((fs::read(&below).unwrap(), mode(&below)), (b"theirs".to_vec(), 0o755));
        assert_eq!(mode(&to.join("lib/run")), 0o755);
        assert!(fs::symlink_metadata(to.join("link")).is_err());

        let archive = tar_of(&[(FILE, "a/../../outside", 0o644, b"theirs")]);
        let error = unpacked("a.tar", &archive, &to, (100, 10)).unwrap_err();
        assert!(error.contains("its file 'a/../../outside' would be written outside of the folder"), "{error}");
    }

    #[test]
    fn unpacked_bytes_and_files_are_limited() {
        let dir = tempfile::tempdir().unwrap();
        let to = dir.path().join("to");
        let mut archive = zip::ZipWriter::new(io::Cursor::new(Vec::new()));
        archive.start_file("zeros", zip::write::SimpleFileOptions::default()).unwrap();
        archive.write_all(&[0; 1000]).unwrap();
        let archive = archive.finish().unwrap().into_inner();
        unpacked("a.zip", &archive, &to, (1000, 1)).unwrap();
        assert_eq!(fs::read(to.join("zeros")).unwrap(), [0; 1000]);
        let plain = tar_of(&[(FILE, "a", 0o644, &[0; 600]), (FILE, "b", 0o644, &[0; 400])]);
        unpacked("a.tar", &plain, &to, (1000, 2)).unwrap();
        for (name, bytes) in [("a.zip", &archive), ("a.tar", &plain)] {
            let error = unpacked(name, bytes, &to, (999, 2)).unwrap_err();
            assert!(error.contains("its files exceed the size limit of the job's folder"), "{error}");
        }
        let error = unpacked("a.tar", &plain, &to, (1000, 1)).unwrap_err();
        assert!(error.contains("more than a million files"), "{error}");
    }

    #[test]
    fn long_names_are_limited() {
        let dir = tempfile::tempdir().unwrap();
        let long = vec![b'n'; 2 << 20];
        let archive = tar_of(&[(tar::EntryType::GNULongName, "long", 0o644, &long), (FILE, "a", 0o644, b"")]);
        let error = unpacked("a.tar", &archive, &dir.path().join("to"), (1 << 30, 10)).unwrap_err();
        assert!(error.contains("a file header exceeds 1 MiB"), "{error}");
        // The limit on headers does not apply to the content of a skipped entry; only the size limit does.
        let archive = tar_of(&[(tar::EntryType::Char, "device", 0o644, &long), (FILE, "a", 0o644, b"")]);
        unpacked("a.tar", &archive, &dir.path().join("to"), (1 << 30, 10)).unwrap();
    }

    #[test]
    fn unpacking_stops_when_the_job_ends() {
        let dir = tempfile::tempdir().unwrap();
        let archive = dir.path().join("archive");
        fs::write(&archive, tar_of(&[(FILE, "a", 0o644, b"")])).unwrap();
        let stop = AtomicBool::new(true);
        let error = unpack("a.tar", &archive, &dir.path().join("to"), &mut UnpackBudget::new(1000, &stop)).unwrap_err();
        assert!(error.to_string().contains("the job was stopped"), "{error}");
    }

    /// Builds a tar with the program `bin/run`, then `links` (type, name, target), then the file `etc/last`.
    fn tar_of_links(links: &[(tar::EntryType, &str, &str)]) -> Vec<u8> {
        let mut builder = tar::Builder::new(Vec::new());
        let file = |builder: &mut tar::Builder<Vec<u8>>, name: &str| {
            let mut header = tar::Header::new_gnu();
            header.set_mode(0o755);
            header.set_size(3);
            builder.append_data(&mut header, name, &b"run"[..]).unwrap();
        };
        file(&mut builder, "bin/run");
        for (kind, name, target) in links {
            let mut header = tar::Header::new_gnu();
            header.set_entry_type(*kind);
            header.set_size(0);
            builder.append_link(&mut header, name, target).unwrap();
        }
        file(&mut builder, "etc/last");
        builder.into_inner().unwrap()
    }

    #[test]
    fn links_within_an_archive_and_to_programs_of_the_system_are_kept() {
        const SYMBOLIC: tar::EntryType = tar::EntryType::Symlink;
        const HARD: tar::EntryType = tar::EntryType::Link;
        let dir = tempfile::tempdir().unwrap();
        let (to, outside) = (dir.path().join("to"), dir.path().join("outside"));
        fs::create_dir(&outside).unwrap();
        fs::write(outside.join("secret"), "mine").unwrap();
        let archive = tar_of_links(&[
            (SYMBOLIC, "bin/program", "run"),
            (SYMBOLIC, "bin/env", "/usr/bin/env"),
            (SYMBOLIC, "programs", "bin"),
            (HARD, "bin/second", "bin/run"),
            (HARD, "bin/third", "bin/program"),
            (SYMBOLIC, "up", "../outside"),
            (SYMBOLIC, "absolute", outside.to_str().unwrap()),
            (SYMBOLIC, "through", "up/secret"),
            (SYMBOLIC, "deep/up", "../.."),
            (SYMBOLIC, "dangling", "nowhere"),
        ]);
        unpacked("a.tar", &archive, &to, (100, 20)).unwrap();
        for path in ["bin/program", "programs/run", "bin/second", "bin/third"] {
            assert_eq!(fs::read_to_string(to.join(path)).unwrap(), "run", "{path}");
        }
        assert!(to.join("bin/env").is_file());
        for path in ["up", "absolute", "through", "deep/up", "dangling"] {
            assert!(fs::symlink_metadata(to.join(path)).is_err(), "{path} is kept");
        }
    }

    #[test]
    fn entries_of_the_same_name_replace_each_other() {
        use tar::EntryType::{Link, Symlink};
        let dir = tempfile::tempdir().unwrap();
        let to = dir.path().join("to");
        let mut builder = tar::Builder::new(Vec::new());
        for (kind, name, text) in [
            (FILE, "file", "old"),
            (Link, "file", "file"),
            (Link, "second", "file"),
            (FILE, "second", "new"),
            (Symlink, "link", "file"),
            (Link, "link", "link"),
            (Symlink, "replaced", "file"),
            (FILE, "replaced", "new"),
            (Symlink, "dangling", "nowhere"),
            (Symlink, "dangling", "nowhere"),
        ] {
            let mut header = tar::Header::new_gnu();
            header.set_entry_type(kind);
            header.set_mode(0o644);
            if kind == FILE {
                header.set_size(text.len() as u64);
                builder.append_data(&mut header, name, text.as_bytes()).unwrap();
            } else {
                header.set_size(0);
                builder.append_link(&mut header, name, text).unwrap();
            }
        }
        unpacked("a.tar", &builder.into_inner().unwrap(), &to, (100, 20)).unwrap();
        for (name, text) in [("file", "old"), ("second", "new"), ("link", "old"), ("replaced", "new")] {
            assert_eq!(fs::read_to_string(to.join(name)).unwrap(), text, "{name}");
        }
        assert!(fs::symlink_metadata(to.join("dangling")).is_err());
    }

    #[test]
    fn wheels_have_no_links() {
        let dir = tempfile::tempdir().unwrap();
        let mut archive = zip::ZipWriter::new(io::Cursor::new(Vec::new()));
        let options = zip::write::SimpleFileOptions::default();
        archive.start_file("real", options).unwrap();
        archive.write_all(b"text").unwrap();
        archive.add_symlink("link", "real", options).unwrap();
        let archive = archive.finish().unwrap().into_inner();
        for (name, kept) in [("a.zip", true), ("a.whl", false)] {
            let to = dir.path().join(name);
            unpacked(name, &archive, &to, (100, 10)).unwrap();
            assert_eq!(fs::read_to_string(to.join("link")).ok(), kept.then(|| "text".to_string()), "{name}");
        }
    }

    #[test]
    fn no_file_is_written_through_a_link() {
        let dir = tempfile::tempdir().unwrap();
        let (to, outside) = (dir.path().join("to"), dir.path().join("outside"));
        fs::create_dir(&outside).unwrap();
        // The archive has `etc/last` after the link `etc`, so a naive unpacker would write it through the link.
        let archive = tar_of_links(&[(tar::EntryType::Symlink, "etc", outside.to_str().unwrap())]);
        unpacked("a.tar", &archive, &to, (100, 20)).unwrap();
        assert!(to.join("etc/last").is_file());
        assert_eq!(fs::read_dir(&outside).unwrap().count(), 0);
    }
}
