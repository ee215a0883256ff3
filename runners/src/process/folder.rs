//! The files of a job's scripts: a folder for the job with copies of the shipped files, a folder for each attempt with
//! links to them, and the saved files of failed attempts. An attempt can read the shipped files and write to its own
//! folder, but cannot access the folders of other attempts.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Component, Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::AtomicBool;

use gristmill_engine::error::Error;
use gristmill_engine::registry;
use gristmill_engine::runner::Input;
use gristmill_engine::scratch::{TempFolder, remove_folder};
use gristmill_engine::sync::lock;

use super::Command;
use super::archive::{self, UnpackBudget};

/// Name of the folder for temporary files in an attempt's folder.
pub(crate) const TMP: &str = ".tmp";

/// Name of the folder in an attempt's folder for files that become part of the job's output.
pub(crate) const OUTPUT: &str = ".output";

/// Names that this program uses in the folders of attempts and of shipped files. User files may not have them.
const RESERVED: [&str; 4] = [TMP, OUTPUT, ".harness", ".wheels"];

/// Prefix of the name of each attempt's folder.
pub(super) const ATTEMPT: &str = "attempt-";

/// Name of the folder for shipped files in the job's folder.
const SHIPPED: &str = "files";

/// Maximum size in bytes of the input that is saved for a failed attempt.
const MAX_KEPT: u64 = 1 << 30;

/// A file shipped with a job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Shipped {
    /// The file name that scripts see. It has no folder part.
    pub(crate) name: String,
    /// The path as given in the job's flags.
    pub(crate) path: PathBuf,
    /// The local copies of a file that was submitted from another machine, as (relative name, path of the copy). A
    /// folder has one entry per file in it. Empty if the original is on this machine.
    copies: Vec<(String, PathBuf)>,
    /// Whether the file is an archive, to be unpacked into a folder called `name`.
    pub(crate) unpack: bool,
    /// Whether to link the file instead of copying it.
    link: bool,
}

impl Shipped {
    pub(crate) fn new(name: String, path: PathBuf) -> Self {
        Self { name, path, copies: Vec::new(), unpack: false, link: false }
    }

    /// An archive to be unpacked.
    pub(crate) fn archive(name: String, path: PathBuf) -> Self {
        Self { unpack: true, ..Self::new(name, path) }
    }

    /// A file of this machine that is linked, not copied.
    pub(crate) fn linked(name: String, path: PathBuf) -> Self {
        Self { link: true, ..Self::new(name, path) }
    }

    /// Whether `word`, a path in a command, refers to this file.
    pub(crate) fn is_named_by(&self, word: &str) -> bool {
        let word = Path::new(word);
        if !self.copies.is_empty() {
            // The original path is on another machine, so only the names can be compared.
            let plain = |path: &Path| path.components().filter(|c| *c != Component::CurDir).collect::<PathBuf>();
            let named = plain(word);
            let shipped = plain(&self.path);
            let is_absolute_form = named.is_absolute() && named.ends_with(&shipped);
            return named == shipped || is_absolute_form;
        }

        match (self.path.canonicalize(), word.canonicalize()) {
            (Ok(shipped), Ok(named)) => shipped == named,
            _ => false,
        }
    }

    /// Puts an executable copy of the file into `files`. An archive is unpacked instead, and a local folder is
    /// symlinked.
    fn ship(&self, files: &Path, budget: &mut UnpackBudget<'_>) -> Result<(), Error> {
        let destination = files.join(&self.name);
        let failed = |source| Error::Write { action: "ship", path: self.path.clone(), source };
        let copy = |original: &Path, destination: &Path| {
            fs::copy(original, destination)?;
            fs::set_permissions(destination, fs::Permissions::from_mode(0o755))
        };
        if self.unpack {
            let original = self.copies.first().map_or(&self.path, |(_, copy)| copy);
            return archive::unpack(&self.path.to_string_lossy(), original, &destination, budget);
        }

        if self.copies.is_empty() {
            let path = self.path.canonicalize().map_err(failed)?;
            let result =
                if path.is_dir() || self.link { symlink(path, destination) } else { copy(&path, &destination) };
            return result.map_err(failed);
        }

        for (relative, original) in &self.copies {
            let destination = if relative.is_empty() { destination.clone() } else { destination.join(relative) };
            if let Some(folder) = destination.parent() {
                fs::create_dir_all(folder).map_err(failed)?;
            }
            copy(original, &destination).map_err(failed)?;
        }
        Ok(())
    }
}

