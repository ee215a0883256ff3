//! A chunk: whole records of one input, as an app sees them.

#![warn(missing_docs)]

use std::sync::OnceLock;

pub use super::Format;
pub use super::csv::Csv;
pub use super::csv::{Cells, Split, Table};
use super::csv::{Doubt, FirstHeader, Header, HeaderError};
pub use super::delimiter::Delimiter;
use super::separators::Separators;
use super::warnings::{InputWarning, InputWarnings};
use super::words::{self, ByteSet, Class};
pub use super::xml::Marks;
use crate::codec::charset::check_utf8;
use crate::mem::isa::Isa;
use crate::mem::prefetch::{AHEAD, prefetch};

/// Number of an input in the sorted list of all inputs of the job.
pub type InputId = u32;

/// The rows of a chunk that was read from a Parquet file as a batch. The bytes of such a chunk are only placeholders:
/// one empty line per row.
pub(crate) trait TypedRows: std::any::Any + std::fmt::Debug + Sync + std::panic::RefUnwindSafe {
    /// Size of the rows in memory, in bytes.
    fn bytes(&self) -> usize;

    /// A row as JSON.
    fn json(&self, row: usize) -> Vec<u8>;
}

/// Whole records of one input.
#[derive(Clone, Copy, Debug)]
pub struct Chunk<'c> {
    bytes: &'c [u8],
    format: Format,
    isa: Isa,
    input: InputId,
    name: &'c str,
    offset: u64,
    begins_input: bool,
    header: &'c [u8],
    /// Offset in the input of the first row after the header.
    rows_offset: u64,
    doubt: Option<Doubt>,
    /// The header of the job's first input, if it has several.
    first_header: Option<&'c FirstHeader>,
    /// Where an app leaves the reason why it cannot read this input. The job then fails.
    refusal: Option<&'c OnceLock<HeaderError>>,
    /// Where to collect warnings about the input. `None` for chunks that are only read for sampling.
    warnings: Option<&'c InputWarnings>,
    /// Whether the job writes rows for `--output-format`.
    pub(crate) is_for_rows: bool,
    pub(crate) typed: Option<&'c dyn TypedRows>,
    /// The end of the input's name, in which folders such as `day=1` add columns to its rows.
    pub(crate) below_table: &'c str,
    /// Whether the lines are the rows of a Parquet file, written as JSON.
    pub(crate) is_parquet_as_json: bool,
}

impl<'c> Chunk<'c> {
    /// A chunk of `bytes`, which are whole records of the input `input` named `name`.
    pub fn new(bytes: &'c [u8], format: Format, input: InputId, name: &'c str) -> Self {
        Self::new_with(bytes, format, input, name, Isa::best())
    }

    pub(crate) fn new_with(bytes: &'c [u8], format: Format, input: InputId, name: &'c str, isa: Isa) -> Self {
        Self {
            bytes,
            format,
            isa,
            input,
            name,
            offset: 0,
            begins_input: true,
            header: &[],
            rows_offset: 0,
            doubt: None,
            first_header: None,
            refusal: None,
            warnings: None,
            is_for_rows: false,
            typed: None,
            below_table: "",
            is_parquet_as_json: false,
        }
    }

    /// Sets the chunk's offset in its input. Drops a byte order mark at the start of the input.
    pub(crate) fn at(self, offset: u64) -> Self {
        let bytes = if offset == 0 { self.format.strip_byte_order_mark(self.bytes) } else { self.bytes };
        let after_mark = offset + (self.bytes.len() - bytes.len()) as u64;
        Self { bytes, offset: after_mark, begins_input: offset == 0, ..self }
    }

    /// Detects the separator and the header of a CSV input from its first bytes, `start`, and stores them in the chunk.
    /// An input that plainly begins with rows of the first input's table gets that input's header.
    pub(crate) fn of_table(self, csv: Csv, start: &'c [u8], first_header: Option<&'c FirstHeader>) -> Self {
        let Header { csv, row, mut doubt } = csv.header(start);
        let header = &start[row.clone()];
        if let Some(first) = first_header
            && csv.guesses_header()
            && first.is_unrelated_to(csv, header)
        {
            if doubt == Some(Doubt::Values) && first.has_dialect_of(csv) {
                return Self {
                    format: Format::Csv(first.csv),
                    rows_offset: row.start as u64,
                    header: &first.row,
                    ..self
                };
            }
            doubt.get_or_insert(Doubt::Unrelated);
        }

        let rows_offset = if csv.has_names() { row.end } else { row.start } as u64;
        Self { format: Format::Csv(csv), rows_offset, header, doubt, first_header, ..self }
    }

