//! Writes values as JSON (RFC 8259) and as cells of CSV (RFC 4180). Types that neither format has, such as dates, are
//! written as the same text in both.

use std::io::Write as _;
use std::ops::Range;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::{SECOND, Value, calendar, start_of};
use crate::error::{Advice, Message};
use crate::format::csv::written::{needs_apostrophe, needs_quotes};

/// The magnitudes of floats that are written without an exponent.
const WITHOUT_EXPONENT: Range<f64> = 1e-4..1e16;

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
            Self::Bool(flag) => out.extend_from_slice(if *flag { b"true" } else { b"false" }),
            Self::Int(n) => write_integer(*n, out),
            Self::Float(x) => write_float(*x, out),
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
    #[inline]
    pub(super) fn cell(&self, escapes_formulas: bool, out: &mut Vec<u8>) -> Result<(), Message> {
        let start = out.len();
        self.plain(out)?;

        // Base64 may begin with a plus sign.
        let is_text = matches!(self, Self::Text(_) | Self::Bytes(_));
        let is_nested = matches!(self, Self::List(_) | Self::Tuple(_) | Self::Struct(_));
        if !is_text && !is_nested {
            return Ok(());
        }

        let text = &out[start..];
        if !text.is_ascii() && str::from_utf8(text).is_err() {
            return Err(Message::from("it has ") + not_utf8());
        }
        let is_escaped = escapes_formulas && is_text && needs_apostrophe(text);
        if is_escaped || needs_quotes(text) {
            let text = out.split_off(start);
            write_quoted(&text, is_escaped, out);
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
    write_csv_row(cells, out, |cell, out| cell.cell(escapes_formulas, out))
}

/// Appends a row of CSV, with a cell for each of `columns`. `write_cell` must write nothing only for a missing value.
#[inline]
pub(super) fn write_csv_row<T>(
    columns: &[T],
    out: &mut Vec<u8>,
    write_cell: impl Fn(&T, &mut Vec<u8>) -> Result<(), Message>,
) -> Result<(), Message> {
    let start = out.len();
    write_separated(columns, out, write_cell)?;

    // Quote the first cell of an all-null row: readers skip empty lines, and some skip lines with only separators.
    let separators = columns.len().saturating_sub(1);
    if out.len() - start == separators {
        out.splice(start..start, *b"\"\"");
    }
    out.push(b'\n');
    Ok(())
}

fn write_quoted(text: &[u8], has_apostrophe: bool, out: &mut Vec<u8>) {
    out.push(b'"');
    if has_apostrophe {
        out.push(b'\'');
    }

    for piece in text.split_inclusive(|byte| *byte == b'"') {
        out.extend_from_slice(piece);
        if piece.ends_with(b"\"") {
            out.push(b'"');
        }
    }
    out.push(b'"');
}

#[inline]
fn write_integer(n: i128, out: &mut Vec<u8>) {
    let mut buffer = itoa::Buffer::new();
    let digits = match i64::try_from(n) {
        Ok(narrow) => buffer.format(narrow),
        Err(_) => buffer.format(n),
    };
    out.extend_from_slice(digits.as_bytes());
}

/// Appends the shortest text that gives the same float, as Rust's `Debug` does. `zmij` is several times quicker, but
/// spells exponents differently.
#[inline]
fn write_float(x: f64, out: &mut Vec<u8>) {
    if WITHOUT_EXPONENT.contains(&x.abs()) || x == 0.0 {
        out.extend_from_slice(zmij::Buffer::new().format_finite(x).as_bytes());
    } else if x.is_infinite() {
        put!(out, "{}Infinity", if x < 0.0 { "-" } else { "" });
    } else {
        put!(out, "{x:?}");
    }
}

/// The last `N` decimal digits of a number that is not negative.
#[inline]
fn digits<const N: usize>(mut n: i32) -> [u8; N] {
    let mut digits = [0; N];
    for digit in digits.iter_mut().rev() {
        *digit = b'0' + (n % 10) as u8;
        n /= 10;
    }
    digits
}

fn write_date([year, month, day, ..]: [i32; 7], out: &mut Vec<u8>) {
    out.extend_from_slice(&digits::<4>(year));
    out.push(b'-');
    out.extend_from_slice(&digits::<2>(month));
    out.push(b'-');
    out.extend_from_slice(&digits::<2>(day));
}

/// Appends a time of day as Python's `isoformat` does, with more digits if the time has nanoseconds.
fn write_time([.., hour, minute, second, nano]: [i32; 7], out: &mut Vec<u8>) {
    out.extend_from_slice(&digits::<2>(hour));
    out.push(b':');
    out.extend_from_slice(&digits::<2>(minute));
    out.push(b':');
    out.extend_from_slice(&digits::<2>(second));
    if nano == 0 {
        return;
    }

    let places = if nano % 1000 == 0 { 6 } else { 9 };
    out.push(b'.');
    out.extend_from_slice(&digits::<9>(nano)[..places]);
}

#[inline]
fn write_separated<T>(
    items: &[T],
    out: &mut Vec<u8>,
    write: impl Fn(&T, &mut Vec<u8>) -> Result<(), Message>,
) -> Result<(), Message> {
    for (n, item) in items.iter().enumerate() {
        if n > 0 {
            out.push(b',');
        }
        write(item, out)?;
    }
    Ok(())
}

fn write_enclosed<T>(
    [open, close]: [u8; 2],
    items: &[T],
    out: &mut Vec<u8>,
    write: impl Fn(&T, &mut Vec<u8>) -> Result<(), Message>,
) -> Result<(), Message> {
    out.push(open);
    write_separated(items, out, write)?;
    out.push(close);
    Ok(())
}

/// Appends a JSON string.
pub(super) fn write_string(text: &[u8], out: &mut Vec<u8>) -> Result<(), Message> {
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
        fn numbers_are_written_as_by_the_standard_library(n in any::<i128>(), shift in 0..128, power in -12..12) {
            let plain = |value: Value<'_>| {
                let mut text = Vec::new();
                value.plain(&mut text).unwrap();
                String::from_utf8(text).unwrap()
            };
            let n = n >> shift;
            prop_assert_eq!(plain(Value::Int(n)), n.to_string());

            let short = (n % 1_000_000) as f64 * 10f64.powi(power);
            for x in [short, n as f64, 0.0, -0.0, 1e-4, 1e-4f64.next_down(), 1e16, 1e16f64.next_down()] {
                prop_assert_eq!(plain(Value::Float(x)), format!("{x:?}"));
            }
        }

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
