//! Runs a test's job on one machine, and checks that it always gives the same result. It uses the engine's
//! [audit](Job::audit) of each function, and whole runs with small chunks, parts and memory.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io::{self, Write};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};

use gristmill_cluster::node::env::Apps;
use gristmill_engine::error::Error;
use gristmill_engine::input::{Input, Source};
use gristmill_engine::job::results::{are_same, only_in};
use gristmill_engine::job::{Context, Job, Mistake, Options, Target};
use gristmill_engine::registry;
use gristmill_engine::shrink::smallest;
use gristmill_engine::steps::Graph;
use gristmill_engine::steps::local::LocalJob;
use gristmill_engine::sync::lock;

use super::{Expected, SHRINKING_RUNS, Test, file_name};
use crate::knobs;
use crate::world::Inline;

/// Number of extra runs of the job with shrunk limits (knobs). Each must give the same result as the normal run.
const VARIED_RUNS: u64 = 8;
/// Maximum number of lines of an input or result that an error message quotes.
const SHOWN_LINES: usize = 12;
/// The knob seed of a run with the default limits.
const DEFAULT_LIMITS: Option<u64> = None;

/// Evidence that the job gives two different results for the same input.
struct Finding {
    /// The faulty function, or the candidates if the audit is not certain.
    suspects: Vec<Mistake>,
    results: [String; 2],
}

impl Test {
    /// The job's steps, if it has some.
    pub(crate) fn steps(&self) -> Result<Option<Graph>, String> {
        self.job().map(|job| job.graph())
    }

    fn job(&self) -> Result<Box<dyn Job>, String> {
        let apps = Apps::new([self.entry.clone()], "");
        let job = apps.job(self.entry.name(), &self.arguments, registry::Files::Here)?;
        match job.output_format() {
            Some(_) => Err("a test compares lines; leave --output-format out".into()),
            None => Ok(job),
        }
    }

    /// Returns the job's result, or an error message if the job fails, gives different results, or disagrees with its
    /// reference.
    pub(crate) fn check_locally(&self) -> Result<Expected, String> {
        if self.inputs.is_empty() {
            return Err("the test has no input; add one with .input(NAME, CONTENT)".into());
        }
        if let Some(finding) = self.find()? {
            return Err(self.explain(finding));
        }

        let names = Vec::from_iter(self.files().into_keys());
        let side_files = self.job()?.tasks().into_iter().flat_map(|tasks| tasks.extra_files(&names)).collect();
        let actual = Expected { side_files, ..self.run(DEFAULT_LIMITS)? };
        let Some(reference) = &self.reference else { return Ok(actual) };
        let expected = Expected { lines: reference(&self.files()).lines, ..actual.clone() };
        let results = [&actual, &expected].map(text_of);
        if !are_same(&results[0], &results[1]) {
            let differences = differences(["the job", "the reference"], &results);
            return Err(format!("the job disagrees with its reference{differences}"));
        }
        Ok(expected)
    }

    fn find(&self) -> Result<Option<Finding>, String> {
        // Audit first, because a function that keeps state may misbehave only in its first call. Errors of the audit
        // are ignored: the run below then fails too, with a better message.
        let audit = || self.with_job(|job, inputs, options, context| job.audit(&inputs, options, context));
        let mut suspects = match catch_unwind(AssertUnwindSafe(audit)) {
            Ok(Ok(suspects)) => suspects,
            Ok(Err(_)) | Err(_) => Vec::new(),
        };

        let certain = suspects.pop_if(|last| last.is_certain);
        if let Some(certain) = certain {
            return Ok(Some(Finding { results: certain.results.clone(), suspects: vec![certain] }));
        }

        let usual = text_of(&self.run(DEFAULT_LIMITS)?);
        for seed in 0..VARIED_RUNS {
            let varied = match self.run(Some(seed)) {
                Ok(result) => text_of(&result),
                Err(message) => message,
            };
            if !are_same(&usual, &varied) {
                return Ok(Some(Finding { suspects, results: [usual, varied] }));
            }
        }
        Ok(None)
    }

    /// Runs the job once. `knobs` is the seed from which shrunk limits are drawn, or `None` for the default limits.
    fn run(&self, knobs: Option<u64>) -> Result<Expected, String> {
        let output = Collected::default();
        let run = |job: &dyn Job, inputs: Vec<Vec<Input>>, options: &Options, context: &Context<'_>| {
            let app = self.entry.name();
            let target = Target::Writer(Box::new(output.clone()));
            match &job.steps(options, context)? {
                Some(steps) => LocalJob { app, steps, inputs, options, keep: None }.run(target, context),
                None => job.run(app, inputs.concat(), options, target, context),
            }
        };

