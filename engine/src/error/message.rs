//! An error or a note as data: its text, the parts of that text that are advice, and its place. A front end words only
//! the advice, so the user's paths and records stay as they are.
//!
//! Join messages with `+`. `format!` gives plain text, and loses the advice and the place.

use std::error::Error;
use std::ops::{Add, Deref, Range};
use std::{fmt, io};

use serde::{Deserialize, Serialize, Serializer};

use super::Advice;

/// A message for the user. It dereferences to its text, which has the words of the command line.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Message {
    text: String,
    /// Boxed, because functions that run for each cell return a `Result` with this type.
    fields: Option<Box<Fields>>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Fields {
    /// Ranges of whole characters of the text, in order and without overlaps.
    advice: Vec<(Advice, Range<usize>)>,
    place: Option<Place>,
}

/// Where a failure has occurred. Each field is `None` if it is unknown, or does not apply.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Place {
    /// Such as "map 12".
    pub task: Option<String>,
    /// The name of the task's attempt on a cluster.
    pub attempt: Option<String>,
    /// The file, folder or URL of an input or an output.
    pub path: Option<String>,
    /// The offset in that file after decompression, in bytes. For a failure of user code, how far the code had read.
    pub offset: Option<u64>,
    /// The class of the exception that user code has raised.
    pub exception: Option<String>,
    /// The user's function that has raised it.
    pub function: Option<String>,
    /// The source file of that function.
    pub file: Option<String>,
    /// The line in that file, counted from 1.
    pub line: Option<u32>,
    /// What has gone wrong, without the place and the record.
    pub reason: Option<String>,
}

impl Place {
    /// The place of a failure that concerns a whole input or output.
    #[doc(hidden)]
    pub fn of_path(path: impl Into<String>) -> Self {
        Self { path: Some(path.into()), ..Self::default() }
    }

    /// Takes the unknown fields from `other`.
    fn or(self, other: Self) -> Self {
        Self {
            task: self.task.or(other.task),
            attempt: self.attempt.or(other.attempt),
            path: self.path.or(other.path),
            offset: self.offset.or(other.offset),
            exception: self.exception.or(other.exception),
            function: self.function.or(other.function),
            file: self.file.or(other.file),
            line: self.line.or(other.line),
            reason: self.reason.or(other.reason),
        }
    }
}

/// A piece of a message's text.
#[derive(Serialize)]
struct Part<'m> {
    text: &'m str,
    #[serde(skip_serializing_if = "Option::is_none")]
    advice: Option<Advice>,
}

impl Message {
    /// "FACTS; ADVICE".
    #[doc(hidden)]
    pub fn advised(facts: impl Into<Self>, advice: Advice) -> Self {
        facts.into() + "; " + advice
    }

    /// A message that another process has sent. Ignores advice that overlaps earlier advice, or is outside of the text.
    #[doc(hidden)]
    pub fn with_advice(text: String, advice: impl IntoIterator<Item = (Advice, Range<usize>)>) -> Self {
        let mut message = Self::from(text);
        let mut end = 0;
        for (advice, range) in advice {
            if range.start >= end && message.text.get(range.clone()).is_some() {
                end = range.end;
                message.fields_mut().advice.push((advice, range));
            }
        }
        message
    }

