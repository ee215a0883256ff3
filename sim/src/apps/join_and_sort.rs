//! Test app that runs the engine's join, repartition and sort in the simulator, where no Python runs.
//!
//! It left-joins two text inputs on the first word of each line, and prints the pairs as `LEFT|RIGHT`, sorted. If the
//! right input is small, each mapper loads it into a table and looks up the left lines as it reads them. Otherwise both
//! inputs are shuffled by key and merged.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use gristmill_engine::app::Format;
use gristmill_engine::error::{Error, Message};
use gristmill_engine::input::Input;
use gristmill_engine::job::{Context, Job, Options, Plan, Report, Target};
use gristmill_engine::join::{How, Merge, Pairs, Shuffle, Table, TableBuilder};
use gristmill_engine::order::{self, Block, Content, HeldRow, Keying, Piece, Ties};
use gristmill_engine::registry::Entry;
use gristmill_engine::runner::packed::Meaning;
use gristmill_engine::runner::{
    self, Attempt, AttemptError, Counters, Failed, Reduces, Runner, RunnerJob, Session, Shape, Stage,
};
use gristmill_engine::steps::flags::{InputFlags, PassFlags};
use gristmill_engine::steps::{Graph, Load, LookupJob, Pass, Steps, Work, Writes, records};

use super::{CHANGING, lines};
use crate::harness::{Expected, Files, Order, Test};

/// The input for the join's right side. The left side is [`CHANGING`].
pub(super) const RIGHT: &str = "right";
const JOIN_STEP: usize = 0;
const PARTS_STEP: usize = 1;
const SORT_STEP: usize = 2;
/// Parts of the shuffled join and of the later steps. The engine would choose one for such small inputs.
const PARTS: u32 = 3;

/// Left-join two text inputs on the first word of each line, and sort the result
#[derive(clap::Args)]
struct Flags {
    #[command(flatten)]
    _inputs: InputFlags,
    #[command(flatten)]
    passes: PassFlags,
}

fn graph() -> Graph {
    let sides =
        serde_json::json!([{"name": CHANGING, "maps": true, "is_streamed": true}, {"name": RIGHT, "maps": true}]);
    let graph = serde_json::json!({
        "inputs": [{"name": CHANGING}, {"name": RIGHT}],
        "steps": [
            {"name": "join", "sources": sides, "reduces": true, "join": "left"},
            {"name": "parts", "sources": [{"name": "join", "maps": false}], "reduces": false},
            {"name": "sort", "sources": [{"name": "parts", "maps": false}], "reduces": true},
            {"name": "print", "sources": [{"name": "sort", "maps": true}], "reduces": false},
        ],
    });
    graph.to_string().parse().expect("the steps are valid")
}

/// A mapper or reducer. It receives the task's whole input, and appends the task's output to the vector.
type TaskFunction = dyn Fn(&Attempt<'_>, &[u8], &mut Vec<u8>) + Send + Sync;

/// A runner that collects a task's whole input, and then passes it to its [`TaskFunction`].
struct BufferingRunner(Box<TaskFunction>);

struct Task<'t> {
    process: &'t TaskFunction,
    attempt: Attempt<'t>,
    input: Vec<u8>,
}

impl Runner for BufferingRunner {
    fn prepare(&self, _: &Path, _: &Context<'_>) -> Result<(), Error> {
        Ok(())
    }

    fn has(&self, stage: Stage) -> bool {
        stage != Stage::Combine
    }

    fn attempts(&self, _: Stage) -> u32 {
        1
    }

    fn meaning(&self) -> Meaning {
        Meaning::OF_BLOCKS
    }

    fn begin<'r>(&'r self, attempt: &Attempt<'r>) -> Result<Box<dyn Session + 'r>, AttemptError> {
        Ok(Box::new(Task { process: &*self.0, attempt: *attempt, input: Vec::new() }))
    }

    fn keep(&self, _: &Attempt<'_>, _: &mut runner::Input<'_>) -> Option<String> {
        None
    }
}

impl Session for Task<'_> {
    fn exchange(&mut self, input: &[u8], _: &mut Vec<u8>) -> Result<usize, Failed> {
        self.input.extend_from_slice(input);
        Ok(input.len())
    }

    fn finish(&mut self, out: &mut Vec<u8>) -> Result<Option<Counters>, Failed> {
        (self.process)(&self.attempt, &self.input, out);
        Ok(Some(Counters::new()))
    }
}

