//! Parses JSON Lines for a mapper. The parser writes either typed rows, or the `pickle` format, which an interpreter
//! loads faster than JSON (see `sinks`).
//!
//! It produces the same values as Python's `json.loads`. That function also accepts `NaN`, `Infinity`, very long
//! integers and unpaired surrogates, which the JSON crates reject or round. Source: `Lib/json/decoder.py` and
//! `scanner.py` of CPython.

mod partition;
mod sinks;

use std::borrow::Cow;

use gristmill_engine::codec::charset::check_utf8;
use gristmill_engine::row::Value;
use gristmill_engine::runner::BadRecord;

use super::partition::Partition;
use super::router::Router;
use super::{rows, views};
use crate::python::codec::pickle::Pickler;
use crate::python::frame::Down;
use crate::python::output::census::Census;
use crate::python::plan::Takes;
use sinks::{Container, Rows, Sink};

/// Maximum nesting depth of a value. It equals Python's default recursion limit.
const MAX_DEPTH: usize = 1000;
/// Maximum digits of an integer: the default of `sys.get_int_max_str_digits`.
const MAX_DIGITS: usize = 4300;
/// Maximum digits of an integer that always fits in 64 bits.
const MAX_I64_DIGITS: usize = 18;
/// The nesting depth of the fields of a line's object.
const FIELD_DEPTH: usize = 1;
/// Length of an escape such as `\u00e9`.
const UNICODE_ESCAPE_LEN: usize = 6;

/// Turns the blocks of a task's lines into frames.
#[derive(Default)]
pub(crate) struct JsonRows {
    /// Number of bad lines that may be skipped. One more fails the job, so reading stops there.
    skip: u64,
    /// Total size in bytes of the blocks read so far.
    bytes_read: usize,
    pub(crate) bad: Vec<BadRecord>,
    content: Vec<u8>,
    pub(crate) partition: Partition,
    /// The fields to read from each object; all if empty.
    columns: Vec<String>,
}

impl JsonRows {
    pub(crate) fn new(skip: u64, columns: Vec<String>) -> Self {
        Self { skip, columns, ..Self::default() }
    }

    /// Parses a block of whole lines, and passes its rows to the router.
    pub(crate) fn push(&mut self, block: &[u8], router: &mut Router, out: &mut Vec<u8>) -> Result<(), String> {
        let earlier_bad = self.bad.len();
        let columns = std::mem::take(&mut self.columns);

        let mut is_routed = false;
        if let Some(census) = router.census() {
            self.count(block, &columns, census);
            router.skip(block.len());
            is_routed = true;
        } else if router.takes_values()
            && let Some(rows) = self.rows(block, &columns, u64::MAX).finish()
        {
            is_routed = router.rows(&rows, block.len(), out)?;
        }
        if !is_routed {
            self.bad.truncate(earlier_bad);
            self.send_pickled(block, &columns, router);
        }

        self.bytes_read += block.len();
        self.columns = columns;
        Ok(())
    }

    /// Adds the records of a block to a census.
    fn count(&mut self, block: &[u8], columns: &[String], census: &mut Census) {
        let records = self.rows(block, columns, census.room()).into_records();
        census.rows(&records);
    }

    /// Pickles the rows of a block, and appends their frame for the interpreter.
    fn send_pickled(&mut self, block: &[u8], columns: &[String], router: &mut Router) {
        // `whole` completes a view from its lines alone, which lack the cells of folders.
        let may_narrow = columns.is_empty() && self.partition.is_empty();
        let (kind, fields) = match &router.reads {
            Some(reads) if router.takes == Takes::Views && may_narrow => (Down::View, Fields::Read(reads)),
            _ => (Down::Rows, Fields::of(columns)),
        };
        let offsets = self.pickle(block, fields);

        rows::frame(kind, Some(block.len()), &offsets, router.frames_for_interpreter(), |out| {
            if kind == Down::View {
                views::begin_rows(offsets.len(), block.len(), out);
            }
            out.extend_from_slice(&self.content);
        });
        if kind == Down::View {
            router.held.push_lines(block);
        }
    }

