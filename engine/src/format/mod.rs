//! The formats that cut inputs into records, and the [`chunk`] of records that an app maps. `words` finds the words
//! in a chunk, `warnings` collects signs of a misread input, and [`records`] is the format of results between steps.
//!
//! A record belongs to the chunk that holds its first byte. Finding a chunk's boundaries needs only the bytes around
//! its nominal start and end, so any chunk can be read without reading the earlier chunks. For CSV rows and
//! marks, some of the preceding text may be needed too. Only XML must be read from its start.

#![warn(missing_docs)]

pub mod chunk;
pub(crate) mod csv;
pub(crate) mod delimiter;
pub(crate) mod elements;
pub(crate) mod json;
mod letters;
pub mod records;
pub(crate) mod separators;
pub(crate) mod warnings;
pub(crate) mod window;
pub(crate) mod words;
pub(crate) mod xml;

use std::fmt;
use std::ops::Range;
use std::str::FromStr;

use csv::Csv;
use delimiter::Delimiter;
use xml::Marks;

/// UTF-8's byte order mark. Windows programs write it at the start of text files.
pub(crate) const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

/// Maximum length of a fixed-length record, in bytes.
const MAX_FIXED_LEN: usize = 1 << 30;

/// How an input is cut into records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum Format {
    /// Records end with a line feed. It is not part of the record, nor is a carriage return before it.
    #[default]
    Lines,
    /// The whole input is one record.
    Whole,
    /// Every record has this many bytes. The input's length must be a multiple of it.
    Fixed(usize),
    /// Records end with a NUL byte, which is not part of the record.
    Nul,
    /// Records end with this string, which is not part of the record.
    Delimited(Delimiter),
    /// Records are the rows of a CSV file, including the header. Quoted cells may contain line ends. Empty lines are
    /// skipped.
    Csv(Csv),
    /// One JSON value per line. Python functions receive the parsed value.
    Json,
    /// Records begin and end with these marks, as the elements of an XML file do. Text between records is skipped.
    Marked(Marks),
}

impl FromStr for Format {
    type Err = String;
    fn from_str(s: &str) -> Result<Self, String> {
        match s {
            "lines" => return Ok(Self::Lines),
            "whole" => return Ok(Self::Whole),
            "nul" => return Ok(Self::Nul),
            // `parquet` needs no format of its own: Parquet files are recognised by their content, and most apps get
            // their rows as JSON records.
            "json" | "jsonl" | "parquet" => return Ok(Self::Json),
            _ => {}
        }

        if let Some(text) = s.strip_prefix("delimiter:") {
            return text.parse().map(Self::Delimited);
        }
        if let Some(name) = s.strip_prefix("xml:") {
            return Marks::element(name).map(Self::Marked);
        }
        if let Some(separator) = s.strip_prefix("csv") {
            return separator.parse().map(Self::Csv);
        }

        let size = s.strip_prefix("fixed:").and_then(|digits| digits.parse().ok());
        let valid_size = size.filter(|size| (1..=MAX_FIXED_LEN).contains(size));
        valid_size.map(Self::Fixed).ok_or_else(|| {
            format!(
                "'{s}' is not lines, whole, csv, json, parquet, xml:NAME, nul, delimiter:STRING or fixed:N with N from 1 to 2^30 \
                 bytes"
            )
        })
    }
}

impl fmt::Display for Format {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Lines => f.write_str("lines"),
            Self::Whole => f.write_str("whole"),
            Self::Fixed(n) => write!(f, "fixed:{n}"),
            Self::Nul => f.write_str("nul"),
            Self::Delimited(delimiter) => write!(f, "delimiter:{delimiter}"),
            Self::Csv(csv) => csv.fmt(f),
            Self::Json => f.write_str("json"),
            Self::Marked(marks) => marks.fmt(f),
        }
    }
}

impl Format {
    /// The byte that ends a record in the output, if the format has one. CSV rows, and records with a custom delimiter
    /// or marks, are written as lines.
    pub fn separator(self) -> Option<u8> {
        match self {
            Self::Lines | Self::Json | Self::Delimited(_) | Self::Csv(_) | Self::Marked(_) => Some(b'\n'),
            Self::Nul => Some(0),
            Self::Whole | Self::Fixed(_) => None,
        }
    }

    /// Completes this format from the first bytes of an input. For CSV, this detects the separator from the header.
    pub(crate) fn detected_from(self, start: &[u8]) -> Self {
        match self {
            Self::Csv(csv) => Self::Csv(csv.header(start).csv),
            other => other,
        }
    }

    /// Whether the beginning of a stream is long enough to detect its format.
    pub(crate) fn is_known(self, start: &[u8]) -> bool {
        match self {
            Self::Csv(csv) => csv.has_header(start),
            _ => true,
        }
    }

    /// Whether `bytes` contain a malformed record that would never end, however much more input is read. `bytes` must
    /// begin with a record.
    pub(crate) fn is_broken(self, bytes: &[u8]) -> bool {
        matches!(self, Self::Csv(csv) if csv.is_broken(bytes))
    }

    /// Whether finding the start of a record may require text far before it.
    pub(crate) fn looks_back(self) -> bool {
        matches!(self, Self::Csv(_) | Self::Marked(_))
    }

    /// Whether records can be found only by reading an input from its start.
    pub(crate) fn is_sequential(self) -> bool {
        matches!(self, Self::Marked(marks) if marks.is_sequential())
    }

