//! Wraps the runner of a job under check. The first run only fills the sample, and starts no user code. Later runs
//! replace the mappers' input with records from the sample, and apply the run's variation.
//!
//! For Python, the order of values and the calls of `combine` are varied inside the interpreter, by
//! `_job_file/check.py`.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use gristmill_engine::error::{Error, Message};
use gristmill_engine::job::{Context, Observer};
use gristmill_engine::mem::digest::Digest;
use gristmill_engine::row::Batch;
use gristmill_engine::runner::packed::Meaning;
use gristmill_engine::runner::{
    Attempt, AttemptError, Counters, EncodeBatch, Failed, Input, PairSeparator, Runner, RunnerJob, Session, Shape,
    SplitOf, Stage, Text,
};
use gristmill_engine::stats::counters;
use gristmill_engine::steps::Steps;
use gristmill_engine::sync::lock;

use super::sample::Task;
use super::{Combining, FunctionId, Kind, Order, RowCodec, Run, Tasks, Trial};

/// Maximum bytes of a task's output, which is held in memory.
const MAX_OUTPUT: usize = 256 << 20;

/// Wraps a job or a pass for a check. `mapper` is the function that its map tasks call. `input` is the index of the
/// named input that they read, or `None` if they read the result of a step.
pub(crate) fn vary(
    mut job: RunnerJob,
    trial: &Arc<Trial>,
    mapper: FunctionId,
    input: Option<usize>,
    codec: Option<RowCodec>,
) -> RunnerJob {
    let text = if let Shape::Text(text) = &job.shape { Some(text.clone()) } else { None };
    job.runner = Box::new(Varied { inner: job.runner, trial: trial.clone(), mapper, input, text, codec });
    // Keep values in input order. Hadoop's order depends on the splits, so varying the splits would also vary the
    // order.
    job.is_stable = true;
    job.division.combines = false;
    job.splits_by_key = false;
    job.compression = None;
    job
}

struct Varied {
    inner: Box<dyn Runner>,
    trial: Arc<Trial>,
    mapper: FunctionId,
    input: Option<usize>,
    /// `None` for Python.
    text: Option<Arc<Text>>,
    /// `None` for scripts.
    codec: Option<RowCodec>,
}

impl Runner for Varied {
    fn prepare(&self, folder: &Path, context: &Context<'_>) -> Result<(), Error> {
        self.inner.prepare(folder, context)
    }

    fn steps(&self, folder: &Path, context: &Context<'_>) -> Result<Option<Steps>, Error> {
        self.inner.steps(folder, context)
    }

    fn has(&self, stage: Stage) -> bool {
        if !self.inner.has(stage) {
            return false;
        }
        let is_disabled = stage == Stage::Combine && self.trial.variation().combining == Combining::Never;
        !is_disabled
    }

    fn attempts(&self, _: Stage) -> u32 {
        1
    }

    fn parses(&self) -> bool {
        self.inner.parses()
    }

    fn batches(&self) -> Option<&dyn EncodeBatch> {
        let encoder = self.inner.batches()?;
        match &self.codec {
            Some(codec) => Some(codec),
            None => Some(encoder),
        }
    }

    fn meaning(&self) -> Meaning {
        self.inner.meaning()
    }

    fn begin<'r>(&'r self, attempt: &Attempt<'r>) -> Result<Box<dyn Session + 'r>, AttemptError> {
        let run = lock(&self.trial.run).clone();
        let input = if attempt.stage == Stage::Map { self.input } else { None };
        let room = match (&run, input) {
            (None, Some(input)) => lock(&self.trial.sample).room(input, self.mapper),
            (Some(_), None) => usize::MAX,
            _ => 0,
        };
        Ok(Box::new(Buffered { runner: self, attempt: *attempt, run, input, room, bytes: Vec::new() }))
    }

    fn keep(&self, _: &Attempt<'_>, _: &mut Input<'_>) -> Option<String> {
        None
    }
}

impl EncodeBatch for RowCodec {
    fn encode(&self, batch: &Batch, _: &dyn Observer, out: &mut Vec<u8>) -> Result<(), Message> {
        (self.encode)(batch, out)
    }
}

/// An attempt that buffers all of its input, and then runs the user code.
struct Buffered<'b> {
    runner: &'b Varied,
    attempt: Attempt<'b>,
    run: Option<Arc<Run>>,
    /// The index of the named input that the attempt maps, if any.
    input: Option<usize>,
    /// Maximum bytes of input that the attempt needs.
    room: usize,
    bytes: Vec<u8>,
}

impl Session for Buffered<'_> {
    fn exchange(&mut self, input: &[u8], _: &mut Vec<u8>) -> Result<usize, Failed> {
        self.bytes.extend_from_slice(input);
        Ok(input.len())
    }

    fn has_enough(&self) -> bool {
        self.bytes.len() >= self.room
    }

    fn finish(&mut self, out: &mut Vec<u8>) -> Result<Option<Counters>, Failed> {
        let Self { runner, attempt, bytes, .. } = self;
        let Some(run) = &self.run else {
            if let Some(input) = self.input {
                lock(&runner.trial.sample).add(input, runner.mapper, attempt, runner.codec, bytes);
            }
            return Ok(Some(Counters::new()));
        };
        let function = match attempt.stage {
            Stage::Map => runner.mapper,
            Stage::Combine => FunctionId { kind: Kind::Combine, source: 0, ..runner.mapper },
            Stage::Reduce => FunctionId { kind: Kind::Reduce, source: 0, ..runner.mapper },
        };

        let tasks = if run.variation.function == Some(function) { run.variation.tasks } else { Tasks::Once };
        let sampled = self.input.and_then(|input| run.tasks.get(input)?.get(attempt.task as usize));
        let run_once = |attempt: &Attempt<'_>| match (sampled, &runner.text) {
            (Some(task), _) => runner.map(attempt, task, tasks == Tasks::Split),
            (None, Some(text)) => runner.reduce(attempt, text, run, bytes),
            (None, None) => runner.call(attempt, bytes),
        };
        let mut produced = run_once(attempt)?;
        if tasks == Tasks::Repeated {
            produced = run_once(&Attempt { number: 1, id: attempt.id.wrapping_add(1), ..*attempt })?;
        }

        lock(&run.outputs).push((function, Digest::of(&produced.bytes)));
        out.append(&mut produced.bytes);
        Ok(Some(produced.counters))
    }
}

