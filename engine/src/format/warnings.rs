//! Warnings that an input may not have the format or encoding that the job assumes. They never change a result. Each
//! kind becomes one note for the user, which names the first input that raised it.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU32, Ordering};

use crate::error::{Advice, Message, excerpt};
use crate::sync::lock;

/// A sign that an input may have been misread.
#[derive(Clone, Copy, Debug)]
pub(crate) enum InputWarning {
    NoRecord,
    Titles,
    QuotedFields,
    OddNumbers,
    JsonArray,
    ParquetAsJson,
    NotParquet,
}

/// The message of each warning, in the order of [`InputWarning`]. A note consists of the input's name and this text,
/// with `{}` replaced by the warning's detail, and of the warning's entry in `ADVICE`.
const NOTES: [&str; 7] = [
    "has no element of the given name or marks; check their spelling, case and prefix",
    "has rows above its header, which were left out; if '{}' is not the header, ",
    "has fields in quotes, which were split and compared as plain text; to sort by cells, add --input-format csv",
    "has keys that are not plain numbers, and only the digits at their start were compared; for numbers such as 1,5 or \
     1,200.50, add --decimal-mark",
    "is one JSON array, whose elements were read as records; ",
    "is a Parquet file, whose rows were read as lines of JSON; for the text of one column, add --columns NAME",
    "is not a Parquet file, so --columns has no effect on it",
];

/// The ends of the notes that name a setting which all front ends have.
const ADVICE: [(InputWarning, Advice); 2] =
    [(InputWarning::Titles, Advice::NameHeaderRow), (InputWarning::JsonArray, Advice::ReadArrayWhole)];

/// The warnings of a job or task.
#[derive(Debug)]
pub(crate) struct InputWarnings {
    /// For each warning, the lowest number of an input that raised it, or `u32::MAX`.
    first: [AtomicU32; NOTES.len()],
    /// The details of warnings, keyed by the warning's number and the input.
    details: Mutex<BTreeMap<(usize, u32), String>>,
}

impl Default for InputWarnings {
    fn default() -> Self {
        Self { first: std::array::from_fn(|_| AtomicU32::new(u32::MAX)), details: Mutex::default() }
    }
}

impl InputWarnings {
    /// Whether no input up to and including `input` has raised this warning yet. A note names only the first such
    /// input, so later inputs need not be checked.
    pub(crate) fn is_open(&self, warning: InputWarning, input: u32) -> bool {
        input < self.first[warning as usize].load(Ordering::Relaxed)
    }

    pub(crate) fn raise(&self, warning: InputWarning, input: u32) {
        self.first[warning as usize].fetch_min(input, Ordering::Relaxed);
    }

    /// Raises a warning whose note shows the start of a row.
    pub(crate) fn raise_with_detail(&self, warning: InputWarning, input: u32, row: &[u8]) {
        let previous_first = self.first[warning as usize].fetch_min(input, Ordering::Relaxed);
        if input < previous_first {
            let mut details = lock(&self.details);
            details.insert((warning as usize, input), excerpt(row.trim_ascii_end()));
        }
    }

    /// The notes for the user. `names` are the names of all inputs.
    pub(crate) fn notes(&self, names: &[String]) -> Vec<Message> {
        let details = lock(&self.details);
        let note = |(warning, text): (usize, &str)| {
            let input = self.first[warning].load(Ordering::Relaxed);
            let detail = details.get(&(warning, input)).map_or("", String::as_str);
            let name = names.get(input as usize)?;
            let text = text.replace("{}", detail);
            let advice = ADVICE.iter().find(|(other, _)| *other as usize == warning);
            let note = Message::from(format!("{name} {text}"));
            Some(match advice {
                Some((_, advice)) => note + *advice,
                None => note,
            })
        };
        NOTES.into_iter().enumerate().filter_map(note).collect()
    }
}
