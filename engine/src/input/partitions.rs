//! Hive-style partitions: a folder named `column=value` adds a column to the rows of the Parquet, CSV and JSON files
//! below it. This file finds the columns and their types. Each reader adds those that its rows lack.

use std::collections::BTreeSet;

use super::decode::ReadOptions;
use crate::row::{FolderColumn, NO_VALUE, Value};

/// Names of columns whose numbers are commonly zero-padded so that they sort, as in `month=01`. In any other column, a
/// leading zero indicates a code, such as a ZIP code, so the value stays text.
const PADDED: [&str; 9] = ["month", "mm", "week", "day", "dd", "hour", "hh", "hr", "minute"];
/// Older releases of DuckDB write this for a missing value. Other writers mean the text.
const NULL: &str = "NULL";
/// DuckDB names its files `data_0.parquet` and so on.
const DUCKDB_PREFIX: &str = "data_";

/// The value that a folder such as `month=01` gives to the rows below it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionCell {
    /// The name of the column.
    pub column: String,
    /// The value as the folder spells it, without escapes. `None` for a missing value.
    pub text: Option<String>,
    /// Whether all values of the column are integers.
    is_number: bool,
}

impl PartitionCell {
    /// The value as an integer, if all values of its column are integers.
    pub fn number(&self) -> Option<i64> {
        if self.is_number { self.text.as_ref()?.parse().ok() } else { None }
    }

    /// An integer, a text, or null.
    pub fn value(&self) -> Value<'static> {
        match (self.number(), &self.text) {
            (Some(number), _) => Value::Int(number.into()),
            (None, Some(text)) => Value::Text(text.clone().into_bytes().into()),
            (None, None) => Value::Null,
        }
    }
}

impl ReadOptions {
    /// The part of an input's name whose folders add columns.
    pub(crate) fn below_table<'n>(&self, name: &'n str) -> &'n str {
        match &self.input_specs {
            Some(named) if name.contains('=') => below_table(name, named),
            _ => "",
        }
    }

    /// The cells that folders add to the rows of input number `input`. `names` are the names of all inputs.
    pub(crate) fn partition_cells(&self, input: u32, names: &[String]) -> Vec<PartitionCell> {
        let path = self.below_table(&names[input as usize]);
        if path.is_empty() {
            return Vec::new();
        }
        cells(path, self.text_partitions.get_or_init(|| texts(names)))
    }

    /// Like `partition_cells`, in the form that the reader of Parquet takes.
    pub(super) fn partition_columns(&self, input: u32, names: &[String]) -> Vec<FolderColumn> {
        let column = |cell: PartitionCell| {
            let value = cell.value();
            (cell.column, value, cell.is_number)
        };
        self.partition_cells(input, names).into_iter().map(column).collect()
    }
}

/// The partition columns whose type is text. As in pyarrow, a column is numeric if its value is an integer for all
/// inputs.
pub(crate) fn texts(names: &[impl AsRef<str>]) -> BTreeSet<String> {
    let mut texts = BTreeSet::new();
    let mut with_numbers = BTreeSet::new();
    let mut with_null = BTreeSet::new();
    for name in names.iter().map(AsRef::as_ref) {
        for (column, value) in folders(name) {
            if is_surely_missing(value, name) {
                continue;
            }

            if value == NULL {
                with_null.insert(column);
            } else if is_number(column, value) {
                with_numbers.insert(column);
            } else {
                texts.insert(column);
            }
        }
    }

    // Among numbers, `NULL` is a missing value, whichever program wrote it.
    texts.extend(with_null.difference(&with_numbers));
    texts.into_iter().map(String::from).collect()
}

/// The cells of the folders in `path`, outermost first. If folders repeat a column, the innermost one counts.
pub(crate) fn cells(path: &str, texts: &BTreeSet<String>) -> Vec<PartitionCell> {
    let mut cells: Vec<PartitionCell> = Vec::new();
    for (column, value) in folders(path) {
        let is_number = !texts.contains(column);
        let is_missing = is_surely_missing(value, path) || (is_number && value == NULL);
        let text = if is_missing { None } else { Some(unescaped(value)) };

        let column = unescaped(column);
        if cells.iter().all(|inner| inner.column != column) {
            cells.push(PartitionCell { column, text, is_number });
        }
    }

    cells.reverse();
    cells
}

/// Whether a folder's value in this path stands for a missing value, whatever the type of its column is.
fn is_surely_missing(value: &str, path: &str) -> bool {
    let is_from_duckdb = || path.rsplit('/').next().is_some_and(|file| file.starts_with(DUCKDB_PREFIX));
    value == NO_VALUE || (value == NULL && is_from_duckdb())
}