        let (summary, _) = knobs::with(knobs, self.bytes(), || self.with_job(run));
        let bad_records = summary?.bad_records;
        let text = String::from_utf8_lossy(&lock(&output.0)).into_owned();
        if !text.is_empty() && !text.ends_with('\n') {
            return Err("a test compares lines, but the job's output does not end with a line feed".into());
        }
        Ok(Expected { bad_records, ..text.split_terminator('\n').collect() })
    }

    /// Calls `work` with a new job and the files of each of its inputs.
    fn with_job<R>(
        &self,
        work: impl FnOnce(&dyn Job, Vec<Vec<Input>>, &Options, &Context<'_>) -> Result<R, Error>,
    ) -> Result<R, String> {
        let mut named = BTreeMap::new();
        for ((name, files), folder) in self.inputs.iter().zip(self.folders()) {
            let in_memory = |(number, content): (usize, &Arc<Vec<u8>>)| {
                let path = file_name(&folder, number).into();
                let len = content.len() as u64;
                Input { path, len, compression: None, source: Source::Memory(content.clone()) }
            };
            let inputs: Vec<Input> = files.iter().enumerate().map(in_memory).collect();
            named.insert(name.clone(), inputs);
        }

        let job = self.job()?;
        let inputs = match job.graph() {
            Some(graph) => graph.assign(named, Vec::new())?,
            None => named.into_values().collect(),
        };
        let options = Options { skip_bad_records: self.skip_bad_records, ..Options::default() };
        let context = Context { exec: &Inline, observer: &(), stop: &AtomicBool::new(false) };
        work(&*job, inputs, &options, &context).map_err(|e| format!("the job fails on one machine: {e}"))
    }

    /// Describes a finding, after shrinking the input to the fewest lines that still reproduce it.
    fn explain(&self, mut finding: Finding) -> String {
        let files = Vec::from_iter(self.inputs.values().flatten());
        let lines = files.iter().enumerate().flat_map(|(n, file)| match str::from_utf8(file) {
            Ok(text) => text.split_inclusive('\n').map(|line| (n, line.as_bytes())).collect(),
            Err(_) => vec![(n, &file[..])],
        });
        let with_lines = |lines: &[(usize, &[u8])]| {
            let mut test = self.clone();
            for (number, file) in test.inputs.values_mut().flatten().enumerate() {
                let file_lines = lines.iter().filter(|(file_number, _)| *file_number == number);
                *file = Arc::new(file_lines.flat_map(|(_, line)| *line).copied().collect());
            }
            test
        };

        let certain = |finding: &Finding| finding.suspects.first().filter(|first| first.is_certain).map(describe);
        let wanted = certain(&finding);
        let needed = smallest(lines.collect(), SHRINKING_RUNS, |lines| match with_lines(lines).find() {
            Ok(Some(found)) if certain(&found) == wanted => {
                finding = found;
                true
            }
            _ => false,
        });
        let mut text = match &finding.suspects[..] {
            [] => "the result of the job depends on how its input is divided".into(),
            [only] => describe(only),
            several => {
                let mut text = "the job has two results, because one of these".to_string();
                for suspect in several {
                    _ = write!(text, "\n  {}", describe(suspect));
                }
                text
            }
        };

        let shrunk_files = with_lines(&needed).files();
        for (name, content) in shrunk_files.iter().filter(|(_, content)| !content.is_empty()) {
            text += &quoted(&format!("with this as {name}"), String::from_utf8_lossy(content).lines());
        }
        text + &differences(["one result", "another"], &finding.results)
    }
}

fn describe(Mistake { function, what, .. }: &Mistake) -> String {
    format!("{function} {what}")
}

fn text_of(expected: &Expected) -> String {
    expected.lines.iter().flatten().flat_map(|line| [line, "\n"]).collect()
}

/// Quotes the lines of each result that the other result lacks.
fn differences(labels: [&str; 2], results: &[String; 2]) -> String {
    let [first_label, second_label] = labels;
    let [first, second] = results;
    let only_first = quoted(&format!("only {first_label} has"), only_in(first, second));
    let only_second = quoted(&format!("only {second_label} has"), only_in(second, first));
    only_first + &only_second
}

fn quoted<'l>(title: &str, mut lines: impl Iterator<Item = &'l str>) -> String {
    let mut text = format!("\n{title}:");
    let mut shown = 0;
    for line in lines.by_ref().take(SHOWN_LINES) {
        _ = write!(text, "\n    {line}");
        shown += 1;
    }
    if shown == 0 {
        return text + " nothing";
    }

    let more = lines.count();
    if more > 0 {
        _ = write!(text, "\n    and {more} more");
    }
    text
}

/// A writer that collects a job's output in memory. Clones share the buffer.
#[derive(Clone, Default)]
struct Collected(Arc<Mutex<Vec<u8>>>);

impl Write for Collected {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        lock(&self.0).write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
