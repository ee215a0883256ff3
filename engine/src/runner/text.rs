//! Text records, as scripts read and write them: lines that are divided into key and value at a separator.
//!
//! [`Text`] holds the settings that Hadoop Streaming defines. [`ShuffleApp`] is the app that splits lines into pairs,
//! groups them by key and joins them to lines again. The scripts themselves run before and after it ([`super::code`]).

use std::sync::Arc;

use super::code::Buffered;
use super::keys::{Comparator, Partition, find, part_before, width};
use super::packed::{self, Meaning};
use crate::app::{App, Bytes, Chunk, Emit, Format, Output, Shuffle, Values};
use crate::error::Error;
use crate::stats::heavy::KEY_BYTES;

/// Longest line that a script may write, in bytes. Bounds memory use.
pub(crate) const LONGEST_LINE: usize = 256 << 20;

/// The separator and the number of fields that divide a line into key and value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fields {
    /// The separator between fields, of one byte or more.
    pub separator: Vec<u8>,
    /// Number of fields that form the key. If a line has at most this many fields, all of it is the key, and the value
    /// is empty.
    pub keys: u32,
}

impl Default for Fields {
    fn default() -> Self {
        Self { separator: b"\t".to_vec(), keys: 1 }
    }
}

impl Fields {
    /// The key of a line, and its value if it has one.
    #[inline]
    pub(crate) fn split<'l>(&self, line: &'l [u8]) -> (&'l [u8], Option<&'l [u8]>) {
        let mut field_start = 0;
        for field in 1..=self.keys {
            let Some(field_len) = find(&line[field_start..], &self.separator) else { break };
            let field_end = field_start + field_len;
            field_start = field_end + self.separator.len();
            if field == self.keys {
                return (&line[..field_end], Some(&line[field_start..]));
            }
        }
        (line, None)
    }
}

/// The form in which mappers read the lines of the input.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum MapperInput {
    /// Unchanged lines (`TextInputFormat`).
    #[default]
    Lines,
    /// The line's offset in the input, this separator, and the line.
    Offsets(Vec<u8>),
    /// Each record as a key with an empty value, and this separator after it (`StreamInputFormat`).
    Keys(Vec<u8>),
    /// Key and value of each line (`KeyValueTextInputFormat`), divided at the first separator.
    Pairs {
        /// Separator in the input.
        separator: Vec<u8>,
        /// The fields that the mapper reads.
        read: PairFields,
    },
}

/// The fields of a pair that a mapper reads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PairFields {
    /// Both, with this separator between them.
    Both(Vec<u8>),
    /// The key.
    Key,
    /// The value.
    Value,
}

/// Format of the output's lines.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Written {
    /// The separator between key and value.
    pub separator: Vec<u8>,
    /// Write no separator after a key that has no value.
    pub bare: bool,
    /// Treat the whole line as the key.
    pub key_only: bool,
}

impl Default for Written {
    fn default() -> Self {
        Self { separator: b"\t".to_vec(), bare: false, key_only: false }
    }
}

impl Written {
    /// Appends a line of the output, from a line that a script wrote.
    pub(crate) fn line(&self, line: &[u8], fields: &Fields, out: &mut Vec<u8>) {
        let (key, value) = if self.key_only { (line, None) } else { fields.split(line) };
        self.pair(key, value, out);
        out.push(b'\n');
    }

    fn pair(&self, key: &[u8], value: Option<&[u8]>, out: &mut Vec<u8>) {
        out.extend_from_slice(key);
        let allows_bare_key = self.bare || self.key_only;
        if value.is_some() || !allows_bare_key {
            out.extend_from_slice(&self.separator);
        }
        out.extend_from_slice(value.unwrap_or_default());
    }
}

/// How a job's lines are divided, grouped and written.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Text {
    /// The form in which mappers read the input.
    pub mapper_input: MapperInput,
    /// Format of the input's records, unless the user sets one. Mappers read a line feed after each record.
    pub records: Format,
    /// Separator and number of key fields in the lines of mappers.
    pub mapped: Fields,
    /// The separator between key and value for reducers and combiners.
    pub pair_separator: PairSeparator,
    /// Separator and number of key fields in the lines of reducers and combiners.
    pub reduced: Fields,
    /// Format of the output's lines.
    pub written: Written,
    /// How keys are assigned to parts.
    pub partition: Partition,
    /// The order of keys.
    pub comparator: Comparator,
}

