//! The traceback and the record of the exception that has failed a job. Both come from the job's logs, in which workers
//! have masked its secrets.

use gristmill_proto::v1 as api;
use gristmill_proto::v1::log_line::Kind;
use maud::{Html, html};
use serde::Deserialize;

/// Maximum lines of a traceback that are taken from a log.
const MAX_LINES: usize = 100;

/// The fields of `described` in python/gristmill/_task/raised.py that are meant for people.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Exception {
    traceback: String,
    #[serde(rename = "record_text")]
    record: String,
    /// The lines of the traceback, until the attempt's last line is read.
    #[serde(skip)]
    lines: Vec<String>,
}

impl Exception {
    /// Reads the next line of the log of the attempt that has failed the job.
    pub(crate) fn read(&mut self, line: api::LogLine) {
        match line.kind() {
            Kind::Traceback if self.lines.len() < MAX_LINES => self.lines.push(line.line),
            Kind::Failure => {
                // Only the jobs of a Python program have data.
                let Self { traceback, record, .. } = serde_json::from_str(&line.data).unwrap_or_default();
                self.traceback = if traceback.is_empty() { self.lines.join("\n") } else { traceback };
                self.record = record;
            }
            _ => {}
        }
    }

    pub(super) fn markup(&self) -> Html {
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
