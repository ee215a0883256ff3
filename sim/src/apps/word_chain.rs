//! Test app whose steps need every kind of pass: fold, map only, lookup, broadcast and sorted join, comparison of rounds,
//! and text output.

use std::collections::{BTreeMap, BTreeSet};

use gristmill_engine::app::{Bytes, Chunk};
use gristmill_engine::chain::{Chain, Pairs, Rounds};
use gristmill_engine::registry::Entry;

use super::reference::in_order;
use super::{lines, words};
use crate::harness::{Expected, Files, Test};

/// Number of rounds in which each word passes its score to the words that follow it.
const ROUNDS: u64 = 2;
/// The input whose words are counted.
pub(super) const COUNTED: &str = "counted";

/// Score the words of one text by those before them in another
#[derive(clap::Args)]
struct Flags {}

/// Emits each word with the one after it in its line.
fn neighbours(chunk: &Chunk<'_>, out: &mut Pairs<'_, Bytes>) {
    for line in chunk.records() {
        let words = || line.split(|byte| *byte == b' ').filter(|word| !word.is_empty());
        for (word, next) in words().zip(words().skip(1)) {
            out.emit(word, next);
        }
    }
}

fn build(_: Flags, chain: &mut Chain) {
    let counted = chain.input(COUNTED);
    let linked = chain.input("linked");
    let add = |sum: &mut u64, n| *sum += n;
    let keep = |word: &[u8], sum, out: &mut Pairs<'_, u64>| out.emit(word, sum);
    let words = counted.map(|chunk, out: &mut Pairs<'_, u64>| chunk.words(|word| out.emit(word, 1)));
    let counts = chain.fold("counts", words, add, keep);

    // Depending on the run's inputs, either side of this join may be the smaller one.
    let links =
        chain.inner_join("links", linked.map(neighbours), counts, |word, next, n, out: &mut Pairs<'_, Bytes>| {
            if n % 4 != 0 {
                out.emit(word, next);
            }
        });
    let scores = chain.repeat(counts, Rounds::exactly(ROUNDS), |chain, scores| {
        let passed = links.map_with(scores, |word, next, scores, out: &mut Pairs<'_, u64>| {
            out.emit(next, scores.get(word).unwrap_or(1));
        });
        chain.fold("scores", passed, add, keep)
    });

    // This loop converges in its second round. The mark includes the length of a word's first neighbour, so the result
    // is wrong if values arrive out of order.
    chain.repeat(scores, Rounds::until(|before: u64, after: u64| before == after, 5), |chain, scores| {
        chain.join("marked", scores, linked.map(neighbours), |word, score, next, out: &mut Pairs<'_, u64>| {
            let first_neighbour = next.iter().next();
            let mark = first_neighbour.map_or(0, |first| first.len() + next.len());
            out.emit(word, with_mark(score.iter().sum(), mark as u64));
        })
    });
}

/// Replaces the low four bits of a score with those of a mark.
fn with_mark(score: u64, mark: u64) -> u64 {
    score / 16 * 16 + mark % 16
}

fn reference(files: &Files) -> Expected {
    let (counted, linked): (Files, Files) = files.clone().into_iter().partition(|(name, _)| name.contains(COUNTED));
    let links: Vec<(&str, &str)> = lines(&linked).flat_map(|line| words(line).zip(words(line).skip(1))).collect();
    let mut scores = BTreeMap::<&str, u64>::new();
    for word in lines(&counted).flat_map(words) {
        *scores.entry(word).or_default() += 1;
    }

    let is_linked = |word: &str| scores.get(word).is_some_and(|n| n % 4 != 0);
    let passing: Vec<_> = links.iter().filter(|(word, _)| is_linked(word)).collect();
    for _ in 0..ROUNDS {
        let before = std::mem::take(&mut scores);
        for (word, next) in &passing {
            *scores.entry(next).or_default() += before.get(word).unwrap_or(&1);
        }
    }

    let mut marks = BTreeMap::<&str, u64>::new();
    for (word, next) in &links {
        *marks.entry(word).or_insert(next.len() as u64) += 1;
    }

    let vocabulary: BTreeSet<&&str> = scores.keys().chain(marks.keys()).collect();
    let marked = |word: &str| {
        let score = scores.get(word).copied().unwrap_or(0);
        let mark = marks.get(word).copied().unwrap_or(0);
        with_mark(score, mark)
    };
    in_order(vocabulary.into_iter().map(|word| format!("{word}\t{}", marked(word))))
}

pub(super) fn test() -> Test {
    Test::new(Entry::chain("word-chain", build)).reference(reference)
}