/// The separator between key and value; a tab by default. `None` if only keys are read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PairSeparator(pub Option<Vec<u8>>);

impl Default for PairSeparator {
    fn default() -> Self {
        Self(Some(b"\t".to_vec()))
    }
}

/// Calls `f` with each line. Lines end at LF, CR or CRLF; the last line may lack a terminator.
#[inline(always)]
pub(crate) fn lines<'b>(mut bytes: &'b [u8], mut f: impl FnMut(&'b [u8])) {
    while !bytes.is_empty() {
        let Some(line_end) = memchr::memchr2(b'\n', b'\r', bytes) else {
            f(bytes);
            return;
        };
        f(&bytes[..line_end]);
        let terminator_len = if bytes[line_end..].starts_with(b"\r\n") { 2 } else { 1 };
        bytes = &bytes[line_end + terminator_len..];
    }
}

/// Reassembles lines from blocks, which may end in the middle of a line. Needs no length limit, because line lengths
/// were checked when the script wrote them.
#[derive(Default)]
struct Lines {
    /// The last line so far, if its end has not arrived yet.
    rest: Vec<u8>,
}

impl Lines {
    /// Calls `f` with whole lines, one or more at a time.
    fn push(&mut self, block: &[u8], mut f: impl FnMut(&[u8]) -> Result<(), Error>) -> Result<(), Error> {
        // Cut at line feeds only: a carriage return at the end of a block may be the first half of a CRLF.
        let Some(last) = memchr::memrchr(b'\n', block) else {
            self.rest.extend_from_slice(block);
            return Ok(());
        };
        let mut whole = &block[..=last];
        if !self.rest.is_empty() {
            let first = memchr::memchr(b'\n', whole).map_or(whole.len(), |line_end| line_end + 1);
            self.rest.extend_from_slice(&whole[..first]);
            whole = &whole[first..];
            f(&self.rest)?;
            self.rest.clear();
        }

        if !whole.is_empty() {
            f(whole)?;
        }

        self.rest.extend_from_slice(&block[last + 1..]);
        Ok(())
    }

    /// Calls `f` with the last line if it lacks its line end.
    fn finish(self, f: impl FnOnce(&[u8]) -> Result<(), Error>) -> Result<(), Error> {
        if self.rest.is_empty() { Ok(()) } else { f(&self.rest) }
    }
}

/// Calls `f` with the content of a spool, in blocks of whole lines.
pub(crate) fn whole_lines(bytes: &dyn Buffered, mut f: impl FnMut(&[u8]) -> Result<(), Error>) -> Result<(), Error> {
    let mut lines = Lines::default();
    bytes.each_block(&mut |block| lines.push(block, &mut f))?;
    lines.finish(f)
}

/// The format of the code's input and output.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Shape {
    /// Lines, which hold a key and a value.
    Text(Arc<Text>),
    /// Packed records (see [`super::packed`]). The stage that writes the job's output writes finished lines instead.
    Packed,
}

/// The format in which the pairs of a key are written.
pub(crate) enum AfterSort {
    /// Lines for a script.
    Script(PairSeparator),
    /// Lines of the output.
    Output(Written),
}

/// The app that groups pairs by key.
pub(crate) enum ShuffleApp {
    /// Pairs from lines.
    Text(TextPairs),
    /// Pairs from packed records. Each key starts with the number of its part.
    Packed {
        /// Size of that number in bytes.
        width: usize,
        /// Converts keys and counts values, for reports.
        meaning: Meaning,
    },
}

/// Settings for pairs that come from lines.
pub(crate) struct TextPairs {
    text: Arc<Text>,
    fields: Fields,
    after_sort: AfterSort,
    parts: u32,
    width: usize,
    /// Whether the input is packed records, made from the output of a combiner.
    packed: bool,
}

impl ShuffleApp {
    /// Creates the app for lines, which `fields` divides into key and value. The pairs go to `parts` parts.
    pub(crate) fn of_text(text: Arc<Text>, fields: Fields, after_sort: AfterSort, parts: u32, packed: bool) -> Self {
        Self::Text(TextPairs { text, fields, after_sort, parts, width: width(parts), packed })
    }

    /// Encodes the pair in each line that a combiner wrote, and passes its key and value to `f`. If `part` is `None`,
    /// the partitioner chooses the part from the key.
    pub(crate) fn each(&self, lines: &[u8], part: Option<u32>, f: impl FnMut(&[u8], &[u8])) {
        if let Self::Text(text) = self {
            text.pairs(lines, part, f);
        }
    }