    /// Parses a block again with all fields, for an interpreter that has received only some fields and asks for whole
    /// rows.
    pub(super) fn whole(block: &[u8]) -> Vec<u8> {
        let mut rows = Self::new(u64::MAX, Vec::new());
        let offsets = rows.pickle(block, Fields::All);

        let mut header = Vec::new();
        views::begin_rows(offsets.len(), block.len(), &mut header);
        [header, rows.content].concat()
    }

    /// Calls `parse` with each line and its offset, and records the lines that fail in `self.bad`.
    fn each_line<'b>(&mut self, block: &'b [u8], mut parse: impl FnMut(&'b [u8], usize) -> Result<(), String>) {
        let is_utf8 = check_utf8(block).is_ok();
        let mut start = 0;
        for end in memchr::memchr2_iter(b'\n', b'\r', block).chain([block.len()]) {
            if self.bad.len() as u64 > self.skip {
                break;
            }
            let line = &block[start..end];
            let parsed =
                if !is_utf8 && let Err(error) = check_utf8(line) { Err(error.to_string()) } else { parse(line, start) };
            if let Err(reason) = parsed {
                self.bad.push(BadRecord { at: self.bytes_read + start, reason, record: line.into() });
            }
            start = end + 1;
        }
    }

    /// Parses lines until it has `max_rows` rows. Later lines may be invalid.
    fn rows<'b>(&mut self, block: &'b [u8], columns: &'b [String], max_rows: u64) -> Rows<'b> {
        let mut rows = Rows::default();
        let partition = self.partition.clone();
        self.each_line(block, |text, _| {
            let mark = rows.mark();
            if mark as u64 >= max_rows {
                return Ok(());
            }

            let parsed = Parser { text, at: 0 }.line_in(&partition, Fields::of(columns), &mut rows);
            if parsed.is_err() {
                rows.return_to(mark);
            }
            parsed.map(drop)
        });
        rows
    }

    /// Pickles the rows of a block into `self.content`. Returns the offset of each row's line in the block.
    fn pickle(&mut self, block: &[u8], fields: Fields<'_>) -> Vec<u32> {
        let mut content = std::mem::take(&mut self.content);
        let mut offsets = Vec::new();
        content.clear();
        let mut pickler = Pickler::new(&mut content);
        let partition = self.partition.clone();
        self.each_line(block, |text, start| {
            pickler.next_row();
            let mark = pickler.mark();
            let parsed = Parser { text, at: 0 }.line_in(&partition, fields, &mut pickler);
            let count = parsed.inspect_err(|_| pickler.return_to(mark))?;
            offsets.extend(std::iter::repeat_n(start as u32, count));
            Ok(())
        });

        pickler.finish();
        self.content = content;
        offsets
    }
}

/// Which fields to extract from each line's object.
#[derive(Clone, Copy)]
enum Fields<'n> {
    All,
    /// Exactly these fields; a missing one is null. A line that is not an object is a bad record.
    Columns(&'n [String]),
    /// Only these fields; a missing one is left out.
    Read(&'n [String]),
}

impl<'n> Fields<'n> {
    fn of(columns: &'n [String]) -> Self {
        if columns.is_empty() { Self::All } else { Self::Columns(columns) }
    }
}

type Parsed<T = ()> = Result<T, &'static str>;

/// Parses one line. After an error, `at` is the offset of the error.
struct Parser<'t> {
    text: &'t [u8],
    at: usize,
}

impl<'t> Parser<'t> {
    /// Appends the values of the line, and returns their number: 0 for a blank line, more than 1 for consecutive objects.
    fn line(&mut self, fields: Fields<'t>, sink: &mut impl Sink<'t>) -> Result<usize, String> {
        let is_object = self.peek() == Some(b'{');
        if !is_object && str::from_utf8(self.text).is_ok_and(|line| line.trim().is_empty()) {
            return Ok(0);
        }

        let mut n = 0;
        let what = loop {
            let parsed = match fields {
                Fields::Columns(names) if is_object => self.select(names, sink),
                Fields::Columns(_) => return Err("the line is not a JSON object, so it has no columns".into()),
                Fields::Read(names) if is_object => self.narrow(names, sink),
                _ => self.value(0, sink),
            };
            n += 1;
            match parsed.map(|()| self.peek()) {
                Ok(None) => return Ok(n),
                Ok(Some(b'{')) if is_object => {}
                Ok(Some(_)) => break "unexpected text after the value",
                Err(what) => break what,
            }
        };

        let is_char_start = |byte: &&u8| **byte & 0xc0 != 0x80;
        let chars_before = self.text.iter().take(self.at).filter(is_char_start).count();
        let column = chars_before + 1;
        Err(format!("invalid JSON: {what} at column {column}"))
    }

