//! Jobs whose map, combine and reduce are user code. Functions of this test take the place of processes.

use std::collections::BTreeMap;
use std::io::Write;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use gristmill_engine::app::{Delimiter, Format};
use gristmill_engine::codec::Compression;
use gristmill_engine::error::Error;
use gristmill_engine::job::{AppJob, Context, Job, Observer, Target};
use gristmill_engine::runner::{
    Attempt, AttemptError, BadRecord, Counters, Division, Failed, Input, MapperInput, Reduces, Runner, RunnerJob,
    Session, Shape as Records, Stage, TakeFile, Text,
};

use crate::apps::{Keys, Listing, Places};
use crate::tasks::map_only;
use crate::world::{Run, SMALL_MEMORY, Shape, World, compressed, pool};

/// Turns all input of an attempt into its output.
type Code = fn(&str) -> String;

/// Writes `word 1` for each word, with a space instead of a tab, as `print word, 1` does in Python 2.
fn map(text: &str) -> String {
    text.split_whitespace().map(|word| format!("{word} 1\n")).collect()
}

/// Sums counts after the last space of a line.
fn sum(lines: &str) -> String {
    let mut sums: BTreeMap<&str, u64> = BTreeMap::new();
    for (word, n) in lines.lines().filter_map(|line| line.trim_end().rsplit_once(' ')) {
        *sums.entry(word).or_default() += n.parse::<u64>().unwrap();
    }
    sums.iter().map(|(word, n)| format!("{word} {n}\n")).collect()
}

struct Functions {
    map: Code,
    combine: Option<Code>,
    reduce: Code,
    /// Number of upcoming reduce attempts that will fail.
    failures: AtomicU32,
    /// Name of a file that each attempt leaves for the output. `{}` stands for the stage and number of the task.
    leaves: Option<&'static str>,
    divides_streams: bool,
}

impl Functions {
    fn job(self, reduces: Reduces, lazy: bool) -> RunnerJob {
        RunnerJob::new(Box::new(self), Records::Text(Default::default()), reduces, None, lazy)
    }
}

fn count() -> Functions {
    Functions { map, combine: None, reduce: sum, failures: AtomicU32::new(0), leaves: None, divides_streams: false }
}

impl Runner for Functions {
    fn prepare(&self, _: &Path, _: &Context<'_>) -> Result<(), Error> {
        Ok(())
    }
    fn has(&self, stage: Stage) -> bool {
        stage != Stage::Combine || self.combine.is_some()
    }
    fn attempts(&self, _: Stage) -> u32 {
        2
    }
    fn parses(&self) -> bool {
        true
    }
    fn divides_streams(&self) -> bool {
        self.divides_streams
    }
    fn begin<'r>(&'r self, attempt: &Attempt<'r>) -> Result<Box<dyn Session + 'r>, AttemptError> {
        let code = match attempt.stage {
            Stage::Map => self.map,
            Stage::Combine => self.combine.unwrap(),
            Stage::Reduce => self.reduce,
        };
        let left = self.failures.load(Ordering::Relaxed);
        let fails = attempt.stage == Stage::Reduce && left > 0;
        self.failures.store(left - u32::from(fails), Ordering::Relaxed);
        let leaves = self.leaves.map(|name| name.replace("{}", &format!("{}-{}", attempt.stage, attempt.task)));
        Ok(Box::new(Running { code, stage: attempt.stage, fails, leaves, input: Vec::new() }))
    }
    fn keep(&self, _: &Attempt<'_>, _: &mut Input<'_>) -> Option<String> {
        None
    }
}

struct Running {
    code: Code,
    stage: Stage,
    fails: bool,
    leaves: Option<String>,
    input: Vec<u8>,
}