/// Looks up the local copies of the shipped file or folder `path`. Returns (name relative to `path`, path of the copy)
/// for each file.
///
/// # Errors
/// Fails if the file was not shipped with the job, or a name leads out of the folder.
pub(crate) fn copies_of(path: &Path, copies: &BTreeMap<String, PathBuf>) -> Result<Vec<(String, PathBuf)>, String> {
    let name = path.to_string_lossy();
    if let Some(copy) = copies.get(&*name) {
        return Ok(vec![(String::new(), copy.clone())]);
    }

    let prefix = format!("{}/", name.trim_end_matches('/'));
    let found = copies.range(prefix.clone()..).take_while(|(name, _)| name.starts_with(&prefix));
    let found: Vec<_> = found.map(|(name, copy)| (name[prefix.len()..].to_string(), copy.clone())).collect();
    let is_plain = |name: &str| Path::new(name).components().all(|c| matches!(c, Component::Normal(_)));
    match found.iter().find(|(name, _)| !is_plain(name)) {
        Some((bad, _)) => Err(format!("the job's file '{bad}' would be written outside of its folder")),
        None if found.is_empty() => Err(format!("the job was submitted without {name}")),
        None => Ok(found),
    }
}

/// A file as the job's flags name it.
struct FileFlag {
    path: PathBuf,
    name: Option<String>,
    unpack: bool,
}

impl FileFlag {
    /// Parses `[file://]PATH[#NAME]`.
    fn parse(value: &str) -> Self {
        let (location, name) = match value.rsplit_once('#') {
            Some((location, name)) => (location, Some(name.to_string())),
            None => (value, None),
        };
        let path = location.strip_prefix("file://").unwrap_or(location);
        Self { path: path.into(), name, unpack: false }
    }
}

/// Whether a file may be shipped under this name.
fn is_valid_name(name: &str) -> bool {
    if name.contains('/') || RESERVED.contains(&name) {
        return false;
    }
    !matches!(name, "" | "." | "..")
}

/// The files to ship, each with a unique name.
///
/// # Errors
/// Fails if a name is invalid or used twice, or an archive has an unknown type.
pub(crate) fn shipped(plain: &[PathBuf], named: &[String], archives: &[String]) -> Result<Vec<Shipped>, String> {
    let mut files: Vec<Shipped> = Vec::new();
    let plain = plain.iter().map(|path| FileFlag { path: path.clone(), name: None, unpack: false });
    let named = named.iter().map(|value| FileFlag::parse(value));
    let archives = archives.iter().map(|value| FileFlag { unpack: true, ..FileFlag::parse(value) });

    for FileFlag { path, name, unpack } in plain.chain(named).chain(archives) {
        if unpack && !archive::is_archive(&path.to_string_lossy()) {
            let path = path.display();
            return Err(format!(
                "'{path}' is not a supported archive; use zip, jar, tar, tgz, tar.gz, tar.zst or tar.bz2"
            ));
        }

        let file_name = || path.file_name().map(|name| name.to_string_lossy().into_owned());
        let name = name.or_else(file_name).unwrap_or_default();
        if !is_valid_name(&name) {
            return Err(format!(
                "'{}' cannot be shipped as '{name}': use a file name without a folder",
                path.display()
            ));
        }

        match files.iter().find(|other| other.name == name) {
            Some(other) if other.path == path => {}
            Some(other) => {
                let first = other.path.display();
                let second = path.display();
                return Err(format!(
                    "{first} and {second} have the same name, {name}; rename one with -files {second}#NAME"
                ));
            }
            None if unpack => files.push(Shipped::archive(name, path)),
            None => files.push(Shipped::new(name, path)),
        }
    }
    Ok(files)
}

/// Checks that local files exist, and looks up the local copies of files that were submitted from another machine.
///
/// # Errors
/// Fails if a file is missing.
pub(crate) fn find(shipped: &mut [Shipped], files: registry::Files<'_>) -> Result<(), String> {
    for file in shipped {
        match files {
            registry::Files::Elsewhere => {}
            registry::Files::Here => {
                fs::metadata(&file.path).map_err(|e| format!("cannot ship {}: {e}", file.path.display()))?;
            }
            registry::Files::Copies(copies) => file.copies = copies_of(&file.path, copies)?,
        }
    }
    Ok(())
}

