//! Secrets that jobs request by name, such as an API key. Masters know only the names of the secrets and which roles
//! may use them. A worker reads the values when a job's first task arrives, and masks them in everything that it
//! reports about the job.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::sync::Arc;

use gristmill_engine::error::{Message, Place};

use crate::auth::Secret;

/// Environment variable that lists the names of a job's secrets, separated by commas.
pub(crate) const NAMES: &str = "GRISTMILL_SECRETS";
/// Replacement for a masked value.
const STARS: &str = "***";
/// Ends a text that the engine has truncated.
const ELLIPSIS: &str = "…";
/// Minimum length in bytes for masking a fragment of a secret value. Shorter fragments would also match unrelated text.
const MIN_PIECE: usize = 6;

type Read = dyn Fn() -> Result<Secret, String> + Send + Sync;

/// A secret that an administrator has provided.
#[derive(Clone)]
pub struct JobSecret {
    pub(super) name: String,
    pub(super) roles: Vec<String>,
    pub(super) read: Option<Arc<Read>>,
}

impl JobSecret {
    /// Creates a secret that administrators and users with one of these roles may request.
    pub fn new(name: String, roles: Vec<String>) -> Self {
        Self { name, roles, read: None }
    }

    /// Sets the function with which a worker reads the value. `read` may block.
    #[must_use]
    pub fn with_value(self, read: impl Fn() -> Result<Secret, String> + Send + Sync + 'static) -> Self {
        Self { read: Some(Arc::new(read)), ..self }
    }
}

/// Replaces the values of a job's secrets in text. Does not implement `Debug`, because it contains these values.
#[derive(Clone, Default)]
pub(super) struct Mask(Arc<[String]>);

