//! Packs the virtual environment of `--python` for a cluster: its packages and its `pyvenv.cfg`, but not its
//! executables, which work only on this machine. The archive is deterministic, so a cluster stores an unchanged
//! environment only once. `environment` unpacks it on a worker. The modules of `PYTHONPATH` are packed in the same way.

use std::ffi::OsString;
use std::fmt::Display;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use clap::parser::ValueSource;
use clap::{ArgMatches, FromArgMatches as _};
use gristmill_engine::codec::{Compression, Encoder};
use gristmill_engine::mem::digest::{Digest, Digester};
use gristmill_engine::sizes::Size;
use gristmill_engine::sync::lock;
use tempfile::NamedTempFile;

use super::environment::{self, CONFIGURATION, FOLDERS, find_program};
use super::installation::ScriptFlags;
use crate::process::folder::Bounded;
use crate::process::python_path;

/// Maximum depth of folders. The limit stops the recursion if symlinks form a cycle.
const MAX_DEPTH: usize = 32;
/// Depth of a package's folder below `lib`.
const PACKAGES_DEPTH: usize = 3;
/// Suffixes of modules, and of the folders that `pip install --target` puts beside packages.
const IMPORTED: [&str; 5] = [".py", ".so", ".dist-info", ".egg-info", ".libs"];

/// The virtual environment of a job, ready to be uploaded.
#[derive(Default)]
pub struct Packed {
    /// The archive, to be shipped as [`PACKED`](crate::python::PACKED); `None` if the workers' own interpreter runs the job.
    pub archive: Option<NamedTempFile>,
    /// Notes that tell the user what is shipped and what is not.
    pub notes: Vec<String>,
}

/// Packs the virtual environment that the flags of `python` or `mrjob` name, into at most `max_bytes`.
///
/// # Errors
/// Fails if the interpreter cannot be shipped and its path is relative. A worker could not find it by such a path.
pub fn pack(matches: &ArgMatches, max_bytes: u64) -> Result<Packed, String> {
    let flags = ScriptFlags::from_arg_matches(matches).map_err(|e| e.to_string())?;
    let python = &flags.python;
    let path = Path::new(&flags.python);
    let is_default = matches.value_source("python") == Some(ValueSource::DefaultValue);
    if is_default && let Some(root) = active_environment(python) {
        let shown = root.display();
        let mut packed = environment_in(&root, max_bytes).unwrap_or_else(|e| left_behind(&shown, &e, max_bytes));
        if packed.archive.is_some() {
            let note =
                format!("shipping the virtual environment {shown}; with --python {python}, workers use their own");
            packed.notes.push(note);
        }
        return Ok(packed);
    }

    if !python.contains('/') || environment::shipped_with(python, &flags.shipped()?).is_some() {
        return Ok(Packed::default());
    }

    let absolute = std::path::absolute(path).map_err(|e| format!("--python {python}: {e}"))?;
    let Some(root) = environment_of(&absolute) else {
        if path.is_absolute() {
            return Ok(Packed::default());
        }
        let advice = "name one that the workers have, or ship a packed environment with --archives";
        return Err(format!("--python {python} is not in a virtual environment; {advice}"));
    };

    let name = format!("the environment of {python}");
    match environment_in(root, max_bytes) {
        Ok(packed) => Ok(packed),
        Err(e) if path.is_absolute() => Ok(left_behind(&name, &e, max_bytes)),
        Err(e) => {
            let reason = shipping_error(&name, &e, max_bytes);
            Err(format!("{reason}; install it on the workers, and name its absolute path"))
        }
    }
}

/// Packs the modules and packages of this process's `PYTHONPATH` into at most `max_bytes`. The archive is to be shipped
/// as [`MODULES`](crate::python::MODULES), and unpacked.
pub fn modules(max_bytes: u64) -> Packed {
    modules_in(python_path::inherited(), max_bytes)
}

/// Like [`modules`], for these entries of a `PYTHONPATH`.
pub fn modules_in(entries: Vec<PathBuf>, max_bytes: u64) -> Packed {
    // Ship only the entries that the sandbox would let code read in a local `run`.
    let readable = crate::sandbox::needed(&[], |name| match name {
        python_path::NAME => python_path::joined(&entries).into_string().ok(),
        "HOME" => std::env::var(name).ok(),
        _ => None,
    });
    let entries = entries.into_iter().filter_map(|entry| entry.canonicalize().ok());
    let entries: Vec<PathBuf> = entries.filter(|entry| readable.contains(entry)).collect();
    if entries.is_empty() {
        return Packed::default();
    }

    let name = format!("the modules of PYTHONPATH ({})", python_path::joined(&entries).display());
    let add = |packer: &mut Packer| {
        packer.notes.push(format!("shipping {name}"));
        for (n, entry) in entries.iter().enumerate() {
            let name = PathBuf::from(n.to_string());
            if entry.is_file() {
                packer.add(entry, &name)?;
            } else {
                packer.folder(&name)?;
                packer.add_modules(entry, &name)?;
            }
        }
        Ok(())
    };
    packed(None, max_bytes, add).unwrap_or_else(|e| left_behind(&name, &e, max_bytes))
}