    /// Parses the next object, and appends exactly the fields in `columns`. A missing field is null.
    fn select(&mut self, columns: &'t [String], sink: &mut impl Sink<'t>) -> Parsed {
        let mut starts = vec![None; columns.len()];
        self.members(|parser, name| {
            if let Some(n) = columns.iter().position(|column| column.as_bytes() == &*name) {
                starts[n] = Some(parser.at);
            }
            parser.value(FIELD_DEPTH, &mut ())
        })?;

        sink.begin(Container::Object);
        for (name, start) in columns.iter().zip(starts) {
            sink.name(name.as_bytes().into());
            match start {
                Some(at) => Self { text: self.text, at }.value(FIELD_DEPTH, sink)?,
                None => sink.absent(),
            }
        }

        sink.end(Container::Object);
        Ok(())
    }

    /// Parses the next object, and appends only the fields in `names`.
    fn narrow(&mut self, names: &[String], sink: &mut impl Sink<'t>) -> Parsed {
        sink.begin(Container::Object);
        let member = |parser: &mut Self, name: Cow<'t, [u8]>| {
            if !names.iter().any(|wanted| wanted.as_bytes() == &*name) {
                return parser.value(FIELD_DEPTH, &mut ());
            }
            sink.name(name);
            parser.value(FIELD_DEPTH, sink)
        };
        self.members(member)?;
        sink.end(Container::Object);
        Ok(())
    }

    /// Skips white space, and returns the byte after it.
    fn peek(&mut self) -> Option<u8> {
        while let b' ' | b'\t' = self.text.get(self.at)? {
            self.at += 1;
        }
        Some(self.text[self.at])
    }

    /// Skips white space, and consumes `byte` if it comes next. Returns whether it did.
    fn consume(&mut self, byte: u8) -> bool {
        let is_next = self.peek() == Some(byte);
        if is_next {
            self.at += 1;
        }
        is_next
    }

    fn value(&mut self, depth: usize, sink: &mut impl Sink<'t>) -> Parsed {
        match self.peek() {
            Some(b'"') => self.string().map(|text| sink.text(text)),
            Some(b'{' | b'[') if depth == MAX_DEPTH => Err("it has more than 1,000 levels"),
            Some(b'{') => {
                sink.begin(Container::Object);
                let member = |parser: &mut Self, name| {
                    sink.name(name);
                    parser.value(depth + 1, sink)
                };
                self.members(member)?;
                sink.end(Container::Object);
                Ok(())
            }
            Some(b'[') => self.array(depth + 1, sink),
            _ => {
                let Err(error) = self.number(sink) else { return Ok(()) };
                let word = self.word().ok_or(error)?;
                sink.scalar(word);
                Ok(())
            }
        }
    }

    /// Calls `member` with each field name of an object. `member` must consume the value.
    #[inline(always)]
    fn members(&mut self, mut member: impl FnMut(&mut Self, Cow<'t, [u8]>) -> Parsed) -> Parsed {
        self.at += 1;
        let mut has_more = self.peek() != Some(b'}');
        while has_more {
            if self.peek() != Some(b'"') {
                return Err("expected a name in double quotes");
            }
            let name = self.string()?;
            if !self.consume(b':') {
                return Err("expected ':'");
            }
            member(self, name)?;
            has_more = self.consume(b',');
        }
        if self.consume(b'}') { Ok(()) } else { Err("expected ',' or '}'") }
    }

    fn array(&mut self, depth: usize, sink: &mut impl Sink<'t>) -> Parsed {
        self.at += 1;
        sink.begin(Container::Array);
        let mut has_more = self.peek() != Some(b']');
        while has_more {
            self.value(depth, sink)?;
            has_more = self.consume(b',');
        }
        sink.end(Container::Array);
        if self.consume(b']') { Ok(()) } else { Err("expected ',' or ']'") }
    }

    fn word(&mut self) -> Option<Value<'static>> {
        const WORDS: [&str; 6] = ["null", "true", "false", "NaN", "Infinity", "-Infinity"];
        let word = WORDS.into_iter().find(|word| self.text[self.at..].starts_with(word.as_bytes()))?;
        self.at += word.len();
        Some(match word {
            "null" => Value::Null,
            "true" | "false" => Value::Bool(word == "true"),
            _ => Value::Float(word.parse().ok()?),
        })
    }

    fn number(&mut self, sink: &mut impl Sink<'t>) -> Parsed {
        const NO_VALUE: &str = "expected a value";
        let rest = &self.text[self.at..];
        let count_digits = |from: usize| rest.iter().skip(from).take_while(|byte| byte.is_ascii_digit()).count();
        let is_negative = rest.first() == Some(&b'-');
        let sign_len = usize::from(is_negative);
        let whole_len = match rest.get(sign_len) {
            Some(b'0') => 1,
            Some(b'1'..=b'9') => count_digits(sign_len),
            _ => return Err(NO_VALUE),
        };

        // Length of a fraction or exponent at `from`: a prefix of `head` bytes (`.`, `e+`), then digits. 0 if no digit follows.
        let part_len = |from: usize, head: usize| match count_digits(from + head) {
            0 => 0,
            n => head + n,
        };
        let mut len = sign_len + whole_len;
        if rest.get(len) == Some(&b'.') {
            len += part_len(len, 1);
        }
        if let [b'e' | b'E', after @ ..] = &rest[len..] {
            let has_sign = matches!(after, [b'+' | b'-', ..]);
            let prefix_len = if has_sign { 2 } else { 1 };
            len += part_len(len, prefix_len);
        }

        let number = &rest[..len];
        let is_float = len > sign_len + whole_len;
        if is_float {
            let float = str::from_utf8(number).ok().and_then(|text| text.parse().ok()).ok_or(NO_VALUE)?;
            sink.scalar(Value::Float(float));
        } else if whole_len <= MAX_I64_DIGITS {
            let magnitude = number[sign_len..].iter().fold(0, |n, digit| n * 10 + i64::from(digit - b'0'));
            let integer = if is_negative { -magnitude } else { magnitude };
            sink.scalar(Value::Int(integer.into()));
        } else if whole_len <= MAX_DIGITS {
            sink.digits(number);
        } else {
            return Err("an integer has more than 4,300 digits");
        }

        self.at += len;
        Ok(())
    }
}

