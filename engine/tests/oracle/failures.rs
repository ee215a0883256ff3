//! Jobs that fail or are stopped. The error must say what failed and where. No new output and no hidden folder may be
//! left, an existing output must be unchanged, and the next job on the same threads must succeed.

use std::fs;
use std::marker::PhantomData;
use std::path::PathBuf;
use std::sync::Once;
use std::sync::atomic::{AtomicBool, Ordering};

use gristmill_engine::app::{App, Chunk, Emit, Output, Shuffle, Values};
use gristmill_engine::codec::Compression;
use gristmill_engine::error::Error;
use gristmill_engine::job::{AppJob, Context, Job, Observer, Phase, Report, Target};

use crate::spills;
use crate::world::{Run, Shape, World, pool};

/// A shuffle mode as a type.
pub trait Way: Send + Sync + 'static {
    const SHUFFLE: Shuffle;
}
struct Folding;
pub struct Grouping;
struct Sorting;
impl Way for Folding {
    const SHUFFLE: Shuffle = Shuffle::Fold;
}
impl Way for Grouping {
    const SHUFFLE: Shuffle = Shuffle::Group;
}
impl Way for Sorting {
    const SHUFFLE: Shuffle = Shuffle::Sort;
}

/// Counts lines, and fails at lines that ask for a failure.
pub struct Failing<W> {
    /// Bytes put before each key, so that little input fills memory.
    pad: usize,
    /// A file to truncate when the first line is mapped.
    shrink: Option<PathBuf>,
    way: PhantomData<fn(W)>,
}

impl<W: Way> Failing<W> {
    pub fn new() -> Self {
        Self { pad: 0, shrink: None, way: PhantomData }
    }
}

/// The value that makes `combine` panic.
const POISON: u64 = 1 << 40;

impl<W: Way> App for Failing<W> {
    type Value = u64;
    const SHUFFLE: Shuffle = W::SHUFFLE;

    fn map<E: Emit<u64>>(&self, chunk: &Chunk<'_>, out: &mut E) {
        for line in chunk.records() {
            if let Some(path) = &self.shrink {
                fs::File::options().write(true).open(path).unwrap().set_len(5000).unwrap();
            }
            match line {
                b"panic in map" => told_to(),
                b"bad" => out.bad_record(line, "it says so"),
                b"panic in combine" => (0..2).for_each(|_| out.emit(b"poison", POISON)),
                _ => out.emit(&[&vec![b'k'; self.pad], line].concat(), 1),
            }
        }
    }

    fn combine(&self, total: &mut u64, n: u64) -> bool {
        if n == POISON {
            told_to();
        }
        if W::SHUFFLE == Shuffle::Fold {
            *total += n;
        }
        W::SHUFFLE == Shuffle::Fold
    }

    fn reduce<V: Values<u64>>(&self, key: &[u8], values: &mut V, out: &mut Output<'_>) {
        if key.ends_with(b"panic in reduce") {
            told_to();
        }
        out.pair(&key[self.pad.min(key.len())..], values.iter().sum());
    }
}

/// Panics without printing the panic's message.
fn told_to() {
    static QUIET: Once = Once::new();
    QUIET.call_once(|| {
        let before = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            if info.payload().downcast_ref() != Some(&"told to") {
                before(info);
            }
        }));
    });
    panic!("told to");
}

/// Text with `line` in the middle, far enough from the start that several small chunks precede it.
pub fn lines_with(line: &str) -> Vec<u8> {
    let plain = |n: u32| format!("line {n}\n");
    ((0..2000).map(plain).collect::<String>() + line + "\n" + &(0..2000).map(plain).collect::<String>()).into_bytes()
}

fn ways_to_run() -> [Run; 2] {
    [Run::PLAIN, Run { threads: 3, ..Run::tight() }]
}

/// Runs a failing job of each shuffle mode, and then a job that must succeed. `seen` checks the errors.
fn fails(line: &str, seen: impl Fn(Shuffle, &World, Error)) {
    fails_with::<Folding>(line, &seen);
    fails_with::<Grouping>(line, &seen);
    fails_with::<Sorting>(line, &seen);
}

fn fails_with<W: Way>(line: &str, seen: &impl Fn(Shuffle, &World, Error)) {
    let world = World::of(&[b"nothing wrong here\n".to_vec(), lines_with(line)]);
    for run in ways_to_run() {
        // `run` also asserts that no output, hidden folder or run is left.
        let error = world.run(Failing::<W>::new(), Shape::parts(3), run).unwrap_err();
        seen(W::SHUFFLE, &world, error);
    }
    let sound = World::of(&[lines_with("fine")]);
    for run in ways_to_run() {
        sound.run(Failing::<W>::new(), Shape::parts(3), run).unwrap();
    }
}

