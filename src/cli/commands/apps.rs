//! `apps`: lists the apps that `run` accepts, with a short description of each. They come from the engine and from the
//! program that calls `gristmill::main`.

use gristmill_engine::registry::Entry;

use crate::cli::output::{Failure, stdout};

/// Prints a line for each app: its name and what it does.
pub(crate) fn apps(entries: &[Entry]) -> Result<(), Failure> {
    let width = entries.iter().map(|entry| entry.name().len()).max().unwrap_or(0);
    let lines = entries.iter().map(|entry| format!("{:width$}  {}\n", entry.name(), entry.about()));
    stdout::print(lines.collect::<String>())
}
