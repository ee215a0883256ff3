//! `-mkdir`, `-rm`, `-rmdir`, `-touch`, `-touchz` and `-chmod`. The root is never deleted, and links are deleted
//! without their targets.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::time::SystemTime;

use super::Shell;
use crate::cli::commands::hadoop::files::{Item, fault, missing};
use crate::cli::commands::hadoop::paths::Place;
use crate::cli::output::Failure;

/// Calls `change` for each place and reports its errors.
fn change_each(
    shell: &mut Shell<'_>,
    paths: &[String],
    change: impl Fn(&Place) -> Result<(), String>,
) -> Result<(), Failure> {
    for place in shell.places(paths) {
        shell.report(change(&place));
    }
    Ok(())
}

pub(super) fn mkdir(shell: &mut Shell<'_>, paths: &[String]) -> Result<(), Failure> {
    let with_parents = shell.has("p");
    change_each(shell, paths, |place| {
        match fs::metadata(&place.path) {
            Ok(meta) if !meta.is_dir() => return Err(format!("`{}': Is not a directory", place.shown)),
            Ok(_) if with_parents => return Ok(()),
            Ok(_) => return Err(format!("`{}': File exists", place.shown)),
            Err(_) => place.check_replaceable()?,
        }
        let create = if with_parents { fs::create_dir_all } else { fs::create_dir };
        create(&place.path).map_err(|e| fault(place, &e))
    })
}

pub(super) fn rm(shell: &mut Shell<'_>, paths: &[String]) -> Result<(), Failure> {
    let ignores_missing = shell.has("f");
    let with_folders = shell.has("r") || shell.has("R");
    for path in paths {
        let Some(found) = shell.report(shell.hdfs.expand(path)) else { continue };
        if found.is_empty() && !ignores_missing {
            shell.report::<()>(Err(missing(path)));
        }
        for place in found.iter().filter(|place| place.exists() || !ignores_missing) {
            let removed = remove(place, with_folders);
            if shell.report(removed).is_some() {
                shell.print(&format!("Deleted {}", place.shown))?;
            }
        }
    }
    Ok(())
}

fn remove(place: &Place, with_folders: bool) -> Result<(), String> {
    let meta = place.path.symlink_metadata().map_err(|e| fault(place, &e))?;
    if meta.is_dir() && !with_folders {
        return Err(format!("`{}': Is a directory", place.shown));
    }
    place.check_replaceable()?;
    let remove = if meta.is_dir() { fs::remove_dir_all } else { fs::remove_file };
    remove(&place.path).map_err(|e| fault(place, &e))
}

pub(super) fn rmdir(shell: &mut Shell<'_>, paths: &[String]) -> Result<(), Failure> {
    let ignores_full = shell.has("-ignore-fail-on-non-empty");
    change_each(shell, paths, |place| {
        let folder = Item::at(place.clone())?;
        if !folder.is_folder() {
            return Err(format!("`{}': Is not a directory", place.shown));
        }
        if !folder.children()?.is_empty() {
            if ignores_full {
                return Ok(());
            }
            return Err(format!("`{}': Directory is not empty", place.shown));
        }

        place.check_replaceable()?;
        fs::remove_dir(&place.path).map_err(|e| fault(place, &e))
    })
}

/// Creates empty files, and updates the modification time of existing ones. `-touchz` refuses files that are not empty.
pub(super) fn touch(shell: &mut Shell<'_>, paths: &[String]) -> Result<(), Failure> {
    let only_empty = shell.name == "touchz";
    let only_existing = shell.has("c");
    change_each(shell, paths, |place| {
        match Item::at(place.clone()) {
            Ok(item) if item.is_folder() => return Err(format!("`{}': Is a directory", place.shown)),
            Ok(item) if only_empty && item.len() > 0 => {
                return Err(format!("`{}': Not a zero-length file", place.shown));
            }
            Err(_) if only_existing => return Ok(()),
            _ => place.check_writable()?,
        }

        let file = File::options().append(true).create(true).open(&place.path);
        file.and_then(|file| file.set_modified(SystemTime::now())).map_err(|e| fault(place, &e))
    })
}

pub(super) fn chmod(shell: &mut Shell<'_>, arguments: &[String]) -> Result<(), Failure> {
    let mode = &arguments[0];
    let paths = &arguments[1..];
    let Some(mode) = u32::from_str_radix(mode, 8).ok().filter(|mode| *mode <= 0o1777) else {
        return Err(Failure::Usage(format!("chmod : mode '{mode}' is not octal, as 755 is")));
    };
    let mut items = shell.items(paths);

    while let Some(item) = items.pop() {
        // Change a folder before its content, because listing it may need the new permissions.
        let set_mode =
            || fs::set_permissions(&item.place.path, Permissions::from_mode(mode)).map_err(|e| fault(&item.place, &e));
        let changed = item.place.check_writable().and_then(|()| set_mode());
        shell.report(changed);
        if shell.has("R") && item.is_folder() {
            let children = shell.report(item.children()).unwrap_or_default();
            items.extend(children);
        }
    }
    Ok(())
}