/// A digest of the names, sizes and times of the files that [`pack`] would pack; `None` if it would pack nothing.
///
/// The first call scans every file. Later calls in the same process repeat the full scan only if packages were
/// installed or removed.
pub fn stamp(matches: &ArgMatches) -> Option<String> {
    static LAST: Mutex<Option<(Digest, Digest)>> = Mutex::new(None);
    let python = ScriptFlags::from_arg_matches(matches).ok()?.python;
    let root = root(matches)?;
    let is_default = matches.value_source("python") == Some(ValueSource::DefaultValue);
    let digest = |depth| {
        let mut digester = Digester::default();
        digester.update(format!("{python:?} {root:?} {is_default}").as_bytes());
        for name in FOLDERS.into_iter().chain([CONFIGURATION]) {
            hash_tree(&root.join(name), depth, &mut digester);
        }
        digester.finish()
    };

    let packages = digest(PACKAGES_DEPTH);
    let mut last = lock(&LAST);
    let whole = match *last {
        Some((last_packages, whole)) if last_packages == packages => whole,
        _ => digest(MAX_DEPTH),
    };
    *last = Some((packages, whole));
    Some(whole.to_string())
}

/// The folder of the virtual environment that the flags name, or of the active one if they name none.
pub(super) fn root(matches: &ArgMatches) -> Option<PathBuf> {
    let python = ScriptFlags::from_arg_matches(matches).ok()?.python;
    if matches.value_source("python") == Some(ValueSource::DefaultValue) {
        return active_environment(&python);
    }
    if !python.contains('/') {
        return None;
    }

    let program = std::path::absolute(&python).ok()?;
    environment_of(&program).map(Path::to_path_buf)
}

/// The virtual environment that has `program` in its `bin` folder.
fn environment_of(program: &Path) -> Option<&Path> {
    let root = program.parent()?.parent()?;
    if root.join(CONFIGURATION).is_file() { Some(root) } else { None }
}

fn hash_tree(path: &Path, depth: usize, digester: &mut Digester) {
    if path.ends_with("__pycache__") {
        return;
    }
    let Ok(meta) = fs::metadata(path) else { return };
    digester.update(path.as_os_str().as_encoded_bytes());

    // Ignore the ctime of package folders, because importing a package changes it. The ctime of a `dist-info` folder is
    // stable.
    if meta.is_file() || path.extension().is_some_and(|end| end == "dist-info") {
        let numbers = [meta.size().cast_signed(), meta.ctime(), meta.ctime_nsec()];
        digester.update(&numbers.map(i64::to_le_bytes).concat());
    }

    if meta.is_dir() && depth > 0 {
        for name in names_in(path).unwrap_or_default() {
            hash_tree(&path.join(name), depth - 1, digester);
        }
    }
}

/// Looks up `program` in `PATH`, and returns the virtual environment that contains it.
fn active_environment(program: &str) -> Option<PathBuf> {
    let program = find_program(program)?;
    environment_of(&program).map(Path::to_path_buf)
}

fn shipping_error(name: &dyn Display, e: &io::Error, max_bytes: u64) -> String {
    match e.kind() {
        io::ErrorKind::FileTooLarge => format!("cannot ship {name}: it exceeds {} when compressed", Size(max_bytes)),
        _ => format!("cannot ship {name}: {e}"),
    }
}

fn left_behind(name: &dyn Display, e: &io::Error, max_bytes: u64) -> Packed {
    Packed { archive: None, notes: vec![format!("{}; the workers must have it", shipping_error(name, e, max_bytes))] }
}

fn environment_in(root: &Path, max_bytes: u64) -> io::Result<Packed> {
    let root = root.canonicalize()?;
    environment::Configuration::read(&root).map_err(io::Error::other)?;
    packed(Some(&root), max_bytes, |packer| {
        for name in FOLDERS.into_iter().chain([CONFIGURATION]) {
            packer.add(&root.join(name), Path::new(name))?;
        }
        Ok(())
    })
}

