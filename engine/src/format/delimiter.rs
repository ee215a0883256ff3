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
            let escaped_len = delimiter.to_string().len();
            if (1..=MAX_LEN).contains(&escaped_len) {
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
            Some(end) => {
                let next = end + self.as_bytes().len();
                (&bytes[..end], &bytes[next..])
            }
            None => (bytes, &[]),
        }
    }

    /// See [`Format::complete_len`](super::chunk::Format::complete_len).
    pub(crate) fn complete_len(self, bytes: &[u8]) -> usize {
        let delimiter = self.as_bytes();
        let last_match = memmem::find_iter(bytes, delimiter).last();
        last_match.map_or(0, |offset| offset + delimiter.len())
    }

    /// See [`Format::cut`](super::chunk::Format::cut).
    pub(crate) fn cut(self, input: &[u8], start: usize, end: usize) -> Range<usize> {
        let Some(from) = self.record_from(input, start, end) else { return 0..0 };
        let next_record = self.record_from(input, end, input.len());
        from..next_record.unwrap_or(input.len())
    }

    /// The start of the first record that begins at `start` or later, and before `end`.
    fn record_from(self, input: &[u8], start: usize, end: usize) -> Option<usize> {
        if start == 0 {
            return if end > 0 { Some(0) } else { None };
        }
        let from = self.search_start(input, start);
        let matches = memmem::find_iter(&input[from..end.max(from)], self.as_bytes());
        let mut record_starts = matches.map(|offset| from + offset + self.as_bytes().len());
        record_starts.find(|offset| *offset >= start).filter(|offset| *offset < end)
    }

    /// Finds an offset before `start` that is not inside any match of the delimiter. A search for records must begin at
    /// such an offset, because matches can overlap, and only the first of two overlapping matches ends a record.
    fn search_start(self, input: &[u8], start: usize) -> usize {
        let delimiter = self.as_bytes();
        let len = delimiter.len();
        let mut from = start.saturating_sub(len);
        loop {
            let before = (from + 1).saturating_sub(len);
            let after = input.len().min(from + len - 1);
            match memmem::find(&input[before..after], delimiter) {
                Some(offset) => from = before + offset,
                None => return from,
            }
        }
    }

    /// Whether the records from `start` on can be found reliably, given that `input` is a window that lacks the start
    /// of the file.
    pub(crate) fn is_clear(self, input: &[u8], start: usize) -> bool {
        // A match that crosses an offset may begin this many bytes before it.
        let overlap = self.as_bytes().len() - 1;
        start > 0 && self.search_start(input, start) >= overlap
    }
}

impl FromStr for Delimiter {
    type Err = String;

    /// Unescapes `\n`, `\r`, `\t`, `\0`, `\\` and `\xNN`.
    fn from_str(text: &str) -> Result<Self, String> {
        let mut bytes = Vec::new();
        let mut rest = text;
        while let Some((plain, escape)) = rest.split_once('\\') {
            bytes.extend(plain.bytes());
            let Some((byte, len)) = unescape(escape) else {
                return Err(format!(r"write a backslash in '{text}' as \\, or begin \n, \r, \t, \0 or \xNN with it"));
            };

            bytes.push(byte);
            rest = &escape[len..];
        }

        bytes.extend(rest.bytes());
        Self::new(&bytes)
    }
}

/// Parses the text after a backslash. Returns the escaped byte, and the length of its escape.
fn unescape(escape: &str) -> Option<(u8, usize)> {
    if let Some(hex) = escape.strip_prefix('x') {
        let digits = hex.get(..2)?;
        // `from_str_radix` would accept a sign.
        if digits.starts_with('+') {
            return None;
        }
        let byte = u8::from_str_radix(digits, 16).ok()?;
        return Some((byte, "xNN".len()));
    }

    let byte = match escape.bytes().next()? {
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        b'0' => 0,
        b'\\' => b'\\',
        _ => return None,
    };
    Some((byte, 1))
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
