//! The jobs that the users of a run choose from, and the ways in which they submit them.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use gristmill_cluster::control::{commit, limits};
use gristmill_cluster::node::SESSIONS;
use gristmill_engine::registry::CARE_APP;
use gristmill_proto::v1 as api;
use rand_pcg::Pcg64Mcg;
use sha2::{Digest as _, Sha256};

use super::{Growth, Story};
use crate::apps::{calls, script};
use crate::cluster::LARGE;
use crate::harness::Test;
use crate::random::below;
use crate::runtime::now;
use crate::store::UNREACHABLE;

/// Bytes of input per map task, for the jobs that set an explicit task size.
const MAP_TASK: u64 = 64 << 10;
/// The code file of each app that ships its code with the job.
pub(super) const CODE: &[u8] = b"cat\n";

/// The name of [`CODE`] in the store.
pub(super) fn code_name() -> String {
    commit::app_file(&Sha256::digest(CODE))
}

/// Features that the cluster of a run supports.
#[derive(Clone, Copy)]
pub(super) struct Features {
    /// Some worker has the capability [`LARGE`].
    pub(super) has_large: bool,
    /// The cluster has the highest feature level from the start.
    pub(super) is_new: bool,
}

/// The jobs of a run.
#[derive(Clone)]
pub(crate) struct Workload {
    pub(super) tests: Vec<Arc<Test>>,
    /// The run's job with steps, if it has one. The first user submits it as its first job.
    with_steps: Option<Arc<Test>>,
    /// Follow-up jobs, which read the output of another job.
    followers: Vec<Arc<Test>>,
    /// Whether users only submit their job and wait for it, and their access is never revoked.
    pub(crate) is_calm: bool,
    /// The folder or bucket that holds the inputs. If it is not empty, users can access only their own files, shared
    /// files and attached buckets.
    pub(super) root: &'static str,
    /// Overrides the plan's number of workers, which is limited to 255.
    pub(crate) workers: Option<u32>,
    /// What the users do instead of submitting random jobs.
    pub(crate) story: Option<Story>,
}

impl Workload {
    pub(crate) fn of_test(test: Test) -> Self {
        Self { is_calm: true, ..Self::varied(vec![test], None, Vec::new(), "") }
    }

    pub(crate) fn of_story(story: Story, tests: Vec<Test>, root: &'static str) -> Self {
        Self { is_calm: true, story: Some(story), ..Self::varied(tests, None, Vec::new(), root) }
    }

    pub(crate) fn varied(tests: Vec<Test>, with_steps: Option<Test>, followers: Vec<Test>, root: &'static str) -> Self {
        let tests = tests.into_iter().map(Arc::new).collect();
        let followers = followers.into_iter().map(Arc::new).collect();
        Self {
            tests,
            with_steps: with_steps.map(Arc::new),
            followers,
            is_calm: false,
            root,
            workers: None,
            story: None,
        }
    }

    pub(crate) fn tests(&self) -> impl Iterator<Item = &Test> {
        self.tests.iter().chain(&self.with_steps).chain(&self.followers).map(|test| &**test)
    }

    /// The names of the steps of each app that has steps.
    pub(crate) fn step_names(&self) -> BTreeMap<String, Vec<String>> {
        let mut names = BTreeMap::new();
        for test in self.tests() {
            if let Ok(Some(graph)) = test.steps() {
                names.insert(test.entry.name().into(), graph.steps.into_iter().map(|step| step.name).collect());
            }
        }
        names
    }

    /// A job without steps whose inputs exist.
    pub(super) fn plain(&self) -> &Arc<Test> {
        self.tests.iter().find(|test| test.inputs.values().all(|files| !files.is_empty())).unwrap_or(&self.tests[0])
    }

