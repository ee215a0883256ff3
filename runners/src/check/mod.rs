//! `check`: finds mistakes in a job of Python functions or scripts that make its result depend on how it is run.
//!
//! The engine runs the whole job over a sample of its input, many times. Each of the `probes` compares two runs that
//! differ in how one function is called, so a difference identifies the faulty function. Only the job's final results
//! are compared, because intermediate records may legitimately differ: a mapper may aggregate, and a step may pass on
//! lists in any order. If the results differ, the sample is shrunk to the fewest records that still show the
//! difference, and `report` prints those records.
//!
//! The job is built only once. Before each run, the run's settings and records are stored in a shared `Trial`, where
//! the job's runner reads them.

mod probes;
mod report;

use std::io::{self, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use gristmill_engine::error::{Error, Message};
use gristmill_engine::input::{Input, Source};
use gristmill_engine::job::{Context, Target};
use gristmill_engine::mem::digest::Digest;
use gristmill_engine::registry::Entry;
use gristmill_engine::shrink;
use gristmill_engine::sync::lock;

use crate::trial::sample::{MAX_TASKS, Record, Sample};
use crate::trial::{Function, FunctionId, Run, Trial, Variation};
use crate::{python, streaming};
use probes::{AGAIN, PROBES, Probe};

/// Default number of records of each input in the sample.
pub const DEFAULT_LIMIT: u64 = 1000;
/// Maximum number of smaller inputs to try while shrinking the sample. Each try takes two runs.
const MAX_SHRINKS: usize = 200;
/// Time limit for shrinking the sample. It matters for jobs that start slowly.
const MAX_SHRINKING: Duration = Duration::from_secs(120);

/// Something that a job may depend on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Allowed {
    /// The order of a key's values
    Order,
    /// Each file being one map task
    Splits,
}

/// The result of a check.
pub enum Verdict {
    /// All runs had the same result.
    Passed {
        /// Number of records in the sample.
        records: u64,
        /// Number of times that the job was run over the sample.
        runs: u64,
        /// Number of lines of the result.
        lines: u64,
    },
    /// The report of the first mistake, in several lines.
    Mistake(String),
}

/// Runs the checked job once. The first argument has a list of files for each named input. The context has a single
/// thread.
pub type RunJob<'r> = dyn Fn(Vec<Vec<Input>>, Target, &Context<'_>) -> Result<(), Error> + 'r;

/// The check of one job.
pub struct Check(Arc<Trial>);

impl Check {
    /// Creates a check, which ends early once `stop` is set.
    pub fn new(stop: &'static AtomicBool) -> Self {
        Self(Arc::new(Trial {
            stop,
            functions: Default::default(),
            sample: Mutex::default(),
            run: Mutex::default(),
            needs_new_interpreter: AtomicBool::new(false),
        }))
    }

    /// The apps that can be checked. One of them must build the job for [`Check::run`].
    pub fn apps(&self) -> [Entry; 2] {
        [python::entry_with(None, Some(self.0.clone())), streaming::entry_with(None, Some(self.0.clone()))]
    }

    /// Checks the job on the first `limit` records of each of its `inputs`.
    ///
    /// # Errors
    /// Fails if the inputs cannot be read or have no records, or if an ordinary run over the sample fails.
    pub fn run(
        &self,
        job: &RunJob<'_>,
        mut inputs: Vec<Vec<Input>>,
        (limit, allowed): (u64, &[Allowed]),
        context: &Context<'_>,
    ) -> Result<Verdict, Error> {
        let trial = &*self.0;
        let count = inputs.len();
        for files in &mut inputs {
            files.truncate(MAX_TASKS);
        }

        *lock(&trial.sample) = Sample::new(usize::try_from(limit).unwrap_or(usize::MAX));
        job(inputs, Target::Writer(Box::new(io::sink())), context)?;
        let sample = std::mem::take(&mut *lock(&trial.sample));
        if sample.records.is_empty() {
            return Err(Error::Usage("the input has no records to check the job with".into()));
        }

        // Discard the code's messages, because every run would repeat them.
        let context = Context { observer: &(), ..*context };
        Search { trial, job, context, sample: &sample, inputs: count }.verdict(allowed)
    }
}

/// The outcome of one run of the job.
struct Outcome {
    /// The output, or the failure of the code.
    output: Result<String, Error>,
    /// See [`Run::outputs`].
    tasks: Vec<(FunctionId, Digest)>,
}

impl Outcome {
    /// The function of the first task whose output differs.
    fn first_differing_function(&self, other: &Self) -> Option<FunctionId> {
        let mut task_pairs = self.tasks.iter().zip(&other.tasks);
        let ((function, _), _) = task_pairs.find(|(task, other_task)| task != other_task)?;
        Some(*function)
    }
    fn differs_from(&self, other: &Self) -> bool {
        match (&self.output, &other.output) {
            (Ok(output), Ok(other)) => !gristmill_engine::job::results::are_same(output, other),
            (result, other) => result.is_ok() != other.is_ok(),
        }
    }
}

/// The search for a mistake in a sample.
struct Search<'s> {
    trial: &'s Trial,
    job: &'s RunJob<'s>,
    context: Context<'s>,
    sample: &'s Sample,
    /// Number of the job's named inputs.
    inputs: usize,
}

