//! Test app whose result depends on the reducer getting the values of a key in input order.

use std::collections::BTreeMap;

use gristmill_engine::app::{App, Chunk, Emit, Output, Shuffle, Values};
use gristmill_engine::registry::Entry;

use super::{lines, reference};
use crate::harness::{Expected, Test};

/// Hash the lengths of the lines that begin with each word, in order
#[derive(Clone, clap::Args)]
struct InOrder {}

fn hash(lengths: impl Iterator<Item = u64>) -> u64 {
    lengths.fold(0, |hash, length| (hash * 31 + length) % 1_000_000_007)
}

impl App for InOrder {
    type Value = u64;
    const SHUFFLE: Shuffle = Shuffle::Group;

    fn map<E: Emit<u64>>(&self, chunk: &Chunk<'_>, out: &mut E) {
        for line in chunk.records().filter(|line| !line.is_empty()) {
            let first_word = line.split(|byte| *byte == b' ').next().unwrap_or_default();
            out.emit(first_word, line.len() as u64);
        }
    }

    fn combine(&self, _: &mut u64, _: u64) -> bool {
        false
    }

    fn reduce<V: Values<u64>>(&self, word: &[u8], lengths: &mut V, out: &mut Output<'_>) {
        out.pair(word, hash(lengths.iter()));
    }
}

pub(crate) fn test() -> Test {
    Test::new(Entry::new::<InOrder>("in-order")).reference(|files| {
        let mut lengths = BTreeMap::<&str, Vec<u64>>::new();
        for line in lines(files).filter(|line| !line.is_empty()) {
            let word = line.split(' ').next().unwrap_or_default();
            lengths.entry(word).or_default().push(line.len() as u64);
        }

        let longest_group = lengths.values().map(|values| values.len() as u64).max();
        let most_values = longest_group.filter(|count| *count > 1);
        let hashed = lengths.into_iter().map(|(word, values)| format!("{word}\t{}", hash(values.into_iter())));
        Expected { most_values, ..reference::in_order(hashed) }
    })
}
