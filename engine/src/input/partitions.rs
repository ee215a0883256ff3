//! Hive-style partitions: a folder named `column=value` adds a column to the Parquet files below it.

use std::collections::BTreeSet;

use crate::row::{FolderColumn, NO_VALUE, Value};

/// Names of columns whose numbers are commonly zero-padded so that they sort, as in `month=01`. In any other column, a
/// leading zero indicates a code, such as a ZIP code, so the value stays text.
const PADDED: [&str; 9] = ["month", "mm", "week", "day", "dd", "hour", "hh", "hr", "minute"];

/// The partition columns whose type is text. As in pyarrow, a column is numeric if its value is an integer for all
/// inputs.
pub(super) fn texts(names: &[String]) -> BTreeSet<String> {
    let mut columns = BTreeSet::new();
    for name in names {
        for (column, value) in folders(name) {
            if value != NO_VALUE && number(column, value).is_none() {
                columns.insert(column.into());
            }
        }
    }
    columns
}

/// The partition columns from an input's folder names, outermost first. `named` holds the files, folders and globs that
/// the user gave as inputs.
pub(super) fn columns(name: &str, texts: &BTreeSet<String>, named: &[String]) -> Vec<FolderColumn> {
    let column = |(column, value): (&str, &str)| {
        let is_number = !texts.contains(column);
        let value = match number(column, value) {
            _ if value == NO_VALUE => Value::Null,
            Some(n) if is_number => Value::Int(n.into()),
            _ => Value::Text(unescaped(value).into_bytes().into()),
        };
        (unescaped(column), value, is_number)
    };

    let has_partitions = folders(name).next().is_some();
    let below = if has_partitions { below_table(name, named) } else { "" };
    let mut columns: Vec<_> = folders(below).map(column).collect();
    columns.reverse();
    columns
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

/// Parses a value as an integer. Returns `None` if printing the integer would give different text, as for 01234, unless
/// the column is in `PADDED`.
fn number(column: &str, value: &str) -> Option<i64> {
    let is_padded = || {
        let last_word = column.rsplit('_').next().unwrap_or(column);
        PADDED.iter().any(|word| word.eq_ignore_ascii_case(last_word))
    };
    let has_leading_zero = matches!(value.as_bytes(), [b'0', _, ..] | [b'-', b'0', ..]);
    let is_code = has_leading_zero || value.starts_with('+');
    if is_code && !is_padded() {
        return None;
    }
    value.parse().ok()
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
        let column = |(column, value, is_number): (String, Value<'_>, bool)| {
            let mut text = Vec::new();
            value.plain(&mut text).unwrap();
            let quote = if is_number { "" } else { "'" };
            format!("{column}={quote}{}{quote}", String::from_utf8(text).unwrap())
        };
        let columns = columns(name, &texts(&[name.into(), other.into()]), &[named.into()]);
        Vec::from_iter(columns.into_iter().map(column)).join(" ")
    }

    #[test]
    fn codes_keep_their_zeros_and_months_are_numbers() {
        assert_eq!(shown("t/zip=1234/f", "t/zip=01234/f", "t"), "zip='1234'");
        assert_eq!(shown("t/phone=+49/n=0/f", "", "t"), "phone='+49' n=0");
        assert_eq!(shown("t/year=2026/Month=01/event_day=07/f", "", "t"), "year=2026 Month=1 event_day=7");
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
