//! Reads JSON that does not have one value per line: a single array, values that span several lines, or values without
//! line ends between them. [`Relined`] turns such text into JSON Lines. It only tracks strings and brackets; mappers
//! parse the values. A parser here would fail the whole file at one bad element, or at a `NaN`.

use std::io::{self, BufRead, BufReader, Read};

use serde::de::IgnoredAny;

/// Maximum bytes to search for the end of the first line. If the first line is longer and starts with `[`, the whole
/// file is assumed to be one array.
const FIRST_LINE: u64 = 16 << 20;

/// Whether a file that begins with `head` may have to be read by [`Relined`].
pub(crate) fn needs_lines(name: &str, head: &[u8]) -> bool {
    let text = head.strip_prefix(super::BYTE_ORDER_MARK).unwrap_or(head).trim_ascii_start();
    if !matches!(text.first(), Some(b'[' | b'{')) {
        return false;
    }
    let line = text.split(|byte| *byte == b'\n').next().unwrap_or_default();

    // `head` may end in the middle of a number. If it ends after a sign, a point, an `e` or a part of `NaN`, serde_json
    // reports invalid instead of incomplete input, so trim these characters.
    let is_number_part = |byte: &&u8| b"+-.".contains(byte) || byte.is_ascii_alphabetic();
    let cut_number = text.iter().rev().take_while(is_number_part).count();
    let standard = without_non_finite(&text[..text.len() - cut_number]);
    let mut values = serde_json::Deserializer::from_slice(&standard).into_iter::<IgnoredAny>();

    let is_array = text[0] == b'[';
    match values.next() {
        None => false,
        // Invalid JSON: treat the file as JSON Lines whose first record is bad.
        Some(Err(e)) if !e.is_eof() => false,
        Some(Err(_)) => is_array || has_more_lines(text, line),
        Some(Ok(_)) => {
            let Some(after_value) = line.get(values.byte_offset()..) else {
                // The value spans several lines.
                return true;
            };
            if let Some(next) = after_value.trim_ascii_start().first() {
                return *next == b'{';
            }

            let is_only_array = is_array && !has_more_lines(text, line);
            is_only_array && is_table(name, text)
        }
    }
}

/// Replaces `NaN` and `Infinity`, which Python writes and serde_json refuses, by as many digits.
fn without_non_finite(text: &[u8]) -> Vec<u8> {
    let mut standard = text.to_vec();
    for word in ["NaN", "Infinity"] {
        for start in memchr::memmem::find_iter(text, word) {
            standard[start..start + word.len()].fill(b'1');
        }
    }
    standard
}

/// Whether anything but white space follows `first_line` in `text`.
fn has_more_lines(text: &[u8], first_line: &[u8]) -> bool {
    first_line.len() < text.trim_ascii_end().len()
}

/// For a file whose only line is an array: true if each element should be a record, false if the whole array is one
/// record.
fn is_table(name: &str, array: &[u8]) -> bool {
    let file_name = name.rsplit('/').next().unwrap_or(name);
    let endings = file_name.split('.').skip(1);
    let json_ending = endings.filter(|ending| matches!(*ending, "json" | "jsonl" | "ndjson")).last();
    match json_ending {
        Some(ending) => ending == "json",
        None => array[1..].trim_ascii_start().starts_with(b"{"),
    }
}

/// A reader that puts each JSON value on its own line. Line ends within values become spaces, so byte offsets are
/// preserved. The exception is two top-level values with nothing between them, where a line feed is inserted.
pub(crate) struct Relined<R> {
    text: BufReader<io::Chain<io::Cursor<Vec<u8>>, R>>,
    /// Whether the text is one array, whose elements are the values.
    pub(crate) is_array: bool,
    /// Whether the text turned out to be JSON Lines.
    is_lines: bool,
    /// Number of open brackets.
    depth: u64,
    state: State,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Outside,
    InString,
    AfterBackslash,
    /// A top-level value has just ended, and a line feed must be written next.
    AfterValue,
    /// The top-level array has ended.
    AfterArray,
}

