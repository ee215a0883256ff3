//! `-put`, `-get`, `-cp`, `-mv`, `-getmerge`, `-appendToFile` and similar commands, which copy or move files.
//!
//! A copied file is written under a temporary name and then renamed, so that no partial copy has the target's name.
//! `-getmerge` and `-appendToFile` write to the target itself.

use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::io::{self, Read};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use gristmill_engine::file_system::{Access, create_with, remove_if_present};

use super::Shell;
use crate::cli::commands::hadoop::files::{Item, fault, missing};
use crate::cli::commands::hadoop::paths::Place;
use crate::cli::output::Failure;

/// Suffix of the temporary name under which a copy is written.
const UNFINISHED: &str = "._COPYING_";
/// The path that stands for standard input.
const STDIN: &str = "-";

/// How a source is transferred to its target.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    Copy,
    /// Copied, then deleted.
    CopyAndDelete,
    Rename,
}

/// `-put`, `-copyFromLocal` and `-moveFromLocal`.
pub(super) fn put(shell: &mut Shell<'_>, paths: &[String]) -> Result<(), Failure> {
    let (sources, target) = with_target(paths);
    let Some(target) = target_in_hdfs(shell, target) else { return Ok(()) };
    if sources == [STDIN] {
        let several = false;
        let result = check_target(shell, &target, several).and_then(|()| write(&mut io::stdin().lock(), &target));
        shell.report(result);
        return Ok(());
    }

    // Do not expand globs: the user's shell has already done that for local files.
    let mut items = Vec::new();
    for path in sources {
        let found = shell.hdfs.local(path).and_then(Item::at);
        if let Some(item) = shell.report(found) {
            items.push(item);
        }
    }

    let mode = if shell.name == "moveFromLocal" { Mode::CopyAndDelete } else { Mode::Copy };
    transfer(shell, items, sources.len(), &target, mode);
    Ok(())
}

/// `-get` and `-copyToLocal`.
pub(super) fn get(shell: &mut Shell<'_>, paths: &[String]) -> Result<(), Failure> {
    let (sources, target) = with_target(paths);
    let Some(target) = shell.report(shell.hdfs.local(target)) else { return Ok(()) };
    let items = shell.items(sources);
    transfer(shell, items, sources.len(), &target, Mode::Copy);
    Ok(())
}

pub(super) fn cp(shell: &mut Shell<'_>, paths: &[String]) -> Result<(), Failure> {
    transfer_within_hdfs(shell, paths, Mode::Copy)
}

pub(super) fn mv(shell: &mut Shell<'_>, paths: &[String]) -> Result<(), Failure> {
    transfer_within_hdfs(shell, paths, Mode::Rename)
}

fn transfer_within_hdfs(shell: &mut Shell<'_>, paths: &[String], mode: Mode) -> Result<(), Failure> {
    let (sources, target) = with_target(paths);
    let Some(target) = target_in_hdfs(shell, target) else { return Ok(()) };
    let items = shell.items(sources);
    transfer(shell, items, sources.len(), &target, mode);
    Ok(())
}

/// Splits paths into the sources and the target, which is the current folder if there is only one path.
fn with_target(paths: &[String]) -> (&[String], &str) {
    match paths {
        [sources @ .., target] if !sources.is_empty() => (sources, target),
        sources => (sources, "."),
    }
}

/// The target that a path or pattern names.
fn target_in_hdfs(shell: &mut Shell<'_>, path: &str) -> Option<Place> {
    let found = shell.hdfs.expand(path).and_then(|mut found| match found.len() {
        0 => Err(missing(path)),
        1 => Ok(found.remove(0)),
        _ => Err(format!("`{path}': Too many matches")),
    });
    shell.report(found)
}

/// Checks a target before anything is written. For several sources, it must be an existing folder.
fn check_target(shell: &Shell<'_>, target: &Place, several: bool) -> Result<(), String> {
    let folder = target.path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let names_folder = ["/", "/.", "/.."].iter().any(|end| target.shown.ends_with(end));
    match fs::metadata(&target.path) {
        Ok(meta) if several && !meta.is_dir() => Err(format!("`{}': Is not a directory", target.shown)),
        Ok(meta) if !meta.is_dir() && !shell.has("f") => Err(format!("`{}': File exists", target.shown)),
        Ok(_) => Ok(()),
        Err(_) if several || names_folder || !folder.is_dir() => Err(missing(&target.shown)),
        Err(_) => Ok(()),
    }
}