fn packed(root: Option<&Path>, max_bytes: u64, add: impl Fn(&mut Packer) -> io::Result<()>) -> io::Result<Packed> {
    let archive = NamedTempFile::new()?;
    let encoder = Encoder::new(Compression::Zstd, Bounded { file: archive.reopen()?, left: max_bytes })?;
    let inside = match root {
        Some(root) => FOLDERS.iter().map(|name| root.join(name)).collect(),
        None => Vec::new(),
    };
    let mut packer = Packer { inside, tar: tar::Builder::new(encoder), notes: Vec::new() };
    add(&mut packer)?;
    packer.tar.into_inner()?.finish()?;
    Ok(Packed { archive: Some(archive), notes: packer.notes })
}

struct Packer {
    /// Relative symlinks into these folders are archived as links. Other symlinks are followed.
    inside: Vec<PathBuf>,
    tar: tar::Builder<Encoder<Bounded>>,
    notes: Vec<String>,
}

impl Packer {
    /// Adds a file or folder under this name, if it exists.
    fn add(&mut self, path: &Path, name: &Path) -> io::Result<()> {
        let failed = |e: io::Error| io::Error::new(e.kind(), format!("{}: {e}", path.display()));
        let meta = match fs::metadata(path) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(()),
            meta => meta.map_err(failed)?,
        };
        let mut header = tar::Header::new_gnu();
        header.set_size(0);
        let is_executable = meta.permissions().mode() & 0o111 != 0;
        header.set_mode(if is_executable { 0o755 } else { 0o644 });
        let is_inside =
            || path.canonicalize().is_ok_and(|real| self.inside.iter().any(|folder| real.starts_with(folder)));
        if let Ok(target) = fs::read_link(path)
            && target.is_relative()
            && is_inside()
        {
            header.set_entry_type(tar::EntryType::Symlink);
            return self.tar.append_link(&mut header, name, target);
        }

        if meta.is_file() {
            if let Some(note) = note_if_editable(path) {
                self.notes.push(note);
            }
            header.set_size(meta.len());
            let file = File::open(path).map_err(failed)?;
            return self.tar.append_data(&mut header, name, file.take(meta.len()));
        }

        // Skip `__pycache__`: bytecode is valid only with the modification times of its sources, and the archive does
        // not keep those.
        if !meta.is_dir() || name.ends_with("__pycache__") {
            return Ok(());
        }
        if name.components().count() > MAX_DEPTH {
            return Err(failed(io::Error::other(format!("it is more than {MAX_DEPTH} folders deep"))));
        }

        self.folder(name)?;
        for child in names_in(path).map_err(failed)? {
            self.add(&path.join(&child), &name.join(&child))?;
        }
        Ok(())
    }

    fn folder(&mut self, name: &Path) -> io::Result<()> {
        let mut header = tar::Header::new_gnu();
        header.set_size(0);
        header.set_mode(0o755);
        header.set_entry_type(tar::EntryType::Directory);
        self.tar.append_data(&mut header, name, io::empty())
    }

    /// Adds only the importable modules and packages of a folder, and skips any project data next to them.
    fn add_modules(&mut self, folder: &Path, name: &Path) -> io::Result<()> {
        // Ignore an unreadable folder, as Python does.
        for child in names_in(folder).unwrap_or_default() {
            let path = folder.join(&child);
            let name = name.join(&child);
            let text = child.to_string_lossy();
            let is_identifier = text.chars().all(|c| c.is_alphanumeric() || c == '_');
            let is_module = IMPORTED.iter().any(|end| text.ends_with(end));
            let is_package = || is_identifier && path.join("__init__.py").is_file();
            let may_descend = name.components().count() < MAX_DEPTH;

            if is_module || is_package() {
                self.add(&path, &name)?;
            } else if is_identifier && is_namespace(&path) && may_descend {
                self.add_modules(&path, &name)?;
            }
        }
        Ok(())
    }
}

/// Whether a path may be a namespace package, which has no `__init__.py` (PEP 420). Symlinks are excluded, since they
/// may form a cycle.
fn is_namespace(path: &Path) -> bool {
    fs::symlink_metadata(path).is_ok_and(|meta| meta.is_dir()) && !path.join(CONFIGURATION).exists()
}

/// The sorted names in a folder.
fn names_in(folder: &Path) -> io::Result<Vec<OsString>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(folder)? {
        names.push(entry?.file_name());
    }
    names.sort();
    Ok(names)
}

/// Returns a note for the user if this is a `.pth` file that adds a folder outside of the environment to Python's path,
/// as `pip install -e` does.
fn note_if_editable(path: &Path) -> Option<String> {
    let name = path.file_name()?.to_str().filter(|name| name.ends_with(".pth"))?;
    let names_folder = || fs::read_to_string(path).is_ok_and(|text| text.lines().any(|line| line.starts_with('/')));
    let is_editable = name.starts_with("__editable__") || names_folder();
    if !is_editable {
        return None;
    }
    Some(format!("{name} names code outside of the environment, which is not shipped; install it without -e"))
}
