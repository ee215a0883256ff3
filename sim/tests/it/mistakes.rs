//! Wrong jobs are caught, with the name of the function and a small input.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use gristmill_engine::app::{App, Chunk, Emit, Output, Shuffle, Values};
use gristmill_engine::chain::Pairs;
use gristmill_engine::dataset::{Dataset, read_text};
use gristmill_engine::job::AppJob;
use gristmill_engine::registry::{Entry, Files};
use gristmill_sim::{Fault, Target, Test};

/// Lines such as `b 17`, with three letters.
fn text() -> String {
    (0..60).map(|n| format!("{} {}\n", ["a", "b", "c"][n % 7 % 3], n * n % 41)).collect()
}

fn pairs() -> Dataset<(String, i64)> {
    read_text("in").try_map(|line| Ok((line[..1].to_string(), line[2..].parse()?)))
}

fn test(job: impl Into<Entry>) -> Test {
    Test::new(job).input("in", text()).seeds(0..2)
}

/// Checks that the test fails with a message that contains `words` and shows at most `most_lines` lines of input.
#[track_caller]
fn fails(test: Test, words: &[&str], most_lines: usize) {
    let message = test.try_check().unwrap_err().to_string();
    println!("{message}");
    assert!(words.iter().all(|word| message.contains(word)), "{message}");
    let input = message.lines().skip_while(|line| !line.starts_with("with this as")).skip(1);
    assert!(input.take_while(|line| line.starts_with("    ")).count() <= most_lines, "{message}");
}

/// An app that adds the numbers of each letter, with its own `combine`.
struct Numbers {
    combine: fn(u64, u64) -> u64,
    /// Skips the first record of each chunk, as if it were a header.
    skips: usize,
    /// Counts the values instead of adding them.
    counts: bool,
}

const RIGHT: Numbers = Numbers { combine: |a, b| a + b, skips: 0, counts: false };

impl App for Numbers {
    type Value = u64;
    const SHUFFLE: Shuffle = Shuffle::Fold;

    fn map<E: Emit<u64>>(&self, chunk: &Chunk<'_>, out: &mut E) {
        for line in chunk.records().skip(self.skips) {
            out.emit(&line[..1], str::from_utf8(&line[2..]).unwrap().parse().unwrap());
        }
    }

    fn combine(&self, total: &mut u64, n: u64) -> bool {
        *total = (self.combine)(*total, n);
        true
    }

    fn reduce<V: Values<u64>>(&self, key: &[u8], values: &mut V, out: &mut Output<'_>) {
        let values = values.iter();
        out.pair(key, if self.counts { values.count() as u64 } else { values.reduce(self.combine).unwrap_or(0) });
    }
}

fn app(make: fn() -> Numbers) -> Test {
    test(Entry::with("numbers", move |()| Ok(Box::new(AppJob(make())))))
}

#[test]
fn a_mean_of_means_is_not_associative() {
    fails(app(|| Numbers { combine: u64::midpoint, ..RIGHT }), &["combine of", "Numbers", "not associative"], 3);
    fails(test(pairs().reduce_by_key(|a, b| a - b)), &["reduce_by_key at", "mistakes.rs", "not associative"], 3);
}

#[test]
fn keeping_the_last_value_is_not_commutative() {
    fails(app(|| Numbers { combine: |_, last| last, ..RIGHT }), &["combine of", "not commutative"], 2);
}

#[test]
fn counting_values_depends_on_combine() {
    fails(app(|| Numbers { counts: true, ..RIGHT }), &["reduce of", "combined before"], 2);
}

#[test]
fn skipping_a_header_depends_on_chunks() {
    fails(app(|| Numbers { skips: 1, ..RIGHT }), &["map of", "where a chunk ends"], 2);
    let numbered = Entry::chain("numbered", |(), chain| {
        let lines = chain.input("in").map(|chunk, out: &mut Pairs<'_, u64>| {
            chunk.records().zip(1..).for_each(|(line, number)| out.emit(line, number));
        });
        chain.map("numbers", lines);
    });
    fails(test(numbered), &["map of step numbers", "where a chunk ends"], 2);
}

