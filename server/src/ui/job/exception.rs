//! The traceback and the record of the exception that has failed a job. Both come from the job's logs, in which workers
//! have masked its secrets.

use std::collections::BTreeMap;

use gristmill_proto::v1 as api;
use gristmill_proto::v1::log_line::Kind;
use maud::{Markup, html};
use serde::Deserialize;

/// Maximum lines of a traceback that are taken from a log.
const MAX_LINES: usize = 100;
/// Maximum number of attempts whose tracebacks are collected at a time.
const MAX_ATTEMPTS: usize = 1_000;
/// Leading bytes of an attempt's message to look for in the job's error, which may truncate the message.
const QUOTED_BYTES: usize = 500;

/// The fields of `described` in python/gristmill/_task/raised.py that are meant for people.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Exception {
    traceback: String,
    #[serde(rename = "record_text")]
    record: String,
    /// The lines of tracebacks by attempt, until the attempt's last line is read.
    #[serde(skip)]
    open: BTreeMap<String, Vec<String>>,
}

impl Exception {
    /// Reads the next line of the logs of a job whose error has this message.
    pub(crate) fn read(&mut self, line: api::LogLine, message: &str) {
        match line.kind() {
            Kind::Traceback if self.open.len() < MAX_ATTEMPTS => {
                let lines = self.open.entry(line.attempt).or_default();
                if lines.len() < MAX_LINES {
                    lines.push(line.line);
                }
            }
            Kind::Failure => {
                let lines = self.open.remove(&line.attempt).unwrap_or_default();
                if is_quoted(&line.line, message) {
                    // Only the jobs of a Python program have data.
                    let Self { traceback, record, .. } = serde_json::from_str(&line.data).unwrap_or_default();
                    self.traceback = if traceback.is_empty() { lines.join("\n") } else { traceback };
                    self.record = record;
                }
            }
            _ => {}
        }
    }

    pub(super) fn markup(&self) -> Markup {
        html! {
            @if !self.traceback.is_empty() {
                h3 { "Traceback" }
                pre #traceback tabindex="0" { (self.traceback) }
            }
            @if !self.record.is_empty() {
                h3 { "Record" }
                pre #record tabindex="0" { (self.record) }
            }
        }
    }
}

/// Whether a job's error quotes the last line of an attempt.
fn is_quoted(last_line: &str, message: &str) -> bool {
    let error = last_line.strip_prefix("failed: ").unwrap_or(last_line);
    message.contains(&error[..error.floor_char_boundary(QUOTED_BYTES)])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_exception_that_failed_the_job_is_shown() {
        let failure = |error: &str| api::LogLine {
            kind: Kind::Failure.into(),
            line: format!("failed: {error}"),
            data: format!(r#"{{"traceback": "trace of {error}", "record_text": "record of {error}"}}"#),
            ..Default::default()
        };

        let mut exception = Exception::default();
        for error in ["KeyError", "OSError"] {
            exception.read(failure(error), "map 0 failed 4 times, last error: KeyError");
        }

        let page = exception.markup().0;
        assert!(page.contains("trace of KeyError") && page.contains("record of KeyError"), "{page}");
    }
}
