//! Tracks a job's progress through its steps, and chooses the next pass. This module decides which passes run, when a
//! repeated step ends, and when a dataset is no longer needed, for one machine and for clusters alike.
//!
//! A step with one source is one pass, even if it looks up keys in a second source. A join maps each source into a
//! dataset, and joins the datasets in another pass. That pass needs no shuffle if one dataset can be broadcast. A
//! [streamed](super::Source::is_streamed) source is mapped last, and not at all if the other is broadcast. In a
//! repeated join only the last source changes between rounds, so the other sources are mapped only once.
//!
//! Clusters store a [`Progress`] between passes, so later releases must be able to read its serialized form.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::conversion::{COLUMNS, ROWS};
use super::{Graph, Join, Pass, Repeat, Step, Until, Work, Writes};
use crate::mem::multimap::Multimap;
use crate::row::OutputFormat;
use crate::stats::Counters;
use crate::stats::functions::Figures;
use crate::stats::intake::{self, Intake};

/// A pass to run.
#[derive(Clone, Debug)]
pub struct Call {
    /// The pass.
    pub pass: Pass,
    /// A human-readable name with its step and round.
    pub label: String,
    /// The index of the job input that the pass reads. `None` if it reads only datasets.
    pub input: Option<usize>,
    /// Name of the folder that the pass writes. Unused if the pass [is the last](Call::is_last).
    pub folder: String,
}

impl Call {
    /// Whether the pass writes the job's final output. `Writes::Output` alone does not show this: the pass before a
    /// conversion has it too, but writes a dataset for the conversion to read.
    pub fn is_last(&self) -> bool {
        self.pass.writes == Writes::Output && self.folder != ROWS
    }
}

/// What a pass has read, written and counted.
#[derive(Debug, Default)]
pub struct Outcome {
    /// Number of bytes read.
    pub input_bytes: u64,
    /// Number of records written.
    pub records: u64,
    /// Number of bytes written.
    pub bytes: u64,
    /// The counters that the pass's user code reported.
    pub counters: Counters,
}

/// The result of a step, after its last round.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StepReport {
    /// The step's name.
    pub name: String,
    /// Number of rounds that ran.
    pub rounds: u64,
    /// Number of records.
    pub records: u64,
    /// Number of bytes.
    pub bytes: u64,
    /// The source that a join broadcast in its last round, instead of sorting.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub broadcast: Option<String>,
}

/// The state of a job with steps, as it is between two passes. All methods must be called with the same graph, which
/// must have passed `Graph::check`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Progress {
    /// The results of the steps whose last round has ended.
    pub steps: Vec<StepReport>,
    /// Sums of the counters of all passes.
    pub counters: Counters,
    /// Number of bytes read from each input, by input name.
    pub input_bytes: BTreeMap<String, u64>,
    /// Messages for the user, by the number of their step.
    pub notes: BTreeMap<usize, String>,
    /// Number of bad records that the passes have skipped. The code that runs the passes updates it.
    #[serde(default)]
    pub bad_records: u64,
    /// Milliseconds that the passes of each step have taken, by step number, if the code that runs the passes measures
    /// it.
    #[serde(default)]
    pub step_ms: BTreeMap<usize, u64>,
    /// The id of the job of each step's latest pass, by step number. Only a cluster has them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub step_jobs: BTreeMap<usize, String>,
    /// The figures of a Dataset's functions in all passes. The code that runs the passes updates it.
    #[serde(default, skip_serializing_if = "Figures::is_empty")]
    pub functions: Figures,
    /// The heaviest keys of the latest pass that had any: each with its values and its part. The code that runs the
    /// passes updates it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub heaviest: Vec<(Vec<u8>, u64, u32)>,
    /// The inputs that have lacked records, by their numbers. `counters` has the mark of all inputs together.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    lacking: BTreeMap<usize, Intake>,
    /// Whether the result of each step but the last is also written as text.
    #[serde(rename = "keeps")]
    keeps_steps: bool,
    /// Whether the user has set the output's number of parts. If so, the last step cannot be a broadcast join, because
    /// only a shuffle can produce a given number of parts.
    #[serde(default)]
    has_reducers: bool,
    /// Index of the current step. If `steps` already has an entry for it, its rounds are done and its result is being
    /// written as text.
    step: usize,
    round: Round,
    /// The datasets that have been written, and that `take_obsolete` has not returned yet.
    stored: BTreeSet<String>,
    /// Bytes that each stored dataset would take as a lookup table. Empty unless the job has a [`Step::join`].
    #[serde(default)]
    sizes: BTreeMap<String, u64>,
    /// The datasets that an earlier run of the job has written, each with the folder that contains it.
    #[serde(default)]
    inherited: BTreeMap<String, String>,
}

