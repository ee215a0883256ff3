//! Human-readable byte sizes and counts. Parses sizes such as `512MiB` or `2g`. Formats sizes with a rounded value and
//! a unit, and counts with thousands separators.

use std::fmt;
use std::str::FromStr;

/// A size in bytes, parsed from a number with an optional unit: `4096`, `64k`, `1.5GiB`. As in coreutils, K, M, G and
/// T, alone or followed by `iB`, are powers of 1024, whereas KB, MB, GB and TB are powers of 1000.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Size(pub u64);

impl FromStr for Size {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let fail = || format!("'{text}' is not a size; write it as 512MiB, 2g or 1048576");
        let digits = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
        let (number, unit) = text.split_at(digits);
        let unit = unit.trim_start().to_ascii_lowercase();
        let (prefix, base) = match unit.as_str() {
            "" | "b" => ("", 1),
            other => match (other.strip_suffix("ib"), other.strip_suffix('b')) {
                (Some(prefix), _) => (prefix, 1024),
                (None, Some(prefix)) => (prefix, 1000),
                (None, None) => (other, 1024),
            },
        };

        let prefixes = ["", "k", "m", "g", "t"];
        let power = prefixes.iter().position(|known| *known == prefix).ok_or_else(fail)?;
        let factor = u64::pow(base, power as u32);
        let bytes = match number.parse::<u64>() {
            Ok(whole) => whole.checked_mul(factor),
            Err(_) => {
                let fractional: f64 = number.parse().map_err(|_| fail())?;
                let bytes = fractional * factor as f64;
                if bytes < u64::MAX as f64 { Some(bytes as u64) } else { None }
            }
        };
        bytes.filter(|n| *n > 0).map(Self).ok_or_else(fail)
    }
}

impl fmt::Display for Size {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self(bytes) = *self;
        if bytes == 1 {
            return f.write_str("1 byte");
        }
        if bytes < 1024 {
            return write!(f, "{bytes} bytes");
        }

        let units = ["bytes", "KiB", "MiB", "GiB", "TiB"];
        let power = (bytes.ilog(1024) as usize).min(units.len() - 1);
        let unit = units[power];
        let amount = bytes as f64 / u64::pow(1024, power as u32) as f64;
        if amount < 10.0 { write!(f, "{amount:.1} {unit}") } else { write!(f, "{amount:.0} {unit}") }
    }
}

/// Formats a number with commas as thousands separators.
pub fn grouped(n: u64) -> String {
    let digits = n.to_string();
    let mut out = String::new();
    for (i, digit) in digits.chars().enumerate() {
        let starts_group = (digits.len() - i).is_multiple_of(3);
        if i > 0 && starts_group {
            out.push(',');
        }
        out.push(digit);
    }
    out
}

/// Like [`grouped`], for a number that may be negative.
pub fn signed(n: i64) -> String {
    let sign = if n < 0 { "-" } else { "" };
    format!("{sign}{}", grouped(n.unsigned_abs()))
}

/// A count followed by its noun in singular or plural: `1 part`, `2 parts`.
pub fn counted(n: u64, thing: &str) -> String {
    let plural = if n == 1 { "" } else { "s" };
    format!("{} {thing}{plural}", grouped(n))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_parse_with_and_without_units() {
        let cases = [
            ("1", 1),
            ("4096", 4096),
            ("10b", 10),
            ("1k", 1024),
            ("1KiB", 1024),
            ("1kB", 1000),
            ("256MiB", 256 << 20),
            ("256 MiB", 256 << 20),
            ("1g", 1 << 30),
            ("1.5G", 3 << 29),
            ("2T", 2 << 40),
            ("18446744073709551615", u64::MAX),
        ];
        for (text, bytes) in cases {
            assert_eq!(text.parse(), Ok(Size(bytes)), "{text}");
        }
        for not in ["", "0", "k", "-1", "1x", "1.2.3", "1 k b", "18446744073709551616", "99999999T", "0.1", "MiB", "é"]
        {
            assert!(not.parse::<Size>().is_err(), "{not}");
        }
    }

    #[test]
    fn sizes_are_rounded_and_counts_grouped() {
        let sizes = [(0, "0 bytes"), (1, "1 byte"), (1023, "1023 bytes"), (1024, "1.0 KiB"), (15 << 20, "15 MiB")];
        for (bytes, text) in sizes {
            assert_eq!(Size(bytes).to_string(), text);
        }
        assert_eq!(Size(u64::MAX).to_string(), "16777216 TiB");
        for (n, text) in [(0, "0 parts"), (1, "1 part"), (999, "999 parts"), (1_234_567, "1,234,567 parts")] {
            assert_eq!(counted(n, "part"), text);
        }
    }
}