/// Transfers items to a target, or into it if it is a folder. `source_count` counts the sources that the user named.
fn transfer(shell: &mut Shell<'_>, items: Vec<Item>, source_count: usize, target: &Place, mode: Mode) {
    if items.is_empty() {
        return;
    }

    let several = items.len() > 1 || source_count > 1;
    let checked = check_target(shell, target, several);
    if shell.report(checked).is_none() {
        return;
    }

    let is_into_folder = target.path.is_dir();
    let name = |path: &Path| path.file_name().map(OsStr::to_os_string);
    for item in items {
        // A source such as `.` has no file name of its own, so take the name from its canonical path.
        let path = &item.place.path;
        let canonical_name = || name(&path.canonicalize().ok()?);
        let target = match name(path).or_else(canonical_name) {
            Some(name) if is_into_folder => target.child(&name),
            _ => target.clone(),
        };
        let checked = check_outside(&item, &target);
        if shell.report(checked).is_some() {
            transfer_item(shell, &item, &target, mode);
        }
    }
}

/// Refuses to transfer a file onto itself, or a folder into itself. The latter would recurse forever.
fn check_outside(item: &Item, target: &Place) -> Result<(), String> {
    let real = |path: &Path| path.canonicalize().ok();
    let Some(source) = real(&item.place.path) else { return Ok(()) };
    let is_within = || {
        let target = std::path::absolute(&target.path).unwrap_or_default();
        target.ancestors().find_map(real).is_some_and(|folder| folder.starts_with(&source))
    };
    let fault = match real(&target.path) {
        Some(target) if target == source => "are identical",
        _ if item.is_folder() && is_within() => "is a subdirectory of itself",
        _ => return Ok(()),
    };
    Err(format!("`{}' to `{}': {fault}", item.place.shown, target.shown))
}

/// Transfers an item, recursively if it is a folder. Reports errors and continues.
fn transfer_item(shell: &mut Shell<'_>, item: &Item, target: &Place, mode: Mode) {
    let result = match mode {
        Mode::Rename => rename(item, target),
        // Unlike copies, moved folders are not merged with existing ones.
        Mode::CopyAndDelete if target.path.is_dir() => Err(format!("`{}': File exists", target.shown)),
        _ if item.is_folder() => create_folder(target),
        _ => copy_file(shell, item, target),
    };
    let has_failed = shell.report(result).is_none();
    if has_failed || mode == Mode::Rename {
        return;
    }

    // For a link, copy its target, but delete only the link itself.
    let is_link = item.place.path.is_symlink();
    if item.is_folder() {
        let mode = if is_link { Mode::Copy } else { mode };
        for child in shell.report(item.children()).unwrap_or_default() {
            if let Some(name) = child.place.path.file_name() {
                transfer_item(shell, &child, &target.child(name), mode);
            }
        }
    }

    if mode == Mode::CopyAndDelete {
        // `remove_dir` keeps a folder that is not empty, which happens if some of its files could not be copied.
        let remove = if item.is_folder() && !is_link { fs::remove_dir } else { fs::remove_file };
        let remove_source = || remove(&item.place.path).map_err(|e| fault(&item.place, &e));
        let removed = item.place.check_replaceable().and_then(|()| remove_source());
        shell.report(removed);
    }
}

fn rename(item: &Item, target: &Place) -> Result<(), String> {
    item.place.check_replaceable()?;
    target.check_replaceable()?;
    if target.exists() {
        return Err(format!("`{}': File exists", target.shown));
    }
    fs::rename(&item.place.path, &target.path).map_err(|e| fault(&item.place, &e))
}

fn create_folder(target: &Place) -> Result<(), String> {
    match fs::metadata(&target.path) {
        Ok(meta) if meta.is_dir() => Ok(()),
        Ok(_) => Err(format!("`{}': Is not a directory", target.shown)),
        Err(_) => {
            target.check_replaceable()?;
            fs::create_dir(&target.path).map_err(|e| fault(target, &e))
        }
    }
}

