//! Prints everything that the user sees. `stdout` writes results; `progress`, `report` and `failure` write to standard
//! error.

#[cfg(feature = "cluster")]
pub(crate) mod bars;
mod closed_stdout;
pub(crate) mod failure;
mod figures;
#[cfg(feature = "cluster")]
pub(crate) mod library_log;
#[cfg(feature = "ui")]
pub(crate) mod page;
pub(crate) mod panics;
pub(crate) mod progress;
pub(crate) mod report;
pub(crate) mod stdout;
#[cfg(feature = "cluster")]
mod table;

use std::io::{self, Write};

pub(crate) use failure::{Failure, one_line};
#[cfg(feature = "cluster")]
pub(crate) use table::{format, output, table};

/// Writes a line to standard error. Control characters are escaped, because file names may contain them. Write errors
/// are ignored.
pub(crate) fn say(line: &str) {
    let _ = io::stderr().write_all(format!("{}\n", one_line(line)).as_bytes());
}
