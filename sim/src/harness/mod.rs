//! A job under test. [`Test::check`] looks for mistakes in its functions on one machine (`local`), and then runs it on
//! simulated clusters with faults. The simulator's own workload is a list of such tests (`apps`).

mod local;
mod paths;
mod sweep;

use std::collections::BTreeMap;
use std::fmt::{self, Write as _};
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use gristmill_engine::dataset::input_name;
use gristmill_engine::registry::Entry;
use gristmill_engine::shrink::smallest;

use crate::parallel::first_failing;
use crate::plan::{Fault, Plan, Timed, tree};
use crate::run::{Outcome, run_workload};
use crate::workload::Workload;

/// Default seeds of a test.
const SEEDS: Range<u64> = 0..50;
/// Maximum number of runs spent on shrinking a failure.
const SHRINKING_RUNS: usize = 200;
/// Length of the period in which faults may begin, in milliseconds. A run ends earlier if its job does.
const TIME_MS: u32 = 300_000;
/// Longest time from the beginning of a step to a random fault, in milliseconds.
const FAULT_DELAY_MS: u32 = 400;

/// The contents of input files by their names, which are `in/INPUT/NUMBER`. If an input is a path, `INPUT` is a name
/// derived from the path.
pub type Files = BTreeMap<String, Arc<Vec<u8>>>;

/// A job, its inputs, and the faults that it must survive.
///
/// ```
/// # use gristmill_engine::dataset as gristmill;
/// use gristmill::read_text;
/// use gristmill_sim::{Fault, Target, Test};
///
/// let counts = read_text("text").split(char::is_whitespace).count_by_value();
/// let test = Test::new(counts).input("text", "to be or\nnot to be\n").seeds(0..3);
/// assert_eq!(test.check(), ["be\t2", "not\t1", "or\t1", "to\t2"]);
/// test.in_step(1, Fault::kill(Target::Leader)).check();
/// ```
#[derive(Clone)]
#[must_use = "a test does nothing without check"]
pub struct Test {
    pub(crate) entry: Entry,
    pub(crate) arguments: Vec<String>,
    /// The files of each input.
    pub(crate) inputs: BTreeMap<String, Vec<Arc<Vec<u8>>>>,
    /// The paths that were given as inputs.
    paths: Vec<PathBuf>,
    /// The input format in the job's spec when it runs on a cluster; empty for the app's default.
    pub(crate) format: &'static str,
    pub(crate) encoding: &'static str,
    pub(crate) skip_bad_records: u64,
    pub(crate) reference: Option<Arc<Reference>>,
    seeds: Range<u64>,
    script: Vec<(usize, Fault)>,
}

type Reference = dyn Fn(&Files) -> Expected + Send + Sync;

/// The expected result of a job. Build it with `collect` from the lines of the output, in any order.
#[derive(Clone, Debug, Default)]
pub struct Expected {
    /// The output's lines, sorted by their bytes; `None` if they cannot be predicted.
    pub(crate) lines: Option<Vec<String>>,
    pub(crate) order: Order,
    pub(crate) bad_records: u64,
    /// Expected values of some of the map counters.
    pub(crate) counters: BTreeMap<&'static str, i64>,
    /// The expected output of some of the job's steps, as sorted lines, by step name.
    pub(crate) steps: BTreeMap<String, Vec<String>>,
    /// The side files that the job's tasks must write to the output folder, by name.
    pub(crate) side_files: BTreeMap<String, Vec<u8>>,
    /// The largest number of values of any key. Only set for apps that do not combine values.
    pub(crate) most_values: Option<u64>,
    /// Substring of an error with which the job is allowed to fail.
    pub(crate) excuse: Option<&'static str>,
}

/// How an output must be sorted: not at all, within each part, or across all parts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Order {
    #[default]
    None,
    EachPart,
    Whole,
}

impl<S: Into<String>> FromIterator<S> for Expected {
    fn from_iter<I: IntoIterator<Item = S>>(lines: I) -> Self {
        let mut lines = Vec::from_iter(lines.into_iter().map(Into::into));
        lines.sort_unstable();
        Self { lines: Some(lines), ..Self::default() }
    }
}