    /// Draws a random submission for `user`. Its output is named after `name`, unless it competes for a shared output
    /// name.
    pub(super) fn draw(
        &self,
        random: &mut Pcg64Mcg,
        user: &str,
        name: &str,
        is_first: bool,
        features: Features,
    ) -> Submission {
        let mut roll = |n: usize| below(random, n as u64) as usize;
        let drawn = &self.tests[roll(self.tests.len())];
        let test = match &self.with_steps {
            Some(with_steps) if is_first => with_steps,
            _ => drawn,
        };

        let homes = match self.root {
            "" => Default::default(),
            _ => ["s3://lake/".into(), format!("{user}/"), format!("{user}/{SESSIONS}program/")],
        };
        let home: &String = &homes[roll(3)];
        let base = Submission::new(test, format!("{home}out/{name}")).reading(self.root);
        if self.is_calm {
            return base;
        }

        let keep = if base.has_steps && roll(3) == 0 { Some(format!("{home}kept/{name}")) } else { None };
        let has_calls = test.entry.name() == calls::NAME;
        let limit = if has_calls {
            [0, 0, 0, 1, 2, 4, 8, 12][roll(8)]
        } else {
            // Five of six other jobs get no limit.
            [1, 2, 3].get(roll(18)).copied().unwrap_or(0)
        };

        let is_saved = match (features.is_new, has_calls) {
            (false, _) => false,
            (true, true) => roll(8) > 0,
            (true, false) => roll(8) == 0,
        };

        let mut submission = base.clone();
        if roll(4) == 0 {
            submission.output = format!("{}out/shared", homes[0]);
        }
        // A job that keeps its steps' results needs `overwrite`, because a retry writes them again.
        submission.overwrite = roll(3) == 0 || keep.is_some();
        submission.keep = keep;
        submission.skip = if roll(4) == 0 { 0 } else { 100_000 };
        submission.reducers = roll(4) as u32;
        submission.task_bytes = if roll(3) == 0 { MAP_TASK } else { 0 };
        submission.priority = [-100, 0, 100][roll(3)];
        submission.allows_empty = features.is_new && submission.priority > 0;
        submission.is_compressed = roll(8) == 0 && test.entry.name() != crate::apps::run_ids::NAME;
        submission.needs_large = roll(5) == 0 && features.has_large;
        let no_backups_one_in = if has_calls { 2 } else { 6 };
        submission.no_backups = roll(no_backups_one_in) == 0;

        // One of three jobs with calls sets a concurrency, and so has a rate. One of six other jobs sets one.
        let concurrency_choices = if has_calls { 12 } else { 24 };
        let concurrency = [1, 2, 3, 50].get(roll(concurrency_choices)).copied().unwrap_or(0);
        if features.is_new {
            submission.max_running = limit;
            submission.concurrency = concurrency;
        }

        let may_be_remote = has_calls && features.is_new && features.has_large && concurrency == 0;
        submission.is_remote = may_be_remote && submission.priority < 0;

        submission.step_needs = draw_step_needs(&mut roll, test, features);
        if is_saved {
            let folder = [user, name][roll(2)];
            submission.checkpoint = Some(format!("{home}saved/{folder}"));
        }

        let pinned_one_in = if features.is_new { 12 } else { 3 };
        let is_pinned = roll(pinned_one_in) == 0;
        if is_pinned && features.is_new {
            submission.build = "new";
        } else if is_pinned {
            submission.build = "old";
        }

        submission.is_described = roll(3) == 0;
        submission.has_secret = features.is_new && test.entry.name() == script::NAME && roll(2) == 0;
        if !test.inputs.contains_key(UNREACHABLE) {
            submission.spelling = ["/", "/", "", "/*"][roll(4)];
        }
        submission.max_attempts = [0, 0, 2, 6][roll(4)];

        // The output name for a follow-up job. If there is one, the first job keeps its private name, because no other
        // job may replace an output that the follow-up job reads.
        let output =
            if submission.output == base.output { format!("{}-then", base.output) } else { submission.output.clone() };
        let (phases, then) = match roll(6) {
            0 if !base.has_steps && !test.entry.brings_code() => {
                (Phases::Map, Submission { phases: Phases::Reduce, output, ..submission.clone() })
            }
            1 if test.entry.name() != crate::apps::run_ids::NAME && !test.entry.brings_code() => {
                let before = Some(test.clone());
                let test = self.followers[roll(self.followers.len())].clone();
                let then = Submission {
                    test,
                    before,
                    output,
                    has_steps: false,
                    keep: None,
                    step_needs: Vec::new(),
                    ..submission.clone()
                };
                (Phases::Both, then)
            }
            2..=4 if ["wordcount", "distinct", "sort", "grep"].contains(&test.entry.name()) => {
                let format = ["csv", "jsonl", "parquet"][roll(3)];
                let is_compressed = submission.is_compressed && format != "parquet";
                return Submission { format: Some(format), is_compressed, ..submission };
            }
            5 if features.is_new => return Submission { read_ahead: [0, 1, 2, 8][roll(4)], ..submission },
            _ => return submission,
        };

        let is_compressed = submission.is_compressed && phases == Phases::Both;
        Submission { phases, is_compressed, output: base.output, then: Some(Box::new(then)), ..submission }
    }
}

