//! Decides whether the header of a CSV input can be trusted, by itself and beside that of the job's first input.
//!
//! Each input is compared with the first one only. Any task can read that header, so a job is refused in every place or
//! in none.

use std::io;

use super::Csv;
use super::header::{Doubt, Header, without_end};
use crate::codec::charset::NotUtf8;
use crate::error::{Advice, Error, Message, excerpt};

/// Why the rows of an input cannot be read by its header.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HeaderError {
    #[error("its first row, '{row}', may be the header or a title above it")]
    MayBeTitle { row: String },
    #[error("its first row, '{row}', looks like data, not like a header")]
    MayBeData { row: String },
    #[error("its first row, '{row}', has no name of the header of {first}")]
    Unrelated { row: String, first: String },
    #[error(
        "its header, '{row}', differs from that of {first}, so their rows do not form one table; read them separately"
    )]
    OtherColumns { row: String, first: String },
    #[error("its separator differs from that of {first}; to write all rows with one, add --output-format csv")]
    OtherSeparator { first: String },
    #[error("its header cannot be read")]
    NotUtf8(NotUtf8),
}

impl HeaderError {
    /// The error of the job, for the input with this name.
    pub(crate) fn of_input(self, name: &str) -> Error {
        let problem = Message::from(self.to_string());
        let message = match self {
            Self::MayBeTitle { .. } => Message::advised(problem, Advice::NameHeaderRow),
            Self::MayBeData { .. } | Self::Unrelated { .. } => Message::advised(problem, Advice::SayIfRowIsHeader),
            Self::NotUtf8(error) => problem + ": " + error.message(),
            Self::OtherColumns { .. } | Self::OtherSeparator { .. } => problem,
        };
        Error::Read { name: name.into(), offset: 0, source: io::Error::new(io::ErrorKind::InvalidData, message) }
    }

    /// The error for a doubt about the header `row`.
    pub(crate) fn of_doubt(doubt: Doubt, row: &[u8], first: Option<&FirstHeader>) -> Self {
        let row = excerpt(without_end(row));
        match (doubt, first) {
            (Doubt::Title, _) => Self::MayBeTitle { row },
            (Doubt::Unrelated, Some(first)) => Self::Unrelated { row, first: first.input.clone() },
            (Doubt::Values | Doubt::Unrelated, _) => Self::MayBeData { row },
        }
    }
}

/// The header of a job's first input that is not empty.
#[derive(Clone, Debug)]
pub(crate) struct FirstHeader {
    input: String,
    pub(crate) csv: Csv,
    /// The header with its line end.
    pub(crate) row: Vec<u8>,
    names: Vec<Vec<u8>>,
}

impl FirstHeader {
    /// Finds the header at the `start` of an input. `None` if it has none that can be trusted.
    pub(crate) fn new(input: &str, csv: Csv, start: &[u8]) -> Option<Self> {
        let Header { csv, row, doubt } = csv.header(start);
        let row = &start[row];
        let names = csv.trimmed_cells(row);
        if doubt.is_some() || names.is_empty() {
            return None;
        }
        Some(Self { input: input.into(), csv, row: row.into(), names })
    }

    /// Whether a row that was taken for a header has as many cells as this header, but none of its names. The later
    /// pieces of a file that `split` has cut begin like that.
    pub(crate) fn is_unrelated_to(&self, csv: Csv, row: &[u8]) -> bool {
        let names = csv.trimmed_cells(row);
        let has_same_width = csv.width(without_end(row)) == self.csv.width(without_end(&self.row));
        let is_shared = |name: &Vec<u8>| !name.is_empty() && self.names.contains(name);
        !names.is_empty() && has_same_width && !names.iter().any(is_shared)
    }

    /// Whether rows of this dialect can be read by this header.
    pub(crate) fn has_dialect_of(&self, csv: Csv) -> bool {
        csv.separator == self.csv.separator && csv.spaced == self.csv.spaced
    }

    /// Fails unless each column of another header has the same position as in this one. If rows are `copied` as text,
    /// they must also have the same number of columns, and the same separator.
    pub(crate) fn check_positions(&self, csv: Csv, row: &[u8], are_copied: bool) -> Result<(), HeaderError> {
        let names = csv.trimmed_cells(row);
        if names.is_empty() {
            return Ok(());
        }

        let has_grown = names.starts_with(&self.names) || self.names.starts_with(&names);
        let fits = if are_copied { names == self.names } else { has_grown };
        if !fits {
            return Err(HeaderError::OtherColumns { row: excerpt(without_end(row)), first: self.input.clone() });
        }
        if are_copied && csv.separator != self.csv.separator {
            return Err(HeaderError::OtherSeparator { first: self.input.clone() });
        }
        Ok(())
    }
}
