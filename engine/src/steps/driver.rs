//! Runs the steps of a graph as passes, one after the other. It decides which passes there are, when a repeated step
//! ends, and when a dataset is no longer needed. An [`Executor`] does the rest, so the passes are the same everywhere.
//!
//! A step with one source is one pass, also if it looks up keys in a second. A join maps each source into a dataset, and
//! joins these in another pass. A repeated join maps all sources but the last only once.

use std::collections::BTreeMap;

use super::{Graph, Pass, Repeat, Until, Work, Writes};
use crate::runner::Counters;

/// Runs passes, and keeps their datasets.
pub trait Executor {
    /// Why a pass failed.
    type Error;

    /// Runs a pass to its end.
    ///
    /// # Errors
    /// Returns the failure of the pass, which ends the job.
    fn run(&mut self, call: &Call) -> Result<Outcome, Self::Error>;

    /// Deletes a dataset that no pass reads any more.
    fn remove(&mut self, dataset: &str);

    /// A message for the user.
    fn note(&mut self, message: &str);
}

/// A pass to run.
#[derive(Clone, Debug)]
pub struct Call {
    /// The pass.
    pub pass: Pass,
    /// Its number within the job, from 1. The same graph and data give the same numbers.
    pub number: u64,
    /// Its step and round, for people.
    pub label: String,
    /// The number of the job's input that it reads, if it reads no datasets.
    pub input: Option<usize>,
    /// Name of the folder to write, unless it writes the job's output.
    pub folder: String,
}

/// What a pass has written and counted.
#[derive(Debug, Default)]
pub struct Outcome {
    /// Number of records.
    pub records: u64,
    /// Number of bytes.
    pub bytes: u64,
    /// The counters of its code.
    pub counters: Counters,
}

/// The result of a step, after its last round.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
pub struct StepReport {
    /// The step's name.
    pub name: String,
    /// Number of rounds that ran.
    pub rounds: u64,
    /// Number of records.
    pub records: u64,
    /// Number of bytes.
    pub bytes: u64,
}

/// What all steps have done.
#[derive(Debug, Default)]
pub struct Summary {
    /// The result of each step.
    pub steps: Vec<StepReport>,
    /// Sums of the counters of all steps and rounds.
    pub counters: Counters,
}

/// Runs a checked graph. With `keep`, also writes the result of each step but the last as text.
///
/// # Errors
/// Returns the error of the first pass that fails. The caller deletes the datasets that are left.
pub fn drive<E: Executor>(graph: &Graph, keep: bool, executor: &mut E) -> Result<Summary, E::Error> {
    let mut driver = Driver { graph, executor, passes: 0, results: BTreeMap::new(), summary: Summary::default() };
    for (n, step) in graph.steps.iter().enumerate() {
        let is_last = n + 1 == graph.steps.len();
        // Which round is the last is known only after it, so a repeated step never writes the output itself.
        let writes = if is_last && step.repeat.is_none() { Writes::Output } else { Writes::Dataset };
        let result = driver.step(n, writes)?;
        if writes == Writes::Dataset && (is_last || keep) {
            let writes = if is_last { Writes::Output } else { Writes::Kept };
            let label = format!("step {}, as text", step.name);
            driver.pass(Place { step: n, round: 0, label: &label }, (Work::Write, 0), &[&result], writes)?;
        }
        driver.results.insert(&step.name, result);
        for source in step.sources.iter().filter(|source| graph.readers(&source.name).last() == Some(n)) {
            if let Some(done) = driver.results.remove(source.name.as_str()) {
                driver.remove(&done);
            }
        }
    }
    Ok(driver.summary)
}

/// What a pass reads.
#[derive(Clone, PartialEq)]
enum Data {
    /// The input of the job with this number.
    Input(usize),
    /// The dataset in the folder of this name.
    Dataset(String),
}

/// The step that a pass belongs to.
#[derive(Clone, Copy)]
struct Place<'p> {
    step: usize,
    round: u64,
    label: &'p str,
}

struct Driver<'d, E> {
    graph: &'d Graph,
    executor: &'d mut E,
    /// Number of passes so far.
    passes: u64,
    /// The results of the steps that later steps read, by name.
    results: BTreeMap<&'d str, Data>,
    summary: Summary,
}

