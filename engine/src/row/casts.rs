//! Converts single cells for `cast`.
//!
//! `_codec/conversions.py` does the same for Python's values, and also knows time zones and rare spellings.

use std::io::Write as _;

use super::{DAY, Value, iso, start_of};

const DATE_LEN: usize = "0000-00-00".len();

/// Why a cell was not converted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Miss {
    /// It has no equivalent in the new type.
    Unfit,
    /// Only an interpreter can tell.
    Unknown,
}

/// A text without the characters that Python's `strip` removes.
#[inline]
fn stripped(text: &[u8]) -> Result<&str, Miss> {
    let text = str::from_utf8(text).map_err(|_| Miss::Unknown)?;
    Ok(text.trim_matches(|character: char| character.is_whitespace() || matches!(character, '\x1c'..='\x1f')))
}

/// Floats are rounded to the nearest integer, and halves to the even one.
#[inline(always)]
pub(super) fn to_integer(cell: &Value<'_>) -> Result<i128, Miss> {
    match cell {
        Value::Int(n) => Ok(*n),
        Value::Bool(flag) => Ok((*flag).into()),
        Value::Float(x) if x.is_finite() => Ok(x.round_ties_even() as i128),
        Value::Float(_) => Err(Miss::Unfit),
        Value::Decimal(digits) => parse_scaled(digits, 0),
        Value::Text(text) => {
            let text = stripped(text)?;
            text.parse::<i64>().map(i128::from).or_else(|_| parse_scaled(text, 0))
        }
        _ => Err(Miss::Unknown),
    }
}

/// A number times ten to the power of `scale`, rounded to an integer. Halves go away from zero.
fn parse_scaled(text: &str, scale: usize) -> Result<i128, Miss> {
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));
    if !has_digit(text) {
        return Err(Miss::Unfit);
    }
    if !whole.bytes().chain(fraction.bytes()).all(|byte| byte.is_ascii_digit()) {
        let has_exponent = text.parse::<f64>().is_ok();
        return Err(if has_exponent { Miss::Unknown } else { Miss::Unfit });
    }

    let kept_fraction = fraction.bytes().chain(std::iter::repeat(b'0')).take(scale);
    let append = |number: i128, digit: u8| number.checked_mul(10)?.checked_add((digit - b'0').into());
    let truncated = whole.bytes().chain(kept_fraction).try_fold(0, append).ok_or(Miss::Unfit)?;
    let rounds_up = fraction.as_bytes().get(scale).is_some_and(|digit| *digit >= b'5');
    let magnitude = truncated.checked_add(rounds_up.into()).ok_or(Miss::Unfit)?;
    Ok(if text.starts_with('-') { -magnitude } else { magnitude })
}

/// The digits of a decimal with this scale. A float counts as its shortest text. For `is_narrow_float`, see
/// [`append_text`].
pub(super) fn to_decimal(cell: &Value<'_>, is_narrow_float: bool, scale: usize) -> Result<i128, Miss> {
    match cell {
        Value::Bool(flag) => parse_scaled(if *flag { "1" } else { "0" }, scale),
        Value::Int(n) => parse_scaled(itoa::Buffer::new().format(*n), scale),
        Value::Float(x) if is_narrow_float => parse_scaled(zmij::Buffer::new().format(*x as f32), scale),
        Value::Float(x) => parse_scaled(zmij::Buffer::new().format(*x), scale),
        Value::Decimal(digits) => parse_scaled(digits, scale),
        Value::Text(text) => parse_scaled(stripped(text)?, scale),
        _ => Err(Miss::Unknown),
    }
}

fn has_digit(text: &str) -> bool {
    text.bytes().any(|byte| byte.is_ascii_digit())
}

#[inline(always)]
pub(super) fn to_float(cell: &Value<'_>) -> Result<f64, Miss> {
    match cell {
        Value::Float(x) => Ok(*x),
        // Converting 64 bits is several times quicker.
        Value::Int(n) => Ok(i64::try_from(*n).map_or_else(|_| *n as f64, |n| n as f64)),
        Value::Bool(flag) => Ok(u8::from(*flag).into()),
        Value::Decimal(digits) => parse_float(digits),
        Value::Text(text) => parse_float(stripped(text)?),
        _ => Err(Miss::Unknown),
    }
}

fn parse_float(text: &str) -> Result<f64, Miss> {
    let x: f64 = text.parse().map_err(|_| Miss::Unfit)?;
    let has_overflowed = x.is_infinite() && has_digit(text);
    if has_overflowed { Err(Miss::Unfit) } else { Ok(x) }
}

#[inline(always)]
pub(super) fn to_narrow_float(cell: &Value<'_>) -> Result<f32, Miss> {
    let wide = to_float(cell)?;
    let narrow = wide as f32;
    if narrow.is_infinite() && wide.is_finite() { Err(Miss::Unfit) } else { Ok(narrow) }
}

pub(super) fn to_bool(cell: &Value<'_>) -> Result<bool, Miss> {
    match cell {
        Value::Bool(flag) => Ok(*flag),
        Value::Int(n) => Ok(*n != 0),
        Value::Float(x) => Ok(*x != 0.0),
        Value::Decimal(digits) => Ok(digits.bytes().any(|byte| matches!(byte, b'1'..=b'9'))),
        Value::Text(text) => match stripped(text)?.to_ascii_lowercase().as_str() {
            "true" | "t" | "yes" | "y" | "1" => Ok(true),
            "false" | "f" | "no" | "n" | "0" => Ok(false),
            _ => Err(Miss::Unfit),
        },
        _ => Err(Miss::Unknown),
    }
}