impl Session for Running {
    fn bad_records(&mut self) -> Vec<BadRecord> {
        let text = String::from_utf8_lossy(&self.input);
        let bad = text.match_indices("bad\n").map(|(at, _)| BadRecord {
            at,
            reason: "it is bad".into(),
            record: b"bad".into(),
        });
        bad.collect()
    }
    fn processed_fraction(&self) -> Option<f64> {
        Some(1.0)
    }
    fn exchange(&mut self, input: &[u8], _: &mut Vec<u8>) -> Result<usize, Failed> {
        self.input.extend_from_slice(input);
        Ok(input.len())
    }
    fn finish(&mut self, out: &mut Vec<u8>) -> Result<Option<Counters>, Failed> {
        out.write_all((self.code)(&String::from_utf8_lossy(&self.input)).as_bytes()).unwrap();
        match self.fails {
            true => Err(Failed { what: "it broke".into(), words: Vec::new() }),
            false => {
                let lines = self.input.iter().filter(|byte| **byte == b'\n').count();
                Ok(Some([(format!("{} lines", self.stage), lines as i64)].into()))
            }
        }
    }
    fn files(&mut self, take: &mut TakeFile<'_>) -> Result<(), Error> {
        self.leaves.as_ref().map_or(Ok(()), |name| take(name, &mut &self.input[..]))
    }
}

fn texts() -> [String; 4] {
    let words = |n: u32| (0..n).map(|i| format!("w{} ", i.wrapping_mul(2_654_435_761) % 700)).collect();
    [words(3000), String::new(), words(10) + "\n", words(2000)]
}

/// `run_job` also compares the output with that of the same job in tasks.
#[test]
fn user_code_gives_the_same_output_on_one_machine_and_in_tasks() {
    let mut world = World::of(&texts());
    let want = sum(&map(&texts().concat()));
    for (parts, combine) in [(1, None), (1, Some(sum as Code)), (3, None), (3, Some(sum)), (300, None)] {
        for (run, remote) in [(Run::PLAIN, false), (Run::tight(), false), (Run::tight(), true)] {
            world.remote = remote;
            let job = Functions { combine, ..count() }.job(Reduces::Code, false);
            let out = world.run_job(&job, Shape::parts(parts), run).unwrap();
            let mut lines: Vec<String> =
                String::from_utf8(out.all()).unwrap().lines().map(|l| l.replace('\t', "\n")).collect();
            lines.sort();
            assert_eq!((lines.concat(), out.parts.len()), (want.clone(), parts as usize), "{run:?}");
            assert_eq!((out.report.output_records, out.report.inputs), (lines.len() as u64, 4));
            assert_eq!(out.report.input_bytes, texts().concat().len() as u64);
            assert_eq!(world.stream(&job, Shape::parts(parts), run).1, out.all(), "{run:?}");
        }
    }
}

#[test]
fn jobs_without_a_reducer_write_the_output_of_the_mappers() {
    let world = World::of(&texts());
    let lines: Vec<String> = texts().iter().map(|text| map(text).replace('\n', "\t\n")).collect();
    for run in [Run::PLAIN, Run::tight()] {
        let out = world.run_job(&count().job(Reduces::Identity, false), Shape::parts(1), run).unwrap();
        let mut sorted: Vec<String> = lines.concat().lines().map(|line| format!("{line}\n")).collect();
        sorted.sort();
        assert_eq!(String::from_utf8(out.all()).unwrap(), sorted.concat());
        for lazy in [false, true] {
            let job = count().job(Reduces::None, lazy);
            let want: Vec<&[u8]> =
                lines.iter().map(String::as_bytes).filter(|part| !lazy || !part.is_empty()).collect();
            assert_eq!(map_only(&world, &job, run), want);
            assert_eq!(world.stream(&job, Shape::parts(1), run).1, lines.concat().as_bytes());
        }
    }
}

#[test]
fn failed_attempts_are_retried_and_leave_nothing_in_the_output() {
    let world = World::of(&texts());
    let shape = Shape::parts(2);
    let run = Run { threads: 1, memory: SMALL_MEMORY, ..Run::PLAIN };
    let want = world.run_job(&count().job(Reduces::Code, false), shape, run).unwrap().all();
    let fails = |n| Functions { failures: AtomicU32::new(n), ..count() }.job(Reduces::Code, false);
    assert_eq!(world.run_job(&fails(1), shape, run).unwrap().all(), want);
    let error = world.run_job(&fails(2), shape, run).unwrap_err().to_string();
    assert!(error.contains("reduce task 0") && error.contains("it broke"), "{error}");
}

