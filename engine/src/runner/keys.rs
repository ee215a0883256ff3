//! Partitions and orders text keys like Hadoop's partitioners and comparators.
//!
//! The engine sorts keys by their raw bytes and knows nothing about fields. Each key is therefore encoded as the number
//! of the part (0 to 4 bytes, as the number of parts requires), then a sort key. The sort key is the key itself, or its
//! fields in an encoding whose byte order is the comparator's order. In the second case the value carries the original
//! key, and keys that compare equal form one group, within which Hadoop leaves the order unspecified.
//!
//! Sources: Hadoop's `HashPartitioner` over `Text.hashCode`, `KeyFieldBasedPartitioner`, `KeyFieldBasedComparator` and
//! `KeyFieldHelper`.

use crate::sort::key_encoding::{Number, invert, text};

/// A byte range of a key, in Hadoop's syntax `-k f[.c][nr][,f[.c][nr]]`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeySpec {
    /// The first field of the range, counted from 1.
    pub first_field: usize,
    /// The first byte within that field, counted from 1.
    pub first_byte: usize,
    /// The last field of the range; `None` means the end of the key.
    pub last_field: Option<usize>,
    /// The last byte within that field; `None` is the end of the field.
    pub last_byte: Option<usize>,
    /// Compared as a number.
    pub numeric: bool,
    /// Compared in descending order.
    pub reverse: bool,
}

impl KeySpec {
    /// Selects the first `fields` fields.
    pub fn fields(fields: usize) -> Self {
        Self {
            first_field: 1,
            first_byte: 1,
            last_field: Some(fields),
            last_byte: None,
            numeric: false,
            reverse: false,
        }
    }

    /// The bytes of `key` that this selects; `None` if the key has too few fields or bytes.
    fn select<'k>(&self, key: &'k [u8], separator: &[u8]) -> Option<&'k [u8]> {
        // As in Hadoop, the first byte may lie beyond its field.
        let (field, _) = nth_field(key, separator, self.first_field)?;
        let start = field.saturating_add(self.first_byte - 1);
        if start >= key.len() {
            return None;
        }

        let end = match self.last_field {
            None => key.len(),
            Some(last) => match (nth_field(key, separator, last), self.last_byte) {
                (None, _) => key.len(),
                (Some((offset, len)), None) => (offset + len).min(key.len()),
                (Some((offset, _)), Some(byte)) => offset.saturating_add(byte).min(key.len()),
            },
        };
        key.get(start..end)
    }
}

/// The offset and the length of field `n` of a key. Fields are counted from 1.
///
/// As in Hadoop, the search for the next separator starts one byte after the start of the last one. With separators of
/// several bytes, all fields but the first therefore begin or end too late. This quirk must be kept, because it decides
/// which part a key goes to.
fn nth_field(key: &[u8], separator: &[u8], n: usize) -> Option<(usize, usize)> {
    let mut offset = 0;
    let mut search_from = 0;
    for _ in 1..n {
        let len = find(&key[search_from..], separator)?;
        offset += len + separator.len();
        search_from += len + 1;
    }

    let len = find(&key[search_from..], separator).unwrap_or(key.len() - search_from);
    Some((offset, len))
}

/// Offset of the first `separator`.
pub(crate) fn find(bytes: &[u8], separator: &[u8]) -> Option<usize> {
    match *separator {
        [] => None,
        [byte] => memchr::memchr(byte, bytes),
        _ => memchr::memmem::find(bytes, separator),
    }
}

/// How keys are assigned to parts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Partition {
    /// By the hash of the whole key, like Hadoop's `HashPartitioner` over `Text`.
    #[default]
    Whole,
    /// By the hash of some of the key's fields, like `KeyFieldBasedPartitioner`.
    Fields {
        /// The fields to hash. If there are none, the whole key is hashed as a Java string.
        keys: Vec<KeySpec>,
        /// The separator between fields.
        separator: Vec<u8>,
    },
}

impl Partition {
    pub(crate) fn of(&self, key: &[u8], parts: u32) -> u32 {
        let hash = match self {
            Self::Whole => hash_bytes(1, key),
            Self::Fields { keys, .. } if keys.is_empty() => java_hash(key),
            Self::Fields { keys, separator } => {
                let fields = keys.iter().filter_map(|spec| spec.select(key, separator));
                fields.fold(0, hash_bytes)
            }
        };
        let non_negative = hash & 0x7fff_ffff;
        non_negative % parts.max(1)
    }
}