/// The current round of a step.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Round {
    /// Number of earlier rounds.
    #[serde(rename = "before")]
    earlier_rounds: u64,
    /// Number of its passes that have finished.
    passes: usize,
    /// Records and bytes of its result.
    result: (u64, u64),
    /// The amount of change in this round, as [`Until`] measures it. `None` if no pass has reported any.
    changes: Option<i64>,
    /// See [`StepReport::broadcast`].
    #[serde(default)]
    broadcast: Option<String>,
}

/// What a pass reads.
#[derive(Clone)]
enum Data {
    /// The input of the job with this number.
    Input(usize),
    /// The dataset in the folder of this name.
    Dataset(String),
}

impl Progress {
    /// The state at the start of a job. If `keeps_steps` is set, the result of each step but the last is also written
    /// as text.
    pub fn new(keeps_steps: bool) -> Self {
        Self { keeps_steps, ..Self::default() }
    }

    /// Sets whether the job has `--reducers`. If so, a join that writes the output sorts its sources, however small they are.
    pub fn with_reducers(self, has_reducers: bool) -> Self {
        Self { has_reducers, ..self }
    }

    /// The pass to run; `None` after the last.
    pub fn next(&self, graph: &Graph) -> Option<Call> {
        let calls = self.calls(graph);
        let mut call = calls.into_iter().nth(self.round.passes)?;
        call.pass.graph = Some(graph.checksum());
        Some(call)
    }

    /// Number of finished rounds of a step.
    pub fn rounds(&self, step: usize) -> u64 {
        let running = if step == self.step { self.round.earlier_rounds } else { 0 };
        self.steps.get(step).map_or(running, |report| report.rounds)
    }

    /// Adds `ms` milliseconds to the time of the step whose pass [`Progress::next`] returns.
    pub fn add_time(&mut self, graph: &Graph, ms: u64) {
        if let Some(call) = self.next(graph) {
            let sum = self.step_ms.entry(call.pass.step).or_default();
            *sum = sum.saturating_add(ms);
        }
    }

    /// Records the id of the job that runs the pass that [`Progress::next`] returns.
    pub fn note_job(&mut self, graph: &Graph, id: &str) {
        if let Some(call) = self.next(graph) {
            self.step_jobs.insert(call.pass.step, id.into());
        }
    }

    /// Hands over this run's datasets, which are in `folder`, to a later run that resumes from this state.
    pub fn hand_over_datasets(&mut self, folder: &str) {
        for name in std::mem::take(&mut self.stored) {
            self.inherited.insert(name, folder.into());
        }
    }

    /// The folder of each dataset inherited from an earlier run.
    pub fn inherited(&self) -> impl Iterator<Item = &str> {
        self.inherited.values().map(String::as_str)
    }

    /// The folder that contains a dataset, if it was inherited from an earlier run.
    pub fn folder_of(&self, dataset: &str) -> Option<&str> {
        self.inherited.get(dataset).map(String::as_str)
    }