impl Search<'_> {
    fn verdict(&self, allowed: &[Allowed]) -> Result<Verdict, Error> {
        let all_records: Vec<_> = self.sample.records.iter().collect();
        let plain_output = self.run(Variation::PLAIN, &all_records)?.output?;
        let lines = plain_output.lines().count() as u64;
        let probes = self.probes(allowed);

        let mut runs = 1;
        let mut reference = None;
        for (probe, function) in probes {
            let [first, second] = variations(probe, function);
            // Consecutive probes usually have the same first run, so reuse its outcome.
            let expected = match reference.take() {
                Some((variation, outcome)) if variation == first => outcome,
                _ => {
                    runs += 1;
                    self.run(first, &all_records)?
                }
            };

            runs += 1;
            let actual = self.run(second, &all_records)?;
            if expected.differs_from(&actual) {
                return self.report(probe, function, [expected, actual]).map(Verdict::Mistake);
            }
            reference = Some((first, expected));
        }
        Ok(Verdict::Passed { records: all_records.len() as u64, runs, lines })
    }

    /// The probes to run, each with the function that it varies.
    fn probes(&self, allowed: &[Allowed]) -> Vec<(&'static Probe, Option<FunctionId>)> {
        let mut probes = vec![(&AGAIN, None)];
        for probe in &PROBES {
            let is_disabled = probe.allowed_by().is_some_and(|dependency| allowed.contains(&dependency));
            if is_disabled {
                continue;
            }

            for function in self.functions() {
                if probe.applies_to(function) {
                    probes.push((probe, Some(function.id)));
                }
            }
        }
        probes
    }

    fn functions(&self) -> &[Function] {
        self.trial.functions.get().map_or(&[], Vec::as_slice)
    }

    /// Shrinks the sample and describes the mistake. `outcomes` holds the differing outcomes of the probe's runs.
    fn report(
        &self,
        mut probe: &Probe,
        mut function: Option<FunctionId>,
        mut outcomes: [Outcome; 2],
    ) -> Result<String, Error> {
        let all_records: Vec<_> = self.sample.records.iter().collect();
        let mut runs = variations(probe, function);
        if function.is_some() {
            // Code that reads the clock may have passed the `AGAIN` probe only because both runs saw the same time.
            // Repeat that probe before blaming this function.
            let again = self.run(runs[0], &all_records)?;
            if again.differs_from(&outcomes[0]) {
                probe = &AGAIN;
                function = None;
                runs[1] = runs[0];
                outcomes[1] = again;
            }
        }

        let begun = Instant::now();
        let mut error = None;
        let records = shrink::smallest(all_records, MAX_SHRINKS, |records| {
            if records.is_empty() || error.is_some() || begun.elapsed() > MAX_SHRINKING {
                return false;
            }

            let smaller = match self.run_both(runs, records) {
                Ok(smaller) => smaller,
                Err(e) => {
                    error = Some(e);
                    return false;
                }
            };

            // If a run succeeds on one input and fails on the other, the smaller input shows a different problem, so
            // reject it.
            let is_alike = smaller.iter().zip(&outcomes).all(|(new, old)| new.output.is_ok() == old.output.is_ok());
            let [first, second] = &smaller;
            let fails = is_alike && first.differs_from(second);
            if fails {
                outcomes = smaller;
            }
            fails
        });

        if let Some(error) = error {
            return Err(error);
        }

        let [first, second] = &outcomes;
        let function = function.or_else(|| first.first_differing_function(second));
        let culprit = self.functions().iter().find(|candidate| Some(candidate.id) == function);
        let name = culprit.map_or("the job", |culprit| &culprit.name);
        Ok(report::text(name, probe, self.sample, &records, &outcomes))
    }

    fn run_both(&self, [first, second]: [Variation; 2], records: &[&Record]) -> Result<[Outcome; 2], Error> {
        let first = self.run(first, records)?;
        let second = self.run(second, records)?;
        Ok([first, second])
    }

    /// Runs the job over some records, with new processes.
    fn run(&self, variation: Variation, records: &[&Record]) -> Result<Outcome, Error> {
        let tasks = self.sample.tasks(records, self.inputs);
        // Give the engine one empty placeholder file per map task. The trial's runner then feeds each task its records
        // from the sample.
        let empty =
            Input { path: "/dev/null".into(), len: 0, compression: None, source: Source::Memory(Arc::default()) };
        let inputs = tasks.iter().map(|tasks| vec![empty.clone(); tasks.len().max(1)]).collect();
        let run = Arc::new(Run { variation, tasks, outputs: Mutex::default() });
        let output = Collected::default();
        *lock(&self.trial.run) = Some(run.clone());
        self.trial.needs_new_interpreter.store(true, Ordering::Relaxed);

        let target = Target::Writer(Box::new(output.clone()));
        let result = (self.job)(inputs, target, &self.context);
        let output = match result {
            _ if self.trial.stop.load(Ordering::Relaxed) => return Err(Error::Interrupted),
            Ok(()) => Ok(String::from_utf8_lossy(&lock(&output.0)).into_owned()),
            Err(Error::Code(mut failed)) => {
                // The location would name the empty placeholder input.
                failed.place = Message::default();
                Err(Error::Code(failed))
            }
            Err(e) => return Err(e),
        };

        let tasks = std::mem::take(&mut *lock(&run.outputs));
        Ok(Outcome { output, tasks })
    }
}

/// The settings of a probe's two runs, applied to `function`.
fn variations(probe: &Probe, function: Option<FunctionId>) -> [Variation; 2] {
    probe.runs.map(|(run, _)| if run == Variation::PLAIN { run } else { Variation { function, ..run } })
}

/// The output of a run.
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
