//! Keeps a worker's private files from jobs, even where they lie in a folder that code may read, such as `/opt`.
//!
//! Landlock can only grant access, and a rule covers everything below its folder. So [`around`] replaces a folder that
//! contains a hidden path by its other entries. [`Hidden::find`] lists the hidden paths: those that the worker knows,
//! under each of their names, and those that their modes close to other accounts, such as the folder of another node.

use std::collections::{BTreeSet, VecDeque};
use std::ffi::{OsStr, OsString};
use std::fs::DirEntry;
use std::ops::Bound;
use std::os::unix::ffi::OsStringExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

/// The readable folders of the system in which administrators put their own files.
const SEARCHED: [&str; 3] = ["/opt", "/usr/local", "/usr"];
/// Levels of folders that are searched below each of [`SEARCHED`].
const SEARCH_DEPTH: u32 = 4;
/// Maximum number of entries that are examined in one folder.
const MAX_FOLDER_ENTRIES: usize = 1_000;
/// Maximum number of entries that are examined in all folders together.
const MAX_ENTRIES: usize = 10_000;
/// Folders that hold only programs and headers, and are not searched.
const PROGRAM_FOLDERS: [&str; 3] = ["bin", "include", "sbin"];
/// Folders of installed packages. Only their own entries are examined, and the folders named after Gristmill.
const PACKAGE_FOLDERS: [&str; 6] = ["lib", "lib64", "libexec", "pkgs", "share", "src"];
/// Folders beside a folder of `PATH` that may hold keys.
const SETTINGS_FOLDERS: [&str; 3] = ["conf", "etc", "ssl"];

/// The paths that a worker keeps from the code of jobs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Hidden {
    /// The worker's own folder, store, keys and secrets, as absolute paths.
    pub(crate) private: Vec<PathBuf>,
    /// Real paths that the administrator has given to all jobs. They stay readable whatever their modes are.
    pub(crate) shared: Vec<PathBuf>,
}

impl Hidden {
    /// The real paths to hide. `readable` are the real paths that the code needs besides the system's.
    pub(super) fn find(&self, readable: &[PathBuf]) -> BTreeSet<PathBuf> {
        let is_shared = |path: &PathBuf| self.shared.iter().any(|shared| path.starts_with(shared));
        let is_needed = |path: &PathBuf| readable.contains(path) && !is_named(path, &SETTINGS_FOLDERS);

        let mut hidden = closed_paths(&SEARCHED.map(PathBuf::from));
        hidden.retain(|path| !is_shared(path) && !is_needed(path));
        hidden.extend(real_paths(&self.private));
        hidden
    }
}

/// The parts of a readable path that a rule may cover.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Parts {
    /// Files and folders that contain no hidden path.
    pub(super) whole: Vec<PathBuf>,
    /// Folders that may be listed, because only files are hidden in them. Python imports only from such folders.
    pub(super) listable: Vec<PathBuf>,
}

/// Divides the real path `root` into the parts that reveal nothing of `hidden`. A root inside a hidden folder stays
/// whole: a task's own folder lies in the worker's.
pub(super) fn around(root: PathBuf, hidden: &BTreeSet<PathBuf>) -> Parts {
    let mut parts = Parts::default();
    let mut pending = vec![root];
    while let Some(path) = pending.pop() {
        if hidden.contains(&path) {
            continue;
        }

        // Paths sort by their components, so a folder's contents follow it directly.
        let later = hidden.range::<Path, _>((Bound::Excluded(path.as_path()), Bound::Unbounded));
        let inside: Vec<&PathBuf> = later.take_while(|other| other.starts_with(&path)).collect();
        if inside.is_empty() {
            parts.whole.push(path);
            continue;
        }

        // A rule for a link would cover its target. The link itself needs no rule.
        pending.extend(entries(&path).filter(|entry| !is_link(entry)).map(|entry| entry.path()));
        if inside.iter().all(|other| other.is_file()) {
            parts.listable.push(path);
        }
    }
    parts
}

/// All real paths that lead to the content of `paths`: their own, the folders that links at their top lead to, and
/// the places at which the same files are mounted again.
pub(super) fn real_paths(paths: &[PathBuf]) -> BTreeSet<PathBuf> {
    let mut found = BTreeSet::new();
    for path in paths {
        found.insert(resolve(path));
        let links = entries(path).take(MAX_FOLDER_ENTRIES).filter(is_link);
        let targets = links.filter_map(|link| link.path().canonicalize().ok());
        found.extend(targets.filter(|target| target.is_dir()));
    }

    let mounts = Mount::all();
    let is_inside = |point: &PathBuf| found.iter().any(|path| point.starts_with(path));
    let inner_mounts: Vec<PathBuf> = mounts.iter().map(|mount| mount.point.clone()).filter(is_inside).collect();
    found.extend(inner_mounts);

    let aliases: Vec<PathBuf> = found.iter().flat_map(|path| aliases(path, &mounts)).collect();
    found.extend(aliases);
    found
}