    /// The message of any error. If one of its sources is a `Message` that the error displays last, the result has
    /// that advice and that place.
    #[doc(hidden)]
    pub fn of(error: &(dyn Error + 'static)) -> Self {
        let text = error.to_string();
        let mut sources = std::iter::successors(Some(error), |error| source_of(*error));
        if let Some(inner) = sources.find_map(|source| source.downcast_ref::<Self>())
            && let Some(context) = text.strip_suffix(inner.as_str())
        {
            return Self::from(context) + inner;
        }
        text.into()
    }

    /// Adds the fields of a place that the message does not know yet.
    #[doc(hidden)]
    pub fn at(mut self, place: Place) -> Self {
        if place != Place::default() {
            let known = &mut self.fields_mut().place;
            *known = Some(known.take().unwrap_or_default().or(place));
        }
        self
    }

    /// The text.
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// Each piece of advice, with its bytes in the text.
    pub fn advice(&self) -> &[(Advice, Range<usize>)] {
        match &self.fields {
            Some(fields) => &fields.advice,
            None => &[],
        }
    }

    /// Whether it gives this advice.
    pub fn advises(&self, advice: Advice) -> bool {
        self.advice().iter().any(|(given, _)| *given == advice)
    }

    /// Where the failure has occurred, if anything is known about that.
    pub fn place(&self) -> Option<&Place> {
        self.fields.as_ref()?.place.as_ref()
    }

    /// The message in the words of a front end. Advice for which `words_of` has no words stays as it is.
    #[doc(hidden)]
    pub fn worded<W: Into<String>>(&self, words_of: impl Fn(Advice) -> Option<W>) -> Self {
        self.map_parts(|part| match part.advice.and_then(&words_of) {
            Some(words) => words.into(),
            None => part.text.into(),
        })
    }

    /// The message without this beginning, if it has that.
    #[doc(hidden)]
    pub fn without_prefix(&self, prefix: &str) -> Self {
        let Some(rest) = self.text.strip_prefix(prefix) else { return self.clone() };
        let shifted = |(advice, range): &(Advice, Range<usize>)| {
            let start = range.start.checked_sub(prefix.len())?;
            Some((*advice, start..start + range.len()))
        };
        let message = Self::with_advice(rest.into(), self.advice().iter().filter_map(shifted));
        message.at(self.place().cloned().unwrap_or_default())
    }

    /// Edits each piece of advice, and the text between them, separately.
    #[doc(hidden)]
    pub fn map_text(&self, edit: impl Fn(&str) -> String) -> Self {
        self.map_parts(|part| edit(part.text))
    }

    fn map_parts(&self, text_of: impl Fn(&Part<'_>) -> String) -> Self {
        let mut message = Self::default();
        for part in self.parts() {
            let text = text_of(&part);
            message = match part.advice {
                Some(advice) => message + advice.with_text(text),
                None => message + text,
            };
        }
        message.at(self.place().cloned().unwrap_or_default())
    }

    fn parts(&self) -> Vec<Part<'_>> {
        let mut parts = Vec::new();
        let mut end = 0;
        for (advice, range) in self.advice() {
            parts.push(Part { text: &self.text[end..range.start], advice: None });
            parts.push(Part { text: &self.text[range.clone()], advice: Some(*advice) });
            end = range.end;
        }
        parts.push(Part { text: &self.text[end..], advice: None });
        parts.retain(|part| !part.text.is_empty());
        parts
    }

    fn fields_mut(&mut self) -> &mut Fields {
        self.fields.get_or_insert_default()
    }
}

/// Like [`Error::source`], but does not skip the error that an `io::Error` wraps.
fn source_of<'e>(error: &'e (dyn Error + 'static)) -> Option<&'e (dyn Error + 'static)> {
    match error.downcast_ref::<io::Error>().and_then(io::Error::get_ref) {
        Some(wrapped) => Some(wrapped),
        None => error.source(),
    }
}

impl Advice {
    /// This advice in other words than [`Advice::text`], such as a command with the id of a job.
    #[doc(hidden)]
    pub fn with_text(self, text: impl Into<String>) -> Message {
        let text = text.into();
        let whole = 0..text.len();
        Message::with_advice(text, [(self, whole)])
    }
}

impl<T: Into<Self>> Add<T> for Message {
    type Output = Self;

    fn add(mut self, other: T) -> Self {
        let Self { text, fields } = other.into();
        let shift = self.text.len();
        self.text.push_str(&text);

        let Some(fields) = fields else { return self };
        for (advice, range) in fields.advice {
            self.fields_mut().advice.push((advice, range.start + shift..range.end + shift));
        }
        self.at(fields.place.unwrap_or_default())
    }
}

impl From<String> for Message {
    fn from(text: String) -> Self {
        Self { text, fields: None }
    }
}

impl From<&str> for Message {
    fn from(text: &str) -> Self {
        text.to_string().into()
    }
}

impl From<&String> for Message {
    fn from(text: &String) -> Self {
        text.clone().into()
    }
}

impl From<&Self> for Message {
    fn from(message: &Self) -> Self {
        message.clone()
    }
}

impl From<Advice> for Message {
    fn from(advice: Advice) -> Self {
        advice.with_text(advice.text())
    }
}

impl From<Message> for String {
    fn from(message: Message) -> Self {
        message.text
    }
}

impl Deref for Message {
    type Target = str;

    fn deref(&self) -> &str {
        &self.text
    }
}

impl PartialEq<&str> for Message {
    fn eq(&self, text: &&str) -> bool {
        self.text == *text
    }
}

impl fmt::Display for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl fmt::Debug for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.fields {
            Some(fields) => write!(f, "{:?} with {fields:?}", self.text),
            None => write!(f, "{:?}", self.text),
        }
    }
}

impl Error for Message {}

/// A list of parts, which `python/gristmill/_client/advice.py` words.
impl Serialize for Message {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.parts().serialize(serializer)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn only_advice_is_worded_and_not_a_fact_that_quotes_it() {
        for advice in Advice::ALL {
            let fact = format!("é: bad record '; {advice}'");
            let message = Message::from("step 1: ") + Message::advised(&fact, *advice) + "; and more";
            assert_eq!(message.worded(|_| Some("X")).as_str(), format!("step 1: {fact}; X; and more"));
        }
    }

    #[test]
    fn a_message_keeps_its_fields_inside_other_errors() {
        let inner = Message::advised("damaged", Advice::CheckFormat).at(Place { line: Some(3), ..Place::default() });
        let error = crate::error::Error::Open { name: "a".into(), source: io::Error::other(inner.clone()) };
        assert_eq!(Message::of(&error), Message::from("cannot open a: ") + inner);
    }

    proptest! {
        #[test]
        fn any_ranges_divide_a_text_without_loss(
            text in "[aé ]{0,9}",
            ranges in proptest::collection::vec((0..20_usize, 0..20_usize), 0..4),
        ) {
            let advice = ranges.into_iter().map(|(start, end)| (Advice::Rebuild, start..end));
            let copy = Message::with_advice(text.clone(), advice).map_text(str::to_string);
            prop_assert_eq!(copy.as_str(), text);
        }
    }
}