    /// Whether records are raw bytes, never text.
    pub(crate) fn is_binary(self) -> bool {
        matches!(self, Self::Fixed(_)) || self == crate::format::records::FORMAT
    }

    /// Whether records are lines.
    pub(crate) fn is_lines(self) -> bool {
        matches!(self, Self::Lines | Self::Json)
    }

    /// The byte range of the records whose first byte lies in `start..end` of `input`.
    ///
    /// Unless the format [looks back](Self::looks_back), this searches only from `start - 1` to the end of the last
    /// record that begins in the range. So a chunk that lies in the middle of a huge record reads only its own bytes.
    pub(crate) fn cut(self, input: &[u8], start: usize, end: usize) -> Range<usize> {
        self.cut_from(None, input, start, end)
    }

    /// Like `cut`. `first` is the offset of the first record that begins at `start` or later, if known. Pass the end of
    /// the previous chunk's range, even if that range was empty. Only formats that [look back](Self::looks_back) use
    /// it.
    pub(crate) fn cut_from(self, first: Option<usize>, input: &[u8], start: usize, end: usize) -> Range<usize> {
        self.detected_from(input).cut_known(first, input, start, end)
    }

    /// Like `cut_from`, but `self` must already be the [detected](Self::of) format of the input. So `input` need not
    /// include the header of a CSV file.
    pub(crate) fn cut_known(self, first: Option<usize>, input: &[u8], start: usize, end: usize) -> Range<usize> {
        let end = end.min(input.len());
        match self {
            Self::Whole => {
                if start == 0 {
                    0..input.len()
                } else {
                    0..0
                }
            }
            Self::Fixed(n) => {
                let from = start.div_ceil(n) * n;
                let to = end.div_ceil(n) * n;
                if from < to { from..to.min(input.len()) } else { 0..0 }
            }
            Self::Lines | Self::Json => cut_at(b'\n', input, start, end),
            Self::Nul => cut_at(0, input, start, end),
            Self::Delimited(delimiter) => delimiter.cut(input, start, end),
            Self::Csv(csv) => csv.cut(input, start, end, first),
            Self::Marked(marks) => marks.cut(input, start, end, first),
        }
    }

    /// Splits `bytes` into its first record and the rest. Only for CSV, marked and delimited records; the other formats
    /// have faster paths.
    #[inline(never)]
    pub(crate) fn split<'b>(&self, bytes: &'b [u8]) -> Option<(&'b [u8], &'b [u8])> {
        let mut rest = bytes;
        match self {
            Self::Csv(csv) => {
                let row = csv.next(&mut rest)?;
                Some((row, rest))
            }
            Self::Marked(marks) => {
                let record = marks.next(&mut rest)?;
                Some((record, rest))
            }
            Self::Delimited(delimiter) => Some(delimiter.split(bytes)),
            Self::Lines | Self::Json | Self::Nul | Self::Whole | Self::Fixed(_) => Some((bytes, &[])),
        }
    }

    /// Strips a byte order mark from the start of an input, unless the format is binary.
    pub(crate) fn strip_byte_order_mark(self, start: &[u8]) -> &[u8] {
        if self.is_binary() { start } else { start.strip_prefix(BYTE_ORDER_MARK).unwrap_or(start) }
    }

    /// Length of the complete records at the start of `bytes`, which must begin with a record. 0 if none is complete.
    pub(crate) fn complete_len(self, bytes: &[u8]) -> usize {
        match self {
            Self::Whole => 0,
            Self::Fixed(n) => bytes.len() / n * n,
            Self::Lines | Self::Json | Self::Nul => {
                let last_end = self.separator().and_then(|separator| memchr::memrchr(separator, bytes));
                last_end.map_or(0, |end| end + 1)
            }
            Self::Delimited(delimiter) => delimiter.complete_len(bytes),
            Self::Csv(csv) => csv.complete_len(bytes),
            Self::Marked(marks) => marks.complete_len(bytes, &mut elements::Document::default()),
        }
    }

    /// Length of the first record with its separator, or 0 if the separator is not in `bytes`. Used only when sampling
    /// inputs.
    pub(crate) fn first_record_len(self, bytes: &[u8]) -> usize {
        match self {
            Self::Whole => bytes.len(),
            Self::Fixed(n) => bytes.len().min(n),
            Self::Lines | Self::Json => memchr::memchr(b'\n', bytes).map_or(0, |end| end + 1),
            Self::Nul => memchr::memchr(0, bytes).map_or(0, |end| end + 1),
            Self::Delimited(delimiter) => {
                let delimiter = delimiter.as_bytes();
                memchr::memmem::find(bytes, delimiter).map_or(0, |end| end + delimiter.len())
            }
            Self::Csv(csv) => csv.first(bytes),
            Self::Marked(marks) => marks.first(bytes),
        }
    }
}

fn cut_at(separator: u8, input: &[u8], start: usize, end: usize) -> Range<usize> {
    let mut from = 0;
    if start > 0 {
        // A record begins after each separator, so search one byte earlier.
        let searched = &input[start - 1..end.max(start) - 1];
        let Some(distance) = memchr::memchr(separator, searched) else { return 0..0 };
        from = start + distance;
    }
    if from >= end {
        return 0..0;
    }

    let overhang = memchr::memchr(separator, &input[end - 1..]);
    let to = overhang.map_or(input.len(), |len| end + len);
    from..to
}
