//! Counts the first records of an input, until it is certain that one of them is not bad. In a job that skips nothing,
//! that takes one record.

use crate::format::chunk::Format;
use crate::input::load::{Content, Loaded};
use crate::stats::intake::Intake;

/// The records that were counted.
#[derive(Clone, Copy, Default)]
pub(crate) struct Seen {
    /// Whether any is more than a blank line or damage.
    has_content: bool,
    records: u64,
}

impl Seen {
    /// Counts the records of a chunk, but stops once there are more than `max_bad`.
    pub(crate) fn add_chunk(&mut self, loaded: &Loaded<'_>, max_bad: u64) {
        match loaded.content {
            Content::Batch(batch) => return self.add_records(batch.len() as u64),
            Content::Damage(_) => {
                self.records += 1;
                return;
            }
            Content::Records => {}
        }

        let chunk = &loaded.chunk;
        for record in chunk.part(chunk.rows()).records() {
            if self.has_content && self.records > max_bad {
                return;
            }

            let is_blank = chunk.format().is_lines() && record.trim_ascii_start().is_empty();
            // A mapper of text gets a blank line, and may reject it. Parsers of JSON pass over it.
            if !is_blank || chunk.format() != Format::Json {
                self.records += 1;
            }
            self.has_content |= !is_blank;
        }
    }

    pub(crate) fn add_records(&mut self, records: u64) {
        self.records += records;
        self.has_content |= records > 0;
    }

    /// The intake, if `bad` of all records were skipped.
    pub(crate) fn intake(self, bad: u64) -> Intake {
        if self.has_content && self.records > bad {
            Intake::Records
        } else if bad > 0 {
            Intake::Unreadable
        } else {
            Intake::Empty
        }
    }
}
