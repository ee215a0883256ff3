//! Jobs that must spill: their keys or values exceed the smallest memory limit, so that every thread writes runs, no
//! matter how fast it is. Their output must equal the oracle's output and that of a job in memory.

use gristmill_engine::app::{Format, Shuffle};
use gristmill_engine::job::{AppJob, Options, Target};
use gristmill_engine::mem::isa::Isa;

use crate::apps::*;
use crate::naive::{hashed_parts, records};
use crate::world::{Outcome, Run, SMALL_MEMORY, Shape, World, parts};

/// Bytes put before each key. 5000 different keys of this size exceed the memory of all threads together.
const PAD: usize = 2500;
const KEYS: usize = 5000;

/// Lines with keys in scrambled order, in a mapped file and a small one. Many keys recur long after they were spilled.
pub fn inputs() -> Vec<Vec<u8>> {
    let line = |i: usize| format!("{:04}:{i:05}{:w$}\n", i * 7919 % KEYS, "", w = i % 80).into_bytes();
    let (large, small) = (0..6000, 6000..6500);
    vec![large.flat_map(line).collect(), small.flat_map(line).collect()]
}

/// Configurations that differ in the number of runs and in the threads that write them.
pub fn tight() -> impl Iterator<Item = Run> {
    let run = |(threads, chunk)| Run { threads, chunk, memory: SMALL_MEMORY, isa: Isa::best() };
    [(1, 1 << 20), (2, 10_000), (8, 3000)].into_iter().map(run)
}

/// The expected output of a listing over these inputs.
fn wanted<K: Kind>(app: &Listing<K>, inputs: &[Vec<u8>]) -> Vec<(Vec<u8>, Vec<u8>)> {
    expected(app, &records(Format::Lines, inputs)).0
}

fn check<K: Kind>(keys: Keys, inputs: &[Vec<u8>], parts: u32, runs: impl Iterator<Item = Run>) {
    let world = World::of(inputs);
    let want = wanted(&Listing::<K>::new(keys), inputs);
    for run in runs {
        let got = world.run(Listing::<K>::new(keys), Shape::parts(parts), run).unwrap();
        assert!(got.report.spilled_runs >= 2, "{run:?}: {} runs", got.report.spilled_runs);
        assert_same::<K>(&got, parts, &want, run);
    }
}

fn assert_same<K: Kind>(got: &Outcome, parts: u32, want: &[(Vec<u8>, Vec<u8>)], run: Run) {
    if K::SHUFFLE == Shuffle::Sort {
        let all: Vec<u8> = want.iter().flat_map(|(_, bytes)| bytes).copied().collect();
        assert!(got.all() == all, "{parts} parts, {run:?}");
        assert_eq!(got.parts.len(), parts as usize);
    } else {
        assert!(got.parts == hashed_parts(parts, want.iter().cloned()), "{parts} parts, {run:?}");
    }
}

macro_rules! spilled {
    ($($name:ident: $kind:ty),* $(,)?) => {$(
        #[test]
        fn $name() {
            check::<$kind>(Keys::Padded(PAD), &inputs(), 3, tight());
        }
    )*};
}

every_kind!(spilled);

/// Short keys with long values, instead of long keys.
#[test]
fn long_values_of_short_keys_are_spilled() {
    let text: Vec<u8> = (0..180).flat_map(|i| format!("{}:{i}\n", i * i % 23).into_bytes()).collect();
    let inputs = vec![text.clone(), text];
    for keys in [Keys::Within, Keys::Made] {
        let runs = || tight().map(|run| Run { chunk: run.chunk.min(200), ..run });
        check::<LongTails>(keys, &inputs, 2, runs());
        check::<SortedLong>(keys, &inputs, 2, runs());
    }
}

/// Pairs with keys of more than 16 bytes wait in a batch of their own, while the other pairs make the table spill
/// repeatedly.
#[test]
fn pairs_that_wait_during_several_spills_keep_their_values() {
    let line = |i: u32| match i % 20 {
        0 => format!("a key of more than sixteen bytes {}:{i}\n", i % 7),
        _ => format!("key {}:{i}\n", i % 11),
    };
    let inputs = vec![(0..3000).flat_map(|i| line(i).into_bytes()).collect::<Vec<_>>()];
    for keys in [Keys::Within, Keys::Made] {
        let run = Run { threads: 8, chunk: 1 << 20, ..Run::tight() };
        check::<MiddleTails>(keys, &inputs, 2, [run].into_iter());
    }
}

/// The input is too large to be kept in memory. Values that lie in it must be copied before its pages are released.
#[test]
fn values_are_copied_from_input_that_is_released() {
    let line = |i: u32| format!("{}:{:0100}\n", i.wrapping_mul(2_654_435_761) % 50, i).into_bytes();
    let inputs = vec![(0..70_000).flat_map(line).collect::<Vec<_>>()];
    assert!(inputs[0].len() as u64 > SMALL_MEMORY / 3);
    check::<Tails>(Keys::Within, &inputs, 2, [Run { threads: 2, chunk: 100_000, ..Run::tight() }].into_iter());
}

/// Every run has a segment for each part. With many parts, most segments are empty.
#[test]
#[ignore = "slow"]
fn runs_can_hold_any_number_of_parts() {
    let inputs = inputs();
    for parts in [1, 2, 100, 1000] {
        let run = Run { threads: 2, chunk: 10_000, ..Run::tight() };
        check::<Places>(Keys::Padded(PAD), &inputs, parts, [run].into_iter());
        check::<SortedPlaces>(Keys::Padded(PAD), &inputs, parts, [run].into_iter());
    }
}

/// If an app reads only one value of a key, or none, the engine skips the others.
#[test]
fn values_that_the_app_does_not_read_are_skipped() {
    let inputs = inputs();
    let world = World::of(&inputs);
    for reads in [0, 1] {
        let app = || Listing::<Places> { reads, ..Listing::new(Keys::Padded(PAD)) };
        let want = wanted(&app(), &inputs);
        for run in tight() {
            let got = world.run(app(), Shape::parts(3), run).unwrap();
            assert!(got.report.spilled_runs >= 2);
            assert_same::<Places>(&got, 3, &want, run);
        }
    }
}

/// The references fit into the memory, the records do not.
#[test]
fn a_sort_does_not_spill_input_that_fits_the_page_cache() {
    let line = |i: u32| format!("{:010}:{i:0500}\n", i.wrapping_mul(2_654_435_761)).into_bytes();
    let inputs = vec![(0..30_000).flat_map(line).collect::<Vec<_>>()];
    let (world, len) = (World::of(&inputs), inputs[0].len() as u64);
    let app = || Listing::<SortedTails>::new(Keys::Within);
    let want: Vec<u8> = wanted(&app(), &inputs).into_iter().flat_map(|(_, bytes)| bytes).collect();
    for (page_cache, spills) in [(len, false), (len - 1, true)] {
        let run = Run { threads: 1, chunk: 1 << 20, ..Run::tight() };
        let options = Options { page_cache, ..world.options(Shape::parts(1), run) };
        let out = world.output();
        let target = Target::Folder { path: out.clone(), overwrite: true };
        let report = world.run_to(&AppJob(app()), &options, run.threads, target).unwrap();
        assert_eq!(report.spilled_runs > 0, spills);
        assert!(parts(&out).concat() == want);
    }
}
