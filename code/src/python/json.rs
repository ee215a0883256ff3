//! Parses JSON Lines for a mapper, straight into the `pickle` format, which an interpreter loads faster than JSON.
//!
//! The values are those of Python's `json.loads`. That also reads `NaN`, `Infinity`, very long integers and halves of
//! surrogate pairs, which the JSON crates refuse or round. Source: `Lib/json/decoder.py` and `scanner.py` of CPython.

use gristmill_engine::runner::Bad;

use super::pickle::{Pickler, with_surrogates};
use super::rows;

/// Deepest nesting of a value: the default limit of Python's own recursion.
const MAX_DEPTH: usize = 1000;
/// Most digits of an integer: the default of `sys.get_int_max_str_digits`.
const MAX_DIGITS: usize = 4300;

/// Turns the blocks of a task's lines into frames.
#[derive(Default)]
pub(super) struct JsonRows {
    /// Number of bad lines that may be skipped. After one more the job fails, and no further line is read.
    skip: u64,
    /// Bytes of the blocks so far.
    before: usize,
    pub(super) bad: Vec<Bad>,
    content: Vec<u8>,
}

impl JsonRows {
    pub(super) fn new(skip: u64) -> Self {
        Self { skip, ..Self::default() }
    }

    /// Appends the frame of a block of whole lines.
    pub(super) fn push(&mut self, block: &[u8], out: &mut Vec<u8>) {
        self.content.clear();
        let (mut to, mut offsets, mut start) = (Pickler::new(&mut self.content), Vec::new(), 0);
        let is_utf8 = str::from_utf8(block).is_ok();
        for end in memchr::memchr2_iter(b'\n', b'\r', block).chain([block.len()]) {
            if self.bad.len() as u64 > self.skip {
                break;
            }
            to.next_row();
            let (line, mark) = (&block[start..end], to.mark());
            let escaped = (!is_utf8).then(|| with_surrogates(line));
            let mut parser = Parser { text: escaped.as_deref().unwrap_or(line), at: 0, to: &mut to };
            match parser.line() {
                Ok(n) => offsets.extend(std::iter::repeat_n(start as u32, n)),
                Err(what) => {
                    let column = parser.text.iter().take(parser.at).filter(|byte| **byte & 0xc0 != 0x80).count() + 1;
                    let reason = format!("the line is no JSON value: {what} at column {column}");
                    self.bad.push(Bad { at: self.before + start, reason, record: line.into() });
                    to.return_to(mark);
                }
            }
            start = end + 1;
        }
        to.finish();
        rows::frame(b'C', Some(block.len()), &offsets, out, |out| out.extend_from_slice(&self.content));
        self.before += block.len();
    }
}

type Parsed<T = ()> = Result<T, &'static str>;

/// Parses one line. After an error, `at` is its place.
struct Parser<'p, 'o> {
    text: &'p [u8],
    at: usize,
    to: &'p mut Pickler<'o>,
}

impl Parser<'_, '_> {
    /// Appends the values of the line, and returns their number: none if it is blank, several for objects in a row.
    fn line(&mut self) -> Parsed<usize> {
        let is_object = self.peek() == Some(b'{');
        if !is_object && str::from_utf8(self.text).is_ok_and(|line| line.trim().is_empty()) {
            return Ok(0);
        }
        let mut n = 0;
        loop {
            self.value(0)?;
            n += 1;
            match self.peek() {
                None => return Ok(n),
                Some(b'{') if is_object => {}
                Some(_) => return Err("text follows the value"),
            }
        }
    }

    /// Skips white space, and returns the byte after it.
    fn peek(&mut self) -> Option<u8> {
        while let b' ' | b'\t' = self.text.get(self.at)? {
            self.at += 1;
        }
        Some(self.text[self.at])
    }

    /// Skips white space and this byte, if it follows.
    fn takes(&mut self, byte: u8) -> bool {
        let is_next = self.peek() == Some(byte);
        self.at += usize::from(is_next);
        is_next
    }