impl<R: Read> Relined<R> {
    pub(crate) fn new(name: &str, mut text: R) -> io::Result<Self> {
        let mut start = Vec::new();
        // Read past the first line, to tell a file that is one array from JSON Lines whose records are arrays.
        loop {
            let limit = start.len().max(4096) as u64;
            let read = text.by_ref().take(limit).read_to_end(&mut start)?;
            if read == 0 {
                break;
            }

            let has_second_line = start.trim_ascii().contains(&b'\n');
            if has_second_line || start.len() as u64 >= FIRST_LINE {
                break;
            }
        }

        let first = start.strip_prefix(super::BYTE_ORDER_MARK).unwrap_or(&start).trim_ascii();
        let line = first.split(|byte| *byte == b'\n').next().unwrap_or_default();
        let is_one_line = line.len() == first.len();
        let is_lines = if is_one_line {
            first.starts_with(b"[") && !is_table(name, first)
        } else {
            serde_json::from_slice::<IgnoredAny>(&without_non_finite(line)).is_ok()
        };

        let is_array = !is_lines && first.starts_with(b"[");
        let text = BufReader::with_capacity(64 << 10, io::Cursor::new(start).chain(text));
        Ok(Self { text, is_array, is_lines, depth: 0, state: State::Outside })
    }

    /// Advances the state by one input byte, and returns the byte to output for it.
    fn convert(&mut self, byte: u8) -> io::Result<u8> {
        let is_line_end = matches!(byte, b'\n' | b'\r');
        let is_between_elements = self.is_array && self.depth == 1;
        match (self.state, byte) {
            (State::InString | State::AfterBackslash, _) if is_line_end => {
                return Err(invalid("unterminated JSON string"));
            }
            (State::InString, b'"') => self.state = State::Outside,
            (State::InString, b'\\') => self.state = State::AfterBackslash,
            (State::InString | State::AfterBackslash, _) => self.state = State::InString,
            (State::AfterArray, _) if byte.is_ascii_whitespace() => return Ok(b'\n'),
            (State::AfterArray, _) => {
                return Err(invalid("unexpected text after the JSON array; put each array in its own file"));
            }
            (_, b'"') => self.state = State::InString,
            (_, b'[' | b'{') => {
                let opens_top_array = self.is_array && self.depth == 0;
                self.depth += 1;
                return Ok(if opens_top_array { b' ' } else { byte });
            }
            (_, b']') if is_between_elements => {
                self.depth = 0;
                self.state = State::AfterArray;
                return Ok(b'\n');
            }
            (_, b']' | b'}') => {
                self.depth = self.depth.checked_sub(1).ok_or_else(|| invalid("unmatched closing bracket in JSON"))?;
                self.state = if self.depth == 0 { State::AfterValue } else { State::Outside };
            }
            (_, b',') if is_between_elements => return Ok(b'\n'),
            _ if is_line_end => return Ok(if self.depth == 0 { b'\n' } else { b' ' }),
            _ => {}
        }
        Ok(byte)
    }
}

impl<R: Read> Read for Relined<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if self.is_lines || out.is_empty() {
            return self.text.read(out);
        }
        if self.text.fill_buf()?.is_empty() {
            return if self.depth == 0 { Ok(0) } else { Err(invalid("the file ends within a JSON value")) };
        }

        let mut consumed = 0;
        let mut len = 0;
        while len < out.len()
            && let Some(&byte) = self.text.buffer().get(consumed)
        {
            if self.state == State::AfterValue {
                out[len] = b'\n';
                self.state = State::Outside;
                if byte.is_ascii_whitespace() {
                    consumed += 1;
                }
            } else {
                out[len] = self.convert(byte)?;
                consumed += 1;
            }
            len += 1;
        }

        self.text.consume(consumed);
        Ok(len)
    }
}