    /// The header row of a CSV input, with its line end. The header also appears as a record in the input's first
    /// chunk. For a file without a header, this is the first row. Empty for other formats.
    pub fn header(&self) -> &'c [u8] {
        self.header
    }

    /// The chunk's data rows: its bytes without the CSV header and any title rows above the header.
    pub(crate) fn rows(&self) -> &'c [u8] {
        let before_rows = self.rows_offset.saturating_sub(self.offset);
        let start = before_rows.min(self.bytes.len() as u64);
        &self.bytes[start as usize..]
    }

    /// Offset in the input of a record of this chunk.
    fn offset_of(&self, record: &[u8]) -> u64 {
        self.offset + (record.as_ptr() as usize - self.bytes.as_ptr() as usize) as u64
    }

    /// Whether a record of this chunk is the header of its CSV input.
    pub(crate) fn is_header(&self, record: &[u8]) -> bool {
        self.offset_of(record) + self.header.len() as u64 == self.rows_offset
    }

    /// Whether a record of this chunk is neither the header of its CSV input nor a title above it.
    pub(crate) fn follows_header(&self, record: &[u8]) -> bool {
        self.offset_of(record) >= self.rows_offset
    }

    /// Checks the header of a CSV input whose cells are found by their names.
    pub(crate) fn check_header(&self, csv: Csv) -> Result<(), HeaderError> {
        if let Some(doubt) = self.doubt {
            return Err(HeaderError::of_doubt(doubt, self.header, self.first_header));
        }
        if csv.has_names() {
            check_utf8(self.header).map_err(HeaderError::NotUtf8)?;
        }
        self.note_titles(csv);
        Ok(())
    }

    /// Checks the header of a CSV input whose cells are found by their positions. The user has said that it has one.
    pub(crate) fn check_positions(&self) -> Result<(), HeaderError> {
        let Format::Csv(csv) = self.format else { return Ok(()) };
        if self.doubt == Some(Doubt::Title) {
            return Err(HeaderError::of_doubt(Doubt::Title, self.header, self.first_header));
        }
        if let Some(first) = self.first_header {
            first.check_positions(csv, self.header, !self.is_for_rows)?;
        }
        self.note_titles(csv);
        Ok(())
    }

    fn note_titles(&self, csv: Csv) {
        if !self.begins_input || !csv.guesses_header() {
            return;
        }

        let is_above_header = |row: &[u8]| !self.follows_header(row) && !self.is_header(row);
        let top_row = self.records().find(|row| !row.starts_with(b"sep="));
        if top_row.is_some_and(|row| is_above_header(row) && !csv.is_blank(row)) {
            self.raise_with_detail(InputWarning::Titles, self.header);
        }
    }

    /// Sets where [`Chunk::refuse`] leaves its reason.
    pub(crate) fn refusing_to(self, refusal: &'c OnceLock<HeaderError>) -> Self {
        Self { refusal: Some(refusal), ..self }
    }

    /// Fails the job once the app has returned. Unlike a bad record, this cannot be skipped.
    pub(crate) fn refuse(&self, error: HeaderError) {
        if let Some(refusal) = self.refusal {
            refusal.get_or_init(|| error);
        }
    }

    /// Sets where warnings about the input are collected.
    pub(crate) fn reporting_to(self, warnings: &'c InputWarnings) -> Self {
        Self { warnings: Some(warnings), ..self }
    }

    /// Whether raising this warning would change the notes that the user sees. If not, the caller can skip its check.
    pub(crate) fn may_raise(&self, warning: InputWarning) -> bool {
        self.warnings.is_some_and(|warnings| warnings.is_open(warning, self.input))
    }

    /// Records a warning about the input, for a note at the job's end.
    pub(crate) fn raise(&self, warning: InputWarning) {
        if let Some(warnings) = self.warnings {
            warnings.raise(warning, self.input);
        }
    }

    /// Like [`Chunk::raise`] for a warning with a detail.
    pub(crate) fn raise_with_detail(&self, warning: InputWarning, detail: &[u8]) {
        if let Some(warnings) = self.warnings {
            warnings.raise_with_detail(warning, self.input, detail);
        }
    }

    /// Offset of the first byte in the (decompressed) input.
    pub fn offset(&self) -> u64 {
        self.offset
    }

    /// Whether the first record of this chunk is the first of its input.
    pub fn begins_input(&self) -> bool {
        self.begins_input
    }

    /// How the input is cut into records.
    pub fn format(&self) -> Format {
        self.format
    }

    /// All bytes, separators included.
    #[inline(always)]
    pub fn bytes(&self) -> &'c [u8] {
        self.bytes
    }

    /// The number of this input in the sorted list of inputs.
    #[inline(always)]
    pub fn input(&self) -> InputId {
        self.input
    }

    /// The input's name as the user gave it.
    pub fn input_name(&self) -> &'c str {
        self.name
    }

    /// Calls `f` with each word of the records: a maximal run of letters and digits of any script, with their marks.
    #[inline(always)]
    pub fn words(&self, f: impl FnMut(&'c [u8])) {
        self.runs(Class::Words, f);
    }

    /// Calls `f` with each maximal run of bytes of `set` within a record.
    #[inline(always)]
    pub fn tokens(&self, set: &ByteSet, f: impl FnMut(&'c [u8])) {
        self.runs(Class::Set(set), f);
    }

    /// Whether no run can cross from one record into the next, so that the whole chunk can be searched at once.
    #[inline(always)]
    fn separates(&self, class: Class<'_>) -> bool {
        match (self.format, class) {
            (Format::Fixed(_) | Format::Delimited(_) | Format::Marked(_), _) => false,
            (Format::Whole, _) | (_, Class::Words) => true,
            (Format::Nul, Class::Set(set)) => !set.contains(0),
            (Format::Lines | Format::Json | Format::Csv(_), Class::Set(set)) => {
                !set.contains(b'\n') && !set.contains(b'\r')
            }
        }
    }

    #[inline(always)]
    pub(crate) fn runs(&self, class: Class<'_>, mut f: impl FnMut(&'c [u8])) {
        let rest = if self.separates(class) { words::runs(self.isa, class, self.bytes, &mut f) } else { self.bytes };
        if !rest.is_empty() {
            self.runs_of_each_record(rest, class, &mut f);
        }
    }

    /// Calls `f` with batches of runs, using the fast search over the whole chunk where that is possible. Returns the
    /// bytes that were not searched, which the caller must pass to [`Chunk::runs_of_each_record`].
    #[inline(always)]
    pub(crate) fn run_batches(&self, class: Class<'_>, f: impl FnMut(words::Batch<'c, '_>)) -> &'c [u8] {
        if self.separates(class) { words::batches(self.isa, class, self.bytes, f) } else { self.bytes }
    }

    /// A copy of this chunk that holds only the records in `bytes`. Its offset is not adjusted, so do not use it to
    /// compute positions.
    pub(crate) fn part(&self, bytes: &'c [u8]) -> Self {
        Self { bytes, ..*self }
    }

    /// Finds the runs in each record separately. This is rarely needed, so it is kept out of the inlined fast path.
    #[cold]
    #[inline(never)]
    pub(crate) fn runs_of_each_record(&self, rest: &'c [u8], class: Class<'_>, f: &mut dyn FnMut(&'c [u8])) {
        for record in self.part(rest).records() {
            words::runs_bytewise(class, record, f);
        }
    }

    /// The records, without their separators.
    #[inline(always)]
    pub fn records(&self) -> Records<'c> {
        let size = match self.format {
            Format::Whole => self.bytes.len(),
            Format::Fixed(n) => n,
            Format::Lines | Format::Json | Format::Nul => ENDS_AT_SEPARATOR,
            Format::Delimited(_) | Format::Csv(_) | Format::Marked(_) => SPLIT_BY_FORMAT,
        };
        let separator = self.format.separator().unwrap_or(0);
        let separators = Separators::of([separator], self.bytes);
        Records { rest: self.bytes, size, format: self.format, separators }
    }
}

/// The `Records::size` of records that each end with a separator byte.
const ENDS_AT_SEPARATOR: usize = 0;
/// The `Records::size` of records whose ends `Format::split` must find.
const SPLIT_BY_FORMAT: usize = usize::MAX;

/// Iterator over the records of a [`Chunk`].
#[derive(Debug)]
pub struct Records<'c> {
    rest: &'c [u8],
    /// For fixed-length records, their length; the last record may be shorter. Otherwise one of the two constants
    /// above.
    size: usize,
    format: Format,
    separators: Separators<'c, 1>,
}