/// `31 h + b` over signed bytes, like Java's `WritableComparator.hashBytes`.
#[inline]
fn hash_bytes(seed: u32, bytes: &[u8]) -> u32 {
    let step = |hash: u32, b: &u8| hash.wrapping_mul(31).wrapping_add(*b as i8 as u32);
    bytes.iter().fold(seed, step)
}

/// Java's `String.hashCode`, which hashes UTF-16 units.
fn java_hash(key: &[u8]) -> u32 {
    let text = String::from_utf8_lossy(key);
    text.encode_utf16().fold(0, |hash: u32, unit| hash.wrapping_mul(31).wrapping_add(u32::from(unit)))
}

/// The order of keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Comparator {
    /// By their raw bytes.
    #[default]
    Bytes,
    /// By some of their fields, the most important first, like `KeyFieldBasedComparator`.
    Fields {
        /// The fields to compare, and how. If there are none, all keys compare equal.
        keys: Vec<KeySpec>,
        /// The separator between fields.
        separator: Vec<u8>,
    },
}

impl Comparator {
    /// Appends a sort key, whose byte order is the order of this comparator.
    pub(crate) fn encode(&self, key: &[u8], out: &mut Vec<u8>) {
        let Self::Fields { keys, separator } = self else { return out.extend_from_slice(key) };
        for spec in keys {
            let start = out.len();
            match spec.select(key, separator) {
                // A missing field sorts before all others.
                None => out.push(0),
                Some(field) => {
                    out.push(1);
                    if spec.numeric { number(field, out) } else { text(field, out) }
                }
            }

            if spec.reverse {
                invert(&mut out[start..]);
            }
        }
    }
}

/// Encodes a field that is compared as a number: blanks, a minus, digits, a dot, digits.
///
/// As in Hadoop, fields with the same numeric value can still compare unequal. Examples are 7 and 07, 7kg and 7lb, or
/// two non-numeric texts, which both have the value 0. If they compared equal, the lines of different keys would be
/// interleaved. Text after a blank is ignored.
fn number(field: &[u8], out: &mut Vec<u8>) {
    let number = Number::parse(field.trim_ascii_start());
    number.encode(0, out);
    if number.is_whole() {
        let unsigned = field.strip_prefix(b"-").unwrap_or(field);
        let first_byte = unsigned.first().copied().unwrap_or(0);
        out.push(first_byte);
    }

    let suffix: &[u8] = match number.rest {
        [b' ' | b'\t', ..] => b" ",
        rest => rest,
    };
    text(suffix, out);
}

/// Bytes that a part number takes in a job of `parts` parts.
pub(crate) fn width(parts: u32) -> usize {
    match parts {
        0..=1 => 0,
        2..=0x100 => 1,
        0x101..=0x1_0000 => 2,
        _ => 4,
    }
}

