//! The plain keys that sort like dates, times, Decimals and UUIDs. They equal those that `_codec/keys.py` makes for such values
//! without a tag, as for an instance of a subclass.

use std::cmp::Ordering;

use gristmill_engine::row::{Value, calendar, start_of};

use super::{ANNOTATED, OF_TYPE};
use crate::python::codec::marshal::mark;
use crate::python::codec::tags;

/// Most digits of a Decimal after its point.
const MAX_PLACES: usize = 38;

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
        Value::Decimal(digits) => return of_decimal(digits),
        Value::Date(days) => {
            let [year, month, day, ..] = calendar(start_of(*days)).ok()?;
            let digits =
                |n: i32, places: u32| (0..places).rev().map(move |place| b'0' + (n / 10i32.pow(place) % 10) as u8);
            Value::Text(
                digits(year, 4).chain(*b"-").chain(digits(month, 2)).chain(*b"-").chain(digits(day, 2)).collect(),
            )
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
    items.iter().for_each(|item| tags::write(item, mark::TUPLE, &mut out));
    out
}

/// An equal integer or float if there is one. Otherwise the greatest of these below the number, with its fraction.
fn of_decimal(digits: &str) -> Option<Vec<u8>> {
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    let (truncated, fraction) = (whole.parse::<i128>().ok()?, fraction.trim_end_matches('0'));
    if fraction.is_empty() {
        return Some(tuple(&[], [Value::Int(truncated)]));
    }
    let places = fraction.len();
    let (unit, rest) =
        (10i128.pow(Some(places).filter(|n| *n <= MAX_PLACES)? as u32), fraction.parse::<u128>().ok()? as i128);
    let (floor, rest) =
        if whole.starts_with('-') { (truncated.checked_sub(1)?, unit - rest) } else { (truncated, rest) };
    let mut below = Value::Int(floor);
    if floor.unsigned_abs() < 1 << 53 {
        let nearest: f64 = digits.parse().ok()?;
        below = Value::Float(match compare(nearest, floor.wrapping_mul(unit).wrapping_add(rest), unit) {
            Ordering::Equal => return Some(tuple(&[], [Value::Float(nearest)])),
            Ordering::Greater => nearest.next_down(),
            Ordering::Less => nearest,
        });
    }
    Some(tuple(ANNOTATED, [below, Value::text(format!("{rest:0places$}").as_bytes())]))
}

/// Compares a float below 2^53 with the fraction that it is nearest to. Both products may wrap, but they differ by at most
/// half of the denominator, so their difference is exact.
fn compare(nearest: f64, numerator: i128, denominator: i128) -> Ordering {
    let bits = nearest.to_bits();
    let (mantissa, shift) = (i128::from(bits & ((1 << 52) - 1) | 1 << 52), 1075 - (bits >> 52 & 0x7ff) as i32);
    let own = (if nearest < 0.0 { -mantissa } else { mantissa } << (-shift).max(0)).wrapping_mul(denominator);
    own.wrapping_sub(numerator.checked_shl(shift.max(0) as u32).unwrap_or(0)).cmp(&0)
}