    /// Records the outcome of the pass that [`Progress::next`] returned, and moves on to the following pass.
    pub fn advance(&mut self, graph: &Graph, outcome: &Outcome) {
        let calls = self.calls(graph);
        let Some(Call { pass, input, folder, .. }) = calls.get(self.round.passes) else { return };
        let step = &graph.steps[pass.step];
        self.add_intake(graph, *input, Intake::of(&outcome.counters));

        let round = &mut self.round;
        for (name, count) in &outcome.counters {
            if name == Join::EXTRA_BYTES_COUNTER || intake::is_mark(name) {
                continue;
            }
            let sum = self.counters.entry(name.clone()).or_default();
            *sum = sum.saturating_add(*count);
        }

        if let Some(index) = *input {
            let name = graph.inputs[index].name.clone();
            self.input_bytes.insert(name, outcome.input_bytes);
        }

        let writes_dataset = pass.writes == Writes::Dataset || folder == ROWS;
        if writes_dataset {
            self.stored.insert(folder.clone());
            if graph.steps.iter().any(|step| step.join.is_some()) {
                let extra_bytes =
                    outcome.counters.get(Join::EXTRA_BYTES_COUNTER).map_or(0, |bytes| bytes.unsigned_abs());
                let mut size = Multimap::size(outcome.records, outcome.bytes).saturating_add(extra_bytes);
                if step.concatenates() && pass.work == Work::Reduce {
                    let source_sizes = pass.reads.iter().filter_map(|name| self.sizes.get(name));
                    let sources_total = source_sizes.copied().fold(0, u64::saturating_add);
                    size = size.max(sources_total);
                }
                self.sizes.insert(folder.clone(), size);
            }
        }

        if let Some(side) = pass.broadcast() {
            round.broadcast = Some(step.sources[side].name.clone());
        }

        if pass.work == Work::Compare {
            round.changes = Some(if outcome.records > 0 { 1 } else { 0 });
        } else if pass.round > 0 {
            round.result = (outcome.records, outcome.bytes);
            if let Some(Repeat { until: Some(Until::Counter(name)), .. }) = &step.repeat
                && let Some(count) = outcome.counters.get(name)
            {
                let earlier_changes = round.changes.unwrap_or(0);
                round.changes = Some(count.saturating_add(earlier_changes));
            }
        }

        round.passes += 1;
        if round.passes == calls.len() {
            let is_last = pass.step + 1 == graph.own_steps().len();
            self.end_round(step, pass.writes, is_last);
            // A single stored record may hold a batch of many rows. So report the conversion's row count as the number
            // of records of the step before it.
            if pass.converts()
                && let [.., previous, converted] = &mut self.steps[..]
            {
                previous.records = converted.records;
            }
        }
    }

    /// Updates the job's mark with the intake of a pass, which has read this input, or else the result of a step.
    fn add_intake(&mut self, graph: &Graph, input: Option<usize>, intake: Intake) {
        if intake == Intake::Records || Intake::of(&self.counters) == Intake::Unreadable {
            return;
        }

        let Some(input) = input else {
            // A step may drop all records, but not skip them all.
            if intake == Intake::Unreadable {
                intake.mark(&mut self.counters);
            }
            return;
        };

        self.lacking.insert(input, intake);
        let of_input = |input| self.lacking.get(&input).copied().unwrap_or(Intake::Records);
        let intakes: Vec<_> = (0..graph.inputs.len()).map(of_input).collect();
        Intake::of_inputs(&intakes).mark(&mut self.counters);
    }

    /// Ends the current round. `writes` is the output kind of its last pass. `is_last` is true for the job's last step,
    /// not counting a conversion.
    fn end_round(&mut self, step: &Step, writes: Writes, is_last: bool) {
        let round = std::mem::take(&mut self.round);
        let is_reported = self.step < self.steps.len();
        if is_reported {
            self.step += 1;
            return;
        }

        let rounds = round.earlier_rounds.saturating_add(1);
        let repeats = self.repeats(step, rounds, round.changes);
        if repeats {
            self.round.earlier_rounds = rounds;
            return;
        }

        let (records, bytes) = round.result;
        self.steps.push(StepReport { name: step.name.clone(), rounds, records, bytes, broadcast: round.broadcast });

        let is_shown = is_last || self.keeps_steps;
        let needs_text = is_shown && writes == Writes::Dataset;
        if !needs_text {
            self.step += 1;
        }
    }

    /// Whether another round follows this one.
    fn repeats(&mut self, step: &Step, round: u64, changes: Option<i64>) -> bool {
        let Step { name, repeat, .. } = step;
        let Some(Repeat { most, until }) = repeat else { return false };
        let has_converged = until.is_some() && changes.is_none_or(|n| n == 0);
        let note = match until {
            Some(Until::Counter(counter)) if round == 1 && changes.is_none() => {
                Some(format!("step {name} ends after one round: nothing counted {counter}"))
            }
            Some(_) if round >= *most && !has_converged => {
                Some(format!("step {name} has not converged in round {most}, its last"))
            }
            _ => None,
        };

        if let Some(note) = note {
            self.notes.insert(self.step, note);
        }

        round < *most && !has_converged
    }