impl<E: Executor> Driver<'_, E> {
    /// Runs all rounds of a step, and returns its result.
    fn step(&mut self, n: usize, writes: Writes) -> Result<Data, E::Error> {
        let step = &self.graph.steps[n];
        let label = format!("step {}", step.name);
        let data = |name: &str| self.graph.input(name).map_or_else(|| self.results[name].clone(), Data::Input);
        let sources: Vec<Data> = step.sources.iter().map(|source| data(&source.name)).collect();
        let mut constant = Vec::new();
        for (source, data) in sources[..sources.len() - 1].iter().enumerate() {
            constant.push(match step.only_mapped() {
                Some(_) => data.clone(),
                None => self.mapped(Place { step: n, round: 0, label: &label }, source, data)?.0,
            });
        }
        let (mut before, mut round) = (sources[sources.len() - 1].clone(), 0);
        let (result, outcome) = loop {
            round += 1;
            let label = if step.repeat.is_some() { format!("{label}, round {round}") } else { label.clone() };
            let place = Place { step: n, round, label: &label };
            let (result, outcome) = self.round(place, &constant, &before, writes)?;
            let ends = self.ends(place, [&before, &result], &outcome.counters)?;
            if round > 1 {
                self.remove(&before);
            }
            if ends {
                break (result, outcome);
            }
            before = result;
        };
        constant.iter().filter(|data| !sources.contains(data)).for_each(|data| self.remove(data));
        let Outcome { records, bytes, .. } = outcome;
        self.summary.steps.push(StepReport { name: step.name.clone(), rounds: round, records, bytes });
        Ok(result)
    }

    /// Runs one round of a step over its last source, and the others, which are mapped if they are joined.
    fn round(
        &mut self,
        place: Place<'_>,
        constant: &[Data],
        last: &Data,
        writes: Writes,
    ) -> Result<(Data, Outcome), E::Error> {
        let step = &self.graph.steps[place.step];
        if let Some(source) = step.only_mapped() {
            let work = if step.reduces { Work::MapReduce } else { Work::Map };
            return self.pass(place, (work, source), &Vec::from_iter(constant.iter().chain([last])), writes);
        }
        let (mapped, counters) = self.mapped(place, constant.len(), last)?;
        let all: Vec<&Data> = constant.iter().chain([&mapped]).collect();
        let (result, mut outcome) = self.pass(place, (Work::Reduce, 0), &all, writes)?;
        if mapped != *last {
            self.remove(&mapped);
        }
        add(&mut outcome.counters, &counters);
        Ok((result, outcome))
    }

    /// A source of a step as pairs that are ready to be joined, and the counters of its map function.
    fn mapped(&mut self, place: Place<'_>, source: usize, data: &Data) -> Result<(Data, Counters), E::Error> {
        let of = &self.graph.steps[place.step].sources[source];
        if !of.maps {
            return Ok((data.clone(), Counters::new()));
        }
        let place = Place { label: &format!("{}, map of {}", place.label, of.name), ..place };
        let (mapped, outcome) = self.pass(place, (Work::Map, source), &[data], Writes::Dataset)?;
        Ok((mapped, outcome.counters))
    }

    /// Whether a step ends after this round. `results` are those before and after it.
    fn ends(&mut self, place: Place<'_>, results: [&Data; 2], of: &Counters) -> Result<bool, E::Error> {
        let (step, round) = (&self.graph.steps[place.step], place.round);
        let Some(Repeat { most, until }) = &step.repeat else { return Ok(true) };
        let has_converged = match until {
            None => return Ok(round == *most),
            Some(Until::Counter(name)) => {
                if round == 1 && !of.contains_key(name) {
                    self.executor.note(&format!("step {} ends after one round: nothing counted {name}", step.name));
                }
                of.get(name).is_none_or(|n| *n == 0)
            }
            Some(Until::Converged) => {
                let place = Place { label: &format!("{}, comparison", place.label), ..place };
                let (changed, outcome) = self.pass(place, (Work::Compare, 0), &results, Writes::Dataset)?;
                self.remove(&changed);
                outcome.records == 0
            }
        };
        if round == *most && !has_converged {
            self.executor.note(&format!("step {} has not converged in round {most}, its last", step.name));
        }
        Ok(has_converged || round == *most)
    }

    fn pass(
        &mut self,
        place: Place<'_>,
        (work, source): (Work, usize),
        data: &[&Data],
        writes: Writes,
    ) -> Result<(Data, Outcome), E::Error> {
        self.passes += 1;
        let (mut input, mut reads) = (None, Vec::new());
        for data in data {
            match data {
                Data::Input(n) => input = Some(*n),
                Data::Dataset(name) => reads.push(name.clone()),
            }
        }
        let folder = match writes {
            Writes::Kept => self.graph.steps[place.step].name.clone(),
            Writes::Dataset | Writes::Output => self.passes.to_string(),
        };
        let pass = Pass { step: place.step, round: place.round, work, source, reads, writes };
        let call = Call { pass, number: self.passes, label: place.label.into(), input, folder };
        let outcome = self.executor.run(&call)?;
        add(&mut self.summary.counters, &outcome.counters);
        Ok((Data::Dataset(call.folder), outcome))
    }

    fn remove(&mut self, data: &Data) {
        if let Data::Dataset(name) = data {
            self.executor.remove(name);
        }
    }
}

