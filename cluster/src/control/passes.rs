//! Jobs with steps. Such a job has no tasks of its own. It runs as a series of hidden child jobs, called passes, which
//! the leader starts one after the other (`StartPass`). This file derives the next pass and the job's status from the
//! job's record. The commands that change the state are in `apply/passes.rs`.
//!
//! A pass starts only after the previous pass is archived, and the parent is archived last. This order has two effects:
//! a delayed publisher cannot write the output after the parent has released its claim on it, and the datasets of a
//! pass are kept until the pass's history is stored. The datasets are in the parent's scratch folder, so they are
//! deleted when the parent ends. Only a failed job keeps them, for a retry (`node/master/resume.rs`).

use std::collections::BTreeMap;

use gristmill_engine::stats::intake::{self, Intake};
use gristmill_engine::stats::{Counters, counters};
use gristmill_engine::steps::flags::KEPT_APART;
use gristmill_engine::steps::{Call, Graph, Outcome, Pass, Progress, Source, Step, Writes};
use gristmill_proto::internal::v1 as wire;
use gristmill_proto::v1::{
    HeavyKey, JobSpec, JobState, JobStatus, PassStatus, Phase, StepNeeds, StepSource, StepStatus,
};

use super::ids::job_name;
use super::job::Job;
use super::{commit, figures, spec};

/// The state that a retry needs to resume a failed job.
#[derive(serde::Serialize, serde::Deserialize)]
pub(crate) struct Resumable {
    /// The app build that wrote the datasets.
    pub(crate) build: String,
    /// The progress before the failed pass, with the folder of each dataset that is still needed.
    pub(crate) progress: Progress,
}

/// The step graph of a job, together with the job's spec and input patterns.
pub struct Steps<'s> {
    spec: &'s JobSpec,
    graph: Graph,
    /// The patterns of each of the graph's inputs.
    inputs: Vec<Vec<String>>,
}

impl<'s> Steps<'s> {
    /// The steps of a spec; `None` if it has none.
    ///
    /// # Errors
    /// Returns a message if the steps are invalid, or do not fit the rest of the spec.
    pub fn of(spec: &'s JobSpec) -> Result<Option<Self>, String> {
        let Some(graph) = spec::steps(spec) else {
            if !spec.step_needs.is_empty() {
                return Err("the job has no steps, so none can have needs of its own".into());
            }
            let is_plain = spec.input_names.is_empty() && spec.keep_steps.is_empty();
            return if is_plain { Ok(None) } else { Err("only a job with steps can name inputs or keep steps".into()) };
        };

        let graph: Graph = graph.parse()?;
        let mut named: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (name, input) in spec.input_names.iter().zip(&spec.inputs) {
            named.entry(name.clone()).or_default().push(input.clone());
        }
        let steps = Self { spec, inputs: graph.assign(named, spec.inputs.clone())?, graph };

        let mut names: Vec<_> = steps.graph.steps.iter().map(|step| step.name.as_str()).collect();
        for StepNeeds { step, .. } in &spec.step_needs {
            if !names.contains(&step.as_str()) {
                let others = names.join(", ");
                return Err(format!("step {step:?} does not exist, or is named twice; the other steps are {others}"));
            }
            names.retain(|name| name != step);
        }

        let is_apart = |kept: String| {
            let is_in_output = is_within(&kept, &spec.output);
            let contains_input = spec.inputs.iter().any(|input| is_within(input, &kept));
            !is_in_output && !contains_input
        };
        if !spec.input_names.is_empty() && spec.input_names.len() != spec.inputs.len() {
            return Err("give a name for each input, or for none".into());
        }
        if spec.phase() != Phase::Unspecified {
            return Err("--phase does not apply to a job with steps".into());
        }
        if !steps.kept().all(is_apart) {
            return Err(KEPT_APART.into());
        }
        Ok(Some(steps))
    }

    /// Names of the outputs in which the results of steps are kept (`keep_steps`).
    pub(crate) fn kept(&self) -> impl Iterator<Item = String> {
        let kept = if self.spec.keep_steps.is_empty() { &[] } else { self.graph.kept() };
        kept.iter().map(|step| below(&self.spec.keep_steps, &step.name))
    }

    /// Whether the last step converts the job's rows to an output format.
    pub(crate) fn converts(&self) -> bool {
        self.graph.conversion().is_some()
    }

