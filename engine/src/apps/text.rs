//! Text helpers that several apps share: splitting text into words, and escaping names and text for output. Words are
//! runs of letters and digits, or follow Unicode's word boundaries.

use serde_json::Value as Json;
use unicode_segmentation::UnicodeSegmentation;

use crate::app::{ByteSet, Chunk, Emit, Fixed, Format};
use crate::codec::charset::check_utf8;
use crate::value::Value;

/// What counts as a word.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct Words {
    /// Ignore case: words are turned into lower case
    #[arg(long, short = 'i')]
    pub ignore_case: bool,
    /// Follow Unicode's word boundaries, which keep an apostrophe between letters: "don't" is one word
    #[arg(long)]
    pub unicode: bool,
}

impl Words {
    /// Emits each word of a chunk with the same value. A record that is not UTF-8 is a bad record.
    #[inline(always)]
    pub fn emit<V: Fixed>(&self, chunk: &Chunk<'_>, value: V, out: &mut impl Emit<V>) {
        let has_options = self.unicode || self.ignore_case;
        if has_options || chunk.is_parquet_as_json || !out.fails_at_bad_record() {
            for text in without_bad_text(chunk, out) {
                self.each(&text, |word| out.emit(word, value));
            }
            return;
        }

        // This saves a pass over the chunk to check it first.
        let is_utf8 = out.emit_words(chunk, value);
        if !is_utf8 {
            without_bad_text(chunk, out);
        }
    }

    /// Calls `f` with each word of a chunk. The words of a Parquet file are those of its cells.
    #[inline(always)]
    pub fn each(&self, chunk: &Chunk<'_>, mut f: impl FnMut(&[u8])) {
        let cells;
        let mut chunk = *chunk;
        if chunk.is_parquet_as_json {
            cells = text_of_cells(&chunk);
            chunk = Chunk::new(cells.as_bytes(), Format::Lines, chunk.input(), chunk.input_name());
        }

        let ignore_case = self.ignore_case;
        if self.unicode {
            chunk.tokens(&unicode_bytes(), |token| unicode(token, ignore_case, &mut f));
        } else if ignore_case {
            let mut lower = Vec::new();
            chunk.words(|word| {
                if !word.is_ascii() {
                    return f(String::from_utf8_lossy(word).to_lowercase().as_bytes());
                }

                lower.clear();
                lower.extend_from_slice(word);
                lower.make_ascii_lowercase();
                f(&lower);
            });
        } else {
            chunk.words(f);
        }
    }
}

/// The values in lines of JSON, without names and escapes. Each ends with a line feed.
fn text_of_cells(chunk: &Chunk<'_>) -> String {
    let mut text = String::new();
    for line in chunk.records() {
        match serde_json::from_slice::<Json>(line) {
            Ok(row) => push_cells(&row, &mut text),
            Err(_) => push_cells(&Json::from(String::from_utf8_lossy(line)), &mut text),
        }
    }
    text
}

fn push_cells(value: &Json, text: &mut String) {
    match value {
        Json::Null => {}
        Json::String(cell) => text.push_str(cell),
        Json::Bool(_) | Json::Number(_) => text.push_str(&value.to_string()),
        Json::Array(items) => {
            for item in items {
                push_cells(item, text);
            }
        }
        Json::Object(fields) => {
            for field in fields.values() {
                push_cells(field, text);
            }
        }
    }
    text.push('\n');
}

/// Reports the records that are not UTF-8, whose words would be cut. Returns chunks with the other records.
pub(super) fn without_bad_text<'c, V: Value>(chunk: &Chunk<'c>, out: &mut impl Emit<V>) -> Vec<Chunk<'c>> {
    if chunk.format().is_binary() || check_utf8(chunk.bytes()).is_ok() {
        return vec![*chunk];
    }

    let mut texts = Vec::new();
    for record in chunk.records() {
        match check_utf8(record) {
            Ok(_) => texts.push(Chunk::new(record, Format::Whole, chunk.input(), chunk.input_name())),
            Err(error) => out.bad_record(record, error),
        }
    }
    texts
}

/// The bytes that can occur in a Unicode word: ASCII letters, digits and quotes, and all non-ASCII bytes. Every other
/// byte ends a word.
fn unicode_bytes() -> ByteSet {
    ByteSet::new(|b| b.is_ascii_alphanumeric() || !b.is_ascii() || matches!(b, b'\'' | b'"'))
}

/// Calls `f` with each word in a run of [`unicode_bytes`]. Bytes that are not UTF-8 end a word.
fn unicode(token: &[u8], ignore_case: bool, f: &mut dyn FnMut(&[u8])) {
    // Fast path: most words are plain ASCII and need no Unicode tables.
    if token.iter().all(u8::is_ascii_alphanumeric) {
        return if ignore_case { f(&token.to_ascii_lowercase()) } else { f(token) };
    }
    for text in token.utf8_chunks() {
        segment(text.valid(), &mut |word| {
            if ignore_case { f(word.to_lowercase().as_bytes()) } else { f(word.as_bytes()) }
        });
    }
}