fn add(sums: &mut Counters, counters: &Counters) {
    for (name, n) in counters {
        let sum = sums.entry(name.clone()).or_default();
        *sum = sum.saturating_add(*n);
    }
}

#[cfg(test)]
mod tests {
    use super::super::graph::tests::graph;
    use super::*;

    /// Records what it is asked to do. Each pass counts `left` and writes a record, up to pass number `last_change`.
    struct Script {
        lines: Vec<String>,
        last_change: u64,
    }

    impl Executor for Script {
        type Error = ();

        fn run(&mut self, Call { pass, number, input, folder, .. }: &Call) -> Result<Outcome, ()> {
            let reads = input.map_or_else(|| pass.reads.join("+"), |n| format!("input {n}"));
            let to = if pass.writes == Writes::Output { "output" } else { folder };
            self.lines.push(format!("{:?} {reads} > {to}", pass.work));
            let changes = *number <= self.last_change;
            Ok(Outcome { records: changes.into(), bytes: *number, counters: [("left".into(), changes.into())].into() })
        }

        fn remove(&mut self, dataset: &str) {
            self.lines.push(format!("rm {dataset}"));
        }

        fn note(&mut self, message: &str) {
            self.lines.push(message.into());
        }
    }

    fn driven(text: &str, until: Option<Until>, last_change: u64, keep: bool) -> (String, Summary) {
        let mut graph = graph(text);
        graph.steps.iter_mut().flat_map(|step| &mut step.repeat).for_each(|repeat| repeat.until = until.clone());
        graph.check().unwrap();
        let mut script = Script { lines: Vec::new(), last_change };
        let summary = drive(&graph, keep, &mut script).unwrap();
        (script.lines.join(", "), summary)
    }

    #[test]
    fn a_result_is_deleted_after_its_last_reader() {
        let passes = driven("in | a=in* | -b=a* | c=a,b", None, 0, true).0;
        let want = "MapReduce input 0 > 1, Write 1 > a, Map 1 > 3, Write 3 > b, Reduce 1+3 > output, rm 1, rm 3";
        assert_eq!(passes, want);
    }

    #[test]
    fn a_repeated_join_maps_its_constant_source_once() {
        let (passes, summary) = driven("x y | a=y* | b=x*,a*!2", None, 9, false);
        let want = "MapReduce input 1 > 1, Map input 0 > 2, Map 1 > 3, Reduce 2+3 > 4, rm 3, \
                    Map 4 > 5, Reduce 2+5 > 6, rm 5, rm 4, rm 2, Write 6 > output, rm 1";
        assert_eq!(passes, want);
        assert_eq!(summary.steps[1], StepReport { name: "b".into(), rounds: 2, records: 1, bytes: 6 });
        assert_eq!(summary.counters, [("left".into(), 7)].into());
    }

    #[test]
    fn a_round_with_a_lookup_is_one_pass() {
        let passes = driven("in | a=in* | -b=a* | c=a*,b?!2", None, 9, false).0;
        let want = "MapReduce input 0 > 1, Map 1 > 2, MapReduce 1+2 > 3, MapReduce 1+3 > 4, rm 3, Write 4 > output, \
                    rm 1, rm 2";
        assert_eq!(passes, want);
    }

    #[test]
    fn rounds_end_when_nothing_changes_or_at_their_limit() {
        let rounds = |until: Until, last_change| {
            let (passes, summary) = driven("in | a=in* | b=a*!4", Some(until), last_change, false);
            let note = passes.split(", ").find(|line| line.starts_with("step")).unwrap_or_default().to_string();
            (summary.steps[1].rounds, note)
        };
        let counter = |name: &str| Until::Counter(name.into());
        assert_eq!(rounds(counter("left"), 3), (3, String::new()));
        assert_eq!(rounds(counter("left"), 4), (4, String::new()));
        assert_eq!(rounds(counter("left"), 5), (4, "step b has not converged in round 4".into()));
        assert_eq!(rounds(counter("lfet"), 5), (1, "step b ends after one round: nothing counted lfet".into()));
        assert_eq!(rounds(Until::Converged, 3), (2, String::new()));
        let passes = driven("in | a=in* | b=a*!4", Some(Until::Converged), 3, false).0;
        assert!(passes.contains("MapReduce 2 > 4, Compare 2+4 > 5, rm 5, rm 2, Write 4 > output"), "{passes}");
    }
}