/// Draws requirements for some steps of a job. `roll(n)` returns a random number below `n`.
fn draw_step_needs(roll: &mut impl FnMut(usize) -> usize, test: &Test, features: Features) -> Vec<api::StepNeeds> {
    let Ok(Some(graph)) = test.steps() else { return Vec::new() };

    let mut needs = Vec::new();
    for step in graph.steps {
        let mut requires = Vec::new();
        if roll(2) == 0 && features.has_large {
            requires.push(LARGE.into());
        }

        let concurrency = [0, 1, 5][roll(3)];
        if features.is_new && roll(4) == 0 {
            needs.push(api::StepNeeds { step: step.name, requires, concurrency });
        }
    }
    needs
}

/// The phases that a job runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Phases {
    Both,
    /// Only the map phase: the output consists of segments.
    Map,
    /// Only the reduce phase: the input is another job's segments.
    Reduce,
}

/// A job that a user submits.
#[derive(Debug, Clone)]
pub(crate) struct Submission {
    pub(crate) test: Arc<Test>,
    pub(crate) has_steps: bool,
    pub(crate) phases: Phases,
    /// The previous job, if this job reads that job's output; `None` if it reads the inputs.
    pub(super) before: Option<Arc<Test>>,
    /// When it was first sent. The job must read inputs that are at least this new.
    pub(crate) asked: Duration,
    pub(crate) output: String,
    /// How the job adds to its table; `None` if it creates an output.
    pub(crate) growth: Option<Growth>,
    /// Its answers to the questions of its table.
    pub(crate) choices: Option<api::TableChoices>,
    /// The text that its output keeps.
    pub(crate) mark: &'static str,
    /// If it takes care of its table instead of running its test: the flags for that.
    pub(crate) care: Option<&'static [&'static str]>,
    /// The folder for the results of its steps.
    pub(crate) keep: Option<String>,
    /// Whether it may replace an existing output.
    pub(crate) overwrite: bool,
    /// Whether it may publish the result of an input without usable records.
    pub(crate) allows_empty: bool,
    /// Number of bad records that it may skip.
    pub(crate) skip: u64,
    pub(super) reducers: u32,
    task_bytes: u64,
    pub(super) priority: i32,
    /// Its `--output-format`.
    pub(super) format: Option<&'static str>,
    is_compressed: bool,
    needs_large: bool,
    /// Whether its calls are made on workers with the capability `LARGE`.
    pub(crate) is_remote: bool,
    pub(super) no_backups: bool,
    pub(super) max_running: u32,
    pub(super) concurrency: u32,
    pub(crate) step_needs: Vec<api::StepNeeds>,
    pub(super) max_attempts: u32,
    /// Greater than 0 if the job is a stream.
    pub(crate) read_ahead: u32,
    pub(super) checkpoint: Option<String>,
    /// The build that it is pinned to; empty: any.
    pub(crate) build: &'static str,
    /// Whether the spec fills the labels, `App::flags` and `App::pushed` up to their size limits. These fields do not
    /// affect the result.
    is_described: bool,
    pub(super) has_secret: bool,
    /// Prefix of each input folder's name. `spelling` is the suffix, such as `/` or `/*`.
    root: &'static str,
    spelling: &'static str,
    /// Whether the user puts a file into the output folder while the job runs, to make publishing fail.
    pub(crate) is_obstructed: bool,
    /// The job that it retries; empty: none.
    pub(crate) retry_of: String,
    /// Its follow-up job.
    pub(crate) then: Option<Box<Self>>,
}

