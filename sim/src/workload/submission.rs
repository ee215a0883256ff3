//! Jobs that users submit: several apps over large, tiny, skewed, empty and missing inputs, alone or with a follow-up
//! job.

use std::collections::BTreeMap;
use std::fmt;

use gristmill_proto::v1 as api;
use rand_pcg::Pcg64Mcg;

use crate::random::below;
use crate::reference::{App, COUNTED};

/// Bytes of input per map task.
const MAP_TASK: u64 = 64 << 10;

/// The phases that a job runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Phases {
    Both,
    /// Only the map phase: the output consists of segments.
    Map,
    /// Only the reduce phase: the input is another job's segments.
    Reduce,
}

/// The correct result of a job.
pub(crate) struct Expected {
    /// All output lines, sorted by their bytes.
    pub(crate) lines: Vec<String>,
    /// Number of bad records that the job must skip.
    pub(crate) bad_records: usize,
}

/// Cache key for [`Submission::expected`]: app, app of the previous job, inputs, and whether the job only reduces.
pub(crate) type ExpectedKey = (App, Option<App>, Vec<String>, bool);

/// A job that a user submits.
#[derive(Debug, Clone)]
pub(crate) struct Submission {
    pub(crate) app: App,
    pub(crate) phases: Phases,
    /// App of the previous job, if this job reads that job's output; `None` if it reads the inputs.
    before: Option<App>,
    /// Inputs of this job, or of the previous one.
    inputs: Vec<String>,
    pub(crate) output: String,
    /// Whether it may replace an existing output.
    pub(crate) overwrite: bool,
    /// Number of bad records that it may skip.
    pub(crate) skip: u64,
    reducers: u32,
    priority: i32,
    /// Its follow-up job.
    pub(crate) then: Option<Box<Self>>,
}

impl Submission {
    pub(crate) fn of(random: &mut Pcg64Mcg, user: &str, n: u8) -> Self {
        let mut roll = |n: u64| below(random, n);
        let app = match roll(10) {
            0 => App::Grep(["mill", "w1", "xyzzy"][roll(3) as usize].into()),
            1 => App::Sort,
            2 => App::Distinct,
            3 => App::Index,
            4..=6 => App::RunIds,
            7 => App::CountWithout(["mill", "w1", "xyzzy"][roll(3) as usize].into()),
            _ => App::WordCount,
        };
        let inputs: Vec<String> = match roll(6) {
            0 => vec!["in/tiny".into()],
            1 => vec!["in/void".into()],
            2 => vec!["in/small".into(), "in/skewed".into()],
            3 if roll(3) == 0 => vec!["in/absent".into()],
            _ => vec!["in/".into()],
        };
        // Some jobs compete for the same output name.
        let output = match roll(4) {
            0 => "out/shared".to_string(),
            _ => format!("out/{user}-{n}"),
        };
        let skip = if roll(4) == 0 { 0 } else { 100_000 };
        let submission = Self {
            app,
            phases: Phases::Both,
            before: None,
            inputs,
            output,
            overwrite: roll(3) == 0,
            skip,
            reducers: roll(4) as u32,
            priority: roll(3) as i32,
            then: None,
        };
        // A follow-up job reads this output, so no other job may replace it.
        let read = format!("out/{user}-{n}");
        let output = if submission.output == read { format!("{read}-then") } else { submission.output.clone() };
        match roll(6) {
            0 => {
                let reduce = Self { phases: Phases::Reduce, output, ..submission.clone() };
                Self { phases: Phases::Map, output: read, then: Some(Box::new(reduce)), ..submission }
            }
            1 if submission.app != App::RunIds => {
                let app = [App::Sort, App::WordCount, App::Distinct, App::Grep("w1".into())][roll(4) as usize].clone();
                let then = Self { app, before: Some(submission.app.clone()), output, ..submission.clone() };
                Self { output: read, then: Some(Box::new(then)), ..submission }
            }
            _ => submission,
        }
    }

