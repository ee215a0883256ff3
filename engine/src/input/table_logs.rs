//! Detects Delta Lake, Iceberg and Hudi tables. In these formats, a log records which files are current. The table's
//! folder also holds files with deleted and replaced rows, so reading all files would give a wrong result.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};

use super::{Input, Source};
use crate::error::Error;

const DELTA: &str = "Delta Lake";

/// If this path belongs to the log of a table, returns the table's folder with a trailing slash, and the name of its
/// format.
pub fn table_of_log(name: &str) -> Option<(&str, &'static str)> {
    if let Some(table) = before_component(name, "_delta_log") {
        return Some((table, DELTA));
    }
    if let Some(table) = before_component(name, ".hoodie") {
        return Some((table, "Hudi"));
    }
    if name.ends_with(".metadata.json") || name.ends_with(".metadata.json.gz") {
        let table = before_component(name, "metadata")?;
        return Some((table, "Iceberg"));
    }
    None
}

/// The prefix of `path` before its first component that equals `component`.
fn before_component<'p>(path: &'p str, component: &str) -> Option<&'p str> {
    for (start, _) in path.match_indices(component) {
        let before = &path[..start];
        let after = &path[start + component.len()..];
        let starts_component = before.is_empty() || before.ends_with('/');
        let ends_component = after.is_empty() || after.starts_with('/');
        if starts_component && ends_component {
            return Some(before);
        }
    }
    None
}

/// The error message for an input that is a Delta Lake, Iceberg or Hudi table.
pub fn table_refusal(folder: &str, format: &str) -> String {
    let folder = if folder.is_empty() { "." } else { folder.trim_end_matches('/') };
    let by_library = format!("let a library for {format} list the current files, and name each of them as an input");
    let advice = match format {
        DELTA => {
            let path = serde_json::Value::from(folder);
            format!(
                "in Python, write gm.read_dataset(deltalake.DeltaTable({path}).to_pyarrow_dataset()); or {by_library}"
            )
        }
        _ => by_library,
    };
    format!("{folder} is a table of {format}, whose files may hold deleted and outdated rows; {advice}")
}

/// Rejects local Parquet files inside a Delta Lake, Iceberg or Hudi table, unless `specs` name each file explicitly.
///
/// # Errors
/// [`Error::Usage`] names the first table.
pub fn refuse_tables(specs: &[impl AsRef<OsStr>], inputs: &[Input]) -> Result<(), Error> {
    let named: BTreeSet<&OsStr> = specs.iter().map(AsRef::as_ref).collect();
    let mut seen = BTreeSet::<PathBuf>::new();

    for input in inputs {
        let is_data = input.source == Source::File && input.path.extension() == Some("parquet".as_ref());
        if !is_data || named.contains(input.path.as_os_str()) {
            continue;
        }
        let Some(parent) = input.path.parent() else { continue };
        if seen.contains(parent) {
            continue;
        }

        // The real path also finds a table above the current folder, or above the target of a link.
        let real_parent = real_path(parent).unwrap_or_else(|| parent.into());
        for folder in parent.ancestors().chain(real_parent.ancestors()) {
            let is_new = seen.insert(folder.to_owned());
            if is_new && let Some(format) = format_of(folder) {
                return Err(Error::Usage(table_refusal(&folder.to_string_lossy(), format)));
            }
        }
    }
    Ok(())
}

fn real_path(folder: &Path) -> Option<PathBuf> {
    Path::new(".").join(folder).canonicalize().ok()
}

#[expect(clippy::disallowed_methods, reason = "this is a part of listing the inputs")]
fn format_of(folder: &Path) -> Option<&'static str> {
    for log in ["_delta_log", ".hoodie"] {
        if folder.join(log).is_dir() {
            return table_of_log(log).map(|(_, format)| format);
        }
    }

    let metadata = std::fs::read_dir(folder.join("metadata")).ok()?;
    for entry in metadata.flatten() {
        let name = format!("metadata/{}", entry.file_name().to_string_lossy());
        if let Some((_, format)) = table_of_log(&name) {
            return Some(format);
        }
    }
    None
}