fn invalid(message: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message)
}

#[cfg(test)]
mod tests {
    use proptest::collection::{btree_map, vec};
    use proptest::prelude::*;
    use serde_json::Value;

    use super::*;

    fn records(name: &str, text: &str) -> io::Result<Vec<Value>> {
        let mut lines = text.to_string();
        if needs_lines(name, &text.as_bytes()[..text.len().min(crate::codec::HEAD)]) {
            lines = io::read_to_string(Relined::new(name, text.as_bytes())?)?;
        }
        lines.lines().filter(|line| !line.trim().is_empty()).map(|line| Ok(serde_json::from_str(line)?)).collect()
    }

    #[test]
    fn an_array_is_a_record_among_others_and_by_the_name_of_its_file() {
        let long = format!("[{}1]\n", "1,".repeat(9000));
        for (name, text, n) in [
            ("a", "[1,2]\n[3]\n", 2),
            ("a", &long.repeat(2), 2),
            ("a", "[1,2,3]\n", 1),
            ("a.json.gz", "[1,2,3]\n", 3),
            ("a", "[{},{}]", 2),
            ("a.jsonl", "[{},{}]", 1),
            ("a", "[\n]", 0),
        ] {
            assert_eq!(records(name, text).unwrap().len(), n, "{name}: {text}");
        }
        for text in ["[\n{},\n{}", "[\n{}]\n[{}]", "{\n\"a\": 1}\n{\"b\n\": 2}"] {
            assert_eq!(records("a", text).unwrap_err().kind(), io::ErrorKind::InvalidData, "{text}");
        }
    }

    #[test]
    fn the_head_of_an_array_may_end_anywhere() {
        let text = b"[\n{\"a\\u00e9\": [-1.5e+3, true, null, NaN, -Infinity]}\n]";
        assert!((1..text.len()).all(|len| needs_lines("a", &text[..len])));
    }

    #[test]
    fn non_finite_numbers_and_bad_elements_are_left_to_the_mapper() {
        let long_line = format!("[NaN{}]", ",1".repeat(crate::codec::HEAD));
        let long_lines = format!("{long_line}\n{long_line}\n");
        for (text, lines) in [
            (r#"[{"a":NaN},{"a":-Infinity}]"#, [r#"{"a":NaN}"#, r#"{"a":-Infinity}"#]),
            ("{\n\"a\": NaN}\n{\"a\": 1}", [r#"{ "a": NaN}"#, r#"{"a": 1}"#]),
            (long_lines.as_str(), [long_line.as_str(); 2]),
        ] {
            assert!(needs_lines("a.json", &text.as_bytes()[..text.len().min(crate::codec::HEAD)]), "{text}");
            let relined = io::read_to_string(Relined::new("a.json", text.as_bytes()).unwrap()).unwrap();
            assert_eq!(Vec::from_iter(relined.trim().lines()), lines);
        }

        let relined = Relined::new("a.json", &b"[1,{oops},3]"[..]).unwrap();
        assert_eq!(io::read_to_string(relined).unwrap(), " 1\n{oops}\n3\n");
    }

    proptest! {
        #[test]
        fn all_layouts_give_the_same_records(objects in vec(btree_map("[a\"\\\\\n,{\\]]{0,3}", vec(any::<i8>(), 0..3), 0..3), 1..40)) {
            let want = Vec::from_iter(objects.iter().map(|object| serde_json::json!(object)));
            let (flat, pretty): (Vec<_>, Vec<_>) = want.iter().map(|one| (format!("{one}"), format!("{one:#}"))).unzip();
            let array = serde_json::json!(want);
            for text in [flat.join("\n"), flat.concat(), pretty.concat(), format!("{array}"), format!("{array:#}\r\n")] {
                prop_assert_eq!(&records("a", &text).unwrap(), &want, "{}", text);
            }
        }
    }
}
