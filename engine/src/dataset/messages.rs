//! Puts the advice in the engine's notes and errors into the words of Rust's Datasets, which have no flags.

use std::collections::BTreeMap;
use std::io::{self, Write as _};

use crate::error::{Advice, Error, Message};
use crate::graph::{Graph, Progress};
use crate::job::{Observer, Phase};

pub(super) fn words_of(advice: Advice) -> Option<&'static str> {
    Some(match advice {
        Advice::NameEncoding => "if all inputs have another encoding, name it with Options::encoding",
        Advice::NameUtf16 => "if it is UTF-16, set Options::encoding to utf-16le or utf-16be",
        Advice::NameEncodingOrUseBytes => "name the encoding of the input with Options::encoding, or use bytes",
        Advice::NameHeaderRow => "name its row, as in read_rows with the format csv,header=1",
        Advice::SayIfRowIsHeader => {
            "if that row is data, use read_rows with the format csv,header=none, otherwise csv,header=1"
        }
        Advice::ChooseQuoting => {
            "use read_rows with the format csv,quote=none if quotes are ordinary characters, or csv,escape=backslash \
         if a backslash escapes them"
        }
        Advice::ReadArrayWhole => "for one record, use read_rows with the format whole",
        Advice::ReadMediaWhole => "leave it out, or use read_rows with the format whole",
        Advice::CheckFormat => "check its format",
        Advice::NameNoFormat => "and not with a format other than parquet",
        Advice::LeaveColumnOut => "remove it from the file",
        Advice::UseSnappy => "use zstd or gzip, or leave Options::compress out for Snappy",
        Advice::RaiseMemoryForWindows => {
            "the windows of all files that are read at once may take half of Options::memory (on a cluster, of a \
         task's memory); raise it, or use fewer threads"
        }
        Advice::RaiseMemoryOrJoin => "raise Options::memory, or join it instead",
        _ => return None,
    })
}

pub(super) fn reworded_error(error: Error) -> Error {
    match error {
        Error::Setting(message) => Error::Setting(message.worded(words_of)),
        Error::Unfit { format, row, why } => Error::Unfit { format, row, why: why.worded(words_of) },
        Error::BadRecord { name, offset, reason, excerpt } => {
            Error::BadRecord { name, offset, reason: reason.worded(words_of), excerpt }
        }
        Error::Read { name, offset, source } if !Message::of(&source).advice().is_empty() => {
            let message = Message::of(&source).worded(words_of);
            Error::Read { name, offset, source: io::Error::new(source.kind(), message) }
        }
        Error::Binary { .. } => Error::Setting(error.message().worded(words_of)),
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
        self.0.note(message);
    }
    fn advise(&self, message: &Message) {
        self.0.advise(&message.worded(words_of));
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