    /// Given the spec of a pass, returns the name of the step source (an input or an earlier step) that the pass reads.
    pub(crate) fn source_of(&self, pass: &JobSpec) -> Option<&str> {
        let pass = pass_of(pass)?;
        let step = self.graph.steps.get(pass.step)?;
        let source = step.sources.get(pass.source)?;
        Some(&source.name)
    }

    /// The patterns of each of the job's inputs.
    pub(crate) fn inputs(&self) -> &[Vec<String>] {
        &self.inputs
    }

    /// The names of the job's inputs.
    pub(crate) fn input_names(&self) -> impl Iterator<Item = &String> {
        self.graph.inputs.iter().map(|input| &input.name)
    }

    /// The job's progress. It includes the latest pass only if that pass has completed.
    fn progress(&self, passes: &wire::Passes) -> Result<Progress, String> {
        if passes.progress.is_empty() {
            let keeps_steps = !self.spec.keep_steps.is_empty();
            let has_reducers = self.spec.reducers != 0;
            return Ok(Progress::new(keeps_steps).with_reducers(has_reducers));
        }

        let unreadable = |e| format!("cannot read the progress of the job's steps: {e}");
        let mut progress: Progress = serde_json::from_str(&passes.progress).map_err(unreadable)?;
        if let Some(pass) = passes.ended.as_ref().filter(|pass| pass.state() == JobState::Completed) {
            progress.bad_records = progress.bad_records.saturating_add(pass.bad_records);
            progress.add_time(&self.graph, pass.ended_ms.saturating_sub(pass.submitted_ms));
            progress.note_job(&self.graph, &pass.id);
            progress.functions.add(&figures::summed(&pass.functions));
            if !pass.heaviest.is_empty() {
                progress.heaviest = pass.heaviest.iter().map(|key| (key.key.to_vec(), key.values, key.part)).collect();
            }

            progress.advance(&self.graph, &outcome_of(pass));
        }
        Ok(progress)
    }

    /// The spec of a pass. `datasets` is the folder of the job's datasets.
    fn spec(&self, call: &Call, datasets: &str, progress: &Progress) -> JobSpec {
        let Call { pass, input, folder, .. } = call;
        let mut spec = self.spec.clone();
        spec.then = None;
        spec.input_names.clear();
        spec.keep_steps.clear();
        spec.only_new.clear();
        spec.table = None;

        let is_for_this_step =
            |needs: &StepNeeds| self.graph.steps.get(pass.step).is_some_and(|step| step.name == needs.step);
        let step_needs = std::mem::take(&mut spec.step_needs);
        let needs = step_needs.into_iter().find(is_for_this_step).unwrap_or_default();
        if !needs.requires.is_empty() {
            spec.requires = needs.requires;
        }
        if needs.concurrency > 0 {
            spec.concurrency = needs.concurrency;
        }
        if !pass.work.maps() {
            spec.concurrency = 0;
        }

        let app = spec.app.get_or_insert_default();
        app.steps.clear();
        let traces_inputs = !self.spec.only_new.is_empty() && pass.is_only();
        app.arguments.insert(0, if traces_inputs { pass.tracing_flag() } else { pass.flag() });

        let dataset = |name: &String| {
            let parent_folder = progress.folder_of(name).unwrap_or(datasets);
            below(parent_folder, name) + "/"
        };
        spec.inputs = pass.reads.iter().map(dataset).collect();
        match *input {
            Some(index) => {
                spec.inputs.extend_from_slice(&self.inputs[index]);
                spec.format = self.graph.inputs[index].format.clone().unwrap_or(spec.format);
            }
            None => {
                spec.format.clear();
                spec.encoding.clear();
            }
        }

        if !call.is_last() {
            let parent_folder = if pass.writes == Writes::Kept { &self.spec.keep_steps } else { datasets };
            spec.output = below(parent_folder, folder);
            spec.compress = Default::default();
            spec.append = false;
            spec.replace_partitions = false;
            spec.read_ahead = 0;
        }
        if !spec.checkpoint.is_empty() {
            let subfolder = format!("{}-{:?}-{}", pass.step, pass.work, pass.source);
            spec.checkpoint = below(&spec.checkpoint, &subfolder.to_lowercase());
        }
        if pass.writes != Writes::Output {
            spec.reducers = 0;
        }
        spec
    }
}

