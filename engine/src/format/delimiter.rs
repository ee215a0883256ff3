//! Records that end with a string of the user's choice, for example records of several lines.
//!
//! Delimiters are matched from the start of the input and do not overlap: with `\n\n`, `a\n\n\nb` has the records `a`
//! and `\nb`. A chunk can find the same records without reading all the input before it. It only has to look back past
//! any overlapping matches at its start.

use std::fmt;
use std::ops::Range;
use std::str::FromStr;

use memchr::memmem;

/// Maximum length of a delimiter in bytes, in the escaped form that [`Display`](fmt::Display) writes. With the prefix
/// `delimiter:`, this is the 64 bytes that clusters allow for a format name.
const MAX_LEN: usize = 54;

/// A string that ends a record. Its escaped form has 1 to 54 bytes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Delimiter {
    len: u8,
    bytes: [u8; MAX_LEN],
}

impl Delimiter {
    /// The delimiter with these bytes.
    ///
    /// # Errors
    /// Fails if it is empty or too long.
    pub fn new(text: &[u8]) -> Result<Self, String> {
        let mut bytes = [0; MAX_LEN];
        if let Some(start) = bytes.get_mut(..text.len()) {
            start.copy_from_slice(text);
            let delimiter = Self { len: text.len() as u8, bytes };
            if (1..=MAX_LEN).contains(&delimiter.to_string().len()) {
                return Ok(delimiter);
            }
        }
        Err(format!("a record delimiter must have 1 to {MAX_LEN} bytes, with its escapes"))
    }

    /// The delimiter of one byte.
    pub(crate) const fn of_byte(byte: u8) -> Self {
        let mut bytes = [0; MAX_LEN];
        bytes[0] = byte;
        Self { len: 1, bytes }
    }

    /// The raw bytes of the delimiter.
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes[..usize::from(self.len)]
    }

    /// Splits `bytes` at the first delimiter: the record before it, and the rest after it.
    pub(crate) fn split<'b>(&self, bytes: &'b [u8]) -> (&'b [u8], &'b [u8]) {
        match memmem::find(bytes, self.as_bytes()) {
            Some(at) => (&bytes[..at], &bytes[at + self.as_bytes().len()..]),
            None => (bytes, &[]),
        }
    }

    /// See [`Format::complete`](super::chunk::Format::complete).
    pub(crate) fn complete(self, bytes: &[u8]) -> usize {
        memmem::find_iter(bytes, self.as_bytes()).last().map_or(0, |at| at + self.as_bytes().len())
    }

    /// See [`Format::cut`](super::chunk::Format::cut).
    pub(crate) fn cut(self, input: &[u8], start: usize, end: usize) -> Range<usize> {
        match self.record_from(input, start, end) {
            Some(from) => from..self.record_from(input, end, input.len()).unwrap_or(input.len()),
            None => 0..0,
        }
    }

    /// The start of the first record that begins at `start` or later, and before `end`.
    fn record_from(self, input: &[u8], start: usize, end: usize) -> Option<usize> {
        if start == 0 {
            return if end > 0 { Some(0) } else { None };
        }
        let from = self.uncrossed(input, start);
        let matches = memmem::find_iter(&input[from..end.max(from)], self.as_bytes());
        let mut record_starts = matches.map(|offset| from + offset + self.as_bytes().len());
        record_starts.find(|offset| *offset >= start).filter(|offset| *offset < end)
    }

    /// Finds an offset before `start` that is not inside any match of the delimiter. A search for records must begin at
    /// such an offset, because matches can overlap, and only the first of two overlapping matches ends a record.
    fn uncrossed(self, input: &[u8], start: usize) -> usize {
        let delimiter = self.as_bytes();
        let len = delimiter.len();
        let mut from = start.saturating_sub(len);
        loop {
            let before = (from + 1).saturating_sub(len);
            match memmem::find(&input[before..input.len().min(from + len - 1)], delimiter) {
                Some(at) => from = before + at,
                None => return from,
            }
        }
    }

    /// Whether the records from `start` on can be found reliably, given that `input` is a window that lacks the start
    /// of the file.
    pub(crate) fn is_clear(self, input: &[u8], start: usize) -> bool {
        start > 0 && self.uncrossed(input, start) + 1 >= self.as_bytes().len()
    }
}

impl FromStr for Delimiter {
    type Err = String;

    /// Unescapes `\n`, `\r`, `\t`, `\0`, `\\` and `\xNN`.
    fn from_str(text: &str) -> Result<Self, String> {
        let mut bytes = Vec::new();
        let mut rest = text;
        while let Some(at) = rest.find('\\') {
            bytes.extend(rest[..at].bytes());
            let escape = &rest[at + 1..];
            let hex = escape.strip_prefix('x').and_then(|hex| hex.get(..2)).filter(|hex| !hex.starts_with('+'));
            let (byte, len) = match (escape.bytes().next(), hex.map(|hex| u8::from_str_radix(hex, 16))) {
                (_, Some(Ok(byte))) => (byte, 3),
                (Some(b'n'), _) => (b'\n', 1),
                (Some(b'r'), _) => (b'\r', 1),
                (Some(b't'), _) => (b'\t', 1),
                (Some(b'0'), _) => (0, 1),
                (Some(b'\\'), _) => (b'\\', 1),
                _ => {
                    return Err(format!(
                        r"write a backslash in '{text}' as \\, or begin \n, \r, \t, \0 or \xNN with it"
                    ));
                }
            };

            bytes.push(byte);
            rest = &escape[len..];
        }

        bytes.extend(rest.bytes());
        Self::new(&bytes)
    }
}

impl fmt::Display for Delimiter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for byte in self.as_bytes() {
            match byte {
                b'\n' => f.write_str("\\n")?,
                b'\r' => f.write_str("\\r")?,
                b'\t' => f.write_str("\\t")?,
                b'\\' => f.write_str("\\\\")?,
                b' '..=b'~' => write!(f, "{}", char::from(*byte))?,
                _ => write!(f, "\\x{byte:02x}")?,
            }
        }
        Ok(())
    }
}

impl fmt::Debug for Delimiter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Delimiter({self})")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delimiters_are_written_with_escapes() {
        for (text, bytes) in [
            ("</page>", &b"</page>"[..]),
            (r"\n\n", b"\n\n"),
            (r"\r\n--\x00\t\\n", b"\r\n--\0\t\\n"),
            ("\\xc2\\xb6", "\u{b6}".as_bytes()),
        ] {
            let delimiter: Delimiter = text.parse().unwrap();
            assert_eq!((delimiter.as_bytes(), delimiter.to_string()), (bytes, text.to_string()));
        }
        assert_eq!("\u{b6}".parse::<Delimiter>().unwrap().as_bytes(), "\u{b6}".as_bytes());
        for wrong in ["", "\\", "\\q", "\\x1", "\\x\u{e9}9", &"-".repeat(55), &r"\x01".repeat(14)] {
            assert!(wrong.parse::<Delimiter>().is_err(), "{wrong}");
        }
    }
}
