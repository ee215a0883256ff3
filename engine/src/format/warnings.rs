//! Warnings that an input may not have the format or encoding that the job assumes. They never change a result. Each
//! kind becomes one note for the user, which names the first input that raised it.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU32, Ordering};

use crate::error::{Advice, excerpt};
use crate::sync::lock;

/// A sign that an input may have been misread.
#[derive(Clone, Copy, Debug)]
pub(crate) enum InputWarning {
    NotUtf8,
    UnmarkedUtf16,
    LoneCr,
    NoRecord,
    UnendedRecord,
    EnclosedElement,
    PipeInHeader,
    OddHeader,
    Titles,
    QuotedFields,
    OddNumbers,
    NumbersInHeader,
    OtherHeader,
    JsonArray,
    ParquetAsJson,
    NotParquet,
    Media,
    OtherSeparator,
    RepeatedColumn,
    MissingColumn,
    UnendedBgzip,
    MoreColumns,
}

/// The message of each warning, in the order of [`InputWarning`]. A note consists of the input's name and this text,
/// with `{}` replaced by the warning's detail, and of the warning's entry in `ADVICE`.
const NOTES: [&str; 22] = [
    "is not UTF-8 and was read as it is; ",
    "has NUL bytes at a line end and was read as it is; ",
    "ends its lines with CR alone and was read as one line; convert it with tr '\\r' '\\n'",
    "has no element of the given name or marks; check their spelling, case and prefix",
    "has an element without an end, which was left out; check whether the file is complete",
    "has the element within itself or within a comment; each record runs from such a tag to the next end tag",
    "was read as a table of one column; ",
    "has a header with repeated names, or with fewer names than the next row has cells; name each column once, and \
     remove rows above the names",
    "has rows above its header, which were left out; if '{}' is not the header, ",
    "has fields in quotes, which were split and compared as plain text; to sort by cells, add --input-format csv",
    "has keys that are not plain numbers, and only the digits at their start were compared; for numbers such as 1,5 or \
     1,200.50, add --decimal-mark",
    "has numbers in its header, '{}'; ",
    "has a different header than the first input: '{}'; ",
    "is one JSON array, whose elements were read as records; ",
    "is a Parquet file, whose rows were read as lines of JSON; for the text of one column, add --columns NAME",
    "is not a Parquet file, so --columns has no effect on it",
    "is {}, whose bytes were read as text; ",
    "has a different separator in its header than the first input, and its rows were written with it; for one \
     separator, add --output-format csv",
    "has several columns named '{}', and a row keeps only one of them; rename the others",
    "has no column '{}'; unless an alias names one, that field has its default value in each row",
    "may be truncated: it lacks the end mark that bgzip writes; check that its writer has finished",
    "has more columns than the first input: '{}'",
];

/// The ends of the notes that name a setting which all front ends have.
const ADVICE: [(InputWarning, Advice); 8] = [
    (InputWarning::NotUtf8, Advice::NameEncoding),
    (InputWarning::UnmarkedUtf16, Advice::NameUtf16),
    (InputWarning::PipeInHeader, Advice::SeparateByPipes),
    (InputWarning::Titles, Advice::NameHeaderRow),
    (InputWarning::NumbersInHeader, Advice::SayIfRowIsHeader),
    (InputWarning::OtherHeader, Advice::ReadWithoutHeader),
    (InputWarning::JsonArray, Advice::ReadArrayWhole),
    (InputWarning::Media, Advice::ReadMediaWhole),
];

/// The warnings of a job or task.
#[derive(Debug)]
pub(crate) struct InputWarnings {
    /// For each warning, the lowest number of an input that raised it, or `u32::MAX`.
    first: [AtomicU32; NOTES.len()],
    /// The details of warnings, keyed by the warning's number and the input.
    details: Mutex<BTreeMap<(usize, u32), String>>,
    headers: Variants,
    separators: Variants,
}

/// Tracks a property that all inputs should share, such as the header. Keeps the first two distinct values in input
/// order, each with the first input that has it.
#[derive(Debug, Default)]
struct Variants(Mutex<BTreeMap<Vec<u8>, u32>>);

impl Variants {
    fn add(&self, input: u32, variant: Vec<u8>) {
        let mut variants = lock(&self.0);
        let first_input = variants.entry(variant).or_insert(input);
        *first_input = input.min(*first_input);
        if variants.len() > 2
            && let Some(&last) = variants.values().max()
        {
            variants.retain(|_, first| *first != last);
        }
    }

    /// Whether `variant` is another of the values with more names at its end.
    fn is_extension(&self, variant: &[u8]) -> bool {
        lock(&self.0).keys().any(|other| variant.strip_prefix(&other[..]).is_some_and(|rest| rest.starts_with(b",")))
    }

    fn second(&self) -> Option<(Vec<u8>, u32)> {
        let variants = lock(&self.0);
        if variants.len() < 2 {
            return None;
        }

        let (variant, input) = variants.iter().max_by_key(|(_, input)| **input)?;
        Some((variant.clone(), *input))
    }
}

impl Default for InputWarnings {
    fn default() -> Self {
        Self {
            first: std::array::from_fn(|_| AtomicU32::new(u32::MAX)),
            details: Mutex::default(),
            headers: Variants::default(),
            separators: Variants::default(),
        }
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

    /// Records the column names of an input. The first input whose names differ from the earlier inputs' names gets a
    /// note.
    pub(crate) fn add_header(&self, input: u32, names: Vec<u8>) {
        self.headers.add(input, names);
    }

    /// Like [`InputWarnings::add_header`], but for the CSV separator. Used when rows are copied to the output
    /// unchanged.
    pub(crate) fn add_separator(&self, input: u32, separator: u8) {
        self.separators.add(input, vec![separator]);
    }

    /// The notes for the user. `names` are the names of all inputs.
    pub(crate) fn notes(&self, names: &[String]) -> Vec<String> {
        if let Some((header, input)) = self.headers.second() {
            let has_grown = self.headers.is_extension(&header);
            let warning = if has_grown { InputWarning::MoreColumns } else { InputWarning::OtherHeader };
            self.raise_with_detail(warning, input, &header);
        }
        if let Some((separator, input)) = self.separators.second() {
            self.raise_with_detail(InputWarning::OtherSeparator, input, &separator);
        }

        let details = lock(&self.details);
        let note = |(warning, text): (usize, &str)| {
            let input = self.first[warning].load(Ordering::Relaxed);
            let detail = details.get(&(warning, input)).map_or("", String::as_str);
            let name = names.get(input as usize)?;
            let text = text.replace("{}", detail);
            let advice = ADVICE.iter().find(|(other, _)| *other as usize == warning);
            Some(format!("{name} {text}{}", advice.map_or("", |(_, advice)| advice.text())))
        };
        NOTES.into_iter().enumerate().filter_map(note).collect()
    }
}
