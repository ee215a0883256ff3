//! `-ls`, `-du`, `-count`, `-stat` and `-test`: the metadata of files.

use std::cmp::Reverse;
use std::os::unix::fs::MetadataExt as _;
use std::time::SystemTime;

use rustix::fs::{Access, access};

use super::Shell;
use crate::cli::commands::hadoop::files::{Item, Summary, size};
use crate::cli::commands::hadoop::{owners, time};
use crate::cli::output::Failure;

/// Block size that `-stat %o` prints, in bytes: the default of HDFS.
const BLOCK: u64 = 128 << 20;

/// The fields of a line of `-ls`, without the path.
struct Row {
    permissions: String,
    copies: &'static str,
    owner: String,
    group: String,
    size: String,
    time: String,
}

/// Widths of the columns so far.
struct Widths {
    owner: usize,
    group: usize,
    size: usize,
}

pub(super) fn ls(shell: &mut Shell<'_>, paths: &[String]) -> Result<(), Failure> {
    let current_folder = [".".to_string()];
    let mut widths = Widths { owner: 0, group: 0, size: 10 };
    for item in shell.items(if paths.is_empty() { &current_folder } else { paths }) {
        if item.is_folder() && !shell.has("d") {
            contents(shell, &item, &mut widths)?;
        } else {
            rows(shell, vec![item], &mut widths)?;
        }
    }
    Ok(())
}

/// Lists the content of a folder.
fn contents(shell: &mut Shell<'_>, folder: &Item, widths: &mut Widths) -> Result<(), Failure> {
    let Some(mut items) = shell.report(folder.children()) else { return Ok(()) };
    let prints_count = !shell.has("R") && !shell.has("C");
    if prints_count && !items.is_empty() {
        shell.print(&format!("Found {} items", items.len()))?;
    }

    if shell.has("t") {
        items.sort_by_key(|item| Reverse(shown_time(shell, item)));
    } else if shell.has("S") {
        items.sort_by_key(|item| Reverse(item.len()));
    }

    if shell.has("r") {
        items.reverse();
    }
    rows(shell, items, widths)
}

/// Prints a line for each item, and with `-R` also the content of folders.
fn rows(shell: &mut Shell<'_>, items: Vec<Item>, widths: &mut Widths) -> Result<(), Failure> {
    let rows: Vec<Row> = items.iter().map(|item| row(shell, item)).collect();
    for row in &rows {
        widths.owner = widths.owner.max(row.owner.chars().count());
        widths.group = widths.group.max(row.group.chars().count());
        widths.size = widths.size.max(row.size.chars().count());
    }

    for (item, Row { permissions, copies, owner, group, size, time }) in items.iter().zip(rows) {
        let Widths { owner: owner_width, group: group_width, size: size_width } = *widths;
        let path = &item.place.shown;
        if shell.has("C") {
            shell.print(path)?;
        } else {
            let owners = format!("{owner:owner_width$} {group:group_width$}");
            shell.print(&format!("{permissions} {copies:>3} {owners} {size:>size_width$} {time} {path}"))?;
        }

        let is_recursive = shell.has("R") && !shell.has("d");
        if is_recursive && item.is_folder() {
            contents(shell, item, widths)?;
        }
    }
    Ok(())
}

fn row(shell: &Shell<'_>, item: &Item) -> Row {
    let (kind, copies) = if item.is_folder() { ('d', "-") } else { ('-', "1") };
    Row {
        permissions: format!("{kind}{}", item.permissions()),
        copies,
        owner: owners::user(item.meta.uid()),
        group: owners::group(item.meta.gid()),
        size: size(item.len(), shell.has("h")),
        time: time::local(shown_time(shell, item), "%Y-%m-%d %H:%M"),
    }
}

fn shown_time(shell: &Shell<'_>, item: &Item) -> SystemTime {
    let time = if shell.has("u") { item.meta.accessed() } else { item.meta.modified() };
    time.unwrap_or(SystemTime::UNIX_EPOCH)
}

pub(super) fn du(shell: &mut Shell<'_>, paths: &[String]) -> Result<(), Failure> {
    let current_folder = [".".to_string()];
    let mut rows = Vec::new();
    if shell.has("v") {
        rows.push(["SIZE", "DISK_SPACE_CONSUMED_WITH_ALL_REPLICAS", "FULL_PATH_NAME"].map(String::from));
    }

    for item in shell.items(if paths.is_empty() { &current_folder } else { paths }) {
        let items = if item.is_folder() && !shell.has("s") { item.children() } else { Ok(vec![item]) };
        for item in shell.report(items).unwrap_or_default() {
            if let Some(sum) = shell.report(item.summary()) {
                let bytes = size(sum.bytes, shell.has("h"));
                rows.push([bytes.clone(), bytes, item.place.shown]);
            }
        }
    }

    let width = |column: usize| rows.iter().map(|row| row[column].len()).max().unwrap_or(0);
    let bytes_width = width(0);
    let space_width = width(1);
    for [bytes, space, path] in &rows {
        shell.print(&format!("{bytes:bytes_width$}  {space:space_width$}  {path}"))?;
    }
    Ok(())
}