#[test]
fn a_panic_in_map_is_reported() {
    fails("panic in map", |way, world, error| {
        let Error::Panic { phase: "map", place, message } = error else { panic!("{error}") };
        let name = world.inputs()[1].name().into_owned();
        // A sorting job first maps a sample.
        let sampled = way == Shuffle::Sort && place == format!("a sample of {name}");
        assert!(sampled || place.starts_with(&format!("{name} after byte ")), "{place}");
        assert_eq!(message, "told to");
    });
}

#[test]
fn a_panic_in_combine_is_reported() {
    let seen = |_, _: &World, error| assert!(matches!(error, Error::Panic { phase: "map", .. }), "{error}");
    fails_with::<Folding>("panic in combine", &seen);
    fails_with::<Grouping>("panic in combine", &seen);
}

#[test]
fn a_panic_in_reduce_is_reported() {
    fails("panic in reduce", |_, _, error| {
        let Error::Panic { phase: "reduce", place, message } = error else { panic!("{error}") };
        assert!(place.starts_with("part-0000"), "{place}");
        assert_eq!(message, "told to");
    });
}

#[test]
fn a_panic_while_reducing_runs_is_reported() {
    fn check<W: Way>() {
        let mut inputs = spills::inputs();
        inputs[1].extend(b"panic in reduce\n");
        let world = World::of(&inputs);
        for run in spills::tight() {
            let app = Failing::<W> { pad: 2500, ..Failing::new() };
            let error = world.run(app, Shape::parts(3), run).unwrap_err();
            assert!(matches!(error, Error::Panic { phase: "reduce", .. }), "{error}");
        }
    }
    check::<Folding>();
    check::<Grouping>();
    check::<Sorting>();
}

#[test]
fn a_bad_record_is_named_with_its_file_and_offset() {
    fails("bad", |_, world, error| {
        let Error::BadRecord { name, offset, reason, excerpt } = error else { panic!("{error}") };
        assert_eq!(name, world.inputs()[1].name());
        let place = lines_with("bad").windows(5).position(|w| w == b"\nbad\n").unwrap() + 1;
        assert_eq!((offset, reason.as_str(), excerpt.as_str()), (place as u64, "it says so", "bad"));
    });
}

/// Bad records up to the limit are kept beside the output, in order. One more fails the job.
#[test]
fn bad_records_up_to_the_limit_are_kept() {
    fn check<W: Way>() {
        let inputs = [b"a\nbad\nb\nbad\n".to_vec(), lines_with("bad")];
        let world = World::of(&inputs);
        for run in ways_to_run() {
            let at = |skip| Shape { skip, ..Shape::parts(2) };
            let got = world.run(Failing::<W>::new(), at(3), run).unwrap();
            assert_eq!((got.report.bad_records, got.manifest.bad_records), (3, 3));
            let offset = inputs[1].windows(5).position(|w| w == b"\nbad\n").unwrap() + 1;
            let kept = String::from_utf8(got.files[&PathBuf::from("_bad/records.jsonl")].clone()).unwrap();
            let places: Vec<String> = kept
                .lines()
                .map(|l| l.split("\"offset\":").nth(1).unwrap().split(',').next().unwrap().into())
                .collect();
            assert_eq!(places, ["2".to_string(), "8".into(), offset.to_string()]);
            assert!(matches!(world.run(Failing::<W>::new(), at(2), run), Err(Error::BadRecord { .. })));
        }
    }
    check::<Folding>();
    check::<Grouping>();
    check::<Sorting>();
}

/// The job must fail at the first bad record beyond the limit in input order, no matter which thread finds one first.
#[test]
fn jobs_always_fail_at_the_same_bad_record() {
    fn check<W: Way>() {
        // Two threads divide the lines in the middle, so that the second one meets a bad record at once.
        let mut lines = vec![b"a line\n".to_vec(); 20_000];
        let places = [9_990, 10_010, 10_020, 19_990];
        places.iter().for_each(|i| lines[*i] = b"bad\n".to_vec());
        let offsets = places.map(|i| lines[..i].iter().map(Vec::len).sum::<usize>() as u64);
        let plain = World::of(&[lines.concat()]);
        let compressed = World::stored([(&lines.concat()[..], Some(Compression::Gzip)), (b"bad\nbad\n", None)]);
        for (skip, want) in offsets.into_iter().enumerate() {
            for world in [&plain, &compressed] {
                for run in ways_to_run() {
                    let shape = Shape { skip: skip as u64, ..Shape::parts(2) };
                    match world.run(Failing::<W>::new(), shape, run) {
                        Err(Error::BadRecord { offset, .. }) => {
                            assert_eq!(offset, want, "{skip} records skipped, {run:?}")
                        }
                        other => panic!("{:?}", other.map(|o| o.report.bad_records)),
                    }
                }
            }
        }
    }
    check::<Folding>();
    check::<Grouping>();
    check::<Sorting>();
}