/// A working directory of user code. Dropping it removes the folder with everything in it.
pub(crate) struct Folder(tempfile::TempDir);

impl Folder {
    pub(crate) fn path(&self) -> &Path {
        self.0.path()
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        // If this fails, the worker removes the folder at its next start.
        let _ = remove_folder(self.path());
    }
}

/// The files of a job. Dropping it removes them.
pub(crate) struct Files {
    path: PathBuf,
    /// `None` once the files are removed.
    folder: Mutex<Option<TempFolder>>,
    names: Vec<String>,
    /// The folder in which the files of failed attempts are saved.
    keep: PathBuf,
}

impl Files {
    /// Copies the shipped files into a new folder below `parent`, and makes them executable there.
    pub(crate) fn new(
        parent: &Path,
        shipped: &[Shipped],
        budget: &mut UnpackBudget<'_>,
        is_sandboxed: bool,
    ) -> Result<Self, Error> {
        let failed = |source| Error::Write { action: "create a folder in", path: parent.into(), source };
        // The scratch folder of a worker may not exist yet.
        fs::create_dir_all(parent).map_err(failed)?;
        let folder = TempFolder::new(parent, "files").map_err(failed)?;
        if is_sandboxed {
            crate::sandbox::let_code_enter(folder.path()).map_err(failed)?;
        }

        let files = folder.path().join(SHIPPED);
        let mut names = Vec::new();
        fs::create_dir(&files).map_err(failed)?;
        for file in shipped {
            file.ship(&files, budget)?;
            names.push(file.name.clone());
        }
        Ok(Self { path: folder.path().into(), folder: Mutex::new(Some(folder)), names, keep: parent.into() })
    }

    /// The job's top folder, which is removed on drop.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Removes them before they are dropped.
    pub(crate) fn remove(&self) {
        *lock(&self.folder) = None;
    }

    /// The folder with the shipped files.
    pub(crate) fn shipped(&self) -> PathBuf {
        self.path.join(SHIPPED)
    }

    /// The paths that attempts may read: the folder of shipped files, and the targets of the symlinks in it.
    pub(crate) fn readable(&self) -> Vec<PathBuf> {
        let shipped = self.shipped();
        let folders = self.names.iter().filter_map(|name| fs::read_link(shipped.join(name)).ok()).collect::<Vec<_>>();
        [vec![shipped], folders].concat()
    }

    /// Copies more files into a new subfolder of the shipped files, so that running processes can read them too.
    pub(crate) fn add(&self, shipped: &[Shipped], stop: &AtomicBool) -> Result<Folder, Error> {
        let failed = |source| Error::Write { action: "create a folder in", path: self.shipped(), source };
        let created = tempfile::Builder::new().prefix(".job-").tempdir_in(self.shipped());
        let folder = Folder(created.map_err(failed)?);

        for file in shipped {
            let mut no_room_for_archives = UnpackBudget::new(0, stop);
            file.ship(folder.path(), &mut no_room_for_archives)?;
        }
        Ok(folder)
    }

    /// Creates a folder for an attempt, with links to all files of the job.
    ///
    /// # Errors
    /// Fails if it cannot be created.
    pub(crate) fn attempt(&self) -> Result<Folder, Error> {
        let create = || {
            let created = private_folder_builder().prefix(ATTEMPT).tempdir_in(&self.path)?;
            let folder = Folder(created);
            for name in &self.names {
                symlink(self.shipped().join(name), folder.path().join(name))?;
            }
            for name in [TMP, OUTPUT] {
                fs::create_dir(folder.path().join(name))?;
            }
            Ok(folder)
        };
        create().map_err(|source| Error::Write { action: "create a folder in", path: self.path.clone(), source })
    }