/// A multi-line description of why a test failed.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Failure(String);

impl fmt::Debug for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Test {
    /// Tests a [`Dataset`](gristmill_engine::dataset::Dataset), or the [`Entry`] of any app whose output is lines.
    pub fn new(job: impl Into<Entry>) -> Self {
        Self {
            entry: job.into(),
            arguments: Vec::new(),
            inputs: BTreeMap::new(),
            paths: Vec::new(),
            format: "",
            encoding: "",
            skip_bad_records: 0,
            reference: None,
            seeds: SEEDS,
            script: Vec::new(),
        }
    }

    /// Adds command-line arguments for the app.
    pub fn args<S: Into<String>>(mut self, arguments: impl IntoIterator<Item = S>) -> Self {
        self.arguments.extend(arguments.into_iter().map(Into::into));
        self
    }

    /// Adds a file to an input. `name` is a path that a dataset reads, or the input's name in a job with steps. For
    /// other jobs, any name will do. If you add no file for a path that the dataset reads, the test reads the real
    /// files at that path.
    pub fn input(mut self, name: &str, content: impl AsRef<[u8]>) -> Self {
        self.paths.push(name.into());
        let files = self.inputs.entry(input_name(name.as_ref())).or_default();
        files.push(Arc::new(content.as_ref().into()));
        self
    }

    /// Lets the job skip this many bad records.
    pub fn skip_bad_records(self, most: u64) -> Self {
        Self { skip_bad_records: most, ..self }
    }

    /// Compares the outputs with the result of a reference implementation, instead of with the job's own run on one
    /// machine.
    pub fn reference(self, expected: impl Fn(&Files) -> Expected + Send + Sync + 'static) -> Self {
        Self { reference: Some(Arc::new(expected)), ..self }
    }

    /// Runs one cluster for each of these seeds; by default 0 to 49. A seed determines the size of the cluster, the
    /// engine's limits, the faults, and all timing.
    pub fn seeds(self, seeds: Range<u64>) -> Self {
        Self { seeds, ..self }
    }

    /// Injects a fault when the first task of a step is assigned. Steps are numbered from 1, and a job without steps
    /// has only step 1. A test with such faults has three masters, and no random faults.
    pub fn in_step(mut self, step: usize, fault: Fault) -> Self {
        self.script.push((step, fault));
        self
    }

    /// Runs the test on all cores. Returns the lines of the output, sorted by their bytes.
    ///
    /// Outputs are equal if they have the same lines in any order. Floats may differ in their last digit, or by a billionth.
    ///
    /// # Panics
    /// With the [`Failure`] of [`Test::try_check`].
    #[track_caller]
    pub fn check(&self) -> Vec<String> {
        match self.try_check() {
            Ok(lines) => lines,
            Err(failure) => panic!("{failure}"),
        }
    }

    /// Like [`Test::check`], but returns the failure instead of panicking.
    ///
    /// # Errors
    /// If a function is wrong, the error names it and the smallest input that shows the mistake. If a cluster run
    /// fails, the error names the first failing seed and the fewest faults that reproduce the failure.
    pub fn try_check(&self) -> Result<Vec<String>, Failure> {
        self.with_all_inputs(Self::check_inputs)
    }

    /// Runs `check` on a copy of this test that has the files of all its paths.
    fn with_all_inputs<T>(&self, check: impl FnOnce(&Self) -> Result<T, Failure>) -> Result<T, Failure> {
        let test = self.clone().with_files_of_paths().map_err(Failure)?;
        check(&test).map_err(|Failure(text)| Failure(self.with_original_paths(text)))
    }