#[test]
fn functions_may_keep_no_state() {
    let next = AtomicU64::new(0);
    let numbered = pairs().map(move |(key, _)| (key, next.fetch_add(1, Relaxed))).max_by_key();
    fails(test(numbered), &["map at", "mistakes.rs", "keeps state"], 1);
    let seen = Mutex::new(BTreeSet::new());
    let firsts = pairs().filter(move |(key, _)| seen.lock().unwrap().insert(key.clone())).count_by_key();
    // Its state is never reset, so no smaller input shows the mistake.
    fails(test(firsts), &["filter at", "keeps state"], usize::MAX);
}

#[test]
fn the_first_value_after_a_shuffle_depends_on_order() {
    let by_count = read_text("in").count_by_value().map(|(line, n)| (n, line));
    fails(
        test(by_count.group_by_key().map_values(|lines| lines[0].clone())),
        &["group_by_key at", "order of its values"],
        4,
    );
}

#[test]
fn right_jobs_pass() {
    assert_eq!(app(|| RIGHT).check(), test(pairs().sum_by_key()).check());
    // Values arrive in input order, so taking the first is deterministic. Sums of floats may differ in their last
    // digits.
    assert_eq!(test(pairs().group_by_key().map_values(|values| values[0])).check(), ["a\t0", "b\t1", "c\t4"]);
    let thirds = pairs().count_by_value().map(|((key, n), times)| (key, (n * times as i64) as f64 / 3.0));
    assert_eq!(test(thirds.sum_by_key()).check().len(), 3);
}

#[test]
fn a_failure_on_a_cluster_is_shrunk_and_names_its_seed() {
    // Only workers get copies of an app's files.
    let build = |(), files: Files<'_>| match files {
        Files::Copies(_) => Err("a file is missing".to_string()),
        _ => Ok(Box::new(AppJob(RIGHT)) as _),
    };
    let test = test(Entry::with_code("numbers", build, |()| Ok(Vec::new()))).in_step(1, Fault::kill(Target::Leader));
    fails(test.seeds(7..9), &["repeat it with .seeds(7..8)", "a file is missing", "0 of its 1 faults"], 0);
}

#[test]
#[ignore = "slow"]
fn a_sweep_passes_a_right_job() {
    let test = Test::new(read_text("in").filter(|line| line != "b").count_by_value()).input("in", "a\n");
    assert_eq!(test.sweep(), ["a\t1"]);
}

#[test]
fn a_sweep_names_the_fault_that_a_job_does_not_survive() {
    // The job needs a service that goes away after 3 s. Only a fault delays the job for that long.
    let build = |(), files: Files<'_>| match files {
        Files::Copies(_) if gristmill_sim::runtime::now().as_secs() >= 3 => Err("the service is gone".to_string()),
        _ => Ok(Box::new(AppJob(RIGHT)) as _),
    };

    let failure = test(Entry::with_code("numbers", build, |()| Ok(Vec::new()))).try_sweep().unwrap_err().to_string();
    for text in ["the job fails after one fault: delay as ", "the service is gone", "the story begins"] {
        assert!(failure.contains(text), "{failure}");
    }
}

#[test]
fn a_dataset_is_tested_with_its_own_paths() {
    let shipped = Test::new(read_text("data/2026/*.txt").count_by_value()).seeds(0..2);
    assert_eq!(shipped.clone().input("data/2026/*.txt", "a\nb\na\n").check(), ["a\t2", "b\t1"]);
    fails(shipped.clone(), &["data/2026/*.txt", ".input("], 0);
    fails(shipped.input("data/2026/*.txt", "a\n").input("data/other", ""), &["there is no input data/other"], 0);
    let on_disk = read_text("./Cargo.toml").filter(|line| line == "[lints]").count_by_value();
    assert_eq!(Test::new(on_disk).seeds(0..2).check(), ["[lints]\t1"]);
}

#[test]
fn mistakes_in_the_test_itself_are_explained() {
    fails(test(pairs()).input("other", ""), &["there is no input other"], 0);
    fails(test(pairs()).in_step(2, Fault::Transfer), &["step 2", "1 to 1"], 0);
    fails(test(pairs()).input("in", "a x\n"), &["on one machine", "invalid digit"], 0);
    fails(test(pairs()).reference(|_| ["a\t0"].into_iter().collect()), &["disagrees with its reference"], 0);
    assert_eq!(test(pairs()).input("in", "a x\n").skip_bad_records(1).check().len(), 60);
}