fn pass_of(spec: &JobSpec) -> Option<Pass> {
    let flag = spec.app.as_ref()?.arguments.first()?;
    flag.strip_prefix("--pass=")?.parse().ok()
}

/// Divides the inputs in the spec of a pass into its datasets, and the patterns of the job's input that it reads.
pub(crate) fn split_inputs(spec: &JobSpec) -> (&[String], &[String]) {
    let dataset_count = pass_of(spec).map_or(0, |pass| pass.reads.len());
    spec.inputs.split_at(dataset_count.min(spec.inputs.len()))
}

/// The outcome of a plain job or a pass, from its [marked status](Job::marked_status).
fn outcome_of(status: &JobStatus) -> Outcome {
    let JobStatus { input_bytes, output_records: records, output_bytes: bytes, maps, .. } = *status;
    let mut counters = status.all_counters();
    let tasks = maps.unwrap_or_default().total;
    Intake::of_tasks(&counters, tasks.into()).mark(&mut counters);
    Outcome { input_bytes, records, bytes, counters }
}

/// The status of each step, on a cluster or on one machine.
pub fn statuses(graph: &Graph, progress: &Progress) -> Vec<StepStatus> {
    let source = |Source { name, .. }: &Source| {
        let bytes = match progress.steps.iter().find(|report| report.name == *name) {
            Some(report) => Some(report.bytes),
            None => progress.input_bytes.get(name).copied(),
        };
        StepSource { name: name.clone(), bytes }
    };
    let status = |(index, step): (usize, &Step)| StepStatus {
        name: step.name.clone(),
        description: match progress.steps.get(index).and_then(|report| report.broadcast.as_ref()) {
            Some(name) => format!("{step}; {name} was in memory"),
            None => step.to_string(),
        },
        sources: step.sources.iter().map(source).collect(),
        done: index < progress.steps.len(),
        rounds: progress.rounds(index),
        records: progress.steps.get(index).map_or(0, |report| report.records),
        bytes: progress.steps.get(index).map_or(0, |report| report.bytes),
        duration_ms: progress.step_ms.get(&index).copied().unwrap_or(0),
        note: progress.notes.get(&index).cloned().unwrap_or_default(),
        job: progress.step_jobs.get(&index).cloned().unwrap_or_default(),
    };
    graph.steps.iter().enumerate().map(status).collect()
}

fn below(folder: &str, name: &str) -> String {
    format!("{}/{name}", folder.trim_end_matches('/'))
}

/// Whether `name` is this folder, or lies below it.
pub(crate) fn is_within(name: &str, folder: &str) -> bool {
    let Some(rest) = name.strip_prefix(folder.trim_end_matches('/')) else { return false };
    rest.is_empty() || rest.starts_with('/')
}

impl Job {
    /// If this job is a pass, the id of its parent.
    pub fn parent(&self) -> Option<u64> {
        self.pass.as_ref().map(|pass| pass.parent)
    }

    /// Whether this job is the pass that writes the output of its parent.
    pub(crate) fn is_last_pass(&self) -> bool {
        self.pass.as_ref().is_some_and(|pass| pass.is_last)
    }

    fn steps(&self) -> Result<(Steps<'_>, &wire::Passes, Progress), String> {
        let (Some(steps), Some(passes)) = (Steps::of(&self.spec)?, self.passes.as_deref()) else {
            return Err("the job has no steps".into());
        };
        let progress = steps.progress(passes)?;
        Ok((steps, passes, progress))
    }

    /// The counters with which the job ends. `last` is the marked status of its last pass, or its own if it has no steps.
    pub(crate) fn final_counters(&self, last: &JobStatus) -> Result<Counters, String> {
        let outcome = outcome_of(last);
        if self.passes.is_none() {
            return Ok(outcome.counters);
        }

        let (steps, _, mut progress) = self.steps()?;
        progress.advance(&steps.graph, &outcome);
        Ok(progress.counters)
    }

