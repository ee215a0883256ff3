//! How this program writes a cell of CSV: when it quotes it, and when it puts an apostrophe before it, so that a
//! spreadsheet does not take it for a formula. The reader uses the same rules to remove that apostrophe again.
//!
//! An apostrophe in the CSV of another tool is part of the text. So it is removed only from a cell, and in a file, that
//! look exactly as this program writes them.

use super::header::without_end;
use super::{Csv, ONE_COLUMN};

/// The characters that begin a formula, from OWASP's page "CSV Injection".
const FORMULA_STARTS: &str = "=+-@\t\r\n＝＋－＠";

/// Whether a text is written with an apostrophe before it. A formula that already has apostrophes gets one more, so
/// that removing one always restores the text.
#[inline]
pub(crate) fn needs_apostrophe(text: &[u8]) -> bool {
    if text.first().is_none_or(u8::is_ascii_alphanumeric) {
        return false;
    }

    let apostrophes = text.iter().take_while(|byte| **byte == b'\'').count();
    is_formula(&text[apostrophes..])
}

/// The text of a quoted cell without the apostrophe that the writer has put before it.
#[inline]
pub(crate) fn without_apostrophe(cell: &[u8]) -> &[u8] {
    match cell {
        [b'\'', text @ ..] if needs_apostrophe(text) => text,
        _ => cell,
    }
}

fn is_formula(text: &[u8]) -> bool {
    let spaces = text.iter().take_while(|byte| **byte == b' ').count();
    let text = &text[spaces..];
    let starts_with = |mark: char| text.starts_with(mark.encode_utf8(&mut [0; 4]).as_bytes());
    FORMULA_STARTS.chars().any(starts_with) && !is_signed_number(text)
}

/// Whether a text is a sign and a number, in the notation of a program or of any country.
fn is_signed_number(text: &[u8]) -> bool {
    let [b'+' | b'-', magnitude @ ..] = text else { return false };
    let has_only_digits = magnitude.iter().all(|byte| matches!(byte, b'0'..=b'9' | b'.' | b',' | b'%'));
    has_only_digits || str::from_utf8(text).is_ok_and(|text| text.parse::<f64>().is_ok())
}

/// Whether a text is written in quotes. Some readers guess the separator, trim spaces, or skip comment lines.
#[inline]
pub(crate) fn needs_quotes(text: &[u8]) -> bool {
    let may_be_skipped = matches!(text, [] | [b' ' | b'#', ..] | [0xef, 0xbb, 0xbf, ..]);
    may_be_skipped || text.iter().any(|byte| matches!(byte, b',' | b';' | b'\t' | b'"' | b'\n' | b'\r'))
}

impl Csv {
    /// This dialect, with `has_apostrophes` set if this program may have written `header`, a row with its line end.
    pub(super) fn with_apostrophes_of(self, header: &[u8]) -> Self {
        let has_commas = matches!(self.separator, Some(b',' | ONE_COLUMN)) && !self.spaced;
        let has_plain_quotes = self.quote == Some(b'"') && !self.backslash;
        let ends_with_line_feed = header.ends_with(b"\n") && !header.ends_with(b"\r\n");
        let has_apostrophes =
            has_commas && has_plain_quotes && ends_with_line_feed && !self.has_needless_quotes(header);
        Self { has_apostrophes, ..self }
    }

    fn has_needless_quotes(self, header: &[u8]) -> bool {
        let mut cells = self.cells(without_end(header));
        while let Some((cell, _)) = cells.next_raw() {
            if let [b'"', text @ .., b'"'] = cell
                && !needs_quotes(text)
                && without_apostrophe(text) == text
            {
                return true;
            }
        }
        false
    }
}
