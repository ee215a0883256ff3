//! Rewords the engine's notes and errors for datasets: replaces the command-line flags that they suggest with the
//! equivalent methods and options.

use std::collections::BTreeMap;
use std::io::{self, Write as _};

use crate::error::Error;
use crate::graph::{Graph, Progress};
use crate::job::{Observer, Phase};

/// Each flag and its replacement. They are applied in order, so a pattern must come before any of its prefixes.
const SETTINGS: [(&str, &str); 6] = [
    ("--input-format ", "read_rows with the format "),
    ("--input-format", "a format"),
    ("--encoding", "Options::encoding"),
    ("--compress", "Options::compress"),
    ("--memory", "Options::memory"),
    ("; leave it out with --columns", ""),
];

fn reworded(text: &str) -> String {
    let mut text = text.to_owned();
    for (flag, setting) in SETTINGS {
        text = text.replace(flag, setting);
    }
    text
}

pub(super) fn reworded_error(error: Error) -> Error {
    match error {
        Error::Usage(text) => Error::Usage(reworded(&text)),
        Error::BadRecord { name, offset, reason, excerpt } => {
            Error::BadRecord { name, offset, reason: reworded(&reason), excerpt }
        }
        Error::Read { name, offset, source } if source.to_string().contains("--") => {
            let message = reworded(&source.to_string());
            Error::Read { name, offset, source: io::Error::new(source.kind(), message) }
        }
        other => other,
    }
}

/// Forwards progress to another observer, and rewords the notes.
pub(super) struct Reworded<'o>(pub(super) &'o dyn Observer);

impl Observer for Reworded<'_> {
    fn step(&self, label: &str) {
        self.0.step(label);
    }
    fn steps(&self, graph: &Graph, progress: &Progress) {
        self.0.steps(graph, progress);
    }
    fn phase(&self, phase: Phase, total: u64) {
        self.0.phase(phase, total);
    }
    fn advance(&self, n: u64) {
        self.0.advance(n);
    }
    fn note(&self, message: &str) {
        self.0.note(&reworded(message));
    }
    fn so_far(&self, task: &str, counters: &BTreeMap<String, i64>, status: Option<&str>) {
        self.0.so_far(task, counters, status);
    }
}

pub(super) struct PrintNotes;

impl Observer for PrintNotes {
    fn note(&self, message: &str) {
        // A closed standard error must not fail the job.
        let _ = writeln!(io::stderr(), "gristmill: note: {message}");
    }
}