/// Without a tab, the count is a part of the key, so that combiners change keys. Hadoop does not repartition the output
/// of a combiner.
#[test]
fn the_output_of_a_combiner_stays_in_its_part() {
    let world = World::of(&["the the the\n", "the\n", "the the\n"]);
    let job = Functions { map: |text| text.split_whitespace().map(|w| format!("{w}\t1\n")).collect(), ..count() };
    let job = Functions { combine: Some(|lines| sum(&lines.replace('\t', " "))), ..job }.job(Reduces::Code, false);
    let out = world.run_job(&job, Shape::parts(3), Run::PLAIN).unwrap();
    assert_eq!(out.parts, [&b""[..], b"the 6\t\n", b""]);
    assert_eq!(out.report.counters["combine lines"], 6, "counters of dropped output do not count");
}

#[test]
fn a_combiner_that_keeps_keys_runs_once_per_map_task() {
    static RUNS: AtomicU32 = AtomicU32::new(0);
    let combine: Code = |lines| {
        RUNS.fetch_add(1, Ordering::Relaxed);
        lines.into()
    };
    let world = World::of(&texts());
    let run = |combine| {
        world.stream(&Functions { combine, ..count() }.job(Reduces::Code, false), Shape::parts(300), Run::PLAIN).1
    };
    assert_eq!(run(Some(combine)), run(None));
    assert_eq!(RUNS.load(Ordering::Relaxed), 3, "one of the four inputs is empty");
}

#[test]
fn mappers_read_a_line_end_after_each_record() {
    let shape = Shape { format: Format::Delimited(Delimiter::new(b"--").unwrap()), ..Shape::parts(1) };
    let job = count().job(Reduces::Identity, false);
    let out = World::of(&["a b--c\nd--", "e"]).run_job(&job, shape, Run::PLAIN).unwrap();
    assert_eq!(String::from_utf8(out.all()).unwrap(), "a 1\t\nb 1\t\nc 1\t\nd 1\t\ne 1\t\n");
}

/// A job whose mappers write their whole input as one line.
fn joined(division: Division) -> RunnerJob {
    let map: Code = |lines| lines.replace('\n', "|") + "\n";
    let mut job = Functions { map, ..count() }.job(Reduces::None, false);
    job.division = division;
    job
}

#[test]
fn a_map_task_can_have_a_number_of_lines() {
    let mut world = World::of(&["\u{feff}a\r\nb\nc\rd\n\ne", "", "f\r", "g\nh\n"]);
    let mut job = joined(Division { lines: Some(2), ..Division::default() });
    let out = |job: &RunnerJob| String::from_utf8(world.stream(job, Shape::parts(1), Run::PLAIN).1).unwrap();
    assert_eq!(out(&job), "a|b|\t\nc|d|\t\n|e|\t\nf|\t\ng|h|\t\n");
    job.shape = Records::Text(Arc::new(Text { mapper_input: MapperInput::Offsets(b":".to_vec()), ..Text::default() }));
    let offsets = "0:a|6:b|\t\n8:c|10:d|\t\n12:|13:e|\t\n0:f|\t\n0:g|2:h|\t\n";
    assert_eq!(out(&job), offsets);
    world.remote = true;
    assert_eq!(world.stream(&job, Shape::parts(1), Run::PLAIN).1, offsets.as_bytes());
    let empty = World::of(&["", ""]);
    assert_eq!(empty.stream(&job, Shape::parts(1), Run::PLAIN).1, b"\t\n\t\n");
    let packed = World::stored([(&b"a\n"[..], Some(Compression::Gzip))]);
    let target = || Target::Writer(Box::new(std::io::sink()));
    let refused = packed.run_to(&job, &packed.options(Shape::parts(1), Run::PLAIN), 1, target()).unwrap_err();
    assert!(refused.to_string().contains("cannot be divided by lines"), "{refused}");
    let options = world.options(Shape::parts(1), Run::PLAIN);
    let contents = [("a", "a\r\nb\nc\rd\n\ne"), ("b", ""), ("c", "f\r")].map(|(name, text)| (name.into(), text.into()));
    let tasks = job.require_tasks().unwrap();
    let mut plan = tasks.divide(&[], &options, 1).unwrap();
    plan.divide_by_lines(&contents, tasks.lines_per_task().unwrap(), &options).unwrap();
    let ranges: Vec<_> = plan.tasks.concat().iter().map(|range| (range.object, range.start, range.end)).collect();
    assert_eq!(ranges, [(0, 0, 5), (0, 5, 9), (0, 9, 11), (2, 0, 2)]);
}