    /// Replaces `out` with the encoded key of a line.
    pub(crate) fn key_of(&self, line: &[u8], out: &mut Vec<u8>) {
        if let Self::Text(text) = self {
            let (key, _) = text.fields.split(line);
            text.encode(key, None, out);
        }
    }

    /// Creates the app for packed records. The pairs go to `parts` parts.
    pub(crate) fn packed(parts: u32, meaning: Meaning) -> Self {
        Self::Packed { width: width(parts), meaning }
    }

    fn width(&self) -> usize {
        match self {
            Self::Text(text) => text.width,
            Self::Packed { width, .. } => *width,
        }
    }
}

impl TextPairs {
    /// Whether keys are sorted by their raw bytes.
    fn is_plain(&self) -> bool {
        self.text.comparator == Comparator::Bytes
    }

    /// Encodes a key for the engine: the number of its part, then its sort key. If `part` is `None`, the partitioner
    /// chooses it.
    fn encode(&self, key: &[u8], part: Option<u32>, out: &mut Vec<u8>) {
        out.clear();
        if self.width > 0 {
            let part = part.unwrap_or_else(|| self.text.partition.of(key, self.parts));
            let bytes = part.to_be_bytes();
            let unused = bytes.len() - self.width;
            out.extend_from_slice(&bytes[unused..]);
        }
        self.text.comparator.encode(key, out);
    }

    fn write(&self, key: &[u8], value: &[u8], line: &mut Vec<u8>) {
        match &self.after_sort {
            AfterSort::Script(PairSeparator(between)) => {
                line.extend_from_slice(key);
                if let Some(separator) = between {
                    line.extend_from_slice(separator);
                    line.extend_from_slice(value);
                }
            }
            AfterSort::Output(written) => {
                let bare = written.bare || written.key_only;
                let value = if bare && value.is_empty() { None } else { Some(value) };
                written.pair(key, value, line);
            }
        }
    }
}

impl App for ShuffleApp {
    type Value = Bytes;
    const SHUFFLE: Shuffle = Shuffle::Group;
    const PARTITIONS: bool = true;

    fn map<E: Emit<Bytes>>(&self, chunk: &Chunk<'_>, out: &mut E) {
        match self {
            Self::Text(text) if !text.packed => text.pairs(chunk.bytes(), None, |key, value| out.emit(key, value)),
            Self::Text(_) | Self::Packed { .. } => {
                let rest = packed::each(chunk.bytes(), |key, value| out.emit(key, value));
                debug_assert!(rest.is_empty(), "chunks hold whole records");
            }
        }
    }

    fn partition(&self, key: &[u8], _: u32) -> u32 {
        part_before(key, self.width())
    }

    fn reduce<V: Values<Bytes>>(&self, key: &[u8], values: &mut V, out: &mut Output<'_>) {
        match self {
            Self::Text(text) => text.reduce(key, values, out),
            Self::Packed { width, meaning } => {
                let key = key.get(*width..).unwrap_or_default();
                let mut count = 0;
                while let Some(value) = values.next() {
                    count += (meaning.values)(value);
                    out.framed(key, |buf| buf.extend_from_slice(value));
                }
                out.heaviest.record_from_app(|| (meaning.key)(key), count);
            }
        }
    }
}

impl TextPairs {
    /// Calls `emit` with the encoded key and the value of each line.
    #[inline(always)]
    fn pairs(&self, bytes: &[u8], part: Option<u32>, mut emit: impl FnMut(&[u8], &[u8])) {
        let mut encoded_key = Vec::new();
        let mut key_and_value = Vec::new();
        let plain = self.is_plain();
        let keeps_key = self.is_plain() && self.width == 0;
        lines(bytes, |line| {
            let (key, value) = self.fields.split(line);
            let value = value.unwrap_or_default();
            if keeps_key {
                return emit(key, value);
            }

            self.encode(key, part, &mut encoded_key);
            if plain {
                return emit(&encoded_key, value);
            }

            // The original key cannot be recovered from the sort key, so store it at the start of the value.
            key_and_value.clear();
            key_and_value.extend_from_slice(&(key.len() as u32).to_le_bytes());
            key_and_value.extend_from_slice(key);
            key_and_value.extend_from_slice(value);
            emit(&encoded_key, &key_and_value);
        });
    }