/// Appends nothing if it fails. With `is_narrow_float`, a float gets the fewest digits that tell floats of 32 bits apart.
#[inline(always)]
pub(super) fn append_text(cell: &Value<'_>, is_narrow_float: bool, out: &mut Vec<u8>) -> Result<(), Miss> {
    match cell {
        Value::Text(text) => out.extend_from_slice(text),
        Value::Bytes(bytes) => out.extend_from_slice(str::from_utf8(bytes).map_err(|_| Miss::Unfit)?.as_bytes()),
        Value::Bool(flag) => out.extend_from_slice(if *flag { b"true" } else { b"false" }),
        Value::Int(n) if let Ok(n) = i64::try_from(*n) => {
            crate::mem::prefixed::append(itoa::Buffer::new().format(n).as_bytes(), out)
        }
        Value::Int(n) => out.extend_from_slice(itoa::Buffer::new().format(*n).as_bytes()),
        Value::Float(x) if is_narrow_float => {
            append_float(zmij::Buffer::new().format(*x as f32).parse().map_err(|_| Miss::Unknown)?, out)
        }
        Value::Float(x) => append_float(*x, out),
        // Zero with a negative scale has several digits here, and one in Python.
        Value::Decimal(digits) if !digits.starts_with("00") => out.extend_from_slice(digits.as_bytes()),
        Value::Date(_) => cell.plain(out).map_err(|_| Miss::Unknown)?,
        Value::Time(nanos) if nanos % 1000 == 0 => cell.plain(out).map_err(|_| Miss::Unknown)?,
        Value::DateTime(nanos) | Value::Instant(nanos) if nanos % 1000 == 0 => {
            let separator = out.len() + DATE_LEN;
            cell.plain(out).map_err(|_| Miss::Unknown)?;
            out[separator] = b' ';
        }
        _ => return Err(Miss::Unknown),
    }
    Ok(())
}

/// Appends a float as Python's `str` writes it.
fn append_float(x: f64, out: &mut Vec<u8>) {
    /// Python writes an exponent for floats outside of this range.
    const PLAIN: std::ops::Range<f64> = 1e-4..1e16;

    if x == 0.0 || PLAIN.contains(&x.abs()) {
        return out.extend_from_slice(zmij::Buffer::new().format(x).as_bytes());
    }

    let text = format!("{x:e}").to_ascii_lowercase();
    // Writing to a vector cannot fail.
    let _ = match text.split_once('e').map(|(digits, exponent)| (digits, exponent.parse::<i32>())) {
        Some((digits, Ok(exponent))) => write!(out, "{digits}e{exponent:+03}"),
        _ => write!(out, "{text}"),
    };
}

pub(super) fn to_bytes<'c>(cell: &'c Value<'_>) -> Result<&'c [u8], Miss> {
    if let Value::Text(bytes) | Value::Bytes(bytes) = cell { Ok(bytes) } else { Err(Miss::Unknown) }
}

/// The nanoseconds since 1970 of a text such as `2026-03-01`, `2026-03-01 10:00:00` or `2026-03-01T10:00:00.5Z`.
fn parse_moment(text: &[u8]) -> Result<i128, Miss> {
    const SHAPE: &[u8] = b"0000-00-00T00:00:00.000000";
    const SECONDS_LEN: usize = "0000-00-00T00:00:00".len();

    let local = if text.len() > DATE_LEN { text.strip_suffix(b"Z").unwrap_or(text) } else { text };
    let fits = |(byte, wanted): (&u8, &u8)| match wanted {
        b'0' => byte.is_ascii_digit(),
        b'T' => matches!(byte, b'T' | b' '),
        _ => byte == wanted,
    };
    let has_known_len = text.len() == DATE_LEN || (SECONDS_LEN..=SHAPE.len()).contains(&local.len());
    if !has_known_len || !local.iter().zip(SHAPE).all(fits) {
        return Err(Miss::Unknown);
    }

    match str::from_utf8(local).ok().and_then(iso::parse_date_time) {
        Some(Value::DateTime(nanos)) => Ok(nanos),
        _ => Err(Miss::Unknown),
    }
}

/// Nanoseconds since 1970. A time without a zone counts as UTC.
pub(super) fn to_timestamp(cell: &Value<'_>) -> Result<i128, Miss> {
    match cell {
        Value::DateTime(nanos) | Value::Instant(nanos) | Value::Zoned(nanos, _) => Ok(*nanos),
        Value::Date(days) => Ok(start_of(*days)),
        Value::Text(text) => parse_moment(text),
        _ => Err(Miss::Unknown),
    }
}

/// The nanoseconds since 1970 of some time within the day.
pub(super) fn to_date(cell: &Value<'_>) -> Result<i128, Miss> {
    if let Value::Zoned(..) = cell { Err(Miss::Unknown) } else { to_timestamp(cell) }
}

/// Nanoseconds since midnight.
pub(super) fn to_time(cell: &Value<'_>) -> Result<i128, Miss> {
    match cell {
        Value::Time(nanos) => Ok((*nanos).into()),
        Value::DateTime(nanos) | Value::Instant(nanos) => Ok(nanos.rem_euclid(DAY)),
        _ => Err(Miss::Unknown),
    }
}

pub(super) fn to_duration(cell: &Value<'_>) -> Result<i128, Miss> {
    if let Value::Duration(nanos) = cell { Ok(*nanos) } else { Err(Miss::Unknown) }
}