impl Submission {
    pub(crate) fn new(test: &Arc<Test>, output: String) -> Self {
        Self {
            test: test.clone(),
            has_steps: matches!(test.steps(), Ok(Some(_))),
            phases: Phases::Both,
            before: None,
            asked: now(),
            growth: Growth::of(&output),
            choices: None,
            mark: "",
            care: None,
            output,
            keep: None,
            overwrite: false,
            allows_empty: false,
            skip: test.skip_bad_records,
            reducers: 0,
            task_bytes: 0,
            priority: 0,
            format: None,
            is_compressed: false,
            needs_large: false,
            is_remote: false,
            no_backups: false,
            max_running: 0,
            concurrency: 0,
            step_needs: Vec::new(),
            max_attempts: 0,
            read_ahead: 0,
            checkpoint: None,
            build: "",
            is_described: false,
            has_secret: false,
            root: "",
            spelling: "/",
            is_obstructed: false,
            retry_of: String::new(),
            then: None,
        }
    }

    pub(super) fn reading(self, root: &'static str) -> Self {
        Self { root, ..self }
    }

    /// The same sequence of jobs without a pinned build, as a retry runs it.
    pub(super) fn unpinned(self) -> Self {
        Self { build: "", then: self.then.map(|then| then.unpinned().into()), ..self }
    }

    /// The test of the first job in this sequence, which is the job that reads the input files.
    pub(crate) fn first_test(&self) -> &Test {
        self.before.as_ref().unwrap_or(&self.test)
    }

    /// The same job without a follow-up, replacing the output of `other`.
    pub(crate) fn replacing(self, other: &Self) -> Self {
        Self { phases: Phases::Both, output: other.output.clone(), overwrite: true, then: None, ..self }
    }

    /// This job and its follow-up jobs.
    pub(crate) fn sequence(&self) -> impl Iterator<Item = &Self> {
        std::iter::successors(Some(self), |submission| submission.then.as_deref())
    }

    /// Its output name and those of its follow-up jobs.
    pub(crate) fn claims(&self) -> impl Iterator<Item = &str> {
        self.sequence().map(|submission| submission.output.as_str())
    }

    /// The app of its spec.
    fn app(&self) -> api::App {
        let Test { entry, arguments, .. } = &*self.test;
        let mut app = api::App {
            name: entry.name().into(),
            arguments: arguments.clone(),
            build: self.build.into(),
            ..Default::default()
        };

        if let Some(format) = self.format {
            app.arguments.push(format!("--output-format={format}"));
        }
        if self.is_remote {
            app.arguments.push(calls::REMOTE.into());
        }
        if self.has_secret {
            app.arguments.push(script::NEEDS_KEY.into());
        }

        if entry.brings_code() {
            let digest = Sha256::digest(CODE).to_vec().into();
            app.files.push(api::AppFile { path: "code".into(), digest, bytes: CODE.len() as u64 });
        }

        if self.is_described {
            // Pad the name with the digit 3 to the longest length that is allowed.
            let name = format!("{}@", entry.name());
            app.pushed = format!("{name:3<width$}", width = limits::PUSHED_BYTES);
            app.flags = vec!["-t".into(); limits::ARGUMENTS];
            if let Ok(Some(graph)) = self.test.steps() {
                app.steps = graph.to_string();
            }
        }
        app
    }

