//! Writes values as JSON (RFC 8259) and as cells of CSV (RFC 4180). Types that neither format has, such as dates, are
//! written as the same text in both.

use std::io::Write as _;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::{SECOND, Value, calendar, start_of};
use crate::error::{Advice, Message};
use crate::format::csv::written::{needs_apostrophe, needs_quotes};

/// The end of a message about text in another encoding.
pub(crate) fn not_utf8() -> Message {
    Message::advised("text that is not UTF-8", Advice::NameEncodingOrUseBytes)
}

/// Appends formatted text. Writing to a vector cannot fail.
macro_rules! put {
    ($out:expr, $($text:tt)*) => {{
        let _ = write!($out, $($text)*);
    }};
}

impl Value<'_> {
    /// Appends the value as JSON. Fails if JSON cannot represent it.
    pub(crate) fn json(&self, out: &mut Vec<u8>) -> Result<(), Message> {
        match self {
            Self::Null => out.extend_from_slice(b"null"),
            Self::Float(x) if x.is_nan() => out.extend_from_slice(b"null"),
            Self::Bool(_) | Self::Int(_) | Self::Duration(_) => self.plain(out)?,
            Self::Float(x) if x.is_finite() => self.plain(out)?,
            Self::Text(text) => write_string(text, out)?,
            Self::List(items) | Self::Tuple(items) => write_enclosed(*b"[]", items, out, Self::json)?,
            Self::Struct(fields) => write_enclosed(*b"{}", fields, out, |(name, value), out| {
                write_string(name, out)?;
                out.push(b':');
                value.json(out)
            })?,
            _ => {
                out.push(b'"');
                self.plain(out)?;
                out.push(b'"');
            }
        }
        Ok(())
    }

    /// Appends the value as text without quotes or escapes. Nested values are JSON.
    pub(crate) fn plain(&self, out: &mut Vec<u8>) -> Result<(), Message> {
        match self {
            Self::Null => {}
            Self::Bool(flag) => put!(out, "{flag}"),
            Self::Int(n) => put!(out, "{n}"),
            Self::Float(x) if x.is_infinite() => put!(out, "{}Infinity", if *x < 0.0 { "-" } else { "" }),
            Self::Float(x) => put!(out, "{x:?}"),
            Self::Decimal(digits) => out.extend_from_slice(digits.as_bytes()),
            Self::Text(text) => out.extend_from_slice(text),
            Self::Bytes(raw) => out.extend_from_slice(STANDARD.encode(raw).as_bytes()),
            Self::Uuid(n) => {
                let hex = format!("{n:032x}");
                put!(out, "{}-{}-{}-{}-{}", &hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]);
            }
            Self::Date(days) => {
                let fields = calendar(start_of(*days))?;
                write_date(fields, out);
            }
            Self::Time(nanos) => {
                let fields = calendar(i128::from(*nanos))?;
                write_time(fields, out);
            }
            Self::DateTime(nanos) | Self::Instant(nanos) | Self::Zoned(nanos, _) => {
                let fields = calendar(*nanos)?;
                write_date(fields, out);
                out.push(b'T');
                write_time(fields, out);
                if let Self::Instant(_) | Self::Zoned(..) = self {
                    out.extend_from_slice(b"+00:00");
                }
            }
            Self::Duration(nanos) => {
                let sign = if *nanos < 0 { "-" } else { "" };
                let whole = (nanos / SECOND).unsigned_abs();
                let fraction = format!("{:09}", (nanos % SECOND).unsigned_abs());
                let significant = fraction.trim_end_matches('0');
                let places = if significant.is_empty() { "0" } else { significant };
                put!(out, "{sign}{whole}.{places}");
            }
            Self::List(_) | Self::Tuple(_) | Self::Struct(_) => self.json(out)?,
        }
        Ok(())
    }

    /// Appends the value as a cell of CSV. A missing value is an empty cell, and empty text is `""`.
    fn cell(&self, escapes_formulas: bool, out: &mut Vec<u8>) -> Result<(), Message> {
        let start = out.len();
        self.plain(out)?;
        let text = str::from_utf8(&out[start..]).map_err(|_| Message::from("it has ") + not_utf8())?;

        // Base64 may begin with a plus sign.
        let is_text = matches!(self, Self::Text(_) | Self::Bytes(_));
        let is_escaped = escapes_formulas && is_text && needs_apostrophe(text.as_bytes());
        if is_escaped || (needs_quotes(text.as_bytes()) && !matches!(self, Self::Null)) {
            let apostrophe = if is_escaped { "'" } else { "" };
            let quoted = format!("\"{apostrophe}{}\"", text.replace('"', "\"\""));
            out.splice(start.., quoted.into_bytes());
        }
        Ok(())
    }

    /// The start of the value, for a message.
    pub(crate) fn excerpt(&self) -> String {
        const MAX_CHARS: usize = 200;
        let mut json = Vec::new();
        let is_whole = self.json(&mut json).is_ok();
        let text = String::from_utf8_lossy(&json);
        let shown: String = text.chars().take(MAX_CHARS).collect();
        if is_whole && shown.len() == text.len() { shown } else { shown + "…" }
    }
}