/// Splits a task's input into lines, skipping empty ones, or into records if an earlier pass wrote it.
fn items_of(input: &[u8], format: Format) -> Vec<Vec<u8>> {
    if format == Format::Lines {
        return input.split(|byte| *byte == b'\n').filter(|line| !line.is_empty()).map(Vec::from).collect();
    }

    let mut items = Vec::new();
    let read = records::Reader::default().push(input, |record| {
        items.push(record.to_vec());
        Some(())
    });
    read.expect("the dataset is whole");
    items
}

/// The first word of a line, framed because a join's key must begin above zero and must not be a prefix of another.
fn key_of(line: &[u8]) -> Vec<u8> {
    let word = line.split(|byte| *byte == b' ').next().unwrap_or_default();
    [&[1], word, &[0]].concat()
}

fn line_of(row: HeldRow<'_>) -> &[u8] {
    let Content::Record(line) = row.block.content(row.row) else { panic!("no row is in a batch") };
    line
}

fn write_pair(left: &[u8], right: Option<HeldRow<'_>>, out: &mut Vec<u8>) {
    records::write(&[left, b"|", right.map_or(&[], line_of)].concat(), out);
}

struct Joined<'o>(&'o mut Vec<u8>);

impl Pairs for Joined<'_> {
    fn add_schema(&mut self, _: usize, _: &[u8]) -> Result<(), String> {
        Err("no mapper sends a schema".into())
    }

    fn note_key(&mut self, _: usize, _: &[u8]) {}

    fn note_match(&mut self) {}

    fn show_key(&self, key: &[u8]) -> Vec<u8> {
        key.into()
    }

    fn add(&mut self, [left, right]: [Option<HeldRow<'_>>; 2]) -> Result<(), String> {
        write_pair(line_of(left.ok_or("a left join has a left row")?), right, self.0);
        Ok(())
    }

    fn is_full(&self) -> bool {
        false
    }
}

#[derive(Clone)]
struct WholeLines;

impl Keying for WholeLines {
    fn split(&mut self, record: &[u8], sorted: &mut Vec<u8>, kept: &mut Vec<u8>) -> Result<(), Message> {
        sorted.extend_from_slice(record);
        kept.extend_from_slice(record);
        Ok(())
    }
}

fn store(attempt: &Attempt<'_>, input: &[u8], out: &mut Vec<u8>) {
    for line in items_of(input, attempt.format) {
        records::write(&line, out);
    }
}

fn probe(table: &Table, attempt: &Attempt<'_>, input: &[u8], out: &mut Vec<u8>) {
    for line in items_of(input, attempt.format) {
        let key = key_of(&line);
        if table.rows_of(&key).next().is_none() {
            write_pair(&line, None, out);
        }
        for right in table.rows_of(&key) {
            write_pair(&line, Some(right), out);
        }
    }
}

fn shuffle(side: usize, attempt: &Attempt<'_>, input: &[u8], out: &mut Vec<u8>) {
    let mut shuffle = Shuffle::new(How::Left, side, attempt.task, attempt.reduces);
    for line in items_of(input, attempt.format) {
        shuffle.push_record(&key_of(&line), &line, out).expect("a line is short");
    }
    shuffle.finish(out).expect("a line is short");
}

fn merge(input: &[u8], out: &mut Vec<u8>) {
    let mut merge = Merge::new(How::Left);
    let mut joined = Joined(out);
    merge.push(input, &mut joined).expect("the blocks are whole");
    while !merge.resume(&mut joined).expect("the rows fit in memory") {}
}

fn print(attempt: &Attempt<'_>, input: &[u8], out: &mut Vec<u8>) {
    let mut print_line = |line: &[u8]| out.extend_from_slice(&[line, b"\n"].concat());
    for record in items_of(input, attempt.format) {
        if !Block::is_stored(&record) {
            print_line(&record);
            continue;
        }

        let block = Block::read(&record).expect("the block is whole");
        let merges = false;
        for piece in block.pieces(0..block.row_count(), merges).expect("it has no batches") {
            let Piece::Record(line) = piece else { panic!("no row is in a batch") };
            print_line(line);
        }
    }
}

