//! Compares two cells of one type directly, which is quicker than encoding them with an [`Order`](super::Order).

use std::cmp::Ordering;

use crate::row::Value;

/// The order of two cells. Null is the least value, and NaN the greatest number. `None` if the cells have different
/// types, or contain other values.
#[inline(always)]
pub fn compare_scalars(a: &Value<'_>, b: &Value<'_>) -> Option<Ordering> {
    match (a, b) {
        (Value::Int(a), Value::Int(b)) => Some(a.cmp(b)),
        (Value::Float(a), Value::Float(b)) => Some(a.partial_cmp(b).unwrap_or_else(|| a.is_nan().cmp(&b.is_nan()))),
        _ => compare_others(a, b),
    }
}

fn compare_others(a: &Value<'_>, b: &Value<'_>) -> Option<Ordering> {
    Some(match (a, b) {
        (Value::Null, Value::Null) => Ordering::Equal,
        (Value::Null, _) => Ordering::Less,
        (_, Value::Null) => Ordering::Greater,
        (Value::Bool(a), Value::Bool(b)) => a.cmp(b),
        (Value::Decimal(a), Value::Decimal(b)) => compare_decimals(a, b),
        (Value::Text(a), Value::Text(b)) | (Value::Bytes(a), Value::Bytes(b)) => a.cmp(b),
        (Value::Uuid(a), Value::Uuid(b)) => a.cmp(b),
        (Value::Date(a), Value::Date(b)) => a.cmp(b),
        (Value::Time(a), Value::Time(b)) => a.cmp(b),
        (Value::DateTime(a), Value::DateTime(b))
        | (Value::Instant(a) | Value::Zoned(a, _), Value::Instant(b) | Value::Zoned(b, _))
        | (Value::Duration(a), Value::Duration(b)) => a.cmp(b),
        _ => return None,
    })
}

fn compare_decimals(a: &str, b: &str) -> Ordering {
    let (a_is_negative, a_magnitude) = sign_and_magnitude(a);
    let (b_is_negative, b_magnitude) = sign_and_magnitude(b);
    match (a_is_negative, b_is_negative) {
        (false, false) => a_magnitude.cmp(&b_magnitude),
        (true, true) => b_magnitude.cmp(&a_magnitude),
        (false, true) => Ordering::Greater,
        (true, false) => Ordering::Less,
    }
}

/// Whether a decimal is below zero, and a tuple that sorts as its magnitude does.
fn sign_and_magnitude(digits: &str) -> (bool, (usize, &str, &str)) {
    let magnitude = digits.trim_start_matches('-');
    let (whole, fraction) = magnitude.split_once('.').unwrap_or((magnitude, ""));
    let whole = whole.trim_start_matches('0');
    let fraction = fraction.trim_end_matches('0');

    let is_zero = whole.is_empty() && fraction.is_empty();
    let is_negative = digits.starts_with('-') && !is_zero;
    (is_negative, (whole.len(), whole, fraction))
}