/// Appends a row of CSV.
pub(crate) fn csv_row(cells: &[&Value<'_>], escapes_formulas: bool, out: &mut Vec<u8>) -> Result<(), Message> {
    // Quote the first cell of an all-null row: readers skip empty lines, and some skip lines with only separators.
    if cells.iter().all(|cell| **cell == Value::Null) {
        out.extend_from_slice(b"\"\"");
    }

    for (n, cell) in cells.iter().enumerate() {
        if n > 0 {
            out.push(b',');
        }
        cell.cell(escapes_formulas, out)?;
    }

    out.push(b'\n');
    Ok(())
}

fn write_date([year, month, day, ..]: [i32; 7], out: &mut Vec<u8>) {
    put!(out, "{year:04}-{month:02}-{day:02}");
}

/// Appends a time of day as Python's `isoformat` does, with more digits if the time has nanoseconds.
fn write_time([.., hour, minute, second, nano]: [i32; 7], out: &mut Vec<u8>) {
    put!(out, "{hour:02}:{minute:02}:{second:02}");
    match nano {
        0 => {}
        _ if nano % 1000 == 0 => put!(out, ".{:06}", nano / 1000),
        _ => put!(out, ".{nano:09}"),
    }
}

fn write_enclosed<T>(
    [open, close]: [u8; 2],
    items: &[T],
    out: &mut Vec<u8>,
    write: impl Fn(&T, &mut Vec<u8>) -> Result<(), Message>,
) -> Result<(), Message> {
    out.push(open);
    for (n, item) in items.iter().enumerate() {
        if n > 0 {
            out.push(b',');
        }
        write(item, out)?;
    }
    out.push(close);
    Ok(())
}

/// Appends a JSON string.
fn write_string(text: &[u8], out: &mut Vec<u8>) -> Result<(), Message> {
    match str::from_utf8(text) {
        Ok(text) => serde_json::to_writer(out, text).map_err(|e| e.to_string().into()),
        Err(_) => write_string_with_surrogates(text, out),
    }
}

/// Writes each lone surrogate, which Python encodes like an ordinary character, as a `\u` escape. `serde_json` cannot.
#[cold]
fn write_string_with_surrogates(mut text: &[u8], out: &mut Vec<u8>) -> Result<(), Message> {
    out.push(b'"');
    loop {
        let valid = text.utf8_chunks().next().map_or("", |chunk| chunk.valid());
        let start = out.len();
        serde_json::to_writer(&mut *out, valid).map_err(|e| e.to_string())?;

        // Remove the quotes that `serde_json` added.
        out.remove(start);
        out.pop();
        match text[valid.len()..] {
            [] => break,
            [0xed, high @ 0xa0..=0xbf, low @ 0x80..=0xbf, ..] => {
                // Each continuation byte of UTF-8 holds six bits.
                let high_bits = u16::from(high & 0x3f);
                let low_bits = u16::from(low & 0x3f);
                let surrogate = 0xd000 | (high_bits << 6) | low_bits;
                put!(out, "\\u{surrogate:04x}");
                text = &text[valid.len() + 3..];
            }
            _ => return Err(Message::from("it has ") + not_utf8()),
        }
    }

    out.push(b'"');
    Ok(())
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::format::chunk::{Csv, Table};

    proptest! {
        #[test]
        fn written_text_is_no_formula_and_is_read_back(texts in vec("['=\\-+@＝ \t\n\",5a]{0,4}", 2)) {
            let values: Vec<_> = texts.iter().map(|text| Value::text(text.as_bytes())).collect();
            let mut row = Vec::new();
            csv_row(&[&values[0], &values[1]], true, &mut row).unwrap();

            let cells_below = |header: &[u8]| {
                let (_, cells) = Table::new(Csv::default(), header).rows(&row).next().unwrap();
                Vec::from_iter(cells.map(|cell| String::from_utf8(cell.into()).unwrap()))
            };
            prop_assert_eq!(cells_below(b",a,b\n"), texts);
            let is_formula = |cell: &String| !cell.starts_with('\'') && needs_apostrophe(cell.as_bytes());
            prop_assert!(!cells_below(b",a,b\r\n").iter().any(is_formula));
        }
    }
}