impl Mask {
    /// Creates a mask that hides each value and each line of a value, verbatim, and escaped as in JSON or in the
    /// engine's messages.
    pub(super) fn new<'v>(values: impl IntoIterator<Item = &'v str>) -> Self {
        let lines = |value: &'v str| value.lines().map(str::trim).filter(|line| line.len() >= MIN_PIECE);
        let lines_and_values = values.into_iter().flat_map(|value| lines(value).chain([value]));
        let plain = lines_and_values.filter(|text| !text.is_empty());
        let escaped = |text: &str| {
            let quoted = serde_json::Value::from(text).to_string();
            quoted[1..quoted.len() - 1].to_string()
        };
        let forms = |text: &str| [escaped(text), text.as_bytes().escape_ascii().to_string(), text.into()];
        let mut patterns: Vec<String> = plain.flat_map(forms).collect();

        // One value may contain another, so replace the longest first.
        patterns.sort_by_cached_key(|text| (Reverse(text.len()), text.clone()));
        patterns.dedup();
        Self(patterns.into())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Replaces each value, and the beginning of a value that an ellipsis cuts short.
    pub(super) fn text<'t>(&self, text: &'t str) -> Cow<'t, str> {
        let mut text = Cow::Borrowed(text);
        for value in &*self.0 {
            if text.contains(value) {
                text = text.replace(value, STARS).into();
            }
        }
        if self.is_empty() || !text.contains(ELLIPSIS) {
            return text;
        }

        let pieces: Vec<String> = text.split(ELLIPSIS).map(|piece| self.mask_end(piece)).collect();
        pieces.join(ELLIPSIS).into()
    }

    /// Like [`Mask::text`], for a text that may have been truncated in the middle of a value.
    pub(super) fn cut_text(&self, text: &str) -> String {
        self.mask_end(&self.text(text))
    }

    /// Like [`Mask::cut_text`], for the text and the place of a message.
    pub(super) fn message(&self, message: &Message) -> Message {
        let text = self.cut_text(message);
        let by_parts = message.map_text(|part| self.text(part).into());
        // A value that reaches into a piece of advice, or is cut short, shows only in the whole text.
        let advice = if by_parts.as_str() == text { by_parts.advice() } else { &[] };

        let mask = |field: Option<String>| field.map(|field| self.cut_text(&field));
        let Place { task, attempt, path, offset, exception, function, file, line, reason } =
            message.place().cloned().unwrap_or_default();
        Message::with_advice(text, advice.iter().cloned()).at(Place {
            task: mask(task),
            attempt,
            path: mask(path),
            offset,
            exception: mask(exception),
            function: mask(function),
            file: mask(file),
            line,
            reason: mask(reason),
        })
    }

    /// Replaces the end of a text if a value begins with it.
    fn mask_end(&self, text: &str) -> String {
        let begins_value = |start: &usize| self.0.iter().any(|value| value.starts_with(&text[*start..]));
        let mut starts = text.char_indices().map(|(start, _)| start).filter(|start| text.len() - start >= MIN_PIECE);
        match starts.find(begins_value) {
            Some(start) => format!("{}{STARS}", &text[..start]),
            None => text.to_string(),
        }
    }

    /// Replaces a whole key if it contains any fragment of a value. The engine has already truncated the key, and may
    /// have encoded it for sorting, so the value itself cannot be searched for.
    pub(super) fn key(&self, key: Vec<u8>) -> Vec<u8> {
        // A descending sort inverts the bytes of its keys.
        let inverted: Vec<u8> = key.iter().map(|byte| !byte).collect();
        if self.has_fragment(&key) || self.has_fragment(&inverted) { STARS.into() } else { key }
    }

    fn has_fragment(&self, key: &[u8]) -> bool {
        self.0.iter().any(|value| {
            let length = value.len().min(MIN_PIECE);
            let mut fragments = value.as_bytes().windows(length);
            fragments.any(|fragment| key.windows(length).any(|piece| piece == fragment))
        })
    }

    /// Like [`Mask::text`], for bytes that need not be UTF-8.
    pub(super) fn bytes(&self, bytes: &[u8]) -> Vec<u8> {
        let mut masked = Vec::with_capacity(bytes.len());
        for chunk in bytes.utf8_chunks() {
            masked.extend_from_slice(self.text(chunk.valid()).as_bytes());
            masked.extend_from_slice(chunk.invalid());
        }
        masked
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_masked_whole_by_lines_and_in_json() {
        let mask = Mask::new(["abc", "sk-\"12\"-abc", "{\n  first line\n  second line\n}"]);
        for (text, masked) in [
            ("key=abc, twice abc", "key=***, twice ***"),
            ("sk-\"12\"-abc", "***"),
            (r#"{"key": "sk-\"12\"-abc"}"#, r#"{"key": "***"}"#),
            ("only the second line {", "only the *** {"),
            ("{\n  first line\n  second line\n}", "***"),
        ] {
            assert_eq!(mask.text(text), masked);
        }
        assert_eq!(mask.bytes(b"\xffabc\xfe"), b"\xff***\xfe");
        assert_eq!([mask.cut_text("é: first li"), mask.cut_text("é: fir")], ["é: ***", "é: fir"]);
    }

    #[test]
    fn a_masked_message_keeps_its_advice_and_has_no_value_in_its_place() {
        let message = |key: &str| {
            let place = Place { reason: Some(format!("bad {key}")), ..Place::of_path(key) };
            Message::advised(format!("bad {key}"), gristmill_engine::error::Advice::AllowNetwork).at(place)
        };
        assert_eq!(Mask::new(["sk-123456"]).message(&message("sk-123456")), message("***"));
    }

    #[test]
    fn truncated_values_are_masked() {
        let mask = Mask::new(["sk-é-0123456789"]);
        assert_eq!(mask.text("at 'key=sk-é-01…', and 'other…'"), "at 'key=***…', and 'other…'");
        assert_eq!(mask.text(r"at sk-\xc3\xa9-0…"), "at ***…");

        assert_eq!(mask.key(b"\x02012345\xff6789".into()), b"***");
        assert_eq!(mask.key(b"456789".map(|byte| !byte).into()), b"***");
        assert_eq!(mask.key(b"item 123".into()), b"item 123");
    }
}