/// Strings.
impl<'t> Parser<'t> {
    /// Parses a string, and returns its content.
    #[inline(always)]
    fn string(&mut self) -> Parsed<Cow<'t, [u8]>> {
        self.at += 1;
        let rest = &self.text[self.at..];
        let len = plain_len(rest);
        if rest.get(len) != Some(&b'"') {
            return self.unescaped().map(Cow::Owned);
        }
        self.at += len + 1;
        Ok(rest[..len].into())
    }

    /// Slow path of `string`: parses the content, and resolves its escapes.
    fn unescaped(&mut self) -> Parsed<Vec<u8>> {
        let mut unescaped = Vec::new();
        loop {
            let rest = &self.text[self.at..];
            let plain = &rest[..plain_len(rest)];
            self.at += plain.len();
            unescaped.extend_from_slice(plain);
            match rest.get(plain.len()) {
                Some(b'"') => {
                    self.at += 1;
                    return Ok(unescaped);
                }
                Some(b'\\') => self.escape(&mut unescaped).ok_or("a string has an invalid escape")?,
                Some(_) => return Err("a string has a control character"),
                None => return Err("unterminated string"),
            }
        }
    }

    /// Parses an escape, and appends its character as UTF-8. An unpaired surrogate is encoded like any other code
    /// point.
    fn escape(&mut self, out: &mut Vec<u8>) -> Option<()> {
        let rest = &self.text[self.at..];
        if let Some(byte) = rest.get(1).copied().and_then(escaped_byte) {
            out.push(byte);
            self.at += 2;
            return Some(());
        }

        let first_unit = code_unit(rest)?;
        let second_unit = code_unit(&rest[UNICODE_ESCAPE_LEN..]);
        let (code, len) = match (first_unit, second_unit) {
            (high @ 0xd800..0xdc00, Some(low @ 0xdc00..0xe000)) => (join_surrogates(high, low), 2 * UNICODE_ESCAPE_LEN),
            _ => (first_unit, UNICODE_ESCAPE_LEN),
        };
        match char::from_u32(code) {
            Some(c) => out.extend_from_slice(c.encode_utf8(&mut [0; 4]).as_bytes()),
            None => out.extend(encode_surrogate(code)),
        }

        self.at += len;
        Some(())
    }
}

