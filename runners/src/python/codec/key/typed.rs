//! Converts dates, times, Decimals and UUIDs to plain keys that sort in the same order. If such a value cannot be
//! tagged, for example an instance of a subclass, `_codec/keys.py` builds the same key instead.

use std::cmp::Ordering;

use gristmill_engine::row::{Value, calendar, start_of};

use super::{ANNOTATED, TYPED_PREFIX, mantissa_and_exponent};
use crate::python::codec::marshal::{mark, number};
use crate::python::codec::tags;

/// Limits of a Decimal: the largest scale that fits 128 bits, and Arrow's largest precision.
const MAX_PLACES: usize = 38;
const MAX_DIGITS: usize = 256;
/// From this magnitude on, floats are no denser than integers.
const MAX_EXACT_INTEGER: u64 = 1 << f64::MANTISSA_DIGITS;

/// The name of a value's type in a key.
pub(super) fn name(value: &Value<'_>) -> Option<&'static str> {
    Some(match value {
        Value::Date(_) => "date",
        Value::DateTime(_) => "datetime",
        Value::Instant(_) | Value::Zoned(..) => "datetime with a zone",
        Value::Time(_) => "time",
        Value::Duration(_) => "timedelta",
        Value::Uuid(_) => "UUID",
        _ => return None,
    })
}

/// The plain key for a value, in marshal's format.
pub(super) fn plain(value: &Value<'_>) -> Option<Vec<u8>> {
    if let Value::Decimal(digits) = value {
        return of_decimal(digits).or_else(|| of_wide_decimal(digits));
    }

    let type_name = Value::text(name(value)?.as_bytes());
    Some(marshalled(TYPED_PREFIX, [type_name, content(value)?]))
}

/// What follows the [`name`] of a value's type in its key.
pub(super) fn content(value: &Value<'_>) -> Option<Value<'static>> {
    Some(match value {
        Value::Date(days) => {
            let [year, month, day, ..] = calendar(start_of(*days)).ok()?;
            let mut text = Vec::with_capacity("YYYY-MM-DD".len());
            push_digits(year, 4, &mut text);
            text.push(b'-');
            push_digits(month, 2, &mut text);
            text.push(b'-');
            push_digits(day, 2, &mut text);
            Value::Text(text.into())
        }
        Value::DateTime(nanos) | Value::Instant(nanos) | Value::Zoned(nanos, _) | Value::Duration(nanos) => {
            Value::Int(*nanos)
        }
        Value::Time(nanos) => Value::Int((*nanos).into()),
        Value::Uuid(n) => Value::Bytes(n.to_be_bytes().to_vec().into()),
        _ => return None,
    })
}

/// Appends the last `places` decimal digits of `n`. This is faster than `format!`.
#[inline]
fn push_digits(n: i32, places: u32, out: &mut Vec<u8>) {
    for place in (0..places).rev() {
        let digit = n / 10i32.pow(place) % 10;
        out.push(b'0' + digit as u8);
    }
}

fn marshalled<const N: usize>(start: &[u8], items: [Value<'_>; N]) -> Vec<u8> {
    let mut out = Vec::with_capacity(64);
    out.extend_from_slice(start);
    for item in &items {
        tags::write(item, mark::TUPLE, &mut out);
    }
    out
}

/// The key of a Decimal: an equal integer or float if one exists. Otherwise the greatest integer or float below it,
/// annotated with the Decimal's fraction.
fn of_decimal(digits: &str) -> Option<Vec<u8>> {
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    let truncated = whole.parse::<i128>().ok()?;
    let fraction = fraction.trim_end_matches('0');
    if fraction.is_empty() {
        return Some(marshalled(&[], [Value::Int(truncated)]));
    }

    let places = fraction.len();
    if places > MAX_PLACES {
        return None;
    }

    let unit = 10i128.pow(places as u32);
    let rest = fraction.parse::<u128>().ok()? as i128;
    let (floor, rest) =
        if whole.starts_with('-') { (truncated.checked_sub(1)?, unit - rest) } else { (truncated, rest) };

    let mut below = Value::Int(floor);
    if floor.unsigned_abs() < u128::from(MAX_EXACT_INTEGER) {
        let nearest: f64 = digits.parse().ok()?;
        let numerator = floor.wrapping_mul(unit).wrapping_add(rest);
        below = match compare(nearest, numerator, unit) {
            Ordering::Equal => return Some(marshalled(&[], [Value::Float(nearest)])),
            Ordering::Greater => Value::Float(nearest.next_down()),
            Ordering::Less => Value::Float(nearest),
        };
    }

    let rest_digits = format!("{rest:0places$}");
    Some(marshalled(ANNOTATED, [below, Value::text(rest_digits.as_bytes())]))
}

/// Like [`of_decimal`], but works digit by digit, for numbers that do not fit in 128 bits.
fn of_wide_decimal(digits: &str) -> Option<Vec<u8>> {
    let is_negative = digits.starts_with('-');
    let magnitude = digits.strip_prefix('-').unwrap_or(digits);
    let (whole, fraction) = magnitude.split_once('.').unwrap_or((magnitude, ""));
    let fraction = fraction.trim_end_matches('0');
    let has_only_digits = whole.bytes().chain(fraction.bytes()).all(|digit| digit.is_ascii_digit());
    if digits.len() > MAX_DIGITS || !has_only_digits {
        return None;
    }

    // The floor of a negative number with a fraction is its whole part minus 1. The remainder is the complement of the fraction.
    let rounds_down = is_negative && !fraction.is_empty();
    let rest = if rounds_down { complement(fraction) } else { fraction.into() };

    let mut floor = vec![0; whole.len() / 2 + 1];
    for digit in whole.bytes() {
        multiply_and_add(&mut floor, 10, digit - b'0');
    }
    if rounds_down {
        multiply_and_add(&mut floor, 1, 1);
    }

    let mut below = Vec::new();
    let nearest = digits.parse::<f64>().ok()?;
    number(is_negative, super::trimmed(&floor), &mut below);
    let is_small = whole.parse::<u64>().is_ok_and(|n| n + u64::from(rounds_down) < MAX_EXACT_INTEGER);
    if is_small && !fraction.is_empty() {
        // A float has at most 1074 decimal places.
        let exact = format!("{:.1074}", nearest.abs());
        let (float_whole, float_fraction) = exact.split_once('.')?;
        let float = (float_whole.parse::<u64>().ok()?, float_fraction.trim_end_matches('0'));
        let decimal = (whole.parse().ok()?, fraction);
        let order = if is_negative { decimal.cmp(&float) } else { float.cmp(&decimal) };
        below = match order {
            Ordering::Equal => return Some(marshalled(&[], [Value::Float(nearest)])),
            Ordering::Greater => marshalled(&[], [Value::Float(nearest.next_down())]),
            Ordering::Less => marshalled(&[], [Value::Float(nearest)]),
        };
    }

    if rest.is_empty() {
        return Some(below);
    }
    let start = [ANNOTATED, &below].concat();
    Some(marshalled(&start, [Value::text(&rest)]))
}

/// The digits of one minus a fraction. The fraction's last digit must not be zero.
fn complement(fraction: &str) -> Vec<u8> {
    let mut digits: Vec<u8> = fraction.bytes().map(|digit| b'9' - (digit - b'0')).collect();
    if let Some(last) = digits.last_mut() {
        *last += 1;
    }
    digits
}

/// Sets a big-endian `magnitude` to `magnitude * factor + addend`.
fn multiply_and_add(magnitude: &mut [u8], factor: u32, addend: u8) {
    let mut carry = u32::from(addend);
    for byte in magnitude.iter_mut().rev() {
        let sum = u32::from(*byte) * factor + carry;
        *byte = sum as u8;
        carry = sum >> 8;
    }
}

/// Compares `nearest` exactly with `numerator / denominator`. `nearest` must be the float closest to that fraction, and
/// below 2^53. The two cross products may overflow and wrap, but they differ by at most half of the denominator, so
/// their wrapping difference is exact.
fn compare(nearest: f64, numerator: i128, denominator: i128) -> Ordering {
    let (mantissa, exponent) = mantissa_and_exponent(nearest);
    let mantissa = i128::from(mantissa);
    let signed = if nearest < 0.0 { -mantissa } else { mantissa };

    // Move the power of two to the side on which it is an integer.
    let left_shift = exponent.max(0);
    let right_shift = (-exponent).max(0) as u32;
    let left = (signed << left_shift).wrapping_mul(denominator);
    let right = numerator.checked_shl(right_shift).unwrap_or(0);
    left.wrapping_sub(right).cmp(&0)
}