/// Covers small inputs, which are read, and large ones, which are mapped. Both are shorter than when they were listed.
#[test]
fn an_input_that_shrank_before_it_is_read_fails_the_job() {
    for len in [1000, 300_000] {
        let world = World::of(&[b"ab\n".repeat(len / 3)]);
        let mut inputs = world.inputs();
        inputs[0].len += 100;
        for run in ways_to_run() {
            let error =
                run_over(&world, &AppJob(Failing::<Folding>::new()), inputs.clone(), run, &(), false).unwrap_err();
            assert!(matches!(&error, Error::Shrank { name, .. } if *name == inputs[0].name()), "{error}");
            assert_eq!(world.left(), ["in"]);
        }
    }
}

/// The file is truncated while it is mapped. The job must fail without crashing, and must not write an output.
#[test]
fn an_input_that_shrinks_while_it_is_read_fails_the_job() {
    fn check<W: Way>() {
        for run in ways_to_run() {
            let world = World::of(&[b"some line\n".repeat(60_000)]);
            let app = Failing::<W> { shrink: Some(world.inputs()[0].path.clone()), ..Failing::new() };
            let error = world.run(app, Shape::parts(2), run).unwrap_err();
            assert!(matches!(error, Error::Shrank { .. }), "{error}");
        }
    }
    check::<Folding>();
    check::<Grouping>();
    check::<Sorting>();
}

/// Sets the stop flag when a phase begins, or after the first progress in it.
struct Stopper<'s> {
    at: Phase,
    begun: AtomicBool,
    after_work: bool,
    stop: &'s AtomicBool,
}

impl Observer for Stopper<'_> {
    fn phase(&self, phase: Phase, _: u64) {
        self.begun.store(phase == self.at, Ordering::SeqCst);
        self.stop.fetch_or(phase == self.at && !self.after_work, Ordering::SeqCst);
    }
    fn advance(&self, _: u64) {
        self.stop.fetch_or(self.begun.load(Ordering::SeqCst), Ordering::SeqCst);
    }
}

#[test]
fn a_stopped_job_leaves_no_output() {
    fn check<W: Way>() {
        let inputs = spills::inputs();
        let world = World::of(&inputs);
        for (pad, run) in [(0, Run::PLAIN)].into_iter().chain(spills::tight().map(|run| (2500, run))) {
            for (at, after_work) in
                [(Phase::Map, false), (Phase::Map, true), (Phase::Shuffle, false), (Phase::Reduce, false)]
            {
                let job = AppJob(Failing::<W> { pad, ..Failing::new() });
                let stop = AtomicBool::new(false);
                let stopper = Stopper { at, begun: AtomicBool::new(false), after_work, stop: &stop };
                let result = run_stopped(&world, &job, run, &stopper, &stop, false);
                assert!(matches!(result, Err(Error::Interrupted)), "{at:?}, {after_work}, {run:?}: {result:?}");
                assert_eq!(world.left(), ["in"], "{at:?}, {run:?}");
            }
        }
    }
    check::<Folding>();
    check::<Grouping>();
    check::<Sorting>();
}

/// A job that should replace an output, but fails or is stopped, leaves the old output unchanged.
#[test]
fn an_output_to_be_replaced_survives_failures() {
    let world = World::of(&[lines_with("fine")]);
    let run = Run { threads: 2, ..Run::tight() };
    run_over(&world, &AppJob(Failing::<Sorting>::new()), world.inputs(), run, &(), false).unwrap();
    let before = world.output_files();
    let bad = World::of(&[lines_with("panic in reduce")]);
    let again = AppJob(Failing::<Folding>::new());
    let error = run_over(&world, &again, bad.inputs(), run, &(), true).unwrap_err();
    assert!(matches!(error, Error::Panic { .. }), "{error}");
    let stop = AtomicBool::new(false);
    let stopper = Stopper { at: Phase::Reduce, begun: AtomicBool::new(false), after_work: false, stop: &stop };
    assert!(run_stopped(&world, &again, run, &stopper, &stop, true).is_err());
    let error = run_over(&world, &again, world.inputs(), run, &(), false).unwrap_err();
    assert!(matches!(error, Error::OutputExists(_)), "{error}");
    assert_eq!(world.left(), ["in", "out"]);
    assert!(world.output_files() == before);
    run_over(&world, &again, world.inputs(), run, &(), true).unwrap();
    assert!(world.output_files() != before);
}

fn run_over(
    world: &World,
    job: &dyn Job,
    inputs: Vec<gristmill_engine::input::Input>,
    run: Run,
    observer: &dyn Observer,
    overwrite: bool,
) -> Result<Report, Error> {
    let context = Context { exec: pool(run.threads), observer, stop: &AtomicBool::new(false) };
    let target = Target::Folder { path: world.output(), overwrite };
    job.run("test", inputs, &world.options(Shape::parts(3), run), target, &context)
}

fn run_stopped(
    world: &World,
    job: &dyn Job,
    run: Run,
    observer: &dyn Observer,
    stop: &AtomicBool,
    overwrite: bool,
) -> Result<Report, Error> {
    let context = Context { exec: pool(run.threads), observer, stop };
    let target = Target::Folder { path: world.output(), overwrite };
    job.run("test", world.inputs(), &world.options(Shape::parts(3), run), target, &context)
}