    fn value(&mut self, depth: usize) -> Parsed {
        match self.peek() {
            Some(b'"') => self.string(Pickler::unicode),
            Some(b'{' | b'[') if depth == MAX_DEPTH => Err("it has more than 1,000 levels"),
            Some(b'{') => self.object(depth + 1),
            Some(b'[') => self.array(depth + 1),
            _ => self.number().or_else(|e| self.word().ok_or(e)),
        }
    }

    fn object(&mut self, depth: usize) -> Parsed {
        self.at += 1;
        self.to.begin_dict();
        let mut goes_on = self.peek() != Some(b'}');
        while goes_on {
            if self.peek() != Some(b'"') {
                return Err("expected a name in double quotes");
            }
            self.string(Pickler::unicode_name)?;
            if !self.takes(b':') {
                return Err("expected ':'");
            }
            self.value(depth)?;
            goes_on = self.takes(b',');
        }
        self.to.end_dict();
        self.takes(b'}').then_some(()).ok_or("expected ',' or '}'")
    }

    fn array(&mut self, depth: usize) -> Parsed {
        self.at += 1;
        self.to.begin_list();
        let mut goes_on = self.peek() != Some(b']');
        while goes_on {
            self.value(depth)?;
            goes_on = self.takes(b',');
        }
        self.to.end_list();
        self.takes(b']').then_some(()).ok_or("expected ',' or ']'")
    }

    fn word(&mut self) -> Option<()> {
        const WORDS: [&str; 6] = ["null", "true", "false", "NaN", "Infinity", "-Infinity"];
        let word = WORDS.into_iter().find(|word| self.text[self.at..].starts_with(word.as_bytes()))?;
        match word {
            "null" => self.to.none(),
            "true" | "false" => self.to.bool(word == "true"),
            _ => self.to.float(word.parse().ok()?),
        }
        self.at += word.len();
        Some(())
    }

    fn number(&mut self) -> Parsed {
        const NONE: &str = "expected a value";
        let rest = &self.text[self.at..];
        let digits = |from: usize| rest.iter().skip(from).take_while(|byte| byte.is_ascii_digit()).count();
        let sign = usize::from(rest.first() == Some(&b'-'));
        let whole = match rest.get(sign) {
            Some(b'0') => 1,
            Some(b'1'..=b'9') => digits(sign),
            _ => return Err(NONE),
        };
        // Length of a fraction or exponent at `from`: a prefix of `head` bytes (`.`, `e+`), then digits. 0 if no digit follows.
        let part = |from: usize, head: usize| Some(digits(from + head)).filter(|n| *n > 0).map_or(0, |n| head + n);
        let mut len = sign + whole;
        if rest.get(len) == Some(&b'.') {
            len += part(len, 1);
        }
        if let [b'e' | b'E', after @ ..] = &rest[len..] {
            len += part(len, 1 + usize::from(matches!(after, [b'+' | b'-', ..])));
        }
        let number = &rest[..len];
        match whole {
            _ if len > sign + whole => {
                self.to.float(str::from_utf8(number).ok().and_then(|x| x.parse().ok()).ok_or(NONE)?)
            }
            ..=18 => {
                let n = number[sign..].iter().fold(0, |n, digit| n * 10 + i64::from(digit - b'0'));
                self.to.int((if sign == 1 { -n } else { n }).into());
            }
            19..=MAX_DIGITS => self.to.digits(number),
            _ => return Err("an integer has more than 4,300 digits"),
        }
        self.at += len;
        Ok(())
    }
}