    /// Returns the names of the datasets that no remaining pass reads, and removes them from the state.
    pub fn take_obsolete(&mut self, graph: &Graph) -> Vec<String> {
        // Keep every dataset that the current round reads or writes. This also keeps the constant sources that later
        // rounds read.
        let mut needed = BTreeSet::new();
        for call in self.calls(graph) {
            needed.extend(call.pass.reads);
            needed.insert(call.folder);
        }

        let mut ended = BTreeMap::new();
        for (step_index, report) in self.steps.iter().enumerate() {
            ended.insert(&report.name, (step_index, report.rounds));
        }
        let later_steps = graph.steps.iter().skip(self.step.saturating_add(1));
        for source in later_steps.flat_map(|step| &step.sources) {
            if let Some((step_index, rounds)) = ended.remove(&source.name) {
                needed.insert(result(step_index, rounds));
            }
        }

        self.sizes.retain(|name, _| needed.contains(name));
        self.inherited.retain(|name, _| needed.contains(name));
        self.stored.extract_if(.., |name| !needed.contains(name)).collect()
    }

    /// All passes of the current round, or else the single pass that writes a finished step's result as text. The graph
    /// checksum of each pass is left unset, because it is expensive to compute for a large graph.
    fn calls(&self, graph: &Graph) -> Vec<Call> {
        let Some(step) = graph.steps.get(self.step) else { return Vec::new() };
        let is_last = self.step + 1 == graph.own_steps().len();
        let mut calls = Calls { graph, progress: self, all: Vec::new() };
        if self.step == graph.own_steps().len()
            && let Some(format) = graph.conversion()
        {
            calls.add_conversion(format, &step.name);
            return calls.all;
        }

        if let Some(report) = self.steps.get(self.step) {
            let result = result(self.step, report.rounds);
            let label = format!("step {}, as text", step.name);
            let writes = if is_last { Writes::Output } else { Writes::Kept };
            let plan = Plan { label, round: 0, work: Work::Write, source: 0, writes, folder: step.name.clone() };
            calls.add(plan, &[Data::Dataset(result)]);
            return calls.all;
        }

        let mut sources: Vec<_> = step.sources.iter().map(|source| self.source(graph, &source.name)).collect();
        if self.round.earlier_rounds > 0
            && let Some(last) = sources.last_mut()
        {
            *last = Data::Dataset(result(self.step, self.round.earlier_rounds));
        }

        // A repeated step never writes the output directly, because only after a round is it known whether that round
        // was the last.
        let writes = if is_last && step.repeat.is_none() { Writes::Output } else { Writes::Dataset };
        calls.add_round(self.round.earlier_rounds.saturating_add(1), sources, writes);
        calls.all
    }

    /// The input with this name, or the result of the step with this name.
    fn source(&self, graph: &Graph, name: &str) -> Data {
        if let Some(input) = graph.input(name) {
            return Data::Input(input);
        }

        match self.steps.iter().position(|report| report.name == name) {
            Some(step) => Data::Dataset(result(step, self.steps[step].rounds)),
            None => Data::Dataset(String::new()),
        }
    }
}

/// Name of the dataset with the result of a round.
fn result(step: usize, round: u64) -> String {
    format!("{step}-{round}")
}

/// Collects passes of a step.
struct Calls<'c> {
    graph: &'c Graph,
    progress: &'c Progress,
    all: Vec<Call>,
}

/// The fields of a [`Call`] that do not follow from the data that it reads.
struct Plan {
    label: String,
    round: u64,
    work: Work,
    source: usize,
    writes: Writes,
    folder: String,
}