    /// The request that submits it.
    pub(crate) fn spec(&self) -> api::JobSpec {
        if let Some(flags) = self.care {
            return self.spec_of_care(flags);
        }

        let phase = match self.phases {
            Phases::Both => api::Phase::Unspecified,
            Phases::Map => api::Phase::Map,
            Phases::Reduce => api::Phase::Reduce,
        };

        let longest_label = ("n".repeat(63), "n".repeat(255));
        let short_labels = (0..).map(|n: u8| (n.to_string(), String::new()));
        let labels = std::iter::once(longest_label).chain(short_labels);
        let label_count = if self.is_described { limits::LABELS } else { 0 };
        let (secret, _) = script::KEY;

        let growth = self.growth;
        let spelled = |folder: String| [self.root, folder.trim_end_matches('/'), self.spelling].concat();
        api::JobSpec {
            app: Some(self.app()),
            inputs: if self.phases == Phases::Reduce { Vec::new() } else { self.test.folders().map(spelled).collect() },
            input_names: if self.has_steps { self.test.inputs.keys().cloned().collect() } else { Vec::new() },
            output: self.output.clone(),
            keep_steps: self.keep.clone().unwrap_or_default(),
            reducers: self.reducers,
            map_task_bytes: self.task_bytes,
            overwrite: self.overwrite,
            allow_empty: self.allows_empty,
            append: matches!(growth, Some(Growth::Append | Growth::OnlyNew)),
            replace_partitions: growth == Some(Growth::ReplacePartitions),
            only_new: if growth == Some(Growth::OnlyNew) { vec!["*".into()] } else { Vec::new() },
            table: self.choices,
            mark: self.mark.into(),
            priority: self.priority,
            skip_bad_records: self.skip,
            format: self.test.format.into(),
            compress: if self.is_compressed { api::Compression::Gzip.into() } else { 0 },
            requires: if self.needs_large { vec![LARGE.into()] } else { Vec::new() },
            no_backups: self.no_backups,
            max_running_tasks: self.max_running,
            concurrency: self.concurrency,
            step_needs: self.step_needs.clone(),
            // The masters set the same, from the app.
            remote_needs: if self.is_remote {
                vec![api::RemoteNeeds { requires: vec![LARGE.into()] }]
            } else {
                Vec::new()
            },
            max_attempts: self.max_attempts,
            read_ahead: self.read_ahead,
            secrets: if self.has_secret { vec![secret.into()] } else { Vec::new() },
            phase: phase.into(),
            then: self.then.as_ref().map(|then| Box::new(then.spec())),
            labels: labels.take(label_count).collect(),
            encoding: self.test.encoding.into(),
            checkpoint: self.checkpoint.clone().unwrap_or_default(),
        }
    }

    fn spec_of_care(&self, flags: &[&str]) -> api::JobSpec {
        let mut arguments = vec![format!("--table={}", self.output)];
        arguments.extend(flags.iter().map(ToString::to_string));
        api::JobSpec {
            app: Some(api::App { name: CARE_APP.into(), arguments, ..Default::default() }),
            inputs: vec![format!("{}/", self.output)],
            output: self.output.clone(),
            append: true,
            ..Default::default()
        }
    }

    pub(crate) fn has_passes(&self) -> bool {
        self.has_steps || self.format.is_some()
    }

    /// The file extension of its parts.
    pub(crate) fn extension(&self) -> String {
        let mut extension = self.format.map(|format| format!(".{format}")).unwrap_or_default();
        if self.is_compressed {
            extension.push_str(".gz");
        }
        extension
    }

    /// Whether all files of one of its inputs are empty.
    pub(crate) fn has_empty_input(&self) -> bool {
        self.first_test().inputs.values().any(|files| files.iter().all(|file| file.is_empty()))
    }

    /// Whether it reads the output of the job before it.
    pub(crate) fn follows(&self) -> bool {
        self.before.is_some()
    }

    /// Whether an input does not exist.
    pub(crate) fn lacks_input(&self) -> bool {
        self.first_test().inputs.values().any(Vec::is_empty)
    }
}

impl fmt::Display for Submission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.test)?;
        match (&self.before, self.phases) {
            (Some(before), _) => write!(f, " over the output of {before:?}")?,
            (None, Phases::Both) => {}
            (None, phases) => write!(f, " ({phases:?} phase only)")?,
        }

        write!(f, ", output {}/*{}", self.output, self.extension())?;
        if self.read_ahead > 0 {
            write!(f, ", as a stream")?;
        }
        if let Some(then) = &self.then {
            write!(f, ", then {:?}", then.test)?;
        }
        Ok(())
    }
}
