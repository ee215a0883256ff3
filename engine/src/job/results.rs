//! Compares the outputs of two runs. Ignores the differences that two runs of a correct job may have: the order of
//! lines, the order of the fields of JSON objects, and the last digits of floats.

use std::collections::{BTreeMap, VecDeque};

/// Relative tolerance for comparing floats. For magnitudes below 1 it is used as an absolute tolerance, because a sum
/// near zero still has the rounding errors of its larger terms.
const TOLERANCE: f64 = 1e-9;
/// Floats with at least this many digits may differ by one in their last digit, because they may have been rounded
/// differently.
const ROUNDED_DIGITS: usize = 3;

/// Whether two outputs have the same lines.
pub fn are_same(first: &str, second: &str) -> bool {
    if first == second {
        return true;
    }
    let same_line_count = first.lines().count() == second.lines().count();
    same_line_count && only_in(first, second).next().is_none()
}

/// The lines of `text` that have no counterpart in `other`.
pub fn only_in<'o>(text: &'o str, other: &str) -> impl Iterator<Item = &'o str> + use<'o> {
    let mut counts = BTreeMap::<&str, usize>::new();
    for line in other.lines() {
        *counts.entry(line).or_default() += 1;
    }

    let mut unmatched = Vec::new();
    for line in text.lines() {
        match counts.get_mut(line) {
            Some(count) if *count > 0 => *count -= 1,
            _ => unmatched.push(line),
        }
    }

    // Sort these lines like the candidates, so that the matching candidate is usually the first one tried.
    unmatched.sort_unstable();
    let mut candidates = BTreeMap::<Vec<String>, VecDeque<Vec<Number>>>::new();
    for (line, count) in counts {
        for _ in 0..count {
            let (texts, numbers) = parsed(line);
            candidates.entry(texts).or_default().push_back(numbers);
        }
    }

    unmatched.into_iter().filter(move |line| {
        let (texts, numbers) = parsed(line);
        let Some(candidates) = candidates.get_mut(&texts) else { return true };
        let are_near = |candidate: &Vec<Number>| numbers.iter().zip(candidate).all(|(a, b)| a.is_near(b));
        let Some(index) = candidates.iter().position(are_near) else { return true };
        candidates.remove(index);
        false
    })
}

/// The numbers of a line, and the texts around them.
fn parsed(line: &str) -> (Vec<String>, Vec<Number>) {
    let cells: Vec<_> = line.split('\t').map(with_sorted_fields).collect();
    let line = cells.join("\t");
    let mut texts = Vec::new();
    let mut numbers = Vec::new();
    let mut rest = &*line;

    while let Some(digit) = rest.find(|c: char| c.is_ascii_digit()) {
        let start = if rest[..digit].ends_with('-') { digit - 1 } else { digit };
        let end_of_digits = |from: usize| {
            let after_digits = rest[from..].trim_start_matches(|c| matches!(c, '0'..='9' | '.'));
            rest.len() - after_digits.len()
        };
        let mut end = end_of_digits(digit);
        let has_exponent = matches!(rest.as_bytes()[end..], [b'e' | b'E', b'+' | b'-', b'0'..=b'9', ..]);
        if has_exponent {
            end = end_of_digits(end + "e+".len());
        }
        texts.push(rest[..start].into());
        numbers.push(Number::new(&rest[start..end]));
        rest = &rest[end..];
    }

    texts.push(rest.into());
    (texts, numbers)
}

fn with_sorted_fields(text: &str) -> String {
    if !text.contains('{') {
        return text.into();
    }

    let Ok(mut value) = text.parse::<serde_json::Value>() else { return text.into() };
    value.sort_all_objects();
    value.to_string()
}

struct Number {
    text: String,
    /// NaN if the text is not a valid number, such as an IP address.
    value: f64,
    /// The place value of a float's last digit; `None` for an integer.
    unit: Option<f64>,
    digits: usize,
}

impl Number {
    fn new(text: &str) -> Self {
        let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
        let decimals = mantissa.split_once('.').map_or(0, |(_, decimals)| decimals.len());
        let has_exponent = mantissa != text;
        let is_float = decimals > 0 || has_exponent;
        let exponent: f64 = exponent.parse().unwrap_or(0.0);
        let unit = if is_float { Some(10f64.powf(exponent - decimals as f64)) } else { None };
        let digits = mantissa.bytes().filter(u8::is_ascii_digit).count();
        Self { text: text.into(), value: text.parse().unwrap_or(f64::NAN), unit, digits }
    }

    fn is_near(&self, other: &Self) -> bool {
        if self.text == other.text {
            return true;
        }

        let unit = match (self.unit, other.unit) {
            (Some(a), Some(b)) => a.min(b),
            (Some(unit), None) | (None, Some(unit)) => unit,
            (None, None) => return false,
        };
        let rounding = if self.digits.max(other.digits) >= ROUNDED_DIGITS { 1.5 * unit } else { 0.0 };
        let tolerance = rounding.max(TOLERANCE * self.value.abs().max(1.0));
        (self.value - other.value).abs() <= tolerance
    }
}

#[cfg(test)]
mod tests {
    use super::are_same;

    #[test]
    fn only_order_and_rounding_may_differ() {
        for (first, second, expected) in [
            ("a\t1\nb\t2\n", "b\t2\na\t1\n", true),
            ("a\na\nb\n", "a\nb\nb\n", false),
            ("a\n", "a\na\n", false),
            ("é\t0.6000000000000001\n", "é\t0.6\n", true),
            ("a\t-5.551115123125783e-17\n", "a\t0.0\n", true),
            ("a\t1.23457e+06\n", "a\t1.23456e+06\n", true),
            ("a\t2.67\n", "a\t2.68\n", true),
            ("a\t2.99999\n", "a\t3\n", true),
            ("a\t2.67\n", "a\t2.69\n", false),
            ("a\t1.5\n", "a\t1.6\n", false),
            ("a\t1.5\n", "b\t1.5\n", false),
            ("a\t-1.25\n", "a\t1.25\n", false),
            ("12345678901234567890\n", "12345678901234567891\n", false),
            ("10.0.1.12\n", "10.0.1.13\n", false),
            ("0.3 1\n0.30000000000000004 2\n", "0.3 2\n0.30000000000000004 1\n", true),
            ("a\t{\"x\": 1, \"y\": 2}\n", "a\t{\"y\": 2, \"x\": 1}\n", true),
            ("a\t{\"x\": 1, \"y\": 2}\n", "a\t{\"y\": 1, \"x\": 2}\n", false),
            ("a\t[1, 2]\n", "a\t[2, 1]\n", false),
        ] {
            assert_eq!([are_same(first, second), are_same(second, first)], [expected; 2], "{first:?} and {second:?}");
        }
    }
}
