//! The sort orders of the app `sort`. Each order encodes a key into bytes that compare in that order. Keys compare as
//! in GNU `sort` with `LC_ALL=C`, except that numbers may have a plus sign, an exponent or a unit, and that
//! `ignore-case` works for all languages.

use std::borrow::Cow;
use std::str::FromStr;

use super::version;
use crate::sort::key_encoding::{Number, digits, invert, text};

/// The order of a key: the interpretation of its text, and the direction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Order {
    /// Interpretation of the key's text.
    pub(super) kind: Kind,
    /// Compare letters as upper case.
    pub(super) ignore_case: bool,
    /// Descending order.
    pub(super) reverse: bool,
}

/// Interpretation of a key's text.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Kind {
    /// Plain text, compared byte by byte.
    #[default]
    Text,
    /// A decimal number, which may have an exponent or a unit.
    Number,
    /// A decimal number with a unit, such as 2K or 1.5G. Units are compared before numbers.
    Size,
    /// A name with numbers in it, such as v1.10.
    Version,
}

/// The first byte of the encoding of a size without a unit. Units of negative sizes lie below it, the others above.
const NO_UNIT: u8 = 0x80;
const MAX_EXPONENT: i64 = 1_000_000_000_000_000;

/// The name of each ordering option, as in the flags, and its letter in GNU `sort`.
const NAMES: [(&str, char); 5] =
    [("numeric", 'n'), ("human", 'h'), ("version", 'V'), ("ignore-case", 'f'), ("reverse", 'r')];

impl FromStr for Order {
    type Err = String;

    /// Parses names separated by `:`, or letters, as in `numeric:reverse` or `nr`.
    fn from_str(text: &str) -> Result<Self, String> {
        let mut order = Self::default();
        for word in text.split(':') {
            let letters = match NAMES.iter().find(|(name, _)| *name == word) {
                Some((_, letter)) => letter.to_string(),
                None => word.into(),
            };
            let are_all_added = letters.chars().all(|letter| order.add(letter));
            if letters.is_empty() || !are_all_added {
                return Err(format!(
                    "'{text}' is not an order; write numeric (n), human (h) or version (V), with ignore-case (f) or \
                     reverse (r), as in numeric:reverse or nr"
                ));
            }
        }
        Ok(order)
    }
}

impl Order {
    /// Sets the option that has this letter. Returns false if the letter is unknown or repeated, or conflicts with an
    /// option that is already set.
    fn add(&mut self, letter: char) -> bool {
        let before = *self;
        match letter {
            'n' => self.kind = Kind::Number,
            'h' => self.kind = Kind::Size,
            'V' => self.kind = Kind::Version,
            'f' => self.ignore_case = true,
            'r' => self.reverse = true,
            _ => return false,
        }

        let is_new = *self != before;
        let replaces_kind = before.kind != Kind::Text && self.kind != before.kind;
        is_new && !replaces_kind
    }

    /// Whether keys are compared as numbers.
    pub(super) fn is_numeric(self) -> bool {
        matches!(self.kind, Kind::Number | Kind::Size)
    }

    /// Whether a numeric sort would read this key as a different number than the user probably means, as with `1,5`,
    /// `$3` or `40-`. A unit after the number is not a problem.
    pub(super) fn misreads(self, key: &[u8]) -> bool {
        let key = key.trim_ascii();
        if !self.is_numeric() || key.is_empty() {
            return false;
        }
        let key = key.strip_prefix(b"+").unwrap_or(key);
        let rest = Number::parse(key).rest;
        let has_digit = |text: &[u8]| text.iter().any(u8::is_ascii_digit);
        let has_exponent = self.kind == Kind::Number && exponent(rest).is_some();
        let parsed = &key[..key.len() - rest.len()];
        let has_trailing_minus = rest == b"-";
        if !has_digit(parsed) || has_trailing_minus {
            return true;
        }
        has_digit(rest) && !has_exponent
    }

    /// Appends the encoding of a key.
    pub(super) fn encode(self, key: &[u8], out: &mut Vec<u8>) {
        let start = out.len();
        // Do not change the case for `Kind::Number`: `2M` has a unit, but `2m` does not.
        let key = if self.ignore_case && self.kind != Kind::Number { upper_case(key) } else { key.into() };
        match self.kind {
            Kind::Text => text(&key, out),
            Kind::Number => number(after_blanks(&key), out),
            Kind::Size => size(&Number::parse(after_blanks(&key)), out),
            Kind::Version => version::encode(&key, out),
        }

        if self.reverse {
            invert(&mut out[start..]);
        }
    }
}

fn upper_case(key: &[u8]) -> Cow<'_, [u8]> {
    if key.is_ascii() {
        return key.to_ascii_uppercase().into();
    }

    let mut upper = Vec::with_capacity(key.len());
    for part in key.utf8_chunks() {
        // As in GNU sort, a letter stays unchanged if its upper case is several letters, as with ß.
        let to_upper = |c: char| {
            let mut letters = c.to_uppercase();
            if letters.len() == 1 { letters.next().unwrap_or(c) } else { c }
        };

        let text: String = part.valid().chars().map(to_upper).collect();
        upper.extend_from_slice(text.as_bytes());
        upper.extend_from_slice(part.invalid());
    }
    upper.into()
}

fn after_blanks(key: &[u8]) -> &[u8] {
    let blanks = key.iter().take_while(|b| matches!(b, b' ' | b'\t' | b'\n')).count();
    &key[blanks..]
}