fn job_with(pass: &Pass, process: impl Fn(&Attempt<'_>, &[u8], &mut Vec<u8>) + Send + Sync + 'static) -> Box<dyn Job> {
    let reduces = if pass.work == Work::Reduce { Reduces::Code } else { Reduces::None };
    let parts = (pass.work == Work::Reduce).then_some(PARTS);
    let lazy = false;
    let mut job = RunnerJob::new(Box::new(BufferingRunner(Box::new(process))), Shape::Packed, reduces, parts, lazy);
    job.reads_records = !pass.reads_input();
    job.writes_records = pass.writes == Writes::Dataset;
    job.only_divides = true;
    Box::new(job)
}

fn probing_job(pass: &Pass) -> Box<dyn Job> {
    let own_pass = pass.clone();
    let load: Load = Box::new(move |parts, _, _| {
        let mut table = TableBuilder::default();
        for line in items_of(&parts.concat(), records::FORMAT) {
            table.push_record(&key_of(&line), &line).expect("the side is small");
        }

        let table = Arc::new(table.finish().expect("the side is small"));
        Ok(Some(job_with(&own_pass, move |attempt, input, out| probe(&table, attempt, input, out))))
    });
    let unloaded = job_with(pass, |_, _, _| panic!("the table is not loaded"));
    Box::new(LookupJob::new(pass, pass.reads.len() - 1, unloaded, load))
}

fn sorting_job() -> Box<dyn Job> {
    let mut job = order::job(WholeLines, Ties::Keep);
    job.parts = Some(PARTS);
    Box::new(job)
}

fn job_of(pass: &Pass) -> Box<dyn Job> {
    let own_pass = pass.clone();
    let shuffle_or_merge = move |attempt: &Attempt<'_>, input: &[u8], out: &mut Vec<u8>| match attempt.split {
        Some(split) => shuffle(own_pass.dataset_of(split.name).expect("it reads a side"), attempt, input, out),
        None => merge(input, out),
    };

    match (pass.step, pass.work) {
        (JOIN_STEP, Work::Map) => job_with(pass, store),
        (JOIN_STEP, Work::Probe) => probing_job(pass),
        (JOIN_STEP, Work::Reduce) => job_with(pass, shuffle_or_merge),
        (PARTS_STEP, Work::Reduce) => Box::new(order::even::job(pass, PARTS)),
        (SORT_STEP, Work::Reduce) => sorting_job(),
        _ => job_with(pass, print),
    }
}

/// The job that the client submits. It only lists the steps: each pass runs as a separate job, from [`job_of`].
struct ParentJob;

impl Job for ParentJob {
    fn plan(&self, inputs: &[Input], options: &Options, threads: usize) -> Result<Plan, Error> {
        sorting_job().plan(inputs, options, threads)
    }

    fn run(&self, _: &str, _: Vec<Input>, _: &Options, _: Target, _: &Context<'_>) -> Result<Report, Error> {
        Err(Error::Usage("the job has steps".into()))
    }

    fn steps(&self, _: &Options, _: &Context<'_>) -> Result<Option<Steps>, Error> {
        Ok(Some(Steps { graph: graph(), job: Box::new(|pass| Ok(job_of(pass))), flags: Vec::new() }))
    }

    fn graph(&self) -> Option<Graph> {
        Some(graph())
    }
}

/// The expected lines of the output, computed without the engine.
fn expected_pairs(files: &Files) -> Vec<String> {
    let (right, left): (Files, Files) = files.clone().into_iter().partition(|(name, _)| name.contains(RIGHT));
    let first_word = |line: &str| line.split(' ').next().unwrap_or_default().to_string();
    let mut matches = BTreeMap::<String, Vec<&str>>::new();
    for line in lines(&right).filter(|line| !line.is_empty()) {
        matches.entry(first_word(line)).or_default().push(line);
    }

    let mut pairs = Vec::new();
    for line in lines(&left).filter(|line| !line.is_empty()) {
        for right in matches.get(&first_word(line)).map_or(&[""][..], Vec::as_slice) {
            pairs.push(format!("{line}|{right}"));
        }
    }
    pairs
}

pub(super) fn test() -> Test {
    let entry = Entry::with("join-and-sort", |flags: Flags| match flags.passes.pass {
        Some(pass) => Ok(job_of(&pass)),
        None => Ok(Box::new(ParentJob)),
    });
    Test::new(entry).reference(|files| Expected { order: Order::Whole, ..expected_pairs(files).into_iter().collect() })
}