fn copy_file(shell: &Shell<'_>, item: &Item, target: &Place) -> Result<(), String> {
    let is_taken = if shell.has("f") { target.path.is_dir() } else { target.exists() };
    if is_taken {
        return Err(format!("`{}': File exists", target.shown));
    }

    // Only a copy out of HDFS gets the empty `_SUCCESS` that `Item::open` presents. Other copies keep the manifest.
    let mut source: Box<dyn Read> = match shell.name {
        "get" | "copyToLocal" => item.open()?,
        _ => Box::new(File::open(&item.place.path).map_err(|e| fault(&item.place, &e))?),
    };
    write(&mut source, target)?;
    if !shell.has("p") {
        return Ok(());
    }

    let preserve_metadata = || {
        File::open(&target.path)?.set_modified(item.meta.modified()?)?;
        // Omit the setuid and setgid bits, because the copy may have another owner.
        fs::set_permissions(&target.path, Permissions::from_mode(item.meta.mode() & 0o1777))
    };
    preserve_metadata().map_err(|e| fault(target, &e))
}

/// Writes a file under a temporary name, and renames it to the target when it is complete.
fn write(source: &mut dyn Read, target: &Place) -> Result<(), String> {
    target.check_replaceable()?;
    let mut temp_path = target.path.clone().into_os_string();
    temp_path.push(UNFINISHED);
    let temp_path = PathBuf::from(temp_path);
    let mut replace = || {
        let access = Access::of_file(&target.path)?;
        remove_if_present(&temp_path)?;
        io::copy(source, &mut create_with(&temp_path, access.as_ref())?)?;
        fs::rename(&temp_path, &target.path)
    };
    replace().map_err(|e| {
        // Report the first error, even if the partial file cannot be removed.
        let _ = fs::remove_file(&temp_path);
        fault(target, &e)
    })
}

/// `-getmerge`: concatenates files, and the files in folders, into one local file. Writes nothing if a source is
/// missing.
pub(super) fn merge(shell: &mut Shell<'_>, paths: &[String]) -> Result<(), Failure> {
    let (sources, target) = with_target(paths);
    let Some(target) = shell.report(shell.hdfs.local(target)) else { return Ok(()) };
    if target.path.is_dir() {
        shell.report::<()>(Err(format!("`{}': Is a directory", target.shown)));
        return Ok(());
    }

    let mut files = Vec::new();
    for item in shell.items(sources) {
        let found = if item.is_folder() { item.children() } else { Ok(vec![item]) };
        let found = shell.report(found).unwrap_or_default();
        files.extend(found.into_iter().filter(|item| !item.is_folder()));
    }

    if !shell.failed {
        let adds_newline = shell.has("nl");
        let skips_empty = shell.has("skip-empty-file");
        let is_skipped = |item: &Item| skips_empty && item.len() == 0;
        let ending = |item: &Item| if adds_newline && !is_skipped(item) { "\n" } else { "" };
        let truncate = true;
        shell.report(append_all(&files, &target, truncate, ending));
    }
    Ok(())
}

pub(super) fn append(shell: &mut Shell<'_>, paths: &[String]) -> Result<(), Failure> {
    let (sources, target) = with_target(paths);
    let Some(target) = target_in_hdfs(shell, target) else { return Ok(()) };
    if sources == [STDIN] {
        shell.report(append_stdin(&target));
        return Ok(());
    }

    let files: Result<Vec<_>, _> = sources.iter().map(|path| shell.hdfs.local(path).and_then(Item::at)).collect();
    if let Some(files) = shell.report(files) {
        let truncate = false;
        let no_ending = |_: &Item| "";
        shell.report(append_all(&files, &target, truncate, no_ending));
    }
    Ok(())
}

fn append_stdin(target: &Place) -> Result<(), String> {
    target.check_writable()?;
    let failed = |e| fault(target, &e);
    let mut file = File::options().append(true).create(true).open(&target.path).map_err(failed)?;
    io::copy(&mut io::stdin().lock(), &mut file).map_err(failed)?;
    Ok(())
}

/// Appends files to the target, each followed by its `ending`. If `truncate` is set, truncates the target first.
fn append_all(
    files: &[Item],
    target: &Place,
    truncate: bool,
    ending: impl Fn(&Item) -> &'static str,
) -> Result<(), String> {
    target.check_writable()?;
    // Check the sources first, because opening the target may truncate it.
    for item in files {
        check_outside(item, target)?;
    }

    let file = File::options().write(true).create(true).append(!truncate).truncate(truncate).open(&target.path);
    let mut out = file.map_err(|e| fault(target, &e))?;
    for item in files {
        let mut file = item.open()?.chain(ending(item).as_bytes());
        io::copy(&mut file, &mut out).map_err(|e| fault(target, &e))?;
    }
    Ok(())
}