/// Resolves the links in an absolute path, whose last components need not exist yet.
fn resolve(path: &Path) -> PathBuf {
    if let Ok(real) = path.canonicalize() {
        return real;
    }
    match (path.parent(), path.file_name()) {
        (Some(parent), Some(name)) => resolve(parent).join(name),
        _ => path.into(),
    }
}

/// A line of `/proc/self/mountinfo` (`proc_pid_mountinfo(5)`).
struct Mount {
    device: Vec<u8>,
    /// The folder of the file system that is mounted.
    root: PathBuf,
    point: PathBuf,
}

impl Mount {
    fn all() -> Vec<Self> {
        let table = std::fs::read("/proc/self/mountinfo").unwrap_or_default();
        table.split(|byte| *byte == b'\n').filter_map(Self::parse).collect()
    }

    fn parse(line: &[u8]) -> Option<Self> {
        let mut fields = line.split(|byte| *byte == b' ').skip(2);
        Some(Self { device: fields.next()?.into(), root: unescape(fields.next()?), point: unescape(fields.next()?) })
    }
}

/// Decodes a path in which the kernel has written some bytes as a backslash and three octal digits.
fn unescape(field: &[u8]) -> PathBuf {
    let mut pieces = field.split(|byte| *byte == b'\\');
    let mut bytes = pieces.next().unwrap_or_default().to_vec();
    for piece in pieces {
        let Some((digits, rest)) = piece.split_at_checked(3) else { continue };
        bytes.extend(u8::from_str_radix(&String::from_utf8_lossy(digits), 8));
        bytes.extend(rest);
    }
    OsString::from_vec(bytes).into()
}

/// The paths at which mounts show the same file or folder as the real path `path`.
fn aliases(path: &Path, mounts: &[Mount]) -> Vec<PathBuf> {
    let identity = |path: &Path| path.metadata().ok().map(|metadata| (metadata.dev(), metadata.ino()));
    let Some(original) = identity(path) else { return Vec::new() };

    let mut found = Vec::new();
    for mount in mounts {
        let Ok(below_point) = path.strip_prefix(&mount.point) else { continue };
        let in_file_system = mount.root.join(below_point);
        for other in mounts.iter().filter(|other| other.device == mount.device) {
            let Ok(below_root) = in_file_system.strip_prefix(&other.root) else { continue };
            let alias: PathBuf = other.point.components().chain(below_root.components()).collect();
            // A later mount may cover either of the two.
            if identity(&alias) == Some(original) {
                found.push(alias);
            }
        }
    }
    found
}

/// The files and folders below `roots` that other accounts may not read. Searches the upper levels first.
fn closed_paths(roots: &[PathBuf]) -> BTreeSet<PathBuf> {
    const READ_BY_OTHERS: u32 = 0o004;

    let roots: Vec<PathBuf> = roots.iter().map(|root| resolve(root)).collect();
    let mut folders: VecDeque<(PathBuf, u32)> = roots.iter().map(|root| (root.clone(), SEARCH_DEPTH)).collect();
    let mut closed = BTreeSet::new();
    let mut remaining = MAX_ENTRIES;
    while let Some((folder, levels)) = folders.pop_front() {
        for entry in entries(&folder).take(MAX_FOLDER_ENTRIES.min(remaining)) {
            remaining -= 1;
            // The metadata of a link is that of the link itself, which all accounts may read.
            let Ok(metadata) = entry.metadata() else { continue };
            let path = entry.path();
            if metadata.mode() & READ_BY_OTHERS == 0 {
                closed.insert(path);
                continue;
            }

            let levels_below = levels_below(&path, levels);
            if metadata.is_dir() && levels_below > 0 && !roots.contains(&path) {
                folders.push_back((path, levels_below));
            }
        }
    }
    closed
}

/// The number of levels to search in `folder`, if its parent is searched to a depth of `levels`.
fn levels_below(folder: &Path, levels: u32) -> u32 {
    if folder.ends_with("gristmill") {
        SEARCH_DEPTH
    } else if is_named(folder, &PROGRAM_FOLDERS) {
        0
    } else if is_named(folder, &PACKAGE_FOLDERS) {
        1.min(levels - 1)
    } else {
        levels - 1
    }
}

fn is_named(path: &Path, names: &[&str]) -> bool {
    path.file_name().and_then(OsStr::to_str).is_some_and(|name| names.contains(&name))
}

fn is_link(entry: &DirEntry) -> bool {
    entry.file_type().is_ok_and(|kind| kind.is_symlink())
}

/// The entries of a folder. Empty if it cannot be listed.
fn entries(folder: &Path) -> impl Iterator<Item = DirEntry> + use<> {
    std::fs::read_dir(folder).into_iter().flatten().flatten()
}
