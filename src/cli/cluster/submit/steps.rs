//! Runs the steps of a job on a cluster. Each pass is a job of its own, which this command submits when the one before
//! has completed. Datasets are their outputs, in a hidden folder of the store beside the job's output.
//!
//! The keys of the passes follow from the key of the submission. So a command with the same key finds the passes that
//! have completed, and continues after them.

use std::time::Duration;

use clap::ArgMatches;
use gristmill_cluster::control::commit::hex;
use gristmill_engine::data::commit::totals;
use gristmill_engine::exec::Threads;
use gristmill_engine::job::{Context, Options};
use gristmill_engine::registry::{Entry, Files};
use gristmill_engine::steps::flags::{KEPT_APART, NO_SKIPPING, Request};
use gristmill_engine::steps::{Call, Executor, Graph, Outcome, Steps, Writes, drive};
use gristmill_proto::v1 as api;
use gristmill_proto::v1::data_client::DataClient;
use gristmill_server::answer;
use sha2::{Digest as _, Sha256};
use tokio::signal::unix::Signal;

use super::super::bearer::Client;
use super::super::call::{WITHIN, answered_within, block_on, interrupts};
use super::super::{app, data};
use super::SubmitFlags;
use super::follow::{self, Detail};
use crate::cli::failure::Failure;
use crate::cli::progress::{Watch, if_slow};
use crate::cli::report::step_lines;
use crate::cli::{say, signals};

/// How often the removal of the datasets is retried.
const REMOVAL_RETRIES: u32 = 5;

/// A job with steps, before it is submitted.
pub(super) struct SteppedJob {
    graph: Graph,
    /// Flags that the app needs in each pass.
    flags: Vec<String>,
    /// The patterns of each of the graph's inputs.
    inputs: Vec<Vec<String>>,
    /// The folder of `--keep-steps`.
    keep: Option<String>,
}

/// The steps of a submission, if it has some. Its code is loaded on this machine, unless it is that of a pushed app.
pub(super) fn find(
    program: &str,
    (entry, of): (&Entry, &ArgMatches),
    flags: &SubmitFlags,
    is_pushed: bool,
) -> Result<Option<SteppedJob>, Failure> {
    let request = Request::new(of, !flags.input.is_empty()).map_err(Failure::Usage)?;
    let load = || {
        let exec = Threads::new(1).map_err(|e| Failure::System("start threads", e))?;
        let context = Context { exec: &exec, observer: &Watch::new(program, true), stop: &signals::STOP };
        Ok::<_, Failure>(entry.job(of, Files::Here)?.steps(&Options::default(), &context)?)
    };
    let steps = if is_pushed { None } else { if_slow("loading the job", load)? };
    let Some(Steps { graph, flags: app_flags, .. }) = steps else {
        return request.without_steps().map(|()| None).map_err(Failure::Usage);
    };
    let refusal = match flags {
        SubmitFlags { detach: true, .. } => "this command starts each step of the job, so it cannot --detach",
        SubmitFlags { phase: Some(_), .. } => "--phase does not apply to a job with steps",
        SubmitFlags { skip_bad_records: 1.., .. } => NO_SKIPPING,
        _ => {
            let inputs = graph.assign(request.inputs, flags.input.clone()).map_err(Failure::Usage)?;
            return Ok(Some(SteppedJob { graph, flags: app_flags, inputs, keep: request.keep }));
        }
    };
    Err(Failure::Usage(refusal.into()))
}

impl SteppedJob {
    /// Runs all steps. `spec` is the job as if it had none.
    pub(super) fn submit(
        &self,
        program: &str,
        entry: &Entry,
        mut spec: api::JobSpec,
        flags: SubmitFlags,
    ) -> Result<(), Failure> {
        let own = spec.app.get_or_insert_default();
        own.arguments.splice(..0, self.flags.iter().cloned());
        let matches = entry.command().no_binary_name(true).try_get_matches_from(&own.arguments)?;
        own.files = app::bring(&flags.at, (entry, &matches), std::mem::take(&mut own.files))?;
        let channel = flags.at.channel()?;
        // With a key, an existing output may be that of the same submission.
        let is_new = flags.submission_key.is_none();
        self.check_store(&channel, &spec, is_new)?;
        let key = flags.submission_key.unwrap_or_else(super::key);
        if is_new {
            say(&format!("{program}: if this command is interrupted, repeat it with --submission-key {key}"));
        }
        let id = hex(&Sha256::digest(&key)[..12]);
        let parent = spec.output.rfind('/').map_or("", |slash| &spec.output[..=slash]);
        let folder = format!("{parent}_steps-{id}");
        let mut passes =
            Passes { program, job: self, channel, interrupts: interrupts()?, spec, id, folder, last: None };
        let done = drive(&self.graph, self.keep.is_some(), &mut passes);
        // After other errors a pass may still run, and the job can be continued.
        if matches!(done, Ok(_) | Err(Failure::Job { .. })) || (is_new && matches!(done, Err(Failure::Taken(_)))) {
            passes.remove_all();
        } else if passes.last.is_some() {
            passes.note(&format!("no further step starts; the results so far stay in {}", passes.folder));
        }
        let summary = done?;
        step_lines(&summary.steps).for_each(|line| say(&format!("{program}: {line}")));
        let counters = summary.counters.into_iter().map(|(name, n)| (name, n.unsigned_abs())).collect();
        let done = api::JobStatus { counters, ..passes.last.unwrap_or_default() };
        follow::finish(program, &passes.channel, done, Detail::States, &mut passes.interrupts)
    }