impl<'c> Iterator for Records<'c> {
    type Item = &'c [u8];

    #[inline(always)]
    fn next(&mut self) -> Option<&'c [u8]> {
        if self.rest.is_empty() {
            return None;
        }

        if self.size != ENDS_AT_SEPARATOR {
            if self.size == SPLIT_BY_FORMAT {
                let (record, rest) = self.format.split(self.rest)?;
                self.rest = rest;
                return Some(record);
            }
            prefetch(self.rest.as_ptr().addr() + AHEAD);
            let (record, rest) = self.rest.split_at_checked(self.size).unwrap_or((self.rest, &[]));
            self.rest = rest;
            return Some(record);
        }

        // The last line may lack its line feed. In that case, a trailing carriage return is kept.
        let Some(end) = self.separators.next() else { return Some(std::mem::take(&mut self.rest)) };
        let start = self.separators.bytes.len() - self.rest.len();
        let len = end - start;
        let record = &self.rest[..len];
        self.rest = &self.rest[len + 1..];
        match record {
            [line @ .., b'\r'] if self.separators.wanted == *b"\n" => Some(line),
            _ => Some(record),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn records(format: Format, bytes: &[u8]) -> Vec<Vec<u8>> {
        Chunk::new(bytes, format, 0, "").records().map(<[u8]>::to_vec).collect()
    }

    #[test]
    fn a_byte_order_mark_is_skipped_only_at_the_start_of_text() {
        let marked = b"\xef\xbb\xbfa\n";
        let at = |format: &str, offset| {
            let chunk = Chunk::new(marked, format.parse().unwrap(), 0, "").at(offset);
            (chunk.bytes().len(), chunk.offset())
        };
        for text in ["lines", "nul", "whole"] {
            assert_eq!((at(text, 0), at(text, 7)), ((2, 3), (5, 7)), "{text}");
        }
        assert_eq!(at("fixed:5", 0), (5, 0));
    }

    #[test]
    fn every_format_cuts_records() {
        type Row<'r> = (&'r str, &'r [u8], &'r [&'r [u8]]);
        let table: &[Row<'_>] = &[
            ("lines", b"", &[]),
            ("lines", b"\n", &[b""]),
            ("lines", b"a\nb", &[b"a", b"b"]),
            ("json", b"[1]\r\n\n{}\n", &[b"[1]", b"", b"{}"]),
            ("csv", b"a;b\r\n\r\n1;\"2\n\"", &[b"a;b", b"1;\"2\n\""]),
            ("xml:a", b"<w><a>1\n</a>,<a/><a >2", &[b"<a>1\n</a>", b"<a/>"]),
            ("lines", b"a\r\n\r\nb\rc\r", &[b"a", b"", b"b\rc\r"]),
            ("lines", b"a\n\nb\n", &[b"a", b"", b"b"]),
            ("nul", b"a\r\0\n\0b", &[b"a\r", b"\n", b"b"]),
            ("fixed:2", b"abcd", &[b"ab", b"cd"]),
            ("whole", b"a\nb\n", &[b"a\nb\n"]),
            ("delimiter:--", b"a\n--b-\r----c", &[b"a\n", b"b-\r", b"", b"c"]),
            (r"delimiter:\n\n", b"a\n\n\nb\n\n", &[b"a", b"\nb"]),
        ];
        for (format, bytes, want) in table {
            let got = records(format.parse().unwrap(), bytes);
            assert_eq!(got, want.iter().map(|r| r.to_vec()).collect::<Vec<_>>(), "{format} {bytes:?}");
        }
    }

    #[test]
    fn words_and_tokens_stay_within_records() {
        let not_c = ByteSet::new(|byte| byte != b'c');
        type Row<'r> = (&'r str, &'r [u8], &'r [&'r [u8]], &'r [&'r [u8]]);
        let table: &[Row<'_>] = &[
            ("lines", b"ab\ncd", &[b"ab", b"cd"], &[b"ab", b"d"]),
            ("nul", b"ab\0cd", &[b"ab", b"cd"], &[b"ab", b"d"]),
            ("fixed:3", b"ab cdefgh", &[b"ab", b"cde", b"fgh"], &[b"ab ", b"de", b"fgh"]),
            ("whole", b"ab\ncd", &[b"ab", b"cd"], &[b"ab\n", b"d"]),
            ("delimiter:b", b"abde", &[b"a", b"de"], &[b"a", b"de"]),
            ("csv", b"ab,\"c\nd\"", &[b"ab", b"c", b"d"], &[b"ab,\"", b"\nd\""]),
            ("xml:d", b"ab<d>c</d>ef", &[b"d", b"c", b"d"], &[b"<d>", b"</d>"]),
        ];
        for (format, bytes, words, tokens) in table {
            for isa in Isa::available() {
                let chunk = Chunk::new_with(bytes, format.parse().unwrap(), 0, "", isa);
                let (mut found, mut runs) = (Vec::new(), Vec::new());
                chunk.words(|word| found.push(word));
                chunk.tokens(&not_c, |token| runs.push(token));
                assert_eq!((&found[..], &runs[..]), (*words, *tokens), "{format}, {isa:?}");
            }
        }
    }

    #[test]
    fn very_long_words_and_the_words_after_them_are_found() {
        let long = "x".repeat(300_000);
        let text = format!("a b\nc {long} d\ne");
        for isa in Isa::available() {
            let chunk = Chunk::new_with(text.as_bytes(), Format::Lines, 0, "", isa);
            let mut found = Vec::new();
            chunk.words(|word| found.push(word));
            let want = ["a", "b", "c", &long, "d", "e"].map(str::as_bytes);
            assert!(found == want, "{isa:?}: {:?}", found.iter().map(|word| word.len()).collect::<Vec<_>>());
        }
    }

    #[test]
    fn formats_parse_and_print() {
        let all = [
            "lines",
            "whole",
            "nul",
            "fixed:100",
            r"delimiter:</page>\n",
            "csv",
            "csv:;",
            r"csv:\t",
            r"csv:\t,header=none,quote=none",
            "csv:,,header=3,quote=single,escape=backslash",
            "json",
            "xml:a:b",
        ];
        for text in all {
            assert_eq!(text.parse::<Format>().unwrap().to_string(), text);
        }
        for text in [
            "",
            "fixed",
            "fixed:0",
            "fixed:-1",
            "fixed:99999999999",
            "Lines",
            "delimiter:",
            "csv:",
            "csv;",
            "csv,header=0",
            "csv,quote",
            "csv:\"",
            "xml:<a>",
        ] {
            assert!(text.parse::<Format>().is_err(), "{text}");
        }
    }

    #[test]
    fn words_and_tokens_end_with_their_record() {
        let joined = |all: Vec<&[u8]>| all.iter().map(|w| w.escape_ascii().to_string()).collect::<Vec<_>>().join(" ");
        let words = |format: &str, bytes: &'static [u8]| {
            let mut all = Vec::new();
            Chunk::new(bytes, format.parse().unwrap(), 0, "").words(|w| all.push(w));
            joined(all)
        };
        assert_eq!(words("fixed:3", b"abcdef-gh"), "abc def gh");
        assert_eq!(words("delimiter:x", b"abcxdef-gh"), "abc def gh");
        for (format, bytes) in [("lines", b"abc\ndef-gh" as &[u8]), ("nul", b"abc\0def-gh"), ("whole", b"abc def-gh")] {
            assert_eq!(words(format, bytes), "abc def gh", "{format}");
        }
        let all = ByteSet::new(|b| b != b'-');
        let tokens = |format: &str, bytes: &'static [u8]| {
            let mut found = Vec::new();
            Chunk::new(bytes, format.parse().unwrap(), 0, "").tokens(&all, |t| found.push(t));
            joined(found)
        };
        assert_eq!(tokens("fixed:3", b"abcdef-gh"), "abc def gh");
        assert_eq!(tokens("lines", b"abc\r\ndef-gh\n"), "abc def gh");
        assert_eq!(tokens("nul", b"abc\n\0def-gh\0"), "abc\\n def gh");
        assert_eq!(tokens("whole", b"abc\ndef-gh"), "abc\\ndef gh");
    }

    proptest! {
        #[test]
        fn chunks_hold_every_record_once(
            bytes in prop::collection::vec(prop_oneof![3 => Just(b'x'), 1 => Just(b'\n'), 1 => Just(0), 1 => Just(b'\r')], 0..400),
            size in 1usize..100,
            format in prop_oneof![
                Just(Format::Lines),
                Just(Format::Nul),
                Just(Format::Whole),
                (1usize..9).prop_map(Format::Fixed),
                Just(Format::Json),
                Just(Format::Csv(Csv::default())),
                "[x\n]{1,5}".prop_map(|text| Format::Delimited(Delimiter::new(text.as_bytes()).unwrap())),
            ],
        ) {
            let bytes = match format { Format::Fixed(n) => &bytes[..bytes.len() / n * n], _ => &bytes[..] };
            let mut end = 0;
            let mut all = Vec::new();
            for i in 0..bytes.len().div_ceil(size) {
                let range = format.cut(bytes, i * size, (i + 1) * size);
                if !range.is_empty() {
                    prop_assert_eq!(range.start, end);
                    end = range.end;
                    all.extend(records(format, &bytes[range]));
                }
            }
            prop_assert_eq!(end, bytes.len());
            prop_assert_eq!(all, records(format, bytes));
        }
    }
}
