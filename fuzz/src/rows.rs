//! Fuzzes multi-line records: CSV rows, XML elements, and records between two marks. The records must not depend on how
//! the text is cut into chunks. Except for XML elements, they must also match the output of a naive parser. The same
//! text also goes through the other CSV dialects, the JSON layouts, the decoder of stored rows, and the
//! merging of totals.
//!
//! Input: format, chunk size, text.

use gristmill_engine::app::{Csv, Format, Marks};
use gristmill_engine::format::chunk::Table;
use gristmill_engine::fuzz;
use gristmill_engine::mem::isa::Isa;
use serde_json::Value;

use crate::bytes::Bytes;
use crate::chunks::{Records, cut, streamed};

const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

/// Cuts the input in each way and compares the records.
pub fn run(data: &[u8]) {
    let mut data = Bytes(data);
    let kind = data.byte();
    let size = usize::from(data.byte()) + 1;
    let text = data.0;
    let (format, expected) = match kind % 5 {
        0 => (Format::Marked(Marks::element("a").expect("it is a name")), None),
        1 => {
            let marks = Marks::new(b"<a", b"/>").expect("they do not overlap");
            (Format::Marked(marks), Some(between(b"<a", b"/>", text)))
        }
        n => {
            let separator = b",;\t"[usize::from(n) - 2];
            let csv = Csv::separated_by(separator).expect("it can separate cells");
            (Format::Csv(csv), Some(rows(separator, text)))
        }
    };

    let whole: Records<'_> = fuzz::chunk(text, format, Isa::best()).records().collect();
    let chunked = cut(format, text, size);
    let may_differ = matches!(format, Format::Csv(_)) && may_be_spaced(text);
    assert!(chunked == whole || may_differ, "{format}, chunks of {size}: {chunked:?}");
    assert_eq!(streamed(format, text, size), whole, "{format}, read by {size}");
    assert!(expected.is_none_or(|expected| expected == whole), "{format}: {whole:?}");

    in_other_dialects(kind, text, size);
    as_json(text);
    assert!(fuzz::groups_of_totals(text).is_none_or(|groups| groups <= text.len()));
}

/// Whether a quote follows a space. The header decides whether such a quote opens a cell. A bare chunk has no header,
/// so it may parse the text differently.
fn may_be_spaced(text: &[u8]) -> bool {
    text.windows(2).any(|pair| pair[0] == b' ' && b"\"'".contains(&pair[1]))
}

fn in_other_dialects(kind: u8, text: &[u8], size: usize) {
    let dialects = [",quote=none", ",quote=single", ",escape=backslash", ",header=none"];
    let options = dialects[(usize::from(kind) / 5) % dialects.len()];
    let csv: Csv = format!(":,{options}").parse().expect("it is a dialect");
    let format = Format::Csv(csv);
    if !may_be_spaced(text) {
        let whole: Records<'_> = fuzz::chunk(text, format, Isa::best()).records().collect();
        assert_eq!(cut(format, text, size), whole, "{format}, chunks of {size}");
    }

    let cells = Table::new(csv, b",a, b").rows(text).flat_map(|(_, cells)| cells);
    let cell_bytes: usize = cells.map(|cell| cell.len()).sum();
    assert!(cell_bytes <= text.len());

    for header in [&b",a,b"[..], b",a, b"] {
        let table = Table::new(csv, header);
        let mut split = table.split(text);
        let mut cells = Vec::new();
        for (offset, expected) in table.rows(text) {
            assert_eq!(split.next_row(&mut cells), Some(offset));
            assert_eq!(cells, Vec::from_iter(expected));
        }
        assert_eq!(split.next_row(&mut cells), None);
    }
}

fn as_json(text: &[u8]) {
    let lines = fuzz::json_lines(text);
    if let Ok(Value::Array(expected)) = serde_json::from_slice(text) {
        let lines = lines.expect("a valid array has lines");
        let filled = lines.split(|byte| *byte == b'\n').filter(|line| !line.trim_ascii().is_empty());
        let values: Vec<Value> = filled.filter_map(|line| serde_json::from_slice(line).ok()).collect();
        assert_eq!(values, expected);
    }
    let _ = fuzz::row_as_json(text);
}

/// The rows that a parser finds byte by byte.
fn rows(separator: u8, text: &[u8]) -> Records<'_> {
    let mut rows = Vec::new();
    let mut start = 0;
    let mut quoted = false;
    let mut offset = 0;

    while offset < text.len() {
        let row = &text[start..offset];
        let at_row_start = row.is_empty() || row == BYTE_ORDER_MARK;
        let at_cell_start = at_row_start || row.last() == Some(&separator);
        match text[offset] {
            b'"' if quoted && text.get(offset + 1) == Some(&b'"') => offset += 1,
            b'"' if quoted => quoted = false,
            b'"' => quoted = at_cell_start,
            b'\n' | b'\r' if !quoted => {
                rows.push(row);
                start = offset + 1;
            }
            _ => {}
        }
        offset += 1;
    }

    rows.push(&text[start..]);
    rows.retain(|row| !row.is_empty());
    rows
}

/// The records from `begin` through `end`.
fn between<'t>(begin: &[u8], end: &[u8], text: &'t [u8]) -> Records<'t> {
    let find = |mark: &[u8], from: usize| (from..text.len()).find(|offset| text[*offset..].starts_with(mark));
    let mut records = Vec::new();
    let mut from = 0;
    while let Some(start) = find(begin, from)
        && let Some(last) = find(end, start + begin.len())
    {
        from = last + end.len();
        records.push(&text[start..from]);
    }
    records
}
