//! The simulator's own jobs, as [`Test`]s: built-in apps and apps of its own, over large, tiny, skewed, empty, missing and
//! changing inputs. `reference` has the right results of those without a file here.

pub(crate) mod count_without;
mod helped;
pub(crate) mod killer;
mod random_steps;
mod reference;
pub(crate) mod run_ids;
pub(crate) mod script;
mod word_chain;

use std::sync::Arc;

use rand_pcg::Pcg64Mcg;

use crate::harness::{Expected, Files, Test};
use crate::plan::Plan;
use crate::random::{Stream, below, stream};
use crate::workload::Workload;

/// The input that changes while jobs run.
pub(crate) const CHANGING: &str = "changing";
/// Number of jobs without steps that the users of a run choose from.
const JOBS: usize = 12;

const WORDS: [&str; 24] = [
    "the", "mill", "grinds", "corn", "and", "rye", "for", "bread", "at", "dawn", "while", "water", "turns", "a",
    "wheel", "of", "oak", "stones", "sing", "flour", "falls", "miller", "sleeps", "not",
];

/// Lines of so many kinds of words, with exactly this many bytes.
pub(crate) fn text(random: &mut Pcg64Mcg, bytes: usize, kinds: u64) -> String {
    let mut text = String::with_capacity(bytes + 64);
    while text.len() < bytes {
        for _ in 0..1 + below(random, 8) {
            // The product of two random numbers makes some words much more frequent than others.
            let kind = below(random, kinds) * below(random, kinds) / kinds;
            text += &WORDS.get(kind as usize).map_or_else(|| format!("w{kind} "), |word| format!("{word} "));
        }
        text.push('\n');
    }
    text.replace_range(bytes - 1.., "\n");
    text
}

/// The jobs of a run.
pub(crate) fn workload(seed: u64, plan: &Plan) -> Workload {
    let random = &mut stream(seed, Stream::Workload, 0);
    let mut file = |bytes, kinds| Arc::new(text(random, bytes, kinds).into_bytes());
    let (large, skewed, small) = (file(150 << 10, 400), file(70 << 10, 2), file(1 << 10, 40));
    let changing = Vec::from_iter((0..6).map(|_| file(4 << 10, 200)));
    let (tiny, void) = (Arc::new(b"the end\n".to_vec()), Arc::<Vec<u8>>::default());
    let reading = |mut test: Test, name: &str, files: &[&Arc<Vec<u8>>]| {
        test.inputs.insert(name.into(), files.iter().copied().cloned().collect());
        test
    };
    let changing = &Vec::from_iter(&changing);
    let with_steps = plan.steps.then(|| match below(random, 4) {
        0 => {
            let linked = [&small, &small, &skewed, &void][below(random, 4) as usize];
            reading(reading(word_chain::test(), word_chain::COUNTED, &[&large]), "linked", &[linked])
        }
        _ => reading(random_steps::test(random), CHANGING, changing),
    });
    let mut job = || {
        let word = ["mill", "w1", "xyzzy"][below(random, 3) as usize];
        let test = match below(random, 14) {
            0 => reference::grep(word),
            1 => reference::sort(),
            2 => reference::distinct(),
            3 => reference::index(),
            4..=6 => run_ids::test(),
            7 => count_without::test(word),
            8 | 9 => script::test(),
            _ => reference::word_count(),
        };
        match below(random, 10) {
            4 if test.entry.brings_code() => reading(test.args(["--lines", "150"]), CHANGING, changing),
            0 => reading(test, "tiny", &[&tiny]),
            1 => reading(test, "void", &[&void]),
            2 => reading(test, "two", &[&skewed, &small]),
            3 if below(random, 3) == 0 => reading(test, "absent", &[]),
            4 | 5 => reading(test, CHANGING, changing),
            _ => reading(test, "all", &[&large, &skewed, &small, &tiny, &void]),
        }
    };
    let mut tests = Vec::from_iter((0..JOBS).map(|_| job()));
    if below(random, 10) == 0 {
        tests[..JOBS / 4].fill(reading(killer::test(), "deadly", &[&small]));
    }
    let followers = [reference::sort(), reference::word_count(), reference::distinct(), reference::grep("w1")];
    Workload::varied(tests, with_steps, followers.into())
}

/// The lines of all files.
fn lines(files: &Files) -> impl Iterator<Item = &str> {
    files.values().flat_map(|text| str::from_utf8(text).expect("inputs are ASCII").lines())
}

fn words(line: &str) -> impl Iterator<Item = &str> {
    line.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty())
}

/// Each distinct text with the number of its occurrences.
fn counted<'t>(texts: impl Iterator<Item = &'t str>) -> Expected {
    let mut texts: Vec<&str> = texts.collect();
    texts.sort_unstable();
    reference::in_order(texts.chunk_by(|a, b| a == b).map(|same| format!("{}\t{}", same[0], same.len())))
}