impl Calls<'_> {
    fn add_round(&mut self, round: u64, mut sources: Vec<Data>, writes: Writes) {
        let step = &self.graph.steps[self.progress.step];
        let folder = result(self.progress.step, round);
        let label = |round: u64, suffix: &str| match step.repeat {
            Some(_) if round > 0 => format!("step {}, round {round}{suffix}", step.name),
            _ => format!("step {}{suffix}", step.name),
        };
        let previous = sources.last().cloned();
        let (mut work, mut source) = match step.only_mapped() {
            Some(source) if step.reduces => (Work::MapReduce, source),
            Some(source) => (Work::Map, source),
            None => (Work::Reduce, 0),
        };

        let mut joined_sources: Vec<_> = step.sources.iter().enumerate().collect();
        joined_sources.sort_by_key(|(_, joined)| joined.is_streamed);
        for (index, joined) in joined_sources {
            let is_probed = joined.is_streamed && self.broadcast(step, &sources, writes).is_some();
            let needs_map_pass = work == Work::Reduce && joined.maps && !is_probed;
            if !needs_map_pass {
                continue;
            }

            let is_constant = index + 1 < sources.len();
            let map_round = if is_constant { 0 } else { round };
            let mapped = format!("{}-map{index}", result(self.progress.step, map_round));
            let unmapped = std::mem::replace(&mut sources[index], Data::Dataset(mapped.clone()));
            if round == 1 || !is_constant {
                let label = label(map_round, &format!(", map of {}", joined.name));
                let plan = Plan {
                    label,
                    round: map_round,
                    work: Work::Map,
                    source: index,
                    writes: Writes::Dataset,
                    folder: mapped,
                };
                self.add(plan, &[unmapped]);
            }
        }

        let mut suffix = String::new();
        if let Some(side) = self.broadcast(step, &sources, writes) {
            work = Work::Probe;
            source = 1 - side;
            suffix = format!(", with {} in memory", step.sources[side].name);
        }
        let plan = Plan { label: label(round, &suffix), round, work, source, writes, folder: folder.clone() };
        self.add(plan, &sources);

        if let Some(Repeat { until: Some(Until::Converged), .. }) = &step.repeat
            && let Some(previous) = previous
        {
            let plan = Plan {
                label: label(round, ", comparison"),
                round,
                work: Work::Compare,
                source: 0,
                writes: Writes::Dataset,
                folder: format!("{folder}-changes"),
            };
            self.add(plan, &[previous, Data::Dataset(folder)]);
        }
    }

    fn add_conversion(&mut self, format: OutputFormat, name: &str) {
        let mut data = vec![Data::Dataset(ROWS.into())];
        if format != OutputFormat::Jsonl {
            let plan = Plan {
                label: format!("step {name}, columns"),
                round: 0,
                work: Work::MapReduce,
                source: 0,
                writes: Writes::Dataset,
                folder: COLUMNS.into(),
            };
            self.add(plan, &data);
            data.push(Data::Dataset(COLUMNS.into()));
        }

        let plan = Plan {
            label: format!("step {name}"),
            round: 1,
            work: Work::Map,
            source: 0,
            writes: Writes::Output,
            folder: String::new(),
        };
        self.add(plan, &data);
    }

    /// The source that a join broadcasts. `None` if the join sorts, or if a source is not mapped yet.
    fn broadcast(&self, step: &Step, sources: &[Data], writes: Writes) -> Option<usize> {
        let Progress { sizes, has_reducers, .. } = self.progress;
        let join = step.join?;
        if *has_reducers && writes == Writes::Output {
            return None;
        }

        match sources {
            [Data::Dataset(left), Data::Dataset(right)] => join.broadcast([*sizes.get(left)?, *sizes.get(right)?]),
            [Data::Input(_), Data::Dataset(right)] if join.may_broadcast(1, *sizes.get(right)?) => Some(1),
            _ => None,
        }
    }

    fn add(&mut self, plan: Plan, data: &[Data]) {
        let Plan { label, round, work, source, writes, folder } = plan;
        let mut input = None;
        let mut reads = Vec::new();
        for data in data {
            match data {
                Data::Input(n) => input = Some(*n),
                Data::Dataset(name) => reads.push(name.clone()),
            }
        }

        let pass = Pass { step: self.progress.step, round, work, source, reads, writes, graph: None };
        let feeds_conversion = writes == Writes::Output && pass.step + 1 < self.graph.steps.len();
        let folder = if feeds_conversion { ROWS.into() } else { folder };
        self.all.push(Call { pass, label, input, folder });
    }
}

#[cfg(test)]
mod tests;