/// Decodes the part number from the first `width` bytes of a key.
pub(crate) fn part_before(key: &[u8], width: usize) -> u32 {
    key.iter().take(width).fold(0, |part, byte| part << 8 | u32::from(*byte))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sort::key_encoding::tests::ascends;

    fn spec(first: (usize, usize), last: Option<(usize, Option<usize>)>, flags: &str) -> KeySpec {
        KeySpec {
            first_field: first.0,
            first_byte: first.1,
            last_field: last.map(|l| l.0),
            last_byte: last.and_then(|l| l.1),
            numeric: flags.contains('n'),
            reverse: flags.contains('r'),
        }
    }

    #[test]
    fn partitions_match_hadoop() {
        // h = 31 h + b from 1, worked out by hand: "a" is 31 + 97 = 128, "ab" 128 * 31 + 98 = 4066.
        assert_eq!(Partition::Whole.of(b"a", 1000), 128);
        assert_eq!(Partition::Whole.of(b"ab", 1_000_000), 4066);
        assert_eq!(Partition::Whole.of(b"", 10), 1);
        // Bytes are signed: 0xff is -1, and 31 - 1 is 30.
        assert_eq!(Partition::Whole.of(&[0xff], 1000), 30);
        let by = |keys: &[KeySpec]| Partition::Fields { keys: keys.to_vec(), separator: b".".to_vec() };
        // Without key specs, the whole key is hashed like Java's `String.hashCode`: "ab" is 97 * 31 + 98.
        assert_eq!(by(&[]).of(b"ab", 1_000_000), 3105);
        assert_eq!(by(&[]).of(b"", 10), 0);
        assert_eq!(by(&[]).of("é".as_bytes(), 1000), 0xe9);
        // The hash of fields starts from 0 instead of 1: "a" is 97.
        assert_eq!(by(&[KeySpec::fields(1)]).of(b"a.b.c", 1000), 97);
        assert_eq!(by(&[KeySpec::fields(2)]).of(b"a.b.c", 1_000_000), (97 * 31 + 46) * 31 + 98);
        assert_eq!(by(&[spec((3, 1), Some((3, None)), "")]).of(b"a.b", 1000), 0, "a field that is not there");
    }

    #[test]
    fn key_specs_select_bytes_of_the_key() {
        let of = |first, last, key: &'static str| {
            spec(first, last, "").select(key.as_bytes(), b".").map(|b| String::from_utf8_lossy(b).into_owned())
        };
        assert_eq!(of((1, 1), None, "11.12.1.2").as_deref(), Some("11.12.1.2"));
        assert_eq!(of((2, 1), Some((2, None)), "11.12.1.2").as_deref(), Some("12"));
        assert_eq!(of((2, 2), Some((3, None)), "11.12.1.2").as_deref(), Some("2.1"));
        assert_eq!(of((2, 1), Some((2, Some(1))), "11.12.1.2").as_deref(), Some("1"));
        assert_eq!(of((2, 1), None, "11.12.1.2").as_deref(), Some("12.1.2"));
        assert_eq!(of((1, 1), Some((9, None)), "a.b").as_deref(), Some("a.b"));
        assert_eq!(of((3, 1), None, "a.b"), None);
        assert_eq!(of((1, 5), None, "abc.defg").as_deref(), Some("defg"), "beyond its field");
        assert_eq!(of((1, usize::MAX), Some((1, Some(usize::MAX))), "abc"), None);
        // The expected values follow the arithmetic of Hadoop's `KeyFieldHelper.getWordLengths` and `getEndOffset`.
        let wide = |n, key: &'static str| spec((n, 1), Some((n, None)), "").select(key.as_bytes(), b"::");
        assert_eq!([wide(1, "a::b::c"), wide(2, "a::b::c"), wide(3, "a::b::c")], [Some(&b"a"[..]), Some(b"b:"), None]);
        assert_eq!([wide(1, "a"), wide(2, "a"), wide(2, "a::b")], [Some(&b"a"[..]), None, Some(b"b")]);
    }

    #[test]
    fn sort_keys_are_in_the_order_of_the_comparator() {
        let ascends = |keys: &[KeySpec], groups: &[&str]| {
            let comparator = Comparator::Fields { keys: keys.to_vec(), separator: b"\t".to_vec() };
            ascends(|key, out| comparator.encode(key, out), groups);
        };
        let whole = |flags| [spec((1, 1), None, flags)];
        ascends(&whole(""), &["", "a", "a\0", "ab", "b"]);
        ascends(&whole("r"), &["b", "ab", "a\0", "a", ""]);
        let numbers = [
            "-20.5", "-3", "-", "0|-0|0.0", "N/A", "apple", "apples", "0.5|.50", " 7", "07|07.0", "7|7.0", "7 a|7 b",
            "7kg", "10.1.1.9", "10.1.2.1", "100",
        ];
        ascends(&whole("n"), &numbers);
        ascends(&whole("nr"), &numbers.into_iter().rev().collect::<Vec<_>>());
        let mixed = [spec((2, 1), Some((2, None)), "n"), spec((1, 1), Some((1, None)), "r")];
        ascends(&mixed, &["a", "z\t9", "a\t9", "b\t10", "a\t10"]);
    }

    #[test]
    fn the_number_of_the_part_precedes_the_key() {
        assert_eq!([1, 2, 256, 257, 65_536, 65_537].map(width), [0, 1, 1, 2, 2, 4]);
        assert_eq!(part_before(b"\x01\x02key", 2), 258);
        assert_eq!(part_before(b"key", 0), 0);
    }
}
