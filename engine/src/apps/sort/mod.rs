//! Sorts records in total order (OSDI 2004, section 5.3; the TeraSort benchmark). The engine only compares raw bytes.
//! For other orders, such as numeric, `order` encodes each record's key once into bytes that sort in the desired order.

mod numbers;
mod order;
mod table;
mod version;

use std::str::FromStr;

use crate::app::{App, Bytes, Chunk, Emit, Format, Output, Shuffle, Values};
use crate::job::{AppJob, Job};
use numbers::DecimalMark;
use order::{Kind, Order};

/// Sort records, in order across all parts of the output
///
/// Compares bytes by default, as GNU sort does with LC_ALL=C. Records with equal keys stay in input order. Lines that
/// end in CR LF are printed with LF.
///
/// A field or key can have an order of its own, such as 2:numeric:reverse: numeric, human or version, and ignore-case
/// and reverse. The letters of GNU sort are short for them: 2:nr. One without an order takes the flags for all.
///
/// With --input-format csv, fields are cells without their quotes, and the header shows their separator.
#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct Sort {
    /// Sort by this field, counted from 1; may be given several times, the most important first
    #[arg(long, value_name = "N[:ORDER]", value_parser = |text: &str| Key::parse(text, field))]
    pub field: Vec<Key>,
    /// What separates fields: a byte, by default a TAB (\t), or the word blanks for any number of spaces and TABs
    #[arg(long, short = 't', value_name = "CHAR", requires = "field")]
    #[arg(default_value = "\\t", hide_default_value = true)]
    pub separator: Separator,
    /// Sort by these bytes of each record, counted from 1: 1-10, 5 (one byte), or 5- (to the end); may be given several
    /// times
    #[arg(long, value_name = "FROM-TO[:ORDER]", conflicts_with = "field")]
    #[arg(value_parser = |text: &str| Key::parse(text, bytes))]
    pub key: Vec<Key>,
    /// Compare the numbers at the start, such as -5, 0.5, 1e3 and 2K; text without a number is 0
    #[arg(long, short, alias = "numeric-sort")]
    pub numeric: bool,
    /// Compare sizes by their units first, as GNU sort -h does: 2000K comes before 1M
    #[arg(long, alias = "human-numeric-sort", conflicts_with = "numeric")]
    pub human: bool,
    /// Read numbers with this decimal mark and with groups of digits: . for 1,200.50, or , for 1.200,50 and 1 200,50
    #[arg(long, value_name = "CHAR")]
    pub decimal_mark: Option<DecimalMark>,
    /// Compare numbers within names: v1.9 comes before v1.10
    #[arg(long, short = 'V', conflicts_with_all = ["numeric", "human"])]
    pub version_sort: bool,
    /// Ignore case: letters compare as upper case
    #[arg(long, short = 'f')]
    pub ignore_case: bool,
    /// Sort in descending order
    #[arg(long, short)]
    pub reverse: bool,
    /// Keep only the first of several records with equal keys
    #[arg(long, short)]
    pub unique: bool,
    /// Keep the first record of each input on top, as a header; those equal to the first header are left out, and so
    /// are titles above the header of a CSV input
    #[arg(long)]
    pub header: bool,
}

/// A part of each record to sort by.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Key {
    part: Part,
    /// This key's own ordering options. If `None`, the global flags such as `--numeric` apply.
    order: Option<Order>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Part {
    /// A field, counted from 0.
    Field(usize),
    /// A range of bytes, counted from 0.
    Bytes(usize, usize),
}

impl Key {
    fn parse(text: &str, part: fn(&str) -> Result<Part, String>) -> Result<Self, String> {
        let (place, order) = match text.split_once(':') {
            Some((place, order)) => (place, Some(order)),
            None => (text, None),
        };
        Ok(Self { part: part(place)?, order: order.map(str::parse).transpose()? })
    }
}

fn number(text: &str) -> Option<usize> {
    text.parse().ok().filter(|n| *n > 0)
}

fn field(text: &str) -> Result<Part, String> {
    let n = number(text).ok_or("write the number of a field, counted from 1")?;
    Ok(Part::Field(n - 1))
}

