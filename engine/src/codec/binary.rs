//! Tells binary data from text, so that a job refuses an archive, an image or a database instead of reading it as lines.
//!
//! No single byte decides: text may have control characters as separators, NUL bytes, or an encoding other than UTF-8.

use std::borrow::Cow;

use super::HEAD;
use super::charset::Encoding;

/// The shortest run of NUL bytes that is padding, as in the header of a tar archive.
const PADDING: [u8; 64] = [0; 64];

/// Signatures of the formats whose first bytes can pass for text: PDF, NumPy arrays, and UTF-32. The byte order mark of
/// UTF-32 is that of UTF-16 and a NUL, which is given here as UTF-8.
const TEXT_LIKE: [&[u8]; 3] = [b"%PDF-", b"\x93NUMPY", b"\xef\xbb\xbf\0"];

/// Whether an input that begins with `head` is binary data: its first [`HEAD`] bytes have padding, or a rare control
/// character together with a NUL or with bytes that are not UTF-8. `encoding` is the one that the user has named.
pub fn is_binary(head: &[u8], encoding: Option<Encoding>) -> bool {
    let head = &head[..head.len().min(HEAD)];
    let head = match Encoding::from_byte_order_mark(head).or(encoding) {
        Some(encoding) if encoding.is_utf16() => Cow::Owned(encoding.decode_lossy(head).into_bytes()),
        _ => Cow::Borrowed(head),
    };
    if TEXT_LIKE.iter().any(|signature| head.starts_with(signature)) || has_padding(&head) {
        return true;
    }

    let has_rare_control = head.iter().copied().any(is_rare_control);
    has_rare_control && (head.contains(&0) || !is_utf8(&head))
}

/// NUL bytes at the very start are no padding: a log begins with them if it was truncated while its writer ran.
fn has_padding(head: &[u8]) -> bool {
    let leading_nuls = head.iter().take_while(|byte| **byte == 0).count();
    memchr::memmem::find(&head[leading_nuls..], &PADDING).is_some()
}

/// A control character other than NUL, white space, ESC, the end mark of DOS, ASCII's separators, and Hive's
/// separators of fields and items.
fn is_rare_control(byte: u8) -> bool {
    matches!(byte, 0x03..=0x08 | 0x0e..=0x19 | 0x7f)
}

/// `head` may end within a character.
fn is_utf8(head: &[u8]) -> bool {
    match str::from_utf8(head) {
        Ok(_) => true,
        Err(error) => error.error_len().is_none(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn binary_formats_are_refused_whatever_encoding_is_named() {
        let tar = [&b"notes.txt"[..], &[0; 91], b"0000644\0", &[0; 155]].concat();
        let table: [(&str, &[u8]); 13] = [
            ("tar", &tar),
            ("zip", b"PK\x03\x04\x14\0\0\0"),
            ("7z", b"7z\xbc\xaf\x27\x1c\0\x04"),
            ("brotli", b"\x8b\x01\x80rye\n\x03"),
            ("framed snappy", b"\xff\x06\0\0sNaPpY"),
            ("sequence file", b"SEQ\x06\x19org.apache.hadoop.io.Text\0\0"),
            ("Avro", b"Obj\x01\x04\x16avro.schema\x92\x0a{\"type\": \"record\""),
            ("SQLite", b"SQLite format 3\0\x10\0\x01\x01"),
            ("PNG", b"\x89PNG\r\n\x1a\n\0\0\0\rIHDR\0\0\0\x01\0\0\0\x01\x08"),
            ("program", b"\x7fELF\x02\x01\x01\0"),
            ("PDF", b"%PDF-1.7\n1 0 obj\n"),
            ("NumPy", b"\x93NUMPY\x01\0v\0{'descr': '|b1'"),
            ("UTF-32", b"\xff\xfe\0\0a\0\0\0"),
        ];
        for (format, head) in table {
            for encoding in [None, "utf-8".parse().ok(), "latin-1".parse().ok()] {
                assert!(is_binary(head, encoding), "{format} as {encoding:?}");
            }
        }
        assert!(is_binary(&tar, "utf-16le".parse().ok()));
    }

    #[test]
    fn text_with_odd_bytes_is_not_binary() {
        let truncated_log = [&[0; 100][..], b"started\n"].concat();
        let cut_character = [&b"\x07"[..], "é".repeat(HEAD).as_bytes()].concat();
        let late_bytes = [&[b'a'; HEAD][..], b"\x04\0"].concat();
        let table: [(&str, &[u8]); 10] = [
            ("empty", b""),
            ("Latin-1 from DOS", b"caf\xe9\r\n\x1a"),
            ("Latin-1 from Hive", b"caf\xe9\x01a\x02b\n"),
            ("a map from Hive", b"a\x01b\x03c\n"),
            ("a terminal's log", b"\x1b[1mred\x07 _\x08a\n"),
            ("names from find", b"caf\xe9\0a\0\0"),
            ("UTF-16", b"\xff\xfe\x16\x04 \0"),
            ("a truncated log", &truncated_log),
            ("a character at the end of the head", &cut_character),
            ("bytes after the head", &late_bytes),
        ];
        for (kind, head) in table {
            assert!(!is_binary(head, None), "{kind}");
        }
        assert!(!is_binary(b"\x16\x04 \0", "utf-16le".parse().ok()));
    }
}
