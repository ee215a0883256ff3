//! The simulator's own jobs, as [`Test`](crate::Test)s: built-in apps and test apps, over large, tiny, skewed, empty,
//! missing and changing inputs. Each test app has a module, and `reference` computes the expected results of the
//! built-in apps.

pub(crate) mod calls;
pub(crate) mod count_without;
pub(crate) mod in_order;
#[cfg(feature = "campaigns")]
mod join_and_sort;
pub(crate) mod killer;
#[cfg(feature = "campaigns")]
pub(crate) mod random_steps;
pub(crate) mod reference;
pub(crate) mod run_ids;
pub(crate) mod script;
#[cfg(feature = "campaigns")]
mod totals;
#[cfg(feature = "campaigns")]
mod word_chain;
#[cfg(feature = "campaigns")]
mod workload;

use gristmill_engine::runner::{Reduces, Runner, RunnerJob, Shape, Text};
use rand_pcg::Pcg64Mcg;

#[cfg(feature = "campaigns")]
pub(crate) use workload::workload;

use crate::harness::{Expected, Files};
use crate::random::below;

/// Name of the input whose files are added and replaced while jobs run.
pub(crate) const CHANGING: &str = "changing";
/// Name of an input without files, for jobs that test a missing input.
pub(crate) const ABSENT_INPUT: &str = "absent";
/// The message of a step that fails.
pub(crate) const OUTAGE: &str = "a service is down";

const WORDS: [&str; 24] = [
    "the", "mill", "grinds", "corn", "and", "rye", "for", "bread", "at", "dawn", "while", "water", "turns", "a",
    "wheel", "of", "oak", "stones", "sing", "flour", "falls", "miller", "sleeps", "not",
];

/// Generates exactly `bytes` bytes of lines, from a vocabulary of `kinds` words.
pub(crate) fn text(random: &mut Pcg64Mcg, bytes: usize, kinds: u64) -> String {
    let mut text = String::with_capacity(bytes + 64);
    while text.len() < bytes {
        for _ in 0..1 + below(random, 8) {
            // The product of two random numbers makes some words much more frequent than others.
            let kind = below(random, kinds) * below(random, kinds) / kinds;
            match WORDS.get(kind as usize) {
                Some(word) => text += &format!("{word} "),
                None => text += &format!("w{kind} "),
            }
        }
        text.push('\n');
    }

    text.replace_range(bytes - 1.., "\n");
    text
}

/// A job whose mappers exchange lines with `runner`, and whose reducers copy their input.
fn text_job(runner: impl Runner + 'static) -> RunnerJob {
    let shape = Shape::Text(Text::default().into());
    let parts = None;
    let lazy = false;
    RunnerJob::new(Box::new(runner), shape, Reduces::Identity, parts, lazy)
}

/// Converts an input's name in the store to its name in [`Files`], by removing everything before `in/`.
fn plain_name(stored: &str) -> &str {
    let start = stored.find("in/").unwrap_or(0);
    &stored[start..]
}

/// The lines of all files.
fn lines(files: &Files) -> impl Iterator<Item = &str> {
    files.values().flat_map(|text| str::from_utf8(text).expect("inputs are ASCII").lines())
}

fn words(line: &str) -> impl Iterator<Item = &str> {
    line.split(|c: char| !c.is_alphanumeric()).filter(|word| !word.is_empty())
}

/// The expected output of a counting job: one line for each distinct text, with its number of occurrences.
fn counted<'t>(texts: impl Iterator<Item = &'t str>) -> Expected {
    let mut texts: Vec<&str> = texts.collect();
    texts.sort_unstable();
    let groups = texts.chunk_by(|a, b| a == b);
    reference::in_order(groups.map(|group| format!("{}\t{}", group[0], group.len())))
}