fn bytes(text: &str) -> Result<Part, String> {
    let range = match text.split_once('-') {
        None => number(text).map(|n| (n, n)),
        Some((from, "")) => number(from).map(|n| (n, usize::MAX)),
        Some((from, to)) => number(from).zip(number(to)),
    };
    let ascending = range.filter(|(from, to)| from <= to);
    let (from, to) = ascending.ok_or("write a range of bytes as 1-10, 5 or 5-")?;
    Ok(Part::Bytes(from - 1, to))
}

/// What separates the fields of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Separator {
    /// One byte.
    Byte(u8),
    /// Any number of spaces and TABs. Leading ones are ignored.
    Blanks,
}

impl Default for Separator {
    fn default() -> Self {
        Self::Byte(b'\t')
    }
}

impl FromStr for Separator {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Ok(match text.as_bytes() {
            [byte] => Self::Byte(*byte),
            b"\\t" => Self::Byte(b'\t'),
            b"\\0" => Self::Byte(0),
            b"\\\\" => Self::Byte(b'\\'),
            b"blanks" => Self::Blanks,
            _ => return Err("it must be one byte, or \\t for a TAB, \\0 for a NUL, or blanks".into()),
        })
    }
}

impl Separator {
    fn field(self, record: &[u8], n: usize) -> Option<&[u8]> {
        match self {
            Self::Byte(separator) => record.split(|b| *b == separator).nth(n),
            Self::Blanks => record.split(|b| matches!(b, b' ' | b'\t')).filter(|field| !field.is_empty()).nth(n),
        }
    }
}

impl Sort {
    pub(super) fn job(self) -> Result<Box<dyn Job>, String> {
        let kind = if self.numeric {
            Kind::Number
        } else if self.human {
            Kind::Size
        } else if self.version_sort {
            Kind::Version
        } else {
            Kind::Text
        };

        let order = Order { kind, ignore_case: self.ignore_case, reverse: self.reverse };

        let flags = self.field.iter().chain(&self.key);
        let mut keys: Vec<_> = flags.map(|key| (key.part, key.order.unwrap_or(order))).collect();
        if keys.is_empty() {
            let keeps_all_records = !self.unique && !self.header;
            if order == Order::default() && keeps_all_records {
                return Ok(Box::new(AppJob(SortWhole)));
            }
            keys.push((Part::Bytes(0, usize::MAX), order));
        }

        let plain = match keys[..] {
            [(part, order)] if order == Order::default() && !self.header => Some(part),
            _ => None,
        };
        let Self { separator, decimal_mark, unique, header, .. } = self;
        Ok(Box::new(AppJob(SortBy { keys, plain, separator, decimal_mark, unique, header })))
    }
}

/// Sorts by the whole record, which is the key, so values are empty.
struct SortWhole;

impl App for SortWhole {
    type Value = ();
    const SHUFFLE: Shuffle = Shuffle::Sort;

    #[inline]
    fn map<E: Emit<()>>(&self, chunk: &Chunk<'_>, out: &mut E) {
        for record in chunk.records() {
            out.emit(record, ());
        }
    }

    fn columns(&self) -> &'static [&'static str] {
        &["record"]
    }

    #[inline]
    fn reduce<V: Values<()>>(&self, record: &[u8], values: &mut V, out: &mut Output<'_>) {
        while values.next().is_some() {
            out.record(record);
        }
    }

    fn is_identity(&self) -> bool {
        true
    }
}

/// Sorts by parts of the record.
struct SortBy {
    keys: Vec<(Part, Order)>,
    /// Set if the sort key is just the raw bytes of this one part of the record, and so needs no encoding.
    plain: Option<Part>,
    separator: Separator,
    decimal_mark: Option<DecimalMark>,
    unique: bool,
    /// Whether the first record of each input is a header. A header has an empty key, which sorts first; no other key
    /// is empty.
    header: bool,
}

