//! The limits on a job's counters, which are the same on one machine and on a cluster. A job that exceeds them fails.
//!
//! A cluster keeps the counters in its replicated state, whose records are limited to 1 MiB. The record of a job with
//! steps stores the counters twice. Changing a limit needs a new feature level.

use std::collections::BTreeMap;

use super::Counters;
use crate::error::{Error, excerpt};
use crate::sizes::{Size, grouped};

/// Maximum number of counters in a job.
pub const MAX_COUNTERS: usize = 5_000;
/// Maximum length of a counter's name, in bytes.
pub(crate) const MAX_NAME_BYTES: usize = 1 << 10;
/// Maximum length of all names together, in bytes of JSON.
pub const MAX_NAMES_BYTES: usize = 256 << 10;

/// Adds `n` to a counter. To bound memory, drops new counters and truncates names beyond the limits. It keeps one
/// counter and one character too many, so that [`check`] still detects the excess.
pub fn add(counters: &mut Counters, mut name: String, n: i64) {
    name.truncate(name.ceil_char_boundary(MAX_NAME_BYTES + 1));
    if counters.len() <= MAX_COUNTERS || counters.contains_key(&name) {
        let sum = counters.entry(name).or_default();
        *sum = sum.saturating_add(n);
    }
}

/// Checks the distinct names of a job's counters against the bounds.
///
/// # Errors
/// [`Error::Counters`] names the bound that is exceeded.
pub fn check(names: impl IntoIterator<Item = impl AsRef<str>>) -> Result<(), Error> {
    let mut bytes = 0;
    for (index, name) in names.into_iter().enumerate() {
        let name = name.as_ref();
        bytes += name.bytes().map(bytes_in_json).sum::<usize>();
        let what = if name.len() > MAX_NAME_BYTES {
            format!("a counter whose name has more than {} bytes", grouped(MAX_NAME_BYTES as u64))
        } else if index == MAX_COUNTERS {
            format!("more than {} counters", grouped(MAX_COUNTERS as u64))
        } else if bytes > MAX_NAMES_BYTES {
            format!("counters whose names have more than {} together", Size(MAX_NAMES_BYTES as u64))
        } else {
            continue;
        };
        return Err(Error::Counters { what, example: excerpt(name.as_bytes()) });
    }
    Ok(())
}

/// Maximum size of this byte once it is escaped in a JSON string.
fn bytes_in_json(byte: u8) -> usize {
    match byte {
        ..b' ' => r"\u0000".len(),
        b'"' | b'\\' => 2,
        _ => 1,
    }
}

/// Reinterprets the signed counters as `u64` (two's complement), which is how task results store them.
pub fn to_bits(counters: Counters) -> BTreeMap<String, u64> {
    cast(counters, i64::cast_unsigned)
}

/// The inverse of [`to_bits`].
pub fn from_bits(counters: BTreeMap<String, u64>) -> Counters {
    cast(counters, u64::cast_signed)
}

/// Converts the values of a map. Avoids `collect`, which sorts the entries and so would compile another copy of the
/// sort for each type.
fn cast<A, B>(counters: BTreeMap<String, A>, cast: fn(A) -> B) -> BTreeMap<String, B> {
    let mut converted = BTreeMap::new();
    for (name, n) in counters {
        converted.insert(name, cast(n));
    }
    converted
}

/// The counter that holds the result of a Dataset's `count` on a cluster. The job's records are only the counts of its
/// tasks. Mirrors `COUNTED_RECORDS` in python/gristmill/_operators/combine.py.
pub const COUNTED_RECORDS: &str = "gristmill:records counted";

/// Whether a counter serves Gristmill itself, and so means nothing to people.
pub fn is_internal(name: &str) -> bool {
    name.starts_with("gristmill:") || name.starts_with("gristmill calls ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_bound_holds_exactly() {
        for (number, bytes, pad, error) in [
            (MAX_COUNTERS, 8, "x", ""),
            (MAX_COUNTERS + 9, 8, "x", "more than 5,000 counters"),
            (256, MAX_NAME_BYTES, "x", ""),
            (257, MAX_NAME_BYTES, "x", "more than 256 KiB together"),
            (50, MAX_NAME_BYTES, "\0", "together"),
            (1, MAX_NAME_BYTES + 1, "x", "more than 1,024 bytes"),
            (1, MAX_NAME_BYTES, "\u{e9}", "more than 1,024 bytes"),
        ] {
            let mut counters = Counters::new();
            (0..number).for_each(|n| add(&mut counters, format!("{n:04}{}", pad.repeat(bytes - 4)), 1));
            let said = check(counters.keys()).err().map(|e| e.to_string()).unwrap_or_default();
            assert!(said.contains(error) && said.is_empty() == error.is_empty(), "{number} of {bytes}: {said}");
        }
    }
}