/// The byte that a backslash and this letter stand for.
fn escaped_byte(letter: u8) -> Option<u8> {
    match letter {
        b'"' | b'\\' | b'/' => Some(letter),
        b'b' => Some(0x08),
        b'f' => Some(0x0c),
        b'n' => Some(b'\n'),
        b'r' => Some(b'\r'),
        b't' => Some(b'\t'),
        _ => None,
    }
}

/// The code point of a UTF-16 surrogate pair. Each surrogate holds ten of its bits.
fn join_surrogates(high: u32, low: u32) -> u32 {
    let high_bits = (high & 0x3ff) << 10;
    let low_bits = low & 0x3ff;
    0x10000 + (high_bits | low_bits)
}

/// An unpaired surrogate in the three bytes of UTF-8.
fn encode_surrogate(code: u32) -> [u8; 3] {
    let middle_bits = ((code >> 6) & 0x3f) as u8;
    let low_bits = (code & 0x3f) as u8;
    [0xed, 0x80 | middle_bits, 0x80 | low_bits]
}

/// Parses an escape such as `\u00e9` into its UTF-16 code unit.
fn code_unit(text: &[u8]) -> Option<u32> {
    let digits = text.strip_prefix(b"\\u")?.get(..4)?;
    let mut code = 0;
    for digit in digits {
        code = code * 16 + char::from(*digit).to_digit(16)?;
    }
    Some(code)
}

/// Number of bytes before the first quote, backslash or control character. It tests eight bytes at once.
fn plain_len(text: &[u8]) -> usize {
    const ONES: u64 = u64::MAX / 255;
    let (words, rest) = text.as_chunks::<8>();
    for (n, word) in words.iter().map(|word| u64::from_le_bytes(*word)).enumerate() {
        // Sets the top bit of each byte that is less than `limit`. A borrow can set it in later bytes too, so only the
        // first set bit is reliable.
        let below = |word: u64, limit: u64| word.wrapping_sub(ONES * limit) & !word & (ONES << 7);
        let equal = |byte: u8| below(word ^ (ONES * u64::from(byte)), 1);
        let controls = below(word, u64::from(b' '));
        let found = equal(b'"') | equal(b'\\') | controls;
        if found != 0 {
            return 8 * n + found.trailing_zeros() as usize / 8;
        }
    }

    let plain_in_rest = rest.iter().take_while(|byte| !matches!(byte, b'"' | b'\\' | ..0x20)).count();
    8 * words.len() + plain_in_rest
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reasons(lines: &str, skip: u64) -> Vec<(usize, String)> {
        let mut rows = JsonRows::new(skip, Vec::new());
        let mut sink = Router::new(Default::default(), Default::default());
        lines.split_inclusive('\n').for_each(|line| rows.push(line.as_bytes(), &mut sink, &mut Vec::new()).unwrap());
        rows.bad.into_iter().map(|bad| (bad.at, bad.reason.replace("invalid JSON: ", ""))).collect()
    }

    #[test]
    fn bad_lines_have_their_place_and_end_the_input_beyond_the_limit() {
        let lines = "1\r\n{\"\u{e9}\" 1}\n\n[1,]\n\"a\n";
        let want = [(3, "expected ':' at column 6".into()), (13, "expected a value at column 4".into())];
        assert_eq!(reasons(lines, 1), want);
        assert_eq!(reasons(lines, 9)[2], (18, "unterminated string at column 3".into()));
    }

    #[test]
    fn levels_and_digits_are_bounded() {
        let nested = |n: usize| "[".repeat(n) + &"]".repeat(n);
        assert_eq!(reasons(&format!("{}\n{}", nested(MAX_DEPTH), "9".repeat(MAX_DIGITS)), 0), []);
        assert_eq!(reasons(&format!("{}\n{}", nested(MAX_DEPTH + 1), "9".repeat(MAX_DIGITS + 1)), 9).len(), 2);
    }
}
