//! Test app that rejects records that contain a given word as bad records, and counts the occurrences of all other
//! records.

use gristmill_engine::app::{App, Chunk, Emit, Output, Shuffle, Values};
use gristmill_engine::registry::Entry;

use super::{counted, lines};
use crate::harness::{Expected, Test};

/// Reason that the app gives for bad records.
pub(crate) const REASON: &str = "the record contains the word";

/// Name of the counter of accepted records.
const ACCEPTED: &str = "accepted";

/// Count the lines that do not contain a word
#[derive(Clone, clap::Args)]
struct CountWithout {
    /// The word
    word: String,
}

impl App for CountWithout {
    type Value = u64;
    const SHUFFLE: Shuffle = Shuffle::Fold;

    fn map<E: Emit<u64>>(&self, chunk: &Chunk<'_>, out: &mut E) {
        for record in chunk.records() {
            if String::from_utf8_lossy(record).contains(&self.word) {
                out.bad_record(record, REASON);
            } else {
                out.count(ACCEPTED, 1);
                out.emit(record, 1);
            }
        }
    }

    fn combine(&self, total: &mut u64, n: u64) -> bool {
        *total += n;
        true
    }

    fn reduce<V: Values<u64>>(&self, key: &[u8], values: &mut V, out: &mut Output<'_>) {
        let total: u64 = values.iter().sum();
        out.pair(key, total);
    }
}

pub(crate) fn test(word: &'static str) -> Test {
    Test::new(Entry::new::<CountWithout>("count-without")).args([word]).reference(move |files| {
        let (bad, good): (Vec<_>, Vec<_>) = lines(files).partition(|line| line.contains(word));
        let counters = [(ACCEPTED, good.len() as i64)].into();
        Expected { bad_records: bad.len() as u64, counters, ..counted(good.into_iter()) }
    })
}
