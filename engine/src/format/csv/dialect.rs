//! The variants of CSV, and their names in `--input-format`, such as `csv:;,header=none`.

use std::fmt;
use std::str::FromStr;

/// Highest row number that `header=N` accepts.
const LAST_HEADER: u16 = 1000;

const INVALID_SEPARATOR: &str = "cells are separated by one ASCII character, as in csv:;";

/// The dialect of CSV files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Csv {
    pub(super) separator: Option<u8>,
    /// The quote character, or `None` if cells are never quoted.
    pub(super) quote: Option<u8>,
    /// Whether a backslash escapes the next character of a quoted cell, as Spark and MySQL write it.
    pub(super) backslash: bool,
    /// Whether each separator is followed by spaces, as in `a, b`. Detected from the header. The spaces are not part of
    /// the cells.
    pub(super) spaced: bool,
    /// Whether an apostrophe before a formula is not part of its cell. Detected from the header, as `written` explains.
    pub(super) has_apostrophes: bool,
    pub(super) header: HeaderRow,
}

/// Which row holds the column names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HeaderRow {
    Guessed,
    None,
    /// The row's number, from 1. Empty lines are counted too.
    Number(u16),
}

impl Default for Csv {
    fn default() -> Self {
        Self {
            separator: None,
            quote: Some(b'"'),
            backslash: false,
            spaced: false,
            has_apostrophes: false,
            header: HeaderRow::Guessed,
        }
    }
}

impl Csv {
    /// The dialect with this separator, which must be an ASCII character other than a quote or a line end.
    ///
    /// # Errors
    /// Fails for other bytes.
    pub fn separated_by(separator: u8) -> Result<Self, String> {
        Self::default().with_separator(separator)
    }

    pub(crate) fn with_separator(self, separator: u8) -> Result<Self, String> {
        match separator {
            b'"' | b'\n' | b'\r' | 0 | 0x80.. => Err(INVALID_SEPARATOR.into()),
            separator => Ok(Self { separator: Some(separator), ..self }),
        }
    }

    /// The separator. If `None`, a comma, a semicolon, a TAB or `|` is detected from each file's header.
    pub fn separator(self) -> Option<u8> {
        self.separator
    }

    /// Whether files have a header.
    pub(crate) fn has_names(self) -> bool {
        self.header != HeaderRow::None
    }

    /// Whether the header row is detected automatically, because the user did not specify it.
    pub(crate) fn guesses_header(self) -> bool {
        self.header == HeaderRow::Guessed
    }

    fn with_option(self, option: &str) -> Option<Self> {
        Some(match option.split_once('=')? {
            ("header", "none") => Self { header: HeaderRow::None, ..self },
            ("header", n) => {
                let n = n.parse().ok().filter(|n| (1..=LAST_HEADER).contains(n))?;
                Self { header: HeaderRow::Number(n), ..self }
            }
            ("quote", "none") => Self { quote: None, ..self },
            ("quote", "single") if self.separator != Some(b'\'') => Self { quote: Some(b'\''), ..self },
            ("escape", "backslash") if self.separator != Some(b'\\') => Self { backslash: true, ..self },
            _ => return None,
        })
    }
}

impl FromStr for Csv {
    type Err = String;

    /// Parses the text after `csv`: an optional colon with the separator, then options, each after a comma.
    fn from_str(text: &str) -> Result<Self, String> {
        let (csv, len) = match text.as_bytes() {
            [b':', b'\\', b't', ..] => (Self::separated_by(b'\t')?, 3),
            [b':', separator, ..] => (Self::separated_by(*separator)?, 2),
            _ => (Self::default(), 0),
        };
        let mut options = text[len..].split(',');
        let before_options = options.next();
        if before_options != Some("") {
            return Err(INVALID_SEPARATOR.into());
        }

        options.try_fold(csv, |csv, option| {
            csv.with_option(option).ok_or_else(|| {
                format!(
                    "unknown csv option '{option}'; the options are header=none, header=N with N up to {LAST_HEADER}, \
                     quote=none, quote=single and escape=backslash"
                )
            })
        })
    }
}

impl fmt::Display for Csv {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.separator {
            None => f.write_str("csv")?,
            Some(b'\t') => f.write_str("csv:\\t")?,
            Some(separator) => write!(f, "csv:{}", char::from(separator))?,
        }
        match self.header {
            HeaderRow::Guessed => {}
            HeaderRow::None => f.write_str(",header=none")?,
            HeaderRow::Number(n) => write!(f, ",header={n}")?,
        }
        match self.quote {
            Some(b'"') => {}
            Some(_) => f.write_str(",quote=single")?,
            None => f.write_str(",quote=none")?,
        }
        if self.backslash {
            f.write_str(",escape=backslash")?;
        }
        Ok(())
    }
}
