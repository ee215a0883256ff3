//! Formats rows as tables, for display in a terminal.

use unicode_width::UnicodeWidthStr as _;

use super::Value;

/// Maximum length of a displayed value, in characters.
const WIDTH: usize = 40;

/// Formats rows as a table. Each column is as wide as its widest cell.
pub fn table(rows: &[Vec<String>]) -> String {
    let columns = rows.iter().map(Vec::len).max().unwrap_or(0);
    let widths: Vec<usize> = (0..columns).map(|column| column_width(rows, column)).collect();

    let mut text = String::new();
    for row in rows {
        let mut line = String::new();
        for (cell, width) in row.iter().zip(&widths) {
            line.push_str(cell);
            line.push_str(&" ".repeat(width - cell.width()));
            line.push_str("  ");
        }
        text.push_str(line.trim_end());
        text.push('\n');
    }
    text
}

/// The width of the widest cell in a column.
fn column_width(rows: &[Vec<String>], column: usize) -> usize {
    let cells = rows.iter().filter_map(|row| row.get(column));
    cells.map(|cell| cell.width()).max().unwrap_or(0)
}

/// Formats text as one line: escapes control characters, and truncates it to `WIDTH`.
fn cell(text: &[u8]) -> String {
    let escaped = |c: char| if c.is_control() { c.escape_debug().collect() } else { vec![c] };
    let text = String::from_utf8_lossy(text);
    let mut shown: Vec<_> = text.chars().flat_map(escaped).take(WIDTH + 1).collect();
    if shown.len() > WIDTH {
        shown.truncate(WIDTH - 1);
        shown.push('…');
    }
    shown.into_iter().collect()
}

/// The values of a record, with the names of their columns.
fn columns<'r>(record: &'r Value<'r>) -> Vec<(Vec<u8>, &'r Value<'r>)> {
    match record {
        Value::Struct(fields) => fields.iter().map(|(name, value)| (name.to_vec(), value)).collect(),
        Value::Tuple(pair) if pair.len() == 2 => vec![("key".into(), &pair[0]), ("value".into(), &pair[1])],
        Value::Tuple(items) => {
            let names = (0..items.len()).map(|position| position.to_string().into_bytes());
            names.zip(items).collect()
        }
        _ => vec![("value".into(), record)],
    }
}

/// Formats records as a table with a header of column names.
pub(crate) fn records(records: &[Value<'_>]) -> String {
    let mut names = Vec::<Vec<u8>>::new();
    let mut rows = Vec::new();
    for record in records {
        let mut row = Vec::new();
        for (name, value) in columns(record) {
            let column = names.iter().position(|known| *known == name).unwrap_or(names.len());
            if column == names.len() {
                names.push(name);
            }
            row.resize(names.len(), String::new());

            let mut text = Vec::new();
            row[column] = match value.plain(&mut text) {
                Ok(()) => cell(&text),
                Err(reason) => cell(reason.as_bytes()),
            };
        }
        rows.push(row);
    }

    let header: Vec<_> = names.iter().map(|name| cell(name)).collect();
    let mut rule = Vec::new();
    for (column, name) in header.iter().enumerate() {
        let width = column_width(&rows, column).max(name.width());
        rule.push("-".repeat(width));
    }

    let mut lines = vec![header, rule];
    lines.append(&mut rows);
    table(&lines)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cells_are_aligned_escaped_and_cut() {
        let row = |name: &'static str, text: &'static str| {
            Value::Struct(vec![(name.as_bytes().into(), Value::text(text.as_bytes())), (b"n".into(), Value::Int(1))])
        };
        let shown = records(&[row("city", "東京"), row("city", "\x1b[2J\n"), row("x", "a")]);
        let lines =
            ["city         n  x", "-----------  -  -", "東京         1", "\\u{1b}[2J\\n  1", "             1  a"];
        assert_eq!(Vec::from_iter(shown.lines()), lines);
        assert_eq!(records(&[Value::Tuple(vec![Value::Int(1), Value::Null])]), "key  value\n---  -----\n1\n");
        assert_eq!([40, 41].map(|n| cell(&vec![b'a'; n])), ["a".repeat(40), "a".repeat(39) + "…"]);
    }
}