/// The output and the counters of user code.
#[derive(Default)]
struct Produced {
    bytes: Vec<u8>,
    counters: Counters,
}

impl Produced {
    fn append(&mut self, mut other: Self) {
        self.bytes.append(&mut other.bytes);
        for (name, n) in other.counters {
            counters::add(&mut self.counters, name, n);
        }
    }
}

impl Varied {
    /// Maps a task of the sample.
    fn map(&self, attempt: &Attempt<'_>, task: &Task, is_split: bool) -> Result<Produced, Failed> {
        let mut total = Produced::default();
        let mut start = task.start;
        let inputs = if is_split { &task.splits[..] } else { std::slice::from_ref(&task.whole) };
        for bytes in inputs {
            if is_split {
                self.trial.needs_new_interpreter.store(true, Ordering::Relaxed);
            }

            let split = Some(SplitOf { name: &task.name, start, len: bytes.len() as u64 });
            let produced = self.call(&Attempt { split, format: task.format, ..*attempt }, bytes);
            let produced = produced.map_err(|e| Failed { what: e.what + ", in " + task.name.to_string(), ..e })?;
            total.append(produced);
            start += bytes.len() as u64;
        }
        Ok(total)
    }

    /// Runs the combiner or the reducer of a job of scripts.
    fn reduce(&self, attempt: &Attempt<'_>, text: &Text, run: &Run, bytes: &[u8]) -> Result<Produced, Failed> {
        let mut lines: Vec<_> = bytes.split_inclusive(|byte| *byte == b'\n').collect();
        let mut groups: Vec<_> = lines.chunk_by_mut(|a, b| key(a, text) == key(b, text)).collect();
        for group in &mut groups {
            match run.variation.order {
                Order::Input => {}
                Order::Reversed => group.reverse(),
                Order::Rotated => group.rotate_left(1),
            }
        }

        // Runs the code on the lines of each group whose positions are in the range.
        let call = |positions: Range<usize>| {
            let selected = groups.iter().flat_map(|group| group.iter().take(positions.end).skip(positions.start));
            let lines: Vec<&[u8]> = selected.copied().collect();
            self.call(attempt, &lines.concat())
        };
        let first_line = 0..1;
        let other_lines = 1..usize::MAX;
        let all_lines = 0..usize::MAX;

        // A combiner can read its own output only if its input and output separators are equal.
        let PairSeparator(input_separator) = &text.pair_separator;
        let reads_own_output = input_separator.as_ref() == Some(&text.reduced.separator);
        match (attempt.stage, run.variation.combining) {
            (Stage::Combine, Combining::Apart) if groups.iter().any(|group| group.len() > 1) => {
                let mut total = call(first_line)?;
                total.append(call(other_lines)?);
                Ok(total)
            }
            (Stage::Combine, Combining::Twice) if reads_own_output => {
                let combined = call(all_lines)?;
                self.call(attempt, &combined.bytes)
            }
            _ => call(all_lines),
        }
    }

    /// Runs the job's own code over some input.
    fn call(&self, attempt: &Attempt<'_>, mut input: &[u8]) -> Result<Produced, Failed> {
        let failed = |what: String| Failed { what: what.into(), words: Vec::new() };
        let mut session = self.inner.begin(attempt).map_err(|e| match e {
            AttemptError::Code(e) => e,
            AttemptError::Job(e) => failed(e.to_string()),
        })?;
        let mut bytes = Vec::new();
        let counters = loop {
            if self.trial.stop.load(Ordering::Relaxed) {
                return Err(failed("the check was stopped".into()));
            }
            if bytes.len() > MAX_OUTPUT {
                return Err(failed(format!("it wrote more than {} MiB; use a lower --limit", MAX_OUTPUT >> 20)));
            }

            if !input.is_empty() {
                let taken = session.exchange(input, &mut bytes)?;
                input = &input[taken..];
            } else if let Some(counters) = session.finish(&mut bytes)? {
                break counters;
            }
        };

        let bad_records = session.bad_records();
        if let Some(bad) = bad_records.get(attempt.skip_bad_records as usize) {
            return Err(failed(format!("bad record: {}", bad.reason)));
        }
        if self.text.is_some() && bytes.last().is_some_and(|last| *last != b'\n') {
            bytes.push(b'\n');
        }
        Ok(Produced { bytes, counters })
    }
}

/// The key of a line for a combiner or a reducer.
fn key<'l>(line: &'l [u8], text: &Text) -> &'l [u8] {
    let PairSeparator(Some(separator)) = &text.pair_separator else { return line };
    let fields = [&text.mapped, &text.reduced].into_iter().filter(|fields| fields.separator == *separator);
    let separators_in_key = fields.map(|fields| fields.keys.saturating_sub(1)).max().unwrap_or(0);

    let mut separators = memchr::memmem::find_iter(line, separator);
    let end = separators.nth(separators_in_key as usize).unwrap_or(line.len());
    &line[..end]
}