    /// Whether an attempt's folder still holds exactly the entries that [`Files::attempt`] created, and its owner still
    /// has full permissions on it.
    pub(crate) fn is_unchanged(&self, folder: &Folder) -> bool {
        let folder = folder.path();
        let subfolders = [TMP, OUTPUT];
        if !is_accessible_with_entries(folder, self.names.len() + subfolders.len()) {
            return false;
        }

        let is_empty = |name: &&str| is_accessible_with_entries(&folder.join(name), 0);
        if !subfolders.iter().all(is_empty) {
            return false;
        }

        let shipped = self.shipped();
        self.names.iter().all(|name| {
            let target = fs::read_link(folder.join(name));
            target.is_ok_and(|target| target == shipped.join(name))
        })
    }

    /// Saves the files and the input of a failed attempt, and returns the path of a script that repeats it.
    pub(crate) fn keep(&self, command: &Command, input: &mut Input<'_>) -> Result<PathBuf, Error> {
        let write_failed = |e| Error::Write { action: "write", path: self.keep.clone(), source: e };
        let folder =
            private_folder_builder().prefix("gristmill-failed-").tempdir_in(&self.keep).map_err(write_failed)?;
        let files = folder.path().join("files");
        let file = fs::File::create_new(folder.path().join("input")).map_err(write_failed)?;
        let mut writer = BufWriter::new(Bounded { file, left: MAX_KEPT });
        input(&mut writer)?;
        writer.flush().map_err(write_failed)?;

        let copy = || {
            copy_all(&self.shipped(), &files)?;
            for name in [TMP, OUTPUT] {
                fs::create_dir_all(files.join(name))?;
            }
            let script = folder.path().join("run.sh");
            fs::write(&script, rerun_script(command, &self.shipped(), &files))?;
            fs::set_permissions(&script, fs::Permissions::from_mode(0o755))
        };

        copy().map_err(write_failed)?;
        Ok(folder.keep().join("run.sh"))
    }
}

/// Whether `path` is a folder with exactly `count` entries, on which its owner has full permissions.
fn is_accessible_with_entries(path: &Path, count: usize) -> bool {
    let Ok(metadata) = fs::symlink_metadata(path) else { return false };
    let owner_has_full_access = metadata.permissions().mode() & 0o700 == 0o700;
    if !metadata.is_dir() || !owner_has_full_access {
        return false;
    }

    let Ok(listing) = fs::read_dir(path) else { return false };
    listing.take(count + 1).count() == count
}

/// A file to which at most `left` more bytes can be written.
pub(crate) struct Bounded {
    pub(crate) file: fs::File,
    pub(crate) left: u64,
}

impl Write for Bounded {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.left = self.left.checked_sub(bytes.len() as u64).ok_or(io::ErrorKind::FileTooLarge)?;
        self.file.write_all(bytes)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

/// Creates folders that other users cannot enter.
fn private_folder_builder() -> tempfile::Builder<'static, 'static> {
    let mut builder = tempfile::Builder::new();
    builder.permissions(fs::Permissions::from_mode(0o700));
    builder
}

/// Copies a folder that this program created. Links in it stay links.
fn copy_all(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let kind = entry.file_type()?;
        let path = entry.path();
        let to = to.join(entry.file_name());

        if kind.is_symlink() {
            symlink(fs::read_link(path)?, to)?;
        } else if kind.is_dir() {
            copy_all(&path, &to)?;
        } else {
            fs::copy(path, to)?;
        }
    }
    Ok(())
}

/// Returns a shell script that reruns an attempt. Paths in the attempt's folder or in `shipped` are rewritten to point
/// to the saved copies in `files`.
fn rerun_script(command: &Command, shipped: &Path, files: &Path) -> String {
    let quoted = |text: &str| shlex::try_quote(text).map_or_else(|_| "''".into(), |quoted| quoted.into_owned());
    let [folder, shipped, files] = [&command.folder, shipped, files].map(|path| path.to_string_lossy());
    let relocated = |text: String| text.replace(&*folder, &files).replace(&*shipped, &files);
    let mut text = "#!/bin/sh\n# Runs a failed task again, with the same input.\ncd \"$(dirname \"$0\")/files\" || exit 1\nexec env -i".to_string();
    for (name, value) in &command.environment {
        let value = relocated(value.to_string_lossy().into_owned());
        let pair = format!("{}={value}", name.to_string_lossy());
        text += &format!(" \\\n  {}", quoted(&pair));
    }

    for word in &command.words {
        let word = relocated(word.clone());
        text += &format!(" \\\n  {}", quoted(&word));
    }
    text + " < ../input\n"
}