/// The folders of a path that are named `column=value`, innermost first.
fn folders(name: &str) -> impl Iterator<Item = (&str, &str)> {
    name.rsplit('/').skip(1).filter_map(partition)
}

fn partition(folder: &str) -> Option<(&str, &str)> {
    folder.split_once('=').filter(|(column, _)| !column.is_empty())
}

/// The path of an input relative to its table. The table is the innermost folder that the user has named and that is
/// not a partition.
fn below_table<'n>(name: &'n str, named: &[String]) -> &'n str {
    let named_len = named.iter().filter_map(|spec| literal_prefix_len(name, spec)).max().unwrap_or(0);
    let folder_len = name.rfind('/').unwrap_or(0);
    let end = named_len.min(folder_len);

    let partitions = name[..end].rsplit('/').take_while(|folder| partition(folder).is_some());
    let partitions_len: usize = partitions.map(|folder| folder.len() + 1).sum();
    &name[end.saturating_sub(partitions_len)..]
}

/// The length of the prefix of `name` that `spec` names without wildcards. `None` if `name` is not at or below it.
fn literal_prefix_len(name: &str, spec: &str) -> Option<usize> {
    let contains_name = |path: &str| match name.strip_prefix(path) {
        Some(rest) => rest.is_empty() || rest.starts_with('/'),
        None => false,
    };

    let path = spec.trim_end_matches('/');
    if contains_name(path) {
        return Some(path.len());
    }

    let wildcard = spec.find(['*', '?', '[', '{'])?;
    let folder_len = spec[..wildcard].rfind('/').unwrap_or(0);
    if contains_name(&spec[..folder_len]) { Some(folder_len) } else { None }
}

/// Whether a value is an integer. It is not if printing the integer would give different text, as for 01234, unless the
/// column is in `PADDED`.
fn is_number(column: &str, value: &str) -> bool {
    let is_padded = || {
        let last_word = column.rsplit('_').next().unwrap_or(column);
        PADDED.iter().any(|word| word.eq_ignore_ascii_case(last_word))
    };
    let has_leading_zero = matches!(value.as_bytes(), [b'0', _, ..] | [b'-', b'0', ..]);
    let is_code = has_leading_zero || value.starts_with('+');
    if is_code && !is_padded() {
        return false;
    }
    value.parse::<i64>().is_ok()
}

/// Decodes `%XX`, which writers use to escape folder names.
fn unescaped(text: &str) -> String {
    match percent_encoding::percent_decode_str(text).decode_utf8() {
        Ok(decoded) => decoded.into(),
        Err(_) => text.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(name: &str, other: &str, named: &str) -> String {
        let column = |cell: PartitionCell| match (cell.number(), cell.text) {
            (Some(number), _) => format!("{}={number}", cell.column),
            (None, Some(text)) => format!("{}='{text}'", cell.column),
            (None, None) => format!("{}=None", cell.column),
        };
        let columns = cells(below_table(name, &[named.into()]), &texts(&[name, other]));
        Vec::from_iter(columns.into_iter().map(column)).join(" ")
    }

    #[test]
    fn codes_keep_their_zeros_and_months_are_numbers() {
        assert_eq!(shown("t/zip=1234/f", "t/zip=01234/f", "t"), "zip='1234'");
        assert_eq!(shown("t/phone=+49/n=0/f", "", "t"), "phone='+49' n=0");
        assert_eq!(shown("t/year=2026/Month=01/event_day=07/f", "", "t"), "year=2026 Month=1 event_day=7");
    }

    #[test]
    fn null_is_missing_among_numbers_and_in_files_of_duckdb() {
        assert_eq!(shown("t/year=NULL/f", "t/year=2026/f", "t"), "year=None");
        assert_eq!(shown("t/year=2026/f", "t/year=NULL/f", "t"), "year=2026");
        assert_eq!(shown("t/name=NULL/data_0.csv", "t/name=Ann/data_0.csv", "t"), "name=None");
        assert_eq!(shown("t/name=NULL/part-0", "t/name=Ann/part-0", "t"), "name='NULL'");
        assert_eq!(shown("t/name=NULL/part-0", "", "t"), "name='NULL'");
    }

    #[test]
    fn folders_above_the_table_add_no_columns() {
        for (named, expected) in [
            ("run=1/t", "a=2 b=3"),
            ("run=1/t/a=2/", "a=2 b=3"),
            ("run=1/t/*/*/*/f*", "a=2 b=3"),
            ("run=1/t/a=2/more", "b=3"),
            ("run=1/t/a=2/more/b=3/f", "b=3"),
            ("run=1", "run=1 a=2 b=3"),
            ("run=*/t", "run=1 a=2 b=3"),
        ] {
            assert_eq!(shown("run=1/t/a=2/more/b=3/f", "", named), expected, "{named}");
        }
    }
}
