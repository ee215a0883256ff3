//! Fuzzes multi-line records: CSV rows, XML elements, and records between two marks. The records must not depend on how
//! the text is cut into chunks. Except for XML elements, they must also match the output of a naive parser. The same
//! text also goes through the other CSV dialects, the JSON layouts, and the decoder of stored rows.
//!
//! Input: format, chunk size, text.

use gristmill_engine::app::{Csv, Format, Marks};
use gristmill_engine::format::chunk::Table;
use gristmill_engine::fuzz;
use gristmill_engine::mem::isa::Isa;
use serde_json::Value;

use crate::bytes::Bytes;
use crate::chunks::{Records, cut, streamed};

/// Cuts the input in each way and compares the records.
pub fn run(data: &[u8]) {
    let mut data = Bytes(data);
    let kind = data.byte();
    let size = usize::from(data.byte()) + 1;
    let text = data.0;
    let (format, want) = match kind % 5 {
        0 => (Format::Marked(Marks::element("a").expect("it is a name")), None),
        1 => {
            (Format::Marked(Marks::new(b"<a", b"/>").expect("they do not overlap")), Some(between(b"<a", b"/>", text)))
        }
        n => {
            let separator = b",;\t"[usize::from(n) - 2];
            let csv = Csv::separated_by(separator).expect("it can separate cells");
            (Format::Csv(csv), Some(rows(separator, text)))
        }
    };

    let whole: Records<'_> = fuzz::chunk(text, format, Isa::best()).records().collect();
    let chunked = cut(format, text, size);
    assert!(chunked == whole || (kind % 5 > 1 && may_be_spaced(text)), "{format}, chunks of {size}: {chunked:?}");
    assert_eq!(streamed(format, text, size), whole, "{format}, read by {size}");
    assert!(want.is_none_or(|want| want == whole), "{format}: {whole:?}");
    in_other_dialects(kind, text, size);
    as_json(text);
}

/// Whether a quote follows a space. The header decides whether such a quote opens a cell. A bare chunk has no header,
/// so it may parse the text differently.
fn may_be_spaced(text: &[u8]) -> bool {
    text.windows(2).any(|pair| pair[0] == b' ' && b"\"'".contains(&pair[1]))
}

fn in_other_dialects(kind: u8, text: &[u8], size: usize) {
    let options = [",quote=none", ",quote=single", ",escape=backslash", ",header=none"][usize::from(kind) / 5 % 4];
    let csv: Csv = format!(":,{options}").parse().expect("it is a dialect");
    let format = Format::Csv(csv);
    if !may_be_spaced(text) {
        let whole: Records<'_> = fuzz::chunk(text, format, Isa::best()).records().collect();
        assert_eq!(cut(format, text, size), whole, "{format}, chunks of {size}");
    }
    let cells = Table::new(csv, b",a, b").rows(text).flat_map(|(_, cells)| cells);
    assert!(cells.map(|cell| cell.len()).sum::<usize>() <= text.len());
}

fn as_json(text: &[u8]) {
    let lines = fuzz::json_lines(text);
    if let Ok(Value::Array(want)) = serde_json::from_slice(text) {
        let lines = lines.expect("a valid array has lines");
        let filled = lines.split(|byte| *byte == b'\n').filter(|line| !line.trim_ascii().is_empty());
        assert_eq!(Vec::from_iter(filled.filter_map(|line| serde_json::from_slice::<Value>(line).ok())), want);
    }
    let _ = fuzz::row_as_json(text);
}

/// The rows that a parser finds byte by byte.
fn rows(separator: u8, text: &[u8]) -> Records<'_> {
    let mut all = Vec::new();
    let mut start = 0;
    let mut quoted = false;
    let mut at = 0;

    while at < text.len() {
        let begins = text[start..at].last() == Some(&separator) || matches!(&text[start..at], b"" | b"\xef\xbb\xbf");
        match text[at] {
            b'"' if quoted && text.get(at + 1) == Some(&b'"') => at += 1,
            b'"' if quoted => quoted = false,
            b'"' => quoted = begins,
            b'\n' | b'\r' if !quoted => {
                all.push(&text[start..at]);
                start = at + 1;
            }
            _ => {}
        }
        at += 1;
    }

    all.push(&text[start..]);
    all.retain(|row| !row.is_empty());
    all
}

/// The records from `begin` through `end`.
fn between<'t>(begin: &[u8], end: &[u8], text: &'t [u8]) -> Records<'t> {
    let find = |mark: &[u8], from: usize| (from..text.len()).find(|at| text[*at..].starts_with(mark));
    let mut all = Vec::new();
    let mut from = 0;
    while let Some(start) = find(begin, from)
        && let Some(last) = find(end, start + begin.len())
    {
        from = last + end.len();
        all.push(&text[start..from]);
    }
    all
}