    /// [`Test::try_check`] for a test that has all its inputs.
    fn check_inputs(&self) -> Result<Vec<String>, Failure> {
        let steps = self.steps().map_err(Failure)?.map_or(1, |graph| graph.steps.len());
        if let Some((step, _)) = self.script.iter().find(|(step, _)| !(1..=steps).contains(step)) {
            return Err(Failure(format!("a fault waits for step {step}, but the job's steps are 1 to {steps}")));
        }

        let expected = self.check_locally().map_err(Failure)?;
        let lines = expected.lines.clone().unwrap_or_default();
        let workload = &Workload::of_test(self.clone().reference(move |_| expected.clone()));
        let run = |seed, plan: &Plan| run_workload(seed, plan, workload);
        let fails = |seed: &u64| !run(*seed, &self.plan(*seed, steps)).violations.is_empty();
        let Some(seed) = first_failing(self.seeds.clone(), fails) else {
            return Ok(lines);
        };

        let plan = self.plan(seed, steps);
        let run_with = |faults: &[Timed]| run(seed, &Plan { faults: faults.into(), ..plan.clone() });
        let needed = smallest(plan.faults.clone(), SHRINKING_RUNS, |faults| !run_with(faults).violations.is_empty());

        let headline =
            format!("the job fails on the cluster of seed {seed}; repeat it with .seeds({seed}..{})", seed + 1);
        let faults = format!("the {} of its {} faults that are needed", needed.len(), plan.faults.len());
        Err(describe_failure(headline, &faults, &run_with(&needed)))
    }

    /// Builds the plan for `seed`. The cluster and the faults come from the seed's random plan, but a single user
    /// submits just this job, and each fault is tied to the start of one of the job's steps.
    fn plan(&self, seed: u64, steps: usize) -> Plan {
        let swarm = true;
        let large = false;
        let drawn = tree(seed, swarm, large).current();

        let timed = |step, after, fault| Timed { at: 0, fault: Fault::InStep { step, after, fault: Box::new(fault) } };
        let random = |Timed { at, fault }| {
            // Both the step and the delay are derived from the fault's random time.
            let step = 1 + at as usize % steps;
            let delay_ms = at / 7 % FAULT_DELAY_MS;
            timed(step, delay_ms, fault)
        };
        let (masters, faults) = if self.script.is_empty() {
            (drawn.masters, drawn.faults.iter().cloned().map(random).collect())
        } else {
            (3, self.script.iter().cloned().map(|(step, fault)| timed(step, 0, fault)).collect())
        };

        Plan {
            masters,
            faults,
            users: 1,
            jobs: 1,
            time: TIME_MS,
            knobs: true,
            age: 0,
            quota: 0,
            cores: 0,
            rivals: false,
            steps: false,
            is_old: false,
            writer: false,
            auditor: false,
            ..drawn
        }
    }

    /// The folders of its inputs in the store.
    pub(crate) fn folders(&self) -> impl Iterator<Item = String> {
        self.inputs.keys().map(|input| format!("in/{input}/"))
    }

    pub(crate) fn files(&self) -> Files {
        let files = self.folders().zip(self.inputs.values()).flat_map(|(folder, files)| {
            files.iter().enumerate().map(move |(n, content)| (file_name(&folder, n), content.clone()))
        });
        files.collect()
    }

    /// Bytes of all its inputs.
    pub(crate) fn bytes(&self) -> u64 {
        self.inputs.values().flatten().map(|content| content.len() as u64).sum()
    }
}

/// The name of a file in an input's folder. Its number is padded with zeros, so that listings have the files in order.
pub(crate) fn file_name(folder: &str, number: usize) -> String {
    format!("{folder}{number:05}")
}

impl fmt::Debug for Test {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.entry.name())?;
        for word in self.arguments.iter().cloned().chain(self.folders()) {
            write!(f, " {word}")?;
        }
        Ok(())
    }
}

/// Describes a failed run for the user: `headline`, the violations, and the events of the run with these `faults`.
fn describe_failure(headline: String, faults: &str, outcome: &Outcome) -> Failure {
    let mut text = headline;
    for violation in &outcome.violations {
        _ = write!(text, "\n  {}", violation.what);
    }

    _ = write!(text, "\nwhat happens with {faults}:");
    for event in &outcome.events {
        _ = write!(text, "\n{event}");
    }
    Failure(text)
}