    fn reduce<V: Values<Bytes>>(&self, key: &[u8], values: &mut V, out: &mut Output<'_>) {
        let key = key.get(self.width..).unwrap_or_default();
        let plain = self.is_plain();
        let mut line = Vec::new();

        // The report of the heaviest keys lists a group of keys that compare equal under the group's first key.
        let mut first_key = Vec::new();
        let mut count = 0;
        while let Some(value) = values.next() {
            line.clear();
            count += 1;
            if plain {
                self.write(key, value, &mut line);
            } else {
                let (len_prefix, rest) = value.split_first_chunk().unwrap_or((&[0; 4], value));
                let key_len = u32::from_le_bytes(*len_prefix) as usize;
                let (key, value) = rest.split_at(key_len.min(rest.len()));
                if count == 1 {
                    let reported_len = key.len().min(KEY_BYTES);
                    first_key.extend_from_slice(&key[..reported_len]);
                }
                self.write(key, value, &mut line);
            }
            out.line(&line);
        }
        let reported_key = if plain { key } else { &first_key[..] };
        out.heaviest.record_from_app(|| reported_key, count);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_divided_at_the_nth_separator() {
        let by = |separator: &str, keys| Fields { separator: separator.into(), keys };
        let split = |fields: Fields, line: &'static str| {
            let (key, value) = fields.split(line.as_bytes());
            (key.escape_ascii().to_string(), value.map(|v| v.escape_ascii().to_string()))
        };
        let pair = |key: &str, value: Option<&str>| (key.to_string(), value.map(String::from));
        assert_eq!(split(Fields::default(), "k\tv\tw"), pair("k", Some("v\\tw")));
        assert_eq!(split(Fields::default(), "k\t"), pair("k", Some("")));
        assert_eq!(split(Fields::default(), "k"), pair("k", None));
        assert_eq!(split(Fields::default(), "\tv"), pair("", Some("v")));
        assert_eq!(split(by(".", 2), "a.b.c.d"), pair("a.b", Some("c.d")));
        assert_eq!(split(by(".", 4), "a.b.c.d"), pair("a.b.c.d", None));
        assert_eq!(split(by("::", 1), "a:b::c"), pair("a:b", Some("c")));
        assert_eq!(split(by(".", 0), "a.b"), pair("a.b", None));
    }

    #[test]
    fn lines_end_at_lf_cr_or_crlf() {
        let all = |text: &'static str| {
            let mut all = Vec::new();
            lines(text.as_bytes(), |line| all.push(String::from_utf8_lossy(line).into_owned()));
            all
        };
        assert_eq!(all("a\nb\r\nc\rd"), ["a", "b", "c", "d"]);
        assert_eq!(all("\n\r\n\r"), ["", "", ""]);
        assert_eq!(all(""), [""; 0]);
    }

    #[test]
    fn blocks_are_cut_at_line_ends() {
        let text = b"one\r\ntwo\nthree\n\nfour\r\nfive";
        for size in 1..text.len() + 1 {
            let (mut cut, mut got) = (Lines::default(), Vec::new());
            let mut take = |bytes: &[u8]| {
                lines(bytes, |line| got.push(String::from_utf8_lossy(line).into_owned()));
                Ok(())
            };
            for block in text.chunks(size) {
                cut.push(block, &mut take).unwrap();
            }
            cut.finish(&mut take).unwrap();
            assert_eq!(got, ["one", "two", "three", "", "four", "five"], "blocks of {size}");
        }
    }

    #[test]
    fn a_key_without_a_value_gets_a_separator_unless_bare() {
        let write = |written: &Written, line: &str| {
            let mut out = Vec::new();
            written.line(line.as_bytes(), &Fields::default(), &mut out);
            String::from_utf8_lossy(&out).into_owned()
        };
        let plain = Written::default();
        let bare = Written { bare: true, ..Written::default() };
        let other = Written { separator: b": ".to_vec(), ..Written::default() };
        let key_only = Written { key_only: true, ..Written::default() };
        assert_eq!([write(&plain, "k\tv"), write(&plain, "k"), write(&plain, "k\t")], ["k\tv\n", "k\t\n", "k\t\n"]);
        assert_eq!([write(&bare, "k\tv"), write(&bare, "k"), write(&bare, "k\t")], ["k\tv\n", "k\n", "k\t\n"]);
        assert_eq!([write(&other, "k\tv"), write(&other, "k")], ["k: v\n", "k: \n"]);
        assert_eq!([write(&key_only, "k\tv"), write(&key_only, "k")], ["k\tv\n", "k\n"]);
    }
}
