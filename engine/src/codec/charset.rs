//! Text encodings: finds them by name, byte order mark or content, and converts text to UTF-8, which apps expect.

use std::fmt;
use std::io::{self, Read};
use std::str::FromStr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use encoding_rs::{CoderResult, Decoder, UTF_8, UTF_16BE, UTF_16LE};

/// Bytes that a [`Recoded`] stream converts at a time.
const BLOCK: usize = 64 << 10;

/// A text encoding of the WHATWG Encoding Standard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Encoding(&'static encoding_rs::Encoding);

impl Encoding {
    /// The encoding indicated by a byte order mark at the start of `head`, if there is one.
    pub(crate) fn from_byte_order_mark(head: &[u8]) -> Option<Self> {
        encoding_rs::Encoding::for_bom(head).map(|(encoding, _)| Self(encoding))
    }

    /// Detects UTF-16 without a byte order mark. Relies on the text beginning with ASCII characters, for which every
    /// other byte is NUL.
    pub(crate) fn guessed(head: &[u8]) -> Option<Self> {
        /// Minimum and maximum number of characters to examine. Binary data could match a shorter sequence by chance.
        /// The maximum allows non-ASCII characters later in the text.
        const MIN_PAIRS: usize = 4;
        const MAX_PAIRS: usize = 32;
        let (pairs, _) = head.as_chunks::<2>();
        let pairs = &pairs[..pairs.len().min(MAX_PAIRS)];
        if pairs.len() < MIN_PAIRS {
            return None;
        }

        let nul_at = |index: usize| pairs.iter().all(|pair| pair[index] == 0 && pair[1 - index] != 0);
        if nul_at(1) {
            Some(Self(UTF_16LE))
        } else if nul_at(0) {
            Some(Self(UTF_16BE))
        } else {
            None
        }
    }

    pub(crate) fn is_utf8(self) -> bool {
        self.0 == UTF_8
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

/// Converts a stream of text to UTF-8, and removes a byte order mark.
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
    /// The number of this input.
    input: u32,
    /// The lowest number of an input with bytes that are invalid in its encoding. Shared by all inputs.
    first_malformed: Arc<AtomicU32>,
}

impl<R: Read> Recoded<R> {
    pub(crate) fn new(encoding: Encoding, inner: R, input: u32, first_malformed: Arc<AtomicU32>) -> Self {
        let decoder = encoding.0.new_decoder_with_bom_removal();
        let raw = Vec::new();
        let text = Vec::new();
        Self { inner, decoder, raw, start: 0, text, position: 0, ended: false, input, first_malformed }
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
        let (result, read, written, malformed) =
            self.decoder.decode_to_utf8(&self.raw[self.start..], &mut self.text, self.ended);
        self.text.truncate(written);
        self.start += read;

        // If the buffer was too small, the decoder has more output and must be called again.
        if result != CoderResult::InputEmpty {
            self.ended = false;
        }
        if malformed {
            self.first_malformed.fetch_min(self.input, Ordering::Relaxed);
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
    fn utf16_without_a_byte_order_mark_is_detected_in_ascii_text() {
        let guess = |bytes: &[u8]| Encoding::guessed(bytes).map(|encoding| encoding.to_string());
        assert_eq!(guess(b"a\0b\0c\0\n\0").as_deref(), Some("utf-16le"));
        assert_eq!(guess(b"\0a\0b\0c\0\n").as_deref(), Some("utf-16be"));
        for other in [b"a\0b\0" as &[u8], b"abcdefgh", b"a\0b\0cd\0\0", b"\0\0\0\0\0\0\0\0", b""] {
            assert_eq!(guess(other), None, "{other:?}");
        }
    }

    proptest! {
        #[test]
        fn utf16_is_converted_from_reads_of_any_size(text in "\\PC{0,300}", step in 1usize..9, big in any::<bool>()) {
            let unit = |unit: u16| if big { unit.to_be_bytes() } else { unit.to_le_bytes() };
            let bytes: Vec<u8> = std::iter::once(0xfeff).chain(text.encode_utf16()).flat_map(unit).collect();
            let encoding = Encoding::from_byte_order_mark(&bytes).unwrap();
            let malformed = Arc::new(AtomicU32::new(9));
            let pieces = bytes.chunks(step).fold(Box::new(io::empty()) as Box<dyn Read>, |all, piece| Box::new(all.chain(piece)));
            let mut got = String::new();
            Recoded::new(encoding, pieces, 1, malformed.clone()).read_to_string(&mut got).unwrap();
            prop_assert_eq!(got, text);
            prop_assert_eq!(malformed.load(Ordering::Relaxed), 9);
        }
    }

    #[test]
    fn an_odd_byte_at_the_end_of_utf16_is_replaced_and_recorded() {
        let malformed = Arc::new(AtomicU32::new(9));
        let mut got = String::new();
        let utf16 = Encoding::from_byte_order_mark(b"\xff\xfe").unwrap();
        Recoded::new(utf16, &b"\xff\xfea\0b"[..], 1, malformed.clone()).read_to_string(&mut got).unwrap();
        assert_eq!((got.as_str(), malformed.load(Ordering::Relaxed)), ("a\u{fffd}", 1));
    }
}
