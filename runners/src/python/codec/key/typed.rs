//! Converts dates, times, Decimals and UUIDs to plain keys that sort in the same order. If such a value cannot be
//! tagged, for example an instance of a subclass, `_codec/keys.py` builds the same key instead.

use std::cmp::Ordering;

use gristmill_engine::row::{Value, calendar, start_of};

use super::{ANNOTATED, OF_TYPE};
use crate::python::codec::marshal::{mark, number};
use crate::python::codec::tags;

/// Limits of a Decimal: the largest scale that fits 128 bits, and Arrow's largest precision.
const MAX_PLACES: usize = 38;
const MAX_DIGITS: usize = 256;

/// The name of a value's type in a key.
pub(super) fn name(value: &Value<'_>) -> Option<&'static str> {
    Some(match value {
        Value::Date(_) => "date",
        Value::DateTime(_) => "datetime",
        Value::Instant(_) => "datetime with a zone",
        Value::Time(_) => "time",
        Value::Duration(_) => "timedelta",
        Value::Uuid(_) => "UUID",
        _ => return None,
    })
}

/// The plain key for a value, in marshal's format.
pub(super) fn plain(value: &Value<'_>) -> Option<Vec<u8>> {
    let content = match value {
        Value::Decimal(digits) => return of_decimal(digits).or_else(|| of_wide_decimal(digits)),
        Value::Date(days) => {
            let [year, month, day, ..] = calendar(start_of(*days)).ok()?;
            let digits =
                |n: i32, places: u32| (0..places).rev().map(move |place| b'0' + (n / 10i32.pow(place) % 10) as u8);
            let text = digits(year, 4).chain(*b"-").chain(digits(month, 2)).chain(*b"-").chain(digits(day, 2));
            Value::Text(text.collect())
        }
        Value::DateTime(nanos) | Value::Instant(nanos) | Value::Duration(nanos) => Value::Int(*nanos),
        Value::Time(nanos) => Value::Int((*nanos).into()),
        Value::Uuid(n) => Value::Bytes(n.to_be_bytes().to_vec().into()),
        _ => return None,
    };
    Some(tuple(OF_TYPE, [Value::text(name(value)?.as_bytes()), content]))
}

fn tuple<const N: usize>(start: &[u8], items: [Value<'_>; N]) -> Vec<u8> {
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
        return Some(tuple(&[], [Value::Int(truncated)]));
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
    if floor.unsigned_abs() < 1 << 53 {
        let nearest: f64 = digits.parse().ok()?;
        let numerator = floor.wrapping_mul(unit).wrapping_add(rest);
        below = match compare(nearest, numerator, unit) {
            Ordering::Equal => return Some(tuple(&[], [Value::Float(nearest)])),
            Ordering::Greater => Value::Float(nearest.next_down()),
            Ordering::Less => Value::Float(nearest),
        };
    }
    Some(tuple(ANNOTATED, [below, Value::text(format!("{rest:0places$}").as_bytes())]))
}

/// Like [`of_decimal`], but works digit by digit, for numbers that do not fit in 128 bits.
fn of_wide_decimal(digits: &str) -> Option<Vec<u8>> {
    let is_negative = digits.starts_with('-');
    let magnitude = digits.strip_prefix('-').unwrap_or(digits);
    let (whole, fraction) = magnitude.split_once('.').unwrap_or((magnitude, ""));
    let fraction = fraction.trim_end_matches('0');
    if digits.len() > MAX_DIGITS || !whole.bytes().chain(fraction.bytes()).all(|digit| digit.is_ascii_digit()) {
        return None;
    }

    // The floor of a negative number with a fraction is its whole part minus 1. The remainder is the complement of the fraction.
    let is_beyond = is_negative && !fraction.is_empty();
    let complement = |(at, digit): (usize, u8)| b'9' + u8::from(at + 1 == fraction.len()) - (digit - b'0');
    let rest: Vec<u8> =
        if is_beyond { fraction.bytes().enumerate().map(complement).collect() } else { fraction.into() };

    let mut floor = vec![0; whole.len() / 2 + 1];
    let steps = whole.bytes().map(|digit| (10, digit - b'0')).chain([(1, is_beyond.into())]);
    for (factor, add) in steps {
        let mut carry = u32::from(add);
        for byte in floor.iter_mut().rev() {
            let sum = u32::from(*byte) * factor + carry;
            *byte = sum as u8;
            carry = sum >> 8;
        }
    }

    let mut below = Vec::new();
    let nearest = digits.parse::<f64>().ok()?;
    number(is_negative, super::trimmed(&floor), &mut below);
    if !fraction.is_empty() && whole.parse::<u64>().is_ok_and(|n| n + u64::from(is_beyond) < 1 << 53) {
        // A float has at most 1074 decimal places.
        let exact = format!("{:.1074}", nearest.abs());
        let (float_whole, float_fraction) = exact.split_once('.')?;
        let float = (float_whole.parse::<u64>().ok()?, float_fraction.trim_end_matches('0'));
        let decimal = (whole.parse().ok()?, fraction);
        let order = if is_negative { decimal.cmp(&float) } else { float.cmp(&decimal) };
        below = match order {
            Ordering::Equal => return Some(tuple(&[], [Value::Float(nearest)])),
            Ordering::Greater => tuple(&[], [Value::Float(nearest.next_down())]),
            Ordering::Less => tuple(&[], [Value::Float(nearest)]),
        };
    }
    Some(if rest.is_empty() { below } else { tuple(&[ANNOTATED, &below].concat(), [Value::text(&rest)]) })
}

/// Compares `nearest` exactly with `numerator / denominator`. `nearest` must be the float closest to that fraction, and
/// below 2^53. The two cross products may overflow and wrap, but they differ by at most half of the denominator, so
/// their wrapping difference is exact.
fn compare(nearest: f64, numerator: i128, denominator: i128) -> Ordering {
    let bits = nearest.to_bits();
    let mantissa = i128::from(bits & ((1 << 52) - 1) | 1 << 52);
    let shift = 1075 - (bits >> 52 & 0x7ff) as i32;
    let signed = if nearest < 0.0 { -mantissa } else { mantissa };

    let left = (signed << (-shift).max(0)).wrapping_mul(denominator);
    let right = numerator.checked_shl(shift.max(0) as u32).unwrap_or(0);
    left.wrapping_sub(right).cmp(&0)
}
