//! Text encodings: finds them by name or byte order mark, and converts text to UTF-8, which apps expect. No encoding is
//! guessed: text that does not fit its encoding is an error.

use std::fmt;
use std::io::{self, Read};
use std::str::FromStr;

use encoding_rs::{Decoder, DecoderResult, UTF_8, UTF_16BE, UTF_16LE};

use crate::error::{Advice, Message};

/// Bytes that a [`Recoded`] stream converts at a time.
const BLOCK: usize = 64 << 10;

/// The first byte of a record that is not UTF-8.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.message())]
pub struct NotUtf8 {
    offset: usize,
    byte: u8,
}

impl NotUtf8 {
    /// The error with its advice.
    pub fn message(self) -> Message {
        let Self { offset, byte } = self;
        let problem = format!("it has text that is not UTF-8 (0x{byte:02X} at its byte {offset})");
        Message::advised(problem, Advice::NameEncoding)
    }

    /// The offset of the byte in the text that was checked.
    pub fn offset(self) -> usize {
        self.offset
    }
}

/// Checks text that becomes a string.
///
/// # Errors
/// Fails if it is not UTF-8.
#[inline]
pub fn check_utf8(text: &[u8]) -> Result<&str, NotUtf8> {
    simdutf8::compat::from_utf8(text).map_err(|error| {
        let offset = error.valid_up_to();
        NotUtf8 { offset, byte: text[offset] }
    })
}

/// Whether every other byte at the start of a file is NUL or another control character, as in UTF-16 without a byte
/// order mark. Such text is often valid UTF-8 too, so [`check_utf8`] would let it pass.
pub(crate) fn has_wide_characters(head: &[u8]) -> bool {
    /// Minimum and maximum number of characters to examine. Binary data could match a shorter sequence by chance.
    const MIN_PAIRS: usize = 4;
    const MAX_PAIRS: usize = 32;

    let (pairs, _) = head.as_chunks::<2>();
    let pairs = &pairs[..pairs.len().min(MAX_PAIRS)];
    if pairs.len() < MIN_PAIRS || pairs.contains(&[0, 0]) {
        return false;
    }

    let is_control = |byte: u8| byte.is_ascii_control() && !byte.is_ascii_whitespace();
    let has_high_bytes_at = |index: usize| {
        let others = pairs.iter().filter(|pair| !is_control(pair[index])).count();
        others <= pairs.len() / 8 && pairs.iter().any(|pair| pair[index] == 0)
    };
    has_high_bytes_at(0) || has_high_bytes_at(1)
}

/// A text encoding of the WHATWG Encoding Standard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Encoding(&'static encoding_rs::Encoding);

impl Encoding {
    /// The encoding indicated by a byte order mark at the start of `head`, if there is one.
    pub(crate) fn from_byte_order_mark(head: &[u8]) -> Option<Self> {
        encoding_rs::Encoding::for_bom(head).map(|(encoding, _)| Self(encoding))
    }

    pub(crate) fn is_utf8(self) -> bool {
        self.0 == UTF_8
    }

    pub(super) fn is_utf16(self) -> bool {
        self.0 == UTF_16LE || self.0 == UTF_16BE
    }

    /// Converts `bytes` with any byte order mark. Invalid bytes become U+FFFD.
    pub(super) fn decode_lossy(self, bytes: &[u8]) -> String {
        let (text, _) = self.0.decode_without_bom_handling(bytes);
        text.into_owned()
    }
}

impl FromStr for Encoding {
    type Err = String;

    /// Accepts the labels of the Encoding Standard, and variants with a hyphen such as `latin-1` and `cp-1252`.
    fn from_str(name: &str) -> Result<Self, String> {
        let joined = name.replacen('-', "", 1);
        let labelled = |name: &str| encoding_rs::Encoding::for_label_no_replacement(name.as_bytes());
        let encoding = labelled(name).or_else(|| labelled(&joined));
        encoding.map(Self).ok_or_else(|| {
            format!(
                "unknown encoding '{name}'; write a name such as latin-1, windows-1252, iso-8859-2, koi8-r, shift_jis, \
                 gb18030 or utf-16le, or convert the input with iconv"
            )
        })
    }
}

impl fmt::Display for Encoding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0.name().to_ascii_lowercase())
    }
}

/// Converts a stream of text to UTF-8, and removes a byte order mark. Fails at bytes that its encoding does not define.
pub(crate) struct Recoded<R> {
    inner: R,
    decoder: Decoder,
    raw: Vec<u8>,
    /// `raw[start..]` is not converted yet.
    start: usize,
    text: Vec<u8>,
    /// Number of bytes of `text` that the caller has already read.
    position: usize,
    ended: bool,
    /// Number of bytes that the decoder has consumed.
    consumed: u64,
}