    /// A job of [`App::WordChain`] with the same outputs. It keeps a follow-up job that reads its lines.
    pub(super) fn with_steps(self, random: &mut Pcg64Mcg) -> Self {
        let linked = ["in/small", "in/small", "in/skewed", "in/void"][below(random, 4) as usize];
        let inputs = vec![COUNTED.to_string(), linked.into()];
        let then = self.then.filter(|then| then.before.is_some());
        let then = then.map(|then| Box::new(Self { before: Some(App::WordChain), inputs: inputs.clone(), ..*then }));
        Self { app: App::WordChain, phases: Phases::Both, inputs, skip: 0, then, ..self }
    }

    /// Whether the reference knows the lines of its output. Invariant 6 checks [`App::RunIds`]; segments are checked
    /// through the jobs that read them.
    pub(crate) fn is_predictable(&self) -> bool {
        self.app != App::RunIds && self.phases != Phases::Map
    }

    /// The same job without a follow-up, replacing the output of `other`.
    pub(crate) fn replacing(self, other: &Self) -> Self {
        Self { phases: Phases::Both, output: other.output.clone(), overwrite: true, then: None, ..self }
    }

    /// Its output name and those of its follow-up jobs.
    pub(crate) fn claims(&self) -> impl Iterator<Item = &str> {
        std::iter::successors(Some(self), |submission| submission.then.as_deref())
            .map(|submission| submission.output.as_str())
    }

    /// The request that submits it.
    pub(crate) fn spec(&self) -> api::JobSpec {
        let (name, arguments) = self.app.command();
        let input_names = if self.app == App::WordChain { vec!["counted".into(), "linked".into()] } else { Vec::new() };
        let phase = match self.phases {
            Phases::Both => api::Phase::Unspecified,
            Phases::Map => api::Phase::Map,
            Phases::Reduce => api::Phase::Reduce,
        };
        let follows = self.before.is_some() || self.phases == Phases::Reduce;
        api::JobSpec {
            app: Some(api::App { name: name.into(), arguments, ..Default::default() }),
            inputs: if follows { Vec::new() } else { self.inputs.clone() },
            input_names,
            output: self.output.clone(),
            reducers: self.reducers,
            map_task_bytes: MAP_TASK,
            overwrite: self.overwrite,
            priority: self.priority,
            skip_bad_records: self.skip,
            phase: phase.into(),
            then: self.then.as_ref().map(|then| Box::new(then.spec())),
            ..Default::default()
        }
    }

    /// The texts, out of all inputs, that this job or the previous one reads.
    pub(crate) fn texts(&self, all: &BTreeMap<String, String>) -> BTreeMap<String, String> {
        let named = |name: &str| {
            self.inputs.iter().any(|input| name == input || (input.ends_with('/') && name.starts_with(input)))
        };
        all.iter().filter(|(name, _)| named(name)).map(|(name, text)| (name.clone(), text.clone())).collect()
    }

    /// Input of this job, if the first job of the sequence reads `texts`.
    fn read(&self, texts: BTreeMap<String, String>) -> BTreeMap<String, String> {
        match &self.before {
            Some(before) => {
                let lines = before.lines(&texts).into_iter().map(|line| line + "\n");
                BTreeMap::from([(String::new(), lines.collect())])
            }
            None => texts,
        }
    }

    /// Computes its correct result with plain code.
    pub(crate) fn expected(&self, all: &BTreeMap<String, String>) -> Expected {
        let read = self.read(self.texts(all));
        // Segments do not say which records their maps skipped.
        let bad_records = if self.phases == Phases::Reduce { 0 } else { self.app.bad_records(&read) };
        Expected { lines: self.app.lines(&read), bad_records }
    }

    pub(crate) fn expected_key(&self) -> ExpectedKey {
        (self.app.clone(), self.before.clone(), self.inputs.clone(), self.phases == Phases::Reduce)
    }

    /// Whether an input does not exist.
    pub(crate) fn lacks_input(&self) -> bool {
        self.inputs.iter().any(|input| input == "in/absent")
    }
}

impl fmt::Display for Submission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.app)?;
        match (&self.before, self.phases) {
            (Some(before), _) => write!(f, " over the output of {before:?}")?,
            (None, Phases::Both) => {}
            (None, phases) => write!(f, " ({phases:?} phase only)")?,
        }
        write!(f, ", inputs {:?}, output {}", self.inputs, self.output)?;
        self.then.as_ref().map_or(Ok(()), |then| write!(f, ", then {:?}", then.app))
    }
}