#[test]
fn a_map_task_can_have_several_small_inputs() {
    let world = World::of(&["a\n", "", "b", "c\n"]);
    let job = |most| joined(Division { combines: true, most, ..Division::default() });
    assert_eq!(map_only(&world, &job(None), Run::PLAIN), [b"a|b|c|\t\n"]);
    assert_eq!(map_only(&world, &job(Some(3)), Run::PLAIN), [&b"a|b|\t\n"[..], b"c|\t\n"]);
}

/// `run_job` compares each output with that of tasks of another size.
#[test]
fn equal_keys_keep_their_order_beyond_the_bounds_of_hadoops_order() {
    let numbered = |count: u32| (0..count).map(|n| format!("key\t{n}\n")).collect::<String>();
    let sorted = |text: &str, map: Code, division| {
        let mut job = Functions { map, ..count() }.job(Reduces::Identity, false);
        job.division = division;
        String::from_utf8(World::of(&[text]).run_job(&job, Shape::parts(1), Run::tight()).unwrap().all()).unwrap()
    };
    let (text, whole) = (numbered(30_000), Division::default());
    assert!(sorted(&text, str::to_string, whole) != text);
    assert!(sorted(&text, str::to_string, Division { tasks: Some(2), ..whole }) == text, "settings divide the input");
    let long: Code = |_| ["a", "b"].map(|letter| format!("key\t{}\n", letter.repeat(8 << 20))).concat();
    assert!(sorted("", long, whole) == long(""), "the mapper writes more than 16 MiB");
}

#[test]
fn files_that_tasks_leave_are_part_of_the_output() {
    let world = World::of(&["a b\n", "c\n"]);
    let run = |functions: Functions, target| {
        let options = world.options(Shape::parts(2), Run::PLAIN);
        world.run_to(&functions.job(Reduces::Code, false), &options, 2, target)
    };
    let folder = || Target::Folder { path: world.output(), overwrite: false };
    // The first attempt at a reduce task fails.
    run(Functions { leaves: Some("side/{}"), failures: AtomicU32::new(1), ..count() }, folder()).unwrap();
    let names: Vec<_> = world.output_files().into_keys().map(|path| path.to_str().unwrap().to_string()).collect();
    let sides = ["side/map-0", "side/map-1", "side/reduce-0", "side/reduce-1"];
    assert_eq!(names, [&["_SUCCESS", "part-00000", "part-00001"][..], &sides].concat());
    assert_eq!(world.output_files()[Path::new("side/map-0")], b"a b\n");
    std::fs::remove_dir_all(world.output()).unwrap();
    for (name, why) in
        [("x", "as another task did"), ("part-7", "reserved"), ("_SUCCESS", "reserved"), ("_bad/x", "reserved")]
    {
        let refused = run(Functions { leaves: Some(name), ..count() }, folder()).unwrap_err().to_string();
        assert!(refused.contains(&format!("left the file {name} ")) && refused.contains(why), "{refused}");
        assert_eq!(world.left(), ["in"]);
    }
    let stream = Target::Writer(Box::new(std::io::sink()));
    let refused = run(Functions { leaves: Some("{}"), ..count() }, stream).unwrap_err().to_string();
    assert!(refused.contains("name a folder with -o"), "{refused}");
}

