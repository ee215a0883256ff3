//! Bad records: decides which are skipped, and which record fails the job.
//!
//! A job that may skip `n` bad records fails at bad record `n + 1` in input order, no matter in which order threads
//! find them. Once `n + 1` bad records are known, the input after the last of them is skipped. The input before it is
//! still mapped, because it may contain earlier bad records.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::app::Chunk;
use crate::error::{Error, excerpt};
use crate::stats::{BadRecord, reason_of};
use crate::sync::lock;

/// The sort key of a bad record: its unit, its input, its offset, and its index among the bad records of its chunk.
type Place = (u64, u32, u64, usize);

/// A bad record with its position in the input.
#[derive(serde::Serialize, PartialEq, Eq, PartialOrd, Ord)]
struct LocatedRecord {
    #[serde(skip)]
    place: Place,
    input: String,
    offset: u64,
    reason: String,
    /// The record's bytes. Bytes other than printable ASCII are escaped as in Rust.
    #[serde(serialize_with = "escaped")]
    record: Vec<u8>,
}

fn escaped<S: serde::Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(&bytes.escape_ascii())
}

/// The first bad records found so far, in input order.
pub(super) struct BadRecords {
    max_skipped: u64,
    /// The first `max_skipped + 1` bad records in input order.
    first: Mutex<BTreeSet<LocatedRecord>>,
    /// Unit of record `max_skipped + 1`, or `u64::MAX` if there is none.
    last_unit: AtomicU64,
    /// Whether record `max_skipped + 1` fails the run. False for a task of a cluster, because the limit applies to the
    /// bad records of all tasks together, and is checked for the whole job.
    fails: bool,
}

impl BadRecords {
    pub(super) fn new(max_skipped: u64) -> Self {
        Self { max_skipped, first: Mutex::default(), last_unit: AtomicU64::new(u64::MAX), fails: true }
    }

    /// Makes too many bad records not an error. For the tasks of a cluster, where the limit is checked for the whole
    /// job.
    pub(super) fn of_task(self) -> Self {
        Self { fails: false, ..self }
    }

    /// Adds the bad records of a chunk.
    #[cold]
    pub(super) fn add(&self, unit: u64, chunk: &Chunk<'_>, bad: Vec<BadRecord>) {
        let mut first = lock(&self.first);
        for (n, BadRecord { at, reason, record }) in bad.into_iter().enumerate() {
            let offset = chunk.offset() + at as u64;
            let place = (unit, chunk.input(), offset, n);
            first.insert(LocatedRecord { place, input: chunk.input_name().into(), offset, reason, record });
            if first.len() as u64 > self.max_skipped.saturating_add(1) {
                first.pop_last();
            }
        }

        if let Some(fatal) = self.fatal(&first) {
            let (fatal_unit, ..) = fatal.place;
            self.last_unit.store(fatal_unit, Ordering::Relaxed);
        }
    }

    /// The record that fails the job, unless an earlier bad record is found.
    fn fatal<'b>(&self, first: &'b BTreeSet<LocatedRecord>) -> Option<&'b LocatedRecord> {
        if first.len() as u64 > self.max_skipped { first.last() } else { None }
    }

    /// Whether the bad record that fails the job lies in a unit before `unit`.
    pub(super) fn are_before(&self, unit: u64) -> bool {
        self.last_unit.load(Ordering::Relaxed) < unit
    }

    /// Whether the bad record that fails the job lies before the end of `chunk`.
    pub(super) fn are_before_end(&self, unit: u64, chunk: &Chunk<'_>) -> bool {
        if self.last_unit.load(Ordering::Relaxed) > unit {
            return false;
        }

        let end_offset = chunk.offset() + chunk.bytes().len() as u64;
        let end: Place = (unit, chunk.input(), end_offset, 0);
        let first = lock(&self.first);
        self.fatal(&first).is_some_and(|fatal| fatal.place < end)
    }

    /// The error of the record that fails the job. Call it only once all input before that record is mapped.
    pub(super) fn outcome(&self) -> Result<(), Error> {
        if !self.fails {
            return Ok(());
        }

        let first = lock(&self.first);
        let Some(LocatedRecord { input, offset, reason, record, .. }) = self.fatal(&first) else { return Ok(()) };
        let name = input.clone();
        let reason = reason_of(reason, record);
        let excerpt = excerpt(record);
        Err(Error::BadRecord { name, offset: *offset, reason, excerpt })
    }

    pub(super) fn count(&self) -> u64 {
        lock(&self.first).len() as u64
    }

    /// The collected bad records in input order, each as a line of JSON.
    pub(super) fn lines(&self) -> serde_json::Result<Vec<u8>> {
        let mut lines = Vec::new();
        for record in lock(&self.first).iter() {
            serde_json::to_writer(&mut lines, record)?;
            lines.push(b'\n');
        }
        Ok(lines)
    }
}

/// A line of a file of bad records.
#[derive(serde::Deserialize)]
struct Line {
    input: String,
    offset: u64,
    reason: String,
    record: String,
}

/// Parses line `number`, counted from 0, of a file of bad records, and returns that record's error. `None` if the file
/// has fewer lines or is invalid.
pub(crate) fn error_of(lines: &[u8], number: usize) -> Option<Error> {
    let line = lines.split(|byte| *byte == b'\n').nth(number)?;
    let Line { input: name, offset, reason, record } = serde_json::from_slice(line).ok()?;
    let record = unescaped(&record);
    let reason = reason_of(&reason, &record);
    Some(Error::BadRecord { name, offset, reason, excerpt: excerpt(&record) })
}

/// Reverses the escaping of records.
fn unescaped(text: &str) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let Some((first, after)) = rest.split_first() {
        let (byte, escaped_len) = match (first, after) {
            (b'\\', [b'x', high, low, ..]) => {
                let digit = |digit: &u8| char::from(*digit).to_digit(16).unwrap_or(0) as u8;
                (digit(high) << 4 | digit(low), 4)
            }
            (b'\\', [b'n', ..]) => (b'\n', 2),
            (b'\\', [b't', ..]) => (b'\t', 2),
            (b'\\', [b'r', ..]) => (b'\r', 2),
            (b'\\', [escaped, ..]) => (*escaped, 2),
            (byte, _) => (*byte, 1),
        };

        bytes.push(byte);
        rest = &rest[escaped_len..];
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_of_stored_bad_records_equal_the_original_errors() {
        let record: Vec<u8> = (0..=255).rev().collect();
        assert_eq!(unescaped(&record.escape_ascii().to_string()), record);
        let bad = |offset, record: &[u8]| {
            let (place, input, reason) = ((0, 0, offset, 0), "in/a".into(), "it \"broke\"".into());
            LocatedRecord { place, input, offset, reason, record: record.into() }
        };
        let all = BadRecords::new(1);
        lock(&all.first).extend([bad(7, b"a"), bad(9, &record)]);
        let (lines, error) = (all.lines().unwrap(), all.outcome().unwrap_err());
        assert_eq!(error_of(&lines, 1).unwrap().to_string(), error.to_string());
        assert!(error_of(&lines, 0).unwrap().to_string().contains("in/a at byte 7"));
        assert!(error_of(&lines, 2).is_none() && error_of(b"{", 0).is_none());
        assert!(all.of_task().outcome().is_ok(), "the job decides, not the task");
    }
}
