//! Implements `--partition-by`: computes the Hive-style folder of each row, such as `year=2026/`. `input/partitions.rs`
//! parses such names.

use std::collections::BTreeMap;
use std::ops::Range;

use percent_encoding::{percent_decode_str, percent_encode_byte};

use super::stored::Record;
use super::trail::Trail;
use crate::error::Error;
use crate::format::records;
use crate::row::{Batch, NO_VALUE, OutputFormat, Value};
use crate::scratch::Mapping;

/// Maximum length of a folder name in bytes, which is the limit of common file systems.
const MAX_NAME: usize = 255;

/// Maps the path of each partition folder, with a final slash, to the byte ranges of the part that belong in it.
pub(super) type Folders = BTreeMap<String, Vec<Range<usize>>>;

/// Fails unless other tools find a column of this name in the name of a folder. The name cannot be escaped there,
/// because DuckDB and Polars decode only values.
pub(super) fn check_column(column: &str) -> Result<(), String> {
    let is_special = |c: &char| c.is_control() || matches!(c, '/' | '\\' | '=' | '?');
    let reason = if let Some(first @ ('_' | '.')) = column.chars().next() {
        format!("pyarrow and pandas skip folders whose names begin with {first:?}")
    } else if let Some(special) = column.chars().find(is_special) {
        format!("other tools cannot read a name with {special:?} from a folder")
    } else if !percent_decode_str(column).eq(column.bytes()) {
        "pyarrow would take its '%' for an escape".into()
    } else {
        return Ok(());
    };
    Err(format!("cannot partition by {column:?}, because {reason}; rename the column"))
}

/// Groups the records of a part by partition folder. Each batch must have been split by [`divide`] already. A damaged
/// record is assigned to the folder "", so that the writer reports it later.
pub(super) fn of_part(part: &dyn Mapping, columns: &[String], format: OutputFormat) -> Result<Folders, Error> {
    let mut trail = Trail::new(part);
    let part = part.bytes();
    let mut folders = Folders::new();
    let mut path = String::new();
    let mut start = 0;
    while start < part.len() {
        let record = records::first(&part[start..]);
        let mut result = Ok(());
        let mut is_empty = false;
        path.clear();
        let _ = records::read(record, |stored| {
            let record = Record::of(stored)?;
            let row = match &record {
                Record::Row(row) => row,
                Record::Batch(batch) if batch.is_empty() => {
                    is_empty = true;
                    return Some(());
                }
                Record::Batch(batch) => &batch.row(0).ok()?,
                _ => return None,
            };

            let unfit = |why: String| Error::Unfit { format: format.name(), row: row.excerpt(), why: why.into() };
            result = add_path(row, columns, &mut path).map_err(unfit);
            Some(())
        });

        result?;
        let end = start + record.len();
        if !is_empty {
            add_range(&mut folders, &path, start..end);
        }
        trail.reach(end);
        start = end;
    }
    Ok(folders)
}

/// Adds a range to a folder. Joins it with the folder's last range if they are adjacent.
fn add_range(folders: &mut Folders, path: &str, range: Range<usize>) {
    let Some(ranges) = folders.get_mut(path) else {
        folders.insert(path.to_owned(), vec![range]);
        return;
    };

    match ranges.last_mut() {
        Some(last) if last.end == range.start => last.end = range.end,
        _ => ranges.push(range),
    }
}

/// Splits a batch into one batch per folder. `None` if a row has no valid folder.
pub(super) fn divide(batch: &Batch, columns: &[String]) -> Option<Vec<Batch>> {
    if columns.is_empty() {
        return Some(vec![batch.clone()]);
    }
    let has_folder = |group: &Batch| {
        let Some(keys) = group.select(columns) else { return false };
        let Ok(row) = keys.row(0) else { return false };
        add_path(&row, columns, &mut String::new()).is_ok()
    };
    let groups = batch.groups(columns, usize::MAX)?;
    if groups.iter().all(has_folder) { Some(groups) } else { None }
}

/// Appends a row's partition folders to `path`.
fn add_path(row: &Value<'_>, columns: &[String], path: &mut String) -> Result<(), String> {
    for column in columns {
        add_folder(row, column, path)?;
    }
    Ok(())
}

/// Appends `column=value/`.
fn add_folder(row: &Value<'_>, column: &str, path: &mut String) -> Result<(), String> {
    let value = row
        .field(column)
        .ok_or_else(|| format!("it lacks the column {column:?}, by which the output is partitioned"))?;
    let start = path.len();
    let mut text = Vec::new();
    path.push_str(column);
    path.push('=');
    match value {
        Value::Null => path.push_str(NO_VALUE),
        Value::Bytes(_) | Value::List(_) | Value::Tuple(_) | Value::Struct(_) => {
            return Err(format!("{column} cannot name a folder; partition by text, numbers, dates or times"));
        }
        _ => {
            value.plain(&mut text)?;
            let text =
                str::from_utf8(&text).map_err(|_| format!("{column} is not UTF-8, so it cannot name a folder"))?;
            escape(text, path);
        }
    }

    if path.len() - start > MAX_NAME {
        return Err(format!("the folder of {column} would have a name of more than {MAX_NAME} bytes"));
    }

    path.push('/');
    Ok(())
}

/// Percent-encodes the characters that object stores, globs or readers would misinterpret. The first letter of `null`
/// is encoded too, because DuckDB would read that word as a missing value. Printable non-ASCII characters are not
/// encoded, because Spark decodes each `%XX` as a whole character instead of a UTF-8 byte.
fn escape(text: &str, path: &mut String) {
    let is_reserved = text.starts_with('.') || text == NO_VALUE || text.eq_ignore_ascii_case("null");
    for (index, c) in text.char_indices() {
        let begins_reserved_name = index == 0 && is_reserved;
        if is_safe(c) && !begins_reserved_name {
            path.push(c);
        } else {
            let mut buffer = [0; 4];
            for byte in c.encode_utf8(&mut buffer).bytes() {
                path.push_str(percent_encode_byte(byte));
            }
        }
    }
}

fn is_safe(c: char) -> bool {
    if !c.is_ascii() {
        return !c.is_control();
    }
    c.is_ascii_alphanumeric() || "-_.".contains(c)
}