/// Encodes a number that may have a plus sign, and an exponent or a unit. Text without a number is 0.
fn number(key: &[u8], out: &mut Vec<u8>) {
    let key = match key.strip_prefix(b"+") {
        Some(rest) if !rest.starts_with(b"-") => rest,
        _ => key,
    };

    let number = Number::parse(key);

    let exponent_of_unit = || match unit(number.rest) {
        Some((power_of_1000, is_whole_word)) if is_whole_word => 3 * power_of_1000,
        _ => 0,
    };
    let exponent = exponent(number.rest).unwrap_or_else(exponent_of_unit);
    number.encode(exponent, out);
}

/// Encodes a number with a unit. As in GNU `sort`, units are compared first: 1M comes after 2000K.
fn size(number: &Number<'_>, out: &mut Vec<u8>) {
    let unit = match unit(number.rest) {
        Some((unit, _)) if !number.is_zero() => unit as u8,
        _ => 0,
    };

    let signed_unit = if number.negative { NO_UNIT - unit } else { NO_UNIT + unit };
    out.push(signed_unit);
    number.encode(0, out);
}

/// Parses a unit such as `K` or `KiB` at the start of `text`. Returns its power of 1000 (1 for K, 2 for M), and whether
/// the unit is a whole word, unlike the `K` of `Kelvin`.
fn unit(text: &[u8]) -> Option<(i64, bool)> {
    let (first, rest) = text.split_first()?;
    let unit = b"kKMGTPEZYRQ".iter().position(|unit| unit == first)?;
    let rest = rest.strip_prefix(b"i").unwrap_or(rest);
    let rest = rest.strip_prefix(b"B").unwrap_or(rest);
    let is_whole_word = !rest.first().is_some_and(u8::is_ascii_alphanumeric);
    // Both `k` and `K` are the first power.
    let power = unit.max(1) as i64;
    Some((power, is_whole_word))
}

/// Parses an exponent such as `e-5` at the start of `text`. Its magnitude is capped at 10^15.
fn exponent(text: &[u8]) -> Option<i64> {
    let (sign, text) = match text {
        [b'e' | b'E', b'-', rest @ ..] => (-1, rest),
        [b'e' | b'E', b'+', rest @ ..] | [b'e' | b'E', rest @ ..] => (1, rest),
        _ => return None,
    };
    let (digits, _) = digits(text);
    if digits.is_empty() {
        return None;
    }

    let add = |magnitude: i64, digit: &u8| {
        let appended = magnitude * 10 + i64::from(digit - b'0');
        appended.min(MAX_EXPONENT)
    };
    Some(sign * digits.iter().fold(0, add))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sort::key_encoding;

    #[track_caller]
    fn ascends(order: &str, groups: &[&str]) {
        let order: Order = order.parse().unwrap();
        key_encoding::tests::ascends(|key, out| order.encode(key, out), groups);
    }

    #[test]
    fn numbers_compare_by_their_value() {
        let numbers = [
            "-1e20",
            "-10|-010 a",
            "-9.51",
            "-9.5",
            "-5e-2",
            "0||-x|+-1|0e9",
            "1e-99",
            "0.05|.05",
            "0.5|.5x|5E-1",
            "1| 1|+1|1e|1E+00|1.0E-0|1,200",
            "2|2Kelvin|2 K",
            "9|\t9 a",
            "10|1e1",
            "2000|2K|2kB|2KiB",
            "1M",
            "1.5G",
            "2E",
            "1e99",
        ];
        ascends("numeric", &numbers);
        ascends("nr", &numbers.into_iter().rev().collect::<Vec<_>>());
    }

    #[test]
    fn sizes_compare_by_unit_first() {
        ascends(
            "human",
            &["-1G", "-5K", "-7", "0|0K|none", "3", "900|900m", "2K|2k|2KiB|2.0K", "2000K", "1M", "1.5M", "1G", "1Q"],
        );
    }

    #[test]
    fn versions_compare_by_the_numbers_in_them() {
        let names = [
            "", ".", "..", ".~", ".a.x", ".a2", ".a10", ".bashrc", ".zshrc", "1.0~rc1", "1.0|1.00", "1.0.1", "1.9",
            "1.10", "a~", "a|a0", "a.txt", "a1.txt", "a2.t.gz", "a10.t.gz", "ab", "a-1", "v1.9", "v1.10", "v1.10-1",
        ];
        ascends("version", &names);
    }

    #[test]
    fn case_is_ignored_in_all_languages() {
        ascends("ignore-case", &["apple|APPLE|Apple", "apples", "b", "C", "_", "\u{e9}t\u{e9}|\u{c9}T\u{c9}"]);
        ascends("Vf", &["v1.9|V1.9", "V1.10|v1.10"]);
        ascends("nf", &["2|2m", "3", "2M"]);
    }

    #[test]
    fn orders_are_parsed_from_names_or_letters() {
        let order = |kind, ignore_case, reverse| Ok(Order { kind, ignore_case, reverse });
        assert_eq!("numeric:reverse".parse(), order(Kind::Number, false, true));
        assert_eq!("hr".parse(), order(Kind::Size, false, true));
        assert_eq!("f:version".parse(), order(Kind::Version, true, false));
        for not in ["", ":", "numeric:", "x", "nh", "nn", "rr", "number:up", "Numeric"] {
            assert!(not.parse::<Order>().unwrap_err().contains("numeric:reverse or nr"), "{not}");
        }
    }
}
