//! Statistics for a job's report: emitted pairs, counters, bad records, and the keys with the most values.

pub mod counters;
pub mod functions;
pub mod heavy;
pub mod intake;

use std::collections::BTreeMap;
use std::fmt::Display;

use crate::codec::charset::check_utf8;
use crate::error::Message;
use crate::format::chunk::Chunk;

/// Counters of user code: sums by name.
pub type Counters = BTreeMap<String, i64>;

/// Statistics of `App::map`: the number of emitted pairs, the counters and the bad records.
#[derive(Default)]
pub(crate) struct Tally {
    pub(crate) emitted: u64,
    pub(crate) counters: Vec<(&'static str, u64)>,
    pub(crate) bad: Vec<BadRecord>,
}

/// A bad record: an input record that the mapper could not process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BadRecord {
    /// Its offset in the chunk, or in the input of user code.
    pub at: usize,
    /// Why the mapper could not process it.
    pub reason: String,
    /// Its bytes.
    pub record: Vec<u8>,
}

/// The reason of a bad record, with its advice. Apps give reasons as text, and lists of bad records store that text. Only
/// the engine's own check of the encoding has advice, so this repeats that check.
pub fn reason_of(reason: &str, record: &[u8]) -> Message {
    match check_utf8(record) {
        Err(error) if error.to_string() == reason => error.message(),
        _ => reason.into(),
    }
}

/// Maximum number of bad records that a job may skip. Bounds memory.
pub(crate) const MAX_BAD: usize = 100_000;

impl Tally {
    pub(crate) fn count(&mut self, name: &'static str, n: u64) {
        match self.counters.iter_mut().find(|(other, _)| *other == name) {
            Some((_, total)) => *total += n,
            None => self.counters.push((name, n)),
        }
    }

    #[cold]
    pub(crate) fn bad(&mut self, chunk: &Chunk<'_>, record: &[u8], reason: impl Display) {
        // One more than the limit is enough to fail the job.
        if self.bad.len() <= MAX_BAD {
            let distance = record.as_ptr().addr().wrapping_sub(chunk.bytes().as_ptr().addr());
            let is_in_chunk = distance <= chunk.bytes().len();
            let offset = if is_in_chunk { distance } else { 0 };
            let record = match chunk.typed {
                Some(rows) => rows.json(offset),
                None => record.to_vec(),
            };
            self.bad.push(BadRecord { at: offset, reason: reason.to_string(), record });
        }
    }

    pub(crate) fn absorb(&mut self, other: Self) {
        self.emitted += other.emitted;
        for (name, n) in other.counters {
            self.count(name, n);
        }
    }
}