/// Splits text at Unicode word boundaries (UAX #29), but never between two letters or digits. The standard splits
/// between letters only in scripts that have no spaces, such as Thai. Finding real words there would need a dictionary.
fn segment(text: &str, f: &mut dyn FnMut(&str)) {
    if !text.is_empty() && text.chars().all(char::is_alphanumeric) {
        return f(text);
    }

    let mut word = 0..0;
    // An empty part that continues no word, so that the loop also passes on the last word.
    let sentinel = (usize::MAX, "");
    for (start, part) in text.unicode_word_indices().chain([sentinel]) {
        if start == word.end {
            word.end += part.len();
            continue;
        }

        // The standard attaches invisible characters, such as the direction marks of Arabic and Hebrew, to the
        // preceding character, so trim them off the word.
        let visible = text[word].trim_end_matches(is_invisible);
        if !visible.is_empty() {
            f(visible);
        }
        word = start..start.saturating_add(part.len());
    }
}

/// Whether a character is invisible: a soft hyphen, a joiner, a direction mark or a byte order mark.
fn is_invisible(c: char) -> bool {
    matches!(c, '\u{ad}' | '\u{61c}' | '\u{200c}'..='\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2060}'..='\u{206f}' | '\u{feff}')
}

/// Writes a name as an item of a comma-separated list. Commas, `%` and control characters are percent-encoded.
pub(crate) fn put_name(name: &[u8], put: impl FnMut(&[u8])) {
    escaped(name, |b| matches!(b, b',' | b'%') || b.is_ascii_control(), put);
}

/// Writes a field of a TAB-separated line. Control characters are percent-encoded.
pub(crate) fn put_text(text: &[u8], put: impl FnMut(&[u8])) {
    escaped(text, |b| b.is_ascii_control(), put);
}

fn escaped(text: &[u8], special: impl Fn(u8) -> bool, mut put: impl FnMut(&[u8])) {
    let mut rest = text;
    while !rest.is_empty() {
        let n = rest.iter().position(|b| special(*b)).unwrap_or(rest.len());
        put(&rest[..n]);
        rest = &rest[n..];
        if let Some((byte, others)) = rest.split_first() {
            put(percent_encoding::percent_encode_byte(*byte).as_bytes());
            rest = others;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::app::Format;

    fn words(text: &[u8], ignore_case: bool, unicode: bool) -> Vec<String> {
        let chunk = Chunk::new(text, Format::Lines, 0, "");
        let mut all = Vec::new();
        Words { ignore_case, unicode }.each(&chunk, |w| all.push(String::from_utf8_lossy(w).into_owned()));
        all
    }

    #[test]
    fn words_depend_on_case_and_unicode_flags() {
        let text = "Don't \u{c9}t\u{e9} x_1 \u{a0}B2".as_bytes();
        assert_eq!(words(text, false, false), ["Don", "t", "\u{c9}t\u{e9}", "x", "1", "B2"]);
        assert_eq!(words(text, true, false), ["don", "t", "\u{e9}t\u{e9}", "x", "1", "b2"]);
        assert_eq!(words(text, false, true), ["Don't", "\u{c9}t\u{e9}", "x", "1", "B2"]);
        assert_eq!(words(text, true, true), ["don't", "\u{e9}t\u{e9}", "x", "1", "b2"]);
        assert_eq!(words(b"ab\xffcd", false, true), ["ab", "cd"]);
    }

    #[test]
    fn words_end_at_delimiters_that_are_letters() {
        let chunk = Chunk::new("one\u{e9}two".as_bytes(), "delimiter:\u{e9}".parse().unwrap(), 0, "");
        for unicode in [false, true] {
            let mut all = Vec::new();
            Words { ignore_case: false, unicode }.each(&chunk, |word| all.push(word.to_vec()));
            assert_eq!(all, [b"one", b"two"]);
        }
    }

    #[test]
    fn unicode_words_are_not_cut_at_marks() {
        for text in [
            "नमस्ते हिन्दी क्षेत्र",
            "ที่นี่ ผู้ใหญ่",
            "مُحَمَّد كتاب",
            "שָׁלוֹם צה״ל צה\"ל",
            "e\u{301}te\u{301} cafe\u{301} \u{e9}t\u{e9}",
            "п'ять п’ять l·l",
            "中文 ひらがな カタカナ 한국어",
            "می\u{200c}خواهم",
        ] {
            assert_eq!(words(text.as_bytes(), false, true), text.split(' ').collect::<Vec<_>>());
        }
    }

    #[test]
    fn words_of_any_language_stay_whole_by_default() {
        let text = "हिन्दी क्षेत्र ผู้ใหญ่ مُحَمَّد צה״ל cafe\u{301} l·l привет 한국어 می\u{200c}خواهم";
        assert_eq!(words(text.as_bytes(), false, false), text.split(' ').collect::<Vec<_>>());
        let punctuated = "“a”—‘b’…c\u{a0}d \u{301}e ❤\u{fe0f} f\u{200d} 中。文";
        assert_eq!(words(punctuated.as_bytes(), false, false), ["a", "b", "c", "d", "e", "f", "中", "文"]);
    }

    #[test]
    fn quotes_and_invisible_characters_around_words_are_dropped() {
        let table: [(&str, &[&str]); 6] = [
            ("'a' \"b\" ''c'd''", &["a", "b", "c'd"]),
            ("“a”—‘b’…c", &["a", "b", "c"]),
            ("x=\"y\" dogs' 'tis", &["x", "y", "dogs", "tis"]),
            ("\u{200f}שלום\u{200f}, שלום\u{feff}", &["שלום", "שלום"]),
            ("\u{301}a \u{301} ' \" ''", &["a"]),
            ("a,b;c:d.e_f/g 1,2 3.4", &["a", "b", "c", "d", "e", "f", "g", "1", "2", "3", "4"]),
        ];
        for (text, want) in table {
            assert_eq!(words(text.as_bytes(), false, true), want, "{text}");
        }
    }
}