    /// Finds the mistakes that would otherwise show only after some steps have run. Masters check each pass again.
    fn check_store(&self, channel: &Client, spec: &api::JobSpec, is_new: bool) -> Result<(), Failure> {
        let exists = |name: &str| data::exists(channel.clone(), name);
        // A glob of inputs also matches folders, unlike that of a listing.
        for input in self.inputs.iter().flatten().filter(|input| !input.contains(['*', '?', '[', '{'])) {
            if !exists(input)? {
                return Err(Failure::Cluster(format!(
                    "refused: no object in the store matches {input}; upload the files with `gristmill data put`, or \
                     correct the name"
                )));
            }
        }
        let kept = self.keep.iter().flat_map(|keep| self.graph.kept().iter().map(move |step| below(keep, &step.name)));
        let is_within = |name: &str, folder: &str| below(name, "").starts_with(&below(folder, ""));
        for folder in kept.clone() {
            if is_within(&folder, &spec.output) || self.inputs.iter().flatten().any(|input| is_within(input, &folder)) {
                return Err(Failure::Usage(KEPT_APART.into()));
            }
        }
        for output in kept.chain([spec.output.clone()]).filter(|_| is_new && !spec.overwrite) {
            if exists(&below(&output, ""))? {
                return Err(Failure::Taken(format!("output {output} exists; choose another name or pass --overwrite")));
            }
        }
        Ok(())
    }
}

fn below(folder: &str, name: &str) -> String {
    format!("{}/{name}", folder.trim_end_matches('/'))
}

/// Runs passes as jobs of a cluster.
struct Passes<'p> {
    program: &'p str,
    job: &'p SteppedJob,
    channel: Client,
    interrupts: Signal,
    /// The job as if it had no steps.
    spec: api::JobSpec,
    /// Identifies the submission, in keys and in `folder`.
    id: String,
    /// Holds the datasets.
    folder: String,
    /// The status of the last pass that was submitted, which is empty until it has completed.
    last: Option<api::JobStatus>,
}

impl Passes<'_> {
    fn try_to_remove(&self, folder: &str) -> Result<(), Failure> {
        let request = api::RemoveDataRequest { name: folder.into(), recursive: true };
        let mut client = DataClient::new(self.channel.clone());
        let removed = async {
            match client.remove(answer::request(request, WITHIN)).await {
                Err(status) if status.code() == tonic::Code::NotFound => Ok(tonic::Response::new(Default::default())),
                removed => removed,
            }
        };
        block_on(answered_within(WITHIN, removed)).map(drop)
    }

    /// Removes all datasets. Retries, since a master may just have failed.
    fn remove_all(&mut self) {
        let mut removed = self.try_to_remove(&self.folder);
        for _ in 0..REMOVAL_RETRIES {
            if let Err(Failure::Cluster(_)) = removed {
                std::thread::sleep(Duration::from_secs(1));
                removed = self.try_to_remove(&self.folder);
            }
        }
        if let Err(e) = removed {
            self.note(&format!("cannot remove {}, which holds the results of steps: {}", self.folder, e.line()));
        }
    }

    fn spec(&self, Call { pass, input, folder, .. }: &Call) -> api::JobSpec {
        let mut spec = self.spec.clone();
        spec.app.get_or_insert_default().arguments.insert(0, pass.flag());
        match *input {
            Some(n) => {
                spec.inputs.clone_from(&self.job.inputs[n]);
                spec.format = self.job.graph.inputs[n].format.clone().unwrap_or(spec.format);
            }
            None => {
                spec.inputs = pass.reads.iter().map(|name| below(&self.folder, name) + "/").collect();
                (spec.format, spec.encoding) = Default::default();
            }
        }
        if pass.writes != Writes::Output {
            let keep = self.job.keep.as_ref().filter(|_| pass.writes == Writes::Kept);
            spec.output = below(keep.unwrap_or(&self.folder), folder);
            (spec.reducers, spec.compress, spec.then) = Default::default();
        }
        spec
    }
}

impl Executor for Passes<'_> {
    type Error = Failure;

    fn run(&mut self, call: &Call) -> Result<Outcome, Failure> {
        let (program, label) = (self.program, &call.label);
        let request = api::SubmitRequest { key: format!("{}-{}", self.id, call.number), spec: Some(self.spec(call)) };
        let job = super::submitted(program, &self.channel, &request, &mut self.interrupts)?.job;
        say(&format!("{program}: {label}: job {job}"));
        self.last = Some(api::JobStatus::default());
        let done = follow::completed(program, &self.channel, &job, Detail::Nothing, &mut self.interrupts);
        let done = self.last.insert(done.map_err(|e| match e {
            Failure::Job { message, .. } => Failure::Job {
                message: format!("{label}: {message}"),
                next_step: format!("see `{program} job logs {job}`"),
            },
            e => e,
        })?);
        Ok(Outcome { records: done.output_records, bytes: done.output_bytes, counters: totals(done.counters.clone()) })
    }

    fn remove(&mut self, dataset: &str) {
        // What is left is removed with the whole folder.
        let _ = self.try_to_remove(&below(&self.folder, dataset));
    }

    fn note(&mut self, message: &str) {
        say(&format!("{}: {message}", self.program));
    }
}
