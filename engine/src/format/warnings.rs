//! Signs that an input is not what the job takes it for. They never change a result: each becomes one note for the user,
//! which names the first input that showed it.

use std::sync::atomic::{AtomicU32, Ordering};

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
}

/// The text after the input's name in the note of each warning, in the order of [`InputWarning`].
const NOTES: [&str; 11] = [
    "is not UTF-8 and was read as it is; if all inputs have another encoding, name it with --encoding",
    "has NUL bytes at a line end and was read as it is; if it is UTF-16, add --encoding utf-16le or utf-16be",
    "ends its lines with CR alone and was read as one line; convert it with tr '\\r' '\\n'",
    "has no element of the given name or marks; check their spelling, case and prefix",
    "has an element without an end, which was left out; check whether the file is complete",
    "has the element within itself or within a comment; each record runs from such a tag to the next end tag",
    "was read as a table of one column; if | separates its cells, use --input-format 'csv:|'",
    "has a header with repeated names, or with fewer names than the next row has cells; name each column once, and \
     remove rows above the names",
    "has rows above its header, which were left out",
    "has fields in quotes, which were split and compared as plain text; to sort by cells, add --input-format csv",
    "has keys that are not plain numbers, and only the digits at their start were compared; for numbers such as 1,5 or \
     1,200.50, add --decimal-mark",
];

/// For each warning, the lowest number of an input that showed it, or `u32::MAX`.
#[derive(Debug)]
pub(crate) struct InputWarnings([AtomicU32; NOTES.len()]);

impl Default for InputWarnings {
    fn default() -> Self {
        Self(std::array::from_fn(|_| AtomicU32::new(u32::MAX)))
    }
}

impl InputWarnings {
    /// Whether this input could still change the note of a warning. If not, it need not be examined.
    pub(crate) fn is_open(&self, warning: InputWarning, input: u32) -> bool {
        input < self.0[warning as usize].load(Ordering::Relaxed)
    }

    pub(crate) fn raise(&self, warning: InputWarning, input: u32) {
        self.0[warning as usize].fetch_min(input, Ordering::Relaxed);
    }

    /// The notes for the user. `names` are the names of all inputs.
    pub(crate) fn notes(&self, names: &[String]) -> Vec<String> {
        let note = |(first, text): (&AtomicU32, &str)| {
            Some(format!("{} {text}", names.get(first.load(Ordering::Relaxed) as usize)?))
        };
        self.0.iter().zip(NOTES).filter_map(note).collect()
    }
}
