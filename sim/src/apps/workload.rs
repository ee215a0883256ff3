//! Randomly generates the jobs of a run, and their inputs.

use std::sync::Arc;

use super::{
    ABSENT_INPUT, CHANGING, calls, count_without, counted, in_order, join_and_sort, killer, random_steps, reference,
    run_ids, script, text, totals, word_chain, words,
};
use crate::formats;
use crate::harness::Test;
use crate::plan::Plan;
use crate::random::{Stream, below, stream};
use crate::store::UNREACHABLE;
use crate::workload::Workload;

/// Number of jobs without steps that the users of a run choose from.
const JOBS: usize = 12;

/// The jobs of a run.
pub(crate) fn workload(seed: u64, plan: &Plan) -> Workload {
    let random = &mut stream(seed, Stream::Workload, 0);
    let mut file = |bytes, kinds| Arc::new(text(random, bytes, kinds).into_bytes());
    let large = file(150 << 10, 400);
    let skewed = file(70 << 10, 2);
    let small = file(1 << 10, 40);
    let changing = Vec::from_iter((0..6).map(|_| file(4 << 10, 200)));
    let tiny = Arc::new(b"the end\n".to_vec());
    let void = Arc::<Vec<u8>>::default();
    let reading = |mut test: Test, name: &str, files: &[&Arc<Vec<u8>>]| {
        test.inputs.insert(name.into(), files.iter().copied().cloned().collect());
        test
    };

    let changing = &Vec::from_iter(&changing);
    let steps_choice = if plan.steps { below(random, 8) } else { 0 };
    let with_steps = if !plan.steps {
        None
    } else if steps_choice == 2 {
        let right = [&small, &small, &void][below(random, 3) as usize];
        let test = reading(join_and_sort::test(), CHANGING, changing);
        Some(reading(test, join_and_sort::RIGHT, &[right]))
    } else if steps_choice < 2 {
        let linked = [&small, &small, &skewed, &void][below(random, 4) as usize];
        let test = reading(word_chain::test(), word_chain::COUNTED, &[&large]);
        Some(reading(test, "linked", &[linked]))
    } else {
        Some(reading(random_steps::test(random), CHANGING, changing))
    };

    // The folder or bucket that holds the inputs.
    let root = match below(random, 6) {
        0 => "shared/",
        1 => "s3://lake/",
        _ => "",
    };

    let slow = calls::test(random);
    let mut job = || {
        let word = ["mill", "w1", "xyzzy"][below(random, 3) as usize];
        let test = match below(random, 19) {
            0 => reference::grep(word),
            1 => reference::sort(),
            2 => reference::distinct(),
            // The output of `index` contains input names, and its reference assumes that they have no `root` prefix.
            3 if root.is_empty() => reference::index(),
            4..=6 => run_ids::test(),
            7 => count_without::test(word),
            8 | 9 => script::test(),
            10 | 11 => in_order::test(),
            12..=14 => return slow.clone(),
            15 => totals::test(),
            _ => reference::word_count(),
        };

        match below(random, 10) {
            6..=8 if test.entry.name() == "wordcount" => encoded(&skewed, below(random, 3)),
            4 if test.entry.brings_code() => reading(test.args(["--lines", "150"]), CHANGING, changing),
            6..=8 if test.entry.name() == "sort" => latin(),
            3 if below(random, 16) == 0 => reading(test, UNREACHABLE, &[]),
            0 => reading(test, "tiny", &[&tiny]),
            1 => reading(test, "void", &[&void]),
            2 => reading(test, "two", &[&skewed, &small]),
            3 if below(random, 3) == 0 => reading(test, ABSENT_INPUT, &[]),
            4 | 5 => reading(test, CHANGING, changing),
            _ => reading(test, "all", &[&large, &skewed, &small, &tiny, &void]),
        }
    };

    let mut tests = Vec::from_iter((0..JOBS).map(|_| job()));
    if below(random, 10) == 0 {
        tests[..JOBS / 4].fill(reading(killer::test(), "deadly", &[&small]));
        // Add jobs with slow calls, which use helpers. They test that no helper runs on the same worker as a task that
        // is suspected of killing workers.
        tests[JOBS / 2..].fill(slow);
    }

    let followers = [reference::sort(), reference::word_count(), reference::distinct(), reference::grep("w1")];
    Workload::varied(tests, with_steps, followers.into(), root)
}

/// A sort job whose input is encoded as Latin-1 instead of UTF-8.
fn latin() -> Test {
    let mut test =
        reference::sort().input("latin", b"th\xe9\ncaf\xe9\n").reference(|_| ["thé", "café"].into_iter().collect());
    test.encoding = "latin-1";
    test
}

/// Counts the words of a text that is stored as CSV, as Parquet, or compressed.
fn encoded(text: &Arc<Vec<u8>>, choice: u64) -> Test {
    let text = String::from_utf8_lossy(text).into_owned();
    let (name, format, content) = match choice {
        0 => ("csv", "csv", formats::csv(&text)),
        1 => ("parquet", "", formats::parquet::of(&text).expect("memory takes all bytes")),
        _ => ("gzip", "", formats::gzip(&text)),
    };
    let header = if format == "csv" { Some("text") } else { None };
    let expected = move |_: &_| {
        let row_words = text.lines().flat_map(words);
        counted(row_words.chain(header))
    };
    let mut test = reference::word_count().input(name, content).reference(expected);
    test.format = format;
    test
}