    /// The command that starts the next pass. Call it only while no pass of the job is running.
    pub(super) fn next_pass(&self, cluster: u64, resumed: Option<&Progress>) -> Result<wire::StartPass, String> {
        let (steps, passes, mut progress) = self.steps()?;
        if passes.started == 0
            && let Some(resumed) = resumed
        {
            progress = resumed.clone();
        }

        counters::check(progress.counters.keys()).map_err(|e| e.to_string())?;
        let call = progress.next(&steps.graph).ok_or("no pass of the job has written its output")?;
        let datasets = commit::datasets(cluster, self.id, passes.restarts);
        let obsolete_names = progress.take_obsolete(&steps.graph);
        let obsolete = obsolete_names.iter().map(|name| below(&datasets, name)).collect();
        let mut spec = steps.spec(&call, &datasets, &progress);
        let is_last = call.is_last();
        spec.skip_bad_records = spec.skip_bad_records.saturating_sub(progress.bad_records);
        // If the job was restarted, an earlier run may already have written this step's `keep_steps` output.
        spec.overwrite |= passes.restarts > 0 && call.pass.writes == Writes::Kept;
        Ok(wire::StartPass {
            number: passes.started + 1,
            pass: Some(wire::Pass { parent: self.id, label: call.label, is_last, obsolete }),
            spec: Some(spec),
            progress: serde_json::json!(progress).to_string(),
        })
    }

    /// The state from which a retry resumes; `None` unless the job failed and left datasets. Also `None` if the job
    /// skipped bad records, because a resumed retry would not list them in its output, and if an input was empty, which
    /// a retry must read again.
    pub(crate) fn resumable(&self, cluster: u64) -> Option<Resumable> {
        let (steps, passes, mut progress) = self.steps().ok()?;
        if self.state != JobState::Failed {
            return None;
        }

        progress.take_obsolete(&steps.graph);
        progress.hand_over_datasets(&commit::datasets(cluster, self.id, passes.restarts));
        let build = self.spec.app.as_ref()?.build.clone();
        let has_datasets = progress.inherited().next().is_some();
        if !has_datasets || progress.bad_records > 0 || Intake::of(&progress.counters) != Intake::Records {
            return None;
        }
        Some(Resumable { build, progress })
    }

    /// The earlier jobs whose datasets this one reads.
    pub(crate) fn inherits_from(&self, cluster: u64) -> Vec<u64> {
        let Ok((.., progress)) = self.steps() else { return Vec::new() };
        progress.inherited().filter_map(|folder| commit::job_of(cluster, folder)).collect()
    }

    /// Adds the steps and the latest pass to a status, if the job has steps. `running` is the status of that pass, or
    /// `None` if the pass is archived.
    pub(super) fn with_steps(&self, cluster: u64, mut status: JobStatus, running: Option<JobStatus>) -> JobStatus {
        if self.passes.is_none() {
            return status;
        }
        let Ok((steps, passes, mut progress)) = self.steps() else { return status };

        let latest = running.or_else(|| passes.ended.clone()).unwrap_or_default();
        for (name, value) in &progress.counters {
            status.count(name, *value);
        }

        let mut functions = progress.functions.clone();
        if latest.state() != JobState::Completed {
            progress.note_job(&steps.graph, &latest.id);
            functions.add(&figures::summed(&latest.functions));
            let mut counters = latest.all_counters();
            intake::unmark(&mut counters);
            for (name, value) in counters {
                status.count(&name, value);
            }
        }

        let pass = PassStatus {
            job: job_name(cluster, passes.latest),
            label: passes.label.clone(),
            started_ms: latest.started_ms,
        };
        let JobStatus { maps, reduces, output_records, output_bytes, shuffle_ppm, notices, mut heaviest, .. } = latest;
        if heaviest.is_empty() {
            let message = |(key, values, part): (Vec<u8>, _, _)| HeavyKey { key: key.into(), values, part };
            heaviest = progress.heaviest.iter().cloned().map(message).collect();
        }

        JobStatus {
            functions: figures::messages(&functions),
            maps: maps.or(status.maps),
            reduces: reduces.or(status.reduces),
            input_bytes: progress.input_bytes.values().copied().fold(0, u64::saturating_add),
            bad_records: progress.bad_records,
            output_records,
            output_bytes,
            shuffle_ppm,
            notices,
            heaviest,
            steps: statuses(&steps.graph, &progress),
            pass: if passes.latest == 0 { None } else { Some(pass) },
            ..status
        }
    }
}