/// Strings.
impl<'o> Parser<'_, 'o> {
    /// Passes the content of a string to `append`.
    fn string(&mut self, append: impl FnOnce(&mut Pickler<'o>, &[u8])) -> Parsed {
        let mut unescaped = Vec::new();
        self.at += 1;
        loop {
            let rest = &self.text[self.at..];
            let plain = &rest[..plain_len(rest)];
            self.at += plain.len();
            match rest.get(plain.len()) {
                Some(b'"') if unescaped.is_empty() => append(self.to, plain),
                Some(b'"') => {
                    unescaped.extend_from_slice(plain);
                    append(self.to, &unescaped);
                }
                Some(b'\\') => {
                    unescaped.extend_from_slice(plain);
                    self.escape(&mut unescaped).ok_or("a string has an invalid escape")?;
                    continue;
                }
                Some(_) => return Err("a string has a control character"),
                None => return Err("a string has no end"),
            }
            self.at += 1;
            return Ok(());
        }
    }

    /// Appends the character of an escape, in UTF-8 that may have surrogates.
    fn escape(&mut self, out: &mut Vec<u8>) -> Option<()> {
        let rest = &self.text[self.at..];
        if let Some(n) = b"\"\\/bfnrt".iter().position(|letter| rest.get(1) == Some(letter)) {
            out.push(b"\"\\/\x08\x0c\n\r\t"[n]);
            self.at += 2;
            return Some(());
        }
        let (code, len) = match (code_unit(rest)?, code_unit(&rest[6..])) {
            (high @ 0xd800..0xdc00, Some(low @ 0xdc00..0xe000)) => (0x10000 + ((high & 0x3ff) << 10 | low & 0x3ff), 12),
            (code, _) => (code, 6),
        };
        match char::from_u32(code) {
            Some(c) => out.extend_from_slice(c.encode_utf8(&mut [0; 4]).as_bytes()),
            None => out.extend([0xed, 0x80 | (code >> 6 & 0x3f) as u8, 0x80 | (code & 0x3f) as u8]),
        }
        self.at += len;
        Some(())
    }
}

/// Parses an escape such as `\u00e9` into its UTF-16 code unit.
fn code_unit(text: &[u8]) -> Option<u32> {
    let digits = text.strip_prefix(b"\\u")?.get(..4)?;
    digits.iter().try_fold(0, |code, digit| Some(code << 4 | char::from(*digit).to_digit(16)?))
}

/// Number of bytes before the first quote, backslash or control character. It tests eight bytes at once.
fn plain_len(text: &[u8]) -> usize {
    const ONES: u64 = u64::MAX / 255;
    let (words, rest) = text.as_chunks::<8>();
    for (n, word) in words.iter().map(|word| u64::from_le_bytes(*word)).enumerate() {
        // Marks bytes below `limit` by their top bit. A borrow can mark later bytes too, so only the first mark is exact.
        let below = |word: u64, limit: u64| word.wrapping_sub(ONES * limit) & !word & (ONES << 7);
        let found = below(word ^ (ONES * 0x22), 1) | below(word ^ (ONES * 0x5c), 1) | below(word, 0x20);
        if found != 0 {
            return 8 * n + found.trailing_zeros() as usize / 8;
        }
    }
    8 * words.len() + rest.iter().take_while(|byte| !matches!(byte, b'"' | b'\\' | ..0x20)).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reasons(lines: &str, skip: u64) -> Vec<(usize, String)> {
        let mut rows = JsonRows::new(skip);
        lines.split_inclusive('\n').for_each(|line| rows.push(line.as_bytes(), &mut Vec::new()));
        rows.bad.into_iter().map(|bad| (bad.at, bad.reason.replace("the line is no JSON value: ", ""))).collect()
    }

    #[test]
    fn bad_lines_have_their_place_and_end_the_input_beyond_the_limit() {
        let lines = "1\r\n{\"\u{e9}\" 1}\n\n[1,]\n\"a\n";
        let want = [(3, "expected ':' at column 6".into()), (13, "expected a value at column 4".into())];
        assert_eq!(reasons(lines, 1), want);
        assert_eq!(reasons(lines, 9)[2], (18, "a string has no end at column 3".into()));
    }

    #[test]
    fn levels_and_digits_are_bounded() {
        let nested = |n: usize| "[".repeat(n) + &"]".repeat(n);
        assert_eq!(reasons(&format!("{}\n{}", nested(MAX_DEPTH), "9".repeat(MAX_DIGITS)), 0), []);
        assert_eq!(reasons(&format!("{}\n{}", nested(MAX_DEPTH + 1), "9".repeat(MAX_DIGITS + 1)), 9).len(), 2);
    }
}