/// As in any job, the first bad record beyond the limit fails the job, whichever task ends first.
#[test]
fn bad_records_that_code_reports_are_skipped_or_fail_the_job() {
    let world = World::of(&["a\nbad\nb\nbad\n", "c\n", "bad\n"]);
    let shape = |skip| Shape { format: Format::Json, skip, ..Shape::parts(2) };
    for run in [Run::PLAIN, Run::tight()] {
        let error =
            |skip, reduces| world.run_job(&count().job(reduces, false), shape(skip), run).unwrap_err().to_string();
        for (skip, reduces, place) in [
            (0, Reduces::Code, "00000 at byte 2: it is bad"),
            (0, Reduces::None, "00000 at byte 2: it is bad"),
            (1, Reduces::Identity, "00000 at byte 8"),
            (2, Reduces::Code, "00002 at byte 0"),
        ] {
            let error = error(skip, reduces);
            assert!(error.contains(place), "{place}: {error}");
        }
        let out = world.run_job(&count().job(Reduces::Code, false), shape(3), run).unwrap();
        assert_eq!(out.report.bad_records, 3);
    }
}

#[derive(Default)]
struct Notes(Mutex<Vec<String>>);

impl Observer for Notes {
    fn note(&self, message: &str) {
        self.0.lock().unwrap().push(message.into());
    }
}

#[test]
fn every_kind_of_job_notes_an_array_once() {
    let world = World::of(&["{}\n", "[{}, {}]\n", "[{}]\n"]);
    let shape = Shape { format: "json".parse().unwrap(), ..Shape::parts(2) };
    let code = [Reduces::None, Reduces::Identity, Reduces::Code].map(|reduces| count().job(reduces, false));
    let app = AppJob(Listing::<Places>::new(Keys::Within));
    for job in code.iter().map(|job| job as &dyn Job).chain([&app as &dyn Job]) {
        let notes = Notes::default();
        let context = Context { exec: pool(2), observer: &notes, stop: &AtomicBool::new(false) };
        let (options, target) = (world.options(shape, Run::PLAIN), Target::Writer(Box::new(std::io::sink())));
        job.run("test", world.inputs(), &options, target, &context).unwrap();
        let notes = notes.0.into_inner().unwrap();
        assert!(notes.len() == 1 && notes[0].contains("00001 is one JSON array"), "{notes:?}");
    }
}

#[derive(Default)]
struct ByteCounts {
    decoded: AtomicU64,
    processed: AtomicU64,
    /// The value of `decoded` when `processed` last grew.
    decoded_at_last_progress: AtomicU64,
}

impl Observer for ByteCounts {
    fn advance(&self, n: u64) {
        self.decoded.fetch_add(n, Ordering::Relaxed);
    }
    fn processed(&self, n: u64) {
        self.processed.fetch_add(n, Ordering::Relaxed);
        self.decoded_at_last_progress.fetch_max(self.decoded.load(Ordering::Relaxed), Ordering::Relaxed);
    }
}

/// Front ends divide the processed bytes by the size of the files to estimate the time left.
#[test]
fn the_progress_in_a_compressed_file_adds_up_to_its_size() {
    let lines: String = (0..5000_u32).map(|i| format!("the number {}\n", i.wrapping_mul(2_654_435_761))).collect();
    let member = compressed(Compression::Gzip, lines.as_bytes());
    assert!(member.len() * 2 < lines.len());

    // The file has 5 MB of text, and a slice holds 4 MiB.
    let file = member.repeat(50);
    let size = file.len() as u64;
    let world = World::named([("lines.gz", file)]);

    for divides_streams in [false, true] {
        let job = Functions { map: |_| String::new(), divides_streams, ..count() }.job(Reduces::None, false);
        let counts = ByteCounts::default();
        let context = Context { exec: pool(2), observer: &counts, stop: &AtomicBool::new(false) };
        let options = world.options(Shape::parts(1), Run::PLAIN);
        let target = Target::Writer(Box::new(std::io::sink()));
        job.run("test", world.inputs(), &options, target, &context).unwrap();

        let bytes = counts.processed.into_inner();
        assert!(bytes.abs_diff(size) < size / 8, "{bytes} of {size} bytes, in slices: {divides_streams}");

        // The progress must not be complete while half of the text is still unread.
        let decoded = counts.decoded_at_last_progress.into_inner();
        assert!(decoded > 25 * lines.len() as u64, "complete after {decoded} bytes, in slices: {divides_streams}");
    }
}