impl SortBy {
    /// Extracts a field or a byte range from a record. `None` if the record has too few fields.
    #[inline]
    fn part<'r>(&self, part: Part, record: &'r [u8]) -> Option<&'r [u8]> {
        match part {
            Part::Field(n) => self.separator.field(record, n),
            Part::Bytes(from, to) => {
                let start = from.min(record.len());
                let end = to.min(record.len());
                Some(&record[start..end])
            }
        }
    }

    /// Normalises the number in `key` into `buffer` if `--decimal-mark` is set and `order` is numeric. Otherwise
    /// returns `key` unchanged.
    #[inline]
    fn with_plain_number<'k>(&self, order: Order, key: &'k [u8], buffer: &'k mut Vec<u8>) -> &'k [u8] {
        let Some(mark) = self.decimal_mark else { return key };
        if !order.is_numeric() {
            return key;
        }

        buffer.clear();
        mark.plain(key, buffer);
        buffer
    }
}

impl App for SortBy {
    type Value = Bytes;
    const SHUFFLE: Shuffle = Shuffle::Sort;

    #[inline]
    fn map<E: Emit<Bytes>>(&self, chunk: &Chunk<'_>, out: &mut E) {
        if let Format::Csv(csv) = chunk.format() {
            return self.map_rows(csv, chunk, out);
        }

        self.check_lines(chunk);
        let mut sort_key = Vec::new();
        let mut number = Vec::new();
        let mut missing = 0;
        let mut is_header = self.header && chunk.begins_input();

        for record in chunk.records() {
            let mut extract = |part| {
                self.part(part, record).unwrap_or_else(|| {
                    missing += 1;
                    b""
                })
            };
            let key: &[u8] = match self.plain {
                Some(plain) => extract(plain),
                None => {
                    sort_key.clear();
                    if is_header {
                        is_header = false;
                    } else {
                        for (part, order) in &self.keys {
                            let text = extract(*part);
                            let key = self.with_plain_number(*order, text, &mut number);
                            order.encode(key, &mut sort_key);
                        }
                    }
                    &sort_key
                }
            };
            out.emit(key, record);
        }

        if missing > 0 {
            out.count("missing fields", missing);
        }
    }

    fn columns(&self) -> &'static [&'static str] {
        &["record"]
    }

    #[inline]
    fn reduce<V: Values<Bytes>>(&self, key: &[u8], records: &mut V, out: &mut Output<'_>) {
        if self.header && key.is_empty() {
            return headers(records, out);
        }
        while let Some(record) = records.next() {
            out.record(record);
            if self.unique {
                return;
            }
        }
    }

    fn is_identity(&self) -> bool {
        !self.unique && !self.header
    }
}

/// Writes the first header, and then every other header that differs from it. A differing "header" may really be the
/// first record of an input without a header, so it must not be dropped.
fn headers<V: Values<Bytes>>(records: &mut V, out: &mut Output<'_>) {
    let Some(first) = records.next().map(<[u8]>::to_vec) else { return };
    out.record(&first);
    while let Some(other) = records.next() {
        if other != first {
            out.record(other);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_parsed() {
        let order = |text: &str| text.parse().unwrap();
        for (text, part, order) in [
            ("1-10", Part::Bytes(0, 10), None),
            ("7", Part::Bytes(6, 7), None),
            ("3-:nr", Part::Bytes(2, usize::MAX), Some(order("numeric:reverse"))),
        ] {
            assert_eq!(Key::parse(text, bytes), Ok(Key { part, order }));
        }
        assert_eq!(
            Key::parse("2:V:f", field),
            Ok(Key { part: Part::Field(1), order: Some(order("version:ignore-case")) })
        );
        for not in ["", "0", "-5", "5-3", "a-b", "1-2-3", "1:", "1:x"] {
            assert!(Key::parse(not, bytes).is_err() && Key::parse(not, field).is_err(), "{not}");
        }
    }

    #[test]
    fn a_run_of_blanks_is_one_separator() {
        let fields = |separator: &str| {
            let separator: Separator = separator.parse().unwrap();
            (0..4).map(|n| separator.field(b" a  b\tc", n).map(|f| f.escape_ascii().to_string())).collect::<Vec<_>>()
        };
        let some = |fields: &[&str]| fields.iter().map(|f| Some(f.to_string())).collect::<Vec<_>>();
        assert_eq!(fields("blanks"), [some(&["a", "b", "c"]), vec![None]].concat());
        assert_eq!(fields(" "), some(&["", "a", "", "b\\tc"]));
        assert_eq!(fields("\\t"), [some(&[" a  b", "c"]), vec![None, None]].concat());
    }
}
