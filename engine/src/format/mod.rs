//! The formats that cut inputs into records, and the [`chunk`] of records that an app maps. [`words`] finds its words,
//! `warnings` collects signs of a misread input, and [`records`] is the format of results between steps.
//!
//! A record belongs to the chunk that holds its first byte. Cutting reads only the bytes around a nominal border, so
//! that any chunk can be found without reading those before it. CSV rows and XML elements may need some of the text
//! before the border.

#![warn(missing_docs)]

pub mod chunk;
pub(crate) mod csv;
pub(crate) mod delimiter;
pub(crate) mod json;
pub mod records;
pub(crate) mod separators;
pub(crate) mod warnings;
pub(crate) mod window;
pub mod words;
pub(crate) mod xml;

use std::fmt;
use std::ops::Range;
use std::str::FromStr;

use csv::Csv;
use delimiter::Delimiter;
use xml::Marks;

/// UTF-8's byte order mark. Windows programs write it at the start of text files.
pub(crate) const MARK: &[u8] = b"\xef\xbb\xbf";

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
    /// Records are the rows of a table, the header among them. Quoted cells may contain line ends. Empty lines are left
    /// out.
    Csv(Csv),
    /// Lines with a JSON value each. Python functions get the value.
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
            // Parquet files are recognised by their content, and their rows are records of JSON for most apps.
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
        let size = s.strip_prefix("fixed:").and_then(|n| n.parse().ok()).filter(|n| (1..=1 << 30).contains(n));
        size.map(Self::Fixed).ok_or_else(|| {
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
    /// The byte that ends a record in the output, if the format has one. Rows, and records with a delimiter or marks,
    /// are written as lines.
    pub fn separator(self) -> Option<u8> {
        match self {
            Self::Lines | Self::Json | Self::Delimited(_) | Self::Csv(_) | Self::Marked(_) => Some(b'\n'),
            Self::Nul => Some(0),
            Self::Whole | Self::Fixed(_) => None,
        }
    }

    /// The format of an input that begins with `start`: for CSV, with the separator detected from its header.
    pub(crate) fn of(self, start: &[u8]) -> Self {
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

    /// Whether `bytes`, which begin with a record, contain a record that no further input can complete.
    pub(crate) fn is_broken(self, bytes: &[u8]) -> bool {
        matches!(self, Self::Csv(csv) if csv.is_broken(bytes))
    }

    /// Whether finding the start of a record may require text far before it.
    pub(crate) fn looks_back(self) -> bool {
        matches!(self, Self::Csv(_) | Self::Marked(_))
    }

    /// Whether records are raw bytes, never text.
    pub(crate) fn is_binary(self) -> bool {
        matches!(self, Self::Fixed(_)) || self == crate::format::records::FORMAT
    }

    /// Whether records are lines.
    pub(crate) fn is_lines(self) -> bool {
        matches!(self, Self::Lines | Self::Json)
    }

    /// The records whose first byte lies in `start..end` of `input`, as a range of bytes.
    ///
    /// Unless the format [looks back](Self::looks_back), searches only `start - 1..end` and on to the end of the last
    /// record. A chunk in the middle of a record of a gigabyte therefore reads no more than its own bytes.
    pub(crate) fn cut(self, input: &[u8], start: usize, end: usize) -> Range<usize> {
        self.cut_from(None, input, start, end)
    }

    /// Like `cut`. `first` is the first record that begins at `start` or later, if it is known: the end of the previous
    /// range, even if that was empty. Only formats that [look back](Self::looks_back) use it.
    pub(crate) fn cut_from(self, first: Option<usize>, input: &[u8], start: usize, end: usize) -> Range<usize> {
        self.of(input).cut_known(first, input, start, end)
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
                let (from, to) = (start.div_ceil(n) * n, end.div_ceil(n) * n);
                if from < to { from..to.min(input.len()) } else { 0..0 }
            }
            Self::Lines | Self::Json => cut_at(b'\n', input, start, end),
            Self::Nul => cut_at(0, input, start, end),
            Self::Delimited(delimiter) => delimiter.cut(input, start, end),
            Self::Csv(csv) => csv.cut(input, start, end, first),
            Self::Marked(marks) => marks.cut(input, start, end, first),
        }
    }

    /// The first record of `bytes` and the rest after it. Only for formats whose records have neither a separator of
    /// one byte nor a fixed length.
    #[inline(never)]
    pub(crate) fn split<'b>(&self, bytes: &'b [u8]) -> Option<(&'b [u8], &'b [u8])> {
        let mut rest = bytes;
        match self {
            Self::Csv(csv) => Some((csv.next(&mut rest)?, rest)),
            Self::Marked(marks) => Some((marks.next(&mut rest)?, rest)),
            Self::Delimited(delimiter) => Some(delimiter.split(bytes)),
            Self::Lines | Self::Json | Self::Nul | Self::Whole | Self::Fixed(_) => Some((bytes, &[])),
        }
    }

    /// The start of an input without its byte order mark, which is not part of the first record. Binary data keeps it.
    pub(crate) fn unmarked(self, start: &[u8]) -> &[u8] {
        if self.is_binary() { start } else { start.strip_prefix(MARK).unwrap_or(start) }
    }

    /// Length of the complete records at the start of `bytes`, which must begin with a record. 0 if none is complete.
    pub(crate) fn complete(self, bytes: &[u8]) -> usize {
        match self {
            Self::Whole => 0,
            Self::Fixed(n) => bytes.len() / n * n,
            Self::Lines | Self::Json | Self::Nul => {
                self.separator().and_then(|s| memchr::memrchr(s, bytes)).map_or(0, |at| at + 1)
            }
            Self::Delimited(delimiter) => delimiter.complete(bytes),
            Self::Csv(csv) => csv.complete(bytes),
            Self::Marked(marks) => marks.complete(bytes),
        }
    }

    /// Length of the first record with its separator, or 0 if the separator is not in `bytes`. Only for samples.
    pub(crate) fn first(self, bytes: &[u8]) -> usize {
        match self {
            Self::Whole => bytes.len(),
            Self::Fixed(n) => bytes.len().min(n),
            Self::Lines | Self::Json => memchr::memchr(b'\n', bytes).map_or(0, |at| at + 1),
            Self::Nul => memchr::memchr(0, bytes).map_or(0, |at| at + 1),
            Self::Delimited(end) => {
                memchr::memmem::find(bytes, end.as_bytes()).map_or(0, |at| at + end.as_bytes().len())
            }
            Self::Csv(csv) => csv.first(bytes),
            Self::Marked(marks) => marks.first(bytes),
        }
    }
}

fn cut_at(separator: u8, input: &[u8], start: usize, end: usize) -> Range<usize> {
    let from = match start {
        0 => 0,
        _ => match memchr::memchr(separator, &input[start - 1..end.max(start) - 1]) {
            Some(n) => start + n,
            None => return 0..0,
        },
    };
    if from >= end {
        return 0..0;
    }
    let to = memchr::memchr(separator, &input[end - 1..]).map_or(input.len(), |n| end + n);
    from..to
}
