//! An error or a note as data: its facts, its advice and its place. A front end words only the advice, so the user's
//! paths and records stay as they are.

use std::cmp::Reverse;
use std::fmt;

use serde::Serialize;

use super::Advice;

/// A message, divided into facts and advice. It is displayed in the words of the command line.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Message(Vec<Part>);

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
struct Part {
    /// For advice, its sentence on the command line.
    text: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    advice: Option<Advice>,
}

/// Where an error has occurred.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Place {
    /// The file, folder or URL.
    pub path: String,
    /// The offset in that file after decompression, in bytes.
    pub offset: Option<u64>,
}

impl Message {
    /// Reads a message that has travelled as text. Advice is a whole sentence of [`Advice`] that begins a word.
    pub fn read(mut text: &str) -> Self {
        let mut message = Self::default();
        while let Some((start, advice)) = first_advice(text) {
            message = message.fact(&text[..start]).advice(advice);
            text = &text[start + advice.text().len()..];
        }
        message.fact(text)
    }

    pub(super) fn fact(mut self, text: &str) -> Self {
        if !text.is_empty() {
            self.0.push(Part { text: text.into(), advice: None });
        }
        self
    }

    pub(super) fn advice(mut self, advice: Advice) -> Self {
        self.0.push(Part { text: advice.text().into(), advice: Some(advice) });
        self
    }

    /// Whether it gives any advice about settings.
    pub fn has_advice(&self) -> bool {
        self.0.iter().any(|part| part.advice.is_some())
    }

    /// The message in the words of a front end.
    pub fn worded<W: AsRef<str>>(&self, words_of: impl Fn(Advice) -> W) -> String {
        let mut text = String::new();
        for part in &self.0 {
            match part.advice {
                Some(advice) => text.push_str(words_of(advice).as_ref()),
                None => text.push_str(&part.text),
            }
        }
        text
    }
}

/// The earliest advice in a text, and its offset. One sentence may be the beginning of another, which then wins.
fn first_advice(text: &str) -> Option<(usize, Advice)> {
    let begins_word = |start: &usize| *start == 0 || text[..*start].ends_with([' ', '(']);
    let found = |advice: &Advice| {
        let start = text.match_indices(advice.text()).map(|(start, _)| start).find(begins_word)?;
        Some((start, *advice))
    };
    Advice::ALL.iter().filter_map(found).min_by_key(|(start, advice)| (*start, Reverse(advice.text().len())))
}

impl fmt::Display for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.worded(Advice::text))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_message_keeps_its_facts_and_its_advice_as_text(
            fact in "(--memory|--overwrite|--columns|[a-zé/.(-]){1,9}",
            advice in proptest::sample::select(Advice::ALL),
        ) {
            let fact = format!("{fact}: no such file; ");
            let message = Message::default().fact(&fact).advice(advice).fact("; and more");
            prop_assert_eq!(&Message::read(&message.to_string()), &message);
            prop_assert_eq!(message.worded(|_| "X"), format!("{fact}X; and more"));
        }
    }
}
