//! Detects Delta Lake, Iceberg and Hudi tables. In these formats, a log records which files are current. The table's
//! folder also holds files with deleted and replaced rows, so reading all files would give a wrong result.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::path::Path;

use super::{Input, Source};
use crate::error::Error;

const DELTA: &str = "Delta Lake";

/// If this path belongs to the log of a table, returns the table's folder with a trailing slash, and the name of its
/// format.
pub fn table_of_log(name: &str) -> Option<(&str, &'static str)> {
    let before = |log: &str| {
        let is_whole = |at: &usize| {
            (*at == 0 || name[..*at].ends_with('/')) && matches!(name.as_bytes().get(at + log.len()), None | Some(b'/'))
        };
        name.match_indices(log).map(|(at, _)| at).find(is_whole).map(|at| &name[..at])
    };
    let is_iceberg = name.ends_with(".metadata.json") || name.ends_with(".metadata.json.gz");
    [("_delta_log", DELTA), (".hoodie", "Hudi"), ("metadata", "Iceberg")]
        .into_iter()
        .filter(|(log, _)| *log != "metadata" || is_iceberg)
        .find_map(|(log, format)| Some((before(log)?, format)))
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
    let is_data = |input: &&Input| input.source == Source::File && input.path.extension() == Some("parquet".as_ref());
    let named = BTreeSet::from_iter(specs.iter().map(AsRef::as_ref));
    let mut seen = BTreeSet::new();
    for input in inputs.iter().filter(is_data).filter(|input| !named.contains(input.path.as_os_str())) {
        for folder in input.path.ancestors().skip(1).take_while(|folder| seen.insert(*folder)) {
            if let Some(format) = format_of(folder) {
                return Err(Error::Usage(table_refusal(&folder.to_string_lossy(), format)));
            }
        }
    }
    Ok(())
}

#[expect(clippy::disallowed_methods, reason = "this is a part of listing the inputs")]
fn format_of(folder: &Path) -> Option<&'static str> {
    let logs = ["_delta_log", ".hoodie"].into_iter().filter(|log| folder.join(log).is_dir()).map(String::from);
    let metadata = std::fs::read_dir(folder.join("metadata")).into_iter().flatten().flatten();
    let mut names = logs.chain(metadata.map(|entry| format!("metadata/{}", entry.file_name().to_string_lossy())));
    names.find_map(|name| table_of_log(&name).map(|(_, format)| format))
}
