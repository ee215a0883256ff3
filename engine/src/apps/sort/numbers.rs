//! Normalises numbers in local formats, which may have a decimal comma and thousands separators, such as `1.200,50`.

use std::str::FromStr;

/// Thousands separators: dot, comma, spaces (also no-break and narrow ones), and apostrophes.
const GROUPING: [&str; 7] = [".", ",", " ", "\u{a0}", "\u{202f}", "'", "\u{2019}"];

/// The character before the fraction of a number: a dot or a comma.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DecimalMark(u8);

impl FromStr for DecimalMark {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.as_bytes() {
            [mark @ (b'.' | b',')] => Ok(Self(*mark)),
            _ => Err("write . for numbers such as 1,200.50, or , for numbers such as 1.200,50".into()),
        }
    }
}

impl DecimalMark {
    /// Copies `key` to `out`, replacing the decimal mark with a dot and removing thousands separators.
    pub(super) fn plain(self, mut key: &[u8], out: &mut Vec<u8>) {
        while let [byte, rest @ ..] = key {
            let after_mark = GROUPING.iter().find_map(|mark| key.strip_prefix(mark.as_bytes()));
            let follows_digit = || out.last().is_some_and(u8::is_ascii_digit);
            let group = after_mark.filter(|group| is_group(group) && follows_digit());
            key = rest;
            match (*byte, group) {
                (mark, _) if mark == self.0 => out.push(b'.'),
                (_, Some(group)) => key = group,
                // This dot is neither the decimal mark nor a thousands separator. Replace it with a comma, so that the
                // number parser stops here.
                (b'.', None) => out.push(b','),
                (other, None) => out.push(other),
            }
        }
    }
}

/// Whether a text begins with exactly three digits.
fn is_group(text: &[u8]) -> bool {
    text.iter().take_while(|byte| byte.is_ascii_digit()).count() == 3
}