pub(super) fn count(shell: &mut Shell<'_>, paths: &[String]) -> Result<(), Failure> {
    let quota = |shell: &Shell<'_>, [names, names_left, space, space_left]: [&str; 4]| {
        if shell.has("q") {
            format!("{names:>12} {names_left:>15} {space:>15} {space_left:>15} ")
        } else {
            String::new()
        }
    };
    if shell.has("v") {
        let quotas = quota(shell, ["QUOTA", "REM_QUOTA", "SPACE_QUOTA", "REM_SPACE_QUOTA"]);
        shell.print(&format!("{quotas}{:>12} {:>12} {:>18} PATHNAME", "DIR_COUNT", "FILE_COUNT", "CONTENT_SIZE"))?;
    }

    for item in shell.items(paths) {
        let Some(Summary { folders, files, bytes }) = shell.report(item.summary()) else { continue };
        let [folders, files, bytes] = [folders, files, bytes].map(|n| size(n, shell.has("h")));
        let quotas = quota(shell, ["none", "inf", "none", "inf"]);
        shell.print(&format!("{quotas}{folders:>12} {files:>12} {bytes:>18} {}", item.place.shown))?;
    }
    Ok(())
}

pub(super) fn stat(shell: &mut Shell<'_>, paths: &[String]) -> Result<(), Failure> {
    let (format, paths) = match paths {
        [format, paths @ ..] if format.contains('%') => (format.as_str(), paths),
        paths => ("%y", paths),
    };
    if paths.is_empty() {
        return Err(Failure::Usage("Not enough arguments: expected 1 but got 0".into()));
    }

    let mut items = shell.items(paths);
    // Use `items` as a stack, so that a folder's contents are printed directly after the folder.
    items.reverse();
    while let Some(item) = items.pop() {
        shell.print(&formatted(format, &item))?;
        if shell.has("R") && item.is_folder() {
            let children = shell.report(item.children()).unwrap_or_default();
            items.extend(children.into_iter().rev());
        }
    }
    Ok(())
}

/// Replaces each `%` placeholder with a property of the item. For example, `%b` becomes its length.
fn formatted(format: &str, item: &Item) -> String {
    let is_folder = item.is_folder();
    let meta = &item.meta;
    let modified = meta.modified().unwrap_or(SystemTime::UNIX_EPOCH);
    let accessed = meta.accessed().unwrap_or(SystemTime::UNIX_EPOCH);
    let date = |instant| time::utc(instant, "%Y-%m-%d %H:%M:%S");
    let ms = |instant: SystemTime| {
        instant.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_millis().to_string()
    };
    let mut out = String::new();
    let mut letters = format.chars();

    while let Some(letter) = letters.next() {
        if letter != '%' {
            out.push(letter);
            continue;
        }

        out += &match letters.next() {
            None => break,
            Some('a') => format!("{:o}", meta.mode() & 0o1777),
            Some('A') => item.permissions(),
            Some('b') => item.len().to_string(),
            Some('F') => (if is_folder { "directory" } else { "regular file" }).into(),
            Some('g') => owners::group(meta.gid()),
            Some('n') => item.place.path.file_name().unwrap_or_default().to_string_lossy().into_owned(),
            Some('o') => (if is_folder { 0 } else { BLOCK }).to_string(),
            Some('r') => (if is_folder { "0" } else { "1" }).into(),
            Some('u') => owners::user(meta.uid()),
            Some('x') => date(accessed),
            Some('X') => ms(accessed),
            Some('y') => date(modified),
            Some('Y') => ms(modified),
            Some(other) => other.into(),
        };
    }
    out
}

/// Prints nothing: the exit code is 0 if the test holds, and 1 if not.
pub(super) fn test(shell: &mut Shell<'_>, paths: &[String]) -> Result<(), Failure> {
    let [option] = shell.options.as_slice() else {
        let text = if shell.options.is_empty() { "No test flag given" } else { "Only one test flag is allowed" };
        return Err(Failure::Usage(text.into()));
    };
    let places = shell.hdfs.expand(&paths[0]).unwrap_or_default();
    let found: Vec<Item> = places.into_iter().filter_map(|place| Item::at(place).ok()).collect();
    let has_access = |item: &Item, right| access(&item.place.path, right).is_ok();
    let passes = |item: &Item| match option.as_str() {
        "d" => item.is_folder(),
        "f" => !item.is_folder(),
        "s" => item.len() > 0,
        "z" => item.len() == 0,
        "r" => has_access(item, Access::READ_OK),
        "w" => has_access(item, Access::WRITE_OK),
        _ => true,
    };

    shell.failed = found.is_empty() || !found.iter().all(passes);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_of_stat_name_facts() {
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("a"), "four").unwrap();
        let file = std::fs::File::open(folder.path().join("a")).unwrap();
        file.set_modified(SystemTime::UNIX_EPOCH + std::time::Duration::from_millis(1500)).unwrap();
        let hdfs = super::super::Hdfs::for_tests();
        let place = hdfs.place(&format!("file://{}/a", folder.path().display())).unwrap();
        let item = Item::at(place).unwrap();
        assert_eq!(formatted("%b %n %y %Y %F %r 5%% %", &item), "4 a 1970-01-01 00:00:01 1500 regular file 1 5% ");
    }
}