impl<R: Read> Recoded<R> {
    pub(crate) fn new(encoding: Encoding, inner: R) -> Self {
        let decoder = encoding.0.new_decoder_with_bom_removal();
        Self { inner, decoder, raw: Vec::new(), start: 0, text: Vec::new(), position: 0, ended: false, consumed: 0 }
    }

    fn convert_more(&mut self) -> io::Result<()> {
        if self.start == self.raw.len() {
            self.raw.clear();
            self.start = 0;
            let read = self.inner.by_ref().take(BLOCK as u64).read_to_end(&mut self.raw)?;
            self.ended = read == 0;
        }

        self.text.resize(BLOCK, 0);
        self.position = 0;
        let (result, read, written) =
            self.decoder.decode_to_utf8_without_replacement(&self.raw[self.start..], &mut self.text, self.ended);
        self.text.truncate(written);
        self.start += read;
        self.consumed += read as u64;

        match result {
            DecoderResult::InputEmpty => {}
            // The decoder has more output, and must be called again.
            DecoderResult::OutputFull => self.ended = false,
            DecoderResult::Malformed(len, consumed_after) => {
                let offset = self.consumed.saturating_sub(u64::from(len) + u64::from(consumed_after));
                let encoding = Encoding(self.decoder.encoding());
                let message =
                    Message::advised(format!("its byte {offset} is not valid in {encoding}"), Advice::NameEncoding);
                return Err(io::Error::new(io::ErrorKind::InvalidData, message));
            }
        }
        Ok(())
    }
}

impl<R: Read> Read for Recoded<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        while self.position == self.text.len() {
            if self.ended || out.is_empty() {
                return Ok(0);
            }
            self.convert_more()?;
        }

        let ready = &self.text[self.position..];
        let len = ready.len().min(out.len());
        out[..len].copy_from_slice(&ready[..len]);
        self.position += len;
        Ok(len)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn common_names_of_encodings_are_accepted() {
        let named = |name: &str| name.parse::<Encoding>().map(|encoding| encoding.to_string());
        for (name, encoding) in [
            ("latin-1", "windows-1252"),
            ("latin1", "windows-1252"),
            ("ISO-8859-1", "windows-1252"),
            ("cp-1251", "windows-1251"),
            ("Shift_JIS", "shift_jis"),
            ("utf-16", "utf-16le"),
            ("UTF8", "utf-8"),
        ] {
            assert_eq!(named(name).as_deref(), Ok(encoding), "{name}");
        }
        for name in ["", "latin", "cp437", "hz-gb-2312"] {
            assert!(named(name).unwrap_err().contains("unknown encoding"), "{name}");
        }
    }

    #[test]
    fn utf16_without_a_byte_order_mark_is_told_from_other_bytes() {
        for wide in [b"a\0b\0c\0\n\0" as &[u8], b"\0a\0b\0c\0\n", b"\x16\x04\x16\x04 \0\x16\x04"] {
            assert!(has_wide_characters(wide), "{wide:?}");
        }
        for other in [b"a\0b\0" as &[u8], b"abcdefgh", b"a\0b\0cd\0\0", b"\0\0\0\0\0\0\0\0", b"a\nb\0c\nd\n", b""] {
            assert!(!has_wide_characters(other), "{other:?}");
        }
    }

    proptest! {
        #[test]
        fn utf16_is_converted_from_reads_of_any_size(text in "\\PC{0,300}", step in 1usize..9, big in any::<bool>()) {
            let unit = |unit: u16| if big { unit.to_be_bytes() } else { unit.to_le_bytes() };
            let bytes: Vec<u8> = std::iter::once(0xfeff).chain(text.encode_utf16()).flat_map(unit).collect();
            let encoding = Encoding::from_byte_order_mark(&bytes).unwrap();
            let pieces = bytes.chunks(step).fold(Box::new(io::empty()) as Box<dyn Read>, |all, piece| Box::new(all.chain(piece)));
            let mut got = String::new();
            Recoded::new(encoding, pieces).read_to_string(&mut got).unwrap();
            prop_assert_eq!(got, text);
        }
    }

    #[test]
    fn an_odd_byte_at_the_end_of_utf16_is_refused() {
        let utf16 = Encoding::from_byte_order_mark(b"\xff\xfe").unwrap();
        let error = Recoded::new(utf16, &b"\xff\xfea\0b"[..]).read_to_string(&mut String::new()).unwrap_err();
        assert!(error.to_string().starts_with("its byte 4 is not valid in utf-16le"), "{error}");
    }
}
